"""Returns what a task prints in a worker process of joblib, whose own streams lead only to the log of its node.

A task can also get the warning filters of its step. Each worker imports this module, so it must import little.
"""

from __future__ import annotations

import re
import sys
import warnings
from collections.abc import Callable, Iterable
from contextlib import redirect_stderr, redirect_stdout
from typing import Any, NamedTuple, TextIO

Output = list[tuple[str, bool]]
"""Texts, each with whether it was written to standard error."""
Filter = tuple[Any, str, frozenset[str], str, int]
"""A warning filter with the names of its categories, whose libraries a worker need not import."""

_OF_ERROR = "_mpreg_output"
_written: Output = []
"""There is one list for all tasks, because a log handler keeps the stream of the task that has created it."""


class WithOutput(NamedTuple):
    """The result of a task."""

    value: Any
    output: Output


def call_with_output(prepare: Callable[[], None] | None, task: Callable[[], Any]) -> WithOutput:
    """Call a task. If it raises, `take_output_of` finds its output in the exception."""
    if prepare is not None:
        prepare()
    _written.clear()
    with redirect_stdout(_Stream(sys.stdout, is_error=False)), redirect_stderr(_Stream(sys.stderr, is_error=True)):
        try:
            value = task()
        except Exception as error:  # The task's error is raised again, with its output.
            vars(error)[_OF_ERROR] = _written.copy()
            raise
    return WithOutput(value, _written.copy())


def take_output_of(error: Exception) -> Output | None:
    """Remove the output of a task from its exception, and return it. None: no task has raised it."""
    output: Output | None = vars(error).pop(_OF_ERROR, None)
    return output


def is_of_task(error: BaseException) -> bool:
    """Whether a task has raised an exception, and not joblib."""
    # joblib gives the traceback as the cause. An attribute would not survive the pickling of each class.
    return f"in {call_with_output.__name__}\n" in str(error.__cause__)


def named_filters() -> list[Filter]:
    """Return the warning filters of this process."""
    found = []
    for action, message, category, module, line in warnings.filters:
        kinds = category if isinstance(category, tuple) else (category,)
        # The filters that a node has from its program consist of names already.
        names = frozenset(getattr(category, "names", map(_name_of, kinds)))
        found.append((action, _pattern_of(message), names, _pattern_of(module), line))
    return found


def call_with_filters(filters: list[Filter], task: Callable[[], Any]) -> Any:
    """Call a task with the result of `named_filters`."""
    with warnings.catch_warnings():
        for action, message, names, module, line in reversed(filters):
            category: Any = _Category("Category", (Warning,), {"names": names})
            warnings.filterwarnings(action, message, category, module, line)
        return task()


def _pattern_of(wanted: re.Pattern[str] | str | None) -> str:
    if wanted is None:
        return ""
    return re.escape(wanted) + "$" if isinstance(wanted, str) else wanted.pattern


def _name_of(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


class _Category(type):
    """Matches warnings by the names of their classes."""

    names: frozenset[str]

    def __subclasscheck__(cls, kind: type) -> bool:
        return not cls.names.isdisjoint(map(_name_of, kind.__mro__))


class _Stream:
    """Keeps the text for a stream, and leaves all else to that stream."""

    def __init__(self, stream: TextIO, *, is_error: bool) -> None:
        self._stream = stream
        self._is_error = is_error

    def write(self, text: str) -> int:
        if not isinstance(text, str):  # Libraries find out like this that a stream takes no bytes.
            raise TypeError(f"write() argument must be str, not {type(text).__name__}")
        _written.append((text, self._is_error))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def flush(self) -> None:
        self._stream.flush()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
