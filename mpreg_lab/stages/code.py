"""Writes the code of a divided loop: that which lists its items, that of each stage, and that of the rest."""

from __future__ import annotations
import __future__

import ast
import builtins
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import CodeType, FunctionType
from typing import Any, cast

from mpreg_lab.cells.reading.trees import at, copied_tree, load, target_of
from mpreg_lab.cells.workflows.loops.division import Division, Head, Piece, Reduction, Stage
from mpreg_lab.cells.workflows.loops.verdicts import Loop
from mpreg_lab.workflow.steps.blocks import VALUE

from .excerpts import excerpt_of
from .items import ADD, CHECKED
from .running import replay_name


def function_of(
    runner: Callable[..., Any],
    title: str,
    body: Sequence[ast.stmt],
    outputs: str | tuple[str, ...],
    like: CodeType,
    definitions: Mapping[str, object],
) -> partial[Any]:
    """Return the function of a step that runs statements, as `run_block` does.

    Args:
        like: Code of the same cell, which has the name of its file and its flags.
        definitions: The modules, and the functions and classes of the cell, that the statements use.
    """
    # A function is sent and compared with those of its global variables that it names.
    no_parameters = ast.arguments([], [], None, [], [], None, [])
    mention = ast.Lambda(no_parameters, ast.List([load(name) for name in sorted(definitions)], ast.Load()))
    module = ast.Module([at(body[0], ast.Expr(mention)), *body], [])
    flags = like.co_flags & __future__.annotations.compiler_flag
    code = compile(ast.fix_missing_locations(module), like.co_filename, "exec", flags, dont_inherit=True)
    variables = {"__name__": "__main__", "__builtins__": builtins, **definitions}
    function = partial(runner, FunctionType(code, variables), outputs)
    vars(function)["__name__"] = title
    return function


def listing_code(division: Division) -> list[ast.stmt]:
    """Return the heads of a loop, with a body that only reports the values of the loop variables."""
    first = division.listing[0].statements[0]
    body: list[ast.stmt] = [at(first, ast.Expr(ast.Call(load(ADD), [*map(load, division.variables)], [])))]
    for piece in reversed(division.listing):
        statement = copied_tree(piece.statements[0])
        _check_operands(statement)
        if isinstance(piece, Head):
            vars(statement)["body"] = body
            body = []
        body.insert(0, statement)
    return body


def _check_operands(statement: ast.stmt) -> None:
    """Let `CHECKED` see each existing object that a statement may iterate over, and each final iterable."""

    def checked(node: ast.expr, *, is_iterated: bool = False) -> ast.expr:
        is_new = not isinstance(node, ast.Name | ast.Attribute | ast.Subscript)
        if is_new and not is_iterated:
            return node
        return at(node, ast.Call(load(CHECKED), [node, ast.Constant(is_new), ast.Constant(is_iterated)], []))

    for node in list(ast.walk(statement)):
        match node:
            case ast.For() | ast.comprehension():
                node.iter = checked(node.iter, is_iterated=True)
            case ast.Call(function):
                keeps_order = getattr(function, "id", "") in ("enumerate", "zip", "list", "tuple")
                node.args = [
                    checked(each, is_iterated=keeps_order and type(each) is not ast.Starred) for each in node.args
                ]
            case ast.Starred(ctx=ast.Load()) | ast.Assign():
                node.value = checked(node.value)
            case ast.Compare():
                node.comparators = list(map(checked, node.comparators))


def brief_lines(stage: Stage) -> list[Piece]:
    """Return the lines that a stage repeats for itself, in order."""
    found: list[Piece] = [stage]
    seen: set[Piece] = set()
    for piece in found:
        found += [each for each in dict.fromkeys(piece.inputs.values()) if type(each) is Piece and each not in seen]
        seen.update(piece.inputs.values())
    return sorted(found[1:], key=lambda piece: (piece.statements[0].lineno, piece.statements[0].col_offset))


def stage_code(stage: Stage, keywords: Mapping[Stage, str]) -> list[ast.stmt]:
    """Return the statements that leave the result of a stage in VALUE.

    Args:
        keywords: The variable that has the result of each stage.
    """
    first = stage.statements[0]
    if isinstance(stage, Reduction):
        source = load(keywords[stage.needs[0]])
        call = ast.Call(load(excerpt_of.__name__), [source, ast.Constant(cast(Any, stage.wanted))], [])
        found = ast.ImportFrom(excerpt_of.__module__, [ast.alias(excerpt_of.__name__)], 0)
        return [at(first, found), at(first, ast.Assign([target_of([VALUE])], call))]
    body = [piece.statements[0] for piece in brief_lines(stage)]
    for name, piece in stage.inputs.items():
        if isinstance(piece, Stage):
            value: ast.expr = load(keywords[piece])
            if len(piece.outputs) > 1:
                value = ast.Subscript(value, ast.Constant(piece.outputs.index(name)), ast.Load())
            body.append(at(first, ast.Assign([target_of([name])], value)))
    nested: dict[ast.AST, ast.AST] = {
        each.expression: at(each.expression, load(keywords[each])) for each in stage.nested if each.expression
    }
    body += copied_tree(stage.statements, nested)
    values: list[ast.expr] = [*map(load, stage.outputs)]
    result = values[0] if len(values) == 1 else ast.Tuple(values, ast.Load())
    return [*body, at(first, ast.Assign([target_of([VALUE])], result))]


def rest_code(loop: Loop, number: int) -> ast.AST:
    """Return a loop that takes the results of its stages where they are ready."""
    division = loop.division

    def replay(attribute: str) -> ast.expr:
        return ast.Attribute(load(replay_name(number)), attribute, ast.Load())

    replaced: dict[ast.AST, ast.AST] = {}
    nested = {each for stage in division.stages for each in stage.nested}
    for index, stage in enumerate(division.stages):
        if stage in nested or isinstance(stage, Reduction):
            continue
        taken: ast.expr = ast.Call(replay("take"), [ast.Constant(index + division.reduces(stage))], [])
        first, *others = stage.statements
        if stage.expression is None:
            assignment = ast.Assign([target_of(stage.outputs)], taken)
            replaced[first] = at(first, ast.If(replay("is_ready"), [assignment], stage.statements))
            replaced |= {line: at(line, ast.Pass()) for line in others}
            continue
        if len(stage.outputs) > 1:
            # `(take(0)[0], table := take(0)[1])[0]` also assigns what the call has changed in place.
            parts: list[ast.expr] = [ast.Subscript(taken, ast.Constant(0), ast.Load())]
            for position, name in enumerate(stage.outputs[1:], 1):
                part = ast.Subscript(taken, ast.Constant(position), ast.Load())
                parts.append(ast.NamedExpr(ast.Name(name, ast.Store()), part))
            taken = ast.Subscript(ast.Tuple(parts, ast.Load()), ast.Constant(0), ast.Load())
        replaced[stage.expression] = at(first, ast.IfExp(replay("is_ready"), taken, stage.expression))

    enters = ast.Call(replay("enter"), [*map(load, division.variables)], [])
    if not isinstance(loop.node, ast.For):
        comprehension = copied_tree(loop.node, replaced)
        if isinstance(loop.written, ast.Call) and isinstance(comprehension, ast.GeneratorExp):
            return _as_map(comprehension, enters)
        comprehension.generators[-1].ifs.append(at(comprehension, enters))
        return comprehension
    assert division.first is not None
    line = copied_tree(division.first, replaced)
    replaced[division.first] = at(line, ast.If(enters, [line], [ast.Continue()]))
    return copied_tree(loop.node, replaced)


def without_stages(code: ast.AST, loops: Sequence[Loop]) -> ast.AST:
    """Return what is left of some code without the stages of its loops. It can be read, but not compiled."""
    replaced: dict[ast.AST, ast.AST] = {}
    for loop in loops:
        stages = loop.division.stages
        parts = [part for stage in stages for part in ([stage.expression] if stage.expression else stage.statements)]
        replaced[loop.written] = copied_tree(loop.node, dict.fromkeys(parts, ast.Constant(None)))
    return copied_tree(code, replaced)


def _as_map(generator: ast.GeneratorExp, enters: ast.expr) -> ast.expr:
    """Turn the generator that stands for a `map` back into one, because StopIteration is an error in a generator."""
    (level,) = generator.generators
    parameters = [ast.arg(node.id) for node in ast.walk(level.target) if isinstance(node, ast.Name)]
    iterables = [level.iter]
    if len(parameters) > 1:
        assert isinstance(level.iter, ast.Call)  # It is `zip`.
        iterables = level.iter.args
    # Only an option leaves out items, and a `map` has none. So `enters` is true.
    body = ast.BoolOp(ast.And(), [enters, generator.elt])
    function = ast.Lambda(ast.arguments([], parameters, None, [], [], None, []), body)
    return at(generator, ast.Call(load("map"), [function, *iterables], []))
