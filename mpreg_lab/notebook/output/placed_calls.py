"""Warns if a cell with a magic calls a placed function in the notebook, where its resources do not hold.

The text cannot tell: timing and the values of variables decide which lines and iterations stay in the notebook. So a
profile function observes the calls. It slows Python down, and is only set for a cell that can reach a placed function.
"""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import CellType, CodeType, FrameType, FunctionType
from typing import Any

from mpreg_lab import terminal
from mpreg_lab.client.placement import Placements
from mpreg_lab.step_context import is_in_step
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.wrappers import owner_of, user_function


@contextmanager
def watching_placed_calls(
    placements: Placements, text: str, variables: Mapping[str, Any], code_here: Callable[[], str] | None = None
) -> Iterator[None]:
    """Warn at the end if this thread has called placed functions for the cell with this text.

    Args:
        code_here: Returns the parts that run on this thread. It decides for calls that cannot be seen. None: all may.
    """
    reached = _reached(placements, text, variables) if placements.places else set()
    if not reached:
        yield
        return
    functions = placements.wanted().functions
    watch = _Watch({name: functions[name] for name in reached})
    can_watch = sys.getprofile() is None  # A profiler of the user comes first.
    if can_watch and watch.by_code:
        sys.setprofile(watch.note)
    try:
        yield
    finally:
        if sys.getprofile() == watch.note:
            sys.setprofile(None)
        for name in sorted(watch.called):
            terminal.warn(
                f"{placements.needs([name])}, but the cell has called it in the notebook. To run it on its node, "
                f"give the call a line of its own in a %%mpreg_workflow cell, or write cluster.call({name!r}, ...)"
            )
        unseen = watch.unseen if can_watch else reached
        if unseen and code_here is not None:
            unseen &= _reached(placements, code_here(), variables)
        for name in sorted(unseen):
            terminal.warn(f"{placements.needs([name])}. That does not hold for lines that run in the notebook")


def _reached(placements: Placements, text: str, variables: Mapping[str, Any]) -> set[str]:
    words = set(re.findall(r"\w+", text))
    return placements.reached([variables[word] for word in words if word in variables], words)


class _Watch:
    """A profile function that notes the calls of some functions.

    Attributes:
        unseen: The functions that are compiled, so that their calls have no frames.
    """

    def __init__(self, functions: Mapping[str, Any]) -> None:
        self.by_code: dict[int, list[tuple[str, FunctionType, Any]]] = {}
        self.called: set[str] = set()
        self.unseen: set[str] = set()
        for name, function in functions.items():
            entry, owner = _entry_of(function)
            if entry is None:
                self.unseen.add(name)
            else:
                self.by_code.setdefault(id(entry.__code__), []).append((name, entry, owner))

    def note(self, frame: FrameType, event: str, _argument: object) -> None:
        if event == "call" and (candidates := self.by_code.get(id(frame.f_code))) is not None:
            for name, function, owner in candidates:
                if name not in self.called and _is_call_of(frame, function, owner) and not is_in_step():
                    self.called.add(name)


def _entry_of(function: Any) -> tuple[FunctionType | None, Any]:
    """Return the function in Python with which a call begins, and its object if it is a method."""
    inner, owner = user_function(function), owner_of(function)
    if type(inner) is not FunctionType and (wrapped := attribute_of(inner, "__wrapped__")) is not None:
        inner = wrapped  # As for `functools.cache`.
    elif isinstance(inner, type):
        inner = inspect.getattr_static(inner, "__init__")
    elif type(inner) is not FunctionType:
        inner, owner = inspect.getattr_static(type(inner), "__call__"), inner
    return inner if type(inner) is FunctionType else None, owner


def _is_call_of(frame: FrameType, function: FunctionType, owner: Any) -> bool:
    """The methods of other objects have the same code, and so have the other functions of a factory or a decorator."""
    code: CodeType = function.__code__
    variables = frame.f_locals
    if owner is not None and code.co_argcount and variables.get(code.co_varnames[0]) is not owner:
        return False
    cells = zip(code.co_freevars, function.__closure__ or (), strict=True)
    return all(cell == CellType() or variables.get(name) is cell.cell_contents for name, cell in cells)
