"""Detect servers, clients, clusters, tasks, threads and sockets that a test has leaked."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import re
import sys
import sysconfig
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import AbstractAsyncContextManager
from typing import Any
from urllib.parse import urlsplit

from mpreg_lab.cluster.local import AUTOMATIC, AUTOMATIC_THREADS, running_clusters
from mpreg_lab.cluster.templates import discard_template
from mpreg_lab.system.processes import open_sockets
from mpreg_lab.values.inspection.libraries import is_library

from .clients import connected_clients
from .clock import awaited_at
from .kept_connections import Ends, connections_of, serves_one_of
from .servers import running_servers

_LIBRARY = sysconfig.get_path("stdlib") + os.sep
_END_S = 1.0
"""How long to wait for tasks, threads and sockets that are about to end."""
_LOOK_AGAIN_S = 0.002
_OF_LOOPS = "asyncio_"
"""The threads of a loop's own pool live as long as the loop."""
_OF_CALLS = ("mpreg-worker-", "mpreg-output", "mpreg-cleans-up", "mpreg-async-variant")
"""Our threads for calls. A call goes on after its timeout or cancellation, and a test cannot end it.

A server or a cluster that was never stopped is reported as such.
"""

_OF_CLIENTS, _OF_ASYNC_CLIENTS = "mpreg-client", "mpreg reads "
"""The name of a Client's thread, and the prefix of the name of an AsyncClient's reader task."""


class LeakWarning(UserWarning):
    """A test has leaked a resource."""


class Watch:
    """Records the existing resources, and later reports new ones.

    Args:
        fixtures: The values of the fixtures that outlive the test. They may keep connections.
    """

    def __init__(self, fixtures: Collection[object] = ()) -> None:
        self._fixtures = fixtures
        self._actors = running_servers()
        self._clients = connected_clients()
        self._clusters = running_clusters()
        self._threads = set(threading.enumerate())
        self._sockets = open_sockets().keys()
        urls = [server.url for server in self._actors]
        urls += [member.url for cluster in self._clusters for member in cluster.nodes.values()]
        self._ports = {str(urlsplit(url).port) for url in urls if url}
        self._tasks: list[str] = []
        self._test: asyncio.Task[Any] | None = None

    @property
    def awaited(self) -> str:
        """The location where an interrupted async test was waiting. Empty if it was not interrupted."""
        return "" if self._test is None else awaited_at(self._test)

    def watching(
        self, test: Callable[..., Awaitable[Any]], owned: AbstractAsyncContextManager[Any]
    ) -> Callable[..., Any]:
        """Wrap an async test to record the tasks that it leaves on its loop.

        Args:
            owned: A context in which the test runs. Tasks that it ends are not leaks.
        """

        @functools.wraps(test)
        async def watched(*args: Any, **kwargs: Any) -> Any:
            __tracebackhide__ = True
            before = _tasks()
            with contextlib.suppress(RuntimeError):
                self._test = asyncio.current_task()
            try:
                async with owned:
                    return await test(*args, **kwargs)
            finally:
                if left := _tasks() - before:
                    # For example, the task of a server that was told to end but not awaited.
                    await asyncio.wait(left, timeout=_END_S)
                self._tasks += [_told(task) for task in _tasks() - before]

        return watched

    def left(self) -> list[str]:
        """Return one line per leak. Leaked servers, clients and clusters are stopped, to protect the next test."""
        found = [*self._tasks, *self._ended()]
        discard_template()  # The test has not asked for it, and the next cell starts another.
        kept = connections_of(self._fixtures) if self._fixtures and self._new_sockets(0.0, set()) else set()
        late_s = time.monotonic() + _END_S
        exempt = (_OF_LOOPS, *_OF_CALLS)
        for thread in set(threading.enumerate()) - self._threads:
            if not thread.name.startswith(exempt) and not _is_of_library(thread) and not serves_one_of(thread, kept):
                thread.join(max(0.0, late_s - time.monotonic()))
                if thread.is_alive() and not _is_of_library(thread):
                    found.append(_told_thread(thread))
        return found + [f"socket {told} is open" for told in self._new_sockets(late_s, kept)]

    def _new_sockets(self, late_s: float, kept: set[Ends]) -> list[str]:
        """Return new sockets that stay open. The peer of a closed connection may still be closing its own socket."""
        while True:
            new = [
                told
                for number, told in open_sockets().items()
                # Servers that outlive the test can open connections to each other at any time.
                if number not in self._sockets
                and not self._ports.intersection(re.findall(r":(\d+)\b", told))
                and frozenset(re.findall(r"\S+:\d+", told)) not in kept
            ]
            if not new or time.monotonic() >= late_s:
                return new
            # There is no notification when a socket is closed, so poll.
            time.sleep(_LOOK_AGAIN_S)

    def _ended(self) -> Iterator[str]:
        for client in connected_clients() - self._clients:
            yield f"client of {client.url} is connected: await client.disconnect()"
            client.close()
        for server in running_servers():
            if server not in self._actors:
                yield f"{server!r} was never stopped: await server.stop(), or append it to test_context.servers"
                server.close()
        for cluster in running_clusters():
            if cluster not in self._clusters:
                # The test has not asked for those of `parallel_map`.
                if cluster.name not in (AUTOMATIC, AUTOMATIC_THREADS):
                    yield f"cluster {cluster.name!r} was never stopped: cluster.stop(), or `with LocalCluster(...)`"
                cluster.stop()


def _tasks() -> set[asyncio.Task[Any]]:
    """Return the tasks of the running loop. Empty if it is not an asyncio loop."""
    with contextlib.suppress(RuntimeError):
        return asyncio.all_tasks()
    return set()


def _told(task: asyncio.Task[Any]) -> str:
    if task.get_name().startswith(_OF_ASYNC_CLIENTS):
        url = task.get_name().removeprefix(_OF_ASYNC_CLIENTS)
        return f"AsyncClient of {url} is connected: await client.close(), or `async with AsyncClient(...)`"
    work = task.get_coro()
    stack = task.get_stack(limit=1)
    place = awaited_at(task) or (f"{stack[0].f_code.co_filename}:{stack[0].f_lineno}" if stack else "its first line")
    name = getattr(work, "__qualname__", repr(work))
    hint = "cancel and await it, or append it to test_context.tasks"
    return f"task {task.get_name()!r} ({name}) has not ended at {place}: {hint}"


def _is_of_library(thread: threading.Thread) -> bool:
    """Whether a thread belongs to a library or a pool, and is in no code of the user. Tests cannot end these."""
    frame = sys._current_frames().get(thread.ident or 0)
    if frame is None:  # It has ended, or native code has started it.
        return True
    packages = {str(each.f_globals.get("__name__")).partition(".")[0] for each, _ in traceback.walk_stack(frame)}
    if "mpreg_lab" in packages or not all(map(is_library, packages)):
        return False
    # Libraries keep pools of the standard library. Its other threads, such as a Timer, are those of the test.
    return not packages <= sys.stdlib_module_names - {"concurrent", "multiprocessing"}


def _told_thread(thread: threading.Thread) -> str:
    if thread.name == _OF_CLIENTS:
        return "a Client is connected: client.close(), or `with Client(...)`"
    return f"thread {thread.name!r} runs: {_where(thread)}"


def _where(thread: threading.Thread) -> str:
    """Return the innermost frame outside the standard library, if there is one."""
    frame = innermost = sys._current_frames().get(thread.ident or 0)
    while frame is not None and frame.f_code.co_filename.startswith((_LIBRARY, "<")):
        frame = frame.f_back
    frame = frame or innermost
    return "it has just ended" if frame is None else f"{frame.f_code.co_filename}:{frame.f_lineno}"
