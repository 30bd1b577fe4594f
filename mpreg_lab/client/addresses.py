"""The addresses under which a client reaches its cluster: the one that it was given, and those of the other nodes."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from urllib.parse import urlsplit

from mpreg_lab.errors import ConnectError, ConnectionLostError
from mpreg_lab.protocol.messages import Described, Member
from mpreg_lab.transport import websocket
from mpreg_lab.transport.auth import token_for
from mpreg_lab.transport.base import OPEN_TIMEOUT_S, Connection
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.types import NodeName, Secret

from .reconnection import pauses

_TRIES = 4
_ANSWER_S = 5.0
"""How long a client waits for a node to accept its connection."""
_MOST_GONE = 20


class Addresses:
    """Connects to the node at an address, and on request to another one when that has ended. Implements Dialer.

    Attributes:
        url: The address of the last connection.
        nodes: The nodes that execute steps, without their functions, as the connected one has last listed them.
        gone: The latest nodes that have left the cluster, without their functions.
        may_move: Whether to go on with another node. A `Client` does not: programs use its error to check a node.
    """

    def __init__(self, url: str, token: Secret | None, tls: TlsLike | None) -> None:
        self.url = url
        self.nodes: tuple[Member, ...] = ()
        self._entry: NodeName | None = None
        self.gone: dict[NodeName, Member] = {}
        self.may_move = False
        self._first_url, self._token, self._tls = url, token, tls
        self._members: dict[NodeName, Member] = {}
        self._accepted_token = token
        """Other nodes get this one. A lookup by their address would lead into a new cluster that has their port."""

    def note(self, described: Described) -> None:
        """Remember the nodes that the connected one has listed, beginning with itself."""
        self.nodes = tuple([member for member in described.members if member.slots])
        self._entry = described.node
        if not self.may_move:
            return
        if urlsplit(described.members[0].url).port != urlsplit(self.url).port:
            return  # Behind a tunnel, their addresses lead elsewhere, and a refusal does not prove the end of a node.
        members = {member.name: member for member in described.members}
        gone = [(name, member) for name, member in (self.gone | self._members).items() if name not in members]
        self._members, self.gone = members, dict(gone[-_MOST_GONE:])

    async def dial(self) -> Connection:
        try:
            return await self._dial_patiently()
        except ConnectError:
            if (other := await self._connect_to_other()) is None:
                raise
            return other

    async def reconnect(self) -> Connection:
        """If the node has ended, connect to another. That does not know our runs, so the session gives them up."""
        try:
            return await self._enter(self.url, _ANSWER_S)
        except ConnectError as error:
            has_ended = isinstance(error.__cause__, ConnectionRefusedError)
            if not has_ended or (other := await self._connect_to_other()) is None:
                raise
            return other

    def ended(self) -> bool:
        return False

    async def connect(self, member: Member) -> Connection:
        """Open a further connection to a node of the same cluster. A tunnel only leads to the entry node."""
        url = self.url if member.name == self._entry else member.url
        token = token_for(url) if self._token is None else self._token
        return await websocket.connect(url, token=token or self._accepted_token, tls=self._tls)

    async def _dial_patiently(self) -> Connection:
        # If many clients connect at once, the node answers late, and closes connections that block others.
        for _, pause_s in zip(range(_TRIES), pauses(), strict=False):
            try:
                return await self._enter(self.url, _ANSWER_S)
            except ConnectError as error:
                if not isinstance(error.__cause__, ConnectionResetError):
                    raise
                await asyncio.sleep(pause_s)
        return await self._enter(self.url, _ANSWER_S)

    async def _connect_to_other(self) -> Connection | None:
        if not self.may_move:
            return None
        urls = [*(member.url for member in self._members.values() if member.url), self._first_url]
        for url in dict.fromkeys(url for url in urls if url != self.url):
            with suppress(ConnectError):
                return await self._enter(url, OPEN_TIMEOUT_S)
        return None

    async def _enter(self, url: str, timeout_s: float) -> Connection:
        if not url:
            raise ConnectionLostError("the connection was closed")
        token = token_for(url) if self._token is None and url == self._first_url else self._accepted_token
        connection = await websocket.connect(url, token=token, tls=self._tls, timeout_s=timeout_s)
        self.url, self._accepted_token = url, token
        return connection
