"""Follows sets through code, and finds where their order is used. The copy of a set has another order.

    totals = [revenue(shop) for shop in shops]
    by_shop = dict(zip(shops, totals))  # Wrong if one of the two lines has a copy of `shops`.

A set is followed by the names that can hold it: variables, attributes, parameters and the results of functions. Each
name has depths. 0 is such a set, 1 a container of them, and so on. Attributes of equal names count as one.
"""

from __future__ import annotations

import ast
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from types import FunctionType
from typing import Any, NamedTuple

from mpreg_lab.libraries.calls import Certainty, change_by_method

from .objects import definition_of
from .scopes import Definition
from .set_search import DEEPEST, FoundSet

_NEW_SETS = ("set", "frozenset")
_MAKE_SETS = (*_NEW_SETS, "union", "intersection", "difference", "symmetric_difference")
_IGNORE_ORDER = (
    *_MAKE_SETS,
    *("len", "sorted", "min", "max", "any", "all", "bool", "isinstance", "type", "isin", "drop"),
    *("issubset", "issuperset", "isdisjoint", "update", "intersection_update", "difference_update"),
)
_KEEP_ARGUMENTS = ("append", "appendleft", "insert", "add", "get", "setdefault", "copy", "deepcopy", "dump", "dumps")
"""These do not iterate over a set. A list that they receive keeps its order."""
_NO_POSITIONS = (
    *("sum", "fsum", "mean", "median", "prod", "min", "max", "dict", "fromkeys", "Counter", "defaultdict", "id"),
    *("print", "pprint", "display", "repr", "str", "format", "debug", "info", "warning", "error", "hasattr"),
    *("sorted", "remove", "discard", "subgraph", "difference"),
)
"""These see the order of a set, but their results have no position for each member."""
_LIST_MEMBERS = ("list", "tuple", "zip", "enumerate", "map", "filter", "iter", "join", "extend", "fromiter", "writerow")
_KEEP_ORDER = ("dict", "fromkeys", "Counter", "defaultdict", "repr", "str", "format")
_SHOW = ("print", "pprint", "display", "debug", "info", "warning", "error")
_KEEP_POSITIONS = ("append", "appendleft", "extend", "insert", "write", "writerow")
_APPLIES = ("apply", "map", "agg", "aggregate", "transform")
_SET_OPERATORS = (ast.BitOr, ast.BitAnd, ast.BitXor, ast.Sub)
_PART, _RESULT = "part", "result"
"""The scopes of attributes, keys and keywords, and of the names of functions. None is that of global variables."""

Origin = str | ast.AST
"""The name of a value with the set, or the expression that makes the set."""
Sets = frozenset[tuple[Origin, int]]
"""The sets that a value can have, each with its depth."""
_NONE: Sets = frozenset()


class OrderedUse(NamedTuple):
    """An expression whose order some code uses.

    Attributes:
        origins: The sets that it can be.
        has_positions: Whether the code makes a sequence, which other code can pair with the members of the set.
        function: The name of the function that has it. Empty: it is in the statements.
        is_only_shown: Whether that sequence is only printed, or joined into a text that has the members themselves.
        reaches_result: Whether a value can depend on the order, also by the order of a dict or by a tie.
        is_only_passed: Whether it is an argument of a function that need not iterate over it.
    """

    node: ast.expr
    origins: frozenset[Origin]
    has_positions: bool
    function: str
    is_only_shown: bool = False
    reaches_result: bool = True
    is_only_passed: bool = False

    @property
    def can_mispair(self) -> bool:
        """Whether another order can give results to the wrong members."""
        return self.has_positions and not self.is_only_shown

    @property
    def is_certain(self) -> bool:
        """Whether the code visibly makes a sequence of the members for a result."""
        return self.has_positions and self.reaches_result and not self.is_only_passed


class SetFlow:
    """Follows sets through some statements and functions.

    Args:
        work: The statements and expressions.
        namespace: The variables that they read.
        inherits: Whether a set that is computed from others counts as these too. Its order depends on theirs.
        replaced: The names in the work that stand for lists.
    """

    def __init__(
        self,
        work: Collection[ast.AST],
        namespace: Mapping[str, Any],
        *,
        inherits: bool = False,
        replaced: Collection[ast.AST] = (),
    ) -> None:
        self._nodes = [node for part in work for node in ast.walk(part)]
        self._namespace = namespace
        self._inherits = inherits
        self._replaced = replaced
        self._sets: dict[tuple[object, str], Sets] = defaultdict(frozenset)
        self._functions: set[FunctionType] = set()
        self._definitions: dict[str, list[Definition]] = defaultdict(list)
        self._owners: dict[ast.AST, Definition] = {}
        """The function that has each node."""
        self._locals: dict[Definition, set[str]] = {}
        self._uses: list[OrderedUse] = []
        self._is_outdated = True
        for part in work:
            for node in part.body if isinstance(part, ast.ClassDef) else [part]:
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                    self._add_definition(node)
                    self._definitions[getattr(part, "name", "") if node.name == "__init__" else node.name].append(node)

    def add_variable(self, name: str, found: Iterable[FoundSet]) -> None:
        """Note the sets in a global variable, or in an attribute such as `config.WORDS`."""
        owner, _, last = name.rpartition(".")
        for part, depth in found:
            self._note(_PART if part or owner else None, part or last, [(name, depth)])
            if owner and not part:
                self._note(None, last, [(name, depth)])

    def add_argument(self, function: FunctionType, name: str, found: Iterable[FoundSet]) -> None:
        """Note the sets that a parameter of a function receives."""
        for part, depth in found:
            self._note(_PART if part else definition_of_function(function), part or name, [(name, depth)])

    def add_functions(self, functions: Iterable[FunctionType]) -> None:
        """Follow the sets into functions of the user."""
        for function in functions:
            if function not in self._functions:
                self._add_function(function)

    def uses(self) -> list[OrderedUse]:
        """Return the uses of the order of any set, first those of the work."""
        if self._is_outdated:
            while self._is_outdated:
                self._is_outdated = False
                self._propagate()
            self._uses = []
            records = {name_of(node.func) for node in self._nodes if isinstance(node, ast.Call) and self._fields(node)}
            counters = self._aliases_of(len)
            printers = {*_SHOW, *counters, *self._aliases_of(print)} - {*self._definitions}
            shown = set(_only_shown(self._nodes, printers))
            printed, decisive = set(_only_printed(self._nodes, printers)), set(_without_sequence(self._nodes))
            calls = [node for node in self._nodes if isinstance(node, ast.Call)]
            passed = {each for call in calls if name_of(call.func) not in _LIST_MEMBERS for each in call.args}
            followed = {*self._definitions, *records, *counters}
            for node, has_positions in ordered_expressions(self._nodes, followed):
                if origins := frozenset(origin for origin, depth in self.sets_of(node) if depth == 0):
                    function = getattr(self._owners[node], "name", "<lambda>") if node in self._owners else ""
                    counts = (has_positions or node in decisive) and node not in printed
                    facts = node in shown, counts, node in passed
                    self._uses.append(OrderedUse(node, origins, has_positions, function, *facts))
        return self._uses

    def returned_by(self, function: FunctionType) -> set[Origin]:
        """Return the sets in the results of a function. Call `uses` first."""
        definition = definition_of_function(function)
        return {origin for origin, _ in self._sets[definition, _RESULT]} if definition else set()

    def _aliases_of(self, builtin: Callable[..., Any]) -> set[str]:
        """Return the other names by which the code calls a built-in function, as after `count = len`."""
        called = {node.func.id for node in self._nodes if isinstance(node, ast.Call) and type(node.func) is ast.Name}
        found = {name for name in called if self._namespace.get(name) is builtin}
        for node in self._nodes:
            match node:
                case ast.Assign([ast.Name(name)], ast.Name(value)) if value == builtin.__name__:
                    found.add(name)
        return found - {builtin.__name__}

    def _note(self, scope: object, name: str, sets: Iterable[tuple[Origin, int]]) -> None:
        if new := {each for each in sets if 0 <= each[1] <= DEEPEST} - self._sets[scope, name]:
            self._sets[scope, name] |= new
            self._is_outdated = True

    def _add_function(self, function: FunctionType) -> None:
        self._functions.add(function)
        definition = definition_of_function(function)
        if definition is None:
            return
        self._is_outdated = True
        if definition not in self._locals:
            self._nodes += self._add_definition(definition)
        owner, _, name = function.__qualname__.rpartition(".")
        aliases = [alias for alias, value in list(self._namespace.items()) if value is function]
        for each in {owner.rpartition(".")[2] if name == "__init__" else name, *aliases}:
            self._definitions[each].append(definition)

    def _add_definition(self, definition: Definition) -> list[ast.AST]:
        nodes = list(ast.walk(definition))
        self._owners |= dict.fromkeys(nodes, definition)
        self._locals[definition] = local_names(nodes)
        return nodes

    def _scope(self, node: ast.AST, name: str) -> Definition | None:
        owner = self._owners.get(node)
        return owner if owner is not None and name in self._locals[owner] else None

    def _propagate(self) -> None:
        for node in self._nodes:
            match node:
                case ast.Assign(targets, value):
                    for target in targets:
                        self._assign(target, value)
                case ast.AnnAssign() | ast.NamedExpr() | ast.AugAssign():
                    self._bind(node.target, self.sets_of(node.value))
                case ast.For() | ast.comprehension():
                    self._bind(node.target, _shifted(self.sets_of(node.iter), -1))
                case ast.Call():
                    self._pass_arguments(node)
                case ast.Return(value) if node in self._owners:
                    self._note(self._owners[node], _RESULT, self.sets_of(value))
                case ast.Yield(value) if node in self._owners:
                    self._note(self._owners[node], _RESULT, _shifted(self.sets_of(value), 1))
                case ast.Lambda(body=value):
                    self._note(node, _RESULT, self.sets_of(value))

    def _pass_arguments(self, call: ast.Call) -> None:
        name = name_of(call.func)
        for keyword in call.keywords:
            self._note(_PART, f"{keyword.arg}=", self.sets_of(keyword.value))
            if name not in self._definitions:  # It can be a field of a dataclass, or a key.
                self._note(_PART, keyword.arg or "**", self.sets_of(keyword.value))
        for field, argument in zip(self._fields(call), call.args, strict=False):
            self._note(_PART, field, self.sets_of(argument))
        for definition in self._definitions.get(name, ()):
            for parameter, argument in zip(parameters_of(definition), call.args, strict=False):
                self._note(definition, parameter, self.sets_of(argument))
        if (
            isinstance(call.func, ast.Attribute)
            and name in ("append", "appendleft", "insert", "add", "setdefault")
            and call.args
        ):
            self._bind(call.func.value, _shifted(self.sets_of(call.args[-1]), 1))
        if name in _APPLIES and call.args:
            function, *others = call.args
            items = _shifted(self._union([getattr(call.func, "value", None), *others]), -1)
            for definition in self._applied(function):
                for parameter in parameters_of(definition)[:1]:
                    scope = definition if definition in self._locals else self._owners.get(definition)
                    self._note(scope, parameter, items)

    def _fields(self, call: ast.Call) -> tuple[str, ...]:
        """Return the fields that a call fills, if it makes a dataclass or a named tuple. Their code has no source."""
        kind = self._namespace.get(call.func.id) if isinstance(call.func, ast.Name) else None
        is_record = issubclass(type(kind), type) and name_of(call.func) not in self._definitions
        return getattr(kind, "__match_args__", ()) if is_record else ()

    def _applied(self, function: ast.expr) -> list[Definition]:
        return [function] if isinstance(function, ast.Lambda) else self._definitions.get(name_of(function), [])

    def _assign(self, target: ast.expr, value: ast.expr) -> None:
        if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple) and len(target.elts) == len(value.elts):
            for part, item in zip(target.elts, value.elts, strict=True):
                self._assign(part, item)
        else:
            self._bind(target, self.sets_of(value))

    def _bind(self, target: ast.AST, sets: Sets) -> None:
        match target:
            case ast.Name(name):
                self._note(self._scope(target, name), name, sets)
            case ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(str(name))):
                self._note(_PART, name, sets)
            case ast.Subscript(owner):
                self._bind(owner, _shifted(sets, 1))
            case ast.Tuple(parts) | ast.List(parts):
                for part in parts:
                    self._bind(part, _shifted(sets, -1))

    def sets_of(self, node: ast.AST | None) -> Sets:
        """Return the sets that an expression can have. It is complete after a call of `uses`."""
        match node:
            case ast.Attribute(owner, "loc" | "iloc" | "at" | "iat" | "values"):
                return self.sets_of(owner)
            case ast.Name(name) if node not in self._replaced:
                return self._of_name(node, name)
            case ast.Attribute(attr=name):  # The name of a property stands for its result.
                return self._sets[_PART, name] | self._results(self._definitions.get(name, ()))
            case ast.Subscript(slice=ast.Constant(str(name))):
                return self._sets[_PART, name]
            case ast.Subscript(owner, index):
                return _shifted(self.sets_of(owner), 0 if isinstance(index, ast.Slice) else -1)
            case ast.BinOp(left, operator, right):
                given = self._union([left, right])
                is_set = isinstance(operator, _SET_OPERATORS) and any(depth == 0 for _, depth in given)
                return self._new(node, given) if is_set or _combines_keys(node) else given
            case ast.IfExp(_, left, right):
                return self._union([left, right])
            case ast.BoolOp(_, parts):
                return self._union(parts)
            case ast.Dict(keys, parts):
                for key, part in zip(keys, parts, strict=True):
                    if isinstance(key, ast.Constant) and isinstance(key.value, str):
                        self._note(_PART, key.value, self.sets_of(part))
                return _shifted(self._union(parts), 1)
            case ast.Tuple(parts) | ast.List(parts):
                return _shifted(self._union(parts), 1)
            case ast.ListComp(item) | ast.GeneratorExp(item) | ast.DictComp(_, item):
                return _shifted(self.sets_of(item), 1)
            case ast.SetComp(_, levels):
                return self._new(node, self._union(level.iter for level in levels))
            case ast.Set():
                return self._new(node, _NONE)
            case ast.Call():
                return self._of_call(node)
        return _NONE

    def _of_name(self, node: ast.AST, name: str) -> Sets:
        scope = self._scope(node, name)
        found = self._sets[scope, name]
        if "." in name:  # In a parallel loop, "self.words" can be a variable.
            return found | self._sets[_PART, name.rpartition(".")[2]]
        if scope is not None and any(each.arg == name for each in ast.walk(scope.args) if isinstance(each, ast.arg)):
            return found | self._sets[_PART, f"{name}="]  # It can be a keyword, or have a default.
        return found

    def _of_call(self, call: ast.Call) -> Sets:
        name = name_of(call.func)
        given = self._union([getattr(call.func, "value", None), *call.args])
        if name in self._definitions:
            made = self._results(self._definitions[name])
            is_class = any(getattr(each, "name", "") == "__init__" for each in self._definitions[name])
            return made | _shifted(given, 1) if is_class else made
        if self._fields(call):
            return _shifted(given, 1)
        if name in _MAKE_SETS:
            is_new = isinstance(call.func, ast.Name) or any(depth == 0 for _, depth in given)
            return self._new(call, given) if is_new else given  # An index of pandas has `union` too.
        if name in (*_APPLIES, "defaultdict") and call.args:
            if name_of(call.args[0]) in _NEW_SETS:
                return frozenset([(call, 1)])
            if applied := self._applied(call.args[0]):
                return _shifted(self._results(applied), 1)
        if name in ("copy", "deepcopy"):
            return given
        if name in ("get", "pop", "setdefault", "next", "min", "max", "choice"):
            return _shifted(given, -1)
        inner = frozenset(each for each in given if each[1] > 0)
        return _shifted(inner, 1) if name in ("items", "zip", "enumerate") else inner

    def _new(self, node: ast.AST, given: Sets) -> Sets:
        """Return the sets of an expression that makes one from some values."""
        return frozenset([(node, 0), *(each for each in given if self._inherits or each[1] > 0)])

    def _union(self, nodes: Iterable[ast.AST | None]) -> Sets:
        return _NONE.union(*map(self.sets_of, nodes))

    def _results(self, definitions: Iterable[Definition]) -> Sets:
        return _NONE.union(*(self._sets[definition, _RESULT] for definition in definitions))


def ordered_expressions(nodes: Iterable[ast.AST], followed: Collection[str] = ()) -> Iterator[tuple[ast.expr, bool]]:
    """Yield the expressions whose order matters if they are sets, each with `OrderedUse.has_positions`.

    Args:
        nodes: The outer ones come first.
        followed: The functions whose own code shows what they do with their arguments.
    """
    harmless: set[ast.AST] = set()
    keyed: set[ast.AST] = set()
    for node in nodes:
        if node in harmless:
            continue
        match node:
            case ast.SetComp(_, parts) | ast.Set(parts):
                harmless.update(part for part in parts if isinstance(part, ast.comprehension | ast.Starred))
            case ast.DictComp(generators=levels):
                keyed.update(levels)
            case ast.FunctionDef():
                keyed.update(_without_positions(node))
            case ast.comprehension():
                yield node.iter, node not in keyed
            case ast.For():
                yield node.iter, _fills_sequence(node, keyed)
            case ast.FormattedValue(value) | ast.Call(ast.Attribute(value, "pop")):
                yield value, False
            case ast.Starred(value) | ast.YieldFrom(value) | ast.Assign([ast.Tuple() | ast.List()], value):
                yield value, node not in keyed
            case ast.Call(function, arguments) if name_of(function) not in followed:
                if name_of(function) in _KEEP_ARGUMENTS:
                    continue
                sequences = [part for argument in _consumed_by(node) for part in _iterations_in(argument)]
                if _ignores_order(node):
                    harmless.update(sequences)
                    continue
                has_positions = name_of(function) not in _NO_POSITIONS and node not in keyed
                keyed.update(() if has_positions else sequences)
                yield from ((argument, has_positions) for argument in arguments)


def _only_shown(nodes: Iterable[ast.AST], printers: Collection[str]) -> Iterator[ast.AST]:
    """Yield the expressions whose members are only printed or joined, as in `", ".join(map(str, missing))`."""
    for node in nodes:
        match node:
            case ast.Call(function, arguments) if name_of(function) in printers:
                yield from (source for argument in arguments for source in _sources_of_members(argument))
            case ast.Call(ast.Attribute(attr="join"), [value]) | ast.FormattedValue(value):
                yield from _sources_of_members(value)


def _only_printed(nodes: Iterable[ast.AST], printers: Collection[str]) -> Iterator[ast.AST]:
    """Yield the expressions that only become a message."""
    for node in nodes:
        if isinstance(node, ast.Raise | ast.Call) and (isinstance(node, ast.Raise) or name_of(node.func) in printers):
            yield from ast.walk(node)


def _without_sequence(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yield the expressions whose order decides a tie, or becomes that of a dict or a text."""
    for node in nodes:
        match node:
            case ast.DictComp(generators=levels):
                yield from (level.iter for level in levels)
            case ast.FormattedValue(value) | ast.Call(ast.Attribute(value, "pop")):
                yield value
            case ast.Call(function, arguments, keywords):
                if name_of(function) in _KEEP_ORDER or any(keyword.arg == "key" for keyword in keywords):
                    yield from (part for argument in arguments for part in ast.walk(argument))
            case ast.For() if any(_sees_order(inner, node) for each in node.body for inner in ast.walk(each)):
                yield node.iter


def _sees_order(node: ast.AST, loop: ast.For) -> bool:
    """Whether a part of a loop does more than count, test, or fill a set."""
    match node:
        case ast.Break() | ast.Subscript(ctx=ast.Store()) | ast.Call(ast.Attribute(attr="setdefault")):
            return True
        case ast.Return(value):
            return not isinstance(value, ast.Constant | None)
        case ast.If(_, body):  # As in the search for a maximum.
            assigned = [each.value for each in body if isinstance(each, ast.Assign)]
            return not all(isinstance(value, ast.Constant) for value in assigned)
        case ast.AugAssign(op=ast.Add(), value=value):
            members = {each.id for each in ast.walk(loop.target) if isinstance(each, ast.Name)}
            return _has_text_of(value, members)
        case ast.Expr(ast.Call(function)):
            name = name_of(function)
            only_collects = change_by_method(name).is_of_items(Certainty.UNLIKELY)
            return name not in (*_SHOW, *_KEEP_POSITIONS, "sleep") and not only_collects
    return False


def _sources_of_members(sequence: ast.expr) -> Iterator[ast.expr]:
    """Yield an expression, and those whose members it lists. `row[name] for name in names` lists other values."""
    yield sequence
    match sequence:
        case ast.Starred(inner) | ast.List([ast.Starred(inner)]) | ast.Call(ast.Name("list" | "tuple"), [inner]):
            yield from _sources_of_members(inner)
        case ast.Call(ast.Name("map"), [ast.Name("str" | "repr") | ast.Attribute(ast.Name("str")), inner]):
            yield from _sources_of_members(inner)
        case ast.Call(ast.Name("enumerate"), [inner, *_]) | ast.Subscript(inner, ast.Slice()):
            yield from _sources_of_members(inner)
        case ast.Call(ast.Name("str" | "repr"), parts) | ast.Call(ast.Attribute(ast.Constant(), "format"), parts):
            yield from (source for part in parts for source in _sources_of_members(part))
        case ast.BinOp(left, ast.Add() | ast.Mod(), right):
            parts = right.elts if isinstance(right, ast.Tuple) else [right]
            yield from (source for part in (left, *parts) for source in _sources_of_members(part))
        case ast.GeneratorExp(item, levels) | ast.ListComp(item, levels):
            for level in levels:
                if _has_text_of(item, {node.id for node in ast.walk(level.target) if isinstance(node, ast.Name)}):
                    yield from _sources_of_members(level.iter)


def _has_text_of(item: ast.expr, names: Collection[str]) -> bool:
    """Whether an expression shows one of some variables itself, as `f"{name}: {sizes[name]}"` does."""
    match item:
        case ast.Name(name):
            return name in names
        case ast.FormattedValue(inner) | ast.Attribute(inner) | ast.Call(ast.Name("str" | "repr"), [inner]):
            return _has_text_of(inner, names)
        case ast.JoinedStr(parts) | ast.Tuple(parts) | ast.Call(ast.Attribute(ast.Constant(), "format"), parts):
            return any(_has_text_of(part, names) for part in parts)
        case ast.Call(ast.Attribute(owner)):
            return _has_text_of(owner, names)
        case ast.BinOp(left, ast.Add() | ast.Mod(), right):
            return _has_text_of(left, names) or _has_text_of(right, names)
    return False


def _without_positions(function: ast.FunctionDef) -> Iterator[ast.AST]:
    """Yield the nodes that fill a local list whose positions nothing sees.

    It is sorted before any other use, or only becomes a set, or is the queue of a search, as in `while todo:`.
    """
    makers: dict[str, list[ast.AST]] = defaultdict(list)
    harmless: set[ast.AST] = set()
    for node in ast.walk(function):
        match node:
            case ast.Assign([ast.Name(name)], ast.List() | ast.ListComp() | ast.Call(ast.Name("list")) as value):
                makers[name] += _iterations_in(value)
            case ast.Call() if _ignores_order(node):
                harmless.update(_consumed_by(node))
            case ast.While(ast.Name(name) | ast.Call(ast.Name("len"), [ast.Name(name)]), body):
                yield from (call for statement in body for call in _calls_on(name, statement, _KEEP_POSITIONS))
    own = local_names(ast.walk(function))
    reads = [each for each in ast.walk(function) if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load)]
    for name, nodes in makers.items():
        sorts = [each for each in function.body if isinstance(each, ast.Expr) and _is_plain_sort(each.value, name)]
        end = sorts[0].lineno if sorts else math.inf
        fills = list(_calls_on(name, function, ("append", "extend")))
        known = harmless | {getattr(call.func, "value", None) for call in fills}
        if name in own and all(each in known for each in reads if each.id == name and each.lineno < end):
            yield from (each for each in (*nodes, *fills) if _line_of(each) < end)


def _line_of(node: Any) -> int:
    """A level of a comprehension has no place of its own."""
    return int(getattr(node, "iter", node).lineno)


def _calls_on(name: str, tree: ast.AST, methods: Collection[str]) -> Iterator[ast.Call]:
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Attribute(ast.Name(owner), method)) if owner == name and method in methods:
                yield node


def _is_plain_sort(node: ast.expr, name: str) -> bool:
    return any(
        call is node and all(each.arg != "key" for each in call.keywords) for call in _calls_on(name, node, ["sort"])
    )


def _consumed_by(call: ast.Call) -> list[ast.expr]:
    """Return the arguments whose positions are gone, if a call is one of `_IGNORE_ORDER` or `_NO_POSITIONS`."""
    keywords = {keyword.arg: keyword.value for keyword in call.keywords}
    match name_of(call.func):
        case "drop":
            return [*call.args, *keywords.values()]
        case "isin":  # The result of `np.isin(items, allowed)` has a position for each item.
            return call.args[-1:]
    keeps_rows = "axis" in keywords and getattr(keywords["axis"], "value", None) != 0
    return [] if keeps_rows else call.args


def _iterations_in(sequence: ast.expr) -> list[ast.AST]:
    """Return the nodes that give an expression its order, as the call does in `list(shops)`."""
    match sequence:
        case ast.Call(ast.Name("list" | "tuple"), [inner]):
            return [sequence, *_iterations_in(inner)]
        case ast.List(items) | ast.Tuple(items):
            return [item for item in items if isinstance(item, ast.Starred)]
    return list(getattr(sequence, "generators", ()))


def _fills_sequence(loop: ast.For, keyed: Collection[ast.AST]) -> bool:
    """Whether a loop may put its results in a row. Otherwise, it counts, or stores each under its member."""
    members = {node.id for node in ast.walk(loop.target) if isinstance(node, ast.Name)}
    for node in (inner for statement in loop.body for inner in ast.walk(statement)):
        match node:
            case ast.Call() if node in keyed:
                continue
            case ast.Yield() | ast.AugAssign(value=ast.List() | ast.Tuple() | ast.JoinedStr()):
                return True
            case ast.Assign(value=ast.BinOp(right=ast.List() | ast.Tuple())):
                return True
            case ast.Call(ast.Attribute(owner, name)) if name in _KEEP_POSITIONS and not _names_any(owner, members):
                return True
            case ast.Subscript(ctx=ast.Store()) if not _names_any(node, members):
                return True
    return False


def _names_any(node: ast.AST, names: Collection[str]) -> bool:
    return any(isinstance(part, ast.Name) and part.id in names for part in ast.walk(node))


def _ignores_order(call: ast.Call) -> bool:
    match call:
        case ast.Call(ast.Name("sum"), [ast.GeneratorExp(ast.Compare() | ast.Constant(int()))]):
            return True  # It counts. A sum of floats does depend on the order.
    # With a key, the order decides between ties.
    return name_of(call.func) in _IGNORE_ORDER and all(keyword.arg != "key" for keyword in call.keywords)


def _combines_keys(node: ast.BinOp) -> bool:
    """Whether it is a set such as `first.keys() & second.keys()`."""
    calls = [each.func for each in (node.left, node.right) if isinstance(each, ast.Call)]
    return isinstance(node.op, _SET_OPERATORS) and "keys" in map(name_of, calls)


def may_make_sets(trees: Iterable[ast.AST]) -> bool:
    """Whether some code has an expression whose value is visibly a new set."""
    for node in (node for tree in trees for node in ast.walk(tree)):
        if isinstance(node, ast.Set | ast.SetComp) or (isinstance(node, ast.Name) and node.id in _NEW_SETS):
            return True
        if isinstance(node, ast.BinOp) and _combines_keys(node):
            return True
    return False


def name_of(function: ast.expr) -> str:
    """Return the last part of the name of a function. Empty: it has no name."""
    return str(getattr(function, "attr", None) or getattr(function, "id", "")).rpartition(".")[2]


def definition_of_function(function: FunctionType) -> Definition | None:
    """Return the source of a function. None: it is not available."""
    return definition_of(function.__code__, function.__code__.co_filename)


def parameters_of(definition: Definition) -> list[str]:
    """Return the parameters that the positional arguments of a call fill."""
    names = [each.arg for each in (*definition.args.posonlyargs, *definition.args.args)]
    return [name for name in names if name not in ("self", "cls")]


def local_names(nodes: Iterable[ast.AST]) -> set[str]:
    """Return the variables of a function, given all its nodes."""
    names: set[str] = set()
    of_module: set[str] = set()
    for node in nodes:
        match node:
            case ast.arg(name) | ast.Name(name, ast.Store()):
                names.add(name)
            case ast.Global(declared):
                of_module.update(declared)
    return names - of_module


def _shifted(sets: Sets, by: int) -> Sets:
    return frozenset((origin, depth + by) for origin, depth in sets if depth + by >= 0)


def warning_of(use: OrderedUse) -> str:
    """Return the warning for a use in the function of a loop or a future."""
    text = ast.unparse(use.node)
    return (
        f"{use.function}() uses the order of the set {text!r}. Each copy of a set has its own order, so results can be "
        f"paired with the wrong members. Use sorted({text}) wherever the order matters"
    )
