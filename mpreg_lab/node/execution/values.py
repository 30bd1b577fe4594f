"""The results and shared arguments that a node has, by run and step."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.memory import Memory
from mpreg_lab.protocol.messages import Calls, RemoteResult
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.payload import Payload

_ARRIVING_SHARE = 0.1
"""Results that are being fetched take at most this share of the memory limit, unless it is a single one."""
_WAIT_FOR_OTHERS_S = 2.0
"""How long a transfer waits for others. Their nodes may not answer."""
_LOOK_AGAIN_S = 0.002


class SomeItems(Payload):
    """Some items of a list, as a dict by position. References to these items work as for the whole list."""

    __slots__ = ("positions",)

    def __init__(self, items: dict[int, Any]) -> None:
        super().__init__(items)
        self.positions = frozenset(items)


class NodeValues:
    """The values on one node, in memory or on disk. The caller of each method holds the lock, or is on the loop."""

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._runs: dict[RunId, dict[StepName, Payload]] = {}
        self._named_in: dict[RunId, dict[StepName, int]] = {}
        """The number of the latest message that has named a value. One that it has overtaken must not discard it."""
        self._arriving_bytes = 0
        self._turn = asyncio.Lock()

    def __len__(self) -> int:
        """The number of runs."""
        return len(self._runs)

    def __contains__(self, run: object) -> bool:
        return run in self._runs

    def of(self, run: RunId) -> dict[StepName, Payload]:
        """Return the values of a run, for its jobs. They read their inputs there, and add their results."""
        return self._runs.setdefault(run, {})

    def is_current(self, run: RunId, values: Mapping[StepName, Payload]) -> bool:
        """Whether the run was not forgotten since `of` has returned these values."""
        return self._runs.get(run) is values

    def get(self, run: RunId, step: StepName) -> Payload | None:
        """Return a whole result. None if it is not here, or only some of its items are."""
        found = self._runs.get(run, {}).get(step)
        return None if type(found) is SomeItems else found

    def names(self, run: RunId) -> tuple[StepName, ...]:
        """Return the names of the values of a run."""
        return tuple(self._runs.get(run, ()))

    def put(self, run: RunId, step: StepName, value: Payload) -> None:
        """Add a value that steps need."""
        self.of(run)[step] = value
        self._memory.add(value, run)

    def put_fetched(self, run: RunId, step: StepName, source: RemoteResult, value: Payload) -> None:
        """Add a result of another node, or some of its items. In its own run, it can have another name."""
        known = self.of(run).get(step)
        if type(value) is not SomeItems:
            self.put(run, step, value)
            self.of(source.run)[source.step] = value
        elif known is None:
            self.put(run, step, value)
        elif type(known) is SomeItems:
            self.put(run, step, SomeItems(known.value() | value.value()))

    def update(self, calls: Calls) -> dict[StepName, Payload]:
        """Add, discard and put aside the values that a message lists. Return all values of its run."""
        run = calls.run
        values = self.of(run)
        for step, value in calls.values.items():
            values[step] = value
            self._memory.add(value, run)
        named_in, number = self._named_in.setdefault(run, {}), calls.number
        for step in (*calls.values, *calls.held, *[call.step for chain in calls.chains for call in chain.calls]):
            if named_in.setdefault(step, number) < number:
                named_in[step] = number
        for step in calls.discards:
            if named_in.get(step, 0) <= number:
                values.pop(step, None)
                named_in.pop(step, None)
        for step, items in calls.discarded_items.items():
            if type(known := values.get(step)) is SomeItems and named_in.get(step, 0) <= number:
                had = known.value()
                self.put(run, step, SomeItems({at: had[at] for at in known.positions.difference(items)}))
        for step in calls.idle:
            if (idle := values.get(step)) is not None:
                self._memory.idle(idle, run)
        return values

    def missing(self, calls: Calls) -> list[StepName]:
        """Return the results that must be fetched before the calls can begin."""
        values = self.of(calls.run)

        def is_here(step: StepName) -> bool:
            known, items = values.get(step), calls.items.get(step, ())
            return known is not None and (type(known) is not SomeItems or (bool(items) and known.positions >= {*items}))

        return [step for step in calls.held if not is_here(step)]

    def forget(self, run: RunId) -> None:
        """Discard all values of a run."""
        self._runs.pop(run, None)
        self._named_in.pop(run, None)

    @asynccontextmanager
    async def room_for(self, size_bytes: int) -> AsyncIterator[None]:
        """Wait until a result can be fetched. Otherwise, many inputs could arrive faster than they move to disk."""
        if self._turn.locked() or self._must_wait(size_bytes, 0.0):
            async with self._turn:
                began_s = runtime.monotonic()
                while self._must_wait(size_bytes, runtime.monotonic() - began_s):  # noqa: ASYNC110 - a thread frees it
                    await asyncio.sleep(_LOOK_AGAIN_S)
        self._arriving_bytes += size_bytes
        try:
            yield
        finally:
            self._arriving_bytes -= size_bytes

    def _must_wait(self, size_bytes: int, waited_s: float) -> bool:
        memory, arriving_bytes = self._memory, self._arriving_bytes
        is_crowded = arriving_bytes + size_bytes > _ARRIVING_SHARE * (memory.limit_bytes or float("inf"))
        if arriving_bytes and is_crowded and waited_s < _WAIT_FOR_OTHERS_S:
            return True
        return memory.is_tight and memory.must_wait(waited_s)
