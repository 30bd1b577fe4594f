"""Authenticate connections: tokens, limits for handshakes, and the tokens of local clusters."""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import ipaddress
import logging
import os
import socket
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

import msgspec

from mpreg_lab import runtime
from mpreg_lab.errors import ClusterSpecError, ConnectError
from mpreg_lab.system import files
from mpreg_lab.system.permissions import create_file, runtime_folder
from mpreg_lab.system.processes import id_space, may_exist
from mpreg_lab.types import ClusterId, Secret

from .base import OPEN_TIMEOUT_S

LOOPBACK = frozenset(("127.0.0.1", "localhost", "::1"))
TLS_PORT = 443
"""The port of a wss:// address that names none."""
WRONG_TOKEN = "wrong or missing token"
WRONG_HOST = "invalid Host header"
MAX_WAITING = 128
_CHECK_S = 0.05
_MAX_CHECKS = 20
"""How many checks (one second in total) may pass without a finished handshake while other connections wait.

Checks are counted instead of time: a busy node is also slow to complete the handshakes of good clients, and then checks
less often.
"""
MAX_HANDSHAKE_BYTES = 64 * 1024
_ANY = frozenset(("0.0.0.0", "::"))  # Identifies a closed connection.


class Rejection(NamedTuple):
    """The reason why a connection is rejected."""

    status: HTTPStatus
    reason: str


class HandshakePolicy:
    """Decides which connections are accepted at an address.

    Args:
        host: The name or address that clients use.
        token: The required token. None: no token is required, and no connection is trusted.
        guests: Whether clients without a token are accepted as untrusted. Clients with a wrong token are always
            rejected.

    Raises:
        ClusterSpecError: If other machines can reach the address and the token or the encryption is missing.
    """

    def __init__(self, host: str, *, token: str | None, guests: bool, encrypted: bool) -> None:
        if host not in LOOPBACK:
            _check_open(host, token=token, guests=guests, encrypted=encrypted)
        self._shown = None if token is None else Secret(f"Bearer {token}")
        self._guests = guests
        self._hosts = LOOPBACK | {public_name(host).lower()}
        self._any_address = host in _ANY

    def check(self, header: Callable[[str], list[str]]) -> Rejection | None:
        """Check the headers of a handshake. Return the reason for a rejection, or None if it is accepted.

        Args:
            header: Returns all values of a header.
        """
        host = _only(header("Host"))
        if host is None or not self._is_ours(host):
            return Rejection(HTTPStatus.FORBIDDEN, WRONG_HOST)
        origins = header("Origin")
        if origins and _only(origins) not in (f"http://{host}", f"https://{host}"):
            return Rejection(HTTPStatus.FORBIDDEN, "invalid Origin header")
        shown = header("Authorization")
        if self._shown is None or (self._guests and not shown):
            return None
        # Compare bytes in constant time, so that the duration reveals nothing about the token.
        if not hmac.compare_digest((_only(shown) or "").encode(errors="replace"), self._shown.encode()):
            return Rejection(HTTPStatus.UNAUTHORIZED, WRONG_TOKEN)
        return None

    def trusts(self, header: Callable[[str], list[str]]) -> bool:
        """Return whether an accepted client has sent the token."""
        return self._shown is not None and bool(header("Authorization"))

    def _is_ours(self, header: str) -> bool:
        try:
            host = urlsplit(f"//{header}").hostname
        except ValueError:
            return False
        # An attacker cannot redirect an IP address to this machine, unlike a host name.
        return host is not None and (host in self._hosts or (self._any_address and _is_address(host)))


class HandshakeLimitingSocket(socket.socket):
    """A listening socket that accepts at most `MAX_WAITING` connections with an unfinished handshake.

    Further connections wait in the backlog of the operating system. Slow handshakes are aborted, earlier if other
    connections wait. This happens below TLS, so it includes TLS handshakes.

    This class watches the socket itself, because asyncio cannot pause it. Instead, asyncio watches a second socket, the
    wake-up socket.
    """

    @classmethod
    def listening(cls, host: str, port: int) -> HandshakeLimitingSocket:
        """Bind the port and listen. Raises ConnectError if the port is in use, or the address does not exist on this
        machine.
        """
        try:
            # Do not use the name "localhost", which can mean ::1 and 127.0.0.1. Only one of them would be bound.
            name = "127.0.0.1" if host == "localhost" else host
            family, _, _, _, address = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM)[0]
            plain = socket.create_server(address[:2], family=family, backlog=1024)
        except OSError as exc:
            raise ConnectError(f"cannot listen on {host} port {port}: {exc.strerror}") from exc
        return cls(fileno=plain.detach())

    def __init__(self, *, fileno: int) -> None:
        super().__init__(fileno=fileno)
        self._number = fileno
        self._waiting: dict[int, _Waiting] = {}
        self._accepted: deque[tuple[socket.socket, Any]] = deque()
        self._wakeup: tuple[socket.socket, socket.socket] | None = None
        self._paused: asyncio.TimerHandle | None = None
        self._checks = 0
        """The number of checks since a handshake has ended."""

    def serve(self) -> None:
        """Start accepting connections on the running loop."""
        self._wakeup = socket.socketpair()
        for end in self._wakeup:
            end.setblocking(False)
        self.setblocking(False)
        asyncio.get_running_loop().add_reader(self._number, self._accept_all)

    def fileno(self) -> int:
        """Return the file descriptor that asyncio watches."""
        return super().fileno() if self._wakeup is None else self._wakeup[0].fileno()

    def accept(self) -> tuple[socket.socket, Any]:
        if self._accepted:
            return self._accepted.popleft()
        if self._wakeup is not None:
            self._wakeup[0].recv(MAX_WAITING)  # Raises BlockingIOError if there is no connection.
        raise BlockingIOError

    def finish_handshake(self, number: int) -> None:
        """Mark the handshake of the connection with this file descriptor as finished."""
        held = self._waiting.pop(number, None)
        if held is not None:
            held.timeout.cancel()
            self._checks = 0
            if self._paused is not None:
                self._resume()

    def close(self) -> None:
        """Stop accepting connections, and abort unfinished handshakes."""
        if self._wakeup is not None and super().fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._number)
            if self._paused is not None:
                self._paused.cancel()
            for held in self._waiting.values():
                held.timeout.cancel()
                _cut(held.connection)
            for connection in (*self._wakeup, *(connection for connection, _ in self._accepted)):
                connection.close()
            self._accepted.clear()
        super().close()

    def _accept_all(self) -> None:
        assert self._wakeup is not None
        loop = asyncio.get_running_loop()
        while len(self._waiting) < MAX_WAITING:
            try:
                connection, address = super().accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError:
                break  # The process has no free file descriptors. Some become free when handshakes end.
            timeout = loop.call_later(OPEN_TIMEOUT_S, _cut, connection)
            self._waiting[connection.fileno()] = _Waiting(connection, timeout)
            self._accepted.append((connection, address))
            if len(self._accepted) == 1:
                self._wakeup[1].send(b"1")
        loop.remove_reader(self._number)
        self._paused = loop.call_later(_CHECK_S, self._make_room)

    def _make_room(self) -> None:
        """Remove connections that have ended, and abort the others if they have blocked new ones for too long."""
        # A closed socket has no file descriptor.
        waiting = {number: held for number, held in self._waiting.items() if held.connection.fileno() == number}
        self._checks = self._checks + 1 if len(waiting) == len(self._waiting) else 0
        self._waiting = waiting
        if self._checks > _MAX_CHECKS:
            for held in waiting.values():
                _cut(held.connection)
        self._resume()

    def _resume(self) -> None:
        assert self._paused is not None
        self._paused.cancel()
        self._paused = None
        asyncio.get_running_loop().add_reader(self._number, self._accept_all)


@dataclass(slots=True)
class _Waiting:
    """A connection with an unfinished handshake."""

    connection: socket.socket
    timeout: asyncio.TimerHandle


def public_name(host: str) -> str:
    """Return the name that clients use for a listening host. For all addresses of this machine, it is the host name."""
    return socket.gethostname() if host in _ANY else host


def _check_open(host: str, *, token: str | None, guests: bool, encrypted: bool) -> None:
    missing = []
    if not encrypted:
        missing.append("TLS: tls=Tls(cert='node.pem', key='node.key', ca='ca.pem'), or --cert, --key and --ca")
    if token is None or guests:
        missing.append("a token: omit token=None")
    if missing:
        raise ClusterSpecError(
            f"cannot listen on {host}, which other machines can reach, without {' and '.join(missing)}. "
            "To accept only local connections, use host='127.0.0.1'"
        )


def _cut(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):  # It has already ended.
        connection.shutdown(socket.SHUT_RDWR)


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _only(values: list[str]) -> str | None:
    return values[0] if len(values) == 1 else None


_logger = logging.getLogger("mpreg_lab.transport.auth")


class _Kept(msgspec.Struct):
    """The content of a token file."""

    token: str
    urls: list[str]


class TokenFile:
    """The token file of one cluster in this process. If it cannot be written, users must pass the token themselves."""

    def __init__(self, cluster_id: ClusterId, token: Secret) -> None:
        self.token = token
        self._pid = os.getpid()
        self._name = f"{quote(cluster_id, safe='')[:150]}.{self._pid}-{id_space()}.json"
        self._path: Path | None = None

    def write(self, urls: Iterable[str]) -> None:
        """Store which addresses the token is valid for."""
        if runtime.network is not None:
            return  # There are no sockets that other programs could connect to.
        kept = msgspec.json.encode(_Kept(str(self.token), sorted(map(_plain, urls))))
        try:
            folder = runtime_folder(create=True)
            _remove_orphans(folder)
            new, path = folder / f"{self._name}.new", folder / self._name
            with create_file(new) as file:
                file.write(kept)
            files.replace(new, path)
        except OSError as exc:
            _logger.warning("cannot store the token, so pass it to other programs yourself: %s", exc)
        else:
            self._path = path

    def remove(self) -> None:
        """Remove the file. May be called twice. Does nothing in a fork of the process."""
        path, self._path = self._path, None
        if path is not None and os.getpid() == self._pid:
            with contextlib.suppress(OSError):  # The file or its directory has already been removed.
                files.remove(path)


def token_for(url: str) -> Secret | None:
    """Return the token for an address, if it belongs to a cluster of the same user on this machine."""
    wanted = _plain(url)
    try:
        paths = list(runtime_folder().glob("*.json"))
    except OSError:
        return None
    found: list[tuple[int, str]] = []
    for path in paths:
        try:
            with files.open_to_read(path) as file:
                kept = msgspec.json.decode(file.readall(), type=_Kept)
            written_ns = path.stat().st_mtime_ns
        except OSError, msgspec.MsgspecError:
            # The file was removed because its cluster ended, or it belongs to another program.
            continue
        if wanted in kept.urls:
            found.append((written_ns, kept.token))
    # Killed processes leave their file behind. The newest file belongs to the current user of the port.
    return Secret(max(found)[1]) if found else None


def _remove_orphans(folder: Path) -> None:
    """Remove the files of killed processes. Those of other containers stay, because their ids mean nothing here."""
    own_space = id_space()
    for path in folder.glob("*.json"):
        pid, _, space = path.name.split(".")[-2].partition("-")
        is_visible = space in (own_space, "")  # Up to version 0.3, names have only the id.
        if is_visible and pid.isdecimal() and not may_exist(int(pid)):
            files.remove(path)


def _plain(url: str) -> str:
    """Normalize an address to scheme, host and port for comparison."""
    try:
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port or (TLS_PORT if parts.scheme == "wss" else None)
    except ValueError:
        return url
    return f"{parts.scheme}://{'127.0.0.1' if host == 'localhost' else host}:{port}"
