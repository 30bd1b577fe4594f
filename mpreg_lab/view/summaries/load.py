"""The texts in the live view of a load test."""

from __future__ import annotations

import msgspec

from mpreg_lab.workflow.record import RunStatus


class LoadState(msgspec.Struct, frozen=True):
    """What the view shows besides its charts.

    Attributes:
        status: It is `failed` too if a level has missed a limit.
        share: How far the test is, from 0 to 1.
        rows: One for each level.
        runs: The outcome and the title of each request whose run can be opened.
        opened: The outcome of the one that is open. Empty: none is.
    """

    status: RunStatus
    headline: str
    progress: str
    share: float
    finding: str
    columns: list[str]
    rows: list[list[str]]
    notes: list[str]
    runs: list[tuple[str, str]]
    opened: str
