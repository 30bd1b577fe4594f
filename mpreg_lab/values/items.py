"""The arguments and results of the calls in a batch, as small pickles of plain data. They need no Payload each."""

from __future__ import annotations

import io
import pickle
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat
from sys import getsizeof
from types import FunctionType
from typing import Any, TypeVar, overload

from .fingerprint import is_plain
from .libraries import is_library, is_of_library, module_of
from .payload import Payload
from .pickling import pack_value
from .reducers import reducer_of
from .sizes import estimated_bytes
from .unpickling import load_plain, loads

Item = tuple[Any, ...] | bytes | list[bytes]
"""Positional arguments that are immutable, the pickle of `(args, kwargs)`, or a pickle for each positional argument."""

Brief = bytes | int | float | str | None
"""A small result: a value that msgpack keeps as it is, or else its pickle."""

K = TypeVar("K")

SCALARS = frozenset((type(None), bool, int, float))
BRIEF_TYPES = SCALARS | {str, bytes}
MOST_BYTES = 16 * 1024
"""Larger values are not items. They can be shared, stay on their node, and move to disk."""
_TYPICAL_BYTES = 4096
_PROBED = 1024
_LEAST, _MOST = -(2**63), 2**63 - 1
_CONTAINERS = frozenset((list, tuple, dict))
_NAMES_A_CLASS = pickle.STACK_GLOBAL[0]
_NO_KEYWORDS: dict[str, Any] = {}


class BriefResults(dict[K, Any]):
    """Results, of which small ones can be stored as a Brief. Reading one of these returns a Payload.

    The garbage collector would visit a Payload for each item of a large `map` again and again.
    """

    __slots__ = ()

    def __getitem__(self, key: K) -> Any:
        found = dict.__getitem__(self, key)
        return payload_of(found) if type(found) in BRIEF_TYPES else found

    def get(self, key: K, default: Any = None) -> Any:
        try:
            return self[key]
        except KeyError:
            return default

    def stored(self, keys: Iterable[K]) -> Iterator[Any]:
        """Yield the results as they are stored. Ellipsis for those that are missing."""
        return map(super().get, keys, repeat(...))


class FlatArguments(Sequence[tuple[Any, ...]]):
    """The positional arguments of calls that have `width` each. Unpickling it gives a list.

    A tuple for each call would take more memory than the arguments, and make the garbage collector visit all objects.
    """

    def __init__(self, values: list[Any], width: int) -> None:
        self.values, self._width = values, width or 1

    def __len__(self) -> int:
        return len(self.values) // self._width

    @overload
    def __getitem__(self, position: int) -> tuple[Any, ...]: ...
    @overload
    def __getitem__(self, position: slice) -> FlatArguments: ...
    def __getitem__(self, position: int | slice) -> tuple[Any, ...] | FlatArguments:
        found, width = range(len(self))[position], self._width
        if isinstance(found, int):
            return tuple(self.values[found * width : (found + 1) * width])
        assert found.step == 1
        return FlatArguments(self.values[found.start * width : found.stop * width], width)

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return zip(*[iter(self.values)] * self._width, strict=False)

    def __reduce__(self) -> tuple[Any, ...]:
        return _as_tuples, (self.values, self._width)


def _as_tuples(values: list[Any], width: int) -> list[tuple[Any, ...]]:
    return list(FlatArguments(values, width))


def brief_of(value: Any, *, any_class: bool) -> Any:
    """Return a result as a Brief. Ellipsis if it is large. See `small_pickle`."""
    kind = type(value)
    if kind is float or value is None or kind is bool or (kind is int and _LEAST <= value <= _MOST):
        return value
    if kind is str and value.isascii() and len(value) < _PROBED:
        return value
    return small_pickle(value, any_class=any_class) or ...


def brief_in(result: Payload) -> Any:
    """Same as `brief_of`, for a result that may have been pickled already."""
    if result.is_loaded and (not result.packed_bytes or type(result.value()) in SCALARS):
        return brief_of(result.value(), any_class=False)
    if not 0 < result.packed_bytes <= MOST_BYTES:
        return ...
    head, buffers = result.pack()
    return ... if buffers else bytes(head)


def payload_of(brief: Brief) -> Payload:
    """Return the result that a Brief stands for."""
    return Payload.packed(brief) if type(brief) is bytes else Payload(brief)


def items_of(calls: Sequence[tuple[Any, ...]], *, as_bytes: bool) -> Sequence[Item] | None:
    """Return an Item for the positional arguments of each call. None unless they are small data.

    Args:
        as_bytes: Whether each item must be one pickle, so that a message can have it.
    """
    values = calls.values if isinstance(calls, FlatArguments) else list(chain.from_iterable(calls))
    if not as_bytes and _are_small_constants(values):
        return calls
    items: list[bytes] = []
    size_bytes = start = 0
    while start < len(calls):
        # A few at first, so that large arguments are not read in vain.
        some = calls[start : start + min(_PROBED, start + 1)]
        if is_plain(list(chain.from_iterable(some))):
            packed = list(map(pickle.dumps, zip(some, repeat(_NO_KEYWORDS)), repeat(5)))
        else:
            try:
                packed = list(map(_DataPickler().item, some))
            except Exception:  # noqa: BLE001  # runs code of their classes; they are then sent like any other argument
                return None
        start, size_bytes = start + len(some), size_bytes + sum(map(len, packed))
        if size_bytes > _TYPICAL_BYTES * start or max(map(len, packed)) > MOST_BYTES:
            return None
        items += packed
    return items


def _are_small_constants(values: Sequence[Any]) -> bool:
    kinds = set(map(type, values))
    if kinds <= SCALARS:
        return True
    if kinds == {str} and max(map(len, values)) < MOST_BYTES // 5:  # A character has up to four bytes.
        return True
    return kinds <= BRIEF_TYPES and max(map(getsizeof, values)) < MOST_BYTES


class _DataPickler(pickle.Pickler):
    """Pickles small data of libraries, such as paths and rows of arrays. Raises TypeError for anything else."""

    def __init__(self) -> None:
        self._file = io.BytesIO()
        super().__init__(self._file, 5)

    def item(self, args: tuple[Any, ...]) -> bytes:
        self.clear_memo()
        self._file.seek(0)
        self._file.truncate()
        self.dump((args, _NO_KEYWORDS))
        return self._file.getvalue()

    def reducer_override(self, obj: Any) -> Any:
        is_code = isinstance(obj, (type, FunctionType))
        module = module_of(obj if is_code else type(obj))
        if not (is_of_library(obj) if is_code else is_library(module)) or module.startswith("mpreg_lab"):
            raise TypeError("it is not data of a library")
        if is_code:
            return NotImplemented
        reducer, size_bytes = reducer_of(type(obj)), getattr(obj, "nbytes", None)
        if estimated_bytes(obj) > MOST_BYTES or (reducer is not None and size_bytes is None):
            raise TypeError("it is large, or more than data")
        return NotImplemented if reducer is None else reducer(obj)


def small_pickle(value: Any, *, any_class: bool = False) -> bytes | None:
    """Return the pickle of a small value. None if it is large, or is not plain data.

    Args:
        any_class: Whether it may contain other objects too.
    """
    kind = type(value)
    if kind in SCALARS or ((kind is str or kind is bytes) and len(value) < MOST_BYTES // 4):
        return pickle.dumps(value, 5)
    if any_class:
        try:
            head, buffers = pack_value(value)
        except TypeError:  # The caller names the part that cannot be pickled.
            return None
        return None if buffers or len(head) > MOST_BYTES else bytes(head)
    if kind in _CONTAINERS and len(value) < _PROBED and is_plain(value):
        return head if len(head := pickle.dumps(value, 5)) <= MOST_BYTES else None
    return None


def plain_pickle(payload: Payload) -> bytes | None:
    """Return the pickle in a payload if it is small, plain data. None also if that would take long to find out."""
    if not payload.packed_bytes:
        value = payload.value() if payload.is_loaded else ()
        return None if type(value) in _CONTAINERS else small_pickle(value)
    if payload.packed_bytes > MOST_BYTES:
        return None
    head, buffers = payload.pack()
    return None if buffers or _NAMES_A_CLASS in head else bytes(head)


def item_of(args: tuple[Any, ...]) -> Item | None:
    """Return the item for positional arguments that are numbers or short texts, otherwise None."""
    return args if args and _are_small_constants(args) else None


def pack_items(items: Sequence[Item]) -> bytes:
    """Return the items of a batch as one pickle."""
    return pickle.dumps(items, 5)


def arguments_in(item: Item, *first: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return new copies of the arguments in an item, after the given ones."""
    if isinstance(item, tuple):
        return first + item, {}
    if isinstance(item, list):
        return (*first, *map(load_plain, item)), {}
    args, kwargs = loads((item, ()))
    return (first + args if first else args), kwargs


def may_have_objects(item: Item) -> bool:
    """Whether an item can contain more than plain data."""
    return type(item) is bytes and _NAMES_A_CLASS in item


def as_payload(item: Item, *first: Any) -> Payload:
    """Return what `arguments_in` would, without unpickling anything."""
    if type(item) is tuple:
        return Payload((first + item, {}))
    if type(item) is bytes and not first:
        return Payload.packed(item)
    return Payload.packed(pickle.dumps(_Arguments(item, first), 5))


class _Arguments:
    def __init__(self, item: Item, first: tuple[Any, ...]) -> None:
        self._given = item, *first

    def __reduce__(self) -> tuple[Any, ...]:
        return arguments_in, self._given
