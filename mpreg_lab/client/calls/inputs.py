"""Reads the arguments of `map` from its iterables."""

from __future__ import annotations

import itertools
import re
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import FunctionType, GeneratorType
from typing import Any

from mpreg_lab.client.calls.futures import CallFuture, futures_in
from mpreg_lab.client.calls.shared_inputs import Originals
from mpreg_lab.engine.calling.copied_locks import ItemLocks
from mpreg_lab.engine.items.ahead import TIED, ReadAhead, error_of
from mpreg_lab.engine.items.snapshots import Snapshots
from mpreg_lab.engine.items.source import CONTAINER_ITERATORS, holds_its_items
from mpreg_lab.values.blocks import LARGEST_BYTES, MOST_ITEMS, Block, BlockKind, Original
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import IMMUTABLE, SubmittedMemo, copied
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.bytecode import instructions
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.payload import CannotTravelError, Payload, check_serialisable
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.steps.containers import find
from mpreg_lab.workflow.steps.limits import too_many_calls

_REPEATED = 16
"""How many of the last objects are recognised if an iterator yields them again."""
_FEW_ITEMS = 50
_CONSTANTS = IMMUTABLE - {FunctionType}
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
    ahead: ReadAhead | None = None,
    see: Callable[[Any], object] = lambda _: None,
) -> list[Iterable[Any]]:
    """Return iterables whose items do not change when later ones are read.

    A generator can yield one list again and again, and change it in between. So can a loader with a length, and tqdm
    around either. Items are therefore copied, unless they come straight from a container that holds all of them.

    Args:
        is_pickled: Whether the nodes are in other processes.
        originals: Receives each copy and its original, if the calls should get the caller's own objects.
        locks: Sees each item before it is copied for other processes.
        ahead: Receives the iterators. Its caller must judge what they do.
        see: Receives the first items of an iterator, before they are copied.
    """
    ahead = ahead or ReadAhead((), Snapshots(is_pickled=is_pickled, shares_values=shares_values))
    # One iterator could change the items of another.
    are_passive = shares_values and all(map(_changes_nothing, iterables))
    noting = originals if shares_values and not is_pickled else None
    found = []
    for source in iterables:
        needs_copies = not are_passive and not holds_its_items(source)
        items = ahead.add(source) if needs_copies else source
        if locks is not None and is_pickled:
            items = locks.watched(items)
        found.append(_Copies(ahead, noting).of(iter(items), see) if needs_copies else items)
    return found


def read_arguments(
    calls: Iterable[Any], width: int, most: int, originals: Originals, *, keeps_first: bool
) -> tuple[FlatArguments, Exception | None]:
    """Return the arguments of all calls. Raises WorkflowError if there are more than `most`, as if they were endless.

    Args:
        calls: Yields the arguments of one call after the other.
        originals: Remembers the copies that calls get in spite of `shares_values`.
        keeps_first: Whether the exception of an iterable is returned with the items before it, if there are any.
    """
    values: list[Any] = []
    failure = None
    try:
        values += itertools.islice(calls, most * width + 1)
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


def _changes_nothing(items: Any) -> bool:
    """Whether an iterator only passes on the items of a container, as `((table, n) for n in numbers)` does."""
    if type(items) is not GeneratorType:
        return type(items) in CONTAINER_ITERATORS or holds_its_items(items)
    if items.gi_code.co_name != "<genexpr>" or items.gi_frame is None:
        return False
    operations = [each.opname for each in instructions(items.gi_code)]
    if operations.count("FOR_ITER") != 1 or not all(map(_PASSIVE.fullmatch, operations)):
        return False
    return _changes_nothing(items.gi_frame.f_locals.get(".0"))  # Python's name for what the loop reads.


class _Copies:
    """Copies items. An object that occurs again and has not changed gets the same copy, so that it is sent once."""

    def __init__(self, ahead: ReadAhead, originals: Originals | None) -> None:
        self._originals = originals
        self._snapshots = ahead.snapshots
        self._last: OrderedDict[int, tuple[Any, Any]] = OrderedDict() if originals is None else originals.recent

    def of(self, items: Iterator[Any], see: Callable[[Any], object]) -> Iterator[Any]:
        unseen = _FEW_ITEMS
        for item in items:
            if unseen:
                unseen -= 1
                see(item)
            copy = item if type(item) in _CONSTANTS else self.copy(item)
            del item  # `Originals` counts the references to it.
            yield copy

    def copy(self, value: Any) -> Any:
        if type(value) in _CONSTANTS or type(value) is CallFuture:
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
        special = self._snapshots.special
        copy = self._snapshots.take(value)
        if self._snapshots.is_tied:
            raise error_of(TIED)
        if self._snapshots.special != special or type(value) is FunctionType:
            return copy
        if self._originals is not None and copy is not value:
            self._originals.note(copy, value)
        self._last[id(value)] = value, copy  # The original, so that no other object gets its id.
        if len(self._last) > _REPEATED:
            self._last.popitem(last=False)
        return copy
