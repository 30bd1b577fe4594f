"""Keeps the results of a cell with their members of a set.

A step that only iterates over a set of the notebook receives its members as a list, so that all lines and later cells
have one order. A line that uses the order of a copy in another way cannot be a step.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from types import BuiltinFunctionType, FunctionType
from typing import Any, TypeVar

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import definition_of
from mpreg_lab.cells.reading.process_uses import ProcessUse, ProcessUses, use_of_set
from mpreg_lab.cells.reading.scopes import assigned_names, free_names
from mpreg_lab.cells.reading.set_flow import (
    OrderedUse,
    Origin,
    SetFlow,
    definition_of_function,
    may_make_sets,
    name_of,
    ordered_expressions,
)
from mpreg_lab.cells.reading.set_search import MOST_PARTS, Reach, loses_order, sets_in
from mpreg_lab.values.inspection.libraries import is_of_library

from .flow import Statement
from .syntax import Line

_Use = TypeVar("_Use", OrderedUse, ProcessUse)
_ONLY_ITERATE = (
    *("zip", "enumerate", "list", "tuple", "iter", "map", "filter", "sum", "sorted", "min", "max", "any", "all"),
    *("len", "set", "frozenset", "join", "extend", "fromkeys", "fromiter", "writerow", "tqdm"),
    *("product", "combinations", "permutations", "chain", "islice", "zip_longest"),
)
"""The functions and methods of libraries that treat a set like a list or a dict with the same order."""


def uses_order_of_set(statement: ast.stmt, values: Mapping[str, Any]) -> bool:
    """Whether a statement or its functions use the order of any set. `values` has the variables that it reads."""
    sources = _Sources([statement], values)
    return sources.has_sets and bool(sources.flow(values, ()).uses())


class _Sources:
    """Where some statements can get sets from: their own code, their variables, and the functions among these."""

    def __init__(self, nodes: Sequence[ast.stmt], values: Mapping[str, Any]) -> None:
        reach = Reach(values.values(), names_in_code(nodes))
        self._nodes = nodes
        self._found = [(name, sets_in([value], MOST_PARTS)) for name, value in (*values.items(), *reach.variables)]
        self.functions = reach.functions
        self.has_sets = any(sets for _, sets in self._found) or reach.makes_sets or may_make_sets(nodes)

    def flow(self, variables: Mapping[str, Any], replaced: Collection[ast.Name]) -> SetFlow:
        """Return the way of the sets through the code."""
        flow = SetFlow(self._nodes, variables, replaced=replaced)
        flow.add_functions(self.functions)
        for name, places in self._found:
            flow.add_variable(name, places)
        return flow


class SetOrders:
    """Decides what the steps of a cell receive for sets.

    Args:
        groups: The statements for each value of `Line.group`.
        variables: Those of the notebook.
        above: The statements that the notebook will run before the steps. Empty: `variables` has their values.

    Attributes:
        functions: The functions of the user that the steps reach.
        uses: Where steps or their functions use the order of any set.
        of_copies: Those of them in which the set can be a copy.
    """

    def __init__(
        self,
        groups: Sequence[Sequence[Statement]],
        lines: Iterable[Line],
        variables: Mapping[str, Any],
        above: Sequence[ast.stmt] = (),
    ) -> None:
        self._variables = variables
        self._statements = [statement for group in groups for statement in group]
        self._above = above
        self._in_notebook = [part for line in lines for part in _evaluated_here(line)]
        self._members: dict[int | None, dict[str, object]] = {}
        self.uses: list[OrderedUse] = []
        self.of_copies: list[ProcessUse] = []
        read = {name for each in self._statements for name in (*each.inputs, *each.late)}
        read |= {name.id for node in above for name in free_names(node)}
        values = {name: variables[name] for name in sorted(read & variables.keys())}
        self._nodes = [*above, *(each.node for each in self._statements)]
        sources = _Sources(self._nodes, values)
        self.functions = sources.functions
        if not sources.has_sets:
            return

        self._methods = {function.__name__ for function in sources.functions}
        sets = {name: value for name, value in values.items() if type(value) in (set, frozenset) and loses_order(value)}
        sets |= dict(_constant_sets(above))
        replaced = {node for number, group in enumerate(groups) for node in self._list_members(number, group, sets)}
        self._find_uses(sources.flow(variables, replaced))

    def in_steps(self, uses: Iterable[_Use]) -> list[_Use]:
        """Leave out the uses that the notebook evaluates, such as the items of a fan-out."""
        parts = self._in_notebook
        own = {node for each in self._statements for node in ast.walk(each.node)} if parts else ()
        return [use for use in uses if use.node not in own or not any(_contains(part, use.node) for part in parts)]

    def members_for(self, line: Line) -> dict[str, object]:
        """Return what a line has in the place of some variables."""
        return self._members.get(line.group, {})

    def line_of(self, use: ProcessUse) -> int:
        """Return the line of the first statement that leads to a use."""
        for statement in self._statements:
            values = [self._variables.get(name) for name in (*statement.inputs, *statement.late)]
            functions = Reach(values, names_in_code([statement.node])).functions
            trees = [statement.node, *filter(None, map(definition_of_function, functions))]
            if any(node is use.node for tree in trees for node in ast.walk(tree)):
                return statement.node.lineno
        return self._statements[0].node.lineno

    def _list_members(self, number: int, group: Sequence[Statement], sets: Mapping[str, Any]) -> Iterator[ast.Name]:
        """Give a group the members of the sets over which it only iterates, and yield the uses of their names."""
        for name, value in sets.items():
            if not any(name in each.inputs for each in group) or any(_needs_set(each, name) for each in group):
                continue
            iteration = _Iteration(self._variables, self._methods)
            if not iteration.is_all(name, [each.node for each in group]) or not iteration.uses_order:
                continue
            if iteration.tests_membership and any(isinstance(member, frozenset) for member in value):
                continue  # In `{"tea"} in baskets`, only a set can look up a set.
            # A dict has that order too, and finds a member as quickly as a set.
            members = dict.fromkeys(value) if iteration.tests_membership else list(value)
            self._members.setdefault(number, {})[name] = members
            yield from (node for each in group for node in free_names(each.node) if node.id == name)

    def _find_uses(self, flow: SetFlow) -> None:
        lines_above = {node for each in self._above if not _defines_code(each) for node in ast.walk(each)}
        uses = [use for use in flow.uses() if use.reaches_result]
        self.uses = self.in_steps(use for use in uses if use.node not in lines_above)
        repeats = Counter(ast.dump(use.node) for use in uses if not use.function and not isinstance(use.node, ast.Name))
        kept = self._kept(flow)
        texts = ProcessUses(self._nodes, self._variables, self.functions)
        for use in self.uses:
            # Equal expressions such as `set(names)` have the same order in Python.
            is_repeated = not use.function and repeats[ast.dump(use.node)] > 1
            is_sent = any(isinstance(each, str) for each in use.origins)
            if is_sent or is_repeated or not kept.isdisjoint(use.origins) or self._is_from_stage(use):
                # All copies of one set of numbers have the same order.
                can_refuse = use.is_certain and (is_sent or texts.may_have_text(use.node))
                self.of_copies.append(use_of_set(use, can_refuse=can_refuse))

    def _is_from_stage(self, use: OrderedUse) -> bool:
        """Whether a loop uses a set that a function has made. The call can be a step of its own."""
        for statement in self._statements:
            if isinstance(statement.node, ast.For) and use.node in (nodes := set(ast.walk(statement.node))):
                return not use.origins <= nodes
        return False

    def _kept(self, flow: SetFlow) -> set[Origin]:
        """Return the sets that leave their statement. One that each iteration of a loop assigns anew does not."""
        names = [name for node in self._above for name in assigned_names(node)]
        kept: set[Origin] = {origin for name in names for origin, _ in flow.sets_of(ast.Name(name))}
        for statement in self._statements:
            for name in statement.outputs:
                is_read = any(name in each.inputs for each in self._statements if each is not statement)
                is_temporary = isinstance(statement.node, ast.For | ast.While) and not is_read
                sets = flow.sets_of(ast.Name(name))
                kept.update(origin for origin, depth in sets if depth or not is_temporary)
            for node in ast.walk(statement.node):
                if isinstance(node, ast.Attribute | ast.Subscript) and isinstance(node.ctx, ast.Store):
                    kept.update(origin for origin, _ in flow.sets_of(node))
        return kept


class _Iteration:
    """Finds out whether code, and the functions to which it passes a variable, only iterate over that.

    Args:
        methods: The names of the user's functions. Their own `filter` or `extend` may need a set.

    Attributes:
        uses_order: Whether the order matters to any of it.
        tests_membership: Whether any of it has the variable after `in`.
    """

    def __init__(self, variables: Mapping[str, Any], methods: Collection[str]) -> None:
        self._variables = variables
        self._methods = methods
        self._followed: set[tuple[FunctionType, str]] = set()
        self.uses_order = False
        self.tests_membership = False

    def is_all(self, name: str, trees: Sequence[ast.AST], variables: Mapping[str, Any] | None = None) -> bool:
        """Return whether that is all that some code does with a variable."""
        variables = self._variables if variables is None else variables
        nodes = [node for tree in trees for node in ast.walk(tree)]
        own = {name_of(node.func) for node in nodes if isinstance(node, ast.Call) and _own(node.func, variables)}
        assigned = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
        assigned |= {node.arg for node in nodes if isinstance(node, ast.arg)}
        for parent in nodes:
            for node in ast.iter_child_nodes(parent):
                value = node.value if isinstance(node, ast.keyword) else node
                if not isinstance(value, ast.Name) or value.id != name or isinstance(parent, ast.keyword):
                    continue
                is_known = not isinstance(parent, ast.Call) or getattr(parent.func, "id", "") not in assigned
                if not is_known or not self._only_iterates(parent, node, variables):
                    return False
        self.uses_order |= any(getattr(node, "id", "") == name for node, _ in ordered_expressions(nodes, own))
        return True

    def _only_iterates(self, parent: ast.AST, node: ast.AST, variables: Mapping[str, Any]) -> bool:
        match parent:
            case ast.For() | ast.comprehension():
                return node is parent.iter
            case ast.Starred(ctx=ast.Load()) | ast.YieldFrom() | ast.Assign([ast.Tuple() | ast.List()]):
                return True
            case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[container]) if node is container:
                self.tests_membership = True
                return True
            case ast.Call(function) if node is not function:
                if (own := _own(function, variables)) is not None:
                    return self._only_iterates_in(own, parent, node)
                is_method = isinstance(function, ast.Attribute) and not isinstance(function.value, ast.Constant)
                if is_method and name_of(function) in self._methods:
                    return False
                return _is_of_library(function, variables) and name_of(function) in _ONLY_ITERATE
        return False

    def _only_iterates_in(self, function: FunctionType, call: ast.Call, argument: Any) -> bool:
        code = function.__code__
        definition = definition_of(code, code.co_filename)
        if definition is None or any(isinstance(each, ast.Starred) for each in call.args):
            return False
        parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        if isinstance(argument, ast.keyword):
            name = argument.arg
        else:
            name = dict(zip(call.args, parameters[: code.co_argcount], strict=False)).get(argument)
        if name is None or name not in parameters or {"locals", "vars", "eval"} & {*code.co_names}:
            return False
        if (function, name) in self._followed:
            return True
        self._followed.add((function, name))
        return self.is_all(name, [definition], function.__globals__)


def names_in_code(nodes: Iterable[ast.AST]) -> list[str]:
    """Return the names of all variables and attributes in some code."""
    return [name_of(part) for node in nodes for part in ast.walk(node) if isinstance(part, ast.Name | ast.Attribute)]


def _defines_code(statement: ast.stmt) -> bool:
    is_lambda = isinstance(getattr(statement, "value", None), ast.Lambda)
    return is_lambda or isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)


def _constant_sets(statements: Iterable[ast.stmt]) -> Iterator[tuple[str, set[Any]]]:
    """Yield the variables of lines such as `shops = {"north", "south"}`."""
    for statement in statements:
        match statement:
            case ast.Assign([ast.Name(name)], ast.Set(items)) if all(isinstance(i, ast.Constant) for i in items):
                yield name, ast.literal_eval(statement.value)


def _own(function: ast.expr, variables: Mapping[str, Any]) -> FunctionType | None:
    """Return the function of the user that a name means."""
    value = variables.get(function.id) if isinstance(function, ast.Name) else None
    return value if type(value) is FunctionType and not is_of_library(value) else None


def _is_of_library(function: ast.expr, variables: Mapping[str, Any]) -> bool:
    """Whether a name is not that of something which the user has defined. A method counts by its name."""
    if not isinstance(function, ast.Name) or function.id not in variables:
        return True
    value = variables[function.id]
    return isinstance(value, type | FunctionType | BuiltinFunctionType) and is_of_library(value)


def _needs_set(statement: Statement, name: str) -> bool:
    """Whether a statement changes a variable, has another version of it, or can read it without naming it."""
    if statement.inputs.get(name) or name in statement.outputs or name in statement.foreseen:
        return True
    if Act.NEEDS_NAMESPACE in statement.effects.acts or (statement.detached and name in statement.late):
        return True
    texts = (node.value for node in ast.walk(statement.node) if isinstance(node, ast.Constant))
    return any(f"@{name}" in text for text in texts if isinstance(text, str))


def _evaluated_here(line: Line) -> Iterator[ast.expr]:
    """Yield the parts of a line that the notebook evaluates: calls in arguments, and the loops of a fan-out."""
    yield from line.local_calls
    if line.is_group and isinstance(line.statement.value, ast.ListComp):
        yield from (loop.iter for loop in line.statement.value.generators)


def _contains(outer: ast.expr, inner: Any) -> bool:
    """Compare by position, because a line has copies of the nodes of its statement."""
    if not hasattr(outer, "lineno") or not hasattr(inner, "lineno"):
        return False
    begins_within = (outer.lineno, outer.col_offset) <= (inner.lineno, inner.col_offset)
    ends = [(each.end_lineno or 0, each.end_col_offset or 0) for each in (inner, outer)]
    return begins_within and ends[0] <= ends[1]
