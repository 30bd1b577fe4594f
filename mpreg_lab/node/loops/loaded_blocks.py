"""The items of loops that a node has unpickled."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.protocol.messages import (
    Call,
    OfLoop,
)
from mpreg_lab.types import RunId
from mpreg_lab.values.blocks import Block, arguments_of, item_at, items_for_calls, items_in
from mpreg_lab.values.items import Item

KEPT_BLOCKS = 16
"""Items are sent in order, so a node is done with older blocks. Keeping all would copy the whole input to each node."""


class LoadedBlocks:
    """The blocks that a node has unpickled last. A block arrives again with each batch or single item of it.

    Args:
        numbered: The values that the blocks refer to.
        have_states: Whether items may have closures or objects with `__del__` in common, and so always need copies.
    """

    def __init__(self, numbered: Sequence[Any] = (), *, have_states: bool = False) -> None:
        self._numbered = numbered
        self._have_states = have_states
        self._lock = runtime.Lock()
        self._blocks: dict[tuple[RunId, int], _Loaded] = {}
        """By the run and the key of the first item. The one that was used last comes last."""

    def items(self, run: RunId, first: int, block: Block, loop: OfLoop | None = None) -> Sequence[Item]:
        """Same as `items_in`, for the block that begins with this key. Can be called on any thread."""
        if block.value.is_loaded or block.count == 1:  # A single item can have any size.
            return items_in(block, self._numbered)
        with self._lock:
            loaded = self._blocks.pop((run, first), None) or _Loaded()
            self._blocks[run, first] = loaded
            if len(self._blocks) > KEPT_BLOCKS:
                del self._blocks[next(iter(self._blocks))]
        with loaded.lock:
            if loaded.items is None:
                load = items_in if loop is None or loop.has_retries or self._have_states else items_for_calls
                loaded.items = load(block, self._numbered)
            return loaded.items

    def with_item(self, run: RunId, call: Call) -> tuple[Call, float]:
        """Return a call with its item in `arguments`, and the time that this has taken."""
        item = call.item
        assert item is not None
        began_s = runtime.monotonic()
        items = self.items(run, call.key - item.position, item.block, call.loop)
        arguments = arguments_of(item_at(items, item.position), item.shared)
        return replace(call, arguments=arguments, item=None), runtime.monotonic() - began_s

    def forget(self, run: RunId) -> None:
        """Release the blocks of a run."""
        with self._lock:
            self._blocks = {place: loaded for place, loaded in self._blocks.items() if place[0] != run}


class _Loaded:
    """The items of one block. Other threads wait while one unpickles them."""

    def __init__(self) -> None:
        self.lock = runtime.Lock()
        self.items: Sequence[Item] | None = None
