"""Gives the attributes of an object variables of their own, so that `self.out.append(self.fit(k))` has work.

As one variable, `self` is changed by the loop, and so no line that reads it could be work. The loop gets the variables
"self.out" and "self.fit" instead. The second is a method of a stand-in, which has only the attributes that this method
reads. That is exact if neither the loop nor a method passes the object on, which their text shows.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from types import FunctionType, MethodType
from typing import Any

from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.values.inspection.libraries import is_library, module_of

from .accesses import is_own_function
from .functions import frame_reader_in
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
    """

    owner: Any
    name: str
    value: Any
    noted: dict[str, Any]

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
            nodes = _attributes_in([loop.target, *loop.body], name)
            attributes = _separable(owner, nodes)
        except _PassedOnError:
            continue
        for node in nodes:
            if node.attr in attributes:
                variable = f"{name}.{node.attr}"
                found[variable] = attributes[node.attr]
                replaced[node] = ast.copy_location(ast.Name(variable, ast.Load()), node)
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
        if _is_descriptor(owner, name):
            if isinstance(value, property) or _overrides(type(owner), _HOOKS_OF_COPIES):
                continue
            value = getattr(owner, name)
            if isinstance(value, MethodType) and value.__self__ is owner:
                stand_in = object.__new__(type(owner))
                vars(stand_in).update({key: part for key, part in vars(owner).copy().items() if key in each.read})
                value = MethodType(value.__func__, stand_in)
        found[name] = Attribute(owner, name, value, {key: _stored(owner, key) for key in each.read})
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
    value = _stored(owner, name)
    if not _is_descriptor(owner, name) or type(value) in (staticmethod, classmethod):
        return
    method = value.fget if type(value) is property else value
    if not isinstance(method, FunctionType) or not is_own_function(method):
        raise _PassedOnError
    code = method.__code__
    source = source_of(code)
    # The cell of the class is there for `super()`.
    if source is None or not code.co_argcount or "__class__" in code.co_freevars or frame_reader_in(source.definition):
        raise _PassedOnError
    for node in _attributes_in(source.definition.body, code.co_varnames[0]):
        _follow(owner, source.mangled(node.attr), node.ctx, uses)


def _attributes_in(code: Sequence[ast.AST], variable: str) -> list[ast.Attribute]:
    """Return each `variable.name` in some code. Raises _PassedOnError if the variable has other uses."""
    nodes = [node for part in code for node in ast.walk(part)]
    found = [node for node in nodes if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == variable]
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


def _stored(owner: Any, name: str) -> Any:
    return inspect.getattr_static(owner, name, _ABSENT)


def _is_descriptor(owner: Any, name: str) -> bool:
    value = _stored(owner, name)
    return vars(owner).get(name, _ABSENT) is not value and hasattr(type(value), "__get__")


def _overrides(kind: type, names: Sequence[str]) -> bool:
    return any(name in vars(base) for base in kind.__mro__[:-1] for name in names)
