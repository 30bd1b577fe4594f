"""Finds the `break` and `continue` statements that can be decided before the work.

    if count == 8:          <stop 0> = count == 8     # runs ahead, so no later item is read
        break               if <stop 0>: break

A test on the keys so far, such as `name in done` or `len(scores) == 5`, becomes a lookup. Its value is predicted, and
compared with the real one in its iteration's turn.
"""

from __future__ import annotations

import ast
from collections import OrderedDict, defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.values.copies.copying import IMMUTABLE

from .liveness import bound_by, jumps_in, statements_in
from .variables import LoopVariables

STOP, SKIP = "<stop", "<skip"
"""How the names of the decisions for `break` and `continue` begin."""
_PURE_FUNCTIONS = ("len", "int", "float", "str", "abs", "min", "max", "round", "tuple", "isinstance")
_PURE_METHODS = ("startswith", "endswith", "lower", "upper", "strip", "split", "replace", "format", "basename")
_NOT_PURE = (ast.NamedExpr, ast.Lambda, ast.comprehension, ast.MatMult)


class Growing(NamedTuple):
    """A container to which each iteration adds its key, unless it is skipped.

    Attributes:
        has_key: The name of the lookup `key in container`, and `length` that of its length. Either may be unused.
    """

    has_key: str
    length: str
    key: ast.expr | None
    keeps_duplicates: bool


def guarded_jump(statement: ast.stmt) -> ast.stmt | None:
    """Return the jump that ends one branch of an `if`, if the statement has no other."""
    jumps = list(jumps_in([statement]))
    if isinstance(statement, ast.If) and len(jumps) == 1 and jumps[0] in (statement.body[-1], *statement.orelse[-1:]):
        return jumps[0]
    return None


def decision_of(statement: ast.stmt) -> str:
    """Return the name of the decision that an `if` follows. Empty: it has none."""
    names = free_names(statement.test) if isinstance(statement, ast.If) else ()
    return next((name.id for name in names if name.id.startswith((STOP, SKIP))), "")


def with_decisions(variables: LoopVariables) -> list[ast.stmt]:
    """Return a body in which the tests of jumps have statements of their own, if they need no result."""
    body: list[ast.stmt] = []
    for original in variables.body:
        statement = copied_tree(original)
        jump = guarded_jump(statement)
        if isinstance(statement, ast.If) and jump is not None and _needs_no_result(statement.test, variables, set()):
            name = f"{STOP if isinstance(jump, ast.Break) else SKIP} {len(body)}>"
            jumps = ast.UnaryOp(ast.Not(), statement.test)
            statement.test = ast.Name(name, ast.Load())
            if jump is statement.body[-1]:
                jumps = ast.UnaryOp(ast.Not(), jumps)
            else:
                statement.test = ast.UnaryOp(ast.Not(), statement.test)
            body.append(ast.copy_location(ast.Assign([ast.Name(name, ast.Store())], jumps), statement))
        body.append(statement)
    return [ast.fix_missing_locations(statement) for statement in body]


def _is_pure(expression: ast.expr, variables: LoopVariables) -> bool:
    """Whether an expression is quick, and depends on nothing but its variables."""
    for node in ast.walk(expression):
        match node:
            case ast.Call(ast.Name(name)) if name in _PURE_FUNCTIONS and name not in variables.context.scope.variables:
                pass
            case ast.Call(ast.Attribute(_, name)) if name in _PURE_METHODS:
                pass
            case _ if isinstance(node, (ast.Call, *_NOT_PURE)):
                return False
    return True


def _needs_no_result(expression: ast.expr, variables: LoopVariables, seen: set[str]) -> bool:
    """Whether an expression only depends on the item, on counters, and on what the other lines cannot change."""
    if not _is_pure(expression, variables):
        return False
    statements = list(statements_in(variables.body))
    for name in {name.id for name in free_names(expression)} - seen:
        seen.add(name)
        for statement in statements if name in variables.assigned else ():
            if name not in bound_by(statement):
                continue
            if not isinstance(statement, ast.Assign | ast.AugAssign):
                return False
            is_container = isinstance(statement.value, ast.List | ast.Dict | ast.Set)
            if is_container or not _needs_no_result(statement.value, variables, seen):
                return False
        if not variables.is_inside(name) and type(variables.context.scope.variables.get(name)) not in IMMUTABLE:
            # As in `stopper(loss)`, any other use may change it.
            others = [part for each in variables.body for part in _without_test(each)]
            if name in variables.accesses(*others).reads or variables.aliases_of(name):
                return False
    return True


def _without_test(statement: ast.stmt) -> list[ast.stmt]:
    if isinstance(statement, ast.If) and guarded_jump(statement):
        return [*statement.body, *statement.orelse]
    return [statement]


# --- the keys so far ---


class KeyTests:
    """Replaces the tests on containers that only grow.

    Attributes:
        expressions: The lookups by their names, as they are evaluated at the start of an iteration.
    """

    def __init__(self, variables: LoopVariables) -> None:
        self._variables = variables
        self._replaced: dict[ast.AST, ast.AST] = {}
        self.expressions: dict[str, ast.expr] = {}
        self.growing: list[Growing] = []
        namespace = variables.context.scope.variables
        whole = variables.whole
        for name in sorted(variables.changed - whole.in_functions - whole.in_methods):
            container = None if variables.is_inside(name) else namespace.get(name)
            if type(container) in (list, set, dict, defaultdict, OrderedDict) and not variables.aliases_of(name):
                self._add(name, is_list=type(container) is list)
        self.body = [ast.fix_missing_locations(copied_tree(each, self._replaced)) for each in variables.body]

    def _add(self, name: str, *, is_list: bool) -> None:
        variables = self._variables
        body = variables.body
        simple = [each for each in statements_in(body) if not hasattr(each, "body")]
        stores = [each for each in simple if name in variables.changed_by(variables.accesses(each))]
        stored = [key for store in stores if (key := _key_of(store, name, is_list=is_list)) is not None]
        if len(stored) < len(stores) or len(set(map(ast.dump, stored))) != 1:
            return
        key = self._of_item(stored[0])
        first = next(position for position, each in enumerate(body) if stores[0] in statements_in([each]))
        has_key = "" if key is None else f"<{ast.unparse(key)} in {name}>"
        growing = Growing(has_key, f"<len({name})>", key, is_list)
        skips_later = any(isinstance(jump, ast.Continue) for jump in jumps_in(body[first:]))
        has_known_length = stores == [body[first]] and not skips_later and (is_list or key is not None)
        for position, statement in enumerate(body):
            for node in ast.walk(statement.test) if isinstance(statement, ast.If) else ():
                if has_known_length and guarded_jump(statement) and _is_length(node, name):
                    self._replaced[node] = self._length(name, growing, has_grown=position > first)
                elif key is not None and position <= first and _is_membership(node, stored[0], name):
                    self._replaced[node] = self._membership(name, growing, node)
        if not self.expressions.keys().isdisjoint((growing.has_key, growing.length)):
            self.growing.append(growing)

    def _membership(self, name: str, growing: Growing, test: ast.AST | None = None) -> ast.expr:
        assert growing.key is not None
        self.expressions[growing.has_key] = ast.Compare(growing.key, [ast.In()], [ast.Name(name, ast.Load())])
        found = ast.Name(growing.has_key, ast.Load())
        is_negated = isinstance(test, ast.Compare) and isinstance(test.ops[0], ast.NotIn)
        return ast.UnaryOp(ast.Not(), found) if is_negated else found

    def _length(self, name: str, growing: Growing, *, has_grown: bool) -> ast.expr:
        self.expressions[growing.length] = ast.Call(ast.Name("len", ast.Load()), [ast.Name(name, ast.Load())], [])
        added: ast.expr = ast.Constant(1)
        if not growing.keeps_duplicates:
            added = ast.UnaryOp(ast.Not(), self._membership(name, growing))
        length = ast.Name(growing.length, ast.Load())
        return ast.BinOp(length, ast.Add(), added) if has_grown else length

    def _of_item(self, key: ast.expr) -> ast.expr | None:
        """Return a key without the temporaries in it. None: it depends on more than the item."""
        variables = self._variables
        replaced: dict[ast.AST, ast.AST] = {}
        for name in free_names(key):
            if name.id in variables.carried or name.id in variables.changed:
                return None
            match [statement for statement in variables.body if name.id in bound_by(statement)]:
                case []:
                    pass
                case [ast.Assign([ast.Name()], value)] if name.id not in variables.given:
                    if (inner := self._of_item(value)) is None:
                        return None
                    replaced[name] = inner
                case _:
                    return None
        return copied_tree(key, replaced) if _is_pure(key, variables) else None


def _key_of(store: ast.stmt, container: str, *, is_list: bool) -> ast.expr | None:
    match store:
        case ast.Expr(ast.Call(ast.Attribute(ast.Name(name), "add" | "append"), [key])) if name == container:
            return key
        case ast.Assign([ast.Subscript(ast.Name(name), key)]) if name == container and not is_list:
            return key
    return None


def _is_length(node: ast.AST, container: str) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node) == f"len({container})"


def _is_membership(node: ast.AST, key: ast.expr, container: str) -> bool:
    match node:
        case ast.Compare(left, [ast.In() | ast.NotIn()], [right]):
            return ast.dump(left) == ast.dump(key) and ast.unparse(right) in (container, f"{container}.keys()")
    return False


def undecided_jumps(body: Sequence[ast.stmt], decided: set[str]) -> list[ast.Break | ast.Continue]:
    """Return the jumps of a body, except those that follow one of some decisions."""
    return list(jumps_in([statement for statement in body if decision_of(statement) not in decided]))
