"""The queue of a run that grows: the rows that are added, and the messages that tell the entry node of them.

The caller's thread only appends to the queue, so an interrupt cannot leave a table half written. A worker thread or the
event loop sends what has gathered as one `Append`. These messages are numbered: the entry node applies each once and in
order, and the client repeats unconfirmed ones after a reconnection.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import Protocol

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.errors import ConnectionLostError, MpregError
from mpreg_lab.protocol.messages import Append, NewSteps, Supply
from mpreg_lab.support.loop_thread import uninterrupted
from mpreg_lab.types import FunctionName, RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.columns import LazyColumn
from mpreg_lab.workflow.model import Group, ParameterValue, Step
from mpreg_lab.workflow.parameters import distinguishing
from mpreg_lab.workflow.plan import EARLIER_RESULT, function_name, shape_of
from mpreg_lab.workflow.ranges import KeySet, StepKeys, within
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.scheduling.failures import failure_of

from .items import Items
from .run import Run

_MESSAGE_BYTES = 16 << 20
"""Calls are sent together up to this size."""
_BACKLOG = 16
"""While so many steps have not ended, new rows gather: a message for each would take longer than submitting it."""
_GATHER_S = 0.05
NO_ARGUMENTS = Payload(((), {}))

Late = Callable[[], tuple[FunctionName, Payload] | None]
"""See `NewSteps.late`."""


class SubmittedStep:
    """A single call, or a result that a run takes from outside.

    Attributes:
        name: Its name in the run.
        key: Its position in the run. -1 until the run has numbered it.
        step: The call, with the arguments of the caller, and references in place of other rows.
        inputs: The rows that it needs, in the same run. Empty after it has succeeded, so that they can be released.
        arguments: What is sent for the arguments. None: the row does not run. Later, only single calls keep a part.
        payload: The result, if the row holds it instead of its run.
        has_own_locks: See `Call`.
        on_end: Called once when the row has ended, on any thread. They must not block.
    """

    __slots__ = (
        *("__weakref__", "arguments", "context", "ended", "has_own_locks", "inputs", "key", "late"),
        *("name", "on_end", "payload", "run", "step"),
    )

    def __init__(self, run: Run, name: StepName, step: Step, inputs: tuple[SubmittedStep, ...] = ()) -> None:
        self.run, self.name, self.step, self.inputs = run, name, step, inputs
        self.key = -1
        self.ended = False
        self.has_own_locks = False
        self.arguments: Payload | None = None
        self.context: CallerContext | None = None
        self.late: Late | None = None
        self.payload: Payload | None = None
        self.on_end: list[Callable[[SubmittedStep], object]] = []


class Route(Protocol):
    """The run of a queue, as the queue uses it."""

    @property
    def refusal(self) -> Exception | None:
        """Why the run has ended early, if it has."""

    def begin(self) -> bool:
        """Start the run on the entry node. Return whether that node is in another process."""

    def note_functions(self, steps: Iterable[Step]) -> None:
        """Note the versions of the functions of new steps, for reruns."""

    def send_soon(self) -> None:
        """Call `take_changes` soon, on a thread that is not interrupted, and send the messages."""

    def send_after(self, delay_s: float) -> None:
        """Same as `send_soon`, after some time."""


class StepQueue:
    """Adds, supplies and drops the rows of a run, and closes it. Can be used from any thread.

    `add` only appends to a queue, so that an interrupt cannot leave the table half written. Methods that add return
    False if the run accepts no more.

    Attributes:
        lock: Held while the table or the queue changes.
        keys: The key of each step. -1 for names that are reserved.
        steps: The steps by their keys, with the arguments of the caller.
        contexts: The settings of each step that has not ended, by its key.
        not_kept: The steps whose results are discarded, because their workflow keeps only those that it returns.
        cancelled: Whether all steps are cancelled, also those that are added later.
        sends_bytes: Whether the entry node is in another process. Known when the run has begun.
        on_steps: Called with new steps by their keys, before the caller can modify their arguments.
        on_items: Called with the key of the first of new items, and with these.
    """

    def __init__(self, run_id: RunId, record: RunRecord, route: Route) -> None:
        self._id, self.record = run_id, record
        self._route = weakref.proxy(route)  # A cycle would keep the results until the next garbage collection.
        self.lock = runtime.RLock()
        self.keys = StepKeys()
        self.steps = LazyColumn[Step]()
        self.contexts: dict[int, CallerContext] = {}
        self.not_kept: set[StepName] = set()
        self.cancelled = self.has_begun = self.sends_bytes = False
        self.on_steps: Callable[[dict[int, Step]], object] | None = None
        self.unfinished: dict[int, FunctionName] = {}
        """The function of each step whose outcome has not arrived, except items."""
        self.on_items: Callable[[int, Items], object] | None = None
        self._items = KeySet()
        """The items whose outcomes have not arrived."""
        self._item_functions: set[FunctionName] = set()
        self._ending = runtime.Lock()
        """Held while `_items` changes. Outcomes arrive on a thread that must not wait for `lock`."""
        self.rows: dict[int, SubmittedStep] = {}
        """The rows that have not ended. Steps of workflows have none."""
        self._numbers: dict[str, int] = {}
        self._new: deque[SubmittedStep] = deque()
        """Rows that have no key yet."""
        self._listeners: dict[int, Callable[[int], object]] = {}
        self._members: dict[StepName, dict[StepName, Mapping[str, ParameterValue]]] = {}
        """The steps of the fan-outs that grow, with their arguments."""
        self._grown: set[StepName] = set()
        """The fan-outs that have steps which are not in the record yet."""
        self._added: list[NewSteps] = []
        self._supplied: list[tuple[SubmittedStep, Supply]] = []
        self._dropped: list[tuple[SubmittedStep | int, bool]] = []
        self._dropped_from: int | None = None
        self._released: list[int] = []
        self._rooms: dict[int, int] = {}
        self._held: list[object] = []
        """Rows and runs whose results must exist until the entry node has received the next message."""
        self._sent = 0
        self._is_requested = self._is_gathering = self._must_close = False

    # --- state ---

    @property
    def is_open(self) -> bool:
        """Whether rows can be added."""
        return self.record.can_grow

    @property
    def is_idle(self) -> bool:
        """Whether all rows have ended."""
        return not self.left and not self._new

    @property
    def left(self) -> int:
        """The number of steps whose outcomes have not arrived."""
        return len(self.unfinished) + len(self._items)

    @property
    def unfinished_items(self) -> list[range]:
        """The items whose outcomes have not arrived."""
        return self._items.ranges

    def uses(self, function: FunctionName) -> bool:
        """Whether a step that has not ended calls this function."""
        if self._items and function in self._item_functions:
            return True
        with self.lock:
            return function in tuple(self.unfinished.values()) or any(r.step.function == function for r in self._new)

    def has_ended(self, key: int) -> bool:
        """Whether the outcome of a step has arrived."""
        return key not in self.unfinished and key not in self._items

    def listen(self, key: int, listener: Callable[[int], object]) -> None:
        """Call `listener(key)` when a step has ended, on any thread. It replaces an earlier one, and must not block."""
        self._listeners[key] = listener
        if self.has_ended(key) and self._listeners.pop(key, None) is not None:
            listener(key)

    def end(self, key: int) -> None:
        """Note that the outcome of a step has arrived, and tell its row and its listener."""
        if self.unfinished.pop(key, None) is None:
            with self._ending:
                if not self._items.remove(range(key, key + 1)):
                    return  # Another thread was faster.
        self.contexts.pop(key, None)
        if self._is_gathering and len(self.unfinished) < _BACKLOG:
            self.flush()
        if (row := self.rows.pop(key, None)) is not None:
            if row.inputs and self.record.table.status[key].succeeded:
                row.inputs = ()
            row.ended = True
            _notify(row)
        if (listener := self._listeners.pop(key, None)) is not None:
            listener(key)

    # --- adding ---

    def unique(self, name: str) -> StepName:
        """Reserve a name for a step or fan-out: this one, or with a number if it is in use."""
        with self.lock:
            unique = StepName(name)
            while unique in self.keys:
                self._numbers[name] = number = self._numbers.get(name, 1) + 1
                unique = StepName(f"{name} {number}")
            self.keys[unique] = -1
            return unique

    def reserve(self, names: Sequence[StepName]) -> dict[StepName, StepName]:
        """Same as `unique`, for many names. Return the name that each one has in the run."""
        with self.lock:
            if not self.keys.has_any(names):
                self.keys.update(dict.fromkeys(names, -1))
                return dict(zip(names, names, strict=True))
            return {name: self.unique(name) for name in names}

    def add(self, row: SubmittedStep) -> bool:
        """Add a row whose name was reserved.

        Raises:
            MpregError: If the run cannot begin.
        """
        with self.lock:
            if not self.record.can_grow:
                return False
            if not self.has_begun:
                self._begin()
            self._new.append(row)
            self._added_row()
        if len(self.unfinished) < _BACKLOG:
            self.flush()
        elif not self._is_gathering:
            self._is_gathering = True
            self._route.send_after(_GATHER_S)
        return True

    def _added_row(self) -> None:
        """Number the row at once, so that views and the store see it."""
        self.number()

    def add_steps(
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
        if not self.record.can_grow:
            return False
        if not self.has_begun:
            self._begin()
        table = self.record.table
        keys = range(len(table), len(table) + len(steps))
        names = [step.name for step in steps]
        self.keys.update(zip(names, keys, strict=True))
        self.unfinished.update(zip(keys, [step.function for step in new.steps], strict=True))
        self.contexts.update(dict.fromkeys(keys, context))
        self.steps.extend(steps)
        table.extend(names, list(map(function_name, steps)), new.needs, [step.resources for step in steps])
        table.note_waits(steps, keys.start)
        self.add_groups(groups)
        if self.cancelled:
            new = replace(new, awaited=tuple(keys))
            self._dropped += [(key, False) for key in keys]
        self._added.append(replace(new, settings=context.to_send) if self.sends_bytes else new)
        self._held += held
        if self.on_steps is not None:
            self.on_steps(dict(zip(keys, steps, strict=True)))
        return True

    def add_items(self, items: Items, new: NewSteps, context: CallerContext) -> range | None:
        """Add the steps of items, and return their keys. None: nothing was added. It must not be interrupted."""
        names = items.names
        self._route.note_functions((items.step,))
        with self.lock:
            if not self.record.can_grow or self.cancelled or self.keys.has_any(names):
                return None
            if not self.has_begun:
                self._begin()
            self.number()
            table = self.record.table
            keys = range(len(table), len(table) + len(names))
            self.keys.add_items(names, keys.start)
            with self._ending:
                self._items.append(keys)
            self._item_functions.add(new.steps[0].function)
            if not table.has_ranges:  # The run of a loop has one context for all steps.
                self.contexts.update(dict.fromkeys(keys, context))
            self.steps.extend_lazily(len(keys), items.step_at)
            table.add_items(names, function_name(items.step), items.step.resources)
            self._added.append(replace(new, settings=context.to_send) if self.sends_bytes else new)
            if self.on_items is not None:
                self.on_items(keys.start, items)
            return keys

    def end_range(self, keys: range) -> None:
        """Same as `end`, for consecutive steps."""
        with self._ending:
            are_items = self._items.remove(keys)
        if not are_items:
            for key in keys:
                self.end(key)
            return
        for key in within(keys, self.contexts):
            self.contexts.pop(key, None)
        for key in within(keys, self._listeners):
            if (listener := self._listeners.pop(key, None)) is not None:
                listener(key)

    def listen_to_new(self, keys: Iterable[int], listener: Callable[[int], object]) -> None:
        """Same as `listen`, for steps that were just added. The caller has the lock."""
        self._listeners.update(dict.fromkeys(keys, listener))

    def add_groups(self, groups: Iterable[Group]) -> None:
        """Add fan-outs whose steps were added, or replace them."""
        with self.lock:
            if groups := tuple(groups):
                self.keys.update(dict.fromkeys([group.name for group in groups], -1))
                self.record.add_groups(groups)

    def add_members(self, group: StepName, steps: Mapping[StepName, Mapping[str, ParameterValue]]) -> None:
        """Add steps to a fan-out, with the arguments that views show."""
        with self.lock:
            self._members.setdefault(group, {}).update(steps)
            self._grown.add(group)

    def record_members(self) -> None:
        """Bring the fan-outs that have grown into the record."""
        if self._grown:
            with self.lock:
                grown = {name: self._members[name] for name in self._grown}
                self._grown.clear()
                self.add_groups([Group(n, steps, distinguishing([*steps.values()])) for n, steps in grown.items()])

    @uninterrupted
    def _begin(self) -> None:
        self.sends_bytes = self._route.begin()
        self.has_begun = True
        if not self.record.can_grow:  # The cluster has just been stopped.
            raise self._route.refusal or ConnectionLostError("the connection to the cluster has ended")

    @uninterrupted
    def number(self) -> None:
        """Give the new rows their keys, and add them to the table."""
        with self.lock:
            batch: list[SubmittedStep] = []
            size_bytes, settings = 0, ""
            while self._new:
                row = self._new.popleft()
                size_bytes += 0 if row.arguments is None else row.arguments.packed_bytes
                own = row.context.to_send if self.sends_bytes and row.context is not None else settings
                if batch and (own != settings or size_bytes > _MESSAGE_BYTES):
                    self._number_batch(batch, settings)
                    batch, size_bytes = [], 0 if row.arguments is None else row.arguments.packed_bytes
                batch.append(row)
                settings = own
            if batch:
                self._number_batch(batch, settings)

    def _number_batch(self, rows: Sequence[SubmittedStep], settings: str) -> None:
        table, first = self.record.table, len(self.record.table)
        steps, needs, arguments, shapes, awaited, late = [], [], [], [], [], {}
        for key, row in enumerate(rows, first):
            step = row.step
            row.key = self.keys[row.name] = key
            self.rows[key], self.unfinished[key] = row, step.function
            needs.append(tuple([need.key for need in row.inputs]) if row.inputs else ())
            if row.arguments is None or self.cancelled:
                awaited.append(key)
                steps.append(Step(row.name, EARLIER_RESULT))
                arguments.append(Payload(((step.name,), {})))
            else:
                steps.append(replace(step, name=row.name, args=(), kwargs={}))
                arguments.append(row.arguments)
            shapes.append(shape_of(step))
            if row.context is not None:
                self.contexts[key] = row.context
            if row.late is not None:
                late[key] = row.late
            row.context = row.late = None
        keys = tuple(range(first, first + len(rows)))
        self._keep_steps(rows)
        functions = [function_name(row.step) for row in rows]
        table.extend([row.name for row in rows], functions, needs, [row.step.resources for row in rows])
        table.note_waits(steps, first)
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
                with_own_locks=tuple([row.key for row in rows if row.has_own_locks]),
            )
        )
        if self.cancelled:
            self._dropped += [(key, False) for key in keys]

    def _keep_steps(self, rows: Sequence[SubmittedStep]) -> None:
        steps = {row.key: replace(row.step, name=row.name) for row in rows}
        self.steps.extend([*steps.values()])
        for row in rows:
            row.arguments = None
        if self.on_steps is not None:
            self.on_steps(steps)

    # --- supplying, dropping and closing ---

    def supply(self, row: SubmittedStep, outcome: Supply, *held: object) -> None:
        """Give a row that does not run its outcome. `held` must exist until the entry node has received it."""
        with self.lock:
            self._supplied.append((row, outcome))
            self._held += held
        self.flush()

    def drop(self, steps: Iterable[SubmittedStep | int], *, unless_started: bool = False) -> None:
        """Cancel rows or the steps with these keys, and all that depend on them."""
        with self.lock:
            self._dropped += [(step, unless_started) for step in steps]
        self.flush()

    def drop_from(self, first: int) -> None:
        """Cancel all steps from this key on. It takes no time for each item. See `Append.cancelled_from`."""
        with self.lock:
            self._dropped_from = first
        self.flush()

    def keep_no_results(self, keys: Sequence[int], rooms: Mapping[int, int] | None = None) -> None:
        """Let the nodes discard the results of steps as soon as no other step needs them. See `Append.rooms`."""
        with self.lock:
            self._rooms |= rooms or {}
            self._released += keys
            self.not_kept.update([self.record.table.names[key] for key in keys])

    def withdraw(self) -> None:
        """Cancel the steps that have not started."""
        with self.lock:
            self.drop([*self._new, *tuple(self.unfinished), *chain(*self.unfinished_items)], unless_started=True)

    def cancel(self) -> bool:
        """Cancel all steps, also those that are added later. False: it is closed, so the run must be cancelled."""
        with self.lock:
            self.cancelled = True
            if self.record.can_grow:
                self.drop([*self._new, *tuple(self.rows.values()), *tuple(self.unfinished)])
                self.drop(chain(*self.unfinished_items))
            return self.record.can_grow

    def close(self) -> bool:
        """Accept no more rows. Return whether it was open. `flush` must follow."""
        with self.lock:
            was_open, self.record.can_grow = self.record.can_grow, False
            self._must_close |= was_open and not self.cancelled
            return was_open

    def stop(self) -> None:
        """Accept no more rows, and send nothing more, because the run ends."""
        with self.lock:
            self.record.can_grow = False
            self.number()
            self._added, self._held, self.on_steps = [], [], None
            self.on_items = None
            self._supplied.clear()
            self._dropped.clear()
            self._dropped_from = None

    # --- messages ---

    def flush(self) -> None:
        """Send the changes soon."""
        # After an interrupt between these lines, the regular check of the session sends the changes.
        if not self._is_requested and self.has_begun:
            self._is_requested = True
            self._route.send_soon()

    def take_changes(self) -> list[tuple[Append, list[object]]]:
        """Return the messages for the changes since the last call, each with what must exist until it has arrived."""
        with self.lock:
            self._is_requested = self._is_gathering = False
            if self._new:
                self.number()
            has_dropped = self._dropped or self._dropped_from is not None
            if not (self._added or self._supplied or has_dropped or self._released or self._must_close):
                return []
            # One message for each batch, so that one that cannot be encoded does not affect the others.
            earlier, last = self._added[:-1], tuple(self._added[-1:])
            found: list[tuple[Append, list[object]]] = [
                (Append(self._id, number, (new,)), []) for number, new in enumerate(earlier, self._sent)
            ]
            dropped = [(step if isinstance(step, int) else step.key, unless) for step, unless in self._dropped]
            message = Append(
                self._id,
                self._sent + len(found),
                last,
                tuple([replace(supply, key=row.key) for row, supply in self._supplied]),
                tuple([key for key, unless in dropped if not unless]),
                tuple([key for key, unless in dropped if unless]),
                tuple(self._released),
                self._must_close,
                self._dropped_from,
                self._rooms,
            )
            found.append((message, self._held))
            self._sent += len(found)
            self._added, self._released, self._held, self._must_close = [], [], [], False
            self._rooms = {}
            self._supplied.clear()
            self._dropped.clear()
            self._dropped_from = None
            return found

    def without_values(self, message: Append, error: MpregError) -> Append:
        """Return a replacement for a message that cannot be encoded. Its steps fail with this exception."""
        failure = failure_of(error)
        failed = partial(Supply, value=Payload(error), failure=failure)
        supplied = [supply if supply.value is None else failed(supply.key) for supply in message.supplied]
        added = []
        for new in message.added:
            keys = tuple([self.keys[step.name] for step in new.steps])
            steps = tuple([Step(step.name, EARLIER_RESULT) for step in new.steps])
            added.append(NewSteps(steps, new.needs, (NO_ARGUMENTS,) * len(keys), awaited=keys))
            supplied += [failed(key) for key in keys if key not in new.awaited]
        return replace(message, added=tuple(added), supplied=tuple(supplied))


def when_ended(row: SubmittedStep, callback: Callable[[SubmittedStep], object]) -> None:
    """Call `callback(row)` when a row has ended, on any thread, or now if it has."""
    row.on_end.append(callback)
    if row.ended:
        _notify(row)


def _notify(row: SubmittedStep) -> None:
    while row.on_end:
        try:
            callback = row.on_end.pop(0)
        except IndexError:  # Another thread was faster.
            return
        callback(row)
