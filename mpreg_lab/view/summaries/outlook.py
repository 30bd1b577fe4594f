"""What a dry run shows about each step: whether it will run, and why."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

import msgspec

from mpreg_lab.view.formats.style import PALETTE, Colours, Shade, line, listed
from mpreg_lab.view.summaries.cell_lines import code_of
from mpreg_lab.workflow.record import RunRecord, StepStatus


class Freshness(StrEnum):
    """The state of a step before a run."""

    OUTDATED = "outdated"
    """It will run."""
    DEPENDENT = "dependent"
    """It depends on an outdated step, and runs if the result of that step changes."""
    CURRENT = "current"
    """Its result is in the cache."""


class Outlook(msgspec.Struct, frozen=True):
    """The prediction for a run, by the rows of its record.

    Attributes:
        headline: A summary, such as `88 of 129 steps will run, about 40 s`.
        reasons: Why each step is outdated. Empty for other steps.
    """

    headline: str
    states: Sequence[Freshness]
    reasons: Sequence[str]


class ReasonRow(msgspec.Struct, frozen=True):
    """A reason with the steps that it applies to, as text. `first` is the row of the first of them."""

    reason: str
    steps: str
    first: int


def reason_rows(record: RunRecord, reasons: Sequence[str]) -> list[ReasonRow]:
    """Return each reason once, in the order of the workflow. Steps without a reason are omitted."""
    rows: dict[str, list[int]] = {}
    for row, reason in enumerate(reasons):
        if reason:
            rows.setdefault(reason, []).append(row)
    return [ReasonRow(line(reason, 300), named_steps(record, steps), steps[0]) for reason, steps in rows.items()]


def named_steps(record: RunRecord, rows: Sequence[int]) -> str:
    """Name some steps briefly: `tidy (40 steps), table`, or `raw (3 of 40 steps)`."""
    names = dict.fromkeys([record.table.names[row] for row in rows])
    texts = {name: line(code_of(record, name), 60) for name in names}
    for group in record.groups:
        members = [step for step in group.steps if step in names]
        if len(members) > 2:
            part = "" if len(members) == len(group.steps) else f"{len(members):,} of "
            texts |= dict.fromkeys(
                members, f"{line(record._in_words(group.name) or group.name, 60)} ({part}{len(group.steps):,} steps)"
            )
    return listed(dict.fromkeys(texts.values()), 4)


FRESHNESS_PALETTE = {
    Freshness.OUTDATED: PALETTE[StepStatus.RETRYING],
    Freshness.DEPENDENT: Colours(Shade("#fffaf0", "#c98600", "#4a3200"), Shade("#262016", "#e69f00", "#fbe7bd")),
    Freshness.CURRENT: PALETTE[StepStatus.CACHED],
}
FRESHNESS_MARK = {Freshness.OUTDATED: "△", Freshness.DEPENDENT: "→", Freshness.CURRENT: "="}
FRESHNESS_MARK_PATH = {
    Freshness.OUTDATED: "M8 3.2L13.2 12.5H2.8Z",
    Freshness.DEPENDENT: "M3 8H12.5M9 4.5L12.5 8L9 11.5",
    Freshness.CURRENT: "M3.5 6H12.5M3.5 10H12.5",
}
