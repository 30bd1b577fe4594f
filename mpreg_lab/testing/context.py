"""AsyncTestContext: shut down the servers, clients and tasks of a test, even if it fails."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from typing import Any, Self, TypeVar

from mpreg_lab.errors import ClusterError

from .clients import ServerClient
from .servers import Server, ServerSettings

T = TypeVar("T")

_PATIENCE_S = 5.0
_ENDS = ("stop", "disconnect", "shutdown", "close", "aclose")
"""The methods that end an object, in order of preference."""


class AsyncTestContext:
    """Ends the objects of a test: first tasks, then clients, then servers, each in reverse order.

    ```python
    async with AsyncTestContext() as context:
        server = await context.serve(resources={"gpu"})
        client = await context.connect(server)
        context.spawn(client.call("train"))
    ```

    Append objects that you have created elsewhere to the lists.

    Attributes:
        servers: Objects that can be stopped: Server, LocalCluster.
        clients: Objects that can be disconnected or closed: ServerClient, Client, AsyncClient.
        tasks: Tasks, which are cancelled. Exceptions of tasks that were never awaited are raised on exit.

    Raises:
        ExceptionGroup: On exit, with all errors of the clean-up. If the test itself has failed, its exception is
            raised, with these errors in its notes.
    """

    def __init__(self) -> None:
        self.servers: list[Any] = []
        self.clients: list[Any] = []
        self.tasks: list[asyncio.Task[Any]] = []

    async def serve(self, settings: ServerSettings | None = None, **fields: Any) -> Server:
        """Start a server and add it to `servers`.

        Args:
            fields: The fields of ServerSettings, instead of `settings`.
        """
        server = Server(ServerSettings(**fields) if settings is None else settings)
        self.servers.append(server)
        self.spawn(server.server(), name=f"serves {server.name}")
        return await server.ready()

    async def connect(self, where: Server | str | int) -> ServerClient:
        """Connect to a server, an address or a port on this machine, and add the client to `clients`."""
        client = ServerClient(where)
        self.clients.append(client)
        return await client.connect()

    def spawn(self, work: Coroutine[Any, Any, T], *, name: str | None = None) -> asyncio.Task[T]:
        """Start a task and add it to `tasks`."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self.tasks.append(task)
        return task

    @property
    def empty(self) -> bool:
        """Whether all lists are empty."""
        return not (self.servers or self.clients or self.tasks)

    async def close(self) -> None:
        """End all objects and clear the lists.

        Raises:
            ExceptionGroup: With all errors of the clean-up.
        """
        problems: list[Exception] = []
        async with AsyncExitStack() as stack:  # Continues even if the clean-up itself is cancelled.
            for thing in (*self.servers, *self.clients, *self.tasks):
                stack.push_async_callback(_end, thing, problems)
        for owned in (self.servers, self.clients, self.tasks):
            owned.clear()
        if problems:
            raise ExceptionGroup("the teardown of the test context failed", problems)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, frames: object) -> None:
        try:
            await self.close()
        except ExceptionGroup as group:
            if error is None:
                raise
            for problem in group.exceptions:
                error.add_note(f"the teardown failed too: {type(problem).__name__}: {problem}")


async def _end(thing: Any, problems: list[Exception]) -> None:
    ending = _end_task(thing) if isinstance(thing, asyncio.Future) else _end_other(thing)
    (outcome,) = await asyncio.gather(ending, return_exceptions=True)
    if isinstance(outcome, Exception):
        problems.append(outcome)


async def _end_task(task: asyncio.Future[Any]) -> None:
    if not task.done():
        loop = task.get_loop()
        if loop is not asyncio.get_running_loop():
            if not loop.is_closed():
                loop.call_soon_threadsafe(task.cancel)
            return
        task.cancel()
        await asyncio.wait((task,), timeout=_PATIENCE_S)
        if not task.done():
            raise ClusterError(f"{task!r} was cancelled and has not ended after {_PATIENCE_S:g} s")
    if (error := unseen_error(task)) is not None:
        raise error


def unseen_error(task: asyncio.Future[Any]) -> BaseException | None:
    """Return the exception of a task that has died, unless it was retrieved before, as by a test that expects it."""
    is_unseen = getattr(task, "_log_traceback", True)  # asyncio records that.
    return task.exception() if is_unseen and task.done() and not task.cancelled() else None


async def _end_other(thing: Any) -> None:
    for name in _ENDS:
        if (end := getattr(thing, name, None)) is not None:
            ended = end()
            if inspect.isawaitable(ended):
                await ended
            return
    raise ClusterError(f"{thing!r:.60} cannot be ended: it has none of the methods {', '.join(_ENDS)}")
