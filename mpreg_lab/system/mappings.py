"""Map files into memory. `mmap.mmap` would keep each file open before Python 3.13, and macOS allows 256 open files."""

from __future__ import annotations

import ctypes
import functools
import mmap
import sys
from typing import Any

if sys.platform == "win32":
    from .windows import memory as windows


def map_file(descriptor: int, size_bytes: int, offset: int = 0, *, copy_on_write: bool) -> int | None:
    """Map a part of a file, and return its address. None if the system refuses.

    Args:
        offset: A multiple of `mmap.ALLOCATIONGRANULARITY`.
        copy_on_write: Whether the memory can be modified, which does not change the file.
    """
    if sys.platform == "win32":
        try:
            return windows.map_file(descriptor, windows.COPY if copy_on_write else windows.READ, size_bytes, offset)
        except OSError:
            return None
    if (libc := c_library()) is None:
        return None
    access = mmap.PROT_READ | (mmap.PROT_WRITE if copy_on_write else 0)
    kind = mmap.MAP_PRIVATE if copy_on_write else mmap.MAP_SHARED
    address: int = libc.mmap(None, size_bytes, access, kind, descriptor, offset)
    return None if address == ctypes.c_void_p(-1).value else address


def unmap(address: int, size_bytes: int) -> None:
    """Remove a mapping of a file or of shared memory."""
    if sys.platform == "win32":
        windows.unmap(address)
    else:
        c_library().munmap(address, size_bytes)


@functools.cache
def c_library() -> Any:
    """Return the C library. None on Windows and on 32-bit systems such as a browser tab, where offsets vary in type."""
    if sys.platform == "win32" or ctypes.sizeof(ctypes.c_long) != 8:
        return None
    libc = ctypes.CDLL(None)
    libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long)
    libc.mmap.restype = ctypes.c_void_p
    libc.munmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t)
    return libc
