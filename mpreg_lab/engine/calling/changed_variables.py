"""Warns if steps on a node process change variables of the notebook, of which the node has only copies."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any

from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, Fingerprint, ReadOnce, fingerprint, only_references
from mpreg_lab.values.comparing.parts import DEFAULTS, Part, Parts
from mpreg_lab.values.comparing.variables import record
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import layers_of, user_function

from .known_functions import Known

_CONTAINERS = (list, dict, set, deque, bytearray)
_TABLES = ("ndarray", "DataFrame", "Series")
_MOST_RUNS = 16


def watch_variables(
    called: Any, known: Known, run: RunId, step: StepName, *, only_sent: bool
) -> Callable[[], None] | None:
    """Return what compares the variables of a function after its 1st, 2nd, 4th, 8th... call. Large ones only once.

    The count begins anew in each run only for a function that has changed a variable, so others pay once.
    """
    function = user_function(called)
    if type(function) is not FunctionType:
        return None
    if known.changed and step == function.__name__:
        return None  # Each `call` is a run, and a thousand of them should not have a thousand notices.
    if known.changed and run not in known.changed:
        _changed_in(known, run)
        known.calls = 0
        known.large.clear()
    calls = known.calls = known.calls + 1
    if calls & (calls - 1):
        return None
    parts = Parts(_without_data).follow(function)
    for layer in layers_of(called):
        if type(layer) is MethodType:  # It can call other methods, and functions in the attributes of its object.
            parts.follow(*_without_data(layer.__self__).references)
    found = [part for part in parts.found if not (only_sent and is_of_module(part.owner))]
    found += [each for part in found if part.attribute == DEFAULTS for each in _variables_in(part)]
    watched = [part for part in found if part.is_variable and _is_watched(part.value) and part.name not in known.large]
    watched = [part for part in watched if part.name not in known.changed.get(run, ())]
    read = ReadOnce()
    changed = record(watched, _digest, found=lambda part: read(_state(part.value)).digest)
    known.large.update(part.name for part in watched if id(part.value) in read.known)
    return partial(_warn, function, known, run, changed) if watched else None


def _warn(function: FunctionType, known: Known, run: RunId, changed: Callable[[], list[str]]) -> None:
    for name in changed():
        warned = _changed_in(known, run)
        if name not in warned:
            warned.add(name)
            warn_of_step(
                NoticeKind.CHANGED_VARIABLE,
                (function.__qualname__, name),
                f"{name!r} has changed while {function.__name__}() ran. Each node has a copy of this variable: "
                "other nodes and the notebook do not see the change. Return the new value instead, or use "
                "functools.cache for a cache",
                RuntimeWarning,
                function,
            )


def _changed_in(known: Known, run: RunId) -> set[str]:
    for old in list(known.changed)[:-_MOST_RUNS]:
        known.changed.pop(old, None)
    return known.changed.setdefault(run, set())


def is_of_module(owner: Any) -> bool:
    """Whether a namespace is that of an imported module, which a node on a thread shares with the program."""
    if type(owner) is not dict:
        return isinstance(owner, ModuleType)
    return getattr(sys.modules.get(str(owner.get("__name__"))), "__dict__", None) is owner


def _variables_in(defaults: Part) -> list[Part]:
    """Return the mutable defaults and the attributes of a function as variables. In plain Python, calls share them."""
    function, known = defaults.owner, defaults.fingerprint
    if is_library(function.__globals__.get("__name__")):
        return []
    code, attributes = function.__code__, vars(function)
    values = dict(zip(code.co_varnames[: code.co_argcount][::-1], (function.__defaults__ or ())[::-1], strict=False))
    values |= function.__kwdefaults__ or {}
    return [
        *[Part(name, values, name, value, known) for name, value in values.items() if type(value) not in CONSTANTS],
        *[Part(f"{function.__name__}.{key}", attributes, key, item, known) for key, item in attributes.copy().items()],
    ]


def _digest(value: Any) -> bytes:
    return fingerprint(_state(value)).digest


def _state(value: Any) -> Any:
    if (modifications := rules_of(type(value)).modifications) is None:
        return value
    try:
        return repr(modifications(value))
    except Exception:  # noqa: BLE001 - runs code of the value's class, whose content is then compared instead
        return value


def _is_watched(value: Any) -> bool:
    return _is_data(value) or rules_of(type(value)).modifications is not None


def _is_data(value: Any) -> bool:
    """Whether a value is plain data. None usually stands for a value that is created on first use."""
    kind = type(value)
    return (kind in CONSTANTS and value is not None) or issubclass(kind, _CONTAINERS) or kind.__name__ in _TABLES


def _without_data(value: Any) -> Fingerprint:
    return Fingerprint(b"") if _is_data(value) else only_references(value)
