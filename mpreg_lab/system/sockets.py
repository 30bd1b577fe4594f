"""The network sockets of this process."""

from __future__ import annotations

import os
import socket
import sys
from contextlib import suppress
from pathlib import Path


def open_sockets() -> dict[str, str]:
    """Return descriptions of the sockets by their identity. Empty except on Linux."""
    found = {}
    for entry in Path("/proc/self/fd").iterdir() if sys.platform == "linux" else ():
        with suppress(OSError):  # It was closed in the meantime.
            identity = str(entry.readlink())
            if identity.startswith("socket:"):
                with socket.socket(fileno=os.dup(int(entry.name))) as own:
                    if own.family in (socket.AF_INET, socket.AF_INET6):
                        found[identity] = _described(own)
    return found


def _described(own: socket.socket) -> str:
    kind = "udp" if own.type == socket.SOCK_DGRAM else "tcp"
    text = "{} {}:{}".format(kind, *own.getsockname())
    with suppress(OSError):  # It is not connected.
        text += " -> {}:{}".format(*own.getpeername())
    return text
