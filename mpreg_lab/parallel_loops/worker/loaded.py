"""Keeps the variables of a loop on a node from one batch to the next, with what is known about them.

The state after one batch is the state before the next, so the variables are loaded once, and read once for each batch.
Pickles name `take` and `load_batch`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from types import FunctionType
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab import runtime
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.lent_values import KEPT_S, PYTHON
from mpreg_lab.engine.program import program
from mpreg_lab.engine.tracking.services import Reach, reach_of
from mpreg_lab.support.frames import without_collections
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.reached_variables import variables_in
from mpreg_lab.values.comparing.snapshots import SharedWalks
from mpreg_lab.values.unpickling import loads

from .late_state import LateState
from .places import Places


class LoadedWork:
    """One copy of the variables of a loop.

    Attributes:
        check: Has their state from before the first batch. None: no batch has begun.
        parts: What the work reaches. None: the user has said that it is independent, so it may change modules.
        is_spoiled: Whether a batch may have changed them.
    """

    def __init__(self, function: FunctionType) -> None:
        self.function = function
        self.check: ChangeCheck | None = None
        self.parts: Parts | None = None
        self.late_state: LateState | None = None
        self.walks = SharedWalks()
        self.has_begun = False
        self.is_spoiled = False
        self.is_running = False
        self.used_s = runtime.monotonic()

    @cached_property
    def places(self) -> Places:
        """The objects in the variables, including those of the modules and classes that the work reaches."""
        variables = self.function.__globals__
        outer = {name: variables[name] for name in variables if not name.startswith(("<", "__"))}
        with self.walks.in_use():
            return Places(outer | ({} if self.parts is None else variables_in(self.parts)), is_lazy=True)

    @cached_property
    def reach(self) -> Reach:
        """What the work says about requests in native code."""
        if self.check is not None:
            return reach_of(self.check.parts)
        if self.function not in _reaches:
            _reaches[self.function] = reach_of(Parts(only_references).follow(self.function))
        return _reaches[self.function]


_reaches: WeakKeyDictionary[FunctionType, Reach] = WeakKeyDictionary()
"""On threads, each batch has a new `LoadedWork`, but the same function."""
_lock = runtime.Lock()
_loaded: dict[object, tuple[bytes, LoadedWork]] = {}
"""The latest loop of each thread. Threads share no copy, because work may change a variable and restore it."""


def take(token: bytes, python: str, head: Any, *buffers: Any) -> Any:
    """Return the function of a loop. See `lent_values.take` for the arguments."""
    _check_version(python)
    thread = runtime.current_thread()
    known_token, known = _loaded.get(thread, (b"", None))
    if known is not None and known_token == token and not known.is_spoiled:
        return known.function
    with without_collections():  # They would visit the new objects again and again.
        function = loads((head, buffers), list)
    if not program.is_here:
        with _lock:
            is_first = not _loaded
            _loaded[thread] = token, LoadedWork(function)
        if is_first:
            runtime.Thread(target=_expire, name="mpreg-releases-loops", daemon=True).start()
    return function


def load_batch(python: str, head: Any, *buffers: Any) -> Any:
    """Return a batch that the notebook has packed."""
    _check_version(python)
    return loads((head, buffers), list)


def _check_version(python: str) -> None:
    if python != PYTHON:  # A stored run can be opened by another version, which its bytecode would crash.
        raise ValueError(f"it contains code of Python {python}, which Python {PYTHON} cannot run")


@contextmanager
def running(work: FunctionType) -> Iterator[LoadedWork]:
    """Return what earlier batches have found out about the variables of some work."""
    _, loaded = _loaded.get(runtime.current_thread(), (b"", None))
    if loaded is None or loaded.is_spoiled or loaded.function.__globals__ is not work.__globals__:
        loaded = LoadedWork(work)
    loaded.is_running = True
    try:
        yield loaded
    except BaseException:  # A timeout has ended the batch before its check.
        loaded.is_spoiled = True
        raise
    finally:
        loaded.used_s = runtime.monotonic()
        loaded.is_running = False


def _expire() -> None:
    """Release the variables that no batch has used for a while, until there are none."""
    is_empty = False
    while not is_empty:
        runtime.sleep(KEPT_S / 4)
        with _lock:
            removed = [_loaded.pop(thread) for thread in list(_loaded) if _has_expired(_loaded[thread][1])]
            is_empty = not _loaded
        removed.clear()  # Without the lock, because a value can have a `__del__`.


def _has_expired(loaded: LoadedWork) -> bool:
    return not loaded.is_running and runtime.monotonic() - loaded.used_s > KEPT_S
