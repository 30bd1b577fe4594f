"""Finds the objects that two values share, and puts an object in the place of its copy."""

from __future__ import annotations

import operator
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import nullcontext
from enum import Enum
from itertools import chain
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.support.frames import without_collections
from mpreg_lab.values.copies.class_rules import adapter, package_of, rules_of
from mpreg_lab.values.inspection.libraries import imported, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.findings import Path

from .object_parts import Step, has_cells, named_parts, parts_of
from .snapshots import CONTAINERS, LEAVES, LONG, addresses_of

_MOST_OBJECTS = 50_000
"""A search ends after so many objects. It goes level by level, so it has seen the outer ones by then."""
TABLE_NAMES = ("DataFrame", "Series")
_NOT_DATA = (type, FunctionType, ModuleType, Enum)

Places = dict[int, tuple[Any, Path | None]]
"""Objects by their addresses, each with its path. None: the way leads through a set or an unusual key."""


def kinds_without_parts() -> frozenset[type]:
    """Return the classes whose objects can neither change nor share anything: numbers, texts and dates."""
    return LEAVES if imported("numpy") is None else adapter("numpy").leaves()


def places_in(value: Any) -> Places:
    """Return a value and its parts, as far as code can change them. Tables have no parts here."""
    is_long = type(value) in CONTAINERS and len(value) >= LONG
    if is_long and type(value) is list and _are_constant_rows(value[:_MOST_OBJECTS]):
        return {id(value): (value, ())}
    with without_collections() if is_long else nullcontext():  # They would find nothing, and take most of the time.
        return {id(part): (part, path) for part, path in occurrences_in(value, ()) if _can_change(part)}


def _are_constant_rows(items: list[Any]) -> bool:
    """Whether all items are tuples of numbers and texts, as loops often collect them."""
    return {tuple}.issuperset(map(type, items)) and LEAVES.issuperset(map(type, chain.from_iterable(items)))


def has_parts_with_state(value: Any) -> bool:
    """Return whether `places_in` would find more than the value itself."""
    if type(value) is list and kinds_without_parts().issuperset(map(type, value)):
        return False
    return any(part is not value and _can_change(part) for part, _ in occurrences_in(value))


def shared_parts(value: Any, addresses: Collection[int]) -> Iterator[tuple[Any, Path | None]]:
    """Yield each occurrence of one of some objects in a value, with its path, unless it is inside another one."""
    if (
        _is_list_of_data(value)
        and id(value) not in addresses
        and not any(map(addresses.__contains__, addresses_of(tuple(value))))
    ):
        return iter(())
    return ((part, path) for part, path in occurrences_in(value, addresses) if id(part) in addresses)


def _is_list_of_data(value: Any) -> bool:
    """Whether a value is a long list of arrays without objects. Its search needs no call in Python for each."""
    if type(value) is not list or len(value) < LONG or type(value[0]).__name__ != "ndarray":
        return False
    return set(map(type, value)) == {type(value[0])} and "O" not in set(map(operator.attrgetter("dtype.kind"), value))


def is_entangled(part: Any, whole: Any) -> bool:
    """Whether a value is a part of another one, whose other parts share objects with it."""
    outside = [value for value, _ in occurrences_in(whole, (id(part),))]
    if part is whole or not any(value is part for value in outside):
        return False
    inside = places_in(part)
    return sum(id(value) in inside for value in outside) > 1


def cells_of(table: Any) -> list[Any] | None:
    """Return the objects in a table, which its copies and its columns share with it. None for other values."""
    if type(table).__name__ not in TABLE_NAMES or package_of(type(table)) != "pandas":
        return None
    return [
        cell for column in adapter("pandas").columns_of_objects(table) for cell in column if type(cell) not in LEAVES
    ]


def attached_to(table: Any) -> dict[str, Any]:
    """Return what the user has attached to a table or a column, as in `table.name = "sales"`. Pickle omits that."""
    kind = type(table)
    return rules_of(kind).attributes(table) if kind.__name__ in TABLE_NAMES else {}


def figure_of(value: Any) -> Any:
    """Return the figure of which a value is a part, or an array of parts. None for other values."""
    if has_cells(value) and value.size:
        value = value.flat[0]
    return attribute_of(value, "figure") if _is_drawing(type(value)) else None


def occurrences_in(value: Any, closed: Collection[int] = ()) -> Iterator[tuple[Any, Path | None]]:
    """Yield the occurrences of objects in a value, without the parts of those with some addresses."""
    todo: deque[tuple[Any, Path | None]] = deque([(value, ())])
    seen: set[int] = set()
    room = _MOST_OBJECTS
    while todo:
        current, path = todo.popleft()
        yield current, path
        if room <= 0 or (address := id(current)) in closed or address in seen:
            continue
        seen.add(address)
        for step, part in _searched_parts(current):
            todo.append((part, (*path, step) if path is not None and _can_be_reported(step) else None))
            room -= 1
            if room <= 0:
                break


def _searched_parts(value: Any) -> list[tuple[Any, Any]]:
    kind = type(value)
    is_too_long = kind is list and len(value) > _MOST_OBJECTS
    if is_too_long and kinds_without_parts().isdisjoint(map(type, value[:_MOST_OBJECTS])):
        return parts_of(value, most=_MOST_OBJECTS)  # The search has no room for the others.
    if kind in CONTAINERS or has_cells(value):
        return parts_of(value, skipped=kinds_without_parts())
    if kind in LEAVES or issubclass(kind, _NOT_DATA) or rules_of(kind).is_container:
        return []
    return parts_of(value, with_attributes=not _is_drawing(kind))


def _can_be_reported(step: Step) -> bool:
    """Whether findings can have a step, and `with_part` can take it."""
    how, key = step
    return how in ("item", "attribute", "cell") and (type(key) is int or (type(key) is str and key.isprintable()))


def _is_drawing(kind: type) -> bool:
    """Whether a class is that of a figure or of its parts, which show their data as it was when they were drawn."""
    return any("savefig" in vars(base) or "get_figure" in vars(base) for base in kind.__mro__)


def _can_change(value: Any) -> bool:
    """Whether an object has a state. By convention, one with a hash of its content has none."""
    kind = type(value)
    if kind.__hash__ is None:
        return True
    if kind in LEAVES or issubclass(kind, _NOT_DATA) or module_of(kind) == "builtins":
        return False
    return _has_identity(kind) or rules_of(kind).modifications is not None or bool(named_parts(value))


def _has_identity(kind: Any) -> bool:
    return kind.__hash__ is object.__hash__ and "__call__" not in vars(kind)
