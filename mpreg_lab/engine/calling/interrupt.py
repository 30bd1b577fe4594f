"""Interrupts functions on other threads with a KeyboardInterrupt, as Ctrl-C interrupts a cell of a notebook.

A function that is waiting in C code is only interrupted when it returns to Python code.
"""

from __future__ import annotations

import ctypes
import re
import sys
from collections.abc import Callable
from typing import Any, TypeVar

from mpreg_lab import runtime

_Result = TypeVar("_Result")

_running: dict[int, object] = {}
"""The key of the function on each thread."""
_interrupting: set[int] = set()
"""The threads that `interrupt` is dealing with at the moment."""
_interrupted: set[int] = set()
"""The threads that have received an exception, or will."""


def interruptible(key: object, function: Callable[..., _Result], /, *args: Any, **kwargs: Any) -> _Result:
    """Call a function so that `interrupt` can end it. The exception never reaches the code after this call."""
    return interruptible_on(runtime.current_thread().ident or 0, key, function, args, kwargs)


def interruptible_on(thread: int, key: object, function: Callable[..., _Result], args: Any, kwargs: Any) -> _Result:
    """Same as `interruptible`, for a caller that knows the identifier of its thread."""
    _running[thread] = key
    try:
        if len(args) == 1 and not kwargs:  # As for most items. Python makes such a call twice as fast.
            return function(args[0])
        return function(*args, **kwargs)
    finally:
        # The exception can be raised at any call, so also here. There is no lock for the same reason.
        while True:
            try:
                _running.pop(thread, None)
                while thread in _interrupting:
                    runtime.sleep(0)
                if thread not in _interrupted:
                    break
                # The interrupt may still be pending. A thread has at most one, so raise it again and catch it here.
                # Withdrawing it is not enough: in Python 3.11, profilers and debuggers would then hang.
                _raise_in(thread)
                while True:
                    pass
            except KeyboardInterrupt:
                _interrupted.discard(thread)


def interrupt(key: object) -> bool:
    """Raise KeyboardInterrupt in the function that was called with this key, if it is running.

    Return False if this is not possible at the moment: some libraries cannot be imported again after an interrupted
    import, and code of this package would leave its objects in an invalid state.
    """
    possible = True
    for thread, running in _running.copy().items():
        if running == key:
            _interrupting.add(thread)
            # The function may have ended before the thread was added.
            if _running.get(thread) == key:
                possible = _is_in_user_code(thread)
                if possible:
                    _raise_in(thread)
                    # Only now: until then, the thread could catch an earlier interrupt and remove this entry.
                    _interrupted.add(thread)
            _interrupting.discard(thread)
    return possible


_NEVER_INTERRUPTED = re.compile(
    r"<frozen importlib\._bootstrap>|"
    r".*mpreg_lab[\\/](client|cluster|engine|node|protocol|transport|values)([\\/]\w+)+\.py"
)
_ONLY_CALL = ("_call_sent_function", "call_on_loop")
"""These functions of the package call that of the user, and have no state."""


def _is_in_user_code(thread: int) -> bool:
    """Whether none of the functions that a thread executes is one that must not be interrupted."""
    frame = sys._current_frames().get(thread)
    while frame is not None and frame.f_code is not interruptible_on.__code__:
        if _NEVER_INTERRUPTED.fullmatch(frame.f_code.co_filename) and frame.f_code.co_name not in _ONLY_CALL:
            return False
        frame = frame.f_back
    return True


def _raise_in(thread: int) -> None:
    """Raise KeyboardInterrupt on a thread as soon as it executes Python code."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(KeyboardInterrupt))
