"""The bars of a timeline: one for each attempt, or for all neighbours that are too narrow to be seen."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import heappop, heappush
from operator import sub
from typing import Literal, NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace

from mpreg_lab.types import NodeName, StepName
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.summaries.stretches import Stretch, stretches
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus, StepTable

SpanKind = Literal["waiting", "travelling", "overhead", "running"]

_ON_NODE = ("overhead", "running")
MOST_BARS = 700
"""More attempts are merged. A bar has up to eight elements on a page."""
_PIXELS = 600
"""The approximate width of the time axis."""


class Span(msgspec.Struct, frozen=True):
    """A phase of an attempt. Times are in seconds since the start of the run."""

    kind: SpanKind
    start_s: float
    end_s: float


class SetUpSpan(msgspec.Struct, frozen=True):
    """The part of an attempt in which it has built the value of a function with `per_node`, or has waited for it."""

    text: str
    start_s: float
    end_s: float
    waited: bool


class Bar(msgspec.Struct, frozen=True):
    """An attempt of a step, or `count` attempts of which it names the first.

    Attributes:
        key: The position of the step in the workflow.
        ran_s: How long the functions ran, also outside of the window.
        row: The row within the lane, from 0. Two bars in the same row never run at the same time.
        status: How the attempt ended: `done`, `failed`, …, or `retrying` if another one followed.
        spans: The phases in chronological order, without gaps.
        critical: Whether it is the last attempt of a step on the critical path.
        set_ups: They are drawn over the running phase.
    """

    step: StepName
    key: int
    function: str
    attempt: int
    status: StepStatus
    spans: tuple[Span, ...]
    ran_s: float
    count: int = 1
    row: int = 0
    critical: bool = False
    set_ups: tuple[SetUpSpan, ...] = ()

    @property
    def busy(self) -> tuple[float, float]:
        """The time in which the bar occupies its row: its run time, so that there is one row per slot in use."""
        held = [s for s in self.spans if s.kind == "running"] or self.spans
        return held[0].start_s, held[-1].end_s


Lanes = dict[NodeName | None, list[Bar]]
Part = TypeVar("Part", bound=msgspec.Struct)


class Window(NamedTuple):
    """The part of a run that a timeline shows, in seconds since its start."""

    start_s: float
    end_s: float

    def crop(self, parts: Iterable[Part]) -> tuple[Part, ...]:
        """Return what can be seen of things with `start_s` and `end_s`, with times since the start of the window."""
        found = []
        for part in parts:
            start_s = max(part.start_s, self.start_s)  # type: ignore[attr-defined]
            end_s = min(part.end_s, self.end_s)  # type: ignore[attr-defined]
            if start_s <= end_s:
                found.append(replace(part, start_s=start_s - self.start_s, end_s=end_s - self.start_s))  # type: ignore[call-arg]
        return tuple(found)


def all_bars(table: StepTable, keys: Iterable[int], now_s: float) -> Lanes:
    """Return a bar for each attempt of these steps. Running attempts end at `now_s`."""
    lanes: Lanes = defaultdict(list)
    for key in keys:
        for node, bar in _bars(table, key, now_s):
            lanes[node].append(bar)
    return {node: _packed(bars) for node, bars in lanes.items()}


def bars_in(record: RunRecord, window: Window, now_s: float) -> Lanes:
    """Return the bars in a window, with times since its start. If there are many, a batch has at most one per pixel."""
    table = record.table
    seen = [(each, keys) for each in stretches(table) if (keys := _keys_in(table, each, window))]
    is_crowded = sum([len(keys) for _, keys in seen]) > MOST_BARS
    lanes: Lanes = defaultdict(list)
    for stretch, keys in seen:
        if is_crowded and len(stretch.rows) > 1:
            lanes[stretch.node] += _by_pixel(table, stretch, keys, (window.end_s - window.start_s) / _PIXELS)
            continue
        for key in keys:
            for node, bar in _bars(table, key, now_s):
                if is_crowded:
                    bar = replace(bar, spans=tuple([span for span in bar.spans if span.kind in _ON_NODE]))
                held = [span for span in bar.spans if span.kind in _ON_NODE] or bar.spans
                if held and held[0].start_s <= window.end_s and held[-1].end_s >= window.start_s:
                    lanes[node].append(bar)
    return {
        node: [replace(bar, spans=window.crop(bar.spans), set_ups=window.crop(bar.set_ups)) for bar in _packed(bars)]
        for node, bars in lanes.items()
    }


def _keys_in(table: StepTable, stretch: Stretch, window: Window) -> range:
    """Return the steps that may have a bar in a window. Items that wait in a batch have none."""
    first = stretch.rows[0]
    if stretch.has_run and first not in table.earlier and not table.overhead(first).total_s:
        return stretch.rows[
            bisect_left(stretch.ended_s, window.start_s) : bisect_right(stretch.started_s, window.end_s)
        ]
    if len(stretch.rows) == 1 and (table.sent_s[first] is not None or first in table.earlier):
        return stretch.rows
    return range(0)


def _by_pixel(table: StepTable, stretch: Stretch, keys: range, pixel_s: float) -> Iterator[Bar]:
    started_s, ended_s = stretch.started_s, stretch.ended_s
    at, stop = keys.start - stretch.rows.start, keys.stop - stretch.rows.start
    while at < stop:
        after = bisect_right(ended_s, started_s[at] + pixel_s, at + 1, stop)
        key = stretch.rows[at]
        spans = (Span("running", started_s[at], ended_s[after - 1]),)
        ran_s = sum(map(sub, ended_s[at:after], started_s[at:after]))
        yield Bar(table.names[key], key, stretch.function, 1, stretch.status, spans, ran_s, count=after - at)
        at = after


def merged(lanes: Lanes, length_s: float) -> Lanes:
    """Merge narrow neighbours of the same function and status, until the bars are few enough for a page."""
    narrow_s = length_s / _PIXELS
    found = lanes
    while sum(map(len, found.values())) > MOST_BARS and 0 < narrow_s < length_s:
        narrow_s *= 2
        found = {node: _merged(bars, narrow_s) for node, bars in lanes.items()}
    return found


def _merged(bars: Sequence[Bar], narrow_s: float) -> list[Bar]:
    groups: list[list[Bar]] = []
    growing: dict[tuple[int, str, StepStatus], tuple[float, list[Bar]]] = {}
    for bar in bars:
        start_s, end_s = bar.busy
        kind = bar.row, bar.function, bar.status
        until_s, group = growing.pop(kind, (0.0, []))
        is_narrow = end_s - start_s < narrow_s
        if not (group and is_narrow and start_s - until_s < narrow_s):
            group = []
            groups.append(group)
        group.append(bar)
        if is_narrow:
            growing[kind] = end_s, group
    return list(map(_as_one, groups))


def _as_one(bars: Sequence[Bar]) -> Bar:
    if len(bars) == 1:
        return bars[0]
    spans = (Span("running", bars[0].busy[0], bars[-1].busy[1]),)
    return replace(bars[0], spans=spans, ran_s=sum(bar.ran_s for bar in bars), count=sum(bar.count for bar in bars))


def _bars(table: StepTable, key: int, now_s: float) -> Iterable[tuple[NodeName | None, Bar]]:
    """Yield the attempts of a step with their nodes."""
    step = StepRecord(table, key)
    name, function = step.name, table.functions[key]
    ready_s = step.ready_s
    for number, earlier in enumerate(step.earlier, 1):
        started_s = earlier.ended_s if earlier.started_s is None else earlier.started_s
        spans = _spans(ready_s, earlier.sent_s, earlier.sent_s, started_s, started_s, earlier.ended_s)
        yield earlier.node, Bar(name, key, function, number, StepStatus.RETRYING, spans, earlier.ended_s - started_s)
        ready_s = earlier.ended_s
    if step.sent_s is None or step.status is StepStatus.RETRYING or step.attempts <= len(step.earlier):
        return
    ended_s = now_s if step.ended_s is None else step.ended_s
    if step.started_s is None:
        spans = _spans(ready_s, step.sent_s, now_s if step.known_s is None else step.known_s)
    else:
        overhead = table.overhead(key)
        arrived_s = step.started_s - overhead.before_s
        packed_s = ended_s + overhead.after_s + overhead.packing_s
        there_s, _ = table.transit_s(key) or (0.0, 0.0)
        left_s = max(step.sent_s, arrived_s - there_s)
        known_s = ended_s if step.known_s is None else step.known_s + step.usage.fetching_s
        spans = _spans(ready_s, step.sent_s, left_s, arrived_s, step.started_s, ended_s, packed_s, known_s)
    ran_s = 0.0 if step.started_s is None else max(0.0, ended_s - step.started_s)
    yield step.node, Bar(name, key, function, step.attempts, step.status, spans, ran_s, set_ups=_set_ups(step, ended_s))


def _set_ups(step: StepRecord, ended_s: float) -> tuple[SetUpSpan, ...]:
    found = []
    for each in step.usage.set_ups if step.started_s is not None else ():
        start_s = min((step.started_s or 0.0) + each.after_s, ended_s)
        text = f"{'waits for' if each.waited else 'set-up of'} {line(each.function)}()"
        found.append(SetUpSpan(text, start_s, min(start_s + each.ran_s, ended_s), each.waited))
    return tuple(sorted(found, key=lambda span: span.start_s))


_KINDS: tuple[SpanKind, ...] = ("waiting", "travelling", "overhead", "running", "overhead", "travelling")


def _spans(ready_s: float | None, sent_s: float, *ends_s: float) -> tuple[Span, ...]:
    """Return the phases of an attempt, which end at these times."""
    first_s = sent_s if ready_s is None else min(ready_s, sent_s)
    phases = zip(_KINDS, (first_s, *ends_s), ends_s, strict=False)
    spans = tuple(Span(kind, start_s, max(start_s, end_s)) for kind, start_s, end_s in phases)
    # Keep the running phase even if it took no time, because it is the most important one.
    return tuple(s for s in spans if s.end_s > s.start_s or s.kind == "running") or spans


def _packed(bars: Sequence[Bar]) -> list[Bar]:
    """Place each bar in the first row that is free when it starts."""
    held: list[tuple[float, int]] = []
    free: list[int] = []
    placed: list[Bar] = []
    for bar in sorted(bars, key=lambda b: b.busy):
        start_s, end_s = bar.busy
        while held and held[0][0] <= start_s:
            heappush(free, heappop(held)[1])
        row = heappop(free) if free else len(held)
        heappush(held, (end_s, row))
        placed.append(replace(bar, row=row))
    return placed
