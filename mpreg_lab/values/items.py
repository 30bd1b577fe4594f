"""The arguments and results of the calls in a batch, as small pickles of plain data. They need no Payload each."""

from __future__ import annotations

import pickle
from collections.abc import Iterator, Sequence
from operator import length_hint
from sys import getsizeof
from typing import Any, overload

from mpreg_lab.types import ATOMS, SCALARS

from .comparing.fingerprint import is_plain
from .copies.copying import copied_arguments
from .packing.known_classes import KnownClasses, WithClasses, as_one_pickle, load_classes
from .packing.nans import dump_plain
from .payload import Payload
from .unpickling import load_plain, loads

SmallResult = bytes | WithClasses | int | float | str | None
"""A small result: a value that msgpack keeps as it is, or else its pickle, with or without classes."""

MOST_BYTES = 16 * 1024
"""Larger results are not small. They can be shared, stay on their node, and move to disk."""
_PROBED = 1024
_LEAST, _MOST = -(2**63), 2**63 - 1
_CONTAINERS = frozenset((list, tuple, dict))
_NAMES_A_CLASS = pickle.STACK_GLOBAL[0]
_NO_KEYWORDS: dict[str, Any] = {}


class ToCopy(tuple[Any, ...]):
    """Positional arguments whose parts other items may have too. Each call gets copies of them."""

    __slots__ = ()


Item = tuple[Any, ...] | bytes | list[bytes]
"""Positional arguments, the pickle of `(args, kwargs)`, or a pickle for each positional argument.

The function receives the values in a plain tuple as they are, so they are immutable or belong to this call alone.
"""


OWN_CALL: Item = ()
"""Stands for a step whose arguments are in a Call, and that is otherwise like the first step of its batch."""


class FlatArguments(Sequence[tuple[Any, ...]]):
    """The positional arguments of calls that have `width` each. Unpickling it gives a list.

    A tuple for each call would take more memory than the arguments, and make the garbage collector visit all objects.
    """

    def __init__(self, values: Sequence[Any], width: int) -> None:
        self.values = values
        self.width = width or 1

    def __len__(self) -> int:
        return len(self.values) // self.width

    @overload
    def __getitem__(self, position: int) -> tuple[Any, ...]: ...
    @overload
    def __getitem__(self, position: slice) -> FlatArguments: ...
    def __getitem__(self, position: int | slice) -> tuple[Any, ...] | FlatArguments:
        found, width = range(len(self))[position], self.width
        if isinstance(found, int):
            return tuple(self.values[found * width : (found + 1) * width])
        assert found.step == 1
        return FlatArguments(self.values[found.start * width : found.stop * width], width)

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return zip(*[iter(self.values)] * self.width, strict=False)

    def __reduce__(self) -> tuple[Any, ...]:
        return _as_tuples, (self.values, self.width)


def _as_tuples(values: Sequence[Any], width: int) -> list[tuple[Any, ...]]:
    return list(FlatArguments(values, width))


def small_result_of(value: Any, classes: KnownClasses | None = None, most_bytes: int = 0) -> Any:
    """Return a result as a SmallResult. Ellipsis if it is large, or is not plain data.

    Args:
        classes: If given, it may contain other objects too.
        most_bytes: With `classes`, a higher limit than MOST_BYTES.
    """
    kind = type(value)
    # A NaN is pickled, because msgpack would lose its identity.
    if (
        (kind is float and value == value)
        or value is None
        or kind is bool
        or (kind is int and _LEAST <= value <= _MOST)
    ):
        return value
    if kind is str and value.isascii() and len(value) < _PROBED:
        return value
    if classes is None:
        return small_pickle(value) or ...
    most_bytes = max(most_bytes, MOST_BYTES)
    if kind is not str and kind is not bytes:
        return classes.pack(value, most_bytes) or ...
    if len(value) > most_bytes:
        return ...
    head = pickle.dumps(value, 5)
    return head if len(head) <= most_bytes else ...


def small_result_in(result: Payload, *, may_repack: bool) -> Any:
    """Same as `small_result_of`, for a result that may have been pickled already.

    Args:
        may_repack: Whether a small array may be pickled again, as one piece. That loses its fingerprint.
    """
    if result.is_loaded and (not result.packed_bytes or type(result.value()) in SCALARS):
        return small_result_of(result.value())
    if not 0 < result.packed_bytes <= MOST_BYTES:
        return ...
    head, buffers = result.pack()
    if not buffers:
        return bytes(head)
    if may_repack and result.is_loaded:
        return small_result_of(result.value(), KnownClasses())
    return ...


def payload_of(small: SmallResult) -> Payload:
    """Return the result that a SmallResult stands for."""
    if type(small) is tuple:
        small = as_one_pickle(small)
    return Payload.packed(small) if type(small) is bytes else Payload(small)


def load_results(results: Sequence[SmallResult]) -> Iterator[Any]:
    """Yield new copies of the results."""
    classes: dict[bytes, list[type]] = {}
    for result in results:
        if type(result) is bytes:
            yield load_plain(result)
        elif type(result) is tuple:
            definitions, head = result
            if definitions not in classes:
                classes[definitions] = load_classes(definitions)
            yield load_plain(head)
        else:
            yield result


def last_large(results: Sequence[SmallResult]) -> int | None:
    """Return the position of the last result that is larger than MOST_BYTES. None: there is none."""
    if any(sizes := list(map(length_hint, results))):
        for position in reversed(range(len(results))):
            result = results[position]
            if (len(result[1]) if type(result) is tuple else sizes[position]) > MOST_BYTES:
                return position
    return None


def size_of_results(results: Sequence[SmallResult]) -> int:
    """Return the size of texts and pickles in bytes. Shared classes count once."""
    size_bytes = sum(map(length_hint, results))  # It is 0 for numbers.
    if size_bytes and (pairs := [result for result in results if type(result) is tuple]):
        definitions, heads = zip(*pairs, strict=True)
        size_bytes += sum(map(len, set(definitions))) + sum(map(len, heads))
    return size_bytes


def with_classes_once(results: list[Any]) -> list[Any]:
    """Prepare SmallResults for msgpack: replace repeated definitions by the position of the result that has them."""
    if tuple not in set(map(type, results)):
        return results
    written = results.copy()
    positions: dict[bytes, int] = {}
    for position, result in enumerate(results):
        if type(result) is tuple:
            definitions, head = result
            first = positions.setdefault(definitions, position)
            written[position] = [definitions if first == position else first, head]
    return written


def with_classes_shared(written: list[Any]) -> list[Any]:
    """Undo `with_classes_once`. Lists that it cannot have written remain."""
    if list not in set(map(type, written)):
        return written
    results = written.copy()
    known: dict[int, bytes] = {}
    for position, result in enumerate(written):
        if type(result) is list and len(result) == 2 and type(result[1]) is bytes:
            definitions, head = result
            if type(definitions) is bytes:
                known[position] = definitions
                results[position] = definitions, head
            elif type(definitions) is int and definitions in known:
                results[position] = known[definitions], head
    return results


def are_small_constants(values: Sequence[Any]) -> bool:
    """Whether all values are numbers or short texts."""
    kinds = set(map(type, values))
    if kinds <= SCALARS:
        return True
    if kinds == {str} and max(map(len, values)) < MOST_BYTES // 5:  # A character has up to four bytes.
        return True
    return kinds <= ATOMS and max(map(getsizeof, values)) < MOST_BYTES


def small_pickle(value: Any) -> bytes | None:
    """Return the pickle of a small value. None if it is large, or is not plain data."""
    kind = type(value)
    if kind in SCALARS or ((kind is str or kind is bytes) and len(value) < MOST_BYTES // 4):
        return dump_plain(value)
    if kind in _CONTAINERS and len(value) < _PROBED and is_plain(value):
        return head if len(head := dump_plain(value)) <= MOST_BYTES else None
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
    return args if args and are_small_constants(args) else None


def arguments_in(item: Item, *first: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return new copies of the arguments in an item, after the given ones."""
    if type(item) is ToCopy:
        return first + copied_arguments(tuple(item), {})[0], {}
    if isinstance(item, tuple):
        return first + item, {}
    if isinstance(item, list):
        return (*first, *map(load_plain, item)), {}
    args, kwargs = loads((item, ()))
    return (first + args if first else args), kwargs


def may_have_objects(item: Item) -> bool:
    """Whether an item can contain more than plain data."""
    return type(item) is ToCopy or (type(item) is bytes and _NAMES_A_CLASS in item)


def as_payload(item: Item, *first: Any) -> Payload:
    """Return what `arguments_in` would, without unpickling anything."""
    if isinstance(item, tuple):
        return Payload((first + item, {}))
    if type(item) is bytes and not first:
        return Payload.packed(item)
    return Payload.packed(pickle.dumps(_Arguments(item, first), 5))


class _Arguments:
    def __init__(self, item: Item, first: tuple[Any, ...]) -> None:
        self._given = item, *first

    def __reduce__(self) -> tuple[Any, ...]:
        return arguments_in, self._given
