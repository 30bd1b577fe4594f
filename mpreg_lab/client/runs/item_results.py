"""Collects the items of the fan-outs of a run, with their small results, for the tab Results."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice

from mpreg_lab import runtime
from mpreg_lab.errors import MpregError
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.cells import Cell, cells_of, is_date, result_cells
from mpreg_lab.view.formats.exports import whole_cell
from mpreg_lab.view.formats.values import call_text
from mpreg_lab.view.summaries.item_tables import Item, ItemTable, columns_of, is_numeric, with_numbers
from mpreg_lab.view.summaries.loops import loops_of
from mpreg_lab.workflow.record import RunRecord, StepRecord

from .previews import NOT_LOADED, ViewedRun, is_small, small_result
from .saved_run import Unavailable
from .stuck import step_at

_MOST_ITEMS = 10_000
_MOST_TABLES = 12
_FIRST_ITEMS = 5
_AT_ONCE = 200
_MOST_IN_GRAPH = 500
_SHORT_BYTES = 2000
"""The graph of a run with so many steps loads the results of this size: a few scores, and no table or model."""
_NOT_KEPT = "(not kept)"
_LOADING_S = 0.3
"""After this time, the page gets the results so far, and asks for the others."""


class ItemResults:
    """Loads each result of a run once, and keeps only its cells."""

    def __init__(self, run: ViewedRun, to_cells: Callable[[object], dict[str, Cell]] = result_cells) -> None:
        self._to_cells = to_cells
        self._run = run
        self._results: dict[StepName, dict[str, Cell]] = {}
        self._arguments: dict[int, dict[str, Cell]] = {}

    def tables(self, record: RunRecord) -> list[ItemTable]:
        """Return a table for each of the last fan-outs of the record that a view shows."""
        until_s = runtime.monotonic() + _LOADING_S
        names = [record.items.line] if record.items is not None else lasting_fan_outs(record)
        return [self.table(record, name, until_s) for name in names[-_MOST_TABLES:]]

    def table(self, record: RunRecord, name: str, until_s: float | None = None) -> ItemTable:
        """Return the table of a fan-out, with the results that can be loaded in a moment, or until then."""
        until_s = runtime.monotonic() + _LOADING_S if until_s is None else until_s
        total, members = self._members(record, name)
        items = []
        is_loading = False
        for position, (step, variables) in enumerate(members):
            # Each field of a step in a loop is a search among its ranges, so few of them are read.
            step_name = step.name
            if step_name not in self._results and not is_loading and step.status.succeeded:
                self._load(step)
                is_loading = runtime.monotonic() > until_s
            items.append(Item(position, step, variables, self._results.get(step_name, {})))
        return ItemTable(name, items, total, is_loading=is_loading)

    def for_graph(self, record: RunRecord) -> Mapping[str, Mapping[str, Cell]]:
        """Return `LinesRecord.item_results` for a run that has ended. Late ones are left out."""
        if record.cell is None or not record.groups or len(record.table) > _MOST_IN_GRAPH or record.faults:
            return {}
        steps = [StepRecord(record.table, row) for loop in loops_of(record) for row in loop.steps]
        short = [step for step in steps if step.status.succeeded and (step.usage.out_bytes or 0) <= _SHORT_BYTES]
        # The result of a middle stage may have been released, and that of an unknown size may be large.
        short = [step for step in short if step.usage.out_bytes or not record.cell.is_temporary(step.name)]
        if self._fetch(self._remote(short), runtime.monotonic() + _LOADING_S):
            for step in short:
                if step.name not in self._results:
                    self._load(step)
        return {step.name: self._results[step.name] for step in short if step.name in self._results}

    def for_export(self, record: RunRecord, name: str, until_s: float) -> tuple[ItemTable, ItemTable]:
        """Return the table of a fan-out as it is shown, and with results that are not shortened."""
        self.load(record, name, until_s, math.inf, math.inf)
        shown = self.table(record, name, math.inf)
        whole = ItemResults(self._run, whole_cells)
        whole.load(record, name, until_s, math.inf, math.inf)
        # The rows that were shown outlive the cluster.
        pairs = zip(shown.items, whole.table(record, name, math.inf).items, strict=False)
        items = [short if item.results.get("result") == _NOT_KEPT else item for short, item in pairs]
        lacks_results = any(item.results.get("result") in (NOT_LOADED, _NOT_KEPT) for item in items)
        return shown, shown._replace(items=items, lacks_results=lacks_results)

    def may_have_numbers(self, record: RunRecord, name: str, until_s: float) -> bool:
        """Return False if the first results of a fan-out are large, or all are texts or objects."""
        steps = list(islice(_with_results(record, name), _FIRST_ITEMS))
        if not any(map(is_small, steps)):
            return False
        if not self._fetch(self._remote(steps), until_s):
            return True
        for step in steps:
            if step.name not in self._results:
                self._load(step)
        items = [Item(at, None, {}, self._results[step.name]) for at, step in enumerate(steps)]
        columns = with_numbers(columns_of(items))
        if not columns.results:  # All are None. A few may have no result, but many are called for their effect.
            return len(record.table) <= _AT_ONCE
        return any(is_numeric(columns.cells[heading]) for heading in columns.results)

    def load(self, record: RunRecord, name: str, until_s: float, most_items: float, most_bytes: float) -> bool:
        """Fetch the small results of a fan-out from their nodes, within these limits. Return whether all are here."""
        steps = self._remote(_with_results(record, name))
        if len(steps) > most_items or sum(step.usage.out_bytes or 0 for step in steps) > most_bytes:
            return False
        return self._fetch(steps, until_s)

    def _remote(self, steps: Iterable[StepRecord]) -> list[StepRecord]:
        here = self._run._arrived.payloads
        return [step for step in steps if step.name not in here and step.name not in self._results and is_small(step)]

    def _fetch(self, steps: Sequence[StepRecord], until_s: float) -> bool:
        """Request many results at once, because each would wait for a round trip."""
        run = self._run
        for start in range(0, len(steps), _AT_ONCE) if run.saved is None else ():
            replies = {}
            with suppress(MpregError):  # The cluster has stopped, which `_load` shows.
                replies = {step.name: run._owner.fetch(run.id, step.name) for step in steps[start : start + _AT_ONCE]}
            for name, reply in replies.items():
                try:
                    payload = reply.result(max(0.0, until_s - runtime.monotonic()))
                    self._results[name] = self._to_cells(payload.value() if payload.is_loaded else payload.copy())
                except TimeoutError:
                    return False
                except Exception:  # noqa: BLE001  # unpickling; or it was released
                    self._results[name] = self._to_cells(_NOT_KEPT)
        return True

    def _members(self, record: RunRecord, name: str) -> tuple[int, Sequence[tuple[StepRecord, Mapping[str, Cell]]]]:
        """Return the length of a fan-out, and its first steps with their variables."""
        table = record.table
        if record.items is not None:
            rows = range(min(len(table), _MOST_ITEMS))
            return len(table), [(StepRecord(table, row), self._arguments_at(row)) for row in rows]
        group = record.group(name)
        assert group is not None
        columns = {name: column[:_MOST_ITEMS] for name, column in group.parameters.items()}
        if not columns and (dates := self._dates(group.steps[:_MOST_ITEMS])):
            columns = {"date": dates}
        members = [
            (record.steps[step], {name: column[at] for name, column in columns.items()})
            for at, step in enumerate(group.steps[:_MOST_ITEMS])
        ]
        return len(group.steps), members

    def _dates(self, steps: Sequence[StepName]) -> tuple[Cell, ...]:
        """Return the first argument of each step that is a date, if all have one. Many dates are no parameters."""
        keys = self._run.plan.keys
        dates = []
        for name in steps:
            step = step_at(self._run, keys[name]) if name in keys else None
            found = next(filter(is_date, () if step is None else (*step.args, *step.kwargs.values())), None)
            if found is None:
                return ()
            dates.append(str(found))
        return tuple(dates) if len(set(dates)) > 1 else ()

    def _arguments_at(self, row: int) -> dict[str, Cell]:
        if row not in self._arguments:
            step = step_at(self._run, row)
            if step is not None and len(step.args) == 1:
                cells = cells_of("item", step.args[0])
            else:
                cells = {"item": call_text(step)}
            self._arguments[row] = cells
        return self._arguments[row]

    def _load(self, step: StepRecord) -> None:
        value = small_result(self._run, step)
        self._results[step.name] = self._to_cells(_NOT_KEPT if type(value) is Unavailable else value)


def lasting_fan_outs(record: RunRecord) -> list[str]:
    """Return the fan-outs except the middle stages of loops, whose results are only loaded if a user asks."""
    cell = record.cell
    return [group.name for group in record.groups if cell is None or not cell.is_temporary(group.name)]


def whole_cells(result: object) -> dict[str, Cell]:
    """Return the cells of a result for a file or the clipboard."""
    return cells_of("result", result, whole_cell)


def _with_results(record: RunRecord, name: str) -> Iterator[StepRecord]:
    """Yield the steps in the table of a fan-out that have succeeded."""
    group = None if record.items is not None else record.group(name)
    for at in range(min(_MOST_ITEMS, len(record.table) if group is None else len(group.steps))):
        step = StepRecord(record.table, at) if group is None else record.steps[group.steps[at]]
        if step.status.succeeded:
            yield step
