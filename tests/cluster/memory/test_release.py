"""Results leave the memory of real nodes when no step needs them."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Iterator

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import StepNotFinishedError, StoreError, WorkflowError
from tests.support.waiting import until

MB = 1_000_000


def load(number: int, size_mb: int = 2) -> np.ndarray:
    return np.full(size_mb * MB // 8, float(number))


def last(array: np.ndarray, divisor: int = 1) -> float:
    return float(array[-1]) / divisor


def total(*numbers: float) -> float:
    return sum(numbers)


@pytest.fixture(
    scope="module", params=[pytest.param(False, marks=pytest.mark.weekly), True], ids=["threads", "processes"]
)
def cluster(request) -> Iterator[LocalCluster]:
    with LocalCluster(2, processes=request.param, slots=1) as cluster:
        for function in (load, last, total):
            cluster.register(function)
        yield cluster


@pytest.fixture(autouse=True)
def _no_earlier_results(cluster):
    cluster.runs.clear()
    wait_for_mb(cluster, 0)


def reduction(count: int, size_mb: int = 2, **options) -> Workflow:
    """Return a workflow in which each array is used on both nodes."""
    steps = [Step(f"load {i}", "load", (i, size_mb)) for i in range(count)]
    steps += [Step(f"{n} {i}", "last", (Ref(f"load {i}"),), node=f"node-{n}") for i in range(count) for n in (1, 2)]
    return Workflow([*steps, Step("total", "total", tuple(Ref(step.name) for step in steps[count:]))], **options)


def wait_for_mb(cluster: LocalCluster, most: int) -> None:
    """Wait until the results in the memory of all nodes take at most so many megabytes."""

    def is_released() -> bool:
        if sum(node.results_bytes for node in cluster.status().nodes) <= most * MB:
            return True
        cluster.call("total")
        return False

    until(is_released)


def test_intermediate_results_move_to_disk_and_stay_readable(cluster):
    run = cluster.run(reduction(16, size_mb=20))

    wait_for_mb(cluster, 2 * 128)
    assert run["total"] == 2 * sum(range(16))
    assert np.array_equal(run["load 0"], load(0, 20))
    again = run.rerun(from_step="1 1")
    assert (again["total"], again.record.steps["load 1"].status) == (run["total"], "reused")


def test_showing_a_run_keeps_no_copy_of_its_large_results(cluster):
    run = cluster.run(Workflow([Step("a", "load", (7,)), Step("b", "last", (Ref("a"),))], returns=["a", "b"]))
    with cluster.open_run() as grown:
        cluster.submit("last", cluster.submit("load", 7))

    shown = run.shown_results()
    copy = weakref.ref(shown["a"])
    assert (shown.pop("a")[0], shown, copy()) == (7, {"b": 7}, None)
    assert grown.shown_results() == {"last": 7}
    assert "array([7." in run._repr_mimebundle_()[0]["text/html"]
    assert "a" not in run._arrived.values


def test_only_returned_results_are_kept_on_request(cluster):
    run = cluster.run(reduction(4, returns=["total", "load 3"]), keep="returned")

    wait_for_mb(cluster, 2)
    assert (run["total"], run["load 3"][0]) == (12, 3)
    for name in ("load 0", "1 0"):
        with pytest.raises(StepNotFinishedError, match=rf"'{name}' was discarded.*keep=\"returned\".*without"):
            run[name]
    assert run.rerun(from_step="total")["total"] == 12


def test_the_inputs_of_a_failed_step_are_kept_in_any_case(cluster):
    steps = [Step("array", "load", (7,)), Step("broken", "last", (Ref("array"), 0))]

    run = cluster.run(Workflow(steps, keep="returned"), check=False)

    assert type(run.exception) is ZeroDivisionError
    assert run["array"][0] == 7


def test_a_forgotten_run_keeps_only_the_result_that_another_run_uses(cluster):
    first = cluster.run(reduction(6))
    second = cluster.run(Workflow([Step("last", "last", (first.ref("load 5"),))]))
    del first
    cluster.runs.clear()

    wait_for_mb(cluster, 4)

    assert second.rerun()["last"] == 5


def test_a_store_saves_only_the_results_that_are_kept(tmp_path):
    workflow = Workflow([Step("one", "total", (1,)), Step("two", "total", (Ref("one"), 1))])
    with LocalCluster(1, store=tmp_path) as saving:
        saving.register(total)
        saving.submit(workflow, keep="returned").wait()

    with LocalCluster(1, store=tmp_path) as loading:
        run = loading.runs[-1]
        assert (run["two"], run.workflow.keep) == (2, "returned")
        with pytest.raises(StoreError, match="'one'"):
            run["one"]


def test_steps_cannot_modify_a_large_array_that_they_share(cluster):
    def overwrite(array: np.ndarray) -> float:
        before, array[:] = float(array[-1]), -1
        return before

    array = load(7, size_mb=20)
    results = cluster.map(overwrite, [array] * 4)
    array[:] = 0

    assert list(results) == [7] * 4


def test_a_slice_does_not_keep_the_input_of_its_step_in_the_memory_of_a_node_process():
    def head(array):
        part = array[:100_000]
        sys.whole = weakref.ref(part.base)
        return part

    def has_whole() -> bool:
        return sys.whole() is not None

    with LocalCluster(1, processes=True) as single:
        part = single.submit(head, single.submit(load, 3, 20))
        assert part.exception() is None

        assert not single.submit(has_whole).result()
        assert np.array_equal(part.result(), np.full(100_000, 3.0))


def test_keep_accepts_only_its_two_values():
    for keep in ("none", True, None, ["returned"]):
        with pytest.raises(WorkflowError, match='"all" or "returned"'):
            Workflow([], keep=keep)


def test_a_refused_run_does_not_refer_to_the_node_that_has_refused_it(cluster):
    run = cluster.submit(Workflow([Step("a", "echo", (1,), node="elsewhere")]))
    run.join()

    assert "not in the cluster" in str(run._refused)
    assert run._refused.__traceback__ is None  # Its frames would keep the results of the node after it was killed.
