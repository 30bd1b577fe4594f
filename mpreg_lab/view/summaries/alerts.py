"""Why the header of a run that has succeeded is not plain green."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from mpreg_lab.view.formats.style import counted, line
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus
from mpreg_lab.workflow.steps.notices import Notice
from mpreg_lab.workflow.steps.output_codec import notices_in

from .row_texts import warned_rows

_MOST_SHOWN = 5


class Alert(msgspec.Struct, frozen=True):
    """A few words for the header, and the messages behind them for its tooltip."""

    text: str
    details: str = ""


def alerts(record: RunRecord) -> list[Alert]:
    """Return whether the cell of a run is outdated, and whether its results may differ from plain Python's."""
    why = record.outdated or _why_mixed(record)
    outdated = [Alert(f"Outdated: {line(why, 200)}", "Run this cell again")] if why else []
    return outdated + doubt_alerts(doubts_of(record))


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
    """Return the notices that results may differ, each once. Those of steps count from the end of the run on."""
    found = {notice.text: notice for notice in record.notices}
    if record.status is not RunStatus.RUNNING:
        printed = record.table.printed
        notices = (notice for row in warned_rows(record.table) for notice in notices_in(printed[row]))
        found |= {notice.text: notice for notice in notices if notice.is_doubt}
    return tuple(found.values())


def doubts_of(record: RunRecord) -> list[str]:
    """Return the sentences of `notices_of`."""
    return [notice.text for notice in notices_of(record)]


def doubt_alerts(doubts: Sequence[str]) -> list[Alert]:
    """Return one alert for all doubts, if there are any."""
    texts = list(dict.fromkeys(doubts))
    if not texts:
        return []
    details = "\n".join(line(text, 500) for text in texts[:_MOST_SHOWN])
    return [Alert(f"{counted(len(texts), 'warning')}: results may differ from plain Python", details)]
