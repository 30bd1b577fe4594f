"""Launch nodes in separate processes."""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
import subprocess
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.settings.thread_pools import VARIABLES, caller_limits, limits_in
from mpreg_lab.errors import ClusterError, ClusterSpecError, ConnectError, FunctionError
from mpreg_lab.node.connections import Dial
from mpreg_lab.node.execution import journal, stack_probe
from mpreg_lab.node.execution.module_copies import Differences
from mpreg_lab.node.node import Node
from mpreg_lab.protocol.messages import (
    Belief,
    Describe,
    Described,
    FunctionInfo,
    Member,
    Message,
    NodeState,
    Register,
    Unregister,
)
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.system.children import Child, describe_end, interrupt_start, start_python
from mpreg_lab.system.crash_memory import CrashMemory
from mpreg_lab.system.environment import key_of
from mpreg_lab.system.forks import Template
from mpreg_lab.system.leftovers import remove_leftovers
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.faulty import NetworkFaults
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import ClusterId, FunctionName, NodeName
from mpreg_lab.values.mappings import place_of
from mpreg_lab.values.packing.module_state import Place
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.steps.output_codec import data_of_log_line

from .blocked_nodes import BlockedNodes
from .draining import save_results
from .inprocess import InProcessLauncher, has_joined, joined_to
from .launcher import CLIENT, Handle, Launcher, ListenConfig, Location, all_done
from .log_inbox import LogInbox
from .node_process import (
    Answer,
    ApplyFaults,
    CompareModules,
    ImportLibraries,
    Introduce,
    Leave,
    ListLibraries,
    ListVersions,
    Order,
    ReloadModules,
    SetUp,
    decode_answer,
    encode,
)
from .node_start import BOOT, abandon, environment, late_start, make_room_for, start_limit_s, starts_in_time
from .spec import NodeSpec
from .templates import choose_hash_seed, templates_for

if TYPE_CHECKING:
    from .sending.sent_functions import SentFunctions

T = TypeVar("T")

_END_S = 0.2
"""The time limit for the system to report that the process of a lost node has ended."""
_REPORT_S = 0.05
_SLOW_REPORT_S = 0.5
_FINISH_S = 10.0
"""How long a node that is restarted may take to finish its steps."""
_FINISH_CHECK_S = 0.01
_BUSY_S = 0.1
"""The pause between attempts to connect to a node that does not answer although its process is alive."""
_APPLY_FAULTS_S = 1.0
"""The time limit for a node to apply link faults. A step may hold the GIL."""
_BLOCKED_S = 0.1
"""How long to wait for the answer of a node whose step may hold the GIL."""
_SLOW_S = 0.25
"""If a function takes longer than this to load, a spare process is prepared for the next node restart."""
_SPARE_AFTER_S = 2.0
"""The pause before that process starts, because steps probably follow the registration of a function."""
_IDLE_SHARE = 0.25
"""A program that takes more of a processor during that pause is running a cell, and more steps probably follow."""
_SPARE_LOOK_S = 0.25
"""How often to look whether a processor has become free for that process."""
_SPARE_MODULES = 20
"""How many modules it imports at a time. When steps begin, it competes with them only for the rest of these."""


LOG_BYTES = 256 * 1024
POLITE_S = 1.0
TERMINATE_S = 0.5
_LOG_END_S = 0.2
_TRACEBACK_S = 2.0
"""How long an interrupted process may take to print where it was."""


class ProcessHandle(Handle):
    """A node in its own process.

    Ctrl-C does not reach the process, and it ends when this process ends: see `system.children`. By default, numerical
    libraries start one thread per processor. Here, each slot has its share of them, and a step can get more.

    Args:
        dial: Opens a connection to the node.
        on_slow: Called when a function was slow to load.
        hash_seed: The value of PYTHONHASHSEED.
        started: A process that exists already, and the location that it has inherited.

    Raises:
        ClusterError: If the process cannot be started.

    Attributes:
        stopping: Whether the node is shutting down.
        killed: Whether the node was killed on purpose.
    """

    pausable = True

    def __init__(
        self,
        spec: NodeSpec,
        dial: Dial,
        on_slow: Callable[[ProcessHandle], None],
        hash_seed: str = "random",
        started: tuple[Child, Location] | None = None,
    ) -> None:
        self.spec = spec
        self.stopping = False
        self.killed = False
        self._dial = dial
        self._on_slow = on_slow
        self._importing_s = 0.0  # for the modules of the function that is registered next
        self._peer: Peer | None = None
        self._member: Member | None = None
        self._loop = asyncio.get_running_loop()
        self._ended = self._loop.create_future()
        self._asked: deque[asyncio.Future[Answer]] = deque()
        self._log = _Tail(LOG_BYTES)
        self._log_inbox = LogInbox()
        self._registering = asyncio.Lock()
        self._mapped: dict[FunctionName, list[bytes | memoryview]] = {}
        """The shared arrays of its functions. While they are kept, later functions and nodes can map them too."""
        self._is_open = False
        self._journal: CrashMemory | None = None
        self._probed: CrashMemory | None = None
        self.probe: stack_probe.StackProbe | None = None
        self._crash: journal.Crash | None = None
        self.is_stuck = False
        """Whether it is killed to end a cancelled step. Its journal says which other steps had not begun."""
        self._popen, self._location = started or _start_alone(spec, hash_seed)
        self.pid = self._popen.pid
        self._waiter = runtime.Thread(target=self._wait, name=f"mpreg-waits-{spec.name}", daemon=True)
        self._waiter.start()

    async def launch(self, order: SetUp, limit_s: float) -> None:
        """Start the node. Raises ClusterError with the last output of the process if that ends, or takes too long."""
        await self.open()
        self.spec = order.spec
        order = msgspec.structs.replace(order, given_limits=self._given_limits())
        if max([self.spec.threads, *limits_in(order.given_limits).values()]) > 1:
            caller_limits.watch()
        try:
            with contextlib.suppress(OSError):  # A crash then costs all steps that the node has.
                self._journal = CrashMemory(journal.SIZE_BYTES)
                self._probed = CrashMemory(stack_probe.SIZE_BYTES)
                self.probe = stack_probe.StackProbe(self._probed.memory, self.pid)
                order = msgspec.structs.replace(order, journal=self._journal.name, probe=self._probed.name)
            ask_where = partial(interrupt_start, self._popen)
            answer = await _started(self._execute(order), self.spec.name, limit_s, ask_where, self._log)
            self._member = answer.member
        finally:
            for memory in filter(None, (self._journal, self._probed)):
                memory.hide()
        await self._move(Location.here())  # A process does not inherit the settings.

    def _given_limits(self) -> dict[str, str]:
        inherited = self._location.environment.items()
        given = {os.fsdecode(name): os.fsdecode(value or b"") for name, value in inherited}
        given.update(self.spec.environment)
        return {name: given[name] for name in VARIABLES if name in given}

    async def prepare(self, libraries: tuple[str, ...]) -> None:
        """Let the open process import libraries before it is launched. Raises ClusterError if it ends."""
        await self._execute(ImportLibraries(libraries))

    async def libraries(self) -> tuple[str, ...]:
        """Return the imported modules of libraries. Raises ClusterError if the process ends."""
        return (await self._execute(ListLibraries())).libraries

    async def imported_versions(self, libraries: Sequence[str]) -> dict[str, str]:
        return (await self._execute(ListVersions(tuple(libraries)))).versions

    async def open(self) -> None:
        """Start reading the answers and the output of the process, and send the import path."""
        if self._is_open:
            return
        await self._popen.connect(_Lines(self._take), self._log)
        self._is_open = True
        if self.killed:
            self._popen.close()  # `kill` did not know these pipes yet.
        self._write(encode(self._location.import_path))
        self._loop.call_soon(websocket.load)  # while the process starts

    @property
    def member(self) -> Member:
        assert self._member is not None, "the node has not been launched"
        return self._member

    @property
    def alive(self) -> bool:
        return self._popen.returncode is None

    @property
    def is_loading(self) -> bool:
        """Whether it is loading a function or executing an order, both of which can import libraries."""
        return self._registering.locked() or bool(self._asked)

    @property
    def log(self) -> str:
        return self._log.text

    def on_end(self, callback: Callable[[], object]) -> None:
        """Call a function on the loop when the process has ended."""
        self._ended.add_done_callback(lambda _: callback())

    def crash(self) -> journal.Crash | None:
        """Return what the process had begun and ended. None if it is running."""
        if self._crash is None and self._journal is not None and not self.alive:
            self._crash = journal.Crash(self._journal.memory[:])
            self._log_inbox.crashed()
        return self._crash

    def journal_reader(self) -> Callable[[], journal.Crash] | None:
        """Return a function that reads what the process has begun and ended so far. None if it keeps no journal."""
        memory = self._journal
        return None if memory is None else lambda: journal.Crash(memory.memory[:])

    def reason(self, wait_s: float = _REPORT_S) -> str:
        """Return why the process has ended. Empty if it is running."""
        try:
            # Its connections close shortly before the system can report the end.
            code = self._popen.wait(wait_s)
        except subprocess.TimeoutExpired:
            return ""
        return f"its process {describe_end(code)}"

    async def register(self, sent: SentFunctions) -> None:
        failed: FunctionError | None = None
        async with self._registering:  # An earlier version must not arrive later.
            for payload in sent.shared_payloads():
                start_s = runtime.monotonic()
                try:
                    await self._request(Register, payload, sent.resources)
                except FunctionError as error:
                    failed = error
                    continue
                self._keep_arrays(sent.functions, payload)
                await self._update_member()
                took_s, self._importing_s = runtime.monotonic() - start_s + self._importing_s, 0.0
                if took_s > _SLOW_S:
                    self._on_slow(self)
                return
        assert failed is not None
        raise failed

    def _keep_arrays(self, names: Iterable[FunctionName], payload: Payload) -> None:
        _, buffers = payload.pack()
        for name in names:
            self._mapped[name] = [buffer for buffer in buffers if place_of(buffer) is not None]

    async def load(self, values: Payload) -> None:
        await self._request(Register, values)

    async def compare_modules(
        self, digests: Mapping[Place, str], *, again: bool = False, deleted: Sequence[Place] = ()
    ) -> Differences:
        start_s = runtime.monotonic()
        answer = await self._execute(CompareModules(tuple(digests.items()), again, tuple(deleted)))
        self._importing_s += runtime.monotonic() - start_s
        return answer.differences or Differences()

    async def unregister(self, name: FunctionName) -> None:
        async with self._registering:
            await self._request(Unregister, name)
            self._mapped.pop(name, None)
            await self._update_member()

    async def relocate(self, location: Location) -> None:
        if location != self._location:
            await self._move(location)

    async def _move(self, location: Location) -> None:
        own = {key_of(name) for name, _ in self.spec.environment}
        changes = {name: value for name, value in location.since(self._location).environment.items() if name not in own}
        await self.inform(msgspec.structs.replace(location, environment=changes))
        self._location = location

    async def reload_modules(self) -> None:
        try:
            await self.inform(ReloadModules())
        except ClusterError as exc:
            user_line().warn(str(exc), UserWarning)

    async def inform(self, order: Order | bytes) -> None:
        """Send an order, which can be encoded. Wait for the answer, unless the process is paused or ends."""
        if self.paused:
            self._send(order)
            return
        try:
            await self._execute(order)
        except ClusterError:
            if self.alive:
                raise

    async def apply_faults(self, network_faults: NetworkFaults) -> None:
        answer = self._send(ApplyFaults(network_faults))
        if not self.paused:
            await asyncio.wait((answer,), timeout=_APPLY_FAULTS_S)

    def pause(self) -> None:
        if self._popen.poll() is None:
            self._popen.pause()
            self.paused = True

    def resume(self) -> None:
        if self._popen.poll() is None:
            self._popen.resume()
            self.paused = False

    async def stop(self) -> None:
        """End the process with an order, then with a request of the system, then by force. May be called twice."""
        self.stopping = True
        await self._disconnect()
        if self.alive and not self.paused:
            self._write(encode(Leave()))
            if not await self._ends(POLITE_S):
                self._end(by_force=False)
                await self._ends(TERMINATE_S)
        await self.kill()

    async def kill(self) -> None:
        """End the process and its subprocesses by force. May be called twice."""
        self.killed = True
        self._end(by_force=True)
        try:
            await asyncio.shield(self._ended)
            # The process has announced its end and has no work left.
            self._waiter.join()
        finally:
            # Also do this if the caller has stopped waiting, for example when a launch is interrupted.
            self._popen.close()
            self._mapped.clear()
            self._crash = self.crash() if self.is_stuck else None
            memories = self._journal, self._probed
            self._journal = self._probed = self.probe = None
            for memory in filter(None, memories):
                memory.close()
        await self._disconnect()

    # --- the process ---

    def _end(self, *, by_force: bool) -> None:
        if self._popen.poll() is None:
            self._popen.end(by_force=by_force)

    def _wait(self) -> None:
        self._popen.wait_and_clean_up()
        remove_leftovers(self._popen.pid)
        with contextlib.suppress(RuntimeError):  # The loop is closed, so no caller is waiting.
            self._loop.call_soon_threadsafe(self._set_ended)

    def _set_ended(self) -> None:
        self.paused = False
        if not self._ended.done():
            self._ended.set_result(None)

    async def _ends(self, timeout_s: float) -> bool:
        return bool((await asyncio.wait((self._ended,), timeout=timeout_s))[0])

    # --- orders over its pipes ---

    def _send(self, order: Order | bytes) -> asyncio.Future[Answer]:
        """Send an order, which a paused process receives when it resumes. The future never completes if it ends."""
        answer = self._loop.create_future()
        self._asked.append(answer)
        self._write(order if isinstance(order, bytes) else encode(order))
        return answer

    async def _execute(self, order: Order | bytes) -> Answer:
        """Send an order and wait for the answer. Raises ClusterError if the order fails or the process ends."""
        answer = self._send(order)
        await asyncio.wait((answer, self._ended), return_when=asyncio.FIRST_COMPLETED)
        if not answer.done():
            await asyncio.wait((self._log.ended,), timeout=_LOG_END_S)
            last = self._log.last
            raise ClusterError(
                f"the process of node {self.spec.name!r} ended with code {self._popen.returncode}"
                + (f". Its last output:\n{last}" if last else "")
            )
        said: Answer = answer.result()
        if said.error is not None:
            raise ClusterError(f"node {self.spec.name!r}: {said.error}")
        return said

    def _write(self, line: bytes) -> None:
        if self.alive:
            self._popen.write(line)

    def _take(self, line: bytes) -> None:
        if line.startswith(b"{") and self._asked:
            self._asked.popleft().set_result(decode_answer(line))
        elif data_of_log_line(text := line.decode(errors="replace")):
            self._log_inbox.take(text)
        else:
            self._log.data_received(line + b"\n")  # Printed by sitecustomize.

    # --- messages to the node ---

    async def _request(self, request: Callable[..., Message], *fields: object) -> Message:
        if self.paused:
            raise ClusterError(
                f"node {self.spec.name!r} is paused. Resume it first: cluster.resume({self.spec.name!r})"
            )
        while self._peer is None or self._peer.closed:
            try:
                self._peer = Peer(await self._dial(self.member), _ignore, dialled=True)
            except ConnectError:
                if not self.alive:
                    raise
                # The process is busy. Otherwise, it would miss a function that all other nodes have.
                await asyncio.sleep(_BUSY_S)
        reply: Message = await self._peer.request(request(self._peer.next_u(), *fields))
        return reply

    async def _update_member(self) -> None:
        reply = await self._request(partial(Describe, only_itself=True))
        assert isinstance(reply, Described), reply
        self._member = next(member for member in reply.members if member.name == self.spec.name)

    async def _disconnect(self) -> None:
        peer, self._peer = self._peer, None
        if peer is not None:
            peer.abort()
            await peer.close()


class _Lines(asyncio.Protocol):
    """Calls `take` with each received line."""

    def __init__(self, take: Callable[[bytes], object]) -> None:
        self._take = take
        self._rest = b""

    def data_received(self, data: bytes) -> None:
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            self._take(line)


class _Tail(asyncio.Protocol):
    """Keeps the last received bytes."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._kept = bytearray()
        self.ended = asyncio.get_running_loop().create_future()

    @property
    def text(self) -> str:
        return bytes(self._kept[-self._limit_bytes :]).decode(errors="replace")

    @property
    def last(self) -> str:
        """As much as fits into an error message."""
        return self.text.strip()[-2000:]

    def data_received(self, data: bytes) -> None:
        self._kept += data
        # Truncate rarely, because each truncation copies the remaining text.
        if len(self._kept) > 2 * self._limit_bytes:
            del self._kept[: -self._limit_bytes]

    def connection_lost(self, _: Exception | None) -> None:
        if not self.ended.done():
            self.ended.set_result(None)


class ProcessLauncher(Launcher):
    """Starts nodes in separate processes, which communicate over websockets.

    The entry node, which is called "client", is in this process. It executes no steps, so steps that crash or block
    their process do not affect it. Each node applies link faults to the connections that it opens.

    Args:
        listen: The listening configuration of the nodes.
        on_replace: Starts a node again after its process crashed, or was ended to stop a cancelled step.
        like: A node whose memory limit and store the entry node has too.
    """

    entries: tuple[Handle, ...] = ()
    _coordinator: Node

    def __init__(
        self,
        cluster_id: ClusterId,
        *,
        listen: ListenConfig,
        on_replace: Callable[[NodeName], Awaitable[None]],
        like: NodeSpec | None = None,
    ) -> None:
        if isinstance(listen.tls, ssl.SSLContext):
            raise ClusterSpecError(
                "nodes in separate processes need certificate files: tls=Tls(cert=..., key=..., ca=...)"
            )
        self._set_up = partial(
            SetUp, cluster_id=cluster_id, token=listen.token, guests=listen.guests, url=listen.url, tls=listen.tls
        )
        self._here = InProcessLauncher(cluster_id, listen=listen, transport="memory", others_in_processes=True)
        self.network, self.workers = self._here.network, self._here.workers
        self.mpreg_servers, self.run_observers = self._here.mpreg_servers, self._here.run_observers
        self._on_replace = on_replace
        self._like = like or NodeSpec(NodeName(CLIENT))
        self.hash_seed = choose_hash_seed()
        self.handles: dict[str, Handle] = {}
        self.replacing: defaultdict[NodeName, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._processes: set[ProcessHandle] = set()
        self._prepared: dict[NodeName, ProcessHandle] = {}
        self._spare: ProcessHandle | None = None
        self._spare_libraries: tuple[str, ...] = ()
        self._starting_spare = asyncio.Lock()
        self._ahead: asyncio.Future[None] | None = None
        """Completes when the node that uses the spare process is ready. Others start later: they would delay it."""
        self._home: NodeName | None = None
        self._closed = False

    async def open(self) -> None:
        like = self._like
        entry = await self._here.start(
            NodeSpec(
                NodeName(CLIENT),
                slots=0,
                cache=like.cache,
                store=like.store,
                memory_limit_bytes=like.memory_limit_bytes,
            )
        )
        self.entries, self._coordinator = (entry,), entry.node
        entry.node.sender.restart_to_cancel, entry.node.losing = self._restart_to_cancel, self._losing
        entry.node.peers.supervise()
        entry.node.runs.crash_of = self._crash_of
        entry.node.sender.journal_of = self._journal_of
        BlockedNodes(entry.node, self._probes).start()
        entry.node.router.has_joined = partial(has_joined, self.handles)

    async def prepare(self, specs: Sequence[NodeSpec]) -> None:
        """Start their processes with a single import, which is most of the work, if the system can."""
        make_room_for(len(specs))
        limit_s = start_limit_s(1)
        specs = [spec for spec in specs if not spec.environment]  # Python itself reads some variables.
        if not specs:
            return
        location = Location.here()
        asyncio.get_running_loop().call_soon(websocket.load)  # while the process starts

        # In one task, because a cancellation in between would leave them without an owner.
        async def adopt(template: Template, log: _Tail) -> None:
            for spec, child in zip(specs, await template.children(len(specs), log), strict=False):
                self._prepared[spec.name] = self._start_process(spec, (child, location))

        for template in templates_for(len(specs), _environment(specs[0], self.hash_seed)):
            log = _Tail(LOG_BYTES)
            with contextlib.closing(template):
                await _started(adopt(template, log), specs[0].name, limit_s, template.interrupt, log)
            if self._prepared:
                return

    async def start(self, spec: NodeSpec) -> ProcessHandle:
        if spec.name == CLIENT:
            raise ClusterSpecError(
                f"a node process cannot be called {CLIENT!r}, which is the name of the entry node in this process. "
                "Choose another name"
            )
        self._home = self._home or spec.name
        spare = self._spare
        fits = spare is not None and spare.alive and spare.spec.environment == spec.environment
        if spare is not None and fits and self.replacing[spec.name].locked():
            handle, self._spare = spare, None
        elif spec.name in self._prepared:
            handle = self._prepared.pop(spec.name)
        else:
            handle = self._start_process(spec)
        async with AsyncExitStack() as cleanup:
            cleanup.push_async_callback(handle.kill)
            await handle.open()  # Meanwhile, the nodes that start with it get their processes.
            limit_s = start_limit_s(len(self._processes))
            order = self._set_up(spec, network_faults=self.network.network_faults, is_home=spec.name == self._home)
            try:
                await handle.launch(order, limit_s)
            except ClusterError:
                if handle is not spare or self._closed:
                    raise
                return await self.start(spec)  # The libraries that it imports ahead can take longer than the limit.
            cleanup.pop_all()
        handle.on_end(partial(self._ended, handle))
        if handle is spare:
            self._plan_spare(handle)
        return handle

    @property
    def nodes_here(self) -> Sequence[Node]:
        return self._here.nodes_here

    @property
    def joined(self) -> Sequence[Member]:
        return joined_to(self.nodes_here, self.handles)

    def _start_process(self, spec: NodeSpec, started: tuple[Child, Location] | None = None) -> ProcessHandle:
        handle = ProcessHandle(spec, self._here.dial_url, self._plan_spare, self.hash_seed, started)
        self._processes.add(handle)
        handle.on_end(partial(self._processes.discard, handle))
        return handle

    def _plan_spare(self, like: ProcessHandle) -> None:
        """Schedule a spare process that imports the libraries of a node, to speed up the next node restart."""
        self._coordinator.background.spawn(self._start_spare(like))

    async def _start_spare(self, like: ProcessHandle) -> None:
        with contextlib.suppress(ClusterError):
            libraries = await like.libraries()  # Ask now, because its steps may hold the GIL.
            await _pause_of_program(self._busy_processors)
            await self._free_processor()
            async with self._starting_spare:  # All nodes ask at about the same time, and one process is enough.
                has_spare = self._spare is not None and self._spare.alive
                if self._closed or (has_spare and {*libraries} <= {*self._spare_libraries}):
                    return
                spare = self._start_process(msgspec.structs.replace(like.spec, name=NodeName("spare")))
                await spare.open()
                old, self._spare, self._spare_libraries = self._spare, spare, libraries
            if old is not None:
                await old.kill()
            # A low priority would be simpler, but the process could not raise it again when it becomes a node.
            for first in range(0, len(libraries), _SPARE_MODULES):
                await self._free_processor()
                if self._spare is not spare:  # It has become a node, or has been replaced.
                    return
                await spare.prepare(libraries[first : first + _SPARE_MODULES])

    async def _free_processor(self) -> None:
        """Wait until the spare process would take no processor from the steps, or from the program that sends them."""
        most_busy = max(0, usable_processors() - 2)
        while self._busy_processors() > most_busy:  # noqa: ASYNC110 - no event tells of this
            await asyncio.sleep(_SPARE_LOOK_S)

    def _busy_processors(self) -> int:
        nodes = [handle for handle in self.alive if isinstance(handle, ProcessHandle)]
        # The steps of a loop begin when the last node has loaded its function, which can be long after the first.
        return sum(max(self.steps_on(node), node.is_loading) for node in nodes)

    def _losing(self, name: NodeName) -> str:
        """Return why a node is being lost, if its process has crashed.

        The node receives no steps until the system can report the crash: see `_ended`.
        """
        handle = self._named(name)
        if handle is None or (handle.stopping and not handle.is_stuck):
            return ""
        if handle.killed:
            handle.reason(_SLOW_REPORT_S)  # Its journal can be read when it has ended.
            return ""
        held = ExitStack()
        held.enter_context(self._coordinator.without_new_steps(name))
        release_later = partial(asyncio.get_running_loop().call_later, _END_S, held.close)
        # Without a fault, hardly anything but a crash ends a connection, and a busy system reports that late.
        reason = handle.reason(_REPORT_S if handle.paused or self.network.links else _SLOW_REPORT_S)
        if reason:
            # A busy loop begins the restart late. Waiting steps would fail if the node were released before.
            handle.on_end(release_later)
        else:
            release_later()
        return reason

    def _crash_of(self, name: NodeName) -> journal.Crash | None:
        handle = self._named(name)
        if handle is None or (handle.stopping and not handle.is_stuck):
            return None
        return handle.crash()

    def _probes(self) -> dict[NodeName, stack_probe.StackProbe]:
        handles = [handle for handle in self.alive if isinstance(handle, ProcessHandle) and not handle.paused]
        return {handle.spec.name: probe for handle in handles if (probe := handle.probe) is not None}

    def _journal_of(self, name: NodeName) -> Callable[[], journal.Crash] | None:
        """Return the way to read the journal of a running node. None with faults, which it would get around."""
        handle = self._named(name)
        if handle is None or not handle.alive or handle.paused or self.network.links:
            return None
        return handle.journal_reader()

    def _ended(self, handle: ProcessHandle) -> None:
        if handle.stopping:
            return
        if handle.killed or self._closed:
            # The system reports the end immediately, while heartbeats would take seconds.
            self._coordinator.peers.process_ended(handle.member)
        elif handle.spec.name in self.handles:  # Otherwise, the cluster does not use it yet.
            self._coordinator.background.spawn(self._restart_crashed(handle))

    async def _restart_crashed(self, handle: ProcessHandle) -> None:
        """Restart a node that has crashed. New steps for it wait."""
        with self._coordinator.without_new_steps(handle.spec.name):
            self._coordinator.peers.process_ended(handle.member)
            # If it does not start, the waiting steps fail.
            with contextlib.suppress(ClusterError):
                async with self.replacing[handle.spec.name]:
                    await self._on_replace(handle.spec.name)

    async def on_each(self, todo: Mapping[Handle, Awaitable[None]]) -> None:
        pending = {handle: asyncio.ensure_future(work) for handle, work in todo.items()}
        tasks = [*pending.values()]
        try:
            while pending:
                done, _ = await asyncio.wait(pending.values(), timeout=_BLOCKED_S, return_when=asyncio.FIRST_COMPLETED)
                if not done and len(pending) < len(tasks) and all(map(self.steps_on, pending)):
                    break
                pending = {handle: task for handle, task in pending.items() if task not in done}
        except asyncio.CancelledError:
            for task in tasks:  # They end in the background. Otherwise, a node could receive later versions first.
                task.add_done_callback(lambda task: task.cancelled() or task.exception())
            raise
        for handle, task in pending.items():
            self._hold_until(task, handle)
        await all_done(task for task in tasks if task.done())

    def _hold_until(self, task: asyncio.Future[None], handle: Handle) -> None:
        """Send no steps to a node until an operation on it has ended."""
        router = self._coordinator.router
        router.hold(handle.spec.name)

        def ended(task: asyncio.Future[None]) -> None:
            if not task.cancelled():
                task.exception()  # The node has ended, or the other nodes had the same error.
            if not self._closed:
                self._learn_members()
            router.release(handle.spec.name)

        task.add_done_callback(ended)

    def _introductions(
        self, handles: Sequence[Handle], members: Sequence[Member], left: Sequence[Member]
    ) -> dict[Handle, Awaitable[None]]:
        line = encode(Introduce.of(members, left))  # once for all processes
        todo: dict[Handle, Awaitable[None]] = {}
        for handle in handles:
            if isinstance(handle, ProcessHandle):
                todo[handle] = handle.inform(line)
            else:
                todo[handle] = handle.introduce(members, left)
        return todo

    def _learn_members(self) -> None:
        """Tell the entry node which functions the nodes have."""
        self._coordinator.peers.learn([each.member for each in (*self.alive, *self.entries)])

    def expect(self, handle: Handle, function: FunctionInfo) -> None:
        self._coordinator.router.expect(handle.spec.name, function)

    def withdraw(self, name: FunctionName) -> None:
        self._coordinator.router.withdraw(name)

    def note_pause(self, handle: Handle) -> None:
        # Otherwise, it would be probed when it is its turn, which takes seconds in a large cluster.
        self._coordinator.peers.probe(handle.spec.name)

    async def welcome_back(self, handle: Handle) -> None:
        self._learn_members()
        for _ in range(200):
            if Belief(handle.spec.name, NodeState.ALIVE) in self._coordinator.peers.beliefs:
                return
            await asyncio.sleep(0.01)

    @asynccontextmanager
    async def without_steps(self, handle: Handle) -> AsyncIterator[None]:
        with self._coordinator.without_new_steps(handle.spec.name):
            for _ in range(int(_FINISH_S / _FINISH_CHECK_S)):
                if handle.paused or not self.steps_on(handle):
                    break
                await asyncio.sleep(_FINISH_CHECK_S)
            if handle.alive and not handle.paused:
                await save_results(self._coordinator, handle.spec.name)
            yield

    def _named(self, name: NodeName) -> ProcessHandle | None:
        handle = self.handles.get(name)
        return handle if isinstance(handle, ProcessHandle) else None

    async def _restart_to_cancel(self, name: NodeName) -> None:
        """End the process of a node that still runs a cancelled step, after its results have been saved."""
        handle = self._named(name)
        if handle is None or handle.stopping or not handle.alive or handle.paused:
            return
        async with self.replacing[name]:
            if handle.stopping or not handle.alive:
                return  # It was killed or replaced in the meantime.
            handle.stopping = True
            await save_results(self._coordinator, name)
            handle.is_stuck = True
            with self._coordinator.peers.replacing(name):
                await handle.kill()
                if self._ahead is not None:
                    await asyncio.wait((self._ahead,))
                elif self._spare is not None and self._spare.alive:
                    self._ahead = asyncio.get_running_loop().create_future()
                    try:
                        await self._on_replace(name)
                    finally:
                        self._ahead.set_result(None)
                        self._ahead = None
                    return
                await self._on_replace(name)

    async def close(self) -> None:
        self._closed = True
        await asyncio.gather(self._here.close(), *(handle.kill() for handle in tuple(self._processes)))

    def steps_on(self, handle: Handle) -> int:
        return self._coordinator.router.steps_on(handle.spec.name)

    async def connect(self, handle: Handle) -> Connection:
        return await self.look(handle.member)

    async def look(self, member: Member) -> Connection:
        return await self._here.look(member)


async def _started(start: Awaitable[T], name: str, limit_s: float, ask_where: Callable[[], None], log: _Tail) -> T:
    """Wait for the start of a process. If that takes too long, raise ClusterError with the place where it is stuck."""
    task = asyncio.ensure_future(start)
    if await starts_in_time(task, limit_s):
        return task.result()
    ask_where()
    try:
        await asyncio.wait((log.ended,), timeout=_TRACEBACK_S)
    finally:
        await abandon(task)
    raise late_start(name, limit_s, log.last)


def _start_alone(spec: NodeSpec, hash_seed: str) -> tuple[Child, Location]:
    make_room_for(1)
    location = Location.here()
    try:
        return start_python(["-c", BOOT, "mpreg node", spec.name], _environment(spec, hash_seed)), location
    except OSError as exc:
        raise ClusterError(f"cannot start a process for node {spec.name!r}: {exc}") from exc


def _environment(spec: NodeSpec, hash_seed: str) -> dict[str, str]:
    return environment(spec.threads, spec.slots, hash_seed) | dict(spec.environment)


def _ignore(_: Peer, message: Message) -> None:
    """Ignore messages, because the node only sends replies here."""


async def _pause_of_program(busy_processors: Callable[[], int]) -> None:
    """Wait before a spare process starts. Its first import can take seconds, and would go on beside the next steps.

    A program that waits for steps takes little time itself, and there are gaps between them. So both must rest.
    """
    looks = max(1, round(_SPARE_AFTER_S / _SPARE_LOOK_S))
    while True:
        before_s = runtime.process_time()
        has_steps = False
        for _ in range(looks):
            await asyncio.sleep(_SPARE_AFTER_S / looks)
            has_steps = has_steps or busy_processors() > 0
        is_idle = runtime.process_time() - before_s <= _IDLE_SHARE * max(_SPARE_AFTER_S, _SPARE_LOOK_S)
        if (is_idle and not has_steps) or usable_processors() > 2:
            return
