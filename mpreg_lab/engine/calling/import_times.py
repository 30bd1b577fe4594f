"""Measures the imports of a node process, and lets its threads import a library one after the other.

The first step that needs a library would otherwise look seconds slower. And Python locks single modules, so two steps
that begin with different modules of scikit-learn can fail with a deadlock, or see a module that is half executed.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.support.patches import Patch, Patches

_KEPT = 64
_THREADS_OF_NODE = ("mpreg", "MainThread", "asyncio_")


class _Imports(runtime.local):
    """The start and the end of the latest imports of a thread, without those that they contain."""

    def __init__(self) -> None:
        self.spans: deque[tuple[float, float]] = deque(maxlen=_KEPT)
        self._depth = 0
        self._began_s = 0.0

    def begin(self) -> None:
        if not self._depth:
            self._began_s = runtime.monotonic()
        self._depth += 1

    def end(self) -> None:
        self._depth -= 1
        if not self._depth:
            self.spans.append((self._began_s, runtime.monotonic()))


_imports = _Imports()


def measure_imports() -> None:
    """Measure from now on, until the process ends."""
    _PATCHES.hold(_imports)


def take_import_s(since_s: float) -> float:
    """Return how long this thread has imported modules since a time, or has waited for imports of other threads."""
    spans = _imports.spans
    total_s = 0.0
    while spans:
        began_s, ended_s = spans.pop()
        if began_s >= since_s:
            total_s += ended_s - began_s
    return total_s


def _patches(bootstrap: Any) -> Iterator[Patch]:
    # Python holds this lock around each import. A wrapper of the import itself would appear in tracebacks and warnings.
    yield Patch(bootstrap, "_ModuleLockManager", partial(_timed_lock, bootstrap))
    yield Patch(bootstrap, "_lock_unlock_module", _timed_wait)


def _lock_library(bootstrap: Any, module: str) -> Any:
    """Wait until no other thread of the node imports the library of a module. Return its lock, if it was acquired."""
    library = module.partition(".")[0]
    # The event loop must not wait for its own modules, and a library can wait for a thread that it has started.
    if library in sys.stdlib_module_names or library == "mpreg_lab":
        return None
    if not runtime.current_thread().name.startswith(_THREADS_OF_NODE):
        return None
    lock = bootstrap._get_module_lock(f"all of {library}")
    try:
        lock.acquire()
    except bootstrap._DeadlockError:  # Two libraries import each other.
        return None
    return lock


def _timed_lock(bootstrap: Any, manager: Any) -> type:
    class TimedLock(manager):  # type: ignore[misc]
        _library_lock: Any = None

        def __enter__(self) -> Any:
            _imports.begin()
            try:
                self._library_lock = _lock_library(bootstrap, self._name)
                return super().__enter__()
            except BaseException:
                self._end()
                raise

        def __exit__(self, *error: object) -> None:
            super().__exit__(*error)
            self._end()

        def _end(self) -> None:
            if self._library_lock is not None:
                self._library_lock.release()
            _imports.end()

    return TimedLock


def _timed_wait(wait: Callable[[str], None]) -> Callable[[str], None]:
    def timed_wait(name: str) -> None:
        _imports.begin()
        try:
            wait(name)
        finally:
            _imports.end()

    return timed_wait


_PATCHES = Patches({"importlib._bootstrap": _patches})
