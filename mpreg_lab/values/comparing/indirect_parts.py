"""Parts that a call can reach without naming them in its code. They count in cache keys, but are not sent."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from types import FunctionType
from typing import Any

from mpreg_lab.system.environment import usual_value
from mpreg_lab.values.inspection import bytecode
from mpreg_lab.values.inspection.annotations import annotations_of, hints_of, limits_of, may_read_annotations
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.values.inspection.texts import names_in, texts_in, words_in

from .fingerprint import Fingerprint, only_references
from .parts import CODE, NAMES, Parts, named_in

_ENVIRONMENT = ("environ", "getenv", "expandvars")
_ANNOTATIONS = ("__annotations__", "get_type_hints", "get_annotations", "signature", "resolve_types")
_WITHOUT_TYPES = sys.stdlib_module_names | {
    *("mpreg_lab", "numpy", "pandas", "scipy", "sklearn", "statsmodels", "pyarrow", "matplotlib", "seaborn", "PIL"),
    *("torch", "xgboost", "lightgbm", "joblib", "tqdm", "requests", "httpx", "dateutil", "pytz", "attr", "attrs"),
}
"""Libraries whose results do not depend on annotations, whatever their source mentions. Cache keys depend on this list
and the next, so they are not in `libraries.catalog`, where an entry must not outdate results."""
_EXTENSIBLE = {"pandas": ("DataFrame", "Series", "Index"), "polars": ("DataFrame", "LazyFrame", "Series", "Expr")}
"""Classes of libraries that users give accessors and methods."""


def add_indirect(parts: Parts, arguments: Iterable[Any]) -> None:
    """Add what the code of some parts can reach through texts, the environment and introspection."""
    given = [text for value in arguments for text in texts_in(value)]
    count = None
    while count != len(parts.found):
        count = len(parts.found)
        functions = [each for each in parts.references if type(each) is FunctionType]
        functions = [each for each in functions if not is_library(each.__globals__.get("__name__"))]
        texts = [*given, *(text for part in parts.found for text in texts_in(part.value))]
        names = set[str]().union(*[mentions(function.__code__).names for function in functions])
        for function in functions:
            _add_of_function(parts, function, texts, names)
        if not names.isdisjoint(_ENVIRONMENT):
            texts += [text for function in functions for text in mentions(function.__code__).texts]
            for name in sorted({word for text in texts for word in (text, *words_in(text))} & {*os.environ}):
                parts.add_part(f"os.environ[{name!r}]", os.environ, name, usual_value(name))
        if not names.isdisjoint(_ANNOTATIONS) or parts.libraries - _WITHOUT_TYPES:
            for kind in [each for each in parts.references if isinstance(each, type)]:
                _add_types(parts, kind, names)
        if "__subclasses__" in names:
            for kind in [each for each in parts.references if isinstance(each, type)]:
                parts.add_part(
                    f"the subclasses of {kind.__qualname__}", kind, "<subclasses>", type.__subclasses__(kind)
                )
        _add_extensions(parts, names)
        parts.follow()


def inspects_process(parts: Parts) -> bool:
    """Whether `add_indirect` can find other parts later, although no variable has changed."""
    if _mentions_any(parts, (*_ENVIRONMENT, *_ANNOTATIONS, "__subclasses__")) or parts.uses_backend():
        return True
    extensions = [part for part in parts.found if isinstance(part.owner, type) and not part.is_variable]
    return any(part.attribute != CODE for part in extensions)


def reads_environment(parts: Parts) -> bool:
    """Whether the user's code in some parts can read environment variables."""
    return _mentions_any(parts, _ENVIRONMENT)


def _mentions_any(parts: Parts, names: tuple[str, ...]) -> bool:
    functions = [each for each in parts.references if type(each) is FunctionType]
    own = [each for each in functions if not is_library(each.__globals__.get("__name__"))]
    return any(not mentions(function.__code__).names.isdisjoint(names) for function in own)


def names_in_arguments(arguments: Iterable[Any]) -> list[str]:
    """Return the words in arguments that `add_indirect` takes for variables, if these exist."""
    return [name for value in arguments for text in texts_in(value) for name in names_in(text)]


def _add_of_function(parts: Parts, function: FunctionType, texts: list[str], names: set[str]) -> None:
    label, known = function.__qualname__, function.__globals__
    for name in named_in(texts, known):
        parts.add_variable(known, name)
    if not bytecode.IS_KNOWN:
        unknown = Fingerprint(b"", unknown="anything: this Python is newer than mpreg_lab. Upgrade mpreg_lab")
        parts.add_part(label, function, NAMES, None, unknown)
    elif mentions(function.__code__).computes_names:
        unknown = Fingerprint(b"", unknown="objects whose names are computed")
        parts.add_part(f"eval(), globals() or import_module() in {label}", function, NAMES, None, unknown)
    if not names.isdisjoint(_ANNOTATIONS):
        parts.add_part(f"the annotations of {label}", function, "<annotations>", annotations_of(function))


def _add_types(parts: Parts, kind: type, names: set[str]) -> None:
    """Add what only matters to code that evaluates the annotations of a class, if the call has such code."""
    types: dict[str, Any] = {"annotations": parts.quoted(kind), "hints": hints_of(kind)}
    parameters = vars(kind).get("__parameters__")
    if type(parameters) is tuple and any(limits := tuple(map(limits_of, parameters))):
        types["type parameters"] = limits
    if not any(types.values()):  # The usual case, for which no library is searched.
        return
    if names.isdisjoint(_ANNOTATIONS) and not any(map(may_read_annotations, parts.libraries - _WITHOUT_TYPES)):
        return
    for label, value in types.items():
        if value:
            parts.add_part(f"the {label} of {kind.__qualname__}", kind, f"<{label}>", value)


def _add_extensions(parts: Parts, names: set[str]) -> None:
    """Add the accessors and methods that the user has given to tables, if the code uses attributes of their names."""
    for package, kinds in _EXTENSIBLE.items():
        known = vars(sys.modules[package]) if package in sys.modules else {}
        for kind in [known[name] for name in kinds if name in known]:
            for name in sorted(names & vars(kind).keys()):
                member = vars(kind)[name]
                own = only_references(member).references if _may_be_own(member) else ()
                if own:
                    parts.add_part(f"{kind.__name__}.{name}", kind, f"<{name}>", own)


def _may_be_own(member: Any) -> bool:
    function = member.fget if type(member) is property else member
    if type(function) is FunctionType:
        return not is_library(function.__globals__.get("__name__"))
    return type(member).__name__ in ("Accessor", "CachedAccessor", "NameSpace")
