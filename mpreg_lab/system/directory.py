"""Reads the working directory without releasing the GIL.

Each future notes the directory of its caller. `os.getcwd` releases the GIL, and the event loop then sends the few
calls that are waiting. With that, 1,000 futures took twice as many messages, and a third more processor time.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import cache, partial
from types import BuiltinFunctionType

_PATH_MAX = 4096


def current_directory() -> str:
    """Same as `os.getcwd`, also if a program has replaced that function.

    Raises:
        OSError: If the directory was removed.
    """
    read = _reader() if type(os.getcwd) is BuiltinFunctionType else None
    path = None if read is None else read()
    if path is None or not path.startswith(b"/"):
        return os.getcwd()  # noqa: PTH109  # `Path.cwd` takes five times as long
    return os.fsdecode(path)


@cache
def _reader() -> Callable[[], bytes | None] | None:
    """Return `getcwd` of the C library. Only Linux is known to answer without waiting for a file system."""
    if sys.platform != "linux":
        return None
    try:
        import ctypes

        getcwd = ctypes.PyDLL(None).getcwd  # Unlike `CDLL`, it keeps the GIL, so threads can share the buffer.
    except ImportError, OSError, AttributeError:  # Python was built without it, or is linked statically.
        return None
    if not getattr(sys, "_is_gil_enabled", lambda: True)():
        return None
    getcwd.restype = ctypes.c_char_p
    return partial(getcwd, ctypes.create_string_buffer(_PATH_MAX), ctypes.c_size_t(_PATH_MAX))
