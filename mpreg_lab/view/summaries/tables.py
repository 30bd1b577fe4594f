"""Convert a run to pandas DataFrames."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from heapq import merge, nlargest
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, get_args

import msgspec

from mpreg_lab.errors import require
from mpreg_lab.types import NodeName, StepName
from mpreg_lab.view.formats.style import counted, duration, line, size
from mpreg_lab.view.formats.values import SWEEP_ROWS, Sweep
from mpreg_lab.workflow.cell_lines import EXCERPT
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import MEASURED_S, Attempt, Failure, RunRecord, StepRecord, StepStatus, consequential
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.text import has_surrogates, whole

from .reasons import reason_of, saved_s
from .stretches import stretches

if TYPE_CHECKING:
    import pandas as pd


def data_frame(rows: Iterable[Sequence[object]], **columns: str | Iterable[str]) -> pd.DataFrame:
    """Return a DataFrame.

    Args:
        columns: The type of each column, or its categories.
    """
    require("notebook", "pandas", what="a table")
    import pandas as pd

    types = {
        name: kind if isinstance(kind, str) else pd.CategoricalDtype([*map(str, kind)])
        for name, kind in columns.items()
    }
    return pd.DataFrame(list(rows), columns=pd.Index(columns)).astype(types)


class UsageColumn(NamedTuple):
    """How a field of `Usage` is shown."""

    title: str
    kind: str
    """The type of the column in a DataFrame."""
    format: Callable[[Any], str]


USAGE = {
    "cpu_s": UsageColumn("CPU time", "float64", duration),
    "memory_bytes": UsageColumn("Memory", "Int64", lambda grown_bytes: f"+{size(grown_bytes)}"),
    "in_bytes": UsageColumn("Data in", "Int64", size),
    "out_bytes": UsageColumn("Data out", "Int64", size),
}
_usage_columns = attrgetter(*USAGE)


def usage_texts(step: StepRecord) -> tuple[tuple[str, str], ...]:
    """Return the title and the text of each field of the step's usage that was measured."""
    values = msgspec.structs.asdict(step.usage)
    if (step.ran_s or 0.0) + step.usage.overhead.total_s < MEASURED_S:
        values["cpu_s"] = None  # Short calls are not measured.
    texts = [(column.title, column.format(values[name])) for name, column in USAGE.items() if values[name] is not None]
    if overhead_s := step.usage.overhead.total_s:
        texts.append(("Copies and checks", duration(overhead_s)))
    if step.usage.processors is not None:
        texts.append(("Processors", str(step.usage.processors)))
    set_ups = [
        f"{'waited for ' if each.waited else ''}{whole(each.function)}(): {duration(each.ran_s)}"
        for each in step.usage.set_ups
    ]
    return (*texts, ("Set-up", ", ".join(set_ups))) if set_ups else tuple(texts)


def frame(record: RunRecord, steps: Iterable[StepRecord] | None = None) -> pd.DataFrame:
    """Return one row for each of these steps, or for all, indexed by the name of the step.

    Columns: function, node, resources (separated by spaces), status (categorical), attempts, queued_s, ran_s, travel_s
    (seconds, NaN if unknown), cpu_s, memory_bytes, in_bytes, out_bytes (see `Usage`), error (`ValueError: …`, empty if
    there is none). If steps use the cache, also reason (why the step ran) and saved_s (for cached steps).
    """
    cached = {"reason": "string", "saved_s": "float64"} if record.table.cache else {}
    return data_frame(
        (
            (
                *(whole(s.name), whole(s.plan.function), s.node, whole(" ".join(s.plan.resources)), s.status.value),
                *(s.attempts, s.queued_s, s.ran_s, s.travel_s, *_usage_columns(s.usage), _error(s)),
                *((reason_of(s), saved_s(s)) if cached else ()),
            )
            for s in (record.steps.values() if steps is None else steps)
        ),
        step="str",
        function="string",
        node="string",
        resources="string",
        status=StepStatus,
        attempts="int64",
        queued_s="float64",
        ran_s="float64",
        travel_s="float64",
        **{name: column.kind for name, column in USAGE.items()},
        error="string",
        **cached,
    ).set_index("step")


def sweep_frame(record: RunRecord, results: Mapping[str, object]) -> pd.DataFrame:
    """Return the same table, with the parameters and results of all fan-outs as its first columns.

    Args:
        results: The known results, by name of step. Only numbers, strings and booleans are included. If there are none,
            the column `result` is omitted.
    """
    columns: dict[str, dict[str, object]] = {}
    for group in record.groups:
        for name, values in group.parameters.items():
            columns.setdefault(name, {}).update(zip(group.steps, values, strict=True))
    members = {step for group in record.groups if group.parameters for step in group.steps}
    short = {step: value for step, value in results.items() if step in members and isinstance(value, (int, float, str))}
    if short:
        columns["result"] = dict(short)
    steps = [step for name, step in record.steps.items() if record.cell is None or not name.startswith(EXCERPT)]
    shown = {name: [known.get(step.name) for step in steps] for name, known in columns.items()}
    return _with_columns(frame(record, steps), shown)


def fan_out_frame(record: RunRecord, group: Group, results: Mapping[StepName, Any]) -> pd.DataFrame:
    """Return one row per step of a fan-out: its parameters, its result, and the columns of `frame`.

    Args:
        results: The results by name of step. If all are dicts with the same keys, there is a column for each key.
    """
    by_position = {position: results[step] for position, step in enumerate(group.steps) if step in results}
    return items_frame(record, group.steps, group.parameters, by_position)


def items_frame(
    record: RunRecord, steps: Sequence[StepName], parameters: Mapping[str, Sequence[object]], results: Mapping[int, Any]
) -> pd.DataFrame:
    """Like `fan_out_frame`, given the step of each item, and the results by the positions of their items."""
    positions = range(len(steps))
    columns: dict[str, Sequence[object]] = {"result": list(map(results.get, positions))}
    values: list[Any] = list(results.values())
    if values and all(isinstance(value, dict) and value.keys() == values[0].keys() for value in values):
        columns = {str(key): [results[at][key] if at in results else None for at in positions] for key in values[0]}
    table = frame(record, [record.steps[step] for step in steps])
    return _with_columns(table, {**parameters, **columns})


def combinations_frame(
    record: RunRecord, steps: Sequence[StepRecord], count: int, columns: Mapping[str, Sequence[object]]
) -> pd.DataFrame:
    """Return these columns of so many items, followed by those of `frame` if each has a step."""
    table = frame(record, steps)
    return _with_columns(table if len(steps) == count else table.iloc[:0, :0].reindex(range(count)), columns)


def _with_columns(table: pd.DataFrame, columns: Mapping[str, Sequence[object]]) -> pd.DataFrame:
    """Insert columns on the left. A name that the table already has gets an underscore."""
    import pandas as pd

    for position, (name, values) in enumerate(columns.items()):
        # Without a type, pandas converts integers to floats if values are missing.
        kind = "Int64" if {type(value) for value in values} == {int, type(None)} else None
        if any(isinstance(value, str) and has_surrogates(value) for value in values):
            kind = "object"  # The strings of pyarrow cannot contain surrogates.
        column, name = pd.Series(list(values), index=table.index, dtype=kind), whole(name)
        table.insert(position, f"{name}_" if name in table.columns else name, column)
    return table


def labelled_results(record: RunRecord, results: Mapping[str, object], *, in_full: bool = False) -> dict[str, object]:
    """Return the results for display. A fan-out with parameters becomes a list of rows: parameters and result.

    Args:
        in_full: Whether to fill all rows. Otherwise, those that a preview only counts are empty.
    """
    shown = dict(results)
    for group in map(record.present, record.other_groups):
        values = results.get(group.name)
        if group.parameters and isinstance(values, list) and len(values) == len(group.steps):
            count = None if in_full else SWEEP_ROWS
            columns = Mask().columns({name: column[:count] for name, column in group.parameters.items()})
            rows = Sweep(dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True))
            for row, value in zip(rows, values, strict=False):
                row.update(value if isinstance(value, dict) else {"result": value})
            rows += [{}] * (len(values) - len(rows))
            shown[group.name] = rows
    return shown


def results_of_steps(record: RunRecord, results: Mapping[str, object]) -> dict[str, object]:
    """Return the results by name of step. The result of a group is split into those of its steps."""
    of_step = dict(results)
    has_items = record.items is not None and isinstance(results.get(record.items.line), list)
    for group in map(record.present, record.groups if has_items else record.other_groups):
        values = of_step.pop(group.name, None)
        if isinstance(values, list) and len(values) == len(group.steps):
            of_step.update(zip(group.steps, values, strict=True))
    return of_step


def _error(step: StepRecord) -> str:
    if step.failure is not None:
        return line(f"{step.failure.type_name}: {step.failure.message}", 200)
    return f"skipped: {line(step.because)} failed" if step.because is not None else ""


def faults_frame(record: RunRecord) -> pd.DataFrame:
    """Return one row per fault, in chronological order.

    Columns: at_s (seconds since the start of the run, negative for earlier faults), kind, nodes (separated by spaces),
    text.
    """
    rows = ((f.now_s, f.kind.value, " ".join(f.nodes), line(f.text)) for f in consequential(record.faults))
    return data_frame(rows, at_s="float64", kind="string", nodes="string", text="string")


What = Literal[
    "began",
    "ready",
    "sent",
    "started",
    "done",
    "reused",
    "cached",
    "gone",
    "failed",
    "skipped",
    "cancelled",
    "fault",
    "ended",
]


class EventRow(msgspec.Struct, frozen=True):
    """An event of a run.

    Attributes:
        at_s: Seconds since the start of the run.
        step: The step. None if the event concerns the run or the cluster.
        what: The type of event. `failed` is the end of an attempt: `text` names the attempt, and another one may
            follow.
        text: Additional information on a single line. May be empty.
    """

    at_s: float
    step: StepName | None
    what: What
    node: NodeName | None = None
    text: str = ""


def event_rows(record: RunRecord, steps: Iterable[int] | None = None) -> tuple[EventRow, ...]:
    """Return the events of a run so far. Simultaneous events are in the order of the workflow.

    Args:
        steps: The rows of the steps whose events are included. None: all.
    """
    table = record.table
    rows = [EventRow(0.0, None, "began", text=counted(len(table), record.noun))]
    failed_s = _failure_times(record)
    for row in range(len(table)) if steps is None else steps:
        rows += _of_step(StepRecord(table, row), record, failed_s)
    for fault in consequential(record.faults):
        node = fault.nodes[0] if len(fault.nodes) == 1 else None
        rows.append(EventRow(fault.now_s, None, "fault", node, line(fault.text)))
    rows.sort(key=lambda row: row.at_s)
    if record.duration_s is not None:
        rows.append(EventRow(record.duration_s, None, "ended", text=str(record.status)))
    return tuple(rows)


def last_events(record: RunRecord, count: int) -> tuple[tuple[EventRow, ...], int, list[int]]:
    """Return the end of `event_rows`, the number of earlier events, and rows that include the steps of those events."""
    failed_s = _failure_times(record)

    def times_of(row: int) -> list[float]:
        return [event.at_s for event in _of_step(StepRecord(record.table, row), record, failed_s)]

    total = len(event_rows(record, ()))
    ends = []
    for stretch in stretches(record.table):
        if times_s := times_of(stretch.rows[-1]):
            total += len(times_s) * len(stretch.rows)
            ends.append((max(times_s), stretch.rows.start, stretch.rows))
    backwards = [reversed(rows) for _, _, rows in nlargest(count, ends)]
    latest = sorted(islice(merge(*backwards, key=lambda row: (max(times_of(row)), row), reverse=True), count))
    events = event_rows(record, latest)[-count:]
    return events, total - len(events), latest


def _failure_times(record: RunRecord) -> dict[StepName, float | None]:
    table = record.table
    return {table.names[row]: table.known_s[row] for row in table.failure} if table.because else {}


def events_frame(record: RunRecord) -> pd.DataFrame:
    """Return one row per event: at_s (seconds since the start of the run), step, what, node, text."""
    rows = ((row.at_s, row.step and whole(row.step), row.what, row.node, row.text) for row in event_rows(record))
    return data_frame(rows, at_s="float64", step="string", what=get_args(What), node="string", text="string")


def attempts(step: StepRecord) -> Iterable[tuple[int, Attempt | StepRecord]]:
    """Return the attempts of a step with their numbers. The step itself describes the last one."""
    yield from enumerate(step.earlier, 1)
    if step.attempts > len(step.earlier):
        yield step.attempts, step


def _of_step(step: StepRecord, record: RunRecord, failed_s: Mapping[StepName, float | None]) -> Iterable[EventRow]:
    name = step.name
    if step.gone:
        yield EventRow(0.0, name, "gone", text="the result of the earlier run is no longer available")
    if step.status is StepStatus.REUSED:
        yield EventRow(0.0, name, "reused", step.node, "the result of an earlier run")
    if step.ready_s is not None:
        yield EventRow(min([step.ready_s, *(attempt.sent_s for attempt in step.earlier)]), name, "ready")
    for number, attempt in attempts(step):
        which = f"attempt {number}" if step.earlier or step.attempts > 1 else ""
        if attempt.sent_s is not None:
            yield EventRow(attempt.sent_s, name, "sent", attempt.node, which)
        if attempt.started_s is not None:
            yield EventRow(attempt.started_s, name, "started", attempt.node, which)
        if isinstance(attempt, Attempt):
            yield EventRow(attempt.ended_s, name, "failed", attempt.node, _because(attempt.failure, which))
    yield from _end(step, record, failed_s)


def _end(step: StepRecord, record: RunRecord, failed_s: Mapping[StepName, float | None]) -> Iterable[EventRow]:
    known_s = step.ended_s if step.known_s is None else step.known_s
    over_s = record.now_s if record.duration_s is None else record.duration_s
    if step.status is StepStatus.CACHED and known_s is not None:
        yield EventRow(known_s, step.name, "cached", step.node, f"the result of an equal {record.noun}")
    elif step.status is StepStatus.DONE and known_s is not None:
        yield EventRow(
            known_s, step.name, "done", step.node, "" if step.ran_s is None else f"ran {duration(step.ran_s)}"
        )
    elif step.status is StepStatus.FAILED and step.failure is not None:
        at_s = over_s if known_s is None else known_s
        which = f"attempt {step.attempts}" if step.attempts > 1 else ""
        yield EventRow(at_s, step.name, "failed", step.node, _because(step.failure, which))
    elif step.status is StepStatus.SKIPPED and step.because is not None:
        cause_s = failed_s.get(step.because)
        at_s = over_s if cause_s is None else cause_s
        yield EventRow(
            at_s, step.name, "skipped", text=f"{line(record._in_words(step.because) or step.because)} failed"
        )
    elif step.status is StepStatus.CANCELLED:
        yield EventRow(over_s if known_s is None else known_s, step.name, "cancelled", step.node)


def _because(failure: Failure, which: str) -> str:
    return line(f"{which}{': ' if which else ''}{failure.type_name}: {failure.message}", 200)
