"""Finds the sets whose order the work of a loop would use. Their copies in other processes have another order.

A set is followed by the names that can hold it: variables, attributes, parameters and the results of functions. Each
name has depths. 0 is such a set, 1 a container of them, and so on. Equal names count as one, which can only cost time.
"""

from __future__ import annotations

import ast
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from types import FunctionType, MethodType
from typing import Any

from mpreg_lab.cells.reading.objects import definition_of
from mpreg_lab.values.comparing.object_parts import is_of_process
from mpreg_lab.values.comparing.sharing import cells_of
from mpreg_lab.values.comparing.snapshots import LEAVES
from mpreg_lab.values.copies.reducers import attributes_of

_MAKE_SETS = ("set", "frozenset", "union", "intersection", "difference", "symmetric_difference")
_IGNORE_ORDER = (
    *_MAKE_SETS,
    *("len", "sorted", "min", "max", "any", "all", "bool", "isinstance", "type", "isin", "append", "get", "setdefault"),
    *("issubset", "issuperset", "isdisjoint", "update", "add", "copy", "deepcopy", "intersection_update"),
    "difference_update",
)
_DEEPEST = 6
Depths = frozenset[int]
_NONE: Depths = frozenset()


def loses_order(items: Any) -> bool:
    """Only the hashes of numbers are the same in each process. Even then, a removal can change the order."""
    if len(items) < 2:
        return False
    return not ({*map(type, items)} <= {int, bool} and list(set(list(items))) == list(items))  # noqa: C414


class SetFlow:
    """Follows sets through the work.

    Args:
        work: Its statements and expressions.
        namespace: The variables that they read.
    """

    def __init__(self, work: Iterable[ast.AST], namespace: Mapping[str, Any]) -> None:
        self._nodes = [node for part in work for node in ast.walk(part)]
        self._namespace = namespace
        self._depths: dict[str, Depths] = defaultdict(frozenset)
        self._functions: set[FunctionType] = set()
        self._definitions: dict[str, list[Any]] = defaultdict(list)
        self._is_outdated = False

    def ordered_use(self, values: Iterable[tuple[str, Any]], functions: Collection[FunctionType]) -> str:
        """Add named values and the user's functions in them. Return a set whose order is used. Empty: there is none."""
        for name, value in values:
            self._search(name.rpartition(".")[2], value)
        for function in {*functions} - self._functions:
            self._add_function(function)
        if not self._is_outdated:
            return ""
        while self._is_outdated:
            self._is_outdated = False
            self._propagate()
        return next((ast.unparse(each) for each in self._used_in_order() if 0 in self._of(each)), "")

    def _note(self, name: str, depths: Iterable[int]) -> None:
        if new := {depth for depth in depths if 0 <= depth <= _DEEPEST} - self._depths[name]:
            self._depths[name] |= new
            self._is_outdated = True

    def _search(self, name: str, value: Any) -> None:
        todo = [(name, 0, value)]
        seen = set()
        for name, depth, value in todo:
            kind = type(value)
            if kind in LEAVES or (name, id(value)) in seen or is_of_process(kind):
                continue
            seen.add((name, id(value)))
            if issubclass(kind, set | frozenset) and loses_order(value):
                self._note(name, [depth])
            todo += [(name, depth + 1, part) for part in _items_of(value) if type(part) not in LEAVES]
            todo += [(attribute, 0, part) for attribute, part in _named_parts(value) if type(part) not in LEAVES]

    def _add_function(self, function: FunctionType) -> None:
        self._functions.add(function)
        self._search("", function)
        definition = definition_of(function.__code__, function.__code__.co_filename)
        if definition is None:
            return
        self._is_outdated = True
        self._nodes += ast.walk(definition)
        owner, _, name = function.__qualname__.rpartition(".")
        aliases = [alias for alias, value in self._namespace.items() if value is function]
        for each in {owner if name == "__init__" else name, *aliases}:
            self._definitions[each].append(definition)

    def _propagate(self) -> None:
        for node in self._nodes:
            match node:
                case ast.Assign(targets, value):
                    for target in targets:
                        self._bind(target, self._of(value))
                case ast.AnnAssign() | ast.NamedExpr() | ast.AugAssign():
                    self._bind(node.target, self._of(node.value))
                case ast.For() | ast.comprehension():
                    self._bind(node.target, _shifted(self._of(node.iter), -1))
                case ast.Call():
                    self._pass_arguments(node)
                case ast.FunctionDef(name):  # Its name stands for its result, as that of a property does.
                    for inner in ast.walk(node):
                        if isinstance(inner, ast.Return):
                            self._note(name, self._of(inner.value))

    def _pass_arguments(self, call: ast.Call) -> None:
        for keyword in call.keywords:
            self._note(keyword.arg or "**", self._of(keyword.value))
        for definition in self._definitions.get(_name_of(call.func), ()):
            parameters = [each.arg for each in (*definition.args.posonlyargs, *definition.args.args)]
            for name, argument in zip(
                [each for each in parameters if each not in ("self", "cls")], call.args, strict=False
            ):
                self._note(name, self._of(argument))

    def _bind(self, target: ast.AST, depths: Depths) -> None:
        match target:
            case ast.Name(name) | ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(str(name))):
                self._note(name, depths)
            case ast.Subscript(owner):
                self._bind(owner, _shifted(depths, 1))
            case ast.Tuple(parts) | ast.List(parts):
                for part in parts:
                    self._bind(part, _shifted(depths, -1))

    def _of(self, node: ast.AST | None) -> Depths:
        match node:
            case ast.Attribute(owner, "loc" | "iloc" | "at" | "iat" | "values"):
                return self._of(owner)
            case ast.Name(name) | ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(str(name))):
                return self._depths[name] | self._depths[name.rpartition(".")[2]]  # "self.words" can be a variable.
            case ast.Subscript(owner, index):
                return _shifted(self._of(owner), 0 if isinstance(index, ast.Slice) else -1)
            case ast.BinOp(left, _, right) | ast.IfExp(_, left, right):
                return self._of(left) | self._of(right)
            case ast.BoolOp(_, parts):
                return _NONE.union(*map(self._of, parts))
            case ast.Tuple(parts) | ast.List(parts) | ast.Dict(_, parts):
                return _shifted(_NONE.union(*map(self._of, parts)), 1)
            case ast.ListComp(item) | ast.GeneratorExp(item) | ast.DictComp(_, item):
                return _shifted(self._of(item), 1)
            case ast.SetComp(_, levels):
                return _NONE.union(*(self._of(level.iter) for level in levels))
            case ast.Call():
                return self._of_call(node)
        return _NONE

    def _of_call(self, call: ast.Call) -> Depths:
        name = _name_of(call.func)
        given = _NONE.union(*map(self._of, (getattr(call.func, "value", None), *call.args)))
        if name in (*_MAKE_SETS, "copy", "deepcopy"):
            return given
        if name in ("get", "pop", "setdefault", "next", "min", "max", "choice"):
            return _shifted(given, -1)
        if name in ("items", "zip", "enumerate"):
            return _shifted(given - {0}, 1)
        return self._depths[name] if name in self._definitions else given - {0}

    def _used_in_order(self) -> Iterator[ast.expr]:
        harmless: set[ast.AST] = set()
        for node in self._nodes:  # Outer nodes come first.
            match node:
                case ast.SetComp(_, levels):
                    harmless.update(levels)
                case ast.For() | ast.comprehension() if node not in harmless:
                    yield node.iter
                case ast.Starred(value) | ast.FormattedValue(value) | ast.YieldFrom(value):
                    yield value
                case ast.Assign([ast.Tuple() | ast.List()], value) | ast.Call(ast.Attribute(value, "pop")):
                    yield value
                case ast.Call(function, arguments) if _name_of(function) not in self._definitions:
                    if _ignores_order(node):
                        harmless.update(level for each in arguments for level in getattr(each, "generators", ()))
                    else:
                        yield from arguments


def _ignores_order(call: ast.Call) -> bool:
    match call:
        case ast.Call(ast.Name("sum"), [ast.GeneratorExp(ast.Compare() | ast.Constant(int()))]):
            return True  # It counts. A sum of floats does depend on the order.
    # With a key, the order decides between ties.
    return _name_of(call.func) in _IGNORE_ORDER and all(keyword.arg != "key" for keyword in call.keywords)


def _name_of(function: ast.expr) -> str:
    return str(getattr(function, "attr", None) or getattr(function, "id", "")).rpartition(".")[2]


def _shifted(depths: Depths, by: int) -> Depths:
    return frozenset(depth + by for depth in depths if depth + by >= 0)


def _items_of(value: Any) -> Iterable[Any]:
    kind = type(value)
    if issubclass(kind, dict):
        return [*value, *value.values()]
    if issubclass(kind, list | tuple | deque | set | frozenset):
        return list(value)
    if kind.__name__ == "ndarray" and value.dtype.kind == "O":
        return list(value.flat)
    return cells_of(value) or ()


def _named_parts(value: Any) -> Iterable[tuple[str, Any]]:
    kind = type(value)
    if issubclass(kind, dict) or cells_of(value):
        return [(key, part) for key, part in value.items() if type(key) is str]
    if issubclass(kind, tuple):
        return zip(getattr(kind, "_fields", ()), value, strict=False)
    if kind is FunctionType:
        parameters = value.__code__.co_varnames[: value.__code__.co_argcount]
        defaults = zip(reversed(parameters), reversed(value.__defaults__ or ()), strict=False)
        return [*defaults, *(value.__kwdefaults__ or {}).items()]
    if kind is partial:
        parameters = getattr(getattr(value.func, "__code__", None), "co_varnames", ())
        return [*zip(parameters, value.args, strict=False), *value.keywords.items()]
    if kind is MethodType:
        return [("self", value.__self__)]
    if issubclass(kind, type) or kind.__module__ == "builtins" or cells_of(value) is not None:
        return ()
    return [each for attributes in attributes_of(value) for each in attributes.items()]
