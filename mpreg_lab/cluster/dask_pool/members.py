"""The workers of Dask as the registry of functions sees them: each one is a node that it sends functions to."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec

from mpreg_lab import runtime
from mpreg_lab.client.library_check import other_version, versions_here
from mpreg_lab.cluster.launcher import Handle, Location
from mpreg_lab.cluster.sending.sent_functions import SentFunctions
from mpreg_lab.cluster.spec import NodeSpec
from mpreg_lab.errors import ClusterError, ConnectionLostError, FunctionError
from mpreg_lab.node.execution.module_copies import Differences
from mpreg_lab.node.functions import BUILTINS, describe, function_name
from mpreg_lab.node.gauge import Gauge
from mpreg_lab.protocol.messages import FunctionInfo, Member, Register
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.types import FunctionName
from mpreg_lab.values.packing.module_state import Place
from mpreg_lab.values.payload import Payload

from .agent.pipe import Stored
from .connection import Connection
from .directories import ANYWHERE, mark_of
from .packed_functions import forms_of
from .wire import stored

T = TypeVar("T")

BUILTIN_INFOS = {(name := function_name(function)): describe(function, name) for function in BUILTINS}
_LEAVES_S = 5.0
"""How long after a failed order the scheduler may take to report that its worker has left."""


class Usage(NamedTuple):
    """What a worker and its children use, for all programs. See `NodeStatus`."""

    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int
    results_bytes: int
    spilled_bytes: int


class WorkerHandle(Handle):
    """A worker, until it leaves or its child ends. It belongs to its Dask cluster, so `stop` leaves it running.

    Args:
        start: The location of the program when it created the cluster.
        directory: See `DaskCluster`.
        warn: Called with this worker and a text about it that follows its name.

    Attributes:
        machine: The name of its machine. Empty: not known yet.
        problem: Why it cannot run any step. Empty: it can, or will soon.
        problems: Why it cannot run some functions.
        wrong_directory: Why it cannot run steps in the program's directory, if it must.
        has_our_files: Whether steps begin in the program's directory, on its machine or because the user says so.
        tried_s: When it last began to load its session or functions again. See `DaskLauncher.try_again`.
        is_retiring: Whether it has left, but may still report the outcomes of its running steps.
        is_unguarded: Whether it has a memory limit that nothing enforces for its child.
        running: The number of chains that it has started and not ended.
        ended: The number of calls that have ended.
        is_ready: Whether it has received all functions after joining.
        restarts: How many of its children in a row have ended before they were ready.
        backlog: The last of its orders that the program has not waited for. It gets no steps until that has ended.
        usage, steps_per_s: None: not measured yet.
    """

    alive = True

    def __init__(
        self,
        spec: NodeSpec,
        address: str,
        connection: Connection,
        start: Location,
        directory: str | None,
        warn: Callable[[WorkerHandle, str], None],
    ) -> None:
        self.spec, self.address = spec, address
        self.machine = self.problem = self.wrong_directory = ""
        self.tried_s = runtime.monotonic()
        self.problems: dict[FunctionName, str] = {}
        self.running = self.ended = self.restarts = 0
        self.is_ready = self.is_retiring = self.is_unguarded = self.has_our_files = False
        self._rule = directory
        self.backlog: asyncio.Future[None] | None = None
        self.usage: Usage | None = None
        self.gauge = Gauge()
        self.steps_per_s: float | None = None
        self._connection, self._start, self._warn = connection, start, warn
        self._infos: dict[FunctionName, FunctionInfo] = dict(BUILTIN_INFOS)
        self._compared: set[str] = set()
        self._changes: tuple[Any, ...] = ()
        self._left: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._registering = asyncio.Lock()

    def __str__(self) -> str:
        return f"worker {self.spec.name!r} on {self.machine or self.address}"

    @property
    def member(self) -> Member:
        spec = self.spec
        return Member(spec.name, self.address, tuple(sorted(spec.resources)), tuple(self._infos.values()), spec.slots)

    def problem_with(self, functions: Iterable[FunctionName]) -> str:
        """Return why it cannot run these functions. Empty: it can."""
        return self.problem or self.wrong_directory or next(filter(None, map(self.problems.get, functions)), "")

    def forget_problems(self) -> set[FunctionName]:
        """Return the functions that it could not load, so that they can be sent again."""
        names = {*self.problems}
        self.problems.clear()
        self._infos = {name: info for name, info in self._infos.items() if name not in names}
        self._changes = ()
        self.wrong_directory = ""
        return names

    async def introduce(self, members: Sequence[Member], left: Sequence[Member]) -> None:
        """Do nothing, because Dask connects its workers."""

    async def stop(self) -> None:
        """Do nothing. The session ends with the connection to the scheduler."""

    kill = stop

    def pause(self) -> None:
        raise ClusterError("only the nodes of a LocalCluster can be paused")

    def leave(self) -> None:
        """Note that the worker has left its cluster."""
        self.alive = False
        if not self._left.done():
            self._left.set_result(None)

    async def open(self) -> None:
        """Begin the session, and set `machine` and `problem`. Raises ConnectionLostError if the worker leaves."""
        opened = await self._unless_left(self._connection.open_session(self.address))
        self.machine, self.problem, self.is_unguarded = opened

    async def call(self, verb: str, *args: Any) -> Any:
        """Give an order to the `Session`.

        Raises:
            ConnectionLostError: If the worker leaves.
            ClusterError: If the order fails for another reason.
        """
        return await self._unless_left(self._connection.call(self.address, verb, *args))

    async def call_with(self, verb: str, values: Sequence[Stored], *args: Any, **options: Any) -> Any:
        """Like `call`. See `Connection.call_with`."""
        return await self._unless_left(self._connection.call_with(self.address, verb, values, *args, **options))

    async def _unless_left(self, order: Awaitable[T]) -> T:
        ordered = asyncio.ensure_future(order)
        try:
            await asyncio.wait((ordered, self._left), return_when=asyncio.FIRST_COMPLETED)
            if ordered.done() and (error := ordered.exception()) is None:
                return ordered.result()
            await asyncio.wait((self._left,), timeout=_LEAVES_S)
            if self.alive:
                raise ClusterError(f"{self} does not answer: {type(error).__name__}: {error}") from error
            raise ConnectionLostError(f"{self} has left")
        finally:
            ordered.cancel()

    async def register(self, sent: SentFunctions) -> None:
        """Add functions. A worker that cannot load one is avoided for it, because others may have its library."""
        async with self._registering:  # An earlier version must not arrive later.
            try:
                problem = await self._load_functions(sent)
            except FunctionError as error:
                # A worker that joins is not awaited, so its steps report the error.
                self.problems |= {name: str(error) for name in sent.functions if name not in self._infos}
                raise
            if problem and len(sent.functions) > 1:
                raise FunctionError(problem)  # The registry then sends them one by one.
            for name, function in sent.functions.items():
                self._infos[name] = describe(function, name, sent.resources[name])
                self.problems.pop(name, None)
                if problem:
                    self.problems[name] = f"it cannot load the function {name!r}: {problem}. Install what it lacks"
                    await self.call("unregister", name)
                    self._warn(self, f"cannot load the function {name!r}, and will not run it: {problem}")

    async def _load_functions(self, sent: SentFunctions) -> str:
        if self._connection.wire.by_reference:
            return await self._load_by_reference(Payload(sent.functions))
        problem = ""
        forms = ([stored(payload)] for payload in sent.payloads()) if self._connection.is_near else forms_of(sent)
        for pieces in forms:
            if not (problem := await self.call_with("load", pieces, owners=sent.functions)):
                break
        return problem

    async def _load_by_reference(self, values: Payload) -> str:
        return str(await self.call("register", self._connection.wire.dump(Register("", values))))

    async def load(self, values: Payload) -> None:
        if self._connection.wire.by_reference:
            problem = await self._load_by_reference(values)
        else:
            problem = await self.call_with("load", [stored(values)])
        if problem:
            raise FunctionError(f"a value cannot be loaded on {self}: {problem}")

    async def unregister(self, name: FunctionName) -> None:
        async with self._registering:
            self._infos.pop(name, None)
            self._connection.uploads.keep_for(name, ())
            self.problems.pop(name, None)
            await self.call("unregister", name)

    async def compare_modules(
        self, digests: Mapping[Place, str], *, again: bool = False, deleted: Sequence[Place] = ()
    ) -> Differences:
        places = [(tuple(place), digest) for place, digest in digests.items()]
        answer = await self.call("compare", places, again, [*map(tuple, deleted)])
        return msgspec.msgpack.decode(answer, type=Differences)

    async def compare_libraries(self, libraries: Collection[str]) -> None:
        """Warn of libraries that the worker lacks, or has in another version than this process."""
        names = sorted({*libraries} - self._compared)
        self._compared.update(names)
        if not names:
            return
        there = await self.call("versions", names)
        here = await versions_here(names)
        for name, theirs in zip(names, there, strict=True):
            if theirs is None:
                self._warn(self, f"lacks the module {name}, so steps that import it fail there. Install it")
            elif text := other_version(name, theirs, here[name]):
                self._warn(self, text)

    async def relocate(self, location: Location) -> None:
        """Send what the program has changed since it created its cluster. Workers have their own values of the rest."""
        start, now = self._start, Location.here()
        directory = now.directory if self._rule in ("here", "job") or now.directory != start.directory else None
        changes = (
            directory,
            [entry for entry in now.import_path if entry not in start.import_path],
            sorted(now.since(start).environment.items()),
            None if now.umask == start.umask else now.umask,
            now.settings,
        )
        if changes == self._changes:
            return
        self._changes = changes
        exists, is_ours = await self.call("relocate", *changes, mark_of(now.directory), self._rule)
        # On another machine, an absolute path can mean another file.
        self.has_our_files = is_ours and (self._rule == "here" or self.machine == socket.gethostname())
        self.wrong_directory = ""
        if self._rule == "here" and not is_ours:
            self.wrong_directory = f"it lacks the working directory {directory}, or has another one there. {ANYWHERE}"
        elif not exists:
            self._warn(self, f"lacks the notebook's working directory {directory}, so steps begin in /")

    async def reload_modules(self) -> None:
        if problem := await self.call("reload"):
            user_line().warn(f"{self}: {problem}", UserWarning)
