"""Lets the calls on a node process use the large values of a sent function without loading them each time.

Each call has a copy to itself, as if it had loaded one. A later call gets the same copy only if nothing uses it any
more, and if it is as it was loaded. So it makes no difference to a result whether a copy is used again.

Pickles name `take`, `value_at` and `lend`.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from types import CellType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.values.comparing.fingerprint import LARGE, Fingerprint, ReadOnce, fingerprint, only_references
from mpreg_lab.values.comparing.parts import CODE, Parts, State
from mpreg_lab.values.comparing.snapshots import Snapshots
from mpreg_lab.values.copies.closures import state_of
from mpreg_lab.values.copies.reducers import restored_generators
from mpreg_lab.values.stand_in import as_buffers
from mpreg_lab.values.unpickling import Packed, loads

from .program import program

PYTHON = "{}.{}".format(*sys.version_info)
KEPT_S = 5.0
"""How long values stay after their last call, for programs that wait for each call."""
_MOST_POOLS = 4
_MOST_MISSES = 3
_QUICK_EFFORT = 2 * LARGE
"""Comparing this much can take two milliseconds. With more, loading the values again can be faster."""


class Copy:
    """The loaded values of a function."""

    def __init__(self, values: list[Any], generators: list[Any]) -> None:
        self.values, self.generators = values, generators
        self.users: list[weakref.ref[Any] | int] = []
        """The functions that have the values. A number is the position of a value that is itself such a function."""
        self.effort = 0
        self._snapshots: Snapshots[Fingerprint] | None = None
        self._state: State = ()
        self._references: list[int] = []

    def keep(self) -> None:
        """Note what the values are like before anything uses them."""
        self._state = self._read()
        self._references = list(map(sys.getrefcount, self.values))

    @property
    def is_free(self) -> bool:
        """Whether it was lent, and the functions that had it no longer exist."""
        references = list(map(sys.getrefcount, self.values))
        return bool(self.users) and all(
            references[user] <= self._references[user] if isinstance(user, int) else user() is None
            for user in self.users
        )

    def is_unchanged(self) -> bool:
        """Whether the values are as they were loaded."""
        return self._read() == self._state

    def _read(self) -> State:
        self._snapshots = snapshots = Snapshots(self._snapshots)
        parts = parts_of_values(self.values, ReadOnce(snapshots))
        snapshots.end()
        self.effort = sum(part.fingerprint.effort for part in parts.found if part.attribute != CODE)
        if any(part.fingerprint.unknown for part in parts.found):
            return (object(),)  # Loading has created a part that can change unseen, such as an open file.
        return parts.state()


class _BoundCopy(Copy):
    """A function and a list of its closures. Copies share classes and global variables, which may change."""

    def _read(self) -> State:
        self._snapshots = snapshots = Snapshots(self._snapshots)
        function, closures = self.values
        found = fingerprint((function, *map(state_of, closures)), snapshots)
        snapshots.end()
        self.effort = found.effort
        return (object(),) if found.unknown else (found.digest, *map(id, found.references))


@dataclass
class _Pool:
    """The copies of one version of some values.

    Attributes:
        load_s: The processor time for loading one.
        misses: How many copies in a row had been modified, or took longer to compare than to load.
    """

    used_s: float
    copies: list[Copy] = field(default_factory=list)
    load_s: float = 0.0
    misses: int = 0


_lock = runtime.Lock()
_pools: dict[bytes, _Pool] = {}
_is_expiring = False


def parts_of_values(values: Sequence[Any], read: Callable[[Any], Fingerprint]) -> Parts:
    """Return the parts that are pickled with some values."""
    parts = Parts(read, in_modules=False)
    for position, value in enumerate(values):
        parts.add(str(position), value)
    return parts


def in_global_variables(values: Sequence[Any]) -> dict[int, Any]:
    """Return the global variables that are pickled with some values, and the code in them, by their addresses."""
    parts = parts_of_values(values, only_references)
    variables = [part for part in parts.found if part.is_variable and type(part.owner) is not CellType]
    return {id(each): each for part in variables for each in (part.value, *part.fingerprint.references)}


def reduced(token: bytes, packed: Packed) -> tuple[Any, ...]:
    """Return how to pickle a list of values that is packed, so that unpickling calls `take`."""
    return take, (token, PYTHON, *as_buffers(packed))


def take(token: bytes, python: str, head: Any, *buffers: Any) -> Copy:
    """Return a copy of some values that no call uses.

    Args:
        token: Identifies the values and their version.
        python: The version of Python that has pickled them. They can contain bytecode, which would crash another one.
    """
    if python != PYTHON:
        raise ValueError(f"it contains code of Python {python}, which Python {PYTHON} cannot run")
    return _take(token, partial(loads, (head, buffers), list), Copy)


def take_bound(token: bytes, packed: Packed) -> Any:
    """Return a copy that no call uses of a function, which this process has packed without its code."""
    copy = _take(token, partial(loads, packed), _BoundCopy)
    return lend(copy, copy.values[0])


def _take(token: bytes, load: Callable[[], list[Any]], kind: type[Copy]) -> Copy:
    pool = None if program.is_here else _pool_of(token)
    copy = None if pool is None else _unchanged_copy(pool)
    if copy is None:
        began_s, generators = runtime.thread_time(), list[Any]()
        collecting = restored_generators.set(generators)
        try:
            copy = kind(load(), generators)
        finally:
            restored_generators.reset(collecting)
        if pool is not None:
            pool.load_s = runtime.thread_time() - began_s
            copy.keep()
            with _lock:
                pool.copies.append(copy)
    if (restored := restored_generators.get()) is not None:
        restored += copy.generators
    return copy


def value_at(copy: Copy, position: int) -> Any:
    """Return one of the values."""
    return copy.values[position]


def lend(copy: Copy, function: Any) -> Any:
    """Return a function that has values of a copy. The copy is in use as long as the function exists."""
    position = next((at for at, value in enumerate(copy.values) if value is function), None)
    copy.users.append(weakref.ref(function) if position is None else position)
    return function


def _pool_of(token: bytes) -> _Pool | None:
    """Return None if a copy is not worth keeping. Most values that arrive for the first time never come again."""
    global _is_expiring  # one thread for the process
    with _lock:
        known = _pools.pop(token, None)
        pool = _pools[token] = known or _Pool(0.0)
        pool.used_s = runtime.monotonic()
        removed = [_pools.pop(oldest) for oldest in [*_pools][:-_MOST_POOLS]]
        starts, _is_expiring = not _is_expiring, True
    removed.clear()  # Without the lock, because a value can have a `__del__`.
    if starts:
        runtime.Thread(target=_expire, name="mpreg-releases-values", daemon=True).start()
    return known if known is not None and known.misses < _MOST_MISSES else None


def _unchanged_copy(pool: _Pool) -> Copy | None:
    with _lock:
        copy = next((each for each in pool.copies if each.is_free), None)
        if copy is None:
            return None
        copy.users = []
    began_s = runtime.thread_time()
    is_unchanged = copy.is_unchanged()
    is_quick = copy.effort < _QUICK_EFFORT or runtime.thread_time() - began_s < 2 * pool.load_s
    with _lock:
        pool.misses = 0 if is_unchanged and is_quick else pool.misses + 1
        pool.copies = [
            each for each in pool.copies if (is_unchanged or each is not copy) and pool.misses < _MOST_MISSES
        ]
    return copy if is_unchanged else None


def _expire() -> None:
    """Release the values that no call has used for a while, until there are none."""
    global _is_expiring  # see `_pool_of`
    while True:
        runtime.sleep(KEPT_S / 4)
        with _lock:
            removed = [_pools.pop(token) for token in [*_pools] if _has_expired(_pools[token])]
            _is_expiring = goes_on = bool(_pools)
        removed.clear()
        if not goes_on:
            return


def _has_expired(pool: _Pool) -> bool:
    if any(copy.users and not copy.is_free for copy in pool.copies):
        pool.used_s = runtime.monotonic()
    return runtime.monotonic() - pool.used_s > KEPT_S
