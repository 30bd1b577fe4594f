"""A run grows with each call and workflow that its `with` block submits, on every kind of cluster."""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from joblib import Parallel, delayed, parallel_config

from mpreg_lab import LocalCluster, OpenRun, Ref, Run, RunFailedError, RunStatus, Step, Workflow
from mpreg_lab.errors import RunNotFinishedError, StepNotFinishedError, UnknownStepError
from tests.cluster.launching import ON_DASK, WAYS, launched
from tests.support.waiting import until


def load(rows: int) -> list[int]:
    return list(range(rows))


def total(rows: list[int], more: int = 0) -> int:
    return sum(rows) + more


def fail(text: str) -> None:
    raise ValueError(text)


def wait_for(path: str) -> str:
    until(Path(path).exists)
    return path


@pytest.fixture(scope="module", params=[*WAYS, ON_DASK])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched({"a": [], "b": []}, request.param) as cluster:
        yield cluster


def needs(run: OpenRun) -> dict[str, tuple[str, ...]]:
    return {str(name): tuple(map(str, step.plan.needs)) for name, step in run.record.steps.items()}


def test_results_decide_which_steps_follow(cluster: LocalCluster):
    cluster.register(total)
    with cluster.open_run("grid") as run:
        parts = [cluster.submit(load, rows) for rows in (3, 4)]
        best = max(parts, key=lambda part: cluster.submit(total, part).result())
        cluster.run(Workflow([Step("all", "echo", (best.ref(),)), Step("total", "total", (Ref("all"), 1))]))
        cluster.call("echo", "done")

    assert needs(run) == {
        "load": (),
        "load 2": (),
        "total": ("load",),
        "total 2": ("load 2",),
        "all": ("load 2",),
        "total 3": ("all",),
        "echo": (),
    }
    assert run.results == {"total": 3, "total 2": 6, "total 3": 7, "echo": "done"}
    assert run["load 2"] == [0, 1, 2, 3]
    assert (run.status, run.record.name, {*run.record.table.status}) == (RunStatus.DONE, "grid", {"done"})
    assert cluster.runs[-1] is run
    assert len({run.record.table.names[key] for key in range(7)}) == 7


def test_tasks_of_joblib_are_steps_with_the_names_of_their_functions(cluster: LocalCluster):
    with cluster.open_run() as run, parallel_config("mpreg", cluster=cluster):
        assert Parallel()(delayed(math.sqrt)(number) for number in (4, 9)) == [2, 3]
        cluster.submit(math.sqrt, 16)

    assert {step.plan.function for step in run.record.steps.values()} == {"sqrt"}


def test_the_record_shows_calls_that_wait_for_others(cluster: LocalCluster, tmp_path: Path):
    path = str(tmp_path / "go")
    told = threading.Event()
    with cluster.open_run() as run:
        run.on_change(lambda changed: told.set() if changed.done else None)
        first = cluster.submit(wait_for, path)
        cluster.submit(len, first)

        assert not run.done
        assert [str(status) for status in run.record.table.status][1] == "waiting"
        with pytest.raises(StepNotFinishedError, match="'len' is waiting for other steps"):
            run["len"]
        with pytest.raises(RunNotFinishedError, match="after the end of its `with` block"):
            run.rerun()
        Path(path).touch()

    assert run.results == {"len": len(path)}
    assert told.wait(30)


def test_it_can_be_awaited_and_yields_its_results_like_other_runs(cluster: LocalCluster):
    async def awaited() -> Run:
        assert await run is await run.wait_async() is run
        return await run.rerun_async()

    with cluster.open_run() as run:
        cluster.submit(total, cluster.submit(load, 4), more=1)
        with pytest.raises(RunNotFinishedError, match="after the end of its `with` block"):
            run.wait()

    assert dict(run.as_completed()) == run.results == {"total": 7}
    assert asyncio.run(awaited()).results == run.results


def test_it_runs_again_as_an_ordinary_run(cluster: LocalCluster):
    with cluster.open_run() as run:
        rows = cluster.submit(load, 4)
        cluster.submit(total, rows, more=1)
        cluster.submit(lambda one: -one, cluster.submit(total, rows, more=2))

    again = run.rerun(from_step="total 2")

    assert run.rerun().results == run.results == again.results == {"total": 7, "<lambda>": -8}
    assert {str(name): str(step.status) for name, step in again.record.steps.items()} == {
        "load": "reused",
        "total": "reused",
        "total 2": "done",
        "<lambda>": "done",
    }
    with pytest.raises(UnknownStepError, match="Did you mean 'total 2'"):
        run.rerun(from_step="total 3")


def test_the_block_raises_exceptions_that_it_has_not_received(cluster: LocalCluster):
    with pytest.raises(ValueError, match="no data"), cluster.open_run() as run:
        cluster.submit(total, cluster.submit(fail, "no data"))
    assert [str(status) for status in run.record.table.status] == ["failed", "skipped"]
    assert run.record.table.because == {1: "fail"}
    assert run.status is RunStatus.FAILED
    assert len(run.rerun(from_failed=True, check=False).record.failed) == 1

    with pytest.raises(RunFailedError, match="2 steps failed"), cluster.open_run():
        list(map(cluster.submit, [fail, fail], "ab"))
    with cluster.open_run() as run:
        assert isinstance(cluster.submit(fail, "c").exception(), ValueError)


def test_an_exception_in_the_block_cancels_the_steps(cluster: LocalCluster, tmp_path: Path):
    never = str(tmp_path / "never")

    def stop() -> None:
        with cluster.open_run() as run:
            runs.append(run)
            cluster.submit(len, cluster.submit(wait_for, never))
            raise KeyError

    runs: list[OpenRun] = []
    with pytest.raises(KeyError):
        stop()

    assert runs[0].status is RunStatus.CANCELLED
    assert [str(status) for status in runs[0].record.table.status] == ["cancelled", "cancelled"]
    Path(never).touch()


def test_its_duration_ends_with_the_last_step(cluster: LocalCluster):
    began_s = time.monotonic()
    with cluster.open_run() as run:
        cluster.submit("echo", 1).result()
        time.sleep(0.3)

    assert run.record.duration_s is not None
    assert run.record.duration_s <= time.monotonic() - began_s - 0.15


def test_earlier_futures_and_names_with_numbers(cluster: LocalCluster):
    earlier = [cluster.submit(load, rows) for rows in (1, 2)]
    assert [future.exception() for future in earlier] == [None, None]
    with cluster.open_run() as run:
        cluster.submit(Workflow([Step("total 2", "echo", (7,))]))
        sums = [cluster.submit(total, rows) for rows in earlier]
        assert [each.result() for each in sums] == [0, 1]

    assert run.results == {"total 2": 7, "total": 0, "total 3": 1}
    assert run.rerun().results == run.results


def test_calls_outside_of_the_block_do_not_belong_to_it(cluster: LocalCluster):
    with cluster.open_run() as run, LocalCluster(1) as other:
        other.submit(load, 1).result()
    cluster.submit(load, 1).result()

    assert run.results == {}
    assert run.status is RunStatus.DONE
