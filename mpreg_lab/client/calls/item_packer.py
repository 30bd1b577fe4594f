"""Packs the items of a loop that are more than plain data. The large values that they repeat are packed only once.

Blocks refer to such a value and to its parts by number. It becomes a shared argument that each node loads once: see
`node/loops/repeated_values.py`. The same holds for a class or function whose variables would fill the blocks.

Items become ordinary rows if they contain futures, references or large values that are not packed this way. Rows can
wait for other steps, share arguments and release them early. All items are rows on a `LocalCluster(share_values=True)`,
over JSON, and for a function of an MPREG server.
"""

from __future__ import annotations

from collections.abc import Callable
from types import FunctionType
from typing import Any

from mpreg_lab.engine.lent_values import in_global_variables
from mpreg_lab.values.blocks import LARGEST_BYTES, Block, BlockKind, size_of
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
        self._have_states = None if is_pickled else False
        """Whether the items contain functions with a state, or objects with `__del__`. None: not yet known."""
        self._of_node: dict[int, Any] = {}
        """The functions with a state that are global variables of the items' code. Calls must not copy them."""
        self._memo = SubmittedMemo()

    def has_repeats(self, calls: FlatArguments, start: int) -> bool:
        """Search the calls from this position on. Return whether any so far have repeated a value."""
        if len(calls) < _FEWEST_USES:
            self._finds_code = False
            self._have_states = False
        if start >= self._searched:
            self._searched = start + _SEARCHED_ITEMS
            some = calls[start : self._searched]
            for repeat in repeats_in(some.values, self._repeated):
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
        if code is None:
            return None
        block = self._block(items)
        if self._have_states is None:
            function = next((each for each in code if id(each) not in self._parts and _has_state(each)), None)
            self._have_states = any(_has_state(each) or _is_resource_class(each) for each in code)
            if function is not None:  # Such functions are mostly alike, so the variables of one are those of all.
                self._repeated[id(function)] = function
                self._of_node = _global_functions_with_state(code)
                self._repeated |= self._of_node
                block = self._block(items)
        if self._finds_code and (block is None or size_of(block) > _CODE_BYTES * len(items)):
            self._finds_code = False
            large = {id(each): each for each in code if _is_large_code(each)}
            if large:
                self._repeated |= large
                return self._block(items)
        return block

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
            has_identity = type(part) is object or _has_state(part)
            if has_identity or (type(part) not in IMMUTABLE and type(part) is not tuple):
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
        if not self._repeated and not self._have_states:
            return None
        numbered = [self._parts[address] for address in self._numbers]
        to_copy = self._repeated.keys() - self._of_node.keys()
        whole = [value for value in numbered if id(value) in to_copy and not _is_code(value)]
        if not self._is_pickled:
            return Payload(copied((numbered, whole, False, []), self._memo))
        payload = Payload.packed(*pack_value((numbered, whole, self._have_states, [*self._of_node.values()])))
        is_shared = may_share and payload.size_bytes >= SHARED_BYTES and payload.share()
        return payload if is_shared else payload.snapshot()


def _is_code(value: Any) -> bool:
    """Whether a value is a class, or a function of the top level without state. Items can have their own closures."""
    if type(value) is FunctionType:
        return "<" not in value.__qualname__ and needs_no_copy(value)
    return issubclass(type(value), type)


def _has_state(value: Any) -> bool:
    return type(value) is FunctionType and not needs_no_copy(value)


def _global_functions_with_state(code: tuple[Any, ...]) -> dict[int, Any]:
    """Return those that some classes and functions use, by their addresses. A dict can have them as its keys."""
    # Closures with the same code have the same global variables.
    distinct = {id(each.__code__ if type(each) is FunctionType else each): each for each in code}
    variables = in_global_variables(list(distinct.values()))
    return {address: value for address, value in variables.items() if _has_state(value)}


def _is_resource_class(code: Any) -> bool:
    return issubclass(type(code), type) and is_resource_class(code)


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
