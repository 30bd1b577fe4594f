"""Tells that a large object, such as a model, has not changed, without taking it apart.

It is unchanged if it consists of the same objects, and these have the same content:

- Containers and the objects of Python classes are compared by what the garbage collector finds in them.
- Arrays in a copy-on-write mapping are unchanged if none of their pages was written. Other arrays are hashed.
- All other native objects are compared by their fingerprints.

A difference proves nothing, because reading an object can fill its caches. Fingerprints then decide.
"""

from __future__ import annotations

import gc
import operator
import struct
from bisect import bisect_right
from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterator
from enum import Enum, auto
from functools import partial
from itertools import chain, compress, count, repeat
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any
from weakref import WeakKeyDictionary, getweakrefcount

from mpreg_lab.support.frames import without_collections
from mpreg_lab.system.mappings import is_unwritten
from mpreg_lab.values.copies.class_rules import Outline, derived, rules_of
from mpreg_lab.values.copies.copying import IMMUTABLE, share
from mpreg_lab.values.copies.handles import has_finalizer
from mpreg_lab.values.mappings import mapped_ranges

from .fingerprint import fingerprint
from .hashing import digest_of
from .object_parts import is_of_process
from .snapshots import CONTAINERS, addresses_of

_OPEN_BASES = CONTAINERS | {
    *(OrderedDict, defaultdict, deque, SimpleNamespace, MappingProxyType),
    *(partial, MethodType, BuiltinFunctionType, CellType),
    *(object, int, float, str, bytes),
}
"""The native classes whose objects can only change in what the garbage collector finds, and in the keys of a dict."""
_HEAP_TYPE, _MANAGED_DICT = 1 << 9, 1 << 4
_POINTER_BYTES = struct.calcsize("P")
_END = object()
_BOUNDARY = (_END,)
"""It follows each container. Otherwise, an item could move to the next one unnoticed."""


class _Way(Enum):
    """How the objects of a class are compared."""

    IDENTITY = auto()
    REFERENTS = auto()
    OUTLINE = auto()
    FINGERPRINT = auto()


class NoSnapshotError(Exception):
    """A value has a part whose changes a snapshot would miss."""


class ObjectSnapshot:
    """The state of a value. It keeps the parts alive, so that no others get their addresses, but not the value itself.

    Raises:
        NoSnapshotError: See there. Any other exception comes from code of the value's classes.
    """

    def __init__(self, value: Any) -> None:
        self._levels: list[_Level] = []
        self._native: list[Any] = []
        self._states: list[object] = []
        self._parts: list[list[Any]] = []
        self._own_places: list[list[int]] = []
        """For each level, where its parts refer back to the value."""
        with without_collections():  # They would find nothing.
            outlines = self._walk(value)
        self._native_state = self._read_native()
        self._spans, self._hashed = _divided(outlines)
        self._digests = [digest_of(outlines[position].read()) for position in self._hashed]

    def _walk(self, value: Any) -> list[Outline]:
        outlines: list[Outline] = []
        seen = {id(value)}
        objects = [value]
        while objects:
            level = _Level(objects)
            attributes = level.create_dicts()
            parts, own_outlines = level.read()
            outlines += own_outlines
            self._levels.append(level)
            self._native += level.native
            mutable = _mutable_among([*parts, *attributes])
            objects = [mutable[address] for address in mutable.keys() - seen]
            seen.update(mutable)
            places = list(compress(count(), map(operator.is_, parts, repeat(value)))) if id(value) in mutable else []
            for place in places:
                parts[place] = _END
            self._parts.append(parts)
            self._own_places.append(places)
        if self._levels.pop(0).native:
            raise NoSnapshotError
        self._states = [outline.state for outline in outlines]
        return outlines

    def matches(self, value: Any, *, with_arrays: bool = True) -> bool:
        """Whether the value is certainly as it was. Raises any exception that code of its classes raises."""
        outlines: list[Outline] = []
        for level, before, places in zip([_Level([value]), *self._levels], self._parts, self._own_places, strict=True):
            parts, own_outlines = level.read()
            if len(parts) != len(before) or not all(parts[place] is value for place in places):
                return False
            for place in places:
                parts[place] = _END
            if not _are_same(parts, before):
                return False
            outlines += own_outlines
        if [outline.state for outline in outlines] != self._states or self._read_native() != self._native_state:
            return False
        return not with_arrays or self._has_same_arrays(outlines)

    def _has_same_arrays(self, outlines: list[Outline]) -> bool:
        if not all(is_unwritten(span.start, len(span)) for span in self._spans):
            return False
        return [digest_of(outlines[position].read()) for position in self._hashed] == self._digests

    def _read_native(self) -> object:
        found = fingerprint(self._native, gives_up=True)
        if found.unknown or found.has_files:
            raise NoSnapshotError
        return found.digest, found.references


class _Level:
    """The objects that have one distance from a value, by the way in which they are compared."""

    def __init__(self, objects: list[Any]) -> None:
        self.native: list[Any] = []
        self._outlined: list[tuple[Any, Any]] = []
        self._dicts: list[Any] = []
        self._containers: list[Any] = []
        self._with_attributes: list[Any] = []
        for kind, alike in _by_class(objects):
            way = _way_of(kind)
            if way is _Way.REFERENTS:
                self._add_containers(kind, alike)
            elif way is _Way.OUTLINE:
                self._add_outlined(kind, alike)
            elif kind.__name__ == "memmap":  # Its file can be larger than the memory.
                raise NoSnapshotError
            else:
                self.native += alike

    def _add_containers(self, kind: type, alike: list[Any]) -> None:
        if any(map(getweakrefcount, alike)) and any(map(has_finalizer, alike)):
            raise NoSnapshotError  # A number in it can be the address of native data.
        self._containers += chain.from_iterable(zip(alike, repeat(_BOUNDARY)))
        if issubclass(kind, dict):
            self._dicts += alike
        # The dict of a partial function would count as a change for the cache.
        if kind.__dictoffset__ and not issubclass(kind, partial):
            self._with_attributes += alike

    def _add_outlined(self, kind: type, alike: list[Any]) -> None:
        outline: Any = rules_of(kind).outline
        for each in alike:
            if outline(each) is None:
                self.native.append(each)
            else:
                self._outlined.append((outline, each))

    def create_dicts(self) -> list[Any]:
        """Return the dicts of the objects. Without one, the collector does not show the names of the attributes."""
        return list(map(object.__getattribute__, self._with_attributes, repeat("__dict__")))

    def read(self) -> tuple[list[Any], list[Outline]]:
        """Return the present parts of the objects, and the outlines among them."""
        parts = gc.get_referents(*self._containers)
        parts += chain.from_iterable(map(dict.keys, self._dicts))  # The collector omits keys that are strings.
        outlines = [outline(each) or _NO_OUTLINE for outline, each in self._outlined]
        for outline in outlines:
            parts += outline.parts
            parts.append(_END)
        return parts, outlines


_NO_OUTLINE = Outline(_END)


def _by_class(objects: list[Any]) -> Iterator[tuple[type, list[Any]]]:
    kinds = list(map(type, objects))
    for kind in dict.fromkeys(kinds):
        yield kind, list(compress(objects, map(operator.is_, kinds, repeat(kind))))


def _mutable_among(parts: list[Any]) -> dict[int, Any]:
    kinds = {kind for kind in set(map(type, parts)) if _way_of(kind) is not _Way.IDENTITY}
    mutable = tuple(compress(parts, map(kinds.__contains__, map(type, parts))))
    return dict(zip(addresses_of(mutable), mutable, strict=True))


def _are_same(parts: list[Any], before: list[Any]) -> bool:
    """Whether two lists of one length have the same objects. Code often assigns an equal number or text again."""
    if all(map(operator.is_, parts, before)):
        return True
    replaced = compress(zip(parts, before, strict=True), map(operator.is_not, parts, before))
    return all(type(new) is type(old) and _is_equal_constant(new, old) for new, old in replaced)


def _is_equal_constant(new: Any, old: Any) -> bool:
    if type(new) is float:
        return bool(new.hex() == old.hex())  # 0.0 equals -0.0.
    return type(new) in (int, str, bytes) and bool(new == old)


def _divided(outlines: list[Outline]) -> tuple[list[range], list[int]]:
    """Return the ranges of mapped memory that are unwritten, and the positions of the outlines with other memory."""
    mappings = mapped_ranges()
    starts = [mapping.start for mapping in mappings]
    by_mapping: dict[int, list[int]] = {}
    hashed = []
    for position, outline in enumerate(outlines):
        if not outline.memory:
            continue
        number = bisect_right(starts, outline.memory.start) - 1
        if number >= 0 and outline.memory.stop <= mappings[number].stop:
            by_mapping.setdefault(number, []).append(position)
        else:
            hashed.append(position)
    spans = []
    for positions in by_mapping.values():
        ranges = [outlines[position].memory for position in positions]
        span = range(min(each.start for each in ranges), max(each.stop for each in ranges))
        if is_unwritten(span.start, len(span)):
            spans.append(span)
        else:
            hashed += positions
    return spans, hashed


_ways: WeakKeyDictionary[type, _Way] = WeakKeyDictionary()
derived.append(_ways)


def _way_of(kind: type) -> _Way:
    found = _ways.get(kind)
    if found is None:
        found = _ways[kind] = _find_way(kind)
    return found


def _find_way(kind: type) -> _Way:
    rules = rules_of(kind)
    is_constant = kind in IMMUTABLE and kind is not BuiltinFunctionType  # `words.get` has its dict.
    if is_constant or issubclass(kind, (type, ModuleType, CodeType)) or rules.copy is share:
        return _Way.IDENTITY
    if rules.outline is not None:
        return _Way.OUTLINE
    # A destructor usually frees native data, which only the pickle of the object has.
    if rules.is_container or is_of_process(kind) or hasattr(kind, "__del__"):
        return _Way.FINGERPRINT
    is_open = all(base in _OPEN_BASES or _adds_only_attributes(base) for base in kind.__mro__)
    return _Way.REFERENTS if is_open else _Way.FINGERPRINT


def _adds_only_attributes(kind: Any) -> bool:
    """Whether the objects of a class have no room for native data beyond those of its base."""
    if not kind.__flags__ & _HEAP_TYPE:
        return False
    base = kind.__base__
    members = vars(kind).copy()
    pointers = sum(type(member) is MemberDescriptorType for member in members.values()) if "__slots__" in members else 0
    pointers += bool(kind.__dictoffset__ and not base.__dictoffset__ and not kind.__flags__ & _MANAGED_DICT)
    pointers += kind.__weakrefoffset__ > 0 and not base.__weakrefoffset__
    has_no_more = kind.__basicsize__ <= base.__basicsize__ + pointers * _POINTER_BYTES
    return bool(has_no_more and kind.__itemsize__ == base.__itemsize__)
