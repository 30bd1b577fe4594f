"""Finds the objects that two values share, and puts an object in the place of its copy."""

from __future__ import annotations

import gc
import operator
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import nullcontext
from enum import Enum
from itertools import chain, compress, islice
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.support.frames import without_collections
from mpreg_lab.values.copies.class_rules import adapter, rules_of
from mpreg_lab.values.inspection.libraries import imported, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.findings import Path

from .array_views import Memory, may_share_memory
from .object_parts import (
    ITERATORS,
    TABLE_NAMES,
    VIEWS,
    Step,
    columns_with_objects,
    has_cells,
    is_of_process,
    is_table,
    named_parts,
    parts_of,
    values_in_view,
    viewed_parts,
)
from .snapshots import CONTAINERS, LEAVES, LONG, addresses_of
from .walk import walk

_MOST_OBJECTS = 50_000
"""A search ends after so many objects. It goes level by level, so it has seen the outer ones by then."""
_NOT_DATA = (type, FunctionType, ModuleType, Enum)

Places = dict[int, tuple[Any, Path | None]]
"""Objects by their addresses, each with its path. None: the way leads through a set or an unusual key."""
UNSEARCHED: Any = object()
"""Among places, it stands for the parts for which the search had no room."""


def kinds_without_parts() -> frozenset[type]:
    """Return the classes whose objects can neither change nor share anything: numbers, texts and dates."""
    return LEAVES if imported("numpy") is None else adapter("numpy").leaves()


def places_in(value: Any) -> Places:
    """Return a value and its parts, as far as code can change them."""
    if is_table(value) and (cells := _flat_cells(value)) is not None:
        return {id(value): (value, ())} | {id(cell): (cell, (step,)) for step, cell in reversed(cells)}
    is_long = type(value) in CONTAINERS and len(value) >= LONG
    if is_long and type(value) is list and _are_constant_rows(value[:_MOST_OBJECTS]):
        return {id(value): (value, ())} | (_REST if len(value) > _MOST_OBJECTS else {})
    search = Search(value, with_cells=True)
    with without_collections() if is_long else nullcontext():  # They would find nothing, and take most of the time.
        places = {id(part): (part, path) for part, path in search if can_change(part)}
    return places | _REST if search.is_cut else places


_REST: Places = {id(UNSEARCHED): (UNSEARCHED, None)}


def _flat_cells(table: Any) -> list[tuple[Step, Any]] | None:
    """Return `_changing_cells` if these are containers of numbers and texts, so that no search must enter them."""
    found = _changing_cells(table, _MOST_OBJECTS)
    cells = [cell for _, cell in found]
    is_flat = CONTAINERS.issuperset(map(type, cells)) and LEAVES.issuperset(map(type, gc.get_referents(*cells)))
    return found if is_flat and len(found) < _MOST_OBJECTS else None


def _changing_cells(table: Any, most: int | None) -> list[tuple[Step, Any]]:
    """Return the first cells of a table whose objects have a state. Copies and selections of the table share them."""
    found: list[tuple[Step, Any]] = []
    for number, column in enumerate(columns_with_objects(table)):
        if kinds := set(filter(_has_state, set(map(type, column)))):
            cells = compress(enumerate(column, number * len(column)), map(kinds.__contains__, map(type, column)))
            found += [(("cell", position), cell) for position, cell in islice(cells, most)]
    return found[:most]


def has_changing_cells(value: Any) -> bool:
    """Whether a value is a table with objects that have a state, such as lists."""
    return is_table(value) and bool(_changing_cells(value, 1))


def can_be_in_cells(places: Places) -> bool:
    """Whether it is worth searching tables for some objects. Tables and arrays of numbers are rarely in a cell."""
    return any(not is_table(part) and type(part).__name__ != "ndarray" for part, _ in places.values())


def all_changing_parts(value: Any, closed: Collection[int] = ()) -> set[int]:
    """Return the addresses of all objects with a state in a value, however large it is.

    Args:
        closed: The addresses of the objects to leave out, with their parts.
    """
    found: set[int] = set()
    with without_collections():
        for level in walk([value], _may_lead_to_state, _parts_of_level, closed):
            changing = set(filter(_has_state, set(map(type, level))))
            found.update(compress(addresses_of(tuple(level)), map(changing.__contains__, map(type, level))))
    return found


def _may_lead_to_state(kind: type) -> bool:
    return _has_state(kind) or issubclass(kind, (tuple, frozenset, *VIEWS, *ITERATORS))


def _parts_of_level(level: list[Any]) -> list[Any]:
    if CONTAINERS.issuperset(map(type, level)):
        parts = gc.get_referents(*level)
        return [] if _are_constant_rows(parts) else parts  # Looking for repeats among them would double the time.
    parts = gc.get_referents(*[each for each in level if type(each) in CONTAINERS])
    for other in [each for each in level if type(each) not in CONTAINERS]:
        parts += [part for _, part in _searched_parts(other, with_cells=True, most=None)]
    return parts


def _are_constant_rows(items: list[Any]) -> bool:
    """Whether all items are tuples of numbers and texts, as loops often collect them."""
    return {tuple}.issuperset(map(type, items)) and LEAVES.issuperset(map(type, chain.from_iterable(items)))


def has_parts_with_state(value: Any) -> bool:
    """Return whether `places_in` would find more than the value itself."""
    if type(value) is list and kinds_without_parts().issuperset(map(type, value)):
        return False
    return any(part is not value and can_change(part) for part, _ in Search(value, with_cells=True))


def shared_parts(
    value: Any, addresses: Collection[int], *, with_cells: bool = False
) -> Iterator[tuple[Any, Path | None]]:
    """Yield each occurrence of one of some objects in a value, with its path, unless it is inside another one."""
    return Search(value, addresses, with_cells=with_cells).shared()


def share_objects(first: Any, second: Any) -> bool:
    """Whether a change of one value can be a change of the other, because they have objects or memory in common."""
    own, other = places_in(first), places_in(second)
    if (own.keys() & other.keys()) - {id(UNSEARCHED)}:
        return True
    return _has_view_of(own, other) or _has_view_of(other, own)


def links_between(value: Any, other: Any) -> list[tuple[Path, Path]] | None:
    """Return the paths at which a value has objects of another one, each with the path there.

    None: it shares something that a copy cannot get by a path, such as the memory of an array.
    """
    own = places_in(value)
    if not own:
        return []
    others = places_in(other)
    if id(UNSEARCHED) in own or id(UNSEARCHED) in others:
        others.pop(id(UNSEARCHED), None)
        if not all_changing_parts(value, others).isdisjoint(all_changing_parts(other) - others.keys()):
            return None
    links = []
    unshared: Places = {}
    search = Search(value, others, with_cells=True)
    for part, path in search:
        if id(part) not in others:
            unshared[id(part)] = part, path
        elif path is None or (source := others[id(part)][1]) is None:
            return None
        else:
            links.append((path, source))
    is_incomplete = search.is_cut and not all_changing_parts(value).isdisjoint(others)
    return None if is_incomplete or _has_view_of(unshared, others) else links


def _has_view_of(views: Places, wholes: Places) -> bool:
    memory = Memory(part for part, _ in wholes.values())
    return bool(memory) and any(may_share_memory(part) and memory.around(part) for part, _ in views.values())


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
    if not is_table(table):
        return None
    columns = [column for column in columns_with_objects(table) if not LEAVES.issuperset(map(type, column))]
    return [cell for column in columns for cell in column if type(cell) not in LEAVES]


def axes_of(value: Any) -> list[Any]:
    """Return the indexes of a table, or an index itself. Others can have the same ones, whose names can change."""
    if is_table(value):
        return list(value.axes)
    return [value] if issubclass(type(value), getattr(imported("pandas"), "Index", ())) else []


def renamed_axes(old: Any, new: Any) -> set[int]:
    """Return the addresses of the indexes of a value that its changed copy has under other names."""
    pairs = zip(axes_of(old), axes_of(new), strict=False)
    return {id(before) for before, after in pairs if before.names != after.names and before.equals(after)}


def attached_to(table: Any) -> dict[str, Any]:
    """Return what the user has attached to a table or a column, as in `table.name = "sales"`. Pickle omits that."""
    kind = type(table)
    return rules_of(kind).attributes(table) if kind.__name__ in TABLE_NAMES else {}


def figure_of(value: Any) -> Any:
    """Return the figure of which a value is a part, or an array of parts. None for other values."""
    if has_cells(value) and value.size:
        value = value.flat[0]
    return attribute_of(value, "figure") if is_drawing(type(value)) else None


def occurrences_in(value: Any, closed: Collection[int] = ()) -> Iterator[tuple[Any, Path | None]]:
    """Yield the occurrences of objects in a value, without those in tables. See `Search`."""
    return iter(Search(value, closed, with_cells=False))


class Search:
    """Yields the occurrences of objects in a value, each with its path.

    Args:
        closed: The addresses of the objects that it does not enter.
        with_cells: Whether it enters tables.

    Attributes:
        is_cut: Whether it has had no room for some parts.
    """

    def __init__(self, value: Any, closed: Collection[int] = (), *, with_cells: bool) -> None:
        self._value = value
        self._closed = closed
        self._with_cells = with_cells
        self.is_cut = False

    def shared(self) -> Iterator[tuple[Any, Path | None]]:
        """Yield only the occurrences of the objects that it does not enter."""
        value, addresses = self._value, self._closed
        is_flat = _is_list_of_data(value) and id(value) not in addresses
        if is_flat and not any(map(addresses.__contains__, addresses_of(tuple(value)))):
            return iter(())
        return ((part, path) for part, path in self if id(part) in addresses)

    def __iter__(self) -> Iterator[tuple[Any, Path | None]]:
        todo: deque[tuple[Any, Path | None]] = deque([(self._value, ())])
        seen: dict[int, Any] = {}  # Some parts are made for the search, and must keep their addresses.
        room = _MOST_OBJECTS
        while todo:
            current, path = todo.popleft()
            yield current, path
            if room <= 0 or (address := id(current)) in self._closed or address in seen:
                continue
            seen[address] = current
            for step, part in _searched_parts(current, with_cells=self._with_cells, most=_MOST_OBJECTS):
                todo.append((part, (*path, step) if path is not None and can_be_reported(step) else None))
                room -= 1
                if room <= 0:
                    self.is_cut = True
                    break


def _searched_parts(value: Any, *, with_cells: bool, most: int | None) -> list[tuple[Any, Any]]:
    kind = type(value)
    is_too_long = kind is list and most is not None and len(value) > most
    if is_too_long and kinds_without_parts().isdisjoint(map(type, value[:most])):
        return parts_of(value, most=most)  # The search has no room for the others.
    if kind in CONTAINERS or has_cells(value):
        return parts_of(value, skipped=kinds_without_parts())
    if kind in ITERATORS:
        return parts_of(value.__reduce__()[1], skipped=kinds_without_parts())
    if kind in VIEWS:
        values = parts_of(values_in_view(value), skipped=kinds_without_parts())
        return [(("cell", position), part) for (_, position), part in values]
    if with_cells and is_table(value):
        return _changing_cells(value, most)
    if kind in LEAVES or issubclass(kind, _NOT_DATA) or (rules := rules_of(kind)).is_container or rules.is_constant:
        return []
    return parts_of(value, with_attributes=not is_drawing(kind)) + viewed_parts(value)


def can_be_reported(step: Step) -> bool:
    """Whether findings can have a step, and `with_part` can take it."""
    how, key = step
    return how in ("item", "attribute", "cell") and (type(key) is int or (type(key) is str and key.isprintable()))


def is_drawing(kind: type) -> bool:
    """Whether a class is that of a figure or of its parts, which show their data as it was when they were drawn."""
    return any("savefig" in vars(base) or "get_figure" in vars(base) for base in kind.__mro__)


def can_change(value: Any) -> bool:
    """Whether an object has a state. By convention, one with a hash of its content has none."""
    kind = type(value)
    if kind.__hash__ is None:
        return True
    if kind in LEAVES or issubclass(kind, _NOT_DATA) or module_of(kind) == "builtins" or rules_of(kind).is_constant:
        return False
    return _has_identity(kind) or rules_of(kind).modifications is not None or bool(named_parts(value))


def _has_state(kind: type) -> bool:
    """Like `can_change`, as far as the class of an object tells."""
    if kind.__hash__ is None:
        return True
    is_data = not issubclass(kind, _NOT_DATA) and module_of(kind) != "builtins" and not is_of_process(kind)
    return is_data and _has_identity(kind)


def _has_identity(kind: Any) -> bool:
    return kind.__hash__ is object.__hash__ and "__call__" not in vars(kind)
