"""Keeps a `ChangeCheck` that runs around each batch cheap, whatever the size of the variables.

Reading a large variable each time would take longer than the calls. It is read in the first check. After that, only
its size counts, unless the code visibly writes into it. The user's objects are never read as a whole, and tensors only
if the code may change them in a way that their library does not count.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Hashable
from functools import partial
from types import CodeType
from typing import Any, NamedTuple

from mpreg_lab.values.comparing.fingerprint import CONSTANTS, LARGE, Fingerprint, fingerprint, with_objects
from mpreg_lab.values.comparing.parts import Part
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.workflow.steps.attributes import attribute_of

_CONTAINERS = (list, dict, set, deque, bytearray)
_NUMBERS = (bool, int, float)
_TABLES = ("ndarray", "DataFrame", "Series")


class Budget(NamedTuple):
    """What the checks of one function have learned.

    Attributes:
        large: The variables that took long to read, by name and size. It keeps no value alive.
        written: The names into which the code writes.
        codes: The code of the functions.
    """

    large: set[Hashable]
    written: Collection[str]
    codes: Collection[CodeType] = ()

    def summary_for(self, variable: Part) -> Callable[[Any], object] | None:
        """Return what to compare in place of a value. None: it is read."""
        value = variable.value
        if type(value) in _NUMBERS:
            return _number
        if (rules := rules_of(type(value))).modifications is not None:
            return _with_tensors if any(map(rules.hides_modifications, self.codes)) else _modifications
        if not is_data(value):
            # Private attributes, None and what appears later usually belong to a cache.
            attributes = dict(attribute_of(value, "__dict__", {}))
            names = [name for name in attributes if str(name)[:1] != "_" and is_data(attributes[name])]
            return partial(_attributes, names)
        is_large = (variable.name, _size(value)) in self.large
        return _size if is_large and variable.attribute not in self.written else None

    def note(self, variable: Part, read: Fingerprint) -> None:
        """Remember whether a variable took long to read."""
        if read.effort > LARGE:
            self.large.add((variable.name, _size(variable.value)))


def is_data(value: Any) -> bool:
    """Whether a value is plain data. None usually stands for a value that is created on first use."""
    kind = type(value)
    return (kind in CONSTANTS and value is not None) or issubclass(kind, _CONTAINERS) or kind.__name__ in _TABLES


def _number(value: Any) -> object:
    return (type(value), value) if type(value) in _NUMBERS else None


def _size(value: Any) -> object:
    kind = type(value)
    if issubclass(kind, _CONTAINERS):
        return len(value)
    return getattr(value, "shape", None) if kind.__name__ in _TABLES else None


def _attributes(names: list[str], value: Any) -> object:
    found = [attribute_of(value, name) for name in names]
    return [each if type(each) in CONSTANTS else _size(each) for each in found]


def _modifications(value: Any) -> object:
    try:
        return repr(rules_of(type(value)).modifications(value))  # type: ignore[misc]  # None raises too.
    except Exception:  # noqa: BLE001 - runs code of the value's class, whose content is then compared instead
        return fingerprint(value).digest


def _with_tensors(value: Any) -> object:
    """Not the whole value: a call may set the mode of a model for its own item."""
    try:
        tensors = [value] if _is_tensor(type(value)) else with_objects(value, _is_tensor)[1]
        return _modifications(value), fingerprint(tensors).digest
    except Exception:  # noqa: BLE001 - runs code of the value's class, and a check must not fail the call
        return _modifications(value)


def _is_tensor(kind: type) -> bool:
    return rules_of(kind).modifications is not None and rules_of(kind).is_container
