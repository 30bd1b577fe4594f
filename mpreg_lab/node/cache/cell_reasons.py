"""Says why a step of a cell ran with the names in that cell: its variables and its lines."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from mpreg_lab.protocol.lookups import KeyArgument
from mpreg_lab.workflow.cache_notes import Reason, ReasonKind
from mpreg_lab.workflow.cell_lines import EXCERPT, CellLine
from mpreg_lab.workflow.steps.blocks import ALIASES, GENERATORS
from mpreg_lab.workflow.steps.keywords import INTERNAL_KEYWORDS

from .key_parts import EXPRESSION, FUNCTION

_VERSION = re.compile(r"^(`\w+) \(\d+\)")
"""Matches the name of a step for a variable that the cell assigns again, such as `df (2)`."""
_OF_STAGE = re.compile(rf"^`(?:each |{EXCERPT}|<)(.+?)(?: \(\d+\))?(?:\[\d+\]|>)?`")
"""Matches the name of a stage, of one of its steps, or of the keyword with its result: `each df (2)[6]`, `<df (2)>`."""


def in_words_of_cell(reasons: Iterable[Reason], line: CellLine, arguments: Sequence[KeyArgument]) -> tuple[Reason, ...]:
    """Return the reasons of a step, without the names that the translation of its line has given."""
    edited = f"{line.place} changed"
    texts = {f"{name} changed": text for name, text in _causes(line, arguments, edited)}
    own_code = (EXPRESSION, FUNCTION) if line.is_code else (EXPRESSION,)
    found: dict[str, Reason] = {}
    for reason in reasons:
        text = texts.get(reason.text) or _VERSION.sub(r"\1", reason.text)
        text = _OF_STAGE.sub(r"`\1`", text)
        is_own_code = reason.kind is ReasonKind.CODE and reason.text.startswith(own_code)
        if is_own_code or (reason.kind is ReasonKind.ARGUMENT and line.is_code and reason.text not in texts):
            text = edited
        if text not in found or reason.lines:
            found[text] = Reason(reason.kind, text, reason.lines)
    return tuple(found.values())


def _causes(line: CellLine, arguments: Sequence[KeyArgument], edited: str) -> Iterable[tuple[str, str]]:
    """Yield the names of the arguments, each with the reason for its change."""
    for position, argument in enumerate(arguments):
        name = argument.name.removeprefix("argument ")
        if name == f"`{GENERATORS}`":
            yield argument.name, "the state of the random generator changed"
        elif name == f"`{ALIASES}`":
            yield argument.name, "its variables changed"
        elif name.strip("`") in INTERNAL_KEYWORDS:
            yield argument.name, "its loop changed"
        elif line.is_code:
            yield argument.name, edited if name.isdecimal() else f"{name} changed"
        elif code := line.arguments.get(str(position)) or line.arguments.get(name.strip("`")):
            yield argument.name, f"`{code}` changed"
        elif name.isdecimal():
            yield argument.name, edited
