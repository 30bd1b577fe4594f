"""Finds the texts in the variables of the notebook, and tells by their form which of them may be secrets.

`pw`, `creds` and `hook` are no names of secrets. So `masking` shows the name of any variable in place of its text,
wherever users can do without that text. The more they need it, the more it must look like a secret to be hidden.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from functools import lru_cache
from types import SimpleNamespace
from typing import Any, NamedTuple

MOST_SETTINGS = 30
"""A longer list or dict of the notebook is data, which would take too long to search for each label."""
_LONGEST = 8000
"""A longer text is a document. The private key of a certificate is shorter."""

_OF_IPYTHON = re.compile(r"_+|_i+|_i?\d+|_[iod]h|__\w+__|In|Out")
_RUN = re.compile(r"[A-Za-z0-9]{8,}")
_DIGITS_AROUND_LETTERS = re.compile(r"\d[A-Za-z]+\d")
_CHANGE_OF_CASE = re.compile(r"[a-z][A-Z]")
_DIMENSIONS_OR_TIME = re.compile(r"\d+x\d+|\d{8}T\d{4,6}")
_PATH = re.compile(r"(?!.*(://|[=@]))((/|~|\.\.?/|[A-Za-z]:\\).*[/\\].*|.*\.[a-z][a-z\d]{1,6})")


class Held(NamedTuple):
    """A text in a variable.

    Attributes:
        holder: Such as `pw`, `config.login.pw` or `creds.1`.
        is_item: Whether it is in a list or a tuple, as the items of a sweep are.
    """

    text: str
    holder: str
    is_item: bool


def variables() -> dict[str, Any]:
    """Return the variables of the notebook or the job, without the history of IPython."""
    found = getattr(sys.modules.get("__main__"), "__dict__", {}).copy()
    return {name: value for name, value in found.items() if type(name) is str and not _is_history(name)}


def held_texts() -> list[Held]:
    """Return the texts in the variables, and in their small containers and objects."""
    return [held for name, value in variables().items() for held in _texts_in(value, name, 3, is_item=False)]


def is_in_code(text: str) -> bool:
    """Whether a cell has this text. One from `getpass` or from a file is in none. A script is taken to have all."""
    cells = getattr(sys.modules.get("__main__"), "__dict__", {}).get("In")
    if type(cells) is not list or not any(cells):
        return True
    return any(type(cell) is str and text in cell for cell in reversed(cells))


@lru_cache(maxsize=4096)
def random_parts(text: str) -> tuple[str, ...]:
    """Return the words of a text that no person would have chosen, such as the end of the URL of a webhook."""
    return () if is_path(text) else tuple(_random_runs(text))


def has_random_part(text: str) -> bool:
    """Whether a text can contain another one that has `random_parts`."""
    return any(_random_runs(text))


def is_path(text: str) -> bool:
    """Whether a text has the form of a path. Temporary folders and the parts of a table have random names."""
    return _PATH.fullmatch(text) is not None


@lru_cache(maxsize=4096)
def _is_history(name: str) -> bool:
    return _OF_IPYTHON.fullmatch(name) is not None


def _random_runs(text: str) -> Iterator[str]:
    for run in _RUN.findall(_DIMENSIONS_OR_TIME.sub(" ", text)):
        if _DIGITS_AROUND_LETTERS.search(run) or 4 * len(_CHANGE_OF_CASE.findall(run)) >= len(run):
            yield run


def _texts_in(value: Any, holder: str, depth: int, *, is_item: bool) -> Iterator[Held]:
    kind = type(value)
    if kind is str or kind is bytes:
        if len(value) <= _LONGEST and (kind is str or value.isascii()):
            yield Held(value if kind is str else value.decode(), holder, is_item)
        return
    if not depth or kind is int or kind is float:
        return
    if issubclass(kind, list | tuple):
        is_small = (kind is list or issubclass(kind, tuple)) and len(value) <= MOST_SETTINGS
        for position, item in enumerate(value[:] if is_small else ()):
            yield from _texts_in(item, f"{holder}.{position}", depth - 1, is_item=True)
        return
    if kind is SimpleNamespace or kind.__module__ in ("__main__", "argparse"):
        try:
            value = object.__getattribute__(value, "__dict__")
        except AttributeError:
            return
    if type(value) is dict and len(value) <= MOST_SETTINGS:
        for key, item in value.copy().items():
            if type(key) is str:
                yield from _texts_in(item, f"{holder}.{key}", depth - 1, is_item=is_item)
