"""The node of `threads=True` ends with its cluster. No other cluster runs here, whose threads would count as leaks."""

import time

from mpreg_lab import LocalCluster
from mpreg_lab.testing.leaks import Watch


def test_the_cluster_waits_for_calls_on_threads_and_leaves_nothing_behind():
    before = Watch()
    with LocalCluster(1) as cluster:
        meanwhile = Watch()
        future = cluster.options(threads=True).submit(lambda: time.sleep(0.3) or 7)
        assert meanwhile.left() == []

    assert future.result(0) == 7
    assert before.left() == []
