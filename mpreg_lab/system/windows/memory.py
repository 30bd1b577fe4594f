"""Sections, which are mapped files or shared memory, and their views."""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID

assert sys.platform == "win32"

import msvcrt

from .api import INVALID_HANDLE, close_handle, declare, kernel32

COPY, WRITE, READ = 1, 2, 4
"""The kinds of views."""

_READ_ONLY, _READ_WRITE = 2, 4
_ALREADY_EXISTS = 183
_NAMESPACE = "Local\\"

_create_section = declare(kernel32.CreateFileMappingW, HANDLE, HANDLE, LPVOID, DWORD, DWORD, DWORD, LPCWSTR)
_open_section = declare(kernel32.OpenFileMappingW, HANDLE, DWORD, BOOL, LPCWSTR)
_map = declare(kernel32.MapViewOfFile, LPVOID, HANDLE, DWORD, DWORD, DWORD, ctypes.c_size_t)
unmap = declare(kernel32.UnmapViewOfFile, BOOL, LPVOID)


def create_section(name: str, size_bytes: int) -> int:
    """Return a handle of new shared memory. By default, only this user can open it. Raises OSError."""
    ctypes.set_last_error(0)
    section: int = _create_section(INVALID_HANDLE, None, _READ_WRITE, *divmod(size_bytes, 1 << 32), _NAMESPACE + name)
    if ctypes.get_last_error() == _ALREADY_EXISTS:
        close_handle(section)
        raise ctypes.WinError(_ALREADY_EXISTS)
    return section


def open_section(name: str) -> int:
    """Return a handle for reading shared memory. Its name exists as long as any process has a handle."""
    section: int = _open_section(READ, False, _NAMESPACE + name)
    return section


def map_section(section: int, kind: int, size_bytes: int, offset: int = 0) -> int:
    """Return the address of a new view. Raises OSError."""
    address: int = _map(section, kind, *divmod(offset, 1 << 32), size_bytes)
    return address


def map_file(descriptor: int, kind: int, size_bytes: int, offset: int) -> int:
    """Return the address of a new view, which stays valid when the file is closed. Raises OSError."""
    section = _create_section(msvcrt.get_osfhandle(descriptor), None, _READ_ONLY, 0, 0, None)
    try:
        return map_section(section, kind, size_bytes, offset)
    finally:
        close_handle(section)


@contextmanager
def viewed(section: int, kind: int, size_bytes: int, offset: int) -> Iterator[memoryview]:
    """Map a part of a section at any offset until the context ends."""
    before = offset % (64 << 10)
    address = map_section(section, kind, before + size_bytes, offset - before)
    try:
        with memoryview((ctypes.c_ubyte * size_bytes).from_address(address + before)).cast("B") as view:
            yield view
    finally:
        unmap(address)
