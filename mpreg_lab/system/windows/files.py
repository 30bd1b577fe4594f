"""Open, lock, replace and remove files that other processes use at the same time.

Windows does not remove or replace a file that is mapped, or open without FILE_SHARE_DELETE, as Python opens files.
Virus scanners and indexers also open new files for a moment.
"""

from __future__ import annotations

import ctypes
import functools
import os
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from ctypes import byref
from ctypes.wintypes import BOOL, DWORD, HANDLE, LARGE_INTEGER, LPCWSTR, LPVOID
from pathlib import Path
from typing import TypeVar

from mpreg_lab import runtime

assert sys.platform == "win32"

import msvcrt

from .api import close_handle, declare, kernel32
from .security import private

T = TypeVar("T")

_READ, _WRITE, _READ_ATTRIBUTES = 0x80000000, 0x40000000, 0x80
_SHARE_ALL = 7
_CREATE_NEW, _CREATE_ALWAYS, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 2, 3, 4
_NORMAL, _DELETE_ON_CLOSE = 0x80, 0x04000000
_FAIL_IMMEDIATELY, _EXCLUSIVE = 1, 2
_LOCK_VIOLATION = 33
_BASIC_INFO = 0
_EPOCH = 116_444_736_000_000_000
"""The year 1970, in units of 100 ns since 1601."""
_PAUSES_S = (0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.3)
_REMOVED = ".removed"


class _Overlapped(ctypes.Structure):
    """OVERLAPPED."""

    _fields_ = (("status", LPVOID), ("count", LPVOID), ("offset", DWORD * 2), ("event", HANDLE))


class _BasicInfo(ctypes.Structure):
    """FILE_BASIC_INFO."""

    _fields_ = (*[(name, LARGE_INTEGER) for name in ("created", "read", "written", "changed")], ("attributes", DWORD))


_create_file = declare(kernel32.CreateFileW, HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
_lock = declare(kernel32.LockFileEx, BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
_unlock = declare(kernel32.UnlockFileEx, BOOL, HANDLE, DWORD, DWORD, DWORD, LPVOID)
_get_information = declare(kernel32.GetFileInformationByHandleEx, BOOL, HANDLE, ctypes.c_int, LPVOID, DWORD)


# --- opening ---


def open_to_read(path: str | Path) -> int:
    """Open a file without keeping others from writing, renaming or removing it."""
    return _patiently(lambda: _open(path, _READ, _OPEN_EXISTING))


def create(path: Path, *, exclusive: bool) -> int:
    """Open a new private file for writing."""
    return _open(path, _WRITE, _CREATE_NEW if exclusive else _CREATE_ALWAYS)


def open_or_create(path: Path) -> int:
    """Open a file for writing. A new one is private."""
    return _patiently(lambda: _open(path, _WRITE, _OPEN_ALWAYS))


def create_temporary(folder: Path) -> int:
    """Open a file that others cannot open, and that Windows removes when it is closed or the process ends.

    `tempfile` would try other names for hours if the folder is not writable.
    """
    path = folder / f"mpreg-{os.urandom(8).hex()}"
    return _open(path, _READ | _WRITE, _CREATE_NEW, share=0, flags=_DELETE_ON_CLOSE)


def _open(path: str | Path, access: int, how: int, *, share: int = _SHARE_ALL, flags: int = _NORMAL) -> int:
    try:
        handle = _create_file(os.fspath(path), access, share, byref(private()), how, flags, None)
    except OSError as error:
        error.filename = os.fspath(path)
        raise
    try:
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    except OSError:
        close_handle(handle)
        raise


# --- replacing and removing ---


def replace(source: Path, target: Path) -> None:
    """Rename a file. If the target is in use, it is missing for a moment."""

    def attempt() -> None:
        try:
            source.replace(target)
        except PermissionError:
            _remove(target)
            source.replace(target)

    _patiently(attempt)


def remove(path: Path) -> None:
    """Remove a file. One that is in use gets another name, and stays until it is removed again."""
    _patiently(lambda: _remove(path))


def _remove(path: Path) -> None:
    with suppress(FileNotFoundError):
        if path.is_dir():
            path.unlink()  # This raises an error, unless it is a link.
            return
        # Renamed first, because a removed file can keep its name until all processes have closed it.
        if path.suffix != _REMOVED:
            path = path.rename(path.with_name(os.urandom(6).hex() + _REMOVED))
        with suppress(PermissionError):
            path.unlink()


def _patiently(function: Callable[[], T]) -> T:
    """Repeat a call for half a second while another process has the file open, or is removing it."""
    for pause_s in _PAUSES_S:
        with suppress(PermissionError):
            return function()
        runtime.sleep(pause_s)
    return function()


# --- locks ---


def lock(descriptor: int, *, shared: bool, wait: bool) -> bool:
    """Lock the first byte of a file, which need not exist. Return False if it is locked."""
    flags = (0 if shared else _EXCLUSIVE) | (0 if wait else _FAIL_IMMEDIATELY)
    try:
        _lock(msvcrt.get_osfhandle(descriptor), flags, 0, 1, 0, byref(_Overlapped()))
    except OSError as error:
        if error.winerror != _LOCK_VIOLATION:
            raise
        return False
    return True


def unlock(descriptor: int) -> None:
    """Release the lock of a descriptor, if it has one. Closing the file would release it only after a while."""
    with suppress(OSError):
        _unlock(msvcrt.get_osfhandle(descriptor), 0, 1, 0, byref(_Overlapped()))


# --- status ---


@functools.cache
def has_long_paths() -> bool:
    """Whether this process can use paths of more than 259 characters."""
    function = getattr(ctypes.WinDLL("ntdll"), "RtlAreLongPathsEnabled", None)
    return function is not None and bool(function() & 0xFF)


def status(file: str | int) -> os.stat_result:
    """Return `os.stat` with the time of the last change in place of that of the creation, and an inode of 64 bits."""
    found = os.stat(file)
    if not stat.S_ISREG(found.st_mode):
        return found
    changed_ns = 0
    with suppress(OSError):
        changed_ns = _changed_ns(file)
    # FAT does not keep that time. ReFS has inodes of 128 bits.
    changed_ns, inode = changed_ns or found.st_mtime_ns, (found.st_ino ^ found.st_ino >> 64) % (1 << 64)
    times = {"st_atime_ns": found.st_atime_ns, "st_mtime_ns": found.st_mtime_ns, "st_ctime_ns": changed_ns}
    return os.stat_result((found.st_mode, inode, *found[2:9], changed_ns // 10**9), times)


def _changed_ns(file: str | int) -> int:
    info = _BasicInfo()
    if isinstance(file, int):
        _get_information(msvcrt.get_osfhandle(file), _BASIC_INFO, byref(info), ctypes.sizeof(info))
    else:
        handle = _create_file(file, _READ_ATTRIBUTES, _SHARE_ALL, None, _OPEN_EXISTING, _NORMAL, None)
        try:
            _get_information(handle, _BASIC_INFO, byref(info), ctypes.sizeof(info))
        finally:
            close_handle(handle)
    return max(0, int(info.changed) - _EPOCH) * 100
