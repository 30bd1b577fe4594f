"""The child process of a Dask worker, in which the steps of a program run."""

from __future__ import annotations

import asyncio
import importlib
import importlib.util
import multiprocessing
import operator
import os
import shutil
import subprocess
import sys
import time
import traceback
import types
import warnings
from collections.abc import Iterator
from fractions import Fraction
from functools import partial
from pathlib import Path

import dask
import distributed
import numpy as np
import pandas as pd
import psutil
import pytest
from joblib import Parallel, delayed, parallel_config

from mpreg_lab import DaskCluster, Step, Workflow, current_step, per_node
from mpreg_lab.cluster.dask_pool import launcher
from mpreg_lab.cluster.dask_pool.pool import DaskPool
from mpreg_lab.errors import NodeLostError, RoutingError
from mpreg_lab.view.summaries.reasons import untracked_line
from mpreg_lab.workflow.notation import parse_workflow
from tests.cluster.ledger import PATIENCE_S, Ledger
from tests.support.waiting import until

pytestmark = [pytest.mark.dask, pytest.mark.weekly]


@pytest.fixture(scope="module")
def cluster() -> Iterator[DaskCluster]:
    with DaskCluster(1, processes=True, slots=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(cluster: DaskCluster) -> Iterator[distributed.Client]:
    with distributed.Client(cluster._launcher._address, set_as_default=False) as client:
        yield client


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cluster: DaskCluster) -> Iterator[Path]:
    """A folder of modules that only the program has: the child does not get its path, and is told other locations."""
    source_of = launcher.source_of

    def elsewhere(name):
        found = source_of(name)
        return found and (found[0].replace(str(tmp_path), str(tmp_path / "absent")), *found[1:])

    monkeypatch.setattr(launcher, "source_of", elsewhere)
    finder = importlib.machinery.PathFinder
    only_here = types.SimpleNamespace(
        find_spec=lambda name, path, _=None: finder.find_spec(name, path or [str(tmp_path)])
    )
    sys.meta_path.append(only_here)
    yield tmp_path
    sys.meta_path.remove(only_here)
    for name in [name for name in sys.modules if name.startswith("own_")]:
        del sys.modules[name]


def test_a_crash_costs_its_step_but_neither_the_worker_nor_its_results(cluster):
    worker = cluster.submit(os.getppid).result()
    table = cluster.submit(np.ones, 1_000_000)
    assert cluster.submit(len, table).result() == 1_000_000

    with pytest.raises(NodeLostError, match="exited with code 3"):
        cluster.submit(os._exit, 3).result()

    assert cluster.submit(lambda rows: (os.getppid(), rows.sum()), table).result() == (worker, 1_000_000)


def test_a_worker_is_listed_while_its_child_is_replaced(cluster, monkeypatch):
    worker_left = DaskPool.worker_left
    monkeypatch.setattr(DaskPool, "worker_left", lambda *args: worker_left(*args) or time.sleep(0.3))
    names = [*cluster.nodes]

    with pytest.raises(NodeLostError):
        cluster.submit(os._exit, 1).result()

    assert [*cluster.nodes] == names


def test_a_crash_is_noticed_although_a_subprocess_of_the_step_goes_on(cluster):
    def crash():
        multiprocessing.Process(target=time.sleep, args=(600,)).start()
        os._exit(4)

    with pytest.raises(NodeLostError, match="exited with code 4"):
        cluster.submit(crash).result()


def test_a_crash_in_a_batch_costs_only_its_item(cluster, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    start = ledger.start
    results = cluster.map(
        lambda x: start() and (os._exit(1) if x == 12 else x), range(30), chunksize=30, return_exceptions=True
    )

    assert [(x, type(found)) for x, found in enumerate(results) if found != x] == [(12, NodeLostError)]
    assert ledger.starts == 30


def test_a_crash_leaves_no_files_of_results_that_were_not_reported(cluster, client):
    def crash():
        [folder] = Path(local).glob("mpreg-*")
        (folder / "result-unreported").touch()
        os._exit(1)

    [local] = client.run(lambda dask_worker: dask_worker.local_directory).values()
    table = cluster.submit(np.ones, 1_000_000)
    assert cluster.submit(len, table).result() == 1_000_000
    with pytest.raises(NodeLostError):
        cluster.submit(crash).result()

    assert not [*Path(local).glob("mpreg-*/result-unreported")]
    assert cluster.submit(np.sum, table).result() == 1_000_000


def test_a_batch_that_is_claimed_after_a_crash_is_not_lost(cluster, client):
    def crash_before_next_claim(dask_worker):
        [host] = [plugin for name, plugin in dask_worker.plugins.items() if name.startswith("mpreg_agent")]

        async def claim(key, timeout_s):
            del host.worker.claim
            guest = host.guest(key[1])
            guest.child.kill()
            await asyncio.to_thread(guest._reader.join)
            await asyncio.sleep(0.05)  # Lets the report overtake the claim. Either order must work.
            return await host.worker.claim(key, timeout_s)

        host.worker.claim = claim

    cluster.call("echo", 1)
    client.run(crash_before_next_claim)

    assert list(cluster.map(abs, range(-5, 0), chunksize=5)) == [5, 4, 3, 2, 1]


def test_a_cancelled_step_that_waits_in_native_code_costs_the_child(cluster, tmp_path):
    ledger, worker = Ledger(tmp_path / "ledger"), cluster.submit(os.getppid).result()
    start = ledger.start

    def stuck():
        try:
            start()
            os.read(os.pipe()[0], 1)
        finally:  # The interrupt can arrive before the first call.
            os.read(os.pipe()[0], 1)

    cluster.register(stuck)
    run = cluster.submit(Workflow([Step("x", "stuck")]))
    until(lambda: ledger.starts)
    run.cancel()

    until(lambda: not psutil.pid_exists(ledger.pids[0]))
    assert cluster.submit(os.getppid).result() == worker


def test_the_child_follows_what_is_changed_in_its_worker(cluster, client, tmp_path, monkeypatch):
    def look():
        return os.environ.get("OF_WORKER"), os.environ.get("OF_BOTH"), importlib.import_module("uploaded").RATE

    def upload(rate):
        (tmp_path / "uploaded.py").write_text(f"RATE = {rate}\n")
        client.upload_file(str(tmp_path / "uploaded.py"))

    monkeypatch.setenv("OF_BOTH", "notebook")
    child = cluster.submit(os.getpid).result()
    client.run(lambda: os.environ.update(OF_WORKER="set", OF_BOTH="worker"))
    upload(1)
    assert cluster.submit(look).result() == ("set", "notebook", 1)

    client.run(lambda: os.environ.pop("OF_WORKER"))
    monkeypatch.delenv("OF_BOTH")
    upload(22)
    assert cluster.submit(look).result() == (None, "worker", 22)
    assert cluster.submit(os.getpid).result() == child


def test_an_upload_does_not_undo_what_the_program_has_changed_in_its_module(cluster, client, project):
    file = project / "own_limits.py"
    file.write_text("class Limits:\n    rows = 1\ndef rows():\n    return Limits.rows\n")
    limits = importlib.import_module("own_limits")
    limits.Limits.rows = 5

    for name in ("first", "second"):
        client.register_plugin(distributed.UploadFile(str(file), load=False), name=name)
        assert cluster.submit(limits.rows).result() == 5


def test_a_library_that_the_worker_has_just_got_can_be_used_to_load_a_function(cluster, client, tmp_path, monkeypatch):
    folder = tmp_path / "site-packages"
    folder.mkdir()
    (folder / "late_library.py").write_text("def rate():\n    return 7\n")
    spec = importlib.util.spec_from_file_location("late_library", folder / "late_library.py")
    library = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(library)
    monkeypatch.setitem(sys.modules, "late_library", library)
    cluster.call("echo", 1)

    client.run(lambda path: sys.path.append(path), str(folder))
    cluster.register(library.rate)

    assert cluster.call("rate") == 7


@pytest.mark.filterwarnings("ignore:worker .* (cannot load|lacks)")
def test_a_library_that_is_installed_after_an_error_is_used(cluster, client, tmp_path, monkeypatch):
    here, there = (tmp_path / name / "site-packages" for name in ("here", "there"))
    here.mkdir(parents=True)
    (here / "tax_library.py").write_text("def rate():\n    return 7\n")
    spec = importlib.util.spec_from_file_location("tax_library", here / "tax_library.py")
    library = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(library)
    monkeypatch.setitem(sys.modules, "tax_library", library)
    client.run(lambda path: sys.path.append(path), str(there))  # It does not exist yet, which Python remembers.
    cluster.register(library.rate, name="tax")
    with pytest.raises(RoutingError, match="tax_library"):
        cluster.call("tax")

    shutil.copytree(here, there)

    assert cluster.call("tax") == 7


def test_more_steps_than_dask_gets_at_first_can_wait_for_their_own_function(cluster):
    def depth(n):
        return n and 1 + cluster.call("depth", n - 1)

    cluster.register(depth)
    run = cluster.submit(Workflow([Step(f"s{i}", "depth", (1,)) for i in range(45)]))

    assert [*run.wait(PATIENCE_S * 2).results.values()] == [1] * 45


def test_a_step_imports_modules_that_only_the_program_has(cluster, project):
    (project / "own_package" / "inner").mkdir(parents=True)
    (project / "own_package" / "__init__.py").write_text("from .inner.rates import RATE\n")
    (project / "own_package" / "inner" / "rates.py").write_text("import own_base\nRATE = own_base.BASE + 1\n")
    (project / "own_base.py").write_text("BASE = 4\n")

    assert cluster.submit(lambda name: importlib.import_module(name).RATE, "own_package").result() == 5
    assert "own_package" not in sys.modules
    with pytest.raises(ModuleNotFoundError, match="own_absent"):
        cluster.submit(importlib.import_module, "own_absent").result()


@pytest.mark.parametrize("error", [PermissionError, ImportError, RuntimeError])
def test_a_module_that_the_program_cannot_load_is_not_replaced_by_that_of_the_worker(
    cluster, client, tmp_path, monkeypatch, error
):
    name = f"own_{error.__name__}"
    (tmp_path / f"{name}.py").write_text("RATE = 'of the worker'\n")
    client.run(lambda: __import__("sys").path.append(str(tmp_path)))

    def find_spec(wanted, *_):
        if wanted == name:
            raise error("the drive is gone")

    monkeypatch.setattr(sys, "meta_path", [types.SimpleNamespace(find_spec=find_spec), *sys.meta_path])

    with pytest.raises(ImportError, match=f"notebook cannot load .*'{name}': {error.__name__}: the drive is gone"):
        cluster.submit(lambda name: importlib.import_module(name).RATE, name).result()


def test_a_module_that_the_program_reloads_is_reloaded_in_the_child(cluster, project):
    def step():
        import own_model

        return own_model.Model().predict()

    file = project / "own_model.py"
    file.write_text("class Model:\n    def predict(self):\n        return 2\n")
    model = importlib.import_module("own_model")
    assert cluster.submit(step).result() == 2

    file.write_text("class Base:\n    def predict(self):\n        return 30\nclass Model(Base):\n    pass\n")
    importlib.reload(model)

    assert cluster.submit(step).result() == 30


def test_scikit_learn_works_with_filters_for_warnings_of_libraries_that_the_worker_lacks(cluster, monkeypatch):
    from sklearn.utils import parallel

    library = types.ModuleType("only_in_the_kernel")
    library.KernelWarning = type("KernelWarning", (Warning,), {"__module__": library.__name__})
    library.__file__ = str(Path(np.__file__).parents[1] / "only_in_the_kernel.py")
    library.__spec__ = importlib.machinery.ModuleSpec(library.__name__, None, origin=library.__file__)
    monkeypatch.setitem(sys.modules, library.__name__, library)
    monkeypatch.setattr(DaskCluster, "_max_workers", 2)  # With one slot, joblib would make the calls itself.
    here = os.getpid()

    def actions():
        # Before 1.7, scikit-learn passes on no filters. The node then has them with classes of its own.
        found = [each[0] for each in warnings.filters if issubclass(UnicodeWarning, each[2])]
        return os.getpid() != here and found[:1]

    warnings.simplefilter("ignore", library.KernelWarning)
    warnings.simplefilter("always", UnicodeWarning)
    with parallel_config("mpreg", cluster=cluster):
        assert parallel.Parallel(n_jobs=2)([parallel.delayed(actions)()]) == [["always"]]


# --- functions that need their worker ---

in_the_worker = pytest.mark.filterwarnings("ignore:step .* needs its Dask worker")


@in_the_worker
def test_a_function_that_uses_its_worker_runs_there(cluster):
    def nested(x):
        from dask.distributed import worker_client

        with worker_client() as client:
            return client.submit(abs, x).result()

    def fail():
        raise KeyError(distributed.get_worker().name)

    def get_client():
        return os.getppid()

    worker = cluster.submit(os.getppid).result()
    found = cluster.map(lambda _: (distributed.get_worker().name, os.getpid()), range(4), chunksize=4)

    assert list(found) == [("node-1", worker)] * 4
    assert cluster.submit(nested, -2).result() == 2
    with pytest.raises(KeyError, match="node-1") as caught:
        cluster.submit(fail).result()
    assert "raise KeyError(distributed" in "".join(traceback.format_exception(caught.value))
    assert cluster.submit(lambda: get_client() + 0).result() == worker


@in_the_worker
def test_the_objects_of_dask_work_in_functions_methods_and_arguments(cluster, client):
    class Place:
        def __call__(self):
            return distributed.get_worker().name

    def locked():
        with distributed.Lock("rate"):
            return distributed.Variable("rate").get()

    variable = distributed.Variable("rate", client=client)
    variable.set(7)

    assert cluster.submit(locked).result() == 7
    assert cluster.submit(Place()).result() == "node-1"
    assert cluster.submit(lambda place: place(), Place()).result() == "node-1"
    assert cluster.submit(lambda rate: rate.get() + 1, variable).result() == 8
    assert list(cluster.map(lambda rate: rate.get() + 2, [variable] * 2)) == [9, 9]


@in_the_worker
def test_a_function_is_inspected_although_its_wrapper_has_had_another_one(cluster, client, monkeypatch):
    def locked(value):
        with distributed.Lock("table"):
            return value + 1

    def decorated(function):
        return lambda value: function(value)

    def with_joblib(function):
        with parallel_config("mpreg", cluster=cluster):
            return Parallel(2)([delayed(function)(1)])[0]

    def add(value, rate):
        return value + (rate if type(rate) is int else rate.get())

    monkeypatch.setattr(DaskCluster, "_max_workers", 2)  # With one slot, joblib would make the calls itself.
    ways = {
        "apply": lambda function: cluster.apply(pd.Series([1]), function)[0],
        "packed items": lambda function: next(cluster.map(function, [Fraction(1)])),
        "decorator": lambda function: cluster.submit(decorated(function), 1).result(),
        "argument": lambda function: cluster.submit(partial(operator.call, function), 1).result(),
        "joblib": with_joblib,
    }
    for name, way in ways.items():
        assert (way(lambda value: -value), way(locked)) == (-1, 2), name
    variable = distributed.Variable("added", client=client)
    variable.set(7)
    assert [cluster.apply(pd.Series([1]), add, rate=rate)[0] for rate in (1, variable)] == [2, 8]


@in_the_worker
def test_a_collection_of_dask_is_computed_on_its_cluster(cluster, client):
    persisted = client.persist(dask.delayed(abs)(-4))
    client.gather(distributed.futures_of(persisted))

    assert cluster.submit(lambda value: value.compute(), persisted).result() == 4
    assert cluster.submit(lambda: persisted.compute() + 1).result() == 5


@in_the_worker
def test_an_object_with_an_async_call_is_awaited_in_the_worker(cluster):
    class Place:
        async def __call__(self):
            return distributed.get_worker().name

    assert cluster.submit(Place()).result() == "node-1"


@in_the_worker
def test_the_cache_says_that_it_does_not_see_the_files_of_a_step_in_the_worker(cluster):
    cluster.register(lambda: distributed.get_worker().name, name="name_of_worker")
    run = cluster.run(Workflow([Step("x", "name_of_worker", cache=True)]))

    assert "files that it reads in its Dask worker" in untracked_line(run.record.table.cache.values())


def test_another_library_with_the_names_of_dask_runs_in_the_child(cluster):
    torch = types.SimpleNamespace(distributed=1, Event=2)

    assert cluster.submit(lambda: torch.distributed + torch.Event and os.getpid()).result() == (
        cluster.submit(os.getpid).result()
    )


def test_an_error_says_how_to_reach_the_worker_if_that_was_not_noticed(cluster):
    with pytest.raises(ValueError, match=r"(?s)No worker found.*child process.*get_worker\(\)"):
        cluster.submit(lambda name: getattr(distributed, name)(), "get_worker").result()


@in_the_worker
def test_the_worker_runs_the_present_code_of_a_module_and_does_not_keep_it(cluster, client, project):
    text = "import distributed\nclass Rate(int): pass\ndef rate():\n    return distributed.get_worker() and Rate({})\n"
    (project / "own_rates.py").write_text(text.format(1))
    rates = importlib.import_module("own_rates")
    assert cluster.submit(rates.rate).result() == 1

    (project / "own_rates.py").write_text(text.format(222))
    importlib.reload(rates)
    found = cluster.submit(rates.rate).result()

    assert (found, type(found)) == (222, rates.Rate)
    assert [*client.run(lambda: {"own_rates", "mpreg_lab"} & {*sys.modules}).values()] == [set()]


@pytest.mark.slow
def test_all_steps_can_run_in_the_worker_and_see_what_was_set_up_there(cluster, client, tmp_path, monkeypatch):
    (tmp_path / "set_up_there.py").write_text("RATE = 1\ndef scaled(value):\n    return RATE * value\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("set_up_there")
    client.upload_file(module.__file__)
    client.run(lambda: setattr(__import__("set_up_there"), "RATE", 10))

    @per_node
    def model():
        return os.getpid()

    variables = {"scaled": module.scaled, "xs": [1, None, 3]}
    text = 'ys = [scaled(x) | on_error("skip") for x in xs]\ntotal = sum(ys) + 1'
    with DaskCluster(client, in_worker=True) as inside:
        inside.register(module.scaled)
        assert inside.submit(lambda: model()).result() == cluster.submit(os.getppid).result()
        assert list(inside.map(module.scaled, range(4), chunksize=2)) == [0, 10, 20, 30]
        assert inside.apply(pd.Series([1, 2]), module.scaled).tolist() == [10, 20]
        assert inside.run(parse_workflow(text, variables).workflow)["total"] == 41
    assert cluster.submit(module.scaled, 1).result() == 1


@pytest.mark.slow
def test_a_function_in_the_worker_knows_its_step_and_is_named_once(recwarn):
    with DaskCluster(1, processes=True) as cluster:
        cluster.register(lambda: (distributed.get_worker().name, current_step().step), name="where")
        run = cluster.run(Workflow([Step("a", "where"), Step("b", "where")]))

    assert run.results == {"a": ("node-1", "a"), "b": ("node-1", "b")}
    [text] = [str(each.message) for each in recwarn if "needs its Dask worker" in str(each.message)]
    assert "step 'a'" in text
    assert "environment variables" in text


@pytest.mark.slow
def test_a_child_that_exceeds_the_memory_limit_of_its_worker_is_ended():
    with DaskCluster(1, processes=True, memory_limit="400MB") as cluster:
        worker = cluster.submit(os.getppid).result()
        with pytest.raises(NodeLostError, match="memory limit of the worker, 380 MB"):
            cluster.submit(lambda size: (b"x" * size, time.sleep(600)), 400_000_000).result()
        assert cluster.submit(os.getppid).result() == worker


@pytest.mark.slow
def test_the_memory_limit_covers_the_children_of_all_programs_and_their_subprocesses(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    start, gate = ledger.start, ledger.gate

    def hold(size):
        table = b"x" * size
        start()
        while not gate.exists():
            time.sleep(0.01)
        return len(table)

    def hold_in_subprocess(size):
        subprocess.run([sys.executable, "-c", f"import time; table = b'x' * {size}; time.sleep(600)"], check=False)

    with DaskCluster(1, processes=True, memory_limit="600MB") as first, DaskCluster(first._launcher._address) as second:
        small = first.submit(hold, 150_000_000)
        until(lambda: ledger.starts)
        with pytest.raises(NodeLostError, match="memory limit of the worker, 570 MB"):
            second.submit(hold_in_subprocess, 350_000_000).result()
        gate.touch()
        assert small.result() == 150_000_000
