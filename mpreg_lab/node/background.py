"""The tasks that a node runs in the background."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Coroutine
from typing import Any

from mpreg_lab.errors import (
    MpregError,
)
from mpreg_lab.protocol.messages import (
    Message,
    Refused,
)
from mpreg_lab.transport.peer import Peer
from mpreg_lab.values.payload import Payload


class Background:
    """The background tasks of a node, on its loop."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    def spawn(self, work: Awaitable[None]) -> asyncio.Future[None]:
        """Run a coroutine in the background."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def reply(self, peer: Peer, u: str, work: Coroutine[Any, Any, Message]) -> None:
        """Execute a request in the background, and send its result or exception as the reply."""

        async def reply() -> None:
            try:
                peer.post(await work)
            except MpregError as error:
                peer.post(Refused(u, Payload(error)))
            except Exception as exc:  # noqa: BLE001 - as in Peer: every request must receive a reply
                peer.post(Refused(u, Payload(exc)))
                context = {"message": f"request {u!r} failed", "exception": exc}
                asyncio.get_running_loop().call_exception_handler(context)

        # If the task is cancelled before it starts, Python would warn that `work` was never awaited.
        self.spawn(reply()).add_done_callback(lambda _: work.close())

    def cancel(self) -> None:
        """Cancel all tasks. Use `ended` to wait for them."""
        for task in self._tasks:
            task.cancel()

    async def ended(self) -> None:
        """Wait until all tasks have ended."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
