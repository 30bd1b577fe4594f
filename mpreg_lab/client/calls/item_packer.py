"""Packs the items of a loop that are more than plain data. The large values that they repeat are packed only once."""

from __future__ import annotations

from collections.abc import Callable
from types import FunctionType
from typing import Any

from mpreg_lab.types import SCALARS
from mpreg_lab.values.blocks import LARGEST_BYTES, Block, BlockKind, size_of
from mpreg_lab.values.comparing.parts import global_names
from mpreg_lab.values.copies.copying import IMMUTABLE, SubmittedMemo, copied
from mpreg_lab.values.copies.handles import is_resource_class
from mpreg_lab.values.copies.originals import needs_no_copy
from mpreg_lab.values.copies.repeats import Repeat, repeats_in
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.payload import CannotTravelError, Payload, check_serialisable
from mpreg_lab.values.shared_memory import SHARED_BYTES
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.steps.containers import find

from .futures import CallFuture
from .inputs import snapshot_of

_SEARCHED_ITEMS = 128
_FEWEST_USES = 3
"""In pairs of neighbours, each value occurs twice. No node needs all of them."""
_OF_SOME_BYTES = 64 << 20
"""Each node receives all repeated values. Those that only some items have may take this much together."""
_CODE_BYTES = 16 << 10
"""A class or function is pickled with the variables that it uses. A larger one would crowd the items out of blocks."""


class ItemPacker:
    """Makes the blocks for some calls. See `blocks.Packer`.

    Args:
        prepare: Sends the classes of items before they are packed. Returns the classes and functions in all items,
            or None if they need rows of their own.
        is_pickled: Whether the nodes are in other processes.
        is_cached: Whether the calls use the cache.
    """

    def __init__(
        self,
        prepare: Callable[[list[tuple[Any, ...]]], tuple[Any, ...] | None],
        *,
        is_pickled: bool,
        is_cached: bool,
    ) -> None:
        self._prepare = prepare
        self._is_pickled = is_pickled
        self._is_cached = is_cached
        self._finds_code = is_pickled
        self._searched = 0
        self._of_some_bytes = 0
        self._repeated: dict[int, Any] = {}
        """By their addresses, as are the next two."""
        self._parts: dict[int, Any] = {}
        """These values and their parts. In `(node, graph)`, the node must still be one of that graph."""
        self._numbers: dict[int, int] = {}
        """Those that blocks refer to."""
        self._of_node: set[int] = set()
        """Those of the repeated values that are code or its global variables, which calls do not copy."""
        self._are_single = None if is_pickled else False
        """Whether each item needs its own block. None until the first one has been packed."""
        self._memo = SubmittedMemo()

    def has_repeats(self, calls: FlatArguments, start: int) -> bool:
        """Search the calls from this position on. Return whether any so far have repeated a value."""
        if len(calls) < _FEWEST_USES:
            self._finds_code = False
            self._are_single = False
        if start >= self._searched:
            self._searched = start + _SEARCHED_ITEMS
            some = calls[start : self._searched]
            for repeat in repeats_in(some.values, self._repeated, is_pickled=self._is_pickled):
                is_of_all = start == 0 and repeat.uses >= len(some) > 1
                fits = repeat.uses >= _FEWEST_USES and self._of_some_bytes + repeat.size_bytes <= _OF_SOME_BYTES
                if (is_of_all or fits) and not self._is_better_in_rows(repeat, some):
                    self._repeated[id(repeat.value)] = repeat.value
                    self._of_some_bytes += 0 if is_of_all else repeat.size_bytes
        return bool(self._repeated)

    def _is_better_in_rows(self, repeat: Repeat, calls: FlatArguments) -> bool:
        """Rows read a whole argument only once for their cache keys, and map its arrays even within a process."""
        is_read_once = self._is_cached and repeat.size_bytes > LARGEST_BYTES
        is_mapped = not self._is_pickled and repeat.size_bytes >= SHARED_BYTES
        return (is_read_once or is_mapped) and id(repeat.value) in map(id, calls.values)

    def block(self, items: list[tuple[Any, ...]]) -> Block | None:
        """Return a snapshot of the arguments of some calls. None: they are too large, or need rows of their own."""
        code = self._prepare(items)
        if code is None or (self._are_single and len(items) > 1):
            return None
        block = self._block(items)
        if self._are_single is None:
            # A node loads a block of one item for each call, so the calls then have nothing in common.
            self._are_single = any(map(self._is_shared_by_copies, code))
            if self._are_single:
                self._send_once(_code_and_variables(code))
                return self.block(items)
        if self._finds_code and (block is None or size_of(block) > _CODE_BYTES * len(items)):
            self._finds_code = False
            if large := list(filter(_is_large_code, code)):
                self._send_once(large)
                return self._block(items)
        return block

    def _is_shared_by_copies(self, code: Any) -> bool:
        """Whether code is a function with a state, outside of the repeated values, or a class with `__del__`."""
        if type(code) is FunctionType:
            return id(code) not in self._parts and not needs_no_copy(code)
        return issubclass(type(code), type) and is_resource_class(code)

    def _send_once(self, values: list[Any]) -> None:
        new = {id(value): value for value in values if id(value) not in self._repeated and type(value) not in SCALARS}
        self._repeated |= new
        self._of_node.update(new)

    def _block(self, items: list[tuple[Any, ...]]) -> Block | None:
        if not self._repeated:
            value = snapshot_of(items, is_pickled=self._is_pickled)
            return None if value is None else Block(len(items), value, BlockKind.OBJECTS)
        new = [value for address, value in self._repeated.items() if address not in self._parts]
        if find((items, new), (CallFuture, Ref), skipped=self._numbers):
            return None
        try:
            for value in new:
                self._examine(value)
            head, buffers = pack_value(items, LARGEST_BYTES, self._number_of)
        except CannotTravelError:
            return None
        if buffers or len(head) > LARGEST_BYTES:
            return None
        if self._is_pickled:
            return Block(len(items), Payload.packed(head), BlockKind.REFERRING)
        return Block(len(items), _LocalItems(copied(items, self._memo), len(head)), BlockKind.OBJECTS)

    def _examine(self, value: Any) -> None:
        parts = {id(value): value}

        def note(part: Any) -> None:
            kind = type(part)
            has_identity = kind is object or (kind is FunctionType and not needs_no_copy(part))
            if has_identity or (kind not in IMMUTABLE and kind is not tuple):
                parts[id(part)] = part

        if self._is_pickled:
            pack_value(value, number_of=note)
        else:
            check_serialisable(value)
        self._parts |= parts

    def _number_of(self, value: Any) -> int | None:
        if id(value) not in self._parts:
            return None
        return self._numbers.setdefault(id(value), len(self._numbers))

    def repeated(self, *, may_share: bool) -> Payload | None:
        """Return a snapshot of what the blocks refer to. See `OfLoop.repeated`. None: no value is repeated.

        Args:
            may_share: Whether it may move to shared memory.
        """
        if not self._repeated:
            return None
        numbered = [self._parts[address] for address in self._numbers]
        whole = [value for value in numbered if id(value) in self._repeated and id(value) not in self._of_node]
        if not self._is_pickled:
            return Payload(copied((numbered, whole), self._memo))
        payload = Payload.packed(*pack_value((numbered, whole)))
        is_shared = may_share and payload.size_bytes >= SHARED_BYTES and payload.share()
        return payload if is_shared else payload.snapshot()


def _is_code(value: Any) -> bool:
    """Whether a value is a class, or a function of the top level without state. Items can have their own closures."""
    if type(value) is FunctionType:
        return "<" not in value.__qualname__ and needs_no_copy(value)
    return issubclass(type(value), type)


def _code_and_variables(code: tuple[Any, ...]) -> list[Any]:
    """Return what the blocks with some classes and functions would have in common."""
    found = list(filter(_is_code, code))
    for function in {each.__code__: each for each in code if type(each) is FunctionType}.values():
        found += function.__code__, *[function.__globals__[name] for name in global_names(function)]
    return found


def _is_large_code(value: Any) -> bool:
    if not _is_code(value):
        return False
    try:
        head, buffers = pack_value(value)
    except CannotTravelError:  # Adding a row names the argument.
        return False
    return len(head) + sum(map(len, buffers)) > _CODE_BYTES


class _LocalItems(Payload):
    """Items that stay in this process. Their size leaves out the values that other blocks have too."""

    __slots__ = ("_own_bytes",)

    def __init__(self, items: list[tuple[Any, ...]], own_bytes: int) -> None:
        super().__init__(items)
        self._own_bytes = own_bytes

    @property
    def memory_bytes(self) -> int:
        return self._own_bytes
