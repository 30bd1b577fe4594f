"""Finds the outdated steps of a workflow, and the outdated results of earlier runs, without calling a function.

A run of the same steps with `cache_only` does that. Its nodes compute the same keys and see the same files as those of
a real run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

from mpreg_lab.client.history import Runs
from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import MpregError
from mpreg_lab.protocol.messages import Member
from mpreg_lab.types import RunId, StepName
from mpreg_lab.workflow.cache_notes import CacheNote, Reason, ReasonKind
from mpreg_lab.workflow.cache_options import every_step, lookup_alone, lookup_of, lookups_of
from mpreg_lab.workflow.growth import sketch
from mpreg_lab.workflow.model import GrowingWorkflow, PlainArguments, Ref, Step, Workflow, with_references
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION, validate, with_earlier_results, with_latest_functions
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.steps.names import line_of

from .prediction import Prediction

_COMPUTED_AGAIN = Reason(ReasonKind.INPUT, "a later run has computed another result")
_CHANGED = Reason(ReasonKind.CODE, "its code or its variables changed")


class Cluster(Protocol):
    """What this module needs of a client."""

    @property
    def runs(self) -> Runs: ...
    def members(self) -> Sequence[Member]: ...
    def has_run(self, run: Run) -> bool: ...
    def look_up(self, workflow: Workflow, timeout: float | None = None) -> RunRecord: ...


def predict(cluster: Cluster, workflow: Workflow) -> Prediction:
    """Return what a run of a workflow would do now.

    Raises:
        WorkflowError: If the workflow is invalid.
        RoutingError: If no node can run one of the steps that use the cache.
    """
    validate(sketch(workflow))
    lookups = cluster.look_up(lookups_of(workflow))
    stale = outdated_inputs(cluster, workflow)
    slots = sum(each.slots for each in cluster.members())
    return Prediction(workflow, lookups, stale, _own_changes(cluster, workflow, lookups), cluster.runs.records, slots)


def _own_changes(cluster: Cluster, workflow: Workflow, lookups: RunRecord) -> dict[StepName, CacheNote]:
    """Return why steps that follow outdated ones will run even if those return the same results."""
    steps = {step.name: step for step in every_step(workflow) if step.cache}
    plain: PlainArguments = {}
    alone = [
        lookup
        for name, status in zip(lookups.table.names, lookups.table.status, strict=True)
        if not status.succeeded and status is not StepStatus.FAILED
        if (step := steps.get(name) or steps.get(line_of(name))) and (lookup := lookup_alone(step, name, plain))
    ]
    if not alone:
        return {}
    table = cluster.look_up(Workflow(alone, (), name=lookups.name, cell=lookups.cell)).table
    return {table.names[key]: note for key, note in table.cache.items() if note.reasons}


def outdated_inputs(cluster: Cluster, workflow: Workflow, timeout: float | None = None) -> dict[StepName, CacheNote]:
    """Return why the results of earlier runs in a workflow are outdated, by their names in the record of its run."""
    by_run: dict[Run, dict[StepName, StepName]] = {}
    for here, (run, there) in with_earlier_results(workflow)[1].items():
        by_run.setdefault(run, {})[there] = here
    return {
        names[there]: note
        for run, names in by_run.items()
        for there, note in outdated_results(cluster, run, names, timeout).items()
    }


def mark_when_awaited(cluster: Cluster, workflow: Workflow, run: Run) -> Run:
    """Let the first wait for a run mark the outdated results that it has used. A submission must not wait for that."""

    def mark(ended: Run, timeout: float | None) -> None:
        if EARLIER_RESULT in ended.record.table.functions:
            mark_outdated(ended, outdated_inputs(cluster, workflow, timeout))

    if isinstance(workflow, GrowingWorkflow) or EARLIER_RESULT in run.record.table.functions:
        run.after_wait = mark
    return run


def mark_outdated(run: Run, notes: Mapping[StepName, CacheNote]) -> None:
    """Add to the record of a run why the earlier results that it uses are outdated. See `outdated_inputs`."""
    table, run.after_wait = run.record.table, None
    for key, name in enumerate(tuple(table.names) if notes else ()):
        if name in notes:
            table.cache[key] = notes[name]


def outdated_results(
    cluster: Cluster, run: Run, steps: Iterable[StepName], timeout: float | None = None
) -> dict[StepName, CacheNote]:
    """Return why these steps of a run would have other results now. Only steps that use the cache are compared."""
    record, steps = run.record, tuple(steps)
    if not record.table.cache and not run.inputs:
        return {}
    rows = {name: key for key, name in enumerate(record.table.names)}
    try:
        given = with_latest_functions(run.workflow).steps
        compared = {
            key
            for key, step in enumerate(given)
            if step.cache and step.function != EARLIER_RESULT and record.table.status[key].succeeded
        }
        needed = _above(record, [rows[step] for step in steps])
        now = _look_up_again(cluster, run, given, needed & compared, timeout)
    except MpregError:  # Its functions are not defined, or the results before it are no longer available.
        return {}
    direct = {key: _changes(record, now, key) for key in needed & compared if now is not None}
    direct |= _of_earlier_runs(cluster, run, needed, rows.__getitem__, timeout)
    found = {}
    for step in steps if any(direct.values()) else ():
        keys = sorted(_above(record, [rows[step]]))
        if now is not None and step in now.steps and now.steps[step].status is StepStatus.CACHED:
            # Whatever has changed before it in its run, its own result is known.
            keys = [key for key in keys if key == rows[step] or key not in compared]
        if reasons := tuple({reason: None for key in keys for reason in direct.get(key, ())}):
            found[step] = CacheNote(reasons=reasons)
    return found


def _above(record: RunRecord, keys: list[int]) -> set[int]:
    """Return these steps and all that they depend on."""
    found = set(keys)
    for key in keys:
        new = set(record.table.needs[key]) - found
        found |= new
        keys += new
    return found


def _look_up_again(
    cluster: Cluster, run: Run, steps: Sequence[Step], keys: set[int], timeout: float | None
) -> RunRecord | None:
    """Look up some steps of a run. The other results that they need are taken from the run."""
    if not keys:
        return None
    table = run.record.table
    others = {table.names[need] for key in keys for need in table.needs[key] if need not in keys}
    lookups = [lookup_of(steps[key]) for key in sorted(keys)]
    if cluster.has_run(run):
        refs = {name: run.ref(name) for name in others}

        def earlier(ref: Ref) -> Ref:
            found = refs.get(ref.step)
            return ref if found is None else Ref(found.step, ref.path, ref.otherwise, found.run)

        lookups = [with_references(step, earlier) for step in lookups] if refs else lookups
    else:
        lookups += [Step(name, SENT_FUNCTION, (_same, run[name])) for name in others]
    return cluster.look_up(Workflow(lookups, (), name=run.record.name, cell=run.record.cell), timeout)


def _same(value: object) -> object:
    return value


def _changes(record: RunRecord, now: RunRecord, key: int) -> tuple[Reason, ...]:
    """Return what has changed about a step itself since its run."""
    then, step = record.table.cache.get(key), now.steps[record.table.names[key]]
    if step.cache is None or not step.cache.key:
        return ()
    if step.status is StepStatus.CACHED:
        return (_COMPUTED_AGAIN,) if then is not None and then.result not in ("", step.cache.result) else ()
    reasons = [reason for reason in step.cache.reasons if reason.kind not in (ReasonKind.MISSING, ReasonKind.NEW)]
    if then is None or then.key == step.cache.key:
        return tuple([reason for reason in reasons if then is None or reason.kind is ReasonKind.FILE])
    return tuple(reasons) or (_CHANGED,)


def _of_earlier_runs(
    cluster: Cluster, run: Run, keys: set[int], row_of: Callable[[StepName], int], timeout: float | None
) -> dict[int, tuple[Reason, ...]]:
    """Return why those of these steps are outdated that are results of still earlier runs."""
    table, found = run.record.table, {}
    by_run: dict[RunId, dict[StepName, int]] = {}
    for here, (run_id, there) in run.inputs.items():
        if (key := row_of(here)) in keys and table.functions[key] == EARLIER_RESULT:
            by_run.setdefault(run_id, {})[there] = key
            found[key] = table.cache.get(key, CacheNote()).reasons
    for run_id, steps in by_run.items():
        if (source := cluster.runs.with_id(run_id)) is not None:
            notes = outdated_results(cluster, source, steps, timeout)
            found |= {steps[there]: note.reasons for there, note in notes.items()}
    return found
