"""The session of one program on a Dask worker. Its steps run in the Executor of a node.

It is in a child of the worker (`child.py`), unless the worker is a thread of the program. `agent/host.py` is the other
end of its messages.
"""

from __future__ import annotations

import asyncio
import importlib
import importlib.util
import inspect
import sys
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.cluster.empty_copies import empty_copy
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.memory import Memory
from mpreg_lab.errors import ConnectionLostError, MpregError
from mpreg_lab.node.background import Background
from mpreg_lab.node.cache.cache import Cache
from mpreg_lab.node.execution.batches import BatchCalls, calls_of
from mpreg_lab.node.execution.caller import INTERNAL
from mpreg_lab.node.execution.dispatcher import Dispatcher
from mpreg_lab.node.execution.executor import Executor
from mpreg_lab.node.execution.jobs import Job
from mpreg_lab.node.execution.loading import load_functions
from mpreg_lab.node.execution.module_copies import Differences
from mpreg_lab.node.functions import BUILTINS, Function, FunctionTable
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    BatchReturned,
    CallFailed,
    CallHandedBack,
    CallReturned,
    Calls,
    CallsDone,
    CallWaiting,
    Chain,
    Keep,
    Member,
    Message,
    Outcome,
    Recalled,
    Register,
)
from mpreg_lab.support.loop_thread import LoopThread, node_loops
from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.values.deferred import Deferred
from mpreg_lab.values.inspection.distributions import requirements_for
from mpreg_lab.values.payload import Packed, Payload
from mpreg_lab.workflow.model import Ref, follow

from . import in_worker
from .agent.pipe import Passed, Stored
from .clock import STALL_S, Clock
from .files import Files, TaskValues, read
from .marks import Groups, groups_of, mark_for, size_of
from .packed_functions import joined
from .tickets import TICKET_BYTES, payload_for
from .wire import Frame, Wire, calls_in, payload_of, stored, with_calls

Post = Callable[..., None]
"""Sends a message to the host: the number of a task or an order, a verb, and its arguments."""
Lent = tuple[int, Passed]
"""A value of the worker, with a number that identifies it."""

_ANY_NUMBER = 1 << 30
"""The slots of the executor. Dask limits the number of tasks."""
_MOST_ASYNC = 64
"""This many async steps of a worker leave their slot to other tasks. Each of them still has a thread."""
_ANSWER_S = 60.0
"""How long a cached result may take to arrive from the program."""
_LARGEST_CACHED_BYTES = 1 << 30
"""A cached result passes through the scheduler as one message."""
_ENTRY = NodeName("")
"""The entry node, by a name that no worker has."""
_RECENT_S = 1.0
"""How long a loaded list is kept for further steps that use items of it."""


class _Task:
    """A chain or a batch, for which a thread of Dask waits.

    Attributes:
        left: The steps whose outcomes have not been reported, by their keys.
        inputs: The inputs that the worker has lent, by what identifies them.
        timeout_s, paths: See `Chain`.
        timed_out: The keys of the calls whose timeouts have been reported.
        called: The outcomes of calls in the worker, for the thread that holds `calling`.
    """

    def __init__(self, key: tuple[Any, ...], job: Job, inputs: dict[Hashable, Payload], chain: Chain) -> None:
        self.timeout_s = chain.timeout_s
        self.paths = chain.paths
        self.timed_out: set[int] = set()
        self.key, self.job, self.inputs = key, job, inputs
        batch = job.calls.batch if isinstance(job.calls, BatchCalls) else None
        self.is_batch = batch is not None
        self.left = (
            {c.key: c.step for c in job.calls} if batch is None else dict(zip(batch.keys, batch.steps, strict=True))
        )
        self.last: StepName | None = None
        self.has_started = self.is_over = self.is_async = False
        self.has_slot = True
        self.in_worker: list[tuple[RunId, StepName, int]] = []
        self.called: runtime.SimpleQueue[Any] = runtime.SimpleQueue()
        self.calling = runtime.Lock()


class _Executor(Executor):
    def _split(self, job: Job, calls: BatchCalls) -> None:
        """Return the rest of a slow batch to the program, because Dask decides what runs beside it."""
        self._outbox.extend([(job, CallHandedBack(key, 1, 0), 0.0) for key in calls.take_rest()])

    def _put_small(self, job: Job, calls: BatchCalls, outcome: CallReturned | CallFailed) -> bool:
        """Report a call singly if the link may have delayed it. In a batch, its duration would decide its timeout."""
        return (outcome.ran_s or 0.0) < STALL_S and super()._put_small(job, calls, outcome)


class _EntryNode:
    """The only peer of the cache on a worker. Has the methods of ClusterPeers that Cache uses."""

    own_members = (Member(_ENTRY),)

    def __init__(self, send: Callable[[Message], None], clock: Clock) -> None:
        self._send = send
        self._clock = clock
        self.asked: dict[str, asyncio.Future[Message]] = {}

    def tell(self, _: NodeName, message: Message) -> None:
        self._send(message)

    async def ask(self, _: NodeName, message: Any) -> Message:
        reply: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self.asked[message.u] = reply
        try:
            self._send(message)
            with self._clock.waiting():
                return await reply
        finally:
            del self.asked[message.u]


class Session:
    """The functions and the running steps of one program on one worker.

    Async orders and steps run on a loop of the session. It may be blocked without making the worker miss heartbeats.

    Args:
        variables: See `Caller.variables`.
        wire: That of the program. None: it is in another process, and the session has this one to itself.
    """

    executor: Executor
    _files: Files

    def __init__(self, post: Post, variables: Sequence[Any] = (), *, wire: Wire | None = None) -> None:
        self.is_closed = False
        self.loop = LoopThread("mpreg-dask-worker")
        self._post, self._wire, self._owns_process = post, wire or Wire(), wire is None
        self._functions = FunctionTable(BUILTINS, INTERNAL)
        self._clock = Clock(self._check_timeouts)
        self._entry = _EntryNode(self._send_message, self._clock)
        self._asked: dict[int, Future[Any]] = {}
        self._numbers = count()
        self._remote_session = ""
        """The id of the session, if the program may be on another machine."""
        self._tasks: dict[int, _Task] = {}
        self._as_code = 0
        """The number of modules that tasks must contain as code."""
        self._all_in_worker = False
        self._refuses = False
        """Whether it lacks the directory in which steps must begin."""
        self._async_steps = 0
        self._lists: deque[tuple[Hashable, Payload]] = deque(maxlen=2)
        """The inputs that were loaded last. Otherwise, each item of a list would cost the whole of it."""
        self._variables = variables
        node_loops.add(self.loop.loop)

    def take(self, number: int, verb: str, *args: Any) -> None:
        """Handle a message of the host. Can be called on any thread."""
        getattr(self, f"_on_{verb}")(number, *args)

    def send(self, event: tuple[Any, ...], values: Sequence[tuple[Any, Passed]] = ()) -> None:
        """Send an event to the program, and give the worker values by their keys. Can be called on any thread."""
        self._post(0, "event", event, values)

    def _ask_program(self, verb: str, subject: Any) -> Any:
        """Send an event, and block until an order answers it. None: the session has ended."""
        number = next(self._numbers)
        answer = self._asked[number] = Future()
        self.send((verb, number, subject))
        with self._clock.waiting():
            return None if self.is_closed else answer.result()

    def _answer(self, number: int, answer: Any) -> None:
        if (asked := self._asked.pop(number, None)) is not None:
            asked.set_result(answer)

    def _fetch_hit(self, ticket: bytes) -> Packed:
        if not (parts := self._ask_program("needs", ticket)):
            raise ConnectionLostError("a cached result did not reach its Dask worker. Run the step again")
        return payload_of(parts).pack()

    def _send_message(self, message: Message) -> None:
        """Send a message of the cache. Dask keeps a copy of new results, so the program need not send them back."""
        self.send(("message", self._wire.dump(message)))
        if not isinstance(message, Keep) or not self._remote_session:
            return
        for entry in (message.value, *message.more.values()):
            for group in groups_of(stored(entry)[:-1]):
                if (size_bytes := size_of(group)) > TICKET_BYTES:
                    mark, key = mark_for(group), ("cached", self._remote_session, runtime.token_hex(8))
                    self.send(("holds", mark, size_bytes, key), [(key, self._files.passed(payload_of([mark, *group])))])

    def _find(self, name: str) -> tuple[Function, bool] | None:
        if (found := self._functions.get(name)) is not None or not name.startswith(in_worker.PREFIX):
            return found
        found = self._functions.get(name.removeprefix(in_worker.PREFIX))
        return found and (partial(in_worker.call_in_worker, found[0]), False)

    # --- tasks ---

    def _on_prepare(self, number: int, key: tuple[Any, ...], frame: Frame, lent: Sequence[Lent]) -> None:
        try:
            task = self._task_of(key, frame, lent)
        except Exception as error:  # noqa: BLE001  # such as an input that was deleted; its task waits for an answer
            self._post(number, "failed", f"{type(error).__name__}: {error}")
            return
        if task is None:
            self._post(number, "refused")
        else:
            self._tasks[number] = task
            self._post(number, "prepared", runtime.monotonic(), task.timeout_s)

    def _task_of(self, key: tuple[Any, ...], frame: Frame, lent: Sequence[Lent]) -> _Task | None:
        """Return None if a task cannot run here. Its inputs are lists, other results, and uploads."""
        calls: Calls | None = self._wire.load(frame, again=True)
        found = [] if calls is None else [self._find(call.function) for call in calls.chains[0].calls]
        if calls is None or calls.number < self._as_code or None in found or self.is_closed or self._refuses:
            return None
        chain, names = calls.chains[0], [*calls.held]
        inputs: dict[Hashable, Payload] = {each[0]: self._payload(each) for each in lent[: len(names)]}
        given = calls.values | {name: inputs[each[0]] for name, each in zip(names, lent, strict=False)}
        groups = Groups(value for _, value in lent[len(names) :])
        if len(lent) > len(names):
            whole = [replace(c, arguments=payload_of(groups.put_back(stored(c.arguments)))) for c in calls_in(chain)]
            chain = with_calls(chain, tuple(whole))
        for name, value in () if self._wire.by_reference else calls.values.items():
            if any(map(groups.is_mark, parts := stored(value))):
                identity = calls.run, name, mark_for(parts)
                given[name] = inputs[identity] = self._recent(identity) or payload_of(groups.put_back(parts))
            else:
                given[name] = self._cache.payload_for(value.pack())
        values, pack = TaskValues(given, self._files), not self._wire.by_reference
        job = Job(calls.run, calls_of(chain), values, pack, _ENTRY, direct=lambda: True, settings=calls.settings)
        task = _Task(key, job, inputs, chain)
        task.is_async = not task.is_batch and all(each is not None and each[1] for each in found)
        task.in_worker = [
            (job.run, call.step, call.attempt) for call in chain.calls if call.function.startswith(in_worker.PREFIX)
        ]
        return task

    def _on_start(self, number: int, dropped: Sequence[int] | None) -> None:
        """Execute a task without the calls that were cancelled. None: its claim has failed."""
        with self._lock:
            task = self._tasks[number]
            task.is_async = task.is_async and self._async_steps < _MOST_ASYNC
            self._async_steps += task.is_async
            task.has_started = True
            self._forget(task, [*task.left] if dropped is None or self.is_closed else dropped)
            if not task.left:
                self._end(task)
                return
            for step in task.in_worker:
                way = partial(self._call_in_worker, task)
                in_worker.ways[step] = in_worker.Way(way, self._owns_process, self._all_in_worker)
            if task.is_async:
                self._leave_slot(task)
            task.job.report = partial(self._report, task)
            if task.timeout_s is not None:
                self._clock.start()
            self.executor.submit(task.job)

    def _on_drop(self, number: int, keys: Sequence[int]) -> None:
        """Cancel calls of a task. It keeps its slot while one of them is running."""
        with self._lock:
            if (task := self._tasks.get(number)) is not None:
                self._forget(task, keys)
                self.executor.cancel(task.job.run, keys)
                if task.has_started:
                    self._end_if_over(task)

    def _forget(self, task: _Task, keys: Iterable[int]) -> None:
        task.job.dropped = task.job.dropped.union(keys)
        for key in task.job.dropped:
            task.left.pop(key, None)

    def _call_in_worker(self, task: _Task, call: Any, package: tuple[str, str] = ("", "")) -> Any:
        with task.calling:
            self._post(task.key[2], "call", call, *package)
            return task.called.get()

    def _on_called(self, number: int, outcome: Any) -> None:
        if (task := self._tasks.get(number)) is not None:
            task.called.put(outcome)

    def _leave_slot(self, task: _Task) -> None:
        if task.has_slot:
            task.has_slot = False
            self._post(task.key[2], "secede")

    def _report(self, task: _Task, run: RunId, outcomes: list[Outcome]) -> None:
        """Send outcomes to the program, and give large results to Dask. The caller has the lock."""
        values = cast(TaskValues, task.job.values)
        results: list[tuple[StepName, tuple[Any, ...] | bytes]] = []
        data: list[tuple[tuple[Any, ...], Passed]] = []
        for outcome in outcomes:
            if task.timeout_s is not None and isinstance(outcome, CallReturned | CallFailed):
                ended_s = runtime.monotonic() - outcome.idle_s
                self._time(task, outcome.key, ended_s - (outcome.ran_s or 0.0), ended_s)
            if isinstance(outcome, BatchReturned):
                for key in outcome.keys:
                    task.left.pop(key, None)
            elif isinstance(outcome, CallWaiting):
                self._leave_slot(task)
            elif isinstance(outcome, CallFailed) and not task.is_batch:
                task.left.clear()
            elif isinstance(outcome, CallReturned | CallFailed | CallHandedBack):
                step = task.left.pop(outcome.key, None)
                if isinstance(outcome, CallReturned) and step is not None and outcome.value is None:
                    if type(hit := values.get(step)) is Deferred:
                        results.append((step, hit.ticket))
                    elif (value := values.for_worker(step)) is not None:
                        data.append(((f"result-{task.key[0]}", *task.key[1:], outcome.key), value))
                        results.append((step, data[-1][0]))
                if task.last is not None:
                    values.pop(task.last, None)  # At most this call needed it.
                task.last = step
        self._report_unshared(task)
        self.send(("outcomes", task.key[2], self._wire.dump(CallsDone(run, tuple(outcomes))), tuple(results)), data)
        self._end_if_over(task)

    def _report_unshared(self, task: _Task) -> None:
        """Report the files and variables that steps have used. In the process of the program, they are its own."""

    def _end_if_over(self, task: _Task) -> None:
        async def end_later() -> None:
            await self.executor.ended_calls(task.job.run, task.job.dropped)
            with self._lock:
                self._end(task)

        if task.left or task.is_over:
            return
        task.is_over = True
        if task.job.dropped and not self.is_closed:
            self._post(task.key[2], "cancelled")
            self.loop.spawn(end_later())
        else:
            self._end(task)

    def _end(self, task: _Task) -> None:
        del self._tasks[task.key[2]]
        self._report_unshared(task)  # Cancelled calls have no outcomes.
        self._async_steps -= task.is_async
        for step in task.in_worker:
            in_worker.ways.pop(step, None)
        task.job.report = None  # It refers to the job, which must not keep its values until the next collection.
        self._keep_lists(task.inputs.items())
        self._post(task.key[2], "end")

    def _on_retire(self, number: int) -> None:
        """Return the calls of batches that have not begun."""
        with self._lock:
            for task in self._tasks.values():
                if task.has_started and isinstance(task.job.calls, BatchCalls):
                    self.executor._split(task.job, task.job.calls)
            self.executor.report_ended()

    def _on_close(self, number: int) -> None:
        self.stop()
        runtime.Thread(target=self.loop.stop, name="mpreg-dask-worker-ends", daemon=True).start()

    def stop(self) -> None:
        """Cancel all steps, because the program or the worker has ended."""
        self.is_closed, self._lists = True, deque(maxlen=0)
        for number in [*self._asked]:
            self._answer(number, None)
        if hasattr(self, "executor"):
            self.executor.cancel_jobs(lambda _: True)
            self.executor.stop()

    # --- timeouts ---

    def _check_timeouts(self) -> bool:
        """Give up the calls that are overdue. Return whether any task has a timeout."""
        with self._lock:
            timed = [(task, task.timeout_s) for task in self._tasks.values() if task.timeout_s is not None]
            for task, timeout_s in timed:
                ran_s = 0.0
                if (running := task.job.current) is not None:
                    call, began_s = running
                    ran_s = self._time(task, call.key, began_s, runtime.monotonic())
                    if ran_s > timeout_s and call.key in task.left:
                        self._give_up(task, call.key)
                # The next call of a batch can begin at any moment, and then has all of its time.
                self._post(task.key[2], "due", max(0.0, timeout_s - ran_s) if len(task.left) == 1 else timeout_s)
        return bool(timed) and not self.is_closed

    def _time(self, task: _Task, key: int, began_s: float, ended_s: float) -> float:
        """Return the time that counts for a call, and tell the program if it exceeds the timeout."""
        ran_s = self._clock.counted_s(began_s, ended_s)
        if task.timeout_s is not None and ran_s > task.timeout_s and key not in task.timed_out:
            task.timed_out.add(key)
            self.send(("timed_out", task.key[2], key, ran_s))
        return ran_s

    def _give_up(self, task: _Task, key: int) -> None:
        if isinstance(calls := task.job.calls, BatchCalls):
            self.executor._split(task.job, calls)
            self.executor._take_done(task.job, calls)
            self.executor.report_ended()
        if self._owns_process:  # Otherwise, the program first reads where the call is.
            self._on_drop(task.key[2], (key,))

    # --- lists, of which steps use items ---

    def _payload(self, lent: Lent) -> Payload:
        return self._recent(lent[0]) or payload_of(read(lent[1]))

    def _recent(self, identity: Hashable) -> Payload | None:
        return next((payload for known, payload in tuple(self._lists) if known == identity), None)

    def _keep_lists(self, used: Iterable[tuple[Hashable, Payload]]) -> None:
        for entry in used:
            if entry[1].is_loaded and entry not in tuple(self._lists) and not self.is_closed:
                self._lists.append(entry)
                self.loop.call_soon(self.loop.loop.call_later, _RECENT_S, self._release_lists)

    def _release_lists(self) -> None:
        if self._tasks and self._lists:
            self.loop.loop.call_later(_RECENT_S, self._release_lists)
        else:
            self._lists.clear()

    def _items(self, lent: Lent, positions: Sequence[int]) -> Passed | None:
        with suppress(Exception, SystemExit):  # Indexing runs code of the value's class.
            whole = (payload := self._payload(lent)).value()
            self._keep_lists([(lent[0], payload)])
            return self._files.passed(Payload({at: follow(whole, Ref(StepName("list"), (at,))) for at in positions}))
        return None

    # --- orders. Their arguments and results are built-in values ---

    def _on_order(self, number: int, verb: str, args: Sequence[Any]) -> None:
        def answer(get: Callable[[], Any]) -> None:
            try:
                self._post(number, "answer", get())
            except Exception as error:  # noqa: BLE001  # the program waits for an answer
                self._post(number, "error", f"{type(error).__name__}: {error}")

        def ended(future: Future[Any]) -> None:
            answer(future.result)

        method = getattr(self, f"_order_{verb}")
        if inspect.iscoroutinefunction(method) and self.loop.alive:
            self.loop.spawn(method(*args)).add_done_callback(ended)
        else:
            answer(partial(method, *args))

    async def _order_open(
        self, name: str, folder: str, reserve_bytes: int | None, noted: str, key: bytes
    ) -> tuple[bool, bool]:
        """Return whether values may be written to the folder, and whether the journal can be opened."""
        node, dispatcher = NodeName(name), Dispatcher(WorkerThreads(), StateLock())
        cache = self._cache = Cache(node, cast(Any, self._entry), Background())
        cache.answer_s, cache.sends_at_once = _ANSWER_S, True
        cache.payload_for = partial(payload_for, fetch=self._fetch_hit)
        memory = Memory(owns_process=self._owns_process, spills=False)
        self._lock, self._files = dispatcher.lock, Files(folder, reserve_bytes)
        self.executor = _Executor(
            self._find, _ANY_NUMBER, lambda *_: None, node=node, cache=cache, dispatcher=dispatcher, memory=memory
        )
        caller = self.executor.caller
        caller.checks_results, caller.interrupts = not self._wire.by_reference, self._owns_process
        caller.variables = self._variables
        return self._files.has_disk, True

    def _order_ready(self, as_code: int, store_bytes: int, all_in_worker: bool) -> None:
        self._all_in_worker = all_in_worker
        self._as_code = as_code
        self._cache.limit_bytes = max(self._cache.limit_bytes, min(store_bytes, _LARGEST_CACHED_BYTES))

    def _order_remote(self, session: str) -> None:
        """Note that the program may be on another machine."""
        self._remote_session = session

    async def _order_register(self, frame: Frame) -> str:
        return await self._load(self._wire.load(frame))

    async def _order_load(self, lent: Sequence[Passed], pieces: Sequence[Stored]) -> str:
        parts = joined([*map(Groups(lent).put_back, pieces)])
        return await self._load(Register("", payload_of(parts)))

    async def _load(self, message: Register) -> str:
        """Load functions, classes or variables. Return why that is not possible."""
        if self._owns_process:
            importlib.invalidate_caches()  # A library may have been installed since the last try.
        try:
            functions, _ = await load_functions(message, self._functions)
        except MpregError as error:
            return str(error.__cause__ or error).removeprefix("the value cannot be loaded here: ")
        for name, function in functions.items():
            self._functions.register(function, name=name)
        return ""

    async def _order_unregister(self, name: str) -> None:
        self._functions.remove(name)

    async def _order_await_end(self, run: RunId, key: int) -> None:
        await self.executor.ended_calls(run, frozenset((key,)))

    async def _order_items(self, lists: Sequence[Lent], wanted: Sequence[Sequence[int]]) -> list[Passed | None]:
        """Return some items of each list as a dict by position. None: the step gets the list, and reports the error."""
        return await asyncio.to_thread(lambda: [*map(self._items, lists, wanted)])

    async def _order_excerpt(self, lent: Lent, first_row: int, count: int, query: str) -> dict[str, object]:
        """Return the part of a result that a view shows."""

        def excerpt() -> dict[str, object]:
            from mpreg_lab.view.formats.excerpts import excerpt_of, to_plain  # Most sessions never need the views.

            return to_plain(excerpt_of(self._payload(lent).value(), first_row, count, query))

        return await asyncio.to_thread(excerpt)

    async def _order_empty_copy(self, value: Passed) -> list[bytes]:
        copy = await asyncio.to_thread(empty_copy, payload_of(read(value)))
        return [*map(bytes, stored(Payload(copy)))]

    async def _order_versions(self, libraries: Sequence[str]) -> list[str | None]:
        """Return the distributions of each library. None: it is not installed."""

        def version(name: str) -> str | None:
            return requirements_for(name) if name in sys.modules or importlib.util.find_spec(name) else None

        return await asyncio.to_thread(lambda: [version(name) for name in libraries])

    async def _order_reply(self, u: str, frame: Frame) -> None:
        self._take_reply(u, self._wire.load(frame))

    async def _order_recalled(
        self, lent: Sequence[Passed], results: Sequence[Stored], u: str, notes: Sequence[bytes | None]
    ) -> None:
        """Take entries of the cache. There is a result or a ticket for each note that is not None."""
        found = map(Groups(lent).put_back, results)
        first, *more = [None if note is None else payload_of([*next(found), note]) for note in notes]
        self._take_reply(u, Recalled(u, first, more))

    def _order_hit(self, lent: Sequence[Passed], results: Sequence[Stored], number: int) -> None:
        """Take the result for a ticket, if there is one. Not on the loop, where an async step may be waiting for it."""
        self._answer(number, Groups(lent).put_back(results[0]) if results else None)

    def _take_reply(self, u: str, reply: Message) -> None:
        asked = self._entry.asked.get(u)
        if asked is not None and not asked.done():
            asked.set_result(reply)

    # The following ones have no effect in the process of the program.

    async def _order_compare(self, digests: Sequence[Any], again: bool, deleted: Sequence[Any]) -> bytes:
        return msgspec.msgpack.encode(Differences())

    async def _order_reload(self) -> str:
        return ""

    def _order_relocate(self, *changes: Any) -> tuple[bool, bool]:
        """See `WorkerHandle.relocate`. Return whether the working directory exists here, and is the program's."""
        return True, True
