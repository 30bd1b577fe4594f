"""Follows variables through the body of a loop: which are live at its start, and which it always assigns."""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from mpreg_lab.cells.reading.scopes import Capture, assigned_names, captured_name, free_names
from mpreg_lab.cells.reading.trees import evaluated_parts

Compound = ast.If | ast.For | ast.While | ast.With | ast.Try
ReadsOf = Callable[[ast.AST], set[str]]


def blocks_of(statement: ast.stmt) -> list[list[ast.stmt]]:
    """Return the blocks of a statement in the order of its text. Other statements than `Compound` have none."""
    match statement:
        case ast.If() | ast.For() | ast.While():
            return [statement.body, statement.orelse]
        case ast.With():
            return [statement.body]
        case ast.Try():
            handlers = [handler.body for handler in statement.handlers]
            return [statement.body, *handlers, statement.orelse, statement.finalbody]
    return []


def header_of(statement: ast.stmt) -> list[ast.AST]:
    """Return the parts of a statement outside of its blocks."""
    match statement:
        case ast.If() | ast.While():
            return [statement.test]
        case ast.For():
            return [statement.iter, statement.target]
        case ast.With():
            return list(statement.items)
        case ast.Try():
            return [handler.type for handler in statement.handlers if handler.type is not None]
    return [statement]


def statements_in(block: Sequence[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements of a block and of all blocks inside it, in the order of the text."""
    for statement in block:
        yield statement
        for inner in blocks_of(statement):
            yield from statements_in(inner)


def jumps_in(block: Sequence[ast.AST]) -> Iterator[ast.Break | ast.Continue]:
    """Yield the `break` and `continue` statements that leave a block."""
    for node in block:
        if isinstance(node, ast.Break | ast.Continue):
            yield node
        elif isinstance(node, ast.For | ast.AsyncFor | ast.While):
            yield from jumps_in(node.orelse)
        elif not isinstance(node, ast.expr):
            yield from jumps_in(list(ast.iter_child_nodes(node)))


def bound_by(node: ast.AST) -> set[str]:
    """Return the variables that code may assign or delete, also those of handlers and patterns."""
    names: set[str] = set()
    todo = [node]
    for part in todo:
        if type(part) is ast.Name:
            if type(part.ctx) is not ast.Load:
                names.add(part.id)
        elif isinstance(part, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef | ast.alias):
            names.update(assigned_names(part))
        elif type(part) is ast.comprehension:  # Its target is its own.
            todo += (part.iter, *part.ifs)
        elif type(part) is not ast.Lambda:
            if isinstance(part, Capture) and (name := captured_name(part)):
                names.add(name)
            todo += ast.iter_child_nodes(part)
    return names


def unconditional_in(node: ast.AST) -> Iterator[ast.AST]:
    """Yield some code, and the parts of it that are evaluated exactly once."""
    yield node
    for part in evaluated_parts(node):
        yield from unconditional_in(part)


class Liveness(NamedTuple):
    """The variables of the body of a loop.

    Attributes:
        live: Those that it may read before it assigns them.
        certain: Those that each iteration assigns or deletes.
    """

    live: set[str]
    certain: set[str]


def liveness(body: Sequence[ast.stmt], given: set[str], reads_of: ReadsOf, *, is_hopeful: bool = False) -> Liveness:
    """Follow the variables through the body of a loop.

    Args:
        given: The variables that have their values at the start of each iteration.
        is_hopeful: Whether to assume that inner loops are not empty, and that one branch of an `elif` chain is taken.
    """
    walk = _Walk(reads_of, is_hopeful)
    at_end = walk.block(body, set(given))
    return Liveness(walk.live, _in_all([at_end, *walk.at_jumps]) or set())


_Assigned = set[str] | None
"""The variables that are certain to have been assigned at some place. None: no path leads there."""


def _in_all(paths: Sequence[_Assigned]) -> _Assigned:
    reached = [names for names in paths if names is not None]
    return set.intersection(*reached) if reached else None


class _Walk:
    def __init__(self, reads_of: ReadsOf, is_hopeful: bool) -> None:
        self._reads_of = reads_of
        self._is_hopeful = is_hopeful
        self.live: set[str] = set()
        self.at_jumps: list[_Assigned] = []

    def block(self, block: Sequence[ast.stmt], assigned: _Assigned) -> _Assigned:
        for statement in block:
            if assigned is None:
                return None
            assigned = self._statement(statement, assigned)
        return assigned

    def _statement(self, statement: ast.stmt, before: set[str]) -> _Assigned:
        if isinstance(statement, ast.Match):
            return self._match(statement, before)
        inside = set(before)
        for part in header_of(statement):
            inside |= named_first(part)
            self.live |= self._reads_of(part) - inside
            if not isinstance(part, ast.expr | ast.TryStar) or isinstance(statement, ast.For):
                inside |= _always_bound(part)
        match statement:
            case ast.Break() | ast.Continue():
                self.at_jumps.append(before)
                return None
            case ast.Raise():
                return None
            case ast.If():
                return self._if(statement, inside, is_elif=False)
            case ast.For() | ast.While():
                return self._loop(statement, before, inside)
            case ast.With():
                after = self.block(statement.body, inside)
                may_suppress = any("suppress" in ast.unparse(item) for item in statement.items)
                return inside if may_suppress else after
            case ast.Try():
                return self._try(statement, inside)
        return inside

    def _if(self, statement: ast.If, before: set[str], *, is_elif: bool) -> _Assigned:
        before = before | named_first(statement.test)
        self.live |= self._reads_of(statement.test) - before
        taken = self.block(statement.body, before)
        match statement.orelse:
            case [ast.If() as following]:
                return _in_all([taken, self._if(following, before, is_elif=True)])
            case [] if is_elif and self._is_hopeful and taken is not None:
                return taken
        return _in_all([taken, self.block(statement.orelse, before)])

    def _match(self, statement: ast.Match, before: set[str]) -> _Assigned:
        self.live |= self._reads_of(statement.subject) - before
        paths = []
        for case in statement.cases:
            self.live |= self._reads_of(case.pattern) - before
            inside = before | bound_by(case.pattern)
            if case.guard is not None:
                self.live |= self._reads_of(case.guard) - inside
            paths.append(self.block(case.body, inside))
        match statement.cases[-1]:
            case ast.match_case(ast.MatchAs(None), None):  # It matches anything.
                return _in_all(paths)
        return _in_all(paths if self._is_hopeful and any(paths) else [*paths, before])

    def _loop(self, statement: ast.For | ast.While, before: set[str], inside: set[str]) -> _Assigned:
        outer_jumps = self.at_jumps
        self.at_jumps = []
        after_one = _in_all([self.block(statement.body, inside), *self.at_jumps])
        self.at_jumps = outer_jumps
        after = after_one if self._is_hopeful and after_one is not None else before
        self.block(statement.orelse, after)
        return after

    def _try(self, statement: ast.Try, before: set[str]) -> _Assigned:
        paths = [self.block([*statement.body, *statement.orelse], before)]
        for handler in statement.handlers:
            named = {handler.name} if handler.name else set()
            handled = self.block(handler.body, before | named)
            paths.append(None if handled is None else handled - named)
        final = self.block(statement.finalbody, before)
        after = _in_all(paths)
        return None if after is None or final is None else after | final


def named_first(node: ast.AST) -> set[str]:
    """Return the variables that some code always assigns with `:=`, and does not read before that."""
    named: set[str] = set()
    read: set[str] = set()

    def evaluate(part: ast.AST) -> None:
        once = evaluated_parts(part)
        for inner in once:
            evaluate(inner)
        if isinstance(part, ast.NamedExpr) and part.target.id not in read:
            named.add(part.target.id)
        read.update(name.id for name in free_names(part))

    # An augmented assignment reads its target, and an assertion can be turned off.
    if not isinstance(node, ast.AugAssign | ast.Assert) and ast.NamedExpr in map(type, ast.walk(node)):
        evaluate(node)
    return named


def _always_bound(part: ast.AST) -> set[str]:
    if isinstance(part, ast.AnnAssign) and part.value is None:
        return set()
    # An assignment expression can be in a branch that is not taken.
    perhaps = {inner.target.id for inner in ast.walk(part) if isinstance(inner, ast.NamedExpr)}
    return bound_by(part) - perhaps
