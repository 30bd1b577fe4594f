"""Standard output as a terminal or a pipe."""

from __future__ import annotations

import errno
import sys

if sys.platform == "win32":
    from .windows import console as windows


def enable_control_codes() -> bool:
    """Return whether standard output is a terminal that executes ANSI codes. Windows must be asked to execute them."""
    if not sys.stdout.isatty():
        return False
    if sys.platform == "win32":
        return windows.enable_control_codes(sys.stdout.fileno())
    return True


def is_broken_pipe(error: OSError) -> bool:
    """Whether an error means that the reader of a pipe has closed it. Windows reports an invalid argument."""
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        return windows.is_broken_pipe(sys.stdout.fileno())
    return isinstance(error, BrokenPipeError)
