"""Latencies of functions: percentiles, and the time spent queued, travelling and running."""

import numpy as np
import pytest

from mpreg_lab.view.drawing.charts import latency
from mpreg_lab.workflow.record import RunRecord, Usage
from tests.view import runs


def test_percentiles_are_those_of_numpy():
    score = latency(runs.fan(11)).functions[1]

    assert [score.p50_s, score.p90_s, score.p99_s] == pytest.approx(np.percentile(score.runs_s, [50, 90, 99]))


def test_each_function_has_its_own_latency():
    functions = {str(f.function): f for f in latency(runs.fan(11)).functions}

    assert list(functions) == ["split", "score", "best_of"]
    assert functions["score"].count == 11
    assert functions["score"].p50_s == pytest.approx(0.02 + 0.0131 * 5)
    assert functions["score"].max_s == functions["score"].runs_s[-1]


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
