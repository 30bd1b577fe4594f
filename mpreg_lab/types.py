"""Distinct types for strings with different meanings."""

from typing import NewType

ClusterId = NewType("ClusterId", str)
NodeName = NewType("NodeName", str)
FunctionName = NewType("FunctionName", str)
Resource = NewType("Resource", str)
StepName = NewType("StepName", str)
RunId = NewType("RunId", str)

POOL = NodeName("any worker")
"""The node of a step that was given to Dask, until one of its workers starts the step."""

Frame = str | bytes
"""A websocket message: text (JSON) or binary (msgpack and raw buffers)."""


class Secret(str):
    """A string whose repr hides its value, so that cells, logs, debuggers and containers do not reveal it."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "Secret(...)"
