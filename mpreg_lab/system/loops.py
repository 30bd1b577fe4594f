"""Event loops on which nodes can listen, and the signals that end a node."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")

_WAKE_S = 0.2


def new_loop() -> asyncio.AbstractEventLoop:
    """Return a loop that can watch sockets, which the default one of Windows cannot.

    It does not follow the policy: uvloop has a coarse clock, and bypasses the socket that limits handshakes.
    """
    return asyncio.SelectorEventLoop()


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
