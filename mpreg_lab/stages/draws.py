"""Gives equal stages in different places of a notebook different cache keys.

The key of a whole loop has all its code, and that of a stage only the call. Without a number in that key, the loops
that fill `control[n] = simulate(n)` and `treated[n] = simulate(n)` would share their random draws.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from itertools import count


@dataclass(eq=False)
class Place:
    """Where a stage is written.

    Attributes:
        code: Equal for stages whose calls are equal if their inputs are.
        items: The values of its loop variables. None: they are unknown, or no plain values.
        collects: The variables in which its statement leaves results. An edit usually only adds or removes some.
        cell: The id of its cell. Empty: the front end sends none.
        draw: The number for its key. 0: the key has none.
    """

    code: str
    items: frozenset[Hashable] | None
    collects: frozenset[str]
    cell: str
    draw: int = 0

    def has_calls_of(self, other: Place) -> bool:
        """Whether a step of this stage may have the key of a step of another one, if they have the same number."""
        if self.code != other.code:
            return False
        return self.items is None or other.items is None or not self.items.isdisjoint(other.items)


class Places:
    """The stages that a notebook has run with the cache."""

    def __init__(self) -> None:
        self._known: list[Place] = []

    def number(self, places: Sequence[Place], *, remember: bool) -> None:
        """Set `draw` for the stages of a cell. One that has run before keeps its number."""
        others = list(self._known)
        for place in places:
            if (earlier := _earlier_version(place, others)) is not None:
                others.remove(earlier)
                place.draw = earlier.draw
        for place in places:
            taken = {other.draw for other in others if place.has_calls_of(other)}
            if place.draw in taken:
                place.draw = next(number for number in count() if number not in taken)
            others.append(place)
        if remember:
            self._known = others


def _earlier_version(place: Place, known: Sequence[Place]) -> Place | None:
    equal = [other for other in known if other.code == place.code]
    found = [other for other in equal if other.collects == place.collects]
    found += [other for other in equal if _differ_by_an_edit(other.collects, place.collects)]
    found += [other for other in equal if place.cell and other.cell == place.cell]
    return found[0] if found else None


def _differ_by_an_edit(first: frozenset[str], second: frozenset[str]) -> bool:
    """Whether variables were only added or removed. Two loops can share a counter, and fill different lists."""
    return not first.isdisjoint(second) and (first <= second or second <= first)
