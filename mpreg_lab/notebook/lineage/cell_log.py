"""Notes each execution of a cell, until a workflow cell or `%mpreg graph` needs it.

Every cell pays for this module. So it parses nothing, and keeps no value other than small constants.
"""

from __future__ import annotations

import re
import sys
from collections import deque
from collections.abc import Collection, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.kernel.current_cell import Request

if TYPE_CHECKING:
    from IPython.core.interactiveshell import ExecutionResult

    from mpreg_lab.workflow.record import RunRecord

    from .read_files import ReadFiles

_MOST_UNREAD = 2000
_MOST_CHARACTERS = 1000
"""Longer constants are not compared."""
_LONGEST_SEARCHED = 5000
"""For a longer text, comparing all variables is quicker than finding its words."""
_WORD = re.compile(r"\w+")
_HIDE_ASSIGNMENTS = ("%run", "%store", "%%", "exec(", "globals()", "import *")
_SCALARS = frozenset((bool, float, type(None), range, date, type(Path())))


@dataclass
class LoggedCell:
    """An execution of a cell.

    Attributes:
        number: What the notebook shows beside it.
        took_s: None if it began before the extension was loaded.
        rebound: The variables that have other objects after it. None: unknown.
        scalars: The small constants among the variables that it names, at its end.
        runs: The ids of the runs among these variables.
        of_workflows: The variables that runs of workflow cells have assigned meanwhile.
        record: The graph of its lines, if it has one.
        files: What its cached loops have read.
        request_code: For a load test, Python code that uses the same names as its options and its requests.
    """

    text: str
    request: Request
    number: int | None = None
    took_s: float | None = None
    has_failed: bool = False
    rebound: set[str] | None = None
    scalars: dict[str, object] = field(default_factory=dict)
    runs: dict[str, str] = field(default_factory=dict)
    of_workflows: set[str] = field(default_factory=set)
    record: RunRecord | None = None
    files: ReadFiles | None = None
    request_code: str | None = None


class CellLog:
    """The executions of one shell.

    Attributes:
        unread: The cells that have ended, oldest first.
        current: The cell that is executing.
    """

    def __init__(self, variables: Mapping[str, Any]) -> None:
        self.unread: deque[LoggedCell] = deque(maxlen=_MOST_UNREAD)
        self.current: LoggedCell | None = None
        self._variables = variables
        self._words: set[str] | None = None
        self._addresses: dict[str, int] = {}
        self._began_s = 0.0

    def install(self, undo: ExitStack) -> None:
        """Make this the log of its variables, and add the cells that have run before the current one."""
        _logs[id(self._variables)] = self
        undo.callback(_logs.pop, id(self._variables), None)
        history = self._variables.get("In")
        before = Request(None, 0, 0, is_of_program=True)
        for number, text in enumerate(history[:-1] if type(history) is list else ()):
            self.unread.append(LoggedCell(str(text), before, number))

    def begin(self, text: str) -> None:
        """Note that a cell starts."""
        self.current = LoggedCell(text, current_cell.request)
        body = text.removeprefix("%%mpreg").removeprefix("%%time")
        compares_all = len(text) > _LONGEST_SEARCHED or any(word in body for word in _HIDE_ASSIGNMENTS)
        self._words = None if compares_all else set(_WORD.findall(text))
        self._addresses = {name: id(self._variables.get(name)) for name in self._watched()}
        self._began_s = runtime.monotonic()

    def end(self, result: ExecutionResult) -> None:
        """Note that a cell has ended."""
        info: Any = result.info
        cell = self.current
        self.current = None
        if cell is None:  # It has loaded the extension, or has run another cell.
            cell = LoggedCell(info.raw_cell or "", current_cell.next_request(getattr(info, "cell_id", None)))
            self._words = None
        else:
            cell.took_s = runtime.monotonic() - self._began_s
            cell.rebound = set()
        cell.number = result.execution_count if info.store_history else None
        cell.has_failed = not result.success
        run_class = getattr(sys.modules.get("mpreg_lab.client.runs.run"), "Run", None)
        for name in self._watched():
            value: Any = self._variables.get(name)
            if cell.rebound is not None and id(value) != self._addresses.get(name):
                cell.rebound.add(name)
            if is_brief_scalar(value):
                cell.scalars[name] = value
            elif type(value) is run_class:
                cell.runs[name] = value.id
        if result.error_before_exec is None:
            self.unread.append(cell)

    def _watched(self) -> Collection[str]:
        if self._words is None:
            return [name for name in tuple(self._variables) if type(name) is str and name[:1] != "_"]
        return [name for name in self._words if name in self._variables]


_logs: dict[int, CellLog] = {}


def log_of(variables: Mapping[str, Any]) -> CellLog:
    """Return the log of the notebook with these variables. It is empty if the extension is not loaded."""
    return _logs.get(id(variables)) or CellLog(variables)


def is_brief_scalar(value: object) -> bool:
    """Whether a value is small, cannot change, and is equal to those with the same `repr`."""
    if type(value) is str or type(value) is bytes:
        return len(value) <= _MOST_CHARACTERS
    if type(value) is int:
        return value.bit_length() <= _MOST_CHARACTERS
    return type(type(value)) is type and type(value) in _SCALARS  # A metaclass can make a class unhashable.
