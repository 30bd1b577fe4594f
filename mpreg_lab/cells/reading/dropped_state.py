"""Finds the attributes that the user's own `__getstate__` leaves out, although other code reads them.

    def __getstate__(self):
        return {name: value for name, value in vars(self).items() if name != "rates"}

A copy then has the default of the class, or whatever `__setstate__` assigns. That is right for a lock or an index that
the copy makes again. Only the source is read, because the objects may not exist before the work has run.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from types import FunctionType

from mpreg_lab.values.inspection.libraries import is_library, module_of

from .set_flow import definition_of_function


def has_own_getstate(value: object) -> bool:
    """Whether a value is a class to which the user has given that method."""
    if not issubclass(type(value), type):
        return False
    method = getattr(value, "__getstate__", None)
    return type(method) is FunctionType and not is_library(method.__module__)


def methods_of(kind: type) -> list[ast.FunctionDef]:
    """Return the source of the methods and properties that the user has given a class and its bases."""
    members = [each for base in kind.__mro__ if not is_library(module_of(base)) for each in vars(base).copy().values()]
    functions = [each.fget if type(each) is property else each for each in members]
    found = [definition_of_function(each) for each in functions if type(each) is FunctionType]
    return [each for each in found if isinstance(each, ast.FunctionDef)]


def dropped_by(methods: list[ast.FunctionDef]) -> set[str]:
    """Return the attributes that the copies of a class lack, and do not make again."""
    dropped: set[str] = set()
    for method in methods:
        if method.name == "__getstate__":
            nodes = list(ast.walk(method))
            named = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
            if named.isdisjoint(("__dict__", "__getstate__")) and "vars" not in [getattr(n, "id", "") for n in nodes]:
                dropped |= {name for each in methods for name, _ in _assignments(each)} - named
            else:
                keys = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
                dropped |= set(filter(str.isidentifier, keys)) - {*_converted(nodes)}
    for method in methods:
        if method.name == "__setstate__":
            called = {node.attr for node in ast.walk(method) if isinstance(node, ast.Attribute)}
            for each in [method, *(each for each in methods if each.name in called)]:
                dropped -= {name for name, value in _assignments(each) if _is_computed(value)}
        elif method.name != "__init__":
            dropped -= {*_filled_on_use(method)}
    return dropped


def _converted(nodes: list[ast.AST]) -> Iterator[str]:
    """Yield the keys that get another form, as in `state["path"] = str(self.path)`."""
    for node in nodes:
        match node:
            case ast.Assign([ast.Subscript(slice=ast.Constant(str(key)))], value) if _is_computed(value):
                yield key


def _is_computed(value: ast.expr) -> bool:
    return any(isinstance(node, ast.Call | ast.Name) for node in ast.walk(value))


def _assignments(tree: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            for target in getattr(node, "targets", None) or [vars(node)["target"]]:
                for part in ast.walk(target):
                    if isinstance(part, ast.Attribute) and isinstance(part.ctx, ast.Store):
                        yield part.attr, node.value


def _filled_on_use(method: ast.FunctionDef) -> Iterator[str]:
    """Yield attributes such as that of `if self.model is None: self.model = load()`, or of a dict of known results."""
    for node in ast.walk(method):
        if isinstance(node, ast.If):
            tested = {getattr(part, "attr", None) or getattr(part, "value", None) for part in ast.walk(node.test)}
            for part in ast.walk(node):
                match part:
                    case ast.Attribute(_, name, ast.Store()) | ast.Subscript(ast.Attribute(_, name), _, ast.Store()):
                        if name in tested:
                            yield name
