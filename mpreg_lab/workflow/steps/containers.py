"""Finds and replaces references, or futures, in the containers of an argument.

A container with replaced items has the type and the attributes of the original. No method of a subclass is called: it
may reject a reference, or convert its items a second time.
"""

from __future__ import annotations

import math
from collections import ChainMap, OrderedDict, UserDict, UserList, deque
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from itertools import chain
from operator import is_
from types import MemberDescriptorType
from typing import Any

from mpreg_lab.errors import ReferenceValueError
from mpreg_lab.types import ATOMS

_WRAPPERS = frozenset((ChainMap, UserDict, UserList))
"""Containers whose items are in their attributes."""
_BASES = frozenset((list, tuple, set, frozenset, deque, dict, OrderedDict)) | _WRAPPERS
_SEQUENCES = frozenset((list, tuple, set, frozenset, deque))


class TooDeepError(Exception):
    """Containers are nested more deeply than allowed."""


class TemporaryList(list[Any]):
    """The base of lists of this package that functions receive as plain lists."""

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return list, (list(self),)


def is_container(value: object) -> bool:
    """Whether references in a value are found and replaced."""
    return not _BASES.isdisjoint(type(value).__mro__)


def find(
    containers: Iterable[Any], kind: type | tuple[type, ...], max_depth: float = math.inf, skipped: Iterable[int] = ()
) -> list[Any]:
    """Return the objects of these types in some containers, level by level. Each container is searched once.

    Args:
        skipped: The addresses of containers that are not searched.

    Raises:
        TooDeepError: If a container can only be reached through more than `max_depth` levels.
    """
    found: list[Any] = []
    wanted = {kind} if isinstance(kind, type) else set(kind)
    seen = set(skipped)
    level, depth = list(containers), 1
    while level:
        if depth > max_depth:
            raise TooDeepError
        by_address = {id(container): container for container in level if id(container) not in seen}
        seen.update(by_address)
        items = _items_of_all(by_address.values())
        kinds = set(map(type, items))
        if not kinds.isdisjoint(wanted):
            found += [item for item in items if type(item) in wanted]
            kinds -= wanted
        inner = {each for each in kinds - ATOMS if not _BASES.isdisjoint(each.__mro__)}
        level = [item for item in items if type(item) in inner] if inner else []
        depth += 1
    return found


def replaced(container: Any, resolve: Callable[[Any], object], kind: type) -> Any:
    """Return a container in which each object of a type is replaced. Only containers that change are copied.

    Containers can be shared, and contain themselves. Strings are only replaced as items and as values of dicts.

    Raises:
        ReferenceValueError: If a container cannot hold a replacement, or cannot be copied.
    """
    own = type(container)
    if own is list or own is tuple:
        old = container
    elif own is dict and ATOMS.issuperset(map(type, container)):
        old = container.values()
    else:
        return _Replacement(resolve, kind).of(container)
    kinds = set(map(type, old))
    is_here = kind in kinds
    kinds.discard(kind)
    if _has_containers(kinds):
        return _Replacement(resolve, kind).of(container)
    if not is_here:
        return container
    # The usual case, which takes a fifth of the time.
    items = [resolve(item) if type(item) is kind else item for item in old]
    if all(map(is_, items, old)):
        return container
    return items if own is list else own(zip(container, items, strict=True) if own is dict else items)


def _has_containers(kinds: set[type]) -> bool:
    return not kinds <= ATOMS and not all(_BASES.isdisjoint(kind.__mro__) for kind in kinds)


def _base(container: Any) -> Any:
    return next(kind for kind in type(container).__mro__ if kind in _BASES)


def _items_of_all(containers: Collection[Any]) -> Collection[Any]:
    """Return what some containers refer to. Thousands of rows need no call for each."""
    if len(containers) == 1:
        return _items(*containers)
    if not all(map(_has_only_items, set(map(type, containers)))):
        return list(chain.from_iterable(map(_items, containers)))
    return list(chain.from_iterable(containers))


def _has_only_items(kind: Any) -> bool:
    """Whether iteration yields all that a container refers to, as for a named tuple."""
    return kind in _SEQUENCES or (kind.__iter__ is tuple.__iter__ and not kind.__dictoffset__)


def _items(container: Any, *, values_only: bool = False) -> Collection[Any]:
    """Return what a container refers to: its items or values, and also its keys and attributes."""
    kind = type(container)
    if kind in _SEQUENCES:
        return container  # type: ignore[no-any-return]
    if kind is dict:
        return container.values() if values_only else [*container, *container.values()]
    base = _base(container)
    items = list(base.__iter__(container)) if base in _SEQUENCES else []
    if issubclass(base, dict):
        items += dict.values(container) if values_only else (*dict.keys(container), *dict.values(container))
    if not values_only and (attributes := _attributes(container)) is not container:
        items += attributes.values()
    return items


def _attributes(container: Any) -> dict[str, Any]:
    return object.__getattribute__(container, "__dict__") if type(container).__dictoffset__ else {}


class _Replacement:
    """One call of `replaced`. It uses no recursion for the depth of a value."""

    def __init__(self, resolve: Callable[[Any], object], kind: type) -> None:
        self._resolve, self._kind = resolve, kind
        self._values_only = kind is str
        self._new: dict[int, Any] = {}
        """The replacements of objects and containers, by their ids."""
        self._changed: set[int] = set()
        """The containers that must be copied."""

    def of(self, root: Any) -> Any:
        containers = [container for container in self._search(root) if id(container) in self._changed]
        for container in containers:  # First, because immutable containers can be part of a cycle through these.
            if (base := _base(container)) not in (tuple, frozenset):
                self._create(container, base)
        for container in containers:
            self._fill(container, self._value(container))
        return self._value(root)

    def _search(self, root: Any) -> list[Any]:
        """Resolve all objects in reading order, and note which containers change. Return them, innermost first."""
        kind, new, values_only = self._kind, self._new, self._values_only
        containers, changed = [], []
        holders: dict[int, list[int]] = {id(root): []}
        path = [(root, iter(_items(root, values_only=values_only)))]
        while path:
            container, left = path[-1]
            for item in left:
                if type(item) is kind:
                    if id(item) not in new:
                        new[id(item)] = self._resolve(item)
                    if new[id(item)] is not item:
                        changed.append(id(container))
                elif id(item) in holders:
                    holders[id(item)].append(id(container))
                elif is_container(item):
                    holders[id(item)] = [id(container)]
                    items = _items(item, values_only=values_only)
                    if kind in (kinds := set(map(type, items))) or _has_containers(kinds):
                        path.append((item, iter(items)))
                        break
            else:
                containers.append(path.pop()[0])
        while changed:
            if (address := changed.pop()) not in self._changed:
                self._changed.add(address)
                changed += holders[address]
        return containers

    def _value(self, value: Any) -> Any:
        """Return the replacement of a value, or the value if it does not change."""
        if id(value) in self._new:
            return self._new[id(value)]
        if id(value) in self._changed:
            base = _base(value)
            items = list(map(self._value, base.__iter__(value)))
            return self._create(value, base, self._hashable(items, value) if base is frozenset else items)
        return value

    def _create(self, container: Any, base: Any, *items: Any) -> Any:
        """Return a new container of the same type. Only an immutable one receives its items here."""
        kind = list if issubclass(type(container), TemporaryList) else type(container)
        try:
            new = self._new[id(container)] = base.__new__(kind, *items)
        except TypeError:  # A subclass in C, such as `time.struct_time`.
            raise ReferenceValueError(
                f"a future or reference in a {type(container).__name__} cannot be replaced with its result. "
                "Pass it in a list, tuple or dict, or as an argument of its own"
            ) from None
        return new

    def _fill(self, container: Any, new: Any) -> None:
        base, value = _base(container), self._value
        if base is list:
            list.extend(new, map(value, list.__iter__(container)))
        elif base is deque:
            deque.__init__(new, map(value, deque.__iter__(container)), container.maxlen)
        elif base is set:
            set.update(new, self._hashable(list(map(value, set.__iter__(container))), container))
        elif issubclass(base, dict):
            old = list(base.keys(container))
            keys = old if self._values_only else self._hashable(list(map(value, old)), container)
            for key, old_key in zip(keys, old, strict=True):
                base.__setitem__(new, key, value(dict.__getitem__(container, old_key)))
        if type(new) not in _SEQUENCES and type(new) is not dict:
            self._copy_attributes(container, new)

    def _copy_attributes(self, container: Any, new: Any) -> None:
        attributes = _attributes(container)
        if attributes is container:  # A dict whose items are its attributes.
            object.__setattr__(new, "__dict__", new)
        elif attributes:
            _attributes(new).update({name: self._attribute(item) for name, item in attributes.items()})
        for owner in type(container).__mro__:
            for slot in vars(owner).copy().values():
                if type(slot) is MemberDescriptorType:  # such as the factory of a defaultdict
                    with suppress(AttributeError):  # It has no value, or is read-only.
                        slot.__set__(new, self._attribute(slot.__get__(container)))

    def _attribute(self, value: Any) -> Any:
        return value if self._values_only else self._value(value)

    @staticmethod
    def _hashable(items: list[Any], container: Any) -> list[Any]:
        try:
            hash(tuple(items))
        except TypeError as error:
            place = "a key" if isinstance(container, dict) else "an item"
            raise ReferenceValueError(
                f"a future or reference is {place} of a {type(container).__name__}, but its result cannot be: {error}. "
                "Pass it in a list, or as a value of a dict"
            ) from None
        return items
