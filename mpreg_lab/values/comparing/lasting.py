"""Fingerprints without the traces of reading, which tell whether code has changed an object of this process.

Many objects fill caches or count calls when they are only read. These fingerprints leave out:

- private attributes that were absent or None at the first reading,
- attributes with `functools.cached_property`, and the private caches of a library's classes,
- what `Rules.lasting` of a class leaves out.
"""

from __future__ import annotations

import functools
import operator
import sys
from collections.abc import Iterable
from itertools import chain
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.inspection.libraries import is_library, module_of

from .fingerprint import CONSTANTS, Fingerprint, _contents, _Reader, _reduced_items, fingerprint
from .http_clients import without_traffic
from .sharing import attached_to

_lazy_names: WeakKeyDictionary[type, frozenset[str]] = WeakKeyDictionary()


class LastingFingerprints:
    """Makes fingerprints that can be compared with the first one that it has made of the same object.

    Args:
        is_strict: Whether all private attributes of the user's own classes count. They may be a cache, or may not.
            Those of a library's models then count too, because some keep all of their fit there.

    Attributes:
        has_sets: Whether a value so far had a set. A fingerprint does not have its order.
        attached: If it is strict, the attributes of the tables so far that neither a fingerprint nor a copy has.
        memoized: The user's functions with `functools.cache` so far, by address. Their caches are left out.
        cached_properties: The values that were left out of the user's objects, by name and the address of the object.
    """

    def __init__(self, *, is_strict: bool = False) -> None:
        self._is_strict = is_strict
        self.has_sets = False
        self.attached: set[str] = set()
        self.memoized: dict[int, Any] = {}
        self.cached_properties: dict[str, dict[int, Any]] = {}
        self._private: dict[int, frozenset[str]] = {}
        """The private attributes that each object had at its first reading."""
        self._objects: list[Any] = []  # They are kept, so that their addresses are not used again.

    def __call__(self, value: Any) -> Fingerprint:
        if type(value) in CONSTANTS:
            return fingerprint(value)
        return _LastingReader(self).read(value)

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
        private = {name for name in state if type(name) is str and name.startswith("_")}
        if self._is_strict and not is_library(module_of(kind)):
            private = set()
        elif self._is_strict and hasattr(kind, "fit") and hasattr(kind, "get_params"):
            private = {name for name in private if _is_cache(kind, name)}
        first = self._private.get(id(value))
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

    def are_all_public(self, values: list[Any], states: list[Any]) -> bool:
        """Whether `state_of` would leave out nothing of objects of one class. If so, this counts as their reading."""
        if set(map(type, states)) != {dict} or _lazy_names_of(type(values[0])):
            return False
        if any(type(name) is not str or name.startswith("_") for name in set(chain.from_iterable(states))):
            return False
        if new := set(map(id, values)) - self._private.keys():
            self._private.update(dict.fromkeys(new, frozenset()))
            self._objects.append(values)
        return True


class _LastingReader(_Reader):
    def __init__(self, fingerprints: LastingFingerprints) -> None:
        super().__init__(reads_data=True)
        self._fingerprints = fingerprints

    def _contents_of(self, value: Any, kind: type) -> Iterable[Any]:
        if (lasting := rules_of(kind).lasting) is not None:
            return lasting(value)
        return _contents(value, kind, with_lazy=True, state_of=self._fingerprints.state_of)

    def _reduced(self, items: list[Any], kind: type) -> list[Any] | None:
        reduced = _reduced_items(items, kind) if rules_of(kind).lasting is None else None
        if reduced is None or max(map(len, reduced)) < 3:
            return reduced
        reduced = [(*parts, None)[:3] for parts in reduced]
        states = list(map(operator.itemgetter(2), reduced))
        if self._fingerprints.are_all_public(items, states):
            return reduced
        state_of = self._fingerprints.state_of
        return [(make, args, state_of(item, state)) for item, (make, args, state) in zip(items, reduced, strict=True)]

    def _of_group(self, items: list[Any]) -> bytes:
        self._fingerprints.has_sets |= type(items[0]) in (set, frozenset)
        return super()._of_group(items)

    def _of_object(self, value: Any, kind: type) -> bytes:
        self._fingerprints.has_sets |= issubclass(kind, (set, frozenset))
        if kind is functools._lru_cache_wrapper and not is_library(module_of(value)):
            self._fingerprints.memoized[id(value)] = value
        if kind.__name__ == "DataFrame" and self._fingerprints._is_strict:
            self._fingerprints.attached.update(attached_to(value))
        if kind is getattr(sys.modules.get("numpy"), "memmap", None) and value.mode in ("r", "r+", "w+"):
            # All processes share its file, which can be larger than the memory.
            return self._of((str(value.filename), value.shape))
        return super()._of_object(value, kind)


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
