"""Columns of a run that are read and written for many rows at once, without code that runs for each row."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, compress
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from msgspec.structs import replace

from .model import Step
from .ranges import Column, ItemNames, Same, ranges_of

T = TypeVar("T")


def compact(keys: list[int]) -> Sequence[int]:
    """Return keys as a range if they are consecutive. Ranges are read and written much faster."""
    found = range(keys[0], keys[-1] + 1) if keys else range(0)
    return found if len(found) == len(keys) and keys == list(found) else keys


def read(column: Sequence[T], keys: Sequence[int]) -> Sequence[T]:
    """Return the values of some rows."""
    return column[keys.start : keys.stop] if type(keys) is range else list(map(column.__getitem__, keys))


def write(column: list[Any] | Column[Any], keys: Sequence[int], values: Sequence[Any]) -> None:
    """Give each of these rows its value."""
    if type(keys) is range:
        column[keys.start : keys.stop] = values
    else:
        for key, value in zip(keys, values, strict=True):
            column[key] = value


def fill(column: list[Any] | Column[Any], keys: Sequence[int], value: Any) -> None:
    """Give these rows the same value."""
    write(column, keys, Same(value, len(keys)))


def are_all(column: Sequence[T], keys: Sequence[int], value: T) -> bool:
    """Whether all these rows have a value."""
    if type(column) is Column and type(keys) is range:
        return column.are_all(keys, value)
    return read(column, keys).count(value) == len(keys)


def keys_where(column: Sequence[T], test: Callable[[T], object]) -> Iterator[int]:
    """Yield the keys of the rows whose values pass a test."""
    if type(column) is Column:
        return chain.from_iterable(ranges_where(column, range(len(column)), test))
    return compress(range(len(column)), map(test, column))


def ranges_where(column: Sequence[T], keys: range, test: Callable[[T], object]) -> list[range]:
    """Return those of these rows whose values pass a test. Rows that were filled together are tested once."""
    found = []
    for part, values in column.pieces(keys) if type(column) is Column else [(keys, read(column, keys))]:
        if type(values) is not Same:
            found += ranges_of(list(compress(part, map(test, values))))
        elif test(values.value):
            found.append(part)
    return found


def replace_where(column: list[T], keys: range, test: Callable[[T], object], value: T) -> None:
    """Give a value to those of these rows whose values pass a test."""
    for alike in ranges_where(column, keys, test):
        fill(column, alike, value)


class LazyColumn(dict[Any, Any], Generic[T]):
    """A column whose values can be created when they are first read. It has the length and the items of a list.

    It is a dict, because reading a value that exists then takes no Python code. `key in column` says whether it does.
    """

    __slots__ = ("_count", "_makers", "_starts")

    def __init__(self, values: Sequence[T] = ()) -> None:
        super().__init__(enumerate(values))
        self._count = len(values)
        self._starts: list[int] = []
        self._makers: list[tuple[range, Callable[[int], T]]] = []

    def extend(self, values: Sequence[T]) -> None:
        """Add rows."""
        self.update(enumerate(values, self._count))
        self._count += len(values)

    def extend_lazily(self, count: int, make: Callable[[int], T]) -> None:
        """Add rows whose values `make` returns for their positions among these."""
        self._makers.append((range(self._count, self._count + count), make))
        self._starts.append(self._count)
        self._count += count

    def maker_of(self, keys: Sequence[int]) -> tuple[int, Callable[[int], T]] | None:
        """If all these rows were added by one call of `extend_lazily`, return its first key and its function."""
        if not self._starts or not keys:
            return None
        least, most = (keys[0], keys[-1]) if type(keys) is range else (min(keys), max(keys))
        rows, make = self._makers[bisect(self._starts, least) - 1]
        return (rows.start, make) if least in rows and most in rows else None

    if TYPE_CHECKING:

        def __getitem__(self, key: int) -> T: ...

    def __missing__(self, key: int) -> T:
        if (found := self.maker_of((key,))) is None:
            raise IndexError(key)
        value: T = self.setdefault(key, found[1](key - found[0]))
        return value

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[T]:
        return map(self.__getitem__, range(self._count))


class RepeatedStep(Sequence[Step]):
    """The steps of items, which differ only in their names. Calling it with a position returns one of them."""

    def __init__(self, step: Step, names: ItemNames) -> None:
        self.step, self.names = step, names

    def __call__(self, position: int) -> Step:
        return replace(self.step, name=self.names[position])

    def __len__(self) -> int:
        return len(self.names)

    @overload
    def __getitem__(self, position: int) -> Step: ...
    @overload
    def __getitem__(self, position: slice) -> Sequence[Step]: ...
    def __getitem__(self, position: int | slice) -> Step | Sequence[Step]:
        return RepeatedStep(self.step, self.names[position]) if isinstance(position, slice) else self(position)
