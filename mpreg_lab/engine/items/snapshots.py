"""Copies of items that keep the state of their turn.

An ordinary copy shares functions and most iterators with its original. That is wrong for a function that uses a
variable of the generator, and for a group of `itertools.groupby`, which is empty once the next one has been read.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from types import CellType
from typing import Any

from mpreg_lab.values.copies.closures import FUNCTIONS, leading_to, rebuilt
from mpreg_lab.values.copies.copying import Memo, SubmittedMemo, copy_item, copy_one

from .source import iterators_under, live_addresses

_GROUP = type(next(itertools.groupby("a"))[1])


class Snapshots:
    """Copies the items of some iterators.

    Args:
        is_pickled: See `SubmittedMemo`.
        shares_values: Whether a function keeps the objects in its variables. They are still not assigned again.

    Attributes:
        sources: The iterators. The caller adds them.
        has_frozen: Whether a function was copied because its variables would change.
        has_read_group: Whether a group of `groupby` was used up for its copy.
        is_tied: Whether a copy has an iterator from which a source reads too. No copy can stand for that.
    """

    def __init__(self, *, is_pickled: bool = False, shares_values: bool = False) -> None:
        self._is_pickled = is_pickled
        self._shares_values = shares_values
        self.sources: list[Iterator[Any]] = []
        self.has_frozen = False
        self.has_read_group = False
        self.is_tied = False
        self._groups: dict[int, list[Any]] = {}
        self.special = 0
        """How often a function or a group was replaced. A fingerprint does not show whether these have changed."""

    def take(self, value: Any, kept: Memo | None = None) -> Any:
        """Return the copy of a value. It shares the objects in `kept`, which has them by their addresses."""
        memo = SubmittedMemo(kept or ())
        memo.is_pickled = self._is_pickled
        memo.in_turn = self._in_turn
        try:
            return copy_one(value, memo)
        finally:
            self._groups.clear()

    def _in_turn(self, value: Any, memo: Memo) -> Any:
        if type(value) in FUNCTIONS:
            leading = leading_to(live_addresses(self.sources).__contains__, [value])
            if id(value) not in leading:
                return NotImplemented
            self.has_frozen = True
            self.special += 1
            return rebuilt(value, lambda part: self._frozen(part, memo) if id(part) in leading else part, memo)
        if type(value) is _GROUP:
            self.has_read_group = True
            self.special += 1
            if id(value) not in self._groups:  # A value with functions can be copied twice.
                self._groups[id(value)] = list(value)
            members = self._groups[id(value)]
            return iter(members if self._shares_values else copy_item(memo, members))
        under = iterators_under([value])[1:]
        self.is_tied |= not set(map(id, under)).isdisjoint(map(id, iterators_under(self.sources)))
        return NotImplemented

    def _frozen(self, part: Any, memo: Memo) -> Any:
        if not self._shares_values or type(part) in FUNCTIONS:
            return copy_item(memo, part)
        is_filled_cell = type(part) is CellType and part != CellType()
        return CellType(self._frozen(part.cell_contents, memo)) if is_filled_cell else part
