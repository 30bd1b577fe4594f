"""Tells whether plain data has changed without reading it: it is the same if it consists of the same objects.

Numbers, strings and dates cannot be modified. A snapshot keeps them alive, so that no others get their addresses.
"""

from __future__ import annotations

import ctypes
import gc
from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import chain, compress, islice
from typing import Any, Generic, NamedTuple, TypeVar

from .hashing import digest_of

T = TypeVar("T")

CONSTANTS = frozenset((type(None), bool, int, float, complex, str, bytes))
LEAVES = CONSTANTS | {date, datetime, time, timedelta, Decimal}
CONTAINERS = frozenset((list, tuple, dict, set, frozenset))
_IN_SNAPSHOTS = LEAVES | CONTAINERS
_MANY_ITEMS, _LONG_TEXT = 100, 100_000
"""Reading less takes no longer than a comparison with a snapshot."""
LONG = 1000
"""Reading a container with fewer items usually takes less than a millisecond. At least `_MANY_ITEMS`."""
_TEXTS = frozenset((str, bytes))
_POINTER_BYTES = ctypes.sizeof(ctypes.c_void_p)


def addresses_of(items: tuple[Any, ...]) -> memoryview:
    """Return the `id` of each item. Calling `id` takes 30 times as long, and longer still with an audit hook."""
    try:
        return memoryview(ctypes.string_at(id(items) + tuple.__basicsize__, len(items) * _POINTER_BYTES)).cast("P")
    except ctypes.ArgumentError as error:  # ctypes reports a full stack like this.
        raise RecursionError from error


class _Snapshot(NamedTuple):
    """The objects of which a container consists.

    Attributes:
        dicts: The dicts in it, at any depth.
        others: Its other containers.
        objects: Its own items, and those of these containers.
        digest: The digest of the lengths of these containers, and of the addresses of their items.
        found: What was read from the container.
    """

    dicts: list[Any]
    others: list[Any]
    objects: tuple[tuple[Any, ...], ...]
    digest: bytes
    found: Any


class Snapshots(Generic[T]):
    """What one check has read from large plain data: lists, tuples, dicts and sets of numbers, strings and dates.

    Args:
        earlier: Those of previous checks. This one keeps only what it is asked for again.
    """

    def __init__(self, *earlier: Snapshots[T] | None) -> None:
        self._earlier = {
            key: known for each in earlier if each is not None for key, known in each._taken.copy().items()
        }
        self._taken: dict[tuple[type, bytes], _Snapshot] = {}

    def end(self) -> None:
        """Release the data of the previous checks."""
        self._earlier = {}

    def read(self, container: Any, read: Callable[[Any], T]) -> T | None:
        """Return `read(container)`, without a call if it has not changed. None if it is small, or not plain data."""
        # By its items, because objects make new containers when they are taken apart.
        items, values = tuple(container), tuple(container.values() if type(container) is dict else ())
        key = type(container), digest_of(addresses_of(items)) + digest_of(addresses_of(values))
        known = self._taken.get(key) or self._earlier.get(key)
        if known is None or _contents(known.dicts, known.others)[1] != known.digest:
            if (data := plain_data(container)) is None:
                return None
            dicts, others = data.of_types(frozenset((dict,))), data.of_types(CONTAINERS - {dict})
            objects, digest = _contents(dicts, others)  # First, because another thread may change it meanwhile.
            known = _Snapshot(dicts, others, (items, values, objects), digest, read(container))
        self._taken[key] = known
        found: T = known.found
        return found


def _contents(dicts: list[Any], others: list[Any]) -> tuple[tuple[Any, ...], bytes]:
    """Return the items of some containers, and a digest of their addresses and of where they are."""
    if not dicts and not others:
        return (), b""
    # Each copy of a sequence touches all of its objects again, so these are not joined.
    objects = tuple(chain.from_iterable(dicts)), tuple(gc.get_referents(*dicts, *others))
    lengths = array("q", list(map(len, chain(dicts, others))))
    return objects, b"".join(map(digest_of, (*map(addresses_of, objects), lengths)))


class PlainData(NamedTuple):
    """The containers within a container that has only numbers, strings and dates at its bottom.

    Attributes:
        containers: By their addresses.
        levels: The same, level by level, each with their types.
        is_tree: Whether each of them occurs only once.
    """

    containers: dict[int, Any]
    levels: list[tuple[list[Any], set[type]]]
    is_tree: bool

    def of_types(self, wanted: frozenset[type]) -> list[Any]:
        """Return some of the containers."""
        found: list[Any] = []
        for level, kinds in self.levels:
            if not kinds.isdisjoint(wanted):
                found += level if kinds <= wanted else _of_types(level, wanted)
        return found


class SharedWalks:
    """Lets the searches for code, for shared objects and for changes walk each long container only once."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[Any, PlainData | None]] = {}

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """In this context, a container counts as it was at its first walk. So never look for changes in it."""
        holder = [self]
        token = _walks.set(holder)
        try:
            yield
        finally:
            holder.clear()  # Tasks that were started meanwhile have copies of the context.
            _walks.reset(token)

    def of(self, container: Any) -> PlainData | None:
        """See `plain_data`."""
        if id(container) not in self._known:
            self._known[id(container)] = container, _walk(container)
        return self._known[id(container)][1]


_walks: ContextVar[Sequence[SharedWalks]] = ContextVar("mpreg_shared_walks", default=())


def shared_walks_for(container: Any) -> SharedWalks | None:
    """Return those that are in use, if a container is long."""
    return next(iter(_walks.get()), None) if len(container) >= LONG else None


def plain_data(container: Any) -> PlainData | None:
    """Return what a container consists of. None if it is not plain data, or not much."""
    walks = shared_walks_for(container)
    return _walk(container) if walks is None else walks.of(container)


def _walk(container: Any) -> PlainData | None:
    items = [*container, *container.values()] if type(container) is dict else list(container)
    found: dict[int, Any] = {}
    levels = []
    count, has_long_text, is_tree = 0, False, True
    while items:
        kinds = set(map(type, items))
        if not kinds <= _IN_SNAPSHOTS:
            return None
        count += len(items)
        if count < _MANY_ITEMS and not kinds.isdisjoint(_TEXTS):
            has_long_text |= max(map(len, _of_types(items, _TEXTS))) > _LONG_TEXT
        if kinds <= LEAVES:
            break
        level = items if kinds <= CONTAINERS else _of_types(items, CONTAINERS)
        before = len(found)
        found.update(zip(addresses_of(tuple(level)), level, strict=True))
        if len(found) < before + len(level):
            is_tree = False
            level = list(islice(found.values(), before, None))
        levels.append((level, kinds - LEAVES))
        items = gc.get_referents(*level)  # It omits keys only if they are strings.
    return PlainData(found, levels, is_tree) if count >= _MANY_ITEMS or has_long_text else None


def _of_types(items: list[Any], kinds: frozenset[type]) -> list[Any]:
    return list(compress(items, map(kinds.__contains__, map(type, items))))
