"""Pickle annotations, and the objects in them that pickle only knows by name: aliases and type variables.

Python computes the parts of `type Tree[T: Node] = ...` on first use, so they can refer to the alias itself. Only that
statement creates such objects. The receiver therefore executes one, and supplies its parts afterwards.
"""

from __future__ import annotations

import gc
import pkgutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FunctionType, ModuleType
from typing import Any, ForwardRef, ParamSpec, TypeVar, TypeVarTuple

from mpreg_lab.values.copies.reducers import sentinel, token_of
from mpreg_lab.values.inspection.annotations import (
    annotations_of,
    error_of_annotations,
    evaluated,
    has_scope,
    is_alias,
    limits_of,
)
from mpreg_lab.values.inspection.libraries import is_importable

_STARS: dict[type, str] = {TypeVar: "", TypeVarTuple: "*", ParamSpec: "**"}
_VALUE, _FORWARDREF = 1, 3
"""Members of `annotationlib.Format`."""
_FROM_ANNOTATIONS = ("__annotations_cache__", "__msgspec_cache__")
"""What Python and msgspec keep in a class for its annotations. The receiver needs none of it."""
NAMED_TYPES = ("NewType", "ParamSpec", "TypeVar", "TypeVarTuple", "TypeAliasType")
"""Classes of `typing` whose objects are pickled by name."""


def with_annotations(kind: type, attributes: dict[str, Any]) -> dict[str, Any]:
    """Add the deferred annotations of a class to its attributes. cloudpickle leaves them out."""
    found = {name: value for name, value in attributes.items() if name not in _FROM_ANNOTATIONS}
    if "__annotations__" not in found and (annotations := annotations_of(kind)):
        if vars(kind).get("__annotate_func__") is None:
            found["__annotations__"] = annotations
        else:  # A subclass of a TypedDict calls the function of its base.
            found["__annotate__"] = partial(_annotate, annotations)
    elif "__annotations__" not in found and (failing := failing_annotations(kind)) is not None:
        found["__annotate__"] = failing
    return found


def _annotate(annotations: dict[str, Any], form: int) -> dict[str, Any]:
    if form not in (_VALUE, _FORWARDREF):
        raise NotImplementedError(form)
    return dict(annotations)


def failing_annotations(owner: type | FunctionType) -> Callable[[int], dict[str, Any]] | None:
    """Return the `__annotate__` for a copy, if computing the annotations of the original raises an exception."""
    error = error_of_annotations(owner)
    if error is None:
        return None
    # Its attributes, such as the object that lacks a name, need not be picklable.
    kind = next(
        each for each in type(error).__mro__ if each.__module__ == "builtins" and "Unicode" not in each.__name__
    )
    return partial(_fail_to_annotate, kind, str(error))


def _fail_to_annotate(kind: type[Exception], message: str, _form: int) -> dict[str, Any]:
    raise kind(message)


def with_readable_annotations(function: FunctionType) -> FunctionType:
    """Return the function, or a copy with forward references if computing its annotations fails."""
    with suppress(Exception):  # runs code of the user, which plain Python may never run
        _ = function.__annotations__
        return function
    copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    for name in ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__"):
        setattr(copy, name, getattr(function, name))
    copy.__annotations__ = annotations_of(function)
    return copy


def reduce_forward_reference(reference: Any) -> Any:
    """Leave out the variables of the whole notebook, which a ForwardRef of Python 3.14 has."""
    if not has_scope(reference):
        return reference.__reduce_ex__(5)
    kept = "__forward_is_argument__", "__forward_is_class__", "__forward_module__", "__owner__", "__extra_names__"
    return ForwardRef, (reference.__forward_arg__,), (None, {name: getattr(reference, name) for name in kept})


class IfImportable:
    """Is loaded as a module, class or function. It is None in a process that cannot import that."""

    def __init__(self, value: Any) -> None:
        is_module = isinstance(value, ModuleType)
        self._name = f"{value.__name__}:" if is_module else f"{value.__module__}:{value.__qualname__}"

    @staticmethod
    def accepts(value: Any) -> bool:
        return isinstance(value, ModuleType) or (isinstance(value, (type, FunctionType)) and is_importable(value))

    def __reduce__(self) -> tuple[Any, ...]:
        return _imported, (self._name,)


def _imported(name: str) -> Any:
    with suppress(ImportError, AttributeError):
        return pkgutil.resolve_name(name)
    return None


def reduce_lazy_import(placeholder: Any) -> tuple[Any, ...]:
    """Send an import that has failed here. A function that does not reach it works, as in plain Python."""
    # It has no attributes. Its repr does not tell `import a.b` from `from a import b`.
    name = repr(placeholder).split("'")[1]
    if name in [each for each in gc.get_referents(placeholder) if type(each) is str]:
        return _executed, (f"lazy import {name}", name.partition(".")[0], {})
    module, _, attribute = name.rpartition(".")
    return _executed, (f"lazy from {module} import {attribute}", attribute, {})


def reduce_named_type(value: Any) -> Any:
    """Reduce an object of one of the NAMED_TYPES that other processes cannot import."""
    kind: Any = type(value)
    name, module = value.__name__, value.__module__
    if kind.__name__ == "NewType":
        return kind, (name, value.__supertype__), {"__module__": module}
    if is_alias(value):
        if kind.__module__ == "typing" and name.isidentifier():
            return _reduce_to_statement(value, value.__type_params__)
        options = {"type_params": value.__type_params__}
        return _constructed, (token_of(value), module, kind, (name, value.__value__), options)
    if module == "typing":  # It is from a list of type parameters.
        return _reduce_to_statement(value, (value,))
    options = limits_of(value)
    is_backport = not hasattr(kind, "has_default")  # Only typing_extensions gives it a default then.
    if kind is TypeVar and ("default" not in options or is_backport):
        return NotImplemented  # cloudpickle knows all that the class of this Python accepts.
    if is_backport:
        options.pop("default", None)
    options |= {flag: True for flag in ("covariant", "contravariant") if getattr(value, f"__{flag}__", False)}
    return _constructed, (token_of(value), module, kind, (name, *options.pop("constraints", ())), options)


def _constructed(token: bytes, module: str, kind: type, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
    # The object takes its module from its caller, and cannot be changed.
    variables = {"__name__": module, "make": partial(kind, *args, **options)}
    return sentinel(token, _executed("made = make()", "made", variables))


def _reduce_to_statement(value: Any, parameters: tuple[Any, ...]) -> tuple[Any, ...]:
    limits = [limits_of(parameter) for parameter in parameters]
    declared = [_declaration(parameter, limits[at], f"_limits[{at}]") for at, parameter in enumerate(parameters)]
    brackets = f"[{', '.join(declared)}]" if declared else ""
    parts = {"_limits": limits, "_sent": parameters, "_adapted": _adapted}
    if is_alias(value):
        parts["_value"] = evaluated(value, "value")
        name = value.__name__
        source = f"type {name}{brackets} = _adapted(_value, _sent, _made.__type_params__)\n_made = {name}"
    else:
        source = f"type _holder{brackets} = None\n[_made] = _holder.__type_params__"
    return _declared, (token_of(value), source, value.__module__), parts, None, None, _set_parts


def _declaration(parameter: Any, limits: dict[str, Any], place: str) -> str:
    text = f"{_STARS[type(parameter)]}{parameter.__name__}"
    if "constraints" in limits:
        text += f": (*{place}['constraints'],)"
    elif "bound" in limits and type(parameter) is TypeVar:
        text += f": {place}['bound']"
    if "default" in limits:
        text += f" = {place}['default']"
    return text


_unfilled: dict[int, dict[str, Any]] = {}
"""The variables of the statements whose parts have not arrived, by the address of the object that each has made."""


def _declared(token: bytes, source: str, module: str) -> Any:
    variables = {"__name__": module}
    made = _executed(source, "_made", variables)
    _unfilled[id(made)] = variables  # first, because another thread can be loading the same object
    known = sentinel(token, made)
    if known is not made:
        del _unfilled[id(made)]
    return known


def _set_parts(made: Any, parts: dict[str, Any]) -> None:
    _unfilled.get(id(made), {}).update(parts)
    _unfilled.pop(id(made), None)


def _adapted(value: Any, sent: tuple[Any, ...], own: tuple[Any, ...]) -> Any:
    """Return the value of an alias with the type variables that its statement has created."""
    new = dict(zip(sent, own, strict=True))
    if type(value) in _STARS:
        return new.get(value, value)
    used = getattr(value, "__parameters__", ())
    if new.keys().isdisjoint(used):
        return value
    arguments = []
    for variable in [new.get(each, each) for each in used]:
        arguments += [*variable] if type(variable) is TypeVarTuple else [variable]
    return value[tuple(arguments)]


def _executed(source: str, name: str, variables: dict[str, Any]) -> Any:
    exec(source, variables)  # noqa: S102 - it is part of a pickle, which can run any code
    return variables[name]
