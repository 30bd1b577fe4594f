"""A `map` whose caller adds the items and counts the progress itself. `%%mpreg_parallel` sends its batches with it.

Unlike `map`, it never cancels a call that has begun because another has failed: the call may have made a request, whose
result the caller needs. A failure is yielded like a result, and the caller decides what it means.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import CancelledError
from typing import Any

from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.client.calls.advice import advise
from mpreg_lab.client.calls.progress import EVERY_S, Progress
from mpreg_lab.client.calls.submitter import Submitter
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.types import StepName
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.workflow.record import RunRecord, StepStatus

from .failures import ItemFailures
from .mapping import MapLoop, MapResults
from .pending import PendingItems
from .waiting import AwaitedStep


class StreamedCall:
    """The call for one item."""

    def __init__(self, run: RowRun, key: int) -> None:
        self.run = run
        self.key = key

    @property
    def has_ended(self) -> bool:
        """Whether its outcome has arrived."""
        return self.run.queue.has_ended(self.key)

    @property
    def is_hit(self) -> bool:
        """Whether its result has come from the cache."""
        return self.run.table.status[self.key] is StepStatus.CACHED

    @property
    def result_bytes(self) -> int:
        """The size of its result. 0: it is small, or not known."""
        usage = self.run.table.usage.get(self.key)
        return 0 if usage is None else usage.out_bytes or 0


class _WithdrawnItems(PendingItems):
    """Pending items of which a failure cancels only those that have not begun."""

    def withdraw(self) -> None:
        """Cancel the calls that have not begun."""
        for run, keys in tuple(self.ranges):
            self._drop_from(run, keys)

    def _stop_after(self, failed_in: RowRun, key: int) -> None:
        self.stopped_after[failed_in.id] = key
        is_later = False
        for run, keys in tuple(self.ranges):
            if is_later:
                self._drop_from(run, keys)
            elif run is failed_in and key in keys:
                is_later = True
                self._drop_from(run, range(key + 1, keys.stop))

    def _drop_from(self, run: RowRun, keys: range) -> None:
        run.queue.drop([key for key in keys if not run.queue.has_ended(key)], unless_started=True)


class _YieldedFailures(ItemFailures):
    """Yields the exception of each failed item."""

    def instead(self, run: RowRun, key: int, position: int, cancel: Callable[[], object]) -> list[Any]:
        error = run.error_of(key)
        if error is None:
            error = CancelledError(f"step {run.table.names[key]!r} was cancelled")
        run.received(error)
        return [run.with_own_traceback(error)]


class Stream(MapLoop):
    """Calls of a function as it is now. Ask for a result only if an item has been added for it.

    A call that has failed yields its exception. The later ones are withdrawn, and those that have begun go on.

    Args:
        name: The name of its runs, and of the fan-out of their steps.
        packed: Stands for the function in the calls. None: the function is packed like any other.
        while_waiting: Is called now and then during the wait for a result. It may add items.
    """

    _pending: _WithdrawnItems
    _pending_type = _WithdrawnItems
    _failures_type = _YieldedFailures
    _refuses = False  # The cell has its own checks, and can repeat the calls.

    def __init__(
        self,
        client: Submitter,
        function: Callable[..., Any],
        iterables: Sequence[Iterable[Any]],
        *,
        packed: Callable[..., Any] | None,
        name: str,
        progress: Progress,
        context: CallerContext,
        while_waiting: Callable[[], object],
        **how: Any,
    ) -> None:
        super().__init__(client, packed or client.offered(function), iterables, **how)
        if packed is not None:  # It hides its classes and modules, so that they are only compared this once.
            client._prepare((self._adder.step(function),), uses_earlier=False, doing="map()")
        self._adder.finds_callees = False  # The function also mentions variables that it never uses.
        fan_out = self._adder.fan_out
        fan_out.name = fan_out.group = StepName(name)
        fan_out.progress = self.progress = progress
        fan_out.runs.context = context
        self._while_waiting: Callable[[], object] | None = while_waiting

    def start(self) -> MapResults:
        self._watch_cookies()
        return MapResults(self)

    def expect(self, items: int | None, n_jobs: int | None) -> None:
        """Say how many items there are at most. See `FanOut.expect`."""
        self._adder.fan_out.expect(items, n_jobs)

    def add(self, items: list[Any], node: str | None = None) -> list[StreamedCall]:
        """Add a call for each item, on a certain node or on any."""
        self._client.check_accepts_calls()
        if node is not None:
            call = self._adder.call
            call.options = call.options | {"node": node}
        self._adder.add(FlatArguments(items, 1))
        run, keys = self._pending.ranges[-1]
        return [StreamedCall(run, key) for key in keys]

    def place(self, callees: set[str]) -> None:
        """Say which placed functions further items call."""
        self._adder.place(callees)

    def take_back(self) -> None:
        """Let the next item have the position of the last one, and so its seed."""
        fan_out = self._adder.fan_out
        fan_out.runs.close()
        fan_out.count -= 1

    @property
    def is_stopped(self) -> bool:
        """Whether a call has failed, so that the later ones are cancelled."""
        return bool(self._pending.stopped_after)

    def withdraw(self) -> None:
        """Cancel the calls that have not begun."""
        self._pending.withdraw()

    def close(self) -> None:
        self._while_waiting = None
        super().close()

    @hide_internal_frames
    def _wait(self, run: RowRun, key: int) -> None:
        step = AwaitedStep(self.cancel)
        run.queue.listen(key, step.end)
        while not self.progress.wait(step, step.ended, EVERY_S / 2):
            if self._while_waiting is not None:
                self._while_waiting()

    def _advise(self, record: RunRecord) -> None:
        if self._adder.call.settings.n_jobs is not None:  # The cell has the flag that the advice would name.
            return
        advise(record, may_use_threads=self._may_use_threads(record.now_s), kinds=("waiting",), in_magic=True)
