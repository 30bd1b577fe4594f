"""A connection to a Dask scheduler, with the agent installed there and on its workers."""

from __future__ import annotations

import asyncio
import functools
import hashlib
import logging
import sys
from collections.abc import Callable, Collection, Hashable, Sequence
from contextlib import AsyncExitStack, suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import dask.config
import distributed
from distributed.comm.core import CommClosedError, FatalCommClosedError, connect
from distributed.core import send_recv

from mpreg_lab import runtime
from mpreg_lab.errors import ConnectError
from mpreg_lab.node.execution.caller import INLINE_BYTES
from mpreg_lab.step_context import release_slot
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.values.inspection.distributions import version_of

from .agent.pipe import Stored
from .session import Session
from .uploads import Contents, Uploads
from .wire import Frame, Wire

_CONNECT_S = 10
_CLOSE_S = 5
_END_OF_REQUEST = {"padding": "\r\n\r\n"}
"""Dask ignores this part of a handshake. A web server, which would wait for more, refuses the request at once."""
_OTHER_PORT = (
    "It may be the dashboard of Dask (port 8787 by default) or another server. Use the address that `dask scheduler` "
    "prints (port 8786 by default), with its protocol"
)

_PACKAGE = Path(__file__).parents[2]
_FILES = [
    _PACKAGE / "system" / "bare_children.py",
    _PACKAGE / "system" / "memory_files.py",
    *[Path(__file__).with_name("agent") / f"{name}.py" for name in ("pipe", "internals", "held", "host")],
]
_SOURCES = {file.stem: file.read_text("utf-8").replace("from mpreg_lab.system.", "from .") for file in _FILES}
_NAME = f"mpreg_agent_{hashlib.sha256(repr(_SOURCES).encode()).hexdigest()[:12]}"
_LOAD = """
import sys, types
package = sys.modules.setdefault(name, types.ModuleType(name))
for part, source in sources.items():
    if not hasattr(package, part):
        module = types.ModuleType(f"{name}.{part}")
        module.__package__ = name
        exec(compile(source, f"<mpreg_lab agent {part}>", "exec"), vars(module))
        setattr(package, part, sys.modules.setdefault(module.__name__, module))
"""
exec(_LOAD, {"name": _NAME, "sources": _SOURCES})  # noqa: S102  # this package's own modules

# The modules of the agent under the names that they have on the scheduler and the workers, where pickle must find them.
if TYPE_CHECKING:
    from .agent import held, host, internals
else:
    held, host, internals = (sys.modules[f"{_NAME}.{part}"] for part in ("held", "host", "internals"))

__all__ = ["Connection", "held", "host", "internals", "is_in_process", "scheduler_of"]


class _InAgent:
    """Is unpickled as an expression in the agent, also where that has not been loaded."""

    name = _NAME
    idempotent = True

    def __init__(self, expression: str) -> None:
        self._expression = expression

    def __reduce__(self) -> tuple[Any, ...]:
        text = f"exec(load) or __import__('sys').modules[name].{self._expression}"
        return eval, (text, {"load": _LOAD, "name": _NAME, "sources": _SOURCES})


class _OnScheduler(_InAgent, distributed.SchedulerPlugin):
    pass


class _OnWorkers(_InAgent, distributed.WorkerPlugin):
    pass


def _without_slot(sync: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(sync)
    def wait(*args: Any, **options: Any) -> Any:
        with release_slot():
            return sync(*args, **options)

    return wait


_waits_of_clients = Patches({"distributed": lambda module: [Patch(module.Client, "sync", _without_slot)]})
"""On a worker in this process, `compute()` in a step uses the program's client. Its tasks need the step's thread."""


class Connection:
    """A session with a scheduler. Must be used on the loop on which it was created.

    Args:
        security: A `distributed.Security`, its arguments as a dict, or None.
        is_near: Whether the workers are on this machine. Values then do not pass through the scheduler.
        on_event: Called with this connection, and the verb and the arguments of each event of the `Relay`.

    Attributes:
        client: The Dask client.
        session: The id of the session.
        takers: The addresses of the workers that may receive the uploads for tasks.
    """

    client: Any

    def __init__(self, address: str, security: Any, on_event: Callable[..., object], *, is_near: bool) -> None:
        self.address = address
        self.session = runtime.token_hex(16)
        self.wire = Wire(by_reference=is_in_process(address))
        self.takers: set[str] = set()
        self.uploads = Uploads(self._store, is_near=is_near)
        self._security = distributed.Security(**security) if isinstance(security, dict) else security  # type: ignore[no-untyped-call]
        self._numbers = count()
        self.is_near = is_near
        self._on_event = on_event
        self._closing = AsyncExitStack()

    async def open(self) -> None:
        """Connect. The events for the present workers have arrived when this returns.

        Raises:
            ConnectError: If no scheduler answers, or the version of Dask does not fit.
        """
        opened = asyncio.Event()

        def take(event: tuple[Any, ...]) -> None:
            opened.set() if event[0] == "opened" else self._on_event(self, *event)

        def session_here(*args: Any) -> Session:
            _waits_of_clients.hold(self)
            return Session(*args, wire=self.wire)

        host.programs[self.session] = session_here
        self._closing.callback(_waits_of_clients.release, self)
        self._closing.callback(host.programs.pop, self.session)
        try:
            await self._knock()
            client = self.client = await distributed.Client(  # type: ignore[no-untyped-call]  # it has no hints
                self.address,
                security=self._security,
                asynchronous=True,
                timeout=_CONNECT_S,
                set_as_default=False,
                direct_to_workers=self.is_near,
            )
            self._closing.push_async_callback(self._close_client)
            # Dask cancels all futures when it loses its connection, or when its cluster is restarted.
            self._sentinel = self.future(("session", self.session))
            client.subscribe_topic(self.session, take)
            if problem := internals.misfit({"client": client, "future": self._sentinel}):
                raise NotImplementedError(problem)
            internals.send_promptly(client)
            await client.register_plugin(_OnScheduler("internals.Relay()"), name=_NAME)
            await client.register_plugin(_OnWorkers("host.Host()"), name=_NAME)
            await getattr(client.scheduler, internals.OPEN)(session=self.session, client=client.id)
            await asyncio.wait_for(opened.wait(), _CONNECT_S)
        except ConnectError:
            raise
        except (OSError, TimeoutError, ValueError) as exc:
            raise ConnectError(
                f"no Dask scheduler answers at {self.address!r}: {exc}. Start one with `dask scheduler`, or launch "
                "workers on this machine: DaskCluster(3)"
            ) from exc
        except NotImplementedError as exc:
            raise ConnectError(f"the Dask cluster at {self.address!r} cannot be used: {exc}") from exc
        except (TypeError, ImportError) as exc:
            raise ConnectError(
                f"the Dask scheduler at {self.address!r} does not understand distributed {version_of('distributed')}: "
                f"{exc}. Install the same version here as there"
            ) from exc

    async def _knock(self) -> None:
        """Check that a scheduler answers, because a Dask client that cannot connect does not clean up completely."""
        security = self._security or distributed.Security()  # type: ignore[no-untyped-call]  # it has no hints
        arguments = security.get_connection_args("client")
        if self.address.startswith(("tls://", "wss://")) and arguments.get("ssl_context") is None:
            raise NotImplementedError(
                "its address needs TLS, but no certificates were given. Pass security=distributed.Security(...) to "
                "DaskCluster, or pass a connected distributed.Client instead of the address"
            )
        try:
            # The timeout of Dask does not cover its handshake. It ends first, if no connection is accepted.
            async with asyncio.timeout(_CONNECT_S + 1):
                comm = await connect(self.address, _CONNECT_S, handshake_overrides=_END_OF_REQUEST, **arguments)  # type: ignore[no-untyped-call]
        except TimeoutError:
            raise ConnectError(
                f"{self.address!r} accepts connections, but no Dask scheduler has answered there in {_CONNECT_S} s. "
                f"{_OTHER_PORT}"
            ) from None
        except FatalCommClosedError:  # It says what is wrong with TLS.
            raise
        except MemoryError, OverflowError, CommClosedError:  # Dask takes the first bytes of the answer for a length.
            raise ConnectError(f"the server at {self.address!r} is no Dask scheduler. {_OTHER_PORT}") from None
        try:
            identity = await asyncio.wait_for(send_recv(comm, op="identity"), _CONNECT_S)
        finally:
            await comm.close()
        if "scheduler" in identity:
            raise ConnectError(
                f"{self.address!r} is a Dask worker. Connect to its scheduler: {identity['scheduler']!r:.200}"
            )
        if "workers" not in identity:
            raise ConnectError(
                f"{self.address!r} is the nanny of a Dask worker. Connect to the scheduler (port 8786 by default)"
            )

    async def close(self) -> None:
        """End the session. Dask releases its results. May be called twice."""
        await self._closing.aclose()

    async def _close_client(self) -> None:
        if self.client.status == "running":
            self.client.unsubscribe_topic(self.session)

        def is_news(record: logging.LogRecord) -> bool:
            """If the user has closed the scheduler, Dask logs the end of our attempts to reconnect as an error."""
            return not str(record.msg).startswith("Failed to reconnect")

        logger = logging.getLogger("distributed.client")
        logger.addFilter(is_news)
        try:
            with suppress(OSError, TimeoutError):
                await asyncio.wait_for(self.client.close(), _CLOSE_S)
        finally:
            logger.removeFilter(is_news)

    @property
    def is_lost(self) -> bool:
        """Whether the session has ended, with all its tasks and results."""
        return bool(self._sentinel.status == "cancelled")

    async def lost(self) -> None:
        """Wait until `is_lost`."""
        await internals.done(self._sentinel)

    def future(self, key: tuple[Any, ...]) -> Any:
        """Return the future of a value that a worker has stored. The value is released with the future."""
        return distributed.Future(key, self.client)

    def submit(self, tasks: list[tuple[Frame, list[Any], str]], **options: Any) -> list[Any]:
        """Submit `host.run` with these arguments, after all earlier tasks. Return the futures. See `Client.map`."""
        columns = map(list, zip(*tasks, strict=True))
        with _any_size():  # With `pure`, Dask would hash the text of all frames, although the keys are given.
            futures: list[Any] = self.client.map(host.run, *columns, pure=False, fifo_timeout="0 ms", **options)
        return futures

    async def _store(self, values: list[Stored], workers: Collection[str]) -> list[Any]:
        """Give Dask values, and return their futures."""
        by_key = {(f"argument-{runtime.token_hex(4)}", self.session, next(self._numbers)): each for each in values}
        if workers:
            with suppress(OSError, KeyError):  # The worker has just left.
                data = {key: held.Held(value) for key, value in by_key.items()}
                futures = await self.client.scatter(data, workers=[*workers], timeout=1)
                return [futures[key] for key in by_key]
        # Without workers, only a task can hold a value. The scheduler then keeps a copy.
        with _any_size():
            submit = functools.partial(self.client.submit, held.Held, pure=False)
            return [submit([*map(bytes, value)], key=key) for key, value in by_key.items()]

    async def usage(self) -> dict[str, Any]:
        """Return the fields of `members.Usage` for each worker, by address. Raises OSError without a scheduler."""
        found: dict[str, Any] = await getattr(self.client.scheduler, internals.USAGE)()
        return found

    def tell(self, operation: str, **arguments: Any) -> None:
        """Send a message to the relay, after the tasks that have been submitted."""
        internals.tell(self.client, operation, **arguments)

    async def open_session(self, worker: str) -> tuple[str, str, bool]:
        """Begin the session on a worker. See `host.open_session`, whose packages this sends."""
        function = _InAgent("host.open_session")
        needs = await asyncio.to_thread(_needs)
        machine, missing, problem, is_unguarded = await self._run(worker, function, self.session, [], needs, [])
        names: list[str] = []
        while missing:
            names = sorted({*names, *missing})
            contents: Contents = {}
            for name in names:
                _, found = self.uploads.take_from([await asyncio.to_thread(_archive_of, name)], 0)
                self.uploads.keep_for(("package", name), found)
                contents |= found
            opened = await self._run_with(worker, host.open_session, contents, needs, names)
            machine, missing, problem, is_unguarded = opened
        return machine, problem, is_unguarded

    async def call(self, worker: str, verb: str, *args: Any) -> Any:
        """Await a method of the `Session` on a worker. Raises OSError if the worker cannot be reached."""
        return await self._run_patiently(worker, host.call, self.session, verb, *args)

    async def call_with(
        self,
        worker: str,
        verb: str,
        values: Sequence[Stored],
        *args: Any,
        owners: Collection[Hashable] = (),
        limit_bytes: int | None = None,
    ) -> Any:
        """Like `call`, with packed values. The method first receives their large parts, and then the rest of each.

        Args:
            owners: See `Uploads.keep_for`.
            limit_bytes: Parts above this size are large. None: as for arguments.
        """
        limit_bytes = limit_bytes or INLINE_BYTES
        marked = []
        contents: Contents = {}
        for value in values:
            rest, found = (value, {}) if self.is_near else self.uploads.take_from(value, limit_bytes)
            marked.append([*map(bytes, rest)])
            contents |= found
        for owner in owners:
            self.uploads.keep_for(owner, contents)
        if not owners:
            self.uploads.keep(contents, limit_bytes)
        return await self._run_with(worker, host.call_with, contents, verb, marked, *args)

    async def _run_with(self, worker: str, function: Any, contents: Contents, *args: Any) -> Any:
        """Call a function of the host with uploads, which it fetches from the workers that have them."""
        if not all(upload.is_stored for upload in contents):
            # The first worker that answers receives them. All others would wait for a frozen one.
            await self._run_patiently(worker, host.environment)
            await self.uploads.send(contents, [worker])
        keys = [upload.future.key for upload in contents]
        answer = await self._run_patiently(worker, function, self.session, keys, *args)
        if answer != host.UNAVAILABLE:
            return answer
        copies = [[*map(bytes, content)] for content in contents.values()]
        return await self._run_patiently(worker, function, self.session, copies, *args)

    async def _run_patiently(self, worker: str, function: Any, *args: Any) -> Any:
        while True:
            try:
                return await self._run(worker, function, *args)
            except OSError as error:
                # A task that holds the GIL keeps its worker from accepting connections. The order was not delivered.
                if not str(error).startswith("Timed out"):
                    raise

    async def excerpt(self, key: Any, rows: tuple[int, int, str]) -> Any:
        """Return the part of a value that a view shows, as plain data. None: no worker has the value."""
        holders = (await self.client.scheduler.who_has(keys=[key])).get(key)
        return await self._run(holders[0], host.excerpt, self.session, key, rows) if holders else None

    async def empty_copies(self, keys: Sequence[Any]) -> dict[Any, Stored]:
        """Return the packed `empty_copy` of values that workers have, by key. Raises TimeoutError if one is busy."""
        by_worker: dict[str, list[Any]] = {}
        for key, holders in (await self.client.scheduler.who_has(keys=keys)).items() if keys else ():
            if holders:
                by_worker.setdefault(holders[0], []).append(key)
        asked = [self._run(worker, host.empty_copies, self.session, own) for worker, own in by_worker.items()]
        answers = await asyncio.wait_for(asyncio.gather(*asked), _CONNECT_S)
        return {key: copy for answer in answers for key, copy in answer}

    async def _run(self, worker: str, function: Any, *args: Any) -> Any:
        return (await self.client.run(function, *args, workers=[worker]))[worker]


def _any_size() -> Any:
    """Suppress the warning about large graphs. Its advice is for those who build them."""
    return dask.config.set({"distributed.admin.large-graph-warning-threshold": "1 PB"})


def scheduler_of(where: object) -> tuple[str | None, Any]:
    """Return the address and the security of an address, a client or a cluster. None: it is none of these.

    Raises:
        ConnectError: If it is a client that was closed.
    """
    if isinstance(where, str):
        return where, None
    if isinstance(where, distributed.Client):
        if where.scheduler is None or where.status == "closed":
            raise ConnectError(
                "this Dask client is not connected. Pass the address of its scheduler, or another client"
            )
        return where.scheduler.address, where.security
    address = getattr(where, "scheduler_address", None)
    return None if address is None else str(address), getattr(where, "security", None)


def is_in_process(address: str) -> bool:
    """Return whether the workers of a scheduler can only be in this process."""
    return address.startswith("inproc:")


@functools.cache
def _needs() -> dict[str, str]:
    libraries = dict.fromkeys(host.LIBRARIES, "")
    return {**host.environment(), **libraries, host.PACKAGE: host.digest_of(_PACKAGE)}


_archive_of = functools.cache(host.archive_of)
