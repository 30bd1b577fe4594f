"""Tells from the text of one function whether it changes only the objects that it has made.

    def words(text):           def tag(tags):
        found = []                 tags.append("new")  # This list is that of the caller.
        found.append(text)

The reader of effects finds out much more, but only for the calls that it sees. Libraries call functions too.
A line moves to a node because of the answer, so the thresholds are low: see `libraries.calls`.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator

from mpreg_lab.libraries.calls import Certainty, arguments_of, change_of_owner, changed_arguments, shape_of

from .scopes import Definition
from .set_flow import name_of

_INDEXERS = ("loc", "iloc", "at", "iat")
_RETURN_PARTS = ("get", "setdefault", "pop", "getattr", "next", "min", "max", "asarray", "reshape", "ravel", "vars")
_CONSTRUCTORS = ("__init__", "__post_init__")


def changed_by(definition: Definition, modules: frozenset[str]) -> Iterator[ast.expr]:
    """Yield the expressions whose objects a function may change, unless it has made them.

    Args:
        modules: The variables that have modules. `np.append(a, b)` does not change `np`.
    """
    own = _own_since(definition)
    for node in ast.walk(definition):
        for target in _targets_of(node, modules):
            changed = target.value if isinstance(target, ast.Attribute) and target.attr in _INDEXERS else target
            is_own = isinstance(changed, ast.Name) and own.get(changed.id, changed.lineno + 1) <= changed.lineno
            if not is_own and not _is_new(changed):
                yield changed


def _targets_of(node: ast.AST, modules: frozenset[str]) -> Iterator[ast.expr]:
    match node:
        case ast.Subscript(value, ctx=ast.Store() | ast.Del()) | ast.Attribute(value, ctx=ast.Store() | ast.Del()):
            yield value
        case ast.AugAssign(ast.Name() as target):
            yield target
        case ast.Call(function):
            owner = function.value if isinstance(function, ast.Attribute) else None
            is_method = owner is not None and getattr(owner, "id", "") not in modules
            # As if its result were used. Otherwise, any line such as `out.flush()` would count.
            shape = shape_of(node, name_of(function), is_method=is_method)
            arguments = arguments_of(node)
            yield from (arguments[place] for place in changed_arguments(shape, Certainty.POSSIBLE))
            if owner is not None and change_of_owner(shape).certainty >= Certainty.UNLIKELY:
                yield owner


def _own_since(definition: Definition) -> dict[str, int]:
    """Return the variables that have only new objects, each with the line from which that holds."""
    nodes = list(ast.walk(definition))
    with_new: set[ast.AST] = {node.target for node in nodes if isinstance(node, ast.AugAssign)}
    since: dict[str, int] = {}
    parameters = [node.arg for node in nodes if isinstance(node, ast.arg)]
    statements = [] if isinstance(definition, ast.Lambda) else definition.body
    for node in nodes:
        match node:
            case ast.Assign([ast.Name(name) as target], value) | ast.AnnAssign(ast.Name(name) as target, value=value):
                if value is None or _is_new(value):
                    with_new.add(target)
                    if name not in parameters:
                        since[name] = 0
                    elif node in statements:  # `df = df.copy()`
                        since.setdefault(name, (node.end_lineno or node.lineno) + 1)
    if parameters and getattr(definition, "name", "") in _CONSTRUCTORS:
        since[parameters[0]] = 0
    stores = [node for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]
    others = {node.id for node in stores if node not in with_new}
    others.update(name for node in nodes if isinstance(node, ast.Global | ast.Nonlocal) for name in node.names)
    return {name: line for name, line in since.items() if name not in others}


def _is_new(value: ast.expr) -> bool:
    if isinstance(value, ast.Call):
        return name_of(value.func) not in _RETURN_PARTS
    displays = ast.List | ast.Dict | ast.Set | ast.ListComp | ast.DictComp | ast.SetComp
    return isinstance(value, displays | ast.Constant | ast.JoinedStr | ast.BinOp | ast.UnaryOp | ast.Compare)
