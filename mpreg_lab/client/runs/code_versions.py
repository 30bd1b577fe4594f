"""The versions of the functions of a run, so that a rerun can tell which results come from other code.

Each run records them, also without the cache, so this must be quick: it reads code and small settings only.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from numbers import Number
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from mpreg_lab.types import FunctionName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, Fingerprint, combined, fingerprint
from mpreg_lab.values.comparing.parts import CODE, Part, Parts
from mpreg_lab.values.copies.reducers import attributes_of
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.stand_in import StandIn
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION, function_name
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.latest import latest_version
from mpreg_lab.workflow.steps.wrappers import name_of, user_function

Version = dict[tuple[str, bool], tuple[bytes, int]]
"""The parts of a function, by their names and whether they are code: a digest, and the address of what holds the data.

Steps can modify lists, dicts and classes themselves, so these only count as changed if they were also replaced. The
address of other parts is 0. It has only built-in types, because stores save it. A variable can have further entries,
whose names go on after a line break.
"""
Versions = dict[str, Version]
Latest = Callable[[FunctionName], Callable[..., Any] | None]

_MOST_ITEMS = 64
_DEEPEST = 3
_MODIFIABLE = (list, dict, set)
_MOST_SETTINGS = 200
_OF_PLAIN_VALUES = ("datetime", "pathlib", "uuid")
_SETTINGS, _ADDRESS = "\nsettings", f"\naddress in {os.getpid()} {id(_MODIFIABLE)}"
"""Addresses are only compared with those of the same program."""
_UNREADABLE = "\nunreadable", True
"""The only entry of a version that could not be read. It has the reason in place of a digest."""
_WRAPPED = {property: "fget", staticmethod: "__func__", classmethod: "__func__", cached_property: "func"}


def note_versions(known: Versions, steps: Iterable[Step], latest: Latest) -> None:
    """Add the versions of the functions that some steps call or receive, unless they are known."""
    for step in steps:
        for key, function in functions_of(step):
            if key not in known:
                known[key] = version_of(function, latest)


def functions_of(step: Step) -> Iterator[tuple[str, object]]:
    """Yield the functions that a step calls or receives, each after a key that is the same in every process."""
    if step.function == EARLIER_RESULT:
        return
    if step.function != SENT_FUNCTION:
        yield step.function, step.function
    elif step.args and type(step.args[0]) is not FunctionType:
        yield f"{SENT_FUNCTION} {function_name(step)}", step.args[0]
    for value in (*step.args, *step.kwargs.values()) if step.kwargs else step.args:
        if type(value) is FunctionType:
            yield f"{value.__qualname__} {_digest_of(value.__code__)}", value
        elif type(value) is type:
            yield f"class {value.__qualname__}", value


def version_of(function: object, latest: Latest) -> Version:
    """Return the version of a function, or of the one with this name. Empty if it is not in this process."""
    if isinstance(function, StandIn):  # Its large values are packed, so only its code can be compared.
        return {part: state for part, state in version_of(function.code[0], latest).items() if part[1]}
    name = function if isinstance(function, str) else None
    found = function if name is None else latest(FunctionName(name))
    try:
        return _version_of(parts_without_data(found), name)
    except Exception as error:  # noqa: BLE001 - it reads objects of the user, and the run must start in any case
        why = f"`{name or name_of(found)}` may have changed (reading its variables raises {type(error).__name__})"
        return {_UNREADABLE: (why.encode(errors="replace"), 0)}


def _version_of(parts: Parts, function: str | None) -> Version:
    version: Version = {}
    for part in parts.found:
        if (id(part.owner), part.attribute) not in parts.assigned:
            name = function if function and part.owner is None else part.name
            version.setdefault((name, part.attribute == CODE), _state_of(part))
            if function and part.is_variable and not _is_code(part.value) and type(part.value) not in CONSTANTS:
                digest, is_complete = _settings_in(part.value)
                version.setdefault((name + _SETTINGS, False), (digest, id(part.value)))
                if not is_complete:
                    version.setdefault((name + _ADDRESS, False), (b"%d" % id(part.value), 0))
    return version


def note_unmodified(known: Versions, latest: Latest) -> None:
    """Note which variables the steps of a run have left as they were. Later changes in place are then the user's."""
    for key, version in known.copy().items():
        if " " not in key and any(address for _, address in version.values()):
            for name, state in version_of(key, latest).items():
                if version.get(name) == state:
                    version[name] = state[0], 0


def parts_without_data(function: object) -> Parts:
    """Return the code that a function can reach, and its small constants. Objects of the user can raise exceptions."""
    if function is None:
        return Parts(_read)
    # `_read` does not reach through all wrappers of an `apply`.
    return Parts(_read).add("the function", function).follow(*_read(user_function(function)).references)


def irreplaceable(steps: Iterable[Step]) -> list[str]:
    """Return the redefined functions whose earlier code a rerun calls, because a closure or an object holds it."""
    sent = {id(step.args[0]): step.args[0] for step in steps if step.function == SENT_FUNCTION and step.args}
    names = set()
    for function in sent.values():
        with suppress(Exception):  # It reads objects of the user.
            latest = latest_version(function)
            reached = _functions_in(latest.code[0] if isinstance(latest, StandIn) else latest)
            names.update([each.__qualname__ for each in reached if _is_redefined(each)])
    return sorted(names)


def _functions_in(value: object) -> list[FunctionType]:
    return [each for each in parts_without_data(value).references if type(each) is FunctionType]


def _is_redefined(function: FunctionType) -> bool:
    name = function.__qualname__
    named = getattr(sys.modules.get(function.__module__), "__dict__", {}).get(name.partition(".")[0])
    codes = [each.__code__ for each in _functions_in(named) if each.__qualname__ == name]
    # The wrapper of a decorator has the name of the function, but its code has another.
    is_own_name = function.__code__.co_qualname == name
    return is_own_name and bool(codes) and _digest_of(function.__code__) not in map(_digest_of, codes)


def what_changed(then: Version, now: Version) -> str:
    """Return a text such as "`clean` changed". Empty: nothing that both versions have has changed."""
    if unreadable := now.get(_UNREADABLE) or then.get(_UNREADABLE):
        return unreadable[0].decode()
    changed = [
        (not is_code, name)
        for (name, is_code), (digest, address) in then.items()
        if (other := now.get((name, is_code))) is not None and other[0] != digest and not 0 != address == other[1]
    ]
    if not changed:
        return ""
    name, _, entry = min(changed, key=lambda each: (each[0], each[1].endswith(_ADDRESS)))[1].partition("\n")
    if f"\n{entry}" == _ADDRESS:
        return f"`{name}` was assigned again"
    return f"{name} changed" if name.startswith("the ") else f"`{name}` changed"


@lru_cache(1024)
def _digest_of(code: CodeType) -> str:
    return fingerprint(code).digest.hex()


def _state_of(part: Part) -> tuple[bytes, int]:
    value = part.value
    if part.is_variable and type(value) in _MODIFIABLE and len(value) <= _MOST_ITEMS:
        items = [_read(each).digest for each in (value.copy().items() if type(value) is dict else value.copy())]
        return combined(*(sorted(items) if type(value) is set else items)), id(value)
    is_data_of_class = part.is_variable and isinstance(part.owner, type) and type(value) in CONSTANTS
    return part.fingerprint.digest, id(part.owner) if is_data_of_class else 0


def _is_code(value: Any) -> bool:
    kind = type(value)
    return kind in _WRAPPED or issubclass(kind, (type, ModuleType)) or hasattr(kind, "__get__") or kind is MethodType


def _settings_in(value: Any) -> tuple[bytes, bool]:
    """Return a digest of the first small values in containers and in objects of the user, and whether that is all."""
    todo, texts, is_complete = [value], list[str](), True
    for each in todo:
        kind = type(each)
        inner: list[Any] | None = None
        texts.append(kind.__name__)
        with suppress(Exception):  # It reads objects of the user.
            if kind in (str, bytes):
                texts.append(repr(each[:1000]))
                inner = [] if len(each) <= 1000 else None
            elif kind in CONSTANTS or _is_plain_value(kind):
                texts.append(repr(each))
                inner = []
            elif _is_code(each):
                inner = []
            elif kind in (tuple, list, dict, set, frozenset) and len(each) <= _MOST_ITEMS:
                inner = [*each, *each.values()] if kind is dict else [*each]
                inner = sorted(inner) if kind in (set, frozenset) else inner
            elif issubclass(kind, tuple) and len(each) <= _MOST_ITEMS:
                inner = [*each]
            elif kind is SimpleNamespace or not is_library(module_of(kind)):
                inner = [*attributes_of(each)]
                is_complete &= kind is SimpleNamespace or not any(map(is_library, map(module_of, kind.__mro__[:-1])))
        if inner is None or len(todo) + len(inner) > _MOST_SETTINGS:
            is_complete = False
        else:
            texts.append(str(len(inner)))
            todo += inner
    return combined(repr(texts)), is_complete


def _is_plain_value(kind: type) -> bool:
    return issubclass(kind, Number) or module_of(kind).partition(".")[0] in _OF_PLAIN_VALUES


def _read(value: Any, depth: int = _DEEPEST) -> Fingerprint:
    """Return the fingerprint of the code and the constants in a value. Of other objects, only the class counts."""
    kind = type(value)
    if kind in CONSTANTS:
        return fingerprint(value if kind is not bytes or len(value) < 1 << 16 else None)
    if kind is FunctionType or issubclass(kind, (type, ModuleType)):
        return fingerprint(value)
    found = [_read(each, depth - 1) for each in (_inner(value) if depth else ())]
    if not is_library(module_of(kind)):
        found.append(fingerprint(kind))
    references = tuple([reference for each in found for reference in each.references])
    return Fingerprint(combined(kind.__name__, *[each.digest for each in found]), references)


def _inner(value: Any) -> Iterable[Any]:
    """Return the parts of a value that can be code or constants."""
    kind = type(value)
    if kind in (tuple, list, dict):
        if len(value) > _MOST_ITEMS:
            return ()
        return value if kind is tuple else filter(callable, value.copy().values() if kind is dict else value.copy())
    if kind is partial:
        return value.func, value.args, tuple(value.keywords.items())
    if kind is MethodType:
        return value.__func__, value.__self__
    if kind in _WRAPPED:
        return (getattr(value, _WRAPPED[kind]),)
    return (attribute_of(value, "__wrapped__"), attribute_of(value, "__name__")) if callable(value) else ()
