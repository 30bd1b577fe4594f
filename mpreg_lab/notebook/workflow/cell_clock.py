"""Measures what the notebook itself does with the values of a workflow cell, and says if the cell has lost by it."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from mpreg_lab import runtime
from mpreg_lab.client.calls.advice import advise_on_loss
from mpreg_lab.client.runs.run import Run
from mpreg_lab.support.remarks import WORTH_ADVICE_S
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.view.summaries.lost_time import CellTimes

_LARGE_BYTES = 1_000_000


class CellClock:
    """Create it just before the workflow is submitted. It counts processor time, which leaves out waits for nodes.

    Args:
        began_at: When the cell began, in seconds since 1970.
    """

    def __init__(self, began_at: float) -> None:
        self._began_at = began_at
        self._read_s = runtime.thread_time()
        self._sending_s = 0.0
        self._sent = ""

    def note_submitted(self, read: Collection[str], names: Mapping[str, object]) -> None:
        """Note that the run has started, given the variables that the cell reads and those of the notebook."""
        spent_s = runtime.thread_time() - self._read_s
        self._read_s += spent_s
        if spent_s < WORTH_ADVICE_S / 10:
            return
        size_bytes, name = max([(estimated_bytes(names.get(name)), name) for name in read], default=(0, ""))
        if size_bytes >= _LARGE_BYTES:  # Otherwise, the time went into the imports of a first cell.
            self._sending_s = spent_s
            self._sent = name

    def advise(self, run: Run) -> bool:
        """Say so if the cell has lost, and return whether it has."""
        record = run.record
        now = runtime.time()
        total_s = now - self._began_at
        if total_s <= WORTH_ADVICE_S or record.began_at is None or record.duration_s is None:
            return False
        since_end_s = max(0.0, now - record.began_at - record.duration_s)
        # Loading a result takes no longer than nodes have worked on it. Any rest went into showing the output.
        on_nodes_s = sum([usage.overhead.total_s for usage in record.table.usage.copy().values()])
        loading_s = min(since_end_s, runtime.thread_time() - self._read_s, on_nodes_s)
        is_throttled = any(step.rate is not None or step.limit is not None for step in run.workflow.steps)
        return advise_on_loss(record, CellTimes(total_s, self._sending_s, loading_s, self._sent, is_throttled))
