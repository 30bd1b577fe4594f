"""Declare functions of Windows for ctypes."""

from __future__ import annotations

import ctypes
import sys
from ctypes.wintypes import BOOL, HANDLE
from typing import Any

assert sys.platform == "win32"

INVALID_HANDLE = HANDLE(-1).value
# Not `ctypes.windll`, whose declarations all libraries share.
kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
advapi32 = ctypes.WinDLL("advapi32", use_last_error=True)


def declare(function: Any, result: Any, *arguments: Any) -> Any:
    """Set the types of a function. It raises OSError if it returns zero, NULL or an invalid handle."""
    function.restype, function.argtypes, function.errcheck = result, arguments, _check
    return function


def _check(result: int | None, *_: object) -> int:
    if not result or result == INVALID_HANDLE:
        raise ctypes.WinError(ctypes.get_last_error())
    return result


close_handle = declare(kernel32.CloseHandle, BOOL, HANDLE)
