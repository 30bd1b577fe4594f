"""Warns if steps on a node process change variables of the notebook, of which the node has only copies.

    seen = []
    parallel_map(lambda item: seen.append(item), items)    # `seen` stays empty.

The variables that the function can reach are compared before and after a call or a batch. `Budget` keeps that cheap.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from mpreg_lab.types import RunId
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, LARGE, Fingerprint, only_references
from mpreg_lab.values.comparing.parts import DEFAULTS, Part, Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.acted_on import acted_on, only_fitted
from mpreg_lab.values.inspection.bytecode import mentions, written_by
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import layers_of, user_function

from .change_check import ChangeCheck
from .changed_copies import with_earlier_changes
from .check_budget import Budget, is_data
from .known_functions import Known
from .library_objects import bound_values, objects_among, watch_objects
from .watch import Called, Watch, Work

_MOST_RUNS = 16
_ALL_VARIABLES = "<all>"
"""In `Known.large`: together, the variables of the function take long to read."""


def watch_variables(work: Work, called: Called) -> Watch | None:
    """Note the variables of a function before a call or a batch. None: it has none that could change.

    Any item may be the only one that changes a variable, so none is left out.
    """
    given, known, run = called.function, called.known, work.run
    function = user_function(given)
    if type(function) is not FunctionType:
        return None
    if known.changed and work.step == function.__name__:
        return None  # Each `call` is a run, and a thousand of them should not have a thousand notices.
    if known.changed and run not in known.changed:
        _changed_in(known, run)
        known.calls = 0
        known.large.clear()
    calls = known.calls = known.calls + 1
    is_thorough = not calls & (calls - 1)  # The 1st, 2nd, 4th, 8th... time.
    if known.constant_in == run and not is_thorough:
        return None
    reached, codes = _variables_of(given, partial(_without_data, known, is_thorough), only_sent=work.copies == "sent")
    warned = known.changed.get(run, ())
    variables = [part for part in reached if _is_watched(part.value) or _is_own_object(part.value)]
    variables = [part for part in variables if part.name not in warned]
    written = {name for code in codes for name in written_by(code)}
    named = [(part.name, part.value) for part in reached]
    if work.copies == "all" and work.has_function_of_loop:  # The items of a loop share the objects that it binds.
        named += bound_values(given)
    used_for_effect = {name for code in codes for name in acted_on(code)}
    if any("fit" in mentions(code).names for code in codes):
        used_for_effect |= only_fitted(codes)
    objects = objects_among(named, used_for_effect)
    objects = {name: value for name, value in objects.items() if name not in warned}
    # The user's objects are common, and rarely change. Without a visible write, only the thorough checks have them.
    can_change = any(
        part.attribute in written or (type(part.value) not in CONSTANTS and _is_watched(part.value))
        for part in variables
    )
    known.constant_in = None if can_change or objects else run
    if not variables and not objects:
        return None
    check = ChangeCheck({}, process=False).watch(variables, Budget(known.large, written, codes))
    changed_objects = watch_objects(objects, run) if objects else list
    return _ChangedVariables(function, known, run, check, changed_objects)


@dataclass
class _ChangedVariables(Watch):
    function: FunctionType
    known: Known
    run: RunId
    check: ChangeCheck
    changed_objects: Callable[[], list[str]]

    def after_last(self) -> None:
        changed = [change.name for change in self.check.changes()] + self.changed_objects()
        _warn(self.function, self.known, self.run, changed)


def check_within_budget(called: Any, known: Known, code: dict[str, Any]) -> ChangeCheck:
    """Note all that some code reaches. Once that has taken long, note the variables as for a loop: see `Budget`."""
    if _ALL_VARIABLES not in known.large:
        check = ChangeCheck(code, process=False)
        if sum(part.fingerprint.effort for part in check.parts.found) > LARGE:
            for part in check.parts.found:
                Budget(known.large, ()).note(part, part.fingerprint)
            known.large.add(_ALL_VARIABLES)
        return check
    reached, codes = _variables_of(called, partial(_without_data, known, False), only_sent=False)
    variables = [part for part in reached if _is_watched(part.value) or _is_own_object(part.value)]
    written = {name for each in codes for name in written_by(each)}
    check = ChangeCheck({}, process=False).watch(variables, Budget(known.large, written, codes))
    check.names = frozenset(name for each in codes for name in mentions(each).names)
    return check


def _variables_of(
    called: Any, read: Callable[[Any], Fingerprint], *, only_sent: bool
) -> tuple[list[Part], list[CodeType]]:
    """Return the variables that a callable can reach, and the code of the functions on the way."""
    parts = Parts(read).follow(user_function(called))
    for layer in layers_of(called):
        if type(layer) is MethodType:  # It can call other methods, and functions in the attributes of its object.
            parts.follow(*read(layer.__self__).references)
    found = [part for part in parts.found if not (only_sent and is_of_module(part.owner))]
    found += [each for part in found if part.attribute == DEFAULTS for each in _variables_in(part)]
    codes = [each.__code__ for each in parts.references if type(each) is FunctionType]
    return list(filter(_is_of_user, found)), codes


def _warn(function: FunctionType, known: Known, run: RunId, changed: list[str]) -> None:
    for name in with_earlier_changes(function, changed):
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


def _is_of_user(part: Part) -> bool:
    """Whether a part is a variable, other than the tables that dataclasses and pydantic keep in a class."""
    return part.is_variable and not (isinstance(part.owner, type) and part.attribute.startswith("__"))


def _is_watched(value: Any) -> bool:
    return is_data(value) or rules_of(type(value)).modifications is not None


def _is_own_object(value: Any) -> bool:
    return not callable(value) and not isinstance(value, ModuleType) and not is_library(module_of(type(value)))


def _without_data(known: Known, is_thorough: bool, value: Any) -> Fingerprint:
    """Lead to the code in a value. The attributes of a large object, such as a model, are rarely searched again."""
    if is_data(value):
        return Fingerprint(b"")
    if not is_thorough and id(type(value)) in known.large:
        return only_code(value)
    found = only_references(value)
    if found.effort > LARGE:
        known.large.add(id(type(value)))
    return found
