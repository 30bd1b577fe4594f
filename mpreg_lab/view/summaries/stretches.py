"""Reads a table by stretches of similar rows, so that a view of a million items runs no Python code for each."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from heapq import nlargest
from itertools import chain, pairwise
from operator import sub
from typing import Any, NamedTuple, TypeVar

from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.workflow.columns import keys_where, read
from mpreg_lab.workflow.ranges import Column, Same, Times
from mpreg_lab.workflow.record import StepStatus, StepTable

T = TypeVar("T")


class Stretch(NamedTuple):
    """Consecutive rows that differ only in their times. If they have run, one thread has run them in this order.

    Attributes:
        started_s, ended_s: A time for each row, or None for each.
    """

    rows: range
    function: FunctionName
    status: StepStatus
    node: NodeName | None
    started_s: Sequence[Any]
    ended_s: Sequence[Any]

    @property
    def has_run(self) -> bool:
        """Whether the functions were called, and have ended."""
        return self.started_s[0] is not None and self.ended_s[0] is not None

    @property
    def ran_s(self) -> Iterable[float]:
        """The duration of each step. They must have run."""
        if len(self.rows) == 1:
            return (max(0.0, self.ended_s[0] - self.started_s[0]),)
        started_s, ended_s = self.started_s, self.ended_s
        if type(started_s) is Times and type(ended_s) is Times and started_s.origin_s == ended_s.origin_s:
            return map(sub, ended_s.offsets, started_s.offsets)  # Adding the origin to each takes most of the time.
        return map(sub, ended_s, started_s)


def stretches(table: StepTable) -> Iterator[Stretch]:
    """Yield all rows in order. The table must not change meanwhile."""
    count = len(table)
    if not table.has_ranges:
        rows = map(range, range(count), range(1, count + 1))
        return map(Stretch, rows, table.functions, table.status, table.node, zip(table.started_s), zip(table.ended_s))
    columns: list[Any] = [table.functions, table.status, table.node, table.started_s, table.ended_s]
    also_equal: list[Any] = [table.ready_s, table.sent_s]
    pieces = [list(column.pieces(range(count))) for column in columns + also_equal]
    edges = {count}
    for keys, values in chain(*pieces):
        if type(values) in (Same, Times):
            edges.add(keys.start)
        else:
            edges.update(keys)
    parts = [range(start, stop) for start, stop in pairwise(sorted(edges))]
    cut = zip(parts, *[_cut(iter(each), parts) for each in pieces[: len(columns)]], strict=True)
    return (Stretch(rows, function[0], status[0], node[0], *times) for rows, function, status, node, *times in cut)


def _cut(pieces: Iterator[tuple[range, Sequence[T]]], parts: Sequence[range]) -> Iterator[Sequence[T]]:
    """Yield the values of each part. No part may extend over two pieces."""
    keys = range(0)
    for part in parts:
        if part.start >= keys.stop:
            keys, values = next(pieces)
        yield values[part.start - keys.start : part.stop - keys.start]


def value_counts(column: Sequence[T], rows: Sequence[int] | None = None) -> Counter[T]:
    """Count the values of some rows, or of all, in the order in which they first occur."""
    if rows is None:
        rows = range(len(column))
    if type(column) is not Column or type(rows) is not range:
        return Counter(read(column, rows))
    counts = Counter[T]()
    for keys, values in column.pieces(rows):
        if type(values) is Same:
            counts[values.value] += len(keys)
        else:
            counts.update(values)
    return counts


def has_dependencies(table: StepTable) -> bool:
    """Return whether any step needs another."""
    return next(keys_where(table.needs, bool), None) is not None


def slowest(table: StepTable, count: int) -> list[tuple[float, int]]:
    """Return the durations and rows of the slowest steps that have ended, the slowest first."""
    ended = [stretch for stretch in stretches(table) if stretch.has_run]
    candidates = nlargest(count, ended, key=lambda stretch: max(stretch.ran_s))
    return nlargest(count, chain.from_iterable(zip(each.ran_s, each.rows, strict=True) for each in candidates))
