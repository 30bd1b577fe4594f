"""The functions of a node, and their descriptions for other nodes."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from operator import attrgetter
from types import FunctionType, MappingProxyType, MethodType
from typing import Any

from mpreg_lab.errors import FunctionError
from mpreg_lab.protocol.messages import FunctionInfo, Parameter, ParameterKind
from mpreg_lab.types import FunctionName, Resource
from mpreg_lab.values.comparing.code_digest import code_digest
from mpreg_lab.workflow.steps.attributes import attribute_of, signature_of
from mpreg_lab.workflow.steps.names import normal_name
from mpreg_lab.workflow.steps.step_options import hint_for_argument
from mpreg_lab.workflow.steps.text import has_surrogates, whole

Function = Callable[..., Any]
_ANY_ARGUMENTS = {"args": ParameterKind.VAR_POSITIONAL, "kwargs": ParameterKind.VAR_KEYWORD}
_kind_of = attrgetter("kind")


def echo(value: Any) -> Any:
    """Return the argument."""
    return value


def echos(*values: Any) -> list[Any]:
    """Return all arguments, as a list."""
    return list(values)


BUILTINS: tuple[Function, ...] = (echo, echos)
"""Registered on every node, as in MPREG."""


class FunctionTable:
    """Functions by name. Registering a name again replaces the function.

    Args:
        functions: The first functions.
        hidden: Further functions, which `infos` omits.
    """

    def __init__(
        self, functions: Iterable[Function] = BUILTINS, hidden: Mapping[str, Function] = MappingProxyType({})
    ) -> None:
        self._functions: dict[str, tuple[Function, bool]] = {name: (hidden[name], False) for name in hidden}
        self._infos: dict[str, FunctionInfo] = {}
        self.get = self._functions.get
        """Returns a function by its name, and whether it is async. None if there is no function of this name."""
        for function in functions:
            self.register(function)

    def register(
        self, function: Function, *, name: str | None = None, resources: Iterable[Resource] = ()
    ) -> FunctionInfo:
        """Add or replace a function.

        Raises:
            FunctionError: If it is not callable, or has no name and `name` is None.
        """
        info = describe(function, function_name(function, name), resources)
        self._infos[info.name] = info
        self._functions[info.name] = function, is_async(function)
        return info

    def register_as(self, function: Function, info: FunctionInfo) -> None:
        """Add or replace a sync function whose description is known."""
        self._infos[info.name] = info
        self._functions[info.name] = function, False

    def remove(self, name: str) -> None:
        """Remove a function, if it is registered."""
        if self._infos.pop(name, None) is not None:
            del self._functions[name]

    def infos(self) -> tuple[FunctionInfo, ...]:
        """Descriptions of all functions, in the order of their first registration."""
        return tuple(self._infos.values())


def function_name(function: Function, name: str | None = None) -> FunctionName:
    """Return the name under which a function is registered: `name`, or its own name.

    Raises:
        FunctionError: If the function is not callable, has no name and `name` is None, or the name contains
            surrogates.
    """
    if not callable(function):
        raise FunctionError(f"only callables can be registered, not {function!r:.60}")
    found = name if name is not None else attribute_of(function, "__name__", "")
    if not isinstance(found, str) or not found or found == "<lambda>":
        kind = "lambda" if found == "<lambda>" else type(function).__name__
        raise FunctionError(f"a {kind} has no name. Give it one: register(..., name='my_function')")
    if has_surrogates(found):
        raise FunctionError(f"the name of a function must not contain surrogates, but {found!r:.40} does")
    return FunctionName(normal_name(found))


def describe(function: Function, name: FunctionName, resources: Iterable[Resource] = ()) -> FunctionInfo:
    """Describe a function for other nodes."""
    doc = whole(inspect.getdoc(function) or "")
    takes_slot = not is_async(function)
    digest = code_digest(function)
    try:
        signature = signature_of(function)
    except TypeError, ValueError:
        return FunctionInfo(name, tuple(sorted(resources)), None, "(...)", doc, takes_slot, digest)
    parameters = tuple(
        Parameter(
            p.name, ParameterKind(int(p.kind)), p.default is p.empty and p.kind not in (p.VAR_KEYWORD, p.VAR_POSITIONAL)
        )
        for p in signature.parameters.values()
    )
    if not _has_exact_signature(function):
        kinds = {p.kind for p in parameters}
        more = [Parameter(name, kind, False) for name, kind in _ANY_ARGUMENTS.items() if kind not in kinds]
        parameters = tuple(sorted([*(Parameter(p.name, p.kind, False) for p in parameters), *more], key=_kind_of))
    return FunctionInfo(name, tuple(sorted(resources)), parameters, _readable(signature), doc, takes_slot, digest)


def _has_exact_signature(function: Any) -> bool:
    """Whether Python enforces the signature. A decorator or C code, such as `np.arange`, can accept other arguments."""
    kind = type(function)
    if kind is FunctionType:
        return "__wrapped__" not in vars(function) or "__signature__" in vars(function)
    if kind is MethodType or issubclass(kind, partial):
        return _has_exact_signature(function.__func__ if kind is MethodType else function.func)
    methods = (function.__init__, function.__new__) if issubclass(kind, type) else (kind.__call__,)
    return any(type(method) is FunctionType and _has_exact_signature(method) for method in methods)


def _readable(signature: inspect.Signature) -> str:
    """Format a signature. Annotations that are strings, due to `from __future__ import annotations`, get no quotes."""

    def bare(annotation: Any) -> Any:
        return _Bare(annotation) if isinstance(annotation, str) else annotation

    parameters = [p.replace(annotation=bare(p.annotation)) for p in signature.parameters.values()]
    return str(signature.replace(parameters=parameters, return_annotation=bare(signature.return_annotation)))


class _Bare(str):
    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


def is_async(function: Function) -> bool:
    """Whether a function is an `async def`, including in functools.partial and as a `__call__` method."""
    while callable(inner := attribute_of(function, "func")):
        function = inner
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def call_problem(info: FunctionInfo, positional: int, keywords: Iterable[str]) -> str | None:
    """Return why a function cannot be called with these arguments, or None if it can."""
    if info.parameters is None:
        return None
    takes = [p for p in info.parameters if p.kind <= ParameterKind.POSITIONAL_OR_KEYWORD]
    kinds = {p.kind for p in info.parameters}
    if positional > len(takes) and ParameterKind.VAR_POSITIONAL not in kinds:
        given = f"{positional} positional argument{'' if positional == 1 else 's'} given"
        return f"{given}, but it takes {len(takes)}"
    by_position = {p.name for p in takes[:positional]}
    by_name = {p.name for p in info.parameters if p.kind in (1, 3)}
    given_names = set()
    for keyword in keywords:
        if keyword in by_position and keyword in by_name:
            return f"{keyword!r} is given twice, by position and by name"
        if keyword not in by_name and ParameterKind.VAR_KEYWORD not in kinds:
            hint = hint_for_argument(keyword)
            return f"it has no parameter {keyword!r}" + (hint and f". {hint}")
        given_names.add(keyword)
    missing = [
        p.name
        for p in info.parameters
        if p.required and p.name not in by_position and not (p.name in given_names and p.kind in (1, 3))
    ]
    if missing:
        return f"no value for {', '.join(repr(name) for name in missing)}"
    return None
