"""The parts of an object, and the paths that lead to them. All searches for shared objects use these.

A path leads to the same part in an object and in its copy. Cached iterations and the findings of steps store paths, so
a kind of step must keep its meaning. Each search has its own limits, but none enters an object of the process.
"""

from __future__ import annotations

import functools
import gc
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from types import MemberDescriptorType
from typing import Any

from mpreg_lab.values.copies.class_rules import adapter, package_of
from mpreg_lab.values.copies.reducers import slots_of
from mpreg_lab.values.inspection.frontend import is_of_frontend
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of

from .snapshots import LEAVES

Step = tuple[str, Any]
"""How to get from an object to a part of it, with an argument.

"item" has a position or a key, and "attribute" a name, which can be that of a slot. "cell" has a position in an array
of objects, or in the columns of objects of a table. "key" and "value" have the position of an entry with an unusual
key. "member", of a set, cannot be followed. A view of a dict has its values as cells, and an iterator its
sources as items.
"""
Path = tuple[Step, ...]

_OF_THE_PROCESS = frozenset(
    ("logging", "IPython", "ipykernel", "mpreg_lab", "matplotlib", "numba", "tqdm", "threading", "weakref")
)
TABLE_NAMES = ("DataFrame", "Series")
VIEWS = frozenset((type({}.values()), type({}.items())))
_OF_CONTAINERS: tuple[object, ...] = (iter([]), iter(()), reversed([]), iter({}.values()), iter({}.items()))
ITERATORS = frozenset((*map(type, _OF_CONTAINERS), reversed, zip, enumerate, map, filter))
"""The iterators whose pickles show what they read."""
_BASIC = frozenset((list, tuple, dict, set, frozenset, deque))


def is_of_process(kind: type) -> bool:
    """Whether a search must not enter the objects of a class, because they lead to nearly all others."""
    return module_of(kind).partition(".")[0] in _OF_THE_PROCESS or is_of_frontend(kind)


def parts_of(
    value: Any, *, with_attributes: bool = True, most: int | None = None, skipped: frozenset[type] = LEAVES
) -> list[tuple[Step, Any]]:
    """Return the items and attributes of an object, each after its step.

    Args:
        most: How many items to look at. None: all.
        skipped: The classes of the parts to leave out.
    """
    kind = type(value)
    if kind in _BASIC:
        return _items_of(value, most, skipped)
    if is_of_process(kind):
        return []
    parts = _items_of(value, most, skipped)
    if with_attributes:
        attributes = named_parts(value).items()
        parts += [(("attribute", name), part) for name, part in attributes if type(part) not in skipped]
    return parts


def all_parts_of(value: Any) -> list[Any]:
    """Like `parts_of`, without steps, and with the parts that have none, as those of an iterator or a closure."""
    if has_cells(value):  # The garbage collector does not look into arrays.
        return list(value.flat)
    if is_of_process(type(value)):
        return []
    return [part for part in gc.get_referents(value) if type(part) is not dict or "__builtins__" not in part]


def named_parts(value: Any) -> dict[str, Any]:
    """Return the attributes of an object. The slots of a library's class are left out, because many are caches."""
    if type(value) is functools.partial and not value.__reduce__()[2][-1]:
        return {}  # Asking for its dict would give it one, which counts as a change for the cache.
    attributes = attribute_of(value, "__dict__")
    found = attributes.copy() if type(attributes) is dict else {}
    return found if is_library(module_of(type(value))) else found | slots_of(value)


def viewed_parts(value: Any) -> list[tuple[Step, Any]]:
    """Return the slots of a library's view, such as the edges of a graph. No path can put another object there."""
    kind = type(value)
    if not kind.__name__.endswith("View") or not is_library(module_of(kind)) or is_of_process(kind):
        return []
    return [(("member", name), part) for name, part in slots_of(value).items() if type(part) not in LEAVES]


def has_cells(value: Any) -> bool:
    """Whether a value is an array of objects."""
    return type(value).__name__ == "ndarray" and value.dtype.kind == "O"


def is_table(value: Any) -> bool:
    """Whether a value is a DataFrame or a Series of pandas."""
    return type(value).__name__ in TABLE_NAMES and package_of(type(value)) == "pandas"


def columns_with_objects(table: Any) -> list[Any]:
    """Return the arrays of Python objects in a table."""
    return list(adapter("pandas").columns_of_objects(table))


def values_in_view(view: Any) -> list[Any]:
    """Return the values of the dict behind one of `VIEWS`."""
    return list(view) if type(view) is type({}.values()) else [value for _, value in view]


def sources_of(iterator: Any) -> tuple[Any, ...]:
    """Return what one of `ITERATORS` reads, with the sources of inner iterators. It drops them at its end."""
    return tuple([sources_of(each) if type(each) in ITERATORS else each for each in iterator.__reduce__()[1]])


def _items_of(value: Any, most: int | None, skipped: frozenset[type]) -> list[tuple[Step, Any]]:
    kind = type(value)
    if issubclass(kind, dict):
        # Making the entries takes much longer than this test.
        if all(skipped.issuperset(map(type, islice(view(value), most))) for view in (dict.keys, dict.values)):
            return []
        entries = _entries(list(islice(dict.items(value), most)))
        return [(step, part) for step, part in entries if type(part) not in skipped]
    if issubclass(kind, list | tuple | deque):
        how, items = "item", value
    elif issubclass(kind, set | frozenset):
        how, items = "member", value
    elif has_cells(value):
        how, items = "cell", value.flat
    else:
        return []
    items = list(islice(items, most))  # At once, because another thread may change it.
    if skipped.issuperset(map(type, items)):
        return []
    return [((how, position), part) for position, part in enumerate(items) if type(part) not in skipped]


def _entries(entries: list[tuple[Any, Any]]) -> Iterator[tuple[Step, Any]]:
    for position, (key, part) in enumerate(entries):
        if type(key) in (str, int):
            yield ("item", key), part
        else:
            yield ("key", position), key
            yield ("value", position), part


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
    if type(value) in ITERATORS:
        return value.__reduce__()[1][argument]
    if type(value) in VIEWS:
        return values_in_view(value)[argument]
    if how == "item":
        return dict.__getitem__(value, argument) if isinstance(value, dict) else value[argument]
    if how == "attribute":
        return named_parts(value)[argument]
    if how == "cell":
        return parts_at(value, [step])[0] if is_table(value) else value.flat[argument]
    return next(islice(value if how == "key" else value.values(), argument, None))


def with_part(value: Any, path: Path, part: Any) -> Any:
    """Replace a part of a value, and return the value. That is a new one if it is a tuple, or the part itself."""
    if not path:
        return part
    how, key = path[0]
    old = _part(value, path[0])
    new = with_part(old, path[1:], part)
    if new is old:
        return value
    if how == "attribute":
        set_attribute(value, key, new)
    elif is_table(value) or type(value) in VIEWS:
        return with_parts(value, path[:1], [new])
    elif type(value) in ITERATORS:
        make, sources, *states = value.__reduce__()
        value = make(*with_part(sources, path[:1], new))
        for state in states:
            value.__setstate__(state)
    elif how == "cell":
        value[_index_of(key, value.shape)] = new
    elif isinstance(value, tuple):
        items: Any = list(value)
        items[key] = new
        return tuple.__new__(type(value), items)
    else:
        try:
            value[key] = new
        except Exception:  # A frozen dict refuses even the original of its own item.
            if not isinstance(value, dict):
                raise
            dict.__setitem__(value, key, new)
    return value


def parts_at(value: Any, steps: Sequence[Step]) -> list[Any]:
    """Return many direct parts of a value. Finding the columns of a table for each would take long."""
    if type(value) in VIEWS:
        return list(map(values_in_view(value).__getitem__, (position for _, position in steps)))
    if not is_table(value) or any(how != "cell" for how, _ in steps):
        return [_part(value, step) for step in steps]
    columns, rows = columns_with_objects(value), len(value)
    if not rows:
        raise IndexError("the table is empty")
    return [columns[position // rows][position % rows] for _, position in steps]


def with_parts(value: Any, steps: Sequence[Step], parts: Sequence[Any]) -> Any:
    """Like `with_part`, for many direct parts."""
    if not steps:
        return value
    if type(value) in VIEWS:
        values = with_parts(values_in_view(value), [("item", position) for _, position in steps], parts)
        if type(value) is type({}.values()):
            return dict(enumerate(values)).values()
        return dict(zip([key for key, _ in value], values, strict=True)).items()
    if isinstance(value, tuple) and all(how == "item" for how, _ in steps):
        return tuple.__new__(type(value), with_parts(list(value), steps, parts))
    if not is_table(value) or any(how != "cell" for how, _ in steps):
        for step, part in zip(steps, parts, strict=True):
            value = with_part(value, (step,), part)
        return value
    columns, rows = [column.view() for column in columns_with_objects(value)], len(value)
    for (_, position), part in zip(steps, parts, strict=True):
        column = columns[position // rows]
        column.flags.writeable = True  # An assignment through pandas would take a list apart.
        column[position % rows] = part
    return value


def _index_of(position: int, shape: tuple[int, ...]) -> tuple[int, ...]:
    """Return the index of a cell. An assignment through `flat` would take a list apart."""
    index = []
    for length in reversed(shape):
        position, rest = divmod(position, length)
        index.append(rest)
    return tuple(reversed(index))


def set_attribute(value: Any, name: str, part: Any) -> None:
    """Set one of the `named_parts` of an object, also of a frozen one, without running code of its class."""
    for base in type(value).__mro__:
        if type(slot := vars(base).get(name)) is MemberDescriptorType:
            slot.__set__(value, part)
            return
    vars(value)[name] = part
