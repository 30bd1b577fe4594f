"""The items of a loop on their way to the nodes: consecutive ones are packed together, as a block.

The caller packs each item once, when the loop begins, and keeps no object for it. The entry node gives a range of items
to a node as the blocks that it overlaps, and does not look into them. The node takes them apart.
"""

from __future__ import annotations

import copy
import pickle
from bisect import bisect
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import StrEnum
from functools import cache, partial
from itertools import accumulate, chain, repeat
from typing import Annotated, Any, NamedTuple, Protocol

import msgspec

from mpreg_lab.types import ATOMS, StepName
from mpreg_lab.workflow.model import Ref

from .comparing.fingerprint import is_plain
from .copies.copying import owns_parts
from .items import FlatArguments, Item, ToCopy, as_payload
from .packing.nans import NAN, dump_plain
from .payload import CannotTravelError, Payload, check_serialisable, load_referring

MOST_ITEMS = 4096
BLOCK_BYTES = 128 << 10
"""The usual size of a block. An item that is sent alone, because its call is slow, travels with its whole block."""
LARGEST_BYTES = 512 << 10
"""A larger item is a row of its own, whose arguments can be shared with other rows and leave memory early."""
TYPICAL_BYTES = 32 << 10
"""The same if the items are larger than this on average. The run would keep a copy of all of them."""
_NO_KEYWORDS: dict[str, Any] = {}


class BlockKind(StrEnum):
    """What the value of a block is."""

    PLAIN = "plain"
    """A list of Items of plain data. Loading it runs no code of the user."""
    OBJECTS = "objects"
    """A list of the positional arguments of each call. They can have parts in common."""
    REFERRING = "referring"
    """The same as a pickle that has numbers in the place of the values that the items of the loop repeat."""
    PARTS = "parts"
    """A sequence that creates the positional arguments of a call when it is indexed, such as the row of a table.
    Each reader makes a shallow copy of it."""


_OF_OBJECTS = (BlockKind.OBJECTS, BlockKind.REFERRING)


class Block(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive items."""

    count: Annotated[int, msgspec.Meta(ge=1, le=1 << 17)]
    value: Payload
    kind: BlockKind = BlockKind.PLAIN


class Original(Payload):
    """An object of the caller that calls may change. It never moves, because they would then change a copy."""

    __slots__ = ()

    @property
    def memory_bytes(self) -> int:
        return 0  # Moving it would free nothing.


class InBlock(msgspec.Struct, frozen=True, array_like=True):
    """The arguments of one call, which only its node may unpickle.

    Attributes:
        position: That of its item in the block.
        shared: The shared argument that precedes those of the item. None: there is none.
    """

    block: Block
    position: Annotated[int, msgspec.Meta(ge=0)]
    shared: StepName | None

    @property
    def packed_bytes(self) -> int:
        """The size of what is sent."""
        return self.block.value.packed_bytes


class TableBlocks(NamedTuple):
    """Items that an entrance has cut into blocks of the kind PARTS. It leaves them unchanged until the loop has ended.

    Attributes:
        width: The number of arguments that each item has.
        source: What they were cut from. The nodes need the classes of the objects in it.
    """

    blocks: list[Sequence[Item]]
    width: int
    source: Any

    def arguments(self) -> FlatArguments:
        """Return the arguments of all calls."""
        # A reader for each, because a reader fills the same row again for its next item.
        items = (copy.copy(part)[position] for part in self.blocks for position in range(len(part)))
        return FlatArguments(list(chain.from_iterable(items)), self.width)


class Blocks:
    """The items in consecutive blocks, by their positions."""

    def __init__(self, blocks: Sequence[Block]) -> None:
        self.blocks = blocks
        self._starts = [0, *accumulate([block.count for block in blocks])]
        self._last: tuple[int, Sequence[Item]] = -1, ()
        """The block that was loaded last, after its index. Items are mostly read in order."""

    def __len__(self) -> int:
        return self._starts[-1]

    def covering(self, positions: range) -> tuple[Sequence[Block], int]:
        """Return the blocks that have these items, and the number of their items that come before."""
        first = bisect(self._starts, positions.start) - 1
        last = bisect(self._starts, positions.stop - 1) - 1
        return self.blocks[first : last + 1], positions.start - self._starts[first]

    def __getitem__(self, position: int) -> Item:
        """Return an item that nothing else has."""
        index = bisect(self._starts, position) - 1
        last = self._last
        if last[0] != index:
            last = self._last = index, items_in(self.blocks[index])
        return item_at(last[1], position - self._starts[index])

    def items(self, positions: range, load: Callable[[Block, int], Sequence[Item]]) -> Sequence[Item]:
        """Load the blocks, and return these items.

        Args:
            load: Same as `items_in`. It also receives the position of the first item of the block.
        """
        loaded = list(map(load, self.blocks, self._starts))
        if any(type(items) is not list for items in loaded):
            return _Reader(loaded, self._starts, positions)
        return list(chain.from_iterable(loaded))[positions.start : positions.stop]

    def arguments(self, position: int, shared: StepName | None, *, may_load: bool) -> Payload | InBlock:
        """Return the arguments of one call. No code of the user is unpickled here.

        Args:
            shared: See InBlock.
            may_load: Whether plain data may be unpickled.
        """
        (block,), offset = self.covering(range(position, position + 1))
        if block.value.is_loaded or (may_load and block.kind is BlockKind.PLAIN):
            with suppress(Exception):  # pandas may refuse to create a row. The call then tries again, and fails.
                return arguments_of(self[position], shared)
        return InBlock(block, offset, shared)


class _Reader(Sequence[Item]):
    """Some items of blocks, for one thread. Each is created when it is read, and is valid until the next one is."""

    def __init__(self, loaded: list[Sequence[Item]], starts: list[int], positions: range) -> None:
        self._loaded = loaded
        self._starts = starts
        self._positions = positions
        self._part: Sequence[Item] = ()
        self._in_part = range(0)
        """The positions here that `_part` has."""

    def __len__(self) -> int:
        return len(self._positions)

    def __getitem__(self, position: Any) -> Any:
        if position not in self._in_part:
            index = bisect(self._starts, self._positions[position]) - 1
            start = self._starts[index] - self._positions.start
            self._part = copy.copy(self._loaded[index])
            self._in_part = range(start, start + len(self._part))
        return self._part[position - self._in_part.start]


def items_in(block: Block, numbered: Sequence[Any] = ()) -> Sequence[Item]:
    """Load the items of a block. Raises UnserialisableResultError if that is not possible here.

    Args:
        numbered: The values that it refers to.
    """
    items = _loaded(block, numbered)
    return list(map(ToCopy, items)) if block.kind in _OF_OBJECTS else items


def items_for_calls(block: Block, numbered: Sequence[Any] = ()) -> Sequence[Item]:
    """Same as `items_in`, for a node that usually reads each item of a packed block once."""
    items = _loaded(block, numbered)
    if block.kind not in _OF_OBJECTS:
        return items
    if owns_parts(items):
        return _SeparateItems(items, partial(items_in, block, numbered))
    return list(map(ToCopy, items))


def _loaded(block: Block, numbered: Sequence[Any]) -> Sequence[Item]:
    payload = block.value
    if block.kind is BlockKind.REFERRING:
        items: Sequence[Item] = load_referring(payload, numbered)
    else:
        # Not the value that the payload would keep: within a process, the run has it until its end.
        items = payload.value() if payload.is_loaded else payload.copy()
    return items


class _SeparateItems(Sequence[Item]):
    """Loaded items that have no part in common. Each is given away without a copy, and is then no longer here."""

    def __init__(self, items: Sequence[Item], load_again: Callable[[], Sequence[Item]]) -> None:
        self._count = len(items)
        self._unused = dict(enumerate(items))
        self._originals = cache(load_again)

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, position: Any) -> Any:
        # A call that is repeated, as after the loss of its result, must not see what the first one did to its item.
        return self._unused.pop(position, None) or self._originals()[position]


def item_at(items: Sequence[Item], position: int) -> Item:
    """Return an item of a loaded block, which other threads may read too."""
    if type(items) is not list:
        items = copy.copy(items)
    return items[position]


def arguments_of(item: Item, shared: StepName | None) -> Payload:
    """Return the arguments of the call for an item. See InBlock."""
    if shared is None:
        return as_payload(item)
    return as_payload(item, Ref(shared))


def for_call(arguments: Payload | InBlock) -> tuple[Payload, InBlock | None]:
    """Return `Call.arguments` and `Call.item`."""
    if isinstance(arguments, InBlock):
        return Payload.packed(pickle.dumps(None)), arguments
    return arguments, None


# --- packing --------------------------------------------------------------------------------------------------------


class Packer(Protocol):
    """Packs the items that are more than plain data."""

    def has_repeats(self, calls: FlatArguments, start: int) -> bool:
        """Whether the calls from this position on may have large values in common, which `block` leaves out."""

    def block(self, items: list[tuple[Any, ...]]) -> Block | None:
        """Return a snapshot of the arguments of some calls. None: they are too large, or need rows of their own."""


def block_of(items: Sequence[Item]) -> Block:
    """Return items of plain data as a block."""
    return Block(len(items), Payload.packed(dump_plain(items)))


def blocks_of(calls: FlatArguments, packer: Packer) -> list[Block] | None:
    """Pack the arguments of calls as they are now. None: they are too large, or the packer has refused some."""
    blocks = []
    start = total_bytes = 0
    count = 1  # Few at first, so that large arguments are not read in vain.
    while start < len(calls):
        some = calls[start : start + count]
        block = packer.block(list(some)) if packer.has_repeats(calls, start) else _block(some, packer)
        if block is None or (size_bytes := size_of(block)) > LARGEST_BYTES:
            if count == 1:
                return None
            count = 1
            continue
        blocks.append(block)
        start += block.count
        total_bytes += size_bytes
        if total_bytes > TYPICAL_BYTES * start + LARGEST_BYTES:
            return None
        count = max(1, min(MOST_ITEMS, 8 * count, BLOCK_BYTES * block.count // max(1, size_bytes)))
    return blocks


def blocks_of_parts(parts: TableBlocks, *, is_pickled: bool) -> list[Block] | None:
    """Return the blocks that an entrance has cut. None: they cannot be sent.

    Args:
        is_pickled: Whether the nodes are in other processes.
    """
    payloads = list(map(Payload, parts.blocks))
    try:
        if is_pickled:
            payloads = [Payload.packed(*payload.pack()) for payload in payloads]
        else:
            check_serialisable(parts.source)
    except CannotTravelError:
        return None
    return [Block(len(part), payload, BlockKind.PARTS) for part, payload in zip(parts.blocks, payloads, strict=True)]


def size_of(block: Block) -> int:
    """Return the size of a block in bytes. It is an estimate if the block stays in this process."""
    return block.value.packed_bytes or block.value.memory_bytes


def _block(calls: FlatArguments, packer: Packer) -> Block | None:
    if are_constants(calls.values):
        return block_of(calls)
    if is_plain(calls.values):
        # One pickle for each item, so that items never share a list or a dict on their node.
        items = list(map(pickle.dumps, zip(calls, repeat(_NO_KEYWORDS)), repeat(5)))
        if NAN in b"".join(items):
            items = list(map(dump_plain, zip(calls, repeat(_NO_KEYWORDS))))
        return block_of(items)
    return packer.block(list(calls))


def are_constants(values: Sequence[Any]) -> bool:
    """Whether all values are numbers, texts, or tuples of these."""
    if type(values) is range:
        return True
    kinds = set(map(type, values))
    if kinds == {tuple}:
        kinds = set(map(type, chain.from_iterable(values)))
    return kinds <= ATOMS
