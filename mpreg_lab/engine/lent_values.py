"""Lets calls use the large values of a sent function, and the inputs of a fan-out, without loading them each time.

Each call has a copy to itself, as if it had loaded one. A later call gets the same copy only if nothing uses it any
more, and if it is as it was loaded. So it makes no difference to a result whether a copy is used again.

A copy that is kept also keeps its readings, so that comparing it takes little time: see `kept_readings.py`.

Pickles name `take`, `take_model`, `value_at` and `lend`.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from types import CellType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.values.comparing.fingerprint import LARGE, Fingerprint, ReadOnce, fingerprint, only_references
from mpreg_lab.values.comparing.kept_readings import SLOW_S, Keeper, KeptReadings, readings_of
from mpreg_lab.values.comparing.object_snapshots import ObjectSnapshot
from mpreg_lab.values.comparing.parts import CODE, Parts, State
from mpreg_lab.values.comparing.snapshots import Snapshots
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.closures import state_of
from mpreg_lab.values.copies.copying import IMMUTABLE
from mpreg_lab.values.copies.reducers import has_own_state, restored_generators
from mpreg_lab.values.stand_in import as_buffers
from mpreg_lab.values.unpickling import Packed, loads
from mpreg_lab.workflow.steps.wrappers import owner_of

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
        self._readings: list[KeptReadings] = []
        self._beyond_pickles: list[KeptReadings] = []
        """Those of objects whose `__getstate__` may hide a change from fingerprints. Only a snapshot shows it."""

    def keep(self, *, is_slow: bool) -> None:
        """Note what the values are like before anything uses them.

        Args:
            is_slow: Whether reading them takes long.
        """
        hiding = [each for each in self.values if has_own_state(type(each)) or has_own_state(type(owner_of(each)))]
        # The snapshot of a method includes its object.
        self._beyond_pickles = [kept for each in hiding for kept in readings_for([each])[:1]]
        if is_slow:
            self._readings = readings_for(self.values)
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
        return *parts.state(), *[each.version for each in self._beyond_pickles]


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
        load_s: The processor time that a further copy would take.
        is_compared: Whether steps read each new copy, to find their changes. That counts in `load_s`.
        misses: How many copies in a row had been modified, or took longer to compare than to load.
        loads: How many copies are being loaded. With its imports, a model takes longer than `KEPT_S`.
    """

    used_s: float
    copies: list[Copy] = field(default_factory=list)
    load_s: float = 0.0
    is_compared: bool = False
    misses: int = 0
    loads: int = 0

    @property
    def is_used(self) -> bool:
        return self.loads > 0 or any(copy.users and not copy.is_free for copy in self.copies)


_lock = runtime.Lock()
_pools: dict[bytes, _Pool] = {}
_brief_readings: dict[KeptReadings, float] = {}
"""Each with the time at which it was last found in use."""
_is_expiring = False
has_taken = ContextVar("mpreg_has_taken", default=False)
"""Is set when a pickle takes a copy, which needs no further lending."""


def readings_for(values: Sequence[Any]) -> list[KeptReadings]:
    """Keep the readings of some values, and of the objects of methods among them, as long as the result exists."""
    roots = {id(each): each for value in values for each in (value, owner_of(value)) if can_keep_readings(each)}
    return [readings_of(root) or KeptReadings(root, ObjectSnapshot, _clock) for root in roots.values()]


def can_keep_readings(value: Any) -> bool:
    """Whether a snapshot can be faster than a reading. The time for an array or a table goes into its data."""
    return type(value) not in IMMUTABLE and not rules_of(type(value)).is_container


def _clock() -> float:
    return runtime.thread_time()  # The simulator replaces that function.


def _keep_briefly(variable: Any) -> KeptReadings | None:
    if not can_keep_readings(variable):
        return None
    kept = KeptReadings(variable, ObjectSnapshot, _clock)
    with _lock:
        _brief_readings[kept] = runtime.monotonic()
    _expire_later()
    return kept


BRIEFLY = Keeper(_clock, _keep_briefly)
"""Keeps the readings of variables while steps ask for them."""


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


def reduced(token: bytes, packed: Packed, *, has_model: bool) -> tuple[Any, ...]:
    """Return how to pickle a list of values that is packed, so that unpickling calls `take` or `take_model`."""
    return take_model if has_model else take, (token, PYTHON, *as_buffers(packed))


def take(token: bytes, python: str, head: Any, *buffers: Any) -> Copy:
    """Return a copy of some values that no call uses.

    Args:
        token: Identifies the values and their version.
        python: The version of Python that has pickled them. They can contain bytecode, which would crash another one.
    """
    if python != PYTHON:
        raise ValueError(f"it contains code of Python {python}, which Python {PYTHON} cannot run")
    return _take(token, partial(loads, (head, buffers), list), Copy)


def take_model(token: bytes, python: str, head: Any, *buffers: Any) -> Copy:
    """Like `take`, for values that will probably come again, so that their first copy is kept too."""
    if not program.is_here:
        expect(token, is_compared=True)
    return take(token, python, head, *buffers)


def take_bound(token: bytes, packed: Packed) -> Any:
    """Return a copy that no call uses of a function, which this process has packed without its code."""
    copy = _take(token, partial(loads, packed), _BoundCopy)
    return lend(copy, copy.values[0])


def _take(token: bytes, load: Callable[[], list[Any]], kind: type[Copy]) -> Copy:
    has_taken.set(True)
    return take_copy(None if program.is_here else token, lambda: kind(load(), []))


def take_copy(token: bytes | None, load: Callable[[], Copy]) -> Copy:
    """Return an unchanged copy that no call uses, or a new one. That is kept if its token has come before."""
    pool = None if token is None else _pool_of(token)
    copy = None if pool is None else _unchanged_copy(pool)
    if copy is None:
        copy = loaded(load)[0] if pool is None else _load_into(pool, load)
    if (restored := restored_generators.get()) is not None:
        restored += copy.generators
    return copy


def _load_into(pool: _Pool, load: Callable[[], Copy]) -> Copy:
    with _lock:
        pool.loads += 1
    try:
        copy, load_s = loaded(load)
        _keep(pool, copy, load_s)
    finally:
        with _lock:
            pool.loads -= 1
            pool.used_s = runtime.monotonic()
    return copy


def loaded(load: Callable[[], Copy]) -> tuple[Copy, float]:
    """Return a new copy with its generators, and the processor time for it."""
    began_s, generators = runtime.thread_time(), list[Any]()
    collecting = restored_generators.set(generators)
    try:
        copy = load()
    finally:
        restored_generators.reset(collecting)
    copy.generators = generators
    return copy, runtime.thread_time() - began_s


def expect(token: bytes, *, is_compared: bool) -> None:
    """Let `take_copy` keep the next copy of some values. See `_Pool` for the argument."""
    if (pool := _pool_of(token) or _pool_of(token)) is not None:
        pool.is_compared = is_compared


def keep_first(token: bytes, copy: Copy, load_s: float) -> None:
    """Keep a copy of expected values that nothing has used yet, for later calls of `take_copy`."""
    if (pool := _pool_of(token)) is not None:
        _keep(pool, copy, load_s)


def _keep(pool: _Pool, copy: Copy, load_s: float) -> None:
    began_s = runtime.thread_time()
    copy.keep(is_slow=pool.is_compared or load_s >= SLOW_S)
    pool.load_s = load_s + (runtime.thread_time() - began_s if pool.is_compared else 0.0)
    with _lock:
        pool.copies.append(copy)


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
    with _lock:
        known = _pools.pop(token, None)
        pool = _pools[token] = known or _Pool(0.0)
        pool.used_s = runtime.monotonic()
        idle = [other for other, each in _pools.items() if not each.is_used] if len(_pools) > _MOST_POOLS else []
        removed = [_pools.pop(oldest) for oldest in idle[:-_MOST_POOLS]]
    removed.clear()  # Without the lock, because a value can have a `__del__`.
    _expire_later()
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


def _expire_later() -> None:
    global _is_expiring  # one thread for the process
    with _lock:
        starts, _is_expiring = not _is_expiring, True
    if starts:
        runtime.Thread(target=_expire, name="mpreg-releases-values", daemon=True).start()


def _expire() -> None:
    """Release the values that no call has used for a while, until there are none."""
    global _is_expiring  # see `_expire_later`
    while True:
        runtime.sleep(KEPT_S / 4)
        with _lock:
            removed: list[object] = [_pools.pop(token) for token in [*_pools] if _has_expired(_pools[token])]
            removed += _expired_readings()
            _is_expiring = goes_on = bool(_pools or _brief_readings)
        removed.clear()
        if not goes_on:
            return


def _expired_readings() -> list[KeptReadings]:
    """Remove and return those that no step has asked for a while."""
    now_s = runtime.monotonic()
    for kept in _brief_readings:
        if kept.was_used:
            kept.was_used = False
            _brief_readings[kept] = now_s
    expired = [kept for kept, used_s in _brief_readings.items() if now_s - used_s > KEPT_S]
    for kept in expired:
        del _brief_readings[kept]
    return expired


def _has_expired(pool: _Pool) -> bool:
    if pool.is_used:
        pool.used_s = runtime.monotonic()
    return runtime.monotonic() - pool.used_s > KEPT_S


def release_idle_values() -> None:
    """Release at once what no call uses, because the program may have deleted the originals."""
    with _lock:
        removed: list[object] = [*_brief_readings]
        removed += [_pools.pop(token) for token in [*_pools] if not _pools[token].is_used]
        _brief_readings.clear()
    removed.clear()


def _release_before_program() -> None:
    if _pools or _brief_readings:
        release_idle_values()


program.on_resume.append(_release_before_program)
