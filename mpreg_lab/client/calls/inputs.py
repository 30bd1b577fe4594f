"""Reads the arguments of `map` from its iterables."""

from __future__ import annotations

import itertools
import re
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator, Sequence
from types import GeneratorType
from typing import Any

from mpreg_lab.client.calls.futures import CallFuture, futures_in
from mpreg_lab.client.calls.shared_inputs import Originals
from mpreg_lab.engine.calling.copied_locks import ItemLocks
from mpreg_lab.values.blocks import LARGEST_BYTES, MOST_ITEMS, Block, BlockKind, Original
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import IMMUTABLE, SubmittedMemo, copied
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.bytecode import instructions
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.values.packing.blame import is_table
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.payload import CannotTravelError, Payload, check_serialisable
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.steps.containers import find
from mpreg_lab.workflow.steps.limits import most_mapped, too_many_calls

_REPEATED = 16
"""How many of the last objects are recognised if an iterator yields them again."""
_FEW_ITEMS = 50
_VIEWS: tuple[type, ...] = type({}.keys()), type({}.values()), type({}.items())
_OF_TUPLES = itertools.product, itertools.combinations, itertools.combinations_with_replacement, itertools.permutations
"""They read all of their input when they are created."""
_CONTAINERS = frozenset((list, tuple, range, str, bytes, set, frozenset, dict, deque, itertools.repeat, *_VIEWS))
_EMPTY: tuple[Iterable[Any], ...] = [], (), range(0), set(), {}, {}.values(), {}.items()
_ITERATORS = frozenset(type(iter(container)) for container in _EMPTY)
_PASSIVE = re.compile(
    r"(LOAD|STORE)_FAST|LOAD_(CONST|DEREF|GLOBAL)|BUILD_(TUPLE|LIST|MAP|CONST_KEY_MAP)|UNPACK_SEQUENCE|(POP|JUMP)_\w+"
    r"|(GET|FOR)_ITER|END_FOR|YIELD_VALUE|RETURN_\w+|RESUME|RERAISE|COPY_FREE_VARS|CALL_INTRINSIC_1"
)
"""The instructions of a generator expression that only arranges objects which exist."""


def steady(
    iterables: Sequence[Iterable[Any]],
    *,
    is_pickled: bool,
    shares_values: bool = False,
    originals: Originals | None = None,
    locks: ItemLocks | None = None,
) -> list[Iterable[Any]]:
    """Return iterables whose items do not change when later ones are read.

    A generator can yield one list again and again, and change it in between. So can a loader with a length, and tqdm
    around either. Items are therefore copied, unless they come straight from a container that holds all of them.

    Args:
        is_pickled: Whether the nodes are in other processes.
        originals: Receives each copy and its original, if the calls should get the caller's own objects.
        locks: Sees each item before it is copied for other processes.
    """
    read = [locks.watched(items) if locks is not None and is_pickled else items for items in iterables]
    # One iterator could change the items of another.
    if shares_values and all(map(_changes_nothing, iterables)):
        return read
    noting = originals if shares_values and not is_pickled else None
    return [
        items if _holds_its_items(source) else _Copies(is_pickled, noting).of(iter(items))
        for source, items in zip(iterables, read, strict=True)
    ]


def read_arguments(
    iterables: Sequence[Iterable[Any]],
    originals: Originals,
    *,
    is_pickled: bool,
    keeps_first: bool,
    shares_values: bool = False,
    locks: ItemLocks | None = None,
) -> tuple[FlatArguments, Exception | None]:
    """Return the arguments of all calls. Raises WorkflowError if the iterables may be endless.

    Args:
        originals: Remembers the copies that calls get in spite of `shares_values`.
        keeps_first: Whether the exception of an iterable is returned with the items before it, if there are any.
    """
    width = len(iterables)
    most = most_mapped(iterables)
    if width == 1 and type(whole := iterables[0]) is range:
        return FlatArguments(whole, 1), None  # A list would have an object for each number.
    steady_iterables = steady(
        iterables, is_pickled=is_pickled, shares_values=shares_values, originals=originals, locks=locks
    )
    if width == 1:
        found: Iterable[Any] = steady_iterables[0]
    else:
        found = itertools.chain.from_iterable(zip(*steady_iterables, strict=False))
    values: list[Any] = []
    failure = None
    try:
        values += itertools.islice(found, most * width + 1)
    except Exception as error:
        if not keeps_first or not values or isinstance(error, MemoryError):
            raise
        failure = error
    if len(values) > most * width:
        values.clear()  # The traceback keeps this frame.
        raise too_many_calls(most)
    try:
        return FlatArguments(originals.restored(values, len(values) // width), width), failure
    finally:
        del failure  # Its traceback refers to this frame.


def unpacked(items: Sequence[Any], first: int) -> list[FlatArguments]:
    """Return the arguments of calls with `star=True`. Consecutive items of the same length stay together.

    Args:
        first: The position of the first item.
    """
    calls = []
    for position, item in enumerate(items, first):
        try:
            values = iter(item)
        except TypeError:
            message = f"with star=True, each item must be a tuple of arguments, but item {position} is {item!r:.40}"
            raise TypeError(message) from None
        calls.append(tuple(values))
        if not calls[-1]:
            raise ValueError(f"with star=True, each item needs at least one argument, but item {position} is empty")
    groups = itertools.groupby(calls, len)
    return [FlatArguments(list(itertools.chain.from_iterable(group)), width) for width, group in groups]


def snapshot_of(items: list[tuple[Any, ...]], *, is_pickled: bool) -> Payload | None:
    """Return the arguments of calls in a form that later changes do not reach.

    Args:
        is_pickled: Whether the nodes are in other processes.

    Returns:
        None if the calls need rows of their own: they are large, or depend on other steps. Also if they cannot be
        sent, because adding a row names the argument.
    """
    if find(items, (CallFuture, Ref)):
        return None
    try:
        if is_pickled:
            head, buffers = pack_value(items, inline_bytes=LARGEST_BYTES)
            return None if buffers or len(head) > LARGEST_BYTES else Payload.packed(head)
        if estimated_bytes(items) > LARGEST_BYTES:
            return None
        for arguments in items:
            check_serialisable(arguments)
    except CannotTravelError:
        return None
    return Payload(copied(items, SubmittedMemo()))


def blocks_of_originals(calls: FlatArguments) -> list[Block] | None:
    """Return blocks that have the caller's objects themselves, for nodes in its process. None: see `snapshot_of`."""
    values = list(calls.values)
    if find((values,), (CallFuture, Ref)):
        return None
    try:
        check_serialisable(values)
    except CannotTravelError:
        return None
    parts = [list(calls[start : start + MOST_ITEMS]) for start in range(0, len(calls), MOST_ITEMS)]
    return [Block(len(part), Original(part), BlockKind.OBJECTS) for part in parts]


def _holds_its_items(items: Iterable[Any]) -> bool:
    if type(items) is zip or type(items) is enumerate:
        sources: Any = items.__reduce__()[1]  # Those of `enumerate` end with its count.
        return all(type(each) is int or type(each) in _ITERATORS or _holds_its_items(each) for each in sources)
    # The class that defines the iteration decides, because a subclass of list can yield anything.
    owner = next((kind for kind in type(items).__mro__ if "__iter__" in vars(kind)), None)
    if owner is None:
        return False
    return owner in _CONTAINERS or owner in _OF_TUPLES or (is_table(items) and is_library(module_of(owner)))


def _changes_nothing(items: Any) -> bool:
    """Whether an iterator only passes on the items of a container, as `((table, n) for n in numbers)` does."""
    if type(items) is not GeneratorType:
        return type(items) in _ITERATORS or _holds_its_items(items)
    if items.gi_code.co_name != "<genexpr>" or items.gi_frame is None:
        return False
    operations = [each.opname for each in instructions(items.gi_code)]
    if operations.count("FOR_ITER") != 1 or not all(map(_PASSIVE.fullmatch, operations)):
        return False
    return _changes_nothing(items.gi_frame.f_locals.get(".0"))  # Python's name for what the loop reads.


class _Copies:
    """Copies items. An object that occurs again and has not changed gets the same copy, so that it is sent once."""

    def __init__(self, is_pickled: bool, originals: Originals | None) -> None:
        self._originals = originals
        self._is_pickled = is_pickled
        self._last: OrderedDict[int, tuple[Any, Any]] = OrderedDict() if originals is None else originals.recent

    def of(self, items: Iterator[Any]) -> Iterator[Any]:
        for item in items:
            copy = item if type(item) in IMMUTABLE else self.copy(item)
            del item  # `Originals` counts the references to it.
            yield copy

    def copy(self, value: Any) -> Any:
        if type(value) in IMMUTABLE or type(value) is CallFuture:
            return value
        if type(value) is tuple and len(value) <= _FEW_ITEMS:  # Such as `(table, i)`.
            return tuple(map(self.copy, value))
        if futures_in((value,)):
            return value.copy() if type(value) in (list, dict, set) else value
        if self._originals is not None and not self._originals.needs_copies:
            self._originals.lend(value)
            return value
        if (known := self._last.get(id(value))) is not None:
            now = fingerprint(value)
            if not now.unknown and now.digest == fingerprint(known[1]).digest:
                self._last.move_to_end(id(value))
                return known[1]
        memo = SubmittedMemo()
        memo.is_pickled = self._is_pickled
        copy = copied(value, memo)
        if self._originals is not None and copy is not value:
            self._originals.note(copy, value)
        self._last[id(value)] = value, copy  # The original, so that no other object gets its id.
        if len(self._last) > _REPEATED:
            self._last.popitem(last=False)
        return copy
