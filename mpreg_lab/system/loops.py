"""Event loops on which nodes can listen, and the signals that end a node."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from mpreg_lab import runtime

from . import clock

T = TypeVar("T")

_WAKE_S = 0.2


class _WindowsLoop(asyncio.SelectorEventLoop):
    """The default loop of Windows cannot watch sockets, and its clock can be too coarse for the durations of steps."""

    def __init__(self) -> None:
        super().__init__()
        self._clock_resolution = clock.RESOLUTION_S  # Timers are called this much too early.

    def time(self) -> float:
        return clock.monotonic()


if sys.platform == "win32":
    StandardLoop = asyncio.ProactorEventLoop
else:

    class StandardLoop(asyncio.SelectorEventLoop):
        """Python's own loop, which also works under another policy, such as that of uvloop."""

        async def _make_subprocess_transport(self, *args: Any, **kwargs: Any) -> Any:
            # Up to Python 3.13, the loop asks the policy for a watcher of child processes, and uvloop has none.
            with suppress(NotImplementedError):
                return await super()._make_subprocess_transport(*args, **kwargs)  # type: ignore[misc]  # private
            connected = self.create_future()
            transport = vars(asyncio.unix_events)["_UnixSubprocessTransport"](self, *args, waiter=connected, **kwargs)
            process = transport.get_extra_info("subprocess")

            def watch() -> None:
                code = process.wait()
                with suppress(RuntimeError):  # The loop was closed.
                    self.call_soon_threadsafe(transport._process_exited, code)

            try:
                await connected
            except BaseException:
                transport.close()
                raise
            finally:
                runtime.Thread(target=watch, name="mpreg-child", daemon=True).start()
            return transport


def new_loop() -> asyncio.AbstractEventLoop:
    """Return a loop that can watch sockets, and whose time is that of `clock.monotonic`.

    It does not follow the policy: uvloop has a coarse clock, and bypasses the socket that limits handshakes.
    """
    return _WindowsLoop() if sys.platform == "win32" else StandardLoop()


def exact_clock(loop: asyncio.AbstractEventLoop) -> Callable[[], float]:
    """Return the clock of any loop, or an exact one with another origin if that of the loop is coarse."""
    return clock.monotonic if clock.IS_COARSE and type(loop).time is asyncio.BaseEventLoop.time else loop.time


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, on such a loop."""
    with asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(coroutine)


def on_request_to_end(callback: Callable[[], object]) -> None:
    """Call a function on the running loop after Ctrl-C, SIGTERM or Ctrl-Break. The loop must be on the main thread."""
    loop = asyncio.get_running_loop()
    if sys.platform == "win32":

        def handle(*_: object) -> None:
            if loop.is_closed():
                raise KeyboardInterrupt
            loop.call_soon_threadsafe(callback)

        def wake() -> None:  # Signals do not interrupt `select`.
            loop.call_later(_WAKE_S, wake)

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK):
            signal.signal(number, handle)
        wake()
    else:
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, callback)
