"""Finds a loop that keeps a process, a connection or a temporary file from each of its iterations.

A node notices such a result too, but only when the process has started or the request was sent, and then nothing can
be repeated. This reads names, so it is a guess: a wrong match keeps a loop in order, and a node reports what it misses.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable, Iterator
from types import FunctionType

from mpreg_lab.libraries import catalog, conventions

from .liveness import bound_by
from .sources import source_of


def kept_handle(loop: ast.For, functions: Iterable[FunctionType]) -> str:
    """Return the name of the call whose result a loop keeps, such as "Popen". Empty: there is none.

    Args:
        functions: Those of the user that the loop reaches.
    """
    flow = _Flow(functions)
    own = bound_by(loop)
    return flow.first((value for owner, value in _stores_in(loop) if owner not in own), loop)


class _Flow:
    """Follows values back through variables, containers and the user's functions, which it finds by their names."""

    def __init__(self, functions: Iterable[FunctionType]) -> None:
        self._functions: defaultdict[str, list[FunctionType]] = defaultdict(list)
        self._with_destructor: set[str] = set()
        self._seen: set[object] = set()
        for function in functions:
            *owners, name = function.__code__.co_qualname.split(".")
            if owners and name == "__del__":
                self._with_destructor.add(owners[-1])
            self._functions[owners[-1] if owners and name == "__init__" else name].append(function)

    def first(self, values: Iterable[ast.AST | None], code: ast.AST) -> str:
        """Return the first handle in some expressions of a function or a loop."""
        return next(filter(None, (self._in_value(value, code) for value in values)), "")

    def _in_value(self, value: ast.AST | None, code: ast.AST) -> str:
        match value:
            case ast.Name(name) if self._is_new((id(code), name)):
                return self.first(_values_of(name, code), code)
            case ast.Tuple(parts) | ast.List(parts) | ast.Set(parts) | ast.Dict(_, parts):
                return self.first(parts, code)
            case ast.IfExp(_, first, second):
                return self.first((first, second), code)
            case ast.ListComp(part) | ast.DictComp(_, part):
                return self._in_value(part, code)
            case ast.Call(ast.Name(name) | ast.Attribute(_, name), arguments, keywords):
                given = [*arguments, *(each.value for each in keywords)] if conventions.holds_arguments(name) else []
                return self._in_result_of(name) or self.first(given, code)
        return ""

    def _in_result_of(self, name: str) -> str:
        if name in self._with_destructor or (catalog.makes_handle(name) and name not in self._functions):
            return name
        for function in self._functions.get(name, ()):
            source = source_of(function.__code__) if self._is_new(function) else None
            if source is None:
                continue
            definition = source.definition
            values = [node.value for node in ast.walk(definition) if isinstance(node, ast.Return)]
            if definition.name == "__init__":
                values = list(_values_of("self", definition))
            if found := self.first(values, definition):
                return found
        return ""

    def _is_new(self, key: object) -> bool:
        is_new = key not in self._seen
        self._seen.add(key)
        return is_new


def _values_of(name: str, code: ast.AST) -> Iterator[ast.expr]:
    """Yield what some code assigns to a variable, or stores in it."""
    for node in ast.walk(code):
        match node:
            case ast.Assign([ast.Name(target)], value) | ast.AnnAssign(ast.Name(target), _, ast.expr() as value):
                if target == name:
                    yield value
    yield from (value for owner, value in _stores_in(code) if owner == name)


def _stores_in(code: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    """Yield the values that some code puts into an object, each with the variable that leads to that object."""
    for node in ast.walk(code):
        match node:
            case ast.Call(ast.Attribute(owner, method), [*_, value]) if conventions.stores_arguments(method):
                yield _variable_of(owner), value
            case ast.Assign([ast.Attribute(owner) | ast.Subscript(owner)], value):
                yield _variable_of(owner), value


def _variable_of(owner: ast.expr) -> str:
    while isinstance(owner, ast.Attribute | ast.Subscript):
        owner = owner.value
    return getattr(owner, "id", "")
