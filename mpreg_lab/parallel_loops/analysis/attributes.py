"""Gives the attributes of an object variables of their own, so that `self.out.append(self.fit(k))` has work.

As one variable, `self` is changed by the loop, and so no line that reads it could be work. The loop gets the variables
"self.out" and "self.fit" instead. The second is a method of a stand-in, which has only the attributes that this method
reads. That is exact if neither the loop nor a method passes the object on, which their text shows.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import FunctionType
from typing import Any

from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.values.inspection.libraries import is_library, module_of

from .accesses import is_own_function
from .functions import frame_reader_in
from .liveness import bound_by
from .sources import source_of
from .variables import is_used_at_once

_HOOKS = ("__getattribute__", "__getattr__", "__setattr__", "__delattr__")
_HOOKS_OF_COPIES = ("__new__", "__del__", "__reduce__", "__reduce_ex__", "__getstate__", "__setstate__")
_ABSENT: Any = object()


@dataclass(frozen=True)
class Attribute:
    """An attribute that has a variable.

    Attributes:
        noted: The attributes of the owner from which the value was made.
        is_property: Whether the value is a stand-in for the owner, because each use must compute the attribute.
    """

    owner: Any
    name: str
    value: Any
    noted: dict[str, Any]
    is_property: bool

    def present_value(self) -> Any:
        """Return what its variable means if it is outdated."""
        return self.owner if self.is_property else getattr(self.owner, self.name)

    @property
    def is_outdated(self) -> bool:
        """Whether other code has assigned one of these."""
        return any(_stored(self.owner, name) is not value for name, value in self.noted.items())


@dataclass
class _Uses:
    read: set[str] = field(default_factory=set)
    assigned: set[str] = field(default_factory=set)


class _PassedOnError(Exception):
    """The text does not show all uses of an object."""


def with_attributes(loop: ast.For, objects: Mapping[str, Any]) -> tuple[ast.For, dict[str, Attribute]]:
    """Return a loop that has variables for the attributes of some local objects, and these variables."""
    found: dict[str, Attribute] = {}
    replaced: dict[ast.AST, ast.AST] = {}
    for name, owner in objects.items():
        kind = type(owner)
        if is_library(module_of(kind)) or not kind.__dictoffset__ or _overrides(kind, _HOOKS):
            continue
        try:
            nodes = _attributes_in([loop.target, *loop.body], name, owner)
            attributes = _separable(owner, nodes)
        except _PassedOnError:
            continue
        for node in nodes:
            if node.attr in attributes:
                variable = f"{name}.{node.attr}"
                found[variable] = attributes[node.attr]
                part = node.value if found[variable].is_property else node
                replaced[part] = ast.copy_location(ast.Name(variable, ast.Load()), node)
    return (copied_tree(loop, replaced) if replaced else loop), found


def _separable(owner: Any, nodes: Sequence[ast.Attribute]) -> dict[str, Attribute]:
    """Return the attributes that do not depend on any which the loop or its methods assign."""
    uses: dict[str, _Uses] = {}
    for node in nodes:
        _follow(owner, node.attr, node.ctx, uses.setdefault(node.attr, _Uses()))
    assigned = {name for each in uses.values() for name in each.assigned}
    found = {}
    for name, each in uses.items():
        value = _stored(owner, name)
        if each.assigned or each.read & assigned or value is _ABSENT:
            continue
        is_property = type(value) is property and _is_descriptor(owner, name)
        if _is_descriptor(owner, name):
            if _overrides(type(owner), _HOOKS_OF_COPIES):
                continue
            stand_in = object.__new__(type(owner))
            vars(stand_in).update({key: part for key, part in vars(owner).copy().items() if key in each.read})
            value = stand_in if is_property else getattr(stand_in, name)
        found[name] = Attribute(owner, name, value, {key: _stored(owner, key) for key in each.read}, is_property)
    return found


def _follow(owner: Any, name: str, how: ast.expr_context, uses: _Uses) -> None:
    """Add one use of an attribute, and the uses in its method."""
    if not isinstance(how, ast.Load):
        if _is_descriptor(owner, name):
            raise _PassedOnError
        uses.assigned.add(name)
        return
    if name in uses.read:
        return
    uses.read.add(name)
    if _is_descriptor(owner, name):
        _follow_method(owner, _stored(owner, name), uses)


def _follow_method(owner: Any, value: Any, uses: _Uses) -> None:
    if type(value) in (staticmethod, classmethod):
        return
    method = value.fget if type(value) is property else value
    if not isinstance(method, FunctionType) or not is_own_function(method):
        raise _PassedOnError
    code = method.__code__
    source = source_of(code)
    if source is None or not code.co_argcount or frame_reader_in(source.definition):
        raise _PassedOnError
    for node in _attributes_in(source.definition.body, code.co_varnames[0], owner, source.mangled):
        _follow(owner, source.mangled(node.attr), node.ctx, uses)
    for name in _taken_from_super(source.definition):
        _follow_method(owner, _inherited(type(owner), method, source.mangled(name)), uses)


def _taken_from_super(definition: ast.FunctionDef) -> list[str]:
    """Return each name in a `super().name(...)`. Raises _PassedOnError if `super` has other uses."""
    names = []
    mentions = 0
    for node in ast.walk(definition):
        match node:
            case ast.Call(ast.Attribute(ast.Call(ast.Name("super"), []), name)):
                names.append(name)
            case ast.Name("super"):
                mentions += 1
    if mentions > len(names):
        raise _PassedOnError
    return names


def _inherited(kind: type, method: FunctionType, name: str) -> Any:
    """Return what `super().name` finds in a method, for an object of some class. None: nothing."""
    cell = dict(zip(method.__code__.co_freevars, method.__closure__ or (), strict=True)).get("__class__")
    if cell is None or cell.cell_contents not in kind.__mro__:
        return None
    bases = kind.__mro__[kind.__mro__.index(cell.cell_contents) + 1 :]
    return next((vars(base)[name] for base in bases if name in vars(base)), None)


def _attributes_in(
    code: Sequence[ast.AST], variable: str, owner: Any, mangled: Callable[[str], str] = str
) -> list[ast.Attribute]:
    """Return each `variable.name` in some code. Raises _PassedOnError if the variable has other uses."""
    nodes = [node for part in code for node in ast.walk(part)]
    found = [node for node in nodes if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == variable]
    methods = [node for node in found if _is_method(owner, mangled(node.attr))]
    if any(variable in bound_by(part) for part in code) or not _are_only_called(methods, code):
        raise _PassedOnError
    direct = {node.value for node in found}
    for node in nodes:
        match node:
            case ast.Name(name) | ast.arg(name) if name == variable and node not in direct:
                raise _PassedOnError
            case ast.Constant(str(text)) if f"{variable}." in text and ("@" in text or "~" in text):
                raise _PassedOnError  # A query or a formula.
            case ast.Lambda() | ast.FunctionDef() | ast.GeneratorExp() if not direct.isdisjoint(ast.walk(node)):
                if not any(is_used_at_once(node, part) for part in code):
                    raise _PassedOnError
            case ast.Yield() | ast.YieldFrom():
                raise _PassedOnError
    return found


def _are_only_called(methods: Sequence[ast.Attribute], code: Sequence[ast.AST]) -> bool:
    """A bound method that is kept would keep the stand-in, and miss later changes of the object."""
    if not methods:
        return True
    called = {node.func for part in code for node in ast.walk(part) if isinstance(node, ast.Call)}
    return all(method in called or any(is_used_at_once(method, part) for part in code) for method in methods)


def _is_method(owner: Any, name: str) -> bool:
    return type(_stored(owner, name)) is FunctionType and _is_descriptor(owner, name)


def _stored(owner: Any, name: str) -> Any:
    return inspect.getattr_static(owner, name, _ABSENT)


def _is_descriptor(owner: Any, name: str) -> bool:
    value = _stored(owner, name)
    return vars(owner).get(name, _ABSENT) is not value and hasattr(type(value), "__get__")


def _overrides(kind: type, names: Sequence[str]) -> bool:
    # The hooks of `BaseEstimator` only add its version to whatever attributes there are.
    bases = [base for base in kind.__mro__[:-1] if module_of(base) != "sklearn.base"]
    return any(name in vars(base) for base in bases for name in names)
