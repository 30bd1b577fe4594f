"""How long the calls of each function ran.

A call is an attempt that has started and ended, so a step that was retried has several. The items of a batch are read
together, without Python code for each.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import chain, compress
from typing import NamedTuple

import msgspec

from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.record import RunRecord, StepStatus, StepTable

from .cell_lines import by_calls
from .stretches import stretches


class Call(msgspec.Struct, frozen=True, gc=False):
    """A call. `node` is printable, and empty if it is not known."""

    row: int
    ran_s: float
    node: str
    failed: bool


class CallRange(msgspec.Struct, frozen=True):
    """The calls of a function that ran for at least `low_s` and less than `high_s`, as in the bar of a histogram.

    Attributes:
        node: None: on all nodes.
        limit: How many of them to list.
    """

    function: str
    low_s: float
    high_s: float
    node: str | None = None
    limit: int = 10


class Calls(NamedTuple):
    """Calls of consecutive rows that differ only in their durations."""

    function: FunctionName
    node: NodeName | None
    failed: bool
    rows: range
    ran_s: Iterable[float]

    def each(self, shown: Sequence[int]) -> Iterator[Call]:
        """Yield the calls. `shown` has the row that views show for each row of the table."""
        node = line(self.node or "")
        return (Call(shown[row], ran_s, node, self.failed) for row, ran_s in zip(self.rows, self.ran_s, strict=True))


def all_calls(table: StepTable) -> Iterator[Calls]:
    """Yield all calls. The durations of each result can be read once."""
    earlier = table.earlier.copy()
    for stretch in stretches(table):
        first = stretch.rows[0]
        # A step that waits for a retry still has the times of its last attempt.
        if stretch.has_run and not (first in earlier and table.attempts[first] <= len(earlier[first])):
            failed = stretch.status is StepStatus.FAILED
            yield Calls(stretch.function, stretch.node, failed, stretch.rows, stretch.ran_s)
    for row, attempts in earlier.items():
        for attempt in attempts:
            if attempt.started_s is not None:
                ran_s = max(0.0, attempt.ended_s - attempt.started_s)
                yield Calls(table.functions[row], attempt.node, True, range(row, row + 1), (ran_s,))


class Durations:
    """The sorted durations of some calls, and of those among them that have failed."""

    def __init__(self) -> None:
        self.all_s: list[float] = []
        self.failed_s: list[float] = []

    @classmethod
    def joined(cls, parts: Iterable[Durations]) -> Durations:
        first, *others = parts
        if not others:
            return first
        whole = cls()
        whole.all_s = sorted(chain(first.all_s, *[part.all_s for part in others]))
        whole.failed_s = sorted(chain(first.failed_s, *[part.failed_s for part in others]))
        return whole


def durations(table: StepTable) -> dict[FunctionName, dict[NodeName | None, Durations]]:
    """Return the durations of each function on each node."""
    found: dict[FunctionName, dict[NodeName | None, Durations]] = defaultdict(lambda: defaultdict(Durations))
    for function, node, failed, _, ran_s in all_calls(table):
        of_node = found[function][node]
        if failed:
            ran_s = list(ran_s)
            of_node.failed_s += ran_s
        of_node.all_s += ran_s
    for of_node in chain.from_iterable(nodes.values() for nodes in found.values()):
        of_node.all_s.sort()
        of_node.failed_s.sort()
    return dict(found)


def slowest_calls(record: RunRecord, count: int, within: CallRange | None = None) -> list[Call]:
    """Return the slowest calls, the slowest first. `within` selects some of them. None: all."""
    if count < 1:
        return []
    calls, shown = by_calls(record)
    low_s, high_s = (-math.inf, math.inf) if within is None else (within.low_s, within.high_s)
    found: list[tuple[float, int, bool, str]] = []  # A heap. Once it is full, only slower calls are looked at.
    for function, node, failed, rows, durations_s in all_calls(calls.table):
        if within is not None and (function != within.function or within.node not in (None, line(node or ""))):
            continue
        ran_s = list(durations_s)
        if max(ran_s) < low_s:
            continue
        for position in compress(range(len(rows)), map(low_s.__le__, ran_s)):
            if ran_s[position] < high_s:
                heappush(found, (ran_s[position], -rows[position], failed, node or ""))
                if len(found) > count:
                    heappop(found)
                    low_s = math.nextafter(found[0][0], math.inf)
    return [Call(shown[-row], each_s, line(node), failed) for each_s, row, failed, node in sorted(found, reverse=True)]
