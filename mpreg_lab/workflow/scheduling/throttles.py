"""Limits and rates: whether a step may be sent now, given the attempts of all runs of one entry node.

It has no I/O and no clock. Each attempt of a step with `limit` or `rate` has a *permit* from when it is sent. There is
no counter: usage is the set of these permits. An attempt that was given up may still be running, so its permit is
*abandoned*, and counts until the owner has seen its end.

A rate spaces the starts evenly, and also counts them in a sliding window. A service sees a request at some time between
the start of the function and its end. An attempt therefore enters the window when it ends, or a while after its start.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import NamedTuple

from mpreg_lab.types import POOL, NodeName, RunId
from mpreg_lab.workflow.model import Step

_EARLY_S = 1e-6
"""Event loops call timers slightly early."""
_CATCH_UP_S = 0.01
"""If a start is late by up to this time, the next ones are not delayed."""
_MARGIN = 0.08
"""The share of a window within which a long step is assumed to make its request."""
_LONGEST_MARGIN_S = 1.0
_MOST_IDLE = 1000
"""With more keys than this, those that have no effect any more are forgotten."""


class Throttle(NamedTuple):
    """The limit and the rate of a step. Steps with the same key count together."""

    limit: int | None
    per_node: bool
    limit_key: str
    rate: float | None
    per_s: float
    rate_key: str

    def __str__(self) -> str:
        limit = f"limit({self.limit}{', per_node=True' if self.per_node else ''})"
        rate = f"rate({self.rate or 0:g}{'' if self.per_s == 1 else f', per={self.per_s:g}'})"
        return " and ".join([text for text, value in ((limit, self.limit), (rate, self.rate)) if value])

    @property
    def limit_text(self) -> str:
        """The limit as the user has written it."""
        return str(self._replace(rate=None))

    @property
    def window(self) -> tuple[int, float]:
        """The number of starts that the rate allows in a window, and its length in seconds."""
        assert self.rate is not None
        count = max(1, math.floor(self.rate))
        return count, count * self.per_s / self.rate


def throttle_of(step: Step) -> Throttle | None:
    """Return the limit and the rate of a step. None if it has neither."""
    if step.limit is None and step.rate is None:
        return None
    limit_key, rate_key = step.limit_key or step.function, step.rate_key or step.function
    return Throttle(step.limit, step.limit_per_node, limit_key, step.rate, step.rate_per_s, rate_key)


@dataclass(eq=False, slots=True)
class Permit:
    """An attempt that may be running.

    Attributes:
        began_s: When its start was reported. None: it was not.
        counted_s: When it enters the window of its rate. None: unknown, so that it counts in all windows.
    """

    run: RunId
    key: int
    node: NodeName
    throttle: Throttle
    sent_s: float
    began_s: float | None = None
    counted_s: float | None = None


@dataclass(slots=True)
class _Usage:
    """The attempts of one limit or rate.

    Attributes:
        typical_s, longest_s: How long they took. None and 0: none has ended.
        unknown: Those that have no time in `times_s` yet. Only for a rate, like the following.
        times_s: When attempts have entered the window, or will do so. Sorted.
        next_s: The earliest time for the next start.
        last: The latest attempt, and the value of `next_s` before it.
    """

    permits: dict[Permit, None] = field(default_factory=dict)
    typical_s: float | None = None
    longest_s: float = 0.0
    unknown: set[Permit] = field(default_factory=set)
    times_s: list[float] = field(default_factory=list)
    window_s: float = 0.0
    next_s: float = -math.inf
    last: tuple[Permit, float] | None = None

    def count_from(self, permit: Permit, at_s: float | None) -> None:
        """Set the time at which an attempt enters the window. None: it has made no request."""
        self.unknown.discard(permit)
        if permit.counted_s is not None:
            position = bisect_left(self.times_s, permit.counted_s)
            if self.times_s[position : position + 1] == [permit.counted_s]:  # Otherwise, it has left the window.
                del self.times_s[position]
        permit.counted_s = at_s
        if at_s is not None:
            insort(self.times_s, at_s)


class Throttles:
    """The permits of all runs of one entry node. Times are on one clock for all runs.

    Attributes:
        on_free: Called when a step that was refused may now be allowed.
        on_due: Called when `due_s` has become earlier.
        on_abandoned: Called with a permit whose attempt may still be running. `release` must follow. None:
            the permit is released at once.
        due_s: When a rate allows a step that it has refused. The owner sets it to None and offers the slots then.
    """

    def __init__(self) -> None:
        self.on_free: Callable[[], object] = lambda: None
        self.on_due: Callable[[], object] = lambda: None
        self.on_abandoned: Callable[[Permit], object] | None = None
        self.due_s: float | None = None
        self._limits: dict[str, _Usage] = {}
        self._rates: dict[str, _Usage] = {}
        self._has_refused = False

    @property
    def permits(self) -> set[Permit]:
        """All permits that have not been released."""
        return {permit for usage in (*self._limits.values(), *self._rates.values()) for permit in usage.permits}

    def allows(self, throttle: Throttle, now_s: float) -> bool:
        """Return whether a step may be sent now. For a limit per node, see `full_nodes`."""
        if self.is_at_limit(throttle):
            self._has_refused = True
            return False
        if throttle.rate is None or (usage := self._rates.get(throttle.rate_key)) is None:
            return True
        count, window_s = throttle.window
        room, due_s = count - len(usage.unknown), usage.next_s
        if 0 < room <= len(usage.times_s):
            due_s = max(due_s, usage.times_s[-room] + window_s)
        if room > 0 and due_s <= now_s + _EARLY_S:
            return True
        self._has_refused = True
        if room > 0 and (self.due_s is None or due_s < self.due_s):
            self.due_s = due_s
            self.on_due()
        return False

    def is_at_limit(self, throttle: Throttle) -> bool:
        """Return whether all places of a limit for the whole cluster are taken."""
        usage = self._limits.get(throttle.limit_key)
        if throttle.limit is None or throttle.per_node or usage is None:
            return False
        return len(usage.permits) >= throttle.limit

    def full_nodes(self, throttle: Throttle) -> Callable[[NodeName], bool]:
        """Return a function that says whether a node has reached a limit per node."""
        usage, limit = self._limits.get(throttle.limit_key), throttle.limit or 0
        counts = Counter([permit.node for permit in usage.permits] if usage else ())
        self._has_refused = True
        # A step that a pool has not placed yet can start on any node.
        return lambda node: counts[node] + (counts[POOL] if node != POOL else 0) >= limit

    def take(self, permit: Permit) -> None:
        """Count an attempt that is sent."""
        throttle, now_s = permit.throttle, permit.sent_s
        if throttle.limit is not None:
            _usage(self._limits, throttle.limit_key, now_s).permits[permit] = None
        if throttle.rate is not None:
            usage = _usage(self._rates, throttle.rate_key, now_s)
            usage.permits[permit] = None
            usage.unknown.add(permit)
            usage.window_s = max(usage.window_s, throttle.window[1])
            del usage.times_s[: bisect_right(usage.times_s, now_s - usage.window_s)]
            usage.last = permit, usage.next_s
            due_s = usage.next_s if now_s - usage.next_s <= _CATCH_UP_S else now_s
            usage.next_s = due_s + throttle.per_s / throttle.rate

    def began(self, permit: Permit, now_s: float) -> None:
        """Note that the function of an attempt was called."""
        if permit.began_s is not None:
            return
        permit.began_s = now_s
        if permit.throttle.rate is not None:
            usage, window_s = self._rates[permit.throttle.rate_key], permit.throttle.window[1]
            margin_s = min(_MARGIN * window_s, _LONGEST_MARGIN_S)
            if usage.typical_s is None:  # The first calls import libraries and connect.
                is_unusual = now_s - next(iter(usage.permits)).sent_s < _LONGEST_MARGIN_S
            else:  # If most steps are brief, it costs little to wait for the end of the others.
                is_unusual = usage.typical_s < margin_s
            usage.count_from(permit, now_s + (_LONGEST_MARGIN_S if is_unusual else margin_s))
            self._free()

    def release(self, permit: Permit, now_s: float, ran_s: float | None = None, *, was_called: bool = True) -> None:
        """Note that an attempt has ended.

        Args:
            ran_s: How long it took. None: unknown.
            was_called: Whether its function may have been called. Otherwise, it does not count for the rate.
        """
        throttle, usages = permit.throttle, []
        if throttle.limit is not None:
            usages.append(self._limits[throttle.limit_key])
        if throttle.rate is not None:
            usages.append(usage := self._rates[throttle.rate_key])
            if not was_called:
                usage.count_from(permit, None)
                if usage.last is not None and usage.last[0] is permit:
                    usage.next_s = usage.last[1]
            elif permit.counted_s is None or now_s < permit.counted_s:
                usage.count_from(permit, now_s)
        for usage in usages:
            del usage.permits[permit]
            if ran_s is not None and was_called:
                usage.typical_s = ran_s if usage.typical_s is None else 0.9 * usage.typical_s + 0.1 * ran_s
                usage.longest_s = max(usage.longest_s, ran_s)
        self._free()

    def is_filled_by(self, throttle: Throttle, permits: Container[Permit]) -> bool:
        """Return whether these permits alone hold all places of a limit, or of a limit per node on some node."""
        usage = self._limits.get(throttle.limit_key)
        if throttle.limit is None or usage is None or not all(permit in permits for permit in usage.permits):
            return False
        held = Counter([permit.node if throttle.per_node else POOL for permit in usage.permits])
        return max(held.values(), default=0) >= throttle.limit

    def longest_s(self, permit: Permit) -> float:
        """Return the duration of the longest attempt with the same limit as this one. 0: none has ended."""
        usage = self._limits.get(permit.throttle.limit_key)
        return 0.0 if usage is None else usage.longest_s

    def _free(self) -> None:
        if self._has_refused:
            self._has_refused = False
            self.on_free()


def _usage(usages: dict[str, _Usage], key: str, now_s: float) -> _Usage:
    if key not in usages:
        if len(usages) % _MOST_IDLE == 0:
            for other, usage in list(usages.items()):
                if not usage.permits and max([-math.inf, *usage.times_s[-1:]]) + usage.window_s < now_s:
                    del usages[other]
        usages[key] = _Usage()
    return usages[key]


class RunPermits:
    """The permits of the attempts whose outcomes one scheduler expects. Times are those of its run.

    Attributes:
        held: The permits by the keys of their steps.
        began_s: When the run began, on the clock of `throttles`.
    """

    __slots__ = ("_run", "began_s", "held", "throttles")

    def __init__(self, throttles: Throttles, run: str = "") -> None:
        self.throttles, self._run = throttles, RunId(run)
        self.held: dict[int, Permit] = {}
        self.began_s = 0.0

    def allows(self, throttle: Throttle, now_s: float) -> bool:
        """See `Throttles.allows`."""
        return self.throttles.allows(throttle, self.began_s + now_s)

    def take(self, key: int, node: NodeName, throttle: Throttle, now_s: float) -> None:
        """Count a step that is sent to a node."""
        self.held[key] = Permit(self._run, key, node, throttle, self.began_s + now_s)
        self.throttles.take(self.held[key])

    def began(self, key: int, node: NodeName, now_s: float) -> None:
        """Note that a step has started on a node."""
        if (permit := self.held.get(key)) is not None:
            permit.node = node
            self.throttles.began(permit, self.began_s + now_s)

    def release(self, key: int, now_s: float, ran_s: float | None) -> None:
        """Note that a node no longer has a step. `ran_s` is None if its function was not called."""
        if (permit := self.held.pop(key, None)) is not None:
            self.throttles.release(permit, self.began_s + now_s, ran_s, was_called=ran_s is not None)

    def abandon(self, key: int, now_s: float) -> None:
        """Note that no outcome is expected for a step that may still be running."""
        if (permit := self.held.pop(key, None)) is None:
            return
        if self.throttles.on_abandoned is None:
            self.throttles.release(permit, self.began_s + now_s)
        else:
            self.throttles.on_abandoned(permit)
