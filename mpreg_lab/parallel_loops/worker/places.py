"""Finds the objects of the notebook again in a result, so that `best = model` gives the model and not a copy of it."""

from __future__ import annotations

import sys
from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Mapping
from functools import cached_property
from types import MemberDescriptorType, SimpleNamespace
from typing import Any, NamedTuple

from mpreg_lab.values.comparing.array_views import Memory
from mpreg_lab.values.comparing.object_parts import (
    Path,
    Step,
    has_cells,
    is_of_process,
    named_parts,
    parts_of,
    set_attribute,
)
from mpreg_lab.values.comparing.snapshots import LEAVES, plain_data
from mpreg_lab.values.copies.class_rules import package_of
from mpreg_lab.values.inspection.libraries import imported, is_library, module_of

_MANY = 100
_HOLDERS = (SimpleNamespace, UserDict, UserList, ChainMap)


def is_constant(value: Any) -> bool:
    """Whether a value can neither change nor be told from its copy."""
    kind = type(value)
    if kind in LEAVES:
        return True
    if kind is tuple:
        return all(map(is_constant, value))
    numpy = imported("numpy")
    return numpy is not None and issubclass(kind, (numpy.number, numpy.bool_, numpy.str_, numpy.datetime64))


def is_model(value: Any) -> bool:
    """Whether a value can be fitted, and consists of its attributes."""
    kind: Any = type(value)
    if not callable(getattr(kind, "fit", None)) or hasattr(kind, "parameters") or isinstance(value, type):
        return False
    is_plain = kind.__reduce_ex__ is object.__reduce_ex__ and kind.__reduce__ is object.__reduce__
    return is_plain and type(getattr(value, "__dict__", None)) is dict


def _is_generator(value: Any) -> bool:
    """Whether a value is a generator of NumPy. An item such as those of `rng.spawn(n)` brings its state back too."""
    return type(value) is getattr(sys.modules.get("numpy.random"), "Generator", None)


def _lasting_parts(value: Any, skipped: frozenset[type]) -> list[tuple[Step, Any]] | None:
    """Return the parts of a value that have the same place in each copy of it. None: it cannot be taken apart."""
    kind = type(value)
    if kind in (list, tuple, dict):
        return parts_of(value, skipped=skipped)
    if _is_generator(value):
        return []
    if issubclass(kind, type) or is_of_process(kind):
        return None
    if _has_lasting_attributes(value):
        return [(step, part) for step, part in parts_of(value, skipped=skipped) if _is_lasting(kind, step)]
    if issubclass(kind, list | tuple | deque | dict) or has_cells(value):
        return parts_of(value, with_attributes=False, skipped=skipped)
    return None


def _has_lasting_attributes(value: Any) -> bool:
    """Those of other objects of libraries can differ between copies."""
    kind = type(value)
    is_own = not is_library(module_of(kind))
    is_holder = kind in _HOLDERS or (package_of(kind) == "networkx" and hasattr(kind, "adjacency"))
    if not (is_own or is_holder or is_model(value) or hasattr(kind, "named_parameters")):
        return False  # Without asking for its dict: see `named_parts`.
    if type(getattr(value, "__dict__", None) if kind.__dictoffset__ else None) is not dict:
        return is_own and bool(named_parts(value))
    return True


def _is_lasting(kind: type, step: Step) -> bool:
    """The members of a set have no order, and a copy can lack the value of a `cached_property`."""
    how, name = step
    if how != "attribute":
        return how != "member"
    descriptor = type(getattr(kind, name, None))
    return descriptor is MemberDescriptorType or not hasattr(descriptor, "__get__")


class _Place(NamedTuple):
    value: Any
    parent: _Place | None
    step: Step
    is_in_model: bool


class Places:
    """The objects in some variables, each with its path from the dict of these variables.

    Args:
        is_lazy: Whether large plain data, such as a list of records, is only taken apart when `path_of` needs that.
        constants: A class of numbers, texts or tuples whose objects get a path too.

    Attributes:
        wholes: The objects that were taken apart, each with whether it is a model or a part of one.
        leaves: The other objects.
    """

    def __init__(self, variables: Mapping[Any, Any], *, is_lazy: bool = False, constants: type | None = None) -> None:
        self._constants = constants
        self.names = tuple(variables)
        self._places: dict[int, _Place] = {}
        self.wholes: list[tuple[Any, bool]] = []
        self.leaves: list[Any] = []
        self._deferred: dict[int, _Place] = {}
        """The place of the plain data around each container that has no place of its own yet, by its address."""
        self._add([_Place(value, None, ("item", name), False) for name, value in variables.items()], is_lazy=is_lazy)

    def _add(self, places: list[_Place], *, is_lazy: bool) -> None:
        todo = deque(places)
        skipped = LEAVES if self._constants is None else LEAVES - {self._constants}
        while todo:
            place = todo.popleft()
            value = place.value
            if id(value) in self._places or (self._constants is None and is_constant(value)):
                continue
            is_long = is_lazy and type(value) in (list, dict) and len(value) >= _MANY
            if is_long and (data := plain_data(value)) is not None:
                self._deferred |= dict.fromkeys(data.containers, place)
                self._deferred[id(value)] = place
                continue
            self._places[id(value)] = place
            parts = _lasting_parts(value, skipped)
            if parts is None:
                self.leaves.append(value)
                continue
            is_in_model = place.is_in_model or is_model(value) or _is_generator(value)
            self.wholes.append((value, is_in_model))
            todo += [_Place(part, place, step, is_in_model) for step, part in parts]

    @cached_property
    def memory(self) -> Memory:
        """That of the arrays among the objects."""
        return Memory(self.objects())

    def objects(self) -> list[Any]:
        """Return all objects that have a path."""
        return [place.value for place in self._places.values()]

    def path_of(self, value: Any) -> Path | None:
        """Return the path of an object. None: it is not in the variables."""
        address = id(value)
        if address in self._deferred and address not in self._places:
            self._add([self._deferred[address]], is_lazy=False)
        place = self._places.get(address)
        if place is None:
            return None
        steps = []
        while place is not None:
            steps.append(place.step)
            place = place.parent
        return tuple(reversed(steps))


def shallow_state(value: Any) -> Any:
    """Return a new list or dict with the direct parts of one of `Places.wholes`."""
    if _is_generator(value):
        return [value.bit_generator.state, value.bit_generator.seed_seq]
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, list | tuple | deque):
        return list(value)
    if type(value).__name__ == "ndarray":
        return list(value.flat)
    state = value.__getstate__() if is_model(value) else None
    return dict(state) if type(state) is dict else named_parts(value)


def is_same_state(first: Any, second: Any) -> bool:
    """Whether two results of `shallow_state` have the same objects."""
    if len(first) != len(second):
        return False
    if type(first) is dict:
        first, second = [*first, *first.values()], [*second, *second.values()]
    return all(one is other for one, other in zip(first, second, strict=True))


def set_state(value: Any, state: Any) -> None:
    """Give a model, or a part of one, what `shallow_state` has returned for its copy."""
    if _is_generator(value):
        value.bit_generator.state = state[0]
        seeds = value.bit_generator.seed_seq
        if (spawned := getattr(state[1], "n_children_spawned", 0) - getattr(seeds, "n_children_spawned", 0)) > 0:
            seeds.spawn(spawned)
    elif isinstance(value, dict):
        value.clear()
        value.update(state)
    elif isinstance(value, list | deque):
        value.clear()
        value.extend(state)
    elif type(value).__name__ == "ndarray":
        for position, part in enumerate(state):
            value.flat[position] = part
    else:
        if type(value).__dictoffset__:
            vars(value).clear()
        if is_model(value) and hasattr(value, "__setstate__"):
            value.__setstate__(dict(state))
            return
        for name, part in state.items():
            set_attribute(value, name, part)
