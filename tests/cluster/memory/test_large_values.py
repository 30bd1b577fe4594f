"""Large values exist once per machine, and a process that has no memory for one says so."""

from __future__ import annotations

import importlib
import os
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import NotEnoughMemoryError
from mpreg_lab.transport.base import Connection
from mpreg_lab.values import shared_memory
from mpreg_lab.values.copies.copying import SubmittedMemo, copied

COUNT = 2_500_000


def array() -> np.ndarray:
    return np.ones(COUNT)


def frame() -> pd.DataFrame:
    return pd.DataFrame({"x": np.ones(COUNT), "n": pd.array(np.ones(COUNT, "i1"), "Int8")})


def mapping() -> dict[str, np.ndarray]:
    return {"x": array()}


def memory_of(values: np.ndarray) -> str:
    """The shared memory or the part of a file that contains an array. Empty if it is private."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        begin, end = (int(address, 16) for address in line.split()[0].split("-"))
        if begin <= values.ctypes.data < end:
            _, _, offset, _, _, *name = line.split()
            return " ".join([*name, offset]) if name[-1:] == ["(deleted)"] else ""
    raise AssertionError("the array is not mapped")


def overwrite(value: Any, *_: object) -> tuple[str, float]:
    """Return where the value is and its sum, and then modify it."""
    values = value["x"].to_numpy() if isinstance(value, pd.DataFrame) else value
    found = memory_of(values), float(values.sum())
    if isinstance(value, pd.DataFrame):
        value.loc[0, "x"] = 0.0
    else:
        value[0] = 0.0
    return found


def limit_memory(room_bytes: int | None) -> None:
    used_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * os.sysconf("SC_PAGE_SIZE")
    hard = resource.getrlimit(resource.RLIMIT_AS)[1]
    resource.setrlimit(resource.RLIMIT_AS, (hard if room_bytes is None else used_bytes + room_bytes, hard))


def stop_sharing_memory() -> None:
    """Send frames in chunks, as between two machines."""
    shared_memory.OutgoingMemory.__init__ = lambda *_: os.close(-1)


def zeros(size_bytes: int) -> np.ndarray:
    return np.zeros(size_bytes, "u1")


def length(value: Any) -> int:
    return len(value)


def launch(**options: Any) -> LocalCluster:
    cluster = LocalCluster({"a": [], "b": []}, slots=1, **options)
    for function in (array, frame, mapping, overwrite, limit_memory, stop_sharing_memory, zeros, length):
        cluster.register(function)
    return cluster


@pytest.fixture(scope="module")
def processes() -> Iterator[LocalCluster]:
    with launch(processes=True) as cluster:
        yield cluster


def writers(value: Any) -> list[Step]:
    """Steps that use a value one after the other, on both nodes."""
    return [
        Step(f"write {i}", "overwrite", (value, *([Ref(f"write {i - 1}")] if i else ())), node="aabb"[i % 4])
        for i in range(6)
    ]


def check_one_copy(cluster: LocalCluster, value: Any, *steps: Step) -> Any:
    run = cluster.run(Workflow([*steps, *writers(value)]))
    places, sums = zip(*[run[f"write {i}"] for i in range(6)], strict=True)
    assert sums == (COUNT,) * 6
    assert len({*places[1:]}) == 1
    assert places[-1]
    return run


@pytest.mark.parametrize(("function", "path"), [("array", ()), ("frame", ()), ("mapping", ("x",))])
def test_processes_map_one_copy_of_a_result_and_do_not_see_each_others_changes(processes, function, path):
    run = check_one_copy(processes, Ref("value", path), Step("value", function, node="a"))

    assert (run["value"] if function == "array" else run["value"]["x"]).sum() == COUNT
    if function == "frame":
        assert run["value"].equals(frame())


def test_processes_map_one_copy_of_a_shared_argument(processes):
    for value in (array(), frame()):
        check_one_copy(processes, value)

        assert np.sum(value if type(value) is np.ndarray else value["x"]) == COUNT


@pytest.mark.weekly
def test_processes_map_one_copy_of_the_variables_of_functions_and_do_not_see_each_others_changes():
    values = array()

    def first():
        return memory_of(values), float(values.sum())

    def second():
        return overwrite(values)

    with launch(processes=True) as cluster:
        cluster.register(first)
        cluster.register(second)
        cluster.add("c")
        cluster.restart("a")
        steps = [Step(f"{name} {node}", name, node=node) for name in ("first", "second") for node in "abc"]
        ((memory, total),) = set(cluster.run(Workflow(steps)).results.values())

    assert memory
    assert total == values.sum() == COUNT


@pytest.mark.parametrize("count", [COUNT, 100_000])
def test_equal_variables_of_a_function_are_shared_but_stay_apart(processes, count):
    one, other = np.ones(count), np.ones(count)

    def both():
        return overwrite(one), overwrite(other)

    processes.register(both)
    run = processes.run(Workflow([Step(n, "both", node=n) for n in "ab"]))
    first, second = run["a"]

    assert run["b"] == (first, second)
    assert first[0]
    assert second[0]
    assert (first[1], second[1]) == (count, count)


def test_small_variables_are_shared_although_another_function_has_some_of_them(processes):
    common, one, other = (np.full(100_000, value) for value in (2.0, 3.0, 4.0))

    def earlier():
        return overwrite(common), overwrite(one)

    def later():
        return overwrite(common), overwrite(other)

    found = []
    for function in (earlier, later):
        processes.register(function)
        run = processes.run(Workflow([Step(n, function.__name__, node=n) for n in "ab"]))
        assert run["a"] == run["b"]
        found.append(run["a"])

    assert found[0][0] == found[1][0]
    assert [total for _, total in found[1]] == [200_000, 400_000]
    assert all(memory for memory, _ in found[1])


def test_a_variable_that_has_changed_at_its_end_is_written_again_and_its_memory_is_released(processes):
    values = np.ones(8 * COUNT + 3, "u1")

    def end():
        return int(values[-1]), int(values[-9])

    held_bytes = shared_memory.held_bytes()
    found = []
    for name, at in (("unchanged", 0), ("last", -1), ("earlier", -9)):
        values[at] += name != "unchanged"
        processes.register(end, name=name)
        found.append(processes.call(name))
    for name in ("unchanged", "last", "earlier"):
        processes.unregister(name)

    assert found == [(1, 1), (2, 1), (2, 2)]
    assert shared_memory.held_bytes() <= held_bytes


@pytest.mark.parametrize("count", [COUNT, 10])
def test_processes_map_one_copy_of_a_large_variable_that_was_assigned_to_a_module(
    processes, tmp_path, monkeypatch, count
):
    name = f"grid_{count}"
    (tmp_path / f"{name}.py").write_text("VALUES = None\ndef apply(function):\n    return function(VALUES)\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module(name)
    module.VALUES = np.ones(count)
    processes.register(module.apply)

    run = processes.run(Workflow([Step(node, "apply", (overwrite,), node=node) for node in "ab"]))

    ((memory, total),) = set(run.results.values())
    assert (bool(memory), total) == (count == COUNT, count)


def test_threads_map_one_copy_of_a_result_and_of_an_argument():
    with launch() as cluster:
        assert check_one_copy(cluster, Ref("value"), Step("value", "array"))["value"].sum() == COUNT
        check_one_copy(cluster, array())


def test_waiting_calls_map_one_copy_of_an_argument(processes, tmp_path):
    os.mkfifo(pipe := tmp_path / "gate")
    with launch() as threads:
        for cluster in (threads, processes):
            value = array().reshape(100, -1).T
            gate = cluster.submit(pipe.read_bytes)
            futures = [cluster.submit(overwrite, value, gate) for _ in range(6)]
            value[:] = 0
            pipe.write_bytes(b"")

            places, sums = zip(*[future.result() for future in futures], strict=True)

            assert sums == (COUNT,) * 6
            assert places[1:] == (places[1],) * 5
            assert places[1]


def test_a_mapped_copy_has_the_items_and_the_layout_of_its_original():
    value = np.arange(COUNT).astype(">M8[s]").reshape(100, -1).T
    submitted = [copied(value, SubmittedMemo()) for _ in range(2)]

    found = copied(submitted[1])

    assert memory_of(found)
    assert (found.dtype, found.strides, found.tobytes()) == (value.dtype, value.strides, value.tobytes())


def test_a_message_can_be_larger_than_a_frame(monkeypatch):
    monkeypatch.setattr(Connection, "max_frame_bytes", 5_000_000)
    steps = [Step("value", "array", node="a"), Step("length", "length", (Ref("value"),), node="b")]
    for shares_memory in (True, False):
        monkeypatch.setattr(shared_memory, "available", lambda found=shares_memory: found)
        with launch(transport="ws") as cluster:
            assert cluster.run(Workflow(steps))["length"] == COUNT


@pytest.mark.parametrize("in_chunks", [False, True])
@pytest.mark.weekly
def test_a_step_fails_if_its_node_has_no_memory_for_an_input(in_chunks):
    def run(*steps: Step) -> Any:
        return cluster.run(Workflow(steps), check=False)

    steps = Step("value", "zeros", (100_000_000,), node="a"), Step("length", "length", (Ref("value"),), node="b")
    with launch(processes=True) as cluster:
        if in_chunks:
            run(Step("chunks", "stop_sharing_memory", node="a"))
        run(Step("value", "zeros", (100_000,), node="a"), steps[1])
        run(Step("limit", "limit_memory", (60_000_000,), node="b"))

        for failing in (steps, [Step("length", "length", (zeros(100_000_000),), node="b")]):
            with pytest.raises(NotEnoughMemoryError, match="not enough memory to receive 100 MB"):
                run(*failing)["length"]

        run(Step("limit", "limit_memory", (None,), node="b"))
        assert run(*steps)["length"] == 100_000_000
