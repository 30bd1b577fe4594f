"""The automatic cluster has as many nodes as the work can use, the processors allow and the memory holds."""

import os

import pytest
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import Ref, Step, Workflow, find_cluster, running_clusters
from mpreg_lab.cluster import automatic_size
from mpreg_lab.cluster.automatic_size import Machine, size_for
from mpreg_lab.engine.settings.thread_pools import VARIABLES
from mpreg_lab.system import machine
from mpreg_lab.workflow.work_graph import width_of
from tests.support.waiting import until

GB = 10**9
LARGE = Machine(64, 256 * GB, 200 * GB)
HUB = Machine(64, 2 * GB, 1_800_000_000)
SETUP = """
import os, time
import mpreg_lab
def threads(*_):
    return int(os.environ["OPENBLAS_NUM_THREADS"])
def numbers(count):
    return list(range(count))
def process(_):
    time.sleep(0.05)
    return os.getpid()
"""


@pytest.mark.parametrize(
    ("host", "calls", "n_jobs", "running", "expected"),
    [
        (LARGE, 3, None, 0, (4, 4)),
        (LARGE, 30, None, 4, (30, 30)),
        (LARGE, 3, None, 30, (30, 4)),
        (LARGE, 1000, None, 4, (64, 64)),
        (LARGE, None, -2, 0, (63, 63)),
        (LARGE, 1000, 2, 0, (2, 2)),
        (LARGE, 10, 100, 0, (10, 10)),
        (LARGE, None, 1000, 0, (200, 200)),
        (Machine(2), 1, None, 1, (2, 2)),
        (Machine(64), None, None, 0, (64, 64)),
        (HUB, 3, None, 0, (4, 4)),
        (HUB, 1000, None, 0, (9, 64)),
        (HUB, 1000, 20, 0, (20, 20)),
        (HUB, 1000, 64, 0, (36, 64)),
        (HUB._replace(free_bytes=1_450_000_000), 1000, None, 9, (9, 64)),
        (HUB._replace(node_bytes=300_000_000), 1000, None, 0, (4, 64)),
        (HUB._replace(free_bytes=-1), 1000, None, 0, (1, 64)),
        (HUB._replace(free_bytes=None), 1000, None, 0, (10, 64)),
    ],
)
def test_the_size_follows_the_work_the_processors_and_the_memory(host, calls, n_jobs, running, expected):
    assert size_for(host, calls, n_jobs, running) == expected


def test_the_width_of_a_workflow_counts_the_steps_that_can_run_at_once():
    chain = [Step(f"s{n}", "f", (Ref(f"s{n - 1}"),) if n else ()) for n in range(40)]
    branches = [Step(f"b{n}", "f", (Ref("s39"),)) for n in range(7)]

    assert width_of(Workflow(chain), {}, 200) == 1
    assert width_of(Workflow([*chain, *branches]), {}, 200) == 7
    assert width_of(Workflow(chain), {"items": 201}, 200) is None


@pytest.mark.parametrize(("text", "expected"), [("1.5", 2), ("0.5", 1), ("100", 8), ("0", 8), ("500m", 8), ("inf", 8)])
def test_the_processors_that_a_hub_announces_count(monkeypatch, tmp_path, text, expected):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(8), raising=False)
    monkeypatch.setenv("CPU_LIMIT", text)

    assert machine.usable_processors(tmp_path) == expected


def test_the_memory_that_a_hub_announces_counts(monkeypatch, tmp_path):
    monkeypatch.delenv("MEM_LIMIT", raising=False)
    whole = machine.usable_memory_bytes(tmp_path)
    for text in ("2g", "512", "", "nan"):
        monkeypatch.setenv("MEM_LIMIT", text)
        assert machine.usable_memory_bytes(tmp_path) == whole, text
    monkeypatch.setenv("MEM_LIMIT", str(GB))

    assert machine.usable_memory_bytes(tmp_path) == GB
    assert machine.free_memory_bytes(tmp_path) < GB


@pytest.fixture
def run(monkeypatch):
    """Return a function that runs a cell on a machine with eight processors, and returns what it has shown."""
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)
    for module in ("cluster.automatic_cluster", "cluster.spec", "client.shares"):
        monkeypatch.setattr(f"mpreg_lab.{module}.usable_processors", lambda: 8)
    monkeypatch.setattr("mpreg_lab.client.shares.limits_here", tuple)
    monkeypatch.setattr(automatic_size, "SAFE_TO_FORK", ())  # Other tests have imported libraries that take seconds.
    monkeypatch.setattr(automatic_size, "FRAMEWORKS", ())
    monkeypatch.setattr(automatic_size, "IDLE_S", 3600)
    monkeypatch.setattr(automatic_size, "usable_memory_bytes", lambda: 16 * GB)
    monkeypatch.setattr(automatic_size, "free_memory_bytes", lambda: 16 * GB)
    shell = InteractiveShell.instance()

    def run(cell):
        with capture_output() as output:
            shell.run_cell(cell, store_history=True).raise_error()
        return output.stdout + output.stderr + "".join(each.data.get("text/plain", "") for each in output.outputs)

    run.variables = shell.user_ns
    for cluster in running_clusters():
        cluster.stop()
    run("%load_ext mpreg_lab")
    run(SETUP)
    yield run
    for cluster in running_clusters():
        cluster.stop()
    run("%unload_ext mpreg_lab")
    InteractiveShell.clear_instance()


@pytest.mark.slow
def test_each_entrance_adds_the_nodes_that_it_needs_whatever_the_first_cell_has_asked_for(run):
    run("%%mpreg_workflow --always --jobs 2\nfound = [threads(n) for n in range(20)]")
    assert (len(find_cluster().nodes), run.variables["found"]) == (2, [1] * 20)

    run("%%mpreg_workflow --always\nfound = threads()")
    assert (len(find_cluster().nodes), run.variables["found"]) == (4, 8)

    run("%%mpreg_parallel --always\nfound = [threads(n) for n in range(5)]")
    assert (len(find_cluster().nodes), run.variables["found"]) == (5, [1] * 5)

    run("mpreg_lab.parallel_map(threads, range(6))")
    assert len(find_cluster().nodes) == 6

    run("%%mpreg_workflow --always\nitems = numbers(7)\nfound = [threads(n) for n in items]")
    until(lambda: len(find_cluster().nodes) == 7)

    run("futures = [mpreg_lab.find_cluster().submit(time.sleep, 3600) for _ in range(8)]")
    assert len(find_cluster().nodes) == 8


@pytest.mark.slow
def test_little_memory_keeps_the_cluster_small_and_is_named_once(run, monkeypatch):
    monkeypatch.setattr(automatic_size, "usable_memory_bytes", lambda: GB // 2)
    monkeypatch.setattr(automatic_size, "free_memory_bytes", lambda: 400_000_000)
    wide = "%%mpreg_workflow --always\nfound = [process(n) for n in range(12)]"

    assert "2 nodes instead of 8, because memory is short: 0.4 of 0.5 GB are free" in run(wide)
    assert "memory" not in run(wide)
    assert len(find_cluster().nodes) == 2

    run("found = mpreg_lab.parallel_map(process, range(12), n_jobs=3)")
    assert len(set(run.variables["found"])) == 3
    run(wide)
    assert find_cluster().runs[-1].record.cell.jobs == 2


@pytest.mark.slow
def test_an_added_node_comes_on_top_of_the_full_size_and_a_scaled_size_stays(run):
    run("mpreg_lab.parallel_map(threads, range(2), n_jobs=2)")
    cluster = find_cluster()

    cluster.add("extra", ["gpu"])
    assert (len(cluster.nodes), cluster._max_workers) == (3, 9)

    cluster.scale(3)
    run("mpreg_lab.parallel_map(threads, range(20))")
    assert (len(cluster.nodes), cluster._max_workers) == (3, 3)
