"""The run that holds the single calls of a client, and runs that show some rows of another run."""

from __future__ import annotations

import asyncio
import copy
import weakref
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, NoReturn, cast

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.lost_runs import for_one_call
from mpreg_lab.client.runs.rerun import Rerun
from mpreg_lab.client.runs.rows import RowOwner, RowRun
from mpreg_lab.client.runs.run import Run, origins_of, refusal
from mpreg_lab.client.runs.step_queue import StepQueue, SubmittedStep
from mpreg_lab.errors import (
    ConnectionLostError,
    MpregError,
    RunCancelledError,
    RunTimeoutError,
    WorkflowError,
)
from mpreg_lab.types import FunctionName, RunId, StepName
from mpreg_lab.values.copies.differences import has_warned_of_any_draws
from mpreg_lab.values.payload import Payload, add_note
from mpreg_lab.workflow.model import Ref, Step, Workflow, references, with_references
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION, Plan, function_name, validate
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepState, StepStatus, in_doubt
from mpreg_lab.workflow.steps.notices import Notice
from mpreg_lab.workflow.steps.output_codec import may_have, without_images

from .kept_arguments import BUDGET_BYTES, COPY_BYTES, KeptCall, has_tiny_arguments

MOST_CALLS = 10_000
"""After this many rows, a client begins a new run of calls, so that the tables stay small."""
_TINY_BYTES = 256
"""Smaller results are not worth a message of their own. They are released with their run."""
_REMEDY = (
    f"Only the newest calls keep their arguments and inputs, up to {BUDGET_BYTES >> 20} MiB in all, and `map` with a "
    "buffer keeps no large ones. Keep them in variables, or submit the call in `with cluster.open_run():`"
)
_TIMES = ("ready_s", "sent_s", "started_s", "ended_s", "known_s")


class _QueueOfCalls(StepQueue):
    def _added_row(self) -> None:
        """Leave the numbering to the thread that sends the rows, which handles many at once."""

    def _keep_steps(self, rows: Sequence[SubmittedStep]) -> None:
        """Leave the arguments to the rows. See KeptCall."""
        for row in rows if self.sends_bytes else ():  # An entry node in this process has the same object.
            if row.arguments is not None and row.arguments.packed_bytes >= COPY_BYTES:
                row.arguments = None


class FuturesRun(RowRun):
    """The calls that a client submits outside of open runs. It ends when it is full, or when it has become idle.

    Nodes give a notice once in a run. So it also ends with a loop that has had one, and the next loop has its own.

    Each row holds its own result. The nodes release it when nothing refers to the row any more.
    """

    _queue_type = _QueueOfCalls
    is_listed = False

    def __init__(self, owner: RowOwner, release_with: Callable[[SubmittedStep], object]) -> None:
        super().__init__(owner, "calls")
        self._release_with = release_with
        self._taking = runtime.Lock()  # Threads that take a result at once must get the same copy.
        self._outside = weakref.WeakValueDictionary()
        self._calls = weakref.WeakKeyDictionary[SubmittedStep, KeptCall]()
        """For a row that represents a call of another run, it is that call."""
        self._labels: dict[int, StepName] = {}
        self._failed = weakref.WeakValueDictionary[int, SubmittedStep]()
        self._count_at_tick = -1
        self._has_notice = False
        self._last_taken = (-1, -1)
        """The number of calls when a result was last taken, and the key of that result."""
        self._count_at_loop_end = -1
        """The number of calls when two results were last taken without a call between them, as a loop does."""

    @property
    def has_room(self) -> bool:
        """Whether more calls should be added."""
        count = len(self.queue.keys)
        has_ended_loop = count == self._count_at_loop_end and self.queue.is_idle
        if has_ended_loop and (self._has_notice or has_warned_of_any_draws(self.id)):
            return False
        return self._record.can_grow and count < MOST_CALLS

    def cancel(self) -> None:
        """Do nothing. The calls are unrelated, and the step that has submitted the first one may be cancelled."""

    def call_of(self, row: SubmittedStep) -> KeptCall:
        """Return what is needed to compute the result of a row again."""
        return self._calls.get(row) or self._calls.setdefault(row, KeptCall(row))

    def step_of(self, row: SubmittedStep) -> Step:
        return _step_of(self.call_of(row))

    def input_for(self, source: SubmittedStep) -> SubmittedStep | None:
        row, other = super().input_for(source), source.run
        is_call = isinstance(other, FuturesRun) and source.step.function != EARLIER_RESULT
        if row is not None and row is not source and is_call and self._owner.has_run(other):
            self._calls[row] = cast("FuturesRun", other).call_of(source)
        return row

    def tick(self) -> None:
        count, self._count_at_tick = self._count_at_tick, len(self.queue.keys)
        if count == self._count_at_tick and self.queue.is_idle:
            self.close()

    def give_up_if_idle(self) -> bool:
        with self.queue.lock:
            if not self.queue.is_idle:
                return False
            self._record.can_grow = False
            return True

    def _keep(self, key: int, row: SubmittedStep | None, payload: Payload | None) -> None:
        if row is None:
            return
        row.payload = row.payload or payload
        if row.ended:
            return
        if row.inputs or not has_tiny_arguments(row.step):
            if (call := self.call_of(row)).row() is row:
                inputs = {each.name: self.call_of(each) for each in row.inputs}
                call.release(row, inputs, were_pickled=self.queue.sends_bytes)
        else:
            row.arguments = None
        if payload is None or not _is_tiny(payload):
            self._release_with(row)

    def holds_result(self, row: SubmittedStep) -> bool:
        return row.payload is not None

    def result_of(self, row: SubmittedStep) -> Any:
        count, key = self._last_taken
        if count == len(self.queue.keys) and key != row.key:
            self._count_at_loop_end = count
        self._last_taken = len(self.queue.keys), row.key
        payload = row.payload or self._fetch(row.name)
        if type(payload) is not _Taken:
            value = payload.copy() if self.copies_results else payload.value()
            with self._taking:
                if type(row.payload) is not _Taken:
                    row.payload = _Taken(value)
        assert row.payload is not None
        return row.payload.value()

    def _end_step(self, key: int) -> None:
        if (row := self.queue.rows.get(key)) is not None and not self._record.table.status[key].succeeded:
            self._labels[key], row.arguments = row.step.name, None
            self._failed[key] = row
        if may_have(self._record.table.printed.get(key, ""), Notice):
            self._has_notice = True
        super()._end_step(key)

    def error_of(self, key: int) -> Exception | None:
        error = super().error_of(key)
        if error is None or error is not self._refused or not isinstance(error, MpregError):
            return error
        # Each call gets an exception of its own, which does not name the others.
        label = self._labels.get(key, self._record.table.names[key])
        if isinstance(error, ConnectionLostError):
            return for_one_call(error, label)
        return copy.copy(error)

    def _described(self, key: int, error: Exception) -> Exception:
        """Use the name of the function. The number of a call depends on what else the client has submitted."""
        name = self._record.table.names[key]
        label = self._labels.get(key, name)
        self._suggest_function(error)
        if isinstance(error, MpregError) and error.step == name and error.args:
            error.args, error.step = (str(error).replace(repr(name), repr(label)),), label
        add_note(error, self._place_of(key, label))
        row = self._failed.pop(key, None)
        if row is not None and not row.inputs:
            self._show_item(error, name, self.step_of(row))
        elif row is not None:  # The exception must not keep the results of other calls on their nodes.
            add_note(error, "to debug it with its variables: future.run.debug()")
        return error


class _Taken(Payload):
    """The copy of a result that the caller has received, and may have modified."""

    __slots__ = ()


def _is_tiny(payload: Payload) -> bool:
    size_bytes = payload.packed_bytes
    return size_bytes < _TINY_BYTES if size_bytes else type(payload.value()) in (int, float, bool, type(None))


def without_arguments(step: Step) -> Step:
    """Return a step that raises an exception, in place of one whose arguments were released."""
    why = f"its arguments were released when it had succeeded. {_REMEDY}"
    refuse = refusal(_arguments_are_gone, step.name, why=why)
    vars(refuse)["__name__"] = function_name(step)
    return Step(step.name, SENT_FUNCTION, (refuse,))


def _arguments_are_gone(step: str) -> NoReturn:
    raise WorkflowError(
        f"step {step!r} cannot run again: its arguments were released when it had succeeded. {_REMEDY}", step=step
    )


def _input_is_gone(step: str) -> NoReturn:
    raise WorkflowError(f"the result of {step!r} was released, and so was its call. {_REMEDY}", step=step)


def _step_of(call: KeptCall) -> Step:
    return call.step() or without_arguments(call.bare_step)


def _with_inputs(
    first: Step, inputs: Mapping[StepName, KeptCall | None], again: Collection[StepName], held: list[SubmittedStep]
) -> Plan:
    """Return the plan of a call, with the calls of its inputs. They only run if their results were released.

    Args:
        inputs: By the names in the references of the call. None: it was released.
        again: The inputs that run in any case.
        held: Receives the rows that must exist until the entry node has received the plan.
    """
    steps, earlier, taken = [first], {}, Counter([first.name, *inputs])
    names = {call: name for name, call in inputs.items() if call is not None}
    todo = list(inputs.items())

    def named(call: KeptCall) -> StepName:
        if call not in names:
            name = label = call.bare_step.name
            while name in taken:
                taken[label] += 1
                name = StepName(f"{label} {taken[label]}")
            taken[name], names[call] = 1, name
            todo.append((name, call))
        return names[call]

    for name, call in todo:
        if call is None:
            steps.append(Step(name, SENT_FUNCTION, (partial(_input_is_gone, name),)))
            continue
        if name not in again:
            earlier[name] = call.run, call.name
        if (row := call.row()) is not None:
            held.append(row)
        if call.bare_step.function == EARLIER_RESULT or (name not in again and row is not None):
            steps.append(Step(name, EARLIER_RESULT, (name,)))
            continue
        step, its = _step_of(call), call.inputs
        if not all(ref.step in its for ref in references(step)):
            step = without_arguments(step)
        known = {ref.step: named(its[ref.step]) for ref in references(step)}
        steps.append(replace(with_references(step, partial(_renamed, known), plain={}), name=name))
    return replace(validate(Workflow(steps, first.name)), earlier=earlier)


def _renamed(names: Mapping[StepName, StepName], ref: Ref) -> Ref:
    return replace(ref, step=names[ref.step])


class RunOfRows(Run):
    """Some rows of a run that grows, as a run of their own: a single call, or a workflow in an open run.

    Args:
        plan: The steps, with the names that the caller has given them.
        keys: For each of them, its key in `whole`. Call `row_ended` for each of `own` when it has ended.
        own: The keys of the rows that belong to this run. The others are its inputs.
        row: The row of a single call, which has the result.
    """

    def __init__(
        self,
        whole: RowRun,
        plan: Plan,
        keys: Sequence[int],
        own: Sequence[int],
        *,
        row: SubmittedStep | None = None,
        timeout: float | None = None,
    ) -> None:
        self._whole, self._keys, self._own_keys, self._row = whole, keys, own, row
        self._positions = {key: position for position, key in enumerate(keys)}
        self._left = set(own)
        self._reading = runtime.RLock()
        self._version: int | None = -1
        """The version of the whole record that was read last. None: this record is final."""
        self._began_s: float | None = None
        self._is_cancelled = False
        names = whole.record.table.names
        owner = _OwnerOfRows(whole, own, {name: names[keys[position]] for name, position in plan.keys.items()})
        super().__init__(whole.id, plan, owner, timeout=timeout)
        self.lazy, self.copies_results = True, whole.copies_results
        self._origins.versions = origins_of(whole).versions

    @property
    def record(self) -> RunRecord:
        """The status, times and output of the steps. See RunRecord."""
        if self._version is not None and hasattr(self, "_refused"):  # The constructor has ended.
            with self._reading:
                self._read_rows()
        return self._record

    @record.setter
    def record(self, record: RunRecord) -> None:
        self._record = record

    def _read_rows(self) -> None:
        whole, record, since = self._whole.record, self._record, self._version
        record.link_down = whole.link_down
        if since is None or (since == whole.version and self._left):
            return
        self._version, record.nodes = whole.version, whole.nodes
        keys = self._keys if since < 0 or not self._left else whole.changed_steps(since) & self._positions.keys()
        if self._began_s is None:
            self._began_s = min(
                (s for key in self._own_keys if (s := whole.table.ready_s[key]) is not None), default=None
            )
        if self._began_s is not None and whole.began_at is not None:
            record.began_at = whole.began_at + self._began_s
        own = set(self._own_keys) if len(self._own_keys) < len(self._keys) else None
        for key in keys:
            state = whole.table.state(key, without_images)
            if own is not None and key not in own and state.status.succeeded:
                state = StepState(status=StepStatus.REUSED, node=state.node)
            state = self._local(state)
            record.table.set(self._positions[key], state)
            record.changed(self._positions[key], state.known_s or state.started_s or 0.0)

    def _local(self, state: StepState) -> StepState:
        """Return a row with times since this run began, and with its names."""
        began_s = self._began_s or 0.0
        for name in _TIMES:
            if (at_s := getattr(state, name)) is not None:
                setattr(state, name, at_s - began_s)
        state.earlier = tuple(
            replace(each, **{n: s - began_s for n in _TIMES if (s := getattr(each, n, None)) is not None})
            for each in state.earlier
        )
        if state.because is not None and (key := self._whole.queue.keys[state.because]) in self._positions:
            state.because = self._record.table.names[self._positions[key]]
        return state

    def row_ended(self, key: int) -> None:
        """Note that a row has ended. The run ends with the last one."""
        with self._reading:
            if key not in self._left:
                return
            self._left.remove(key)
            if self._left:
                return
            self._read_rows()
            self._version = None
        whole, record = self._whole, self._record
        for position, status in enumerate(record.table.status):
            if not status.ended:  # An input that this run no longer waits for.
                record.table.status[position] = StepStatus.CANCELLED
        stopped = [key for key in self._own_keys if whole.record.table.status[key] is StepStatus.CANCELLED]
        self._refused = self._refused or next(filter(None, map(whole.error_of, stopped)), None)
        if stopped and self._refused is None:
            self._refused = RunCancelledError("the run was cancelled", run=self)
        if isinstance(self._refused, RunCancelledError | RunTimeoutError):
            record.end(RunStatus.CANCELLED, record.now_s)
        else:
            record.end(RunStatus.FAILED if record.failed or self._refused else RunStatus.DONE, record.now_s)
        self._end()

    def limit(self, timeout_s: float) -> None:
        """Cancel the run after a time. Must be called on the event loop of the client."""
        self.on_end(asyncio.get_running_loop().call_later(timeout_s, self._time_out).cancel)

    def _time_out(self) -> None:
        if not self.done:
            steps = ", ".join(in_doubt(self.record)[:8]) or "no step"
            error = RunTimeoutError(f"the run took longer than {self.timeout:g} s. In progress: {steps}", run=self)
            self._refused = error
            self._whole.refuse_rows(self._own_keys[0], error)
            self.cancel()

    @property
    def _on_nodes(self) -> Run:
        return self._whole

    def _name_on_nodes(self, step: StepName) -> StepName:
        return self._whole.record.table.names[self._keys[self._plan.keys[step]]]

    @property
    def _errors(self) -> dict[StepName, Exception]:
        if not self.done:
            return {}
        table = self._record.table
        failed = (
            (name, self._keys[position]) for position, name in enumerate(table.names) if position in table.failure
        )
        return {name: error for name, key in failed if (error := self._whole.error_of(key)) is not None}

    def _as_it_came(self, error: Exception) -> Exception:
        self.raised = True
        self._whole.received(self._refused, *self._errors.values())
        return error.with_traceback(self._whole.traceback_of(error))

    def _result(self, name: StepName) -> Any:
        self._check_result(name)
        if self._row is not None and self._keys[self._plan.keys[name]] == self._row.key:
            return self._whole.result_of(self._row)
        return self._whole.value_of(self._name_on_nodes(name))

    def _rerun(self, rerun: Rerun) -> Future[Run]:
        whole, row = self._whole, self._row
        if row is None or not isinstance(whole, FuturesRun) or len(self._keys) == 1:
            return super()._rerun(rerun)
        first, *others = self.workflow.steps
        calls = {each.name: whole.call_of(each) for each in row.inputs} or whole.call_of(row).inputs
        inputs = {step.name: calls.get(self._name_on_nodes(step.name)) for step in others}
        held: list[SubmittedStep] = []
        plan = _with_inputs(first, inputs, inputs.keys() - {*rerun.reuse.keep}, held)
        plan = replace(plan, earlier={**rerun.earlier, **plan.earlier}, fresh=rerun.fresh)
        started = self._owner.rerun(plan, rerun.timeout)
        started.add_done_callback(lambda _: held.clear())
        return started

    def __repr__(self) -> str:
        return self._text("Run")

    def single_result(self) -> Any:
        return self._result(self.workflow.steps[0].name)


class _OwnerOfRows:
    """Passes the requests of a RunOfRows to the run that has its rows. Implements Owner."""

    def __init__(self, whole: RowRun, keys: Sequence[int], names: Mapping[StepName, StepName]) -> None:
        self._whole, self._keys, self._names = whole, keys, names

    def cancel(self, run: RunId) -> None:
        self._whole.queue.drop(self._keys)

    def fetch(self, run: RunId, step: StepName, rows: tuple[int, int, str] | None = None) -> Future[Payload]:
        return self._whole.owner.fetch(run, self._names[step], rows)

    def fetch_small(self, run: RunId, steps: Sequence[StepName]) -> dict[StepName, Payload]:
        return {}

    def function(self, name: FunctionName) -> Callable[..., Any] | None:
        return self._whole.owner.function(name)

    def rerun(self, plan: Plan, timeout: float | None) -> Future[Run]:
        return self._whole.owner.rerun(plan, timeout)

    def look_up(self, plan: Plan, timeout: float | None) -> Future[Run]:
        return self._whole.owner.look_up(plan, timeout)

    def has_run(self, run: Run) -> bool:
        return self._whole.owner.has_run(run)

    def call_soon(self, function: Callable[[], object]) -> None:
        self._whole.owner.call_soon(function)

    @property
    def here(self) -> bool:
        return self._whole.owner.here
