"""The run of a parallel loop as its author sees it: a step for each iteration, wherever it has run."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING

from msgspec.structs import replace

from mpreg_lab.types import FunctionName, NodeName, StepName
from mpreg_lab.view.formats.cells import MOST_COLUMNS, Cell
from mpreg_lab.view.formats.style import counted, line
from mpreg_lab.workflow.cache_notes import CacheNote, Reason, ReasonKind
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.loop_log import LoggedBatch, LoggedIteration, LoopLog
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepRecord, StepState, StepStatus, StepTable, Usage

from .item_tables import Item, ItemTable
from .tables import combinations_frame

if TYPE_CHECKING:
    import pandas as pd

_NOTEBOOK = NodeName("notebook")
_GENERATED = re.compile(r"`<|^`loop`|^its function")
"""Matches a reason of the cache that is about the code which stands for the loop."""


class IterationsRecord(RunRecord):
    """The logged iterations of a loop as they are now.

    Args:
        now_s: The seconds since the loop began, if it has not ended.

    Attributes:
        logged: The number and the entry of the iteration in each row.
    """

    noun = "iteration"

    def __init__(self, log: LoopLog, now_s: float = 0.0) -> None:
        status = RunStatus(log.status)  # First, because the rest is complete when the loop has ended.
        self.log = log
        self.logged = sorted(log.iterations.copy().items())
        self._header = log.title.partition(": ")[2]
        names = [StepName(f"iteration {number}") for number, _ in self.logged]
        count = len(names)
        table = StepTable(names, [FunctionName(self._header)] * count, [()] * count, [()] * count)
        groups = (Group(self._header, tuple(names), self._parameters()),) if names else ()
        # As in a workflow cell, values are shown only after a click.
        super().__init__(table, groups=groups, name=log.title, began_at=log.began_at, cell=CellLines({}))
        self.status = status
        self.duration_s = log.took_s
        self.now_s = log.took_s or now_s
        self._offsets_s: dict[int, list[float]] = {}
        for row, (number, iteration) in enumerate(self.logged):
            if number < log.reused:
                table.status[row] = StepStatus.REUSED
            elif iteration.batch is None:
                self._fill_from_notebook(row, iteration)
            else:
                self._fill_from_batch(row, number, iteration.batch)
            if status is not RunStatus.RUNNING and number >= log.done:
                self._end_early(row, number)
        self.nodes = (_NOTEBOOK,) if _NOTEBOOK in table.node else ()

    def _parameters(self) -> dict[str, tuple[Cell, ...]]:
        return _as_parameters([iteration.variables for _, iteration in self.logged])

    def _fill_from_notebook(self, row: int, iteration: LoggedIteration) -> None:
        table = self.table
        table.node[row] = _NOTEBOOK
        table.attempts[row] = 1
        table.ready_s[row] = table.sent_s[row] = table.started_s[row] = iteration.started_s
        table.ended_s[row] = table.known_s[row] = iteration.ended_s
        table.status[row] = StepStatus.RUNNING if iteration.ended_s is None else StepStatus.DONE
        here = self.log.here
        if here.wall_s and (ran_s := StepRecord(table, row).ran_s):
            table.usage[row] = Usage(ran_s * here.processor_s / here.wall_s)

    def _fill_from_batch(self, row: int, number: int, batch: LoggedBatch) -> None:
        table = self.table
        step = StepRecord(batch.table, batch.key)
        position = number - batch.numbers.start
        status = step.status
        if status is StepStatus.FAILED:  # Its turn will show which of the iterations has failed.
            status = StepStatus.DONE if number < self.log.done else StepStatus.QUEUED
        elif status is StepStatus.RUNNING and position:
            status = StepStatus.QUEUED
        table.status[row] = status
        table.node[row] = step.node
        table.attempts[row] = step.attempts
        if step.waits_for:
            table.waits_for[row] = step.waits_for
        if step.cache is not None:
            table.cache[row] = in_words_of_loop(step.cache)

        def since_loop(at_s: float | None) -> float | None:
            return None if at_s is None else batch.origin_s + at_s

        if not position:
            table.ready_s[row] = since_loop(step.ready_s)
            table.sent_s[row] = since_loop(step.sent_s)
            table.started_s[row] = since_loop(step.started_s)
        if len(batch.numbers) == 1:
            table.ended_s[row] = since_loop(step.ended_s)
            table.known_s[row] = since_loop(step.known_s)
            table.usage[row] = step.usage
        if step.earlier:
            table.earlier[row] = tuple(
                replace(
                    each,
                    sent_s=batch.origin_s + each.sent_s,
                    started_s=since_loop(each.started_s),
                    ended_s=batch.origin_s + each.ended_s,
                )
                for each in step.earlier
            )
        if position < len(batch.times_s):
            self._set_own_times(row, position, batch, step)
        elif status is StepStatus.DONE and table.ended_s[row] is None:
            table.ready_s[row] = table.sent_s[row] = table.started_s[row] = None

    def _set_own_times(self, row: int, position: int, batch: LoggedBatch, step: StepRecord) -> None:
        """Place an iteration in the time of its batch, which has loaded the variables before the first one."""
        if step.ended_s is None or not step.ran_s:
            return
        if id(batch) not in self._offsets_s:
            first_s = batch.origin_s + step.ended_s - min(step.ran_s, sum(batch.times_s))
            self._offsets_s[id(batch)] = list(accumulate(batch.times_s, initial=first_s))
        started_s, ended_s = self._offsets_s[id(batch)][position : position + 2]
        table = self.table
        table.started_s[row] = started_s
        table.ended_s[row] = ended_s
        if position:
            table.ready_s[row] = table.sent_s[row] = started_s
        if len(batch.numbers) > 1:
            _, back_s = batch.table.transit_s(batch.key) or (0.0, 0.0)
            table.known_s[row] = ended_s + back_s
            if step.usage.cpu_s is not None:
                table.usage[row] = Usage((ended_s - started_s) * step.usage.cpu_s / step.ran_s)

    def _end_early(self, row: int, number: int) -> None:
        """Mark an iteration that has not had its turn. The loop has no result of it, even if a node has run it."""
        table = self.table
        table.status[row] = StepStatus.CANCELLED
        if number == self.log.done and self.log.failure is not None:
            table.status[row] = StepStatus.FAILED
            table.failure[row] = self.log.failure
        if table.started_s[row] is not None and table.ended_s[row] is None:
            table.ended_s[row] = table.known_s[row] = self.now_s

    @property
    def total(self) -> int:
        """The number of all iterations, as far as it is known. The table may have fewer."""
        return total_of(self.log)

    @property
    def row_count(self) -> int:
        """The number of all combinations of its sweep, as far as it is known."""
        return _row_count(self.log.outermost)

    @property
    def summary(self) -> str:
        log = self.log
        counts = {"done": log.done - log.cached, "cached": log.cached, "failed": int(log.failure is not None)}
        counts["waiting" if self.status is RunStatus.RUNNING else "cancelled"] = self.total - sum(counts.values())
        states = ", ".join(f"{count:,} {state}" for state, count in counts.items() if count > 0)
        return f"{counted(self.total, self.noun)}: {states or 'none'}"

    @property
    def results(self) -> dict[str, object]:
        """The small results of the iterations, as those of a fan-out."""
        return {self._header: [iteration.results or {} for _, iteration in self.logged]}

    def frame(self) -> pd.DataFrame:
        """Return a row for each combination, with its variables and its small results.

        If it lacks some, `attrs["note"]` says so.
        """
        table = self.item_table()
        variables = _as_parameters([item.variables for item in table.items])
        names = dict.fromkeys(name for item in table.items for name in item.results if name not in variables)
        results = {name: [item.results.get(name) for item in table.items] for name in names}
        steps = [item.step for item in table.items if item.step is not None]
        found = combinations_frame(self, steps, len(table.items), variables | results)
        if table.coverage:
            found.attrs["note"] = table.coverage
        return found

    def item_table(self) -> ItemTable:
        """Return the table of the tab Results. That of an inner loop has the whole sweep."""
        log = self.log.outermost
        if log.combinations is not None:
            items = [Item(number, None, *row) for number, row in enumerate(log.combinations)]
            return ItemTable(self._header, items, len(items), self.noun)
        lacking: list[str] = []
        items = list(self._rows(log, None, lacking))
        if not log.inner:
            return ItemTable(self._header, items, total_of(log), self.noun, lacking=next(iter(lacking), ""))
        if log.status != "done" and total_of(log) > log.done + (log.failure is not None):
            lacking.append("the combinations that have not run")
        items = [item._replace(position=number) for number, item in enumerate(items)]
        return ItemTable(self._header, items, len(items), self.noun, lacking=next(iter(lacking), ""))

    def _rows(self, log: LoopLog, on_node: StepRecord | None, lacking: list[str]) -> Iterator[Item]:
        """Yield the combinations of a loop, and note what is missing.

        Args:
            on_node: The iteration on a node that has run the whole loop.
        """
        record = self if log is self.log else IterationsRecord(log)
        if on_node is not None:
            record._fill_from_outer(on_node)
        inner = dict(log.inner or {})
        own = {
            number: Item(number, StepRecord(record.table, row), each.variables, each.results or {}, record is self)
            for row, (number, each) in enumerate(record.logged)
        }
        lacking += filter(None, [log.lacking])
        if any(each.results is None and number < log.done for number, each in record.logged):
            lacking.append("some results")
        covered = len(own.keys() - inner.keys()) + sum(each.count for each in inner.values())
        if covered < log.done and (inner or log.outer is not None):
            lacking.append("some combinations")
        for number in sorted(own.keys() | inner.keys()):
            item, loop = own.get(number), inner.get(number)
            if loop is None or loop.log is None:
                lacking += [] if loop is None else ["the iterations of some inner loops"]
                yield from filter(None, [item])
                continue
            has_batch = item is not None and record.logged[item.step._key][1].batch is not None  # type: ignore[union-attr]
            for row in self._rows(loop.log, item.step if item and has_batch else on_node, lacking):
                yield row._replace(variables={**loop.variables, **row.variables})

    def _fill_from_outer(self, outer: StepRecord) -> None:
        """Give the iterations the node of the outer one. The notebook has only replayed them, so they have no times."""
        for row in range(len(self.table)):
            self.table.set(row, StepState(status=outer.status, node=outer.node, attempts=outer.attempts))


def total_of(log: LoopLog) -> int:
    """Return the number of all iterations of a loop, as far as it is known."""
    if log.status == "done":
        return log.done
    return max(log.total or 0, log.done + (log.failure is not None), len(log.iterations))


def _row_count(log: LoopLog) -> int:
    if log.combinations is not None:
        return len(log.combinations)
    inner = list((log.inner or {}).values())
    return total_of(log) + sum(_row_count(each.log) - each.count for each in inner if each.log is not None)


def _as_parameters(rows: Sequence[Mapping[str, Cell]]) -> dict[str, tuple[Cell, ...]]:
    names = list(dict.fromkeys(name for row in rows for name in row))[:MOST_COLUMNS]
    return {line(name): tuple([_as_parameter(row.get(name)) for row in rows]) for name in names}


def _as_parameter(cell: Cell) -> Cell:
    if type(cell) is str or (type(cell) is float and not math.isfinite(cell)):
        return line(str(cell), 60)
    return cell


def in_words_of_loop(note: CacheNote) -> CacheNote:
    """Return why an iteration ran, without the names of generated code. Its only argument is its item."""
    reasons = {}
    for reason in note.reasons:
        if reason.kind is ReasonKind.ARGUMENT:
            return replace(note, reasons=(Reason(ReasonKind.NEW, "new"),))
        is_generated = reason.kind in (ReasonKind.CODE, ReasonKind.VARIABLE) and _GENERATED.search(reason.text)
        shown = Reason(ReasonKind.CODE, "the loop changed") if is_generated else reason
        reasons[shown.text] = shown
    return replace(note, reasons=tuple(reasons.values()))
