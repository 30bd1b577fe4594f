"""A load test as a table, as text for a terminal, and as HTML that a saved notebook shows without a kernel."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from html import escape
from typing import TYPE_CHECKING

from mpreg_lab.view.drawing.charts import FAULT_MARK
from mpreg_lab.view.formats.style import counted, duration, line, listed, text_table
from mpreg_lab.view.formats.values import data_uri
from mpreg_lab.view.reports.html import (
    HIDE_WIDGET_ERRORS,
    added_part,
    html_table,
    origin_html,
    page,
    single_line,
    without_math,
)
from mpreg_lab.view.summaries.tables import data_frame
from mpreg_lab.workflow.record import RunStatus
from mpreg_lab.workflow.steps.masking import Mask

from .changes import changes
from .charts import COURSE_PX, CURVE_PX, comparison_svg, course_svg, curve_svg, has_curve
from .findings import finding, latency_text, notes, per_second, probe_text, share_text
from .graph import graph_svg
from .plan import Limit
from .statistics import NOT_SENT, RANKS, TIMEOUT, Example, LevelFigures, Measurement, Requests

if TYPE_CHECKING:
    from pandas import DataFrame

_WIDTH = 100
_MOST_FAULTS = 12
PAGE_PX = COURSE_PX + CURVE_PX
_SIDE_BY_SIDE_PX = 760
_COURSE = "Requests over time"
_CURVE = "Latency against throughput"
_WAITS = "Where requests wait"
_PHONE_PX = 360
_LEAST_WAITS_PX = 700
_PAGE_STYLE = (
    "<style>svg{max-width:100%;height:auto;vertical-align:top}.tip:hover{fill:#8882}.narrow{display:none}"
    f"@media(max-width:{_LEAST_WAITS_PX}px){{.wide{{display:none}}.narrow{{display:block}}}}</style>"
)


def headline(measured: Measurement) -> str:
    """Return the title of a test."""
    return f"Load test of {line(measured.name, 60)}" if measured.name else "Load test"


def progress(measured: Measurement) -> str:
    """Return how far the test is, or how much it has done."""
    done = f"{counted(measured.calls, 'request')} in {duration(measured.now_s)}"
    if measured.status is not RunStatus.RUNNING:
        return done if measured.levels else "nothing was measured"
    if measured.current is None:
        return "warming up"
    has_begun = bool(measured.levels) and measured.levels[-1].level == measured.current
    number = len(measured.levels) + (not has_begun)
    which = f"probe {number}" if measured.plan.searches else f"level {number} of {len(measured.plan.levels)}"
    return f"{measured.current}, {which} · {done}"


def table(measured: Measurement) -> list[list[str]]:
    """Return the names of the columns, and a row for each level."""
    plan = measured.plan
    first = "rate" if plan.has_rates else "callers"
    columns = [first, "requests", "failed", "per second", *(f"p{rank}" for rank in RANKS), "max"]
    rows = [
        [
            f"{figures.level.amount:,g}",
            f"{figures.calls:,}",
            f"{figures.errors:,} ({share_text(figures.errors, figures.calls)})" if figures.errors else "0",
            per_second(figures.calls_per_s),
            *(latency_text(figures.latencies_s[rank]) + "*" * figures.has_too_few(rank) for rank in (*RANKS, 100)),
        ]
        for figures in measured.levels
    ]
    if not plan.limits and not plan.searches:
        return [columns, *rows]
    verdicts = [probe_text(measured, figures) for figures in measured.levels]
    return [[*columns, "limits"], *([*row, verdict] for row, verdict in zip(rows, verdicts, strict=True))]


def examples(measured: Measurement) -> list[tuple[str, Example]]:
    """Return the requests that have a record, each after its title."""
    found = []
    if (slowest := measured.slowest) is not None:
        found.append((f"Slowest request: {duration(slowest.latency_s)}", slowest))
    for example in measured.failures:
        message = f": {line(Mask().message(example.message), 90)}" if example.message else ""
        found.append((f"First {line(example.outcome, 40)}{message}", example))
    return found


def pictures(measured: Measurement, width: float = PAGE_PX, *, has_tips: bool = False) -> dict[str, str]:
    """Return the charts for a page of this width as SVG, by the texts that describe them."""
    if not measured.levels:
        return {}
    faults = listed((line(fault.text) for fault in measured.faults), _MOST_FAULTS)
    is_beside = has_curve(measured) and width >= _SIDE_BY_SIDE_PX
    course_px = round(width * COURSE_PX / PAGE_PX) if is_beside else width
    curve_px = width - course_px if is_beside else width
    drawn = {
        _COURSE + (f", with {faults}" if faults else ""): course_svg(measured, course_px, has_tips=has_tips),
        _CURVE: curve_svg(measured, curve_px, has_tips=has_tips) if has_curve(measured) else "",
        _WAITS: graph_svg(measured, width, has_tips=has_tips),
    }
    return {text: svg for text, svg in drawn.items() if svg}


def _events(measured: Measurement) -> list[str]:
    faults = measured.faults
    lines = [f"{FAULT_MARK[each.kind]} {each.now_s:.1f} s: {line(each.text)}" for each in faults[:_MOST_FAULTS]]
    if len(faults) > _MOST_FAULTS:
        lines.append(f"and {counted(len(faults) - _MOST_FAULTS, 'more fault')}")
    return lines + [title for title, example in examples(measured) if example is not measured.slowest]


def text(measured: Measurement) -> str:
    """Return the finding and the table."""
    lines = [f"{headline(measured)}: {progress(measured)}", *textwrap.wrap(finding(measured), _WIDTH)]
    if measured.levels:
        rows = table(measured)
        lines += ["", *text_table(rows, numeric=[True] * len(rows[0]))]
    if below := notes(measured) + _events(measured):
        lines += ["", *below]
    return "\n".join(lines)


def html(measured: Measurement) -> str:
    """Return all that the live view shows."""
    head = f"<div><b>{escape(headline(measured))}</b> {escape(progress(measured))}</div>"
    return _saved(head + _paragraph(finding(measured)) + _images(pictures(measured)) + _details(measured))


def document(measured: Measurement) -> str:
    """Return the same as an HTML document. Its charts are part of it, so that they can show their values."""
    title = escape(headline(measured))
    origin = origin_html(measured.began_at, measured.source)
    head = f"<header><h1>{title}</h1><p>{escape(progress(measured))}</p>{origin}</header>"
    # The page has no script that could draw them again, and the text of a scaled chart is too small for a phone.
    charts = "".join(
        f'<div class="{kind}">{"".join(pictures(measured, width, has_tips=True).values())}</div>'
        for kind, width in {"wide": PAGE_PX, "narrow": _PHONE_PX}.items()
    )
    return page(title, f"{_PAGE_STYLE}{head}{_paragraph(finding(measured))}{charts}{_details(measured)}")


def comparison_text(tests: Mapping[str, Measurement]) -> str:
    """Return the changes between some tests, and the text of each after its name."""
    head = f"Load tests compared: {changes(list(tests.values()))}"
    return "\n\n".join([head, *(f"{line(name)}\n{text(measured)}" for name, measured in tests.items())])


def comparison_html(tests: Mapping[str, Measurement]) -> str:
    """Return the same with a chart of all."""
    parts = [f"<div><b>Load tests compared:</b> {escape(changes(list(tests.values())))}</div>"]
    parts.append(f'<div><img alt="{_CURVE}" style="max-width:100%" src="{data_uri(comparison_svg(tests))}"></div>')
    for name, measured in tests.items():
        parts += [f'<div style="margin-top:8px"><b>{escape(line(name))}</b>: {escape(finding(measured))}</div>']
        parts += [_details(measured)]
    return _saved("".join(parts))


def comparison_document(tests: Mapping[str, Measurement]) -> str:
    """Return the same as an HTML document, with the date and the source of each test."""
    parts = [f"{_PAGE_STYLE}<header><h1>Load tests compared</h1></header>"]
    said = changes(list(tests.values()))
    parts += [_paragraph(said[:1].upper() + said[1:]), f"<div>{comparison_svg(tests)}</div>"]
    for name, measured in tests.items():
        parts += [f"<header><h2>{escape(line(name))}</h2>{origin_html(measured.began_at, measured.source)}</header>"]
        parts += [_paragraph(finding(measured)), _details(measured)]
    return page("Load tests compared", "".join(parts))


def _paragraph(words: str) -> str:
    return f'<div style="margin:4px 0">{escape(words)}</div>'


def _images(charts: Mapping[str, str]) -> str:
    """Return images that scale with the cell. An untrusted notebook would remove SVG elements."""
    images = []
    for told, svg in charts.items():
        share = 1.0
        if _CURVE in charts and told.startswith((_COURSE, _CURVE)):
            share = (CURVE_PX if told == _CURVE else COURSE_PX) / PAGE_PX
        least_px = _LEAST_WAITS_PX if told == _WAITS else min(300, round(share * PAGE_PX))
        style = f"width:{math.floor(100 * share)}%;min-width:{least_px}px;vertical-align:top"
        image = f'<img alt="{escape(told)}" style="{style}" src="{data_uri(svg)}">'
        images.append(f'<div style="overflow:auto">{image}</div>' if told == _WAITS else image)
    return f'<div style="max-width:{round(1.3 * PAGE_PX)}px">{"".join(images)}</div>'


def _details(measured: Measurement) -> str:
    columns, *rows = table(measured)
    cells = html_table(columns, (map(escape, row) for row in rows), ["right"] * len(columns)) if rows else ""
    below = "".join(f"<div><small>{escape(each)}</small></div>" for each in notes(measured) + _events(measured))
    return f'<div style="overflow:auto">{cells}</div>{below}'


def _saved(body: str) -> str:
    """Mark an output as one that nbval does not compare, and that the live view above it hides."""
    inner = added_part(f'<div class="mpreg-load-test-static">{without_math(body)}</div>')
    return single_line(f'<div class="mpreg-run-static">{inner}{HIDE_WIDGET_ERRORS}</div>')


def levels_frame(tests: Mapping[str, Measurement]) -> DataFrame:
    """Return the columns of `LoadResult.frame` after the name of the test."""
    return data_frame(
        (
            (name, *_level_row(each, measured.plan.limits))
            for name, measured in tests.items()
            for each in measured.levels
        ),
        test="string",
        callers="Int64",
        rate="float64",
        calls="int64",
        errors="int64",
        **dict.fromkeys(("calls_per_s", "p50_s", "p95_s", "p99_s", "max_s"), "float64"),
        timeouts="int64",
        not_sent="int64",
        too_few="string",
        generator_limited="bool",
        complete="bool",
        meets_limits="boolean",
        keeps_up="boolean",
    )


def _level_row(figures: LevelFigures, limits: Sequence[Limit]) -> tuple[object, ...]:
    return (
        *(figures.level.callers, figures.level.rate, figures.calls, figures.errors, figures.calls_per_s),
        *(figures.latencies_s[rank] for rank in (*RANKS, 100)),
        *(figures.failures.get(outcome, 0) for outcome in (TIMEOUT, NOT_SENT)),
        " ".join(f"p{rank}" for rank in RANKS if figures.has_too_few(rank)),
        figures.is_generator_limited,
        figures.is_complete,
        not figures.missed(limits) if limits and figures.is_complete else None,
        figures.is_kept if figures.level.rate and figures.is_complete else None,
    )


def requests_frame(measured: Measurement, requests: Requests) -> DataFrame:
    """See `LoadResult.requests`."""

    def rows() -> Iterator[tuple[object, ...]]:
        for figures in measured.levels:
            level = figures.level
            for row in figures.rows:
                ended_s, latency_s, late_s = requests.ended_s[row], requests.latency_s[row], requests.late_s[row]
                began_s = ended_s - (late_s if math.isnan(latency_s) else latency_s)
                outcome = requests.outcomes[requests.outcome[row]]
                yield requests.number[row], level.callers, level.rate, began_s, latency_s, late_s, outcome

    frame = data_frame(
        rows(),
        number="int64",
        callers="Int64",
        rate="float64",
        **dict.fromkeys(("began_s", "latency_s", "late_s"), "float64"),
        outcome=requests.outcomes,
    )
    return frame.sort_values("number", ignore_index=True)
