"""Tie a process that a library has started to the life of this one. `children` has those that we start ourselves."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

if sys.platform == "win32":
    from .windows import api
    from .windows import processes as windows

_WATCHDOG = 'read _; kill -s KILL -- "-$1"; rm -rf -- "$2"'
_LONGEST_SOCKET_FOLDER = 90
"""The path of a socket can have 103 bytes on macOS, and 107 on Linux."""


@contextmanager
def ending_with_this_process(leader: int, folder: Path) -> Iterator[None]:
    """Kill a process and its subprocesses when the context ends, or when this process ends in whatever way.

    Args:
        leader: A child that has a process group of its own.
        folder: Its temporary folder, which is removed too, except on Windows.
    """
    with ExitStack() as cleanup:
        if sys.platform == "win32":
            with suppress(OSError):  # A job of this process can forbid it.
                cleanup.callback(api.close_handle, windows.job_for(leader))
        else:
            # It has its own session, so that it survives a signal to the group of this process.
            watchdog = subprocess.Popen(
                ["/bin/sh", "-c", _WATCHDOG, "mpreg-watchdog", str(leader), folder],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
            cleanup.enter_context(watchdog)  # It closes the pipe, and waits.
        yield


def has_socket_files(folder: Path) -> bool:
    """Whether local sockets can be files in this folder."""
    return sys.platform != "win32" and len(os.fsencode(folder)) <= _LONGEST_SOCKET_FOLDER
