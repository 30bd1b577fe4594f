"""Executes calls as tasks of Dask, each at most once.

A chain is one task, which Dask may move or repeat. Before it calls a function, it claims its key at the scheduler, and
only the first claim succeeds. A task that ends without a claim has not started, and is submitted again. Large results
are values of Dask without a task, so Dask moves and spills them, but never computes them again.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import math
import re
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import count, islice
from typing import Any, Protocol

from msgspec.structs import force_setattr

from mpreg_lab import runtime
from mpreg_lab.cluster.sending.sent_functions import Registration
from mpreg_lab.engine.output import failure
from mpreg_lab.errors import (
    ConnectError,
    ConnectionLostError,
    MpregError,
    NodeLostError,
    RoutingError,
    StepNotFinishedError,
    UnknownFunctionError,
    UnserialisableResultError,
)
from mpreg_lab.node.execution.caller import INLINE_BYTES, INTERNAL
from mpreg_lab.node.execution.calls import Report
from mpreg_lab.node.node import Node
from mpreg_lab.protocol.messages import (
    Call,
    CallFailed,
    CallHandedBack,
    CallReturned,
    Calls,
    CallStarted,
    CancelCalls,
    Chain,
    Member,
    Outcome,
)
from mpreg_lab.types import POOL, FunctionName, NodeName, RunId, StepName
from mpreg_lab.values.libraries import unimportable
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.values.shared_memory import SHARED_BYTES
from mpreg_lab.weak_set import WeakSet
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.scheduler import lost_in_progress

from .connection import Connection, agent, done
from .members import BUILTIN_INFOS, WorkerHandle
from .partners import MOST_PARTNERS, Partners
from .repeated import keep_a_while
from .tasks import Task, Value
from .wire import Frame, payload_of, place_for, stored

_BATCH = 500
"""The largest number of tasks in one graph. The loop is blocked while it is built."""
_REPEATED_BYTES = 2048
"""A value of several tasks is part of each of them up to this size."""
_IDLE_BYTES = 16 << 20
"""Results of this total size stay in the memory of the workers although no step waits for them."""
_PARTNER_BYTES = 4 << 20
"""Moving a result of this size takes longer than recalling a task."""
_OLDEST = 64
"""How many tasks are looked at to find a backlog."""
_SHARE = 2.0**-20
"""The amount of a resource that a task takes. Steps need resources, but do not consume them."""
_MOST_ERRORS = 10
"""A chain fails if Dask has reported this many errors before its start."""
_AGAIN_S = 0.02
_WORD = re.compile(r"[^\W\d_]+(?:_[^\W\d_]+)*")
_RETURN_S = 30.0
"""How long a step for a named worker waits until a worker of that name joins again."""


class Members(Protocol):
    """What the pool needs of `DaskLauncher`, which implements and documents it."""

    all_workers: dict[str, WorkerHandle]
    on_load: Callable[[], object]

    @property
    def functions(self) -> Mapping[FunctionName, Registration]: ...
    @property
    def members(self) -> list[Member]: ...
    async def connected(self) -> Connection: ...
    async def compare_libraries(self, function: Any) -> None: ...
    async def compare_libraries_of(self, values: Iterable[Any]) -> None: ...


class DaskPool:
    """The calls and results that an entry node has on Dask. Must be used on its loop. Implements Workers."""

    def __init__(self, node: Node, members: Members) -> None:
        self._node, self._members = node, members
        self._values: dict[RunId, dict[StepName, Value]] = {}
        self._results = WeakSet[Value]()
        """The results that only Dask has."""
        self._by_call: dict[tuple[RunId, int], Task] = {}
        self._submitted: dict[int, Task] = {}
        self._unsent: deque[Task] = deque()
        self._held: list[Task] = []
        """Those that only workers with a backlog can run."""
        self._handed_back: dict[RunId, set[tuple[int, int, NodeName, bool]]] = {}
        self._idle: deque[tuple[Any, int]] = deque()
        """The keys and sizes of the idle results that have not been moved to disk, the oldest first."""
        self._idle_bytes = 0
        self._partners = Partners(self._partners_of)
        self._awaited: list[tuple[str, int]] = []
        """The workers and numbers of tasks that wait until the steps that use their results have been submitted."""
        self._is_sending = False
        self._numbers = count()
        self._connection: Connection | None = None

    @property
    def members(self) -> tuple[Member, ...]:
        return tuple(self._members.members)

    def __contains__(self, node: object) -> bool:
        return node != self._node.name

    # --- for the entry node ---

    def send_calls(self, node: NodeName, message: Calls, report: Report) -> None:
        run, now_s = message.run, runtime.monotonic()
        values = self._values.setdefault(run, {}) if message.chains else self._values.get(run, {})
        for name, payload in message.values.items():
            if name not in values or values[name].payload is not payload:
                values[name] = Value(run, name, payload)
        for name, place in message.held.items():
            if (found := self._values.get(place.run, {}).get(place.step)) is not None:
                values[name] = found
        for name in message.discards:
            values.pop(name, None)
        self._put_aside([values[name] for name in message.idle if name in values])
        for chain in message.chains:
            inputs = {name: values.get(name) or Value(run, name) for name in chain.inputs}
            for value in inputs.values():
                value.uses += 1
            task = Task(
                run,
                report,
                chain,
                deque(chain.calls),
                inputs,
                message.settings,
                now_s,
                len(unimportable),
                message.number,
            )
            for call in chain.calls:
                self._by_call[run, call.key] = task
                for name in call.discards:
                    values.pop(name, None)
            self._enqueue(task)

    def cancel_calls(self, node: NodeName, message: CancelCalls) -> None:
        keys = frozenset(message.keys)
        tasks = {task: None for key in keys if (task := self._by_call.get((message.run, key))) is not None}
        dropped = []
        for task in tasks:
            # The calls after a cancelled one depend on it.
            while any(call.key in keys for call in task.calls):
                self._forget_call(task, task.calls.pop())
            if task.key:
                last = task.calls[-1] if task.calls else None
                calls = task.chain.calls[next((i + 1 for i, c in enumerate(task.chain.calls) if c is last), 0) :]
                dropped.append((task.key, [call.key for call in calls]))
        if dropped and self._connection is not None:
            self._connection.tell(agent.DROP, tasks=dropped)
        for task in tasks:
            if not task.calls:
                self._end(task)

    async def await_end(self, node: NodeName, run: RunId, key: int) -> bool:
        # A worker may have claimed the call just before it was cancelled.
        workers = [each for each in self._members.all_workers.values() if node in (POOL, each.spec.name)]
        if self._connection is None or not workers:
            return False
        asked = [self._connection.call(worker.address, "await_end", run, key) for worker in workers]
        return not any(await asyncio.gather(*asked, return_exceptions=True))

    async def fetch(self, node: NodeName, run: RunId, step: StepName) -> Payload:
        value = self._values.get(run, {}).get(step)
        if value is None:
            raise StepNotFinishedError(
                f"Dask no longer has the result of step {step!r}. Compute it again: run.rerun(from_step={step!r})",
                step=step,
            )
        if value.payload is not None:
            return value.payload
        try:
            return payload_of(await value.future.client.gather(value.future))
        except (asyncio.CancelledError, concurrent.futures.CancelledError, Exception) as exc:
            if (current := asyncio.current_task()) is not None and current.cancelling():
                raise
            why = f"{type(exc).__name__}: {exc}" if value.is_stored else "its worker or the scheduler has ended"
            raise ConnectionLostError(why) from None

    def discard(self, run: RunId) -> None:
        self._values.pop(run, None)
        self._handed_back.pop(run, None)

    def _put_aside(self, values: Iterable[Value]) -> None:
        """Move results that no step waits for to disk, except the newest. Dask would wait until its memory is full."""
        for value in values:
            if value.payload is not None:
                self._node.memory.idle(value.payload, value.run)
            elif value.is_stored:
                self._idle.append((value.future.key, value.size_bytes))
                self._idle_bytes += value.size_bytes
        keys = []
        while self._idle_bytes > _IDLE_BYTES:
            key, size_bytes = self._idle.popleft()
            self._idle_bytes -= size_bytes
            keys.append(key)
        if keys and self._connection is not None:
            self._connection.tell(agent.SPILL, keys=keys)

    # --- submitting ---

    def _enqueue(self, task: Task) -> None:
        self._unsent.append(task)
        self._send_soon()

    def _send_soon(self) -> None:
        if not self._is_sending:
            self._is_sending = True
            self._node.background.spawn(self._send_all())

    async def _send_all(self) -> None:
        try:
            while self._unsent:
                tasks = [self._unsent.popleft() for _ in range(min(_BATCH, len(self._unsent)))]
                try:
                    await self._send(tasks)
                except Exception as exc:  # noqa: BLE001  # whatever Dask raises, each call needs an outcome
                    for task in [task for task in tasks if not task.key]:
                        unreachable = ConnectError(str(exc)) if isinstance(exc, ConnectError) else None
                        self._fail(task, unreachable or _not_run(task, f"{type(exc).__name__}: {exc}"))
                del tasks
                await asyncio.sleep(0)
        finally:
            self._is_sending = False
            awaited, self._awaited = self._awaited, []
            if awaited and self._connection is not None:
                self._connection.tell(agent.GO_ON, session=self._connection.session, tasks=awaited)

    async def _send(self, tasks: Sequence[Task]) -> None:
        connection = self._connection = await self._members.connected()
        if not connection.wire.by_reference:
            for task in tasks:
                await self._prepare(connection, task)
        graphs: dict[tuple[Any, ...], list[tuple[Task, list[Any]]]] = {}
        oldest = islice(self._submitted.values(), _OLDEST)
        has_backlog = any(not (task.worker or task.has_large_inputs) for task in oldest)
        for task in tasks:
            if not task.calls or not self._has_inputs(task) or (where := self._where(task)) is None:
                continue
            futures = {name: value.future for name, value in task.inputs.items() if value.is_stored}
            values = {n: v.payload for n, v in task.inputs.items() if n not in futures and v.payload is not None}
            items = {n: at for n, at in task.chain.items.items() if n in futures and task.inputs[n].payload is None}
            held = {name: place_for(futures.pop(name).key if name in items else ()) for name in tuple(futures)}
            chains = (Chain(tuple([task.marked.get(call.key, call) for call in task.calls])),)
            parts = [part for call in task.calls for part in task.parts.get(call.key, ())]
            calls = Calls(task.run, chains, values, held, items, number=task.as_code, settings=task.settings)
            try:
                task.frame = connection.wire.dump(calls)
            except UnserialisableResultError as error:
                self._end(task)
                self._node.sender.refuse_calls(POOL, calls, error)
                continue
            # Steps that use large results come first, so that these results can leave the memory.
            priority = task.has_large_inputs
            # Dask would take the resources as a mere preference too.
            near = () if any(where) else self._preferred(connection, task, has_backlog=has_backlog)
            graphs.setdefault((*where, near, priority or bool(near)), []).append((task, [*futures.values(), *parts]))
        for (resources, workers, near, priority), graph in graphs.items():
            keys = [(_group(task), connection.session, next(self._numbers)) for task, _ in graph]
            submitted = connection.submit(
                [task.frame for task, _ in graph],
                [inputs for _, inputs in graph],
                key=keys,
                resources=dict.fromkeys(resources, _SHARE) or None,
                workers=list(near or workers) or None,
                allow_other_workers=bool(near),
                priority=int(priority),
            )
            for (task, _), key, future in zip(graph, keys, submitted, strict=True):
                task.key, task.future, task.addresses, self._submitted[key[2]] = key, future, workers, task
                task.watcher = self._node.background.spawn(self._watch(key[2], future))

    def _preferred(self, connection: Connection, task: Task, *, has_backlog: bool) -> tuple[str, ...]:
        """Return the workers that a task prefers.

        Args:
            has_backlog: Whether tasks without large inputs are waiting, so that workers have enough to do.
        """
        if task.near in connection.takers:
            return (task.near,)
        # Dask spreads a large group of tasks with few inputs, and cannot know that further inputs will follow. A task
        # with any preference runs where its inputs are instead.
        is_local = has_backlog and task.has_large_inputs and not task.chain.items
        return tuple(connection.takers) if is_local else ()

    async def _prepare(self, connection: Connection, task: Task) -> None:
        """Give Dask the large values that a chain needs from this process."""
        if task.as_code != len(unimportable):  # A worker has joined that lacks a module of the user.
            task.as_code = len(unimportable)
            for call in task.calls:
                force_setattr(call, "arguments", _packed_again(call.arguments))
        if task.calls and task.calls[0].function == SENT_FUNCTION and task.calls[0].arguments.is_loaded:
            await self._members.compare_libraries(task.calls[0].arguments.value()[0][0])
        await self._members.compare_libraries_of(_arguments_of(task))
        task.marked, task.parts = await connection.repeated.take_from(task.calls)
        for value in tuple(task.inputs.values()):
            if value.payload is None:
                continue
            if value.as_code != len(unimportable):
                value.payload, value.future, value.as_code = _packed_again(value.payload), None, len(unimportable)
            with suppress(CannotTravelError):  # The frame reports it.
                limit_bytes = _REPEATED_BYTES if value.uses > 1 else INLINE_BYTES
                if not value.is_stored and value.payload.size_bytes > limit_bytes:
                    await self._make_room_for(value.payload, task.run)
                    value.future = await connection.store(stored(value.payload))

    async def _make_room_for(self, payload: Payload, run: RunId) -> None:
        """Let a large value leave this process's memory before it is sent. It is only kept in case Dask loses it."""
        if payload.size_bytes >= SHARED_BYTES:
            self._node.memory.idle(payload, run)
            await self._node.memory.wait_async(lambda: False)

    def _has_inputs(self, task: Task) -> bool:
        """Return whether the results that a chain needs still exist. If not, the entry node decides what happens."""
        lost = next((value for value in task.inputs.values() if value.payload is None and not value.is_stored), None)
        if lost is not None:
            self._report_lost_results()
            step = task.calls[0].step
            error = NodeLostError(
                f"step {step!r} cannot run, because the result of step {lost.step!r} was lost with its worker. "
                "Run it again: run.rerun(from_failed=True)",
                step=step,
            )
            self._fail(task, error)
        return lost is None

    def _where(self, task: Task) -> tuple[frozenset[str], tuple[str, ...]] | None:
        """Return the resources of a chain and the addresses of its workers, if it is restricted to some.

        Returns:
            None if the chain has failed, or will be looked at again.
        """
        step, functions = task.calls[0].step, {call.function for call in task.calls}
        resources: frozenset[str] = frozenset(task.chain.resources)
        names = None if task.chain.node is None else frozenset((str(task.chain.node),))
        for function in functions:
            if (placed := self._members.functions.get(function)) is not None:
                resources |= placed.resources
                if placed.nodes is not None:
                    names = placed.nodes if names is None else names & placed.nodes
            elif function not in INTERNAL and function not in BUILTIN_INFOS:
                self._fail(
                    task, UnknownFunctionError(f"step {step!r}: the function {function!r} was removed", step=step)
                )
                return None
        workers = self._members.all_workers.values()
        task.avoids, task.resources = False, resources
        if names is None and not task.blocked_on and not any(w.problem or w.problems or w.backlog for w in workers):
            return resources, ()
        suitable = [w for w in workers if resources <= w.spec.resources and (names is None or w.spec.name in names)]
        problems = {worker: why for worker in suitable if (why := worker.problem_with(functions))}
        able = tuple([worker.address for worker in suitable if worker not in problems and not worker.backlog])
        able = tuple([address for address in able if address not in task.blocked_on]) or able
        if names is None and len(able) == len(suitable):
            return resources, ()
        if able:
            task.alone_since_s, task.avoids = None, names is None or len(able) < len(suitable)
            return resources, able
        if self._hand_back(task, is_absent=not suitable):
            return None
        if len(problems) < len(suitable):
            self._held.append(task)
            return None
        if problems:
            worker, why = next(iter(problems.items()))
            self._fail(task, RoutingError(f"step {step!r} cannot run on {worker}: {why}", step=step))
            return None
        task.alone_since_s = task.alone_since_s or runtime.monotonic()
        if runtime.monotonic() - task.alone_since_s < _RETURN_S:
            asyncio.get_running_loop().call_later(10 * _AGAIN_S, self._enqueue, task)
        else:
            wanted = " or ".join(map(repr, sorted(names or ())))
            error = RoutingError(
                f"step {step!r} needs worker {wanted}, which has been absent for {_RETURN_S:g} s", step=step
            )
            self._fail(task, error)
        return None

    def _hand_back(self, task: Task, *, is_absent: bool) -> bool:
        """Let the entry node place a step again whose worker cannot run it. Return False if it has done so before.

        For a limit per node, it chooses another worker. A worker that the user has named is chosen again.
        """
        call, node = task.calls[0], task.chain.node
        if node is None or len(task.chain.calls) > 1:
            return False
        before = self._handed_back.setdefault(task.run, set())
        if (event := (call.key, call.attempt, node, is_absent)) in before:
            return False
        before.add(event)
        self._end(task)
        self._report(task, [CallHandedBack(call.key, call.attempt, task.number)])
        return True

    async def _watch(self, number: int, future: Any) -> None:
        """Handle the end of a task whose outcomes have not arrived."""
        await done(future)
        task = self._submitted[number]  # Not an argument: the traceback of its cancellation would keep the values.
        task.watcher = None
        if self._connection is None or self._connection.is_lost:
            return
        error = future._state.exception if future.status == "error" else None
        why = f"{type(error).__name__}: {error}" if error is not None else "Dask has cancelled its task"
        if task.worker is not None:
            self._lose(task, why if future.status != "finished" else "")
            return
        # Dask also blames a task for the deaths of workers on which it only waited.
        task.errors += error is not None and type(error).__name__ != "KilledWorker"
        if task.errors >= _MOST_ERRORS:
            self._fail(task, _not_run(task, why))
            return
        self._withdraw(task)
        asyncio.get_running_loop().call_later(_AGAIN_S, self._enqueue, task)

    # --- events ---

    def started(self, number: int, address: str) -> None:
        """Handle the claim of a task."""
        task, worker = self._submitted.get(number), self._members.all_workers.get(address)
        if task is not None and worker is not None:
            task.worker, task.queued_s = worker, runtime.monotonic() - task.arrived_s
            worker.running += 1
            self._members.on_load()
            self._let_follow(task, address)
            call = task.calls[0]
            self._report(task, [CallStarted(call.key, call.attempt, task.queued_s, worker.spec.name)])

    def _let_follow(self, task: Task, address: str = "") -> None:
        if self._partners:
            has_backlog = len(self._submitted) > 2 * self._slots
            for follower in self._partners.release(task, address if has_backlog else ""):
                self._enqueue(follower)

    def _find_partners(self, connection: Connection, task: Task) -> None:
        """Handle a large result. Tasks like this one probably have large results too."""
        # Dask has given the first of the waiting tasks to workers.
        backlog = islice(self._submitted.values(), 2 * self._slots, None)
        for follower in self._partners.find(task.key[0], backlog):
            connection.tell(agent.RECALL, key=follower.key)

    def _partners_of(self, task: Task) -> list[Task | None]:
        keys = self._node.runs.partners(task.run, task.calls[-1].key, MOST_PARTNERS)
        return [self._by_call.get((task.run, key)) for key in keys]

    @property
    def _slots(self) -> int:
        return sum(worker.spec.slots for worker in self._members.all_workers.values())

    def go_on(self, number: int, address: str) -> None:
        """Let a task end when the steps that have become ready are submitted. See `WorkerSession._await_users`."""
        self._awaited.append((address, number))
        self._send_soon()

    def take_outcomes(self, connection: Connection, number: int, frame: Frame, keys: Iterable[Any]) -> None:
        """Handle a report of a task, with the keys of the results that it has stored."""
        # Before anything else: Dask only releases a value when its future is released.
        futures = {step: connection.future(key) for step, key in keys}
        outcomes: Sequence[Outcome] = connection.wire.load(frame).outcomes
        task = self._submitted.get(number)
        if task is None or task.worker is None:
            return
        values, current, is_over = self._values.get(task.run, {}), [], False
        for outcome in outcomes:
            if not task.calls or outcome.key != task.calls[0].key:
                continue  # It was cancelled.
            if isinstance(outcome, CallReturned | CallFailed):
                force_setattr(outcome, "waited_s", outcome.waited_s + task.queued_s)
                call = task.calls.popleft()
                self._forget_call(task, call)
                task.worker.ended += 1
                if isinstance(outcome, CallFailed):
                    is_over = True
                elif outcome.value is not None:
                    values[call.step] = Value(task.run, call.step, outcome.value)
                elif call.step in futures:
                    size_bytes = 0 if outcome.usage is None else outcome.usage.out_bytes or 0
                    values[call.step] = Value(task.run, call.step, None, futures[call.step], size_bytes)
                    self._results.add(values[call.step])
                    if size_bytes >= _PARTNER_BYTES and not task.calls:
                        self._find_partners(connection, task)
            elif isinstance(outcome, CallStarted) and task.calls[0] is task.chain.calls[0]:
                continue  # Its claim was reported.
            current.append(outcome)
        if is_over or not task.calls:
            self._end(task)
        self._report(task, current)

    def worker_ready(self, worker: WorkerHandle) -> None:
        """Give a worker that has joined or caught up its share of the tasks that are restricted to others."""
        self._release_held()
        waiting = [
            t for t in self._submitted.values() if t.avoids and not t.worker and worker.address not in t.addresses
        ]
        if waiting and not worker.problem and self._connection is not None:
            for task in waiting[-math.ceil(len(waiting) / (len(waiting[-1].addresses) + 1)) :]:
                self._connection.tell(agent.RECALL, key=task.key)

    def _release_held(self) -> None:
        held, self._held = self._held, []
        for task in held:
            self._enqueue(task)

    def worker_left(self, worker: WorkerHandle) -> None:
        """Handle the end of a worker. If it was retired, Dask has moved its results."""
        self._release_held()
        self._report_lost_results()
        for task in list(self._submitted.values()):
            if task.worker is worker:
                self._lose(task, "")
            elif task.worker is None and worker.address in task.addresses and self._connection is not None:
                # It needs other addresses. Only the scheduler knows whether it has started in the meantime.
                self._connection.tell(agent.RECALL, key=task.key)

    def blocked(self, number: int, address: str) -> None:
        """Move a task that waits for the steps of another program, unless it has tried all its workers."""
        if (task := self._submitted.get(number)) is None or self._connection is None:
            return
        task.blocked_on |= {address}
        addresses = {*(task.addresses or self._members.all_workers)}.difference(task.blocked_on)
        others = [worker for worker in self._members.all_workers.values() if worker.address in addresses]
        if any(worker.is_ready and not worker.backlog and task.resources <= worker.spec.resources for worker in others):
            self._connection.tell(agent.RECALL, key=task.key)

    def recalled(self, number: int) -> None:
        """Submit a task again that the scheduler has withdrawn before its start."""
        if (task := self._submitted.get(number)) is not None:
            self._withdraw(task)
            if not self._partners.keeps(task):
                self._enqueue(task)

    def connection_lost(self, reason: str) -> None:
        """Fail all calls that Dask has. Their claims may have been made without a report."""
        self._report_lost_results()
        for task in list(self._submitted.values()):
            self._lose(task, reason)

    def _report_lost_results(self) -> None:
        lost = [value for value in self._results if not value.is_stored]
        self._results.difference_update(lost)
        if lost:
            self._node.runs.lose_results({(value.run, value.step) for value in lost})

    # --- ends ---

    def _lose(self, task: Task, reason: str) -> None:
        if task.calls:
            call, name = task.calls[0], POOL if task.worker is None else task.worker.spec.name
            ran_s = runtime.monotonic() - task.arrived_s - task.queued_s if call is task.chain.calls[0] else 0.0
            self._fail(task, lost_in_progress(name, call.step, call.attempt, reason), ran_s if task.worker else 0.0)

    def _fail(self, task: Task, error: MpregError, ran_s: float | None = None) -> None:
        """Fail the next call of a chain. Without `ran_s`, it has not started, and may be sent again."""
        if task.calls:
            call, waited_s = task.calls[0], runtime.monotonic() - task.arrived_s - (ran_s or 0.0)
            self._end(task)
            failed = CallFailed(call.key, call.attempt, max(0.0, waited_s), ran_s, 0.0, Payload(error), failure(error))
            self._report(task, [failed])

    def _end(self, task: Task) -> None:
        while task.calls:
            self._forget_call(task, task.calls.pop())
        self._withdraw(task)
        self._let_follow(task)
        if task.parts:
            keep_a_while(task.parts)
        task.inputs, task.marked, task.parts = {}, {}, {}
        if task.worker is not None:
            task.worker.running -= 1
            task.worker = None
            self._members.on_load()

    def _withdraw(self, task: Task) -> None:
        """Release the task that Dask has for a chain."""
        if task.key:
            del self._submitted[task.key[2]]
            task.future.release()
        if task.watcher is not None:
            task.watcher.cancel()
        if self._connection is not None:
            self._connection.wire.release(task.frame)
        task.key, task.frame, task.future, task.watcher = (), b"", None, None

    def _forget_call(self, task: Task, call: Call) -> None:
        if self._by_call.get((task.run, call.key)) is task:
            del self._by_call[task.run, call.key]

    def _report(self, task: Task, outcomes: Collection[Outcome]) -> None:
        if outcomes:
            task.report(list(outcomes))


def _group(task: Task) -> str:
    """Return the first part of a key. Dask measures durations by its name, and queues large groups without inputs."""
    call = task.calls[0]
    # The steps of a function that is sent with them are named after it, or after their fan-out.
    name = _WORD.match(call.step) if call.function in INTERNAL else None
    return f"{name[0] if name else call.function}-{hash(task.run) & 0xFFFFFFFF:08x}"


def _arguments_of(task: Task) -> list[Any]:
    """Return the arguments of a chain that exist as objects in this process."""
    found = [value.payload.value() for value in task.inputs.values() if value.payload and value.payload.is_loaded]
    for args, kwargs in [call.arguments.value() for call in task.calls if call.arguments.is_loaded]:
        found += [*args, *kwargs.values()]
    return found


def _packed_again(payload: Payload) -> Payload:
    return Payload(payload.value()) if payload.is_loaded else payload


def _not_run(task: Task, why: str) -> RoutingError:
    step = task.chain.calls[0].step
    return RoutingError(f"Dask could not run step {step!r}: {why}", step=step)
