"""A loop works, and computes each item once, wherever a plain loop would: during an import, in a fork, and at exit."""

import multiprocessing
import os
import subprocess
import sys
import warnings

import pytest

from mpreg_lab import DaskCluster, LocalCluster, current_step, find_cluster, parallel_map, running_clusters
from tests.support.environments import ROOT

LOG = """
def log(text):
    with open("log", "a") as file:
        print(text, file=file)
    return text
"""
TABLE = """
import dataclasses
import mpreg_lab
from logs import log

log("imported")

@dataclasses.dataclass
class Row:
    value: int

def compute(row):
    return Row(log(row.value) * 10)

def look_up(key):
    return ROWS[key]

items = [Row(i) for i in range(3)]
"""
LOOP = "ROWS = mpreg_lab.parallel_map(compute, items)"
ONCE = ["0", "1", "2", "imported"]
CAN_FORK = "fork" in multiprocessing.get_all_start_methods()


@pytest.fixture
def script(tmp_path):
    """Returns a function that runs a program next to some modules."""

    def run(main, modules=None):
        files = {"main.py": f"import mpreg_lab\n{main}", "logs.py": LOG, **(modules or {})}
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)
        environment = os.environ | {"PYTHONPATH": str(ROOT), "MPREG_PROGRESS": "off"}
        return subprocess.run(
            [sys.executable, "main.py"], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=100
        )

    return run


def printed(ended):
    assert (ended.returncode, ended.stderr) == (0, ""), ended.stderr
    return ended.stdout.splitlines()


def logged(folder):
    return sorted((folder / "log").read_text().split())


@pytest.mark.parametrize(
    "loop",
    [
        LOOP,
        f"cluster = mpreg_lab.LocalCluster(2)\n{LOOP}\ncluster.stop()",
        "with mpreg_lab.LocalCluster(2) as cluster:\n    ROWS = list(cluster.map(compute, items))",
        "with mpreg_lab.LocalCluster(1, processes=True) as cluster:\n"
        "    cluster.register(compute)\n"
        "    ROWS = [cluster.call('compute', row) for row in items]",
        "import pandas\nROWS = list(mpreg_lab.apply(pandas.Series(items), compute))",
    ],
    ids=["automatic", "on threads", "map", "call", "apply"],
)
@pytest.mark.weekly
def test_the_loop_of_an_import_runs_once_also_if_later_loops_use_the_module(script, tmp_path, loop):
    main = "import table\nprint(mpreg_lab.parallel_map(table.look_up, [1, 2]) == [table.Row(10), table.Row(20)])"

    assert printed(script(main, {"table.py": TABLE + loop})) == ["True"]
    assert logged(tmp_path) == ONCE


@pytest.mark.parametrize(
    "call",
    [
        "mpreg_lab.parallel_map, compute, items",
        "mpreg_lab.parallel_map, functools.partial(compute), items",
        "lambda: mpreg_lab.parallel_map(compute, items)",
    ],
    ids=["function", "partial", "lambda"],
)
def test_an_import_can_wait_for_a_loop_on_another_thread(script, tmp_path, call):
    loop = f"""
import functools
from concurrent.futures import ThreadPoolExecutor
with ThreadPoolExecutor(1) as pool:
    ROWS = pool.submit({call}).result()
"""
    main = "import table\nprint([row.value for row in table.ROWS])"

    assert printed(script(main, {"table.py": TABLE + loop})) == ["[0, 10, 20]"]
    assert logged(tmp_path) == ONCE


def test_nodes_can_import_a_module_that_an_unrelated_thread_was_importing_during_a_loop(script):
    main = """
import threading, gates
def step(_):
    import slow
    return slow.VALUE
gates.go_on.clear()
thread = threading.Thread(target=__import__, args=["slow"])
thread.start()
gates.begun.wait()
mpreg_lab.parallel_map(abs, [1])
gates.go_on.set()
thread.join()
print(mpreg_lab.parallel_map(step, [1]))
"""
    modules = {
        "gates.py": "from threading import Event\nbegun = Event()\ngo_on = Event()\ngo_on.set()",
        "slow.py": "import gates\ngates.begun.set()\ngates.go_on.wait()\nVALUE = 4",
    }

    assert printed(script(main, modules)) == ["[4]"]


def test_modules_that_import_such_a_module_later_do_not_repeat_its_loop_and_see_its_changes(script, tmp_path):
    modules = {
        "shop/__init__.py": "",
        "shop/table.py": TABLE + LOOP,
        "by_name.py": "from shop.table import ROWS\ndef value(key):\n    return ROWS[key].value",
        "whole.py": "from shop import table\ndef value(key):\n    return table.ROWS[key].value",
        "indirect.py": "import whole\ndef value(key):\n    return whole.value(key)",
        "dotted.py": "import shop.table\ndef value(key):\n    return shop.table.ROWS[key].value",
        "star.py": "from shop.table import *\ndef value(key):\n    return look_up(key).value",
    }
    main = """
import by_name, indirect, whole, dotted, star
for _ in range(2):
    print([mpreg_lab.parallel_map(module.value, [2])[0] for module in (by_name, indirect, whole, dotted, star)])
    by_name.ROWS[2].value = 7
"""

    assert printed(script(main, modules)) == [str([20] * 5), str([7] * 5)]
    assert logged(tmp_path) == ONCE


def test_the_other_modules_of_a_package_whose_import_runs_a_loop_can_be_used(script, tmp_path):
    modules = {
        "shop/__init__.py": "from . import table",
        "shop/table.py": TABLE + LOOP,
        "shop/taxes.py": "RATE = 2",
        "shop/prices.py": "def price(x):\n    from . import taxes\n    return x * taxes.RATE",
    }
    main = "from shop import prices\nprint(mpreg_lab.parallel_map(prices.price, [4]))"

    assert printed(script(main, modules)) == ["[8]"]
    assert logged(tmp_path) == ONCE


@pytest.mark.weekly
@pytest.mark.parametrize("line", ["from table import ROWS", "import table; table.ROWS"])
def test_a_step_that_imports_such_a_module_is_told_what_to_change(script, tmp_path, line):
    main = f"__import__('table')\ndef step(_):\n    {line}\nmpreg_lab.parallel_map(step, [1])"

    ended = script(main, {"table.py": TABLE + LOOP})

    assert "'ROWS' of table" in ended.stderr
    assert "Move that work into a function" in ended.stderr
    assert logged(tmp_path) == ONCE


def test_a_loop_in_a_module_that_only_nodes_import_gets_a_warning(script):
    main = (
        "def step(key):\n    import table\n    return table.ROWS[key].value\nprint(mpreg_lab.parallel_map(step, [1]))"
    )

    ended = script(main, {"table.py": TABLE + LOOP})

    assert ended.stdout.splitlines()[-1] == "[10]", ended.stderr
    assert "import of 'table'" in ended.stderr


@pytest.mark.weekly
def test_a_job_runs_the_loop_of_its_module_once(script, tmp_path):
    main = "from mpreg_lab.cli import main\nmain('run flow --functions table.py --processes --json'.split())"

    ended = script(main, {"table.py": TABLE + LOOP, "flow": "row = look_up(2)\nvalue = row.value"})

    assert printed(ended) == ['{"value": 20}']
    assert logged(tmp_path) == ONCE


def test_other_threads_still_wait_for_the_end_of_the_import(script):
    module = """
import threading, mpreg_lab
with mpreg_lab.LocalCluster(1) as cluster:
    seen = list(cluster.map(lambda _: bool(__spec__._initializing), [1]))
thread = threading.Thread(target=lambda: seen.append(bool(__spec__._initializing)))
thread.start()
thread.join()
"""

    assert printed(script("import flags\nprint(flags.seen, flags.__spec__._initializing)", {"flags.py": module})) == [
        "[False, True] False"
    ]


IN_A_WORKER = """
import gc, multiprocessing

def work(count):
    found = mpreg_lab.parallel_map(abs, range(-count, 0))
    gc.collect()
    return found

def use_the_parents():
    try:
        cluster.map(abs, [-1])
    except mpreg_lab.ClusterStoppedError as error:
        with mpreg_lab.Client(cluster.url) as client:
            return "forked" in str(error), list(client.map(abs, [-1]))

if __name__ == "__main__":
    {start}
    print(work(1))
    cluster = mpreg_lab.find_cluster()
    with multiprocessing.get_context({method!r}).Pool(1) as pool:
        print(pool.map(work, [2, 3]))
        print(pool.apply(use_the_parents) if {method!r} == "fork" else (True, [1]))
    print(work(2), mpreg_lab.find_cluster() is cluster)
"""


@pytest.mark.weekly
@pytest.mark.parametrize("start", ["pass", "own = mpreg_lab.LocalCluster(1)"], ids=["automatic", "own"])
def test_a_worker_of_a_pool_has_a_cluster_of_its_own_and_leaves_that_of_its_parent_alone(script, start):
    ended = script(IN_A_WORKER.format(start=start, method="fork" if CAN_FORK else "spawn"))

    assert ended.stdout.splitlines() == ["[1]", "[[2, 1], [3, 2, 1]]", "(True, [1])", "[2, 1] True"], ended.stderr


AT_EXIT = """
import atexit

def last():
    results = mpreg_lab.parallel_map(abs, [-1]), mpreg_lab.parallel_map(abs, [-2], cache=True)
    print(*results, mpreg_lab.running_clusters())

atexit.register(last)
"""


@pytest.mark.parametrize(
    "before",
    ["", "mpreg_lab.parallel_map(abs, [0])", "import os\nos.environ['MPREG_STORE'] = 'runs'"],
    ids=["first", "after the end of the cluster", "with a store"],
)
@pytest.mark.weekly
def test_a_handler_at_exit_gets_its_results_and_leaves_no_cluster(script, before):
    assert printed(script(AT_EXIT + before)) == ["[1] [2] ()"]


def test_a_program_ends_although_a_handler_at_exit_leaves_its_own_cluster_running(script):
    main = """
import atexit

@atexit.register
def last():
    global cluster
    cluster = mpreg_lab.LocalCluster(1)
    print(cluster.call("echo", 1))
"""

    assert printed(script(main)) == ["1"]


def test_a_thread_that_outlives_the_main_one_can_run_the_first_loop(script):
    main = """
import threading

def late():
    threading.main_thread().join()
    print(mpreg_lab.parallel_map(abs, [-1]))

threading.Thread(target=late).start()
"""

    assert printed(script(main)) == ["[1]"]


def test_the_newest_cluster_can_be_of_either_kind():
    with LocalCluster({"older": []}) as older, DaskCluster(1) as dask:
        assert running_clusters()[-2:] == (older, dask)
        assert parallel_map(lambda _: current_step().node, [1]) == list(dask.nodes)
        older.register(lambda _: current_step().node, name="where")
        assert parallel_map("where", [1]) == ["older"]
        dask.register(lambda _: "on Dask", name="where")
        assert parallel_map("where", [1]) == ["on Dask"]
        with LocalCluster(1) as newer:
            assert find_cluster() is newer
        assert find_cluster() is dask


def test_items_with_a_seed_can_all_ask_for_the_first_cluster_of_their_node():
    def outer(item):
        return parallel_map(abs, [-item])

    # The one that starts it passes its turn to the others meanwhile.
    with LocalCluster(1, processes=True, slots=8) as cluster, warnings.catch_warnings(action="ignore"):
        found = list(cluster.options(seed=1).map(outer, range(16), timeout=120))

    assert found == [[item] for item in range(16)]
