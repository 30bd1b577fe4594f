"""Lets a thread read classes at a moment when no other thread is unpickling them.

A class of the notebook arrives again with each of its instances, and gets new copies of its methods. Until all are
replaced, it is a mixture of two copies. That works like either of them, but has other parts.
"""

from __future__ import annotations

from mpreg_lab import runtime
from mpreg_lab.system import after_fork

_LONGEST_S = 1.0
"""A class that has not arrived after this time belongs to a value that could not be unpickled."""
_LOOK_S = 0.001

_since_s: dict[tuple[int | None, int], float] = {}
"""For each class that is arriving, by its thread and its address."""
_latest = [object()]
setting = [runtime.RLock()]
"""The lock for setting the attributes of a class. A fork gets a new one, because another thread may hold it."""
after_fork(lambda: setting.__setitem__(0, runtime.RLock()))


def begin(kind: type) -> None:
    """Note that this thread has begun to unpickle a class."""
    _since_s[runtime.current_thread().ident, id(kind)], _latest[0] = runtime.monotonic(), object()


def end(kind: type) -> None:
    """Note that the class has its attributes."""
    _since_s.pop((runtime.current_thread().ident, id(kind)), None)


def settled() -> object:
    """Wait for the classes that are arriving. Return a value that stays the same until another one begins."""
    latest = _latest[0]
    for key, since_s in _since_s.copy().items():
        while _since_s.get(key) == since_s and runtime.monotonic() < since_s + _LONGEST_S:
            runtime.sleep(_LOOK_S)
        if _since_s.get(key) == since_s:
            _since_s.pop(key, None)
    return latest
