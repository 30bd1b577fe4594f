"""The child process of a Dask worker, in which the steps of a program run."""

from __future__ import annotations

import importlib
import multiprocessing
import os
import sys
import time
import types
import warnings
from collections.abc import Iterator
from pathlib import Path

import distributed
import numpy as np
import psutil
import pytest
from joblib import parallel_config

from mpreg_lab import DaskCluster, Step, Workflow
from mpreg_lab.cluster.dask_pool import launcher
from mpreg_lab.errors import NodeLostError
from tests.cluster.ledger import Ledger, until

pytestmark = pytest.mark.dask


@pytest.fixture(scope="module")
def cluster() -> Iterator[DaskCluster]:
    with DaskCluster(1, processes=True, slots=1) as cluster:
        yield cluster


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


def test_a_cancelled_step_that_waits_in_native_code_costs_the_child(cluster, tmp_path):
    ledger, worker = Ledger(tmp_path / "ledger"), cluster.submit(os.getppid).result()
    start = ledger.start
    cluster.register(lambda: (start(), os.read(os.pipe()[0], 1)), name="stuck")
    run = cluster.submit(Workflow([Step("x", "stuck")]))
    until(lambda: ledger.starts)
    run.cancel()

    until(lambda: not psutil.pid_exists(ledger.pids[0]))
    assert cluster.submit(os.getppid).result() == worker


def test_a_function_that_uses_its_worker_runs_there(cluster):
    def nested(x):
        from distributed import worker_client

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
    with pytest.raises(KeyError, match="node-1"):
        cluster.submit(fail).result()
    assert cluster.submit(lambda: get_client() + 0).result() == worker


def test_a_step_imports_modules_that_only_the_program_has(cluster, project):
    (project / "own_package" / "inner").mkdir(parents=True)
    (project / "own_package" / "__init__.py").write_text("from .inner.rates import RATE\n")
    (project / "own_package" / "inner" / "rates.py").write_text("import own_base\nRATE = own_base.BASE + 1\n")
    (project / "own_base.py").write_text("BASE = 4\n")

    assert cluster.submit(lambda name: importlib.import_module(name).RATE, "own_package").result() == 5
    assert "own_package" not in sys.modules
    with pytest.raises(ModuleNotFoundError, match="own_absent"):
        cluster.submit(importlib.import_module, "own_absent").result()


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
        return os.getpid() != here and [each[0] for each in warnings.filters if each[2] is UnicodeWarning]

    warnings.simplefilter("ignore", library.KernelWarning)
    warnings.simplefilter("always", UnicodeWarning)
    with parallel_config("mpreg", cluster=cluster):
        assert parallel.Parallel(n_jobs=2)([parallel.delayed(actions)()]) == [["always"]]


@pytest.mark.slow
def test_a_child_that_exceeds_the_memory_limit_of_its_worker_is_ended():
    with DaskCluster(1, processes=True, memory_limit="400MB") as cluster:
        worker = cluster.submit(os.getppid).result()
        with pytest.raises(NodeLostError, match="memory limit of the worker, 380 MB"):
            cluster.submit(lambda size: (b"x" * size, time.sleep(600)), 400_000_000).result()
        assert cluster.submit(os.getppid).result() == worker
