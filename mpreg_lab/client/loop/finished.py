"""Collects the results of a loop that an exception or an interrupt has ended.

An exception gets readers of the runs, and not the loop. Its traceback can refer to the iterator, which must not keep
the runs alive.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any

from mpreg_lab.client.runs.failed_items import results_note, set_note
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.errors import DebugError, MpregError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.record import StepTable

from .loop_runs import is_own


class ResultsSoFar:
    """What `results_so_far` reads for one loop.

    Attributes:
        ranges: The keys of all items. Empty with a buffer, because an endless map would collect them forever.
    """

    def __init__(self, *, is_endless: bool) -> None:
        self._is_endless = is_endless
        self.ranges: list[tuple[RowRun, range]] = []
        self._finished: Callable[[], dict[int, Any]] | None = None
        """Takes their place when an exception has ended the loop."""

    def collect(self) -> dict[int, Any]:
        """Return the results that are finished, by the positions of their items."""
        if self._is_endless:
            raise DebugError("results_so_far() cannot read a map with buffersize, which keeps no results. Iterate it")
        collect = self._finished or finished_results(self.ranges, [], ())
        return collect()

    def offer(self, error: BaseException, first: Sequence[Any], left_out: Iterable[int]) -> None:
        """Add the results to the exception that ends the loop. See `finished_results` for the arguments."""
        if self.ranges:
            self._finished = finished_results(self.ranges, first, left_out)
            set_note(error, results_note(self._finished))
            self.ranges = []


def finished_results(
    steps: Sequence[tuple[RowRun, range]], first: Sequence[Any], left_out: Iterable[int]
) -> Callable[[], dict[int, Any]]:
    """Return a function that collects the results of a loop by the positions of their items.

    Args:
        steps: The keys of all its items.
        first: The results that were yielded, if the caller has not received them. The runs have released large ones.
        left_out: The positions that these lack.
    """
    readers = [(run.table, run.result_reader() if is_own(run) else run.value_of, keys) for run, keys in steps]
    return partial(_collect, readers, first, left_out)


def _collect(
    steps: Sequence[tuple[StepTable, Callable[[StepName], Any], range]], first: Sequence[Any], left_out: Iterable[int]
) -> dict[int, Any]:
    gaps = set(left_out)
    positions = (position for position in count() if position not in gaps)
    found = dict(zip(positions, first, strict=False))
    keys = ((table, value_of, key) for table, value_of, own in steps for key in own)
    for position, (table, value_of, key) in enumerate(keys):
        if position not in found and table.status[key].succeeded:
            with suppress(MpregError):  # It was released after it had been yielded, or its node is gone.
                found[position] = value_of(table.names[key])
    return found
