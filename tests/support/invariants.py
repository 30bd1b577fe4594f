"""What is true of a RunScheduler between any two events. The tests and the simulator check it; users' runs do not.

A check reads all rows, and changes nothing. This is the only module that reads the private state of the scheduler.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from mpreg_lab.types import NodeName, StepName
from mpreg_lab.workflow.record import RunStatus, StepStatus
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from mpreg_lab.workflow.scheduling.throttles import throttle_of

Slots = Mapping[tuple[NodeName, StepName], int]
"""For a node and a step: the calls of `Placer.began` minus those of `Placer.ended`. Zeros are left out."""

_ENDED = frozenset(status for status in StepStatus if status.ended)
_WITHOUT_RESULT = frozenset(status for status in _ENDED if not status.succeeded)


def violations(scheduler: RunScheduler, slots: Slots) -> Iterator[str]:
    """Yield a description of each invariant of the rows that does not hold."""
    columns = (
        scheduler._missing,
        scheduler.attempts.is_sent,
        scheduler.attempts.number,
        scheduler.attempts.node,
        scheduler.attempts.follower,
    )
    count = len(scheduler.rows)
    # A client that shares the record appends its rows before the scheduler does.
    if any(len(column) != count for column in columns) or len(scheduler.record.table) < count:
        yield f"a column does not have {count} rows"
        return
    status = scheduler.record.table.status
    unfinished = [key for key in range(count) if status[key] not in _ENDED]
    if scheduler._left != len(unfinished):
        yield f"{len(unfinished)} steps have not ended, but {scheduler._left} are counted"
    for check in (_inputs, _progress, _attempts, _chains):
        for key, text in check(scheduler, unfinished):
            yield _about(scheduler, key, text)
    for key, text in _outcomes(scheduler):
        yield _about(scheduler, key, text)
    yield from _slots(scheduler, unfinished, slots)
    yield from _permits(scheduler, unfinished)
    yield from _jobs(scheduler, unfinished)
    yield from _amounts(scheduler)


def run_violations(scheduler: RunScheduler) -> Iterator[str]:
    """Yield the violations of the status of the run. It is only up to date when `start` or `handle` has returned."""
    status = scheduler.status
    if scheduler.done == (status is RunStatus.RUNNING):
        yield f"the run is {status}, but {'all' if scheduler.done else 'not all'} of its steps have ended"
    errors = scheduler.errors.keys() - scheduler.record.table.fallback.keys()
    if status in (RunStatus.DONE, RunStatus.FAILED) and bool(errors) != (status is RunStatus.FAILED):
        yield f"the run is {status} with {len(errors)} errors that have no fallback"


def _about(scheduler: RunScheduler, key: int, text: str) -> str:
    return f"step {scheduler.rows.steps[key].name!r} (row {key}, {scheduler.record.table.status[key]}) {text}"


def _inputs(scheduler: RunScheduler, unfinished: list[int]) -> Iterator[tuple[int, str]]:
    """A step counts exactly those inputs as missing whose arrival will be passed on to it."""
    status, waiters = scheduler.record.table.status, scheduler._waiters
    for key in unfinished:
        coming = 0
        for need in scheduler.rows.needs[key]:
            if status[need] not in _ENDED:
                # A result that is computed again is only passed on to the steps that have asked for it.
                coming += need not in waiters or key in waiters[need]
            elif need in scheduler.record.table.fallback:
                continue
            elif status[need] in _WITHOUT_RESULT and need not in scheduler.results.lost:
                yield key, f"has not ended, although its input in row {need} is {status[need]}"
        if scheduler._missing[key] != coming:
            yield key, f"waits for {scheduler._missing[key]} results, but {coming} will arrive"


def _progress(scheduler: RunScheduler, unfinished: list[int]) -> Iterator[tuple[int, str]]:
    """An unfinished step waits for exactly one thing. With none it would hang, and with two it could run twice."""
    status, steps = scheduler.record.table.status, scheduler.rows.steps
    queued = Counter(scheduler._newly_ready)
    for demand, keys in scheduler.demands.items():
        for key in keys:
            queued[key] += 1
            if status[key] not in (StepStatus.QUEUED, StepStatus.RETRYING):
                yield key, "waits for a slot"
            if demand != (steps[key].function, steps[key].resources, steps[key].node, throttle_of(steps[key])):
                yield key, f"is in the queue of {demand}"
    timers = [timer for timer in scheduler._deadlines._timers if scheduler._deadlines._is_relevant(timer)]
    delayed = {key for _, key, _, is_timeout in timers if not is_timeout}
    limited = {key for _, key, _, is_timeout in timers if is_timeout}
    limited.update(key for _, _, keys in scheduler._deadlines._batch_timers for key in keys)
    keeps_clock = not hasattr(scheduler._placer, "set_workers")  # On Dask, the workers do.
    for key in unfinished:
        sent = scheduler.attempts.is_sent[key]
        reasons = ["a slot"] * queued.get(key, 0)
        if sent:
            reasons.append("its node")
        elif scheduler._missing[key]:
            reasons.append("an input")
        if key in scheduler._awaited:
            reasons.append("another run")
        # The backoff of a step in a chain can begin before the outcome of the previous step arrives.
        if key in delayed and reasons != ["an input"]:
            reasons.append("a timer")
        if len(reasons) != 1:
            yield key, f"waits for {' and '.join(reasons) or 'nothing'}"
        if sent and steps[key].timeout_s is not None and key not in limited and keeps_clock:
            yield key, "has no timer for its timeout"


def _attempts(scheduler: RunScheduler, unfinished: list[int]) -> Iterator[tuple[int, str]]:
    """A step is sent at most once more than it has retries, and the table shows the attempt that a node has."""
    table = scheduler.record.table
    for key in unfinished:
        attempt, node, retries = (
            scheduler.attempts.number[key],
            scheduler.attempts.node[key],
            scheduler.rows.steps[key].retries,
        )
        if not scheduler.attempts.is_sent[key]:
            if table.status[key] is StepStatus.RUNNING:
                yield key, "is on no node"
            if not 0 <= attempt <= retries:
                yield key, f"will be sent again after {attempt} attempts, with {retries} retries"
        elif node is None or not 1 <= attempt <= retries + 1:
            yield key, f"was sent to node {node!r} as attempt {attempt}, with {retries} retries"
        elif not scheduler._missing[key]:
            shown = table.node[key], table.attempts[key]
            if shown != (node, attempt) or table.status[key] not in (StepStatus.QUEUED, StepStatus.RUNNING):
                yield key, f"is on node {node!r} as attempt {attempt}, but the table has {shown}"


def _chains(scheduler: RunScheduler, unfinished: list[int]) -> Iterator[tuple[int, str]]:
    """A step that was sent before its last input exists follows the step that computes it, on the same node."""
    for key in unfinished:
        if scheduler.attempts.is_sent[key] and scheduler._missing[key]:
            before = [need for need in scheduler.rows.needs[key] if scheduler.attempts.follower[need] == key]
            if scheduler._missing[key] != 1 or len(before) != 1:
                yield key, "was sent without its inputs, and is in no chain"
            elif (
                not scheduler.attempts.is_sent[before[0]]
                or scheduler.attempts.node[before[0]] != scheduler.attempts.node[key]
            ):
                yield key, f"follows row {before[0]} in a chain, which is not on its node"


def _outcomes(scheduler: RunScheduler) -> Iterator[tuple[int, str]]:
    """Values, errors and causes belong to steps with the matching status."""
    table, keys = scheduler.record.table, scheduler.rows.keys
    for key, sent in enumerate(scheduler.attempts.is_sent):
        status = table.status[key]
        if sent and status in _ENDED:
            yield key, "is still on a node"
        if key in scheduler.values and not status.succeeded:
            yield key, "has a value"
        if status is StepStatus.FAILED and not (key in scheduler.errors and key in table.failure):
            yield key, "has no error"
        if status is StepStatus.SKIPPED:
            cause = keys.get(table.because.get(key, StepName("")))
            if cause is None or table.status[cause] is not StepStatus.FAILED:
                yield key, "does not name a step that has failed"
    for key in scheduler.errors:
        if table.status[key] not in _WITHOUT_RESULT:
            yield key, "has an error"
    for key in table.fallback:
        if table.status[key] not in (StepStatus.FAILED, StepStatus.SKIPPED):
            yield key, "has a fallback"
    for key in table.waits_for:
        if scheduler.attempts.is_sent[key] or table.status[key] in _ENDED:
            yield key, f"is said to wait for {table.waits_for[key]}"
    for key in scheduler._awaited:
        if table.status[key] in _ENDED:
            yield key, "is still awaited"
    for key in scheduler.attempts.lent:
        if not scheduler.attempts.is_sent[key]:
            yield key, "has lent a slot, but is on no node"


def _permits(scheduler: RunScheduler, unfinished: list[int]) -> Iterator[str]:
    """The run has a permit for each step with a limit or a rate that a node has, and no such step waits in a chain."""
    sent = {key for key in unfinished if scheduler.attempts.is_sent[key] and throttle_of(scheduler.rows.steps[key])}
    if sent != scheduler.permits.held.keys():
        yield f"the rows {sorted(scheduler.permits.held)} have permits, but {sorted(sent)} need them"
    if chained := [key for key in sent if scheduler._missing[key]]:
        yield f"the rows {chained} have a limit or a rate, and were sent in chains"


def _amounts(scheduler: RunScheduler) -> Iterator[str]:
    """Only steps that a node has hold amounts, and no node is given more than it offers, apart from loans."""
    if unsent := [key for key in scheduler.amounts.held if not scheduler.attempts.is_sent[key]]:
        yield f"the rows {unsent} hold amounts, but are on no node"
    for node, stock in scheduler.amounts.stocks.items():
        borrowed = sum([Counter(hold.units) for hold in stock.holds.values() if hold.has_lenders], Counter())
        if any(stock.used[name] - borrowed[name] > units for name, units in stock.offered.items()):
            yield f"node {node!r} was given {stock.in_use}"


def _slots(scheduler: RunScheduler, unfinished: list[int], slots: Slots) -> Iterator[str]:
    """The placer counts one slot for each step that a node can run now, and none for the others."""
    expected = {
        (scheduler.attempts.node[key], scheduler.rows.steps[key].name): 1
        for key in unfinished
        if scheduler.attempts.is_sent[key] and not scheduler._missing[key] and key not in scheduler.attempts.lent
    }
    if slots != expected:
        yield f"the placer counts the slots {dict(slots)}, but the nodes use {expected}"


def _jobs(scheduler: RunScheduler, unfinished: list[int]) -> Iterator[str]:
    """`n_jobs` counts exactly the steps that are on nodes. With one too many, the run could hang."""
    if (jobs := scheduler.attempts.jobs) is not None:
        sizes = Counter(filter(None, (jobs._job_of[key] for key in unfinished if scheduler.attempts.is_sent[key])))
        if sizes != jobs._sizes:
            yield f"the jobs have {dict(sizes)} steps on nodes, but {jobs._sizes} are counted"
