from __future__ import annotations

import pytest
from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab.cluster.dask import DaskCluster
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.notebook.clusters import Notebook
from tests.notebook.parallel.comparing import open_notebook

pytestmark = pytest.mark.dask


def test_a_cell_runs_on_dask_when_there_is_no_other_cluster():
    with DaskCluster(1) as cluster:
        assert Notebook({}).cluster(None) is cluster
        assert Notebook({}).cluster(cluster.name) is cluster
        assert Notebook({"mine": cluster}).cluster("mine") is cluster
        with LocalCluster(1) as other:
            assert Notebook({}).cluster(None) is other


def test_the_same_cell_runs_locally_and_on_dask():
    shell = InteractiveShell()
    shell.run_line_magic("load_ext", "mpreg_lab")
    results = []
    for make in (LocalCluster, DaskCluster):
        with make({"a": ["numbers"], "b": []}) as cluster:
            cluster.register(lambda limit: list(range(limit)), name="numbers", resources=["numbers"])
            cluster.register(sum, name="total")
            shell.user_ns["there"] = cluster
            cell = 'n = numbers(5) @ "numbers"\ntotal = total(n)'
            shell.run_cell(f"%%mpreg_workflow --cluster there -o run\n{cell}").raise_error()
            run = shell.user_ns["run"]
            results.append((run.results, run.record.steps["n"].node, repr(run)))
    shell.run_line_magic("unload_ext", "mpreg_lab")
    assert results[0] == results[1] == ({"total": 10}, "a", "Run(2 steps: 2 done)")


def test_items_that_change_their_table_are_one_step_on_threads_of_dask(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "cells").mkdir()
    (tmp_path / "table_edits.py").write_text("def add(table, n): table.iloc[0, 0] += n")
    setup = """
        import table_edits
        table = pd.DataFrame({"a": [0]})
        def total(n, table):
            table_edits.add(table, n)
            return int(table.a.sum())
    """
    with open_notebook(tmp_path / "cells") as notebook, DaskCluster(2):
        notebook.begin(setup)

        seen = notebook.run("%%mpreg_workflow\ntotals = [total(n, table) for n in (1, 2, 3)]")

        assert (seen.error, notebook.shell.user_ns.get("totals")) == (None, [1, 3, 6])
