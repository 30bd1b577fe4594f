"""A function may modify its arguments without affecting other steps, on every kind of cluster and on other engines."""

from __future__ import annotations

import contextlib
import gc
import pickle
import threading
import time
import weakref
from collections.abc import Iterator
from typing import Any, ClassVar

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import Client, DaskCluster, LocalCluster, Ref, Step, Workflow
from mpreg_lab.transport.websocket import WebSocketConnection
from mpreg_lab.values.copies.copying import SubmittedMemo, copied
from tests.cluster.launching import WAYS, launched
from tests.support.waiting import until


def bump(values: Any) -> int:
    """Double all numbers in place."""
    items = values["items"] if isinstance(values, dict) else values
    for i in range(len(items)):
        items[i] *= 2
    return int(sum(items))


def numbers() -> list[int]:
    return [1, 2, 3, 4]


def table() -> pd.DataFrame:
    return pd.DataFrame({"x": [1.0, None, 3.0], "name": ["a", "b", "c"], "tags": [["t"], [], []]})


def clean(frame: Any) -> float:
    frame.fillna({"x": 2.0}, inplace=True)
    frame.loc[0, "x"] += 1.0
    frame.loc[0, "tags"].append("more")
    return float(frame["x"].sum()) + len(frame.loc[0, "tags"])


def matrix() -> np.ndarray:
    return np.ones((100, 100))


def grow(array: np.ndarray) -> float:
    array *= 2
    return float(array.sum())


def column() -> np.ndarray:
    return pd.Series([1.0, 2.0]).to_numpy()  # pandas returns a read-only array


def same(value: Any) -> Any:
    return value


FUNCTIONS = (bump, numbers, table, clean, matrix, grow, column, same)


@pytest.fixture(scope="module", params=[*WAYS, "dask"])
def cluster(request: pytest.FixtureRequest) -> Iterator[Any]:
    nodes: dict[str, list[str]] = {"a": [], "b": []}
    with DaskCluster(2) if request.param == "dask" else launched(nodes, request.param) as cluster:
        for function in FUNCTIONS:
            cluster.register(function)
        yield cluster


@pytest.mark.slow
def test_equal_steps_that_change_their_input_have_equal_results(cluster: Any):
    for source, change, expected in [("numbers", "bump", 20), ("table", "clean", 9.0), ("matrix", "grow", 20_000.0)]:
        steps = [Step(f"s{i}", change, (Ref("source"),)) for i in range(6)]
        run = cluster.run(Workflow([Step("source", source), *steps]))

        assert list(run.results.values()) == [expected] * 6, source


def test_a_step_does_not_change_variables_of_the_notebook(cluster: Any):
    values, frame, array = {"items": [1, 2, 3, 4]}, table(), matrix()
    steps = [
        *(Step(f"a{i}", "bump", (values,)) for i in range(3)),
        *(Step(f"b{i}", "clean", (), {"frame": frame}) for i in range(3)),
        *(Step(f"c{i}", "grow", (array,)) for i in range(3)),
    ]
    run = cluster.run(Workflow(steps))

    assert list(run.results.values()) == [20] * 3 + [9.0] * 3 + [20_000.0] * 3
    assert values == {"items": [1, 2, 3, 4]}
    assert frame.equals(table())
    assert array.sum() == 10_000.0


def test_arguments_are_taken_when_the_run_begins(cluster: Any):
    values, array, frame = numbers(), np.ones(1 << 20), table()

    def late(value: Any) -> Any:
        time.sleep(0.02)
        return value

    cluster.register(late)
    # More steps than slots, so that some of them start after the variables have changed.
    steps = [Step(f"s{i}", "late", (value,)) for i, value in enumerate((values, (array, 1), array, frame) * 6)]
    run = cluster.submit(Workflow(steps))
    values.append(5)
    array[:] = 0
    frame.loc[0, "x"] = 100.0
    run.wait()

    for i in range(0, 24, 4):
        assert run[f"s{i}"] == [1, 2, 3, 4]
        assert run[f"s{i + 1}"][0].all()
        assert run[f"s{i + 2}"].all()
        assert run[f"s{i + 3}"].equals(table())


def test_results_are_ordinary_writable_objects(cluster: Any):
    run = cluster.run(Workflow([Step("t", "table"), Step("m", "matrix"), Step("c", "column"), Step("n", "numbers")]))
    frame = run["t"]
    frame.loc[0, "x"] = 7
    frame.fillna({"x": 0.0}, inplace=True)
    run["m"][0] += 1
    run["c"][0] = 5
    run["n"].append(5)

    assert list(run["t"]["x"]) == [7.0, 0.0, 3.0]
    assert run["m"].sum() == 10_100.0
    assert list(run["c"]) == [5.0, 2.0]
    assert run.results["n"] == [1, 2, 3, 4, 5]


def test_modifying_a_result_in_the_notebook_does_not_affect_steps(cluster: Any):
    workflow = Workflow([Step("n", "numbers"), Step("total", "bump", (Ref("n"),))])
    run = cluster.run(workflow)
    run["n"].append(100)

    assert run.rerun(from_step="total")["total"] == 20


def test_a_retry_gets_the_original_input(cluster: Any):
    def halve(values: list[int]) -> int:
        values.pop()
        if len(values) == 3 and current_attempt() == 1:
            raise ValueError("once")
        return len(values)

    cluster.register(halve)
    run = cluster.run(Workflow([Step("n", "numbers"), Step("half", "halve", (Ref("n"),), retries=1)]))

    assert run["half"] == 3


def current_attempt() -> int:
    from mpreg_lab import current_step

    return current_step().attempt


def test_a_function_that_modifies_a_returned_object_later_does_not_change_the_result(cluster: Any):
    kept: list[int] = []

    def note(_: Any = None) -> dict[str, list[int]]:
        kept.append(len(kept))
        return {"kept": kept}

    cluster.register(note)
    steps = [Step("a", "note"), Step("b", "note", (Ref("a"),)), Step("c", "note", (Ref("b"),))]
    run = cluster.run(Workflow(steps))

    # All steps of a chain run on one node.
    assert [run[name]["kept"] for name in ("a", "b", "c")] == [[0], [0, 1], [0, 1, 2]]


def test_references_to_the_same_object_within_a_value_are_preserved(cluster: Any):
    shared: list[Any] = [1]
    value = {"a": shared, "b": shared}
    value["a"].append(value)
    result = cluster.run(Workflow([Step("x", "same", (value,))]))["x"]

    assert result["a"] is result["b"]
    assert result["a"][1] is result
    assert result is not value


def test_an_argument_of_several_steps_arrives_in_each(cluster: Any):
    shared, refers = matrix(), [Ref("n")]
    steps = [
        Step("n", "numbers"),
        *(Step(f"g{i}", "grow", (shared,)) for i in range(4)),
        *(Step(f"t{i}", "same", (), {"value": (shared, "text" * 1000)}) for i in range(2)),
        *(Step(f"r{i}", "same", (refers,)) for i in range(2)),
        Step("*0", "same", ("text" * 1000,)),
    ]
    run = cluster.run(Workflow(steps, returns=[step.name for step in steps]))

    assert [run[f"g{i}"] for i in range(4)] == [20_000.0] * 4
    assert [run[f"t{i}"][0].sum() for i in range(2)] == [10_000.0] * 2
    assert run["r0"] == run["r1"] == [[1, 2, 3, 4]]
    assert run["*0"] == "text" * 1000
    assert run.rerun(from_step="g1")["g1"] == 20_000.0


@pytest.mark.parametrize("way", ["ws", "processes"])
def test_an_argument_that_several_steps_share_is_sent_to_each_node_once(way: str, monkeypatch: pytest.MonkeyPatch):
    sent: list[int] = []
    send = WebSocketConnection.send

    def count(connection: WebSocketConnection, frame: Any) -> None:
        sent.append(len(frame))
        send(connection, frame)

    monkeypatch.setattr(WebSocketConnection, "send", count)
    large = np.ones(4 << 20, np.uint8)
    with launched({"a": [], "b": [], "c": []}, way) as cluster:
        cluster.register(lambda array, k: int(array[0]) + k, name="pick")
        nodes = ["a", "b", "c"]
        run = cluster.run(Workflow([Step(f"s{k}", "pick", (large, k), node=nodes[k % 3]) for k in range(300)]))

        assert list(run.results.values()) == [1 + k for k in range(300)]
        # Three copies: to each node from the client or from the entry node, or from a to b and c.
        assert sum(sent) < 3.1 * large.nbytes


class Pickled:
    """Counts how often it is pickled."""

    times: ClassVar[list[int]] = []

    def __reduce__(self) -> Any:
        self.times.append(1)
        return Pickled, ()


def test_a_client_of_another_process_does_not_cause_results_of_other_runs_to_be_pickled():
    with LocalCluster(1) as cluster:
        cluster.register(Pickled, name="make")

        def pickled() -> int:
            Pickled.times.clear()
            cluster.run(Workflow([Step("x", "make")]))
            return len(Pickled.times)

        alone = pickled()
        with Client(cluster.url) as client:
            assert isinstance(client.call("make"), Pickled)
            assert pickled() == alone


def test_a_result_is_freed_with_the_last_variable_that_holds_it():
    class Made:
        pass

    with LocalCluster(1) as cluster:
        cluster.register(Made, name="make")
        gc.collect()
        gc.disable()
        try:
            value = cluster.call("make")
            held = weakref.ref(value)
            del value
            until(lambda: held() is None)  # The node learns that the result is no longer needed.
        finally:
            gc.enable()


@pytest.mark.slow
def test_arguments_of_a_failed_step_are_freed_with_its_exception(cluster: Any):
    @cluster.function
    def fail(array: Any) -> None:
        raise ValueError

    @cluster.function
    async def fail_async(array: Any) -> None:
        raise ValueError

    def argument_of_failed_call(function: str) -> weakref.ref[Any]:
        array = matrix()
        with contextlib.suppress(ValueError):
            cluster.call(function, array)
        return weakref.ref(array)

    gc.collect()
    gc.disable()
    try:
        held = [argument_of_failed_call("fail"), argument_of_failed_call("fail_async")]
        until(lambda: [each() is None for each in held] == [True, True])
    finally:
        gc.enable()


def test_what_a_step_sets_for_its_thread_does_not_affect_other_steps(cluster: Any):
    def on_division(set_to: Any) -> str:
        if set_to is not None:
            np.seterr(divide=set_to)
        return np.geterr()["divide"]

    cluster.register(on_division)
    wanted = [None, *("raise", None) * 5]
    found = [cluster.run(Workflow([Step("s", "on_division", (each,))]))["s"] for each in wanted]

    assert found == ["warn", *("raise", "warn") * 5]


def test_share_values_disables_the_copies():
    with LocalCluster(2, share_values=True) as cluster:
        cluster.register(same)
        cluster.register(matrix)
        array = matrix()
        run = cluster.run(Workflow([Step("x", "same", (array,)), Step("y", "same", (Ref("x"),))], returns=["x", "y"]))

        assert run["x"] is array
        assert run["y"] is array
        assert cluster.call("same", array) is array


def test_a_returned_figure_can_be_changed_and_drawn(cluster: Any):
    import matplotlib.pyplot as plt

    def plot() -> Any:
        figure, axes = plt.subplots()
        axes.plot([1, 2, 3])
        axes.imshow([[1, 2], [3, 4]])
        return figure

    cluster.register(plot)
    figure = cluster.run(Workflow([Step("p", "plot")]))["p"]
    figure.axes[0].set_title("changed")
    figure.canvas.draw()
    assert figure._repr_png_().startswith(b"\x89PNG")

    # Otherwise, a notebook would display it at the end of the cell.
    assert all(plt.figure(number) is not figure for number in plt.get_fignums())
    plt.close("all")


def test_a_returned_figure_can_be_an_argument_and_be_pickled(cluster: Any):
    from matplotlib.figure import Figure

    def plot() -> Any:
        figure = Figure()
        figure.subplots()
        return figure

    cluster.register(plot, name="canvas")
    figure = cluster.run(Workflow([Step("p", "canvas")]))["p"]

    assert cluster.run(Workflow([Step("s", "same", (figure,))]))["s"]._repr_png_().startswith(b"\x89PNG")
    assert len(pickle.loads(pickle.dumps(figure)).axes) == 1


def test_each_step_has_its_own_pyplot_figures():
    import matplotlib.pyplot as plt

    both_have_drawn = threading.Barrier(2)

    def plot(number: int) -> tuple[str, int]:
        plt.plot([0, number])
        both_have_drawn.wait(30)
        plt.title(f"figure {number}")
        return plt.gca().get_title(), len(plt.gca().lines)

    mine = plt.figure()
    with LocalCluster(2) as cluster:
        assert list(cluster.map(plot, [1, 2])) == [("figure 1", 1), ("figure 2", 1)]
    assert plt.gcf() is mine
    assert not mine.axes
    plt.close(mine)


def test_a_step_record_read_before_the_run_ends_is_kept_up_to_date(cluster: Any):
    run = cluster.submit(Workflow([Step("n", "numbers")]))
    held = run.record.steps["n"]
    run.wait()

    assert held.status == "done"


def test_calls_that_wait_share_the_copy_of_an_array_until_it_changes():
    array = np.zeros(100_000)
    first, second = (copied(array, SubmittedMemo()) for _ in range(2))
    array[-1] = 1
    third = copied(array, SubmittedMemo())

    assert first is second
    assert first is not array
    assert (first[-1], third[-1]) == (0, 1)


def test_values_that_cannot_be_copied_are_shared():

    lock, generator = threading.Lock(), (i for i in range(3))
    value = {"lock": lock, "generator": generator, "data": [1]}
    copy = copied(value)

    assert copy["lock"] is lock
    assert copy["generator"] is generator
    assert copy["data"] is not value["data"]


def test_the_items_that_a_node_fetches_do_not_depend_on_later_changes_of_an_argument():
    with LocalCluster({"a": [], "b": []}, processes=True) as cluster:
        cluster.register(lambda: [bytes(100_000), bytes(200_000)], name="parts")
        cluster.register(lambda parts: [len(part) for part in parts], name="sizes")
        wanted = [Ref("parts")[0], Ref("parts")[1]]
        cluster.faults.pause("a")
        run = cluster.submit(Workflow([Step("parts", "parts", node="a"), Step("sizes", "sizes", (wanted,), node="b")]))

        wanted.pop()
        cluster.faults.resume("a")

        assert run.wait()["sizes"] == [100_000, 200_000]
