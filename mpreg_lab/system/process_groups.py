"""Tie a process that a library has started to the life of this one. `children` has those that we start ourselves."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

if sys.platform == "win32":
    from .windows import api
    from .windows import processes as windows

_WATCHDOG = 'if read group; then read _; kill -s KILL -- "-$group"; fi; rm -rf -- "$1"'
_LONGEST_SOCKET_FOLDER = 90
"""The path of a socket can have 103 bytes on macOS, and 107 on Linux."""


class TiedGroup:
    """Kills a child and its subprocesses at `close`, or when this process ends in whatever way.

    Start the child in a session of its own and with `options`, and then call `adopt`.

    Args:
        folder: The child's temporary folder, which is removed too, except on Windows.

    Attributes:
        options: Further arguments of `subprocess.Popen`.
    """

    def __init__(self, folder: Path) -> None:
        self._cleanup = ExitStack()
        self.options: dict[str, Any] = {}
        if sys.platform != "win32":
            # It has its own session, so that it survives a signal to the group of this process.
            watchdog = subprocess.Popen(
                ["/bin/sh", "-c", _WATCHDOG, "mpreg-watchdog", folder],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
            self._cleanup.enter_context(watchdog)  # It closes the pipe, and waits.
            assert watchdog.stdin is not None
            pipe = watchdog.stdin.fileno()
            # The child tells its id itself, because this process can be killed before `Popen` has returned.
            self.options["preexec_fn"] = lambda: os.write(pipe, b"%d\n" % os.getpid())

    def adopt(self, pid: int) -> None:
        """Note that the child has started."""
        if sys.platform == "win32":
            with suppress(OSError):  # A job of this process can forbid it.
                self._cleanup.callback(api.close_handle, windows.job_for(pid))

    def close(self) -> None:
        """Kill the processes that are left."""
        self._cleanup.close()


def has_socket_files(folder: Path) -> bool:
    """Whether local sockets can be files in this folder."""
    return sys.platform != "win32" and len(os.fsencode(folder)) <= _LONGEST_SOCKET_FOLDER
