"""The figures and the views of a load test, from numbers alone."""

import math
import random
import tracemalloc
from xml.etree import ElementTree

import numpy as np
import pytest
from msgspec.structs import replace

from mpreg_lab.load import charts, graph, reports, statistics
from mpreg_lab.load.account import Demands, NodeFacts, Parts
from mpreg_lab.load.findings import finding, share_text
from mpreg_lab.load.plan import load_plan
from mpreg_lab.load.statistics import OK, Example, LevelTally, Measurement, Requests, Series
from mpreg_lab.workflow.record import FaultKind, FaultNote, RunRecord, RunStatus, StepTable


class Load:
    """A test whose requests are given by hand."""

    def __init__(self, callers=(1,), seconds=10, expect=()):
        self.plan = load_plan(callers, None, seconds, 0, 30, expect)
        self.requests = Requests()
        self.series = Series(self.requests, self.plan.total_s)
        self.tally = LevelTally(self.plan, self.plan.levels[0], self.requests, 0, seconds, math.inf)

    def add(self, latencies_s, per_second=100, outcome=OK):
        for latency_s in latencies_s:
            self.tally.add(len(self.requests), len(self.requests) / per_second, latency_s, 0, outcome)

    def measured(self, now_s, *, has_ended=True):
        self.tally.is_closed = has_ended
        levels = (self.tally.figures(now_s, is_exact=has_ended),)
        status = RunStatus.DONE if has_ended else RunStatus.RUNNING
        points = self.series.points(now_s, has_ended=has_ended)
        return Measurement("", self.plan, status, "", now_s, levels, None, points, (), None, None, ())


def test_final_percentiles_are_those_of_numpy():
    latencies_s = [random.Random(number).expovariate(10) for number in range(5000)]
    load = Load(expect="p99.9<1s")
    load.add(latencies_s)

    found = load.measured(50).levels[0].latencies_s

    assert found == pytest.approx({rank: np.percentile(latencies_s, rank) for rank in (50, 95, 99, 99.9, 100)})


@pytest.mark.parametrize(("failures", "p95_s"), [(4, 0.1), (6, math.inf)])
def test_a_percentile_is_infinite_if_the_failures_reach_it(failures, p95_s):
    load = Load()
    load.add([0.1] * (100 - failures))
    load.add([0.001] * failures, outcome="ValueError")

    assert load.measured(1).levels[0].latencies_s == {50: 0.1, 95: p95_s, 99: math.inf, 100: math.inf}


def test_rare_kinds_of_errors_are_counted_together():
    load = Load()
    for outcome in [f"Error{number}" for number in range(30)] + ["timeout"]:
        load.add([0.1], outcome=outcome)

    failed = load.measured(1).failed

    assert (len(failed), failed["other errors"], failed["timeout"]) == (22, 10, 1)


def test_the_points_have_each_request_once_however_long_the_test_takes():
    load = Load(seconds=1)
    load.add([0.1] * 3000)

    points = load.measured(30).points

    assert 50 <= len(points) <= 101
    assert [point.calls_per_s for point in points] == pytest.approx([100] * len(points), rel=0.06)


def test_neither_an_update_nor_much_memory_grows_with_the_requests(monkeypatch):
    def update(per_second):
        """Return how many latencies an update sorts, and its bytes."""
        load = Load()
        load.add([0.01] * 9 * per_second, per_second)
        load.measured(9, has_ended=False)
        sorted_ones.clear()
        measured = load.measured(9.1, has_ended=False)
        return sum(sorted_ones), len(str(reports.pictures(measured)) + str(reports.table(measured)))

    sorted_ones, percentiles = [], statistics.percentiles
    monkeypatch.setattr(statistics, "percentiles", lambda *args: sorted_ones.append(len(args[0])) or percentiles(*args))
    (few, few_bytes), (many, many_bytes) = update(1000), update(10_000)
    load = Load()
    tracemalloc.start()
    try:
        load.add([0.01] * 10_000)
        grown_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert max(few, many) <= 2000
    assert many_bytes < 1.1 * few_bytes
    assert grown_bytes / 10_000 < 30


@pytest.mark.parametrize(
    ("rates", "sentence"),
    [
        ((20, 35, 40), "Throughput still rises at 4 callers, to 40 per second."),
        ((20, 36, 40), "Throughput levels off at 40 per second from 2 callers."),
        ((20, 40, 30), "Throughput levels off at 40 per second from 2 callers."),
        ((20, 40, 29), "Throughput peaks at 40 per second with 2 callers, and falls to 29 with 4 callers."),
    ],
)
def test_the_finding_describes_the_curve(rates, sentence):
    load = Load(callers=(1, 2, 4))
    load.add([0.1])
    measured = load.measured(1)
    levels = [
        replace(measured.levels[0], level=level, calls_per_s=rate)
        for level, rate in zip(load.plan.levels, rates, strict=True)
    ]

    assert finding(replace(measured, levels=tuple(levels))).startswith(sentence)


def test_a_few_failures_are_not_rounded_to_none():
    assert [share_text(part, 10_000) for part in (0, 1, 150, 9999, 10_000)] == ["0%", "<0.1%", "1.5%", ">99.9%", "100%"]


def test_the_texts_of_users_stay_text():
    text = '<b a="1">\x1b[31m&'
    load = Load(callers=(1, 2))
    load.add([0.1] * 5)
    load.add([0.1], outcome=text)
    times = load.tally.ledger.step("step", text, (), lambda *_: Demands()).on(text)
    load.tally.ledger.add_call(times, 0.1, 10, Parts(), 0.09, 0.01, 0)
    record = RunRecord(StepTable(["step"], [text], [()], [()]))
    faults = (FaultNote(0.5, FaultKind.KILL, text),)
    measured = replace(
        load.measured(1), name=text, graph=record, faults=faults, failures=(Example(text, 0, record, text),)
    )

    (level,) = measured.levels
    measured = replace(measured, levels=(replace(level, account=replace(level.account, nodes=(NodeFacts(text, 1),))),))

    assert "<b a" not in reports.document(measured)
    assert "<b a" not in reports.html(measured) + reports.comparison_html({text: measured, "b": measured})
    assert "\x1b" not in reports.text(measured)
    for svg in (
        charts.both_svg(measured),
        graph.graph_svg(measured, 900, has_tips=True),
        charts.comparison_svg({text: measured, "": measured}),
    ):
        assert any('<b a="1">' in each for each in ElementTree.fromstring(svg).itertext())
