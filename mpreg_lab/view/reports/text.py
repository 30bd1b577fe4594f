"""Render a run as plain text for a terminal: graph, results, errors, steps and latencies."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import chain, islice
from textwrap import wrap

import msgspec

from mpreg_lab.view.drawing.charts import FAULT_MARK, fault_before, timeline, when
from mpreg_lab.view.drawing.graph import Fold, boxes, edges_between, folds, group_status
from mpreg_lab.view.drawing.latency import FunctionLatency, latency
from mpreg_lab.view.drawing.layout import Edge, layers, neighbours
from mpreg_lab.view.formats.style import ANSI, MARK, clip, counted, duration, line, listed, text_table
from mpreg_lab.view.formats.values import Preview, masked, rounded_preview
from mpreg_lab.view.summaries.failures import FailureGroup, failure_groups
from mpreg_lab.view.summaries.incidents import incidents
from mpreg_lab.view.summaries.reasons import reasons_line, untracked_line
from mpreg_lab.view.summaries.tables import labelled_results
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus, consequential
from mpreg_lab.workflow.steps.text import plain

from .state import headline, partial_line, took

_FOLD_ABOVE = 12
"""In runs with more steps, each fan-out is a single line."""
_COLOUR = re.compile("\x1b\\[\\d*m")
_FAULTS = 30
MOST_LINES = 20
"""The maximum number of lines of a result, and of the output of a step."""
_BLOCKS = " ▏▎▍▌▋▊▉█"
_HEIGHTS = " ▁▂▃▄▅▆▇█"
_LOG_WIDTH, _LOG_TRACE = 2000, 200
"""In a log: the maximum length of a line, and number of lines of a traceback."""
_CHARTED = 2000
"""Runs with more steps have no timeline."""


def run_text(record: RunRecord, results: Mapping[str, object], width: int = 80, *, colour: bool = False) -> str:
    """Render a run in lines of at most `width` characters, without a line feed at the end."""
    width = max(60, width)
    time = "" if record.duration_s is None else f" in {took(record)}"
    notes = incidents(record), partial_line(record), reasons_line(record)
    sections = [
        [headline(record) + time, *chain.from_iterable(wrap(note, width) for note in notes)],
        _graph(record, width),
        *(_error(record, group, width) for group in failure_groups(record)),
        *(
            _result(name, masked(rounded_preview(value), name), width)
            for name, value in islice(labelled_results(record, results).items(), 20)
        ),
        *(_printed(record, step, width) for step in islice((s for s in record.steps.values() if s.printed), 20)),
        _faults(record, width),
        _steps(record, width),
        _timeline(record, width),
        _latencies(record, width),
    ]
    text = "\n\n".join("\n".join(lines) for lines in sections if lines)
    return text if colour else _COLOUR.sub("", text)


def closing_text(record: RunRecord, results: Mapping[str, object]) -> str:
    """Render what a log lacks at its end: tracebacks, results and remarks. Empty if there are none."""
    sections = [
        *(_error(record, group, _LOG_WIDTH, _LOG_TRACE) for group in failure_groups(record)),
        *(
            _result(name, masked(rounded_preview(value), name), _LOG_WIDTH)
            for name, value in islice(labelled_results(record, results).items(), 20)
        ),
        [*filter(None, (partial_line(record), untracked_line(record.table.cache.values())))],
    ]
    return _COLOUR.sub("", "\n\n".join("\n".join(lines) for lines in sections if lines))


def progress_text(record: RunRecord, width: int) -> str:
    """Render the progress of a run, and what each node has done so far, with terminal colours."""
    return "\n".join([clip(headline(record), width), *_timeline(record, width)])


def _graph(record: RunRecord, width: int) -> list[str]:
    """Draw the dependency graph in the style of `git log --graph`, with each step below its dependencies."""
    every = boxes(record, folds(record) if len(record.steps) > _FOLD_ABOVE else ())
    edges = edges_between(record, every)
    rows = graph_rows(len(every), edges)
    if rows is None:
        return _list_rows(record, every, edges, width)
    room = max((len(row.lanes) for row in rows), default=0)
    labels = [_label(record, box) for box in every]
    name_width = min(28, max((len(label[0]) for label in labels), default=0))
    function_width = min(20, max((len(label[1]) for label in labels), default=0))
    lines = []
    for row in rows:
        if row.box is None:
            lines.append(row.lanes)
            continue
        name, function, where = labels[row.box]
        lanes = row.lanes.replace("*", _mark(record, every[row.box]))
        gap = " " * (room - len(row.lanes) + 2)
        text = f"{clip(name, name_width):{name_width}}  {clip(function, function_width):{function_width}}  {where}"
        lines.append(lanes + gap + clip(text, width - room - 2).rstrip())
    return lines


def _label(record: RunRecord, box: Fold) -> tuple[str, str, str]:
    """Return the name, the function, and the resources or states."""
    table = record.table
    functions = ", ".join(dict.fromkeys(line(table.functions[step]) for step in box.steps))
    if len(box.steps) == 1:
        resources = ", ".join(table.plan(box.steps[0]).resources)
        return line(record.title(table.names[box.steps[0]])), functions, line(f"@ {resources}" if resources else "")
    counts = Counter(table.status[step] for step in box.steps)
    states = ", ".join(f"{counts[status]} {status}" for status in StepStatus if counts[status])
    return line(f"{record._in_words(box.name) or box.name} ({len(box.steps)})"), functions, states


def _mark(record: RunRecord, box: Fold) -> str:
    status = group_status(Counter(record.table.status[step] for step in box.steps))
    return _painted(MARK[status], ANSI[status])


def _list_rows(record: RunRecord, every: Sequence[Fold], edges: Sequence[Edge], width: int) -> list[str]:
    """List the steps with their dependencies, for graphs that are too wide to draw."""
    needs: dict[int, list[str]] = {}
    for source, target in edges:
        needs.setdefault(target, []).append(line(every[source].name, 24))
    layer = layers(len(every), edges)
    lines = []
    for i in sorted(range(len(every)), key=layer.__getitem__):
        name, function, _ = _label(record, every[i])
        arrow = f"  ← {listed(needs[i], 4)}" if i in needs else ""
        text = clip(f"{name}  {function}{arrow}", width - 2)
        lines.append(f"{_mark(record, every[i])} {text}")
    return lines


def _printed(record: RunRecord, step: StepRecord, width: int) -> list[str]:
    """Return the last lines that a step printed."""
    lines = plain(step.printed).rstrip("\n").split("\n")
    cut = [f"  … {counted(len(lines) - MOST_LINES, 'more line')} above"] if len(lines) > MOST_LINES else []
    shown = (f"  {clip(text, width - 2)}" for text in lines[-MOST_LINES:])
    return [f"{line(record.title(step.name))} printed", *cut, *shown]


def _faults(record: RunRecord, width: int) -> list[str]:
    faults = consequential(record.faults)
    if not faults:
        return []
    shown = faults[:_FAULTS]
    whens = [when(fault.now_s) for fault in shown]
    room = max(map(len, whens))
    lines = [f"  {at:>{room}}  {FAULT_MARK[f.kind]} {line(f.text)}" for at, f in zip(whens, shown, strict=True)]
    more = [f"  and {len(faults) - _FAULTS} more"] if len(faults) > _FAULTS else []
    return [_painted("Faults", "2"), *(clip(text, width) for text in lines), *more]


def _error(record: RunRecord, group: FailureGroup, width: int, most: int = 20) -> list[str]:
    step = StepRecord(record.table, group.steps[0])
    assert step.failure is not None
    kind, where = line(step.failure.type_name), "" if step.node is None else f" on {line(step.node)}"
    head = _painted(f"{MARK[StepStatus.FAILED]} {line(record.title(step.name))} failed{where}", ANSI[StepStatus.FAILED])
    head += f", after {blame}" if (blame := fault_before(record, step)) else ""
    trace = plain(step.failure.traceback).rstrip().splitlines()
    message = plain(f"{kind}: {step.failure.message}").splitlines()
    return [head, *(f"  {clip(text, width - 2)}" for text in (*(trace[-most:] or message[:most]), *group.others))]


def _result(name: str, preview: Preview, width: int) -> list[str]:
    about = ", ".join(filter(None, (preview.type_name, preview.note)))
    head = f"{_painted(line(name, 40), '1')}  {about}"
    if preview.kind == "text":
        body = preview.text.rstrip().splitlines()[:MOST_LINES]
    else:
        body = text_table([preview.columns, *preview.rows], preview.numeric, width - 2)
    return [head, *(f"  {clip(text.expandtabs(4), width - 2)}" for text in body), *(["  …"] if preview.cut else [])]


def _steps(record: RunRecord, width: int) -> list[str]:
    if not record.steps:
        return []
    head = ("", "Step", "Node", "State", "Attempts", "Queued", "Ran", "CPU time")
    folded = folds(record) if len(record.steps) > _FOLD_ABOVE else ()
    hidden = {key for fold in folded for key in fold.steps if record.table.status[key] is StepStatus.DONE}
    shown = list(islice((step for key, step in enumerate(record.steps.values()) if key not in hidden), 50))
    rows = [
        (
            MARK[s.status],
            line(record.title(s.name)),
            line(s.node or ""),
            str(s.status),
            str(s.attempts or ""),
            *map(_known, (s.queued_s, s.ran_s, s.usage.cpu_s)),
        )
        for s in shown
    ]
    numeric = (False, False, False, False, True, True, True, True)
    first, *lines = text_table([head, *rows], numeric, width)
    coloured = (_painted(text[0], ANSI[s.status]) + text[1:] for text, s in zip(lines, shown, strict=True))
    left = len(record.steps) - len(shown)
    more = [f"  and {counted(left, 'more step')}"] if left else []
    return [_painted(first, "2"), *coloured, *more]


def _known(seconds: float | None) -> str:
    return "" if seconds is None else duration(seconds)


def _timeline(record: RunRecord, width: int) -> list[str]:
    """Draw how busy each node was over time, relative to the highest number of its steps that ran at once."""
    if len(record.steps) > _CHARTED:
        return []
    chart = timeline(record)
    lanes = [lane for lane in chart.lanes if lane.node is not None]
    if not lanes or not chart.end_s:
        return []
    names = [line(str(lane.node), 24) for lane in lanes]
    room = max(8, *map(len, names))
    columns = width - room - 8
    column_s = chart.end_s / columns
    lines = []
    for name, lane in zip(names, lanes, strict=True):
        busy_s = [0.0] * columns
        for span in (span for bar in lane.bars for span in bar.spans if span.kind == "running"):
            for column in range(int(span.start_s / column_s), min(columns, 1 + int(span.end_s / column_s))):
                start_s = column * column_s
                busy_s[column] += min(span.end_s, start_s + column_s) - max(span.start_s, start_s)
        heights = "".join(_HEIGHTS[math.ceil(min(1.0, s / (lane.rows * column_s)) * 8)] for s in busy_s)
        lines.append(f"{name:{room}}  {_painted(heights, '34')}{sum(busy_s) / (lane.rows * chart.end_s):6.0%}")
    end = duration(chart.end_s)
    return [_painted(f"{'Timeline':{room}}  0{end:>{columns - 1}}  busy", "2"), *lines]


def _latencies(record: RunRecord, width: int) -> list[str]:
    functions = latency(record).functions
    if not functions:
        return []
    most_s = max(f.max_s for f in functions)
    longest = max(24, width - 55)
    names = [line(f.function, longest) + f" ({f.count})" * (f.count > 1) for f in functions]
    room = max(map(len, names))
    bars = max(10, width - room - 4 - 3 * 10)
    head = f"{'Latency':{room}}  {'':{bars}}{'p50':>10}{'p90':>10}{'max':>10}"
    lines = []
    for name, f in zip(names, functions, strict=True):
        texts = ["" if seconds is None else duration(seconds) for seconds in (f.p50_s, f.p90_s, f.max_s)]
        numbers = "".join(f"{text:>10}" for text in texts)
        lines.append(f"{name:{room}}  {_painted(f'{_bar(f.p50_s or f.max_s, most_s, bars):{bars}}', '34')}{numbers}")
        lines += [clip(f"  {text}", width) for text in (*_histogram(f), *f.notes)]
    return [_painted(head.rstrip(), "2"), *lines]


def _histogram(function: FunctionLatency) -> list[str]:
    """Return a line with a character for each bar, between the ends of its axis. Empty for a few calls."""
    if function.scale is None:
        return []
    edges_s = function.scale.edges_s
    heights = {bar.index: max(1, round(8 * bar.height)) for bar in function.bars}
    # Two bars share a character if there are many.
    every = 1 + (len(edges_s) - 1) // 36
    parts = [range(first, first + every) for first in range(0, len(edges_s) - 1, every)]
    shape = "".join(_HEIGHTS[max(heights.get(index, 0) for index in part)] for part in parts)
    return [f"{duration(edges_s[0])} {shape} {duration(edges_s[-1])}{', log' * function.scale.is_log}"]


def _bar(value: float, most: float, width: int) -> str:
    eighths = round(8 * width * value / most) if most > 0 else 0
    return "█" * (eighths // 8) + _BLOCKS[eighths % 8].strip()


def _painted(text: str, code: str) -> str:
    return f"\x1b[{code}m{text}\x1b[0m"


_MOST_LANES = 12


class GraphRow(msgspec.Struct, frozen=True):
    """A line of the graph. `lanes` has a `*` for the position of the box `box`, or only arrows if `box` is None."""

    lanes: str
    box: int | None = None


def graph_rows(count: int, edges: Sequence[Edge]) -> list[GraphRow] | None:
    """Return the lines of an acyclic graph, with boxes below their dependencies. None if it would be too wide."""
    _, targets = neighbours(count, edges)
    missing = Counter(target for _, target in edges)
    lanes: list[int | None] = []
    rows: list[GraphRow] = []
    left = dict.fromkeys(range(count))
    while left:
        # Prefer the leftmost box whose arrows are complete, to keep chains together.
        box = next(box for box in chain(lanes, left) if box is not None and not missing[box])
        del left[box]
        column = _enter(box, lanes, rows)
        if len(lanes) > _MOST_LANES:
            return None
        lanes[column] = box
        rows.append(GraphRow(_drawn(lanes, column), box))
        _leave(column, targets[box], lanes, rows)
        missing.subtract(targets[box])
    return rows


def _enter(box: int, lanes: list[int | None], rows: list[GraphRow]) -> int:
    """Join the arrows to a box, and return its column."""
    columns = [i for i, lane in enumerate(lanes) if lane == box]
    if len(columns) > 1:
        rows.append(GraphRow(_joined(lanes, columns, ("├", "┴", "╯"))))
        for column in columns[1:]:
            lanes[column] = None
        _trim(lanes)
    elif rows and rows[-1].box is not None:
        rows.append(GraphRow(_drawn(lanes)))
    return columns[0] if columns else _free(lanes)


def _leave(column: int, targets: Sequence[int], lanes: list[int | None], rows: list[GraphRow]) -> None:
    """Assign a column to each arrow from a box. The first arrow uses the column of the box."""
    lanes[column] = targets[0] if targets else None
    columns = [column]
    for target in targets[1:]:
        columns.append(_free(lanes, column + 1))
        lanes[columns[-1]] = target
    if len(columns) > 1:
        rows.append(GraphRow(_joined(lanes, columns, ("├", "┬", "╮"))))
    _trim(lanes)


def _free(lanes: list[int | None], start: int = 0) -> int:
    for column in range(start, len(lanes)):
        if lanes[column] is None:
            return column
    lanes.append(None)
    return len(lanes) - 1


def _trim(lanes: list[int | None]) -> None:
    while lanes and lanes[-1] is None:
        lanes.pop()


def _drawn(lanes: Sequence[int | None], box: int | None = None) -> str:
    return " ".join("*" if i == box else " " if lane is None else "│" for i, lane in enumerate(lanes)).rstrip()


def _joined(lanes: Sequence[int | None], columns: Sequence[int], ends: tuple[str, str, str]) -> str:
    """Draw a horizontal line through these columns. It crosses the other lanes."""
    first, middle, last = ends
    joints = dict.fromkeys(columns, middle) | {columns[0]: first, columns[-1]: last}
    cells = []
    for i, lane in enumerate(lanes):
        inside = columns[0] <= i < columns[-1]
        free, taken = ("─", "┼") if inside else (" ", "│")
        cells.append(joints.get(i, free if lane is None else taken) + ("─" if inside else " "))
    return "".join(cells).rstrip()
