"""Gives each worker thread a loop for `asyncio.get_event_loop()`, which Python only creates on the main thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from mpreg_lab import runtime


class _LazyLoop(asyncio.EventLoop):
    """An event loop that is set up on first use. Each has three file descriptors, and few steps need one."""

    _is_set_up = False

    def __init__(self, on_close: Callable[[], None]) -> None:
        self._set_up_lock = runtime.RLock()
        self._on_close = on_close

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

    def close(self) -> None:
        super().close()
        self._on_close()

    def __del__(self) -> None:
        """Do not warn: a node process ends without waiting for its threads."""


class StepLoop:
    """The event loop of the steps on one thread. It lasts, so that their async clients keep working."""

    def __init__(self) -> None:
        self._loop: _LazyLoop | None = None
        # The threads of the simulator and of a browser tab share one real thread, and its loop.
        self._has_own_thread = runtime.loop is None
        self._thread = runtime.current_thread()

    def provide(self) -> None:
        """Give this thread a loop, unless it has one. An earlier step may have closed it, or called `asyncio.run`."""
        if not self._has_own_thread or (self._loop is not None and _has_open_loop()):
            return
        if self._loop is None or self._loop.is_closed():
            self._loop = _LazyLoop(self._replace)
        asyncio.set_event_loop(self._loop)

    def _replace(self) -> None:
        """Replace a loop that a call has closed. The next item of its batch begins without `provide`."""
        if runtime.current_thread() is self._thread:
            self.provide()

    def close(self) -> None:
        """Release what the loop has opened. A step may have left it running on another thread."""
        if self._loop is not None and self._loop._is_set_up and not self._loop.is_running():
            self._loop.close()


def _has_open_loop() -> bool:
    try:
        return not asyncio.get_event_loop().is_closed()
    except RuntimeError:
        return False
