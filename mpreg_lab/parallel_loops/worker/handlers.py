"""Sees the errors that the user's functions handle. `except Exception: return None` hides one that only a node has."""

from __future__ import annotations

import functools
import math
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any

from mpreg_lab.values.inspection.bytecode import instructions
from mpreg_lab.values.inspection.libraries import is_library

MOST_EVENTS = 20_000
"""Tracing is slow, so a node ends it after so many calls and lines, which take some milliseconds."""
_TOOL = 4
"""An identifier of `sys.monitoring` that no debugger, profiler or measurement of coverage has by convention."""
_listener: ContextVar[Callable[[BaseException], None] | None] = ContextVar("listener", default=None)


@functools.lru_cache(4096)
def has_handler(code: CodeType) -> bool:
    """Whether some code has an `except` clause."""
    if not code.co_exceptiontable:
        return False
    operations = [each.opname for each in instructions(code)]
    return "CHECK_EXC_MATCH" in operations or ("PUSH_EXC_INFO", "POP_TOP") in pairwise(operations)


@contextmanager
def handled_errors(most_events: float = math.inf, until: str = "") -> Iterator[list[str]]:
    """Collect the names of the exceptions that reach a function of the user with a handler, in this thread.

    The thread must have no trace function, because a debugger or a measurement of coverage would lose its own.

    Args:
        until: The name after which no further one is needed.
    """
    names: list[str] = []
    events = 0

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal events
        events += 1
        is_error = event == "exception" and not issubclass(argument[0], StopIteration | GeneratorExit)
        if is_error and not is_library(frame.f_globals.get("__name__", "builtins")) and has_handler(frame.f_code):
            names.append(argument[0].__name__)
        if events > most_events or (is_error and until in names[-1:]):
            stop()
            frame.f_trace = None
            return None
        return trace

    def stop() -> None:
        if sys.gettrace() is trace:  # `breakpoint()` may have replaced it.
            sys.settrace(None)

    sys.settrace(trace)
    try:
        yield names
    finally:
        stop()


@contextmanager
def missing_names(listener: Callable[[BaseException], None]) -> Iterator[None]:
    """Report each missing variable or module that reaches a function of the user with a handler, in this context.

    Unlike tracing, this slows down only code that raises, so it can last for all iterations. It is for node processes,
    because the event stays switched on.
    """
    _start_monitoring()
    token = _listener.set(listener)
    try:
        yield
    finally:
        _listener.reset(token)


@functools.cache
def _start_monitoring() -> None:
    monitoring = sys.monitoring
    with suppress(ValueError):  # Another thread or another tool has the identifier.
        monitoring.use_tool_id(_TOOL, "mpreg_lab")
        monitoring.register_callback(_TOOL, monitoring.events.EXCEPTION_HANDLED, _on_handled)
        monitoring.set_events(_TOOL, monitoring.events.EXCEPTION_HANDLED)


def _on_handled(code: CodeType, _offset: int, error: BaseException) -> None:
    if issubclass(type(error), NameError | ImportError) and (listener := _listener.get()) is not None:
        module = sys._getframe(1).f_globals.get("__name__", "builtins")
        if not is_library(module) and has_handler(code):
            listener(error)
