"""Code that uses joblib, such as scikit-learn, runs on a cluster without changes."""

from __future__ import annotations

import _thread
import gc
import os
import re
import subprocess
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Iterator
from multiprocessing import TimeoutError as JoblibTimeoutError
from pathlib import Path
from typing import Any

import joblib
import numpy as np
import pytest
from joblib import Parallel, delayed, parallel_config

from mpreg_lab import DaskCluster, LocalCluster, current_step
from mpreg_lab.cluster.joblib_backend import MpregBackend
from mpreg_lab.errors import NoClusterError, NodeLostError, RunCancelledError
from mpreg_lab.types import StepName
from mpreg_lab.values import shared_memory
from tests.cluster.launching import ON_DASK, launched
from tests.support.waiting import until

ORDERS = """
import sys

def use():
    import joblib
    with joblib.parallel_config("mpreg"):
        assert joblib.Parallel()(joblib.delayed(abs)(-i) for i in range(5)) == [0, 1, 2, 3, 4]
    assert joblib.Parallel(n_jobs=-1, backend="mpreg")(joblib.delayed(abs)(-i) for i in range(5)) == [0, 1, 2, 3, 4]
"""


@pytest.fixture(scope="module", params=[pytest.param("memory", marks=pytest.mark.weekly), "processes", ON_DASK])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """A cluster on which joblib runs all tasks of the test."""
    with launched({"a": [], "b": []}, request.param) as cluster, parallel_config("mpreg", cluster=cluster.name):
        yield cluster


def has_processes(cluster: LocalCluster) -> bool:
    """Whether nodes are processes. One may be missing: it starts again if an earlier test cancelled its task."""
    return isinstance(cluster, DaskCluster) or any(node.process is not None for node in cluster.nodes.values())


def double(x: Any) -> Any:
    return 2 * x


def place(_: object = None) -> str:
    return current_step().node


def fail_at(i: int, last: int) -> int:
    if i == last:
        raise ValueError(f"no data for {i}")
    return i


def touch_later(path: Path, i: int) -> None:
    (path / f"started {i}").touch()
    until((path / "go").exists)
    (path / f"ended {i}").touch()


@pytest.mark.weekly
@pytest.mark.slow
def test_the_order_of_imports_does_not_matter():
    for steps in (
        "import joblib; import mpreg_lab; cluster = mpreg_lab.LocalCluster(2)",
        "import mpreg_lab; import joblib; cluster = mpreg_lab.LocalCluster(2)",
        "import mpreg_lab; cluster = mpreg_lab.LocalCluster(2); assert 'joblib' not in sys.modules",
    ):
        subprocess.run([sys.executable, "-c", f"{ORDERS}\n{steps}\nuse()\ncluster.stop()"], check=True, timeout=50)


def test_tasks_run_on_the_nodes_and_return_their_results_in_order(cluster: LocalCluster):
    assert Parallel()(delayed(double)(i) for i in range(300)) == [*range(0, 600, 2)]
    assert set(Parallel(n_jobs=-1)(delayed(place)() for _ in range(20))) <= {"a", "b"}
    assert joblib.effective_n_jobs(-1) == sum(member.slots for member in cluster.nodes.values())


@pytest.mark.usefixtures("cluster")
def test_scikit_learn_finds_the_same_models():
    # Not at the top, because each node process imports this module.
    from sklearn.datasets import load_digits
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.model_selection import GridSearchCV, cross_val_score
    from sklearn.svm import SVC

    x, y = load_digits(return_X_y=True)
    x, y = x[:300], y[:300]
    search = GridSearchCV(SVC(), {"C": [0.1, 1, 10]}, cv=2, n_jobs=-1).fit(x, y)
    forest = RandomForestClassifier(20, random_state=0, n_jobs=-1)
    scores, predicted = cross_val_score(forest, x, y, cv=2), forest.fit(x, y).predict(x)

    with parallel_config("sequential"):
        expected = GridSearchCV(SVC(), {"C": [0.1, 1, 10]}, cv=2).fit(x, y)
        assert list(search.cv_results_["mean_test_score"]) == list(expected.cv_results_["mean_test_score"])
        assert list(scores) == list(cross_val_score(forest, x, y, cv=2))
        assert list(predicted) == list(forest.fit(x, y).predict(x))


def test_the_cluster_can_be_chosen(cluster: LocalCluster):
    with LocalCluster({"c": []}, name="newest"):
        with parallel_config("mpreg"):
            assert set(Parallel()(delayed(place)() for _ in range(4))) == {"c"}
            assert set(Parallel(cluster=cluster)(delayed(place)() for _ in range(4))) <= {"a", "b"}
            assert set(Parallel()(delayed(place)() for _ in range(4))) == {"c"}
        assert set(Parallel(backend="mpreg", cluster=cluster)(delayed(place)() for _ in range(4))) <= {"a", "b"}
    with (
        parallel_config("mpreg", cluster="newest"),
        pytest.raises(NoClusterError, match=f"no running cluster 'newest'. Running: .*{cluster.name}"),
    ):
        Parallel()(delayed(place)() for _ in range(4))


class Table:
    """A large argument that counts how often this process pickles it."""

    pickled = 0

    def __init__(self, rows: bytes) -> None:
        self.rows = rows

    def __reduce__(self) -> Any:
        Table.pickled += 1
        return Table, (self.rows,)


@pytest.mark.parametrize("pre_dispatch", ["2 * n_jobs", 1])  # With one, each task ends before the next is submitted.
def test_a_large_argument_is_sent_once_and_released_afterwards(cluster: LocalCluster, pre_dispatch: Any):
    Table.pickled = 0
    table, array = Table(bytes(2_000_000)), np.ones(1_000_000)
    backend = MpregBackend(cluster)

    def size(table: Table, i: int, *, array: np.ndarray) -> Any:
        return len(table.rows) + array[i]

    with parallel_config(backend):
        parallel = Parallel(batch_size=1, pre_dispatch=pre_dispatch)
        assert parallel(delayed(size)(table, i, array=array) for i in range(30)) == [2_000_001] * 30
    if has_processes(cluster):
        assert Table.pickled < 30  # the number of tasks. Checking, copying and sending it once takes seven
    assert dict(backend._large) == {}
    freed = weakref.ref(array)
    del array
    gc.collect()
    until(lambda: freed() is None)


@pytest.mark.usefixtures("cluster")
def test_tasks_cannot_change_the_arguments_of_others():
    rows, array = [0], np.zeros(200_000)

    def change(rows: list[int], array: np.ndarray) -> tuple[list[int], bool]:
        rows.append(1)
        return rows, array.flags.writeable

    assert Parallel(batch_size=1)(delayed(change)(rows, array) for _ in range(10)) == [([0, 1], False)] * 10
    assert Parallel(max_nbytes=None)(delayed(change)(rows, array) for _ in range(4)) == [([0, 1], True)] * 4
    assert rows == [0]
    assert array.flags.writeable


@pytest.mark.usefixtures("cluster")
def test_the_exception_of_a_task_is_raised_with_its_traceback():
    with pytest.raises(ValueError, match="no data for 5") as caught:
        Parallel()(delayed(fail_at)(i, 5) for i in range(10_000))

    assert re.search(r"Traceback of the task:\n.*in fail_at\n", "\n".join(caught.value.__notes__))


def test_a_task_that_cannot_be_sent_is_an_error():
    with LocalCluster(2, processes=True) as cluster, parallel_config("mpreg", cluster=cluster):
        for late in (0, 50):
            with pytest.raises(TypeError, match="a lock"):
                Parallel()(delayed(double)(threading.Lock() if i == late else i) for i in range(60))


def test_the_traceback_of_an_interrupt_does_not_show_how_this_package_waits():
    def main_frames() -> list[str]:
        return [frame.f_code.co_name for frame, _ in traceback.walk_stack(sys._current_frames()[main])]

    def interrupt() -> None:
        until(lambda: {"retrieval_context", "wait"} <= {*main_frames()})
        _thread.interrupt_main()

    main = threading.get_ident()
    with LocalCluster(1), pytest.raises(KeyboardInterrupt) as caught:
        Parallel(backend="mpreg")([delayed(interrupt)()])

    ours = [frame for frame, _ in traceback.walk_tb(caught.tb) if frame.f_globals["__name__"].startswith("mpreg_lab.")]
    shown = [frame.f_code.co_name for frame in ours if "__tracebackhide__" not in frame.f_locals]
    assert shown == ["retrieval_context"]


def test_stopping_the_cluster_ends_the_call(tmp_path: Path):
    with LocalCluster(2) as cluster, parallel_config("mpreg", cluster=cluster):
        results = Parallel(return_as="generator")(delayed(touch_later)(tmp_path, i) for i in range(100))
        cluster.stop()
        with pytest.raises(RunCancelledError):
            next(results)
    (tmp_path / "go").touch()


@pytest.mark.usefixtures("cluster")
def test_the_options_of_parallel_work(tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    with pytest.raises(JoblibTimeoutError):
        Parallel(timeout=0.1)(delayed(touch_later)(tmp_path, i) for i in range(10))
    (tmp_path / "go").touch()

    assert next(Parallel(return_as="generator")(delayed(double)(i) for i in range(1, 2))) == 2
    assert sorted(Parallel(return_as="generator_unordered")(delayed(double)(i) for i in range(5))) == [0, 2, 4, 6, 8]
    Parallel(verbose=1)(delayed(double)(i) for i in range(5))
    assert "Done   5 out of   5" in capsys.readouterr().err


@pytest.mark.usefixtures("cluster")
@pytest.mark.slow
def test_the_results_of_one_call_can_be_the_tasks_of_another():
    first = Parallel(return_as="generator")(delayed(double)(i) for i in range(300))

    assert Parallel()(delayed(double)(x) for x in first) == [*range(0, 1200, 4)]


def test_options_without_an_effect_give_a_warning(cluster: LocalCluster):
    with pytest.warns(UserWarning, match="does not call `initializer`"):
        assert Parallel(initializer=print)(delayed(abs)(-i) for i in range(3)) == [0, 1, 2]
    with pytest.warns(UserWarning, match="does not support timeout"):
        assert Parallel(n_jobs=1, timeout=5)(delayed(abs)(-i) for i in range(3)) == [0, 1, 2]


def test_a_limit_for_inner_threads_gives_a_warning(cluster: LocalCluster):
    with pytest.warns(UserWarning, match="inner_max_num_threads.*OMP_NUM_THREADS"):
        assert Parallel(inner_max_num_threads=1)([delayed(abs)(-1)]) == [1]
    config = parallel_config("mpreg", cluster=cluster.name, inner_max_num_threads=1)
    with config, pytest.warns(UserWarning, match="inner_max_num_threads"):
        assert Parallel()([delayed(abs)(-1)]) == [1]


def test_tasks_can_write_to_their_copies_of_large_arrays_if_mmap_mode_allows_it(cluster: LocalCluster):
    def add(array: Any, number: int) -> float:
        array += number
        return array[0]

    zeros = np.zeros(200_000)
    tasks = [delayed(add)(zeros, number) for number in range(6)]

    for mode in ("c", None):
        assert Parallel(mmap_mode=mode, batch_size=2)(tasks) == [*range(6)]
    with pytest.warns(UserWarning, match="mmap_mode='r.'.*memmap"):
        assert Parallel(mmap_mode="r+")(tasks) == [*range(6)]
    assert not zeros.any()


def test_n_jobs_limits_the_tasks_that_run_at_once():
    running, most = [0], [0]
    lock = threading.Lock()

    def note(i: int) -> None:
        with lock:
            running[0] += 1
            most[0] = max(most[0], running[0])
        time.sleep(0.01)
        with lock:
            running[0] -= 1

    with LocalCluster(2, slots=4) as cluster, parallel_config("mpreg", cluster=cluster):
        Parallel(n_jobs=3)(delayed(note)(i) for i in range(30))
        assert most[0] <= 3
        four = threading.Barrier(4)
        assert sorted(Parallel(n_jobs=-1)(delayed(lambda: four.wait(30))() for _ in range(4))) == [0, 1, 2, 3]
        with pytest.raises(ValueError, match="cannot be 0"):
            Parallel(n_jobs=0)(delayed(note)(i) for i in range(3))


@pytest.mark.usefixtures("cluster")
def test_a_parallel_call_in_a_task_uses_no_further_slots():
    def inner(i: int) -> list[int]:
        return [threading.get_ident(), *Parallel(n_jobs=-1)(delayed(threading.get_ident)() for _ in range(5))]

    assert [len(set(threads)) for threads in Parallel()(delayed(inner)(i) for i in range(20))] == [1] * 20


@pytest.mark.slow
def test_steps_that_wait_for_parallel_calls_do_not_block_each_other():
    with LocalCluster(1, slots=2) as cluster:

        def outer(i: int) -> Any:
            with parallel_config("mpreg", cluster=cluster):
                return Parallel()(delayed(double)(x) for x in range(i))

        assert list(cluster.map(outer, [3] * 6)) == [[0, 2, 4]] * 6


def test_the_tasks_are_a_fan_out_of_the_open_run(cluster: LocalCluster):
    table = Table(bytes(2_000_000))
    with cluster.open_run("loop") as run:
        Parallel(batch_size=1)(delayed(double)(i) for i in range(5))
        Parallel(batch_size=1)(delayed(place)(table) for _ in range(2))

    remote = has_processes(cluster)
    assert {group.name: len(group.steps) for group in run.record.groups} == {"double": 5, "place": 2} | (
        {"data": 1} if remote else {}
    )
    assert run["double"] == [[0], [2], [4], [6], [8]]
    assert run["double", 3] == [6]
    assert run.frame()["x"].tolist()[:5] == [0, 1, 2, 3, 4]
    assert run.record.title(StepName("double[3]")) == "double[3] (x=3)"
    assert run.workflow.steps[3].args[1:] == (3,)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("grid", "labels"),
    [
        ({"alpha": [1]}, ["alpha=1 fold=1", "alpha=1 fold=2"]),
        (
            [{"alpha": [1], "tol": [0.1]}, {"alpha": [2], "tol": [0.2]}],
            ["alpha=1 tol=0.1 fold=1", "alpha=1 tol=0.1 fold=2", "alpha=2 tol=0.2 fold=1", "alpha=2 tol=0.2 fold=2"],
        ),
    ],
)
def test_the_steps_of_a_search_are_labelled_with_its_parameters_and_fold(grid: Any, labels: list[str]):
    from sklearn.linear_model import Ridge
    from sklearn.model_selection import GridSearchCV

    with LocalCluster(1, slots=4) as cluster, cluster.open_run() as run, parallel_config("mpreg", cluster=cluster):
        GridSearchCV(Ridge(), grid, cv=2).fit([[0], [1], [2], [3]], [0, 1, 2, 3])

    assert [run.record.label(step) for step in run.record.steps] == labels


def test_a_run_does_not_keep_the_cluster_alive():
    cluster = LocalCluster(1)
    with cluster.open_run() as run:
        Parallel(backend="mpreg")(delayed(double)(i) for i in range(2))
    held = weakref.ref(cluster)

    del cluster
    gc.collect()

    assert held() is None
    assert run.done


@pytest.mark.slow
def test_a_lost_node_has_no_traceback_of_the_task():
    with (
        LocalCluster(2, processes=True) as cluster,
        parallel_config("mpreg", cluster=cluster),
        pytest.raises(NodeLostError, match="exited with code 3") as lost,
    ):
        Parallel()(delayed(os._exit)(3) for _ in range(2))

    assert "Traceback" not in "".join(lost.value.__notes__)


def test_tasks_that_choose_this_backend_run_their_tasks_in_sequence(cluster: LocalCluster):
    def steps():
        return set(Parallel(2, backend="mpreg")(delayed(current_step)() for _ in range(3))) == {current_step()}

    assert Parallel(2)(delayed(steps)() for _ in range(2)) == [True, True]


def test_a_step_can_choose_this_backend(cluster: LocalCluster):
    def inner():
        return Parallel(2, backend="mpreg")(delayed(abs)(-i) for i in range(3))

    assert cluster.submit(inner).result() == [0, 1, 2]


def test_arguments_with_getattr_are_not_asked_for_attributes(cluster: LocalCluster):
    class Options(dict):
        __getattr__ = dict.__getitem__

    class Tree(dict):
        def __getattr__(self, name):
            if name.startswith("__"):
                raise AttributeError(name)
            return self.setdefault(name, Tree())

    with cluster.open_run():
        found = Parallel(2)(delayed(dict)(kind(depth=1)) for kind in (Options, Tree))

    assert found == [{"depth": 1}] * 2


@pytest.mark.parametrize("size", [1, 200_000], ids=["items", "single calls"])
def test_n_jobs_limits_slow_tasks_that_were_sent_together(size: int):
    running, most = [0], [0]
    lock = threading.Lock()

    def note(_: np.ndarray) -> None:
        with lock:
            running[0] += 1
            most[0] = max(most[0], running[0])
        time.sleep(0.4)  # Slow enough that a node would hand the rest of a batch back.
        with lock:
            running[0] -= 1

    with LocalCluster(2, slots=4) as cluster, parallel_config("mpreg", cluster=cluster):
        Parallel(n_jobs=2, batch_size=3)(delayed(note)(np.zeros(size)) for _ in range(8))

    assert most[0] <= 2


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("size", [1, 200_000], ids=["items", "single calls"])
def test_tasks_of_one_batch_have_their_own_arguments(size: int):
    rows = [0]

    def change(array: np.ndarray, i: int, *, rows: list[int]) -> tuple[int, int, list[int]]:
        rows.append(i)
        return len(array), i, rows

    tasks = (delayed(change)(np.zeros(size), i, rows=rows) for i in range(20))
    found = Parallel(batch_size=5, pre_dispatch="all")(tasks)

    assert found == [(size, i, [0, i]) for i in range(20)]


@pytest.mark.usefixtures("cluster")
def test_tasks_of_one_batch_can_have_different_functions_and_keywords():
    tasks = [delayed(dict)(), delayed(dict)(a=1), delayed(dict)(b=2), delayed(dict)({"c": 3}), delayed(abs)(-4)] * 8

    assert Parallel(batch_size=5, pre_dispatch="all")(tasks) == [{}, {"a": 1}, {"b": 2}, {"c": 3}, 4] * 8


@pytest.mark.parametrize("size", [1, 200_000], ids=["items", "single calls"])
def test_an_error_concerns_one_task_of_a_batch(cluster: LocalCluster, size: int):
    def work(_: np.ndarray, i: int) -> int:
        return fail_at(i, 2)

    with cluster.open_run() as run, pytest.raises(ValueError, match="no data for 2"):
        Parallel(batch_size=10, pre_dispatch="all")(delayed(work)(np.zeros(size), i) for i in range(10))

    assert [name for name, step in run.record.steps.items() if step.status == "failed"] == ["work[2]"]
    assert run.record.title(StepName("work[2]")) == "work[2] (i=2)"


@pytest.mark.parametrize("size", [200_000, shared_memory.SHARED_BYTES // 8 + 1])
def test_tasks_that_share_large_arrays_are_items(cluster: LocalCluster, monkeypatch: Any, tmp_path: Path, size: int):
    first, second = np.arange(float(size)), -np.arange(400_000.0)[::2]
    single, copies = [], []
    written = shared_memory.written
    monkeypatch.setattr(shared_memory, "written", lambda parts: copies.append(1) or written(parts))
    add_calls = MpregBackend._add_calls
    monkeypatch.setattr(MpregBackend, "_add_calls", lambda *args: single.append(1) or add_calls(*args))

    def read(i: int, x: np.ndarray, *, y: np.ndarray, rows: list[int]) -> tuple[Any, ...]:
        if i == 0:
            until(submitted.exists)  # An array is released, and then copied again, when no batch has it.
        rows.append(i)
        return x[i], y[i], x.flags.writeable or y.flags.writeable, rows

    def tasks() -> Iterator[Any]:
        yield from (delayed(read)(i, first, y=second, rows=rows) for i in range(80))
        submitted.touch()

    submitted = tmp_path / "submitted"
    gc.collect()
    before = shared_memory.held_bytes()
    rows = [0]
    found = Parallel(batch_size=10, pre_dispatch="all")(tasks())

    assert found == [(i, -2 * i, False, [0, i]) for i in range(80)]
    assert len(copies) <= 2
    assert bool(single) == isinstance(cluster, DaskCluster)
    until(lambda: gc.collect() >= 0 and shared_memory.held_bytes() <= before)


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("stretch", [1, 7, 20])
@pytest.mark.parametrize("max_nbytes", ["1M", 1000])
def test_each_task_of_a_batch_has_its_own_large_array(stretch: int, max_nbytes: Any):
    arrays = [np.full(200_000, float(i)) for i in range(3)]
    tasks = (delayed(np.take)(arrays[i // stretch % 3], i) for i in range(40))

    found = Parallel(batch_size=5, pre_dispatch="all", max_nbytes=max_nbytes)(tasks)

    assert found == [i // stretch % 3 for i in range(40)]
