"""How the log records of a process that a step has forked reach its node, which posts them to the program.

A fork cannot post them itself, because its messages would get between those of the node. Each record has a connection
of its own, so forks share no lock, and one that is killed does not block the others. A fork waits until its record has
been posted. So a step that waits for its forks ends after their records have left.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress

from mpreg_lab import runtime
from mpreg_lab.system import after_fork

_END = b"\n"


class ForkRecords:
    """Is created on the node, before it forks. It lasts as long as that process.

    Args:
        post: Sends a record from the node.
    """

    def __init__(self, post: Callable[[str], object]) -> None:
        self._post = post
        self._of_node, self._of_forks = _blocking_pair()
        after_fork(self._of_node.close)  # Otherwise, a fork that outlives the node would wait forever.
        runtime.Thread(target=self._receive_all, name="mpreg-fork-records", daemon=True).start()

    def send(self, record: str) -> None:
        """Let the node post a record. Raises OSError if it has not done so."""
        own, other = _blocking_pair()
        with own:
            with other:
                socket.send_fds(self._of_forks, [_END], [other.fileno()])
            own.sendall(record.encode() + _END)
            if not own.recv(1):
                raise ConnectionError("the node could not pass on this log record")

    def _receive_all(self) -> None:
        with self._of_node:  # If this thread fails, forks get an error and do not wait for it.
            while True:
                has_sender, descriptors, _, _ = socket.recv_fds(self._of_node, 1, 1)
                if not has_sender:
                    return
                for descriptor in descriptors:
                    with suppress(OSError):  # The fork has ended, or it gets no confirmation.
                        self._receive(descriptor)

    def _receive(self, descriptor: int) -> None:
        with socket.socket(fileno=descriptor) as connection, connection.makefile("rb") as stream:
            connection.setblocking(True)
            line = stream.readline()
            if line.endswith(_END):
                self._post(line.removesuffix(_END).decode())
                connection.sendall(_END)


def _blocking_pair() -> tuple[socket.socket, socket.socket]:
    """Return connected sockets that ignore a `socket.setdefaulttimeout` of the user."""
    pair = socket.socketpair()
    for each in pair:
        each.setblocking(True)
    return pair
