"""Files that exist only in memory, on Linux. This module is sent as source text, like `bare_children.py`."""

from __future__ import annotations

import ctypes
import functools
import os
import sys
from collections.abc import Callable

_CLOSE_ON_EXEC = 1
_SYSTEM_CALLS = {"x86_64": 319, "aarch64": 279, "ppc64le": 360}
"""The numbers of `memfd_create`. Before version 2.27, glibc has no function for it."""


def has_files_in_memory() -> bool:
    """Return whether this system has such files."""
    return _memfd_create() is not None


def file_in_memory(name: str) -> tuple[int, str]:
    """Return the descriptor of a new file, and the path by which other processes open it. Raises OSError."""
    create = _memfd_create()
    if create is None:
        raise OSError("this system has no files in memory")
    descriptor = create(os.fsencode(name), _CLOSE_ON_EXEC)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor, f"/proc/{os.getpid()}/fd/{descriptor}"


@functools.cache
def _memfd_create() -> Callable[[bytes, int], int] | None:
    # Not `os.memfd_create`: a Python that was built for an old C library lacks it, as those of conda do.
    if sys.platform == "linux":
        library = ctypes.CDLL(None, use_errno=True)
        if hasattr(library, "memfd_create"):
            return library.memfd_create
        number = _SYSTEM_CALLS.get(os.uname().machine)
        if number is not None and sys.maxsize > 2**32:
            return functools.partial(library.syscall, ctypes.c_long(number))
    return None
