"""The timer for the rates of an entry node, and the wait for attempts that were given up but may still be running."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any

from mpreg_lab.errors import MpregError
from mpreg_lab.node.background import Background
from mpreg_lab.node.execution.executor import runs_in_this_process
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.types import NodeName, RunId
from mpreg_lab.workflow.scheduling.throttles import Permit, Throttle, Throttles

if TYPE_CHECKING:
    from mpreg_lab.workflow.scheduling.ready import Demand

_LOOK_S = 0.02
_FIRST_PATIENCE_S = 1.0
_LONGEST_PATIENCE_S = 30.0
_AFTER_LOSS_S = (0.5, 10.0)
"""The shortest and the longest time for which an attempt counts after its node was lost."""
_STALLED_S = 3.0
"""If attempts that were given up hold all places of a limit for so long, the runs that wait for it get a warning."""
_NO_CALL = -1
"""A node that is asked to wait for this key answers at once."""

AwaitEnd = Callable[[NodeName, RunId, int], Awaitable[bool]]
"""See `Sender.await_end`."""


class PermitKeeper:
    """Connects the Throttles of a node with its event loop and with the nodes that execute its steps.

    Args:
        on_free: Called with the lock when steps that a limit or rate has refused may be allowed.
        waiting: The runs that have steps waiting, by their demands. Those with a limit are `EntryRun` objects.
    """

    def __init__(
        self,
        on_free: Callable[[], object],
        await_end: AwaitEnd,
        background: Background,
        lock: StateLock,
        waiting: Mapping[Demand, Mapping[RunId, Any]],
    ) -> None:
        self.throttles = throttles = Throttles()
        self._await_end, self._background, self._lock = await_end, background, lock
        self._alarm: asyncio.TimerHandle | None = None
        self._waiting = waiting
        self._abandoned_s: dict[Permit, float] = {}
        """When each attempt was given up that still holds a place of a limit."""
        self._watch: asyncio.TimerHandle | None = None
        self._is_stopped = False
        throttles.on_free = on_free
        throttles.on_due = lambda: lock.send(self._set_alarm)
        throttles.on_abandoned = lambda permit: lock.send(lambda: self._follow(permit))

    def stop(self) -> None:
        """Start no more timers and tasks. The caller holds the lock."""
        self._is_stopped = True
        for timer in filter(None, (self._alarm, self._watch)):
            self._lock.send(timer.cancel)

    def _set_alarm(self) -> None:
        if self._alarm is not None:
            self._alarm.cancel()
        due_s = self.throttles.due_s
        self._alarm = None if due_s is None or self._is_stopped else self._lock.loop.call_at(due_s, self._ring)

    def _ring(self) -> None:
        with self._lock:
            self.throttles.due_s = None
            self.throttles.on_free()

    def _follow(self, permit: Permit) -> None:
        if not self._is_stopped:
            self._background.spawn(self._release_at_end(permit))
            if permit.throttle.limit is not None:
                self._abandoned_s[permit] = self._lock.loop.time()
                self._watch = self._watch or self._lock.loop.call_later(_STALLED_S / 3, self._warn_stalled_runs)

    def _warn_stalled_runs(self) -> None:
        """Look again and again, because a later run can also find all places taken."""
        loop, self._watch = self._lock.loop, None
        if self._is_stopped or not self._abandoned_s:
            return
        self._watch = loop.call_later(_STALLED_S / 3, self._warn_stalled_runs)
        old = {permit for permit, at_s in self._abandoned_s.items() if loop.time() - at_s >= _STALLED_S}
        with self._lock:
            for demand, runs in list(self._waiting.items()):
                if (throttle := demand[3]) is not None and self.throttles.is_filled_by(throttle, old):
                    for run in [run for run in runs.values() if demand in run.demands]:
                        run.warn(_stalled(throttle))

    async def _release_at_end(self, permit: Permit) -> None:
        await asyncio.sleep(_LOOK_S)  # The cancellation must arrive first, or the call could still start.
        if permit.throttle.limit is not None:
            if not await self._has_seen_end(permit, permit.key):
                # A service goes on with a request although the process that has sent it has ended.
                shortest_s, longest_s = _AFTER_LOSS_S
                await asyncio.sleep(min(longest_s, max(shortest_s, 2 * self.throttles.longest_s(permit))))
            while runs_in_this_process(permit.run, permit.key):  # noqa: ASYNC110  # a killed node reports nothing
                await asyncio.sleep(_LOOK_S)
        elif permit.began_s is None:
            # It may be held up on its link, and start on arrival. Its cancellation has arrived when the node answers.
            await self._has_seen_end(permit, _NO_CALL)
        self._abandoned_s.pop(permit, None)
        with self._lock:
            self.throttles.release(permit, self._lock.loop.time())

    async def _has_seen_end(self, permit: Permit, key: int) -> bool:
        """Wait until a node says that an attempt has ended. Return False if it was lost or unreachable in between."""
        patience_s, was_reached = _FIRST_PATIENCE_S, True
        while True:
            try:
                async with asyncio.timeout(patience_s):
                    return await self._await_end(permit.node, permit.run, key) and was_reached
            except TimeoutError:  # The question or its answer may have been lost.
                patience_s = min(_LONGEST_PATIENCE_S, 2 * patience_s)
            except OSError, MpregError:
                was_reached = False
                await asyncio.sleep(5 * _LOOK_S)


def _stalled(throttle: Throttle) -> str:
    return (
        f"steps are waiting, because all places of {throttle._replace(rate=None)} for {throttle.limit_key!r} are "
        "held by calls that have timed out or were cancelled, but may still be running. They go on when such a call "
        "ends. Give the request in the function a timeout of its own, or use an async function, which can be cancelled"
    )
