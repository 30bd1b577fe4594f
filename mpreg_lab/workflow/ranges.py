"""Containers that keep what a range of consecutive rows has in common once, instead of once for each row.

A loop over ten million items has ten million rows. With lists and dicts, each would take a kilobyte and several
microseconds. These containers answer the same questions, and compute a row when someone asks for it.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect, insort
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, repeat
from operator import itemgetter
from typing import Any, NamedTuple, TypeVar, overload

from mpreg_lab.types import StepName

T = TypeVar("T")

_first = itemgetter(0)
_IN_SPAN: Any = object()


def within(keys: range, others: Collection[int]) -> list[int]:
    """Return those of the other keys that are in a range, in order. Only the smaller of the two is read."""
    if not others:
        return []
    if len(others) < len(keys):
        return sorted(filter(keys.__contains__, tuple(others)))  # A copy, because another thread may add keys.
    return list(filter(others.__contains__, keys))


def overlap(one: range, other: range) -> range:
    """Return the keys that two ranges have in common."""
    return range(max(one.start, other.start), min(one.stop, other.stop))


def ranges_of(keys: Sequence[int]) -> list[range]:
    """Return keys as ranges of consecutive ones, in the same order."""
    if not keys:
        return []
    whole = range(keys[0], keys[0] + len(keys))
    if type(keys) is range or (keys[-1] == whole[-1] and list(keys) == list(whole)):
        return [whole]
    found = []
    start = stop = keys[0]
    for key in keys:
        if key != stop:
            found.append(range(start, stop))
            start = key
        stop = key + 1
    found.append(range(start, stop))
    return found


# --- the values of a range ------------------------------------------------------------------------------------------


class Same(Sequence[T]):
    """One value, so many times."""

    __slots__ = ("_count", "value")

    def __init__(self, value: T, count: int) -> None:
        self.value = value
        self._count = count

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[T]:
        return repeat(self.value, self._count)

    @overload
    def __getitem__(self, position: int) -> T: ...
    @overload
    def __getitem__(self, position: slice) -> Same[T]: ...
    def __getitem__(self, position: int | slice) -> T | Same[T]:
        if isinstance(position, slice):
            return Same(self.value, len(range(self._count)[position]))
        return self.value

    def count(self, value: object) -> int:
        return self._count if self.value == value else 0


class Times(Sequence[float]):
    """Times as offsets of four bytes from an origin. Within a second, they are exact to a tenth of a microsecond."""

    __slots__ = ("offsets", "origin_s")

    def __init__(self, origin_s: float, offsets: array[float]) -> None:
        self.origin_s = float(origin_s)
        self.offsets = offsets

    @classmethod
    def unpacked(cls, origin_s: float, offsets: bytes) -> Times:
        """Return the times for offsets from `pack_offsets`. Raises ValueError if their length is impossible."""
        return cls(origin_s, array("f", offsets))

    def __len__(self) -> int:
        return len(self.offsets)

    def __iter__(self) -> Iterator[float]:
        return map(self.origin_s.__add__, self.offsets)

    @overload
    def __getitem__(self, position: int) -> float: ...
    @overload
    def __getitem__(self, position: slice) -> Times: ...
    def __getitem__(self, position: int | slice) -> float | Times:
        if isinstance(position, slice):
            return Times(self.origin_s, self.offsets[position])
        return self.origin_s + self.offsets[position]

    def count(self, value: object) -> int:
        return 0 if value is None else list(self).count(value)  # type: ignore[arg-type]


def pack_offsets(times_s: Iterable[float], origin_s: float) -> bytes:
    """Return the offsets of times from an origin, for `Times.unpacked`."""
    offsets = [time_s - origin_s for time_s in times_s]
    return struct.pack(f"{len(offsets)}f", *offsets)  # Filling an array takes three times as long.


class ItemNames(Sequence[StepName]):
    """The names of consecutive items of a loop, such as `score[5]` to `score[9]`."""

    __slots__ = ("line", "positions")

    def __init__(self, line: str, positions: range) -> None:
        self.line = line
        self.positions = positions

    def __len__(self) -> int:
        return len(self.positions)

    def __iter__(self) -> Iterator[StepName]:
        line = self.line
        return (f"{line}[{position}]" for position in self.positions)  # type: ignore[misc]  # StepName() takes as long

    @overload
    def __getitem__(self, position: int) -> StepName: ...
    @overload
    def __getitem__(self, position: slice) -> ItemNames: ...
    def __getitem__(self, position: int | slice) -> StepName | ItemNames:
        if isinstance(position, slice):
            return ItemNames(self.line, self.positions[position])
        return StepName(f"{self.line}[{self.positions[position]}]")


# --- columns --------------------------------------------------------------------------------------------------------


class _Span(NamedTuple):
    """The rows from `start` to `stop`. The first of the `values` belongs to the row `origin`."""

    start: int
    stop: int
    origin: int
    values: Sequence[Any]


class Column(Sequence[T]):
    """A list that keeps the sequences which it is extended with, or which are assigned to a slice, as they are.

    One thread at a time writes each row. Any thread may read meanwhile, and one may extend it: each change is a single
    operation on a list or a dict.
    """

    __slots__ = ("_single", "_spans")

    def __init__(self) -> None:
        self._spans: list[_Span] = []
        self._single: dict[int, T] = {}
        """The rows that were written one by one. They hide the values of their spans."""

    def __len__(self) -> int:
        return self._spans[-1].stop if self._spans else 0

    def extend(self, values: Sequence[T]) -> None:
        """Add rows."""
        if values:
            start = len(self)
            self._spans.append(_Span(start, start + len(values), start, values))

    def shorten(self, count: int) -> None:
        """Keep only the first rows. No other thread may use the column meanwhile."""
        self._spans = [span._replace(stop=min(span.stop, count)) for span in self._spans if span.start < count]
        self._single = {key: value for key, value in self._single.items() if key < count}

    @overload
    def __getitem__(self, key: int) -> T: ...
    @overload
    def __getitem__(self, key: slice) -> list[T]: ...
    def __getitem__(self, key: int | slice) -> T | list[T]:
        if isinstance(key, slice):
            keys = range(len(self))[key]
            if keys.step != 1:
                return list(map(self.__getitem__, keys))
            found: list[T] = []
            for _, values in self.pieces(keys):
                found += values
            return found
        if key < 0:
            key += len(self)
        value: T = self._single.get(key, _IN_SPAN)
        if value is _IN_SPAN:
            _, _, origin, values = self._span_at(key)
            value = values[key - origin]
        return value

    def __setitem__(self, key: int | slice, value: Any) -> None:
        if not isinstance(key, slice):
            self._single[key] = value
        elif key.start < key.stop:
            self._assign(range(key.start, key.stop), value)

    def _assign(self, keys: range, values: Sequence[T]) -> None:
        spans = self._spans
        first = bisect(spans, keys.start, key=_first) - 1
        last = bisect(spans, keys.stop - 1, key=_first) - 1
        before, after = spans[first], spans[last]
        new = [_Span(keys.start, keys.stop, keys.start, values)]
        if before.start < keys.start:
            new.insert(0, _Span(before.start, keys.start, before.origin, before.values))
        if keys.stop < after.stop:
            new.append(_Span(keys.stop, after.stop, after.origin, after.values))
        spans[first : last + 1] = new
        for key in within(keys, self._single):
            del self._single[key]

    def _span_at(self, key: int) -> _Span:
        spans = self._spans
        while spans and 0 <= key < spans[-1].stop:
            index = bisect(spans, key, key=_first) - 1
            # Another thread can replace spans between the search and this line. Then search again.
            for span in spans[index : index + 1]:
                if span.start <= key < span.stop:
                    return span
        raise IndexError(key)

    @property
    def written_singly(self) -> list[int]:
        """The keys of the rows that were last written one by one."""
        return list(self._single)

    def pieces(self, keys: range) -> Iterator[tuple[range, Sequence[T]]]:
        """Yield consecutive parts of a range with their values. A row that was written singly is a part of its own."""
        start = keys.start
        for single in within(keys, self._single):
            yield from self._of_spans(start, single)
            start = single + 1
            yield range(single, start), Same(self[single], 1)
        yield from self._of_spans(start, keys.stop)

    def are_all(self, keys: range, value: object) -> bool:
        """Whether all these rows have a value."""
        if keys and not within(keys, self._single):
            span = self._span_at(keys.start)
            if keys.stop <= span.stop and type(span.values) is Same:  # As for the items between two failures.
                return bool(span.values.value == value)
        return all(values.count(value) == len(values) for _, values in self.pieces(keys))

    def _of_spans(self, start: int, stop: int) -> Iterator[tuple[range, Sequence[T]]]:
        while start < stop:
            span = self._span_at(start)
            end = min(stop, span.stop)
            yield range(start, end), span.values[start - span.origin : end - span.origin]
            start = end

    def __iter__(self) -> Iterator[T]:
        spans = self._spans.copy()
        values = chain.from_iterable(span.values[span.start - span.origin : span.stop - span.origin] for span in spans)
        return map(self._single.get, range(spans[-1].stop if spans else 0), values)

    def count(self, value: object) -> int:
        return sum([values.count(value) for _, values in self.pieces(range(len(self)))])

    def __contains__(self, value: object) -> bool:
        return any(values.count(value) for _, values in self.pieces(range(len(self))))

    def copy(self) -> Column[T]:
        """Return a copy, which later changes do not affect."""
        copy = Column[T]()
        copy._single = self._single.copy()
        copy._spans = self._spans.copy()
        return copy

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Column | list) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]  # like a list

    def __repr__(self) -> str:
        return repr(list(self))


# --- sets and dicts -------------------------------------------------------------------------------------------------


class KeySet:
    """A set of keys as ranges. One thread at a time may change it, and any thread may ask it meanwhile."""

    __slots__ = ("_count", "_edges")

    def __init__(self) -> None:
        self._edges: list[int] = []
        """The start and the stop of each range, in order. A key is in the set if an odd number is not above it."""
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __contains__(self, key: int) -> bool:
        return bisect(self._edges, key) % 2 == 1

    def append(self, keys: range) -> None:
        """Add keys that are above all earlier ones."""
        if keys:
            self._count += len(keys)
            self._edges += keys.start, keys.stop

    def remove(self, keys: range) -> bool:
        """Remove keys if all of them are in one of the ranges. Return whether they were."""
        edges = self._edges
        index = bisect(edges, keys.start)
        if index % 2 == 0 or edges[index] < keys.stop:
            return False
        left: list[int] = []
        if edges[index - 1] < keys.start:
            left += edges[index - 1], keys.start
        if keys.stop < edges[index]:
            left += keys.stop, edges[index]
        edges[index - 1 : index + 1] = left
        self._count -= len(keys)
        return True

    @property
    def ranges(self) -> list[range]:
        """The keys, in order."""
        edges = self._edges.copy()
        return list(map(range, edges[::2], edges[1::2]))


class StepKeys(dict[StepName, int]):
    """The keys of steps by their names. Those of items are computed, and are not among the items of the dict."""

    __slots__ = ("_lines",)

    def __init__(self) -> None:
        self._lines: dict[str, list[tuple[int, int, int]]] = {}
        """For each loop: the first position of each of its ranges, the position after it, and its first key."""

    def add_items(self, names: ItemNames, first_key: int) -> None:
        """Add the items of a loop."""
        insort(self._lines.setdefault(names.line, []), (names.positions.start, names.positions.stop, first_key))

    def has_any(self, names: Collection[StepName]) -> bool:
        """Whether one of these names is in use."""
        if not isinstance(names, ItemNames):
            return any(map(self.__contains__, names)) if self._lines else not self.keys().isdisjoint(names)
        ranges = self._lines.get(names.line, [])
        # They are in order and do not overlap, so only the last one that begins early enough can have such a name.
        index = bisect(ranges, names.positions.stop - 1, key=_first)
        if index and overlap(names.positions, range(*ranges[index - 1][:2])):
            return True
        if len(names) < len(self):
            return not self.keys().isdisjoint(names)
        prefix = f"{names.line}["
        return any(_split(name)[1] in names.positions for name in self.keys() if name.startswith(prefix))

    def __missing__(self, name: StepName) -> int:
        key = self._key_of_item(name)
        if key is None:
            raise KeyError(name)
        return key

    def get(self, name: StepName, default: Any = None, /) -> Any:
        key = dict.get(self, name)
        if key is None:
            key = self._key_of_item(name)
        return default if key is None else key

    def __contains__(self, name: object) -> bool:
        return dict.__contains__(self, name) or self._key_of_item(name) is not None

    def _key_of_item(self, name: object) -> int | None:
        if not self._lines or not isinstance(name, str):
            return None
        line, position = _split(name)
        ranges = self._lines.get(line, [])
        index = bisect(ranges, position, key=_first)
        if not index:
            return None
        start, stop, first_key = ranges[index - 1]
        return first_key + position - start if position < stop else None


def _split(name: str) -> tuple[str, int]:
    """Return the line and the position of an item. The position is -1 for any other name, such as `score[05]`."""
    line, _, rest = name.rpartition("[")
    digits = rest[:-1]
    if digits.isdecimal() and len(digits) < 20 and rest == f"{int(digits)}]":
        return line, int(digits)
    return line, -1


class RangeValues(dict[int, Any]):
    """Results by their keys. Those of a range stay in its list, and are not among the items of the dict.

    Args:
        load: Converts a value in such a list to what the dict would contain.
    """

    __slots__ = ("_load", "_ranges")

    def __init__(self, load: Callable[[Any], Any]) -> None:
        self._load = load
        self._ranges: list[tuple[int, list[Any]]] = []

    def add_range(self, first: int, values: list[Any]) -> None:
        """Add the results of consecutive keys. `pop` writes Ellipsis into the list, so that it releases them."""
        insort(self._ranges, (first, values), key=_first)

    def range_at(self, key: int) -> tuple[int, list[Any]] | None:
        """Return the first key and the list of the range that contains a key."""
        while True:
            count = len(self._ranges)
            index = bisect(self._ranges, key, key=_first)
            found = self._ranges[index - 1] if index else None
            if len(self._ranges) == count:  # Otherwise, another thread has moved the ranges.
                return found if found is not None and key < found[0] + len(found[1]) else None

    @property
    def ranges(self) -> list[tuple[int, list[Any]]]:
        """The first key and the list of each range."""
        return self._ranges.copy()

    def _stored(self, key: int) -> Any:
        found = self.range_at(key)
        return ... if found is None else found[1][key - found[0]]

    def __missing__(self, key: int) -> Any:
        value = self._stored(key)
        if value is ...:
            raise KeyError(key)
        return self._load(value)

    def __contains__(self, key: Any) -> bool:
        return dict.__contains__(self, key) or self._stored(key) is not ...

    def get(self, key: int, default: Any = None, /) -> Any:
        try:
            return self[key]
        except KeyError:
            return default

    def pop(self, key: int, default: Any = None, /) -> Any:
        value = self.get(key, default)
        dict.pop(self, key, None)
        if (found := self.range_at(key)) is not None:
            found[1][key - found[0]] = ...
        return value
