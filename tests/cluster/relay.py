"""A relay between a client and a node, which can interrupt their connections. It uses real sockets."""

from __future__ import annotations

import asyncio
import contextlib
import math
import ssl
from collections.abc import Callable
from types import TracebackType
from typing import Self
from urllib.parse import urlsplit

from mpreg_lab.support.loop_thread import LoopThread


class Relay:
    """Listens at `url` and forwards all bytes to the address of a node. It runs on its own event loop.

    Args:
        tls: Makes it a proxy at wss:// for a node at ws://.
    """

    def __init__(self, target: str, tls: ssl.SSLContext | None = None) -> None:
        self._target = urlsplit(target)
        self._loop = LoopThread("relay")
        self._writers: set[asyncio.StreamWriter] = set()
        self._forgotten: set[asyncio.StreamWriter] = set()
        self._open = True
        self._flowing = asyncio.Event()
        self._flowing.set()
        self.bytes_per_s = math.inf
        self.taken = 0
        """The number of connections that were accepted."""
        self.refuses: Callable[[int], bool] = lambda _: False
        """Whether a connection gets the status 502, by its number."""
        self.ignores: Callable[[int], bool] = lambda _: False
        """Whether a connection is never answered, by its number."""
        self._server = self._loop.call(asyncio.start_server(self._take, "127.0.0.1", 0, ssl=tls))
        self.url = f"ws{'s' * bool(tls)}://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def cut(self, *, stay: bool = False) -> None:
        """Abort all connections, without a closing handshake.

        Args:
            stay: Whether to abort new connections as well, until `heal` is called.
        """
        self._open = not stay

        async def cut() -> None:
            for writer in self._writers:
                writer.transport.abort()
            self._writers.clear()

        self._loop.call(cut())

    def stall(self) -> None:
        """Pass nothing on, and tell neither end, until `heal` is called."""
        self._loop.call_soon(self._flowing.clear)

    def forget(self) -> None:
        """Drop the data of the open connections from now on, as a firewall does. New ones work."""

        async def forget() -> None:
            self._forgotten.update(self._writers)

        self._loop.call(forget())

    def heal(self) -> None:
        """Accept connections again, and pass their data on."""
        self._open = True
        self._loop.call_soon(self._flowing.set)

    def target(self, target: str) -> None:
        """Forward new connections to another address."""
        self._target = urlsplit(target)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        async def close() -> None:
            self._server.close()
            await self._server.wait_closed()

        self.cut(stay=True)
        self._loop.call_soon(self._flowing.set)
        self._loop.call(close())
        self._loop.stop()

    async def _take(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.taken += 1
        if not self._open:
            writer.transport.abort()
            return
        self._writers.add(writer)
        if (is_refused := self.refuses(self.taken)) or self.ignores(self.taken):
            with contextlib.suppress(OSError):
                await reader.read(65536 if is_refused else -1)
            writer.write(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n" * is_refused)
            writer.close()
            return
        there, back = await asyncio.open_connection(self._target.hostname, self._target.port)
        self._writers.add(back)
        await asyncio.gather(self._pass_on(reader, back), self._pass_on(there, writer))

    async def _pass_on(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while some := await reader.read(int(min(65536, self.bytes_per_s / 50))):
                await self._flowing.wait()
                if writer in self._forgotten:
                    continue
                writer.write(some)
                await writer.drain()
                if self.bytes_per_s < math.inf:
                    await asyncio.sleep(len(some) / self.bytes_per_s)
        await self._flowing.wait()
        writer.transport.abort()
