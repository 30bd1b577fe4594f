"""What the steps with a limit, a rate or amounts are waiting for: one of these, a slot, or a job of their run.

The scheduler only tries the first step of a queue, so the reason for which that one is refused holds for all.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from mpreg_lab.workflow.record import RunRecord

from .ready import Demand
from .throttles import Throttle

FREE_SLOT = "a free slot"
_KEPT_PER_STEP_S = 0.001
"""A new reason is a change of each waiting step, and reasons can alternate. So a long queue keeps one for longer."""


@dataclass(slots=True)
class _Waiting:
    """The steps with one demand.

    Attributes:
        shown: The reason that the record has, at least until `kept_until_s`.
        latest: Why the first step was last refused. Empty: none was.
    """

    shown: str
    keys: set[int] = field(default_factory=set)
    latest: str = ""
    kept_until_s: float = 0.0


class WaitReasons:
    """Keeps the column `waits_for` of a record current for throttled steps."""

    def __init__(self, record: RunRecord) -> None:
        self._record = record
        self._waiting: dict[Demand, _Waiting] = {}

    def add(self, demand: Demand, keys: Collection[int]) -> None:
        """Note steps that join a queue. The caller reports their change."""
        waiting = self._of(demand)
        waiting.keys.update(keys)
        self._record.table.waits_for.update(dict.fromkeys(keys, waiting.shown))

    def refused(self, demand: Demand, reason: str, now_s: float) -> None:
        """Note why a step could not be sent."""
        waiting = self._of(demand)
        waiting.latest = reason
        self._show(waiting, now_s)

    def refused_by_rate(self, demand: Demand, throttle: Throttle, now_s: float) -> None:
        """A rate refuses briefly after each start. It only replaces another reason if it was the last obstacle."""
        assert throttle.rate is not None
        waiting = self._of(demand)
        is_first = not waiting.latest
        waiting.latest = str(throttle._replace(limit=None))
        # Estimates of the time left need it.
        self._record.table.spacings_s[waiting.latest] = throttle.per_s / throttle.rate
        if is_first:
            self._show(waiting, now_s)

    def sent(self, demand: Demand, key: int, now_s: float) -> None:
        """Note that a step no longer waits."""
        if (waiting := self._waiting.get(demand)) is not None:
            waiting.keys.discard(key)
            if waiting.keys:
                self._show(waiting, now_s)
            else:
                del self._waiting[demand]

    def _of(self, demand: Demand) -> _Waiting:
        if demand not in self._waiting:
            self._waiting[demand] = _Waiting(FREE_SLOT)
        return self._waiting[demand]

    def _show(self, waiting: _Waiting, now_s: float) -> None:
        if waiting.latest in ("", waiting.shown) or now_s < waiting.kept_until_s:
            return
        column = self._record.table.waits_for
        waiting.keys = {key for key in waiting.keys if column.get(key) == waiting.shown}  # Others were cancelled.
        waiting.shown = waiting.latest
        waiting.kept_until_s = now_s + len(waiting.keys) * _KEPT_PER_STEP_S
        for key in waiting.keys:
            column[key] = waiting.shown
            self._record.changed(key, now_s)
