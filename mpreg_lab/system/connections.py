"""The connections and the shared libraries of this process. On other systems than Linux, none are found."""

from __future__ import annotations

import functools
import os
import re
import socket
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_IS_LINUX = sys.platform == "linux"
_OF_SYSTEM = re.compile(r"systemd|dbus|nscd|/sss/|X11|wayland|pulse|pipewire|nvidia|cuda|^/dev/log$")
"""The Unix sockets to which the C library and the drivers of devices connect by themselves."""


def open_sockets() -> dict[int, int]:
    """Return the descriptor of each socket by its inode, which no later socket has."""
    found = {}
    with suppress(OSError):
        for descriptor in map(int, os.listdir("/proc/self/fd") if _IS_LINUX else ()):  # noqa: PTH208  # It is faster.
            if inode := socket_inode(descriptor):
                found[inode] = descriptor
    return found


def socket_inode(descriptor: int) -> int:
    """Return the inode of a socket. 0: the descriptor is closed, or is something else."""
    try:
        status = os.fstat(descriptor)
    except OSError:
        return 0
    return status.st_ino if stat.S_ISSOCK(status.st_mode) else 0


def leads_to_server(descriptor: int) -> bool | None:
    """Whether this process has connected a socket to a server, other than one of the system. None: not yet known."""
    try:
        with _borrowed(descriptor) as connection:
            peer, own = connection.getpeername(), connection.getsockname()
            is_stream = connection.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_STREAM
    except OSError:  # It is not connected.
        return None
    if not is_stream or not peer:  # A pair of sockets has no address.
        return False
    if isinstance(peer, tuple):
        return own[1] not in dict(_listeners())
    return not _OF_SYSTEM.search(os.fsdecode(peer))


def own_server(descriptor: int) -> int | None:
    """Return the descriptor of the server in this process to which a socket is connected. None: it is elsewhere."""
    with suppress(OSError), _borrowed(descriptor) as connection:
        peer, own = connection.getpeername(), connection.getsockname()
        if isinstance(peer, tuple) and peer[0] == own[0]:
            return dict(_listeners()).get(peer[1])
    return None


def _listeners() -> Iterator[tuple[object, int]]:
    """Yield the port and the descriptor of each server."""
    for descriptor in open_sockets().values():
        with suppress(OSError), _borrowed(descriptor) as server:
            if server.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) and isinstance(server.getsockname(), tuple):
                yield server.getsockname()[1], descriptor


@contextmanager
def _borrowed(descriptor: int) -> Iterator[socket.SocketType]:
    # Without this flag, `socket.setdefaulttimeout` would make the socket of the owner non-blocking.
    flag = socket.SOCK_NONBLOCK if sys.platform == "linux" else 0
    borrowed = socket.SocketType(-1, socket.SOCK_STREAM | flag, -1, descriptor)
    try:
        yield borrowed
    finally:
        borrowed.detach()


def shared_libraries() -> frozenset[str]:
    """Return the names of the loaded libraries without their versions, such as "libpq"."""
    if _IS_LINUX:
        with suppress(OSError):
            status = Path("/proc/self/status").read_bytes()
            return _libraries(status.partition(b"VmLib:")[2].partition(b"\n")[0])
    return frozenset()


@functools.lru_cache(1)
def _libraries(_total_size: bytes) -> frozenset[str]:
    """Read all mappings. That takes milliseconds, so it is repeated only after a library was loaded."""
    mappings = Path("/proc/self/maps").read_bytes()
    return frozenset(map(os.fsdecode, re.findall(rb"/(lib\w+)[^/\n]*\.so\b", mappings)))
