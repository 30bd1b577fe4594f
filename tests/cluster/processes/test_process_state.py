"""Steps in node processes start with the state of the notebook's process, whatever other steps have done."""

from __future__ import annotations

import contextlib
import ctypes
import importlib
import multiprocessing
import os
import sys
import time
from collections.abc import Iterator
from multiprocessing.connection import Client, Listener
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow


def define():
    """Return functions that are sent as code, so that nodes need not import this module."""

    def state(_=None):
        mask = os.umask(0)
        os.umask(mask)
        return str(Path.cwd()), os.getenv("MPREG_TEST_MODE"), os.getenv("PATH"), list(sys.path), mask

    def disturb(folder):
        os.chdir(folder)
        os.environ["MPREG_TEST_MODE"] = "changed"
        del os.environ["PATH"]
        sys.path.insert(0, "/nowhere")
        os.umask(0o007)

    def wait(path):
        while not Path(path).exists():
            time.sleep(0.005)

    return state, disturb, wait


state, disturb, wait = define()


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, processes=True, slots=2) as cluster:
        cluster.register(state)
        yield cluster


def here():
    directory, mode, path, import_path, mask = state()
    return directory, mode, path, [entry or directory for entry in import_path], mask


def test_the_changes_of_a_step_end_with_it(cluster: LocalCluster, tmp_path: Path):
    def fail(folder):
        disturb(folder)
        raise ValueError

    async def disturb_async(folder):
        disturb(folder)

    def bypass(folder):
        ctypes.CDLL(None).chdir(os.fsencode(folder))
        sys.path = ["/nowhere", *sys.path]

    for function in (disturb, fail, disturb_async, bypass):
        cluster.register(function)
        cluster.submit(function.__name__, tmp_path).exception()
        assert cluster.call("state") == here(), function.__name__
    chain = Workflow([Step("x", "disturb", [tmp_path]), Step("y", "state", [Ref("x")])])
    assert cluster.run(chain)["y"] == here()


def test_nodes_follow_the_umask_of_the_notebook(cluster: LocalCluster):
    before = os.umask(0o027)
    try:
        assert cluster.call("state")[-1] == 0o027
    finally:
        os.umask(before)


def test_what_a_module_sets_on_import_stays(cluster: LocalCluster, tmp_path: Path, monkeypatch):
    code = "import os, sys\nos.environ['MPREG_TEST_HOME'] = 'set'\nsys.path.append('/vendored')\n"
    (tmp_path / "sets_things_up.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)

    def use():
        importlib.import_module("sets_things_up")
        return os.getenv("MPREG_TEST_HOME"), sys.path[-1]

    found = [cluster.submit(use).result()]
    monkeypatch.setenv("MPREG_TEST_MODE", "later")
    found.append(cluster.submit(use).result())
    cluster.restart("node-1")

    assert found == [("set", "/vendored")] * 2


def test_a_step_keeps_its_change_while_others_run_and_a_warning_names_it(cluster: LocalCluster, tmp_path: Path, capsys):
    def run_tool(folder):
        with contextlib.chdir(folder):
            Path("entered").touch()
            wait("go")
            return str(Path.cwd())

    tool = cluster.submit(run_tool, tmp_path)
    wait(tmp_path / "entered")
    cluster.call("state")
    (tmp_path / "go").touch()

    assert tool.result() == str(tmp_path)
    said = capsys.readouterr().err
    assert all(part in said for part in ("'run_tool'", "working directory", "'state'", "slots=1")), said
    assert cluster.call("state") == here()


def test_a_change_while_another_step_runs_warns_and_ends_with_its_step(cluster: LocalCluster, tmp_path: Path, capsys):
    def long(folder):
        (folder / "began").touch()
        wait(folder / "go")
        return os.getenv("MPREG_TEST_KEY")

    def log_in():
        os.environ["MPREG_TEST_KEY"] = "hunter2"

    other = cluster.submit(long, tmp_path)
    wait(tmp_path / "began")
    cluster.submit(log_in).result()
    (tmp_path / "go").touch()

    assert other.result() is None
    said = capsys.readouterr().err
    assert all(part in said for part in ("'log_in'", "'MPREG_TEST_KEY'", "'long'")), said
    assert "hunter2" not in said


def test_all_nodes_have_the_same_hash_seed(cluster: LocalCluster, monkeypatch):
    def hashed(node):
        return cluster.run(Workflow([Step("x", "hash", ["text"], node=node)]))["x"]

    cluster.register(hash)
    first = hashed("node-1")
    monkeypatch.setenv("PYTHONHASHSEED", "random")
    cluster.add("later")
    try:
        cluster.restart("node-1")
        assert (hashed("node-1"), hashed("later")) == (first, first)
    finally:
        cluster.stop_node("later")


def test_nodes_have_the_authkey_of_multiprocessing(cluster: LocalCluster, monkeypatch):
    def greet(address):
        with Client(address, authkey=multiprocessing.current_process().authkey) as connection:
            connection.send_bytes(b"hello")
        return repr([sys.orig_argv, os.environ])

    for key in (bytes(multiprocessing.current_process().authkey), b"chosen later"):
        monkeypatch.setattr(multiprocessing.current_process(), "authkey", key)
        with Listener(authkey=key) as listener:
            future = cluster.submit(greet, listener.address)
            with listener.accept() as connection:
                assert connection.recv_bytes() == b"hello"
        assert key.hex() not in future.result()


@pytest.mark.slow
def test_options_of_pandas_reach_a_step_that_imports_it_and_its_changes_end_with_it(cluster: LocalCluster):
    pd = importlib.import_module("pandas")

    def precision_then_change():
        pd = importlib.import_module("pandas")
        before = pd.get_option("display.precision")
        pd.set_option("display.precision", 1)
        return before

    with pd.option_context("display.precision", 3):
        assert [cluster.submit(precision_then_change).result() for _ in range(2)] == [3, 3]
    assert cluster.submit(precision_then_change).result() == 6


@pytest.mark.slow
def test_an_option_of_pandas_that_an_item_sets_inside_a_range_reaches_no_other():
    def work(item, change):
        pd = importlib.import_module("pandas")
        before = pd.get_option("display.precision")
        if item == 50:
            exec(change, {"pd": pd})
        return before

    changes = (
        "pd.set_option('display.precision', 1)",
        "pd.options.display.precision = 1",
        "pd.reset_option('display.precision')",
    )
    pd = importlib.import_module("pandas")
    with LocalCluster(1, processes=True, slots=1) as cluster, pd.option_context("display.precision", 3):
        assert cluster.submit(work, 0, "").result() == 3  # The import would end a range.
        for change in changes:
            assert list(cluster.map(work, range(100), [change] * 100, chunksize=100)) == [3] * 100, change


def test_a_node_that_restarts_while_the_notebook_is_elsewhere_for_a_moment_follows_it_back(tmp_path, monkeypatch):
    state, _, _ = define()
    with LocalCluster(1, processes=True) as cluster:
        before = cluster.submit(state).result()
        with contextlib.chdir(tmp_path), monkeypatch.context() as moment:
            moment.setenv("MPREG_TEST_MODE", "for a moment")
            cluster.restart(next(iter(cluster.nodes)))

        assert cluster.submit(state).result() == before
