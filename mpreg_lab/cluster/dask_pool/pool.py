"""Executes calls as tasks of Dask, each at most once.

A chain or a batch is one task, which Dask may move or repeat. Before it calls a function, it claims its key at the
scheduler, and only the first claim succeeds. A task that ends without a claim has not started, and is submitted again.
Large results are values of Dask without a task, so Dask moves and spills them, but never computes them again.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import dataclasses
import json
import math
import re
import weakref
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import count, islice
from typing import Any, Protocol

from msgspec.structs import force_setattr, replace

from mpreg_lab import runtime
from mpreg_lab.cluster.empty_copies import empty_copy
from mpreg_lab.cluster.sending.sent_functions import Registration
from mpreg_lab.engine.output import failure
from mpreg_lab.engine.step_log import deliver_discarded
from mpreg_lab.errors import (
    ClusterError,
    ConnectError,
    ConnectionLostError,
    MpregError,
    NodeLostError,
    RemoteError,
    RoutingError,
    StepNotFinishedError,
    UnknownFunctionError,
    UnserialisableResultError,
)
from mpreg_lab.node.execution.batches import unbatched
from mpreg_lab.node.execution.caller import INLINE_BYTES, INTERNAL
from mpreg_lab.node.execution.calls import Report
from mpreg_lab.node.execution.journal import Crash
from mpreg_lab.node.node import Node
from mpreg_lab.protocol.messages import (
    BatchReturned,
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
    RemoteResult,
)
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.types import POOL, ClockTime, FunctionName, NodeName, Resource, RunId, StepName
from mpreg_lab.values.inspection.libraries import unimportable
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.values.shared_memory import SHARED_BYTES
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.scheduling.amounts import Stock
from mpreg_lab.workflow.scheduling.failures import lost_in_progress
from mpreg_lab.workflow.steps.names import functions_among
from mpreg_lab.workflow.steps.resources import covers, units_in

from .connection import Connection, internals
from .in_worker import PREFIX
from .members import BUILTIN_INFOS, WorkerHandle
from .named_paths import named_paths
from .resources import for_task
from .tasks import Task, Value
from .tickets import Tickets
from .uploads import Contents, Upload, keep_a_while
from .wire import Frame, payload_of, stored, with_calls

_BATCH = 500
"""The largest number of tasks in one graph. The loop is blocked while it is built."""
_REPEATED_BYTES = 2048
"""A value of several tasks is part of each of them up to this size."""
_SAVED_BYTES = 250_000_000
"""Results of this total size move to this process when an adaptive cluster wants to shrink."""
_HELD = RemoteResult(POOL, RunId(""), StepName(""))
_OLDEST = 64
"""How many tasks are looked at to find a backlog."""
_MOST_ERRORS = 10
"""A chain fails if Dask has reported this many errors before its start."""
_AGAIN_S = 0.02
_WORD = re.compile(r"[^\W\d_]+(?:_[^\W\d_]+)*")
_RETURN_S = 30.0
"""How long a step for a named worker waits until a worker of that name joins again."""


class Members(Protocol):
    """What the pool needs of `DaskLauncher`, which implements and documents it."""

    all_workers: dict[str, WorkerHandle]
    in_worker: bool
    on_load: Callable[[], object]

    @property
    def functions(self) -> Mapping[FunctionName, Registration]: ...
    @property
    def members(self) -> list[Member]: ...
    async def connected(self) -> Connection: ...
    async def inspect(self, function: Any) -> bool: ...
    async def inspect_registered(self, name: FunctionName) -> bool: ...
    def need_worker(self, classes: Iterable[type]) -> bool: ...
    def warn_of_worker(self, step: StepName) -> None: ...
    def try_again(self, worker: WorkerHandle) -> None: ...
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
        self._tried: dict[RunId, set[str]] = {}
        """The addresses of the workers with problems that have been tried again for each run."""
        self._keep_workers = False
        """Whether the results were too large when an adaptive cluster last wanted to shrink."""
        self._is_saving = False
        self._is_sending = False
        self._numbers = count()
        self.tickets = Tickets()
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
        for name in message.idle:
            if name in values and (idle := values[name].payload) is not None:
                self._node.memory.idle(idle, run)
        for chain in message.chains:
            inputs = {name: values.get(name) or Value(run, name) for name in chain.inputs}
            for value in inputs.values():
                value.uses += 1
            task = Task(
                run,
                report,
                chain,
                deque(chain.calls if chain.batch is None else ()),
                inputs,
                message.settings,
                now_s,
                len(unimportable),
                message.number,
            )
            if chain.batch is not None:
                task.items = dict(zip(chain.batch.keys, chain.batch.steps, strict=True))
                self._by_call.update(dict.fromkeys([(run, key) for key in task.items], task))
            for call in task.calls:
                self._by_call[run, call.key] = task
                for name in call.discards:
                    values.pop(name, None)
            self._enqueue(task)

    def cancel_calls(self, node: NodeName, message: CancelCalls) -> None:
        keys = frozenset(message.keys)
        tasks = {task: None for key in keys if (task := self._by_call.get((message.run, key))) is not None}
        dropped = []
        for task in tasks:
            own = [key for key in task.items if key in keys]
            # The calls after a cancelled one depend on it.
            while any(call.key in keys for call in task.calls):
                own.append(task.calls.pop().key)
            self._forget(task, own)
            if task.key:
                dropped.append((task.key, own, task.is_over))
        if dropped and self._connection is not None:
            self._connection.tell(internals.DROP, tasks=dropped)
        for task in tasks:
            if task.is_over:
                self._end(task)

    async def await_end(self, node: NodeName, run: RunId, key: int) -> bool:
        # A worker may have claimed the call just before it was cancelled.
        workers = [each for each in self._members.all_workers.values() if node in (POOL, each.spec.name)]
        if self._connection is None or not workers:
            return False
        asked = [self._connection.call(worker.address, "await_end", run, key) for worker in workers]
        return not any(await asyncio.gather(*asked, return_exceptions=True))

    async def fetch(
        self, node: NodeName, run: RunId, step: StepName, rows: tuple[int, int, str] | None = None
    ) -> Payload:
        value = self._values.get(run, {}).get(step)
        if value is None or (value.future is None and value.at_hand is None):
            raise StepNotFinishedError(
                f"Dask no longer has the result of step {step!r}. Compute it again: run.rerun(from_step={step!r})",
                step=step,
            )
        if rows is not None and value.at_hand is None and (excerpt := await self._excerpt(value, rows)) is not None:
            return excerpt
        if rows is not None and value.at_hand is None and not rows[1]:
            raise RemoteError(f"no worker can describe the result of {step!r} at the moment", type_name="LookupError")
        return await self._fetch(value)

    async def _excerpt(self, value: Value, rows: tuple[int, int, str]) -> Payload | None:
        """Let a worker that has a result make its excerpt. None: the result is being moved, or the worker has left."""
        if self._connection is None or not value.is_stored:
            return None
        with suppress(OSError, RuntimeError, KeyError):
            if (excerpt := await self._connection.excerpt(value.future.key, rows)) is not None:
                return Payload(excerpt)
        return None

    async def _fetch(self, value: Value) -> Payload:
        if (payload := value.at_hand) is not None:
            return payload
        try:
            payload = payload_of((await value.future.client.gather(value.future)).parts())
        except (asyncio.CancelledError, concurrent.futures.CancelledError, Exception) as exc:
            if (current := asyncio.current_task()) is not None and current.cancelling():
                raise
            why = f"{type(exc).__name__}: {exc}" if value.is_stored else "its worker or the scheduler has ended"
            if value.payload is not None:  # It was saved in the meantime.
                return value.payload
            raise ConnectionLostError(why) from None
        value.fetched = weakref.ref(payload)
        return payload

    async def empty_copies(self, run: RunId, steps: Sequence[StepName]) -> list[Any] | None:
        """Return the `empty_copy` of each result. None: one has none, or nothing is gained by leaving them here."""
        values = [value for step in steps if (value := self._values.get(run, {}).get(step)) is not None]
        keys = [value.future.key for value in values if value.is_stored]
        if self._connection is None or len(values) < len(steps) or not (keys or any(each.ticket for each in values)):
            return None
        with suppress(OSError, RuntimeError, KeyError, MpregError):  # Reading the results reports a loss.
            there = await self._connection.empty_copies(keys)
            copies = [
                payload_of(there[value.future.key]).value()
                if value.is_stored
                else value.payload and empty_copy(payload_of(stored(value.payload)))
                for value in values
            ]
            return None if any(copy is None for copy in copies) else copies
        return None

    def discard(self, run: RunId) -> None:
        self._values.pop(run, None)
        self._handed_back.pop(run, None)
        self._tried.pop(run, None)

    # --- adaptive clusters ---

    def chain_of(self, number: int) -> Chain | None:
        """Return the chain of a task. None: it has ended."""
        return self._submitted[number].chain if number in self._submitted else None

    def leave_workers(self, connection: Connection) -> None:
        """Take all values from idle workers unless they are too large, because Dask keeps workers that have any."""
        if self._by_call or self._is_saving:
            return
        self._release_uploads(connection)
        self._keep_workers = sum(value.size_bytes for value in self._only_there()) > _SAVED_BYTES
        self._members.on_load()
        if not self._keep_workers:
            self._is_saving = True
            self._node.background.spawn(self._save_all())

    def _release_uploads(self, connection: Connection | None) -> None:
        if connection is not None:
            connection.uploads.release()
        for values in self._values.values():
            for value in values.values():
                value.marked, value.uploads = None, ()

    async def _save_all(self) -> None:
        try:
            for value in [value for values in self._values.values() for value in values.values() if value.is_stored]:
                with suppress(ConnectionLostError):
                    payload = await self._fetch(value)
                    if self._by_call:
                        return  # A task may be about to use it.
                    value.payload, value.future = payload, None
                    self._results.discard(value)
                    self._node.memory.idle(payload, value.run)
        finally:
            self._is_saving = False

    async def release_results(self) -> None:
        """See `DaskCluster.release_results`."""
        if self._by_call:
            raise ClusterError("steps are running or waiting, and may need the results. Wait for them, or cancel them")
        for value in tuple(self._results):
            value.future = None
        self._release_uploads(self._connection)
        self._report_lost_results()
        self._keep_workers = False
        self._members.on_load()

    def _only_there(self) -> list[Value]:
        return [value for value in self._results if value.is_stored and value.at_hand is None]

    @property
    def notice(self) -> str:
        """Which results keep an adaptive cluster from shrinking, and what to do. Empty: none do. For any thread."""
        if not self._keep_workers or self._by_call:
            return ""
        values = sorted(self._only_there(), key=lambda value: -value.size_bytes)
        if (size_bytes := sum(value.size_bytes for value in values)) <= _SAVED_BYTES:
            return ""
        names = ", ".join(repr(value.step) for value in values[:3])
        return (
            f"workers stay for {size_bytes / 1e6:,.0f} MB of results: {names}"
            + (f" and {len(values) - 3:,} more" if len(values) > 3 else "")
            + '. Discard them with cluster.release_results(), or run with keep="returned"'
        )

    def in_use(self, worker: WorkerHandle) -> tuple[Resource, ...]:
        """Return the amounts that the steps of this cluster hold on a worker."""
        stock = Stock(units_in(worker.spec.resources))
        for task in self._submitted.values() if stock.offered and worker.running else ():
            if task.worker is worker:
                stock.take(units_in(task.resources))
        return stock.in_use

    # --- submitting ---

    def _enqueue(self, task: Task) -> None:
        self._unsent.append(task)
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

    async def _send(self, tasks: Sequence[Task]) -> None:
        connection = self._connection = await self._members.connected()
        contents: Contents = {}
        for task in tasks:
            await self._inspect(task)
            if not connection.wire.by_reference:
                await self._prepare(connection, task, contents)
        await connection.uploads.send(contents, connection.takers)
        graphs: dict[tuple[Any, ...], dict[Task, tuple[Frame, list[Any], str]]] = {}
        oldest = islice(self._submitted.values(), _OLDEST)
        has_backlog = any(not (task.worker or task.has_large_inputs) for task in oldest)
        for task in tasks:
            if task.is_over or not self._has_inputs(task) or (where := self._where(task)) is None:
                continue
            if (arguments := self._arguments_for(connection, task)) is None:
                continue
            # Dask spreads a large group of tasks with few inputs, and cannot know that further inputs will follow. A
            # task with any preference runs where its inputs are instead. Resources would become a preference too.
            is_local = has_backlog and task.has_large_inputs and not task.chain.items and not any(where)
            near = tuple(connection.takers) if is_local else ()
            # Steps that use large results come first, so that these results can be released. The relay keeps them
            # behind the tasks of other clients.
            graphs.setdefault((*where, near, task.has_large_inputs), {})[task] = arguments
        for (resources, workers, near, priority), graph in graphs.items():
            keys = [(_group(task), connection.session, next(self._numbers)) for task in graph]
            submitted = connection.submit(
                [*graph.values()],
                key=keys,
                resources=for_task(resources) or None,
                workers=list(near or workers) or None,
                allow_other_workers=bool(near),
                priority=int(priority),
            )
            for task, key, future in zip(graph, keys, submitted, strict=True):
                task.key, task.future, task.addresses, self._submitted[key[2]] = key, future, workers, task
                task.resources = resources
                task.watcher = self._node.background.spawn(self._watch(key[2], future))
                if (batch := task.chain.batch) is not None and len(task.items) < len(batch.keys):
                    connection.tell(internals.DROP, tasks=[(key, [*{*batch.keys} - task.items.keys()], False)])

    def _arguments_for(self, connection: Connection, task: Task) -> tuple[Frame, list[Any], str] | None:
        """Return the arguments of `host.run`. None: the task cannot be sent, and has ended."""
        futures = {name: value.future for name, value in task.inputs.items() if value.is_stored}
        values: dict[StepName, Payload] = {}
        uploads: list[Upload] = []
        for name, value in task.inputs.items():
            if value.ticket and task.may_be_cached:
                values[name] = Payload.packed(value.ticket)
            elif value.payload is not None:
                values[name] = value.marked or value.payload
                uploads += value.uploads
        # Items are fetched just before the start. Dask would move a whole list, or keep its fan-out on one worker.
        names = [name for name in task.chain.items if name in futures]
        lists = [(futures.pop(name).key, task.chain.items[name]) for name in names]
        own = [task.marked.get(call.key, call) for call in task.sent_calls]
        own = [replace(c, function=FunctionName(PREFIX + c.function)) if c.key in task.in_worker else c for c in own]
        uploads += [part for call in own for part in task.parts.get(call.key, ())]
        parts = [upload.future for upload in dict.fromkeys(uploads)]
        chains, held = (with_calls(task.chain, tuple(own)),), dict.fromkeys((*names, *futures), _HELD)
        calls = Calls(task.run, chains, values, held, number=task.as_code, settings=task.settings)
        try:
            task.frame = connection.wire.dump(calls)
        except UnserialisableResultError as error:
            self._end(task)
            self._node.sender.refuse_calls(POOL, replace(calls, number=task.number), error)
            return None
        return task.frame, [*futures.values(), *parts], json.dumps(lists)

    async def _inspect(self, task: Task) -> None:
        """Compare the libraries of the functions of a task, and find those that use their worker."""
        found = task.in_worker = frozenset([c.key for c in task.sent_calls if await self._uses_worker(task, c)])
        if found:
            self._members.warn_of_worker(next(call.step for call in task.sent_calls if call.key in found))
        if found and task.chain.batch is not None:  # Each of its calls is passed to the thread of a task.
            left, inputs = {*task.items}, task.inputs
            self._end(task)
            for chain in unbatched([task.chain]):
                if (key := chain.calls[0].key) in left:
                    chain = replace(task.chain, calls=chain.calls, batch=None)
                    single = dataclasses.replace(task, chain=chain, calls=deque(chain.calls), items={}, inputs=inputs)
                    self._by_call[task.run, key] = single
                    self._enqueue(single)

    async def _uses_worker(self, task: Task, call: Call) -> bool:
        def known(value: Any) -> Any:
            if type(value) is not Ref:
                return value
            shared = getattr(task.inputs.get(value.step), "payload", None)
            return shared.value() if shared is not None and shared.is_loaded and not value.path else None

        if call.arguments.is_loaded:
            args, kwargs = call.arguments.value()
            values = [*map(known, (*args, *kwargs.values()))]
        else:  # The items of a loop are packed. The function that is sent with them is an input of the task.
            values = [value for name in task.inputs if callable(value := known(Ref(name)))] or [None]
        if call.function != SENT_FUNCTION:
            found = await self._members.inspect_registered(call.function)
        else:
            found = (function := values.pop(0)) is not None and await self._members.inspect(function)
        return found or self._members.in_worker or self._members.need_worker(map(type, values))

    async def _prepare(self, connection: Connection, task: Task, contents: Contents) -> None:
        """Add the large values that a chain needs from this process to those that Dask must have."""
        if task.as_code != len(unimportable):  # A worker has joined that lacks a module of the user.
            task.as_code = len(unimportable)
            for call in task.sent_calls:
                force_setattr(call, "arguments", _packed_again(call.arguments))
        await self._members.compare_libraries_of(_arguments_of(task))
        if not connection.is_near:
            placed = filter(None, map(self._members.functions.get, {call.function for call in task.sent_calls}))
            paths = named_paths([*[each.function for each in placed], *_arguments_of(task)])
            task.chain = replace(task.chain, paths=paths)
        task.marked, task.parts = {}, {}
        for call in task.sent_calls:
            with suppress(CannotTravelError):  # The frame reports it.
                marked, found = connection.uploads.take_from(stored(call.arguments), INLINE_BYTES, if_repeated=True)
                if found:
                    task.marked[call.key] = replace(call, arguments=payload_of(marked))
                    task.parts[call.key] = [*found]
                    contents |= found
                if call.loop is None:  # A stream of items would displace all else.
                    connection.uploads.keep(found, INLINE_BYTES)
        for value in tuple(task.inputs.values()):
            if not (value.ticket and task.may_be_cached):
                with suppress(CannotTravelError):
                    await self._prepare_input(connection, value, contents)

    async def _prepare_input(self, connection: Connection, value: Value, contents: Contents) -> None:
        if value.payload is None:
            return
        if value.as_code != len(unimportable) and not value.ticket:
            value.payload, value.as_code = _packed_again(value.payload), len(unimportable)
            value.marked, value.uploads = None, ()
        if value.uploads and all(upload.is_stored or upload in contents for upload in value.uploads):
            return
        limit_bytes = _REPEATED_BYTES if value.uses > 1 else INLINE_BYTES
        if value.payload.size_bytes > limit_bytes:
            await self._make_room_for(value.payload, value.run)
            marked, found = connection.uploads.take_from(stored(value.payload), limit_bytes)
            value.marked = payload_of([*map(bytes, marked)])  # Views would keep all of the value in memory.
            value.uploads = tuple(found)
            connection.uploads.keep(found, INLINE_BYTES)
            contents |= found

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
            step = task.sent_calls[0].step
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
        step, functions = task.sent_calls[0].step, {call.function for call in task.sent_calls}
        carried = functions_among(task.chain.resources)  # Dask does not know these resources.
        resources: frozenset[str] = frozenset(task.chain.resources).difference(carried)
        names = None if task.chain.node is None else frozenset((str(task.chain.node),))
        for function in (*functions, *carried.values()):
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
        task.avoids = False
        if names is None and not any(w.problem_with(functions) or w.backlog for w in workers):
            return resources, ()
        suitable = [
            w for w in workers if covers(w.spec.resources, resources) and (names is None or w.spec.name in names)
        ]
        problems = {worker: why for worker in suitable if (why := worker.problem_with(functions))}
        if self._try_again(task, problems, is_needed=len(problems) == len(suitable)):
            return self._where(task)
        able = tuple([worker.address for worker in suitable if worker not in problems and not worker.backlog])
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

    def _try_again(self, task: Task, workers: Iterable[WorkerHandle], *, is_needed: bool) -> bool:
        """Look whether workers have been repaired: once for each run, and before a step fails for their problems.

        Returns:
            Whether any is tried.
        """
        tried = self._tried.setdefault(task.run, set())
        due = [w for w in workers if w.tried_s < task.arrived_s and not w.backlog]
        due = [w for w in due if is_needed or w.address not in tried]
        for worker in due:
            tried.add(worker.address)
            self._members.try_again(worker)
        return bool(due)

    def _hand_back(self, task: Task, *, is_absent: bool) -> bool:
        """Let the entry node place a step again whose worker cannot run it. Return False if it has done so before.

        For a limit per node, it chooses another worker. A worker that the user has named is chosen again.
        """
        call, node = task.chain.calls[0], task.chain.node
        if node is None or len(task.chain.calls) > 1 or task.chain.batch is not None:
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
        error = await internals.done(future)
        task = self._submitted[number]  # Not an argument: the traceback of its cancellation would keep the values.
        task.watcher = None
        if self._connection is None or self._connection.is_lost:
            return
        why = f"{type(error).__name__}: {error}" if error is not None else "Dask has cancelled its task"
        if task.worker is not None:
            if not task.worker.is_retiring:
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
        if task is not None and task.ended_on == address:
            self.recalled(number)
        elif task is not None and worker is not None:
            task.worker, task.queued_s = worker, runtime.monotonic() - task.arrived_s
            worker.running += 1
            self._members.on_load()
            call = task.calls[0] if task.calls else task.chain.calls[0]
            self._report(task, [CallStarted(call.key, call.attempt, task.queued_s, worker.spec.name)])

    def take_outcomes(self, connection: Connection, number: int, frame: Frame, keys: Iterable[Any]) -> None:
        """Handle a report of a task, with the keys of the results that it has stored, or the tickets of hits."""
        # Before anything else: Dask only releases a value when its future is released.
        futures = {step: key if type(key) is bytes else connection.future(key) for step, key in keys}
        outcomes: Sequence[Outcome] = connection.wire.load(frame).outcomes
        if (task := self._submitted.get(number)) is not None:
            self._take(task, outcomes, futures)
        else:
            deliver_discarded(outcomes)

    def _take(self, task: Task, outcomes: Iterable[Outcome], futures: Mapping[StepName, Any]) -> None:
        if (worker := task.worker) is None:
            return
        first, is_batch = task.chain.calls[0].key, task.chain.batch is not None
        current: list[Outcome] = []
        for outcome in outcomes:
            if isinstance(outcome, BatchReturned):
                self._forget(task, outcome.keys)
                worker.ended += len(outcome.keys)
                if outcome.arrived_s is not None:  # The wait for a worker is no transit.
                    force_setattr(outcome, "arrived_s", outcome.arrived_s + -task.queued_s)
            elif outcome.key not in task.items and not (task.calls and outcome.key == task.calls[0].key):
                deliver_discarded([outcome])
                continue  # It was cancelled.
            elif isinstance(outcome, CallHandedBack):
                self._forget(task, (outcome.key,))
                force_setattr(outcome, "number", task.number)
            elif isinstance(outcome, CallReturned | CallFailed):
                if is_batch and outcome.key != first:
                    current.append(CallStarted(outcome.key, outcome.attempt, task.queued_s, worker.spec.name))
                self._take_end(task, outcome, futures)
                worker.ended += 1
            elif isinstance(outcome, CallStarted):
                if outcome.key == first:
                    continue  # Its claim was reported.
                force_setattr(outcome, "worker", worker.spec.name)
            current.append(outcome)
        if task.items and [(type(each), each.key) for each in current] == [(CallReturned, first)]:
            task.early = current
            return
        if task.is_over:
            self._end(task)
        self._report(task, current, worker)

    def _take_end(self, task: Task, outcome: CallReturned | CallFailed, futures: Mapping[StepName, Any]) -> None:
        force_setattr(outcome, "waited_s", outcome.waited_s + task.queued_s)
        step = task.calls.popleft().step if task.calls else task.items[outcome.key]
        values = self._values.get(task.run, {})
        self._forget(task, (outcome.key,))
        if isinstance(outcome, CallFailed):
            self._forget(task, [call.key for call in task.calls])
            task.calls.clear()
        elif outcome.value is not None:
            values[step] = Value(task.run, step, outcome.value)
        elif type(ticket := futures.get(step)) is bytes:
            hit = self.tickets.take(ticket)
            assert hit is not None
            values[step] = Value(task.run, step, hit, ticket=ticket)
            if task.calls:
                task.hits += (hit,)
            if hit.size_bytes <= INLINE_BYTES:
                force_setattr(outcome, "value", hit)
        elif step in futures:
            size_bytes = 0 if outcome.usage is None else outcome.usage.out_bytes or 0
            values[step] = Value(task.run, step, None, futures[step], size_bytes)
            self._results.add(values[step])

    def timed_out(self, number: int, key: int, ran_s: float) -> None:
        """Give up a call that has exceeded its timeout. See `clock.py`."""
        task = self._submitted.get(number)
        if task is None or task.worker is None or self._by_call.get((task.run, key)) is not task:
            return
        attempt = task.calls[0].attempt if task.calls else 1
        if key != task.chain.calls[0].key:
            self._report(task, [CallStarted(key, attempt, task.queued_s, task.worker.spec.name)])
        self.cancel_calls(POOL, CancelCalls(task.run, (key,)))
        self._node.runs.time_out(task.run, key, attempt, ran_s)

    def blocked(self, number: int, journal: Crash | None) -> None:
        """Handle a task that has been silent beyond its timeout. Without a journal, any of its calls may be running."""
        if (task := self._submitted.get(number)) is None or task.chain.timeout_s is None:
            return
        attempts = task.attempts
        keys = [*attempts]
        if journal is not None:
            if task.items:
                keys = [key for key in keys if journal.start_of(task.run, key, 1) is not None][-1:]
            ended = {(outcome.key, outcome.attempt) for outcome in journal.outcomes(task.run, {*keys})}
            keys = [key for key in keys if (key, attempts[key]) not in ended]
        for key in keys:
            self.timed_out(number, key, task.chain.timeout_s)

    def child_ended(self, worker: WorkerHandle, reason: str, crash: Crash, prepared_s: Mapping[int, float]) -> None:
        """Handle the end of the process in which a worker runs steps. Only those that were running there are lost."""
        for number in prepared_s.keys() & self._submitted.keys():
            self._submitted[number].ended_on = worker.address
        for task in [task for task in self._submitted.values() if task.worker is worker]:
            attempts = task.attempts
            noted = [each for each in crash.outcomes(task.run, {*attempts}) if each.attempt == attempts[each.key]]
            since_s = ClockTime(prepared_s.get(task.key[2], -math.inf))
            self._take(task, noted, {})
            unstarted = [key for key in task.items if crash.has_not_started(task.run, key, 1, since_s)]
            self._take(task, [CallHandedBack(key, 1, task.number) for key in unstarted], {})
            self._lose(task, reason)

    def worker_ready(self, worker: WorkerHandle) -> None:
        """Give a worker that has joined or caught up its share of the tasks that are restricted to others."""
        self._release_held()
        waiting = [
            t for t in self._submitted.values() if t.avoids and not t.worker and worker.address not in t.addresses
        ]
        if waiting and not worker.problem and self._connection is not None:
            for task in waiting[-math.ceil(len(waiting) / (len(waiting[-1].addresses) + 1)) :]:
                self._connection.tell(internals.RECALL, key=task.key)

    def _release_held(self) -> None:
        held, self._held = self._held, []
        for task in held:
            self._enqueue(task)

    def worker_left(self, worker: WorkerHandle) -> None:
        """Handle the end of a worker. If it was retired, Dask has moved its results."""
        self._release_held()
        self._report_lost_results()
        for task in list(self._submitted.values()):
            if task.worker is worker and not worker.is_retiring:
                self._lose(task, "")
            elif task.worker is None and worker.address in task.addresses and self._connection is not None:
                # It needs other addresses. Only the scheduler knows whether it has started in the meantime.
                self._connection.tell(internals.RECALL, key=task.key)

    def recalled(self, number: int) -> None:
        """Submit a task again that the scheduler has withdrawn before its start."""
        if (task := self._submitted.get(number)) is not None:
            self._withdraw(task)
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
        name = POOL if task.worker is None else task.worker.spec.name
        ran_s = 0.0
        if task.worker is not None and task.calls and task.calls[0] is task.chain.calls[0]:
            ran_s = runtime.monotonic() - task.arrived_s - task.queued_s
        self._fail_each(task, lambda step, attempt: lost_in_progress(name, step, attempt, reason), ran_s)

    def _fail(self, task: Task, error: MpregError) -> None:
        """Fail calls that have not started, and may be sent again."""
        self._fail_each(task, lambda *_: error, None)

    def _fail_each(self, task: Task, error_of: Callable[[StepName, int], MpregError], ran_s: float | None) -> None:
        """Fail the next call of a chain, or the rest of a batch."""
        calls = [(call.key, call.step, call.attempt) for call in islice(task.calls, 1)]
        calls += [(key, step, 1) for key, step in task.items.items()]
        waited_s = max(0.0, runtime.monotonic() - task.arrived_s - (ran_s or 0.0))
        self._end(task)
        errors = [(key, attempt, error_of(step, attempt)) for key, step, attempt in calls]
        self._report(task, [CallFailed(k, at, waited_s, ran_s, 0.0, Payload(e), failure(e)) for k, at, e in errors])

    def _end(self, task: Task) -> None:
        self._forget(task, [*task.items, *[call.key for call in task.calls]])
        task.calls.clear()
        self._withdraw(task)
        self._report(task, ())
        if task.parts:
            keep_a_while(task.parts)
        task.inputs, task.marked, task.parts, task.hits = {}, {}, {}, ()
        if not self._by_call:
            self.tickets.release_unreported()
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
        task.key, task.frame, task.future, task.watcher, task.ended_on = (), b"", None, None, ""

    def _forget(self, task: Task, keys: Iterable[int]) -> None:
        for key in keys:
            task.items.pop(key, None)
            if self._by_call.get((task.run, key)) is task:
                del self._by_call[task.run, key]

    def _report(self, task: Task, outcomes: Collection[Outcome], worker: WorkerHandle | None = None) -> None:
        outcomes, task.early = [*task.early, *outcomes], []
        if worker is not None and (many := [each for each in outcomes if type(each) is BatchReturned]):
            outcomes = [each for each in outcomes if type(each) is not BatchReturned]
            self._node.runs.take_outcomes(task.run, worker.spec.name, many)
        if outcomes:
            task.report(outcomes)


def _group(task: Task) -> str:
    """Return the first part of a key. Dask measures durations by its name, and queues large groups without inputs."""
    call = task.sent_calls[0]
    # The steps of a function that is sent with them are named after it, or after their fan-out.
    name = _WORD.match(call.step) if call.function in INTERNAL else None
    return f"{name[0] if name else call.function}-{hash(task.run) & 0xFFFFFFFF:08x}"


def _arguments_of(task: Task) -> list[Any]:
    """Return the arguments of a chain that exist as objects in this process."""
    found = [value.payload.value() for value in task.inputs.values() if value.payload and value.payload.is_loaded]
    for args, kwargs in [call.arguments.value() for call in task.sent_calls if call.arguments.is_loaded]:
        found += [*args, *kwargs.values()]
    return found


def _packed_again(payload: Payload) -> Payload:
    return Payload(payload.value()) if payload.is_loaded else payload


def _not_run(task: Task, why: str) -> RoutingError:
    step = task.chain.calls[0].step
    return RoutingError(f"Dask could not run step {step!r}: {why}", step=step)
