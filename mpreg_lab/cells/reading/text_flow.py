"""Proves that an expression has only numbers. Their hashes are the same in each process, unlike those of texts.

    def divisors(n):
        return list({d for d in range(1, n) if n % d == 0})  # A node makes this set with the notebook's order.

Each variable has the expressions that are assigned or added to it anywhere. Whatever is unknown may be a text.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable, Mapping
from numbers import Number
from types import FunctionType
from typing import Any

from mpreg_lab.libraries import conventions

from .scopes import Definition
from .set_flow import definition_of_function, local_names, name_of, parameters_of

_GIVE_NUMBERS = (
    *("len", "int", "float", "bool", "range", "round", "abs", "ord", "pow", "divmod", "hash", "count", "gcd", "lcm"),
    *("isqrt", "sqrt", "floor", "ceil", "randint", "randrange", "integers", "arange", "argmax", "argmin", "argsort"),
)
_KEEP_MEMBERS = (
    *("set", "frozenset", "list", "tuple", "sorted", "reversed", "sum", "min", "max", "zip", "enumerate", "tqdm"),
    *("union", "intersection", "difference", "symmetric_difference", "copy", "pop", "tolist", "iter"),
    *("keys", "values", "items", "get", "product", "combinations", "permutations"),
)
_DRAW_MEMBERS = ("sample", "choice", "choices")
_UNKNOWN = ast.Constant("")
_Variable = tuple[Definition | None, str]


class TextFlow:
    """Follows texts through some statements and the functions of the user that they reach."""

    def __init__(
        self, work: Iterable[ast.AST], namespace: Mapping[str, Any], functions: Iterable[FunctionType]
    ) -> None:
        self._namespace = namespace
        self._globals: dict[Definition, Mapping[str, Any]] = {}
        self._owners: dict[ast.AST, Definition] = {}
        self._locals: dict[Definition, set[str]] = {}
        self._sources: dict[_Variable, list[ast.AST]] = defaultdict(list)
        self._targets: set[_Variable] = set()
        """The variables of loops. Their earlier values do not count."""
        self._definitions: dict[str, list[Definition]] = defaultdict(list)
        trees = list(work)
        for function in functions:
            if (definition := definition_of_function(function)) is not None:
                self._globals[definition] = function.__globals__
                trees.append(definition)
        nodes = [node for tree in dict.fromkeys(trees) for node in ast.walk(tree)]
        for node in nodes:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node not in self._owners:
                inner = list(ast.walk(node))
                self._owners |= dict.fromkeys(inner, node)
                self._locals[node] = local_names(inner)
                self._definitions[node.name].append(node)
        self._collect(nodes)

    def may_have_text(self, expression: ast.AST) -> bool:
        """Whether the value of an expression, or any part of it, may be something else than a number."""
        seen, todo = {expression}, [expression]
        for node in todo:
            if (parts := self._parts_of(node)) is None:
                return True
            todo += [part for part in parts if part not in seen]
            seen.update(parts)
        return False

    def _variable(self, node: ast.AST, name: str) -> _Variable:
        owner = self._owners.get(node)
        return owner if owner is not None and name in self._locals[owner] else None, name

    def _collect(self, nodes: list[ast.AST]) -> None:
        called = {node.func for node in nodes if isinstance(node, ast.Call)}
        added: list[tuple[ast.expr, list[ast.expr]]] = []
        for node in nodes:
            match node:
                case ast.Assign(targets, value):
                    for target in targets:
                        self._bind(target, value)
                case ast.AnnAssign() | ast.NamedExpr() | ast.AugAssign() if node.value is not None:
                    self._bind(node.target, node.value)
                case ast.For() | ast.comprehension():
                    self._bind(node.target, node.iter, is_loop=True)
                case ast.withitem(optional_vars=ast.expr() as target):
                    self._bind(target, _UNKNOWN)
                case ast.Return(ast.expr() as value) | ast.Yield(ast.expr() as value) | ast.YieldFrom(value):
                    self._sources[self._owners.get(node), ""].append(value)
                case ast.Call(ast.Attribute(owner, name), arguments) if conventions.stores_arguments(name):
                    added.append((owner, arguments))
                case ast.Subscript(owner, key, ast.Store()):
                    added.append((owner, [key]))
                case ast.Lambda() | ast.FunctionDef() if self._owners.get(node) is not node:
                    self._bind_parameters(node, [])
                case ast.Name(name) if node not in called:  # Other code calls it.
                    for definition in self._definitions.get(name, ()):
                        self._bind_parameters(definition, [])
            if isinstance(node, ast.Call):
                for definition in self._definitions.get(name_of(node.func), ()):
                    self._bind_parameters(definition, node.args, node.keywords)
        for owner, values in added:
            # The container can have come from another variable, or be an argument.
            others = self._sources[self._variable(owner, owner.id)] if isinstance(owner, ast.Name) else []
            for container in [owner, *(each for each in others if isinstance(each, ast.Name))]:
                for value in values:
                    self._bind(container, value)

    def _bind(self, target: ast.AST, value: ast.AST, *, is_loop: bool = False) -> None:
        match target:
            case ast.Name(name):
                self._sources[self._variable(target, name)].append(value)
                self._targets.update([self._variable(target, name)] if is_loop else [])
            case ast.Subscript(inner) | ast.Starred(inner):
                self._bind(inner, value)
            case ast.Tuple(parts) | ast.List(parts):
                for part in parts:
                    self._bind(part, value, is_loop=is_loop)

    def _bind_parameters(
        self, function: Definition, args: list[ast.expr], keywords: Iterable[ast.keyword] = ()
    ) -> None:
        names, defaults = parameters_of(function), function.args.defaults
        given: dict[str | None, ast.expr] = {}
        if not any(isinstance(each, ast.Starred) for each in args):
            given = dict(zip(reversed(names), reversed(defaults), strict=False)) if args else {}
            given |= dict(zip(names, args, strict=False)) | {each.arg: each.value for each in keywords}
        for parameter in ast.walk(function.args):
            if isinstance(parameter, ast.arg):
                value = _UNKNOWN if None in given else given.get(parameter.arg, _UNKNOWN)
                self._sources[self._variable(parameter, parameter.arg)].append(value)

    def _parts_of(self, node: ast.AST) -> list[ast.AST] | None:
        """Return the expressions from which the members of a value come. None: it may have texts itself."""
        match node:
            case ast.Constant(value):
                return None if isinstance(value, str | bytes) else []
            case ast.Name(name):
                return self._of_name(node, name)
            case ast.Compare() | ast.UnaryOp() | ast.Attribute(attr="shape" | "size"):
                return []
            case ast.BinOp(op=ast.FloorDiv() | ast.Pow() | ast.LShift() | ast.RShift()):
                return []
            case ast.BinOp(left, ast.Mod(), ast.Constant(int())) if not isinstance(left, ast.Constant):
                return []
            case ast.BinOp(left, _, right) | ast.IfExp(_, left, right) | ast.DictComp(left, right):
                return [left, right]
            case ast.Tuple(parts) | ast.List(parts) | ast.Set(parts) | ast.BoolOp(_, parts):
                return [*parts]
            case ast.Dict(keys, parts):
                return [*filter(None, keys), *parts]
            case ast.ListComp(item) | ast.SetComp(item) | ast.GeneratorExp(item):
                return [item]
            case ast.Subscript(inner) | ast.Starred(inner) | ast.NamedExpr(_, inner):
                return [inner]
            case ast.Call(function, arguments):
                name = name_of(function)
                if name in self._definitions:
                    return [value for each in self._definitions[name] for value in self._sources[each, ""]]
                if name in _KEEP_MEMBERS:
                    return [*arguments, *([function.value] if isinstance(function, ast.Attribute) else [])]
                if name in _DRAW_MEMBERS and arguments and ast.unparse(function).endswith(f"random.{name}"):
                    return [arguments[0]]
                return [] if name in _GIVE_NUMBERS else None
        return None

    def _of_name(self, node: ast.AST, name: str) -> list[ast.AST] | None:
        variable = self._variable(node, name)
        owner = self._owners.get(node)
        namespace = self._namespace if owner is None else self._globals.get(owner, self._namespace)
        if variable[0] is None and variable not in self._targets and name in namespace:
            return self._sources[variable] if _has_only_numbers(namespace[name]) else None
        return self._sources[variable] or None


def _has_only_numbers(value: Any) -> bool:
    level = [value]
    seen: set[int] = set()
    while level:
        below: list[Any] = []
        for each in level:
            kind = type(each)
            if kind in (list, tuple, set, frozenset, dict):
                parts = [*each, *each.values()] if kind is dict else each
                if id(each) not in seen and not {int, float, bool}.issuperset(map(type, parts)):
                    seen.add(id(each))
                    below += parts
            elif kind.__name__ == "ndarray":
                if each.dtype.kind not in "biuf":
                    return False
            elif kind is not range and not issubclass(kind, Number):
                return False
        level = below
    return True
