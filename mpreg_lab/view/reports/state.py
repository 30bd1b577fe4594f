"""Describe the state of a run as plain data for the live view, with an estimate of the remaining time."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import nlargest
from itertools import chain, islice, repeat
from statistics import fmean
from typing import Any

import msgspec

from mpreg_lab.types import FunctionName, NodeName, StepName
from mpreg_lab.view.drawing.bars import Window
from mpreg_lab.view.drawing.charts import (
    WHOLE,
    Timeline,
    critical_rows,
    fault_before,
    timeline,
)
from mpreg_lab.view.drawing.fan_outs import FanOutFacts
from mpreg_lab.view.drawing.graph import (
    MOST_LINKS,
    PictureStep,
    Scene,
    box_facts,
    box_tally,
    group_status,
    picture_steps,
)
from mpreg_lab.view.drawing.latency import Latency, latency
from mpreg_lab.view.drawing.layout import neighbours, topological
from mpreg_lab.view.drawing.legend import outdated_results
from mpreg_lab.view.drawing.loop_rows import TableState
from mpreg_lab.view.drawing.sweeps import SweepChart
from mpreg_lab.view.formats.style import clip, counted, duration, line, listed
from mpreg_lab.view.formats.tracebacks import TracePart, in_its_cell, own_frame, parts_with_cells
from mpreg_lab.view.formats.values import PICTURES, Argument, Preview, arguments, call_text, is_picture, result_preview
from mpreg_lab.view.summaries.call_times import Call, CallRange, slowest_calls
from mpreg_lab.view.summaries.cell_lines import code_of, masked_step, unlisted_items, visible_results
from mpreg_lab.view.summaries.failures import FailureGroup, failure_groups
from mpreg_lab.view.summaries.gain import NOTABLE_START_S
from mpreg_lab.view.summaries.incidents import incidents
from mpreg_lab.view.summaries.reasons import cache_texts, changed_lines, reason_of, reasons_line
from mpreg_lab.view.summaries.row_texts import alignment_warnings, warned_rows
from mpreg_lab.view.summaries.statements import ObservedRecord
from mpreg_lab.view.summaries.step_pages import StepPage, StepQuery, instead, step_page
from mpreg_lab.view.summaries.step_states import MOST_LISTED, Square, StepColumns, step_columns
from mpreg_lab.view.summaries.stretches import Stretch, has_dependencies, stretches, value_counts
from mpreg_lab.view.summaries.tables import (
    EventRow,
    attempts,
    labelled_results,
    last_events,
    results_of_steps,
    usage_texts,
)
from mpreg_lab.view.summaries.written_arguments import written_arguments
from mpreg_lab.workflow.columns import keys_where
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.record import (
    Attempt,
    FaultKind,
    Progress,
    RunRecord,
    RunStatus,
    StepRecord,
    StepStatus,
    lasting,
)
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.text import plain

from .results_tab import chart_of_result

_TEXT_LIMIT = 400_000
"""The approximate maximum number of characters of all steps, and of all results, in one message to a widget."""
_RESULTS = 50
_EVENTS = 500
_SLOWEST = 10
_MOST_CALLS = 500
"""The list of a histogram's bar has at most so many."""


def headline(record: RunRecord, counts: Counter[StepStatus] | None = None) -> str:
    """Summarize a run: `4 steps: 3 done, 1 failed`, or `17 of 40 done, 3 running` while it is in progress.

    The name of the run comes first, if it has one.

    Args:
        counts: The number of steps by status, if the caller has counted them.
    """
    if isinstance(record, ObservedRecord):
        return record.headline
    name = f"{line(record.name)}, " if record.name else ""
    if record.status is not RunStatus.RUNNING or record.noun != "step":
        return f"{name}{record.summary}"
    counts = counts or value_counts(record.table.status)
    shown = (StepStatus.RUNNING, StepStatus.RETRYING, StepStatus.FAILED, StepStatus.SKIPPED, StepStatus.CANCELLED)
    rest = "".join(f", {counts[status]:,} {status}" for status in shown if counts[status])
    for reason, count in Counter(record.table.waits_for.copy().values()).most_common(2):
        rest += f", {count:,} waiting for {line(reason, 60)}"
    rest += "".join(f", {text}" for text in _delays(record))
    rest += f", {record.link_down}" if record.link_down else ""
    done = sum(n for status, n in counts.items() if status.succeeded)
    return f"{name}{done:,} of {len(record.table):,} done{rest}" + ", waiting for workers" * record.waits_for_workers


def _delays(record: RunRecord) -> list[str]:
    """Return the set-ups and restarts that a run in progress waits for."""
    set_ups = sorted({progress.text for progress in record.table.progress.copy().values() if progress.is_set_up})
    restarts = [fault.nodes[0] for fault in lasting(record.faults) if fault.kind is FaultKind.RENEW]
    return [f"waiting for the {line(text, 60)}" for text in (*set_ups[:2], *(f"restart of {n}" for n in restarts[:2]))]


def took(record: RunRecord) -> str:
    """Return the time of a run with its start, and the total with the runs that it continues. Empty before its end."""
    if record.duration_s is None:
        return ""
    if isinstance(record, ObservedRecord):
        time = duration(record.duration_s) if record.verdict is None else record.verdict.times.removeprefix("in ")
        return " · ".join(filter(None, (time, record.hint)))
    total_s = record.start_s + record.duration_s
    text = duration(total_s)
    if record.start_s >= NOTABLE_START_S:
        text += f" ({duration(record.start_s)} to start)"
    if record.earlier_s:
        text += f" ({duration(record.earlier_s + total_s)} with the earlier runs)"
    return text


def partial_line(record: RunRecord) -> str:
    """Return what the results of a run lack because it has gone on after failures. Empty if they are complete."""
    if record.status is not RunStatus.DONE:
        return ""
    table = record.table
    counts = Counter((table.status[row], instead(each)) for row, each in table.fallback.copy().items())
    texts = [
        f"{counted(n, 'failed step' if status is StepStatus.FAILED else 'dependent step')} {how}"
        for (status, how), n in counts.most_common()
    ]
    texts += [f"{counted(n, 'failed call')} replaced by the exception"] if (n := record.failed_calls) else []
    if not texts:
        return ""
    doubts = "".join(f". Check {line(text, 400)}" for text in alignment_warnings(table)[:1])
    return f"Partial results: {listed(texts, 4)}{doubts}"


def planned(record: RunRecord) -> str:
    """Return `7 steps, not run`, the headline of a workflow that has not started."""
    return f"{line(record.name)}, " * bool(record.name) + f"{counted(len(record.steps), 'step')}, not run"


class RunState(msgspec.Struct, frozen=True):
    """The data that changes often during a run.

    Attributes:
        left_s: The estimated remaining time in seconds, from `now_s`. None if unknown.
        at_least: Whether the remaining time may be longer. See Estimate.
        pace: Takes the place of both in a parallel cell: the rate and the time left of its loop. May be empty.
        bar: The numbers by status that the progress bar shows.
        steps: The rows that have changed since the base. See StepChanges. Of a large run, those that are shown.
        folded: The state of each box of several steps, by the index of the box as a string.
        tallies: The text above each of these boxes, such as `1 done, 39 cached`.
        members: The number of steps in each of these boxes, by status.
        squares: The squares of each of these boxes.
        tables: The rows of those that are loops.
        places: Where the steps of a box run, by its index. Only a cell that runs in order has them.
    """

    status: RunStatus
    headline: str
    counts: dict[str, int]
    start_s: float
    now_s: float
    duration_s: float | None
    took: str
    incidents: str
    partial: str
    """See `partial_line`."""
    left_s: float | None
    at_least: bool
    pace: str
    bar: dict[str, int]
    steps: StepColumns
    progress: dict[str, Progress]
    """The progress that running steps have reported, by the index of the step as a string."""
    folded: dict[str, StepStatus]
    tallies: dict[str, str]
    places: dict[str, str]
    members: dict[str, dict[str, int]]
    squares: dict[str, list[Square]]
    tables: dict[str, TableState]
    outdated: list[int]
    """The rows of results of earlier runs that are outdated."""
    warned: list[int]
    """The rows of the steps that have warned. For a box of several steps, its first row."""


class AttemptDetail(msgspec.Struct, frozen=True):
    """An attempt of a step that had several. Times are in seconds since the start of the run."""

    number: int
    node: str | None
    sent_s: float | None
    started_s: float | None
    ended_s: float | None
    outcome: str
    """`done`, `running`, …, or the exception."""
    status: StepStatus


class FailureDetail(msgspec.Struct, frozen=True):
    """An exception, with the frames of libraries collapsed."""

    type_name: str
    message: str
    trace: tuple[TracePart, ...]
    origin: str
    """The last line of the user's own code, with its place. May be empty."""


class StepDetail(msgspec.Struct, frozen=True, omit_defaults=True):
    """The details that are shown when a step is opened."""

    failure: FailureDetail | None = None
    because: str | None = None
    fault: str = ""
    """The fault that affected the node of the last lost attempt."""
    printed: str = ""
    printed_chars: int = 0
    """The length of the complete text if `printed` is truncated, otherwise 0."""
    attempts: tuple[AttemptDetail, ...] = ()
    """All attempts, if there were several."""
    usage: tuple[tuple[str, str], ...] = ()
    """The title and the text of each known field of `Usage`."""
    memory_bytes: int | None = None
    result: Preview | None = None
    why: str = ""
    """Why the step ran although it uses the cache."""
    cache: tuple[tuple[str, str], ...] = ()
    """The title and the text of each fact about its use of the cache."""
    changes: str = ""
    """The lines of code that have changed since it last ran."""
    waits_for: str = ""
    """The limit, rate or delay that the step waits for."""
    instead: str = ""
    """What later steps receive in place of its result."""
    arguments: tuple[Argument, ...] = ()
    """Only for opened steps of large runs. Otherwise, the picture has them."""
    may_be_released: bool = False
    """Whether it is opened, and a middle stage of a loop. Only the kernel knows whether its result was kept."""
    why_there: str = ""
    """Why a line that is opened has run in the notebook, or on a node."""
    lacks_result: bool = False
    """Whether it is a line of a parallel cell that has left no variable."""


class Result(msgspec.Struct, frozen=True):
    """A result that the run returned. `key` is the name of the step or group, and `name` its printable form.

    Attributes:
        pictures: The rows of its first steps whose results are figures or images.
        is_below_graph: Whether the view shows it without a click.
        chart: That of a fan-out below the graph.
    """

    name: str
    key: str
    preview: Preview
    pictures: list[int]
    is_below_graph: bool
    chart: SweepChart | None = None


class SlowStep(msgspec.Struct, frozen=True):
    """A call in a list of the tab Latency. `value` is its item, or its parameters."""

    row: int
    name: str
    value: str
    ran_s: float
    node: str
    failed: bool


class RunDetail(msgspec.Struct, frozen=True):
    """The data that is needed less often than the state.

    Attributes:
        steps: The details of the steps, by index as a string. Steps without details are omitted.
        reasons: Why steps ran, for the header. Empty if the run uses no cache.
        results: The first 50 results.
        withholds_results: Whether there are further ones, which are only sent while their tab is open.
        failures: The first 50 groups of equal errors.
        critical: The steps of the critical path.
        timeline, latency, events: None if no page shows them. See Wanted.
        events: The last 500 events. `earlier_events` is the number of omitted ones.
        slowest: The slowest steps, if `latency` is there and a function has several.
        chosen, chosen_calls: The bar of a histogram that a page has chosen, and its slowest calls.
        fan_outs: The facts of each box of several steps, by its first row as a string.
        has_memory: Whether the tab Steps needs its column for memory, although the first rows may not.
        page: The rows of the tab Steps, for a large run.
        plans: For a large run, the steps that a page shows, by index as a string. Otherwise, the picture has all.
    """

    steps: dict[str, StepDetail]
    reasons: str
    results: list[Result]
    withholds_results: bool
    failures: list[FailureGroup]
    critical: tuple[StepName, ...] | None
    timeline: Timeline | None
    latency: Latency | None
    events: tuple[EventRow, ...] | None
    earlier_events: int
    slowest: list[SlowStep]
    chosen: CallRange | None
    chosen_calls: list[SlowStep]
    fan_outs: dict[str, FanOutFacts]
    has_memory: bool
    page: StepPage | None
    plans: dict[str, PictureStep] = {}


class Wanted(msgspec.Struct, frozen=True):
    """The details that pages show. Computing all of them would slow a large run down.

    Attributes:
        parts: The names of tabs, and `Critical path`.
        steps: The rows of the opened steps.
        everything: Whether to include all parts and steps anyway.
        listed: The rows that the panel of a box lists.
        window: The part of the timeline. None: all of it.
        calls: The bar of a histogram whose calls are listed.
    """

    parts: frozenset[str] = frozenset()
    steps: frozenset[int] = frozenset()
    everything: bool = False
    listed: frozenset[int] = frozenset()
    window: Window | None = None
    query: StepQuery = StepQuery()
    calls: CallRange | None = None


_EVERYTHING = Wanted(everything=True)


def state(
    record: RunRecord,
    folded: Mapping[int, Sequence[int]] | None = None,
    widths: Sequence[float] = (),
    steps: StepColumns | None = None,
    estimated: Callable[[RunRecord], Estimate | None] | None = None,
    squares: dict[str, list[Square]] | None = None,
    tables: dict[str, TableState] | None = None,
    places: dict[str, str] | None = None,
) -> dict[str, Any]:
    """Return the current state of a run as plain JSON: a RunState.

    Args:
        record: The run.
        folded: The indices of the steps in each box of several steps, by the index of the box. None if there are none.
        widths: The width of each box in px. Without them, there are no tallies.
        steps: The rows to include. None: all.
        estimated: Replaces `estimate`.
    """
    statuses = record.table.status
    counts = value_counts(statuses)
    boxes = {
        box: counts
        if len(inside) == len(statuses)
        else value_counts(statuses, inside) + unlisted_items(record, inside[0])
        for box, inside in (folded or {}).items()
    }
    rest = (estimated or estimate)(record)
    pace, bar = _loop_progress(record) if isinstance(record, ObservedRecord) else ("", counts)
    return _plain_json(
        RunState(
            status=record.status,
            headline=headline(record, counts),
            counts={status.value: counts[status] for status in StepStatus if counts[status]},
            start_s=record.start_s,
            now_s=record.now_s,
            duration_s=record.duration_s,
            took=took(record),
            incidents=incidents(record),
            partial=partial_line(record),
            left_s=None if rest is None else round(rest.left_s, 3),
            at_least=rest is not None and rest.at_least,
            pace=pace,
            bar={status.value: count for status, count in bar.items()},
            steps=steps or step_columns(record.table),
            progress={str(key): Progress(p.share, line(p.text, 80)) for key, p in record.table.progress.items()},
            folded={str(box): group_status(inside) for box, inside in boxes.items()},
            members={str(box): {status.value: n for status, n in inside.items()} for box, inside in boxes.items()},
            squares=squares or {},
            tables=tables or {},
            outdated=outdated_results(record),
            warned=_warned(record, folded or {}),
            tallies={str(box): box_tally(inside, widths[box]) for box, inside in boxes.items() if widths},
            places=places or {},
        )
    )


def _loop_progress(record: ObservedRecord) -> tuple[str, Counter[StepStatus]]:
    """Return `RunState.pace` and `RunState.bar`."""
    progress = record.progress
    if progress is None:
        return "", record.statement_counts
    pace = progress.stuck or progress.pace.partition(" · ")[2]  # The header has its own clock.
    if progress.total is None:
        return pace, record.statement_counts
    left = progress.total - progress.done - progress.failed
    return pace, Counter({StepStatus.DONE: progress.done, StepStatus.FAILED: progress.failed, StepStatus.WAITING: left})


def _warned(record: RunRecord, folded: Mapping[int, Sequence[int]]) -> list[int]:
    rows = set(warned_rows(record.table))
    for inside in folded.values():
        if rows and not rows.isdisjoint(inside):
            rows.difference_update(inside)
            rows.add(inside[0])
    return sorted(rows)


def detail(
    record: RunRecord,
    results: Mapping[str, object],
    wanted: Wanted = _EVERYTHING,
    step_at: Callable[[int], Step | None] = lambda _: None,
    scene: Scene | None = None,
    *,
    has_output: bool = False,
) -> dict[str, Any]:
    """Return the details of a run as plain JSON: a RunDetail.

    Args:
        step_at: Returns the step of a row, with its arguments. None: they are not available.
        scene: The graph of the run. Without it, there are no plans.
        has_output: See `visible_results`.
    """

    def wants(part: str) -> bool:
        return wanted.everything or part in wanted.parts

    def shown_step(row: int) -> Step | None:
        step = step_at(row)
        return None if step is None else masked_step(record, step)

    table = record.table
    visible = visible_results(record, results, has_output=has_output)
    # Notebooks can be saved with the state of their widgets.
    withholds_results = record.cell is not None and not record.cell.shows_results and "Results" not in wanted.parts
    of_opened = results_of_steps(record, results)
    results = visible if withholds_results else results
    of_step = results_of_steps(record, results) if withholds_results else of_opened
    shown = labelled_results(record, results)
    failures = failure_groups(record)[:_RESULTS]
    events, earlier_events, with_events = last_events(record, _EVENTS) if wants("Events") else ((), 0, [])
    is_large = len(table) > MOST_LISTED
    page = step_page(record, wanted.query) if is_large and wants("Steps") else None
    opened = list(filter(range(len(table)).__contains__, wanted.steps))
    rows = {group.steps[0] for group in failures}.union(opened)
    if wanted.everything:
        rows.update(range(len(table)))
    elif page is not None:
        rows.update(page.rows)
    elif wants("Steps"):
        rows.update(table.failure, table.because, table.cache, table.waits_for, table.fallback, table.usage)
    limit = max(500, min(20_000, _TEXT_LIMIT // max(1, len(rows))))
    steps = {row: _step_detail(record, StepRecord(table, row), of_step, limit) for row in rows.difference(opened)}
    for row, closed in steps.items() if withholds_results else ():
        if closed is not None:  # The changes have the old and the new value of a number.
            steps[row] = msgspec.structs.replace(closed, changes="")
    for row in opened:
        steps[row] = _step_detail(record, StepRecord(table, row), of_opened, limit)
        if record.cell is not None and record.cell.is_temporary(table.names[row]):
            steps[row] = msgspec.structs.replace(steps[row] or StepDetail(), may_be_released=True)
        if (step := shown_step(row)) is not None:
            position = {table.names[need]: need for need in table.needs[row]}
            steps[row] = msgspec.structs.replace(
                steps[row] or StepDetail(), arguments=arguments(step, position, record=record)
            )
        elif isinstance(record, ObservedRecord) and (written := written_arguments(record, row)):
            steps[row] = msgspec.structs.replace(steps[row] or StepDetail(), arguments=written)
        if isinstance(record, ObservedRecord) and (why := record.why_there(row)):
            steps[row] = msgspec.structs.replace(steps[row] or StepDetail(), why_there=why)
    # The graph shows the path of a run that has ended without being asked, unless it is a single step.
    has_path = wants("Critical path") or (record.status is not RunStatus.RUNNING and has_dependencies(table))
    path = critical_rows(record) if has_path else []
    latencies = latency(record) if wants("Latency") else None
    has_several = latencies is not None and any(function.count > 1 for function in latencies.functions)
    chosen = None if latencies is None else wanted.calls
    chosen_calls = [] if chosen is None else slowest_calls(record, min(chosen.limit, _MOST_CALLS), chosen)
    found = RunDetail(
        steps={str(row): found for row, found in steps.items() if found is not None},
        reasons=reasons_line(record),
        results=_results(record, shown, of_step, visible),
        withholds_results=withholds_results,
        failures=failures,
        critical=tuple([table.names[row] for row in path]) if has_path else None,
        timeline=timeline(record, wanted.window or WHOLE) if wants("Timeline") else None,
        latency=latencies,
        events=tuple(map(_printable, events, repeat(Mask()))) or None,
        earlier_events=earlier_events,
        slowest=_named(record, slowest_calls(record, _SLOWEST), shown_step) if has_several else [],
        chosen=chosen,
        chosen_calls=_named(record, chosen_calls, shown_step),
        fan_outs={} if scene is None else {str(row): facts for row, facts in box_facts(record, scene).items()},
        has_memory=wants("Steps") and any(usage.memory_bytes is not None for usage in table.usage.values()),
        page=page,
    )
    if is_large and scene is not None:
        rows.update(path, with_events, wanted.listed, _linked_rows(record, found, opened, of_step))
        known = sorted(filter(range(len(table)).__contains__, rows))
        plans = picture_steps(record, scene, known, None, lambda row: call_text(step_at(row)) if record.items else "")
        found.plans.update(zip(map(str, known), plans, strict=True))
    return _plain_json(found)


def _results(
    record: RunRecord, shown: Mapping[str, object], of_step: Mapping[str, object], values: Mapping[str, object]
) -> list[Result]:
    """Describe the first results. Of the visible ones, the last and all figures are below the graph."""
    first = dict(islice(shown.items(), _RESULTS))
    visible = [name for name in values if name in first]
    found = []
    for name, value in first.items():
        pictures = _pictures(record, name, of_step)
        is_below_graph = name in visible and (bool(pictures) or name == visible[-1])
        chart = chart_of_result(record, name, values) if is_below_graph else None
        found.append(
            Result(
                line(code_of(record, name)), name, result_preview(value, 4000, name), pictures, is_below_graph, chart
            )
        )
    return found


def _named(record: RunRecord, calls: Sequence[Call], step_at: Callable[[int], Step | None]) -> list[SlowStep]:
    table = record.table
    found = []
    for call in calls:
        name = table.names[call.row]
        value = line(record.label(name), 200)
        if table.has_ranges or not value:  # The label of a long text or of an object is only its type.
            value = call_text(step_at(call.row), with_results=False) or value
        if not value and len(needs := table.needs[call.row]) == 1:  # It continues an item of another fan-out.
            value = line(record.label(table.names[needs[0]]), 200)
        found.append(SlowStep(call.row, line(code_of(record, name)), value, call.ran_s, call.node, call.failed))
    return found


def _linked_rows(
    record: RunRecord, found: RunDetail, opened: Sequence[int], results: Mapping[str, object]
) -> Iterator[int]:
    """Yield the steps that the charts, the results and the panel refer to."""
    table = record.table
    for function in () if found.latency is None else found.latency.functions:
        yield from (dot.call.row for dot in function.dots)
    for lane in () if found.timeline is None else found.timeline.lanes:
        yield from (bar.key for bar in lane.bars if bar.count == 1)
    for result in found.results:
        yield from result.pictures
    if names := {result.key for result in found.results if result.key in results and not record.items}:
        yield from keys_where(table.names, names.__contains__)
    for row in opened:
        yield from table.needs[row][:MOST_LINKS]
        yield from islice(keys_where(table.needs, {row}.intersection), MOST_LINKS)


def _printable(event: EventRow, mask: Mask) -> EventRow:
    return msgspec.structs.replace(event, text=mask.message(event.text), node=event.node and NodeName(line(event.node)))


def _pictures(record: RunRecord, name: str, results: Mapping[str, object]) -> list[int]:
    items = record.items
    members = items if items is not None and items.line == name else record.members(StepName(name))
    steps = [step for step in islice(members, PICTURES) if is_picture(results.get(step))]
    names = record.table.names
    return [names.index(step) for step in steps if record.cell is None or step in names]  # A helper has no row.


def _step_detail(record: RunRecord, step: StepRecord, results: Mapping[str, object], limit: int) -> StepDetail | None:
    has_result, usage = step.name in results, usage_texts(step)
    facts = step.failure, step.because, step.printed, step.earlier, usage, has_result, step.cache, step.waits_for
    lacks_result = isinstance(record, ObservedRecord) and record.lacks_result(step._key)
    if not any(facts) and not lacks_result:
        return None
    text, failure = plain(step.printed), None
    if step.failure is not None:
        # The exception is at the end of a traceback.
        trace = Mask().message(plain(step.failure.traceback))
        kept = trace if len(trace) <= limit else "…" + trace[-limit:]
        message = clip(Mask().message(plain(step.failure.message)), limit)
        origin = str(in_its_cell(frame)) if (frame := own_frame(trace)) else ""
        failure = FailureDetail(line(step.failure.type_name), message, parts_with_cells(kept), origin)
    return StepDetail(
        failure=failure,
        because=None if step.because is None else line(code_of(record, step.because)),
        fault=fault_before(record, step),
        printed=clip(text, limit),
        printed_chars=len(text) if len(text) > limit else 0,
        attempts=tuple(_attempt(record, *each) for each in attempts(step)) if step.earlier else (),
        usage=usage,
        memory_bytes=step.usage.memory_bytes,
        waits_for=line(step.waits_for),
        instead=instead(step.fallback),
        why=reason_of(step),
        cache=tuple([(title, clip(text, limit)) for title, text in cache_texts(step)]),
        changes=clip(changed_lines(step), limit),
        result=result_preview(results[step.name], limit, step.name) if has_result else None,
        lacks_result=lacks_result,
    )


def _attempt(record: RunRecord, number: int, attempt: Attempt | StepRecord) -> AttemptDetail:
    if isinstance(attempt, StepRecord):
        status, end = attempt.status, "" if attempt.failure is None else f": {attempt.failure.type_name}"
        outcome = line(status + end)
    else:
        status, fault = StepStatus.FAILED, fault_before(record, attempt)
        after = f"after {fault}: " if fault else ""
        outcome = line(f"{after}{attempt.failure.type_name}: {attempt.failure.message}", 200)
    node = None if attempt.node is None else line(attempt.node)
    times = _us(attempt.sent_s), _us(attempt.started_s), _us(attempt.ended_s)
    return AttemptDetail(number, node, *times, outcome, status)


def _us(seconds: float | None) -> float | None:
    # Round to microseconds, which halves the number of digits to send.
    return None if seconds is None else round(seconds, 6)


def _plain_json(struct: msgspec.Struct) -> dict[str, Any]:
    values: dict[str, Any] = msgspec.to_builtins(struct)
    return values


_RECENT = 200
"""The pace of a function is measured over its last steps, at most this many."""
_ROUNDS = 4
"""It is only measured after each slot has ended about this many steps, because steps tend to end in bursts."""


class Estimate(msgspec.Struct, frozen=True):
    """The estimated time in seconds until the run ends.

    Attributes:
        at_least: Whether steps are missing from the estimate, because their functions have no measured duration yet, or
            because they may still be added.
    """

    left_s: float
    at_least: bool


def estimate(record: RunRecord) -> Estimate | None:
    """Estimate the remaining time. None if the run has ended, or if no remaining function has a measured duration.

    Each step is assumed to take the average time of its function. The estimate is the longest of three times: the
    longest remaining chain, the remaining work divided by the maximum number of parallel steps so far, and the time
    that the remaining steps of a function need at its recent pace. The pace includes limits and overhead, and is at
    most the rate that the steps wait for.
    """
    if record.status is not RunStatus.RUNNING or isinstance(record, ObservedRecord):  # It lacks unsent items.
        return None
    table = record.table
    done: dict[FunctionName, list[Stretch]] = {}
    rest: list[Stretch] = []
    every = list(stretches(table))
    for stretch in every:
        if stretch.status is StepStatus.DONE and stretch.has_run:
            done.setdefault(stretch.function, []).append(stretch)
        elif not stretch.status.ended:
            rest.append(stretch)
    mean_s = {function: fmean(chain(*[each.ran_s for each in ended])) for function, ended in done.items()}
    for function, ended in done.items():
        overhead_s = sum([table.overhead(each.rows[0]).total_s for each in ended])
        mean_s[function] += overhead_s / sum([len(each.rows) for each in ended])
    left_s: dict[int, float] = {}  # For the first step of each stretch.
    waiting = Counter[FunctionName]()
    work_s = 0.0
    for stretch in rest:
        if (each_s := mean_s.get(stretch.function)) is None:
            continue
        if stretch.status is StepStatus.RUNNING and stretch.started_s[0] is not None:
            each_s = max(0.0, each_s - (record.now_s - stretch.started_s[0]))
        left_s[stretch.rows[0]] = each_s
        waiting[stretch.function] += len(stretch.rows)
        work_s += each_s * len(stretch.rows)
    if not left_s:
        return None
    at_once = max(1, most_at_once(every, record.now_s))
    paced_s = max(count * _pace_s(done[function], at_once) for function, count in waiting.items())
    held = Counter((table.functions[row], text) for row, text in table.waits_for.copy().items())
    paced_s = max([paced_s, *(count * table.spacings_s.get(text, 0.0) for (_, text), count in held.items())])
    chain_s = _longest_chain_s(table.needs, [stretch.rows[0] for stretch in rest], left_s)
    longest_s = max(work_s / at_once, chain_s, paced_s)
    return Estimate(longest_s, record.can_grow or len(left_s) < len(rest))


def time_left(record: RunRecord) -> float | None:
    """Return the estimated seconds from the last change of a run to its end. 0 if it has ended, None if unknown."""
    if record.status is not RunStatus.RUNNING:
        return 0.0
    return None if (found := estimate(record)) is None else found.left_s


def _pace_s(done: Sequence[Stretch], at_once: int) -> float:
    """Return the mean time between the ends of recent steps. 0 if too few have ended."""
    count = max(_RECENT, _ROUNDS * at_once)
    latest = nlargest(count, done, key=lambda stretch: stretch.ended_s[-1])
    recent: list[float] = nlargest(count, chain(*[stretch.ended_s[-count:] for stretch in latest]))
    if len(recent) < max(10, _ROUNDS * at_once):
        return 0.0
    return (recent[0] - recent[-1]) / (len(recent) - 1)


def most_at_once(steps: Sequence[Stretch], now_s: float) -> int:
    """Return the maximum number of steps that ran at the same time."""
    pairs = [(each.started_s[0], each.ended_s[-1]) for each in steps if each.started_s[0] is not None]
    starts_s = sorted([start_s or 0.0 for start_s, _ in pairs])
    ends_s = sorted([now_s if end_s is None else end_s for _, end_s in pairs])
    return max((started - bisect_right(ends_s, at_s) for started, at_s in enumerate(starts_s, 1)), default=0)


def _longest_chain_s(needs: Sequence[Sequence[int]], rest: Sequence[int], left_s: Mapping[int, float]) -> float:
    number = {row: i for i, row in enumerate(rest)}
    links = [(number[need], i) for i, row in enumerate(rest) for need in needs[row] if need in number]
    if not links:
        return max(left_s.values())
    up, _ = neighbours(len(rest), links)
    end_s = [0.0] * len(rest)
    for i in topological(len(rest), links):
        end_s[i] = max((end_s[u] for u in up[i]), default=0.0) + left_s.get(rest[i], 0.0)
    return max(end_s, default=0.0)
