"""DaskCluster with the programs `dask scheduler` and `dask worker`, in an environment without this package."""

from __future__ import annotations

import importlib
import json
import multiprocessing.pool
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import threading
import time
import warnings
from collections.abc import Iterator
from contextlib import chdir, suppress
from pathlib import Path

import distributed
import joblib
import psutil
import pytest
import sortedcontainers

import mpreg_lab
from mpreg_lab import DaskCluster, Ref, Step, Workflow, current_step
from mpreg_lab.cluster.dask_pool.pool import DaskPool
from mpreg_lab.errors import ClusterError, ConnectError, NodeLostError, RoutingError, UnserialisableResultError
from tests.cluster.ledger import Ledger
from tests.support.waiting import until

pytestmark = [
    pytest.mark.weekly,
    pytest.mark.dask,
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::distributed.versions.VersionMismatchWarning"),  # The workers lack numpy.
    pytest.mark.filterwarnings("ignore:worker .* (has no nanny|begins steps in)"),
]

LOOPBACK = ("--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0")
LACKING = ("mpreg", "msgspec", "xxhash", "websockets", "numpy", "pandas", "pyarrow", "scipy", "bokeh")


class Programs:
    """A scheduler and its workers. They have the installed libraries, except those in LACKING."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.libraries = folder, folder / "site-packages"
        self.libraries.mkdir()
        for entry in dict.fromkeys((Path(distributed.__file__).parents[1], Path(sysconfig.get_path("purelib")))):
            for path in entry.iterdir():
                if not path.name.lower().startswith(LACKING) and not (self.libraries / path.name).exists():
                    (self.libraries / path.name).symlink_to(path)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.address = self.start_scheduler(0)

    def start_scheduler(self, port: int) -> str:
        file = self.folder / "scheduler.json"
        file.unlink(missing_ok=True)
        self._start("scheduler", "scheduler", "--port", str(port), "--scheduler-file", str(file))
        until(lambda: file.exists() and file.read_text().rstrip().endswith("}"))
        return json.loads(file.read_text())["address"]

    def start_worker(self, name: str, *, first: Path | None = None, threads: int = 1) -> None:
        """`first` is a folder with further modules."""
        options = ("--name", name, "--nthreads", str(threads), "--no-nanny", "--local-directory", str(self.folder))
        self._start(name, "worker", self.address, *options, first=first)

    def _start(self, name: str, *arguments: str, first: Path | None = None) -> None:
        path = os.pathsep.join(str(each) for each in (first, self.libraries) if each)
        with (self.folder / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(
                [sys.executable, "-S", "-m", "dask", *arguments, *LOOPBACK],
                cwd=self.folder,
                env={**os.environ, "PYTHONPATH": path},
                stdout=log,
                stderr=log,
            )

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()


@pytest.fixture(scope="module")
def scheduler(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Programs]:
    programs = Programs(tmp_path_factory.mktemp("dask"))
    yield programs
    for name in [*programs.processes]:
        programs.kill(name)


@pytest.fixture
def programs(scheduler: Programs) -> Iterator[Programs]:
    """The scheduler, without workers."""
    yield scheduler
    for name in scheduler.processes.keys() - {"scheduler"}:
        scheduler.kill(name)


def in_notebook(text: str, **names: object) -> dict:
    variables = {"__name__": "__main__", **names}
    exec(text, variables)
    return variables


def module(folder: Path, name: str, text: str) -> Path:
    folder.mkdir(exist_ok=True)
    (folder / f"{name}.py").write_text(text)
    return folder


def test_a_run_survives_workers_that_are_killed_retired_and_added(programs, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    names = in_notebook(
        "def load(i):\n"
        "    start()\n"
        "    while i >= 8 and not gate.exists():\n"
        "        time.sleep(0.01)\n"
        "    return bytes([i]) * 100_000\n"
        "def total(*parts):\n"
        "    return sum(part[0] for part in parts)\n",
        start=ledger.start,
        gate=ledger.gate,
        time=time,
    )
    for name in "ab":
        programs.start_worker(name)
    with DaskCluster(programs.address) as cluster, distributed.Client(programs.address, set_as_default=False) as client:
        until(lambda: len(cluster.nodes) == 2)
        cluster.register(names["load"])
        cluster.register(names["total"])
        loads = [Step(f"s{i}", "load", (i,), retries=2) for i in range(16)]
        run = cluster.submit(Workflow([*loads, Step("total", "total", tuple(Ref(step.name) for step in loads))]))
        until(lambda: ledger.starts >= 10 or [step.status for step in run.record.steps.values()].count("running") == 2)
        until(lambda: len(set(ledger.pids)) == 2)

        programs.kill("a")
        programs.start_worker("c")
        until(lambda: "c" in cluster.nodes)
        until(lambda: client.retire_workers(names=["b"]))  # Dask refuses until the new worker has said that it runs.
        ledger.gate.touch()

        assert run.wait()["total"] == sum(range(16))
        assert list(cluster.nodes) == ["c"]
        assert ledger.starts <= sum(step.attempts for step in run.record.steps.values()) - 1


def test_what_a_worker_lacks_is_sent_or_named_with_its_machine(programs, tmp_path, monkeypatch, recwarn):
    monkeypatch.syspath_prepend(module(tmp_path / "here", "orders_here", "class Order:\n    size = 3\n"))
    orders = importlib.import_module("orders_here")
    there = module(tmp_path / "there", "only_there", "class Model: pass\n")
    for name in ("tqdm", "sortedcontainers"):
        (there / f"{name}-0.1.dist-info").mkdir()
        (there / f"{name}-0.1.dist-info" / "METADATA").write_text(f"Name: {name}\nVersion: 0.1\n")
    names = in_notebook(
        "import numpy, tqdm\n"
        "def mean():\n    return numpy.mean([1])\n"
        "def bar():\n    return tqdm.__name__\n"
        "def model():\n    import only_there\n    return only_there.Model()\n"
    )
    with DaskCluster(programs.address) as cluster:
        for name in ("mean", "bar", "model"):
            cluster.register(names[name])
        early = cluster.submit(lambda order: order.size, orders.Order())
        programs.start_worker("late", first=there)
        assert early.result() == 3
        told = "\n".join(str(warning.message) for warning in recwarn)
        assert "worker 'late' on " in told
        assert "has tqdm 0.1, and the notebook has" in told
        assert "lacks the module numpy" in told

        assert cluster.call("bar") == "tqdm"
        with pytest.raises(RoutingError, match=r"worker 'late' on .*No module named 'numpy'"):
            cluster.call("mean")
        with pytest.raises(UnserialisableResultError, match="only_there"):
            cluster.call("model")

        recwarn.clear()
        with monkeypatch.context() as patch:
            patch.setattr(os, "getcwd", lambda: str(tmp_path / "absent"))
            assert cluster.submit(len, sortedcontainers.SortedList([1])).result() == 1
        told = "\n".join(str(warning.message) for warning in recwarn)
        assert "has sortedcontainers 0.1, and the notebook has" in told
        assert f"lacks the notebook's working directory {tmp_path / 'absent'}" in told


def test_a_worker_that_cannot_run_steps_is_named_and_avoided(programs, tmp_path, recwarn):
    programs.start_worker("broken", first=module(tmp_path, "msgspec", "raise ImportError('no such symbol')"))
    with DaskCluster(programs.address) as cluster:
        with pytest.raises(RoutingError, match=r"worker 'broken' on .*mpreg_lab.*no such symbol"):
            cluster.call("echo", 1)
        assert "cannot run steps" in str(recwarn.pop(RuntimeWarning).message)
        programs.start_worker("sound")
        until(lambda: len(cluster.nodes) == 2)
        run = cluster.run(Workflow([Step(f"s{i}", "echo", (i,)) for i in range(8)]))
        assert {step.node for step in run.record.steps.values()} == {"sound"}


def test_a_notebook_hears_once_of_another_directory_and_of_a_missing_nanny(programs, tmp_path, monkeypatch):
    def directory_and_warnings(**options):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            with DaskCluster(programs.address, **options) as cluster:
                until(lambda: len(cluster.nodes) == 2)
                cluster.register(os.getcwd)
                run = cluster.run(Workflow([Step(name, "getcwd", node=name) for name in "ab"]))
        told = "\n".join(str(each.message) for each in caught)
        assert told.count("has no nanny") == 1
        return {*map(Path, run.results.values())}, told.count("Relative paths")

    for name in "ab":
        programs.start_worker(name)
    monkeypatch.chdir(tmp_path)
    assert directory_and_warnings() == ({programs.folder}, 1)
    assert directory_and_warnings(directory="worker") == ({programs.folder}, 0)
    assert directory_and_warnings(directory="here") == ({tmp_path}, 0)
    monkeypatch.chdir(programs.folder)
    assert directory_and_warnings() == ({programs.folder}, 0)


@pytest.mark.filterwarnings("ignore:step .* needs its Dask worker")
def test_steps_that_cannot_begin_in_the_directory_of_the_program_are_refused(programs, tmp_path, monkeypatch):
    programs.start_worker("far")
    monkeypatch.chdir(tmp_path)
    with DaskCluster(programs.address, directory="here") as cluster:
        with pytest.raises(ClusterError, match=r"runs in its Dask worker, which has another working directory"):
            cluster.submit(lambda: distributed.get_worker().name).result()
        with monkeypatch.context() as patch:
            patch.setattr(os, "getcwd", lambda: str(tmp_path / "absent"))
            with pytest.raises(RoutingError, match=r"lacks the working directory .*absent.*directory=.worker"):
                cluster.call("echo", 1)
        assert cluster.call("echo", 1) == 1


@pytest.mark.filterwarnings("ignore:step .* needs its Dask worker", "ignore:worker .* lacks the job's directory")
def test_the_steps_of_a_job_fail_only_for_relative_paths_where_its_directory_is_missing(
    programs, tmp_path, monkeypatch
):
    def use(code):
        return eval(code, {name: importlib.import_module(name) for name in modules} | {"folder": str(tmp_path)})

    def swallow():
        with suppress(Exception):
            Path("scheduler.json").read_text()

    def in_own_directory():
        with tempfile.TemporaryDirectory() as folder, chdir(folder):
            Path("inner").mkdir()
            return Path("inner/file").write_text("text")

    def in_pool():
        with multiprocessing.pool.ThreadPool(1) as pool:
            return pool.map(os.listdir, ["site-packages"])

    modules = ("os", "glob", "pathlib", "shutil", "sqlite3")
    refused = {
        "open('new', 'w')": "new",
        "os.listdir()": ".",
        "[*os.walk('data')]": "data",
        "os.makedirs('new')": "new",
        "glob.glob('*.csv')": "*.csv",
        "[*pathlib.Path('data').rglob('*')]": "data",
        "shutil.copy(f'{folder}/file', 'new')": "new",
        "sqlite3.connect('new')": "new",
    }
    allowed = {
        "pathlib.Path(folder, 'file').read_text()": "text",
        "glob.glob('f*', root_dir=folder)": ["file"],
        "[names for _, _, names, _ in os.fwalk(folder)]": [["file"], []],
        "sqlite3.connect(':memory:').close()": None,
    }
    (tmp_path / "file").write_text("text")
    (tmp_path / "inner").mkdir()
    programs.start_worker("far")
    monkeypatch.setattr(os, "getcwd", lambda: str(tmp_path / "absent"))
    with DaskCluster(programs.address, directory="job") as cluster:
        cluster.register(os.listdir)
        for code, path in refused.items():
            with pytest.raises(ClusterError, match=rf"path '{re.escape(path)}'.*lacks.*absent.*--worker-directory"):
                cluster.submit(use, code).result()
        for function in (swallow, in_pool):
            with pytest.raises(ClusterError, match="relative path"):
                cluster.submit(function).result()
        with pytest.raises(ClusterError, match="relative path 'data'"):
            list(cluster.map(os.listdir, [str(tmp_path)] * 50 + ["data"], chunksize=51))
        with pytest.raises(ClusterError, match="relative path 'data'"):
            cluster.run(Workflow([Step("names", "listdir", ("data",), on_error="skip")]))
        assert {code: cluster.submit(use, code).result() for code in allowed} == allowed
        assert cluster.submit(in_own_directory).result() == 4
        assert cluster.submit(lambda: distributed.get_worker().name).result() == "far"
    assert not (programs.folder / "new").exists()


@pytest.mark.filterwarnings("ignore:step .* needs its Dask worker")
def test_steps_in_a_worker_use_our_wrappers_and_functions_without_the_package(programs, monkeypatch):
    def with_inner_import():
        from mpreg_lab import current_step

        return distributed.get_worker().name, current_step().step

    def with_module():
        return distributed.get_worker().name, mpreg_lab.current_step().step

    def with_our_error():
        raise ClusterError(distributed.get_worker().name)

    def task(number):
        with distributed.Lock("table"):
            return number + 1

    monkeypatch.setattr(DaskCluster, "_max_workers", 2)  # With one slot, joblib would make the calls itself.
    programs.start_worker("bare")
    for _ in range(2):  # The second program finds what the first has left.
        with DaskCluster(programs.address) as cluster:
            for function in (with_inner_import, with_module):
                cluster.register(function, name="where")
                assert cluster.run(Workflow([Step("x", "where")]))["x"] == ("bare", "x")
            step = cluster.submit(lambda: distributed.get_worker() and current_step()).result()
            assert (type(step), step.node) == (mpreg_lab.step_context.CurrentStep, "bare")
            with pytest.raises(ClusterError, match="bare"):
                cluster.submit(with_our_error).result()
            with joblib.parallel_config("mpreg", cluster=cluster):
                assert joblib.Parallel(2)([joblib.delayed(task)(1)]) == [2]
    with distributed.Client(programs.address, set_as_default=False) as client:
        assert [*client.run(lambda: "mpreg_lab" in sys.modules).values()] == [False]


NOTEBOOK = """
import os, sys, settings
import mpreg_lab
from mpreg_lab import DaskCluster

def read():
    return settings.OWNER, os.environ.get("OWNER")

with DaskCluster(sys.argv[1]) as cluster:
    if len(sys.argv) > 2:
        settings.OWNER = os.environ["OWNER"] = sys.argv[2]
    for line in sys.stdin:
        print(*{future.result() for future in [cluster.submit(read) for _ in range(20)]}, flush=True)
"""


def test_programs_that_share_a_worker_each_see_their_own_modules_and_environment(programs, tmp_path):
    folder = module(tmp_path, "settings", "OWNER = 'default'\n")
    programs.start_worker("shared", first=folder, threads=2)
    options = {"cwd": folder, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    command = [sys.executable, "-c", NOTEBOOK, programs.address]
    with subprocess.Popen(command, **options) as first, subprocess.Popen([*command, "other"], **options) as second:
        for _ in range(3):
            for notebook in (first, second):
                notebook.stdin.write("\n")
            seen = [notebook.stdout.readline().strip() for notebook in (first, second)]
            assert seen == ["('default', None)", "('other', 'other')"]


def test_a_worker_that_is_frozen_or_runs_steps_of_another_program_does_not_hold_up_a_notebook(
    programs, tmp_path, monkeypatch
):
    def on(name):
        return Workflow([Step("x", "version", node=name)])

    ledger = Ledger(tmp_path / "ledger")
    for name in "ab":
        programs.start_worker(name, threads=2)
    with DaskCluster(programs.address) as other:
        until(lambda: len(other.nodes) == 2)
        monkeypatch.setenv("OWNER", "other")
        with DaskCluster(programs.address) as cluster:
            cluster.register(lambda: 1, name="version")
            assert cluster.run(on("b"))["x"] == 1

            programs.processes["b"].send_signal(signal.SIGSTOP)
            cluster.register(lambda: 2, name="version")
            waiting = cluster.submit(on("b"))
            assert [future.result() for future in [cluster.submit("version") for _ in range(6)]] == [2] * 6
            programs.processes["b"].send_signal(signal.SIGCONT)
            assert waiting.wait()["x"] == 2

            start = ledger.start
            other.register(lambda: (start(), time.sleep(600)), name="version")
            other.submit(on("b"))
            until(lambda: ledger.starts == 1)
            cluster.register(lambda: 3, name="version")
            assert cluster.run(on("b"))["x"] == 3
            other.stop()


@pytest.mark.parametrize("is_joining", [False, True])
def test_a_worker_that_catches_up_takes_the_place_of_one_that_has_frozen_meanwhile(programs, is_joining):
    for name in "ab":
        programs.start_worker(name)
    late, frozen = programs.processes["a"], programs.processes["b"]
    with DaskCluster(programs.address) as first:
        until(lambda: len(first.nodes) == 2)
    if is_joining:
        late.send_signal(signal.SIGSTOP)
    with DaskCluster(programs.address) as cluster:
        late.send_signal(signal.SIGSTOP)
        cluster.register(lambda: 1, name="version")
        assert cluster.submit("version").result(60) == 1
        frozen.send_signal(signal.SIGSTOP)
        threading.Timer(1, late.send_signal, [signal.SIGCONT]).start()
        try:
            cluster.register(lambda: 2, name="version")

            assert cluster.submit("version").result(60) == 2
        finally:
            frozen.send_signal(signal.SIGCONT)


GUEST = """
import os, sys, time
import mpreg_lab, pandas_like, settings
from mpreg_lab import DaskCluster

def read():
    import model
    return settings.OWNER, os.environ["OWNER"], open("data.txt").read(), model.NAME, getattr(mpreg_lab, "MARK", None)

def change():
    import logging, warnings
    logging.root.setLevel(5)
    warnings.simplefilter("ignore")
    pandas_like.OPTIONS["precision"] = 1
    time.sleep(600)

address, owner, folder = sys.argv[1:]
with DaskCluster(address) as cluster:
    os.chdir(folder)
    os.umask(0o007)
    settings.OWNER = os.environ["OWNER"] = owner
    held = cluster.submit(bytes, 2_000_000), cluster.submit(change)
    for line in sys.stdin:
        print(*cluster.submit(read).result(), cluster.submit(len, held[0]).result(), flush=True)
    cluster.stop()
"""

LOOK = """
def look():
    import logging, multiprocessing, os, random, sys, warnings
    import pandas_like, settings
    from multiprocessing.reduction import ForkingPickler

    umask = os.umask(0o022)
    os.umask(umask)
    packages = {name.partition(".")[0] for name in list(sys.modules)} - sys.stdlib_module_names
    functions = os.chdir, os.putenv, os.umask, random.seed, sys.modules["__main__"], sys.stdout, sys.excepthook
    return {
        "process": (os.getpid(), os.getcwd(), umask, multiprocessing.current_process().daemon),
        "environment": dict(os.environ),
        "imports": (list(sys.path), type(sys.path).__name__, list(map(id, sys.meta_path))),
        "packages": sorted(name for name in packages if not name.startswith(("mpreg_agent_", "_"))),
        "settings": (settings.OWNER, pandas_like.OPTIONS, logging.root.level, repr(warnings.filters)),
        "functions": (list(map(id, functions)), hasattr(ForkingPickler, "reducer_override")),
    }
"""

REMOVE = """
async def remove(dask_scheduler):
    for name, plugin in list(dask_scheduler.plugins.items()):
        if name.startswith("mpreg_agent"):
            await plugin.remove()
"""


def children_of(process: subprocess.Popen[bytes]) -> list[psutil.Process]:
    found = []
    for child in psutil.Process(process.pid).children():
        with suppress(psutil.Error):  # It has ended.
            found += [child] if "mpreg_lab steps" in child.cmdline() else []
    return found


def has_ended(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def test_a_worker_is_the_same_before_during_and_after_two_notebooks_of_which_one_is_killed(programs, tmp_path):
    shared = module(tmp_path / "shared", "settings", "OWNER = 'default'\n")
    module(shared, "pandas_like", "OPTIONS = {'precision': 6}\n")
    module(shared, "model", "NAME = 'of the worker'\n")
    for owner in "ab":
        (module(tmp_path / owner, "model", f"NAME = 'model-{owner}'\n") / "data.txt").write_text(f"data-{owner}")
    other_version = tmp_path / "b" / "mpreg_lab"
    shutil.copytree(Path(mpreg_lab.__file__).parent, other_version, ignore=shutil.ignore_patterns("__pycache__"))
    with (other_version / "__init__.py").open("a") as file:
        file.write("\nMARK = 'other-version'\n")
    programs.start_worker("shared", first=shared, threads=3)
    worker = programs.processes["shared"]

    def start(owner):
        path = os.pathsep.join(map(str, (tmp_path / owner, shared, Path(mpreg_lab.__file__).parents[1])))
        command = [sys.executable, "-P", "-c", GUEST, programs.address, owner, str(tmp_path / owner)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        return subprocess.Popen(command, env={**os.environ, "PYTHONPATH": path}, **pipes)

    def ask(notebook):
        notebook.stdin.write("\n")
        return notebook.stdout.readline().split()

    with distributed.Client(programs.address, set_as_default=False) as client:

        def look():
            return client.submit(in_notebook(LOOK)["look"], pure=False).result()

        before = look()
        folder = Path(*client.run(lambda dask_worker: dask_worker.local_directory).values())
        with start("a") as first, start("b") as second:
            try:
                assert ask(first) == ["a", "a", "data-a", "model-a", "None", "2000000"]
                assert ask(second) == ["b", "b", "data-b", "model-b", "other-version", "2000000"]
                assert (len(children_of(worker)), len([*folder.glob("mpreg-*")])) == (2, 2)
                assert look() == before

                first.kill()
                until(lambda: len(children_of(worker)) == 1)
                assert ask(second)[0] == "b"
                assert look() == before
            finally:
                first.kill()
        until(lambda: not children_of(worker) and not [*folder.glob("mpreg-*")])
        assert look() == before

        client.run_on_scheduler(in_notebook(REMOVE)["remove"])
        names = [
            *client.run_on_scheduler(lambda dask_scheduler: [*dask_scheduler.plugins, *dask_scheduler.handlers]),
            *client.run(lambda dask_worker: [*dask_worker.plugins, *dask_worker.handlers]).popitem()[1],
        ]
        assert not [name for name in names if "mpreg" in name]

    with DaskCluster(programs.address) as cluster:
        cluster.submit(time.sleep, 600)
        until(lambda: any(node.running for node in cluster.status().nodes))
        [child] = children_of(worker)
        programs.kill("shared")
        until(lambda: has_ended(child))


def test_runs_end_with_the_scheduler_and_the_next_one_finds_its_successor(programs, monkeypatch):
    connection_lost = DaskPool.connection_lost
    # The program learns of the failures before the loop has gone on.
    monkeypatch.setattr(DaskPool, "connection_lost", lambda *args: connection_lost(*args) or time.sleep(0.3))
    programs.start_worker("first")
    with DaskCluster(programs.address) as cluster:
        running, queued = (cluster.submit(time.sleep, 600) for _ in range(2))
        until(lambda: any(node.running for node in cluster.status().nodes))
        programs.kill("scheduler")
        for future in (running, queued):
            with pytest.raises(NodeLostError, match=f"scheduler at {programs.address}"):
                future.result()
        assert not cluster.nodes
        with monkeypatch.context() as patch:
            patch.setattr("mpreg_lab.cluster.dask_pool.connection._CONNECT_S", 2)
            with pytest.raises(ConnectError, match="no Dask scheduler answers"):
                cluster.call("echo", 1)

        programs.start_scheduler(int(programs.address.rpartition(":")[2]))
        programs.start_worker("second")
        assert cluster.call("echo", 1) == 1
