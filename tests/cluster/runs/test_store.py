"""Runs that are saved to a store outlive their program, also if it is killed."""

from __future__ import annotations

import gc
import logging
import os
import sqlite3
import subprocess
import sys
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest

from mpreg_lab import LocalCluster, Ref, Run, Step, StepStatus, Store, Workflow
from mpreg_lab.client.stored_runs import saving
from mpreg_lab.errors import (
    ClusterSpecError,
    ConnectionLostError,
    RoutingError,
    RunCancelledError,
    StoreError,
    UnknownFunctionError,
)
from mpreg_lab.store import CacheFolder
from mpreg_lab.types import StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.notation import parse_workflow
from tests.cluster.launching import WAYS, launched
from tests.support.platforms import open_to_all
from tests.support.waiting import until

ROWS = 100_000
WORKFLOW = Workflow(
    [
        Step("data", "load", (ROWS,)),
        Step("scaled", "scale", (Ref("data"),)),
        Step("model", "train", (Ref("scaled"),)),
        Step("report", "describe", (Ref("model"),)),
    ],
    name="training",
)


class Functions:
    """Functions that record each call in a file. `train` does not return before the file `trained` exists."""

    def __init__(self, folder: Path) -> None:
        self.ledger, self.trained = folder / "ledger", folder / "trained"

    def register_on(self, cluster: LocalCluster) -> None:
        ledger, trained = str(self.ledger), str(self.trained)

        def note(name: str) -> None:
            with Path(ledger).open("a") as file:
                file.write(f"{name}\n")

        def load(rows: int) -> np.ndarray:
            note("load")
            return np.arange(rows)

        def train(data: np.ndarray) -> float:
            note("train")
            while not Path(trained).exists():
                time.sleep(0.01)
            return float(data.mean())

        def describe(model: float) -> str:
            note("describe")
            return f"the mean is {model}"

        def scale(data: np.ndarray) -> np.ndarray:
            note("scale")
            half: np.ndarray = data / 2
            return half

        for function in (load, scale, train, describe):
            cluster.register(function)

    @property
    def calls(self) -> list[str]:
        return self.ledger.read_text().split()


def run_calls(cluster: LocalCluster) -> None:
    with cluster.open_run("training"):
        data = [cluster.submit("load", rows) for rows in (ROWS, ROWS)]
        models = [cluster.submit("train", each) for each in data]
        cluster.submit("describe", models)


def run_fan_out(cluster: LocalCluster) -> None:
    """Run a workflow whose number of steps depends on a result."""
    text = "sizes = echo([rows, rows])\ndata = [load(n) for n in sizes]\nmodels = [train(d) for d in data]\n"
    cluster.run(parse_workflow(f"{text}report = describe(models)", {"rows": ROWS}).workflow)


def main(folder: str, way: str, run: Callable[[LocalCluster], object] = lambda cluster: cluster.run(WORKFLOW)) -> None:
    """Run the workflow, and wait for the end that never comes."""
    os.environ["MPREG_STORE"] = f"{folder}/store"
    with launched({"a": [], "b": []}, way) as cluster:
        Functions(Path(folder)).register_on(cluster)
        run(cluster)


@pytest.fixture
def here(tmp_path: Path) -> Functions:
    return Functions(tmp_path)


@contextmanager
def cluster_with(store: Path | Store, functions: Functions, **options: object) -> Iterator[LocalCluster]:
    with LocalCluster(2, store=store, **options) as cluster:  # type: ignore[arg-type]
        functions.register_on(cluster)
        yield cluster


def killed(store: Store, here: Functions, *arguments: str) -> None:
    """Call `main` in another program, and kill it when two results are saved and a model is being trained."""
    program = f"from tests.cluster.runs.test_store import *; main({str(store.folder.parent)!r}, {', '.join(arguments)})"
    with subprocess.Popen([sys.executable, "-c", program]) as process:
        until(lambda: here.ledger.exists() and "train" in here.calls)
        until(lambda: sum(run.size_bytes for run in store.runs) > 2 * 8 * ROWS)
        assert [run.status for run in store.runs] == ["running"]
        nodes = psutil.Process(process.pid).children(recursive=True)
        process.kill()
    psutil.wait_procs(nodes, timeout=30)  # Otherwise, the old node could continue now.
    here.trained.touch()


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_a_run_continues_after_its_program_was_killed(way: str, tmp_path: Path, here: Functions):
    store = Store(tmp_path / "store")
    killed(store, here, repr(way))

    with cluster_with(store, here) as cluster:
        (run,) = cluster.runs
        assert isinstance(run, Run)
        assert [step.status for step in run.record.steps.values()] == ["done", "done", "failed", "skipped"]
        assert isinstance(run.exception, ConnectionLostError)
        assert "may or may not have run: 'model'" in str(run.exception)
        assert run["data"].sum() == np.arange(ROWS).sum()

        again = run.rerun(from_failed=True)

        assert again.results == {"report": f"the mean is {(ROWS - 1) / 4}"}
        assert [step.status for step in again.record.steps.values()] == ["reused", "reused", "done", "done"]
        assert again["data"][-1] == ROWS - 1
    assert here.calls == ["load", "scale", "train", "train", "describe"]
    first, second = sorted((store.folder / "values").glob("*/0"))
    assert first.samefile(second)  # The result is on the disk once.


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize("way", [pytest.param("memory", marks=pytest.mark.weekly), "processes"])
@pytest.mark.parametrize("run_steps", [run_calls, run_fan_out])
def test_a_run_that_grows_continues_after_its_program_was_killed(
    run_steps: Callable[[LocalCluster], object], way: str, tmp_path: Path, here: Functions
):
    store = Store(tmp_path / "store")
    killed(store, here, repr(way), run_steps.__name__)

    with cluster_with(store, here) as cluster:
        (run,) = cluster.runs
        assert isinstance(run, Run)
        assert run.record.began_at is not None
        assert isinstance(run.exception, ConnectionLostError)
        assert [group.name for group in run.record.groups] == (["data", "models"] if run_steps is run_fan_out else [])
        data = [name for name, step in run.record.steps.items() if step.plan.function == "load"]
        assert [run[name].sum() for name in data] == [np.arange(ROWS).sum()] * 2

        again = run.rerun(from_failed=True)

        (report,) = again.results.values()
        assert report == f"the mean is {[(ROWS - 1) / 2] * 2}"
        assert [again.record.steps[name].status for name in data] == ["reused", "reused"]
        assert len(cluster.runs) == 2
    assert here.calls.count("load") == 2
    assert [run.status for run in store.runs] == ["failed", "done"]
    store.remove(run)
    assert [run.status for run in store.runs] == ["done"]


def test_a_saved_run_that_grew_has_its_results_exceptions_and_views(tmp_path: Path, here: Functions):
    here.trained.touch()
    with cluster_with(tmp_path / "store", here) as cluster:
        data = np.ones(3)
        early = cluster.submit("load", 3)
        with cluster.open_run("mixed") as run:
            rows = cluster.submit("scale", early)
            means = [cluster.submit(np.mean, each) for each in (rows, data)]
            data[:] = 5
            cluster.submit("train", "text").exception()
            assert [mean.result() for mean in means] == [0.5, 1]
        with cluster.open_run("refused"), pytest.raises(RoutingError):
            cluster.run(Workflow([Step("none", "none")]))
        frame = run.frame()

    with cluster_with(tmp_path / "store", here) as cluster:
        saved, refused = cluster.runs
        assert isinstance(refused, Run)
        assert isinstance(refused.exception, RoutingError)
        assert isinstance(saved, Run)
        assert saved.frame().equals(frame)
        assert str(saved.exception) == str(run.exception)
        assert saved.errors.keys() == run.errors.keys() == {"train"}
        assert list(saved.rerun(from_step="mean 2", check=False).results.items())[:2] == [("mean", 0.5), ("mean 2", 1)]


def test_a_large_argument_of_many_calls_is_saved_once(tmp_path: Path):
    data = np.arange(200_000.0)
    with LocalCluster(1, store=tmp_path / "store") as cluster, cluster.open_run():
        for index in range(4):
            cluster.submit(lambda data, index: float(data[index]), data, index)
        data[:] = 7
        cluster.submit(lambda data, index: float(data[index]), data, index=0)

    with LocalCluster(1, store=tmp_path / "store") as cluster:
        assert cluster.store is not None
        assert cluster.store.size_bytes < 3 * data.nbytes
        (run,) = cluster.runs
        assert isinstance(run, Run)
        assert list(run.rerun().results.values()) == [0, 1, 2, 3, 7]


def test_a_run_that_has_ended_has_its_results_exceptions_and_views(tmp_path: Path, here: Functions):
    here.trained.touch()
    failing = Workflow([*WORKFLOW.steps, Step("found", "find", (Ref("data"), "key"))])
    with cluster_with(tmp_path / "store", here) as cluster:
        cluster.register(lambda data, key: {}[key], name="find")
        first = cluster.run(WORKFLOW)
        second = cluster.run(failing, check=False, timeout=60)
        frames = [first.frame(), second.frame()]

    with cluster_with(tmp_path / "store", here) as cluster:
        runs = cluster.runs[:]
        assert [run.frame().equals(frame) for run, frame in zip(runs, frames, strict=True)] == [True, True]
        run = runs[1]
        assert isinstance(run, Run)
        assert run.timeout == 60
        assert run["model"] == (ROWS - 1) / 4
        with pytest.raises(KeyError, match="key"):
            run["found"]
        assert run in cluster.runs
        assert cluster.runs.index(run) == 1

        cluster.register(lambda data, key: key, name="find")

        assert run.rerun(from_step="model").record.summary == "5 steps: 3 done, 2 reused"
        assert run.rerun(from_failed=True).results == {"report": run["report"], "found": "key"}
        assert run.rerun().record.summary == "5 steps: 5 done"


def test_steps_whose_results_are_reused_need_no_functions(tmp_path: Path):
    steps = [Step("data", "load"), Step("twice", "twice", (Ref("data"),)), Step("total", "total", (Ref("twice"),))]
    with LocalCluster(1, store=tmp_path / "store") as cluster:
        cluster.register(lambda: [1, 2], name="load")
        cluster.register(lambda data: 2 * data, name="twice")
        cluster.register(lambda data: 1 / 0, name="total")
        cluster.run(Workflow(steps), check=False)

    with LocalCluster(1, store=tmp_path / "store") as cluster:
        cluster.register(sum, name="total")
        (run,) = cluster.runs
        assert isinstance(run, Run)
        again = run.rerun(from_failed=True)
        assert again.results == {"total": 6}
        assert again.rerun(from_step="total").record.summary == "3 steps: 1 done, 2 reused"
        with pytest.raises(UnknownFunctionError, match="no node has a function 'load'"):
            run.rerun()


def test_arguments_are_saved_as_they_were_when_the_run_began(tmp_path: Path, here: Functions):
    here.trained.touch()
    data = np.ones(10)
    with cluster_with(tmp_path / "store", here) as cluster:
        run = cluster.submit(Workflow([Step("model", "train", (data,))]))
        data[:] = 5
        run.wait()

    with cluster_with(tmp_path / "store", here) as cluster:
        saved = cluster.runs[-1]
        assert isinstance(saved, Run)
        run = saved
        assert run.rerun().results == {"model": 1.0}


def test_only_steps_whose_arguments_cannot_be_loaded_are_unavailable(
    tmp_path: Path, here: Functions, monkeypatch: pytest.MonkeyPatch
):
    (tmp_path / "rates.py").write_text("class Rate:\n    value = 2\n")
    monkeypatch.syspath_prepend(tmp_path)
    import rates  # type: ignore[import-not-found]

    def rated(data: np.ndarray, rate: Any) -> float:
        return float(data.sum() * rate[0].value)

    steps = [
        Step("data", "load", (3,)),
        Step("rated", "rated", (Ref("data"), [rates.Rate(), Ref("data")])),
        Step("more", "echo", (Ref("rated"),)),
    ]
    with cluster_with(tmp_path / "store", here) as cluster:
        cluster.register(rated)
        cluster.run(Workflow(steps))
        with cluster.open_run():
            cluster.submit("rated", np.ones(3), [rates.Rate()])
            cluster.submit("echo", 5)
    monkeypatch.undo()
    monkeypatch.delitem(sys.modules, "rates")

    with cluster_with(tmp_path / "store", here) as cluster:
        workflow, calls = cluster.runs[:]
        assert isinstance(workflow, Run)
        assert isinstance(calls, Run)
        assert (workflow["more"], list(calls.results.values())) == (6, [6, 5])
        assert workflow.rerun(from_step="more").results == {"more": 6}
        again = workflow.rerun(check=False)
        assert again.record.summary == "3 steps: 1 done, 1 failed, 1 skipped"
        with pytest.raises(StoreError, match=r"step 'rated' cannot run again.*No module named 'rates'"):
            again.wait()
        assert calls.rerun(check=False).record.summary == "2 steps: 1 done, 1 failed"


def test_an_earlier_run_of_the_same_cluster_is_loaded_with_its_results(tmp_path: Path, here: Functions):
    with cluster_with(tmp_path / "store", here) as cluster:
        for rows in (1, 2, 3):
            cluster.run(Workflow([Step("data", "load", (rows,))]))
        until(lambda: isinstance(cluster.runs[0], Run))
        assert [len(run["data"]) for run in cluster.runs if isinstance(run, Run)] == [1, 2, 3]
        assert len(cluster.runs) == 3


def test_a_run_continues_after_its_cluster_was_stopped(tmp_path: Path, here: Functions):
    with cluster_with(tmp_path / "store", here) as cluster:
        begun = cluster.submit(WORKFLOW)
        # The third step starts slightly before the ends of the first two are reported.
        until(lambda: begun.record.count(StepStatus.DONE) == 2 and "train" in here.calls)
        cluster.stop()
    here.trained.touch()

    with cluster_with(tmp_path / "store", here) as cluster:
        run = cluster.runs[0]
        assert isinstance(run, Run)
        assert run.status == "cancelled"
        assert isinstance(run.exception, RunCancelledError)
        assert run.rerun(from_failed=True).record.summary == "4 steps: 2 done, 2 reused"


def test_a_cluster_with_a_store_stops_when_nothing_refers_to_it(tmp_path: Path):
    cluster = LocalCluster(1, store=tmp_path / "store")
    cluster.run(Workflow([Step("said", "echo", ("hi",))]))
    stopped = weakref.finalize(cluster, lambda: None)
    loop = cluster._loop
    del cluster
    gc.collect()
    assert not stopped.alive
    assert not loop.alive


def test_names_and_output_can_contain_any_character(tmp_path: Path):
    odd = "a\udc80 'b' \0 / \u202e"

    def shout() -> str:
        sys.stdout.write(odd)
        return odd

    for status in ("done", "reused"):
        with LocalCluster(1, store=tmp_path / "store") as cluster:
            cluster.register(shout)
            if status == "done":
                run = cluster.run(Workflow([Step(odd, "shout")], name=odd))
            else:
                earlier = cluster.runs[0]
                assert isinstance(earlier, Run)
                assert earlier[odd] == odd
                run = earlier.rerun(from_failed=True)
            assert run.record.steps[StepName(odd)].status == status
            assert run.results == {odd: odd}


def test_single_calls_are_not_saved(tmp_path: Path, here: Functions):
    with cluster_with(tmp_path / "store", here) as cluster:
        cluster.call("load", 3)
        cluster.submit("load", 3).result()
    assert not (tmp_path / "store").exists()


# --- cached results -----------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("way", ["memory", "processes"])
def test_cached_results_remain_after_a_restart(way: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("MPREG_STORE", str(tmp_path / "store"))

    def statuses(factor: int, **options: float) -> list[str]:
        async def shift(data: np.ndarray) -> np.ndarray:
            moved: np.ndarray = data + factor
            return moved

        with launched({"a": [], "b": []}, way) as cluster:
            cluster.register(lambda rows: factor * np.arange(rows), name="load")
            cluster.register(shift)
            steps = [
                Step("data", "load", (5,), cache=True, **options),  # type: ignore[arg-type]
                Step("moved", "shift", (Ref("data"),), cache=True),
            ]
            run = cluster.run(Workflow(steps))
            assert list(run["moved"]) == [factor * (row + 1) for row in range(5)]
            return [step.status for step in run.record.steps.values()]

    assert statuses(2) == ["done", "done"]
    assert statuses(2) == ["cached", "cached"]
    assert statuses(3) == ["done", "done"]  # The code has changed.
    assert statuses(2, cache_ttl_s=0.001) == ["done", "cached"]
    store = Store(tmp_path / "store")
    assert store.cache.size_bytes > 0
    store.clear()
    assert statuses(2) == ["done", "done"]


def test_clearing_the_cache_of_a_cluster_removes_the_stored_results(tmp_path: Path, here: Functions):
    with cluster_with(tmp_path / "store", here) as cluster:
        cluster.run(Workflow([Step("data", "load", (5,), cache=True)]))
        cluster.clear_cache()
        assert cluster.store is not None
        assert cluster.store.cache.size_bytes == 0


def test_the_cache_keeps_the_results_that_were_used_last(tmp_path: Path):
    cache = CacheFolder(tmp_path / "store" / "cache", 25_000)
    for number in range(3):
        cache.put(str(number), Payload(bytes([number]) * 10_000).pack())
        assert cache.get("0", None) is not None
    assert [cache.get(str(number), None) is not None for number in range(3)] == [True, False, True]


def test_a_damaged_file_is_not_a_cached_result(tmp_path: Path):
    cache = CacheFolder(tmp_path / "store" / "cache", 1 << 20)
    cache.put("key", Payload("value").pack())
    file = cache.folder / "key"
    whole = file.read_bytes()
    for content in (b"", whole[:3], whole[:-1], b"\xff" * 100, whole[:-9] + b"?" * 9):
        file.write_bytes(content)
        assert cache.get("key", None) is None, content


# --- managing a store ---------------------------------------------------------------------------------------------


def test_runs_can_be_listed_sized_and_removed(tmp_path: Path, here: Functions):
    store = Store(tmp_path / "store")
    assert (store.runs, store.size_bytes, len(store.frame())) == ((), 0, 0)
    store.clear()
    with cluster_with(store, here) as cluster:
        assert cluster.store is store
        for name in ("first", "second", "third"):
            cluster.run(Workflow([Step("data", "load", (ROWS,))], name=name))

    first, second, third = store.runs
    assert list(store.frame()["name"]) == ["first", "second", "third"]
    assert 8 * ROWS < first.size_bytes < 9 * ROWS
    shared_bytes, rest_of_block = 8 * ROWS, -8 * ROWS % 4096
    assert store.size_bytes == sum(run.size_bytes for run in store.runs) - 2 * shared_bytes + rest_of_block

    store.remove(second)
    assert store.runs == (first, third)
    assert len(list((store.folder / "values").iterdir())) == 2

    store.clear()
    assert not store.runs
    assert list((store.folder / "values").iterdir()) == []


def test_removing_what_is_no_saved_run_is_an_error(tmp_path: Path, here: Functions):
    store = Store(tmp_path / "store")
    with cluster_with(store, here) as cluster:
        cluster.run(Workflow([Step("data", "load", (3,))]))
    with cluster_with(store, here) as cluster:
        store.remove(cluster.runs[0])
        gc.collect()

        with pytest.raises(StoreError, match=r"not in the store.*store\.runs"):
            store.remove(cluster.runs[0])
        with pytest.raises(TypeError, match=r"needs a run.*not 0"):
            store.remove(0)


def test_a_run_in_progress_is_not_removed(tmp_path: Path, here: Functions):
    store = Store(tmp_path / "store")
    with cluster_with(store, here) as cluster:
        run = cluster.submit(WORKFLOW)
        until(lambda: store.runs)
        with pytest.raises(StoreError, match="in progress"):
            store.remove(run)
        store.clear()
        here.trained.touch()
        run.wait()
    assert [run.status for run in store.runs] == ["done"]


def test_the_oldest_runs_are_removed_when_the_store_is_too_large(tmp_path: Path, here: Functions):
    store = Store(tmp_path / "store", max_bytes=20 * ROWS)
    with cluster_with(store, here) as cluster:
        for rows in (ROWS, ROWS + 1, ROWS + 2):
            cluster.run(Workflow([Step("data", "load", (rows,))], name=str(rows)))
    assert [run.name for run in store.runs] == [str(ROWS + 1), str(ROWS + 2)]
    assert store.size_bytes <= store.max_bytes


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.message for record in caplog.records if record.levelno >= logging.WARNING]


def test_results_that_exceed_the_limit_are_not_saved(tmp_path: Path, here: Functions, caplog: pytest.LogCaptureFixture):
    store = Store(tmp_path / "store", max_bytes=ROWS)
    with cluster_with(store, here) as cluster:
        cluster.run(Workflow([Step("data", "load", (ROWS,))]))
    assert [run.size_bytes < ROWS for run in store.runs] == [True]
    assert ["exceed the size limit" in text for text in warnings_in(caplog)] == [True]


def test_an_environment_variable_sets_the_store_of_all_clusters(
    tmp_path: Path, here: Functions, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("MPREG_STORE", str(tmp_path / "all"))
    with LocalCluster(1) as cluster, LocalCluster(1, store="") as without:
        assert cluster.store is not None
        assert cluster.store.folder == tmp_path / "all"
        assert without.store is None


# --- stores that cannot be used -----------------------------------------------------------------------------------


def is_a_file(path: Path) -> None:
    path.write_text("data")


def is_damaged(path: Path) -> None:
    path.mkdir(0o700)
    (path / "runs.sqlite3").write_text("this is not a database" * 1000)


def has_another_format(path: Path) -> None:
    path.mkdir(0o700)
    with closing(sqlite3.connect(path / "runs.sqlite3")) as db:
        db.execute("PRAGMA user_version = 99")


def is_writable_by_others(path: Path) -> None:
    path.mkdir()
    open_to_all(path)


class FullStore(Store):
    """A store whose database cannot grow."""

    def connect(self, timeout_s: float) -> sqlite3.Connection:
        db = super().connect(timeout_s)
        db.execute("PRAGMA max_page_count = 1")
        return db


UNUSABLE: dict[Callable[[Path], None], str] = {
    is_a_file: "cannot be used",
    is_damaged: "is damaged",
    has_another_format: "has format 99",
    is_writable_by_others: "other users can write to it",
}


@pytest.mark.parametrize("prepare", UNUSABLE)
def test_runs_work_if_the_store_cannot_be_used(
    prepare: Callable[[Path], None], tmp_path: Path, here: Functions, caplog: pytest.LogCaptureFixture
):
    here.trained.touch()
    prepare(path := tmp_path / "store")
    files = {file: file.read_bytes() for file in (path, *path.glob("*")) if file.is_file()}
    with cluster_with(path, here) as cluster:
        assert len(cluster.runs) == 0
        for _ in range(2):
            assert cluster.run(WORKFLOW).record.summary == "4 steps: 4 done"
        assert len(cluster.runs) == 2
    assert [UNUSABLE[prepare] in text for text in warnings_in(caplog)] == [True]
    assert {file: file.read_bytes() for file in files} == files


@pytest.mark.parametrize("prepare", [is_damaged, has_another_format])
def test_an_unreadable_store_can_be_cleared(prepare: Callable[[Path], None], tmp_path: Path, here: Functions):
    prepare(path := tmp_path / "store")
    store = Store(path)
    with pytest.raises(StoreError, match=r"clear\(\)"):
        _ = store.runs
    store.clear()
    with cluster_with(store, here) as cluster:
        cluster.run(Workflow([Step("data", "load", (3,))]))
    assert len(store.runs) == 1


def test_runs_work_if_the_store_is_full(tmp_path: Path, here: Functions, caplog: pytest.LogCaptureFixture):
    with cluster_with(FullStore(tmp_path / "store"), here) as cluster:
        for _ in range(3):
            cluster.run(Workflow([Step("data", "load", (7000,))]))
    assert ["there is no space left" in text for text in warnings_in(caplog)] == [True]


def test_a_locked_store_is_used_again_when_it_is_free(
    tmp_path: Path, here: Functions, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("mpreg_lab.store.writer._WAIT_S", 0.1)
    monkeypatch.setattr(saving, "_BUSY_S", 0.1)
    store = Store(tmp_path / "store")
    with cluster_with(store, here) as cluster, closing(store.connect(1)) as other:
        other.execute("BEGIN IMMEDIATE")
        run = cluster.submit(WORKFLOW)
        until(lambda: warnings_in(caplog))
        other.execute("ROLLBACK")
        here.trained.touch()
        run.wait()
    assert ["is locked by another program" in text for text in warnings_in(caplog)] == [True]
    assert [run.status for run in store.runs] == ["done"]


def test_a_store_must_be_a_path():
    with pytest.raises(ClusterSpecError, match="path of a folder"):
        LocalCluster(1, store=5)  # type: ignore[arg-type]
