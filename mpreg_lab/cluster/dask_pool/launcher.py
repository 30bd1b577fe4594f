"""Launches an entry node in this process, and keeps the workers of a Dask scheduler ready for its steps."""

from __future__ import annotations

import asyncio
import zlib
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, nullcontext, suppress
from typing import Any, cast
from weakref import WeakKeyDictionary, WeakSet

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.library_check import kinds_in, libraries_to_compare
from mpreg_lab.cluster.inprocess import InProcessLauncher
from mpreg_lab.cluster.launcher import Handle, Launcher, ListenConfig, Location, all_done
from mpreg_lab.cluster.log_inbox import LogInbox
from mpreg_lab.cluster.sending.functions import FunctionRegistry
from mpreg_lab.cluster.sending.sent_functions import Registration
from mpreg_lab.cluster.spec import NodeSpec
from mpreg_lab.errors import ClusterError, MpregError
from mpreg_lab.node.execution.journal import Crash
from mpreg_lab.node.functions import describe
from mpreg_lab.protocol.messages import FunctionInfo, Member, Recalled
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.system.children import describe_end
from mpreg_lab.system.environment import key_of
from mpreg_lab.transport.base import Connection as NodeConnection
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import POOL, ClusterId, FunctionName, NodeName, RunId, StepName
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.libraries import is_library, module_of, unimportable
from mpreg_lab.values.inspection.module_sources import Source, source_of

from .connection import Connection, host, is_in_process
from .directories import REMEDY
from .in_worker import uses_worker
from .local_workers import LocalWorkers
from .members import BUILTIN_INFOS, WorkerHandle
from .pool import DaskPool
from .resources import for_worker, of_worker
from .router import SLOW_S, PoolRouter
from .tickets import TICKET_BYTES
from .unshared import Unshared
from .wire import Frame, stored
from .written_files import Written

_CHECK_S = 0.01
_BLOCKED_S = 1.0
"""How long the program waits for an order on a worker after the last answer of another one."""
_JOINING_S = 4.0
"""A worker that takes longer to become ready is avoided until then, if others are ready."""


class DaskLauncher(Launcher):
    """Connects an entry node, which is called "client", with the workers of a scheduler.

    Args:
        where: The address of the scheduler, or the workers to launch.
        entry: The specification of the entry node.
        directory, in_worker, environment: See `DaskCluster`.
        is_adaptive: Returns whether the cluster is known to grow with its tasks.

    Attributes:
        registry: Must be set before `open`.
        all_workers: The present workers by address. `handles` has those that are ready.
        own: The launched workers. None: the cluster was started elsewhere.
        is_far: Whether the workers may be on other machines.
        on_load: Called when workers, their functions or their numbers of steps have changed.
    """

    entries: tuple[Handle, ...] = ()
    is_remote = True
    registry: FunctionRegistry

    def __init__(
        self,
        cluster_id: ClusterId,
        where: str | LocalWorkers,
        entry: NodeSpec,
        *,
        listen: ListenConfig,
        security: Any,
        directory: str | None = None,
        in_worker: bool = False,
        environment: Iterable[str] = (),
        is_adaptive: Callable[[], bool] = lambda: False,
    ) -> None:
        self._directory = directory
        self.in_worker = in_worker
        self._where, self._entry_spec, self._security = where, entry, security
        self.by_reference = is_in_process(where) if isinstance(where, str) else not where.processes
        self._here = InProcessLauncher(cluster_id, listen=listen, transport="memory", others_in_processes=True)
        self._here.make_router = PoolRouter
        self.network, self.workers = self._here.network, self._here.workers
        self.mpreg_servers, self.run_observers = self._here.mpreg_servers, self._here.run_observers
        self.handles: dict[str, Handle] = {}
        self._log_inboxes = defaultdict[str, LogInbox](LogInbox)
        self.all_workers: dict[str, WorkerHandle] = {}
        self.own = None if isinstance(where, str) else where
        self.on_load: Callable[[], object] = lambda: None
        self.connection: Connection | None = None
        self._connecting = asyncio.Lock()
        self._start = Location.here()
        self._start.environment.update(dict.fromkeys(map(key_of, environment)))  # So they always count as changed.
        self._unshared = Unshared(self._start.environment, _warn_soon)
        self.is_adaptive = is_adaptive
        self.is_far = self.own is None and not self.by_reference
        self._left: dict[frozenset[str], Member] = {}
        """The last worker that has left with each set of resources."""
        self._retiring: dict[str, WorkerHandle] = {}
        self._preparing: set[asyncio.Future[None]] = set()
        self._infos: dict[FunctionName, tuple[Registration, FunctionInfo]] = {}
        self._libraries: set[str] = set()
        self._compared = WeakSet[Any]()
        """The code and the classes that have been inspected, and do not use their worker."""
        self._inspected: dict[FunctionName, tuple[Registration, bool]] = {}
        self._classes = WeakKeyDictionary[type, bool]()
        self._argument_types = WeakSet[type]()
        self._item_types = deque[type]()
        """The classes of packed items whose libraries have not been compared."""
        self._warned: set[tuple[str, str]] = set()

    async def open(self) -> None:
        entry = await self._here.start(self._entry_spec)
        self.entries, self._node = (entry,), entry.node
        self.pool = DaskPool(entry.node, self)
        entry.node.attach(self.pool)
        cast(PoolRouter, entry.node.router).can_start = self._can_start
        self._peer = Peer(await self._here.look(entry.member), lambda *_: None, dialled=True)
        self._address = self._where if isinstance(self._where, str) else await self._where.open()
        self._update_router()
        await self.connected()
        while any(not (w.is_ready or w.problem or w.backlog) for w in self.all_workers.values()):  # noqa: ASYNC110
            await asyncio.sleep(_CHECK_S)
        if self.own is not None:
            await self.prepared()

    async def prepared(self) -> None:
        """Wait until the present workers are ready, or known to be unable to run steps."""
        await asyncio.gather(*self._preparing)

    async def settled(self, name: str, *, is_present: bool) -> None:
        """Wait until the scheduler has reported that a worker has joined or left, and a new one is ready."""
        while self.connection is not None and is_present is (self.worker(name) is None):  # noqa: ASYNC110  # it is rare
            await asyncio.sleep(_CHECK_S)
        await self.prepared()
        self.on_load()

    async def save_results(self) -> None:
        """Fetch the results that the workers have, because no worker will be left."""
        for name in (POOL, *[member.name for member in self.members]):
            await self._node.runs.save_results(name)

    def worker(self, name: str) -> WorkerHandle | None:
        """Return the present worker of this name, or None."""
        return next((worker for worker in tuple(self.all_workers.values()) if worker.spec.name == name), None)

    async def log(self, worker: WorkerHandle) -> str:
        """Return the last lines that Dask has logged on a worker."""
        logs = await (await self.connected()).client.get_worker_logs(workers=[worker.address])
        return "".join(f"{line}\n" for _, line in reversed(logs[worker.address]))

    async def close(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            await connection.close()
        if self.own is not None:
            await self.own.close()
        await self._here.close()

    async def start(self, spec: NodeSpec) -> Handle:
        raise ClusterError("Dask starts the workers of a DaskCluster")

    async def connect(self, handle: Handle) -> NodeConnection:
        return await self.look(handle.member)

    async def look(self, member: Member) -> NodeConnection:
        return await self._here.look(member)

    # --- orders ---

    async def on_each(self, todo: Mapping[Handle, Awaitable[None]]) -> None:
        """Wait for orders, except on workers that are slower than the others.

        Such a worker is frozen or has a step that holds the GIL, which can take hours.
        """
        workers = cast(Mapping[WorkerHandle, Awaitable[None]], todo)
        orders = {w: self._node.background.spawn(_after(w.backlog, work)) for w, work in workers.items()}
        pending = set(orders.values())
        # The answer of a worker with a backlog counts too: it may catch up while all others are frozen.
        awaited = {order for worker, order in orders.items() if not worker.backlog} or pending
        unready = [worker for worker in self.all_workers.values() if not worker.is_ready]
        has_answer = has_failed = False
        try:
            while pending & awaited:
                done, pending = await asyncio.wait(pending, timeout=_BLOCKED_S, return_when=asyncio.FIRST_COMPLETED)
                if has_answer and not done:
                    break
                # A worker that was still joining gets no order, and receives the same while it becomes ready.
                has_answer = has_answer or bool(done) or any(worker.is_ready for worker in unready)
            has_failed = True
            await all_done([order for order in orders.values() if order.done()])
            has_failed = False
        finally:
            for worker, order in orders.items():
                if not order.done():
                    self._avoid_until(order, worker, may_fail=has_failed)

    def _avoid_until(self, order: asyncio.Future[None], worker: WorkerHandle, *, may_fail: bool = False) -> None:
        """Give a worker no steps until it has carried out an order.

        Args:
            may_fail: Whether the order has failed on other workers, so that the program knows.
        """

        async def catch_up() -> None:
            try:
                with suppress(Exception) if may_fail else nullcontext():
                    await order
                await self._say_ready(worker)  # It may have turned out to lack a module.
            except Exception as error:  # noqa: BLE001  # whatever it is, the worker may have outdated functions
                self._give_up(worker, str(error))
            if worker.backlog is backlog:
                worker.backlog = None
                self._on_ready(worker)

        backlog = worker.backlog = self._node.background.spawn(catch_up())
        if self.connection is not None:
            self.connection.takers.discard(worker.address)

    def _on_ready(self, worker: WorkerHandle) -> None:
        if worker.alive and self.connection is not None:
            self.connection.takers.add(worker.address)
            self.pool.worker_ready(worker)
            self._update_router()

    def _can_start(self, name: NodeName, function: FunctionName) -> bool:
        worker = self.worker(name)
        return worker is not None and not worker.backlog and not worker.problem_with((function,))

    # --- the scheduler ---

    async def connected(self) -> Connection:
        """Return the connection to the scheduler. If it was lost, open another one.

        Raises:
            ConnectError: If the scheduler does not answer.
        """
        async with self._connecting:
            if self.connection is not None and self.connection.is_lost:
                await self._disconnect(self.connection)
            if self.connection is None:
                connection = Connection(self._address, self._security, self._on_event, is_near=self.own is not None)
                async with AsyncExitStack() as cleanup:
                    cleanup.push_async_callback(self._disconnect, connection)
                    self.connection = connection
                    await connection.open()
                    cleanup.pop_all()
                self._node.background.spawn(self._notice_loss(connection))
            return self.connection

    async def _notice_loss(self, connection: Connection) -> None:
        await connection.lost()
        async with self._connecting:
            await self._disconnect(connection)

    async def _disconnect(self, connection: Connection) -> None:
        if self.connection is connection:
            self.connection = None
            self.pool.connection_lost(
                f"the Dask scheduler at {self._address} has ended, restarted or become unreachable"
            )
            for address in list(self.all_workers):
                self._on_left(connection, address)
            await connection.close()

    def _on_event(self, connection: Connection, verb: str, *args: Any) -> None:
        if connection is self.connection:
            getattr(self, f"_on_{verb}")(connection, *args)

    def _on_started(self, _: Connection, number: int, address: str) -> None:
        self.pool.started(number, address)
        if self.is_adaptive():
            asyncio.get_running_loop().call_later(SLOW_S, self._show_demand, number)

    def _show_demand(self, number: int) -> None:
        if (chain := self.pool.chain_of(number)) is not None:
            cast(PoolRouter, self._node.router).takes_long(chain)

    def _on_timed_out(self, _: Connection, _address: str, number: int, key: int, ran_s: float) -> None:
        self.pool.timed_out(number, key, ran_s)

    def _on_blocked(self, _: Connection, _address: str, number: int, journal: bytes) -> None:
        self.pool.blocked(number, Crash(zlib.decompress(journal)))

    def _on_silent(self, _: Connection, number: int) -> None:
        self.pool.blocked(number, None)

    def _on_wrote(self, _: Connection, address: str, run: RunId, files: Iterable[Any]) -> None:
        if (worker := self.all_workers.get(address) or self._retiring.get(address)) is not None:
            self._unshared.check_files(worker, run, map(Written._make, files))

    def _on_read(self, connection: Connection, address: str, read: Iterable[Any]) -> None:
        if (worker := self.all_workers.get(address) or self._retiring.get(address)) is not None:
            self._unshared.check_variables(worker, connection.session, read)

    def _on_shrinks(self, connection: Connection) -> None:
        self.pool.leave_workers(connection)

    def _on_imports(self, _: Connection, address: str, number: int, module: str) -> None:
        async def answer(worker: WorkerHandle) -> None:
            source: Source | str | None
            try:
                source = source_of(module)
            except Exception as error:  # noqa: BLE001  # finders run any code, and the child waits
                source = f"{type(error).__name__}: {error}"
            with suppress(MpregError):  # The worker has left.
                await worker.call("source", number, source)

        if address in self.all_workers:
            self._node.background.spawn(answer(self.all_workers[address]))

    def _on_elsewhere(self, _: Connection, address: str, directory: str) -> None:
        if (worker := self.all_workers.get(address)) is None:
            return
        if self._directory == "job":
            self._warn_once(
                "directory",
                f"{worker} lacks the job's directory, so its steps begin in {directory}. They fail if they use a "
                "relative path. In os.path.exists, Path.resolve, subprocesses and native libraries, such a path means "
                f"a file of the worker. {REMEDY}",
            )
        elif self._directory is None:
            self._warn_once(
                "directory",
                f"{worker} begins steps in its directory {directory}, which is not the notebook's. Relative paths mean "
                'other files there. To use the notebook\'s, pass directory="here" to DaskCluster. To keep that of the '
                'worker without this warning, pass directory="worker"',
            )

    def _on_logged(self, _: Connection, address: str, line: str) -> None:
        self._log_inboxes[address].take(line)

    def _on_recalled(self, _: Connection, number: int) -> None:
        self.pool.recalled(number)

    def _on_outcomes(self, connection: Connection, _: str, number: int, frame: Frame, keys: Iterable[Any]) -> None:
        self.pool.take_outcomes(connection, number, frame, keys)

    def _on_message(self, connection: Connection, address: str, frame: Frame) -> None:
        """Pass a message of the cache on a worker to the entry node."""
        message = connection.wire.load(frame)
        if not hasattr(message, "u"):
            self._peer.post(message)
            return

        async def answer() -> None:
            with suppress(MpregError, KeyError):  # The worker has left, or calls the function after some time.
                reply = await self._peer.request(message)
                if isinstance(reply, Recalled) and self.is_far:
                    await self._send_entries(self.all_workers[address], message.u, reply)
                else:
                    await self.all_workers[address].call("reply", message.u, connection.wire.dump(reply))

        self._node.background.spawn(answer())

    async def _send_entries(self, worker: WorkerHandle, u: str, reply: Recalled) -> None:
        entries = [[] if each is None else self.pool.tickets.issue(stored(each)) for each in (reply.value, *reply.more)]
        results = [entry[:-1] for entry in entries if entry[1:]]
        notes = [bytes(entry[-1]) if entry[1:] else None for entry in entries]
        await worker.call_with("recalled", results, u, notes, limit_bytes=TICKET_BYTES)

    def _on_needs(self, _: Connection, address: str, number: int, ticket: bytes) -> None:
        """Send a cached result that a step loads."""

        async def answer(worker: WorkerHandle) -> None:
            with suppress(MpregError):
                if (hit := self.pool.tickets.get(ticket)) is not None:
                    await worker.call_with("hit", [stored(hit)], number, limit_bytes=TICKET_BYTES)
                    return
            with suppress(MpregError):  # The worker has left. Otherwise, its step must not wait forever.
                await worker.call_with("hit", [], number)

        if address in self.all_workers:
            self._node.background.spawn(answer(self.all_workers[address]))

    def _on_holds(self, connection: Connection, _: str, mark: bytes, size_bytes: int, key: Any) -> None:
        connection.uploads.add(mark, size_bytes, connection.future(key))

    # --- workers ---

    def _on_joined(
        self, connection: Connection, described: tuple[str, str, int, dict[str, float]]
    ) -> asyncio.Future[None]:
        address, name, threads, resources = described
        spec = NodeSpec(NodeName(name), of_worker(resources), threads)
        worker = WorkerHandle(spec, address, connection, self._start, self._directory, self._warn)
        self.all_workers[address] = worker
        self._update_router()
        preparing = self._node.background.spawn(self._prepare(worker))
        self._preparing.add(preparing)
        preparing.add_done_callback(self._preparing.discard)
        self._node.background.spawn(self._avoid_if_slow(worker, preparing))
        return preparing

    async def _avoid_if_slow(self, worker: WorkerHandle, preparing: asyncio.Future[None]) -> None:
        while not (await asyncio.wait((preparing,), timeout=_JOINING_S))[0]:
            if not worker.backlog and any(other.is_ready for other in self.all_workers.values()):
                self._avoid_until(preparing, worker)

    def _on_ended(
        self, connection: Connection, address: str, code: int, why: str, journal: bytes, prepared_s: Any
    ) -> None:
        """Start another child on a worker. The worker still has its results."""
        crash = Crash(zlib.decompress(journal))
        self._log_inboxes.pop(address, LogInbox()).crashed()
        if (old := self.all_workers.get(address)) is None:
            return
        reason = f"the process of its steps {why or describe_end(code)}"
        self.pool.child_ended(old, reason, crash, dict(prepared_s))
        if not old.is_ready and old.restarts:
            self._give_up(old, reason)
            return
        self._begin_again(connection, old)

    def try_again(self, worker: WorkerHandle) -> None:
        """Repeat what has failed on a worker, because it may have been repaired. Its steps wait meanwhile."""

        async def send(names: set[FunctionName]) -> None:
            if not self.by_reference:
                await worker.relocate(Location.here())
            others = {name: placed for name, placed in self.functions.items() if name not in names}
            await self.registry.register_matching(worker, others)

        worker.tried_s = runtime.monotonic()
        if not worker.problem:
            self._avoid_until(self._node.background.spawn(send(worker.forget_problems())), worker)
        elif not worker.running and self.connection is not None:
            self._begin_again(self.connection, worker)

    def _begin_again(self, connection: Connection, old: WorkerHandle) -> None:
        """Treat a worker as one that has just joined."""
        address = old.address
        self._on_left(connection, address)
        preparing = self._on_joined(
            connection, (address, old.spec.name, old.spec.slots, for_worker(old.spec.resources))
        )
        new = self.all_workers[address]
        new.ended, new.restarts = old.ended, 0 if old.is_ready else old.restarts + 1
        if any(other.is_ready for other in self.all_workers.values()):
            self._avoid_until(preparing, new)

    def _on_left(self, connection: Connection, address: str, is_retired: bool = False) -> None:
        self._log_inboxes.pop(address, LogInbox()).crashed()
        connection.takers.discard(address)
        worker = self.all_workers.pop(address, None)
        if worker is not None:
            if is_retired and worker.running:
                worker.is_retiring = True
                self._retiring[address] = worker
                # It may be killed before it says so itself.
                asyncio.get_running_loop().call_later(2 * host.RETIRE_S, self._on_retired, connection, address)
            worker.leave()
            if self.handles.get(worker.spec.name) is worker:
                del self.handles[worker.spec.name]
            self._left[worker.spec.resources] = worker.member
            self._update_router()
            self.pool.worker_left(worker)

    def _on_retired(self, _: Connection, address: str) -> None:
        if (worker := self._retiring.pop(address, None)) is not None:
            worker.is_retiring = False
            self.pool.worker_left(worker)

    async def _prepare(self, worker: WorkerHandle) -> None:
        """Give a worker all functions. Its tasks wait until then."""
        try:
            await worker.open()
            if worker.is_unguarded:
                self._warn_once(
                    "memory",
                    f"{worker} has no nanny that ends it at its memory limit, so steps can exceed that limit too. "
                    "Start workers without --no-nanny, and with distributed.worker.memory.terminate",
                )
            if not worker.problem:
                await self._send_functions(worker)
                worker.is_ready = True
        except Exception as error:  # noqa: BLE001  # otherwise, its tasks would wait for it forever
            worker.problem = worker.problem or str(error) or type(error).__name__
        if worker.problem:
            self._give_up(worker, worker.problem)
        elif not worker.backlog:
            self._on_ready(worker)

    def _give_up(self, worker: WorkerHandle, problem: str) -> None:
        worker.problem, worker.is_ready = worker.problem or problem, False
        if self.handles.get(worker.spec.name) is worker:
            del self.handles[worker.spec.name]
        self.on_load()
        if worker.alive:
            self._warn(worker, f"cannot run steps: {worker.problem}")

    async def _send_functions(self, worker: WorkerHandle) -> None:
        if self.is_far and self.connection is not None:
            await worker.call("remote", self.connection.session)
        if not self.by_reference:
            await worker.relocate(Location.here())
        given = await self.registry.register_matching(worker)
        if worker.alive:
            self.handles[worker.spec.name] = worker
        # Changes in the meantime were only sent to the other workers.
        if not self.by_reference:
            await worker.relocate(Location.here())
        await self.registry.register_matching(worker, given)
        await worker.compare_libraries(self._libraries)
        await self._say_ready(worker)

    async def _say_ready(self, worker: WorkerHandle) -> None:
        if not worker.problem:
            store_bytes = 0 if (cache := self._entry_spec.cache) is None else cache[1]
            await worker.call("ready", len(unimportable), store_bytes, self.in_worker)

    def _warn_once(self, kind: str, text: str) -> None:
        if ("", kind) not in self._warned:
            self._warned.add(("", kind))
            _warn_soon(text)

    def _warn(self, worker: WorkerHandle, text: str) -> None:
        if (worker.machine, text) not in self._warned:  # A machine can have many workers.
            self._warned.add((worker.machine, text))
            _warn_soon(f"{worker} {text}")

    # --- functions ---

    @property
    def functions(self) -> Mapping[FunctionName, Registration]:
        """The registered functions."""
        return self.registry.placed

    async def introduce(self, left: Sequence[Member] = ()) -> None:
        self._update_router()
        self._inspected = {name: known for name, known in self._inspected.items() if name in self.functions}
        for name in tuple(self.functions):
            await self.inspect_registered(name)

    async def inspect_registered(self, name: FunctionName) -> bool:
        """Like `inspect`, once for each version of a registered function."""
        if (placed := self.functions.get(name)) is None:
            return False
        if (known := self._inspected.get(name)) is None or known[0] is not placed:
            self._compared -= kinds_in(placed.function)  # The rest of its variables can have changed.
            known = self._inspected[name] = placed, await self.inspect(placed.function)
        return known[1]

    async def inspect(self, function: Any) -> bool:
        """Warn if workers lack the libraries that a function uses, or have other versions, also when they join.

        Returns:
            Whether it must run in the worker. See `in_worker.py`.
        """
        kinds = kinds_in(function)
        if all(kind in self._compared for kind in kinds):
            return False
        parts = Parts(only_references).add("", function)
        classes = [kind for kind in kinds if isinstance(kind, type)]
        # Of an object, only the class counts, because the answer is kept for its other objects.
        found = self.need_worker(classes) or (len(classes) < len(kinds) and uses_worker(parts))
        if not found:
            self._compared |= kinds
        if not self.by_reference:
            await self._compare(libraries_to_compare(parts))
        return found

    def need_worker(self, classes: Iterable[type]) -> bool:
        """Return whether the objects of one of these classes need the worker or its client."""
        for kind in {*classes}:
            if (found := self._classes.get(kind)) is None:
                found = self._classes[kind] = uses_worker(Parts(only_references).add("", kind))
            if found:
                return True
        return False

    def inspect_items(self, classes: set[type]) -> bool:
        """Like `need_worker`, before the items of a loop are packed. The pool cannot see them later. For any thread."""
        self._item_types.extend([kind for kind in classes if kind not in self._classes and not self.by_reference])
        return self.need_worker(classes)

    def warn_of_worker(self, step: StepName) -> None:
        """Say once that a step runs in the worker."""
        if not self.by_reference and not self.in_worker:
            text = (
                f"step {step!r} needs its Dask worker or a client. Such steps run in the worker's process, as plain "
                "tasks do: with its directory, environment variables and library settings, and not the notebook's. "
                "The modules that they import when they are called are also the worker's. The cache only checks "
                "the files that they name, or those of cache(files=...)"
            )
            self._warn_once("in worker", text)

    async def compare_libraries_of(self, values: Iterable[Any]) -> None:
        """Compare the libraries that define the classes of arguments."""
        of_items = [self._item_types.popleft() for _ in range(len(self._item_types))]
        if kinds := [kind for kind in {*map(type, values), *of_items} if kind not in self._argument_types]:
            self._argument_types.update(kinds)
            await self._compare({name.partition(".")[0] for name in map(module_of, kinds) if is_library(name)})

    async def _compare(self, found: set[str]) -> None:
        if new := found - self._libraries:
            self._libraries |= new
            ready = [worker for worker in self.all_workers.values() if self.handles.get(worker.spec.name) is worker]
            await self.on_each({worker: worker.compare_libraries(new) for worker in ready})

    @property
    def members(self) -> list[Member]:
        """The present workers, with the functions that they have or are about to receive. For any thread."""
        order = {} if self.own is None else {name: place for place, name in enumerate(tuple(self.own.specs))}
        workers = sorted(self.all_workers.copy().values(), key=lambda worker: order.get(worker.spec.name, len(order)))
        return [self._with_functions(worker.member) for worker in workers]

    def _with_functions(self, member: Member) -> Member:
        spec = NodeSpec(member.name, frozenset(member.resources))
        infos = {name: info for name, (placed, info) in self._infos.items() if placed.belongs_on(spec)}
        return replace(member, functions=tuple((BUILTIN_INFOS | infos).values()))

    def _update_router(self) -> None:
        known = self._infos
        self._infos = {
            name: known[name]
            if name in known and known[name][0] is placed
            else (placed, describe(placed.function, name, placed.resources))
            for name, placed in self.functions.items()
        }
        present = self.members
        names = {member.name for member in present}
        left = [self._with_functions(member) for member in self._left.values() if member.name not in names]
        infos = BUILTIN_INFOS | {name: info for name, (_, info) in self._infos.items()}
        on_named = {name for name, placed in self.functions.items() if placed.nodes is not None}
        assert isinstance(self._node.router, PoolRouter)
        self._node.router.set_workers(present, left, infos, on_named)
        self.on_load()


def _warn_soon(text: str) -> None:
    asyncio.get_running_loop().call_soon(user_line().warn, text)


async def _after(earlier: asyncio.Future[None] | None, order: Awaitable[None]) -> None:
    try:
        if earlier is not None:
            await asyncio.wait((earlier,))
    except asyncio.CancelledError:
        asyncio.ensure_future(order).cancel()  # Otherwise, Python warns that it was never awaited.
        raise
    await order
