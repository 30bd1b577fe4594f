"""Map files into memory. No mapping keeps its file open, because macOS allows only 256 open files."""

from __future__ import annotations

import ctypes
import functools
import mmap
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

if sys.platform == "win32":
    from .windows import memory as windows

_ENTRY_BYTES = 8
_PRESENT, _SWAPPED, _OF_FILE = 0x80, 0x40, 0x20
_OF_UNWRITTEN_PAGES = bytes([flags for flags in range(256) if flags & _OF_FILE or not flags & (_PRESENT | _SWAPPED)])
"""A write replaces the page of the file by one of the process."""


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


def is_mapped_at(address: int, path: str) -> bool:
    """Whether a path still leads to the file that `mmap.mmap` has mapped at an address. Raises OSError."""
    if sys.platform == "win32":
        return True  # It does not let a mapped file be replaced.
    if sys.platform == "linux":
        with suppress(OSError):
            for line in Path("/proc/self/maps").read_bytes().splitlines():
                start, end = line.partition(b" ")[0].split(b"-")
                if int(start, 16) <= address < int(end, 16):
                    # The kernel follows a move, and adds "(deleted)". Its inode can be that of a lower file system.
                    return line.split(maxsplit=5)[-1] == os.fsencode(os.path.realpath(path))
    return _is_open(Path(path).stat())  # Each `mmap.mmap` keeps its file open.


def _is_open(file: os.stat_result) -> bool:
    for descriptor in Path("/dev/fd").iterdir():
        with suppress(OSError):
            if os.path.samestat(os.fstat(int(descriptor.name)), file):
                return True
    return False


def is_unwritten(address: int, size_bytes: int) -> bool:
    """Whether this process has certainly not written to a part of a copy-on-write mapping. Only Linux tells."""
    flags = _flags_of_pages(address, size_bytes) if _shows_written_pages() else None
    return flags is not None and not flags.translate(None, _OF_UNWRITTEN_PAGES)


def _flags_of_pages(address: int, size_bytes: int) -> bytes | None:
    """Return the highest byte of the entry of each page in the page table. None: the system does not show it."""
    first = address // mmap.PAGESIZE
    count = (address + size_bytes - 1) // mmap.PAGESIZE - first + 1
    try:
        with open("/proc/self/pagemap", "rb", buffering=0) as file:  # noqa: PTH123
            file.seek(first * _ENTRY_BYTES)
            entries = file.read(count * _ENTRY_BYTES)
    except OSError:
        return None
    highest = _ENTRY_BYTES - 1 if sys.byteorder == "little" else 0
    return entries[highest::_ENTRY_BYTES] if len(entries) == count * _ENTRY_BYTES else None


@functools.cache
def _shows_written_pages() -> bool:
    """A sandbox can offer the file, but fill it with zeros."""
    if sys.platform != "linux":
        return False
    written = ctypes.c_int(1)
    flags = _flags_of_pages(ctypes.addressof(written), 1)
    return flags is not None and flags[0] not in _OF_UNWRITTEN_PAGES
