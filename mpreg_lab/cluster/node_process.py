"""The main program of a node process, and the orders that it receives over a pipe."""

from __future__ import annotations

import asyncio
import importlib
import json
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.calling.usage import measure_process
from mpreg_lab.engine.output import thread_prints
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings import pools
from mpreg_lab.engine.settings.assignments import assignments
from mpreg_lab.engine.settings.process_settings import Follower
from mpreg_lab.engine.settings.unfinished_imports import is_importing
from mpreg_lab.engine.step_log import outlet
from mpreg_lab.engine.subprocesses import capture_subprocesses
from mpreg_lab.errors import MpregError
from mpreg_lab.node.execution import journal
from mpreg_lab.node.execution.module_copies import Differences, modules
from mpreg_lab.node.execution.process_state import ProcessState
from mpreg_lab.node.execution.stack_probe import ProbedNode
from mpreg_lab.node.execution.step_threads import StepThreads
from mpreg_lab.protocol.messages import FunctionInfo, Member
from mpreg_lab.system import children, interrupts, loops
from mpreg_lab.system.crash_memory import attach
from mpreg_lab.system.machine import allow_open_files, tune_memory_for_steps
from mpreg_lab.transport import websocket
from mpreg_lab.transport.faulty import Network, NetworkFaults
from mpreg_lab.transport.tls import Tls
from mpreg_lab.types import ClusterId, Secret
from mpreg_lab.values.inspection.libraries import imported_version, is_library
from mpreg_lab.values.packing.main_module import stand_in_for_main
from mpreg_lab.values.packing.module_state import Place

from .inprocess import InProcessHandle, InProcessLauncher
from .launcher import ListenConfig, Location
from .node_joblib import JoblibWorkers
from .spec import NodeSpec


def main() -> None:
    """Read orders from stdin and write answers and log records to stdout, until the process is told to end."""
    orders, answers = children.take_pipes()
    children.end_with_parent()
    interrupts.hold_back()
    stand_in_for_main()
    tune_memory_for_steps()
    writing = runtime.Lock()

    def write(line: bytes) -> None:
        with writing:  # Any thread can log.
            while line:
                line = line[os.write(answers, line) :]

    outlet.open(lambda line: write(f"{line}\n".encode()))
    loops.run(_live(orders, write))


def import_ahead() -> None:
    """Import what all nodes need sooner or later."""
    websocket.load()
    _import(("cloudpickle", "encodings.idna", "multiprocessing.reduction", "threadpoolctl"))


async def _live(orders: int, write: Callable[[bytes], None]) -> None:
    given: asyncio.Queue[Order] = asyncio.Queue()
    loop = asyncio.get_running_loop()

    def take(line: bytes) -> None:
        loop.call_soon_threadsafe(given.put_nowait, decode_order(line))

    runtime.Thread(target=_watch, args=(orders, take), name="mpreg-orders", daemon=True).start()
    settings = Follower()  # First, because it sets the defaults of pandas from which the options of a step differ.
    state = ProcessState()
    program.is_here = False
    pools.send_code()
    capture_subprocesses()
    websocket.load()  # Otherwise, the first heartbeats would be late.
    setup = await given.get()
    began_s = runtime.thread_time()
    while isinstance(setup, ImportLibraries):
        _import(setup.modules)
        write(encode(Answer()))
        setup = await given.get()
    loading_s = runtime.thread_time() - began_s
    assert isinstance(setup, SetUp), setup
    listen = ListenConfig(setup.token, setup.guests, setup.url, setup.tls)
    launcher = InProcessLauncher(
        setup.cluster_id, listen=listen, transport="ws", others_in_processes=True, owns_process=True
    )
    launcher.network.apply_faults(setup.network_faults)
    measure_process()
    handle = await launcher.start(setup.spec)
    _set_quiet(handle, setup.network_faults)
    handle.node.loading_s = loading_s
    handle.node.calls.executor.caller.process_state = state
    thread_prints.node = setup.spec.name
    # The program has shown what an import prints.
    thread_prints.running = lambda: [] if is_importing() else handle.node.calls.executor.running_outputs()
    threads = StepThreads(state, setup.spec.threads, setup.given_limits, is_home=setup.is_home)
    handle.node.calls.executor.caller.threads = threads
    workers = JoblibWorkers(threads)
    if setup.journal:
        with suppress(OSError):  # The launcher sees that no journal is kept.
            handle.node.calls.executor.journal = journal.Journal(attach(setup.journal, journal.SIZE_BYTES))
            handle.node.calls.executor.probed = ProbedNode(setup.probe)
    interrupts.end_start()
    write(encode(Answer(handle.member)))
    answering: asyncio.Future[None] | None = None
    while not isinstance(order := await given.get(), Leave):
        # Handle orders concurrently, because one order may wait for a link that another one heals.
        done = loop.create_task(_done(order, handle, launcher.network, state, settings, threads, workers))
        answering = loop.create_task(_answer(write, done, answering))
    await handle.stop()


def _set_quiet(handle: InProcessHandle, faults: NetworkFaults) -> None:
    """Rely on the probes of the entry node, unless a link has a fault. Each node may then reach different ones."""
    handle.node.peers.set_quiet(not faults.links)


def _import(names: Iterable[str]) -> None:
    for name in names:
        with suppress(Exception):  # Some modules cannot be imported directly.
            importlib.import_module(name)


async def _done(
    order: Order,
    handle: InProcessHandle,
    network: Network,
    state: ProcessState,
    settings: Follower,
    threads: StepThreads,
    workers: JoblibWorkers,
) -> Answer:
    try:
        match order:
            case Introduce():
                allow_open_files(2 * len(order.nodes))  # A cluster can grow, and peers connect in both directions.
                await handle.introduce(order.members(), order.left)
            case Location():
                state.relocate(order.directory, order.import_path, order.environment, order.umask)
                threads.follow(order.environment)
                settings.apply(order.settings)
                threads.limit(settings.thread_limits)
                pools.set_authkey(bytes.fromhex(order.authkey))
            case ReloadModules():
                workers.outdate()
                await asyncio.to_thread(modules.reload)
            case CompareModules():
                differences, took_s = await asyncio.to_thread(_compare, order)
                handle.node.loading_s += took_s
                return Answer(handle.member, differences=differences)
            case ListLibraries():
                return Answer(handle.member, libraries=_libraries())
            case ListVersions():
                versions = {name: imported_version(name) for name in order.libraries if name in sys.modules}
                return Answer(handle.member, versions=versions)
            case ApplyFaults():
                network.apply_faults(order.network_faults)
                _set_quiet(handle, order.network_faults)
                await network.settled()
    except (MpregError, OSError) as error:
        return Answer(error=str(error))
    return Answer(handle.member)


def _libraries() -> tuple[str, ...]:
    """Return the modules that a spare process may import, which does not know the values of `--set` yet."""
    if any(map(is_library, assignments.texts)):
        return ()  # Any other library can import that one.
    return tuple(filter(is_library, sys.modules.copy()))


def _compare(order: CompareModules) -> tuple[Differences, float]:
    """Compare modules, and return the processor time too: importing them counts as loading functions."""
    began_s = runtime.thread_time()
    modules.delete(order.deleted)
    return modules.compare(order.digests, again=order.again), runtime.thread_time() - began_s


async def _answer(
    write: Callable[[bytes], None], done: asyncio.Task[Answer], before: asyncio.Future[None] | None
) -> None:
    if before is not None:
        await before
    write(encode(await done))


def _watch(orders: int, take: Callable[[bytes], object]) -> None:
    """Pass on each line. When the input or the parent ends, end this process and its subprocesses."""
    rest = b""
    for chunk in children.from_parent(orders):
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            take(line)
    children.end_at_once()


class SetUp(msgspec.Struct, frozen=True, tag="set-up"):
    """Start the node. The answer contains its description."""

    spec: NodeSpec
    cluster_id: ClusterId
    token: Secret
    guests: bool
    url: str
    tls: Tls | None
    network_faults: NetworkFaults = NetworkFaults()
    """The faults of its links."""
    journal: str = ""
    """The name of the memory for its journal. Empty: it keeps none."""
    probe: str = ""
    """The same for its StackProbe."""
    given_limits: dict[str, str] = {}
    """The environment variables for threads that the user has set, unlike those of `node_start`."""
    is_home: bool = False
    """Whether it is the first node, which lone steps prefer."""


class ImportLibraries(msgspec.Struct, frozen=True, tag="import"):
    """Import these modules. Can only be sent before SetUp."""

    modules: tuple[str, ...]


class ListLibraries(msgspec.Struct, frozen=True, tag="libraries"):
    """Return the names of the imported modules that belong to Python or an installed library."""


class ListVersions(msgspec.Struct, frozen=True, tag="versions"):
    """Return the versions of those of these libraries that are imported."""

    libraries: tuple[str, ...]


class Introduce(msgspec.Struct, frozen=True, tag="introduce"):
    """The current descriptions of all nodes.

    Most of a description is its functions, and most nodes have the same. These are therefore listed only once.
    """

    functions: tuple[tuple[FunctionInfo, ...], ...]
    nodes: tuple[tuple[Member, int], ...]
    """Each description without its functions, and their position in `functions`."""
    left: tuple[Member, ...] = ()
    """Nodes that were stopped."""

    @classmethod
    def of(cls, members: Sequence[Member], left: Sequence[Member]) -> Introduce:
        positions: dict[tuple[FunctionInfo, ...], int] = {}
        nodes = []
        for member in members:
            position = positions.setdefault(member.functions, len(positions))
            nodes.append((msgspec.structs.replace(member, functions=()), position))
        return cls(tuple(positions), tuple(nodes), tuple(left))

    def members(self) -> list[Member]:
        """Return the complete descriptions."""
        return [msgspec.structs.replace(node, functions=self.functions[position]) for node, position in self.nodes]


class ApplyFaults(msgspec.Struct, frozen=True, tag="rewire"):
    """Apply these link faults. The answer is sent when the connections that they cut are closed."""

    network_faults: NetworkFaults


class ReloadModules(msgspec.Struct, frozen=True, tag="reload"):
    """Reload the user modules whose files have changed."""


class CompareModules(msgspec.Struct, frozen=True, tag="compare"):
    """Import user modules, and return where their digests differ from these."""

    digests: tuple[tuple[Place, str], ...]
    again: bool = False
    """See `ModuleCopies.compare`."""
    deleted: tuple[Place, ...] = ()
    """Places to delete first."""


class Leave(msgspec.Struct, frozen=True, tag="leave"):
    """Leave the cluster and end. There is no answer."""


Order = (
    SetUp
    | ImportLibraries
    | ListLibraries
    | ListVersions
    | Introduce
    | Location
    | ApplyFaults
    | ReloadModules
    | CompareModules
    | Leave
)


class Answer(msgspec.Struct, frozen=True, omit_defaults=True):
    """The order was executed, or has failed."""

    member: Member | None = None
    error: str | None = None
    libraries: tuple[str, ...] = ()
    differences: Differences | None = None
    versions: dict[str, str] = {}


# These functions use `json`, because paths and environment variables can contain surrogates, which msgspec rejects.


def encode(line: Order | Answer | tuple[str, ...]) -> bytes:
    """Encode an order or answer as a line."""
    return json.dumps(msgspec.to_builtins(line, enc_hook=str)).encode() + b"\n"


def decode_order(line: bytes) -> Order:
    """Decode a line of stdin."""
    order: Order = msgspec.convert(json.loads(line), Order, dec_hook=lambda kind, value: kind(value))
    return order


def decode_answer(line: bytes) -> Answer:
    """Decode a line of stdout."""
    return msgspec.convert(json.loads(line), Answer)
