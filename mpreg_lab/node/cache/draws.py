"""Equal calls in one fan-out are separate draws, as in a loop: each has its own entry in the cache.

Only the node of a call knows its key, so the entry node numbers equal calls as they are reported. Draw 0 has the key of
the call itself. The numbers are remembered by position, so that an equal run has its results in the same order.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterator, Mapping

from mpreg_lab.values.comparing.fingerprint import combined

Numbers = Mapping[str, int]
"""The draws of equal calls by their positions, such as "[3]"."""
_PATIENCE_S = 1.0
"""How long a call waits to learn whether an earlier position still needs its draw."""
_MEMBER = re.compile(r"(.+)\[\d+\]( \d+)?", re.DOTALL)
"""An open run adds a number to names that it already has."""


def fan_out_of(step: str) -> str:
    """Return the name of the fan-out or `map` of a step, judging by its name. Empty: it has none."""
    return found[1] if (found := _MEMBER.fullmatch(step)) else ""


def key_of_draw(key: str, draw: int | str) -> str:
    """Return the cache key of one of several equal calls, by its number or by the name of its step."""
    return combined(key, f"draw {draw}").hex() if draw else key


def number_of_draw(key: str, cache_key: str) -> int:
    """Return the number from which `key_of_draw` has made a cache key. There must be one."""
    known = _known_numbers(key)
    while cache_key not in known:
        number = len(known)
        known[key_of_draw(key, number)] = number
    return known[cache_key]


@functools.lru_cache(64)
def _known_numbers(_key: str) -> dict[str, int]:
    return {}


class Draws:
    """The cache keys of the calls of one fan-out.

    Args:
        earlier: Returns the numbers that earlier runs have given to the calls with a key.
    """

    def __init__(self, earlier: Callable[[str], Numbers]) -> None:
        self._earlier = earlier
        self._taken: dict[str, str] = {}
        """The position that has each cache key."""
        self._asked_s: dict[str, float] = {}
        self._before: dict[str, Numbers] = {}
        self._owners: dict[str, dict[int, str]] = {}
        self._now: dict[str, dict[str, int]] = {}
        self._lowest: dict[str, int] = {}
        """All lower numbers are taken. These four have only the keys of calls that occur, or have occurred, twice."""

    def reserve(self, position: str, cache_key: str) -> None:
        """Note the key of a result that is reused from an earlier run."""
        self._taken[cache_key] = position

    def key_for(self, position: str, key: str, now_s: float, is_ahead: Callable[[str], bool]) -> str:
        """Return a cache key that no other position has. A retry gets the same one again. Empty: ask again soon.

        Args:
            is_ahead: Returns whether another position comes before this one, and its step has not ended.
        """
        waited_s = now_s - self._asked_s.setdefault(position, now_s)
        before = self._before.get(key) or self._earlier(key)
        if before and key not in self._before:
            self._before[key], self._owners[key] = before, {number: place for place, number in before.items()}
        number = self._now.get(key, {}).get(position, before.get(position))
        if number is None or not self._is_free(key, number, position):
            number = 0 if self._is_free(key, 0, position) else self._lowest.get(key, 1)
            while not self._is_free(key, number, position):
                number = self._lowest[key] = number + 1
            # If items were added, its former position still needs this draw. If they have moved, this one does.
            owner = self._owners[key].get(number) if before else None
            if owner is not None and owner not in self._asked_s and waited_s < _PATIENCE_S and is_ahead(owner):
                return ""
        if number or before:
            self._now.setdefault(key, {})[position] = number
        self._taken[found := key_of_draw(key, number)] = position
        return found

    def changed(self) -> Iterator[tuple[str, Numbers]]:
        """Yield the keys whose numbers differ from those of earlier runs, with the numbers to remember."""
        for key, now in self._now.items():
            before = self._before.get(key, {})
            first = {self._taken[key]: 0} if key in self._taken else {}
            used = {*first.values(), *now.values()}
            kept = {position: number for position, number in before.items() if number not in used}
            if (numbers := {**kept, **first, **now}) != before:
                yield key, numbers

    def _is_free(self, key: str, number: int, position: str) -> bool:
        return self._taken.get(key_of_draw(key, number), position) == position
