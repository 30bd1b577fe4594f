"""Finds the sets in values and in code whose copies can have another order. `set_flow.py` follows them."""

from __future__ import annotations

import dis
import functools
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.values.comparing.object_parts import has_cells, is_of_process, is_table, named_parts
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.sharing import cells_of, kinds_without_parts
from mpreg_lab.values.inspection.bytecode import mentions, with_inner
from mpreg_lab.values.inspection.libraries import is_library, module_of

DEEPEST = 6
MOST_PARTS = 2000
"""A search for a warning looks at so many objects of each level, which takes about a millisecond."""
_BUILD_SET = dis.opmap["BUILD_SET"]


class FoundSet(NamedTuple):
    """Where a value has sets.

    Attributes:
        part: The last attribute or key on the way to them, or a parameter followed by `=`. Empty: there is none.
        depth: The number of containers between that and the sets.
    """

    part: str
    depth: int


def loses_order(items: Any) -> bool:
    """Only the hashes of numbers are the same in each process. Even then, a removal can change the order."""
    if len(items) < 2:
        return False
    return not ({int, bool}.issuperset(map(type, items)) and list(set(list(items))) == list(items))  # noqa: C414


def sets_in(values: Iterable[Any], most: int | None = None) -> frozenset[FoundSet]:
    """Return where any of some values has sets that lose their order.

    Args:
        most: How many objects to look at on each level below the values. None: all.
    """
    found = set()
    seen: dict[tuple[str, int], Any] = {}
    level: dict[FoundSet, Any] = {FoundSet("", 0): values}
    leaves = kinds_without_parts()
    while level:
        below: dict[FoundSet, list[Any]] = {}
        room = most
        for place, objects in level.items():
            kinds = set(map(type, objects)) - leaves
            set_kinds = {kind for kind in kinds if issubclass(kind, set | frozenset)}
            if set_kinds and any(loses_order(each) for each in objects if type(each) in set_kinds):
                found.add(place)
            entered = set(filter(_may_hold_sets, kinds))
            for value in objects if entered and place.depth < DEEPEST else ():
                if room is not None and room <= 0:
                    break
                if type(value) in entered and (place.part, id(value)) not in seen:
                    seen[place.part, id(value)] = value
                    count = _add_parts(value, place, below, room)
                    room = None if room is None else room - max(count, 1)
        level = below
    return frozenset(found)


def _may_hold_sets(kind: type) -> bool:
    return not is_of_process(kind) and not issubclass(kind, type | ModuleType)


def _add_parts(value: Any, place: FoundSet, level: dict[FoundSet, list[Any]], most: int | None) -> int:
    """Add the parts of a value to the next level of a search, and return how many it has looked at."""
    leaves = kinds_without_parts()
    items = list(islice(_items_of(value), most))
    has_objects = not leaves.issuperset(map(type, items))
    if has_objects:
        level.setdefault(FoundSet(place.part, place.depth + 1), []).extend(items)
    elif items and isinstance(value, dict):
        return len(items)
    named = list(islice(_named_parts(value, has_objects=has_objects), most))
    for name, part in named:
        if type(part) not in leaves:
            level.setdefault(FoundSet(name, 0), []).append(part)
    return len(items) + len(named)


def _items_of(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return chain.from_iterable(dict.items(value))
    for kind in (list, tuple, deque, set, frozenset):
        if issubclass(type(value), kind):
            return kind.__iter__(value)  # Not the method of a subclass.
    return value.flat if has_cells(value) else cells_of(value) or ()


def _named_parts(value: Any, *, has_objects: bool) -> Iterable[tuple[str, Any]]:
    kind = type(value)
    if issubclass(kind, dict) or is_table(value):
        return ((key, part) for key, part in value.items() if type(key) is str) if has_objects else ()
    if issubclass(kind, tuple):
        return zip(getattr(kind, "_fields", ()), value, strict=False)
    if kind is FunctionType:
        parameters = value.__code__.co_varnames[: value.__code__.co_argcount]
        defaults = zip(reversed(parameters), reversed(value.__defaults__ or ()), strict=False)
        return [(f"{name}=", part) for name, part in (*defaults, *(value.__kwdefaults__ or {}).items())]
    if kind is functools.partial:
        parameters = getattr(getattr(value.func, "__code__", None), "co_varnames", ())
        bound = *zip(parameters, value.args, strict=False), *value.keywords.items()
        return [(f"{name}=", part) for name, part in bound]
    if kind is MethodType:
        return [("self", value.__self__)]
    return () if module_of(kind) == "builtins" else named_parts(value).items()


@functools.lru_cache(4096)
def makes_sets(code: CodeType) -> bool:
    """Whether some code names the type of sets, or has a display or a comprehension of one."""
    if not mentions(code).names.isdisjoint(("set", "frozenset")):
        return True
    return any(_BUILD_SET in inner.co_code[::2] for inner in with_inner(code))


class Reach:
    """The user's functions that some values lead to, and the variables of these.

    Args:
        names: Those of the variables and attributes that the calling code uses.

    Attributes:
        functions: Without the methods that no code names.
        variables: Each with the name that users know.
    """

    def __init__(self, values: Iterable[Any], names: Iterable[str]) -> None:
        parts = Parts(only_code).follow(*(code for value in values for code in only_code(value).references))
        for code in parts.references:  # The list grows.
            if isinstance(code, type):
                parts.follow(*(base for base in code.__mro__[1:] if not is_library(module_of(base))))
        self.functions = _called(list(_own(parts.references)), parts.references, set(names))
        self.variables = [(part.name, part.value) for part in parts.found if part.is_variable]
        self.variables += [(function.__name__, function) for function in self.functions]  # For their defaults.

    @property
    def makes_sets(self) -> bool:
        return any(makes_sets(function.__code__) for function in self.functions)


def _called(functions: list[FunctionType], references: list[Any], names: set[str]) -> list[FunctionType]:
    """Return the functions that can run. A method must have its name in other code, unless a library can call it."""
    needed: dict[FunctionType, str] = {}
    for kind in references:
        if isinstance(kind, type) and not any(is_library(module_of(base)) for base in kind.__mro__[:-1]):
            for name, member in vars(kind).copy().items():
                is_implicit = name.startswith("__") and name not in ("__init__", "__post_init__", "__repr__")
                if type(member) is FunctionType and not is_implicit:
                    needed[member] = kind.__name__ if name.endswith("init__") else name
    called: list[FunctionType] = []
    while new := [each for each in functions if each not in needed or needed[each] in names]:
        called += new
        functions = [each for each in functions if each in needed and needed[each] not in names]
        names.update(name for function in new for name in mentions(function.__code__).names)
    return called


def _own(references: Iterable[Any]) -> Iterator[FunctionType]:
    return (
        each for each in references if type(each) is FunctionType and not is_library(each.__globals__.get("__name__"))
    )
