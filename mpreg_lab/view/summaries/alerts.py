"""Why the header of a run says more than its state."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from mpreg_lab.view.formats.style import counted, line
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind, as_notices
from mpreg_lab.workflow.steps.output_codec import notices_in

from .outlook import named_steps
from .reasons import outdated_reuses
from .row_texts import warned_rows

_MOST_SHOWN = 5


class Alert(msgspec.Struct, frozen=True):
    """A few words for the header, and the messages behind them for its tooltip."""

    text: str
    details: str = ""


def alerts(record: RunRecord) -> list[Alert]:
    """Return whether the cell of a run is outdated, and whether it has warnings."""
    why = record.outdated or _why_mixed(record)
    outdated = [Alert(f"Outdated: {line(why, 200)}", "Run this cell again")] if why else []
    return outdated + doubt_alerts(doubts_of(record))


def note_on_reused_inputs(record: RunRecord) -> str:
    """Name the reused results on which a rerun has failed. Empty: there are none, or a change of them is known.

    A rerun has the steps as they were written then. Without the cache, it can also miss that a file was corrected.
    """
    if record.status is not RunStatus.FAILED or not record.earlier_s or _why_mixed(record):
        return ""
    table = record.table
    needed: set[int] = set()
    latest = {step._key for step in record.failed if step.fallback is None}
    while latest := {need for row in latest for need in table.needs[row]} - needed:
        needed |= latest
    reused = [row for row in sorted(needed) if table.status[row] is StepStatus.REUSED]
    unchecked = [row for row in reused if row not in table.cache or not table.cache[row].key]
    if not unchecked:
        return ""
    steps = named_steps(record, unchecked)
    return (
        f"the rerun has reused {steps}. After an edit of the workflow or of an input file, run the whole workflow again"
    )


def reuse_before(change: str) -> str:
    """Return why the result of a rerun is outdated, given a text such as "`clean` changed"."""
    return f"a rerun has reused results from before {change}"


def _why_mixed(record: RunRecord) -> str:
    """Return why a rerun has outdated results. It need not be that of a cell."""
    table = record.table
    for row, note in table.cache.copy().items() if record.earlier_s else ():
        if note.is_outdated and table.status[row] is StepStatus.REUSED:
            return reuse_before(note.why).replace("`", "")
    return ""


def notices_of(record: RunRecord) -> tuple[Notice, ...]:
    """Return the warnings of a run, each once. Those of steps count from the end of the run on."""
    found = _noted(record)
    if record.cell is None or record.earlier_s:  # A cell has noted its outdated inputs, by its own names for them.
        found |= {notice.text: notice for notice in as_notices(NoticeKind.OUTDATED, outdated_reuses(record))}
    return tuple(found.values())


def _noted(record: RunRecord) -> dict[str, Notice]:
    found = {notice.text: notice for notice in record.notices if notice.kind != NoticeKind.WITHDRAWN}
    if record.status is not RunStatus.RUNNING:
        printed = record.table.printed
        notices = (notice for row in warned_rows(record.table) for notice in notices_in(printed[row]))
        found |= {notice.text: notice for notice in notices if notice.is_doubt}
    return found


def doubts_of(record: RunRecord) -> list[str]:
    """Return the sentences of `notices_of`, except those about outdated results, which views show separately."""
    return [text for text, notice in _noted(record).items() if notice.kind != NoticeKind.OUTDATED]


def doubt_alerts(doubts: Sequence[str]) -> list[Alert]:
    """Return one alert for all doubts, if there are any."""
    texts = list(dict.fromkeys(doubts))
    if not texts:
        return []
    details = "\n".join(line(text, 500) for text in texts[:_MOST_SHOWN])
    return [Alert(counted(len(texts), "warning"), details)]
