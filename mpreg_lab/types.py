"""Distinct types for strings and times, sets of simple types, and the type variables of results."""

from typing import TYPE_CHECKING, Any, Never, NewType, TypeVar, overload

# With its default, `CallFuture` is a complete annotation. Type checkers bring `typing_extensions` along.
if TYPE_CHECKING:
    import typing_extensions

    Result = typing_extensions.TypeVar("Result", default=Any)
    Fallback = typing_extensions.TypeVar("Fallback", default=Never)  # the value of `on_error`
if not TYPE_CHECKING:
    Result = TypeVar("Result")
    Fallback = TypeVar("Fallback")

if TYPE_CHECKING:

    class ClockTime:
        """A reading of a monotonic clock, whose origin is arbitrary. At run time, it is a float.

        For type checkers, it is none. So it cannot be compared with a duration or a time since the start of a run,
        which are floats, or be passed as one. The difference of two readings is a float. It has no order, because
        mypy would then accept `max` of both kinds.
        """

        def __init__(self, seconds: float) -> None: ...
        def __float__(self) -> float: ...
        def __add__(self, seconds: float) -> ClockTime: ...
        def __sub__(self, earlier: ClockTime) -> float: ...


if not TYPE_CHECKING:
    ClockTime = float

ClusterId = NewType("ClusterId", str)
NodeName = NewType("NodeName", str)
FunctionName = NewType("FunctionName", str)
Resource = NewType("Resource", str)
StepName = NewType("StepName", str)
RunId = NewType("RunId", str)

Name = TypeVar("Name", bound=str)
Value = TypeVar("Value")

if TYPE_CHECKING:

    class ByName(dict[Name, Value]):
        """A dict whose keys are names, such as StepName, in which users look up plain strings. At run time, a dict."""

        def __getitem__(self, name: str, /) -> Value: ...
        @overload  # type: ignore[override]  # It accepts more keys.
        def get(self, name: str, /) -> Value | None: ...
        @overload
        def get(self, name: str, default: Result, /) -> Value | Result: ...
        def get(self, name: str, default: object = None, /) -> object: ...


if not TYPE_CHECKING:
    ByName = dict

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
