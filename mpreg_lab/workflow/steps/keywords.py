"""Tells the keyword arguments that the translation of a cell gives a step from those that its author knows."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from .blocks import AFTER, ALIASES, DRAW, GENERATORS, LINKED_STAGES, PASSED_ON, STAGES, UNLESS_SEEDED, WHOLE

COSTS = "<costs>"
"""A keyword argument of the step that lists the items of a loop."""
INTERNAL_KEYWORDS = frozenset((AFTER, COSTS, DRAW, GENERATORS, LINKED_STAGES, PASSED_ON, STAGES, UNLESS_SEEDED, WHOLE))
_OF_STAGE = re.compile(r"<(.+?)(?: \(\d+\))?>")
"""The keyword with the result of an earlier stage, such as `<df (2)>`."""


def written_kwargs(kwargs: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the keyword arguments of a step as its author knows them."""
    for name, value in kwargs.items():
        if name == ALIASES:
            yield from value.items()
        elif name not in INTERNAL_KEYWORDS:
            result = _OF_STAGE.fullmatch(name)
            yield (result[1] if result else name), value
