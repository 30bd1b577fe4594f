"""Simulated threads on one event loop. Each is a greenlet that runs until it blocks; then the event loop continues.

`SimulatedThreading` replaces the threads of `mpreg_lab.runtime`. If the package uses something that is missing here,
an AttributeError is raised: add it.
"""

from __future__ import annotations

import asyncio
import queue
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any

import greenlet

__all__ = ["SimulatedThreading", "WaitQueue"]


class SimulatedThreading:
    """The threads of a simulated runtime. Create it in the thread of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._loop_greenlet = greenlet.getcurrent()
        self._threads: dict[greenlet.greenlet, Thread] = {}
        self.idents = count(1)
        self.loop_thread = Thread(self, name="event loop")
        self._main_thread: Thread | None = None
        self.Thread = partial(Thread, self)
        self.Event = partial(Event, self)
        self.Lock = partial(Lock, self)
        self.RLock = partial(RLock, self)
        self.SimpleQueue = partial(SimpleQueue, self)
        self.local = Local

    def current_thread(self) -> Thread:
        """The simulated thread that is running. Callbacks of the event loop run in `loop_thread`."""
        return self._threads.get(greenlet.getcurrent(), self.loop_thread)

    def main_thread(self) -> Thread | None:
        """The thread that `run` has started."""
        return self._main_thread

    def run(self, function: Callable[[], object]) -> None:
        """Call a function in a simulated thread, and run the event loop until it returns. Exceptions are passed on."""
        done = self.loop.create_future()

        def main() -> None:
            try:
                function()
            except BaseException as error:  # noqa: BLE001 - passed on to the caller
                done.set_exception(error)
            else:
                done.set_result(None)

        self._main_thread = Thread(self, main, name="main")
        self._main_thread.start()
        self.loop.run_until_complete(done)

    def sleep(self, seconds: float) -> None:
        """Like time.sleep, in virtual time."""
        WaitQueue(self).wait(seconds)

    def end_all(self) -> None:
        """End all waiting threads by raising GreenletExit in them."""
        for thread in list(self._threads):
            thread.throw()

    # --- for this module only --- ---------

    def start(self, thread: Thread, body: Callable[[], object]) -> None:
        """Schedule the start of a thread."""
        runs = greenlet.greenlet(body, parent=self._loop_greenlet)
        self._threads[runs] = thread
        self.loop.call_soon(self.resume, runs)

    def ended(self) -> None:
        """Remove the running thread, which is about to end."""
        del self._threads[greenlet.getcurrent()]

    def block(self) -> None:
        """Run the event loop until the running thread is resumed."""
        if greenlet.getcurrent() is self._loop_greenlet:
            raise RuntimeError("the event loop would block itself")
        self._loop_greenlet.switch()

    def resume(self, thread: greenlet.greenlet) -> None:
        """Run a thread until it blocks or ends. Call this from a callback of the event loop."""
        # Code in the thread must not find a running event loop.
        asyncio._set_running_loop(None)
        try:
            thread.switch()
        finally:
            asyncio._set_running_loop(self.loop)


class WaitQueue:
    """Threads that wait for the same event. They are woken in the order in which they started to wait."""

    def __init__(self, threads: SimulatedThreading) -> None:
        self._threads = threads
        self._waiting: deque[greenlet.greenlet] = deque()

    def wait(self, timeout_s: float | None = None) -> bool:
        """Block the running thread until it is woken. Return False if the timeout expires first."""
        thread, woken = greenlet.getcurrent(), True
        loop = self._threads.loop

        def time_out() -> None:
            nonlocal woken
            if thread in self._waiting:
                woken = False
                self._waiting.remove(thread)
                self._threads.resume(thread)

        timer = None if timeout_s is None else loop.call_later(max(0.0, timeout_s), time_out)
        self._waiting.append(thread)
        self._threads.block()
        if timer is not None:
            timer.cancel()
        return woken

    def wake(self, count: int | None = None) -> None:
        """Wake this number of threads. None wakes all."""
        for _ in range(len(self._waiting) if count is None else min(count, len(self._waiting))):
            self._threads.loop.call_soon(self._threads.resume, self._waiting.popleft())


class Thread:
    """Simulates threading.Thread."""

    def __init__(
        self,
        threads: SimulatedThreading,
        target: Callable[..., object] | None = None,
        *,
        name: str = "thread",
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        daemon: bool = True,
    ) -> None:
        self.name = name
        self.daemon = daemon
        self.ident = next(threads.idents)
        self._threads = threads
        self._target = target
        self._args, self._kwargs = args, kwargs or {}
        self._over = False
        self._joining = WaitQueue(threads)

    def start(self) -> None:
        self._threads.start(self, self._run)

    def is_alive(self) -> bool:
        return not self._over

    def join(self, timeout: float | None = None) -> None:
        if not self._over:
            self._joining.wait(timeout)

    def _run(self) -> None:
        try:
            if self._target is not None:
                self._target(*self._args, **self._kwargs)
        except greenlet.GreenletExit:
            pass
        except BaseException as error:  # noqa: BLE001 - reported as by threading.excepthook; the program continues
            context = {"message": f"thread {self.name!r} failed", "exception": error}
            self._threads.loop.call_exception_handler(context)
        finally:
            self._target, self._args, self._kwargs = None, (), {}
            self._over = True
            self._threads.ended()
            self._joining.wake()


class Event:
    """Simulates threading.Event."""

    def __init__(self, threads: SimulatedThreading) -> None:
        self._set = False
        self._waiting = WaitQueue(threads)

    def is_set(self) -> bool:
        return self._set

    def set(self) -> None:
        self._set = True
        self._waiting.wake()

    def clear(self) -> None:
        self._set = False

    def wait(self, timeout: float | None = None) -> bool:
        return self._set or self._waiting.wait(timeout) or self._set


class Lock:
    """Simulates threading.Lock."""

    def __init__(self, threads: SimulatedThreading) -> None:
        self._held = False
        self._waiting = WaitQueue(threads)

    def acquire(self, blocking: bool = True) -> bool:
        while self._held:
            if not blocking:
                return False
            self._waiting.wait()
        self._held = True
        return True

    def release(self) -> None:
        self._held = False
        self._waiting.wake(1)

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class RLock(Lock):
    """Simulates threading.RLock."""

    def __init__(self, threads: SimulatedThreading) -> None:
        super().__init__(threads)
        self._owner: greenlet.greenlet | None = None
        self._depth = 0

    def acquire(self, blocking: bool = True) -> bool:
        if self._owner is not greenlet.getcurrent():
            if not super().acquire(blocking):
                return False
            self._owner = greenlet.getcurrent()
        self._depth += 1
        return True

    def release(self) -> None:
        self._depth -= 1
        if not self._depth:
            self._owner = None
            super().release()


class SimpleQueue:
    """Simulates queue.SimpleQueue."""

    def __init__(self, threads: SimulatedThreading) -> None:
        self._items: deque[Any] = deque()
        self._waiting = WaitQueue(threads)

    def put(self, item: Any) -> None:
        self._items.append(item)
        self._waiting.wake(1)

    def get(self) -> Any:
        while not self._items:
            self._waiting.wait()
        return self._items.popleft()

    def get_nowait(self) -> Any:
        if not self._items:
            raise queue.Empty
        return self._items.popleft()

    def qsize(self) -> int:
        return len(self._items)

    def empty(self) -> bool:
        return not self._items


class Local:
    """Simulates threading.local: each thread has its own attributes."""

    def __getattr__(self, name: str) -> Any:
        try:
            return greenlet.getcurrent().__dict__[id(self), name]
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name: str, value: Any) -> None:
        greenlet.getcurrent().__dict__[id(self), name] = value
