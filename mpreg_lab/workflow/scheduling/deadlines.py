"""The timers of a run: timeouts, pauses before retries, and waits for a suitable node.

A timeout counts from the start of an attempt. One that does not start in time expires too, because its message may have
been lost.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from itertools import compress, count

from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.workflow.columns import read
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.record import StepTable

from .attempts import Attempts

LOOK_AGAIN_S = 0.05
"""The interval between attempts to place a step for which no suitable node exists yet."""
_BEHIND_OTHERS_S = 1.0
"""How long a step may wait on a node that is at work before its timeout begins. By then, the node hands it back."""
_RESTART_S = 10.0
"""The time that it may take to restart a node whose step cannot be interrupted after its timeout."""
_EARLY_S = 1e-6
"""Event loops call timers slightly early, by up to the resolution of their clock."""


class Deadlines:
    """The times at which the scheduler must look at steps again.

    Timers are never cancelled, because that would take a search in the heap. Outdated ones are skipped instead.

    Attributes:
        is_used: Whether a timer was ever set. Until then, the scheduler saves its calls for each step.
        patience: From when and until when a step waits for a suitable node, by its key and its latest attempt.
        pauses: Until when no step of a function is sent, because a service has asked for that.
    """

    def __init__(self, steps: Sequence[Step], table: StepTable, attempts: Attempts) -> None:
        self.is_used = False
        self.patience: dict[tuple[int, int], tuple[float, float]] = {}
        self.pauses: dict[FunctionName, float] = {}
        self._steps = steps
        self._table = table
        self._attempts = attempts
        self._timers: list[tuple[float, int, int, bool]] = []  # a heap of (due_s, key, attempt, is a timeout)
        self._batch_timers: list[tuple[float, int, Sequence[int]]] = []  # a heap of (due_s, a number, keys)
        self._numbers = count()  # They decide between equal times, because ranges cannot be compared.
        self._heard_s: dict[NodeName, float] = {}  # when a step last began or ended on a node, if there are timers
        self._last_batch_s = -math.inf  # when a batch of steps with a timeout was last sent
        self._blocked_until_s: dict[NodeName, float] = {}  # for nodes that a step with a timeout may keep from working

    # --- setting timers ---

    def time_out_at(self, key: int, attempt: int, due_s: float) -> None:
        """Set a timer for an attempt that a node has."""
        self.is_used = True
        heappush(self._timers, (due_s, key, attempt, True))

    def time_batch(self, keys: Sequence[int], now_s: float, timeout_s: float) -> None:
        """Set one timer for the steps of a batch that is sent now."""
        self.is_used = True
        self._last_batch_s = now_s
        heappush(self._batch_timers, (now_s + timeout_s, next(self._numbers), keys))

    def place_at(self, key: int, due_s: float) -> None:
        """Set a timer for a step that is on no node."""
        self.is_used = True
        heappush(self._timers, (due_s, key, self._attempts.number[key], False))

    def pause(self, function: FunctionName, until_s: float) -> None:
        """Begin a pause, or make it longer."""
        self.is_used = True
        self.pauses[function] = max(until_s, self.pauses.get(function, until_s))

    def wait_for_node(self, key: int, now_s: float, for_retries_s: float = 0.0) -> bool:
        """Return whether the step may wait for a suitable node. If so, set a timer to place it again.

        Args:
            for_retries_s: How long it waits if it has no `wait_for`.
        """
        wait_for_s, attempt = self._steps[key].wait_for_s, (key, self._attempts.number[key])
        since_s, until_s = self.patience.get(attempt, (now_s, now_s))
        # Never earlier than before: a node that has just come back may still lack the function.
        until_s = max(until_s, since_s + (for_retries_s if wait_for_s is None else wait_for_s))
        if until_s - now_s < _EARLY_S:
            return False
        self.patience[attempt] = since_s, until_s
        self.place_at(key, min(until_s, now_s + LOOK_AGAIN_S))
        return True

    # --- timers that are due ---

    def next_s(self) -> float | None:
        """Return when the next timer is due. None: there is none."""
        while self._timers and not self._is_relevant(self._timers[0]):
            heappop(self._timers)
        due_s = self._timers[0][0] if self._timers else None
        if self._batch_timers and (due_s is None or self._batch_timers[0][0] < due_s):
            due_s = self._batch_timers[0][0]
        if self.pauses:
            return min(math.inf if due_s is None else due_s, *self.pauses.values())
        return due_s

    def end_pauses(self, now_s: float) -> bool:
        """Remove the pauses that are over. Return whether there were any."""
        ended = [function for function, until_s in self.pauses.items() if until_s <= now_s]
        for function in ended:
            del self.pauses[function]
        return bool(ended)

    def take_due(self, now_s: float) -> Iterator[tuple[int, bool]]:
        """Yield the key of each timer that is due, and whether it is a timeout.

        Handle each before taking the next, because that can outdate the others or set new ones.
        """
        while self._batch_timers and self._batch_timers[0][0] <= now_s:
            _, _, keys = heappop(self._batch_timers)
            # Only the steps that are still out get timers of their own. Usually, there are none.
            for key in compress(keys, read(self._attempts.is_sent, keys)):
                self.time_out_at(key, self._attempts.number[key], now_s)
        while self._timers and self._timers[0][0] <= now_s:
            timer = heappop(self._timers)
            if self._is_relevant(timer):
                _, key, _, is_timeout = timer
                yield key, is_timeout

    def _is_relevant(self, timer: tuple[float, int, int, bool]) -> bool:
        """Whether a timer is still relevant: a timeout while its attempt is on a node, others while it is not."""
        _, key, attempt, is_timeout = timer
        return (
            self._attempts.number[key] == attempt
            and self._attempts.is_sent[key] is is_timeout
            and not self._table.status[key].ended
        )

    # --- the deadline of an attempt ---

    def hear(self, key: int, now_s: float) -> None:
        """Note that the node of a step is at work."""
        if (self._timers or self._batch_timers) and (node := self._attempts.node[key]) is not None:
            self._heard_s[node] = now_s

    def allow_restart(self, node: NodeName, at_s: float) -> None:
        """Let the steps that have not started on a node outlast its restart at this time."""
        self._blocked_until_s[node] = at_s + _RESTART_S

    def waits_on_node(self, key: int, now_s: float) -> None:
        """Note that a step waits for amounts that other entry nodes hold. Its node reports that again and again."""
        node, timeout_s = self._attempts.node[key], self._steps[key].timeout_s
        if node is not None and timeout_s is not None:
            until_s = now_s + _BEHIND_OTHERS_S + timeout_s
            self._blocked_until_s[node] = max(until_s, self._blocked_until_s.get(node, 0.0))

    def is_overdue(self, key: int, now_s: float) -> bool:
        """Return whether an attempt has reached its deadline, which may have moved since its timer was set."""
        return self.deadline_s(key) <= now_s + _EARLY_S

    def deadline_s(self, key: int) -> float:
        """Return when the attempt that a node has times out."""
        timeout_s = self._steps[key].timeout_s
        node = self._attempts.node[key]
        assert timeout_s is not None
        assert node is not None
        if (started_s := self._table.started_s[key]) is not None:
            return started_s + timeout_s
        # It may wait behind other steps. Or it was lost, or has blocked its node before that could report its start.
        sent_s = self._table.sent_s[key] or 0.0
        heard_s = max(sent_s, self._heard_s.get(node, sent_s))
        since_s = min(heard_s, sent_s + _BEHIND_OTHERS_S)
        if self._last_batch_s >= sent_s - _BEHIND_OTHERS_S:
            since_s = sent_s + _BEHIND_OTHERS_S  # A node reports nothing while a batch advances.
        return max(since_s + timeout_s, self._blocked_until_s.get(node, 0.0))
