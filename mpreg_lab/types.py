"""Distinct types for strings with different meanings, sets of simple types, and the type variables of results."""

from typing import TYPE_CHECKING, Any, Never, NewType, TypeVar

# With its default, `CallFuture` is a complete annotation. Type checkers bring `typing_extensions` along.
if TYPE_CHECKING:
    import typing_extensions

    Result = typing_extensions.TypeVar("Result", default=Any)
    Fallback = typing_extensions.TypeVar("Fallback", default=Never)  # the value of `on_error`
if not TYPE_CHECKING:
    Result = TypeVar("Result")
    Fallback = TypeVar("Fallback")

ClusterId = NewType("ClusterId", str)
NodeName = NewType("NodeName", str)
FunctionName = NewType("FunctionName", str)
Resource = NewType("Resource", str)
StepName = NewType("StepName", str)
RunId = NewType("RunId", str)

POOL = NodeName("any worker")
"""The node of a step that was given to Dask, until one of its workers starts the step."""

SCALARS: frozenset[type] = frozenset((type(None), bool, int, float))
ATOMS = SCALARS | {str, bytes}
"""The types whose values have no parts, and that msgpack keeps as they are."""

Frame = str | bytes
"""A websocket message: text (JSON) or binary (msgpack and raw buffers)."""


class Secret(str):
    """A string whose repr hides its value, so that cells, logs, debuggers and containers do not reveal it."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "Secret(...)"
