"""Arguments that call a placed function. They become steps, so that the call runs on its nodes.

The notebook evaluates all other arguments. So it still evaluates the rest of these, such as the next item in
`predict(next(items)) + 1`: a step would take it from a copy. If that is not possible, it evaluates the whole argument,
and a warning names the function.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Collection, Iterator

from mpreg_lab.cells.reading.scopes import root_of
from mpreg_lab.cells.reading.trees import Comprehension
from mpreg_lab.libraries import conventions
from mpreg_lab.libraries.calls import Certainty, change_by_method

_PARTS = (ast.Call, ast.Attribute, ast.Subscript, ast.IfExp, ast.BoolOp, Comprehension)


def called_in(node: ast.AST, *, is_consumed: bool = False) -> Iterator[ast.expr]:
    """Yield the functions that have been called when an expression has its value. `map` alone calls none yet."""
    if isinstance(node, ast.Lambda):
        return
    consumes = False
    if isinstance(node, ast.Call):
        yield node.func
        name = _name_of(node)
        consumes = bool(conventions.reads_items(name))
        applied = [keyword.value for keyword in node.keywords if consumes and keyword.arg == "key"]
        is_applied = is_consumed and conventions.applies_lazily(name)
        if is_applied or conventions.applies_function(getattr(node.func, "attr", "")):
            applied += node.args[:1]
        for function in applied:
            yield from called_in(function.body) if isinstance(function, ast.Lambda) else [function]
    for child in ast.iter_child_nodes(node):
        yield from called_in(child, is_consumed=consumes)


def consumes_map(call: ast.Call) -> bool:
    """Whether a call is like `list(map(predict, items))`, whose argument cannot be evaluated apart from it."""
    return any(isinstance(each, ast.Call) and conventions.applies_lazily(_name_of(each)) for each in call.args)


def parts_for_notebook(node: ast.expr, placed: Collection[ast.expr]) -> list[ast.expr] | None:
    """Return the parts of an argument that the notebook evaluates for its step. None: it must evaluate all of it.

    Args:
        placed: The names of the placed functions in it.
    """
    parts: list[ast.expr] = []
    todo: list[ast.AST] = [node]
    while todo:
        part = todo.pop()
        if isinstance(part, _PARTS) and not any(inner in placed for inner in ast.walk(part)):
            parts.append(part)
            continue
        once, others = _children(part)
        if isinstance(part, ast.Call) and _changes_owner(part) and part.func not in placed:
            return None
        if any(_may_change_state(inner, placed) for other in others for inner in ast.walk(other)):
            return None
        todo += reversed(once)
    return parts


def _children(node: ast.AST) -> tuple[list[ast.AST], list[ast.AST]]:
    """Return the children that are evaluated exactly once with a node, and the others."""
    children = list(ast.iter_child_nodes(node))
    match node:
        case ast.Call(func=ast.Attribute() as method):
            owners = [] if isinstance(root_of(method), ast.Name) else [method.value]
            return [*owners, *children[1:]], []
        case ast.Lambda():
            return [], children
        case ast.IfExp() | ast.BoolOp():
            first, *others = [child for child in children if isinstance(child, ast.expr)]
            return [first], [*others]
        case ast.Compare():
            return [node.left, node.comparators[0]], [*node.comparators[1:]]
        case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
            loop = node.generators[0]
            return [loop.iter], [*loop.ifs, *(child for child in children if child is not loop)]
    return children, []


def _changes_owner(call: ast.Call) -> bool:
    """Whether a call is like `rows.append(predict(x))`, which in a step would change a copy."""
    method = getattr(call.func, "attr", "")
    return change_by_method(method).is_of_items(Certainty.POSSIBLE) or bool(conventions.hands_over(method))


def _may_change_state(node: ast.AST, placed: Collection[ast.expr]) -> bool:
    """Whether a node is a call that may change a value of the notebook, such as `rng.random()`."""
    if not isinstance(node, ast.Call) or node.func in placed or not isinstance(root_of(node.func), ast.Name):
        return False
    name = _name_of(node)
    return name == "next" or not hasattr(builtins, name)


def _name_of(call: ast.Call) -> str:
    return call.func.id if isinstance(call.func, ast.Name) else ""
