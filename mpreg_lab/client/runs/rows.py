"""A run whose table grows, as its client sees it: the outcomes of its rows, and the results that it takes in."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, MutableMapping
from functools import partial
from types import TracebackType
from typing import Any, Protocol

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.errors import (
    MpregError,
    RemoteError,
    RunCancelledError,
    StepNotFinishedError,
    StepSkippedError,
)
from mpreg_lab.protocol.messages import RunDone, Supply
from mpreg_lab.support.loop_thread import uninterrupted
from mpreg_lab.types import FunctionName, RunId, StepName
from mpreg_lab.values.items import SmallResult, payload_of
from mpreg_lab.values.payload import Payload, add_note, loaded_error
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.columns import replace_where
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import EARLIER_RESULT, Plan, plan_of, unused
from mpreg_lab.workflow.ranges import KeySet
from mpreg_lab.workflow.record import Fallback, RunRecord, RunStatus, StepStatus, StepTable
from mpreg_lab.workflow.scheduling.failures import failure_of
from mpreg_lab.workflow.scheduling.results import discarded_result
from mpreg_lab.workflow.scheduling.rows import NO_STEPS
from mpreg_lab.workflow.shares import Share

from .failed_items import debug_note, item_note, set_note
from .run import Owner, Run, note_functions
from .step_queue import StepQueue, SubmittedStep, when_ended


class RowOwner(Owner, Protocol):
    """The client of a run that grows."""

    def open(self, run: RowRun) -> bool:
        """Start the run on the entry node. Return whether that node is in another process."""

    def send_changes(self, run: RowRun, delay_s: float = 0.0) -> None:
        """Call `run.queue.take_changes` soon, on a thread that is not interrupted, and send the messages."""


class RowRun(Run):
    """A run to which steps are added while it is in progress. It begins on the entry node with its first step.

    Attributes:
        queue: Adds, supplies and drops its rows. The run has their outcomes.
    """

    _owner: RowOwner
    _queue_type = StepQueue
    _has_ranges = False
    is_listed = True
    """Whether the history and the store can have the run."""
    _is_cached_loop = False
    """Whether it is the run of a loop whose items use the cache."""
    continues: RunId | None = None
    """See `Submit.continues`."""

    def __init__(self, owner: RowOwner, name: str, *, timeout: float | None = None) -> None:
        self._outside: MutableMapping[tuple[RunId, StepName], SubmittedStep] = {}
        """The rows that represent steps of other runs."""
        self._shares: dict[str, Share] = {}
        """See `LocalRun.shares`."""
        self._refusals: dict[int, Exception] = {}
        """Why workflows in this run have not run, by their first keys."""
        self._seen: set[int] = set()
        """The ids of the exceptions that the caller has received."""
        self._ended_with_run: set[int] = set()
        """The steps whose outcome had not arrived when the run ended."""
        self._items_ended_with_run = KeySet()
        """The same for items."""
        self.on_failure: list[Callable[[RowRun, int], object]] = []
        """Called with the key of each step that has failed or is skipped, on any thread. They must not block."""
        run_id = RunId(runtime.token_hex(16))
        record = RunRecord(StepTable.growing(has_ranges=self._has_ranges), name=name, began_at=runtime.time())
        record.can_grow = True
        self.queue = self._queue_type(run_id, record, self)
        super().__init__(run_id, replace(NO_STEPS, keys=self.queue.keys), owner, timeout=timeout, record=record)

    # --- state ---

    @property
    def _uses_cache(self) -> bool:
        return self._is_cached_loop if self.template is None else super()._uses_cache

    @property
    def owner(self) -> RowOwner:
        """The client of the run."""
        return self._owner

    @property
    def on_steps(self) -> Callable[[dict[int, Step]], object] | None:
        """See StepQueue."""
        return self.queue.on_steps

    @on_steps.setter
    def on_steps(self, listener: Callable[[dict[int, Step]], object] | None) -> None:
        self.queue.on_steps = listener

    @property
    def table(self) -> StepTable:
        """The rows so far. Unlike `record`, it takes no time while fan-outs grow."""
        return self._record.table

    @property
    def record(self) -> RunRecord:
        """The status, times and output of all steps so far. See RunRecord."""
        self.queue.record_members()
        return self._record

    @record.setter
    def record(self, record: RunRecord) -> None:
        self._record = self.queue.record = record

    def _kept_workflow(self) -> Workflow:
        """Return all steps so far, as an ordinary workflow."""
        with self.queue.lock:
            return Workflow(tuple(self.queue.steps), self._returned, self.record.groups, self._record.name)

    @property
    def plan(self) -> Plan:
        """The workflow with its dependencies."""
        with self.queue.lock:
            table = self._record.table
            return plan_of(self._kept_workflow(), {name: key for key, name in enumerate(table.names)}, table.needs)

    @property
    def _returned(self) -> tuple[StepName, ...]:
        """By default, the steps and fan-outs that no other step uses so far."""
        with self.queue.lock:
            record = self.record
            table = record.table
            return unused(table.names, record.groups, {table.names[need] for needs in table.needs for need in needs})

    def _step_at(self, row: int) -> Step:
        step = self.queue.steps[row]
        return self.workflow.steps[row] if self._has_moved_arguments else step

    def _uses(self, function: FunctionName) -> bool:
        return self.queue.uses(function)

    def _names_here(self) -> Iterable[str]:
        """Return the steps whose results are in this process, except large ones that other steps have used."""
        table, payloads = self._record.table, self._arrived.payloads.copy()
        used = {need for needs in tuple(table.needs) for need in needs}
        return [
            name
            for key, name in enumerate(tuple(table.names))
            if name in payloads and not (key in used and self._is_large(payloads[name]))
        ]

    def _are_here(self, name: StepName) -> bool:
        """Whether the result of a step is in this process, or those of all steps of a fan-out are."""
        return all(step in self._arrived.payloads for step in self._steps_of(name))

    def _has_result(self, step: StepName) -> bool:
        key = self.queue.keys.get(step, -1)
        can_get = step in self._arrived.payloads or not self._owner.here
        return key >= 0 and can_get and (self._record.table.status[key].succeeded or bool(self._replacement(key)))

    def _check_result(self, name: StepName) -> None:
        if self.queue.keys.get(name, -1) < 0:
            raise self._unknown(name)
        super()._check_result(name)
        cell = self._record.cell
        # Only the entry node knows whether a temporary result was small enough to stay.
        if name in self.queue.not_kept and not (cell is not None and cell.is_temporary(name)):
            raise StepNotFinishedError(discarded_result(name, cell), step=name, run=self)

    # --- adding steps. Return False or None if the run accepts no more ---

    def add_row(self, row: SubmittedStep) -> bool:
        """Add a single call whose name was reserved. See `StepQueue.add`."""
        return self.queue.add(row)

    def name_of_call(self, function: str) -> StepName:
        """Reserve the name of a single call."""
        return self.queue.unique(function)

    def input_for(self, source: SubmittedStep) -> SubmittedStep | None:
        """Return the row that has the outcome of another row in this run. Add one if that row is in another run."""
        if source.run is self:
            return source
        with self.queue.lock:
            if (row := self._outside.get((source.run.id, source.name))) is not None:
                return row
            label = source.step.name
            row = SubmittedStep(self, self.queue.unique(label), Step(label, EARLIER_RESULT, (label,)))
            if not self.queue.add(row):
                return None
            self._outside[source.run.id, source.name] = row
        when_ended(source, partial(self._supply, row))
        return row

    def add_failed(self, step: Step, error: Exception) -> SubmittedStep | None:
        """Add a row for a call that could not be submitted."""
        row = SubmittedStep(self, self.name_of_call(step.name), step)
        if not self.add_row(row):
            return None
        self._supply_error(row, error)
        return row

    def begin(self) -> bool:
        """See Route."""
        self._record.began_at = runtime.time()
        return self._owner.open(self)

    def note_functions(self, steps: Iterable[Step]) -> None:
        """See Route."""
        note_functions(self, steps)

    def send_soon(self) -> None:
        """See Route."""
        self._owner.send_changes(self)

    def send_after(self, delay_s: float) -> None:
        """See Route."""
        self._owner.send_changes(self, delay_s)

    @property
    def refusal(self) -> Exception | None:
        """Why the run has ended early, if it has."""
        return self._refused

    # --- results of other runs ---

    def _supply(self, row: SubmittedStep, source: SubmittedStep) -> None:
        """Tell the entry node the outcome of the step that a row represents."""
        run = source.run
        error = run.error_of(source.key) if isinstance(run, RowRun) and source.key >= 0 else None
        if isinstance(run, RowRun) and source.key >= 0 and run.was_cancelled(source.key):
            self.queue.drop([row])
        elif error is not None:
            self._supply_error(row, error, run.record.table.fallback.get(source.key))
        elif self._owner.has_run(run):
            self.queue.supply(row, Supply(0, (run.id, source.name)), source)
        else:
            runtime.Thread(target=self._supply_value, args=(row, source), name="mpreg-supply", daemon=True).start()

    def _supply_value(self, row: SubmittedStep, source: SubmittedStep) -> None:
        """Fetch a result from another cluster, and send it to this one."""
        try:
            payload = source.payload or source.run._owner.fetch(source.run.id, source.name).result()
            if self.queue.sends_bytes:
                payload.pack()
        except Exception as error:  # noqa: BLE001  # the calls that need the result raise it
            self._supply_error(row, error)
        else:
            self.queue.supply(row, Supply(0, None, payload))

    def _supply_error(self, row: SubmittedStep, error: Exception, fallback: Fallback | None = None) -> None:
        """Let a row fail. The exception stays in this process, and the entry node receives its text."""
        self._exceptions.add(row.name, error)
        failure = failure_of(error)
        text = Payload(RemoteError(failure.message, type_name=failure.type_name))
        self.queue.supply(row, Supply(0, None, text, failure, fallback))

    # --- cancelling and closing ---

    def cancel(self) -> None:
        """Cancel all steps that have not ended, and those that are added later."""
        if not self.done and not self.queue.cancel():
            self._owner.cancel(self.id)

    @uninterrupted
    def close(self) -> None:
        """Accept no more steps. The run ends when all steps have ended."""
        if not self.queue.close():
            return
        if not self.queue.has_begun:
            self._record.end(RunStatus.DONE, 0.0)
            self.finish(RunDone(self.id))
        elif self.queue.cancelled:
            self._owner.cancel(self.id)
        else:
            self.queue.flush()

    def tick(self) -> None:
        """Called regularly on the event loop of the client, until the run has ended."""

    def give_up_if_idle(self) -> bool:
        """Called when the connection has ended. Return whether the run need not be continued."""
        return False

    # --- outcomes ---

    def take_outcomes(self, outcomes: Mapping[int, Payload | None]) -> None:
        """Handle steps that have ended. See `RunUpdate.ended`."""
        table = self._record.table
        for key, payload in outcomes.items():
            if self.queue.has_ended(key):
                # A step can fail after it has succeeded, if its result was lost and could not be computed again.
                has_failed = table.status[key] is StepStatus.FAILED
                if has_failed and payload is not None and table.names[key] not in self._exceptions.loaded:
                    self._exceptions.packed.setdefault(table.names[key], payload)
                continue
            status, row = table.status[key], self.queue.rows.get(key)
            if status is StepStatus.FAILED:
                if payload is None:
                    continue  # RunDone has the exception.
                self._exceptions.packed[table.names[key]] = payload
            elif status is StepStatus.CANCELLED:
                if payload is not None:
                    self._refuse(key, loaded_error(payload))
                elif self._record.status is RunStatus.CANCELLED:
                    continue  # RunDone has the cause.
            elif status is StepStatus.SKIPPED and self._awaits_exception(table.because.get(key), outcomes):
                continue  # It raises the exception of that step.
            elif status.succeeded:
                self._keep(key, row, payload)
            if table.fallback and (replacement := self._replacement(key)) is not None:
                self._keep(key, row, replacement)
            self._end_step(key)
            if self.on_failure and (key in table.failure or key in table.because):
                for listener in tuple(self.on_failure):
                    listener(self, key)

    def _awaits_exception(self, name: StepName | None, outcomes: Mapping[int, Payload | None]) -> bool:
        """Whether a step has failed, and its exception comes with RunDone. That happens after a reconnection."""
        key = -1 if name is None else self.queue.keys[name]
        has_failed = key >= 0 and self._record.table.status[key] is StepStatus.FAILED
        return has_failed and key in outcomes and outcomes[key] is None and not self.queue.has_ended(key)

    def take_briefs(self, briefs: Mapping[int, SmallResult]) -> None:
        """Same as `take_outcomes`, for small results."""
        self.take_outcomes({key: payload_of(brief) for key, brief in briefs.items()})

    def _take_range(self, first: int, briefs: list[SmallResult]) -> None:
        self.take_briefs(dict(enumerate(briefs, first)))

    @property
    def _contexts(self) -> CallerContext | dict[int, CallerContext]:
        """The settings of the steps. See `contexts`."""
        return self.queue.contexts

    def _keep(self, key: int, row: SubmittedStep | None, payload: Payload | None) -> None:
        """Store the result of a step that has succeeded. None: it must be fetched."""
        if payload is not None:
            self._arrived.payloads.setdefault(self._record.table.names[key], payload)

    def _refuse(self, key: int, error: Exception) -> None:
        self._suggest_function(error)
        self._refusals[key] = error

    def _end_step(self, key: int) -> None:
        self.queue.end(key)

    def finish(self, done: RunDone) -> None:
        """End the run with the exceptions that the entry node has sent."""
        self.queue.stop()
        status = self._record.table.status
        self.take_outcomes({self.queue.keys[failed.step]: failed.error for failed in done.errors})
        for key in tuple(self.queue.unfinished):
            if not status[key].ended:  # The entry node has never received it.
                status[key] = StepStatus.CANCELLED
        for keys in self.queue.unfinished_items:
            replace_where(status, keys, lambda found: not found.ended, StepStatus.CANCELLED)
        super().finish(RunDone(done.u, refused=done.refused))

    def lose(self, error: MpregError, now_s: float, *, is_stale: bool = False) -> None:
        self.queue.stop()
        super().lose(error, now_s, is_stale=is_stale)

    def _end(self) -> None:
        record = self._record
        if self._refused is None or isinstance(self._refused, RunCancelledError):
            if (refusal := next(iter(self._refusals.values()), None)) is not None:
                self._refused = refusal
                record.end(RunStatus.FAILED, record.now_s)
            elif self._refused is None and self._is_cancelled(record):
                self._refused = RunCancelledError("the run was cancelled", run=self)
                record.end(RunStatus.CANCELLED, record.now_s)
        for key in tuple(self.queue.unfinished):
            if record.table.status[key].succeeded:
                self._keep(key, self.queue.rows.get(key), None)
            self._ended_with_run.add(key)
            self._end_step(key)
        for keys in self.queue.unfinished_items:
            self._items_ended_with_run.append(keys)
            self.queue.end_range(keys)
        super()._end()

    def _has_ended_with_run(self, key: int) -> bool:
        return key in self._ended_with_run or key in self._items_ended_with_run

    def _is_cancelled(self, record: RunRecord) -> bool:
        """Whether the run, which has ended, counts as cancelled."""
        return self.queue.cancelled

    # --- results and exceptions of single steps that have ended ---

    def result_of(self, row: SubmittedStep) -> Any:
        """Return the result of a row that has succeeded."""
        self.taken[row.name] = b""  # It counts as modified: the digests of many results would take too long.
        return self._result(row.name)

    def step_of(self, row: SubmittedStep) -> Step:
        """Return the call of a row, with its arguments."""
        return row.step

    def holds_result(self, row: SubmittedStep) -> bool:
        """Whether the result of a row is in this process."""
        return row.name in self._arrived.payloads

    def fetch_result(self, row: SubmittedStep) -> None:
        """Bring the result of a row into this process."""
        if not self.holds_result(row):
            self._keep(row.key, row, self._fetch(row.name))

    def was_cancelled(self, key: int) -> bool:
        """Whether the caller has cancelled a step, or one that it needs."""
        is_cancelled = self._record.table.status[key] is StepStatus.CANCELLED and key not in self._refusals
        return is_cancelled and (self.queue.cancelled or not self._has_ended_with_run(key))

    def error_of(self, key: int) -> Exception | None:
        """Return the exception of a step, or of the failed step that it needs. None: it has none."""
        table = self._record.table
        if table.status[key] is StepStatus.SKIPPED:
            key = self.queue.keys[table.because[key]]
        status = table.status[key]
        if status.succeeded or not status.ended:  # It can run again after it has succeeded, if its result was lost.
            return None
        if status is StepStatus.CANCELLED:
            return self._refusals.get(key, self._refused if self._has_ended_with_run(key) else None)
        name = table.names[key]
        if (error := self._exceptions.load(name, partial(self._described, key))) is not None:
            return error
        return self._refused or StepSkippedError(f"step {name!r} has no result")

    def _described(self, key: int, error: Exception) -> Exception:
        """Add to an exception where it was raised."""
        name = self._record.table.names[key]
        self._suggest_function(error)
        add_note(error, self._place_of(key, name))
        step = self.queue.steps[key]
        if note := self._note_on_max_failures(key, step):
            add_note(error, note)
        self._show_item(error, name, step)
        return error

    def _show_item(self, error: Exception, name: StepName, step: Step) -> None:
        """Add to an exception the arguments of its step, and the way to debug it."""
        cell = self._record.cell
        is_stage = cell is not None and cell.code_of(name)  # Its title names its item.
        if not is_stage and (note := item_note(step)) is not None:
            set_note(error, note)
        set_note(error, debug_note(partial(self._call_with, name, step)))

    @property
    def _errors(self) -> dict[StepName, Exception]:
        with self._exceptions.lock:
            new = sorted(self._exceptions.packed, key=self.queue.keys.__getitem__)
            skipped = self._skipped_by_cause() if new else {}
            for name in new:
                error = self.error_of(self.queue.keys[name])
                if error is not None and name in skipped:
                    add_note(error, f"skipped because of it: {listed(self._shown_names(skipped[name]), 8)}")
            if new:
                found = sorted(self._exceptions.loaded.copy().items(), key=lambda item: self.queue.keys[item[0]])
                self._exceptions.loaded = dict(found)
            return self._exceptions.loaded

    def refuse_rows(self, key: int, error: Exception) -> None:
        """Note why the workflow that begins at this key is about to be cancelled."""
        self._refusals[key] = error

    def with_own_traceback(self, error: Exception) -> Exception:
        """Return an exception of a step as it came, to be raised."""
        return self._as_it_came(error)

    def traceback_of(self, error: Exception) -> TracebackType | None:
        """Return the traceback that an exception of a step had when it came."""
        return self._exceptions.traceback_of(error)

    def replaces(self, key: int) -> bool:
        """Whether `on_error` has put a value in place of the result of a step."""
        return self._replacement(key) is not None

    def value_of(self, name: StepName) -> Any:
        """Return the result of a step. If the caller receives it, `keep_value` or `discard_value` must follow."""
        return self._result(name)

    def keep_value(self, name: StepName, value: Any) -> Any:
        """Note that the caller receives a result, and return it."""
        return self._arrived.hand_out(name, value)

    def discard_value(self, name: StepName) -> None:
        """Release a result in this process."""
        self._arrived.discard(name)

    def received(self, *errors: BaseException | None) -> None:
        """Note that the caller has received exceptions of this run."""
        self._seen.update(map(id, errors))
