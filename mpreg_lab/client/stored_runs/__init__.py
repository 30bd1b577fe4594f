"""Runs in a store. `saving` writes them while they are in progress, and `calls.loading` makes them runs again.

This module has the objects that stand in their pickles. Its name, and theirs, are part of the format.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple, NoReturn

from msgspec.structs import replace

from mpreg_lab.client.runs.items import Items
from mpreg_lab.errors import MpregError, StoreError
from mpreg_lab.values.blocks import Block, BlockKind, Blocks
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Ref, Step
from mpreg_lab.workflow.ranges import ItemNames


class SavedArgument(NamedTuple):
    """Represents a large argument in the saved steps of a run that grows."""

    key: int


class SavedItems(NamedTuple):
    """Represents consecutive items in the saved steps of a run that grows. See Items.

    Attributes:
        blocks: The number of items, the kind and the value of each. A value of plain data is its pickle.
    """

    step: Step
    line: str
    first: int
    blocks: tuple[tuple[int, str, Any], ...]

    def steps(self) -> Iterator[Step]:
        """Yield the steps, with their arguments."""
        start = self.first
        for count, kind, value in self.blocks:
            names = ItemNames(self.line, range(start, start + count))
            start += count
            if isinstance(value, _Unavailable):
                yield from (replace(self.step, name=name, args=(*self.step.args, value)) for name in names)
                continue
            payload = Payload.packed(value) if kind == BlockKind.PLAIN else Payload(value)
            # Otherwise, each step would have a copy of a value that the items repeat.
            originals = value if kind == BlockKind.OBJECTS else None
            items = Items(
                self.step, names, Blocks([Block(count, payload, BlockKind(kind))]), width=0, originals=originals
            )
            yield from map(items.step_at, range(count))


class _Unavailable(list[Ref]):
    """Represents an argument that cannot be loaded. Contains its references."""

    reason = ""


def _unavailable(refs: list[Ref], error: MpregError) -> _Unavailable:
    found = _Unavailable(refs)
    found.reason = str(error)
    return found


def _refuse(error: StoreError, *_: Any) -> NoReturn:
    """The function of a stored step that cannot run again."""
    raise error
