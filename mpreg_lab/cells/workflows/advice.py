"""Rewrites a line so that a call in its arguments, which the notebook makes, becomes a step or a fan-out.

    total = sum([fetch(n) for n in ns])   ->   fetch_1 = [fetch(n) for n in ns]
                                               total = sum(fetch_1)

The new lines make the same calls as the old one, and give its result. In doubt, there is no advice.
"""

from __future__ import annotations

import ast
from collections.abc import Collection, Mapping, Sequence
from itertools import count, pairwise

from mpreg_lab.cells.reading.effects import Reader, position_of
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Existing, reach, union
from mpreg_lab.cells.reading.scopes import assigned_names, names_in
from mpreg_lab.cells.reading.trees import Comprehension, copied_tree

from .rewriting import call_place, has_work, statements_of, with_options
from .syntax import Source

_READS_ALL = frozenset(("sum", "min", "max", "sorted", "list", "tuple", "set", "dict"))
_LISTS_ITEMS = frozenset(("range", "len", "zip", "enumerate", "sorted", "items", "keys", "values"))
_LONGEST = 160
"""A longer line has large literals, and a part of it would be of no use."""


def advice_for(source: Source, call: ast.Call, namespace: Mapping[str, object]) -> tuple[str, ...]:
    """Return the two lines that replace the line of a call. Empty: none are certain to give its result."""
    statements = statements_of(source, namespace)
    names = {name for each in statements for name in names_in(each.node)}
    for written in statements:
        node = written.node
        if not isinstance(node, ast.Assign | ast.Expr) or not (path := _path_to(call, node)):
            continue
        if not _can_move(node, path[-1], namespace):
            return ()
        owner, place = call_place(node)
        setattr(owner, place, with_options(getattr(owner, place), written.options))
        lines = _rewritten(_path_to(call, node), {*namespace, *names, *source.words(node)}, namespace)
        return lines if all(len(line) <= _LONGEST for line in lines) else ()
    return ()


def _path_to(call: ast.Call, node: ast.AST) -> list[ast.AST]:
    """Return the nodes from one down to a call of another tree of the same text. Empty: it is not inside."""
    if isinstance(node, ast.Call) and position_of(node) == position_of(call):
        return [node]
    for child in ast.iter_child_nodes(node):
        if path := _path_to(call, child):
            return [node, *path]
    return []


def _can_move(statement: ast.Assign | ast.Expr, call: ast.AST, namespace: Mapping[str, object]) -> bool:
    """Whether a call does the same on copies, and after the other calls that the notebook makes for its line."""
    reader = Reader(Existing(namespace), names_in(statement))
    effects = reader.read(statement, is_shown=True)
    if call in effects.local or effects.unmentioned or effects.acts & {Act.DRAWS, Act.SEEDS, Act.NEEDS_FRONTEND}:
        return False
    if any(isinstance(node, ast.NamedExpr) for node in ast.walk(statement)):
        return False
    used = union(value for name, value in reader.variables.items() if name not in effects.certain)
    if not reach(used).isdisjoint(effects.changes | effects.hidden):
        return False
    if Act.WRITES_FILE not in effects.acts and not any(access.writes for access in effects.accesses):
        return True
    calls = [node for node in ast.walk(statement) if isinstance(node, ast.Call)]
    return all(_are_nested(call, other) or not has_work(other) for other in calls)


def _are_nested(first: ast.AST, second: ast.AST) -> bool:
    return first in ast.walk(second) or second in ast.walk(first)


def _rewritten(path: Sequence[ast.AST], taken: Collection[str], namespace: Mapping[str, object]) -> tuple[str, ...]:
    statement, call = path[0], path[-1]
    assert isinstance(call, ast.Call)
    if any(_may_skip(parent, child) for parent, child in pairwise(path)):
        return ()
    step = _free_name(ast.unparse(call.func).rpartition(".")[2], taken)
    loops = [node for node in path if isinstance(node, Comprehension) and node.generators[0].iter not in path]
    if not loops:
        return f"{step.id} = {ast.unparse(call)}", ast.unparse(copied_tree(statement, {call: step}))
    loop = loops[0]
    if len(loops) > 1 or any(level in path for level in loop.generators):
        return ()
    if isinstance(loop, ast.GeneratorExp) and not _reads_all(path[path.index(loop) - 1], namespace):
        return ()
    item = _free_name("each", {*taken, step.id}) if "each" in taken else ast.Name("each", ast.Load())
    if (rest := _over_results(loop, call, step, item, namespace)) is None:
        return ()
    fan_out = ast.ListComp(call, loop.generators)
    return f"{step.id} = {ast.unparse(fan_out)}", ast.unparse(copied_tree(statement, {loop: rest}))


def _over_results(
    loop: Comprehension, call: ast.Call, step: ast.Name, item: ast.Name, namespace: Mapping[str, object]
) -> ast.expr | None:
    """Return a comprehension that takes the results of its call from a fan-out. None: it cannot."""
    if isinstance(loop, ast.ListComp | ast.GeneratorExp) and loop.elt is call:
        return step
    rest = copied_tree(loop, {call: item})
    used = {name for part in ast.iter_child_nodes(rest) if isinstance(part, ast.expr) for name in names_in(part)}
    first = loop.generators[0]
    if used.isdisjoint(name for level in loop.generators for name in assigned_names(level.target)):
        rest.generators = [ast.comprehension(item, step, [], 0)]
    elif len(loop.generators) == 1 and not first.ifs and _is_repeatable(first.iter) and "zip" not in namespace:
        pairs = ast.Call(ast.Name("zip", ast.Load()), [first.iter, step], [])
        rest.generators = [ast.comprehension(ast.Tuple([first.target, item], ast.Store()), pairs, [], 0)]
    else:
        return None
    return rest


def _may_skip(parent: ast.AST, child: ast.AST) -> bool:
    """Whether Python may evaluate an expression without this part of it."""
    match parent:
        case ast.IfExp():
            return child is not parent.test
        case ast.BoolOp():
            return child is not parent.values[0]
        case ast.Compare():
            return child in parent.comparators[1:]
    return False


def _reads_all(consumer: ast.AST, namespace: Mapping[str, object]) -> bool:
    match consumer:
        case ast.Call(ast.Name(name)):
            return name in _READS_ALL and name not in namespace
    return False


def _is_repeatable(iterable: ast.expr) -> bool:
    """Whether an expression gives the same items again. Lines that use up an iterator get no advice anyway."""
    called = [ast.unparse(node.func) for node in ast.walk(iterable) if isinstance(node, ast.Call)]
    return all(name.rpartition(".")[2] in _LISTS_ITEMS for name in called)


def _free_name(stem: str, taken: Collection[str]) -> ast.Name:
    names = (f"{stem}_{number}" for number in count(1))
    return ast.Name(next(name for name in names if name not in taken), ast.Load())
