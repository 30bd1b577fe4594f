"""A weak set that threads can share."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from typing import TypeVar

T = TypeVar("T")


class WeakSet(weakref.WeakSet[T]):
    """Iterates over a snapshot. Python's own raises RuntimeError if another thread adds an item meanwhile."""

    data: set[weakref.ref[T]]

    def __iter__(self) -> Iterator[T]:
        return (item for reference in list(self.data) if (item := reference()) is not None)
