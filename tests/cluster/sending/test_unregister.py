"""After `unregister`, a function is gone at once, also from a node that cannot answer at the moment."""

import importlib
import os
import sys

import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.errors import UnknownFunctionError
from tests.support.waiting import until

SLOW_IMPORT = """
import pathlib, time

while pathlib.Path(__file__).with_name("closed").exists():
    pathlib.Path(__file__).with_name("loading").touch()
    time.sleep(0.01)

def slow():
    pass
"""
"""A node cannot finish its restart while the file `closed` exists."""


@pytest.mark.parametrize("is_new", [False, True])
def test_a_function_is_gone_although_a_node_is_restarting(tmp_path, monkeypatch, request, is_new):
    (tmp_path / "slow_import.py").write_text(SLOW_IMPORT)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("slow_import")
    request.addfinalizer(lambda: sys.modules.pop("slow_import"))
    with LocalCluster({"a": [], "b": []}, processes=True) as cluster:
        cluster.register(module.slow)
        if not is_new:
            cluster.register(lambda: 1, name="one")
        (tmp_path / "closed").touch()
        try:
            assert cluster.options(node="b").submit(os._exit, 3).exception()
            until((tmp_path / "loading").exists)
            if is_new:
                cluster.register(lambda: 1, name="one")
            run = cluster.run(Workflow([Step("x", "one")]))

            cluster.unregister("one")

            with pytest.raises(UnknownFunctionError):
                run.rerun(wait=False)
            assert cluster.runs[-1] is run
        finally:
            (tmp_path / "closed").unlink()

        assert cluster.options(node="b").submit(abs, -1).result() == 1
        with pytest.raises(UnknownFunctionError):
            cluster.call("one")
        cluster.register(lambda: 2, name="one")
        assert cluster.options(node="b").submit("one").result() == 2
