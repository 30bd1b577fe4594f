"""A run whose table grows, as its client sees it: the rows that it adds, and their outcomes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, MutableMapping, Sequence
from functools import partial
from typing import Any, Protocol

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.caller_context import CallerContext
from mpreg_lab.errors import (
    ConnectionLostError,
    MpregError,
    RemoteError,
    RunCancelledError,
    StepNotFinishedError,
    StepSkippedError,
)
from mpreg_lab.loop_thread import uninterrupted
from mpreg_lab.protocol.messages import Append, NewSteps, RunDone, Supply
from mpreg_lab.types import FunctionName, RunId, StepName
from mpreg_lab.values.payload import Payload, add_note, loaded_error
from mpreg_lab.view.style import listed
from mpreg_lab.workflow.chunks import shape_of
from mpreg_lab.workflow.model import Group, ParameterValue, Step, Workflow
from mpreg_lab.workflow.parameters import distinguishing
from mpreg_lab.workflow.plan import EARLIER_RESULT, Plan, function_name, plan_of, unused
from mpreg_lab.workflow.record import Fallback, RunRecord, RunStatus, StepStatus, StepTable
from mpreg_lab.workflow.results import discarded_result
from mpreg_lab.workflow.rows import NO_STEPS
from mpreg_lab.workflow.scheduler import failure_of

from .run import Owner, Run

_MESSAGE_BYTES = 16 << 20
"""Calls are sent together up to this size."""
NO_ARGUMENTS = Payload(((), {}))

Late = Callable[[], tuple[FunctionName, Payload] | None]
"""See `NewSteps.late`."""


class RowOwner(Owner, Protocol):
    """The client of a run that grows."""

    def open(self, run: RowRun) -> bool:
        """Start the run on the entry node. Return whether that node is in another process."""

    def send_changes(self, run: RowRun) -> None:
        """Call `run._take_changes` soon, on a thread that is not interrupted, and send the messages."""


class Row:
    """A single call, or a result that a run takes from outside.

    Attributes:
        name: Its name in the run.
        key: Its position in the run. -1 until the run has numbered it.
        step: The call, with the arguments of the caller, and references in place of other rows.
        inputs: The rows that it needs, in the same run. Empty after it has succeeded, so that they can be released.
        arguments: What is sent for the arguments. None: the row does not run. Later, only single calls keep a part.
        payload: The result, if the row holds it instead of its run.
        on_end: Called once when the row has ended, on any thread. They must not block.
    """

    __slots__ = (
        *("__weakref__", "arguments", "context", "ended", "inputs", "key", "late"),
        *("name", "on_end", "payload", "run", "step"),
    )

    def __init__(self, run: Run, name: StepName, step: Step, inputs: tuple[Row, ...] = ()) -> None:
        self.run, self.name, self.step, self.inputs = run, name, step, inputs
        self.key = -1
        self.ended = False
        self.arguments: Payload | None = None
        self.context: CallerContext | None = None
        self.late: Late | None = None
        self.payload: Payload | None = None
        self.on_end: list[Callable[[Row], object]] = []


class RowRun(Run):
    """A run to which steps are added while it is in progress. It begins on the entry node with its first step.

    `_add_row` only appends to a queue, so that an interrupt cannot leave the table half written.

    Attributes:
        on_steps: Called with new steps by their keys, before the caller can modify their arguments.
    """

    _owner: RowOwner
    _is_listed = True
    """Whether the history and the store can have the run."""

    def __init__(self, owner: RowOwner, name: str, *, timeout: float | None = None) -> None:
        self._growing = runtime.RLock()
        self._names: dict[StepName, int] = {}
        """The key of each step. -1 for names that are reserved."""
        self._numbers: dict[str, int] = {}
        self._steps: list[Step] = []
        self._new: deque[Row] = deque()
        """Rows that have no key yet."""
        self._rows: dict[int, Row] = {}
        """The rows that have not ended. Steps of workflows have none."""
        self._unfinished: dict[int, FunctionName] = {}
        self._listeners: dict[int, Callable[[int], object]] = {}
        self._outside: MutableMapping[tuple[RunId, StepName], Row] = {}
        """The rows that represent steps of other runs."""
        self._members: dict[StepName, dict[StepName, Mapping[str, ParameterValue]]] = {}
        """The steps of the fan-outs that grow, with their arguments."""
        self._grown: set[StepName] = set()
        """The fan-outs that have steps which are not in the record yet."""
        self._error_payloads: dict[int, Payload] = {}
        self._refusals: dict[int, Exception] = {}
        """Why workflows in this run have not run, by their first keys."""
        self._seen: set[int] = set()
        """The ids of the exceptions that the caller has received."""
        self._added: list[NewSteps] = []
        self._supplied: list[tuple[Row, Supply]] = []
        self._dropped: list[tuple[Row | int, bool]] = []
        self._released: list[int] = []
        self._not_kept: set[StepName] = set()
        """The steps whose results are discarded, because their workflow keeps only those that it returns."""
        self._held: list[object] = []
        """Rows and runs whose results must exist until the entry node has received the next message."""
        self._ended_with_run: set[int] = set()
        """The steps whose outcome had not arrived when the run ended."""
        self._sent = 0
        self._is_requested = self._has_begun = self._must_close = self._cancelled = False
        self._sends_settings = False
        self._contexts: dict[int, CallerContext] = {}
        """The settings of each step that has not ended, by its key."""
        self.on_steps: Callable[[dict[int, Step]], object] | None = None
        self._record = RunRecord(StepTable([], [], [], []), name=name, began_at=runtime.time())
        self._record.can_grow = True
        plan = replace(NO_STEPS, keys=self._names)
        super().__init__(RunId(runtime.token_hex(16)), plan, owner, timeout=timeout, record=self._record)

    # --- state ---

    @property
    def record(self) -> RunRecord:
        """The status, times and output of all steps so far. See RunRecord."""
        if self._grown:
            with self._growing:
                grown = {name: self._members[name] for name in self._grown}
                self._grown.clear()
                self._add_groups([Group(n, steps, distinguishing([*steps.values()])) for n, steps in grown.items()])
        return self._record

    @record.setter
    def record(self, record: RunRecord) -> None:
        self._record = record

    @property
    def workflow(self) -> Workflow:
        """All steps so far, as an ordinary workflow."""
        with self._growing:
            return Workflow(tuple(self._steps), self._returned, self.record.groups, self._record.name)

    @property
    def plan(self) -> Plan:
        """The workflow with its dependencies."""
        with self._growing:
            table = self._record.table
            return plan_of(self.workflow, {name: key for key, name in enumerate(table.names)}, table.needs)

    @property
    def _returned(self) -> tuple[StepName, ...]:
        """By default, the steps and fan-outs that no other step uses so far."""
        with self._growing:
            record = self.record
            table = record.table
            return unused(table.names, record.groups, {table.names[need] for needs in table.needs for need in needs})

    def _uses(self, function: FunctionName) -> bool:
        """Whether a step that has not ended calls this function."""
        with self._growing:
            return function in tuple(self._unfinished.values()) or any(r.step.function == function for r in self._new)

    def _has_ended(self, key: int) -> bool:
        """Whether the outcome of a step has arrived."""
        return key not in self._unfinished

    def _names_here(self) -> Iterable[str]:
        """Return the steps whose results are in this process, except large ones that other steps have used."""
        table, payloads = self._record.table, self._payloads.copy()
        used = {need for needs in tuple(table.needs) for need in needs}
        return [
            name
            for key, name in enumerate(tuple(table.names))
            if name in payloads and not (key in used and self._is_large(payloads[name]))
        ]

    def _are_here(self, name: StepName) -> bool:
        """Whether the result of a step is in this process, or those of all steps of a fan-out are."""
        return all(step in self._payloads for step in self._steps_of(name))

    def _has_result(self, step: StepName) -> bool:
        key = self._names.get(step, -1)
        can_get = step in self._payloads or not self._owner.here
        return key >= 0 and can_get and (self._record.table.status[key].succeeded or bool(self._replacement(key)))

    def _check_result(self, name: StepName) -> None:
        if self._names.get(name, -1) < 0:
            raise self._unknown(name)
        super()._check_result(name)
        if name in self._not_kept:
            raise StepNotFinishedError(discarded_result(name), step=name, run=self)

    # --- adding steps. Return False or None if the run accepts no more ---

    def _unique(self, name: str) -> StepName:
        """Reserve a name for a step or fan-out: this one, or with a number if it is in use."""
        with self._growing:
            unique = StepName(name)
            while unique in self._names:
                self._numbers[name] = number = self._numbers.get(name, 1) + 1
                unique = StepName(f"{name} {number}")
            self._names[unique] = -1
            return unique

    def _name_of_call(self, function: str) -> StepName:
        """Reserve the name of a single call."""
        return self._unique(function)

    def _add_row(self, row: Row) -> bool:
        """Add a row whose name was reserved.

        Raises:
            MpregError: If the run cannot begin.
        """
        with self._growing:
            if not self._record.can_grow:
                return False
            if not self._has_begun:
                self._begin()
            self._new.append(row)
            self._added_row(row)
        self._request()
        return True

    def _added_row(self, row: Row) -> None:
        """Number the row at once, so that views and the store see it."""
        self._number()

    def _input(self, source: Row) -> Row | None:
        """Return the row that has the outcome of another row in this run. Add one if that row is in another run."""
        if source.run is self:
            return source
        with self._growing:
            if (row := self._outside.get((source.run.id, source.name))) is not None:
                return row
            label = source.step.name
            row = Row(self, self._unique(label), Step(label, EARLIER_RESULT, (label,)))
            if not self._add_row(row):
                return None
            self._outside[source.run.id, source.name] = row
        when_ended(source, partial(self._supply, row))
        return row

    def _add_failed(self, step: Step, error: Exception) -> Row | None:
        """Add a row for a call that could not be submitted."""
        row = Row(self, self._name_of_call(step.name), step)
        if not self._add_row(row):
            return None
        self._supply_error(row, error)
        return row

    def _add_steps(
        self,
        steps: Sequence[Step],
        new: NewSteps,
        groups: Iterable[Group],
        context: CallerContext,
        held: Iterable[object],
    ) -> bool:
        """Add the steps of a workflow. The caller has the lock, has called `number`, and must not be interrupted.

        Args:
            steps: The steps with the arguments of the caller.
            held: What must exist until the entry node has received them.
        """
        if not self._record.can_grow:
            return False
        if not self._has_begun:
            self._begin()
        table = self._record.table
        keys = range(len(table), len(table) + len(steps))
        names = [step.name for step in steps]
        self._names.update(zip(names, keys, strict=True))
        self._unfinished.update(zip(keys, [step.function for step in new.steps], strict=True))
        self._contexts.update(dict.fromkeys(keys, context))
        self._steps += steps
        table.extend(names, list(map(function_name, steps)), new.needs, [step.resources for step in steps])
        self._add_groups(groups)
        if self._cancelled:
            new = replace(new, awaited=tuple(keys))
            self._dropped += [(key, False) for key in keys]
        self._added.append(replace(new, settings=context.settings) if self._sends_settings else new)
        self._held += held
        if self.on_steps is not None:
            self.on_steps(dict(zip(keys, steps, strict=True)))
        return True

    def _add_groups(self, groups: Iterable[Group]) -> None:
        """Add fan-outs whose steps were added, or replace them."""
        with self._growing:
            if groups := tuple(groups):
                self._names.update(dict.fromkeys([group.name for group in groups], -1))
                self._record.add_groups(groups)

    def _add_members(self, group: StepName, steps: Mapping[StepName, Mapping[str, ParameterValue]]) -> None:
        """Add steps to a fan-out, with the arguments that views show. The caller has the lock."""
        self._members.setdefault(group, {}).update(steps)
        self._grown.add(group)

    def _listen(self, key: int, listener: Callable[[int], object]) -> None:
        """Call `listener(key)` when a step has ended, on any thread. It replaces an earlier one, and must not block."""
        self._listeners[key] = listener
        if key not in self._unfinished and self._listeners.pop(key, None) is not None:
            listener(key)

    @uninterrupted
    def _begin(self) -> None:
        self._record.began_at = runtime.time()
        self._sends_settings = self._owner.open(self)
        self._has_begun = True
        if not self._record.can_grow:  # The cluster has just been stopped.
            raise self._refused or ConnectionLostError("the connection to the cluster has ended")

    @uninterrupted
    def _number(self) -> None:
        """Give the new rows their keys, and add them to the table."""
        with self._growing:
            batch: list[Row] = []
            size_bytes, settings = 0, ""
            while self._new:
                row = self._new.popleft()
                size_bytes += 0 if row.arguments is None else row.arguments.packed_bytes
                own = row.context.settings if self._sends_settings and row.context is not None else settings
                if batch and (own != settings or size_bytes > _MESSAGE_BYTES):
                    self._number_batch(batch, settings)
                    batch, size_bytes = [], 0 if row.arguments is None else row.arguments.packed_bytes
                batch.append(row)
                settings = own
            if batch:
                self._number_batch(batch, settings)

    def _number_batch(self, rows: Sequence[Row], settings: str) -> None:
        table, first = self._record.table, len(self._record.table)
        steps, needs, arguments, shapes, awaited, late = [], [], [], [], [], {}
        for key, row in enumerate(rows, first):
            step = row.step
            row.key = self._names[row.name] = key
            self._rows[key], self._unfinished[key] = row, step.function
            needs.append(tuple([need.key for need in row.inputs]) if row.inputs else ())
            if row.arguments is None or self._cancelled:
                awaited.append(key)
                steps.append(Step(row.name, EARLIER_RESULT))
                arguments.append(Payload(((step.name,), {})))
            else:
                steps.append(replace(step, name=row.name, args=(), kwargs={}))
                arguments.append(row.arguments)
            shapes.append(shape_of(step))
            if row.context is not None:
                self._contexts[key] = row.context
            if row.late is not None:
                late[key] = row.late
            row.context = row.late = None
        keys = tuple(range(first, first + len(rows)))
        self._keep_steps(rows)
        functions = [function_name(row.step) for row in rows]
        table.extend([row.name for row in rows], functions, needs, [row.step.resources for row in rows])
        self._added.append(
            NewSteps(
                tuple(steps),
                tuple(needs),
                tuple(arguments),
                tuple(shapes),
                wanted=tuple(sorted({*keys}.difference(awaited))) if awaited else keys,
                awaited=tuple(awaited),
                lazy=True,
                settings=settings,
                late=late or None,
            )
        )
        if self._cancelled:
            self._dropped += [(key, False) for key in keys]

    def _keep_steps(self, rows: Sequence[Row]) -> None:
        steps = {row.key: replace(row.step, name=row.name) for row in rows}
        self._steps += steps.values()
        for row in rows:
            row.arguments = None
        if self.on_steps is not None:
            self.on_steps(steps)

    # --- results of other runs ---

    def _supply(self, row: Row, source: Row) -> None:
        """Tell the entry node the outcome of the step that a row represents."""
        run = source.run
        error = run._error_of(source.key) if isinstance(run, RowRun) and source.key >= 0 else None
        if isinstance(run, RowRun) and source.key >= 0 and run._was_cancelled(source.key):
            self._drop([row])
        elif error is not None:
            self._supply_error(row, error, run.record.table.fallback.get(source.key))
        elif self._owner.has_run(run):
            self._change(self._supplied, (row, Supply(0, (run.id, source.name))), source)
        else:
            runtime.Thread(target=self._supply_value, args=(row, source), name="mpreg-supply", daemon=True).start()

    def _supply_value(self, row: Row, source: Row) -> None:
        """Fetch a result from another cluster, and send it to this one."""
        try:
            payload = source.payload or source.run._owner.fetch(source.run.id, source.name).result()
            if self._sends_settings:
                payload.pack()
        except Exception as error:  # noqa: BLE001  # the calls that need the result raise it
            self._supply_error(row, error)
        else:
            self._change(self._supplied, (row, Supply(0, None, payload)))

    def _supply_error(self, row: Row, error: Exception, fallback: Fallback | None = None) -> None:
        """Let a row fail. The exception stays in this process, and the entry node receives its text."""
        self._loaded_errors[row.name] = error
        self._frames[id(error)] = error.__traceback__
        failure = failure_of(error)
        text = Payload(RemoteError(failure.message, type_name=failure.type_name))
        self._change(self._supplied, (row, Supply(0, None, text, failure, fallback)))

    # --- cancelling and closing ---

    def _drop(self, steps: Iterable[Row | int], *, unless_started: bool = False) -> None:
        """Cancel rows or the steps with these keys, and all that depend on them."""
        with self._growing:
            self._dropped += [(step, unless_started) for step in steps]
        self._request()

    def _keep_no_results(self, keys: Sequence[int]) -> None:
        """Let the nodes discard the results of steps as soon as no other step needs them."""
        with self._growing:
            self._released += keys
            self._not_kept.update([self._record.table.names[key] for key in keys])

    def _withdraw(self) -> None:
        """Cancel the steps that have not started."""
        with self._growing:
            self._drop([*self._new, *tuple(self._unfinished)], unless_started=True)

    def cancel(self) -> None:
        """Cancel all steps that have not ended, and those that are added later."""
        with self._growing:
            if self.done:
                return
            self._cancelled = True
            is_open, rows = self._record.can_grow, [*self._new, *tuple(self._rows.values())]
            if is_open:
                self._drop([*rows, *tuple(self._unfinished)])
        if not is_open:
            self._owner.cancel(self.id)

    @uninterrupted
    def close(self) -> None:
        """Accept no more steps. The run ends when all steps have ended."""
        with self._growing:
            was_open, self._record.can_grow = self._record.can_grow, False
            self._must_close |= was_open and not self._cancelled
        if not was_open:
            return
        if not self._has_begun:
            self._record.end(RunStatus.DONE, 0.0)
            self.finish(RunDone(self.id))
        elif self._cancelled:
            self._owner.cancel(self.id)
        else:
            self._request()

    def _tick(self) -> None:
        """Called regularly on the event loop of the client, until the run has ended."""

    def _give_up_if_idle(self) -> bool:
        """Called when the connection has ended. Return whether the run need not be continued."""
        return False

    # --- messages ---

    def _change(self, changes: list[Any], change: object, *held: object) -> None:
        with self._growing:
            changes.append(change)
            self._held += held
        self._request()

    def _request(self) -> None:
        # After an interrupt between these lines, the regular check of the session sends the changes.
        if not self._is_requested and self._has_begun:
            self._is_requested = True
            self._owner.send_changes(self)

    def _take_changes(self) -> list[tuple[Append, list[object]]]:
        """Return the messages for the changes since the last call, each with what must exist until it has arrived."""
        with self._growing:
            self._is_requested = False
            if self._new:
                self._number()
            if not (self._added or self._supplied or self._dropped or self._released or self._must_close):
                return []
            # One message for each batch, so that one that cannot be encoded does not affect the others.
            earlier, last = self._added[:-1], tuple(self._added[-1:])
            found: list[tuple[Append, list[object]]] = [
                (Append(self.id, number, (new,)), []) for number, new in enumerate(earlier, self._sent)
            ]
            dropped = [(step if isinstance(step, int) else step.key, unless) for step, unless in self._dropped]
            message = Append(
                self.id,
                self._sent + len(found),
                last,
                tuple([replace(supply, key=row.key) for row, supply in self._supplied]),
                tuple([key for key, unless in dropped if not unless]),
                tuple([key for key, unless in dropped if unless]),
                tuple(self._released),
                self._must_close,
            )
            found.append((message, self._held))
            self._sent += len(found)
            self._added, self._released, self._held, self._must_close = [], [], [], False
            self._supplied.clear()
            self._dropped.clear()
            return found

    def _without_values(self, message: Append, error: MpregError) -> Append:
        """Return a replacement for a message that cannot be encoded. Its steps fail with this exception."""
        failure = failure_of(error)
        failed = partial(Supply, value=Payload(error), failure=failure)
        supplied = [supply if supply.value is None else failed(supply.key) for supply in message.supplied]
        added = []
        for new in message.added:
            keys = tuple([self._names[step.name] for step in new.steps])
            steps = tuple([Step(step.name, EARLIER_RESULT) for step in new.steps])
            added.append(NewSteps(steps, new.needs, (NO_ARGUMENTS,) * len(keys), awaited=keys))
            supplied += [failed(key) for key in keys if key not in new.awaited]
        return replace(message, added=tuple(added), supplied=tuple(supplied))

    # --- outcomes ---

    def _take_outcomes(self, outcomes: Mapping[int, Payload | None]) -> None:
        """Handle steps that have ended. See `RunUpdate.ended`."""
        table, unfinished = self._record.table, self._unfinished
        for key, payload in outcomes.items():
            if key not in unfinished:
                # A step can fail after it has succeeded, if its result was lost and could not be computed again.
                has_failed = table.status[key] is StepStatus.FAILED
                if has_failed and payload is not None and table.names[key] not in self._loaded_errors:
                    self._error_payloads.setdefault(key, payload)
                continue
            status, row = table.status[key], self._rows.get(key)
            if status is StepStatus.FAILED:
                if payload is None:
                    continue  # RunDone has the exception.
                self._error_payloads[key] = payload
            elif status is StepStatus.CANCELLED:
                if payload is not None:
                    self._refuse(key, loaded_error(payload))
                elif self._record.status is RunStatus.CANCELLED:
                    continue  # RunDone has the cause.
            elif status.succeeded:
                self._keep(key, row, payload)
            if table.fallback and (replacement := self._replacement(key)) is not None:
                self._keep(key, row, replacement)
            self._end_step(key)

    def _keep(self, key: int, row: Row | None, payload: Payload | None) -> None:
        """Store the result of a step that has succeeded. None: it must be fetched."""
        if payload is not None:
            self._payloads.setdefault(self._record.table.names[key], payload)

    def _refuse(self, key: int, error: Exception) -> None:
        self._suggest_function(error)
        self._refusals[key] = error

    def _end_step(self, key: int) -> None:
        if self._unfinished.pop(key, None) is None:
            return  # Another thread was faster.
        self._contexts.pop(key, None)
        if (row := self._rows.pop(key, None)) is not None:
            if row.inputs and self._record.table.status[key].succeeded:
                row.inputs = ()
            row.ended = True
            _notify(row)
        if (listener := self._listeners.pop(key, None)) is not None:
            listener(key)

    def finish(self, done: RunDone) -> None:
        """End the run with the exceptions that the entry node has sent."""
        self._stop_growing()
        status = self._record.table.status
        self._take_outcomes({self._names[failed.step]: failed.error for failed in done.errors})
        for key in tuple(self._unfinished):
            if not status[key].ended:  # The entry node has never received it.
                status[key] = StepStatus.CANCELLED
        super().finish(RunDone(done.u, refused=done.refused))

    def lose(self, error: MpregError, now_s: float) -> None:
        self._stop_growing()
        super().lose(error, now_s)

    def _stop_growing(self) -> None:
        with self._growing:
            self._record.can_grow = False
            self._number()
            self._added, self._held, self.on_steps = [], [], None
            self._supplied.clear()
            self._dropped.clear()

    def _end(self) -> None:
        record = self._record
        if self._refused is None or isinstance(self._refused, RunCancelledError):
            if (refusal := next(iter(self._refusals.values()), None)) is not None:
                self._refused = refusal
                record.end(RunStatus.FAILED, record.now_s)
            elif self._refused is None and self._is_cancelled(record):
                self._refused = RunCancelledError("the run was cancelled", run=self)
                record.end(RunStatus.CANCELLED, record.now_s)
        for key in tuple(self._unfinished):
            if record.table.status[key].succeeded:
                self._keep(key, self._rows.get(key), None)
            self._ended_with_run.add(key)
            self._end_step(key)
        super()._end()

    def _is_cancelled(self, record: RunRecord) -> bool:
        """Whether the run, which has ended, counts as cancelled."""
        return self._cancelled

    # --- results and exceptions of single steps that have ended ---

    def _result_of(self, row: Row) -> Any:
        """Return the result of a row that has succeeded."""
        self.taken[row.name] = b""  # It counts as modified: the digests of many results would take too long.
        return self._result(row.name)

    def _holds_result(self, row: Row) -> bool:
        """Whether the result of a row is in this process."""
        return row.name in self._payloads

    def _fetch_result(self, row: Row) -> None:
        """Bring the result of a row into this process."""
        if not self._holds_result(row):
            self._keep(row.key, row, self._fetch(row.name))

    def _was_cancelled(self, key: int) -> bool:
        """Whether the caller has cancelled a step, or one that it needs."""
        is_cancelled = self._record.table.status[key] is StepStatus.CANCELLED and key not in self._refusals
        return is_cancelled and (self._cancelled or key not in self._ended_with_run)

    def _error_of(self, key: int) -> Exception | None:
        """Return the exception of a step, or of the failed step that it needs. None: it has none."""
        table = self._record.table
        if table.status[key] is StepStatus.SKIPPED:
            key = self._names[table.because[key]]
        status = table.status[key]
        if status.succeeded or not status.ended:  # It can run again after it has succeeded, if its result was lost.
            return None
        if status is StepStatus.CANCELLED:
            return self._refusals.get(key, self._refused if key in self._ended_with_run else None)
        with self._loading:
            name = table.names[key]
            if (payload := self._error_payloads.pop(key, None)) is not None and name not in self._loaded_errors:
                error = loaded_error(payload)
                self._frames[id(error)] = error.__traceback__
                self._loaded_errors[name] = self._described(key, error)
            return self._loaded_errors.get(name, self._refused or StepSkippedError(f"step {name!r} has no result"))

    def _described(self, key: int, error: Exception) -> Exception:
        """Add to an exception where it was raised."""
        name = self._record.table.names[key]
        self._suggest_function(error)
        add_note(error, self._place_of(key, name))
        if note := self._stopped_batch(key, self._steps[key]):
            add_note(error, note)
        return error

    @property
    def _errors(self) -> dict[StepName, Exception]:
        with self._loading:
            new = sorted(self._error_payloads)
            skipped = self._skipped_by_cause() if new else {}
            for key in new:
                error, name = self._error_of(key), self._record.table.names[key]
                if error is not None and name in skipped:
                    add_note(error, f"skipped because of it: {listed(skipped[name], 8)}")
            if new:
                found = sorted(self._loaded_errors.copy().items(), key=lambda item: self._names[item[0]])
                self._loaded_errors = dict(found)
            return self._loaded_errors

    def _received(self, *errors: BaseException | None) -> None:
        """Note that the caller has received exceptions of this run."""
        self._seen.update(map(id, errors))


def when_ended(row: Row, callback: Callable[[Row], object]) -> None:
    """Call `callback(row)` when a row has ended, on any thread, or now if it has."""
    row.on_end.append(callback)
    if row.ended:
        _notify(row)


def _notify(row: Row) -> None:
    while row.on_end:
        try:
            callback = row.on_end.pop(0)
        except IndexError:  # Another thread was faster.
            return
        callback(row)
