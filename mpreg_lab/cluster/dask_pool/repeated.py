"""Sends large arrays once, although calls that were submitted separately each have their own copy.

A *part* is the head or a buffer of packed arguments. A large part that has been seen before is stored on Dask, and
becomes an input of the task. A mark takes its place in the frame.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any
from weakref import WeakValueDictionary

from msgspec.structs import replace

from mpreg_lab.node.execution.caller import INLINE_BYTES
from mpreg_lab.protocol.messages import Call
from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.payload import CannotTravelError

from .agent.pipe import Stored
from .wire import payload_of, stored

_MARK = b"mpreg_lab: an input of the task"
_MOST_SEEN = 4096
_KEPT_S = 5.0
"""How long a part stays on Dask after its last task, for programs that wait for each call."""


class RepeatedParts:
    """The parts that one connection has sent. Must be used on its loop.

    Args:
        store: Gives a value to Dask, and returns its future.
    """

    def __init__(self, store: Callable[[Stored], Awaitable[Any]]) -> None:
        self._store = store
        self._seen: dict[bytes, None] = {}
        self._futures = WeakValueDictionary[bytes, Any]()

    async def take_from(self, calls: Iterable[Call]) -> tuple[dict[int, Call], dict[int, list[Any]]]:
        """Return the calls that have marks, and the futures of their parts. Both are by the keys of the calls."""
        marked, futures = {}, {}
        for call in tuple(calls):
            with suppress(CannotTravelError):  # The frame reports it.
                if call.arguments.size_bytes > INLINE_BYTES or _MARK in stored(call.arguments):
                    parts = [(part, await self._future_of(part)) for part in stored(call.arguments)]
                    if found := [future for _, future in parts if future is not None]:
                        arguments = payload_of([part if future is None else _MARK for part, future in parts])
                        marked[call.key], futures[call.key] = replace(call, arguments=arguments), found
        return marked, futures

    async def _future_of(self, part: bytes | memoryview) -> Any:
        """Return None for a part that stays in the frame."""
        if len(part) <= INLINE_BYTES and part != _MARK:
            return None
        digest = digest_of(part)
        future = self._futures.get(digest)
        if future is not None and future.status not in ("cancelled", "error"):
            return future
        if digest in self._seen or part == _MARK:
            future = self._futures[digest] = await self._store([part])
            return future
        self._seen[digest] = None
        if len(self._seen) > _MOST_SEEN:
            del self._seen[next(iter(self._seen))]
        return None


def keep_a_while(futures: object) -> None:
    """Refer to the futures of parts for some more seconds."""
    asyncio.get_running_loop().call_later(_KEPT_S, id, futures)


def put_back(calls: Sequence[Call], inputs: Iterator[Stored]) -> tuple[Call, ...]:
    """Replace the marks in the arguments of calls by the inputs of their task."""
    parts = [[next(inputs)[0] if part == _MARK else part for part in stored(call.arguments)] for call in calls]
    return tuple([replace(call, arguments=payload_of(own)) for call, own in zip(calls, parts, strict=True)])
