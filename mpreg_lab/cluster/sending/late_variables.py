"""Warns if the notebook changes a variable, its directory or its environment while earlier calls may yet read them."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from mpreg_lab.step_context import is_in_step
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.system.directory import current_directory
from mpreg_lab.system.environment import key_of, variables
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.variables import record
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.workflow.parameters import described_items
from mpreg_lab.workflow.steps.wrappers import user_function


class _Submitted(NamedTuple):
    """A function when it was last submitted.

    Attributes:
        changed: Returns which variables have changed since: constants by value, and others by address.
    """

    function: weakref.ref[FunctionType]
    changed: Callable[[], list[str]]


class LateVariables:
    """Compares the variables of functions between one submission and the next, as in a loop that changes a setting."""

    def __init__(self) -> None:
        self._submitted = weakref.WeakKeyDictionary[CodeType, _Submitted]()

    def submitted(self, function: Any, is_busy: Callable[[], bool]) -> None:
        """Note a call.

        Args:
            is_busy: Returns whether earlier calls of the function have not ended.
        """
        function = user_function(function)
        if type(function) is not FunctionType or is_in_step():
            return
        earlier = self._submitted.get(function.__code__)
        if earlier is not None and earlier.function() is not None:
            changed = earlier.changed()
            if changed and is_busy():
                warn_caller(
                    f"{changed[0]!r} has changed, but earlier calls of {function.__name__}() have not ended. They run "
                    "in this process and may use the new value. Pass it as an argument",
                    RuntimeWarning,
                    repeats=False,
                )
            if not changed and earlier.function() is function:
                return
        parts = Parts(only_code).follow(function)
        used = [
            part
            for part in parts.found
            if part.is_variable and (id(part.owner), part.attribute) not in parts.assigned and not callable(part.value)
        ]
        code = function.__code__
        forget = functools.partial(_forget, weakref.ref(self), code)
        self._submitted[code] = _Submitted(weakref.ref(function, forget), record(used, _mark))


class LateLocation:
    """Compares the directory, and the environment variables that a function names, between two calls of it."""

    def __init__(self) -> None:
        self._last: tuple[str, dict[bytes, bytes]] = "", {}
        self._submitted = weakref.WeakKeyDictionary[CodeType, tuple[str, dict[bytes, bytes]]]()

    def submitted(self, function: Any, is_busy: Callable[[], bool]) -> None:
        """See `LateVariables.submitted`."""
        function = user_function(function)
        if type(function) is not FunctionType or is_in_step():
            return
        if function is described_items:  # A run submits it by itself, and it uses no files.
            return
        try:
            directory = current_directory()
        except OSError:
            return
        if (now := self._last) != (directory, variables()):
            now = self._last = directory, variables().copy()
        before = self._submitted.setdefault(function.__code__, now)
        if before is now:
            return
        self._submitted[function.__code__] = now
        if is_busy() and (
            what := "the working directory" if before[0] != now[0] else _named(function, before[1], now[1])
        ):
            warn_caller(
                f"{what} has changed, but earlier calls of {function.__name__}() have not ended. They may use the new "
                "one. Pass values and absolute paths as arguments",
                RuntimeWarning,
                repeats=False,
            )


def _named(function: FunctionType, before: dict[bytes, bytes], now: dict[bytes, bytes]) -> str:
    """Describe a changed environment variable that the code names. Libraries set others when steps import them."""
    changed = {name for name, _ in before.items() ^ now.items()}
    for each in Parts(only_code).follow(function).references:
        for text in mentions(each.__code__).texts if type(each) is FunctionType else ():
            if text.isidentifier() and text.isascii() and key_of(text) in changed:
                return f"the environment variable {text!r}"
    return ""


def _forget(owner: weakref.ref[LateVariables], code: CodeType, function: weakref.ref[FunctionType]) -> None:
    """Release the cells and classes of a function that no longer exists."""
    submitted = {} if (found := owner()) is None else found._submitted
    if (entry := submitted.get(code)) is not None and entry.function is function:
        submitted.pop(code, None)


def _mark(value: Any) -> tuple[Any, Any] | int:
    # In a tuple, NaN is equal to itself.
    return (type(value), value) if type(value) in CONSTANTS else id(value)
