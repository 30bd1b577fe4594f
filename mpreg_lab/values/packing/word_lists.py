"""Finds the results that can be pickled without a memo: lists of words, and tables of such lists.

A pickler notes each text in its memo, in case it occurs again. For a million words, that is nine tenths of its time.
Without a memo, an object that occurs twice becomes two. That must not happen to a list, and only to a few short texts.
"""

from __future__ import annotations

import sys
from itertools import chain
from typing import Any

from mpreg_lab.values.comparing.snapshots import addresses_of
from mpreg_lab.values.copies.class_rules import rules_of

_MANY_WORDS = 50_000
"""A smaller memo fits into the cache of the processor."""
_REPEATED_SHARE = 0.1
_CELLS = frozenset((list, str, int, float, bool, type(None)))


def needs_memo(value: Any) -> bool:
    """Return False if it is certain that a value keeps its structure without a memo, and about its size."""
    cells = value if type(value) is list else rules_of(type(value)).all_cells(value)
    if not cells or (type(value) is list and type(cells[0]) not in (list, str)):  # Numbers have no memo anyway.
        return True
    if not _CELLS.issuperset(map(type, cells)):
        return True
    lists = tuple([cell for cell in cells if type(cell) is list])
    if not {str}.issuperset(map(type, chain.from_iterable(lists))):
        return True
    if len(set(addresses_of(lists))) < len(lists):
        return True
    words = tuple(chain([cell for cell in cells if type(cell) is str], chain.from_iterable(lists)))
    return len(words) < _MANY_WORDS or _would_grow(words)


def _would_grow(words: tuple[str, ...]) -> bool:
    """Whether many words are one object, as those from a vocabulary are, or some long texts."""
    repeats = _positions_of_repeats(addresses_of(words))
    if repeats is None or len(repeats) > _REPEATED_SHARE * len(words):
        return True
    return sum([len(words[position]) for position in repeats]) > len(words)


def _positions_of_repeats(addresses: memoryview) -> Any:
    """Return where an address occurs again, ten times faster than a set finds it. None: NumPy is not imported."""
    numpy = sys.modules.get("numpy")
    if numpy is None or not hasattr(numpy, "argsort"):  # Another thread may be importing it.
        return None
    numbers = numpy.frombuffer(addresses.cast("B"), numpy.uintp)
    order = numbers.argsort(kind="stable")
    numbers = numbers[order]
    return order[1:][numbers[1:] == numbers[:-1]]
