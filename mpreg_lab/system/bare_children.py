"""Starts a child as `children.py` does, in a process that lacks this package. It is sent there as source text.

It must only import the standard library. Windows has no job object here, so the child ends when its input does.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, suppress


class BareChild(subprocess.Popen[bytes]):
    """This Python with the same flags, and with pipes as stdin and stdout. It must call `children.end_with_parent`."""

    def __init__(self, arguments: Sequence[str]) -> None:
        command = [sys.executable, *subprocess._args_from_interpreter_flags(), *arguments]  # type: ignore[attr-defined]
        if sys.platform == "win32":
            flags = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP
            with without_debugger():
                super().__init__(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, creationflags=flags)
        else:
            life, held = os.pipe()
            self._life = os.fdopen(held, "wb")
            with os.fdopen(life, "rb"), without_debugger():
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


def without_debugger() -> AbstractContextManager[object]:
    """Keep a debugger out of the processes that this thread starts in this context.

    The debugger of JupyterLab, VS Code and PyCharm makes each new Python wait until the editor attaches to it, which
    JupyterLab never does.
    """
    skip = getattr(sys.modules.get("pydevd"), "skip_subprocess_arg_patch", nullcontext)
    return skip()
