"""Gives a step only the items of a large list that it uses. It asks a worker that has the list, just before its start.

The list is not a dependency of the task. Dask would move all of it, or keep the whole fan-out on one worker.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from mpreg_lab.loop_thread import LoopThread
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Ref, follow

from .mapped import Held, MappedInputs
from .wire import payload_of, stored

Fetched = dict[Any, tuple[Held, bool]]
"""By the key of a list: the whole of it and True if this worker has it, or else what another one has sent."""

_RECENT_S = 1.0
"""How long a loaded list is kept for further steps that use items of it."""
_LOOK_S = 1.0
"""How often the scheduler is asked whether a worker that has not answered yet still has the lists."""


class Lists:
    """The values that a session has loaded to take items from them. Otherwise, each item would cost the whole list.

    Args:
        is_busy: Returns whether steps are running.
    """

    def __init__(self, mapped: MappedInputs, loop: LoopThread, is_busy: Callable[[], bool]) -> None:
        self._mapped, self._loop, self._is_busy = mapped, loop, is_busy
        self._recent: deque[tuple[Held, Payload]] = deque(maxlen=2)

    def payload(self, run: RunId, key: Any, value: Held) -> Payload:
        """Return the payload of a value of the worker. See `MappedInputs.read`."""
        found = next((payload for known, payload in tuple(self._recent) if known is value), None)
        return found or payload_of(self._mapped.read(run, key, value))

    def keep(self, used: Iterable[tuple[Held, Payload]]) -> None:
        """Keep those payloads for a while that were unpickled."""
        for entry in used:
            if entry[1].is_loaded and not any(entry[0] is known for known, _ in tuple(self._recent)):
                self._recent.append(entry)
                self._loop.call_soon(self._loop.loop.call_later, _RECENT_S, self._release)

    def _release(self) -> None:
        if self._is_busy() and self._recent:
            self._loop.loop.call_later(_RECENT_S, self._release)
        else:
            self._recent.clear()

    def close(self) -> None:
        """Release all lists, and keep no further ones. The loop that would release them stops."""
        self._recent = deque(maxlen=0)

    def items(self, run: RunId, key: Any, value: Held, positions: Sequence[int]) -> Held:
        """Return some items as a dict by position, or else the whole value. The step then reports what is wrong."""
        payload = self.payload(run, key, value)
        with suppress(Exception, SystemExit):  # Indexing runs code of the value's class.
            whole = payload.value()
            self.keep([(value, payload)])
            return stored(Payload({at: follow(whole, Ref(StepName("list"), (at,))) for at in positions}))
        return value


def fetch_items(
    worker: Any, handler: str, session: str, run: RunId, wanted: Mapping[Any, Iterable[int]]
) -> Future[Fetched | None]:
    """Begin to fetch items. The result is None if a list is being moved or was lost.

    Args:
        handler: The name of the operation of workers that calls `Lists.items`.
        wanted: The positions of the items, by the keys of their lists.
    """

    async def ask(address: str, keys: list[Any]) -> list[Held] | None:
        send = getattr(worker.rpc(address), handler)
        asking = asyncio.ensure_future(send(session=session, run=run, wanted=[(key, [*wanted[key]]) for key in keys]))
        try:
            # A frozen worker never answers, and connecting to a dead one takes long to fail. Others may have copies.
            while not (await asyncio.wait((asking,), timeout=_LOOK_S))[0]:
                holders = await worker.scheduler.who_has(keys=keys)
                if not asking.done() and any(address not in holders.get(key, ()) for key in keys):
                    return None
            values: list[Held] | None = asking.result()
            return values
        finally:
            asking.cancel()

    async def fetch() -> Fetched | None:
        found = {key: (worker.data[key], True) for key in wanted if key in worker.data}
        asked: dict[str, list[Any]] = {}
        if others := [key for key in wanted if key not in found]:
            holders = await worker.scheduler.who_has(keys=others)
            for key in others:
                if not holders.get(key):
                    return None
                asked.setdefault(holders[key][0], []).append(key)
        for address, keys in asked.items():
            if (values := await ask(address, keys)) is None:
                return None
            found |= {key: (value, False) for key, value in zip(keys, values, strict=True)}
        return found

    return asyncio.run_coroutine_threadsafe(fetch(), worker.loop.asyncio_loop)
