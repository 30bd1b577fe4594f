"""Comparisons of two runs."""

from __future__ import annotations

import random
import re
from typing import Any
from xml.etree import ElementTree

import pytest
from msgspec.structs import replace

from mpreg_lab.view.reports.compare import MOST, Comparison
from mpreg_lab.workflow.record import RunRecord
from tests.support.each import each
from tests.support.events import Opened, record_of, write
from tests.support.hostile import HOSTILE
from tests.view import runs

from .test_exports import hostile_run


def before() -> RunRecord:
    return runs.pipeline()


def after() -> RunRecord:
    """`rows` takes as long as before, `clean` is slower, `summary` is faster, and `report` has another name."""
    _, *events = runs.pipeline_events((0.0123, 0.090, 0.010, 0.006))
    plans = (*runs.PIPELINE[:3], runs.plan("letter", "format_report", "summary"))
    untyped: list[Any] = events
    renamed = [replace(e, step="letter") if getattr(e, "step", "") == "report" else e for e in untyped]
    return record_of([Opened(0.0, plans), *renamed])


def test_steps_are_slower_and_faster_by_more_than_noise():
    comparison = Comparison(after(), before())

    assert comparison.slower == {"clean": pytest.approx(0.042)}
    assert comparison.faster == {"summary": pytest.approx(-0.011)}


def test_steps_are_added_and_gone():
    comparison = Comparison(after(), before())

    assert (comparison.added, comparison.gone) == (("letter",), ("report",))
    assert repr(comparison) == "Comparison(5 steps: 3 in both, 1 added, 1 gone)"


def test_steps_with_another_status_are_changed_and_not_slower():
    comparison = Comparison(runs.failed(), before())

    assert comparison.changed == {
        "clean": ("done", "failed"),
        "summary": ("done", "skipped"),
        "report": ("done", "skipped"),
    }
    assert comparison.slower == comparison.faster == {}
    assert repr(comparison) == "Comparison(4 steps: 4 in both, 3 with another status)"


def test_a_run_does_not_differ_from_itself():
    found = Comparison(before(), before())

    assert (found.slower, found.faster, found.added, found.gone, found.changed) == ({}, {}, (), (), {})
    assert repr(found) == "Comparison(4 steps: 4 in both)"


def test_the_durations_of_the_runs_are_compared():
    comparison = Comparison(after(), before())

    assert comparison.difference_s == pytest.approx(0.042 - 0.011 + 0.0003)
    assert Comparison(runs.running(), before()).difference_s is None


def test_the_frame_has_one_row_per_step_of_either_run():
    frame = Comparison(after(), before()).frame()

    assert list(frame.index) == ["rows", "clean", "summary", "letter", "report"]
    assert list(frame.columns) == ["function", "status", "other_status", "ran_s", "other_ran_s", "difference_s"]
    assert frame.loc["clean", "difference_s"] == pytest.approx(0.042)
    assert frame["difference_s"].isna().tolist() == [False, False, False, True, True]
    assert frame["status"].isna().tolist() == [False, False, False, False, True]


def test_the_picture_shows_steps_of_both_runs_with_the_greatest_slowdown_first():
    root = ElementTree.fromstring(Comparison(after(), before()).to_svg())
    names = [
        text.find("{*}title") for text in root.iter("{http://www.w3.org/2000/svg}text") if text.get("class") == "b"
    ]

    assert [title.text for title in names if title is not None] == ["clean", "rows", "summary"]


def test_a_picture_of_many_steps_has_those_with_the_greatest_differences():
    other = runs.fan(100)
    record = runs.fan(100)
    for i, step in enumerate(record.steps.values()):
        assert step.ended_s is not None
        write(record, step.name, ended_s=step.ended_s + i / 1000)
    names = re.findall(r"<title>(?!Comparison)([^<]*)</title>", Comparison(record, other).to_svg())

    assert len(names) == MOST
    assert names[0] == "best"
    assert "scores[98]" in names
    assert "scores[1]" not in names


def test_html_shows_differences_and_marks_times():
    html = Comparison(after(), before())._repr_html_()
    stable = re.sub(r'<img class="mpreg-timing" [^>]*>|<span class="mpreg-timing">[^<]*</span>', "", html)

    assert "5 steps: 3 in both, 1 added, 1 gone" in stable
    assert "Only in this run: letter" in stable
    assert "Only in the other run: report" in stable
    assert not re.search(r"\d (ms|s|µs)\b", stable)
    assert re.search(r"took \d+ ms, in the other run [\d.]+ ms: \+[\d.]+ ms", html)


@each("name", HOSTILE)
def test_no_name_breaks_out_of_a_comparison(name: str):
    record = hostile_run(name)
    html = Comparison(record, record)._repr_html_()

    allowed = "div b span img details summary table thead tbody tr th td"
    assert set(re.findall(r"<(\w+)", html)) <= set(allowed.split())
    assert ElementTree.fromstring(Comparison(record, record).to_svg()).tag.endswith("svg")


def test_a_comparison_can_be_displayed_as_a_figure():
    figure = Comparison(after(), before()).figure()

    assert figure._repr_png_()[0].startswith(b"\x89PNG")
    assert repr(figure) == "RunFigure(comparison, 5 steps)"


def compared(after_s: list[float], before_s: list[float]) -> Comparison:
    """Compare two runs in which the calls of one function took these times."""
    records = runs.fan(len(after_s)), runs.fan(len(after_s))
    for record, times_s in zip(records, (after_s, before_s), strict=True):
        for name, ran_s in zip(record.groups[0].steps, times_s, strict=True):
            write(record, name, started_s=0.0, ended_s=ran_s)
    return Comparison(*records)


def test_two_draws_of_one_distribution_differ_in_hardly_any_step():
    chance = random.Random(1)
    draws = {
        "uniform": lambda: chance.uniform(0.01, 0.1),
        "exponential": lambda: chance.expovariate(20),
        "lognormal": lambda: chance.lognormvariate(-3, 1),
        "a tenth is slow": lambda: chance.uniform(0.01, 0.02) + (chance.random() < 0.1),
    }
    for name, draw in draws.items():
        found = compared([draw() for _ in range(200)], [draw() for _ in range(200)])

        assert len(found.slower) + len(found.faster) <= 4, name


def test_changes_beyond_the_scatter_are_found_however_much_the_items_differ():
    chance = random.Random(1)
    before_s = [0.01 * (1 + item) for item in range(100)]
    after_s = [each_s * chance.uniform(0.8, 1.2) for each_s in before_s]
    after_s[7] += 2
    before_s[9] += 5

    found = compared(after_s, before_s)

    assert (list(found.slower), list(found.faster)) == (["scores[7]"], ["scores[9]"])
    assert len(compared([2 * each_s for each_s in after_s], after_s).slower) == 100


@pytest.mark.parametrize(
    ("differences_s", "slower"),
    [
        ([0.9, -0.5, 0, 0], 1),  # Four calls show no scatter.
        ([0.9, -0.5, 0, 0, 0], 0),
        ([1.1, -0.5, 0, 0, 0], 1),
        ([0.9, -0.5, *[0] * 7], 0),
        ([0.9, -0.5, *[0] * 8], 1),  # Among ten, one may have truly changed.
    ],
)
def test_the_scatter_needs_enough_calls_and_a_change_must_be_twice_as_large(differences_s, slower):
    assert len(compared([1.0 + each_s for each_s in differences_s], [1.0] * len(differences_s)).slower) == slower
