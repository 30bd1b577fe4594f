"""The session of one program on a Dask worker. Its steps run in the Executor of a node, on the threads of Dask."""

from __future__ import annotations

import asyncio
import gc
import importlib.util
import sys
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import Any, cast

import distributed
import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.output import capture
from mpreg_lab.engine.workers import WorkerThreads
from mpreg_lab.errors import MpregError
from mpreg_lab.loop_thread import LoopThread, node_loops
from mpreg_lab.node.background import Background
from mpreg_lab.node.cache.cache import Cache
from mpreg_lab.node.execution.caller import INTERNAL
from mpreg_lab.node.execution.dispatcher import Batch, Dispatcher
from mpreg_lab.node.execution.executor import Executor
from mpreg_lab.node.execution.jobs import Job, Slots
from mpreg_lab.node.execution.loading import load_functions
from mpreg_lab.node.execution.module_copies import modules
from mpreg_lab.node.functions import BUILTINS, FunctionTable
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import CallFailed, CallReturned, Calls, CallsDone, Member, Message, Outcome
from mpreg_lab.step_context import lend_while_waiting
from mpreg_lab.types import FunctionName, NodeName, RunId, StepName
from mpreg_lab.values.libraries import version_of
from mpreg_lab.values.module_state import Place
from mpreg_lab.values.payload import Payload
from mpreg_lab.values.shared_memory import SHARED_BYTES

from .items import Fetched, Lists, fetch_items
from .mapped import ChainValues, Held, MappedInputs, OnDisk
from .repeated import put_back
from .turns import Changes, Tenant, turns
from .wire import Frame, Stored, Wire, key_of, wires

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
_BLOCKED_S = 3.0
"""After this wait for the steps of another program, a task is offered to other workers."""
_LOOK_S = 0.1
_USERS_S = 0.25
"""The longest wait of a task for the program after a large result."""


class _Task:
    """A chain, and the thread of Dask that waits for its end."""

    def __init__(self, key: tuple[Any, ...], job: Job) -> None:
        self.key = key
        self.job = job
        self.inbox: runtime.SimpleQueue[_Batch | None] = runtime.SimpleQueue()
        self.reported = 0
        """The number of calls that have been reported as ended."""
        self.is_over = False
        self.has_slot = True
        self.stored_bytes = 0
        self.may_end = runtime.Event()

    def check_over(self, *, failed: bool = False) -> None:
        """Let the thread return if no further outcome will be reported. The caller has the lock."""
        left = self.job.calls[self.reported :]
        if not self.is_over and (failed or not left or left[0].key in self.job.dropped):
            self.is_over = True
            self.inbox.put(None)

    def leave_slot(self) -> None:
        """Let the worker start another task. Must be called on the thread."""
        if self.has_slot:
            self.has_slot = False
            distributed.secede()  # type: ignore[no-untyped-call]  # it has no hints


class _Batch(Batch):
    """Sync calls on the thread of their task."""

    task: _Task
    tenant: Tenant

    def _lend_slots(self) -> Callable[[], None]:
        take_back = super()._lend_slots()
        self.task.leave_slot()
        turns.leave(self.tenant)

        def resume() -> None:
            turns.enter(self.tenant)
            take_back()

        return resume


class _Dispatcher(Dispatcher):
    """Gives each job to the thread of its task, where `distributed.get_worker` works."""

    def __init__(self, tenant: Tenant) -> None:
        super().__init__(WorkerThreads(), StateLock())
        self.tasks: dict[Job, _Task] = {}
        self._tenant = tenant

    def is_brief(self, function: FunctionName) -> bool:
        return False

    def start(self, executor: Slots, job: Job) -> None:
        with self.lock:
            task = self.tasks.get(job)
            if task is None or task.is_over:
                super().start(executor, job)  # It was cancelled, and only frees its slot.
            else:
                batch = _Batch(self, executor, job)
                batch.task, batch.tenant = task, self._tenant
                task.inbox.put(batch)


class _EntryNode:
    """The only peer of the cache on a worker. Has the methods of ClusterPeers that Cache uses."""

    own_members = (Member(_ENTRY),)

    def __init__(self, send: Callable[[Message], None]) -> None:
        self._send = send
        self.asked: dict[str, asyncio.Future[Message]] = {}

    def tell(self, _: NodeName, message: Message) -> None:
        self._send(message)

    async def ask(self, _: NodeName, message: Any) -> Message:
        reply: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self.asked[message.u] = reply
        try:
            self._send(message)
            return await reply
        finally:
            del self.asked[message.u]


class WorkerSession:
    """The functions and the running steps of one program on one worker.

    `agent` calls the public methods: `run` on the thread of a task, the others on the loop of the worker. The methods
    behind `call` run on a loop of the session, which async steps may block without making the worker miss heartbeats.
    """

    @classmethod
    async def open(cls, session: str, worker: Any, agent: Any) -> WorkerSession:
        """Begin a session. Must be called on the loop of the worker."""
        is_own_process = session not in wires and runtime.current_thread() is runtime.main_thread()
        if is_own_process:
            turns.take_over_process(measures=worker.state.nthreads == 1)
        loop, mapped = LoopThread("mpreg-dask-worker"), MappedInputs.of_worker(worker)

        async def create() -> WorkerSession:
            return cls(session, worker, agent, loop, mapped, is_own_process=is_own_process)

        return await asyncio.wrap_future(loop.spawn(create()))

    def __init__(
        self, session: str, worker: Any, agent: Any, loop: LoopThread, mapped: MappedInputs, *, is_own_process: bool
    ) -> None:
        node_loops.add(loop.loop)
        self._session, self._worker, self._agent, self._loop = session, worker, agent, loop
        self._has_program = session in wires
        """Whether the program runs in this process, so that its modules are those of the steps."""
        self._wire = wires.get(session) or Wire()
        self._tenant = Tenant()
        self._functions = FunctionTable(BUILTINS, INTERNAL)
        self._dispatcher = _Dispatcher(self._tenant)
        self._lock = self._dispatcher.lock
        self._entry = _EntryNode(lambda message: self._send(("message", self._wire.dump(message))))
        name = NodeName(str(worker.name))
        cache = self._cache = Cache(name, cast(Any, self._entry), Background())
        cache.answer_s, cache.sends_at_once = _ANSWER_S, True
        self._executor = Executor(
            self._functions.get, _ANY_NUMBER, lambda *_: None, node=name, cache=cache, dispatcher=self._dispatcher
        )
        self._executor.caller.checks_results = not self._wire.by_reference
        self._executor.caller.interrupts = is_own_process
        self._executor.caller.process_state = turns.state if is_own_process else None
        self._tasks: dict[int, _Task] = {}
        self._ready = runtime.Event()
        self._as_code = 0
        """The number of modules that tasks must contain as code."""
        self._async_steps = 0
        self._mapped = mapped
        self._lists = Lists(mapped, loop, lambda: bool(self._tasks))
        self._is_closed = False

    # --- tasks ---

    def run(self, key: tuple[Any, ...], frame: Frame, inputs: list[Held]) -> None:
        """Execute a chain, unless it has been claimed before or this worker cannot execute it."""
        calls: Calls | None = self._wire.load(frame, again=True)
        if calls is None or not self._ready.wait(self._agent.READY_S) or calls.number < self._as_code:
            return
        chain = calls.chains[0].calls
        found = [self._functions.get(call.function) for call in chain]
        if None in found or (ready := self._inputs(key, calls, inputs)) is None:
            return
        loaded, parts = ready
        if parts:
            chain = put_back(chain, iter(parts))
        values = calls.values | {name: payload for name, (_, payload) in loaded.items()}
        job = Job(
            calls.run,
            chain,
            ChainValues(values, calls.run, chain[-1].step, self._mapped),
            not self._wire.by_reference,
            origin=_ENTRY,
            direct=lambda: True,
            settings=calls.settings,
        )
        task = _Task(key, job)
        job.report = partial(self._report, task)
        with self._lock:
            if self._is_closed or key[2] in self._tasks:
                return
            self._tasks[key[2]] = self._dispatcher.tasks[job] = task
        turn = turns.request(self._tenant)
        try:
            if self._await_turn(turn, key) and self._claim(task):
                self._execute(task, is_async=all(each is not None and each[1] for each in found))
                self._await_users(task)
        finally:
            turns.give_up(self._tenant, turn)
            with self._lock:
                del self._tasks[key[2]], self._dispatcher.tasks[job]
            job.report = None  # It refers to the job, which must not keep its values until the next garbage collection.
            self._lists.keep(loaded.values())

    def _inputs(
        self, task: tuple[Any, ...], calls: Calls, inputs: list[Held]
    ) -> tuple[dict[StepName, tuple[Held, Payload]], list[Stored]] | None:
        """Return the results that a chain needs, and its repeated parts. None: it must be submitted again."""
        names = [name for name in calls.held if name not in calls.items]
        keyed = [*zip(self._mapped.keys_of(task, inputs), inputs, strict=True)]
        found = dict(zip(names, keyed, strict=False))
        if calls.items:
            keys = {name: key_of(calls.held[name]) for name in calls.items}
            if (fetched := self._fetch_items(task, calls, keys)) is None:
                return None
            found |= {name: (key if fetched[key][1] else None, fetched[key][0]) for name, key in keys.items()}
        results = {name: (value, self._lists.payload(calls.run, key, value)) for name, (key, value) in found.items()}
        return results, [self._mapped.read(calls.run, *each, is_buffer=True) for each in keyed[len(names) :]]

    def _fetch_items(self, task: tuple[Any, ...], calls: Calls, keys: dict[StepName, Any]) -> Fetched | None:
        wanted: dict[Any, set[int]] = {}
        for name, key in keys.items():  # A result of an earlier run can have several names.
            wanted.setdefault(key, set()).update(calls.items[name])
        fetching = fetch_items(self._worker, self._agent.ITEMS, self._session, calls.run, wanted)
        while not wait((fetching,), _LOOK_S).done:
            if self._is_released(task):
                fetching.cancel()
                return None
        return fetching.result()

    def _is_released(self, task: tuple[Any, ...]) -> bool:
        return self._is_closed or getattr(self._worker.state.tasks.get(task), "state", None) != "executing"

    def _await_turn(self, turn: Future[None], key: tuple[Any, ...]) -> bool:
        """Wait for the steps of other programs. Return False if the task is released in the meantime."""
        told_s = runtime.monotonic()
        while not turn.done() and not wait((turn,), _LOOK_S).done:
            if self._is_released(key):
                return False
            if runtime.monotonic() >= told_s + _BLOCKED_S:
                told_s = runtime.monotonic()
                self._send(("blocked", key[2]))
        return True

    def _await_users(self, task: _Task) -> None:
        """Keep the slot after a large result, until the program has submitted the steps that use it.

        Otherwise, the worker would make further results in the meantime.
        """
        if task.stored_bytes >= SHARED_BYTES and task.has_slot:
            self._send(("waits", task.key[2]))
            task.may_end.wait(_USERS_S)

    def _claim(self, task: _Task) -> bool:
        async def claim() -> Any:
            return await getattr(self._worker.scheduler, self._agent.CLAIM)(key=task.key, worker=self._worker.address)

        answer = asyncio.run_coroutine_threadsafe(claim(), self._worker.loop.asyncio_loop).result()
        if answer is True:
            raise distributed.Reschedule
        if answer is False:
            return False
        with self._lock:
            task.job.dropped = task.job.dropped.union(answer)
            task.check_over()
        return not task.is_over

    def _execute(self, task: _Task, *, is_async: bool) -> None:
        with self._lock:
            is_async = is_async and self._async_steps < _MOST_ASYNC
            self._async_steps += is_async
        if is_async:
            task.leave_slot()
        caller = self._executor.caller
        if not caller.variables:  # `distributed.get_worker` reads one.
            caller.variables = [item for item in copy_context().items() if item[1] is self._worker]
        self._executor.submit(task.job)
        while (batch := task.inbox.get()) is not None:
            with capture() as printed:
                report = batch.execute(printed)
            report()
            del batch.task  # The job refers to its batch.
        lend_while_waiting(lambda: lambda: None)  # The thread goes on with other tasks.
        with self._lock:
            self._async_steps -= is_async

    def _report(self, task: _Task, run: RunId, outcomes: list[Outcome]) -> None:
        """Send outcomes to the program, and give large results to Dask. The caller has the lock."""
        job, failed = task.job, False
        values = cast(ChainValues, job.values)
        results: dict[StepName, tuple[Any, ...]] = {}
        data: dict[tuple[Any, ...], Held] = {}
        for outcome in outcomes:
            failed |= isinstance(outcome, CallFailed)
            if not isinstance(outcome, CallReturned):
                continue
            position, task.reported = task.reported, task.reported + 1
            step, follower = job.calls[position].step, job.calls[position + 1 : position + 2]
            is_discarded = any(step in call.discards for call in follower)
            if outcome.value is None and (value := values.for_dask(step)) is not None and not is_discarded:
                key = results[step] = (f"result-{task.key[0]}", *task.key[1:], position)
                data[key] = value
                if not follower:
                    task.stored_bytes = job.values[step].packed_bytes
            if position:  # Only this call needed it.
                job.values.pop(job.calls[position - 1].step, None)
        frame = self._wire.dump(CallsDone(run, tuple(outcomes)))
        self._send(("outcomes", task.key[2], frame, tuple(results.items())), data)
        task.check_over(failed=failed)

    def _send(self, event: tuple[Any, ...], data: dict[Any, Held] | None = None) -> None:
        """Send an event to the program. It arrives before the end of the current task. Can be called on any thread."""

        def send() -> None:
            sizes = self._worker.update_data(data)["nbytes"] if data else {}
            # The scheduler must know what a transfer costs.
            sizes |= {key: value.size_bytes for key, value in (data or {}).items() if isinstance(value, OnDisk)}
            message = {"session": self._session, "event": event, "stored": tuple(sizes.items())}
            self._worker.batched_send({"op": self._agent.REPORT, **message})

        self._worker.loop.add_callback(send)

    # --- messages of the relay ---

    def drop(self, number: int, keys: Iterable[int]) -> None:
        """Cancel calls of a task."""
        with self._lock:
            if (task := self._tasks.get(number)) is not None:
                task.job.dropped = task.job.dropped.union(keys)
                self._executor.cancel(task.job.run, keys)
                task.check_over()

    def go_on(self, number: int) -> None:
        """Let a task end that waits in `_await_users`."""
        if (task := self._tasks.get(number)) is not None:
            task.may_end.set()

    def spill(self, key: tuple[Any, ...]) -> None:
        """Move a result to the disk of the worker, as Dask does when its memory fills."""
        in_memory = getattr(self._worker.data, "fast", None)  # Workers without a memory limit have no disk.
        if in_memory is not None and key in in_memory and not isinstance(in_memory[key], OnDisk):
            with suppress(Exception):  # Dask has logged why, such as a full disk. The result stays in memory.
                in_memory.evict(key)

    def items(self, run: RunId, wanted: Sequence[tuple[Any, Sequence[int]]], lists: Sequence[Held]) -> list[Held]:
        """Return items of lists for another worker. Called on any thread."""
        return [self._lists.items(run, key, each, at) for (key, at), each in zip(wanted, lists, strict=True)]

    def close(self) -> None:
        """Cancel all steps, because the program or the worker has ended."""
        with self._lock:
            self._is_closed = True
            for number, task in self._tasks.items():
                self.drop(number, [call.key for call in task.job.calls])
            self._executor.stop()
        self._ready.set()
        self._lists.close()
        turns.remove(self._tenant)
        runtime.Thread(
            target=_end, args=(self._loop, not self._has_program), name="mpreg-dask-worker-ends", daemon=True
        ).start()

    # --- orders of the program ---

    async def call(self, verb: str, *args: Any) -> Any:
        """Carry out an order. Arguments and results are built-in types."""
        return await asyncio.wrap_future(self._loop.spawn(getattr(self, f"_on_{verb}")(*args)))

    async def _on_ready(self, as_code: int, store_bytes: int) -> None:
        self._as_code = as_code
        self._cache.limit_bytes = max(self._cache.limit_bytes, min(store_bytes, _LARGEST_CACHED_BYTES))
        self._ready.set()

    async def _on_register(self, frame: Frame) -> str:
        """Load functions, classes or variables. Return why that is not possible."""
        message = self._wire.load(frame)
        try:
            async with turns.entered(self._tenant, assigns=True):
                functions, _ = await load_functions(message)
        except MpregError as error:
            return str(error.__cause__ or error).removeprefix("the value cannot be loaded here: ")
        for name, function in functions.items():
            self._functions.register(function, name=name)
        return ""

    async def _on_await_end(self, run: RunId, key: int) -> None:
        await self._executor.ended_calls(run, frozenset((key,)))

    async def _on_unregister(self, name: str) -> None:
        self._functions.remove(name)

    async def _on_compare(self, digests: Sequence[tuple[Place, str]], again: bool, deleted: Sequence[Place]) -> bytes:
        def compare() -> Any:
            if self._has_program:
                return modules.compare(())
            turns.enter(self._tenant, digests=dict(digests))
            try:
                modules.delete(deleted)
                return modules.compare(digests, again=again)
            finally:
                turns.leave(self._tenant, has_assigned=True)

        return msgspec.msgpack.encode(await asyncio.to_thread(compare))

    async def _on_reload(self) -> str:
        try:
            if not self._has_program:
                await asyncio.to_thread(modules.reload)
        except MpregError as error:
            return str(error)
        return ""

    async def _on_relocate(self, changes: Changes) -> bool:
        """Return whether the working directory exists here."""
        if not self._has_program:
            self._tenant.changes = changes
            async with turns.entered(self._tenant):
                pass
        return changes.directory is None or await asyncio.to_thread(Path(changes.directory).is_dir)

    async def _on_versions(self, libraries: Sequence[str]) -> list[str | None]:
        """Return the version of each library. None: it is not installed."""

        def version(name: str) -> str | None:
            return version_of(name) if name in sys.modules or importlib.util.find_spec(name) else None

        return await asyncio.to_thread(lambda: [version(name) for name in libraries])

    async def _on_reply(self, u: str, frame: Frame) -> None:
        reply, asked = self._wire.load(frame), self._entry.asked.get(u)
        if asked is not None and not asked.done():
            asked.set_result(reply)


def _end(loop: LoopThread, collects: bool) -> None:
    loop.stop()
    if collects:  # A function and its variables refer to each other, and an idle worker would keep them.
        gc.collect()
