"""Export runs as JSON, Chrome trace, Graphviz and Mermaid, and load runs from JSON."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal

import msgspec

from mpreg_lab.types import NodeName, StepName
from mpreg_lab.view.drawing.bars import Bar
from mpreg_lab.view.drawing.charts import Lane, timeline
from mpreg_lab.view.drawing.graph import EDGE
from mpreg_lab.view.formats.style import MARK, PALETTE, duration, line
from mpreg_lab.view.formats.values import Preview, ShownResult, encodable, masked, rounded_preview
from mpreg_lab.view.summaries.alerts import notices_of
from mpreg_lab.view.summaries.long_cells import slowest_steps
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import (
    FaultNote,
    RunRecord,
    RunStatus,
    StepPlan,
    StepRecord,
    StepState,
    StepStatus,
    StepTable,
)
from mpreg_lab.workflow.steps.masking import Mask, are_word_counts
from mpreg_lab.workflow.steps.notices import Notice
from mpreg_lab.workflow.steps.text import plain

_DEEPEST = 50
_TEXTS_OF_ERRORS = ("message", "traceback", "printed", "text", "problem")
_SHOWN = 4000
"""The maximum number of characters of a result that has no JSON form."""


class _Result(msgspec.Struct, omit_defaults=True):
    """A result as a JSON value, or a preview of it if JSON does not support the value."""

    name: str
    value: Any = None
    shown: Preview | None = None


class _Step(StepState, kw_only=True):
    plan: StepPlan
    after: tuple[StepName, ...] = ()
    """Those of its needs whose results it does not receive."""


class _Title(msgspec.Struct):
    """What files of all formats have in common."""

    format: Literal["mpreg_lab run"]
    version: int


class _File(_Title):
    version: Literal[1, 2, 3]
    name: str
    status: RunStatus
    now_s: float
    duration_s: float | None
    nodes: tuple[NodeName, ...]
    groups: tuple[Group, ...]
    steps: list[_Step]
    faults: tuple[FaultNote, ...]
    results: list[_Result]
    began_at: float | None = None
    earlier_s: float = 0.0
    notices: tuple[Notice, ...] | msgspec.UnsetType = msgspec.UNSET
    """Left out if there are none. Format 1 has none."""


def to_json(record: RunRecord, results: Mapping[str, object], *, secrets: bool = False) -> str:
    """Return the run as JSON text. Results that JSON does not support are stored as a preview.

    Args:
        secrets: Whether to keep them.
    """
    table = record.table
    fields = ("name", "status", "now_s", "duration_s", "nodes", "groups", "faults", "began_at", "earlier_s")
    file = _File(
        format="mpreg_lab run",
        version=3,
        steps=[
            _Step(plan=table.plan(key), after=_awaited(table, key), **msgspec.structs.asdict(table.state(key)))
            for key in range(len(table))
        ],
        results=[
            _Result(name, value) if _is_json(value) else _Result(name, shown=rounded_preview(value, _SHOWN))
            for name, value in results.items()
        ],
        notices=notices_of(record) or msgspec.UNSET,
        **{name: getattr(record, name) for name in fields},
    )
    if secrets:
        data = msgspec.to_builtins(file)
    else:
        mask = Mask()
        file.groups = tuple(_masked_group(group, mask) for group in file.groups)
        shown, file.results = [_masked_result(result, mask) for result in file.results], []
        data = _masked_texts(msgspec.to_builtins(file), mask) | {"results": msgspec.to_builtins(shown)}
    # Names and printed output can contain surrogates.
    return msgspec.json.format(msgspec.json.encode(encodable(data)), indent=1).decode() + "\n"


def _masked_group(group: Group, mask: Mask) -> Group:
    return msgspec.structs.replace(group, parameters=mask.columns(group.parameters))


def _masked_result(result: _Result, mask: Mask) -> _Result:
    if result.shown is not None:
        return _Result(result.name, shown=masked(result.shown, result.name, mask))
    return _Result(result.name, _masked_values([result.value], result.name, mask)[0])


def _masked_values(values: Sequence[Any], name: str, mask: Mask) -> list[Any]:
    """Mask the JSON values that have one name. Those of a key in several dicts are a column, as in their table."""
    found = list(mask.column(values, name, are_results=True))
    columns: dict[str, list[dict[str, Any]]] = {}
    for position, value in enumerate(values):
        if type(value) is list:
            found[position] = _masked_values(value, name, mask)
        elif type(value) is dict and not are_word_counts(list(value.values()), list(value)):
            items = mask.column(list(value.values()), name, are_results=True)
            copy = found[position] = dict(zip(map(mask, value), items, strict=True))
            for key in copy:
                columns.setdefault(key, []).append(copy)
    for key, rows in columns.items():
        for row, item in zip(rows, _masked_values([row[key] for row in rows], key, mask), strict=True):
            row[key] = item
    return found


def _masked_texts(value: Any, mask: Mask, key: str = "") -> Any:
    """Mask all texts of the record, including the names of steps and files."""
    if isinstance(value, dict):
        return {name: _masked_texts(each, mask, name) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_masked_texts(each, mask) for each in value]
    if isinstance(value, str):
        return mask.message(value) if key in _TEXTS_OF_ERRORS else mask(value)
    return value


def _awaited(table: StepTable, key: int) -> tuple[StepName, ...]:
    return tuple([table.names[need] for need in sorted(table.after.get(key, ()))])


def from_json(text: str | bytes) -> tuple[RunRecord, dict[str, object]]:
    """Load the record and the results from JSON text.

    Raises:
        ValueError: If the text does not contain a run.
    """
    try:
        if (version := msgspec.json.decode(text, type=_Title).version) > 3:
            raise ValueError(
                f"the saved run has format {version}, and this version of mpreg_lab knows formats up to 3. "
                "Upgrade mpreg_lab"
            )
        file = msgspec.json.decode(text, type=_File)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as exc:
        raise ValueError(f"this text is not a run that run.to_json() has written: {exc}") from exc
    _check(file)
    table = StepTable.of([step.plan for step in file.steps])
    for key, step in enumerate(file.steps):
        table.set(key, step)
        if awaited := set(step.after):
            table.after[key] = frozenset([need for need in table.needs[key] if table.names[need] in awaited])
    record = RunRecord(table, groups=file.groups, name=file.name, nodes=file.nodes, began_at=file.began_at)
    record.status, record.now_s, record.duration_s = file.status, file.now_s, file.duration_s
    record.faults, record.earlier_s = file.faults, file.earlier_s
    record.notices = () if file.notices is msgspec.UNSET else file.notices
    results: dict[str, object] = {
        result.name: result.value if result.shown is None else ShownResult(result.shown) for result in file.results
    }
    return record, results


def _check(file: _File) -> None:
    names = {step.plan.name for step in file.steps}
    for step in file.steps:
        missing = [name for name in (*step.plan.needs, step.because) if name is not None and name not in names]
        if missing:
            raise ValueError(f"step {step.plan.name!r} of the saved run refers to {missing[0]!r}, which is not in it")
    unknown = [name for group in file.groups for name in group.steps if name not in names]
    if unknown:
        raise ValueError(f"a group of the saved run has a member {unknown[0]!r}, which is not in it")


def _is_json(value: object, depth: int = 0) -> bool:
    """Return whether JSON preserves the value."""
    kind = type(value)
    if value is None or kind is bool:
        return True
    if kind is str:
        return not any("\ud800" <= char <= "\udfff" for char in value)  # type: ignore[attr-defined]
    if kind is int:
        return -(1 << 63) <= value < 1 << 63  # type: ignore[operator]
    if kind is float:
        return math.isfinite(value)  # type: ignore[arg-type]
    if depth > _DEEPEST:
        return False
    if kind is list:
        return all(_is_json(item, depth + 1) for item in value)  # type: ignore[attr-defined]
    if kind is dict:
        items = value.items()  # type: ignore[attr-defined]
        return all(type(key) is str and _is_json(key) and _is_json(item, depth + 1) for key, item in items)
    return False


def trace(record: RunRecord) -> str:
    """Return the run in the Chrome trace format. Attempts include their waiting and transit times as arguments."""
    drawn = timeline(record)
    events: list[dict[str, Any]] = []
    last: dict[StepName, dict[str, Any]] = {}
    for pid, lane in enumerate(drawn.lanes, 1):
        events += _about(pid, lane)
        for bar in lane.bars:
            if (event := _attempt(pid, bar, record)) is not None:
                events.append(event)
                last[bar.step] = event
    events += _arrows(record, last)
    if drawn.faults:
        events.append({"ph": "M", "name": "process_name", "pid": 0, "tid": 0, "args": {"name": "faults"}})
    for band in drawn.faults:
        times = {"ts": _us(band.start_s), "dur": _us(band.end_s - band.start_s)}
        events.append({"ph": "X", "name": plain(band.text), "cat": band.kind, "pid": 0, "tid": band.row + 1, **times})
    about = {"name": plain(record.name), "status": record.status, "steps": len(record.steps)}
    return json.dumps({"traceEvents": events, "displayTimeUnit": "ms", "otherData": about}, ensure_ascii=True)


def _about(pid: int, lane: Lane) -> Iterable[dict[str, Any]]:
    name = "no node" if lane.node is None else plain(lane.node)
    yield {"ph": "M", "name": "process_name", "pid": pid, "tid": 0, "args": {"name": name}}
    yield {"ph": "M", "name": "process_sort_index", "pid": pid, "tid": 0, "args": {"sort_index": pid}}
    for tid in range(1, lane.rows + 1):
        yield {"ph": "M", "name": "thread_name", "pid": pid, "tid": tid, "args": {"name": f"slot {tid}"}}


def _attempt(pid: int, bar: Bar, record: RunRecord) -> dict[str, Any] | None:
    ran = [span for span in bar.spans if span.kind == "running"]
    if not ran:
        return None
    step = record.steps[bar.step]
    spent = {kind: sum(s.end_s - s.start_s for s in bar.spans if s.kind == kind) for kind in ("waiting", "travelling")}
    return {
        "ph": "X",
        "name": plain(record.title(bar.step)),
        "cat": plain(step.plan.function),
        "pid": pid,
        "tid": bar.row + 1,
        "ts": _us(ran[0].start_s),
        "dur": _us(ran[-1].end_s - ran[0].start_s),
        "args": {
            "attempt": bar.attempt,
            "status": bar.status,
            "resources": [plain(resource) for resource in step.plan.resources],
            **{f"{kind}_ms": round(seconds * 1e3, 3) for kind, seconds in spent.items()},
            **(msgspec.to_builtins(step.usage) if bar.attempt == step.attempts else {}),
        },
    }


def _arrows(record: RunRecord, last: dict[StepName, dict[str, Any]]) -> Iterable[dict[str, Any]]:
    links = ((need, name) for name, step in record.steps.items() for need in step.plan.needs)
    for number, (need, name) in enumerate((link for link in links if last.keys() >= set(link)), 1):
        source, target = last[need], last[name]
        arrow = {"name": "result", "cat": "result", "id": number}
        yield {"ph": "s", **arrow, "pid": source["pid"], "tid": source["tid"], "ts": source["ts"] + source["dur"]}
        yield {"ph": "f", "bp": "e", **arrow, "pid": target["pid"], "tid": target["tid"], "ts": target["ts"]}


def _us(seconds: float) -> float:
    return round(seconds * 1e6, 3)


def dot(record: RunRecord) -> str:
    """Return the dependency graph with states in the Graphviz format. Fan-outs are clusters of nodes."""
    slow_s = slowest_steps(record)

    def node(key: str, step: StepRecord) -> str:
        shade = PALETTE[step.status].light
        # \n is only a line break here, because backslashes in user text are doubled.
        label = f'"{_escaped(f"{MARK[step.status]} {record.title(step.name)}")}\\n{_escaped(step.plan.function)}"'
        stress = f'penwidth=4, xlabel="{duration(slow_s[step.name])}", ' if step.name in slow_s else ""
        return (
            f"{key} [label={label}, tooltip={_quoted(step.status)}, {stress}"
            f'fillcolor="{shade.fill}", color="{shade.stroke}", fontcolor="{shade.text}"];'
        )

    def begin(number: int, name: str) -> str:
        return f'  subgraph cluster_{number} {{\n    label={_quoted(name)}; color="{EDGE}"; style=rounded;'

    lines = [
        f"digraph {_quoted(record.name or 'workflow')} {{",
        '  graph [bgcolor="transparent", fontname="Helvetica"];',
        '  node [shape=box, style="rounded,filled", fontname="Helvetica", fontsize=11];',
        f'  edge [color="{EDGE}"];',
        *_diagram(record, node, begin, "  }", "  {} -> {};", "  {} -> {} [style=dashed];"),
        "}",
    ]
    return "\n".join(lines) + "\n"


def mermaid(record: RunRecord) -> str:
    """Return the dependency graph with states in the Mermaid format. Fan-outs are subgraphs."""
    slow_s = slowest_steps(record)

    def node(key: str, step: StepRecord) -> str:
        title = f"{MARK[step.status]} {_text(record.title(step.name))}"
        if step.name in slow_s:
            title += f" · {duration(slow_s[step.name])}"
        return f'{key}["{title}<br/>{_text(step.plan.function)}"]'

    def begin(number: int, name: str) -> str:
        return f'  subgraph g{number}["{_text(name)}"]'

    lines = ["flowchart TD", *_diagram(record, node, begin, "  end", "  {} --> {}", "  {} -.-> {}")]
    for status in StepStatus:
        if members := [f"s{i}" for i, found in enumerate(record.table.status) if found is status]:
            shade = PALETTE[status].light
            lines.append(f"  classDef {status} fill:{shade.fill},stroke:{shade.stroke},color:{shade.text}")
            lines.append(f"  class {','.join(members)} {status}")
    lines += [f"  style s{record.table.names.index(name)} stroke-width:4px" for name in slow_s]
    return "\n".join(lines) + "\n"


def _diagram(
    record: RunRecord,
    node: Callable[[str, StepRecord], str],
    begin: Callable[[int, str], str],
    end: str,
    arrow: str,
    dashed: str,
) -> Iterable[str]:
    """Yield the lines for the steps of each fan-out, all other steps, and the arrows.

    A step belongs to the first fan-out that contains it.

    Args:
        node: Returns the line of a step for an identifier.
        begin: Returns the first line of a fan-out for its number and name. end: The last line.
        arrow: The line of an arrow, with two placeholders.
        dashed: The same for an arrow along which no result is sent.
    """
    left = {name: f"s{i}" for i, name in enumerate(record.steps)}
    ids = left.copy()
    for number, group in enumerate(record.groups):
        if members := [name for name in group.steps if name in left]:
            yield begin(number, record._in_words(group.name) or group.name)
            yield from (f"    {node(left.pop(name), record.steps[name])}" for name in members)
            yield end
    yield from (f"  {node(key, record.steps[name])}" for name, key in left.items())
    for name, step in record.steps.items():
        awaited = set(_awaited(record.table, step._key))
        for need in filter(ids.__contains__, step.plan.needs):
            yield (dashed if need in awaited else arrow).format(ids[need], ids[name])


def _quoted(text: str) -> str:
    return f'"{_escaped(text)}"'


def _escaped(text: str) -> str:
    # Escape & too, because Graphviz interprets HTML entities in labels.
    return line(text, 80).replace("\\", "\\\\").replace('"', '\\"').replace("&", "&amp;")


def _text(text: str) -> str:
    """Return a Mermaid label in which all characters that could be markup are escaped."""
    return "".join(c if c.isalnum() or c in " _.,:=+-/()[]" else f"#{ord(c)};" for c in line(text, 80))
