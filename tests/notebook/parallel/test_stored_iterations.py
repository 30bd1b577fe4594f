"""A parallel loop that is loaded from a store has its iterations, and not the batches in which they were sent."""

from pathlib import Path

import pandas as pd
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.store.loop_logs import decode_log
from mpreg_lab.view.summaries.iterations import IterationsRecord
from tests.notebook.parallel.comparing import open_notebook

FORMAT_1 = Path(__file__).with_name("loop_log_1.json")


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    start = f"%mpreg start 2 --processes --store {tmp_path_factory.mktemp('store').as_posix()}"
    with open_notebook(tmp_path_factory.mktemp("cells"), start) as notebook:
        yield notebook


@pytest.mark.parametrize(
    ("cell", "summary"),
    [
        ("out = [slow(n) > 5 for n in range(300)]", "300 iterations: 300 done"),
        ("for x in (float('inf'), '\\udc80'):\n  slow(1)\n  y = x * 2", "2 iterations: 2 done"),
        ("for n in range(200):\n  y = slow(n) / (150 - n)", "200 iterations: 150 done, 1 failed, 49 cancelled"),
    ],
)
def test_a_new_cluster_shows_the_same_iterations(notebook, cell, summary):
    notebook.begin()
    notebook.run(f"%%mpreg_parallel --always\n{cell}")
    cluster = notebook.shell.user_ns["cluster"]
    assert cluster.runs[-1].join(60)  # The cell waits for its results, but not for the report that the run has ended.
    assert cluster.runs.stored.flush(60)

    with LocalCluster(1, store=cluster.store) as later:
        assert repr(later.runs).endswith(summary)
        pd.testing.assert_frame_equal(later.runs[-1].frame(), cluster.runs[-1].frame())
        assert "Batch" not in later.runs[-1].to_html()


def test_a_log_of_the_first_format_is_read_and_one_of_a_later_format_is_left_out():
    text = FORMAT_1.read_text()

    frame = IterationsRecord(decode_log(text)).frame()

    assert frame[["n", "y"]].to_numpy().tolist() == [[3, 9], [4, 16]]
    assert decode_log(text.replace('"format":1', '"format":2')) is None
