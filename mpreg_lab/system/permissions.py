"""Files and folders that are private to the user: by their mode, or on Windows by their access control list.

The library platformdirs is not used, because it would move the token files away from where running programs look for
them.
"""

from __future__ import annotations

import io
import os
import stat
import sys
import tempfile
from pathlib import Path
from typing import BinaryIO

if sys.platform == "win32":
    from .windows import files, security


def make_folder(folder: Path, *, parents: bool = False) -> None:
    """Create a private folder, unless it exists. Missing parents get the usual permissions."""
    if sys.platform != "win32":
        folder.mkdir(mode=0o700, parents=parents, exist_ok=True)
    elif not folder.is_dir():
        if parents:
            folder.parent.mkdir(parents=True, exist_ok=True)
        try:
            security.make_folder(folder)
        except OSError:
            if not folder.is_dir():
                raise


def create_file(path: str | Path, *, exclusive: bool = False) -> BinaryIO:
    """Open a new private file for writing.

    Args:
        exclusive: Whether to raise FileExistsError if the file exists. Otherwise, it is emptied.
    """
    if sys.platform == "win32":
        return os.fdopen(files.create(Path(path), exclusive=exclusive), "wb")
    flags = os.O_WRONLY | os.O_CREAT | (os.O_EXCL if exclusive else os.O_TRUNC) | getattr(os, "O_NOFOLLOW", 0)
    return io.BufferedWriter(io.FileIO(os.open(path, flags, 0o600), "w"))  # `open` would ask whether it is a terminal.


def others_can_write(path: Path) -> bool:
    """Whether a file or folder belongs to another user, or others can write to it. Raises OSError if it is missing."""
    if sys.platform == "win32":
        return security.others_have(security.WRITE, path)
    found = path.stat()
    return found.st_uid != os.getuid() or bool(found.st_mode & 0o022)


def others_can_use(path: Path) -> bool:
    """Whether others can read or write a file. Raises OSError if it is missing."""
    if sys.platform == "win32":
        return security.others_have(security.READ | security.WRITE, path)
    return bool(path.stat().st_mode & 0o077)


def command_to_restrict(path: Path, *, is_folder: bool) -> str:
    """Return the command of a terminal that makes a file or folder private."""
    if sys.platform == "win32":
        return f'icacls "{path}" /inheritance:r /grant:r "*{security.user()}:{"(OI)(CI)" if is_folder else ""}F"'
    return f"chmod {700 if is_folder else 600} {path}"


def runtime_folder(*, create: bool = False) -> Path:
    """Return the folder for private files that last as long as a process: in XDG_RUNTIME_DIR, or the temporary folder.

    Raises:
        OSError: If the folder does not exist, or other users could have written to it.
    """
    if sys.platform == "win32":
        folder = Path(tempfile.gettempdir()) / "mpreg_lab"  # Each user has a temporary folder.
    elif (given := os.environ.get("XDG_RUNTIME_DIR", "")) and os.access(given, os.W_OK | os.X_OK):
        folder = Path(given) / "mpreg_lab"
    else:
        folder = Path(tempfile.gettempdir()) / f"mpreg_lab-{os.getuid()}"
    if create:
        make_folder(folder)
    found = folder.lstat()
    if sys.platform == "win32":  # Private files do not inherit the right to read.
        is_private = found.st_reparse_tag != stat.IO_REPARSE_TAG_MOUNT_POINT and not others_can_write(folder)
    else:
        is_private = found.st_uid == os.getuid() and not found.st_mode & 0o077
    if not stat.S_ISDIR(found.st_mode) or not is_private:
        raise PermissionError(f"{folder} is not a private directory of this user. Remove it")
    return folder
