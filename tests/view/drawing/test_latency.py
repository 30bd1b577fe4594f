"""Latencies of functions: percentiles, and the time spent queued, travelling and running."""

import numpy as np
import pytest

from mpreg_lab.view.drawing.latency import latency
from mpreg_lab.view.drawing.latency_svg import latency_svg
from mpreg_lab.workflow.record import RunRecord, Usage
from tests.view import runs


def test_percentiles_are_those_of_numpy():
    record = runs.fan(100)
    runs_s = [record.steps[name].ran_s for name in record.groups[0].steps]

    score = latency(record).functions[1]

    assert [score.p50_s, score.p90_s, score.p99_s] == pytest.approx(np.percentile(runs_s, [50, 90, 99]))


def test_each_function_has_its_own_latency():
    functions = {str(f.function): f for f in latency(runs.fan(11)).functions}

    assert list(functions) == ["split", "score", "best_of"]
    assert functions["score"].count == 11
    assert functions["score"].p50_s == pytest.approx(0.02 + 0.0131 * 5)
    assert functions["score"].max_s == functions["score"].dots[-1].call.ran_s


def test_the_parts_of_a_steps_time_add_up_to_all_of_it():
    clean = latency(runs.failed()).by_function[1]

    # Ready at 16 ms and failed at 72 ms. The first attempt ran for 12 ms and the second for 19 ms.
    assert clean.total_s == pytest.approx(0.056)
    assert clean.running_s == pytest.approx(0.031)
    assert clean.travelling_s == pytest.approx(0.002)


def test_steps_that_never_ran_have_no_latency():
    assert [share.name for share in latency(runs.failed()).by_function] == ["parse_csv", "clean_rows"]
    assert latency(RunRecord()).functions == ()


def test_the_processor_time_of_several_threads_fills_at_most_the_running_time():
    record = runs.pipeline()
    record.table.usage |= {0: Usage(0.003), 1: Usage(0.150)}

    parse, clean, aggregate, _ = latency(record).by_function

    assert (parse.running_s, parse.computing_s) == pytest.approx((0.012, 0.003))
    assert (clean.running_s, clean.computing_s) == pytest.approx((0.048, 0.048))
    assert aggregate.computing_s == 0  # Unknown.


def test_a_percentile_needs_enough_calls():
    for count, percentiles in [(2, ""), (3, "p50"), (9, "p50"), (10, "p50 p90"), (99, "p50 p90"), (100, "p50 p90 p99")]:
        found = latency(runs.fan(count))

        assert list(found.columns) == ["calls", *percentiles.split(), "max"]
        assert found.functions[0].numbers.keys().isdisjoint(percentiles.split())  # It has one call.
    assert latency(runs.pipeline()).columns == ("time",)


def test_the_legend_the_bars_and_the_percentages_agree():
    record = runs.pipeline()
    record.table.usage |= {0: Usage(0.003)}

    found = latency(record)

    measured, unmeasured, *_ = found.bars
    assert set(found.phases) == {phase for bar in found.bars for phase in bar.parts}
    assert (measured.parts["computing"], measured.parts["blocked"]) == pytest.approx((0.003, 0.009))
    assert f"{0.009 / sum(measured.parts.values()):.0%} blocked" in measured.text
    assert "blocked" not in unmeasured.parts


def test_the_figure_has_room_for_a_long_name():
    record = runs.pipeline()
    record.table.functions = ["model_selection.cross_val_score", *record.table.functions[1:]]

    assert "…" not in latency_svg(record)


def test_a_histogram_says_how_its_heights_are_scaled():
    assert ["√ scale" in latency_svg(runs.fan(count)) for count in (24, 25)] == [False, True]
