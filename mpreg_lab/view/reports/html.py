"""Render a run as HTML that stays readable in a saved notebook, without scripts and without a kernel.

Saved widget state would be large and need scripts. PNG images cannot be scaled or searched, and would need matplotlib.
So images are SVG, in `<img>` elements, because untrusted notebooks remove inline SVG. The saved output has no style
sheets or addresses. What else differs between runs is marked with a class. nbval compares the data of `compared`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from html import escape
from itertools import count, islice, zip_longest
from typing import TYPE_CHECKING
from urllib.parse import quote

from mpreg_lab.view.drawing.charts import FAULT_MARK, timeline_svg, when
from mpreg_lab.view.drawing.graph import page_scene, svg
from mpreg_lab.view.drawing.latency_svg import latency_svg
from mpreg_lab.view.drawing.legend import shown_states
from mpreg_lab.view.drawing.sweep_svg import spread_svg, sweep_svg
from mpreg_lab.view.drawing.sweeps import SweepChart
from mpreg_lab.view.formats.excerpts import spreads_by_heading
from mpreg_lab.view.formats.full_tables import MOST_COLUMNS, MOST_ROWS, full_table
from mpreg_lab.view.formats.spreads import Spread
from mpreg_lab.view.formats.style import MARK, clip, counted, duration, line, listed, text_table
from mpreg_lab.view.formats.tracebacks import folded_trace, own_frame, trace_parts
from mpreg_lab.view.formats.values import (
    PICTURES,
    POLICY,
    Preview,
    data_uri,
    is_picture,
    masked,
    rendered,
    result_preview,
    rounded_preview,
)
from mpreg_lab.view.summaries.alerts import Alert, alerts, notices_of
from mpreg_lab.view.summaries.cell_lines import code_of, variable_of
from mpreg_lab.view.summaries.failures import FailureGroup, failure_groups, name_of
from mpreg_lab.view.summaries.incidents import incidents
from mpreg_lab.view.summaries.iterations import IterationsRecord
from mpreg_lab.view.summaries.joined_names import main_lines
from mpreg_lab.view.summaries.loops import loops_of
from mpreg_lab.view.summaries.notebook_cells import NotebookRecord
from mpreg_lab.view.summaries.outlook import FRESHNESS_MARK, Freshness, Outlook, reason_rows
from mpreg_lab.view.summaries.reasons import reason_of, reasons_without_time, time_saved
from mpreg_lab.view.summaries.statements import ObservedRecord
from mpreg_lab.view.summaries.tables import data_frame, event_rows, labelled_results
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepRecord, StepStatus, consequential
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.text import plain, whole

from .results_tab import SavedVariables, chart_of_result
from .state import headline, partial_line, planned, took

if TYPE_CHECKING:
    import pandas as pd

MOST_RESULTS = 20
MOST_STEPS = 200
_EVENTS = 50
_REASONS = 8
_UNSCROLLED = 12
"""Tables with more rows have a scroll bar."""
_CHARTED = 2000
"""Runs with more steps are saved without a timeline, because each bar adds 60 bytes to the notebook."""
_PAGE_PX = 930.0
MOST_CHARACTERS = 2000
"""The maximum number of characters of a result, of a traceback, and of the output of a step."""
_MONO = "margin:4px 0;white-space:pre-wrap;word-break:normal"
_WARNING = "margin:4px 0;padding:4px 8px;border-left:3px solid #e69f00;background:rgb(230 159 0/16%)"


_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta http-equiv="Content-Security-Policy" content="{policy}">
<title>{title}</title>
<style>{style}</style>
{body}
</html>
"""
_STYLE = (
    ":root{color-scheme:light dark}"
    "body{max-width:960px;margin:24px auto;padding:0 16px;font:14px/1.5 system-ui,sans-serif}"
    "h1{margin:0;font-size:22px}header{margin-bottom:12px}header p{margin:0;opacity:.7}"
    "header pre{padding:8px 10px;border-radius:4px;background:rgb(128 128 128/12%);overflow:auto}"
    "img{max-width:100%}iframe{width:100%;border:0}table{border-collapse:collapse;font-variant-numeric:tabular-nums}"
    "th,td{padding:2px 16px 2px 0;border-bottom:1px solid rgb(128 128 128/25%)}"
    "th{position:sticky;top:0;background:Canvas;vertical-align:top}"
    "@media print{div{max-height:none!important}}"
)
_OPEN_LINES = 15
"""A longer source is collapsed."""


def run_page(
    record: RunRecord,
    results: Mapping[str, object],
    source: str = "",
    variables: SavedVariables | None = None,
    figures: Sequence[str] = (),
) -> str:
    """Return an HTML document that shows a run and its results, with tables and figures. It needs no other files.

    Args:
        source: The text of the workflow. If it is empty, the report has an outline of the steps.
        figures: Those that the steps have shown, as data URIs.
    """
    title = escape(line(record.name) or "Workflow")
    text = plain(source).strip("\n") or _outline(record)
    head = [f"<h1>{title}</h1>", origin_html(record.began_at, text, "Source" if source else "Outline")]
    # A cell has these sentences above its view, whose header has them only as a tooltip.
    head += [f'<p style="{_WARNING}">{escape(Mask().message(plain(notice.text)))}</p>' for notice in notices_of(record)]
    view = run_html(record, results, rich=True, variables=variables, figures=figures)
    return page(title, f"<header>{''.join(head)}</header>{view}")


def origin_html(began_at: float | None, source: str, summary: str = "Source") -> str:
    """Return the date and the code for the header of a report, as far as they are known."""
    parts = []
    if began_at is not None:
        began = datetime.fromtimestamp(int(began_at), UTC).astimezone()
        parts.append(f'<p>Run on <time datetime="{began.isoformat()}">{began:%Y-%m-%d at %H:%M %Z}</time></p>')
    if text := Mask()(source):
        is_open = " open" * (text.count("\n") < _OPEN_LINES)
        parts.append(f"<details{is_open}><summary>{summary}</summary><pre>{escape(text)}</pre></details>")
    return "".join(parts)


def page(title: str, body: str) -> str:
    """Return a document that can load and execute nothing. Both arguments are HTML."""
    return _PAGE.format(policy=escape(POLICY), title=title, style=_STYLE, body=body)


def _outline(record: RunRecord) -> str:
    """Return a line for each step and fan-out. Arguments other than results are omitted, because they may be secret."""
    if isinstance(record, IterationsRecord):
        return "\n".join(f"{each.parts:<19} {plain(each.code)}" for each in record.log.lines)
    table = record.table
    group_of = {step: group for group in record.groups for step in group.steps}
    names = [line(group_of[name].name if name in group_of else name) for name in table.names]
    lines: dict[str, str] = {}
    for row, name in enumerate(names):
        if name not in lines:
            needs = dict.fromkeys(names[need] for need in table.needs[row])
            text = f"{name} = {line(table.functions[row], 200)}"
            notes = [counted(len(group.steps), "step")] if (group := group_of.get(table.names[row])) else []
            notes += [f"uses {listed(needs, 8)}"] if needs else []
            lines[name] = f"{text}  # {', '.join(notes)}" if notes else text
    more = [f"# and {len(lines) - MOST_STEPS:,} more"] if len(lines) > MOST_STEPS else []
    return "\n".join([*islice(lines.values(), MOST_STEPS), *more])


def run_html(
    record: RunRecord,
    results: Mapping[str, object],
    *,
    begun: bool = True,
    rich: bool = False,
    outlook: Outlook | None = None,
    is_folded: bool = False,
    variables: SavedVariables | None = None,
    figures: Sequence[str] = (),
) -> str:
    """Render the headline, graph, errors, results and collapsed details of a run.

    Args:
        record: The run, which may still be in progress.
        results: The results to show, by name of step or group.
        begun: False if the record is the plan of a run that has not started.
        rich: Whether each result is displayed in its own way, with tables and figures. Otherwise, results are shown as
            previews to save space, except figures.
        outlook: Which steps would run, if the run has not begun.
        is_folded: Whether a run that has succeeded shows only its first line until it is clicked.
        variables: The list of variables, and the charts of further fan-outs.
        figures: See `run_page`.

    Returns:
        One `<div class="mpreg-run-static">`. Data that differs between runs is in an `<img class="mpreg-timing" …>` or
        a `<span class="mpreg-timing">…</span>`, so that comparisons of outputs can ignore it.
    """
    steps = [StepRecord(record.table, row) for row in range(min(len(record.table), MOST_STEPS))]
    labelled = labelled_results(record, results, in_full=rich)
    variables = variables or SavedVariables()
    first_results = dict(islice(labelled.items(), MOST_RESULTS))
    further_charts = {name: chart for name, chart in variables.charts.items() if name not in first_results}
    failures = failure_groups(record)
    time_and_incidents = " · ".join(filter(None, (took(record), incidents(record))))
    time = f" {timing(time_and_incidents)}" if time_and_incidents else ""
    head = outlook.headline if outlook else headline(record) if begun else planned(record)
    first_line = f"<b>{escape(head)}</b>{time}{alerts_html(alerts(record)) if begun else ''}"
    parts = [
        f'<div style="{_WARNING}">{escape(lacking)}</div>' if (lacking := partial_line(record)) else "",
        _why(record) if begun else "",
        _graph(record, outlook, is_timed=begun, is_report=rich) if steps else "",
        _reasons(record, outlook.reasons) if outlook else "",
        *(_error(record, group) for group in failures[:MOST_RESULTS]),
        _more(len(failures) - MOST_RESULTS, "error"),
        _variables(variables),
        *(_sweep(variable_of(record, name), chart, has_title=True) for name, chart in further_charts.items()),
        _unplotted([line(variable_of(record, name)) for name in variables.unplotted], is_report=rich),
        *(
            _shown(name, value, rich=rich)
            + _sweep(name, variables.charts.get(name) or chart_of_result(record, name, results))
            for name, value in first_results.items()
        ),
        _more(len(results) - MOST_RESULTS, "result"),
        *(f'<div><img alt="Figure {number}" src="{escape(uri)}"></div>' for number, uri in enumerate(figures, 1)),
    ]
    sections = [
        _steps_table(record, steps, outlook),
        _printed(record),
        _faults(record),
        _times(record),
        _events(record) if begun else "",
    ]
    if is_folded and record.status is RunStatus.DONE and not record.partial:
        body = f"<details><summary>{first_line}</summary>{''.join(parts + sections)}</details>"
    else:
        body = f"<div>{first_line}</div>{''.join(parts)}{_folded('Details', ''.join(sections))}"
    return single_line(f'<div class="mpreg-run-static">{without_math(body + HIDE_WIDGET_ERRORS)}</div>')


def alerts_html(found: Sequence[Alert]) -> str:
    """Return the lines that stand for the alerts of a header in a saved notebook."""
    mark = FRESHNESS_MARK[Freshness.OUTDATED]
    lines = (
        f'<div class="mpreg-alert" style="{_WARNING}" title="{escape(each.details)}">{mark} {escape(each.text)}</div>'
        for each in found
    )
    return added_part("".join(lines)) if found else ""


def timing(text: str) -> str:
    """Mark a text that differs between runs, such as a duration."""
    return f'<span class="mpreg-timing">{escape(text)}</span>'


def notebook_html(record: NotebookRecord, pictures: Mapping[RunRecord, str]) -> str:
    """Render the graph of the cells of a notebook, and below it that of each cell, collapsed. nbval compares nothing.

    Args:
        pictures: The result of `graph_html` for the record of each cell.
    """
    picture = data_uri(svg(page_scene(record, page_px=_PAGE_PX), record, title="Notebook"))
    parts = [f"<div><b>{escape(record.summary)}</b></div>", f'<img alt="{escape(record.text())}" src="{picture}">']
    for title, cell in zip(record.titles, record.cells, strict=True):
        summary = ", ".join(filter(None, (f"{title}: {cell.state}", cell.outdated or cell.unknown)))
        parts.append(_folded(summary, pictures.get(cell.record, "")) if cell.record is not None else "")
    return single_line(
        f'<div class="mpreg-run-static">{added_part(without_math("".join(parts)))}{HIDE_WIDGET_ERRORS}</div>'
    )


def graph_html(record: RunRecord) -> str:
    """Render only the headline and the graph of a run."""
    graph = _graph(record, None, is_timed=True) if len(record.table) else ""
    return f"<div>{escape(headline(record))} {timing(took(record))}</div>{graph}"


def _graph(record: RunRecord, outlook: Outlook | None, *, is_timed: bool, is_report: bool = False) -> str:
    states = outlook.states if outlook else shown_states(record)
    names = record.table.names[:50]
    first = [f"{line(code_of(record, name))} {state}" for name, state in zip(names, states, strict=False)]
    told = listed([*first, *record.table.names[50:]], 50, "step")
    is_fitted = is_timed or bool(outlook and loops_of(record))
    scene = page_scene(record, page_px=_PAGE_PX if is_fitted else None)
    drawing = svg(scene, record, states=states)
    if is_report and isinstance(record, ObservedRecord):
        # An image has no tooltips, and only these have the whole reason of a loop that has run in order.
        return f'<div style="margin-top:4px;overflow:auto">{" ".join(drawing.splitlines())}</div>'
    picture = data_uri(drawing)
    marked = 'class="mpreg-timing" ' * is_timed
    return f'<div style="margin-top:4px"><img {marked}alt="Dependency graph: {escape(told)}" src="{picture}"></div>'


def _why(record: RunRecord) -> str:
    texts = [_with_code(reasons_without_time(record))]
    if saved := time_saved(record):
        texts.append(f"the cache saved {timing(saved)}")
    text = "; ".join(filter(None, texts))
    return f"<div>{text}</div>" if text else ""


def _reasons(record: RunRecord, reasons: Sequence[str]) -> str:
    """List each reason once, with the steps that it applies to."""
    rows = reason_rows(record, reasons)
    shown = (f"<div><b>{escape(row.steps)}</b>: {_with_code(row.reason)}</div>" for row in rows[:_REASONS])
    return "".join(shown) + _more(len(rows) - _REASONS, "reason")


_NAME = re.compile(
    r"(?:^|(?<=[;:] )|(?<=[`)], )|(?<=argument ))`([^`]+)`"
    r"(?= changed| (?:was|is|are|may|cannot|discards) | \(\d|, `| and \d)"
)
"""Matches a name in a reason. Other backticks are text of the user, as in the name of a file. Also in dom.js."""


def _with_code(text: str) -> str:
    """Escape the text of reasons, and show the names in backticks as code."""
    return "".join(
        f"<code>{escape(part)}</code>" if i % 2 else escape(part) for i, part in enumerate(_NAME.split(text))
    )


def _error(record: RunRecord, group: FailureGroup) -> str:
    name, failure = record.table.names[group.steps[0]], record.table.failure[group.steps[0]]
    head = f"{MARK[StepStatus.FAILED]} {escape(line(record.title(name)))}</b> {escape(line(failure.type_name))}: "
    message = clip(Mask().message(plain(failure.message)), MOST_CHARACTERS)
    text = f'<div style="margin-top:8px"><b>{head}{escape(message)}</div>'
    text += f'<div style="white-space:pre-wrap">{escape(chr(10).join(group.others))}</div>' if group.others else ""
    if len(parts := trace_parts(trace := Mask().message(plain(failure.traceback)))) > 1:
        text += _pre(str(own_frame(trace) or ""))
    return text + (_folded("Traceback", _pre(folded_trace(parts)[-MOST_CHARACTERS:])) if trace else "")


def _titled(name: str, preview: Preview, body: str) -> str:
    about = ", ".join(filter(None, (preview.type_name, preview.note)))
    return f'<div style="margin-top:8px"><b>{escape(line(name))}</b> <small>{escape(about)}</small></div>{body}'


def _shown(name: str, value: object, *, rich: bool) -> str:
    spreads = spreads_by_heading(value)
    if rich and (table := full_table(value)) is not None:
        limit = f"A report shows the first {MOST_ROWS:,} rows and {MOST_COLUMNS} columns of a table."
        return _result(name, masked(table, name), limit, spreads) + _pictures(name, value)
    if rich or is_picture(value):
        return _rich_result(name, value)
    return _result(name, previews_of(name, value)[0], spreads=spreads) + _pictures(name, value)


def previews_of(name: str, value: object) -> tuple[Preview, Preview]:
    """Return the preview of a result that a saved view shows, and the same with six digits."""
    rounded = masked(rounded_preview(value, MOST_CHARACTERS), name)
    return result_preview(value, MOST_CHARACTERS, name) if rounded.rows else rounded, rounded


def added_part(html: str) -> str:
    """Mark a part that nbval does not compare. Such parts cannot be nested."""
    return f'<section class="mpreg-added">{html}</section>'


def _variables(saved: SavedVariables) -> str:
    if len(saved.variables) < 2:
        return ""
    rows = (
        (f"{MARK[each.status]} {escape(each.name)}", escape(each.type_name or _lack(each.status)), escape(each.size))
        for each in saved.variables
    )
    table = html_table(("Variable", "Type", "Size"), rows, ["left", "left", "right"]) + _more(saved.omitted, "variable")
    count = len(saved.variables) + saved.omitted
    return added_part(table if count <= _UNSCROLLED else _folded(counted(count, "variable"), table))


def _lack(status: StepStatus) -> str:
    """Return why a variable has no type."""
    return "" if status.succeeded else status


def _sweep(name: str, chart: SweepChart | None, *, has_title: bool = False) -> str:
    if chart is None:
        return ""
    title = f'<div style="margin-top:8px"><b>{escape(line(name))}</b></div>' if has_title else ""
    told = escape(f"{line(name)}: {chart.title}. {chart.summary} {chart.note}".strip())
    return added_part(f'{title}<img alt="{told}" src="{data_uri(sweep_svg(chart))}">')


def _unplotted(names: Sequence[str], *, is_report: bool) -> str:
    if not names:
        return ""
    remedy = "" if is_report else " The tab Results and run.to_html() have it."
    return added_part(f"<small>The chart of {escape(listed(names, 8))} would take too long to save.{remedy}</small>")


def _spread(spread: Spread | None) -> str:
    if spread is None:
        return ""
    told = f"Histogram from {spread.least} to {spread.most}"
    picture = data_uri(spread_svg(spread))
    return f'<img class="mpreg-spread" style="display:block;margin:0 0 0 auto" alt="{told}" src="{picture}">'


def _result(
    name: str,
    preview: Preview,
    cut: str = "Only the beginning is shown.",
    spreads: Mapping[str, Spread] = {},
) -> str:
    if preview.kind == "text":
        body = _pre(preview.text)
    else:
        align = ["right" if number else "left" for number in preview.numeric]
        below = [_spread(spreads.get(column)) for column in preview.columns]
        rows = (map(escape, row) for row in preview.rows)
        body = html_table(preview.columns, rows, align, below=below)
        if len(preview.rows) > _UNSCROLLED or len(preview.columns) > _UNSCROLLED:
            body = f'<div style="max-height:380px;overflow:auto">{body}</div>'
    return _titled(name, preview, body + f"<small>{cut}</small>" * preview.cut)


def _rich_result(name: str, value: object) -> str:
    """Render a result with its own representation, which is displayed without scripts and network access."""
    shown = rendered(value)
    if shown.image:
        return _titled(name, shown.preview, f'<img alt="{escape(line(name))}" src="{shown.image}">')
    if shown.html:
        frame = f'<iframe sandbox height="{shown.height_px}" srcdoc="{escape(shown.html)}"></iframe>'
        return _titled(name, shown.preview, frame)
    return _result(name, masked(shown.preview, name)) + _pictures(name, value)


def _pictures(name: str, value: object) -> str:
    pictures = (rendered(picture).image for picture in islice(_pictures_in(value), PICTURES))
    return "".join(f'<img alt="{escape(line(name))}" src="{picture}">' for picture in pictures if picture)


def _pictures_in(value: object) -> Iterator[object]:
    """Yield the figures and images in a list, such as the results of a fan-out with their parameters."""
    for item in value[:PICTURES] if isinstance(value, (list, tuple)) else ():
        yield from filter(is_picture, item.values() if isinstance(item, Mapping) else (item,))


def html_table(
    columns: Iterable[str],
    rows: Iterable[Iterable[str]],
    align: Sequence[str],
    heads: Sequence[str] | None = None,
    below: Sequence[str] = (),
) -> str:
    """Return a table. Cells are HTML already, names of columns are not.

    Args:
        align: "left" or "right" for each column.
        heads: The same for the names of the columns. None: as `align`.
        below: HTML to add to the name of each column.
    """

    def cells(tag: str, texts: Iterable[str], align: Sequence[str]) -> str:
        row = (f'<{tag} style="text-align:{a}">{text}</{tag}>' for text, a in zip(texts, align, strict=True))
        return f"<tr>{''.join(row)}</tr>"

    names = [escape(name) + added for name, added in zip_longest(columns, below, fillvalue="")]
    head, body = cells("th", names, heads or align), (cells("td", row, align) for row in rows)
    return f"<table><thead>{head}</thead><tbody>{''.join(body)}</tbody></table>"


def _pre(text: str) -> str:
    return f'<pre style="{_MONO}">{escape(text.rstrip())}</pre>'


def _folded(summary: str, body: str) -> str:
    return f"<details><summary>{escape(summary)}</summary>{body}</details>"


def _section(title: str, body: str) -> str:
    return f'<div style="margin-top:12px"><b>{escape(title)}</b></div>{body}'


def _more(count: int, noun: str) -> str:
    return f"<div><small>and {counted(count, f'more {noun}')}</small></div>" if count > 0 else ""


def _steps_table(record: RunRecord, shown: list[StepRecord], outlook: Outlook | None) -> str:
    if not shown:
        return ""
    states = [f"{MARK[step.status]} {step.status}" for step in shown]
    if outlook:
        states = [f"{FRESHNESS_MARK[state]} {state}" for state in outlook.states[:MOST_STEPS]]
    titles = main_lines(record)
    every = {
        record.noun.title(): [escape(line(titles.get(step.name) or record.title(step.name), 200)) for step in shown],
        "State": states,
        "Function": [escape(line(titles.get(step.name) or step.plan.function)) for step in shown],
        "Resources": [escape(line(", ".join(step.plan.resources))) for step in shown],
        # The node can differ between runs, because it depends on which node was free.
        "Node": ["" if step.node is None else timing(line(step.node)) for step in shown],
        "Attempts": [str(step.attempts or "") for step in shown],
        "Why": [
            _with_code(line(why, 200)) for why in (outlook.reasons[:MOST_STEPS] if outlook else map(reason_of, shown))
        ],
    }
    columns = {name: cells for name, cells in every.items() if any(cells)}
    align = ["right" if name == "Attempts" else "left" for name in columns]
    table = html_table(columns, zip(*columns.values(), strict=True), align)
    return _section(f"{record.noun.title()}s", table + _more(_total(record) - len(shown), record.noun))


def _printed(record: RunRecord) -> str:
    rows = sorted(row for row, text in record.table.printed.copy().items() if plain(text))
    shown = [StepRecord(record.table, row) for row in rows[:MOST_RESULTS]]
    texts = (
        f"<div><b>{escape(line(record.title(s.name)))}</b></div>{_pre(clip(plain(s.printed), MOST_CHARACTERS))}"
        for s in shown
    )
    return _section("Printed", "".join(texts)) if shown else ""


def _faults(record: RunRecord) -> str:
    faults = consequential(record.faults)
    shown = faults[:MOST_STEPS]
    rows = ((timing(when(fault.now_s)), escape(f"{FAULT_MARK[fault.kind]} {line(fault.text)}")) for fault in shown)
    table = html_table(("At", "Fault"), rows, ["right", "left"])
    return _section("Faults", table + _more(len(faults) - MOST_STEPS, "fault")) if shown else ""


def _events(record: RunRecord) -> str:
    """Return the events as preformatted text. All of it differs between runs."""
    if len(record.table) > _CHARTED:
        return _section("Events", f"There are too many to show here: {_code_for(record, 'events')} has all.")
    rows = event_rows(record)
    mask = Mask()
    shown = [
        (
            duration(row.at_s),
            row.what,
            line(name_of(record, row.step) if row.step else "", 40),
            line(row.node or "", 40),
            line(mask.message(row.text), 120),
        )
        for row in rows[-_EVENTS:]
    ]
    told = text_table(shown, numeric=[False] * 5)
    cut = ""
    if len(rows) > _EVENTS:
        cut = f"(the last {_EVENTS} of {len(rows):,}: {_code_for(record, 'events')} has all)\n"
    return _section("Events", f'<pre style="margin:4px 0">{timing(cut + chr(10).join(told))}</pre>')


def _code_for(record: RunRecord, part: str) -> str:
    """Return the code for a table of a run. That of a cell need not be in a variable."""
    return f"run.{part}()" if record.cell is None else f"%mpreg run --only {part}"


def _times(record: RunRecord) -> str:
    steps = (StepRecord(record.table, row) for row in range(len(record.table)))
    if record.status is RunStatus.RUNNING or not any(step.ran_s is not None for step in steps):
        return ""
    if len(record.table) > _CHARTED:
        frame = _code_for(record, "frame")
        told = f"{len(record.table):,} steps are too many for a timeline here. Use {frame} for their times."
        return f'<div style="margin-top:8px">{told}</div>'
    charts = (("Timeline", timeline_svg(record)), ("Latency", latency_svg(record)))
    return "".join(
        _section(name, f'<img class="mpreg-timing" alt="{name} of the steps" src="{data_uri(chart)}">')
        for name, chart in charts
    )


def _hiding(static: str) -> str:
    rule = (
        ".jp-OutputArea-child:not(:has(.jp-OutputArea-output *))"
        f":has(~.jp-OutputArea-child :is({static})){{display:none}}"
    )
    return f'<link rel="stylesheet" href="data:text/css,{quote(rule)}">'


HIDE_WIDGET_ERRORS = _hiding(".mpreg-run-static,.mpreg-cluster-static")
"""Hides the messages "Loading widget..." and "Error displaying widget" of JupyterLab if there is no live view.

These messages are plain text, unlike all other outputs. Untrusted notebooks and GitHub remove this element. They would
display a `<style>` element as text.
"""


def note_html(text: str, found: Sequence[Alert] = (), charts: Mapping[str, SweepChart] = {}) -> str:
    """Return a line that stands for the live view above it in a saved notebook. It may be empty.

    Args:
        charts: Those of its loops, by their titles.
    """
    below = alerts_html(found) + "".join(_sweep(title, chart, has_title=True) for title, chart in charts.items())
    lines = without_math(escape(text).replace("\n", "<br>") + single_line(below))
    return f'<div class="mpreg-saved-note">{lines}{_hiding(".mpreg-saved-note")}</div>'


_MATH = re.compile(r"\$|\\(\(|\[|begin|(eq)?ref)")
"""Matches where MathJax starts to typeset: a dollar sign, an escaped bracket, an environment or a reference."""


def without_math(html: str) -> str:
    """Return HTML whose text is not typeset by MathJax, which reads "$5 and $10" as a formula. For all HTML outputs."""
    return f'<div class="tex2jax_ignore mathjax_ignore">{html}</div>' if _MATH.search(html) else html


def single_line(html: str) -> str:
    """Return the HTML on a single line, with the line breaks in its text encoded.

    In Markdown, an empty line ends an HTML block, and the rest would be parsed as Markdown.
    """
    return html.replace("\n", "&#10;")


def runs_frame(runs: Sequence[RunRecord]) -> pd.DataFrame:
    """Return one row per run: name, began, status, steps, done, failed, seconds (NaN while it is in progress)."""
    return data_frame(
        ((whole(r.name), _time(r), r.status.value, _total(r), _done(r), len(r.failed), r.duration_s) for r in runs),
        name="string",
        began="datetime64[s]",
        status=RunStatus,
        steps="int64",
        done="int64",
        failed="int64",
        seconds="float64",
    )


def runs_text(runs: Sequence[RunRecord]) -> str:
    """Return one line per run, without data that differs between executions."""
    lines = [f"Runs({counted(len(runs), 'run')})"]
    for number, record in enumerate(runs):
        lines.append(
            f"  {number:>2}  {MARK[StepStatus(record.status)]} {record.status:<9}  {run_name(record)}  {record.summary}"
        )
    return "\n".join(lines)


def runs_html(runs: Sequence[RunRecord]) -> str:
    """Return a table with one row per run, newest last. Durations are marked as times."""
    if not runs:
        return "<div>No runs yet</div>"
    columns = ("", "Name", "Began", "State", "Steps", "Took", "Failed")
    table = html_table(columns, map(_row, count(), runs), ["left"] * 7)
    return f"<div><b>{counted(len(runs), 'run')}</b></div>{without_math(table)}"


def _row(number: int, record: RunRecord) -> Iterable[str]:
    return (
        str(number),
        escape(run_name(record)),
        "" if (time := _time(record)) is None else timing(f"{time:%d %b, %H:%M}"),
        f"{MARK[StepStatus(record.status)]} {record.status}",
        f"{_done(record):,} of {_total(record):,} done",
        "" if record.duration_s is None else timing(duration(record.duration_s)),
        escape(listed((line(step.name, 40) for step in record.failed), 3)),
    )


def run_name(record: RunRecord) -> str:
    """Return the name of a run, or the names of its first steps and fan-outs."""
    if record.name:
        return line(record.name, 60)
    group_of = {step: group.name for group in record.groups for step in group.steps}
    return listed(dict.fromkeys(line(group_of.get(step, step), 30) for step in record.table.names), 4)


def _time(record: RunRecord) -> datetime | None:
    """Return when a run began, in the time zone of this machine."""
    if record.began_at is None:
        return None
    return datetime.fromtimestamp(int(record.began_at), UTC).astimezone().replace(tzinfo=None)


def _total(record: RunRecord) -> int:
    return record.total if isinstance(record, IterationsRecord) else len(record.table)


def _done(record: RunRecord) -> int:
    if isinstance(record, IterationsRecord):
        return record.log.done
    return sum(step.status.succeeded for step in record.steps.values())
