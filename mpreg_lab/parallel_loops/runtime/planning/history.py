"""What earlier executions of loops have shown, for as long as the kernel lives.

A record belongs to the text of a loop, the code of the user's functions that it reaches, and its flags. After an edit
of any of these, the loop begins anew. A record can only save measurements or keep lines in order: it never replaces a
check. The records that were used least recently are dropped.
"""

from __future__ import annotations

import ast
import gc
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from types import FunctionType, MethodType, ModuleType
from typing import Any

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of

from .meter import Meter

_MOST_REMEMBERED = 256
_MOST_VISITED = 2000
_FIRST_ITEMS = 8
"""These limit the search for code. An edit that it misses only keeps a loop in order."""


@dataclass
class Remembered:
    """What is known of a loop with a certain text, code and flags.

    Attributes:
        meter: The costs of its last execution.
        learned: The variables that it changes, each with the reason.
        reason: Why it must run in order.
    """

    meter: Meter | None = None
    learned: dict[str, str] = field(default_factory=dict)
    reason: Reason | None = None


_remembered: dict[object, Remembered] = {}
is_only_execution = False
"""Whether the process ends after one execution, as a job does. What a failed loop has shown is then lost."""
_ON_THREADS = Reason(0, "could not be repeated on threads if its iterations proved dependent", Cause.ONLY_EXECUTION)


def remembered(loop: ast.For, variables: Mapping[str, Any], options: CellOptions) -> Remembered:
    """Return the record of a loop, which the caller may add to."""
    key = ast.dump(loop), own_code({name.id for name in free_names(loop)}, variables), options
    found = _remembered[key] = _remembered.pop(key, Remembered())
    if is_only_execution and found.reason is None and options.runs_here(dict(variables)):
        found.reason = _ON_THREADS  # Otherwise, such a job would fail each time.
    for oldest in list(_remembered)[:-_MOST_REMEMBERED]:
        del _remembered[oldest]
    return found


def forget_loops() -> None:
    """Let all loops begin without knowledge of earlier executions."""
    _remembered.clear()


def forget_failures() -> None:
    """Let loops try the nodes again. Between two cells, the user may have installed what they lacked."""
    for memory in _remembered.values():
        if memory.reason is not None and memory.reason.cause is Cause.CLUSTER:
            memory.reason = None


def own_code(names: Iterable[str], namespace: Mapping[str, Any]) -> frozenset[Any]:
    """Return the code of the functions that some variables lead to. What was learned of a loop holds only for this."""
    seen: dict[int, Any] = {}
    todo = [namespace.get(name) for name in sorted(names)]
    for value in islice(todo, _MOST_VISITED):
        if id(value) not in seen:
            seen[id(value)] = value
            todo += _leads_to(value)
    return frozenset(value.__code__ for value in seen.values() if is_own_function(value))


def _leads_to(value: Any) -> Iterable[Any]:
    """Return the parts of a value that may have code. Of a container, the first items stand for the others."""
    kind = type(value)
    if kind is FunctionType:
        names = sorted(mentions(value.__code__).variables) if is_own_function(value) else []
        return [*map(value.__globals__.get, names), *gc.get_referents(*value.__closure__ or ())]
    if kind in (list, tuple, dict):
        return islice(value.values() if kind is dict else value, _FIRST_ITEMS)
    if kind in (MethodType, partial, staticmethod, classmethod, property):
        return gc.get_referents(value)
    if issubclass(kind, ModuleType):
        return () if is_library(vars(value).get("__name__")) else vars(value).values()
    if issubclass(kind, type):
        return () if is_library(module_of(value)) else [*vars(value).values(), *value.__bases__]
    return () if is_library(module_of(kind)) else [kind, *attribute_of(value, "__dict__", {}).values()]
