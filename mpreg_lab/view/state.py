"""Describe the state of a run as plain data for the live view, with an estimate of the remaining time."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import groupby
from statistics import fmean
from typing import Any

import msgspec

from mpreg_lab.types import FunctionName, NodeName, StepName
from mpreg_lab.workflow.record import Attempt, Progress, RunRecord, RunStatus, StepRecord, StepStatus
from mpreg_lab.workflow.text import plain

from .charts import Latency, Timeline, fault_before, latency, timeline
from .graph import box_tally, group_status
from .layout import neighbours, topological
from .style import clip, counted, line
from .tables import EventRow, attempts, event_rows, labelled_results, results_of_steps, usage_texts
from .values import Preview, result_preview

_TEXT_LIMIT = 400_000
"""The approximate maximum number of characters of all steps, and of all results, in one message to a widget."""
_RESULTS = 50
_EVENTS = 500


def headline(record: RunRecord) -> str:
    """Summarize a run: `4 steps: 3 done, 1 failed`, or `17 of 40 done, 3 running` while it is in progress.

    The name of the run comes first, if it has one.
    """
    name = f"{line(record.name)}, " if record.name else ""
    if record.status is not RunStatus.RUNNING:
        return f"{name}{record.summary}"
    counts = {status: record.count(status) for status in StepStatus}
    shown = (StepStatus.RUNNING, StepStatus.RETRYING, StepStatus.FAILED, StepStatus.SKIPPED, StepStatus.CANCELLED)
    rest = "".join(f", {counts[status]:,} {status}" for status in shown if counts[status])
    done = sum(n for status, n in counts.items() if status.succeeded)
    return f"{name}{done:,} of {len(record.steps):,} done{rest}"


def planned(record: RunRecord) -> str:
    """Return `7 steps, not run`, the headline of a workflow that has not started."""
    return f"{line(record.name)}, " * bool(record.name) + f"{counted(len(record.steps), 'step')}, not run"


class StepStates(msgspec.Struct, frozen=True):
    """The state of all steps, in the order of the record. One list per field is smaller than one struct per step."""

    status: list[StepStatus]
    node: list[str | None]
    attempts: list[int]
    ready_s: list[float | None]
    sent_s: list[float | None]
    started_s: list[float | None]
    ended_s: list[float | None]
    queued_s: list[float | None]
    ran_s: list[float | None]
    travel_s: list[float | None]


_TIMES = ("ready_s", "sent_s", "started_s", "ended_s", "queued_s", "ran_s", "travel_s")


class RunState(msgspec.Struct, frozen=True):
    """The data that changes often during a run.

    Attributes:
        left_s: The estimated remaining time in seconds, from `now_s`. None if unknown.
        at_least: Whether the remaining time may be longer. See Estimate.
        folded: The state of each box of several steps, by the index of the box as a string.
        tallies: The text above each of these boxes, such as `1 done, 39 cached`.
    """

    status: RunStatus
    headline: str
    counts: dict[str, int]
    now_s: float
    duration_s: float | None
    left_s: float | None
    at_least: bool
    steps: StepStates
    progress: dict[str, Progress]
    """The progress that running steps have reported, by the index of the step as a string."""
    folded: dict[str, StepStatus]
    tallies: dict[str, str]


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
    result: Preview | None = None


class Result(msgspec.Struct, frozen=True):
    """A result that the run returned. `key` is the name of the step or group, and `name` its printable form."""

    name: str
    key: str
    preview: Preview


class RunDetail(msgspec.Struct, frozen=True):
    """The data that is needed less often than the state.

    Attributes:
        steps: The details of the steps, by index as a string. Steps without details are omitted.
        results: The first 50 results.
        events: The last 500 events. `earlier_events` is the number of omitted ones.
    """

    steps: dict[str, StepDetail]
    results: list[Result]
    timeline: Timeline
    latency: Latency
    events: tuple[EventRow, ...]
    earlier_events: int


def state(
    record: RunRecord, folded: Mapping[int, Sequence[int]] | None = None, widths: Sequence[float] = ()
) -> dict[str, Any]:
    """Return the current state of a run as plain JSON: a RunState.

    Args:
        record: The run.
        folded: The indices of the steps in each box of several steps, by the index of the box. None if there are none.
        widths: The width of each box in px. Without them, there are no tallies.
    """
    steps = list(record.steps.values())
    counts = Counter(s.status for s in steps)
    nodes = {node: None if node is None else line(node) for node in {s.node for s in steps}}
    boxes = {box: Counter(steps[i].status for i in inside) for box, inside in (folded or {}).items()}
    rest = estimate(record)
    return _plain_json(
        RunState(
            status=record.status,
            headline=headline(record),
            counts={status.value: counts[status] for status in StepStatus if counts[status]},
            now_s=record.now_s,
            duration_s=record.duration_s,
            left_s=None if rest is None else round(rest.left_s, 3),
            at_least=rest is not None and rest.at_least,
            steps=StepStates(
                status=[s.status for s in steps],
                node=[nodes[s.node] for s in steps],
                attempts=[s.attempts for s in steps],
                **{name: [_us(getattr(s, name)) for s in steps] for name in _TIMES},
            ),
            progress={str(key): Progress(p.share, line(p.text, 80)) for key, p in record.table.progress.items()},
            folded={str(box): group_status(inside) for box, inside in boxes.items()},
            tallies={str(box): box_tally(inside, widths[box]) for box, inside in boxes.items() if widths},
        )
    )


def detail(record: RunRecord, results: Mapping[str, object]) -> dict[str, Any]:
    """Return the details of a run as plain JSON: a RunDetail."""
    limit = max(500, min(20_000, _TEXT_LIMIT // max(1, len(record.steps))))
    of_step = results_of_steps(record, results)
    shown = labelled_results(record, results)
    events = event_rows(record)
    steps = ((i, _step_detail(record, s, of_step, limit)) for i, s in enumerate(record.steps.values()))
    return _plain_json(
        RunDetail(
            steps={str(i): found for i, found in steps if found is not None},
            results=[Result(line(n), n, result_preview(v, 4000)) for n, v in list(shown.items())[:_RESULTS]],
            timeline=timeline(record),
            latency=latency(record),
            events=tuple(
                msgspec.structs.replace(row, node=row.node and NodeName(line(row.node))) for row in events[-_EVENTS:]
            ),
            earlier_events=max(0, len(events) - _EVENTS),
        )
    )


def _step_detail(record: RunRecord, step: StepRecord, results: Mapping[str, object], limit: int) -> StepDetail | None:
    has_result, usage = step.name in results, usage_texts(step)
    if not (step.failure or step.because or step.printed or step.earlier or usage or has_result):
        return None
    text, failure = plain(step.printed), None
    if step.failure is not None:
        # The exception is at the end of a traceback.
        trace = plain(step.failure.traceback)
        kept = trace if len(trace) <= limit else "…" + trace[-limit:]
        message = clip(plain(step.failure.message), limit)
        failure = FailureDetail(line(step.failure.type_name), message, trace_parts(kept))
    return StepDetail(
        failure=failure,
        because=None if step.because is None else line(step.because),
        fault=fault_before(record, step),
        printed=clip(text, limit),
        printed_chars=len(text) if len(text) > limit else 0,
        attempts=tuple(_attempt(record, *each) for each in attempts(step)) if step.earlier else (),
        usage=usage,
        result=result_preview(results[step.name], limit) if has_result else None,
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


_MOST_STEPS = 10_000
"""Larger runs are not estimated, because that would take longer than the interval between two updates."""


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

    Each step is assumed to take the average time of its function. The estimate is the duration of the longest remaining
    chain, or the total remaining work divided by the maximum number of parallel steps so far, whichever is longer.
    """
    steps = record.steps.values()
    if record.status is not RunStatus.RUNNING or len(steps) > _MOST_STEPS:
        return None
    runs: dict[FunctionName, list[float]] = {}
    for step in steps:
        if step.status is StepStatus.DONE and step.ran_s is not None:
            runs.setdefault(step.plan.function, []).append(step.ran_s)
    mean_s = {function: fmean(ran_s) for function, ran_s in runs.items()}
    rest = [step for step in steps if not step.status.ended]
    left_s = {}
    for step in rest:
        if step.plan.function in mean_s:
            is_running = step.status is StepStatus.RUNNING and step.started_s is not None
            passed_s = record.now_s - (step.started_s or 0.0) if is_running else 0.0
            left_s[step.name] = max(0.0, mean_s[step.plan.function] - passed_s)
    if not left_s:
        return None
    work_s = sum(left_s.values()) / max(1, most_at_once(steps, record.now_s))
    return Estimate(max(work_s, _longest_chain_s(rest, left_s)), record.can_grow or len(left_s) < len(rest))


def most_at_once(steps: Collection[StepRecord], now_s: float) -> int:
    """Return the maximum number of steps that ran at the same time."""
    turns: list[tuple[float, int]] = []
    for step in steps:
        if step.started_s is not None:
            turns += ((step.started_s, 1), (now_s if step.ended_s is None else step.ended_s, -1))
    running = most = 0
    for _, turn in sorted(turns):
        running += turn
        most = max(most, running)
    return most


def _longest_chain_s(rest: Sequence[StepRecord], left_s: Mapping[StepName, float]) -> float:
    number = {step.name: i for i, step in enumerate(rest)}
    links = [(number[need], i) for i, step in enumerate(rest) for need in step.plan.needs if need in number]
    up, _ = neighbours(len(rest), links)
    end_s = [0.0] * len(rest)
    for i in topological(len(rest), links):
        end_s[i] = max((end_s[u] for u in up[i]), default=0.0) + left_s.get(rest[i].name, 0.0)
    return max(end_s, default=0.0)


_FRAME = re.compile(r'^  File "([^"\n]*)", line \d+.*\n?(?:    .*\n?)*', re.MULTILINE)
_LIBRARY = re.compile(
    r"[\\/](?:site|dist)-packages[\\/](\w+)"
    r"|[\\/]lib(?:64)?[\\/]python3[.\d]*[\\/](?!(?:site|dist)-packages)(\w+)"
    r"|^<frozen ([\w.]+)"
)
_OF_USERS = re.compile(r"[\\/]mpreg_lab[\\/]examples[\\/]")


class TracePart(msgspec.Struct, frozen=True):
    """Some lines of a traceback.

    Attributes:
        library: A summary that replaces library frames, such as `3 frames in pandas`. None if the lines are shown.
    """

    text: str
    library: str | None = None


def trace_parts(traceback: str) -> tuple[TracePart, ...]:
    """Split a traceback into parts, which together contain the whole text.

    Frames are not collapsed in exception groups, where tracebacks are nested, or if all frames belong to libraries.
    """
    if "\n  | " in traceback or all(library_of(frame[1]) for frame in _FRAME.finditer(traceback)):
        return (TracePart(traceback),)
    parts = []
    for is_library, run in groupby(_blocks(traceback), key=lambda block: block[1] is not None):
        texts, libraries = zip(*run, strict=True)
        summary = f"{counted(len(texts), 'frame')} in {', '.join(dict.fromkeys(libraries))}" if is_library else None
        parts.append(TracePart("".join(texts), summary))
    return tuple(parts)


def _blocks(traceback: str) -> Iterator[tuple[str, str | None]]:
    """Yield each frame with the library it belongs to, and the text between the frames."""
    end = 0
    for frame in _FRAME.finditer(traceback):
        if between := traceback[end : frame.start()]:
            yield between, None
        yield frame[0], library_of(frame[1])
        end = frame.end()
    if rest := traceback[end:]:
        yield rest, None


def library_of(path: str) -> str | None:
    """Return the name of the library that a source file belongs to. None if the file belongs to the user."""
    found = None if _OF_USERS.search(path) else _LIBRARY.search(path)
    return next((name for name in found.groups() if name), None) if found else None
