"""Consecutive items of a loop, as the caller has packed them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from mpreg_lab.values.blocks import Blocks
from mpreg_lab.values.items import arguments_in
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.ranges import ItemNames


@dataclass(frozen=True)
class Items:
    """Consecutive items.

    Attributes:
        step: What their steps have in common. Its arguments precede those of each item.
        width: The number of arguments that each item has.
        originals: The caller's own arguments. None: the blocks have copies that are as good.
        stays_whole: See Each.
        repeated: The value of `OfLoop.repeated`. With it, there must be `originals`.
    """

    step: Step
    names: ItemNames
    blocks: Blocks
    width: int
    originals: Sequence[tuple[Any, ...]] | None = None
    stays_whole: bool = False
    repeated: Payload | None = None

    def step_at(self, position: int) -> Step:
        """Return the step of an item, with its arguments."""
        if self.originals is None:
            args = arguments_in(self.blocks[position], *self.step.args)[0]
        else:
            args = (*self.step.args, *self.originals[position])
        return replace(self.step, name=self.names[position], args=args)
