"""Moves large inputs that a worker uses again to shared memory. Each step then maps them, instead of copying them."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.protocol import shared_memory
from mpreg_lab.protocol.mappings import place_of
from mpreg_lab.protocol.moved_values import MovedValue, NoRoomError

from .wire import Stored


class MappedInputs:
    """Replaces values of a worker by equal ones in shared memory. Dask still sends, spills and releases them."""

    def __init__(self, worker: Any) -> None:
        self._worker = worker
        self._used: deque[Any] = deque(maxlen=64)
        self._moving = runtime.Lock()

    def of(self, task: Any, value: Stored, *, is_buffer: bool) -> Stored:
        """Return an input of a task, perhaps in shared memory. Must be called on the thread of the task.

        Args:
            task: Its key.
            is_buffer: Whether the value is a single part of some arguments, and has no head of its own.
        """
        largest = max(value, key=len)
        buffer_bytes = sum(map(len, value if is_buffer else value[1:]))
        if buffer_bytes < max(shared_memory.SHARED_BYTES, len(largest)) or place_of(largest) is not None:
            return value
        with self._moving:
            key = self._on_loop(self._key_of(task, value))
            if key is None:  # It was spilled, or another task has just moved it.
                return value
            if key not in self._used:  # Moving takes as long as two copies.
                self._used.append(key)
                return value
            try:
                head, buffers = MovedValue(value[:1], value[1:], None, shared_memory.written).read()
            except (NoRoomError, MemoryError):
                return value
            moved = (head, *buffers)
            self._on_loop(self._replace(key, moved))
            return moved

    def _on_loop(self, work: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._worker.loop.asyncio_loop).result()

    @property
    def _in_memory(self) -> Any:
        return getattr(self._worker.data, "fast", self._worker.data)

    async def _key_of(self, task: Any, value: Stored) -> Any:
        needs = getattr(self._worker.state.tasks.get(task), "dependencies", ())
        return next((need.key for need in needs if self._in_memory.get(need.key) is value), None)

    async def _replace(self, key: Any, moved: Stored) -> None:
        if key in self._in_memory:
            self._worker.data[key] = moved
