"""The latencies of a run as data: the times of each function, what its caller waited, and the time of the slots.

All positions are shares of an axis, so the page and the SVG of `latency_svg` draw the same chart at any width.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from statistics import median
from typing import TypeVar

import msgspec

from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.view.formats.style import counted, duration, line
from mpreg_lab.view.summaries.call_times import Call, Durations, all_calls, durations
from mpreg_lab.view.summaries.cell_lines import by_calls
from mpreg_lab.view.summaries.slot_times import Share, shares
from mpreg_lab.view.summaries.step_states import MOST_LISTED
from mpreg_lab.view.summaries.stretches import has_dependencies
from mpreg_lab.view.summaries.waits import PARTS, Waits, waits
from mpreg_lab.workflow.record import RunRecord, StepTable

from .histograms import Scale, ScaleLabel, count_labels, height, percentile, scale_for
from .layout import depths

T = TypeVar("T")

HISTOGRAM_FROM = 25
"""Fewer calls are dots."""
PHASES = ("queued", "in transit", "copies and checks", "computing", "blocked", "running")
_FEWEST_CALLS = {50: 3, 90: 10, 99: 100}
"""With fewer calls, a percentile says no more than the maximum."""
_LEAST_SHARE = 0.005
"""A smaller phase would read as 0%."""
_SLOW_NODE, _SLOW_NODE_CALLS, _SLOW_NODE_S = 1.5, 5, 0.001
"""A node is slow if its median is this multiple of the others', with so many calls on each, and at least this long."""
_DOT_SHARE = 0.012
"""The width of a dot on its axis."""
_DOT_LEVELS = (0, -1, 1, -2, 2)


class HistogramBar(msgspec.Struct, frozen=True):
    """A bar that is not empty.

    Attributes:
        index: Its position among the bars of the scale.
        count: The number of its calls, of which `failed` have failed.
        height: From 0 to 1.
        is_peak: Whether it is the highest of its neighbours. Its count is then written above it.
    """

    index: int
    count: int
    failed: int
    height: float
    is_peak: bool


class Dot(msgspec.Struct, frozen=True):
    """A call at its place on the axis. `level` moves it up or down, so that it does not cover others."""

    call: Call
    at: float
    level: int


class Distribution(msgspec.Struct, frozen=True):
    """The calls of a function, on all nodes or on one. It has either bars or dots.

    Attributes:
        node: The printable name. None: all nodes.
        p50_s, p90_s, p99_s: None if there are too few calls for this percentile.
        marks: The percentiles on the axis.
        numbers: The texts beside the chart, by the headings in `Latency.columns`.
        is_slow: Whether the node is clearly slower than the others.
    """

    node: str | None
    count: int
    failed: int
    p50_s: float | None
    p90_s: float | None
    p99_s: float | None
    max_s: float
    bars: tuple[HistogramBar, ...]
    dots: tuple[Dot, ...]
    marks: tuple[ScaleLabel, ...]
    numbers: dict[str, str]
    is_slow: bool


class FunctionLatency(Distribution, frozen=True):
    """The run times of one function.

    Attributes:
        scale: The axis of its histogram. None: it has dots, on `Latency.dot_scale`.
        count_labels: The vertical axis of its histogram.
        nodes: The same for each node, on the same axis.
        notes: What stands out, such as `node c is 3.1 times as slow`.
        calls: Those of the histogram, the slowest first, so that a page can list a bar without the kernel. Empty for a
            large run.
    """

    function: FunctionName
    scale: Scale | None
    count_labels: tuple[ScaleLabel, ...]
    nodes: tuple[Distribution, ...]
    notes: tuple[str, ...]
    calls: tuple[Call, ...]


class TimeBar(msgspec.Struct, frozen=True):
    """A bar of "Where the time went".

    Attributes:
        parts: The seconds of each phase that is large enough to be seen.
        text: The total, and the percentages of the two largest phases.
    """

    name: str
    total_s: float
    parts: dict[str, float]
    text: str


class WaitBar(msgspec.Struct, frozen=True):
    """A bar of "What the caller waited": the mean latency of a function's steps, on all nodes or on one.

    Attributes:
        name: The function, or the printable name of the node.
        parts: The mean seconds of each part that has any. They add up to `mean_s`.
        text: The parts that are large enough to be seen.
        numbers: The percentiles of the latency, by the headings in `Latency.columns`.
        nodes: The same for each node of a function.
    """

    name: str
    mean_s: float
    parts: dict[str, float]
    text: str
    numbers: dict[str, str]
    nodes: tuple[WaitBar, ...] = ()


class Latency(msgspec.Struct, frozen=True):
    """The latencies of a run. A function comes after those whose results it uses.

    Attributes:
        dot_scale: The axis that all dots share. It reaches to the slowest call of the run.
        columns: The headings of the numbers beside the chart.
        phases: Those that the bars have, for the legend.
        wait_parts: The same for `waits`.
    """

    functions: tuple[FunctionLatency, ...]
    by_function: tuple[Share, ...]
    dot_scale: Scale
    columns: tuple[str, ...]
    bars: tuple[TimeBar, ...]
    phases: tuple[str, ...]
    waits: tuple[WaitBar, ...]
    wait_parts: tuple[str, ...]


def latency(record: RunRecord) -> Latency:
    """Return the latencies of all calls that have ended."""
    record, shown = by_calls(record)
    table = record.table
    place = _places_in_pipeline(table)
    order = {node: position for position, node in enumerate(record.nodes)}
    wait_bars = {name: _wait_bar_of_function(name, _in_order(nodes, order)) for name, nodes in waits(table).items()}
    by_node = dict(sorted(durations(table).items(), key=lambda pair: place.get(pair[0], (0, 0))))
    wholes = {name: Durations.joined(nodes.values()) for name, nodes in by_node.items()}
    few = {name for name, whole in wholes.items() if len(whole.all_s) < HISTOGRAM_FROM}
    calls = _calls_of(table, shown, set(wholes) if len(table) <= MOST_LISTED else few)
    longest_s = max((whole.all_s[-1] for whole in wholes.values()), default=0.0)
    dots_s = sorted([longest_s, *(each_s for name in few for each_s in wholes[name].all_s)])
    dot_scale = scale_for(dots_s, 50, from_zero=True)
    functions = []
    for name, nodes in by_node.items():
        parts = _in_order(nodes, order)
        functions.append(_function(name, wholes[name], parts, calls.get(name, []), dot_scale if name in few else None))
    by_function = tuple(sorted(shares(record), key=lambda share: place.get(share.name, (0, 0))))
    bars = tuple(map(_time_bar, by_function))
    phases = tuple([phase for phase in PHASES if any(phase in bar.parts for bar in bars)])
    waited = tuple([wait_bars[name] for name in by_node if name in wait_bars])
    wait_parts = tuple([part for part in PARTS if any(part in bar.parts for bar in waited)])
    return Latency(tuple(functions), by_function, dot_scale, _columns(functions), bars, phases, waited, wait_parts)


def _in_order(nodes: Mapping[NodeName | None, T], order: Mapping[NodeName, int]) -> dict[NodeName | None, T]:
    names = sorted(nodes, key=lambda node: (order.get(node or NodeName(""), len(order)), node or ""))
    return {node: nodes[node] for node in names}


def _places_in_pipeline(table: StepTable) -> dict[str, tuple[int, int]]:
    """Return the depth and the row of each function's first step. A fan-out can get its rows after later lines."""
    if not has_dependencies(table):
        return {}
    edges = [(need, row) for row, needs in enumerate(table.needs) for need in needs]
    steps = zip(depths(len(table), edges), range(len(table)), table.functions, strict=True)
    return {function: (depth, row) for depth, row, function in sorted(steps, reverse=True)}


def _calls_of(table: StepTable, shown: Sequence[int], functions: set[FunctionName]) -> dict[FunctionName, list[Call]]:
    found: dict[FunctionName, list[Call]] = {function: [] for function in functions}
    for calls in all_calls(table) if functions else ():
        if calls.function in found:
            found[calls.function] += calls.each(shown)
    for each in found.values():
        each.sort(key=lambda call: call.ran_s, reverse=True)
    return found


def _function(
    name: FunctionName,
    whole: Durations,
    nodes: Mapping[NodeName | None, Durations],
    calls: Sequence[Call],
    dot_scale: Scale | None,
) -> FunctionLatency:
    """Describe a function, with dots if there is a scale for them."""
    scale = dot_scale or scale_for(whole.all_s, min(60, max(30, round(2.5 * math.sqrt(len(whole.all_s))))))
    dots = calls if dot_scale else ()
    slow = _slow_nodes(nodes)
    # All nodes have the same vertical scale, so that their bars can be compared.
    most_of_node = max(max(scale.counts(part.all_s)) for part in nodes.values())
    parts = []
    for node, part in nodes.items():
        printable = line(node or "")
        own = [call for call in dots if call.node == printable]
        parts.append(_distribution(printable, part, scale, most_of_node, own, is_slow=node in slow))
    most = max(scale.counts(whole.all_s))
    notes = [counted(len(whole.failed_s), "failed attempt")] if whole.failed_s else []
    notes += [f"node {line(node or '', 30)} is {factor:.1f} times as slow" for node, factor in list(slow.items())[:2]]
    return FunctionLatency(
        **msgspec.structs.asdict(_distribution(None, whole, scale, most, dots, is_slow=False)),
        function=name,
        scale=None if dot_scale else scale,
        count_labels=() if dot_scale else count_labels(most),
        nodes=tuple(parts),
        notes=tuple(notes),
        calls=() if dot_scale else tuple(calls),
    )


def _distribution(
    node: str | None, part: Durations, scale: Scale, most: int, dots: Sequence[Call], *, is_slow: bool
) -> Distribution:
    count, max_s = len(part.all_s), part.all_s[-1]
    known = _percentiles(part.all_s)
    marked = {heading: at_s for heading, at_s in known.items() if heading == "p50" or not dots}
    return Distribution(
        node=node,
        count=count,
        failed=len(part.failed_s),
        p50_s=known.get("p50"),
        p90_s=known.get("p90"),
        p99_s=known.get("p99"),
        max_s=max_s,
        bars=() if dots else histogram_bars(scale, part, most),
        dots=_dots(dots, scale),
        marks=tuple([ScaleLabel(scale.place(at_s), heading) for heading, at_s in marked.items()]),
        numbers=_numbers(part.all_s),
        is_slow=is_slow,
    )


def _percentiles(sorted_s: Sequence[float]) -> dict[str, float]:
    return {f"p{rank}": percentile(sorted_s, rank) for rank, fewest in _FEWEST_CALLS.items() if len(sorted_s) >= fewest}


def _numbers(sorted_s: Sequence[float]) -> dict[str, str]:
    times = _percentiles(sorted_s) | {"max": sorted_s[-1], "time": sorted_s[-1]}
    return {"calls": f"{len(sorted_s):,}"} | {heading: duration(at_s) for heading, at_s in times.items()}


def histogram_bars(scale: Scale, part: Durations, most: int) -> tuple[HistogramBar, ...]:
    """Return the bars that are not empty. One with `most` calls has the full height."""
    counts, failed = scale.counts(part.all_s), scale.counts(part.failed_s)
    bars = []
    for index, count in enumerate(counts):
        if count:
            before, after = counts[max(0, index - 2) : index], counts[index + 1 : index + 3]
            is_peak = count > max(before, default=0) and count >= max(after, default=0)
            bars.append(HistogramBar(index, count, failed[index], height(count, most), is_peak))
    return tuple(bars)


def _dots(calls: Sequence[Call], scale: Scale) -> tuple[Dot, ...]:
    """Place each dot on the level where it covers the fewest others, preferably in the middle."""
    dots: list[Dot] = []
    for call in reversed(calls):
        at = scale.place(call.ran_s)
        covered = [dot.level for dot in dots if at - dot.at < _DOT_SHARE]
        dots.append(Dot(call, at, min(_DOT_LEVELS, key=covered.count)))
    return tuple(dots)


def _slow_nodes(nodes: Mapping[NodeName | None, Durations]) -> dict[NodeName | None, float]:
    """Return the nodes that are clearly slower than the others, with the ratios of the medians."""
    busy = {node: each.all_s for node, each in nodes.items() if len(each.all_s) >= _SLOW_NODE_CALLS}
    slow = {}
    for node, own in busy.items() if len(busy) > 1 else ():
        others = [each for other, each in busy.items() if other != node]
        own_s, others_s = percentile(own, 50), median(percentile(each, 50) for each in others)
        # If the middle halves overlap, the node may just have got some of the long items.
        is_apart = percentile(own, 25) > median(percentile(each, 75) for each in others)
        if is_apart and others_s > 0 and own_s >= max(_SLOW_NODE * others_s, _SLOW_NODE_S):
            slow[node] = own_s / others_s
    return slow


def _columns(functions: Sequence[FunctionLatency]) -> tuple[str, ...]:
    if all(function.count == 1 for function in functions):
        return ("time",)
    headings = "calls", "p50", "p90", "p99", "max"
    return tuple([heading for heading in headings if any(heading in function.numbers for function in functions)])


def _wait_bar_of_function(name: FunctionName, nodes: Mapping[NodeName | None, Waits]) -> WaitBar:
    bars = tuple([_wait_bar(line(node or ""), each) for node, each in nodes.items()])
    if len(bars) > 1:
        return msgspec.structs.replace(_wait_bar(name, Waits.joined(nodes.values())), nodes=bars)
    (only,) = bars
    text = f"on {line(only.name, 30)}: {only.text}" if only.name else only.text
    return msgspec.structs.replace(only, name=name, text=text, nodes=bars)


def _wait_bar(name: str, waited: Waits) -> WaitBar:
    waited.all_s.sort()
    count = len(waited.all_s)
    parts = {part: sum_s / count for part, sum_s in zip(PARTS, waited.parts_s, strict=True) if sum_s > 0}
    mean_s = sum(parts.values())
    # A long queue must not hide the other parts, so these are compared with the rest.
    least_s = _LEAST_SHARE * (mean_s - parts.get("queued", 0.0))
    texts = [f"{duration(part_s)} {part}" for part, part_s in parts.items() if part_s > least_s]
    return WaitBar(name, mean_s, parts, " + ".join(texts) or duration(mean_s), _numbers(waited.all_s))


def _time_bar(share: Share) -> TimeBar:
    total_s = share.total_s
    parts = {phase: part_s for phase, part_s in share.phases.items() if part_s > _LEAST_SHARE * total_s}
    largest = sorted(parts, key=parts.__getitem__, reverse=True)[:2]
    texts = [f"{parts[phase] / total_s:.0%} {phase}" for phase in largest]
    return TimeBar(share.name, total_s, parts, ", ".join([duration(total_s), *texts]))
