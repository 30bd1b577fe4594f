"""Runs of workflows with fan-outs over results."""

from __future__ import annotations

import asyncio
import gc
import threading
import time
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mpreg_lab import LocalCluster, current_step
from mpreg_lab.client.calls.growing_run import GrowingRun
from mpreg_lab.errors import RunCancelledError, RunTimeoutError, UnknownFunctionError, UnknownStepError
from mpreg_lab.workflow.notation import parse_workflow
from mpreg_lab.workflow.record import RunStatus, StepStatus
from tests.cluster.launching import ON_DASK, ON_WEBSOCKETS, launched
from tests.support.waiting import until


def split(n: int) -> list[list[int]]:
    return [list(range(i)) for i in range(1, n + 1)]


def count(part: list[int], but: int = -1) -> int:
    if len(part) == but:
        raise ValueError(f"no {but}")
    return len(part)


def read(path: str) -> list[int]:
    return list(range(int(Path(path).read_text())))


def report(_: object) -> None:
    for tick in range(30):
        current_step().progress(tick / 30)
        time.sleep(0.03)


def add(x: int, y: int) -> int:
    return x + y


def wait_for(path: str, _: object = None) -> str:
    until(Path(path).exists)
    return path


@pytest.fixture(scope="module", params=["memory", "processes", ON_WEBSOCKETS, ON_DASK])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched({"a": ["gpu"], "b": []}, request.param) as cluster:
        for function in (split, count, wait_for, sum):
            cluster.register(function, name=function.__name__)
        yield cluster


def grown(cluster: LocalCluster, text: str, **names: object) -> Any:
    return cluster.submit(parse_workflow(text, names).workflow)


COUNTS = "parts = split(n)\ncounts = [count(p, but) for p in parts]\ntotal = sum(counts)\n"


def test_the_steps_of_a_fan_out_are_added_when_the_result_is_known(cluster):
    text = "long = [count(p) @ 'gpu' for p in parts if len(p) > 1]\ndoubles = [c * 2 for c in counts]"
    run = grown(cluster, f"{COUNTS}{text}\ntotal, long, doubles", n=3, but=0).wait()

    assert isinstance(run, GrowingRun)
    assert run.results == {"total": 6, "long": [2, 3], "doubles": [2, 4, 6]}
    assert (run["counts"], run["counts[1]"], run["parts"][0]) == ([1, 2, 3], 2, [0])
    assert {group.name: len(group.steps) for group in run.record.groups} == {"counts": 3, "long": 2, "doubles": 3}
    steps: Any = run.record.steps
    assert steps["long[0]"].node == "a"
    assert steps["total"].plan.needs == ("counts[0]", "counts[1]", "counts[2]")
    assert run in cluster.runs


def test_without_a_last_line_the_results_that_no_step_uses_are_returned(cluster):
    assert grown(cluster, "parts = split(2)\ncounts = [count(p) for p in parts]").wait().results == {"counts": [1, 2]}


def test_an_empty_fan_out_has_an_empty_list_as_its_result(cluster):
    run = grown(cluster, "parts = split(0)\ncounts = [count(p) for p in parts]").wait()

    assert run.results == run.loadable_results() == {"counts": []}
    assert run["counts"] == []
    assert run.frame("counts").empty


def test_the_items_are_not_a_result_if_the_steps_do_not_use_them(cluster):
    run = grown(cluster, "parts = split(2)\ncounts = [count('abc') for _ in parts]").wait()

    assert run.results == run.loadable_results() == {"counts": [3, 3]}


def test_results_are_shown_in_the_order_of_the_last_line(cluster):
    run = grown(cluster, f"{COUNTS}more = [c + 1 for c in counts]\nmore, total, counts", n=2, but=0).wait()
    assert run["parts"] == [[0], [0, 1]]

    expected = [("more", [2, 3]), ("total", 3), ("counts", [1, 2])]
    assert list(run.results.items()) == list(run.loadable_results().items()) == expected


def test_results_are_yielded_while_the_run_grows(cluster, tmp_path):
    text = "parts = split(2)\ncounts = [count(p) for p in parts]\nlast = wait_for(path, counts)\ncounts, last"
    run = grown(cluster, text, path=str(tmp_path / "go"))

    results = run.as_completed()
    assert {next(results), next(results)} == {("counts[0]", 1), ("counts[1]", 2)}
    (tmp_path / "go").touch()
    assert list(results) == [("last", str(tmp_path / "go"))]


def test_a_workflow_grows_on_any_event_loop(cluster):
    async def main() -> list[Any]:
        run = await cluster.run_async(parse_workflow(COUNTS, {"n": 2, "but": 0}).workflow)
        return [run.results, (await run.rerun_async(from_step="total")).results]

    assert asyncio.run(main()) == [{"total": 3}] * 2


def test_results_of_earlier_runs_can_be_used(cluster):
    first = cluster.run(parse_workflow("parts = split(2)", {}).workflow)
    run = grown(cluster, "same = echo(x)\ncounts = [count(p) for p in same]", x=first.ref("parts")).wait()

    assert run.results == {"counts": [1, 2]}
    assert reused(run) == {"parts"}
    assert reused(run.rerun()) == {"parts"}


def test_a_failed_step_skips_what_depends_on_it(cluster):
    run = grown(cluster, COUNTS + "other = count(parts)", n=3, but=2)

    with pytest.raises(ValueError, match="no 2"):
        run.wait()
    assert (run.status, type(run.exception)) == (RunStatus.FAILED, ValueError)
    assert run.record.steps["total"].because == "counts[1]"
    assert run.results == {"other": 3}

    again = run.rerun(from_failed=True, check=False)
    assert {name for name, step in again.record.steps.items() if step.status is not StepStatus.REUSED} == {
        "counts[1]",
        "total",
    }


def test_the_failure_of_a_list_skips_its_fan_out(cluster):
    run = grown(cluster, COUNTS, n="three", but=0)
    run.join()

    assert isinstance(run.exception, TypeError)
    assert {str(name): str(step.because) for name, step in run.record.steps.items() if step.because} == {
        "for p in parts": "parts",
        "counts": "parts",
        "total": "parts",
    }


def reused(run: Any) -> set[str]:
    return {str(name) for name, step in run.record.steps.items() if step.status is StepStatus.REUSED}


def test_a_run_can_be_repeated_from_a_step_or_a_failure(cluster, tmp_path):
    def sizes(path: str) -> list[int]:
        return [int(size) for size in Path(path).read_text().split()]

    cluster.register(sizes, name="sizes")
    text = "n = sizes(path)\nparts = split(3)\nx = [size + len(parts) for size in n]\ntotal = sum(x)"
    path = tmp_path / "sizes"
    path.write_text("1 two")
    run = grown(cluster, text, path=str(path))
    run.join()
    assert (type(run.exception), run.record.steps["total"].because) == (ValueError, "n")

    path.write_text("1 2")
    run = run.rerun(from_failed=True)
    assert (run["total"], reused(run)) == (9, {"parts"})

    path.write_text("1 2 3")
    with pytest.warns(UserWarning, match="sizes` changed"):
        assert run.rerun(from_step="total")["total"] == 9
    with pytest.warns(UserWarning, match="sizes` changed"):
        assert reused(run.rerun(from_step="x")) == {"n", "parts", "for size in n"}
    again = run.rerun(from_step="n")
    assert (again["total"], reused(again)) == (15, {"parts"})
    assert reused(run.rerun()) == set()
    with pytest.raises(UnknownStepError, match="'totl'"):
        run.rerun(from_step="totl")


def test_a_lost_list_is_computed_again():
    text = "a = rows(4)\nx = [len(row) for row in a]\ntotal = sum(x)"
    with launched({"a": [], "b": []}, "processes") as cluster:
        cluster.register(lambda count: [bytes(100_000)] * count, name="rows")
        cluster.register(len, name="len")
        cluster.register(sum, name="sum")
        run = grown(cluster, text).wait()
        cluster.kill(run.record.steps["for row in a"].node)

        assert run.rerun(from_step="x")["total"] == 400_000


def test_a_missing_function_is_an_error(cluster):
    for text in ("parts = splitt(3)\nx = [count(p) for p in parts]", "parts = split(3)\nx = [coumt(p) for p in parts]"):
        run = grown(cluster, text)
        with pytest.raises(UnknownFunctionError, match="Did you mean"):
            run.wait(60)
        assert run.status is RunStatus.FAILED


def test_a_growing_run_can_be_cancelled_and_has_a_time_limit(cluster, tmp_path):
    text = "parts = split(2)\nx = [wait_for(path, p) for p in parts]\nlast = count(x)"
    names = {"path": str(tmp_path / "go")}
    run = grown(cluster, text, **names)
    until(lambda: run.record.count(StepStatus.RUNNING) > 0 and "x[0]" in run.record.steps)
    run.cancel()
    with pytest.raises(RunCancelledError):
        run.wait(60)
    assert run.status is RunStatus.CANCELLED

    with pytest.raises(RunTimeoutError, match=r"the run took longer than 0.5 s. In progress: "):
        cluster.run(parse_workflow(text, names).workflow, timeout=0.5)
    Path(names["path"]).touch()


@pytest.mark.weekly
def test_a_change_of_a_step_does_not_copy_all_others(cluster):
    cluster.register(report, name="report")
    run = grown(cluster, "parts = split(100)\ncounts = [count(p) for p in parts]\nlast = report(counts)")
    run.on_change(lambda _: None)
    run.wait()

    # Each change of the record copies one row.
    assert run.record.version < 10 * len(run.record.steps)


def test_a_run_is_released_without_the_garbage_collector(cluster):
    gc.disable()
    try:
        run = weakref.ref(grown(cluster, COUNTS, n=2, but=0).wait())
        grown(cluster, "x = count([1])").wait()  # The history keeps the newest run.
        until(lambda: run() is None)
    finally:
        gc.enable()


def test_no_thread_is_left(cluster):
    grown(cluster, COUNTS, n=2, but=0).wait()

    until(lambda: "mpreg-growth" not in {thread.name for thread in threading.enumerate()})


def test_a_rerun_has_as_many_steps_as_the_new_result(cluster, tmp_path):
    size = tmp_path / "size"
    text = "base = count(xs)\nparts = read(path)\ncounts = [add(p, base) for p in parts]\ntotal = sum(counts)"
    for function in (read, add):
        cluster.register(function, name=function.__name__)
    size.write_text("2")
    run = grown(cluster, f"{text}\ntotal, counts", path=str(size), xs=[0] * 10).wait()
    assert run.results == {"total": 21, "counts": [10, 11]}

    size.write_text("3")
    assert run.rerun().results == {"total": 33, "counts": [10, 11, 12]}
    again = run.rerun(from_step="parts")
    assert again.results == {"total": 33, "counts": [10, 11, 12]}
    assert again.record.steps["base"].status is StepStatus.REUSED

    size.write_text("none")
    failed = again.rerun(from_step="parts", check=False)
    assert failed.record.steps["total"].status is StepStatus.SKIPPED
    size.write_text("1")
    continued = failed.rerun(from_failed=True)
    assert continued.results == {"total": 10, "counts": [10]}
    assert [name for name, step in continued.record.steps.items() if step.status is StepStatus.REUSED] == ["base"]


@pytest.mark.parametrize("options", [{}, {"from_step": "parts"}])
def test_a_refused_rerun_does_not_replace_the_last_run(cluster, options):
    cluster.register(split, name="parts_of")
    run = grown(cluster, "n = count([0, 0])\nparts = parts_of(n)\ncounts = [count(p) for p in parts]").wait()
    cluster.unregister("parts_of")

    with pytest.raises(UnknownFunctionError, match="no node has a function 'parts_of'"):
        run.rerun(**options)

    assert cluster.runs[-1] is run
