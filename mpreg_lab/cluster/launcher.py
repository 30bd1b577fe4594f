"""The interfaces of launched nodes and launchers, and the listening configuration of nodes."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncIterator, Awaitable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count
from types import MappingProxyType
from typing import Protocol

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.settings import process_settings
from mpreg_lab.errors import ClusterSpecError, ConnectError
from mpreg_lab.node.entry.client_runs import RunObserver
from mpreg_lab.node.execution.module_copies import Differences
from mpreg_lab.node.mpreg.mpreg_servers import MpregServers
from mpreg_lab.node.node import Node
from mpreg_lab.protocol.messages import Describe, Described, FunctionInfo, Member
from mpreg_lab.system.environment import variables
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.faulty import Network, NetworkFaults
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.types import FunctionName, NodeName, Secret
from mpreg_lab.values.packing.module_state import Place
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.record import FaultNote

from .node_start import import_path, working_directory
from .sending.sent_functions import SentFunctions
from .spec import NodeSpec

CLIENT = "client"
"""The name of the client in the cluster object, as the end of a link."""


class Location(msgspec.Struct, frozen=True, tag="location"):
    """Where a process finds modules and files, and what else it passes on to the processes that it starts.

    Attributes:
        environment: The environment variables. None: the variable was deleted.
        authkey: The key of `multiprocessing` in hexadecimal digits. Proxies need it to connect to their manager.
        settings: See `process_settings.read`.
    """

    directory: str
    import_path: tuple[str, ...]
    environment: dict[bytes, bytes | None]
    umask: int
    authkey: Secret
    settings: str

    @classmethod
    def here(cls) -> Location:
        directory = working_directory()
        environment: dict[bytes, bytes | None] = {**variables()}
        environment.pop(b"MPREG_TOKEN", None)
        return cls(directory, import_path(directory), environment, _read_umask(), _authkey(), process_settings.read())

    def since(self, before: Location) -> Location:
        """Return the location with only those environment variables that have changed."""
        changed = {name: value for name, value in self.environment.items() if before.environment.get(name) != value}
        deleted = dict.fromkeys(before.environment.keys() - self.environment.keys())
        return msgspec.structs.replace(self, environment=changed | deleted)


_umask = 0o077
_reading_umask = runtime.Lock()


def _read_umask() -> int:
    """Return the umask. Reading it sets it for all threads, so this sets the one that was read last."""
    global _umask  # it mirrors state of the process
    with _reading_umask:
        if (mask := os.umask(_umask)) != _umask:
            os.umask(mask)
            _umask = mask
    return mask


def _authkey() -> Secret:
    import multiprocessing  # The import takes 10 ms; only clusters with node processes need it.

    return Secret(multiprocessing.current_process().authkey.hex())


_REUNITE_S = 5.0
_REUNITE_CHECK_S = 0.01
_CHECKS_PER_PROBE = 25
"""A probe can be lost, on a link that drops frames or in a connection that was being opened."""


class Handle(Protocol):
    """A launched node. Must be used on the launcher's loop, except for `member`, `alive` and `log`.

    Attributes:
        spec: The specification that the node was launched with. It can be used to launch the node again.
        stopped: Whether the node was stopped on purpose, not killed.
        restarting: Whether the node is being restarted. Another handle takes the place of this one then.
    """

    spec: NodeSpec

    pausable: bool = False
    """Whether the node can be paused separately."""

    paused: bool = False
    stopped: bool = False
    restarting: bool = False

    @property
    def member(self) -> Member:
        """The last known description of the node."""

    @property
    def alive(self) -> bool:
        """Whether the node has not ended."""

    @property
    def log(self) -> str:
        """The last output of the node outside of steps. Empty if the node runs in this process."""
        return ""

    async def register(self, sent: SentFunctions) -> None:
        """Add functions to the node. `Launcher.introduce` informs the other nodes.

        Raises:
            FunctionError: If a function cannot be sent.
            ConnectionError: If the node has ended.
        """

    async def load(self, values: Payload) -> None:
        """Send a list of values that replace their earlier versions when they are loaded, or `Imports`.

        Only for a node with its own process. Raises the exceptions of `register`.
        """
        return

    async def compare_modules(
        self, digests: Mapping[Place, str], *, again: bool = False, deleted: Sequence[Place] = ()
    ) -> Differences:
        """Return where the user's modules on the node differ from these. Raises ClusterError if it has ended."""
        return Differences()

    async def imported_versions(self, libraries: Sequence[str]) -> dict[str, str] | None:
        """Return the `imported_version` of those libraries that the node has imported. None: it cannot say."""
        return None

    async def unregister(self, name: FunctionName) -> None:
        """Remove a function from the node. `Launcher.introduce` informs the other nodes. Raises ConnectionError if the
        node has ended.
        """

    async def introduce(self, members: Sequence[Member], left: Sequence[Member]) -> None:
        """Pass the current descriptions of all nodes to a node of this process. See `Launcher.introduce`."""
        return

    def record_fault(self, fault: FaultNote) -> None:
        """Record a fault, at a time of the loop, with the runs that the node coordinates for this process, if any."""
        return

    def forget_faults(self, nodes: Collection[NodeName]) -> None:
        """Do not record the faults of these nodes with later runs."""
        return

    async def relocate(self, location: Location) -> None:
        """Set where the node finds modules and files, and its environment variables, if it has its own process."""
        return

    async def reload_modules(self) -> None:
        """Reload the user modules whose files have changed, if the node has its own process."""
        return

    async def apply_faults(self, network_faults: NetworkFaults) -> None:
        """Apply link faults to the connections that the node opens, unless it shares the network of the launcher."""
        return

    async def stop(self) -> None:
        """Shut down the node, by force if necessary, and wait until it has ended. May be called twice."""

    async def kill(self) -> None:
        """End the node without a shutdown, like a crash, and wait until it has ended. May be called twice."""

    def pause(self) -> None:
        """Pause the node, like a machine that hangs. Raises ClusterError if it cannot be paused separately."""

    def resume(self) -> None:
        """Resume the node. Does nothing if it is not paused."""
        return

    def join_threads(self, timeout_s: float) -> None:
        """Wait until the threads of the node in this process have ended, if any. Must not be called on the loop."""
        return


class Launcher(Protocol):
    """Starts nodes. Must be used on a single loop.

    Attributes:
        handles: The nodes by name. Their owner adds them when they are ready, and keeps those that have ended.
        network: The faults of the links between the nodes, and between them and the client of this process.
        workers: The threads of the nodes in this process.
        mpreg_servers: The MPREG servers that the nodes in this process use.
        run_observers: Called for the runs that the nodes in this process coordinate for other programs.
        replacing: The locks of nodes, which are held while the launcher ends and starts them again on its own.
        is_remote: Whether its nodes can be on other machines.
    """

    handles: dict[str, Handle]
    network: Network
    workers: WorkerThreads
    mpreg_servers: MpregServers
    run_observers: list[RunObserver]
    replacing: Mapping[NodeName, asyncio.Lock] = MappingProxyType({})
    is_remote: bool = False

    async def open(self) -> None:
        """Prepare the start of the first node. Raises ConnectError if no node can listen on the address."""
        return

    async def prepare(self, specs: Sequence[NodeSpec]) -> None:
        """Do the common part of starting these nodes, whose `start` follows."""
        return

    async def start(self, spec: NodeSpec) -> Handle:
        """Start a node. Raises ClusterError if the node does not start."""

    @property
    def alive(self) -> list[Handle]:
        """The nodes that have not ended."""
        return [handle for handle in tuple(self.handles.values()) if handle.alive]

    @property
    def entries(self) -> tuple[Handle, ...]:
        """The nodes that coordinate runs for the client of this process, in the order in which it tries them."""
        return tuple(self.handles.values())

    @property
    def nodes_here(self) -> Sequence[Node]:
        """The running nodes of this process."""
        return ()

    @property
    def joined(self) -> Sequence[Member]:
        """The nodes that have joined from elsewhere, except those of MPREG. Can be read on any thread."""
        return ()

    async def keep_as_entry(self, handle: Handle, *, is_ours: bool) -> bool:
        """Let a node execute no more steps, but go on coordinating runs. Return False if it can end instead.

        A handle that has stopped takes its place in `handles`. `start` lets it execute steps again.

        Args:
            is_ours: Whether the client of this process uses it.
        """
        return False

    async def introduce(self, left: Sequence[Member] = ()) -> None:
        """Send the current descriptions of all nodes to each of them, with one message per node.

        Link faults do not affect these messages.

        Args:
            left: Nodes that were stopped.
        """
        handles = [handle for handle in dict.fromkeys((*self.alive, *self.entries)) if handle.alive]
        members = [handle.member for handle in handles]
        await self.on_each(self._introductions(handles, members, left))

    def _introductions(
        self, handles: Sequence[Handle], members: Sequence[Member], left: Sequence[Member]
    ) -> dict[Handle, Awaitable[None]]:
        return {handle: handle.introduce(members, left) for handle in handles}

    async def on_each(self, todo: Mapping[Handle, Awaitable[None]]) -> None:
        """Wait for operations on several nodes. Errors of nodes that have ended are ignored.

        A node that is blocked by a step completes its operation later, and receives no new steps until then.
        """
        await all_done(todo.values())

    def expect(self, handle: Handle, function: FunctionInfo) -> None:
        """Make the steps that need a function wait for a node, if it is being restarted or cannot answer."""
        return

    def withdraw(self, name: FunctionName) -> None:
        """Let no steps of a removed function wait for a node that is being restarted or cannot answer."""
        return

    async def apply_faults(self) -> None:
        """Apply the current network faults to all nodes, and wait until the connections that they cut are closed."""
        faults = self.network.network_faults
        await asyncio.gather(self.network.settled(), *(handle.apply_faults(faults) for handle in self.alive))

    async def reunite(self, names: Collection[str]) -> None:
        """Wait a few seconds at most until all nodes reach these nodes, whose links were healed.

        Nodes that have ended or are paused, and those behind a link that is still cut, are not waited for.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_REUNITE_S):
                await self._until_reached_from_here(names)
                await self._until_known_elsewhere(names)

    def _responding(self) -> list[NodeName]:
        return [handle.spec.name for handle in self.alive if not handle.paused]

    async def _until_known_elsewhere(self, names: Collection[str]) -> None:
        """Wait for the nodes in other processes, which fetch results from each other. They learn it by gossip."""
        here = {node.name: node for node in self.nodes_here}
        for name in self._responding() if names else ():
            entry = next((node for node in here.values() if node.peers.reaches(name)), None)
            while entry is not None and name not in here and name in self._responding():
                wanted = {each for each in self._responding() if each in names and self.network.is_open(name, each)}
                with suppress(ConnectionError):
                    reply = await entry.peers.ask(name, Describe(runtime.token_hex(8)))
                    if not isinstance(reply, Described) or wanted <= {member.name for member in reply.members}:
                        break
                await asyncio.sleep(_REUNITE_CHECK_S)

    async def _until_reached_from_here(self, names: Collection[str]) -> None:
        for turn in count():
            others = [name for name in self._responding() if name in names]
            apart = [
                (node, other)
                for node in self.nodes_here
                for other in others
                if other != node.name and self.network.is_open(node.name, other) and not node.peers.reaches(other)
            ]
            if not apart:
                return
            if not turn % _CHECKS_PER_PROBE:
                for node, other in apart:
                    node.peers.probe(other)
            await asyncio.sleep(_REUNITE_CHECK_S)

    def note_pause(self, handle: Handle) -> None:
        """Let the cluster detect that a node was paused."""
        return

    async def welcome_back(self, handle: Handle) -> None:
        """Wait up to two seconds until a resumed node, which may be considered lost, can receive steps."""
        return

    @asynccontextmanager
    async def without_steps(self, handle: Handle) -> AsyncIterator[None]:
        """Wait up to ten seconds until the steps on a node have ended. New steps for it wait until the context ends.

        Nodes of this process coordinate runs themselves, so they do not wait.
        """
        yield

    async def close(self) -> None:
        """End the nodes that are still starting."""

    def steps_on(self, handle: Handle) -> int:
        """Return the number of steps on a node that may be too busy to report it."""
        return 0

    async def connect(self, handle: Handle) -> Connection:
        """Open a connection for a client of this process."""

    async def look(self, member: Member) -> Connection:
        """Open a connection for monitoring. Link faults do not affect it."""


@dataclass(frozen=True)
class ListenConfig:
    """The listening configuration of the nodes of a cluster.

    Attributes:
        token: The token that nodes and clients must send.
        guests: Whether clients without a token are accepted. They can only use JSON.
        url: The URL to listen on, with port 0.
        tls: The certificate of the nodes and the trusted authorities.

    Raises:
        ClusterSpecError: If other machines could connect without a token or encryption, or the certificate is invalid.
    """

    token: Secret
    guests: bool = False
    url: str = "ws://127.0.0.1:0"
    tls: TlsLike | None = None

    def __post_init__(self) -> None:
        websocket.listen_options(self.url, token=self.token, guests=self.guests, tls=self.tls)


class EntryDialer:
    """Connects to the first node that answers, and to the next one when that node has ended. Implements Dialer.

    It has no reference to the cluster, because a client must not keep the cluster alive.

    Attributes:
        handle: The node of the last connection.
    """

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self.handle: Handle | None = None

    async def reconnect(self) -> Connection:
        assert self.handle is not None
        return await self._launcher.connect(self.handle)

    def ended(self) -> bool:
        return self.handle is not None and not self.handle.alive

    async def dial(self) -> Connection:
        for handle in self._launcher.entries:
            if not handle.alive:
                continue
            try:
                connection = await self._launcher.connect(handle)
            except ConnectError:
                continue
            self.handle = handle
            return connection
        names = ", ".join(handle.spec.name for handle in self._launcher.entries)
        raise ConnectError(f"no node that can coordinate runs answers: {names}. Restart one: cluster.restart('name')")


def cluster_token(given: str | None = None) -> Secret:
    """Return the token of a new cluster: 256 random bits, unless a token is given. Raises ClusterSpecError if the given
    token is invalid.
    """
    if given is None:
        return Secret(runtime.token_urlsafe(32))
    if not isinstance(given, str) or re.fullmatch("[!-~]+", given) is None:
        raise ClusterSpecError("a token must consist of ASCII letters, digits and punctuation, without spaces")
    return Secret(given)


async def all_done(todo: Iterable[Awaitable[None]]) -> None:
    """Wait for operations on several nodes. Errors of nodes that have ended are ignored."""
    for outcome in await asyncio.gather(*todo, return_exceptions=True):
        if isinstance(outcome, BaseException) and not isinstance(outcome, ConnectionError):
            raise outcome
