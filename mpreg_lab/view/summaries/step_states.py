"""The status, node and times of steps as data for the live view, which receives only the rows that have changed.

Nothing here handles single rows in Python, because a run can change thousands of them per second.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress
from operator import ne, sub
from typing import Any

import msgspec

from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.columns import read
from mpreg_lab.workflow.record import StepRecord, StepStatus, StepTable

MOST_LISTED = 2000
"""A page receives all steps of a run up to this size. Of a larger one, it receives those that it shows."""
_FEW = 100
"""With at most this many rows, each message contains all."""
_BLOCK = 256
_FOR_GRAPH = ("status", "started_s", "ended_s")
_COLUMNS = (*_FOR_GRAPH, "node", "attempts", "ready_s", "sent_s", "known_s")


class StepColumns(msgspec.Struct, frozen=True):
    """The state of some steps. One list per field is smaller than one struct per step.

    The lists that the graph does not need can be empty.
    `before_s` and `after_s` are the overhead on both sides of the function. `receiving_s` and `fetching_s` are those
    of `Usage`, and left out if all are zero.
    """

    row: list[int]
    status: list[StepStatus]
    started_s: list[float | None]
    ended_s: list[float | None]
    node: list[str | None] = []
    attempts: list[int] = []
    ready_s: list[float | None] = []
    sent_s: list[float | None] = []
    known_s: list[float | None] = []
    before_s: list[float] = []
    after_s: list[float] = []
    receiving_s: list[float] | msgspec.UnsetType = msgspec.UNSET
    fetching_s: list[float] | msgspec.UnsetType = msgspec.UNSET


def step_columns(table: StepTable, rows: Sequence[int] | None = None) -> StepColumns:
    """Return the state of some steps, or of all."""
    columns = {name: getattr(table, name) for name in _COLUMNS}
    return _of_rows(table, columns, range(len(table)) if rows is None else rows)


Square = tuple[int, StepStatus, float | None]
"""The row, the status and the duration of the step that a square of a fan-out shows."""
_NOTABLE = tuple(map(StepStatus, ("failed", "running", "retrying", "queued", "waiting", "cancelled", "skipped")))


class Squares:
    """The squares of a fan-out. Of its steps, each shows one that has not succeeded, or else the slowest.

    Args:
        every: The number of steps of a square.
    """

    def __init__(self, rows: Sequence[int], every: int) -> None:
        self._rows = rows
        self._every = every
        self._settled: dict[int, Square] = {}
        """The squares whose steps have all succeeded. Finding the slowest again would take most of each update."""

    def of(self, table: StepTable, outdated: set[int]) -> list[Square]:
        """Return the squares now. `outdated` has the rows of outdated results."""
        statuses = read(table.status, self._rows)
        squares = []
        for first in range(0, len(statuses), self._every):
            part = slice(first, first + self._every)
            rows, own = self._rows[part], statuses[part]
            notable = next(filter(set(own).__contains__, _NOTABLE), None)
            if notable is not None:
                square = _square(table, rows[own.index(notable)])
            elif outdated and not outdated.isdisjoint(rows):
                square = _square(table, min(outdated.intersection(rows)))
            elif first in self._settled:
                square = self._settled[first]
            else:
                square = self._settled[first] = _square(table, _slowest_of(table, rows))
            squares.append(square)
        return squares


def _square(table: StepTable, row: int) -> Square:
    ran_s = StepRecord(table, row).ran_s
    return row, table.status[row], ran_s and round(ran_s, 6)


def _slowest_of(table: StepTable, rows: Sequence[int]) -> int:
    started_s: Sequence[Any] = read(table.started_s, rows)
    ended_s: Sequence[Any] = read(table.ended_s, rows)
    try:
        ran_s = list(map(sub, ended_s, started_s))
    except TypeError:  # Cached steps have no times.
        ran_s = [0.0 if None in times else sub(*times) for times in zip(ended_s, started_s, strict=True)]
    return rows[ran_s.index(max(ran_s))]


class StepChanges:
    """Splits the states of steps into a base, which is seldom sent, and the rows that have changed since.

    The latest two are enough to show the run, so a page can miss messages, and can be loaded at any time.
    """

    def __init__(self) -> None:
        self._seen: dict[str, list[Any]] = {}
        self._recent: set[int] = set()
        self._sent = 0

    def update(self, table: StepTable, count: int, *, for_graph: bool) -> tuple[StepColumns | None, StepColumns]:
        """Return a new base, or None if the previous one still applies, and the changes since the base.

        Args:
            count: The number of rows to read. It must not decrease.
            for_graph: Whether to include only the columns that the graph needs.
        """
        columns = {name: getattr(table, name)[:count] for name in (_FOR_GRAPH if for_graph else _COLUMNS)}
        seen, self._seen = self._seen if self._seen.keys() == columns.keys() else {}, columns
        self._recent.update(range(len(seen.get("status", ())), count))
        for name, before in seen.items():
            for at in range(0, len(before), _BLOCK):
                old, new = before[at : at + _BLOCK], columns[name][at : at + _BLOCK]
                if old != new:
                    self._recent.update(compress(range(at, at + _BLOCK), map(ne, old, new)))
        self._sent += len(self._recent)
        # A new base is due when repeating the changes has cost as much as it does.
        if not _FEW < count <= self._sent:
            return None, _of_rows(table, columns, sorted(self._recent))
        self._recent, self._sent = set(), 0
        return _of_rows(table, columns, range(count)), _of_rows(table, columns, ())


def _of_rows(table: StepTable, columns: Mapping[str, Sequence[Any]], rows: Sequence[int]) -> StepColumns:
    found = {name: list(map(column.__getitem__, rows)) for name, column in columns.items()}
    if nodes := found.get("node"):
        printable = {node: node and line(node) for node in set(nodes)}
        found["node"] = list(map(printable.__getitem__, nodes))
    if "known_s" in found:
        overheads = list(map(table.overhead, rows))
        # Most are zero, which is shorter as an integer.
        found["before_s"] = [round(each.before_s, 5) or 0 for each in overheads]
        found["after_s"] = [round(each.after_s + each.packing_s, 5) or 0 for each in overheads]
        usages = list(map(table.usage.get, rows))
        if any(each is not None and (each.receiving_s or each.fetching_s) for each in usages):
            found["receiving_s"] = [0 if each is None else round(each.receiving_s, 5) or 0 for each in usages]
            found["fetching_s"] = [0 if each is None else round(each.fetching_s, 5) or 0 for each in usages]
    return StepColumns(list(rows), **found)
