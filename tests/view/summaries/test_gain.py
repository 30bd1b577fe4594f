"""The last line of a parallel cell claims no gain that may have been a loss."""

import pytest

from mpreg_lab.view.reports.state import took
from mpreg_lab.view.summaries.gain import Gain
from mpreg_lab.workflow.loop_log import LoopLog, Timings
from tests.view import runs


def gain_of(took_s, times_s, *, busy=1.0, here=None, **fields):
    """A loop whose first two iterations on nodes were the first of their nodes."""
    here = here or Timings()
    log = LoopLog("line 2: for n", 0.0, took_s=took_s, here=here, **{"done": len(times_s) + here.count} | fields)
    log.first_here = here
    log.on_nodes = Timings(len(times_s), sum(times_s), busy * sum(times_s))
    log.first_on_nodes_s = dict(zip("ab", times_s, strict=False))
    log.squares = sum(each_s**2 for each_s in times_s)
    gain = Gain()
    gain.add(log)
    return gain


def test_the_line_has_the_counts_the_time_the_gain_and_the_start():
    gain = gain_of(6.0, [1.0] * 10, here=Timings(1, 1.0, 1.0), start_s=1.0)

    assert str(gain.verdict(6.0)) == "11 iterations on 2 processes in 6.0 s, about 1.8 times as fast (1.0 s to start)"


def test_the_other_lines_of_the_cell_count():
    assert "1.2 times" in str(gain_of(5.0, [1.0] * 10).verdict(25.0))


def test_work_that_computes_and_never_ran_in_the_notebook_is_only_compared_with_one_processor():
    assert str(gain_of(5.0, [1.0] * 10).verdict(5.0)).endswith("2.0 times as fast as on one processor")
    assert str(gain_of(5.0, [1.0] * 10, busy=0.01).verdict(5.0)).endswith("2.0 times as fast")


def test_work_that_is_slower_on_nodes_is_no_gain():
    for cause, gain in {
        "shared processors": gain_of(5.0, [1.0] * 10, busy=0.5),
        "the GIL": gain_of(5.0, [5.0] * 32, busy=1 / 32, threads=32),
        "memory": gain_of(5.5, [1.0] * 10, here=Timings(1, 0.5, 0.5)),
        "threads of a library": gain_of(5.5, [0.2, 0.2, 1.8, 1.8, 3, 3], here=Timings(1, 0.5, 1.0)),
        "repeated in the notebook": gain_of(6.0, [1.0] * 4, here=Timings(4, 4.0, 4.0), done=4),
        "compiling on each node": gain_of(5.0, [4.6, 4.6] + [0.1] * 8),
    }.items():
        assert not gain.verdict(gain.took_s).is_gain, cause


@pytest.mark.parametrize(("other_threads_s", "is_gain"), [(4.1, False), (1.5, True)])
def test_the_threads_of_a_library_are_noticed_while_they_share_the_processors_with_a_node(other_threads_s, is_gain):
    gain = gain_of(10.8, [8.3], busy=0.86, here=Timings(1, 7.8, 8.3), start_s=1.6, other_threads_s=other_threads_s)

    assert gain.verdict(10.8).is_gain == is_gain
    assert "on 1 process and the notebook" in str(gain.verdict(10.8))


def test_a_small_first_item_does_not_hide_a_gain():
    assert gain_of(6.1, [0.5, 0.5, 1, 2, 4, 4], here=Timings(1, 0.1, 0.1)).verdict(6.1).is_gain


@pytest.mark.parametrize(
    ("took_s", "words"), [(8.6, "as fast"), (8.8, "no clear"), (11.4, "no clear"), (11.6, "slower")]
)
def test_a_small_difference_is_neither_a_gain_nor_a_loss(took_s, words):
    assert words in str(gain_of(took_s, [1.0] * 10).verdict(took_s))


def test_a_loop_without_gain_names_its_main_cost():
    for words, gain in {
        "Starting": gain_of(5.0, [1.0] * 4, start_s=3.0),
        "in order": gain_of(5.0, [0.1] * 4, in_order_s=4.5),
        "One iteration": gain_of(5.0, [0.1, 4.8, 0.1]),
        "sending": gain_of(5.0, [0.1] * 10),
        "slowed each other": gain_of(7.0, [1.0] * 10, busy=0.76),
        "--processes": gain_of(5.0, [1.0] * 20, busy=0.25, threads=4),
    }.items():
        assert words in gain.why_none()
    assert gain_of(7.0, [1.0] * 10, busy=0.74).why_none() == ""


@pytest.mark.parametrize(("start_s", "text"), [(0.2, "1.20 s"), (0.3, "1.30 s (300 ms to start)")])
def test_the_time_of_a_workflow_cell_includes_its_start(start_s, text):
    record = runs.pipeline()
    record.duration_s, record.start_s = 1.0, start_s

    assert took(record.copy()) == text
