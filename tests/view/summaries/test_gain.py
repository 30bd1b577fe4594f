"""The last line of a parallel cell has what was measured, and only compares it with an upper bound."""

import pytest

from mpreg_lab.view.reports.state import took
from mpreg_lab.view.summaries.gain import Gain
from mpreg_lab.workflow.loop_log import LoopLog, Timings
from tests.view import runs


def gain_of(took_s, times_s, *, here=None, **fields):
    here = here or Timings()
    log = LoopLog("line 2: for n", 0.0, took_s=took_s, here=here, **{"done": len(times_s) + here.count} | fields)
    log.on_nodes = Timings(len(times_s), sum(times_s), sum(times_s))
    log.first_on_nodes_s = dict(zip("ab", times_s, strict=False))
    gain = Gain()
    gain.add(log)
    return gain


def test_the_line_has_the_counts_the_time_and_the_start_but_claims_no_gain():
    gain = gain_of(6.0, [1.0] * 10, here=Timings(1, 1.0, 1.0), start_s=1.0)

    assert gain.verdict(6.0) == ("11 iterations on 2 processes", "in 6.0 s (1.0 s to start)", True)


def test_the_time_before_the_first_line_belongs_to_the_start():
    gain = gain_of(6.0, [1.0] * 10, start_s=1.0)

    assert gain.verdict(8.5, own_s=2.5).times == "in 8.5 s (3.5 s to start)"


def test_the_other_lines_of_the_cell_count():
    assert "slower than the estimated 15.0 s" in str(gain_of(20.0, [1.0] * 10).verdict(25.0))


def test_an_iteration_that_the_notebook_has_repeated_counts_once():
    gain = gain_of(6.0, [1.0] * 4, here=Timings(4, 4.0, 4.0), done=4)

    assert "slower than the estimated 4.0 s" in str(gain.verdict(6.0))


@pytest.mark.parametrize(("took_s", "cached", "is_loss"), [(11.4, 0, False), (11.6, 0, True), (11.6, 1, False)])
def test_only_a_clear_difference_is_a_loss(took_s, cached, is_loss):
    verdict = gain_of(took_s, [1.0] * 10, cached=cached, done=10 + cached).verdict(took_s)

    assert ("slower" in verdict.times, verdict.is_gain) == (is_loss, not is_loss)


@pytest.mark.parametrize(("start_s", "text"), [(0.2, "1.20 s"), (0.3, "1.30 s (300 ms to start)")])
def test_the_time_of_a_workflow_cell_includes_its_start(start_s, text):
    record = runs.pipeline()
    record.duration_s, record.start_s = 1.0, start_s

    assert took(record.copy()) == text
