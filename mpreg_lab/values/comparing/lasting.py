"""Fingerprints without the traces of reading, which tell whether code has changed an object of this process.

Many objects fill caches or count calls when they are only read. These fingerprints leave out:

- private attributes that were absent or None at the first reading,
- attributes with `functools.cached_property`, and the private caches of a library's classes,
- what `Rules.lasting` of a class leaves out.
"""

from __future__ import annotations

import copyreg
import functools
import operator
import sys
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from itertools import chain, compress, repeat
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.reducers import PICKLING
from mpreg_lab.values.inspection.libraries import is_library, module_of

from .arrays import digest_of_small
from .fingerprint import (
    _OBJECT_EFFORT,
    CONSTANTS,
    Fingerprint,
    _contents,
    _is_array,
    _Reader,
    _reduced_items,
    fingerprint,
)
from .hashing import digest_of
from .http_clients import may_have_traffic, without_traffic
from .kept_readings import SLOW_S, Keeper, KeptReadings, readings_of
from .snapshots import addresses_of

_NONE = frozenset[str]()
_NUMBERS = frozenset(
    ("bool", "bool_", "float32", "float64", "complex128", "int8", "int16", "int32", "int64", "uint8", "uint64")
)
"""Scalars of NumPy that an array holds without loss or padding."""
PrivateNames = dict[type, frozenset[str]]
"""The private attributes that have a value in the objects of each class."""
_lazy_names: WeakKeyDictionary[type, frozenset[str]] = WeakKeyDictionary()


class _FirstReading(NamedTuple):
    """A fingerprint, and what `LastingFingerprints` has noted for it. `objects` lacks the value itself."""

    fingerprint: Fingerprint
    private: dict[int, frozenset[str]]
    objects: list[Any]
    has_sets: bool
    memoized: dict[int, Any]
    cached_properties: dict[str, dict[int, Any]]


class LastingFingerprints:
    """Makes fingerprints that can be compared with the first one that it has made of the same object.

    Args:
        is_strict: Whether all private attributes of the user's own classes count. They may be a cache, or may not.
            Those of a library's models then count too, because some keep all of their fit there.
        private: The result of `private_names` after a reading of an equal copy, which counts as the first reading.
        keeper: Is offered each value whose first reading was slow.

    Attributes:
        has_sets: Whether a value so far had a set. A fingerprint does not have its order.
        memoized: The user's functions with `functools.cache` so far, by address. Their caches are left out.
        cached_properties: The values that were left out of the user's objects, by name and the address of the object.
    """

    def __init__(
        self,
        *,
        is_strict: bool = False,
        private: PrivateNames | None = None,
        keeper: Keeper | None = None,
    ) -> None:
        self._keeper = keeper
        self._is_strict = is_strict
        self._of_copy = private or {}
        self.has_sets = False
        self.memoized: dict[int, Any] = {}
        self.cached_properties: dict[str, dict[int, Any]] = {}
        self._private: dict[int, frozenset[str]] = {}
        """The private attributes that each object had at its first reading."""
        self._objects: list[Any] = []  # They are kept, so that their addresses are not used again.
        self._roots: dict[int, tuple[Any, _FirstReading | None]] = {}
        """The values so far, by address. One whose first reading is a kept one is there with that reading."""

    def __call__(self, value: Any) -> Fingerprint:
        if type(value) in CONSTANTS:
            return fingerprint(value)
        # A subclass with other rules has other fingerprints.
        kept = readings_of(value) if type(self).state_of is LastingFingerprints.state_of else None
        if id(value) not in self._roots:
            return self._read_first(value) if kept is None else self._take_first(value, kept)
        first = self._roots[id(value)][1]
        if first is not None and kept is not None and kept.is_current(self._key(), first):
            return first.fingerprint
        self._adopt(value, first)
        return _LastingReader(self).read(value)

    def _key(self) -> Hashable:
        return LastingFingerprints, self._is_strict, frozenset(self._of_copy.items())

    def _read_first(self, value: Any) -> Fingerprint:
        self._roots[id(value)] = None, None
        if self._keeper is None:
            return _LastingReader(self).read(value)
        began_s = self._keeper.clock()
        found = _LastingReader(self).read(value)
        took_s = self._keeper.clock() - began_s
        if took_s >= SLOW_S and (kept := self._keeper.keep(value)) is not None:
            first = self._as_first(value, found)
            kept.put(self._key(), first, took_s)
            self._roots[id(value)] = value, first
        return found

    def _take_first(self, value: Any, kept: KeptReadings) -> Fingerprint:
        def read() -> _FirstReading:
            fresh = LastingFingerprints(is_strict=self._is_strict, private=self._of_copy)
            return fresh._as_first(value, _LastingReader(fresh).read(value))

        first = kept.get(self._key(), read)
        self._roots[id(value)] = value, first
        self.has_sets |= first.has_sets
        self.memoized.update(first.memoized)
        for name, values in first.cached_properties.items():
            self.cached_properties.setdefault(name, {}).update(values)
        return first.fingerprint

    def _as_first(self, value: Any, found: Fingerprint) -> _FirstReading:
        objects = [each for each in self._objects if each is not value]
        lazy = {name: values.copy() for name, values in self.cached_properties.items()}
        return _FirstReading(found, self._private.copy(), objects, self.has_sets, self.memoized.copy(), lazy)

    def _adopt(self, value: Any, first: _FirstReading | None) -> None:
        """Let further readings of a value leave out what a kept one has left out."""
        if first is not None:
            self._private |= first.private
            self._objects += [*first.objects, value] if id(value) in first.private else first.objects

    def private_names(self) -> PrivateNames | None:
        """Return what the first readings have found. None: it differs among the objects of a class."""
        for value, first in self._roots.values():
            self._adopt(value, first)
        objects = list(chain.from_iterable(each if type(each) is list else (each,) for each in self._objects))
        pairs = set(zip(map(type, objects), map(self._private.__getitem__, map(id, objects)), strict=True))
        return dict(pairs) if len(dict(pairs)) == len(pairs) else None

    def state_of(self, value: Any, state: Any) -> Any:
        """Return the state from the pickle of an object, without the attributes that reading may have set."""
        if type(state) is tuple and len(state) == 2 and type(state[1]) is dict and type(state[0]) in (dict, type(None)):
            state = {**(state[0] or {}), **state[1]}  # The class has slots.
        if isinstance(value, functools.partial) and type(state) is tuple and state[-1] == {}:
            return *state[:-1], None  # It gets a dict when any code asks for one.
        if state is None:
            state = {}
        if type(state) is not dict:
            return state
        kind = type(value)
        private = self._private_among(kind, state)
        first = self._private.get(id(value), self._of_copy.get(kind))
        if first is None:
            first = frozenset(name for name in private if state[name] is not None and not _is_cache(kind, name))
            self._private[id(value)] = first
            self._objects.append(value)
        overlooked = (private - first) | _lazy_names_of(kind)
        if not overlooked.isdisjoint(state):
            if self._is_strict and not is_library(module_of(kind)):
                for name in overlooked & state.keys():
                    self.cached_properties.setdefault(f"{kind.__name__}.{name}", {})[id(value)] = state[name]
            state = {name: item for name, item in state.items() if name not in overlooked}
        return without_traffic(kind, state)

    def states_of(self, values: list[Any], states: list[Any]) -> list[Any]:
        """Like `state_of`, for many objects of one class. It usually needs no call in Python for each."""
        kind = type(values[0])
        names = set(chain.from_iterable(states)) if set(map(type, states)) == {dict} else None
        if names is None or may_have_traffic(names) or not names.isdisjoint(_lazy_names_of(kind)):
            return list(map(self.state_of, values, states))
        private = self._private_among(kind, names)
        firsts = self._firsts_of(values, states, [name for name in private if not _is_cache(kind, name)])
        distinct = set(firsts)
        overlooked = {name for first in distinct for name in private - first}
        states = list(map(dict.copy, states)) if overlooked else states
        for name in overlooked:
            without = {first for first in distinct if name not in first}
            for state in compress(states, map(without.__contains__, firsts)):
                state.pop(name, None)
        return states

    def _firsts_of(self, values: list[Any], states: list[Any], names: list[str]) -> list[frozenset[str]]:
        """Return which of some private attributes each object had at its first reading, which may be this one."""
        if (first := self._of_copy.get(type(values[0]))) is not None:
            return [first] * len(values)
        addresses = addresses_of(tuple(values))
        if not all(map(self._private.__contains__, addresses)):
            columns = [map(operator.is_not, map(dict.get, states, repeat(name)), repeat(None)) for name in names]
            present = functools.cache(lambda *are_set: frozenset(compress(names, are_set)))
            self._objects.append(values)
            return list(map(self._private.setdefault, addresses, map(present, *columns) if names else repeat(_NONE)))
        return list(map(self._private.__getitem__, addresses))

    def _private_among(self, kind: type, names: Iterable[Any]) -> set[str]:
        """Return the attributes that count only if they had a value at the first reading."""
        if self._is_strict and not is_library(module_of(kind)):
            return set()
        private = {name for name in names if type(name) is str and name.startswith("_")}
        if self._is_strict and hasattr(kind, "fit") and hasattr(kind, "get_params"):
            return {name for name in private if _is_cache(kind, name)}
        return private


class _LastingReader(_Reader):
    def __init__(self, fingerprints: LastingFingerprints) -> None:
        super().__init__(reads_data=True)
        self._fingerprints = fingerprints

    def _contents_of(self, value: Any, kind: type) -> Iterable[Any]:
        if (lasting := rules_of(kind).lasting) is not None:
            return lasting(value)
        return _contents(value, kind, with_lazy=True, state_of=self._fingerprints.state_of)

    def _reduced(self, items: list[Any], kind: type) -> list[Any] | None:
        if rules_of(kind).lasting is not None:
            return None
        if kind in (Counter, defaultdict):
            others = map(vars if kind is Counter else operator.attrgetter("default_factory"), items)
            return list(zip(map(dict, items), others, strict=True))
        if _is_only_attributes(kind) and _reduced_items(items[:1], kind) is not None:
            return self._fingerprints.states_of(items, list(map(object.__getstate__, items)))
        reduced = _reduced_items(items, kind)
        if reduced is None or max(map(len, reduced)) < 3:
            return reduced
        states = self._fingerprints.states_of(items, [parts[2] if len(parts) > 2 else None for parts in reduced])
        return [(parts[0], parts[1], state) for parts, state in zip(reduced, states, strict=True)]

    def _of_group(self, items: list[Any]) -> bytes:
        kind = type(items[0])
        self._fingerprints.has_sets |= kind in (set, frozenset)
        if module_of(kind) == "numpy" and kind.__name__ in _NUMBERS:
            return self._of(sys.modules["numpy"].array(items, kind))
        if _is_array(kind) and (small := digest_of_small(sys.modules["numpy"], items)) is not None:
            self._size_bytes += small[1]
            self._effort += _OBJECT_EFFORT * len(items)
            return small[0]
        return super()._of_group(items)

    def _of_object(self, value: Any, kind: type) -> bytes:
        if kind.__name__ in _NUMBERS and module_of(kind) == "numpy":  # Its pickle has a whole dtype.
            self._libraries.add("numpy")
            return digest_of(kind.__name__.encode() + value.tobytes())
        self._fingerprints.has_sets |= issubclass(kind, (set, frozenset))
        if kind is functools._lru_cache_wrapper and not is_library(module_of(value)):
            self._fingerprints.memoized[id(value)] = value
        if kind is getattr(sys.modules.get("numpy"), "memmap", None) and value.mode in ("r", "r+", "w+"):
            # All processes share its file, which can be larger than the memory.
            return self._of((str(value.filename), value.shape))
        return super()._of_object(value, kind)


def _is_only_attributes(kind: Any) -> bool:
    """Whether a class leaves all of its pickling to `object`, so that its objects differ only in their states."""
    if issubclass(kind, list | dict) or kind in copyreg.dispatch_table or "__slots__" in vars(kind):
        return False
    return all(getattr(kind, name, None) is getattr(object, name, None) for name in PICKLING if name != "__setstate__")


def _is_cache(kind: type, name: str) -> bool:
    """Whether a private attribute is the cache of a library. That of the user's class can be its only content."""
    return "cache" in name and is_library(module_of(kind))


def _lazy_names_of(kind: type) -> frozenset[str]:
    found = _lazy_names.get(kind)
    if found is None:
        members = [member for base in kind.__mro__ for member in vars(base).copy().items()]
        names = [name for name, member in members if issubclass(type(member), functools.cached_property)]
        found = _lazy_names[kind] = frozenset(names)
    return found
