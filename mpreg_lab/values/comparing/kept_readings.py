"""Keeps what was read from a costly value, such as its fingerprint, for as long as a snapshot shows no change.

The watches of a step read its values several times, and a model takes longer to read than to apply. Whoever keeps such
a value for many calls creates its `KeptReadings`. All functions that read values then find them by `readings_of`.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple, TypeVar

_T = TypeVar("_T")
SLOW_S = 0.002
"""A value that takes less processor time to read or to copy is not worth a snapshot."""
_MOST_MISSES = 3


class _Reading(NamedTuple):
    result: Any
    took_s: float


class _Noted(NamedTuple):
    """A snapshot, and the readings of that state."""

    snapshot: Any
    readings: dict[Hashable, _Reading]


class KeptReadings:
    """The readings of one value. Threads use it without a lock: a lost update only costs a reading.

    A result should not refer to the value itself, because `lent_values` would take that for a user of it.

    Args:
        take_snapshot: The class `ObjectSnapshot`, which needs fingerprints itself.
        clock: Returns the processor time of the thread.

    Attributes:
        was_used: Is set whenever it is asked.
    """

    def __init__(self, value: Any, take_snapshot: Callable[[Any], Any], clock: Callable[[], float]) -> None:
        self.was_used = True
        self._clock = clock
        self._value = value
        self._take_snapshot = take_snapshot
        self._noted: _Noted | None = None
        self._misses = 0
        """How often in a row the value had changed, or took longer to compare than to read."""
        address = id(value)
        _kept[address] = weakref.ref(self, lambda gone: _kept.get(address) is gone and _kept.pop(address, None))

    def get(self, key: Hashable, read: Callable[[], _T], *, with_arrays: bool = True) -> _T:
        """Return the result of `read`, or an earlier one for this key if the value has not changed since.

        Args:
            with_arrays: False: the result does not depend on the numbers in arrays.
        """
        noted = self._unchanged(key, with_arrays=with_arrays) or self._note()
        if noted is None:
            return read()
        if key not in noted.readings:
            began_s = self._clock()
            result = read()
            noted.readings[key] = _Reading(result, self._clock() - began_s)
        found: _T = noted.readings[key].result
        return found

    @property
    def version(self) -> object:
        """An object that stays the same until a reading finds the value changed, even in what no fingerprint has."""
        noted = self._noted
        return object() if noted is None else noted.snapshot

    def put(self, key: Hashable, result: object, took_s: float) -> None:
        """Keep the result of a reading that has just ended."""
        if (noted := self._note()) is not None:
            noted.readings[key] = _Reading(result, took_s)

    def is_current(self, key: Hashable, result: object) -> bool:
        """Whether the value is certainly as it was when it had this result."""
        noted = self._unchanged(key, with_arrays=True)
        return noted is not None and key in noted.readings and noted.readings[key].result is result

    def _unchanged(self, key: Hashable, *, with_arrays: bool) -> _Noted | None:
        self.was_used = True
        noted = self._noted
        if noted is None:
            return None
        began_s = self._clock()
        try:
            is_unchanged = noted.snapshot.matches(self._value, with_arrays=with_arrays)
        except Exception:  # noqa: BLE001  # It runs code of the value's classes. The value is then read.
            is_unchanged = False
        if not is_unchanged:
            self._misses += 1
            self._noted = None
            return None
        if with_arrays and key in noted.readings:
            is_faster = self._clock() - began_s <= noted.readings[key].took_s
            self._misses = 0 if is_faster else self._misses + 1
        if self._misses >= _MOST_MISSES:
            self._noted = None
        return noted

    def _note(self) -> _Noted | None:
        if self._misses >= _MOST_MISSES:
            return None
        try:
            noted = self._noted = _Noted(self._take_snapshot(self._value), {})
        except Exception:  # noqa: BLE001  # As above.
            self._misses = _MOST_MISSES
            return None
        return noted


class Keeper(NamedTuple):
    """Keeps the readings of the values that prove slow to read.

    Attributes:
        clock: See `KeptReadings`.
        keep: Returns the new readings of a value. None: it has none.
    """

    clock: Callable[[], float]
    keep: Callable[[Any], KeptReadings | None]


_kept: dict[int, weakref.ref[KeptReadings]] = {}
_are_ignored = ContextVar("mpreg_ignores_kept_readings", default=False)


def readings_of(value: Any) -> KeptReadings | None:
    """Return the kept readings of a value. Few values have any."""
    found = _kept.get(id(value)) if _kept else None
    return None if found is None or _are_ignored.get() else found()


@contextmanager
def ignoring_kept_readings() -> Iterator[None]:
    """Read all values again, because other rules are in effect."""
    token = _are_ignored.set(True)
    try:
        yield
    finally:
        _are_ignored.reset(token)
