"""Runs that grow: OpenRun adds steps as its `with` block submits them, and GrowingRun as results arrive."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar, Token
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.caller_context import CallerContext
from mpreg_lab.errors import (
    RunCancelledError,
    RunFailedError,
    RunNotFinishedError,
    RunTimeoutError,
    StepNotFinishedError,
)
from mpreg_lab.loop_thread import uninterrupted
from mpreg_lab.types import FunctionName, Resource, RunId, StepName
from mpreg_lab.workflow.growth import Growth, Parameters
from mpreg_lab.workflow.model import (
    FanOut,
    Group,
    GrowingWorkflow,
    ParameterValue,
    Ref,
    Step,
    Workflow,
    references,
    with_references,
)
from mpreg_lab.workflow.parameters import described_items, distinguishing
from mpreg_lab.workflow.plan import (
    EARLIER_RESULT,
    Plan,
    function_name,
    plan_of,
    unused,
    validate,
    with_earlier_results,
    with_latest_functions,
)
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepState, StepStatus, StepTable, in_doubt
from mpreg_lab.workflow.scheduler import failure_of

from .aio import RunOwner
from .blocking import hide_internal_frames
from .frontend import frontend
from .futures import CallFuture
from .run import Run

if TYPE_CHECKING:
    from .sync import Client

_current: ContextVar[OpenRun | None] = ContextVar("mpreg_open_run", default=None)
_group: ContextVar[tuple[StepName, Mapping[str, ParameterValue]] | None] = ContextVar("mpreg_group", default=None)
"""The fan-out to which calls are added, and what views show as their arguments."""
_EMPTY = Plan(Workflow(()), {}, (), (), (), ())
_TIMES = ("ready_s", "sent_s", "started_s", "ended_s", "known_s")


def open_run_of(client: Client) -> OpenRun | None:
    """Return the open run whose `with` block submits a call or workflow now, if it belongs to this client."""
    run = _current.get()
    return run if run is not None and run._record.can_grow and run._client is client else None


class Part:
    """An ordinary run that executes one or more steps of an open run.

    Attributes:
        run: The run. None: it has not started, because it waits for the results of others.
        future: The future of the call, if it is a single call.
        step: That call, until it starts.
        earlier: The calls outside of the open run whose results it needs.
        rows: For each of its steps, the row in the open run. None: the step represents a result of another part.
        began_s: When the run started, in seconds since the open run began.
    """

    def __init__(self) -> None:
        self.run: Run | None = None
        self.future: CallFuture | None = None
        self.step: Step | None = None
        self.earlier: list[CallFuture] = []
        self.rows: list[int | None] = []
        self.began_s = 0.0
        self.seen = -1  # the version of the record of `run` that was copied last

    @property
    def ended(self) -> bool:
        return (self.future is None or self.future.done()) and (self.run is None or self.run.done)


class OpenRun(Run):
    """A run that grows: each call or workflow that is submitted in its `with` block adds steps to it.

    At its end, the block waits for all steps, and raises the exceptions that it has not received from futures or runs.
    If the block itself raises an exception, the steps are cancelled.

    Args:
        client: The client that runs the steps.
        name: The name that views show.
        timeout: See Run.
    """

    def __init__(self, client: Client, name: str, *, timeout: float | None = None) -> None:
        self._client = client
        self._record = RunRecord(StepTable([], [], [], []), name=name, began_at=runtime.time())
        self._began_s = runtime.monotonic()
        self._parts: list[Part] = []
        self._active: list[Part] = []
        """The parts whose last state has not been copied."""
        self._left: set[Part] = set()
        """The parts that have not ended."""
        self._rows: dict[tuple[RunId, StepName], int] = {}
        """The row of each step of a part, and of each result that one of them uses."""
        self._calls: dict[CallFuture, int] = {}
        self._names: dict[StepName, int] = {}
        """The row of each step."""
        self._runs: dict[int, tuple[Run, StepName]] = {}
        """For each row whose step has started: the run that executes the step, and its name there."""
        self._numbers: dict[str, int] = {}
        self._members: dict[StepName, dict[StepName, Mapping[str, ParameterValue]]] = {}
        """The steps of the fan-outs to which calls can be added, with their arguments."""
        self._grown: set[StepName] = set()
        """The fan-outs that have steps which are not in the record yet."""
        self._record.can_grow = True
        self._cancelled = False
        self._token: Token[OpenRun | None] | None = None
        self._show_end: Callable[[], object] = lambda: None
        self.on_steps: Callable[[dict[int, Step]], object] | None = None
        """Called with new steps by their rows, before the caller can modify their arguments."""
        self._growing = runtime.RLock()
        owner = RunOwner(client._aio)
        super().__init__(RunId(runtime.token_hex(16)), _EMPTY, owner, timeout=timeout, record=self._record)

    # --- the block ---

    def __enter__(self) -> Self:
        self._token = _current.set(self)
        self._show_end = frontend().show_live(self)
        return self

    @hide_internal_frames
    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        if self._token is not None:
            _current.reset(self._token)
            self._token = None
        if error is not None:
            self.cancel()
        self.close()
        self.join()
        self._show_end()
        if error is None and (errors := self._new_errors()):
            raise errors[0] if len(errors) == 1 else RunFailedError(f"{len(errors)} steps failed", errors, run=self)

    def close(self) -> None:
        """Accept no more steps. The run ends when all steps have ended."""
        with self._growing:
            self._record.can_grow = False
            # An interrupt may have ended the callback of a part too early.
            self._left -= {part for part in self._left if part.ended}
        self._check_end()

    @contextmanager
    def collecting(self, group: StepName | None = None, arguments: Mapping[str, ParameterValue] = {}) -> Iterator[None]:
        """Add the calls and workflows that this thread submits within this context.

        Args:
            group: The fan-out to which the calls belong. See `new_group`.
            arguments: The arguments of the calls. Views show the ones that differ within the fan-out.
        """
        token, group_token = _current.set(self), _group.set(None if group is None else (group, arguments))
        try:
            yield
        finally:
            _current.reset(token)
            _group.reset(group_token)

    def new_group(self, name: str) -> StepName:
        """Add a fan-out without steps, and return its name."""
        with self._growing:
            unique = self._unique(name)
            self._members[unique] = {}
        return unique

    def _new_errors(self) -> list[Exception]:
        """Return the exceptions that the block has not received from futures or runs."""
        futures = [part.future for part in self._parts if part.future is not None]
        runs = [part.run for part in self._parts if part.future is None and part.run is not None]
        # Calls that did not start because another one failed have the same exception.
        seen = {id(future.error) for future in futures if future.error_seen}
        errors = [future.error for future in futures] + [run.exception for run in runs if not run.raised]
        return list({id(e): e for e in errors if isinstance(e, Exception) and id(e) not in seen}.values())

    def cancel(self) -> None:
        """Cancel all steps that have not ended."""
        self._cancelled = self._cancelled or not self.done
        for part in tuple(self._active):
            if part.future is not None:
                part.future.cancel()
            elif part.run is not None:
                part.run.cancel()

    def join(self, timeout: float | None = None) -> bool:
        """Same as `wait`, but raise no exception of the run. Return whether the run has ended."""
        self._check_outside()
        return super().join(timeout)

    async def join_async(self, timeout: float | None = None) -> bool:
        """Async variant of `join`. Works on any event loop."""
        self._check_outside()
        return await super().join_async(timeout)

    def _check_outside(self) -> None:
        """Raise an exception in the block, where waiting for the run would never end."""
        if self._token is not None and _current.get() is self:
            raise RunNotFinishedError("the run is still open. Do this after the end of its `with` block", run=self)

    # --- state ---

    @property
    def record(self) -> RunRecord:
        """The status, times and output of all steps so far. See RunRecord."""
        with self._growing:
            for part in tuple(self._active):
                self._copy_state(part)
            if self._grown:
                grown = {name: self._members[name] for name in self._grown}
                self._record.add_groups(
                    [Group(name, steps, distinguishing([*steps.values()])) for name, steps in grown.items()]
                )
                self._grown.clear()
        return self._record

    @record.setter
    def record(self, record: RunRecord) -> None:
        self._record = record

    @property
    def workflow(self) -> Workflow:
        """All steps that have started so far, as an ordinary workflow."""
        with self._growing:
            steps: dict[int, Step] = {}
            for part in self._parts:
                steps |= self.steps_of(part)
            names = self._record.table.names
            # The others represent calls outside of the run that have not ended.
            ordered = [steps.get(row) or Step(name, EARLIER_RESULT, (name,)) for row, name in enumerate(names)]
            return Workflow(ordered, self._returned, self._record.groups, self._record.name)

    @property
    def plan(self) -> Plan:
        """The workflow with its dependencies."""
        with self._growing:
            return plan_of(self.workflow, dict(self._names), self._record.table.needs)

    @property
    def _returned(self) -> tuple[StepName, ...]:
        """By default, the steps and fan-outs that no other step uses so far."""
        table = self.record.table
        needed = {table.names[need] for needs in table.needs for need in needs}
        return unused(table.names, self._record.groups, needed)

    def _has_result(self, step: StepName) -> bool:
        row = self._names.get(step)
        return row is not None and self._record.table.status[row].succeeded and not self._owner.here

    def loadable_results(self) -> dict[str, Any]:
        """Return the results that are in this process."""
        found: dict[str, Any] = {}
        for part in self._parts:
            if part.run is not None and part.run.done:
                here = part.run.arrived_results()
                steps = zip(part.run.workflow.steps, part.rows, strict=True)
                found |= {
                    str(self._record.table.names[r]): here[s.name] for s, r in steps if r is not None and s.name in here
                }
        return found

    @property
    def _errors(self) -> dict[StepName, Exception]:
        if not self.done:
            return {}
        table = self._record.table
        return {
            table.names[row]: error
            for part in self._parts
            for row, error in self._errors_of(part)
            if isinstance(error, Exception) and table.status[row] is not StepStatus.SKIPPED
        }

    def _errors_of(self, part: Part) -> Iterator[tuple[int, BaseException | None]]:
        """Yield the exceptions of a part that has ended, each with a row."""
        run, status = part.run, self._record.table.status
        if run is None:
            yield from ((self._calls[call], call.error) for call in (*part.earlier, part.future) if call is not None)
            return
        rows = [row for row in part.rows if row is not None]
        first = next((row for row in rows if status[row] is StepStatus.FAILED), rows[0])
        for name, error in run._errors.items():
            row = part.rows[run.plan.keys[name]]
            yield first if row is None else row, error

    def _as_it_came(self, error: Exception) -> Exception:
        for part in self._parts:
            if part.run is not None and any(known is error for known in part.run.errors.values()):
                return part.run._as_it_came(error)
        return error  # a group of several exceptions, or one that ended the whole run

    def _find(self, step: StepName) -> tuple[Run, StepName]:
        row = self._names.get(step)
        if row is None:
            raise self._unknown(step)
        if row in self._runs:
            return self._runs[row]
        raise StepNotFinishedError(f"step {step!r} is waiting for other steps, or was skipped", step=step, run=self)

    def _kept(self, from_failed: bool, from_step: str | None) -> tuple[StepName, ...]:
        self._check_outside()
        return super()._kept(from_failed, from_step)

    # --- steps, added by the client ---

    def steps_of(self, part: Part) -> dict[int, Step]:
        """Return the steps of a part by their rows, with the names that they have in this run."""
        names, run = self._record.table.names, part.run
        if run is None:
            assert part.step is not None
            return {row: replace(part.step, name=names[row]) for row in part.rows if row is not None}

        def rename(ref: Ref) -> Ref:
            return Ref(names[self._rows[run.id, ref.step]], ref.path, ref.otherwise)

        steps = zip(run.workflow.steps, part.rows, strict=True)
        renamed = partial(with_references, resolve=rename, plain={})
        return {r: renamed(replace(step, name=names[r])) for step, r in steps if r is not None}

    @uninterrupted
    def add_call(self, step: Step, needs: Sequence[CallFuture], future: CallFuture) -> Part:
        """Add a step for a call that has not started.

        Args:
            step: The call. Its arguments contain futures.
            needs: These futures.
        """
        with self._growing:
            part = self._add_part()
            part.future = future
            for need in needs:
                if need not in self._calls:
                    name = "earlier call" if need.run is None else need.run.workflow.steps[0].name
                    self._calls[need] = self._add_row(name, EARLIER_RESULT)
                    part.earlier.append(need)
            table = self._record.table
            part.step = with_references(step, lambda need: Ref(table.names[self._calls[need]]), CallFuture)
            group, arguments = _group.get() or (None, {})
            members = None if group is None else self._members[group]
            name = step.name if members is None else f"{group}[{len(members)}]"
            row = self._calls[future] = self._add_row(
                name, function_name(step), dict.fromkeys(map(self._calls.__getitem__, needs))
            )
            if group is not None and members is not None:
                members[table.names[row]] = arguments
                self._grown.add(group)
            part.rows.append(row)
            if self.on_steps is not None and not all(need.done() for need in needs):
                self.on_steps(self.steps_of(part))
        future.on_end(partial(self._call_ended, part))
        return part

    @uninterrupted
    def add_run(self, run: Run) -> None:
        """Add the steps of a workflow that has started."""
        with self._growing:
            part = self._add_part()
            self.started(part, run)
            names = self._record.table.names
            self._record.add_groups(
                [
                    Group(self._unique(g.name), [names[self._rows[run.id, step]] for step in g.steps], g.parameters)
                    for g in run.record.groups
                ]
            )
        run.at_end(partial(self._part_ended, part))

    @uninterrupted
    def started(self, part: Part, run: Run) -> None:
        """Add the steps of a part that has started. A single call has its row already."""
        with self._growing:
            part.run, part.began_s = run, runtime.monotonic() - self._began_s
            table, functions = self._record.table, run.record.table.functions
            for need in part.earlier:
                assert need.run is not None
                self._rows.setdefault((need.run.id, need.run.workflow.steps[0].name), self._calls[need])
            rows: list[int] = part.rows[:]  # type: ignore[assignment]  # the row of a call
            for step, function in zip(run.workflow.steps[len(rows) :], functions[len(rows) :], strict=True):
                source = run.inputs.get(step.name) if step.function == EARLIER_RESULT else None
                known = None if source is None else self._rows.get(source)
                rows.append(self._add_row(step.name, function, (), step.resources) if known is None else known)
                if source is not None:
                    self._rows[source] = rows[-1]
            part.rows = [None if row in self._runs else row for row in rows]
            for key, (step, row) in enumerate(zip(run.workflow.steps, rows, strict=True)):
                self._rows[run.id, step.name] = row
                if part.rows[key] is not None:
                    self._runs[row] = run, step.name
                    table.needs[row] = tuple(dict.fromkeys(rows[need] for need in run.plan.needs[key]))  # type: ignore[index]
            for need in part.earlier:
                if (row := self._calls[need]) not in self._runs:  # Its value was sent, as it is on another cluster.
                    assert need.run is not None
                    table.status[row], self._runs[row] = StepStatus.REUSED, (need.run, need.run.workflow.steps[0].name)
            part.step = None
            if self.on_steps is not None:
                self.on_steps(self.steps_of(part))
        if self._cancelled:
            run.cancel()

    def _add_unstarted(self, step: Step, needs: Iterable[int]) -> int:
        """Add a step that never starts. Return its row."""
        part = Part()
        part.step, part.rows = step, [self._add_row(step.name, function_name(step), needs, step.resources)]
        self._parts.append(part)
        if self.on_steps is not None:
            self.on_steps(self.steps_of(part))
        return len(self._record.table) - 1

    def _add_part(self) -> Part:
        part = Part()
        self._parts.append(part)
        self._active.append(part)
        self._left.add(part)
        return part

    def _add_row(self, name: str, function: str, needs: Iterable[int] = (), resources: Iterable[Resource] = ()) -> int:
        unique = self._unique(name)
        key = self._record.table.append(unique, FunctionName(function), tuple(needs), tuple(resources))
        self._names[unique] = key
        self._record.changed(key, runtime.monotonic() - self._began_s)
        return key

    def _unique(self, name: str) -> StepName:
        unique = StepName(name)
        while unique in self._names or unique in self._members or self._record.group(unique) is not None:
            self._numbers[name] = self._numbers.get(name, 1) + 1
            unique = StepName(f"{name} {self._numbers[name]}")
        return unique

    # --- progress ---

    def _copy_state(self, part: Part) -> None:
        """Copy the state of the steps of a part to the record of this run."""
        run, table = part.run, self._record.table
        now_s = runtime.monotonic() - self._began_s
        if run is None:
            if part.future is not None and part.future.done():
                self._active.remove(part)
                for future in (*part.earlier, part.future):
                    self._end_call(self._calls[future], future)
            return
        ended = run.done  # Before the record is read, so that no change is missed.
        record = run.record
        if record.version != part.seen or ended:
            since, part.seen = part.seen, record.version
            self._record.nodes = record.nodes or self._record.nodes
            keys = range(len(part.rows)) if ended or since < 0 else sorted(record.changed_steps(since))
            for key in keys:
                row, status = part.rows[key], record.table.status[key]
                # Details of a step that has ended can still change. They are copied at the end of the run.
                if row is not None and (ended or not status.ended or table.status[row] is not status):
                    table.set(row, self._shifted(record.table.state(key), part))
                    self._record.changed(row, min(now_s, part.began_s + record.now_s))
        if ended:
            self._active.remove(part)

    def _end_call(self, row: int, future: CallFuture) -> None:
        """Record the end of a call that did not start, or whose result was not used."""
        table = self._record.table
        if table.status[row].ended:
            return
        lost = (StepStatus.FAILED, StepStatus.SKIPPED)
        failed = next((need for need in table.needs[row] if table.status[need] in lost), None)
        if failed is not None and future.error is not None:
            table.status[row] = StepStatus.SKIPPED
            table.because[row] = table.because.get(failed, table.names[failed])
        elif (error := future.error) is not None:
            table.status[row], table.failure[row] = StepStatus.FAILED, failure_of(error)
        else:
            table.status[row] = StepStatus.CANCELLED
        self._record.changed(row, runtime.monotonic() - self._began_s)

    def _shifted(self, state: StepState, part: Part) -> StepState:
        """Return a state whose times are relative to the start of this run."""
        began_s = part.began_s
        times = {name: t + began_s for name in _TIMES if (t := getattr(state, name)) is not None}
        earlier = tuple(
            replace(
                attempt,
                sent_s=attempt.sent_s + began_s,
                started_s=None if attempt.started_s is None else attempt.started_s + began_s,
                ended_s=attempt.ended_s + began_s,
            )
            for attempt in state.earlier
        )
        if state.status is StepStatus.WAITING and part.run is not None and part.run.done:  # It was rejected.
            state = replace(state, status=StepStatus.CANCELLED)
        state = replace(state, earlier=earlier, **times)
        if state.because is None or part.run is None:
            return state
        row = part.rows[part.run.plan.keys[state.because]]
        if row is None:  # A result of another part was lost.
            failure = part.run.record.steps[state.because].failure
            return replace(state, status=StepStatus.FAILED, because=None, failure=failure)
        return replace(state, because=self._record.table.names[row])

    def _call_ended(self, part: Part) -> None:
        # The run of a cancelled call ends later.
        if part.run is None:
            self._part_ended(part)
        else:
            part.run.at_end(partial(self._part_ended, part))

    def _part_ended(self, part: Part) -> None:
        with self._growing:
            self._left.discard(part)
        self._check_end()

    def _is_cancelled(self, record: RunRecord) -> bool:
        """Whether the run, which has ended, counts as cancelled."""
        return self._cancelled

    def _check_end(self) -> None:
        with self._growing:
            if self._record.can_grow or self._left or self._record.status is not RunStatus.RUNNING:
                return
            record = self.record
            # A workflow that was refused has no failed steps.
            refused = [part.run._refused for part in self._parts if part.run is not None]
            errors = (error for error in refused if error and not isinstance(error, RunCancelledError))
            self._refused = self._refused or next(errors, None)
            status = RunStatus.FAILED if record.failed or self._refused else RunStatus.DONE
            if self._is_cancelled(record) and self._refused is None:
                status, self._refused = RunStatus.CANCELLED, RunCancelledError("the run was cancelled", run=self)
            # Not the current time: the block or the cell can do other work after the last step.
            record.end(status, record.now_s)
            self.on_steps = None
        self._end()


Earlier = Mapping[StepName, tuple[Run, StepName]]
"""Steps whose results are reused: the earlier run, and the name of the step there."""


class GrowingRun(OpenRun):
    """A run that adds the steps of a fan-out over a result as soon as this result is available.

    Args:
        client: The client that runs the steps.
        workflow: The workflow.
        timeout: Seconds after which the run is cancelled. None: no limit.
        earlier: Steps whose results are reused, if the workflow runs again. None: it is a new run.
        context: The settings for the steps. None: those of the current thread.
        fresh: See `Plan.fresh`.

    Raises:
        MpregError: If the first steps cannot start.
    """

    def __init__(
        self,
        client: Client,
        workflow: GrowingWorkflow,
        timeout: float | None,
        earlier: Earlier | None = None,
        context: CallerContext | None = None,
        fresh: tuple[StepName, ...] = (),
    ) -> None:
        super().__init__(client, workflow.name, timeout=timeout)
        self._context: CallerContext | None = context or CallerContext()
        self._whole, inputs = with_earlier_results(workflow)
        self.template = self._whole
        self._earlier = {**inputs, **(earlier or {})}
        self._is_rerun = earlier is not None
        self._uncached = frozenset(fresh)
        self._growth = Growth(self._whole)
        self._changes = runtime.Event()
        self._start_steps()
        runtime.Thread(target=self._grow, name="mpreg-growth", daemon=True).start()

    def cancel(self) -> None:
        """Cancel all steps that have not ended, and start no others."""
        super().cancel()
        self._changes.set()

    @property
    def _returned(self) -> tuple[StepName, ...]:
        known = {*self.record.steps, *(group.name for group in self._record.groups)}
        return tuple([name for name in self._growth.returns if name in known])

    def loadable_results(self) -> dict[str, Any]:
        """Return the requested results that are in this process, in the order of `results`."""
        there = super().loadable_results()
        groups = {group.name: group.steps for group in self.record.groups}
        found: dict[str, Any] = {}
        for name in self._growth.returns:
            if all(step in there for step in groups.get(name, (name,))):
                found[str(name)] = [there[step] for step in groups[name]] if name in groups else there[name]
        return found

    def _rerun(self, keep: tuple[StepName, ...], from_step: str | None, timeout: float | None) -> Future[Run]:
        earlier = {step: self._find(step) for step in keep}
        timeout = self.timeout if timeout is None else timeout
        return start_growing(self._client, with_latest_functions(self._whole), timeout, earlier, self._fresh(from_step))

    def _grow(self) -> None:
        until_s = math.inf if self.timeout is None else self._began_s + self.timeout
        try:
            while (self._growth.left or self._left) and not self._cancelled:
                left_s = until_s - runtime.monotonic()
                if left_s <= 0:
                    names = ", ".join(in_doubt(self.record)[:8]) or "no step"
                    raise RunTimeoutError(
                        f"the run took longer than {self.timeout:g} s. In progress: {names}", run=self
                    )
                self._changes.wait(None if left_s == math.inf else left_s)
                self._changes.clear()
                self._check_parts()
                if self._growth.left:  # Otherwise, skip reading the record, which takes long for many steps.
                    self._start_steps()
        except Exception as error:  # noqa: BLE001  # `wait` raises it
            if not self._cancelled:
                self._refused = error
            self.cancel()
        finally:
            self._earlier.clear()  # Otherwise, each run would keep all runs before it.
            self._context = None
            self.close()

    def _check_parts(self) -> None:
        """Raise the exception of a rejected run, whose steps never reach a final status."""
        for part in self._parts:
            if part.run is not None and part.run._refused is not None and not part.run.record.failed:
                raise part.run._refused

    def _start_steps(self) -> None:
        """Submit the steps whose inputs are available, and record those that never start."""
        steps = self.record.steps

        def status(name: StepName) -> StepStatus | None:
            return steps[name].status if name in steps else None

        ready = self._growth.take(status, self._describe)
        if ready and not self._cancelled:
            here = {step.name for step in ready}

            def resolve(ref: Ref) -> Ref:
                if ref.run is not None or ref.step in here:
                    return ref
                found = self.ref(ref.step)
                return Ref(found.step, ref.path, ref.otherwise, found.run)

            resolved = map(partial(with_references, resolve=resolve, plain={}), ready)
            workflow = Workflow(resolved, self._growth.returned(ready))
            run = self._submit(workflow)
            changed = self._changes  # The callback must not refer to `self`, as results would stay until a collection.
            run.on_change(lambda _: changed.set())
            changed.set()  # Changes before the previous line were not reported.
        # Some steps of a fan-out can start later than others, and an empty one has no steps.
        known = {group.name for group in self._record.groups}
        new = [group for group in self._growth.groups if group.name not in known]
        self._record.add_groups([group for group in new if all(step in self._names for step in group.steps)])
        self._note_skipped()

    def _submit(self, workflow: Workflow) -> Run:
        """Start steps of this run, or reuse their earlier results. If a rerun is refused, raise the exception."""
        earlier = {step.name: self._earlier.pop(step.name) for step in workflow.steps if step.name in self._earlier}
        fresh = tuple([step.name for step in workflow.steps if step.cache and step.name in self._uncached])
        if not earlier and not fresh and (self._parts or not self._is_rerun):
            with self.collecting():
                return self._client._submit_workflow(workflow, self._context)
        # A lost result is computed again only if it is returned, or needed in the same part.
        later = self._growth.needed_later([step.name for step in workflow.steps])
        plan = validate(replace(workflow, returns=(*(workflow.returns or ()), *later)))
        plan = replace(plan, earlier={**plan.earlier, **earlier}, fresh=fresh)
        run = self._client._rerun(plan, None, self._context, listed=False, lazy=bool(later))
        self.add_run(run)
        return run

    def _note_skipped(self) -> None:
        """Add rows for the steps that will not start."""
        table = self._record.table
        for name, skipped in self._growth.skipped.items():
            if name not in self._names:
                step, because = skipped.step, skipped.because
                needs = dict.fromkeys(self._names[ref.step] for ref in references(step) if ref.step in self._names)
                with self._growing:
                    key = self._add_unstarted(replace(step, args=(), kwargs={}), needs)
                    table.status[key] = StepStatus.SKIPPED
                    table.because[key] = table.because.get(self._names[because], because)

    def _describe(self, fan_out: FanOut) -> tuple[int, Parameters]:
        """Describe a list on the cluster. The list itself is not sent to this process."""
        found: tuple[int, Parameters] = self._client.submit(
            described_items, self.ref(fan_out.items), fan_out.variables
        ).result()
        return found


def start_growing(
    client: Client,
    workflow: GrowingWorkflow,
    timeout: float | None,
    earlier: Earlier | None = None,
    fresh: tuple[StepName, ...] = (),
) -> Future[Run]:
    """Start a workflow in a thread, because this waits for the cluster. The caller can be on any event loop.

    Args:
        earlier, fresh: See GrowingRun.
    """
    started: Future[Run] = Future()
    context = CallerContext()

    def start() -> None:
        try:
            run = GrowingRun(client, workflow, timeout, earlier, context, fresh)
            client.runs.add(run)
            started.set_result(run)
        except Exception as error:  # noqa: BLE001  # raised where the result is requested
            started.set_exception(error)

    started.set_running_or_notify_cancel()
    runtime.Thread(target=start, name="mpreg-rerun", daemon=True).start()
    return started
