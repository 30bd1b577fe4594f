"""A step on a node process uses the processors that others leave, and the next step has its own share again."""

import os
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest
import threadpoolctl
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import LocalCluster, Step, Workflow, earlier_cells
from mpreg_lab.engine.settings import thread_pools
from mpreg_lab.engine.settings.thread_pools import VARIABLES
from mpreg_lab.errors import MpregError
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
def in_workers(function, *args, n_jobs=-1, **options):
    return Parallel(n_jobs, **options)(delayed(function)(*args) for _ in range(2))
def wait_for(path):
    while not os.path.exists(path):
        time.sleep(0.01)
"""


@pytest.fixture(scope="module", autouse=True)
def _no_limits():
    with pytest.MonkeyPatch.context() as patch:
        for name in VARIABLES:
            patch.delenv(name, raising=False)
        # Fits on several threads restore each other's limits, so an earlier test can leave one in this process.
        with threadpoolctl.threadpool_limits(ALL):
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
    earlier_cells.forget()  # The cells of earlier tests would count as seeds of this notebook.
    notebook(SETUP)
    notebook(f"%mpreg start {ALL} --processes")
    yield notebook
    notebook("cluster.stop()\n%unload_ext mpreg_lab")
    InteractiveShell.clear_instance()


@pytest.mark.weekly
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


@pytest.mark.weekly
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


def test_threadpool_limits_also_lower_the_share_of_a_node(monkeypatch):
    def counts(_):
        __import__("numpy")
        return {pool["num_threads"] for pool in threadpoolctl.threadpool_info() if pool["user_api"] == "blas"}

    counts(None)
    monkeypatch.setattr(thread_pools, "physical_cores", lambda: ALL)
    with LocalCluster(1, processes=True, slots=1) as cluster:
        for items in (1, 4 * ALL):
            with threadpoolctl.threadpool_limits(1):
                assert list(cluster.map(counts, range(items))) == [{1}] * items
                assert cluster.submit(counts, None).result() == {1}
            assert list(cluster.map(counts, range(items))) == [{ALL}] * items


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


@pytest.fixture
def _patient_home(notebook):
    """Let the first node keep a step that waits. On a busy machine, it would hand it back from behind a brief line."""
    home = notebook.shell.user_ns["cluster"].options(node="node-1")
    code = "from mpreg_lab.node.execution import executor; executor._IDLE_TICKS += change"
    home.submit(exec, code, {"change": 10_000}).result()
    yield
    home.submit(exec, code, {"change": -10_000}).result()


@pytest.mark.usefixtures("_patient_home")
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


def test_the_workers_of_joblib_call_the_notebooks_functions_divide_the_share_and_print(notebook):
    notebook("def work():\n    print('working')\n    return os.getppid(), limit()")
    notebook("def fail():\n    print('failing')\n    raise KeyError('lost')")
    home = notebook.workflow("found = process()")

    assert notebook.workflow("found = in_workers(work)") == [(home, 1)] * 2
    assert notebook.printed.startswith("working\nworking\n")
    with pytest.raises(KeyError, match="lost"):
        notebook.workflow("found = in_workers(fail)")
    assert "failing" in notebook.shell.user_ns["run"].record.steps["found"].printed


def test_the_lines_that_a_worker_of_joblib_writes_at_once_are_shown(notebook):
    notebook("import sys\ndef tell():\n    sys.stdout.writelines(['a\\n', 'b\\n'])")

    notebook.workflow("found = in_workers(tell)")

    assert notebook.printed.startswith("a\nb\na\nb\n")


@pytest.mark.weekly
def test_the_workers_of_joblib_follow_the_folder_and_the_modules_of_the_notebook(notebook, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "worker_rates.py").write_text("def rate(): return 1")
    notebook("import importlib, worker_rates")
    assert notebook.workflow("found = in_workers(worker_rates.rate)") == [1, 1]

    (tmp_path / "worker_rates.py").write_text("def rate(): return 22")
    notebook("importlib.reload(worker_rates)")
    assert notebook.workflow("found = in_workers(worker_rates.rate)") == [22, 22]
    monkeypatch.chdir(tmp_path)
    assert notebook.workflow("found = in_workers(os.getcwd)") == [str(tmp_path)] * 2


def test_tasks_of_joblib_keep_their_connections_and_their_step_and_get_large_arrays_read_only(notebook):
    notebook("""import sqlite3, numpy, mpreg_lab
def query():
    database = sqlite3.connect(":memory:")
    return in_workers(lambda: database.execute("select 7").fetchone()[0])
def shift(values):
    values += 1
    return values[0]
def shift_all():
    return Parallel(-1)(delayed(shift)(numpy.ones(200_000)) for _ in range(2))
def name():
    return mpreg_lab.current_step().step""")

    assert notebook.workflow("found = query()") == [7, 7]
    with pytest.raises(ValueError, match="read-only"):  # As in plain Python. On a copy, the change would be lost.
        notebook.workflow("found = shift_all()")
    assert notebook.workflow("found = in_workers(name)") == ["found"] * 2


@pytest.mark.parametrize("flags", ["", "--cache"])
def test_the_threads_of_joblib_run_side_by_side_and_print_as_their_step(notebook, flags):
    notebook("""import threading
def meet():
    both = threading.Barrier(2, timeout=30)
    return sorted(in_workers(lambda: print("here") or both.wait(), prefer="threads"))""")

    assert notebook.workflow("found = meet()", flags) == [0, 1]
    assert notebook.shell.user_ns["run"].record.steps["found"].printed.count("here") == 2
    assert notebook.workflow("found = joblib.cpu_count()") == ALL


@pytest.mark.parametrize("options", ["", "n_jobs=joblib.cpu_count()", "backend='multiprocessing'", "prefer='threads'"])
def test_the_cache_sees_a_file_that_a_task_of_joblib_reads(notebook, tmp_path, options):
    notebook(f"def read_all():\n    return in_workers(read, {options})")
    notebook(f"def read():\n    return pathlib.Path({str(tmp_path / 'rate')[::-1]!r}[::-1]).read_text()")

    for text in ("1", "22"):
        (tmp_path / "rate").write_text(text)
        assert notebook.workflow("found = read_all()", "--cache") == [text, text]


@pytest.mark.parametrize("text", ["found = in_workers(draw) | seed(1)", "random.seed(1)\nfound = in_workers(draw)"])
def test_a_seed_holds_in_the_tasks_of_joblib(notebook, text):
    notebook("def draw():\n    return random.random()")

    assert notebook.workflow(text) == notebook.workflow(text)


def test_the_threads_of_joblib_draw_in_order_after_a_seed(notebook):
    notebook("""def draw_late(seconds):
    time.sleep(seconds)
    return random.random()
def draw_both():
    random.seed(1)
    return Parallel(-1, prefer="threads")(map(delayed(draw_late), (0.2, 0)))""")
    generator = random.Random(1)

    assert notebook.workflow("found = draw_both()") == [generator.random(), generator.random()]


def test_lines_that_read_a_table_or_a_setting_take_no_processors(notebook, tmp_path):
    (tmp_path / "a.csv").write_text("a\n1")
    notebook(f"import pandas\nclass Config: depth = 3\nconfig = Config()\npath = {str(tmp_path / 'a.csv')!r}")
    notebook("def jobs():\n    return joblib.cpu_count()")

    assert notebook.workflow("table = pandas.read_csv(path)\nprint(config.depth)\nfound = jobs()") == ALL


def test_a_line_that_reads_the_file_of_a_task_too_early_reads_it_again(notebook, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    notebook("""import numpy
numpy.save("a.npy", 0)
def write_all(folder):
    wait_for(folder + "/loaded")
    return in_workers(getattr(numpy, "save"), folder + "/a", 1)""")
    runs = notebook.shell.user_ns["cluster"].runs
    runs.clear()

    def let_it_write():  # Any earlier, the line could read half a file. A third line would take a processor.
        until(lambda: any(run.record.steps["found"].status.ended for run in runs))
        (tmp_path / "loaded").touch()

    with ThreadPoolExecutor() as pool:
        pool.submit(let_it_write)
        assert notebook.workflow("done = write_all('.')\nfound = numpy.load('a.npy')") == 1


def stay_in_workers(folder):
    import time

    import joblib
    import numpy as np

    def stay(_):
        Path(folder, str(os.getpid())).touch()
        time.sleep(60)

    joblib.Parallel(-1)(joblib.delayed(stay)(np.ones(500_000)) for _ in range(2))


@pytest.mark.weekly
@pytest.mark.parametrize("end", ["cancel", "crash", pytest.param("timeout", marks=pytest.mark.weekly)])
def test_the_workers_of_joblib_end_with_their_step(tmp_path, end):
    with LocalCluster(1, processes=True) as cluster:
        cluster.register(stay_in_workers)
        step = Step("a", "stay_in_workers", (str(tmp_path),), timeout=20 if end == "timeout" else None)
        run = cluster.submit(Workflow([step]))
        until(lambda: len(list(tmp_path.iterdir())) == 2)
        workers = [psutil.Process(int(path.name)) for path in tmp_path.iterdir()]
        node = workers[0].parent()

        if end == "cancel":
            run.cancel()
        elif end == "crash":
            node.kill()
        with pytest.raises(MpregError):
            run.wait()

        until(lambda: not any(map(is_alive, workers)))
    assert not list(Path("/dev/shm").glob(f"*[-_]{node.pid}[-_]*"))


def is_alive(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def pools(_):
    import time

    import sklearn.ensemble  # noqa: F401
    import threadpoolctl

    time.sleep(0.02)
    return {pool["user_api"]: pool["num_threads"] for pool in threadpoolctl.threadpool_info()}


@pytest.mark.weekly
def test_each_slot_of_a_node_has_its_own_share_again_and_a_variable_of_the_node_wins():
    env = {"node-1": {"OPENBLAS_NUM_THREADS": 1}}
    with LocalCluster(1, processes=True, slots=2 * ALL, env=env) as cluster:
        for _ in range(2):
            assert list(cluster.map(pools, [0])) == [{"blas": 1, "openmp": CORES}]
            assert list(cluster.map(pools, range(8 * ALL))) == [{"blas": 1, "openmp": 1}] * 8 * ALL


def of_library(name):
    library = __import__(name)
    if name == "numba":
        import numpy as np

        library.njit(parallel=True)(lambda values: values + 1)(np.ones(2))
    return library.get_num_threads()


def has_pool(_):
    import numba

    return numba.np.ufunc.parallel._is_initialized


@pytest.mark.weekly
def test_the_share_does_not_start_the_pool_of_numba_which_would_crash_a_fork():
    with LocalCluster(ALL, processes=True) as cluster:
        for items in (4 * ALL, 1, 4 * ALL):
            assert not any(cluster.map(has_pool, range(items)))


@pytest.mark.weekly
@pytest.mark.parametrize(("library", "most"), [("torch", CORES), ("numba", ALL)])
@pytest.mark.parametrize("first", [1, 4 * ALL])
def test_a_library_with_its_own_limit_follows_the_share(library, most, first):
    with LocalCluster(ALL, processes=True) as cluster:
        for items in (first, 1, 4 * ALL, 1):
            assert set(cluster.map(of_library, [library] * items)) == {most if items == 1 else 1}
