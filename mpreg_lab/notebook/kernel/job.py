"""What the cells of a kernel need to know if it runs a job. Every notebook imports this, so it imports nothing."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mpreg_lab.client.runs.run import Run
    from mpreg_lab.client.runs.saved_run import SavedRun
    from mpreg_lab.workflow.record import RunRecord


@dataclass
class KernelJob:
    """The job of this kernel, and its current cell if that runs in order.

    Attributes:
        record: Returns the state of the cell, on any thread.
        runs: The runs that were made of cells since the current one began.
        detached: The runs that their cells have not waited for. The job does that at its end.
    """

    number: int
    record: Callable[[], RunRecord] | None = None
    runs: list[SavedRun] = field(default_factory=list)
    detached: list[Run] = field(default_factory=list)


current: KernelJob | None = None
"""None: the kernel runs no job."""
