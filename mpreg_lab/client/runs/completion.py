"""The end of a run, and the callbacks that wait for it or for changes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from mpreg_lab import runtime

R = TypeVar("R")


class Completion(Generic[R]):
    """Ends in two stages: `end` on the thread that has the outcome, and `notify` on the event loop of the client.

    It does not refer to its run, because the nodes keep the results of a run until that is deleted.

    Attributes:
        done: Set when the run has ended.
    """

    def __init__(self) -> None:
        self.done = runtime.Event()
        self._lock = runtime.Lock()
        self._waiters: list[Callable[[], object]] = []
        self._on_end: list[Callable[[], object]] = []
        self._on_change: list[Callable[[R], object]] = []
        self._has_notified = False

    def at_end(self, callback: Callable[[], object]) -> None:
        """Let `end` call a function, or call it now if the run has ended."""
        with self._lock:
            if not self.done.is_set():
                self._waiters.append(callback)
                return
        callback()

    def on_end(self, callback: Callable[[], object]) -> None:
        """Let `notify` call a function, or call it now if that is too late."""
        with self._lock:
            # While earlier callbacks have not been called yet, this one follows them.
            if self._on_end or not self.done.is_set():
                self._on_end.append(callback)
                return
        callback()

    def on_change(self, listener: Callable[[R], object]) -> bool:
        """Let `changed` and `notify` call a function. Return whether it is the first that needs reports of changes."""
        with self._lock:
            if self._has_notified:
                return False
            self._on_change.append(listener)
            return len(self._on_change) == 1

    def changed(self, run: R) -> None:
        """Call the listeners."""
        for listener in tuple(self._on_change):
            listener(run)

    def end(self) -> bool:
        """Wake all that wait. Return whether `notify` must follow: most runs can save the way to the event loop."""
        with self._lock:
            self.done.set()
            waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            waiter()
        self._has_notified = not self._on_end and not self._on_change
        return not self._has_notified

    def notify(self, run: R) -> None:
        """Call the callbacks of `on_end`, and the listeners for the last time."""
        with self._lock:
            callbacks, self._on_end = self._on_end, []
        for callback in callbacks:
            callback()
        self.changed(run)
        with self._lock:
            self._has_notified = True
            # Listeners that refer to the run would keep its values until the next garbage collection.
            self._on_change = []
