"""Lists the items of a fan-out, so that each step gets its arguments as they were in its turn.

The arguments are copied when they are read. At the end, those that have not changed are the originals again, so a loop
that reuses nothing has the same steps as one over a list.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from types import GeneratorType
from typing import Any

from mpreg_lab.cells.reading import kinds
from mpreg_lab.errors import RunError
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import IMMUTABLE, Memo
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.packing.blame import is_serialisable
from mpreg_lab.workflow.steps.blocks import REFUSAL

from .ahead import TIED, ReadAhead, error_of
from .snapshots import Snapshots
from .source import CONTAINER_ITERATORS, holds_its_items, iterators_under

_COPIED_BYTES = 1 << 20
"""A larger variable in the arguments is compared before and after the loop, instead of for each item."""
_PASSING_ON = CONTAINER_ITERATORS | {zip, enumerate}


class Turns:
    """The states that some values had when they were read.

    Args:
        kept: Parts that are neither copied nor compared, by their addresses.
    """

    def __init__(self, snapshots: Snapshots, kept: Memo) -> None:
        self._snapshots = snapshots
        self.kept = kept
        self._states: list[tuple[Any, Any, bytes | None]] = []
        """Each value, its copy, and its digest. None: only the copy is right."""
        self.has_changed = False

    @property
    def first_copy(self) -> Any:
        """That of the first value, without the parts that are kept."""
        return _without(self._states[0][1], self.kept)

    def note(self, value: Any) -> None:
        """Note the next value."""
        special = self._snapshots.special
        copy = self._snapshots.take(value, self.kept)
        self._states.append((value, copy, self._digest(value) if self._snapshots.special == special else None))

    def values(self) -> list[Any]:
        """Return the values as they were. Raises RunError if one has changed, and could not be copied."""
        found = []
        for value, copy, digest in self._states:
            now = None if digest is None else self._digest(value)
            is_same = digest is not None and now == digest
            if not is_same and now == self._digest(copy):
                raise error_of("changes an item that cannot be copied")
            self.has_changed |= not is_same
            found.append(value if is_same else copy)
        return found

    def _digest(self, value: Any) -> bytes:
        return fingerprint(_without(value, self.kept) if self.kept else value).digest


def _without(value: Any, kept: Memo) -> Any:
    """Return the arguments of a call without some large ones."""
    if id(value) in kept:
        return None
    if type(value) is tuple:
        return [_without(part, kept) for part in value]
    if type(value) is dict:
        return {name: None if id(part) in kept else part for name, part in value.items()}
    return value


class FanOutReader:
    """Reads one fan-out in the notebook. Implements `notation.ItemReader`.

    Args:
        function: The function that its steps call. None: the notebook does not have it.
        variables: The values of the variables in its call.
    """

    def __init__(self, function: Any, variables: Iterable[Any]) -> None:
        self._ahead = ReadAhead([function], Snapshots())
        self._variables = [value for value in variables if type(value) not in IMMUTABLE]
        self._outer: Iterator[Any] | None = None
        self._read: list[Any] = []
        """The items of the outermost loop so far."""
        self._turns: Turns | None = None
        self._large: list[tuple[Any, bytes]] = []
        self._count = 0

    def outermost(self, items: Iterable[Any]) -> Iterator[Any]:
        """Return the iterator for the first `for`."""
        self._outer = iter(self.inner(items))
        return map(self._note_outer, self._outer)

    def _note_outer(self, item: Any) -> Any:
        self._read.append(item)
        return item

    def inner(self, items: Iterable[Any]) -> Iterable[Any]:
        """Return the iterable for any `for`."""
        return items if _makes_nothing_twice(items) else self._ahead.add(items)

    def calls(self, calls: Iterator[Any], most: int, *, may_stop: bool) -> list[Any] | str:
        """Return the first calls, each with the values of its loop variables.

        Args:
            may_stop: Whether to return why the notebook must run the loop. See `from_the_start`.
        """
        ahead, snapshots = self._ahead, self._ahead.snapshots
        found = []
        for values, call in islice(calls, most):
            found.append((values, call))
            self._count += 1
            if not ahead.has_sources:
                continue
            is_first = len(found) == 1
            if self._turns is None:
                self._turns = Turns(snapshots, self._unchanging(values))
                kept = self._turns.kept
                self._large = [(each, fingerprint(each).digest) for each in kept.values() if ahead.can_reach(each)]
            if is_first:
                ahead.judge(_without(call, self._turns.kept))
                if may_stop and (ahead.obstacle or ahead.has_written):
                    return ahead.obstacle or "writes files"
            self._turns.note(call)
            if may_stop and is_first and not snapshots.has_read_group:
                if snapshots.is_tied or snapshots.has_frozen:
                    return TIED if snapshots.is_tied else "gives its items a function that uses its variables"
                if not all(map(is_serialisable, values)) and not is_serialisable(self._turns.first_copy):
                    return "makes items that cannot be sent"
            if snapshots.is_tied:
                raise error_of(TIED)
        return found if self._turns is None else self._in_turn(found, self._turns)

    def _unchanging(self, values: tuple[Any, ...]) -> Memo:
        """Return the variables of the call that are not copied for each item."""
        ahead, items = self._ahead, set(map(id, values))
        return {
            id(value): value
            for value in self._variables
            if id(value) not in items
            and (not ahead.can_reach(value) or (estimated_bytes(value) > _COPIED_BYTES and not ahead.changes(value)))
        }

    def _in_turn(self, found: list[Any], turns: Turns) -> list[Any]:
        self._ahead.check()
        if any(fingerprint(value).digest != digest for value, digest in self._large):
            raise error_of("changes an argument of all items")
        calls = turns.values()
        first = len(found) - len(calls)  # An inner loop can have been the first to run code.
        return found[:first] + [(values, call) for (values, _), call in zip(found[first:], calls, strict=True)]

    def from_the_start(self, error: Exception | None = None) -> Iterator[Any] | None:
        """Return the items of the outermost loop again, those that were read included. None: these have changed.

        Args:
            error: What has ended the reading. The iterator raises it after the items before.
        """
        assert self._outer is not None
        if error is None:
            return chain(self._read, self._outer)
        if self._turns is None or self._ahead.obstacle or self._count != len(self._read):
            return None
        self._ahead.check()
        self._turns.values()
        return None if self._turns.has_changed else chain(self._read, _raising(error))


def _raising(error: Exception) -> Iterator[Any]:
    yield from ()
    raise error


def _makes_nothing_twice(items: Any) -> bool:
    """Whether the items exist already, or are the rows or groups of a table."""
    if type(items) is GeneratorType:
        return items.gi_code.co_qualname in ("DataFrame.iterrows", "DataFrame.items")
    is_of_table = kinds.package_of(items) == "pandas" and type(items).__name__.endswith("GroupBy")
    return is_of_table or type(items) in CONTAINER_ITERATORS or holds_its_items(items)


def listed(items: GeneratorType[Any, None, None], most: int | None = None) -> list[Any]:
    """List the items of a fan-out over a result, in a step. Stored workflows name this function.

    The watch of that step finds the variables that the code changes.

    Raises:
        TypeError: If the notebook must run the loop.
    """
    snapshots = Snapshots(is_pickled=True)
    ahead, turns = ReadAhead((), snapshots), Turns(snapshots, {})
    read = ahead.add(items)
    found: list[Any] = []
    count = 0
    for item in islice(read, most):
        if not count and _PASSING_ON.issuperset(map(type, iterators_under([items])[1:])):
            found.append(item)
            continue
        count += 1
        if count == 1 and not found:
            ahead.judge(None)
        turns.note(item)
        if snapshots.is_tied or ahead.obstacle:
            raise TypeError(f"the code that makes the items {ahead.obstacle or TIED}, {REFUSAL}")
    try:
        ahead.check()
    except RunError as error:
        raise TypeError(f"{error}. The items are a lazy iterator, {REFUSAL}") from None
    return found + turns.values()
