"""Returns what a task prints in a worker process of joblib, whose own streams lead only to the log of its node.

Each worker imports this module, so it must import little.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from contextlib import redirect_stderr, redirect_stdout
from typing import Any, NamedTuple, TextIO

from .worker_interrupts import shield_worker

Output = list[tuple[str, bool]]
"""Texts, each with whether it was written to standard error."""

_OF_ERROR = "_mpreg_output"
_written: Output = []
"""There is one list for all tasks, because a log handler keeps the stream of the task that has created it."""


class WithOutput(NamedTuple):
    """The result of a task."""

    value: Any
    output: Output


def call_with_output(prepare: Callable[[], None] | None, task: Callable[[], Any]) -> WithOutput:
    """Call a task. If it raises, `take_output_of` finds its output in the exception."""
    shield_worker()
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
