"""How faults are displayed: in the timeline, as a table, and in the texts of affected steps."""

import json

import pytest

from mpreg_lab.types import NodeName, StepName
from mpreg_lab.view.drawing.charts import fault_bands, fault_before, fault_rows, outages, timeline, timeline_svg, when
from mpreg_lab.view.reports.files import trace
from mpreg_lab.view.reports.html import run_html
from mpreg_lab.view.reports.state import detail
from mpreg_lab.view.reports.text import run_text
from mpreg_lab.view.summaries.tables import faults_frame
from tests.support import events
from tests.support.events import Opened

from . import runs


def record_of(*faults):
    return events.record_of([Opened(0.0, (runs.plan("s"),)), *faults])


def test_a_lasting_fault_is_a_band_and_any_other_a_point_in_time():
    bands = {band.kind.value: (band.start_s, band.end_s) for band in fault_bands(runs.faulty(), 0.1)}

    assert bands == {
        "delay": (0.0, 0.1),
        "kill": (0.030, 0.050),
        "lost": (0.031, 0.031),
        "restart": (0.050, 0.050),
        "back": (0.052, 0.052),
    }


def test_faults_repairs_and_observations_have_different_marks_and_colours():
    bands = {band.kind.value: (band.mark, band.tone.value) for band in fault_bands(runs.faulty(), 0.1)}

    assert bands["kill"] == ("✕", "failed")
    assert bands["restart"] == ("↻", "done")
    assert bands["lost"] == ("!", "cancelled")


def test_overlapping_texts_are_in_separate_rows():
    together = record_of(*(runs.fault(1.0, "kill", "a very unfortunate node killed", name) for name in "abc"))
    apart = record_of(runs.fault(0.0, "kill", "a killed", "a"), runs.fault(8.0, "heal", "healed"))

    assert [band.row for band in fault_bands(together, 10.0)] == [0, 1, 2]
    assert fault_rows(fault_bands(together, 10.0)) == 3
    assert [band.row for band in fault_bands(apart, 10.0)] == [0, 1]
    mended = record_of(*apart.faults[:1], runs.fault(3.0, "restart", "a restarted", "a"), *apart.faults[1:])
    assert [band.row for band in fault_bands(mended, 10.0)] == [0, 0, 0]


def test_texts_of_late_faults_are_left_of_their_mark():
    first, last = fault_bands(record_of(runs.fault(0.0, "heal", "healed"), runs.fault(9.9, "kill", "a killed")), 10.0)

    assert (first.before, last.before) == (False, True)


def test_very_many_faults_take_no_more_than_a_few_rows():
    many = record_of(*(runs.fault(1.0, "cut", f"a-{i} cut", "a", str(i)) for i in range(100)))

    assert fault_rows(fault_bands(many, 10.0)) == 12


@pytest.mark.parametrize(
    ("kinds", "expected"),
    [
        ([("pause", 1.0), ("resume", 2.0)], [("paused", 1.0, 2.0)]),
        ([("kill", 1.0), ("lost", 1.1), ("restart", 3.0), ("back", 3.1)], [("dead", 1.0, 3.0)]),
        ([("lost", 1.0), ("back", 2.0)], [("lost", 1.0, 2.0)]),
        ([("pause", 1.0), ("kill", 2.0)], [("paused", 1.0, 2.0), ("dead", 2.0, 10.0)]),
        ([("pause", -5.0), ("lost", 1.0), ("resume", 4.0), ("back", 4.5)], [("paused", 0.0, 4.0)]),
        ([("restart", 1.0), ("back", 2.0)], []),
        ([("renew", 1.0), ("lost", 2.0)], [("restarting", 1.0, 2.0), ("lost", 2.0, 10.0)]),
    ],
)
def test_an_outage_lasts_until_the_node_is_available_again(kinds, expected):
    record = record_of(*(runs.fault(at_s, kind, kind, "a") for kind, at_s in kinds))

    assert [(o.kind, o.start_s, o.end_s) for o in outages(record, NodeName("a"), 10.0)] == expected
    assert outages(record, NodeName("b"), 10.0) == ()


def test_the_timeline_shows_faults_and_the_outages_of_each_node():
    drawn = timeline(runs.faulty())

    assert len(drawn.faults) == 5
    assert [[o.kind for o in lane.outages] for lane in drawn.lanes] == [[], [], ["dead"]]


def test_a_lost_attempt_names_the_fault_of_its_node():
    record = runs.faulty()
    clean = record.steps[StepName("clean")]

    assert fault_before(record, clean.earlier[0]) == "process killed"
    assert fault_before(record, clean) == ""
    assert fault_before(runs.failed(), runs.failed().steps[StepName("clean")]) == ""
    first = detail(record, {})["steps"]["1"]["attempts"][0]
    assert (first["number"], first["node"]) == (1, "process")
    assert first["outcome"] == "after process killed: NodeLostError: node 'process' went away"


def test_faults_are_described_in_all_outputs():
    record = runs.faulty()

    for text in ("✕ process killed", "↻ process restarted", "◷ ingest-process delayed by 0.01 s"):
        assert text in timeline_svg(record)
        assert text in run_text(record, {})
        assert text in run_html(record, {})
    assert "1.50 s before  ◷ ingest-process delayed by 0.01 s" in run_text(record, {})
    assert "Faults" not in run_text(runs.pipeline(), {})
    assert "Faults" not in run_html(runs.pipeline(), {})


def test_suspicions_without_consequences_are_not_shown():
    busy = [runs.fault(i / 10, "suspected", f"a suspects b{i % 3}", f"b{i % 3}") for i in range(12)]
    lost = [runs.fault(2.0, "suspected", "a suspects c", "c"), runs.fault(3.0, "lost", "a lost c", "c")]
    healthy, record = record_of(*busy), record_of(*busy, *lost)

    assert timeline(healthy).faults == ()
    assert [band.text for band in fault_bands(record, 10.0)] == ["a suspects c", "a lost c"]
    assert list(faults_frame(record)["text"]) == ["a suspects c", "a lost c"]
    for text in (run_text(healthy, {}), run_html(healthy, {})):
        assert "Faults" not in text


def test_faults_are_a_table():
    table = faults_frame(runs.faulty())

    assert list(table.columns) == ["at_s", "kind", "nodes", "text"]
    assert list(table["kind"]) == ["delay", "kill", "lost", "restart", "back"]
    assert table.loc[0, "nodes"] == "ingest process"
    assert len(faults_frame(runs.pipeline())) == 0


def test_times_of_faults_are_relative_to_the_start_of_the_run():
    assert (when(1.24), when(-0.5)) == ("1.24 s", "500 ms before")


def test_a_trace_has_the_faults_as_a_process_of_their_own():
    events = [event for event in json.loads(trace(runs.faulty()))["traceEvents"] if event["pid"] == 0]

    assert events[0]["args"] == {"name": "faults"}
    killed = next(event for event in events if event["name"] == "process killed")
    assert (killed["ph"], killed["cat"], killed["ts"], killed["dur"]) == ("X", "kill", 30_000.0, 20_000.0)
    assert all(event["pid"] for event in json.loads(trace(runs.pipeline()))["traceEvents"])
