"""What a step prints, and its progress, are visible while it runs."""

from __future__ import annotations

import io
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout
from pathlib import Path

import pytest

from mpreg_lab import Group, LocalCluster, Run, Step, Workflow, current_step
from mpreg_lab.workflow.record import Progress
from tests.cluster.launching import ON_DASK, WAYS, launched
from tests.support.waiting import until, until_async


def train(path: str) -> str:
    sys.stdout.write("epoch 1\n")
    current_step().progress(0.25, "epoch 1 of 4")
    until(Path(path).exists)
    sys.stdout.write("epoch 2\n")
    return "trained"


async def train_async(path: str) -> str:
    sys.stdout.write("epoch 1\n")
    current_step().progress(0.25, "epoch 1 of 4")
    await until_async(Path(path).exists)
    sys.stdout.write("epoch 2\n")
    return "trained"


def fail() -> None:
    time.sleep(0.1)
    raise TypeError


def download(path: str) -> None:
    for share in (10, 40):
        sys.stderr.write(f"\rrows:  {share}%|####      | {share}/100 [00:01<00:02, 2.1it/s]")
    until(Path(path).exists)


@pytest.fixture(scope="module", params=[*WAYS, ON_DASK])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched({"a": [], "b": []}, request.param) as cluster:
        for function in (train, train_async, download, fail):
            cluster.register(function)
        yield cluster


def started(cluster: LocalCluster, function: str, path: Path) -> Run:
    return cluster.submit(Workflow([Step("s", function, (str(path),))]))


@pytest.mark.parametrize("function", ["train", "train_async"])
def test_output_and_progress_arrive_while_the_step_runs(cluster: LocalCluster, function: str, tmp_path: Path):
    run = started(cluster, function, tmp_path / "go")
    table = run.record.table

    until(lambda: table.printed.get(0) == "epoch 1\n")
    until(lambda: table.progress.get(0) == Progress(0.25, "epoch 1 of 4"))
    assert not run.done
    (tmp_path / "go").touch()
    run.wait()

    assert run.record.table.printed == {0: "epoch 1\nepoch 2\n"}
    assert run.record.table.progress == {}


def test_a_progress_bar_reports_progress(cluster: LocalCluster, tmp_path: Path):
    run = started(cluster, "download", tmp_path / "go")

    until(lambda: run.record.table.progress.get(0) == Progress(0.4, "40/100"))
    (tmp_path / "go").touch()
    run.wait()


@pytest.mark.parametrize("report", [lambda step: step.progress(1.5), lambda step: step.progress(-1)])
def test_a_wrong_share_is_an_error(report: Callable[[object], None]):
    with LocalCluster(1) as cluster, pytest.raises(ValueError, match="must be between 0 and 1, not"):
        cluster.submit(lambda: report(current_step())).result()


def test_results_are_available_while_other_steps_run(cluster: LocalCluster, tmp_path: Path):
    steps = [Step("last", "train", (str(tmp_path / "go"),)), Step("first", "echo", (1,)), Step("second", "echo", (2,))]
    run = cluster.submit(Workflow(steps, groups=[Group("both", ["first", "second"])], returns=["last", "both"]))
    results = run.as_completed()

    assert dict([next(results), next(results)]) == {"first": 1, "second": 2}
    assert run.results == {"both": [1, 2]}
    (tmp_path / "go").touch()
    assert list(results) == [("last", "trained")]


def test_the_exception_of_a_run_follows_its_results(cluster: LocalCluster):
    results = cluster.submit(Workflow([Step("a", "echo", (1,)), Step("b", "fail")])).as_completed()

    assert next(results) == ("a", 1)
    with pytest.raises(TypeError):
        next(results)


def test_a_step_that_redirects_its_output_does_not_affect_others(capsys: pytest.CaptureFixture[str]):
    both_redirect, both_have_printed = threading.Barrier(2), threading.Barrier(2)

    def work(number: int) -> str:
        with redirect_stdout(io.StringIO()) as noise:
            both_redirect.wait(30)
            sys.stdout.write(f"noise {number}")
            both_have_printed.wait(30)
        sys.stdout.write(f"result {number}")
        return noise.getvalue()

    with LocalCluster(2) as cluster:
        cluster.register(work)
        run = cluster.run(Workflow([Step("a", "work", (1,)), Step("b", "work", (2,))]))
        assert run.results == {"a": "noise 1", "b": "noise 2"}
        assert [step.printed for step in run.record.steps.values()] == ["result 1", "result 2"]
        sys.stdout.write("the program prints")
    assert capsys.readouterr().out == "the program prints"
