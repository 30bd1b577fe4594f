"""Lifts a comprehension out of a line of the notation, such as `model = train([load(f) for f in files])`.

Only a step that runs statements can be the rest of a loop. So the whole line, or the argument that has the
comprehension, becomes such a step. The notation would evaluate some of these arguments in the notebook. Their calls
are *moved* to the nodes, which have only copies of the notebook's objects, and none of its other state.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from pathlib import PurePath
from types import ModuleType
from typing import Any

from mpreg_lab.cells.reading.effects import position_of
from mpreg_lab.cells.reading.scopes import assigned_names, free_names
from mpreg_lab.cells.reading.trees import at, copied_tree
from mpreg_lab.cells.workflows.loops.verdicts import Loop
from mpreg_lab.cells.workflows.statements import free_name
from mpreg_lab.cells.workflows.syntax import Line, Source
from mpreg_lab.libraries import catalog
from mpreg_lab.values.comparing.object_parts import parts_of
from mpreg_lab.values.comparing.sharing import kinds_without_parts
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref
from mpreg_lab.workflow.steps.blocks import VALUE, run_block
from mpreg_lab.workflow.steps.containers import TemporaryList

from .code import function_of, without_stages

_CALL = "<call>"
_PLOTS = ("plot", "hist", "boxplot", "plotting")
"""The attributes by which tables reach the current figure."""
_MOST_PARTS = 1000
"""The search for a generator ends here. A node still notices each change that it has missed."""


def is_moved(line: Line, value: ast.expr, comprehension: ast.expr) -> bool:
    """Whether the notebook would evaluate a comprehension in the value of a line."""
    if isinstance(value, ast.Call) and isinstance(comprehension, ast.Call) and comprehension in value.args:
        return False  # `map` makes its calls when the step reads it.
    todo: list[ast.AST] = [line.expression]
    while todo:
        node = todo.pop()
        if _is_copy(node, comprehension):
            return True
        if not isinstance(node, ast.Lambda):  # The notation sends these to nodes.
            todo += ast.iter_child_nodes(node)
    return False


def _is_copy(node: ast.AST, original: ast.expr) -> bool:
    return type(node) is type(original) and isinstance(node, ast.expr) and position_of(node) == position_of(original)


def has_state(value: object) -> bool:
    """Whether a value is known to have a random generator or an iterator, which each use advances."""
    parts = [value]
    for position, part in enumerate(parts):
        if position == _MOST_PARTS:
            break
        if is_generator_class(type(part)) or isinstance(part, Iterator):
            return True
        # A model has used its generator for the fit. Another fit is a change that its name shows.
        if isinstance(part, ModuleType) or hasattr(type(part), "fit"):
            continue
        if isinstance(part, type):
            parts += [each for each in vars(part).copy().values() if isinstance(each, Iterator)]
        else:
            parts += [each for _, each in parts_of(part, most=_MOST_PARTS)]
    return False


def enclosing(value: ast.expr, comprehension: ast.expr) -> list[ast.expr]:
    """Return the expressions in a value that contain a comprehension, from the largest to the comprehension itself."""
    found = [node for node in ast.walk(value) if isinstance(node, ast.expr) and comprehension in ast.walk(node)]
    return found[1:]


def moved_argument(line: Line, value: ast.expr, comprehension: ast.expr, length: int | None) -> ast.expr | None:
    """Return what the notebook would evaluate with a comprehension. None: no reference can take its place.

    Args:
        length: The number of its items, if that is known.
    """
    unpacked = [node.value for node in ast.walk(value) if isinstance(node, ast.keyword) and node.arg is None]
    for node in enclosing(value, comprehension):
        if node in unpacked:
            return None
        if isinstance(node, ast.Starred):
            is_list = node.value is comprehension and isinstance(comprehension, ast.ListComp) and length is not None
            return node if is_list else None
        if line.uses.keys().isdisjoint(name.id for name in free_names(node)):
            return node
    return None


def is_only_joined(
    argument: ast.expr, loops: Sequence[Loop], variables: Mapping[str, Any], items: Mapping[str, Iterable[Any]]
) -> bool:
    """Whether an argument only puts the results of stages and plain values together, as `pd.concat([...])` does.

    Args:
        items: The values of those loop variables that are known.
    """
    rest = without_stages(argument, loops)
    levels = [node for node in ast.walk(rest) if isinstance(node, ast.comprehension)]
    of_loops = {name for level in levels for name in assigned_names(level.target)}
    for level in levels:
        level.iter, level.ifs = ast.Constant(None), []
    for node in ast.walk(rest):
        if isinstance(node, ast.Attribute) and node.attr in _PLOTS:
            return False
        if not isinstance(node, ast.Name) or not isinstance(node.ctx, ast.Load):
            continue
        values = items.get(node.id) if node.id in of_loops else [variables.get(node.id)]
        if values is None or not all(map(_is_plain, values)):
            return False
    return True


def _is_plain(value: Any) -> bool:
    if type(value) is tuple:
        return all(map(_is_plain, value))
    if type(value) is ModuleType:
        return bool(catalog.has_plain_containers(value.__name__))
    return type(value) in kinds_without_parts() or isinstance(value, PurePath)


def with_references(line: Line, references: Mapping[ast.expr, object]) -> dict[str, object]:
    """Let a line use other values in place of some of its arguments. Return the variables that its code then needs."""
    variables: dict[str, object] = {}
    replaced: dict[ast.AST, ast.AST] = {}
    for argument, reference in references.items():
        name = f"<argument {len(variables)}>"
        variables[name] = reference
        for node in ast.walk(line.expression):
            if _is_copy(node, argument):
                replaced[node] = at(argument, ast.Name(name, ast.Load()))
    _replace_in(line, replaced)
    return variables


def with_lifted_arguments(line: Line, fan_outs: Mapping[ast.expr, str]) -> dict[str, object]:
    """Let each item of a fan-out refer to the steps of some calls in its arguments, instead of making these."""
    names = {position_of(call): name for call, name in fan_outs.items()}
    replaced: dict[ast.AST, ast.AST] = {}
    for node in ast.walk(line.expression):
        if isinstance(node, ast.Call) and position_of(node) in names:
            replaced[node] = at(node, ast.Call(ast.Name(f"<{names[position_of(node)]}>", ast.Load()), [], []))
    _replace_in(line, replaced)
    return {f"<{name}>": partial(next, _members(name)) for name in names.values()}


def without_call(line: Line) -> dict[str, object]:
    """Keep the notebook from evaluating any part of a line, whose step will be replaced."""
    line.function, line.is_expression, line.inner_steps, line.local_calls = SENT_FUNCTION, False, 0, []
    line.compile(ast.Name(_CALL, ast.Load()))
    return {_CALL: ((run_block,), (), {})}


def _replace_in(line: Line, replaced: Mapping[ast.AST, ast.AST]) -> None:
    moved = {inner for node in replaced for inner in ast.walk(node)}
    line.local_calls = [call for call in line.local_calls if call not in moved]
    line.compile(copied_tree(line.expression, replaced))


def _members(fan_out: str) -> Iterator[Ref]:
    return (Ref(f"{fan_out}[{position}]") for position in count())


def assignment_of(statement: ast.stmt, expression: ast.expr) -> list[ast.stmt]:
    """Return the code of a step that evaluates an expression of a statement."""
    return [at(statement, ast.Assign([ast.Name(VALUE, ast.Store())], expression))]


def block_of(
    source: Source,
    title: str,
    body: Sequence[ast.stmt],
    names: Iterable[str],
    variables: Mapping[str, Any],
    runner: Callable[..., Any] = run_block,
) -> tuple[partial[Any], dict[str, Any]]:
    """Return the function and the keyword arguments of a step that runs code with some variables."""
    known: Collection[str] = sorted(variables.keys() & {*names})
    modules = {name: variables[name] for name in known if type(variables[name]) is ModuleType}
    inputs = {name: variables[name] for name in known if name not in modules}
    inputs |= {name: list(value) for name, value in inputs.items() if isinstance(value, TemporaryList)}
    return function_of(runner, free_name(title, ()), body, VALUE, source.compiled([]), modules), inputs
