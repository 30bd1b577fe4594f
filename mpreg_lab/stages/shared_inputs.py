"""Checks that a stage leaves its inputs unchanged, without reading again what all its items share.

Each step has its own copy of such a value, and all copies begin equal. So a process notes that state in its first
steps, and later steps only read their copies after the call. Each step is still checked before it returns, so no
result of a changed input reaches another step or the cache.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.calling.changed_variables import is_of_module
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, Fingerprint, fingerprint
from mpreg_lab.values.comparing.lasting import LastingFingerprints, PrivateNames
from mpreg_lab.values.comparing.parts import Part, Parts
from mpreg_lab.values.comparing.pickles import have_equal_values, is_worth_pickling, pickle_of

_AS_PICKLED, _CHANGED = Fingerprint(b"as pickled"), Fingerprint(b"changed")
"""They stand for a value of which only a pickle was made before the call."""


@dataclass(frozen=True)
class _State:
    """What a copy of a shared value was like before a call.

    Attributes:
        pickled: Its pickle. Empty: only its fingerprint is compared.
        is_confirmed: Whether a second copy was equal. Loading a value can give it a new random state or the time.
    """

    fingerprint: Fingerprint
    private: PrivateNames | None
    pickled: bytes
    is_confirmed: bool


class SharedInputs:
    """What the steps of one stage have in common, in one process. A lost update only costs a reading."""

    def __init__(self) -> None:
        self._states: dict[tuple[int, str], _State] = {}

    def check(self, values: Mapping[str, Any], shared: Collection[str]) -> ChangeCheck:
        """Begin the check of one step.

        Args:
            shared: The names of the values that are the same for all items.
        """
        parts = Parts(_without_data, in_modules=False)
        for name in shared:
            parts.add(name, values[name])
        places = {id(part.value): (at, part.name) for at, part in enumerate(parts.found) if _is_copied_data(part)}
        own = [value for name, value in values.items() if name not in shared and is_worth_pickling(value)]
        return ChangeCheck(values, process=False, fingerprints=_Fingerprints(self._states, places, own))


def _without_data(value: Any) -> Fingerprint:
    """Lead to the variables of functions, without reading them."""
    return fingerprint(value) if type(value) in (FunctionType, ModuleType) else Fingerprint(b"")


def _is_copied_data(part: Part) -> bool:
    """Whether each step gets a new copy of a part. The variables of a module exist once in a process."""
    if type(part.value) in CONSTANTS or isinstance(part.value, FunctionType | ModuleType | type):
        return False
    return part.owner is None or (type(part.owner) is dict and not is_of_module(part.owner))


class _Fingerprints(LastingFingerprints):
    """The fingerprints of one step.

    Args:
        places: The key in `states` of each shared value, by its address.
        own: The values of this item to compare by their pickles, if they have any. The caller keeps them alive.
    """

    def __init__(
        self, states: dict[tuple[int, str], _State], places: dict[int, tuple[int, str]], own: Collection[Any]
    ) -> None:
        super().__init__(is_strict=True)
        self._states, self._places = states, places
        self._begun: dict[int, tuple[Any, _State, LastingFingerprints]] = {}
        self._unread = set(map(id, own)) - places.keys()
        self._pickles: dict[int, bytes] = {}

    def __call__(self, value: Any) -> Fingerprint:
        if (place := self._places.pop(id(value), None)) is not None:
            return self._before(value, place)
        if id(value) not in self._begun:
            return self._of_item(value)
        _, state, read = self._begun[id(value)]
        if state.pickled and pickle_of(value) == state.pickled:
            return state.fingerprint
        return read(value)

    def _of_item(self, value: Any) -> Fingerprint:
        if (before := self._pickles.get(id(value))) is not None:
            return _AS_PICKLED if have_equal_values(before, pickle_of(value)) else _CHANGED
        if id(value) in self._unread:
            self._unread.remove(id(value))
            if pickled := pickle_of(value):
                self._pickles[id(value)] = pickled
                return _AS_PICKLED
        return super().__call__(value)

    def _before(self, value: Any, place: tuple[int, str]) -> Fingerprint:
        state = self._states.get(place)
        if state is not None and state.is_confirmed:
            read = LastingFingerprints(is_strict=True, private=state.private)
        else:
            read = LastingFingerprints(is_strict=True)
            state = self._states[place] = _state_of(value, read, state)
        self._begun[id(value)] = value, state, read
        return state.fingerprint


def _state_of(value: Any, read: LastingFingerprints, earlier: _State | None) -> _State:
    found = read(value)
    private = read.private_names()
    is_complete = not (found.unknown or found.has_files)
    pickled = pickle_of(value) if is_complete and not found.references else b""
    is_same = earlier is not None and _identity_of(earlier.fingerprint) == _identity_of(found)
    return _State(found, private, pickled, is_confirmed=is_same and is_complete and private is not None)


def _identity_of(found: Fingerprint) -> tuple[object, ...]:
    """The check also watches the classes and functions in a value, so these must be the same objects."""
    return found.digest, *map(id, found.references)
