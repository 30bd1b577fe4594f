"""Finds what calls change in their copies of the objects of libraries, such as a report, a graph or an image.

Many such objects fill caches when they are only read, and some are huge. So an object is compared only if the code
uses it for an effect: see `acted_on`. Models, sessions and tokenizers, which code asks for values, cost nothing.
"""

from __future__ import annotations

import gc
import io
import logging
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import lru_cache, partial
from types import BuiltinMethodType, FunctionType, MethodType, ModuleType
from typing import Any

from mpreg_lab.types import RunId
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, fingerprint
from mpreg_lab.values.comparing.lasting import LastingFingerprints
from mpreg_lab.values.comparing.sharing import figure_of
from mpreg_lab.values.comparing.walk import walk
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.wrappers import contents_of, layers_of, user_function

from .check_budget import is_data

_MOST_EFFORT = 1 << 25
"""An object that takes longer to read, about 2 ms, is compared only around the first call of a run on each node."""
_DEEPEST = 3
_NOT_OBJECTS = (type, ModuleType, FunctionType, logging.Logger, logging.LoggerAdapter)


def objects_among(values: Iterable[tuple[str, Any]], acted_on: Collection[str]) -> dict[str, Any]:
    """Return the objects of libraries that are acted on, among named values and inside the user's objects."""
    found = {}
    todo = [(name, value, 0) for name, value in values]
    for name, given, depth in todo:
        value = given.__self__ if type(given) in (MethodType, BuiltinMethodType) else given
        kind = type(value)
        if kind in CONSTANTS or issubclass(kind, _NOT_OBJECTS) or is_data(value):
            continue
        if not is_library(module_of(kind)):
            attributes = _attributes_of(value) if depth < _DEEPEST else {}
            todo += [(f"{name}.{key}", attributes[key], depth + 1) for key in acted_on if key in attributes]
        elif name.rpartition(".")[2] in acted_on and not _has_own_check(kind):
            found[name] = value
    return found


def bound_values(called: Any) -> Iterator[tuple[str, Any]]:
    """Yield what methods and partial functions pass to the user's function, by the names of its parameters."""
    positional: tuple[Any, ...] = ()
    for layer in layers_of(called):
        keywords = layer.keywords if isinstance(layer, partial) else {}
        yield from keywords.items()
        values = contents_of(layer)[1:]
        positional = values[: len(values) - len(keywords)] + positional
    code = user_function(called).__code__
    yield from zip(code.co_varnames[: code.co_argcount], positional, strict=False)


def watch_objects(objects: dict[str, Any], run: RunId) -> Callable[[], list[str]]:
    """Note the state of objects. Return a function that returns the names of those that have changed."""
    fingerprints = _WithoutCookies()
    large = _large_in(run)

    def state_of(name: str) -> object:
        try:
            if (figure := figure_of(objects[name])) is not None:  # Merely saving it changes its ticks and layout.
                return [len(part.get_children()) for part in (figure, *figure.axes)]
            found = fingerprints(objects[name])
        except Exception:  # noqa: BLE001  # It runs code of the object's class.
            found = None
        if found is None or not found.digest:  # The second is nested too deeply.
            large.add(name)
            return _states_of_parts(objects[name])
        if found.effort > _MOST_EFFORT:
            large.add(name)
        return found.digest, _is_writing(objects[name], _DEEPEST)

    noted = {name: state_of(name) for name in objects if name not in large}
    return lambda: [name for name, state in noted.items() if state_of(name) != state]


def _states_of_parts(value: Any) -> list[object]:
    """Describe an object that has no fingerprint. The garbage collector lists its parts without running its code."""
    states: list[object] = []

    def describe_level(level: list[Any]) -> list[Any]:
        below = []
        for each in level:
            if type(each).__name__ == "ndarray":
                states.append(fingerprint(each).digest)
                continue
            _attributes_of(each)  # Its dict may only appear when it is first asked for.
            parts = gc.get_referents(each)
            states.append((type(each), [type(part) in CONSTANTS and fingerprint(part).digest for part in parts]))
            below += parts
        return below

    for _ in walk([value], lambda kind: kind not in CONSTANTS and not issubclass(kind, _NOT_OBJECTS), describe_level):
        pass
    return states


class _WithoutCookies(LastingFingerprints):
    """Leaves out the cookies that a session collects while it sends data, which does arrive."""

    def state_of(self, value: Any, state: Any) -> Any:
        jar = getattr(sys.modules.get("http.cookiejar"), "CookieJar", ())
        return {} if issubclass(type(value), jar) else super().state_of(value, state)


@lru_cache(64)
def _large_in(_run: RunId) -> set[str]:
    return set()


def _has_own_check(kind: type) -> bool:
    return is_generator_class(kind) or rules_of(kind).modifications is not None


def _is_writing(value: Any, depth: int) -> bool:
    """Whether an object has begun a file. A writer that opens it on first use otherwise seems to fill a cache."""
    if issubclass(type(value), io.IOBase):
        return str(attribute_of(value, "mode", "")).startswith(("w", "x"))
    if not depth or issubclass(type(value), _NOT_OBJECTS):
        return False
    return any(_is_writing(part, depth - 1) for part in _attributes_of(value).values() if type(part) not in CONSTANTS)


def _attributes_of(value: Any) -> dict[str, Any]:
    attributes = attribute_of(value, "__dict__")
    return attributes.copy() if type(attributes) is dict else {}
