"""The walk over the objects that some values lead to.

Several checks ask which objects a value contains: whether there is a random generator, or which of them another value
has too. They differ only in the classes that matter to them, and in what counts as a part. So each passes these two,
and `walk` deals with cycles and repeats. This finds the lists and dicts in a value:

    levels = walk([value], lambda kind: kind in (list, dict), lambda level: gc.get_referents(*level))
    containers = [each for level in levels for each in level]

It works on whole levels, and not on single objects, so that a million rows cost no million calls in Python.

A search that must say *where* an object is cannot use it, because it needs each occurrence with its path: see `Search`
in `sharing.py`, and `cells/reading/set_search.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import compress
from typing import Any

from .snapshots import addresses_of


def walk(
    roots: Iterable[Any],
    is_wanted: Callable[[type], object],
    parts_of_level: Callable[[list[Any]], list[Any]],
    closed: Collection[int] = (),
) -> Iterator[list[Any]]:
    """Yield the roots, then their parts, and so on. Each object occurs once, in the first level that has it.

    Args:
        is_wanted: Whether the objects of a class are yielded and entered. It is asked once for each level.
        parts_of_level: Returns the parts of all objects of a level. It is called after that level was yielded.
        closed: The addresses of objects to leave out, with their parts.
    """
    seen: dict[int, Any] = {}  # Some parts are made for the walk, and must keep their addresses.
    level = list(roots)
    while wanted := set(filter(is_wanted, set(map(type, level)))):
        objects = tuple(compress(level, map(wanted.__contains__, map(type, level))))
        new = dict(zip(addresses_of(objects), objects, strict=True))
        for address in (new.keys() & seen.keys()) | (new.keys() & closed):
            del new[address]
        if not new:
            return
        seen.update(new)
        level = list(new.values())
        yield level
        level = parts_of_level(level)
