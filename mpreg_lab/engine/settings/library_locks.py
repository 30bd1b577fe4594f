"""Lets the threads of a node process import a library one after the other.

Python locks single modules, so two steps that begin with different modules of scikit-learn can fail with a deadlock, or
see a module that is half executed. These locks are those of importlib, which thus notices a circle of imports. It
cannot notice that an import waits for other steps, so a thread gives its locks up when it hands work to a cluster.
"""

from __future__ import annotations

import sys
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.support.private_names import uses_private

_OF_LOOPS = "asyncio_"
_THREADS_OF_NODE = ("mpreg", "MainThread", _OF_LOOPS)
_WAITING_PACKAGES = ("asyncio", "selectors", "threading")
_LOOK_AGAIN_S = 0.005


class _Held(runtime.local):
    """The locks of a thread. One occurs once for each import that has acquired it."""

    def __init__(self) -> None:
        self.locks: list[Any] = []


_held = _Held()


@uses_private("importlib", "a node does not watch its imports, and two at the same time can fail", otherwise=None)
def acquire(bootstrap: Any, module: str) -> Any:
    """Wait until no other thread of the node imports the library of a module. Return its lock, if it was acquired."""
    library = module.partition(".")[0]
    # The event loop must not wait for its own modules, and a library can wait for a thread that it has started.
    if library in sys.stdlib_module_names or library == "mpreg_lab":
        return None
    if not runtime.current_thread().name.startswith(_THREADS_OF_NODE):
        return None
    lock = bootstrap._get_module_lock(f"all of {library}")
    if runtime.current_thread().name.startswith(_OF_LOOPS) and not _becomes_free(lock):
        return None
    try:
        lock.acquire()
    except RuntimeError:  # A deadlock: two libraries import each other.
        return None
    _held.locks.append(lock)
    return lock


def _becomes_free(lock: Any) -> bool:
    """Wait while the owner of a lock works. False: it waits too, perhaps for this thread, as with `to_thread`."""
    while (owner := lock.owner) not in (None, runtime.current_thread().ident):
        frame = sys._current_frames().get(owner)
        if frame is None or frame.f_code.co_name == "acquire":
            return False
        if str(frame.f_globals.get("__name__")).partition(".")[0] in _WAITING_PACKAGES:
            return False
        runtime.Event().wait(_LOOK_AGAIN_S)  # Unlike a sleep, other threads recognize this as a wait.
    return True


def release(lock: Any) -> None:
    """Release what `acquire` has returned, unless the thread has given it up."""
    if lock in _held.locks:
        _held.locks.remove(lock)
        lock.release()


def release_all() -> None:
    """Give up the locks of this thread, whose imports are about to wait for other threads."""
    while _held.locks:
        _held.locks.pop().release()
