"""The results that live views show of a run in progress, or of a large loop."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future
from itertools import chain, islice
from typing import Any, Protocol

from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.view.formats.values import ShownResult, first_results
from mpreg_lab.workflow.columns import ranges_where
from mpreg_lab.workflow.model import ParameterValue
from mpreg_lab.workflow.plan import Plan
from mpreg_lab.workflow.ranges import ranges_of
from mpreg_lab.workflow.record import RunRecord, StepRecord

from .run_results import RunResults
from .saved_run import Unavailable
from .stuck import Steps

_SHOWN = 50
_SMALL_BYTES = 64 * 1024
"""A larger result is not copied or fetched for a preview."""
_OPENED_BYTES = 1_000_000
"""The panel of a step fetches a larger result only on request."""
NOT_LOADED = "(a large result, which is not loaded for this preview)"


class _Fetcher(Protocol):
    def fetch(self, run: RunId, step: StepName, rows: tuple[int, int, str] | None = None) -> Future[Payload]: ...


class ViewedRun(Steps, Protocol):
    """What views need of a Run, whose module imports them."""

    id: RunId
    cell: tuple[str, Mapping[StepName, int]]
    constants: Mapping[str, Any]
    _arrived: RunResults

    @property
    def done(self) -> bool: ...
    @property
    def plan(self) -> Plan: ...
    @property
    def saved(self) -> object: ...
    @property
    def _owner(self) -> _Fetcher: ...
    @property
    def _returned(self) -> tuple[StepName, ...]: ...
    def _names_here(self) -> Iterable[str]: ...
    def _fetch(self, step: StepName) -> Payload: ...
    def _assigned_part(self, step: StepName) -> Payload | None: ...
    def _is_large(self, payload: Payload) -> bool: ...
    def _joined_items(self, name: str) -> dict[str, tuple[ParameterValue, ...]] | None: ...

    def _nested_items(self, name: str) -> dict[str, tuple[ParameterValue, ...]] | None: ...


def early_results(run: ViewedRun, record: RunRecord) -> dict[str, object]:
    """Return the results that a copy of the record has so far. A fan-out has a table of its first ones."""
    table = record.table
    if record.items is not None:
        return {record.items.line: _table(run, record, [range(len(table))])}
    keys = {name: row for row, name in enumerate(table.names)}
    found: dict[str, object] = {}
    for name in run._returned:
        if (group := record.group(name)) is not None:
            found[name] = _table(run, record, ranges_of([keys[step] for step in group.steps]))
        elif name in keys and table.status[keys[name]].succeeded:
            found[name] = small_result(run, StepRecord(table, keys[name]))
        if len(found) == _SHOWN:
            break
    return found


def _table(run: ViewedRun, record: RunRecord, members: Sequence[range]) -> ShownResult:
    table = record.table
    done = [part for rows in members for part in ranges_where(table.status, rows, lambda status: status.succeeded)]
    steps = [StepRecord(table, row) for row in islice(chain(*done), _SHOWN)]
    results = {record.title(step.name): small_result(run, step) for step in steps}
    return first_results(results, sum(map(len, done)), sum(map(len, members)))


def is_small(step: StepRecord) -> bool:
    """Return whether the result of a step is loaded for a table."""
    return (step.usage.out_bytes or 0) <= _SMALL_BYTES


def is_shown_when_opened(run: ViewedRun, step: StepRecord) -> bool:
    """Return whether the panel of a step shows its result without a further click."""
    size_bytes = step.usage.out_bytes
    if size_bytes is None:  # It has not left a process, so fetching its payload copies nothing.
        payload = run._arrived.payloads.get(step.name) or run._fetch(step.name)
        size_bytes = payload.memory_bytes if payload.is_loaded else payload.size_bytes
    return size_bytes <= _OPENED_BYTES


def small_result(run: ViewedRun, step: StepRecord) -> object:
    """Return a result without letting the run keep it. A view must not change what the caller receives later."""
    if not is_small(step):
        return NOT_LOADED
    try:
        payload = run._arrived.payloads.get(step.name) or run._fetch(step.name)
        return NOT_LOADED if run._is_large(payload) else payload.copy()
    except Exception as error:  # noqa: BLE001  # unpickling; or a loop has yielded and released it
        return Unavailable(error)
