"""Describes the parts of a cache key for users: their names, and the source code of functions."""

from __future__ import annotations

import functools
import linecache
import textwrap
from collections.abc import Iterable
from datetime import date
from os import PathLike
from types import CodeType
from typing import Any

from mpreg_lab.protocol.lookups import KeyArgument, KeyPart
from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.parts import CODE, DEFAULTS, Part
from mpreg_lab.workflow.cache_notes import ReasonKind
from mpreg_lab.workflow.cache_options import Pending
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.plan import is_expression
from mpreg_lab.workflow.steps.text import whole

EXPRESSION = "the expression"
SETTINGS = "the configuration of libraries"
FUNCTION = "its function"
_MOST_SOURCE_CHARACTERS = 100_000
"""The functions of one call. Changes of further ones are shown without their lines."""
_LOOP = "for "
_UNNAMED = ("*", _LOOP)
"""How the names of shared arguments begin, and those of the steps that list the items of a fan-out."""
_LABELS = (str, int, float, PathLike, date, type(None))


def key_parts(parts: Iterable[tuple[Part, bytes]], environment: Iterable[tuple[str, str]]) -> tuple[KeyPart, ...]:
    """Describe the parts of a function with their digests, and further named texts that belong to a key."""
    found, left = [], _MOST_SOURCE_CHARACTERS
    for part, digest in parts:
        is_code = part.attribute in (CODE, DEFAULTS) or part.owner is None
        text = _number(part.value)
        if part.attribute == CODE and type(part.value) is CodeType and left > 0:
            text = _source(part.value, part.value.co_filename)
            left -= len(text)
        found.append(KeyPart(ReasonKind.CODE if is_code else ReasonKind.VARIABLE, name_of(part), digest.hex(), text))
    return (*found, *[KeyPart(ReasonKind.ENVIRONMENT, name, whole(text)) for name, text in environment])


def name_of(part: Part) -> str:
    """Return the name of a part in a reason."""
    if type(part.value) is CodeType and is_expression(part.value):
        return EXPRESSION
    if part.owner is None:
        return FUNCTION
    if part.attribute != CODE and part.name.startswith("the "):
        return whole(part.name)
    return whole(f"`{part.name}`")


def key_argument(
    name: str, given: Any, value: Any, digest: bytes, inputs: Iterable[tuple[StepName, bytes]]
) -> KeyArgument:
    """Describe an argument.

    Args:
        given: The argument with its references.
        value: Its value, as far as it was loaded.
        inputs: The whole results in it, with their digests.
    """
    if value is Pending:
        return KeyArgument(whole(name), "")
    results = tuple([(step, found.hex()) for step, found in inputs if not step.startswith(_UNNAMED)])
    reference = whole(str(given)) if type(given) is Ref and not given.step.startswith(_UNNAMED) else ""
    if type(given) is Ref and given.step.startswith(_LOOP):
        reference = whole(name).removeprefix("argument ").strip("`")  # An item changes because its source has.
    is_label = isinstance(value, _LABELS) or (type(value) is tuple and all(isinstance(v, _LABELS) for v in value))
    is_label &= type(given) is not Ref or bool(given.path)
    return KeyArgument(whole(name), digest.hex(), _number(value), is_label, reference, results)


def _number(value: Any) -> str:
    return repr(value) if type(value) in (float, bool) or (type(value) is int and abs(value) < 10**15) else ""


@functools.lru_cache(1024)
def _source(code: CodeType, file: str) -> str:
    """Return the lines of a function. Empty if they are unknown."""
    linecache.checkcache(file)  # A module may have been edited and reloaded.
    last = max((end for _, end, _, _ in code.co_positions() if end is not None), default=0)
    return whole(textwrap.dedent("".join(linecache.getlines(file)[code.co_firstlineno - 1 : last])))
