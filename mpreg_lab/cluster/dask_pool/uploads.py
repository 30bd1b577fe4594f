"""The large data that a program has given to Dask, by content, so that it crosses the link to the cluster once.

Arguments, the variables of functions, cached results and packages share this table. `marks.py` divides them. Dask
releases an upload when nothing here refers to it. The program always has the original, so a lost one is sent again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from weakref import WeakValueDictionary

from mpreg_lab.node.execution.caller import INLINE_BYTES

from .agent.pipe import FILE_BYTES, Stored
from .marks import groups_of, mark_for, size_of

_MOST_SEEN = 4096
_KEPT_S = 5.0
"""How long the arguments of a call stay on Dask in any case, for programs that wait for each call."""
_RECENT_BYTES = 1_000_000_000
_MOST_RECENT = 2000
"""Up to this size and number, uploads stay for later runs."""
_MESSAGE_BYTES = 32_000_000
"""Uploads share a round trip up to this size. The scheduler has a whole message in memory."""


@dataclass(eq=False)
class Upload:
    """A group of parts on Dask.

    Attributes:
        future: None: it has not been sent yet.
        sending: Ends when it has arrived. None: it is not on its way.
    """

    size_bytes: int
    future: Any = None
    sending: asyncio.Future[None] | None = None

    @property
    def is_stored(self) -> bool:
        return self.future is not None and self.future.status not in ("cancelled", "error")


Contents = dict[Upload, Stored]
"""Uploads, with what Dask must receive if it lacks them."""


class Uploads:
    """The uploads of one connection. Must be used on its loop.

    Args:
        store: Gives values to one of some workers, and returns their futures.
        is_near: Whether the workers are on this machine. Sending a value again then costs less than keeping it.
    """

    def __init__(
        self, store: Callable[[list[Stored], Collection[str]], Awaitable[list[Any]]], *, is_near: bool
    ) -> None:
        self._store = store
        self._is_near = is_near
        self._seen: dict[bytes, None] = {}
        self._by_mark = WeakValueDictionary[bytes, Upload]()
        self._recent: dict[Upload, None] = {}
        self._recent_bytes = 0
        self._by_owner: dict[Hashable, list[Upload]] = {}

    def take_from(self, parts: Stored, limit_bytes: int, *, if_repeated: bool = False) -> tuple[Stored, Contents]:
        """Return a value with marks in place of the groups above a size, and the uploads for these.

        Args:
            if_repeated: Whether a group of moderate size stays the first time. That saves its task a round trip.
        """
        marked: Stored = []
        contents: Contents = {}
        for group in groups_of(parts):
            size_bytes = size_of(group)
            mark = mark_for(group) if size_bytes > limit_bytes else b""
            may_stay = if_repeated and (self._is_near or size_bytes < FILE_BYTES)
            if not mark or (may_stay and self._note_if_new(mark)):
                marked += group
            else:
                marked.append(mark)
                contents[self._by_mark.setdefault(mark, Upload(size_bytes))] = [mark, *group]
        return marked, contents

    def _note_if_new(self, mark: bytes) -> bool:
        if mark in self._seen or mark in self._by_mark:
            return False
        self._seen[mark] = None
        if len(self._seen) > _MOST_SEEN:
            del self._seen[next(iter(self._seen))]
        return True

    async def send(self, contents: Mapping[Upload, Stored], workers: Collection[str]) -> None:
        """Wait until Dask has these uploads. Those that it lacks go to some of these workers."""
        message: Contents = {}
        size_bytes = 0
        for upload, content in contents.items():
            message[upload] = content
            size_bytes += upload.size_bytes
            if size_bytes >= _MESSAGE_BYTES:
                await self._send_together(message, workers)
                message, size_bytes = {}, 0
        await self._send_together(message, workers)

    async def _send_together(self, contents: Contents, workers: Collection[str]) -> None:
        async def store() -> None:
            try:
                futures = await self._store([contents[upload] for upload in new], workers)
                for upload, future in zip(new, futures, strict=True):
                    upload.future = future
            finally:
                for upload in new:
                    upload.sending = None

        if new := [upload for upload in contents if upload.sending is None and not upload.is_stored]:
            storing = asyncio.ensure_future(store())
            for upload in new:
                upload.sending = storing
        for sending in {upload.sending for upload in contents if upload.sending is not None}:
            await asyncio.shield(sending)  # Others may wait for it, and it is still of use after an interrupt.

    def add(self, mark: bytes, size_bytes: int, future: Any) -> None:
        """Note a group that a worker has made, so that it need not be sent back."""
        upload = self._by_mark.setdefault(mark, Upload(size_bytes))
        if not upload.is_stored:
            upload.future = future
        self._keep([upload])

    def keep(self, uploads: Iterable[Upload], limit_bytes: int) -> None:
        """Let the uploads above a size stay for later runs, in place of those that were used longest ago."""
        if not self._is_near and (large := [upload for upload in uploads if upload.size_bytes > limit_bytes]):
            self._keep(large)

    def _keep(self, uploads: Collection[Upload]) -> None:
        for upload in uploads:
            if upload in self._recent:
                del self._recent[upload]
            else:
                self._recent_bytes += upload.size_bytes
            self._recent[upload] = None
        while self._recent_bytes > _RECENT_BYTES or len(self._recent) > _MOST_RECENT:
            oldest = next(iter(self._recent))
            if oldest in uploads:
                break
            del self._recent[oldest]
            self._recent_bytes -= oldest.size_bytes

    def keep_for(self, owner: Hashable, uploads: Collection[Upload]) -> None:
        """Let uploads of any size stay, in place of the earlier ones of a function or package."""
        self.keep([upload for upload in self._by_owner.pop(owner, ()) if upload not in uploads], INLINE_BYTES)
        if uploads and not self._is_near:
            self._by_owner[owner] = [*uploads]

    def release(self) -> None:
        """Release all that only stays for later use."""
        self._recent.clear()
        self._recent_bytes = 0
        self._by_owner.clear()


def keep_a_while(uploads: object) -> None:
    """Refer to uploads for some more seconds."""
    asyncio.get_running_loop().call_later(_KEPT_S, id, uploads)
