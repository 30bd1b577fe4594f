"""The parts of an object, and the paths that lead to them. All searches for shared objects use these.

A path leads to the same part in an object and in its copy. Cached iterations and the findings of steps store paths, so
a kind of step must keep its meaning.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Any

Step = tuple[str, Any]
"""How to get from an object to a part of it: "item", "attribute", "key", "value" or "cell", with an argument."""
Path = tuple[Step, ...]


def part_at(value: Any, path: Path, resolve: Callable[[Any], Any] = lambda part: part) -> Any:
    """Return the part of a value to which a path leads. Raises any exception if there is none.

    Args:
        resolve: Is applied to each object on the way.
    """
    for step in path:
        value = _part(resolve(value), step)
    return resolve(value)


def _part(value: Any, step: Step) -> Any:
    how, argument = step
    if how == "item":
        return dict.__getitem__(value, argument) if isinstance(value, dict) else value[argument]
    if how == "attribute":
        return vars(value)[argument]
    if how == "cell":
        return value.flat[argument]
    return next(islice(value if how == "key" else value.values(), argument, None))


def with_part(value: Any, path: Path, part: Any) -> Any:
    """Replace a part of a value, and return the value. That is a new one if it is a tuple, or the part itself."""
    if not path:
        return part
    kind, key = path[0]
    holder = value if kind == "item" else vars(value)
    inner = with_part(holder[key], path[1:], part)
    if inner is holder[key]:
        return value
    if isinstance(holder, tuple):
        items: Any = list(holder)
        items[key] = inner
        return tuple.__new__(type(holder), items)
    holder[key] = inner
    return value
