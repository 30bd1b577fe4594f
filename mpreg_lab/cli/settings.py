"""`--set NAME=VALUE`: variables whose values come from the command line."""

from __future__ import annotations

import ast
from collections import UserDict
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, time
from pathlib import PurePath
from typing import Any

from .usage import UsageError

_LITERALS = (bool, int, float, list, tuple, dict, set)
_NO_LITERAL = (ValueError, TypeError, SyntaxError, MemoryError, RecursionError)


class Assignments(UserDict[str, Any]):
    """The local variables for the code of a module. It writes to the global ones, and replaces the values that are set.

    Replacing them after the import would be too late for `SOURCE = f"{DAY}.csv"`, and for defaults of functions.
    """

    def __init__(self, variables: dict[str, Any], settings: Mapping[str, str]) -> None:
        self.data, self._settings = variables, settings
        self._replaced: dict[str, object] = {}

    def __setitem__(self, name: str, value: Any) -> None:
        if name in self._settings:
            value = self._replaced[name] = value_of(name, self._settings[name], value)
        self.data[name] = value

    def check(self) -> None:
        """Raise a UsageError if a variable that is set has got another value, because `global` bypasses this class."""
        for name in self._settings.keys() & self.data.keys():
            if name not in self._replaced or self._replaced[name] is not self.data[name]:
                raise UsageError(f"--set {name}: a function of the module declares it as global. Set another variable")


def value_of(name: str, text: str, default: object = None) -> object:
    """Convert a text to the type of the variable's default. Without one, it is a Python literal, or else a string.

    Raises:
        UsageError: If the text is no value of that type.
    """
    kind: Any = type(default)
    if kind is str or isinstance(default, PurePath):
        return kind(text)
    if isinstance(default, date | time):
        with suppress(ValueError):
            return kind.fromisoformat(text)
        example = default.isoformat()
    elif default is None or kind in _LITERALS:
        with suppress(*_NO_LITERAL):
            value = ast.literal_eval(text)
            if default is None or type(value) is kind or {kind, type(value)} == {int, float}:
                return value
            if {kind, type(value)} == {list, tuple}:
                return kind(value)
        if default is None:
            return text
        example = repr(default)
    else:
        raise UsageError(
            f"--set {name}: cannot set a variable of type {kind.__name__}. Compute it from a string, and set that"
        )
    raise UsageError(f"--set {name}: expected a value of type {kind.__name__}, such as {example:.60}, not {text!r:.60}")
