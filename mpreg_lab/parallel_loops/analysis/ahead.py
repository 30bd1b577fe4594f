"""Finds what the notebook can do ahead of the work: random draws, counters, and lookups in what the loop changes.

All of it must be undone if the loop ends early. So these statements may only assign variables, and draw from generators
whose state can be saved.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from mpreg_lab.cells.reading import kinds
from mpreg_lab.cells.reading.objects import defines
from mpreg_lab.cells.reading.scopes import Definition, free_names
from mpreg_lab.cells.reading.trees import copied_tree, evaluated_parts
from mpreg_lab.values.copies.copying import IMMUTABLE

from .accesses import Accesses, Cost, variable_in
from .jumps import decision_of, undecided_jumps
from .liveness import header_of, statements_in
from .variables import LoopVariables

Simple = ast.Assign | ast.AugAssign | ast.Expr


def replace_part(node: ast.AST, old: ast.AST, new: ast.AST) -> None:
    """Put another node in the place of a direct part of a node."""
    for name, value in ast.iter_fields(node):
        if value is old:
            setattr(node, name, ast.copy_location(new, old))
        elif isinstance(value, list):
            value[:] = [ast.copy_location(new, old) if part is old else part for part in value]


# --- lookups ---


class Lookups(NamedTuple):
    """A body in which some lookups are replaced by names, and the lookups by these names."""

    body: list[ast.stmt]
    expressions: dict[str, ast.expr]


def with_lookups(variables: LoopVariables) -> Lookups:
    """Take the lookups such as `table.loc[i, "x"]` out of the work, if the loop changes other parts of `table`.

    Whether it really changes only other parts is checked later: each lookup is repeated in its iteration's turn.
    """
    body = copied_tree(list(variables.body))
    namespace = variables.context.scope.variables
    containers = variables.changed - variables.given - variables.assigned
    containers = {
        name for name in containers if name in namespace and not defines(type(namespace[name]), "__missing__")
    }
    containers -= _shifted(body)
    containers -= {name for name in containers if variables.aliases_of(name) & variables.changed}
    containers -= {name for name in containers if kinds.is_figure(namespace[name])}  # The work would draw on a copy.
    constant_columns = _columns_only_read(body)
    names: dict[str, str] = {}
    expressions: dict[str, ast.expr] = {}

    def is_lookup(node: ast.AST) -> bool:
        if not isinstance(node, ast.Subscript) or not isinstance(node.ctx, ast.Load):
            return False
        container = variable_in(node)
        others = {name.id for name in free_names(node)} - {container}
        is_known = others.isdisjoint(variables.assigned | variables.changed | variables.carried.keys())
        is_free = variables.reader.cost_of(node) is Cost.NONE
        # With the same index in each iteration, only a column that the loop does not assign is likely to stay.
        is_other_column = kinds.is_table(namespace.get(container)) and ast.dump(node.slice) in constant_columns
        is_apart = is_other_column or not others.isdisjoint(variables.given)
        return container in containers and is_known and is_free and is_apart

    def lift(node: ast.AST, *, feeds_work: bool) -> None:
        feeds_work |= isinstance(node, ast.Call) and variables.reader.cost_of(_without_arguments(node)) > Cost.NONE
        for part in evaluated_parts(node):
            if feeds_work and is_lookup(part):
                assert isinstance(part, ast.expr)
                name = names.setdefault(ast.dump(part), f"<{ast.unparse(part)}>")
                expressions[name] = part
                replace_part(node, part, ast.Name(name, ast.Load()))
            else:
                lift(part, feeds_work=feeds_work)

    for statement in statements_in(body):
        if isinstance(statement, ast.For | ast.While):  # Its later lines come before its earlier ones too.
            containers -= variables.changed_by(variables.accesses(statement))
        accesses = variables.accesses(*header_of(statement))
        accesses.fits.clear()
        is_temporary = isinstance(statement, ast.Assign) and not accesses.changes
        lift(statement, feeds_work=is_temporary or isinstance(statement, ast.If))
        containers -= variables.changed_by(accesses)
    return Lookups(body, expressions)


def _columns_only_read(body: Sequence[ast.stmt]) -> set[str]:
    """Return the dumps of the texts that are an index, if the body has them in no target of an assignment."""
    subscripts = [node for statement in body for node in ast.walk(statement) if isinstance(node, ast.Subscript)]
    targets = [node for node in subscripts if not isinstance(node.ctx, ast.Load)]
    assigned = {ast.dump(part) for target in targets for part in ast.walk(target) if isinstance(part, ast.Constant)}
    indexes = [node.slice for node in subscripts if isinstance(node.slice, ast.Constant)]
    return {ast.dump(index) for index in indexes if type(index.value) is str} - assigned


def _without_arguments(call: ast.Call) -> ast.Call:
    return ast.Call(call.func, [], [])


def _shifted(body: Sequence[ast.stmt]) -> set[str]:
    """Return the containers with an index such as `i + 1`, through which iterations usually depend on each other."""
    found = set()
    for node in (node for statement in body for node in ast.walk(statement)):
        for part in ast.walk(node.slice) if isinstance(node, ast.Subscript) else ():
            match part:
                case ast.BinOp(right=ast.Constant(int())) | ast.Slice(upper=ast.Name()) | ast.Slice(lower=ast.Name()):
                    found.add(variable_in(node))
    return found


# --- statements ---


class Ahead(NamedTuple):
    """The variables of a body in which draws have statements of their own, and its statements that run ahead."""

    variables: LoopVariables
    statements: list[ast.stmt]


def with_statements_ahead(variables: LoopVariables, read: Callable[[list[ast.stmt]], LoopVariables]) -> Ahead:
    """Choose the statements that run ahead.

    Args:
        read: Returns the variables of another version of the body.
    """
    generators = {name for name in variables.generators if not variables.aliases_of(name)}
    generators -= variables.context.learned.keys()  # A library draws from these too.
    while True:
        separated = read(_with_own_draws(variables, generators)) if generators else variables
        chosen = _chosen(separated)
        others = [statement for statement in separated.body if statement not in chosen]
        # A generator that the other lines use too must give its numbers in their order.
        shared = generators & separated.accesses(*others).reads
        if not shared:
            return Ahead(separated, chosen)
        generators -= shared


def _with_own_draws(variables: LoopVariables, generators: Collection[str]) -> list[ast.stmt]:
    """Return a body in which `f(rng.choice(n))` is two statements."""
    body: list[ast.stmt] = []

    def lift(node: ast.AST) -> None:
        for part in evaluated_parts(node):
            lift(part)
            if isinstance(node, ast.Expr) and variables.accesses(node).changes - {*generators}:
                continue  # As an assignment, `out.extend(draws)` would not look like a change any more.
            if isinstance(part, ast.Call) and not variables.accesses(part).reads.isdisjoint(generators):
                name = f"<draw {len(body)}>"
                draw = ast.Assign([ast.Name(name, ast.Store())], part)
                body.append(ast.fix_missing_locations(ast.copy_location(draw, part)))
                replace_part(node, part, ast.Name(name, ast.Load()))

    for statement in copied_tree(list(variables.body)):
        if isinstance(statement, Simple | ast.If | ast.For):
            lift(statement)
        body.append(statement)
    return body


def _chosen(variables: LoopVariables) -> list[ast.stmt]:
    accesses = {statement: variables.accesses(statement) for statement in variables.body}
    chosen = []
    for statement in variables.body:
        if _can_be_undone(statement, accesses[statement], variables):
            chosen.append(statement)
    while True:
        others = variables.accesses(*(statement for statement in variables.body if statement not in chosen))
        foreign = others.assigns | others.rebinds | others.changes | others.fits | variables.changed_by(others)
        foreign |= others.reads & variables.generators
        kept = [each for each in chosen if foreign.isdisjoint(accesses[each].reads | accesses[each].assigns)]
        # Whether an iteration reaches a line must be known ahead too.
        decided = {name for each in kept for name in accesses[each].assigns}
        kept = [each for each in kept if not undecided_jumps(variables.body[: variables.body.index(each)], decided)]
        if kept == chosen:
            break
        chosen = kept
    # Only those that carry something are worth it, with those that they need.
    names = {*variables.carried, *map(decision_of, variables.body)}
    needed: list[ast.stmt] = []
    while new := [each for each in chosen if each not in needed and _provides(accesses[each], names, variables)]:
        needed += new
        names.update(name for each in new for name in accesses[each].reads | accesses[each].assigns)
    return [statement for statement in chosen if statement in needed]


def _provides(accesses: Accesses, names: set[str], variables: LoopVariables) -> bool:
    return not (accesses.assigns.isdisjoint(names) and accesses.reads.isdisjoint(variables.generators))


def _can_be_undone(statement: ast.stmt, accesses: Accesses, variables: LoopVariables) -> bool:
    if not isinstance(statement, ast.Assign | ast.AugAssign):
        return False
    if any(isinstance(node, Definition | ast.GeneratorExp) for node in ast.walk(statement)):
        return False
    if accesses.changes - variables.generators or accesses.fits or accesses.rebinds:
        return False
    # Functions find their variables in the notebook, where those of later iterations do not exist yet.
    if any(map(variables.is_inside, accesses.in_functions | accesses.in_methods)):
        return False
    if (accesses.reads & variables.carried.keys()) - variables.generators - variables.assigned:
        return False
    if not accesses.reads.isdisjoint(variables.generators):
        return all(name.startswith("<") for name in accesses.assigns)
    if isinstance(statement, ast.AugAssign):
        value = variables.context.scope.variables.get(variable_in(statement.target))
        is_scalar = kinds.package_of(value) in ("numpy", "pandas") and not hasattr(value, "__len__")
        if value is None or not (type(value) in IMMUTABLE or is_scalar):
            return False  # It may change its object in place.
    if accesses.cost is Cost.SOME and not accesses.assigns.isdisjoint(variables.carried):
        # `day += timedelta(1)` is a counter, but `total += f(x)` has the work.
        return not any(map(variables.is_inside, accesses.reads - accesses.assigns))
    return accesses.cost < Cost.HEAVY
