"""Tells whether a copy of a stage's result can take the place of the result itself."""

from __future__ import annotations

import copy
from collections import deque
from collections.abc import Iterable, Iterator, MappingView
from enum import Enum
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, cast

from mpreg_lab.cells.reading.objects import is_array
from mpreg_lab.values.comparing.common_memory import common_memory_in
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.values.comparing.object_parts import has_cells, parts_of
from mpreg_lab.values.comparing.sharing import attached_to, cells_of
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.packing.blame import why_not
from mpreg_lab.workflow.steps.blocks import Missing


def why_no_copy(result: Any, inputs: Iterable[object]) -> str:
    """Return why a loop would notice that it has a copy of a result. Empty: it would not.

    Args:
        inputs: The values that the call could reach, and that other lines have too.
    """
    if type(result) in CONSTANTS:
        return ""
    if type(result) is Missing or not (_is_data(result) or why_not(result) is None):
        return "a result cannot be sent from its node"
    parts = list(_parts_in([result]))
    if not all(map(_can_be_made_again, {type(part): part for part in parts if _is_own(part)}.values())):
        return "a result cannot be sent from its node"
    if common_memory_in(result):
        return "the arrays of a result share their memory"
    # A model of a library is often reported with its score, and hardly ever looked up.
    compared = {id(part) for part in parts if _has_only_identity(part) and (part is result or _is_own(part))}
    if compared and not compared.isdisjoint(map(id, _parts_in(inputs))):
        return "a result contains an existing object, which its copy would not equal"
    return ""


def shares_objects(result: Any, inputs: Iterable[object]) -> bool:
    """Whether a result has an object or the memory of some inputs, so that its copy would lose that connection."""
    existing = {id(part): part for part in _objects_in(inputs)}
    bases = {id(part.base) for part in existing.values() if is_array(part) and part.base is not None}
    for part in _objects_in([result]) if existing else ():
        owner = part.base if is_array(part) and part.base is not None else part
        if id(part) in existing or id(owner) in existing or id(owner) in bases:
            return True
    return False


def _objects_in(values: Iterable[object]) -> Iterator[Any]:
    """Yield the parts of values that can change or equal only themselves, also in the cells and labels of tables."""
    parts = list(_parts_in(values))
    inner: list[object] = []
    for part in parts:
        if has_cells(part):
            inner += part.ravel().tolist()
        elif type(part) is SimpleNamespace:
            inner += vars(part).values()
        elif isinstance(part, MappingView | deque):
            inner += list(cast(Any, part))
        elif (cells := cells_of(part)) is not None:
            inner += cells + [label for axis in part.axes if axis.dtype == object for label in axis]
    return (part for part in (*parts, *_parts_in(inner)) if type(part).__hash__ is None or _has_only_identity(part))


def _can_be_made_again(value: object) -> bool:
    """Whether pickle can load an object as well. A `__getattr__` that needs attributes can prevent that."""
    if not hasattr(type(value), "__getattr__"):
        return True
    try:
        copy.copy(value)
    except Exception:  # noqa: BLE001  # It runs code of the user's class.
        return False
    return True


def _is_data(value: object) -> bool:
    """Whether a value is an array or a table without objects, which can be pickled without a trial."""
    rules = rules_of(type(value))
    return rules.is_flat(value) and rules.has_no_code(value)


def _parts_in(values: Iterable[object]) -> Iterator[Any]:
    """Yield some values, and what their containers and the user's objects hold. Libraries copy their own parts."""
    todo: list[Any] = list(values)
    seen: dict[int, object] = {}
    while todo:
        value = todo.pop()
        if type(value) in CONSTANTS or id(value) in seen or isinstance(value, type | ModuleType | FunctionType | Enum):
            continue
        seen[id(value)] = value
        yield value
        if isinstance(value, dict):
            todo += _objects_among(value) + _objects_among(value.values())
        elif isinstance(value, list | tuple | set | frozenset):
            todo += _objects_among(value)
        elif _is_own(value):
            todo += [part for _, part in parts_of(value)]
        else:
            todo += attached_to(value).values()


def _objects_among(items: Iterable[object]) -> list[object]:
    return [] if CONSTANTS.issuperset(map(type, items)) else list(items)


def _is_own(value: object) -> bool:
    return not is_library(module_of(type(value)))


def _has_only_identity(value: object) -> bool:
    return type(value).__eq__ is object.__eq__
