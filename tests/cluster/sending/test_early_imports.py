"""The time limit of a step is not spent on importing the libraries of its arguments."""

import pandas as pd
import pytest

from mpreg_lab import LocalCluster

# As text, because a node that imports this module would import pandas with it.
HAS_PANDAS = "'pandas' in __import__('sys').modules"
STARTS = {
    "submit": lambda verbs, series: verbs.submit(len, series).result(),
    "map": lambda verbs, series: list(verbs.map(len, [series])),
    "apply": lambda verbs, series: verbs.apply(series, abs),
}


@pytest.mark.parametrize("start", STARTS.values(), ids=STARTS)
@pytest.mark.weekly
def test_all_nodes_import_them_beforehand_but_only_for_steps_with_a_timeout(start):
    with LocalCluster(2, processes=True) as cluster:

        def other_has_pandas():
            return cluster.options(node="node-2").submit(eval, HAS_PANDAS, {}).result()

        start(cluster.options(node="node-1"), pd.Series([1]))
        assert not other_has_pandas()

        start(cluster.options(node="node-1", timeout=60), pd.Series([1]))
        assert other_has_pandas()

        cluster.kill("node-2")
        cluster.restart("node-2")
        assert other_has_pandas()


def test_a_node_that_was_paused_imports_them_before_the_next_such_step():
    with LocalCluster(2, processes=True) as cluster:
        timed = cluster.options(node="node-1", timeout=60)
        cluster.pause("node-2")
        timed.submit(len, pd.Series([1])).result()
        cluster.resume("node-2")

        timed.submit(len, pd.Series([1])).result()

        assert cluster.options(node="node-2", wait_for=60).submit(eval, HAS_PANDAS, {}).result()
