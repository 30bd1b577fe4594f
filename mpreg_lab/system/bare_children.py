"""Starts a child as `children.py` does, in a process that lacks this package. It is sent there as source text.

It must only import the standard library. Windows has no job object here, so the child ends when its input does.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress


class BareChild(subprocess.Popen[bytes]):
    """This Python with the same flags, and with pipes as stdin and stdout. It must call `children.end_with_parent`."""

    def __init__(self, arguments: Sequence[str]) -> None:
        command = [sys.executable, *subprocess._args_from_interpreter_flags(), *arguments]  # type: ignore[attr-defined]
        if sys.platform == "win32":
            flags = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP
            super().__init__(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, creationflags=flags)
        else:
            life, held = os.pipe()
            self._life = os.fdopen(held, "wb")
            with os.fdopen(life, "rb"):
                pipe, command = subprocess.PIPE, [*command, str(life)]
                super().__init__(command, stdin=pipe, stdout=pipe, pass_fds=(life,), start_new_session=True)

    def end(self) -> None:
        """End the process and its subprocesses by force."""
        with suppress(ProcessLookupError, PermissionError):
            if sys.platform == "win32":
                self.kill()
            else:
                os.killpg(self.pid, signal.SIGKILL)

    def close(self) -> None:
        """End the processes, wait for that, and close the pipes."""
        self.end()
        self.wait()
        for pipe in (self.stdin, self.stdout, getattr(self, "_life", None)):
            if pipe is not None:
                with suppress(OSError):
                    pipe.close()


def file_in_memory() -> tuple[int, str]:
    """Return the descriptor of a new file, and the path by which children open it. Raises OSError except on Linux."""
    if not hasattr(os, "memfd_create"):
        raise OSError("this system has no files in memory")
    descriptor = os.memfd_create("mpreg-dask")
    return descriptor, f"/proc/{os.getpid()}/fd/{descriptor}"
