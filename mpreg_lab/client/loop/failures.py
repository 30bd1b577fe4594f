"""Decides what a `map` does at an item without a result: raise, yield the exception or a fallback, or leave it out.

Items arrive here in their order. The remaining calls are cancelled before an exception is raised. With a buffer,
nothing is kept for each item, because the loop can be endless.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import CancelledError
from copy import deepcopy
from typing import Any

from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.errors import UnserialisableResultError
from mpreg_lab.values.payload import add_note
from mpreg_lab.workflow.record import Fallback, StepStatus
from mpreg_lab.workflow.scheduling.fallbacks import FEWEST_FOR_SHARE, are_too_many
from mpreg_lab.workflow.steps.step_options import RAISE

from .fan_out import FanOut
from .loop_runs import is_own

_GO_ON = "to get the results of the other items: map(..., return_exceptions=True), or options(on_error=None).map(...)"


class ItemFailures:
    """The failed items of one loop. `MapResults` describes `failed`, `left_out` and `replaced`.

    Args:
        max_failures: The limit of a loop with a buffer, which is counted here because no run has all calls.
        size: The number of all items, for a limit that is a share. None: it is not known.

    Attributes:
        go_on: The advice in the exception of a failed item.
    """

    def __init__(
        self, fan_out: FanOut, *, returns_exceptions: bool, max_failures: float | None, size: int | None
    ) -> None:
        self._fan_out = fan_out
        self._returns_exceptions = returns_exceptions
        self._max_failures = max_failures
        self._size = size
        self._count = 0
        self.failed: int | None = None
        self.left_out: list[int] = []
        self.replaced: list[int] = []
        self.go_on = _GO_ON

    def instead(self, run: RowRun, key: int, position: int, cancel: Callable[[], object]) -> list[Any]:
        """Return what is yielded for a step without a result, or call `cancel` and raise its exception."""
        table = run.table
        fallback = table.fallback.get(key)
        if fallback is not None and is_own(run) and self._max_failures is None and not self._returns_exceptions:
            # Loading the exception takes as long as a brief item, and the run does it if someone asks.
            return self._replacement(fallback, position)
        step = run.queue.steps[key]
        error = run.error_of(key)
        if error is None:
            error = CancelledError(f"step {table.names[key]!r} was cancelled, or a call whose result it needs")
        run.received(error)
        if fallback is not None and table.status[key] is StepStatus.FAILED:
            self._count += 1
            size = self._size or max(self._fan_out.count, FEWEST_FOR_SHARE)
            if are_too_many(self._count, size, self._max_failures):
                add_note(error, f"more calls have failed than max_failures={self._max_failures:g} allows")
                cancel()
                raise run.with_own_traceback(error)
        is_skipped = table.status[key] is StepStatus.SKIPPED and step.max_failures is None
        # It has no fallback, which would hide it. Unlike a block that cannot be loaded, it concerns this item alone.
        is_unsent = isinstance(error, UnserialisableResultError) and error.step == table.names[key]
        if self._returns_exceptions and (fallback is not None or is_skipped or is_unsent):
            return [error]
        if fallback is not None:
            return self._replacement(fallback, position)
        if table.status[key] is StepStatus.FAILED:
            self.failed = position
        if table.status[key] is StepStatus.FAILED and step.on_error == RAISE:
            add_note(error, self.go_on)
        cancel()
        raise run.with_own_traceback(error)

    def _replacement(self, fallback: Fallback, position: int) -> list[Any]:
        if not self._fan_out.runs.is_endless:
            (self.left_out if fallback.is_left_out else self.replaced).append(position)
        return [] if fallback.is_left_out else [deepcopy(fallback.value)]
