"""The output that is stored in notebooks and printed in terminals."""

import base64
import re
from html.parser import HTMLParser
from xml.etree import ElementTree

import pandas as pd
import pytest
from IPython.display import HTML
from matplotlib.figure import Figure

from mpreg_lab.client.history import SavedRun
from mpreg_lab.types import FunctionName, NodeName, StepName
from mpreg_lab.view.drawing.charts import timeline_svg
from mpreg_lab.view.drawing.latency_svg import latency_svg
from mpreg_lab.view.reports.html import run_html
from mpreg_lab.view.reports.text import graph_rows, run_text
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import Failure, RunRecord, RunStatus, StepPlan
from tests.support.each import each
from tests.support.events import Ended, Failed, Finished, Opened, happen, record_of, write
from tests.support.hostile import HOSTILE
from tests.view import runs

TIMING = re.compile(r'<img class="mpreg-timing" alt="[^"]*" src="[^"]*">|<span class="mpreg-timing">[^<]*</span>')


class Tags(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.seen: dict[str, set[str]] = {}

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.seen.setdefault(tag, set()).update(name for name, _ in attrs)


def hostile_run(text: str) -> RunRecord:
    record = record_of([Opened(0.0, (runs.plan(text, text), runs.plan("ok", text, text, resources=(text,))))])
    happen(record, Finished(0.2, text, text, 1, 0.0, 0.0, 0.1, 0.2, text))  # type: ignore[arg-type]
    happen(record, runs.fault(0.25, "kill", text, text))
    happen(record, Failed(0.3, "ok", Failure(text, text, text), text, 1, 0.2, 0.2, 0.21, 0.3, text))  # type: ignore[arg-type]
    return record


@each("text", HOSTILE)
def test_html_has_only_our_elements(text):
    tags = Tags()
    tags.feed(run_html(hostile_run(text), {text: text, "t": [{text: text}]}))

    assert set(tags.seen) <= {
        "div", "b", "small", "img", "pre", "span", "details", "summary", "table", "thead", "tbody", "tr", "th", "td",
        "link",
    }  # fmt: skip
    assert set().union(*tags.seen.values()) <= {"class", "style", "alt", "src", "rel", "href"}


@each("text", HOSTILE)
def test_charts_are_well_formed(text):
    for draw in (timeline_svg, latency_svg):
        root = ElementTree.fromstring(draw(hostile_run(text)).encode())
        assert {node.tag.rpartition("}")[2] for node in root.iter()} <= {
            "svg",
            "title",
            "style",
            "path",
            "text",
            "rect",
        }


@each("text", HOSTILE)
def test_terminals_get_no_control_characters(text):
    shown = run_text(hostile_run(text), {text: text})

    assert not re.search("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e]", shown)
    assert shown.encode()


def test_two_runs_differ_only_in_marked_places():
    quick, slow = (record_of(runs.pipeline_events(took_s)) for took_s in ((0.1,) * 4, (3, 1, 2, 1)))

    first, second = (run_html(record, runs.RESULTS) for record in (quick, slow))

    assert first != second
    assert TIMING.sub("", first) == TIMING.sub("", second)


def test_the_picture_says_what_it_shows():
    assert 'alt="Dependency graph: rows done, clean failed, summary skipped, report skipped"' in run_html(
        runs.failed(), {}
    )


def test_images_are_svg_within_the_text():
    sources = re.findall(r'src="([^"]*)"', run_html(runs.pipeline(), {}))

    assert len(sources) == 3
    for source in sources:
        kind, _, encoded = source.partition(",")
        assert kind == "data:image/svg+xml;base64"
        assert ElementTree.fromstring(base64.b64decode(encoded)).tag.endswith("svg")


def test_forty_steps_add_less_than_60_kilobytes():
    assert len(run_html(runs.fan(38), {"scores": list(range(38))})) < 60_000


def test_errors_name_step_message_and_frames():
    html = run_html(runs.failed(), {})

    assert "ValueError" in html
    assert "could not convert string to float: &#x27;n/a&#x27;" in html
    assert "line 9, in tidy" in html


@pytest.mark.parametrize("record", [RunRecord(), runs.running(), runs.fan(3, ended=False), runs.fan(500)])
def test_every_state_can_be_shown(record):
    assert run_html(record, {}).startswith('<div class="mpreg-run-static">')
    assert run_text(record, {})


@pytest.mark.parametrize("width", [60, 80, 120])
@pytest.mark.parametrize("record", [runs.pipeline(), runs.failed(), runs.fan(5), runs.fan(100)])
def test_no_line_of_text_is_too_long(record, width):
    assert max(map(len, run_text(record, runs.RESULTS, width).splitlines())) <= width


def test_coloured_text_has_the_same_characters():
    plain = run_text(runs.failed(), runs.RESULTS)

    assert re.sub("\x1b\\[\\d+m", "", run_text(runs.failed(), runs.RESULTS, colour=True)) == plain


def graph_of(record: RunRecord) -> list[str]:
    """The lines of the graph, which is the second section."""
    return run_text(record, {}).split("\n\n")[1].splitlines()


def test_a_chain_is_drawn_as_a_line():
    assert graph_of(runs.pipeline())[:3] == [
        "✓  rows     parse_csv      @ csv-parser",
        "│",
        "✓  clean    clean_rows     @ data-cleaner",
    ]


def test_a_fan_out_is_drawn_with_branches():
    rows = graph_rows(4, [(0, 1), (0, 2), (1, 3), (2, 3)])

    assert rows is not None
    assert [(row.lanes, row.box) for row in rows] == [
        ("*", 0),
        ("├─╮", None),
        ("* │", 1),
        ("│ │", None),
        ("│ *", 2),
        ("├─╯", None),
        ("*", 3),
    ]


def test_steps_without_edges_are_drawn_separately():
    rows = graph_rows(2, [])

    assert rows is not None
    assert [row.lanes for row in rows] == ["*", "", "*"]


def test_a_graph_too_wide_to_draw_is_a_list():
    names = [f"x{i}" for i in range(30)]
    record = record_of([Opened(0.0, (*(runs.plan(n) for n in names), runs.plan("all", "f", *names)))])

    assert graph_rows(31, [(i, 30) for i in range(30)]) is None
    assert graph_of(record)[-1] == "○ all  f  ← x0, x1, x2, x3 and 26 more"


def test_a_huge_run_is_saved_without_a_bar_for_each_step():
    plans = tuple(StepPlan(StepName(f"s{i}"), FunctionName("f")) for i in range(5000))
    finished = [Finished(1.0, plan.name, NodeName("n"), 1, 0.0, 0.0, 0.1, 0.2) for plan in plans]
    record = record_of([Opened(0.0, plans), *finished, Ended(1.0, RunStatus.DONE)])

    html = run_html(record, {})

    assert "5,000 steps are too many for a timeline" in html
    assert "mpreg-timing" in html
    assert 'alt="Timeline' not in html


def test_the_plan_of_a_run_says_that_it_was_not_run():
    html = run_html(record_of([Opened(0.0, runs.PIPELINE)]), {}, begun=False)

    assert "<b>4 steps, not run</b>" in html
    assert "0 of 4" not in html
    assert "Events" not in html


def test_events_are_in_columns_and_only_the_last_ones_of_a_long_list_are_displayed():
    assert "failed   clean    process  attempt 1: ValueError" in run_html(runs.failed(), {})
    assert "(the last 50 of " in run_html(runs.fan(100), {})


def test_the_text_shows_what_steps_printed():
    record = runs.failed()
    write(record, "rows", printed="".join(f"line {i}\n" for i in range(25)))
    text = run_text(record, {})

    assert "rows printed\n  … 5 more lines above\n  line 5\n" in text
    assert "  line 24\n" in text


def test_a_run_is_one_html_document_with_tables_and_figures():
    figure = Figure()
    figure.subplots().plot([1, 2])
    results = {
        "rows": pd.DataFrame({"x": [1, 2]}),
        "plot": figure,
        "plots": [{"city": "a", "plot": figure}, {"city": "b", "plot": figure}],
        "note": "<b>plain</b>",
        "own": HTML("<i>2</i>"),
    }

    page = SavedRun(runs.pipeline(), results).to_html()

    assert page.startswith("<!doctype html>")
    assert re.search(r'<iframe sandbox height="\d+" srcdoc="[^"]*&lt;i&gt;2&lt;/i&gt;', page)
    assert '<td style="text-align:right">2</td>' in page
    assert '<img alt="plot" src="data:image/png;base64,' in page
    assert page.count('<img alt="plots" src="data:image/png;base64,') == 2
    assert "&lt;b&gt;plain&lt;/b&gt;" in page
    assert re.findall(r'(?:src|href)="(?!data:)[^"]*"', page) == []


def test_all_figures_among_the_results_are_shown():
    results = {"figure": Figure(), "axes": Figure().subplots(), "figures": [Figure(), Figure()], "text": "x"}

    shown = run_html(runs.pipeline(), results)

    assert re.findall(r'<img alt="(\w+)" src="data:image/png', shown) == ["figure", "axes", "figures", "figures"]


def test_the_result_of_a_sweep_is_a_table_of_its_parameters():
    record = runs.fan(2)
    (group,) = record.groups
    record.groups = (Group(group.name, group.steps, {"model": ("svc", "tree")}),)

    shown = run_html(record, {"scores": [0.5, {"loss": 2}]})

    assert re.findall(r"<t[hd] [^>]*>(.*?)</t[hd]>", shown)[:9] == [
        *("model", "result", "loss"),
        *("svc", "0.5", ""),
        *("tree", "", "2"),
    ]
    assert "scores[1] (tree)" in shown


def test_the_table_of_a_sweep_has_all_rows():
    record = runs.fan(60)
    (group,) = record.groups
    record.groups = (Group(group.name, group.steps, {"depth": tuple(range(60))}),)

    shown = run_html(record, {"scores": [f"score {i}" for i in range(60)]})

    assert re.findall(r">(score \d+)</td>", shown) == [f"score {i}" for i in range(60)]
    assert "Only the beginning" not in shown


def test_the_text_shows_how_busy_each_node_was():
    text = run_text(runs.pipeline(), {}, 80)

    head, *lanes = next(part for part in text.split("\n\n") if part.startswith("Timeline")).splitlines()
    assert head.endswith("busy")
    assert len(lanes) == len({step.node for step in runs.pipeline().steps.values()})
    assert all(re.search(r"█.* \d+%$", lane) for lane in lanes)
