"""Collects the results of a loop that an exception or an interrupt has ended."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import count
from typing import Any

from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.errors import MpregError


def finished_results(
    steps: Sequence[tuple[RowRun, range]], first: Sequence[Any], left_out: Iterable[int]
) -> dict[int, Any]:
    """Return the results of a loop by the positions of their items.

    Args:
        steps: The keys of all its items.
        first: The results that were yielded, if the caller has not received them. The runs have released large ones.
        left_out: The positions that these lack.
    """
    gaps = set(left_out)
    positions = (position for position in count() if position not in gaps)
    found = dict(zip(positions, first, strict=False))
    keys = ((run, key) for run, own in steps for key in own)
    for position, (run, key) in enumerate(keys):
        if position not in found and run.table.status[key].succeeded:
            with suppress(MpregError):  # It was released after it had been yielded, or its node is gone.
                found[position] = run.value_of(run.table.names[key])
    return found
