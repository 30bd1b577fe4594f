"""A step on a node process uses the processors that others leave, and the next step has its own share again."""

import subprocess
import sys

import pytest
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import LocalCluster
from mpreg_lab.engine.settings.thread_pools import VARIABLES
from mpreg_lab.system.machine import physical_cores, usable_processors
from mpreg_lab.view.summaries.tables import usage_texts
from tests.support.waiting import until

ALL = usable_processors()
CORES = min(ALL, physical_cores() or ALL)
LONE = {"blas": ALL, "openmp": CORES, "program": CORES}
ONE = dict.fromkeys(LONE, 1)
SETUP = """
import multiprocessing, os, pathlib, random, subprocess, sys, time
import joblib, threadpoolctl
from joblib import Parallel, delayed
from mpreg_lab import parallel_map
def threads(*_):
    import sklearn.ensemble
    found = {pool["user_api"]: pool["num_threads"] for pool in threadpoolctl.threadpool_info()}
    code = "import os; print(os.environ['OMP_NUM_THREADS'])"
    return found | {"program": int(subprocess.check_output([sys.executable, "-Sc", code]))}
def limit(*_):
    time.sleep(0.002)
    return int(os.environ["OPENBLAS_NUM_THREADS"])
def process(*_):
    return os.getpid()
def numbers(count):
    return list(range(count))
def in_workers(function, *args):
    return Parallel(n_jobs=-1)(delayed(function)(*args) for _ in range(2))
def wait_for(path):
    while not os.path.exists(path):
        time.sleep(0.01)
"""


@pytest.fixture(scope="module", autouse=True)
def _no_limits():
    with pytest.MonkeyPatch.context() as patch:
        for name in VARIABLES:
            patch.delenv(name, raising=False)
        yield


class Notebook:
    def __init__(self):
        self.shell = InteractiveShell.instance()

    def __call__(self, cell):
        with capture_output() as output:
            self.shell.run_cell(cell, store_history=True).raise_error()
        self.printed = output.stdout + output.stderr
        return self.shell.user_ns.get("found")

    def workflow(self, text, flags=""):
        return self(f"%%mpreg_workflow --assign -o run {flags}\n{text}")


@pytest.fixture(scope="module")
def notebook(_no_limits):
    notebook = Notebook()
    notebook("%load_ext mpreg_lab")
    notebook(SETUP)
    notebook(f"%mpreg start {ALL} --processes")
    yield notebook
    notebook("cluster.stop()\n%unload_ext mpreg_lab")
    InteractiveShell.clear_instance()


def test_a_lone_step_has_all_processors_and_the_next_steps_have_their_own_shares(notebook):
    text = f"first = threads()\nmany = [threads(first) for _ in range({2 * ALL})]\nfound = first, many, threads(many)"

    assert notebook.workflow(text) == (LONE, [ONE] * 2 * ALL, LONE)
    assert notebook("found = cluster.submit(threads).result()") == ONE
    assert not notebook.printed


@pytest.mark.parametrize(
    "cell",
    [
        "found = parallel_map(limit, range(N))",
        "%%mpreg_parallel --always\nfound = [limit(n) for n in range(N)]",
        "%%mpreg_workflow --assign\nfound = [limit(n) for n in range(N)]",
        "%%mpreg_workflow --assign\nitems = numbers(N)\nfound = [limit(n) for n in items]",
        "%%mpreg_workflow --assign\nfound = []\nfor n in range(N):\n    x = limit(n) | timeout(60)\n    found += [x]",
    ],
)
def test_the_items_of_a_loop_divide_the_processors(notebook, monkeypatch, cell):
    monkeypatch.setattr(notebook.shell.user_ns["cluster"]._aio._processors, "_count", 16)
    monkeypatch.setattr("mpreg_lab.client.shares.limits_here", tuple)

    for items, share in ((3, 5), (8, 2), (9, 1)):
        notebook(f"N = {items}")
        assert notebook(cell) == [share] * items


def test_a_job_gives_a_step_all_processors_beside_a_brief_line(tmp_path):
    (tmp_path / "steps.py").write_text("import os\ndef limit(*_): return int(os.environ['OPENBLAS_NUM_THREADS'])")
    (tmp_path / "job.mpreg").write_text("a = limit()\nprint(a)\nb = limit(a)\nprint('limit', b)")
    command = [sys.executable, "-m", "mpreg_lab", "run", "job.mpreg", "--functions", "steps.py", "--processes"]

    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)

    assert f"limit {ALL}" in ended.stdout + ended.stderr


def test_the_limits_of_the_user_win(notebook, monkeypatch):
    assert notebook.workflow("found = threads()", "--jobs 1") == ONE
    assert notebook("found = parallel_map(threads, [0], n_jobs=1)") == [ONE]
    within = "import sklearn.ensemble\nwith threadpoolctl.threadpool_limits(1, 'blas'):\n    "
    assert notebook(within + "found = parallel_map(threads, [0])") == [LONE | {"blas": 1}]
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    assert notebook.workflow("found = threads()") == ONE
    monkeypatch.delenv("OMP_NUM_THREADS")
    assert notebook.workflow("found = threads()") == LONE
    assert notebook("found = cluster.submit(threads).result()") == ONE


def test_a_run_that_begins_beside_another_keeps_the_share_of_its_node(notebook, tmp_path):
    notebook(f"waiting = cluster.submit(wait_for, {str(tmp_path / 'go')!r})")
    waiting = notebook.shell.user_ns["waiting"]
    until(waiting.running)

    found = notebook.workflow("found = limit()")
    (tmp_path / "go").touch()
    waiting.result()

    assert found == 1


def test_the_share_is_in_the_panel_of_a_step_and_in_no_cache_key(notebook):
    notebook.workflow("found = limit('key')", "--cache")
    step = notebook.shell.user_ns["run"].record.steps["found"]

    assert ("Processors", str(ALL)) in usage_texts(step)
    assert notebook.workflow("found = limit('key')", "--cache --jobs 1") == ALL


def test_lone_steps_have_a_home_unless_their_data_is_elsewhere(notebook):
    text = "a = numbers(3)\nprint(len(a))\nb = sorted(a)\nfound = process(b)"
    homes = {notebook.workflow(text) for _ in range(4)} | {notebook("[found] = parallel_map(process, [0])")}
    elsewhere = "a = numbers({}) | node('node-2')\nfound = process(a) | timeout(60)"

    assert len(homes) == 1
    assert notebook.workflow(elsewhere.format(3)) in homes
    assert notebook.workflow(elsewhere.format(2_000_000)) not in homes


def test_polars_has_its_full_pool_on_the_home_also_after_a_wide_loop(notebook):
    notebook("def pool(*_):\n    import polars\n    return polars.thread_pool_size()")

    notebook(f"parallel_map(pool, range({4 * ALL}))")

    assert notebook.workflow("found = pool()") == ALL


def test_a_fork_of_a_lone_step_has_one_thread(notebook):
    notebook("""def in_fork():
    threads()
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.apply(threads)""")

    assert notebook.workflow("found = in_fork()") == ONE


def test_the_cache_sees_a_file_that_a_task_of_joblib_reads(notebook, tmp_path):
    notebook(f"def read():\n    return pathlib.Path({str(tmp_path / 'rate')[::-1]!r}[::-1]).read_text()")

    for text in ("1", "22"):
        (tmp_path / "rate").write_text(text)
        assert notebook.workflow("found = in_workers(read)", "--cache") == [text, text]


@pytest.mark.parametrize("text", ["found = in_workers(draw) | seed(1)", "random.seed(1)\nfound = in_workers(draw)"])
def test_a_seed_holds_in_the_tasks_of_joblib(notebook, text):
    notebook("def draw():\n    return random.random()")

    assert notebook.workflow(text) == notebook.workflow(text)


def pools(_):
    import time

    import sklearn.ensemble  # noqa: F401
    import threadpoolctl

    time.sleep(0.02)
    return {pool["user_api"]: pool["num_threads"] for pool in threadpoolctl.threadpool_info()}


def test_each_slot_of_a_node_has_its_own_share_again_and_a_variable_of_the_node_wins():
    env = {"node-1": {"OPENBLAS_NUM_THREADS": 1}}
    with LocalCluster(1, processes=True, slots=2 * ALL, env=env) as cluster:
        for _ in range(2):
            assert list(cluster.map(pools, [0])) == [{"blas": 1, "openmp": CORES}]
            assert list(cluster.map(pools, range(8 * ALL))) == [{"blas": 1, "openmp": 1}] * 8 * ALL


def of_library(name):
    return __import__(name).get_num_threads()


@pytest.mark.weekly
@pytest.mark.parametrize(("library", "most"), [("torch", CORES)])
@pytest.mark.parametrize("first", [1, 4 * ALL])
def test_a_library_with_its_own_limit_follows_the_share(library, most, first):
    with LocalCluster(ALL, processes=True) as cluster:
        for items in (first, 1, 4 * ALL, 1):
            assert set(cluster.map(of_library, [library] * items)) == {most if items == 1 else 1}
