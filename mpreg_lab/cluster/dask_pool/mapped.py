"""Moves the large inputs of steps to files. Each step then maps them, copy-on-write, instead of copying them.

A result that stays readable goes to disk after its last use anyway. Workers without a local disk use shared memory,
from the second use on.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator, MutableMapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from distributed.spill import SpillBuffer

from mpreg_lab import runtime
from mpreg_lab.engine.disk import Disk
from mpreg_lab.system.machine import is_on_network
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values import shared_memory
from mpreg_lab.values.mappings import place_of
from mpreg_lab.values.moved_values import MovedValue, NoRoomError
from mpreg_lab.values.payload import Payload

from .connection import agent
from .wire import Stored, payload_of, stored

if TYPE_CHECKING:
    from .agent import OnDisk
else:
    OnDisk = agent.OnDisk

__all__ = ["ChainValues", "Held", "MappedInputs", "OnDisk"]

Held = Stored | OnDisk
"""A value in the data of a worker."""


class MappedInputs:
    """Replaces values of a worker by equal ones in files. Dask still sends, spills and releases them."""

    @classmethod
    def of_worker(cls, worker: Any) -> MappedInputs:
        """Return the one that all sessions of a worker share. Must be called on the worker's loop."""
        if __name__ not in vars(worker):
            vars(worker)[__name__] = cls(worker)
        found: MappedInputs = vars(worker)[__name__]
        return found

    def __init__(self, worker: Any) -> None:
        self._worker = worker
        self._used: deque[Any] = deque(maxlen=64)
        self._moving = runtime.Lock()
        self._disk: Disk | None = None
        if _has_own_disk(worker):
            disk = self._disk = Disk(worker.local_directory)
            worker.data.slow = _Spilled(worker.data.slow)
            worker.metrics = {**worker.metrics, agent.DISK_BYTES: lambda _: disk.size_bytes}

    def read(self, run: RunId, key: Any, value: Held, *, is_buffer: bool = False) -> Stored:
        """Return a value of the worker for a step, if possible in a file. Must not be called on the worker's loop.

        Args:
            key: Its key. None: Dask does not have it.
            is_buffer: Whether the value is a single part of some arguments, and has no head of its own.
        """
        if isinstance(value, OnDisk):
            return value.read()
        if not _is_worth_moving(value, is_buffer=is_buffer):
            return value
        with self._moving:
            if not _is_worth_moving(value, is_buffer=is_buffer):  # Another step has just moved it.
                return value
            # In place, because Dask refers to the inputs of a task until its end.
            if (on_disk := self._to_disk(run, value)) is not None:
                value[:] = on_disk.read()
                asyncio.run_coroutine_threadsafe(self._replace(key, on_disk), self._worker.loop.asyncio_loop).result()
            elif key in self._used:
                with suppress(NoRoomError, MemoryError):
                    value[:] = _parts_of(MovedValue(value[:1], value[1:], None, shared_memory.written))
            elif key is not None:  # Moving there takes as long as two copies.
                self._used.append(key)
        return value

    def keys_of(self, task: Any, inputs: list[Held]) -> list[Any]:
        """Return the keys of those inputs of a task that may move. Must be called on the thread of the task."""
        if not any(type(each) is list and _is_worth_moving(each, is_buffer=len(each) == 1) for each in inputs):
            return [None] * len(inputs)

        async def find() -> list[Any]:
            needs = getattr(self._worker.state.tasks.get(task), "dependencies", ())
            keys = {id(self._in_memory.get(need.key)): need.key for need in needs}
            return [keys.get(id(each)) for each in inputs]

        return asyncio.run_coroutine_threadsafe(find(), self._worker.loop.asyncio_loop).result()

    def written(self, run: RunId, result: Payload) -> OnDisk | None:
        """Write a packed result to disk. None: it is too small for that, or there is no room."""
        if result.packed_bytes < shared_memory.SHARED_BYTES or not _is_worth_moving(value := stored(result)):
            return None
        with self._moving:
            return self._to_disk(run, value)

    def _to_disk(self, run: RunId, value: Stored) -> OnDisk | None:
        if self._disk is not None:
            with suppress(NoRoomError):
                moved = MovedValue(value[:1], value[1:], None, partial(self._disk.write, run))
                return OnDisk(partial(_parts_of, moved), moved.size_bytes)
        return None

    @property
    def _in_memory(self) -> Any:
        return getattr(self._worker.data, "fast", self._worker.data)

    async def _replace(self, key: Any, value: OnDisk) -> None:
        if key in self._worker.data:
            self._worker.data[key] = value


class _Spilled(MutableMapping[Any, Any]):
    """The values that a worker has spilled. Those that are in a file already stay there.

    Dask would read them to write them again. This takes as much memory as they are large, just when it is scarce.
    """

    def __init__(self, others: Any) -> None:
        self._others = others
        self._on_disk: dict[Any, OnDisk] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._others, name)

    def _with(self, key: object) -> Any:
        return self._on_disk if key in self._on_disk else self._others

    def __contains__(self, key: object) -> bool:
        return key in self._with(key)

    def __getitem__(self, key: Any) -> Any:
        return self._with(key)[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        # Dask removes a key from here before it gives it another value.
        (self._on_disk if isinstance(value, OnDisk) else self._others)[key] = value

    def __delitem__(self, key: Any) -> None:
        del self._with(key)[key]

    def __iter__(self) -> Iterator[Any]:
        return iter([*self._on_disk, *self._others])

    def __len__(self) -> int:
        return len(self._on_disk) + len(self._others)


class ChainValues(dict[StepName, Payload]):
    """The values of a chain. A large result moves to disk before the next step of the chain uses it.

    Args:
        last: The last step of the chain.
    """

    def __init__(self, values: dict[StepName, Payload], run: RunId, last: StepName, mapped: MappedInputs) -> None:
        super().__init__(values)
        self._run, self._last, self._mapped = run, last, mapped
        self._on_disk: dict[StepName, OnDisk] = {}

    def __setitem__(self, step: StepName, result: Payload) -> None:
        if step != self._last and (on_disk := self._mapped.written(self._run, result)) is not None:
            self._on_disk[step], result = on_disk, payload_of(on_disk.read())
        super().__setitem__(step, result)

    def for_dask(self, step: StepName) -> Held | None:
        """Return a result as Dask keeps it, once. None: it was discarded."""
        on_disk, result = self._on_disk.pop(step, None), self.get(step)
        return None if result is None else on_disk or stored(result)


def _has_own_disk(worker: Any) -> bool:
    # Without this buffer, Dask must not spill. With `max_spill`, it must know all that is written.
    if not isinstance(worker.data, SpillBuffer) or worker.memory_manager.max_spill:
        return False
    try:
        return not is_on_network(Path(worker.local_directory))
    except OSError:  # The folder was deleted.
        return False


def _parts_of(moved: MovedValue) -> Stored:
    head, buffers = moved.read()
    return [head, *buffers]


def _is_worth_moving(value: Stored, *, is_buffer: bool = False) -> bool:
    """Whether a value is large, mainly consists of buffers, and is not in a file yet."""
    parts = value[:]  # Another thread may replace them.
    largest = max(parts, key=len)
    buffer_bytes = sum(map(len, parts if is_buffer else parts[1:]))
    return buffer_bytes >= max(shared_memory.SHARED_BYTES, len(largest)) and place_of(largest) is None
