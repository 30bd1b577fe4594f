"""Gives each worker thread a loop for `asyncio.get_event_loop()`, which Python only creates on the main thread."""

from __future__ import annotations

import asyncio
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.system.loops import StandardLoop


class _LazyLoop(StandardLoop):
    """An event loop that is set up on first use. Each has three file descriptors, and few steps need one."""

    _is_set_up = False

    def __init__(self) -> None:
        self._set_up_lock = runtime.RLock()

    def __getattr__(self, name: str) -> Any:
        with self._set_up_lock:  # A step may start the loop on another thread, and give it work at once.
            if not self._is_set_up:
                self._is_set_up = True
                assigned = vars(self).copy()  # For example by `set_exception_handler`.
                super().__init__()
                vars(self).update(assigned)
        return object.__getattribute__(self, name)

    def is_closed(self) -> bool:
        return self._is_set_up and super().is_closed()

    def __del__(self) -> None:
        """Do not warn: a node process ends without waiting for its threads."""


class StepLoop:
    """The event loop of the steps on one thread. It lasts, so that their async clients keep working."""

    def __init__(self) -> None:
        self._loop: _LazyLoop | None = None
        # The threads of the simulator and of a browser tab share one real thread, and its loop.
        self._has_own_thread = runtime.loop is None

    def provide(self) -> None:
        """Give this thread a loop, unless it has one. An earlier step may have closed it, or called `asyncio.run`."""
        if not self._has_own_thread or (self._loop is not None and _has_open_loop()):
            return
        if self._loop is None or self._loop.is_closed():
            self._loop = _LazyLoop()
        asyncio.set_event_loop(self._loop)

    def close(self) -> None:
        """Release what the loop has opened. A step may have left it running on another thread."""
        if self._loop is not None and self._loop._is_set_up and not self._loop.is_running():
            self._loop.close()


def _has_open_loop() -> bool:
    try:
        return not asyncio.get_event_loop().is_closed()
    except RuntimeError:
        return False
