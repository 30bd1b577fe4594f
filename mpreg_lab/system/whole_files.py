"""Writes a file completely or not at all. All exports end here, so a full disk never destroys an earlier one."""

from __future__ import annotations

import errno
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

from . import permissions

_STREAMS = ("/dev/std", "/dev/fd/", "/proc/")
"""A shell may have redirected these to a file, which it keeps open."""


def write_whole(given: Path, data: bytes, *, private: bool = False) -> None:
    """Write a file. If that fails, an earlier file keeps its content, and no new one is left.

    An earlier file also keeps its links, its owner and its permissions.

    Args:
        private: Whether only the user may read it, whatever the permissions of an earlier file were.
    """
    target = given.resolve()
    if given.exists() and (not target.is_file() or str(given).startswith(_STREAMS)):
        given.write_bytes(data)  # A pipe or a terminal has no content to keep.
        return
    earlier = target.stat() if target.exists() else None
    if earlier is not None and not os.access(target, os.W_OK):  # Renaming would ignore that.
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(given))
    try:
        if not _replace(target, data, earlier, private=private):
            _overwrite(target, data, private=private)
    except OSError as error:
        error.filename = str(given)  # The user does not know the temporary file.
        raise


def _replace(target: Path, data: bytes, earlier: os.stat_result | None, *, private: bool) -> bool:
    """Write a temporary file, and rename it. Return False if it cannot take the place of the earlier file."""
    if earlier is not None and earlier.st_nlink > 1 and not private:
        return False
    temporary = target.with_name(f".mpreg-{os.urandom(6).hex()}.tmp")
    try:
        with permissions.create_file(temporary, exclusive=True) if private else temporary.open("xb") as file:
            if earlier is not None and not private and sys.platform != "win32":
                os.fchown(file.fileno(), earlier.st_uid, earlier.st_gid)
                os.fchmod(file.fileno(), stat.S_IMODE(earlier.st_mode))
            file.write(data)
            file.flush()
            os.fsync(file.fileno())  # A network drive may report only now that it is full.
        temporary.replace(target)
    except OSError as error:
        # The folder is read-only, the file belongs to another user, or a container has mounted it.
        if earlier is None or error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS, errno.EBUSY):
            raise
        return False
    finally:
        with suppress(OSError):
            temporary.unlink()
    return True


def _overwrite(target: Path, data: bytes, *, private: bool) -> None:
    """Write into a file. It is shortened last, so that there is room to restore its content after a failure."""
    if private:
        target.chmod(0o600)
    earlier = target.read_bytes()
    try:
        with target.open("r+b") as file:
            file.write(data)
            file.truncate()
    except BaseException:
        with suppress(OSError), target.open("r+b") as file:
            file.truncate(len(earlier))
            file.write(earlier)
        raise
