"""Whether a worker has the program's working directory. Equal paths on two machines can be different folders."""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from itertools import islice
from typing import Any

from mpreg_lab.values.comparing.hashing import digest_of

_MOST_NAMES = 1000
ANYWHERE = 'If the steps use no relative paths, let them begin in that of the worker: DaskCluster(directory="worker")'
REMEDY = "Use absolute paths, or pass --worker-directory if the files of the worker are meant"


def mark_of(directory: str) -> tuple[Any, ...]:
    """Return what identifies a folder for other processes. Empty: it cannot be read."""
    try:
        status = os.stat(directory)  # noqa: PTH116  # the path is a text everywhere
        with os.scandir(directory) as entries:
            names = sorted(entry.name for entry in islice(entries, _MOST_NAMES))
    except OSError:
        return ()
    return socket.gethostname(), str(status.st_dev), str(status.st_ino), digest_of(ascii(names).encode())


def is_same(ours: Sequence[Any], theirs: Sequence[Any]) -> bool:
    """Return whether two marks are those of one folder."""
    if not ours or not theirs:
        return False
    machine, device, inode, names = [one == other for one, other in zip(ours, theirs, strict=True)]
    if machine:
        return bool(device and inode)
    # Each machine numbers its mounts, and some file systems of networks also the files.
    return bool(inode or names)
