"""Warns if steps on a node process change variables of the notebook, of which the node has only copies."""

from __future__ import annotations

import sys
from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from mpreg_lab.step_context import current_step
from mpreg_lab.types import RunId
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, Fingerprint, ReadOnce, fingerprint, only_references
from mpreg_lab.values.comparing.parts import DEFAULTS, Part, Parts
from mpreg_lab.values.comparing.variables import record
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import layers_of, user_function

from .copied_generators import watch_draws

_CONTAINERS = (list, dict, set, deque, bytearray)
_TABLES = ("ndarray", "DataFrame", "Series")
_MOST_FUNCTIONS = 10_000
_MOST_RUNS = 16


class ChangedVariables:
    """Compares the variables of a function before and after its 1st, 2nd, 4th, 8th... call. Large ones only once.

    The count begins anew in each run only for a function that has changed a variable, so others pay once.
    """

    def __init__(self) -> None:
        self._calls: Counter[int] = Counter()
        self._large: dict[int, set[str]] = {}
        self._warned: dict[int, dict[RunId, set[str]]] = {}
        """The variables that each function has changed in its last runs."""

    def before(self, function: Any, *, only_copies: bool = False) -> Callable[[], None] | None:
        """Return a function to call when the call has returned. None: this call is not observed."""
        check_draws = watch_draws(function, current_step().run)
        check_variables = self._watch_variables(function, only_copies)
        if check_draws is None or check_variables is None:
            return check_draws or check_variables

        def check_both() -> None:
            check_draws()
            check_variables()

        return check_both

    def before_if_copied(self, function: Any) -> Callable[[], None] | None:
        """Like `before`, for a function that was sent to a node which has the modules of the program."""
        inner = user_function(function)
        if type(inner) is not FunctionType or _is_of_module(inner.__globals__):
            return None
        return self.before(function, only_copies=True)

    def _watch_variables(self, called: Any, only_copies: bool) -> Callable[[], None] | None:
        function = user_function(called)
        if type(function) is not FunctionType:
            return None
        key = _key(function.__code__)
        if len(self._calls) > _MOST_FUNCTIONS:
            self._calls.clear()
            self._large.clear()
            self._warned.clear()
        step = current_step()
        run = step.run
        if key in self._warned and step.step == function.__name__:
            return None  # Each `call` is a run, and a thousand of them should not have a thousand notices.
        if key in self._warned and run not in self._warned[key]:
            self._warned_in(key, run)
            self._calls[key] = 0
            self._large.pop(key, None)
        calls = self._calls[key] = self._calls[key] + 1
        if calls & (calls - 1):
            return None
        large = self._large.setdefault(key, set())
        parts = Parts(_without_data).follow(function)
        for layer in layers_of(called):
            if type(layer) is MethodType:  # It can call other methods, and functions in the attributes of its object.
                parts.follow(*_without_data(layer.__self__).references)
        found = [part for part in parts.found if not (only_copies and _is_of_module(part.owner))]
        found += [each for part in found if part.attribute == DEFAULTS for each in _variables_in(part)]
        watched = [part for part in found if part.is_variable and _is_watched(part.value) and part.name not in large]
        watched = [part for part in watched if part.name not in self._warned.get(key, {}).get(run, ())]
        read = ReadOnce()
        changed = record(watched, _digest, found=lambda part: read(_state(part.value)).digest)
        large.update(part.name for part in watched if id(part.value) in read.known)
        return partial(self._after, function, run, changed) if watched else None

    def _after(self, function: FunctionType, run: RunId, changed: Callable[[], list[str]]) -> None:
        for name in changed():
            warned = self._warned_in(_key(function.__code__), run)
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

    def _warned_in(self, key: int, run: RunId) -> set[str]:
        runs = self._warned.setdefault(key, {})
        for old in list(runs)[:-_MOST_RUNS]:
            runs.pop(old, None)
        return runs.setdefault(run, set())


def _is_of_module(owner: Any) -> bool:
    """Whether a namespace is that of an imported module, which a node on a thread shares with the program."""
    if type(owner) is not dict:
        return isinstance(owner, ModuleType)
    return getattr(sys.modules.get(str(owner.get("__name__"))), "__dict__", None) is owner


def _key(code: CodeType) -> int:
    """Return a number that is the same for the copies of some code that calls bring with them."""
    return hash((code.co_filename, code.co_firstlineno, code.co_code))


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
