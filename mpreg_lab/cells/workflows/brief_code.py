"""Tells the code that only looks at values or rearranges them, and so takes no processors from the steps beside it.

This is a guess by names, which decides only time. If such code is slow after all, it competes with its neighbour.
"""

from __future__ import annotations

import ast
import builtins
import inspect
from collections.abc import Iterable, Mapping
from types import ModuleType
from typing import TypeGuard

from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.values.inspection.libraries import is_library

_REPEATS = (ast.While, ast.MatMult, ast.Await)
_LOOKS = (ast.Expr, ast.Assign, ast.Name, ast.Attribute, ast.Constant, ast.Tuple, ast.keyword, ast.expr_context)
_TEXTS = (ast.JoinedStr, ast.FormattedValue)


def is_brief(code: Iterable[ast.AST], namespace: Mapping[str, object]) -> bool:
    """Whether code calls only functions of libraries that usually take little time."""
    for part in code:
        owners = {node.value for node in ast.walk(part) if _is_stored_value(node, namespace)}
        for node in ast.walk(part):
            if isinstance(node, _REPEATS):
                return False
            if isinstance(node, ast.Name) and node not in owners and _is_own_code(namespace.get(node.id)):
                return False  # It can also be passed, as in `df.apply(fit)`.
            if isinstance(node, ast.Call) and not _is_brief_call(node.func, namespace):
                return False
    return True


def is_instant(code: Iterable[ast.AST], namespace: Mapping[str, object]) -> bool:
    """Whether code only takes a look at values, as `df.head()` and `print(len(df), df.shape)` do."""
    nodes = [node for part in code for node in ast.walk(part)]
    if not all(map(_only_looks, nodes)):
        return False
    return not any(_is_own_code(namespace.get(node.id)) for node in nodes if isinstance(node, ast.Name))


def _only_looks(node: ast.AST) -> bool:
    match node:
        case ast.Call(ast.Name(name) | ast.Attribute(attr=name)):
            return bool(conventions.only_looks(name))
        case ast.Subscript(slice=ast.Constant(), ctx=ast.Load()):
            return True
    return isinstance(node, _LOOKS + _TEXTS)


def _is_stored_value(node: ast.AST, namespace: Mapping[str, object]) -> TypeGuard[ast.Attribute]:
    """Whether code reads a plain value from an object, as `config.depth` does."""
    if not (isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name)):
        return False
    value = inspect.getattr_static(namespace.get(node.value.id), node.attr, None)
    return type(value) in (int, float, bool, str, list, tuple, dict)


def _is_own_code(value: object) -> bool:
    """Whether a value is a function, a class, an object or a module of the user."""
    if isinstance(value, ModuleType):
        return not is_library(value.__name__)
    if not is_library(type(value).__module__):
        return True
    module = getattr(value, "__module__", None) if callable(value) else None
    return isinstance(module, str) and not is_library(module)


def _is_brief_call(function: ast.expr, namespace: Mapping[str, object]) -> bool:
    if isinstance(function, ast.Attribute):
        name = function.attr
    elif isinstance(function, ast.Name) and (function.id in namespace or hasattr(builtins, function.id)):
        name = function.id
    else:
        return False  # The cell defines it, or the cluster has it.
    if name[0].isupper():  # A class of a library, such as a model, keeps its parameters.
        return True
    known = (
        conventions.is_repeatable,
        conventions.is_cheap_method,
        conventions.prints,
        conventions.plots,
        conventions.edits_figure,
        conventions.opens_figure,
        conventions.closes_figure,
        conventions.passes_over_data,
        catalog.reads_clock,
    )
    return any(fact(name) for fact in known)
