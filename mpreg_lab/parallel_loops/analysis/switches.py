"""Decides tests such as `if show:` in the functions that a loop calls, from the arguments and the global variables.

The answer is a guess, because other code can call the same function. The check of the work corrects it.
"""

from __future__ import annotations

import ast
import inspect
import operator
from collections.abc import Collection, Mapping, Sequence
from types import FunctionType
from typing import Any

_UNKNOWN: Any = object()
_PLAIN = (bool, int, float, str, type(None))
_COMPARISONS: dict[type, Any] = {
    ast.Is: operator.is_,
    ast.IsNot: operator.is_not,
    ast.Eq: operator.eq,
    ast.NotEq: operator.ne,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
}


class Switches:
    """The calls of one loop.

    Args:
        nodes: All nodes of the loop.
        unknown: The variables that it assigns.
    """

    def __init__(self, nodes: Sequence[ast.AST], namespace: Mapping[str, Any], unknown: Collection[str]) -> None:
        self._calls = [node for node in nodes if isinstance(node, ast.Call)]
        self._unknown = unknown
        self._known = {name: value for name, value in namespace.items() if name not in unknown}

    def values_in(self, function: FunctionType, assigned: Collection[str]) -> dict[str, Any]:
        """Return the variables of a function that are the same in all of these calls, except those that it assigns."""
        names = {*function.__code__.co_names} - {*function.__code__.co_varnames, *self._unknown}
        values = {name: function.__globals__.get(name, _UNKNOWN) for name in names}
        calls = [call for call in self._calls if ast.unparse(call.func).rpartition(".")[2] == function.__name__]
        arguments = [self._arguments(function, call) for call in calls]
        for name, value in arguments[0].items() if arguments else ():
            if all(other.get(name, _UNKNOWN) is value for other in arguments):
                values[name] = value
        return {name: value for name, value in values.items() if name not in assigned}

    def _arguments(self, function: FunctionType, call: ast.Call) -> Mapping[str, Any]:
        keywords = {each.arg: _value_of(each.value, self._known) for each in call.keywords if each.arg}
        if len(keywords) < len(call.keywords) or any(isinstance(each, ast.Starred) for each in call.args):
            return {}
        positional = [_value_of(each, self._known) for each in call.args]
        if function.__code__.co_varnames[:1] in (("self",), ("cls",)):
            positional.insert(0, _UNKNOWN)
        try:
            bound = inspect.signature(function, follow_wrapped=False).bind(*positional, **keywords)
        except TypeError:
            return {}
        bound.apply_defaults()
        return bound.arguments


def truth_of(test: ast.expr, values: Mapping[str, Any]) -> bool | None:
    """Return the outcome of a test. None: it depends on more than these variables."""
    match test:
        case ast.UnaryOp(ast.Not(), operand):
            truth = truth_of(operand, values)
            return None if truth is None else not truth
        case ast.BoolOp(kind, operands):
            truths = [truth_of(operand, values) for operand in operands]
            decisive = isinstance(kind, ast.Or)
            if decisive in truths:
                return decisive
            return None if None in truths else not decisive
        case ast.Compare(left, [comparison], [right]) if type(comparison) in _COMPARISONS:
            sides = _value_of(left, values), _value_of(right, values)
            try:
                return None if _UNKNOWN in sides else bool(_COMPARISONS[type(comparison)](*sides))
            except TypeError:
                return None
    value = _value_of(test, values)
    return None if value is _UNKNOWN else bool(value)


def with_guards_as_branches(body: list[ast.stmt]) -> list[ast.stmt]:
    """Return a body in which the statements after `if not show: return` are the `else` of that test."""
    for position, statement in enumerate(body):
        match statement:
            case ast.If(test, [*_, ast.Return()] as guarded, []):
                return [*body[:position], ast.If(test, guarded, with_guards_as_branches(body[position + 1 :]))]
    return body


def _value_of(node: ast.expr, values: Mapping[str, Any]) -> Any:
    if isinstance(node, ast.Constant):
        return node.value
    value = values.get(getattr(node, "id", ""), _UNKNOWN)
    return value if type(value) in _PLAIN else _UNKNOWN
