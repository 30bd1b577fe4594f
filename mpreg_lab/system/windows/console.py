"""The modes of consoles, and the state of pipes."""

from __future__ import annotations

import ctypes
import sys
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPDWORD, LPVOID

assert sys.platform == "win32"

import msvcrt

from .api import declare, kernel32

_PROCESSED_OUTPUT, _VIRTUAL_TERMINAL = 0x1, 0x4
_BROKEN_PIPE, _NO_DATA, _NOT_CONNECTED = 109, 232, 233

_get_mode = declare(kernel32.GetConsoleMode, BOOL, HANDLE, LPDWORD)
_set_mode = declare(kernel32.SetConsoleMode, BOOL, HANDLE, DWORD)
_write = declare(kernel32.WriteFile, BOOL, HANDLE, LPVOID, DWORD, LPDWORD, LPVOID)


def enable_control_codes(descriptor: int) -> bool:
    """Let a console execute ANSI codes. Return False for old consoles, and for NUL, which Python takes for one."""
    mode = DWORD()
    try:
        handle = msvcrt.get_osfhandle(descriptor)
        _get_mode(handle, ctypes.byref(mode))
        _set_mode(handle, mode.value | _PROCESSED_OUTPUT | _VIRTUAL_TERMINAL)
    except OSError:
        return False
    return True


def is_broken_pipe(descriptor: int) -> bool:
    """Whether this is a pipe without a reader."""
    try:
        _write(msvcrt.get_osfhandle(descriptor), b"", 0, ctypes.byref(DWORD()), None)
    except OSError as error:
        return error.winerror in (_BROKEN_PIPE, _NO_DATA, _NOT_CONNECTED)
    return False
