"""Turns runs in a store into runs that have results, and can run again."""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.calls.growing_run import start_growing
from mpreg_lab.client.calls.starter import Starter
from mpreg_lab.client.lost_runs import connection_lost
from mpreg_lab.client.runs.run import Run, origins_of, refusal
from mpreg_lab.client.stored_runs import SavedArgument, SavedItems, _refuse, _Unavailable, _unavailable
from mpreg_lab.client.stored_runs.saving import INTERRUPTED
from mpreg_lab.errors import MpregError, StoreError, UnserialisableResultError
from mpreg_lab.protocol.messages import RunDone, StepError
from mpreg_lab.store import (
    ADDED,
    CAUSE,
    VERSIONS,
    WORKFLOW,
    LoadedRun,
    Store,
)
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.growth import Growth
from mpreg_lab.workflow.model import GrowingWorkflow, Ref, Step, Workflow, references, with_references
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION, Plan, map_steps, plan_of, validate
from mpreg_lab.workflow.record import RunRecord

_logger = logging.getLogger("mpreg_lab.client.stored_runs")


def restore_for(client: Starter, store: Store) -> Callable[[LoadedRun], Run | None]:
    """Return the function for `StoredRuns.attach`. It does not keep the client alive."""
    held = weakref.ref(client)
    return lambda loaded: None if (found := held()) is None else _run(loaded, found, store)


def _runnable(step: Step) -> Step:
    """Return a step that raises a StoreError if one of its arguments could not be loaded."""
    missing = [value for value in (*step.args, *step.kwargs.values()) if isinstance(value, _Unavailable)]
    if not missing:
        return step
    error = StoreError(f"step {step.name!r} cannot run again, because of an argument: {missing[0].reason}")
    refuse = refusal(_refuse, error, why=f"an argument was not loaded: {missing[0].reason}")
    return replace(step, function=SENT_FUNCTION, args=(refuse, *references(step)), kwargs={})


def _run(loaded: LoadedRun, client: Starter, store: Store) -> Run | None:
    """Return a run that has ended, with the results and exceptions in the store. None: it has just been removed."""
    try:
        workflow: Workflow = map_steps(_value(store, loaded.id, WORKFLOW), _runnable)
        template = workflow if isinstance(workflow, GrowingWorkflow) else None
        plan = _grown(loaded, template, store) if template or not workflow.steps else validate(workflow)
    except (StoreError, UnserialisableResultError) as error:
        if store.load(loaded.id) is None:
            return None
        _logger.warning("the results of the run are available by name, but its workflow is not: %s", error)
        template, plan = None, _without_calls(loaded.record, error)
    record, names = loaded.record, tuple(plan.keys)
    record.table.names = names  # Restore surrogates, which the stored names cannot contain.
    owner = StoredRunOwner(client, store, plan)
    run = Run(loaded.id, plan, owner, timeout=loaded.timeout_s, record=record)
    run.saved, run.template = partial(owner.results, loaded.id), template
    with suppress(StoreError, UnserialisableResultError):
        origins_of(run).restore(_value(store, loaded.id, VERSIONS), record)
    status = record.table.status
    results = store.values(loaded.id, [key for key in sorted(plan.wanted) if status[key].succeeded])
    arrived = {names[key]: payload for key, payload in results.items()}
    if loaded.interrupted:
        run._arrived.payloads.update(arrived)
        run.lose(connection_lost(record, INTERRUPTED), record.now_s)
        return run
    errors = store.values(loaded.id, [CAUSE, *record.table.failure])
    cause = errors.pop(CAUSE, None)
    run.finish(RunDone(run.id, arrived, tuple(StepError(names[key], error) for key, error in errors.items()), cause))
    return run


def _value(store: Store, run: RunId, key: int) -> Any:
    if (payload := store.value(run, key)) is None:
        raise StoreError("it was not saved")
    return payload.value()


def _without_calls(record: RunRecord, error: MpregError) -> Plan:
    """Return a plan whose steps raise an error, for a run whose workflow cannot be loaded."""
    table = record.table
    refuse = refusal(_refuse, StoreError(f"the workflow cannot run again: {error}"), why=str(error))
    steps = [
        Step(name, SENT_FUNCTION, (refuse, *(Ref(table.names[need]) for need in needs)))
        for name, needs in zip(table.names, table.needs, strict=True)
    ]
    keys = {name: key for key, name in enumerate(table.names)}
    return plan_of(Workflow(steps, None, record.groups, record.name), keys, table.needs)


def _grown(loaded: LoadedRun, template: GrowingWorkflow | None, store: Store) -> Plan:
    """Return the plan of a run that has grown. It contains the steps that were added before the run ended."""
    table, groups = loaded.record.table, loaded.record.groups
    arguments: dict[SavedArgument, Any] = {}

    def argument(saved: SavedArgument) -> Any:
        if saved not in arguments:
            try:
                arguments[saved] = _value(store, loaded.id, saved.key)
            except MpregError as error:
                arguments[saved] = _unavailable([], error)
        return arguments[saved]

    steps: dict[int, Step] = {}
    for at, saved in store.values(loaded.id, [ADDED - key for key in range(len(table))]).items():
        calls = saved.value()
        if isinstance(calls, SavedItems):
            steps |= {key: _runnable(step) for key, step in enumerate(calls.steps(), ADDED - at)}
        else:
            steps |= {key: _runnable(with_references(step, argument, SavedArgument)) for key, step in calls.items()}
    known = [
        steps.get(key) or Step(name, EARLIER_RESULT, (name,))  # A call that could not be pickled, or never started.
        for key, name in enumerate(table.names)
    ]
    keys = {step.name: key for key, step in enumerate(known)}
    returns = None
    if template is not None:
        returns = [name for name in Growth(template).returns if name in {*keys, *(group.name for group in groups)}]
    return plan_of(Workflow(known, returns, groups, loaded.record.name), keys, table.needs)


class StoredRunOwner(RunOwner):
    """Loads the results of a run from the store, and runs it again on a new cluster."""

    def __init__(self, client: Starter, store: Store, plan: Plan) -> None:
        super().__init__(client.aio)
        self._blocking, self._store, self._keys = client, store, plan.keys

    def fetch(self, run: RunId, step: StepName, rows: tuple[int, int, str] | None = None) -> Future[Payload]:
        found: Future[Payload] = Future()
        try:
            payload = self._store.value(run, self._keys[step])
            if payload is None:
                raise StoreError(
                    f"the result of {step!r} is not in the store. Compute it again: run.rerun(from_step={step!r})",
                    step=step,
                )
            found.set_result(payload)
        except StoreError as exc:
            found.set_exception(exc)
        return found

    def fetch_small(self, run: RunId, steps: Sequence[StepName]) -> dict[StepName, Payload]:
        return {}

    def rerun(self, plan: Plan, timeout: float | None) -> Future[Run]:
        if isinstance(plan.workflow, GrowingWorkflow):
            return start_growing(self._blocking, plan.workflow, timeout, plan.earlier, plan.fresh)
        return super().rerun(plan, timeout)

    def results(self, run: RunId, steps: Iterable[StepName]) -> dict[StepName, Payload]:
        """Load the results of several steps, omitting those that are not in the store or have foreign code."""
        names, found = tuple(self._keys), self._store.values(run, [self._keys[s] for s in steps], omit_foreign=True)
        return {names[key]: result for key, result in found.items()}
