"""Measures the imports of a node process, and lets its threads import a library one after the other.

The first step that needs a library would otherwise look seconds slower. See `library_locks` for the turns. This is
also where a node notices what an import sets.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.settings import library_locks
from mpreg_lab.engine.settings.library_follower import follower
from mpreg_lab.engine.stopwatch import imported
from mpreg_lab.support.patches import Patch, Patches

from .seeded_imports import watching_import

_KEPT = 64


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
            ended_s = runtime.monotonic()
            self.spans.append((self._began_s, ended_s))
            imported.total_s += ended_s - self._began_s


_imports = _Imports()


def measure_imports() -> None:
    """Measure from now on."""
    _PATCHES.hold(_imports)


def stop_measuring_imports() -> None:
    """Undo `measure_imports`."""
    _PATCHES.release(_imports)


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


def _timed_lock(bootstrap: Any, manager: Any) -> type:
    class TimedLock(manager):  # type: ignore[misc]
        def __init__(self, name: str, *args: Any, **kwargs: Any) -> None:
            super().__init__(name, *args, **kwargs)
            self._module = name

        def __enter__(self) -> Any:
            with ExitStack() as at_end:
                _imports.begin()
                at_end.callback(_imports.end)
                if (lock := library_locks.acquire(bootstrap, self._module)) is not None:
                    at_end.callback(library_locks.release, lock)
                    at_end.enter_context(watching_import(self._module))
                    at_end.enter_context(follower.keeping_changes(self._module))
                entered = super().__enter__()
                self._at_end = at_end.pop_all()
            return entered

        def __exit__(self, *error: object) -> None:
            super().__exit__(*error)
            self._at_end.close()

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
