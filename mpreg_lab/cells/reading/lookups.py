"""Tells whether a lookup can miss a copy, because the class of what it seeks has no `__eq__`.

    team in seeded    stock[depot]    teams.index(team)    team == champion

Lookups are everywhere, so only the first parts of a value are examined, and only their classes are compared.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from itertools import islice
from types import BuiltinFunctionType, FunctionType, NoneType, SimpleNamespace
from typing import Any

from mpreg_lab.values.inspection.identity_tests import is_marker
from mpreg_lab.workflow.steps.attributes import attribute_of

from .objects import Existing, Object, Trait, Value, is_own, items

_MOST_ITEMS = 30
"""How many items of a container are examined."""
_MOST_PARTS = 300
"""How many parts of a value are examined in all."""
_COLLECTIONS = (list, tuple, set, frozenset, deque)


class Among(Enum):
    """Where a lookup seeks."""

    KEYS = auto()
    MEMBERS = auto()
    """The items of a collection, or the keys of a dict."""
    PARTS = auto()
    """Any object in a value, as for `==`."""


METHODS = dict.fromkeys(("get", "pop", "setdefault"), Among.KEYS) | dict.fromkeys(
    ("index", "count", "remove", "discard", "isdisjoint", "issubset", "intersection", "difference"), Among.MEMBERS
)
"""The methods that seek their first argument, or its items."""


class Lookups:
    """Judges the lookups of one cell."""

    def __init__(self, existing: Existing) -> None:
        self._existing = existing
        self._kinds: dict[Object, dict[Among, set[type]]] = {}

    def by_identity(self, sought: Value, container: Value, among: Among) -> set[Object]:
        """Return the objects of both values if only the very object that is sought would be found."""
        if not sought or not container:
            return set()
        kinds = self._kinds_in(container, among)
        if (kinds and not kinds.isdisjoint(self._kinds_in(sought, Among.PARTS))) or any(
            map(self._is_new_instance, sought & (container if among is Among.PARTS else items(container)))
        ):
            return {each for each in sought | container if Trait.CONSTANT not in each.traits and each.code is None}
        return set()

    def _is_new_instance(self, each: Object) -> bool:
        """Whether the cell makes an object of a class without `__eq__`."""
        if Trait.INSTANCE not in each.traits or self._existing.real_of(each) is not None:
            return False
        classes = [part for part in each.parts if part.code and part.code.methods is not None]
        return any(map(self._lacks_equality, classes))

    def _lacks_equality(self, kind: Object) -> bool:
        real = self._existing.real_of(kind)
        assert kind.code is not None
        return "__eq__" not in (kind.code.methods or ()) if real is None else _compares_identity(real)

    def _kinds_in(self, value: Value, among: Among) -> set[type]:
        found: set[type] = set()
        for each in value:
            if Trait.CONSTANT in each.traits or each.code or (real := self._existing.real_of(each)) is None:
                continue
            if each not in self._kinds:
                self._kinds[each] = _kinds_of_parts(real)
            found |= self._kinds[each][among]
        return found


def _kinds_of_parts(value: Any) -> dict[Among, set[type]]:
    """Return the classes without `__eq__` that each kind of lookup can meet in a value, at any depth."""
    found: dict[Among, set[type]] = {among: set() for among in Among}
    todo = [(value, Among.PARTS)]
    for part, role in islice(todo, _MOST_PARTS):
        kind = type(part)
        if issubclass(kind, dict):
            todo += [(key, Among.KEYS) for key in _first(dict.keys, part)]
            todo += [(each, Among.PARTS) for each in _first(dict.values, part)]
        elif base := next((each for each in _COLLECTIONS if issubclass(kind, each)), None):
            inner = role if role is Among.KEYS else Among.MEMBERS
            todo += [(each, inner) for each in _first(base.__iter__, part)]
        elif not is_marker(part) and kind not in (NoneType, FunctionType, BuiltinFunctionType):
            for among in Among if _compares_identity(kind) else ():
                if among.value >= role.value:
                    found[among].add(kind)
            attributes = attribute_of(part, "__dict__") if _holds_data(kind) else None
            if type(attributes) is dict:
                todo += [(each, Among.PARTS) for each in _first(dict.values, attributes)]
    return found


def _first(read: Callable[[Any], Any], container: Any) -> list[Any]:
    return list(islice(read(container), _MOST_ITEMS))


def _compares_identity(kind: type) -> bool:
    return not any("__eq__" in vars(base) for base in kind.__mro__[:-1])


def _holds_data(kind: type) -> bool:
    """Whether the attributes of an object can have objects of the user. Those of libraries are mostly internal."""
    return kind is SimpleNamespace or str(kind.__module__).startswith("networkx.") or is_own(kind)
