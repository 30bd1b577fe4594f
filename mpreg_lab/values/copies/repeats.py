"""Finds the large values that the items of a loop repeat, such as the table in `(key, table)`.

The search only decides what is fast. A value that it misses travels in the blocks, and is copied like any other.
"""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Container, Iterator, Sequence
from itertools import compress
from typing import Any, NamedTuple

from .copying import IMMUTABLE, are_constant
from .handles import is_resource_class
from .originals import is_opaque
from .sizes import estimated_bytes

_REPEATED_BYTES = 4 << 10
"""A smaller value costs little if each block has its own."""
_MOST_PARTS = 50
_LEVELS = 5
_TEXTS = frozenset((str, bytes))
_SMALL = IMMUTABLE - _TEXTS
_CONTAINERS = frozenset((dict, list, set, tuple))


class Repeat(NamedTuple):
    """A value that occurs several times."""

    value: Any
    uses: int
    size_bytes: int


def repeats_in(arguments: Sequence[Any], known: Container[int]) -> Iterator[Repeat]:
    """Yield the large values that occur more than once in some arguments, except those with known addresses."""
    level = arguments
    for _ in range(_LEVELS):
        kinds = set(map(type, level)) - _SMALL
        if not kinds or (kinds <= _TEXTS and len(set(map(id, level))) == len(level)):
            return
        level = list(compress(level, map(kinds.__contains__, map(type, level))))
        level = [value for value in level if type(value) not in _TEXTS or len(value) >= _REPEATED_BYTES]
        uses = Counter(map(id, level))
        single = []
        for address, value in dict(zip(map(id, level), level, strict=True)).items():
            if address in known:
                continue
            if uses[address] == 1:
                single.append(value)
            elif (size_bytes := _size_of(value)) >= _REPEATED_BYTES:
                yield Repeat(value, uses[address], size_bytes)
        level = _parts_of(single)[: _MOST_PARTS * len(arguments)]


def addresses_in(arguments: Sequence[Any], wanted: frozenset[int]) -> frozenset[int]:
    """Return which of some values the arguments of one call contain."""
    found: frozenset[int] = frozenset()
    level = arguments
    for _ in range(_LEVELS):
        found |= wanted.intersection(map(id, level))
        if found == wanted or not level:
            break
        level = _parts_of([value for value in level[:_MOST_PARTS] if id(value) not in wanted])
    return found


def _size_of(value: Any) -> int:
    is_handle = type(value) not in _TEXTS and are_constant((value,)) and not is_resource_class(type(value))
    return 0 if is_handle else estimated_bytes(value)


def _parts_of(values: list[Any]) -> list[Any]:
    # Slices of one table refer to it, but are copied without it.
    classes = {kind for kind in set(map(type, values)) - IMMUTABLE - _CONTAINERS if not is_opaque(kind)}
    objects = [value for value in values if type(value) in classes]
    containers = [value for value in values if type(value) in _CONTAINERS and len(value) <= _MOST_PARTS]
    return gc.get_referents(*objects, *containers)
