"""Open a temporary file of another process, on Linux. It has no path, so it is opened through that process.

A file is known by its device and inode, which no other file of the machine gets while any process has it open. The
system removes it when the last descriptor and the last mapping are gone, in whichever process.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path


def can_share_files() -> bool:
    """Return whether this system lets processes open each other's files."""
    return sys.platform == "linux"


def shared_name(descriptor: int) -> str:
    """Return the name by which other processes open a file of this one. Empty: they cannot."""
    if not can_share_files():
        return ""
    try:
        name = _name_of(os.fstat(descriptor))
        # Some file systems cannot open a file that has been removed.
        os.close(open_shared(name, os.getpid(), descriptor))
    except OSError:
        return ""
    return name


def open_shared(name: str, process: int, descriptor: int) -> int:
    """Open a file of a process for reading, and return the new descriptor. Raises OSError if it is not accessible."""
    path = Path(f"/proc/{process}/fd/{descriptor}")
    # Before it is opened, because opening a pipe can block.
    if _name_of(path.stat()) != name:
        raise OSError(f"{path} is something else")
    return os.open(path, os.O_RDONLY)


def read_shared(descriptor: int, buffer: memoryview, offset: int) -> int:
    """Fill the start of a buffer or all of it, and return the number of bytes."""
    if sys.platform != "linux":
        raise OSError("this system cannot share files")
    return os.preadv(descriptor, [buffer], offset)


def _name_of(status: os.stat_result) -> str:
    return f"file-{status.st_dev}-{status.st_ino}"
