"""Captured: the settings and functions of a caller at one moment, for work that is submitted many times."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.settings.thread_pools import limits_here
from mpreg_lab.types import FunctionName
from mpreg_lab.workflow.model import Step

Objects = Mapping[FunctionName, Callable[..., Any]]


class Captured(CallerContext):
    """A context with which each function is compared and sent only the first time. Any thread can submit with it.

    Comparing a model among the variables of a function takes longer than most of its calls.

    Attributes:
        thread_limits: The limits of thread pools in the thread that has created it. OpenMP has a limit for each thread.
    """

    __slots__ = ("_objects", "_refreshed", "thread_limits")

    def __init__(self) -> None:
        super().__init__()
        self.thread_limits = limits_here()
        self._refreshed: set[FunctionName] = set()
        self._objects: dict[FunctionName, Callable[..., Any]] = {}


def sent_before(context: CallerContext | None, steps: Iterable[Step]) -> Objects | None:
    """Return what `LocalFunctions.refresh` has returned for the functions of some steps. None: it must be asked."""
    if not isinstance(context, Captured):
        return None
    names = {step.function for step in steps}
    if not names <= context._refreshed:
        return None
    return {name: context._objects[name] for name in names if name in context._objects}


def note_sent(context: CallerContext | None, steps: Iterable[Step], objects: Objects) -> None:
    """Note that the nodes have the functions of some steps, except for the objects that are sent with the steps."""
    if isinstance(context, Captured):
        context._objects |= objects
        context._refreshed.update([step.function for step in steps])


def thread_limits(context: CallerContext | None) -> tuple[tuple[str, int], ...] | None:
    """Return the limits for work with this context. None: those of the current thread."""
    return context.thread_limits if isinstance(context, Captured) else None
