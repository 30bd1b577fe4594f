"""Free ports, for tests that need a port number before anything listens there."""

from __future__ import annotations

import getpass
import random
import socket
import tempfile
from pathlib import Path

from filelock import FileLock

__all__ = ["free_port"]

# The system does not assign these ports by itself: its range starts at 32,768.
_FIRST, _END = 20_000, 32_000


def free_port() -> int:
    """Return a free port. No other test, in any process, gets the same port before 12,000 others."""
    while True:
        port = _next()
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                return port


def _next() -> int:
    """Return the next port number. All processes of the user share a file with the last one."""
    path = Path(tempfile.gettempdir(), f"mpreg-test-port-{getpass.getuser()}")
    with FileLock(f"{path}.lock"), path.open("a+") as note:
        note.seek(0)
        last = int(note.read() or random.SystemRandom().randrange(_FIRST, _END))
        port = last + 1 if _FIRST <= last < _END - 1 else _FIRST
        note.truncate(0)
        note.write(str(port))
    return port
