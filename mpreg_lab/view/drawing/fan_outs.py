"""What the box of a folded fan-out says about its steps: its time, a small histogram, and which were retried."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from mpreg_lab.view.formats.style import duration, text_width
from mpreg_lab.view.summaries.call_times import Durations
from mpreg_lab.workflow.columns import read
from mpreg_lab.workflow.ranges import Column, Same, Times
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus

from .histograms import percentile, scale_for
from .latency import HistogramBar, histogram_bars

FOOT_PX = 38.0
"""The height of the histogram and the line of text below the squares."""
HISTOGRAM_PX = 18.0
TEXT_PX = 11.0
_BARS = 20
_SAMPLE = 2000
"""The histogram of a larger fan-out is that of a sample. Sorting a million durations would take half a second."""
_GOLDEN = (5**0.5 - 1) / 2


class FanOutFacts(msgspec.Struct, frozen=True):
    """The times of a fan-out.

    Attributes:
        took_s: From the first start to the last end, or until now.
        took: The same as text, or why there is no time.
        each: The text beside it: `2 retried`, or else the median, such as `~603 ms each`, if there is room.
        title: The tooltip of the histogram.
        columns: The number of bars, including the empty ones.
        retried: The number of steps that have had several attempts.
        retried_tiles: The positions of their squares.
    """

    took_s: float
    took: str
    each: str
    title: str
    columns: int
    bars: tuple[HistogramBar, ...]
    retried: int
    retried_tiles: tuple[int, ...]


def fan_out_facts(record: RunRecord, rows: Sequence[int], every: int, room_px: float) -> FanOutFacts:
    """Describe the steps of a box.

    Args:
        every: The number of steps of a square.
        room_px: The width of the line of text.
    """
    table = record.table
    earlier = table.earlier.copy()
    retried = list(_positions(rows, earlier))
    tiles = tuple(sorted({position // every for position in retried}))
    starts_s = [*_outer_times(table.started_s, rows), *(earlier[rows[position]][0].sent_s for position in retried)]
    if not starts_s:
        has_ended = table.status[rows[0]].ended and table.status[rows[-1]].ended
        return FanOutFacts(0.0, "did not run" if has_ended else "", "", "", 1, (), 0, ())
    end_s = max(_outer_times(table.ended_s, rows), default=record.now_s)
    if record.duration_s is None and StepStatus.RUNNING in read(table.status, rows):
        end_s = record.now_s
    took_s = max(0.0, end_s - min(starts_s))
    took = duration(took_s)
    times = _sampled(record, rows)
    again = f"{len(retried):,} retried" if retried else ""
    if not times.all_s:
        return FanOutFacts(took_s, took, again, "", 1, (), len(retried), tiles)
    scale = scale_for(times.all_s, _BARS, from_zero=True)
    median = duration(percentile(times.all_s, 50))
    texts = f"~{median} each", f"~{median}"
    each = again or next((text for text in texts if text_width(f"{took}   {text}", TEXT_PX) <= room_px), "")
    title = f"Each ran for {duration(times.all_s[0])} to {duration(times.all_s[-1])}, median {median}"
    if len(rows) > _SAMPLE:
        title += f", in a sample of {_SAMPLE:,}"
    bars = histogram_bars(scale, times, max(scale.counts(times.all_s)))
    return FanOutFacts(took_s, took, each, title, len(scale.edges_s) - 1, bars, len(retried), tiles)


def _positions(rows: Sequence[int], wanted: dict[int, Any]) -> Iterable[int]:
    if type(rows) is range:
        return [rows.index(row) for row in wanted if row in rows]
    return [position for position, row in enumerate(rows) if row in wanted] if wanted else ()


def _outer_times(column: Sequence[Any], rows: Sequence[int]) -> Iterator[float]:
    """Yield times of these rows that include the earliest and the latest. Those of a batch are in order."""
    is_in_pieces = type(column) is Column and type(rows) is range
    pieces = column.pieces(rows) if is_in_pieces else [(rows, read(column, rows))]  # type: ignore[attr-defined]
    for _, values in pieces:
        outer = (values[0], values[-1]) if type(values) in (Same, Times) else values
        yield from (at_s for at_s in outer if at_s is not None)


def _sampled(record: RunRecord, rows: Sequence[int]) -> Durations:
    if len(rows) > _SAMPLE:
        # Not at equal distances, which would miss or only hit every tenth item.
        rows = [rows[int(i * _GOLDEN % 1 * len(rows))] for i in range(_SAMPLE)]
    found = Durations()
    for row in rows:
        step = StepRecord(record.table, row)
        if (ran_s := step.ran_s) is not None:
            found.all_s.append(ran_s)
            if step.status is StepStatus.FAILED:
                found.failed_s.append(ran_s)
    found.all_s.sort()
    found.failed_s.sort()
    return found
