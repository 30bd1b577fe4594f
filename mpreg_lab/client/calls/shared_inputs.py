"""Reads an iterator for a loop with `share_values=True`: its items are only copied if it changes them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

from mpreg_lab.support.deprecation import warn_caller
from mpreg_lab.values.comparing.fingerprint import Fingerprint, fingerprint
from mpreg_lab.values.copies.reducers import CopyWarning

FIRST_ITEMS = 3
"""A generator that fills one buffer again and again shows that within so many items."""


class SharedItems:
    """The items of an iterator.

    Args:
        copy: Returns a copy that later changes do not reach.
        ahead: How many items may be read before the first one is used.
    """

    def __init__(self, items: Iterator[Any], copy: Callable[[Any], Any], ahead: int) -> None:
        self._items = items
        self._copy = copy
        self._ahead = ahead
        self._first: list[tuple[Any, Fingerprint]] = []

    def __iter__(self) -> Iterator[Any]:
        copies = []
        try:
            for item in islice(self._items, self._ahead):
                copies.append(self._copy(item))
                self._first.append((item, fingerprint(item)))
        except Exception:
            yield from self._first_or(copies)  # As in a loop, the items before the exception have their results.
            raise
        first = self._first_or(copies)
        are_copies = first is copies
        del copies
        yield from first
        yield from map(self._copy, self._items) if are_copies else self._items

    def _first_or(self, copies: list[Any]) -> list[Any]:
        if self._have_changed():
            self._first = []
            return copies
        return [item for item, _ in self._first]

    def _have_changed(self) -> bool:
        return any(fingerprint(item).digest != before.digest for item, before in self._first)

    def warn_of_changes(self) -> None:
        """Warn if the iterator has changed one of its first items later. Call it before any call has begun."""
        if self._have_changed():
            warn_caller(
                "the iterator has changed a value after yielding it. With share_values=True, all calls get that value "
                "as it is now. Yield a new object after each change, or leave the option out",
                CopyWarning,
            )
