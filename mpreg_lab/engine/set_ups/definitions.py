"""Whether two set-up functions build the same value: their code and variables are compared.

A node can have many copies of one function, and on threads it reads the variables of the notebook. What the set-up and
the steps do to these variables, such as counting or logging, is observed and is no change of the definition.
"""

from __future__ import annotations

import operator
import sys
from collections.abc import Callable, Iterable, Sequence
from types import CellType, FunctionType, ModuleType
from typing import Any

from mpreg_lab.values.comparing.fingerprint import CONSTANTS, LARGE, Fingerprint, combined, fingerprint
from mpreg_lab.values.comparing.indirect_parts import add_indirect
from mpreg_lab.values.comparing.parts import CODE, DEFAULTS, Part, Parts
from mpreg_lab.values.comparing.variables import Variable
from mpreg_lab.values.inspection.libraries import module_of


class _Observed(Variable[bytes]):
    """A part that can change.

    Attributes:
        part: Its fingerprint is that before the set-up and the steps have changed it.
        is_log: Whether a set-up has changed it. Its later changes do not count either.
        is_assigned: Whether they can assign it, and not only modify its value.
    """

    def __init__(self, part: Part, *, is_assigned: bool) -> None:
        super().__init__(_digest(part.fingerprint))
        self.part, self.is_assigned, self.is_log = part, is_assigned, False

    def accept(self, now: bytes, *, of_set_up: bool) -> None:
        """Count its digest as the work of a set-up or a step."""
        self.is_log = of_set_up and not self.is_unchanged(now)
        self.leave(now)

    def is_still(self, value: Any) -> bool:
        """Whether the variable has this value although the notebook has not assigned it."""
        if self.part.attribute == DEFAULTS and type(value) is tuple:  # The tuple is made for each reading.
            return all(map(operator.is_, value, self.part.value))
        return self.is_assigned or value is self.part.value


class _AsFound(Parts):
    """Reads variables as they were before set-ups and steps have changed them."""

    def __init__(self, earlier: Sequence[Definition]) -> None:
        super().__init__(for_cache=True)
        self.earlier = earlier
        self.continued: dict[tuple[int, str], _Observed] = {}

    def add_part(
        self, name: str, owner: Any, attribute: str, value: Any, known: Fingerprint | None = None, *, read: bool = False
    ) -> None:
        place = id(owner), attribute
        users = [each for each in self.earlier if place in each.variables]
        if known is None and users and place not in self._places:
            before = users[0].variables[place]
            if before.is_still(value) and (before.is_log or _is_left_alone(before, known := fingerprint(value), users)):
                self.continued[place], known = before, before.part.fingerprint
        super().add_part(name, owner, attribute, value, known, read=read)


def _is_left_alone(variable: _Observed, now: Fingerprint, users: Sequence[Definition]) -> bool:
    """Whether the notebook has left a variable alone. Changes count as those of set-ups and steps that are running."""
    if not variable.is_unchanged(_digest(now)) and any(each.set_ups or each.steps for each in users):
        variable.accept(_digest(now), of_set_up=any(each.set_ups for each in users))
    return variable.is_unchanged(_digest(now))


class Definition:
    """One reading of a set-up function. Not thread-safe.

    Args:
        earlier: Earlier readings of it or of its namesakes, the latest first.

    Attributes:
        key: Equal for functions that build the same value.
        name: Equal for the versions of one function, of which the latest replaces the others.
        variables: The parts that can change, by their owner and their name. Later readings share them.
        set_ups: The number of set-ups that are running with it.
        steps: The number of running steps that use its value.
    """

    def __init__(self, function: Callable[..., Any], earlier: Sequence[Definition] = ()) -> None:
        imported = None
        while imported != len(sys.modules):  # An import adds to packages that have already been read.
            imported = len(sys.modules)
            parts = _AsFound(earlier)
            add_indirect(parts.add("the function", function), ())
        parts.earlier = ()  # Otherwise, each reading would keep all earlier ones.
        self.function, self.parts = function, parts
        self.set_ups = self.steps = 0
        self.variables: dict[tuple[int, str], _Observed] = {}
        for part in [part for part in parts.found if part.attribute != CODE]:
            place = id(part.owner), part.attribute
            is_assigned = place in parts.assigned or isinstance(part.owner, type)
            new = _Observed(part, is_assigned=is_assigned)
            self.variables[place] = parts.continued.get(place, new)
        # A value is no instance of a class that was defined again. Classes of settings are copied for each call.
        kinds = [str(id(each)) for each in parts.references if isinstance(each, type) and not parts.only_read[id(each)]]
        self.key = combined(*[parts.digest(part, _digest(part.fingerprint)) for part in parts.found], *kinds)
        self.name = family_of(function), self._mark(function)
        self._small = [each for each in self.variables.values() if _is_quick(each)]

    def _mark(self, function: Callable[..., Any]) -> bytes:
        """Return what tells apart the functions of one name that a factory makes, lambdas and partial functions."""
        if type(function) is not FunctionType or function.__name__ == "<lambda>":
            return self.key
        cells = [self.variables.get((id(cell), name)) for name, cell in _cells(function)]
        return combined(*[variable.found for variable in cells if variable is not None])

    def observe(self, *, of_set_up: bool) -> None:
        """Accept the changes since the last call, because a set-up or a step has ended.

        After a step, only small variables are read.
        """
        for variable in self.variables.values() if of_set_up else self._small:
            if not variable.is_log and variable.is_still(value := variable.part.current()):
                variable.accept(_digest(fingerprint(value)), of_set_up=of_set_up)


def family_of(function: Callable[..., Any]) -> str:
    """Return the full name of a function, or of the function or class behind another callable."""
    function = getattr(function, "func", function)
    return f"{module_of(function)}:{getattr(function, '__qualname__', type(function).__qualname__)}"


def _cells(function: FunctionType) -> Iterable[tuple[str, CellType]]:
    return zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)


def _digest(found: Fingerprint) -> bytes:
    """Return a digest in which objects that cannot be compared count by their identity."""
    return combined(found.digest, *map(str, found.addresses)) if found.addresses else found.digest


def _is_quick(variable: _Observed) -> bool:
    value = variable.part.value
    is_fixed = isinstance(value, (FunctionType, ModuleType, type)) or (
        type(value) in CONSTANTS and not variable.is_assigned
    )
    return not is_fixed and variable.part.fingerprint.effort < LARGE
