"""Job objects, the standard handles, and the command that starts Python."""

from __future__ import annotations

import ctypes
import os
import sys
from contextlib import ExitStack
from ctypes.wintypes import BOOL, DWORD, HANDLE, LARGE_INTEGER, LPCWSTR, LPVOID

assert sys.platform == "win32"

import msvcrt

from .api import close_handle, declare, kernel32

CRASHES = {
    0xC0000005: "an access violation",
    0xC0000017: "a lack of memory",
    0xC000001D: "an illegal instruction",
    0xC00000FD: "a stack overflow",
    0xC000013A: "Ctrl-C",
    0xC0000374: "a corrupted heap",
    0xC0000409: "abort() or a buffer overrun",
}
"""What has ended a process, by its exit code."""

_KILL_ON_CLOSE, _BREAKAWAY_OK, _NO_CRASH_DIALOG = 0x2000, 0x800, 0x400
_EXTENDED_LIMITS = 9
_SET_QUOTA, _TERMINATE = 0x100, 0x1
_STANDARD_HANDLES = (-10, -11, -12)


class _BasicLimits(ctypes.Structure):
    """JOBOBJECT_BASIC_LIMIT_INFORMATION."""

    _fields_ = (
        ("times", LARGE_INTEGER * 2),
        ("flags", DWORD),
        ("working_set", ctypes.c_size_t * 2),
        ("processes", DWORD),
        ("affinity", ctypes.c_size_t),
        ("classes", DWORD * 2),
    )


class _Limits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_ = (("basic", _BasicLimits), ("io", LARGE_INTEGER * 6), ("memory", ctypes.c_size_t * 4))


_create_job = declare(kernel32.CreateJobObjectW, HANDLE, LPVOID, LPCWSTR)
_set_limits = declare(kernel32.SetInformationJobObject, BOOL, HANDLE, ctypes.c_int, LPVOID, DWORD)
_assign = declare(kernel32.AssignProcessToJobObject, BOOL, HANDLE, HANDLE)
_open_process = declare(kernel32.OpenProcess, HANDLE, DWORD, BOOL, DWORD)
_set_standard_handle = declare(kernel32.SetStdHandle, BOOL, DWORD, HANDLE)


def job_for(pid: int) -> int:
    """Put a process into a new job. Windows ends it and its later subprocesses when the returned handle is closed.

    That also happens when this process ends in any way, because no other process inherits the handle. Raises OSError.
    """
    with ExitStack() as cleanup:
        job: int = _create_job(None, None)
        cleanup.callback(close_handle, job)
        limits = _Limits(_BasicLimits(flags=_KILL_ON_CLOSE | _BREAKAWAY_OK | _NO_CRASH_DIALOG))
        _set_limits(job, _EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits))
        process = _open_process(_SET_QUOTA | _TERMINATE, False, pid)
        try:
            _assign(job, process)
        finally:
            close_handle(process)
        cleanup.pop_all()
    return job


def python() -> tuple[str, dict[str, str]]:
    """Return the program and the environment variables that start this Python, as `multiprocessing` does.

    The python.exe of a virtual environment starts the real one as its child, which has another id and can escape a job.
    """
    real = getattr(sys, "_base_executable", None) or sys.executable
    if os.path.normcase(real) == os.path.normcase(sys.executable):
        return sys.executable, {}
    return real, {"__PYVENV_LAUNCHER__": sys.executable}


def update_standard_handles() -> None:
    """Give native code and subprocesses the files of descriptors 0 to 2. `dup2` does not do that in pythonw.exe."""
    for descriptor, number in enumerate(_STANDARD_HANDLES):
        _set_standard_handle(number, msvcrt.get_osfhandle(descriptor))
