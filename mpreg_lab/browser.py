"""Clusters in a browser tab. `import mpreg_lab` loads this module there, and only there.

Python in a browser (Pyodide) has one thread and no sockets. With JavaScript Promise Integration, it can suspend a stack
until a promise is resolved. `install` uses this for the primitives from which `threading` builds everything else, so
threads, queues and futures work as usual. Only one thread runs at a time, until it waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import queue
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from importlib.machinery import ModuleSpec, PathFinder
from itertools import count
from secrets import token_hex
from typing import TYPE_CHECKING, Any

from js import BroadcastChannel, Promise
from pyodide.ffi import can_run_sync, create_proxy, run_sync
from pyodide_js import loadPackagesFromImports

if TYPE_CHECKING:
    from mpreg_lab.transport.base import MemoryConnection
    from mpreg_lab.transport.websocket import Accept

__all__ = ["install", "receive"]

_TURN_S = 0.01
"""How long the event loop runs before other threads have a turn, if it is never idle."""

_page = asyncio.get_event_loop()
_main = threading.get_ident()
_idents = count(_main + 1)
_ident = _main  # of the running thread
_channels: dict[str, Any] = {}  # A channel that nothing refers to receives no messages.


def _suspend(promise: Any) -> Any:
    """Let other threads and the page run until the promise is resolved. Return its value."""
    global _ident
    if not can_run_sync():
        raise RuntimeError(
            "Python cannot wait here. Use a browser with JavaScript Promise Integration: Chrome or Edge from version "
            "137, Firefox from 153, Safari from 27"
        )
    ident, loop = _ident, asyncio._get_running_loop()
    _leave()
    try:
        return run_sync(promise)
    finally:
        _ident = ident
        asyncio._set_running_loop(loop)


def _leave() -> None:
    """Callbacks of the page run on its event loop, in the main thread."""
    global _ident
    _ident = _main
    asyncio._set_running_loop(_page)


def _sleep(seconds: float) -> None:
    waiting = Promise.withResolvers()
    _page.call_later(seconds, waiting.resolve)
    _suspend(waiting.promise)


class _Lock:
    """Replaces _thread.lock."""

    def __init__(self) -> None:
        self._locked = False
        self._waiting: deque[Any] = deque()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if not self._locked:
            self._locked = True
            return True
        if not blocking or timeout == 0:
            return False
        waiting = Promise.withResolvers()
        self._waiting.append(waiting)
        timer = None if timeout < 0 else _page.call_later(timeout, self._give_up, waiting)
        try:
            return bool(_suspend(waiting.promise))
        finally:
            if timer is not None:
                timer.cancel()
            self._give_up(waiting)  # after an exception

    def _give_up(self, waiting: Any) -> None:
        with contextlib.suppress(ValueError):  # It has received the lock.
            self._waiting.remove(waiting)
            waiting.resolve(False)

    def release(self) -> None:
        if not self._locked:
            raise RuntimeError("release unlocked lock")
        if self._waiting:
            self._waiting.popleft().resolve(True)
        else:
            self._locked = False

    def locked(self) -> bool:
        return self._locked

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class _Handle:
    """Replaces _thread._ThreadHandle."""

    def __init__(self) -> None:
        self.ident = next(_idents)
        self._running = _Lock()

    def start(self, function: Callable[[], object]) -> None:
        self._running.acquire()
        _page.call_soon(self._run, function)

    def _run(self, function: Callable[[], object]) -> None:
        global _ident
        _ident = self.ident
        asyncio._set_running_loop(None)
        try:
            function()
        finally:
            self._running.release()
            _leave()

    def is_done(self) -> bool:
        return not self._running.locked()

    def join(self, timeout: float | None = None) -> None:
        if self._running.acquire(timeout=-1 if timeout is None else max(0, timeout)):
            self._running.release()


class _Loop(asyncio.BaseEventLoop):
    """An event loop in a thread. The page's own loop is slower, and a function that waits would not block it."""

    def __init__(self) -> None:
        super().__init__()
        self._selector = self  # which BaseEventLoop leaves to its subclasses
        self._woken = _Lock()
        self._waited_s = 0.0

    def select(self, timeout: float | None) -> tuple[()]:
        """Wait for the next timer or a call from another thread."""
        if timeout is None or timeout > 0:
            self._woken.acquire(False)
            self._woken.acquire(timeout=-1 if timeout is None else timeout)
        elif time.monotonic() < self._waited_s + _TURN_S:
            return ()
        else:
            _sleep(0)
        self._waited_s = time.monotonic()
        return ()

    def _process_events(self, _: object) -> None:
        """Do nothing: there are no sockets."""

    def _write_to_self(self) -> None:
        if self._woken.locked():
            self._woken.release()


class _Listener:
    """Accepts connections at an address that only this page can reach."""

    def __init__(self, network: _Network, url: str, accept: Accept) -> None:
        self._network, self.url, self.accept = network, url, accept

    async def close(self) -> None:
        self._network.listeners.pop(self.url, None)


class _Network:
    """Connects nodes and clients within the page."""

    def __init__(self) -> None:
        self.listeners: dict[str, _Listener] = {}
        self._ports = count(1024)

    def pair(self, name: str, other_name: str) -> tuple[MemoryConnection, MemoryConnection]:
        from mpreg_lab.transport.base import MemoryConnection

        return MemoryConnection.direct_pair(name, other_name)

    async def connect(self, url: str) -> MemoryConnection:
        from mpreg_lab.errors import ConnectError

        if url not in self.listeners:
            raise ConnectError(f"cannot connect to {url}: a browser tab reaches only its own clusters")
        end, other = self.pair("client", url)
        self.listeners[url].accept(other)
        return end

    def listen(self, url: str, accept: Accept) -> _Listener:
        url = f"{url.removesuffix(':0')}:{next(self._ports)}" if url.endswith(":0") else url
        self.listeners[url] = _Listener(self, url, accept)
        return self.listeners[url]


class _LibraryFinder:
    """Loads the libraries for tables and figures when they are first imported. They are large."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name not in ("matplotlib", "pandas") or not can_run_sync():
            return None
        _suspend(loadPackagesFromImports(f"import {name}"))
        return PathFinder.find_spec(name)


def receive(handle: Callable[[Any], object]) -> str:
    """Pass the messages of a new BroadcastChannel to a function. Return the name of the channel."""
    name = f"mpreg-{token_hex(8)}"
    _channels[name] = BroadcastChannel.new(name)
    _channels[name].onmessage = create_proxy(lambda event: _page.call_soon(handle, event.data.to_py()))
    return name


def install() -> None:
    """Make threads work, and give all clusters of the page one event loop and one network."""
    vars(threading).update(
        get_ident=lambda: _ident,
        Lock=_Lock,
        _allocate_lock=_Lock,
        _CRLock=None,  # `threading` then uses its own class, which is based on `_allocate_lock`
        _ThreadHandle=_Handle,
        _start_joinable_thread=lambda function, handle, daemon: handle.start(function),
    )
    import _threading_local  # uses the replaced names

    vars(threading)["local"] = _threading_local.local
    vars(queue)["SimpleQueue"] = vars(queue)["_PySimpleQueue"]
    vars(time).update(sleep=_sleep, thread_time=time.process_time)

    sys.meta_path.append(_LibraryFinder())

    from mpreg_lab import runtime

    loop = _Loop()
    runtime.loop, runtime.network = loop, _Network()
    threading.Thread(target=loop.run_forever, name="mpreg-loop", daemon=True).start()
