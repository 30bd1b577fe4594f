"""Nodes in separate processes: functions, output, failures and shutdown. The tests use real processes."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import importlib
import mmap
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time
import traceback
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from types import MethodType, SimpleNamespace
from typing import Any, NoReturn

import psutil
import pytest

from mpreg_lab import Client, LocalCluster, Ref, Step, StepStatus, Workflow
from mpreg_lab.cluster import processes
from mpreg_lab.cluster.processes import ProcessHandle, ProcessLauncher
from mpreg_lab.cluster.spec import NodeSpec
from mpreg_lab.errors import (
    ClusterError,
    ClusterStoppedError,
    ConnectionLostError,
    FunctionError,
    NodeLostError,
    ReferenceValueError,
    RoutingError,
    UnknownNodeError,
    UnserialisableArgumentError,
    WrongThreadError,
)
from mpreg_lab.system.processes import kill
from mpreg_lab.types import NodeName
from mpreg_lab.values import shared_memory
from mpreg_lab.view.cluster_status import NodeState
from mpreg_lab.view.drawing.charts import timeline
from tests.cluster import stuck
from tests.support.waiting import until


class Row(list[bytes]):
    """An item of a list, which the garbage collector can find."""


def rows(count: int) -> list[Row]:
    return [Row([bytes([i]) * 100_000]) for i in range(count)]


def first_byte(row: Row) -> int:
    return row[0][0]


def shared_sizes(*_: object) -> list[int]:
    """The sizes of the values in shared memory, in MB."""
    return [size // 1_000_000 for size in shared_memory._sizes.values()]


def count_rows(*_: object) -> int:
    kinds = map(type, gc.get_objects())  # The package has other classes of this name.
    return sum(kind.__name__ == "Row" and issubclass(kind, list) for kind in kinds)


GONE_S = 30.0  # The longest time that a test waits. Usually it takes milliseconds.
ROOT = Path(__file__).parents[3]
WINDOWS = sys.platform == "win32"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster({"left": ["a"], "right": ["b"]}, processes=True) as cluster:
        yield cluster


def nodes_of(process: int | None = None) -> list[psutil.Process]:
    """The node processes that a process has started; by default, this process."""
    return [child for child in psutil.Process(process).children() if "mpreg node" in child.cmdline()]


@contextmanager
def launched(nodes: int) -> Iterator[tuple[LocalCluster, list[psutil.Process]]]:
    """Start a cluster, and yield it with the processes of its nodes."""
    others = nodes_of()
    with LocalCluster(nodes, processes=True) as cluster:
        # Another cluster may prepare a process at this moment.
        yield cluster, [each for each in nodes_of() if each not in others and "spare" not in each.cmdline()]


def pid(cluster: LocalCluster, node: str) -> int:
    cluster.register(os.getpid, name="pid")
    run = cluster.run(Workflow((Step("pid", "pid", node=NodeName(node)),)))
    return int(run["pid"])


def on(node: str, function: str, *args: object, retries: int = 0) -> Workflow:
    return Workflow((Step("step", function, args=args, node=NodeName(node), retries=retries),))


# --- functions ------------------------------------------------------------------------------------------------------


def test_each_node_has_its_own_process(cluster):
    pids = {pid(cluster, "left"), pid(cluster, "right"), os.getpid()}

    assert len(pids) == 3


def test_functions_run_on_nodes_with_their_resources_and_pass_on_results(cluster):
    @cluster.function(resources=["a"])
    def numbers(n):
        return list(range(n))

    @cluster.function(resources=["b"])
    def total(values):
        return sum(values)

    run = cluster.run(Workflow((Step("n", "numbers", args=(5,)), Step("t", "total", args=(Ref("n"),)))))

    assert run["t"] == 10
    assert [step.node for step in run.record.steps.values()] == ["left", "right"]


def test_a_redefined_function_is_sent_again(cluster):
    offset = 1

    @cluster.function
    def shifted(x):
        return x + offset

    before = cluster.call("shifted", 1)
    offset = 10
    cluster.register(shifted)

    assert (before, cluster.call("shifted", 1)) == (2, 11)


def test_functions_and_classes_of_main_are_sent_as_code():
    program = """
        import dataclasses
        from mpreg_lab import LocalCluster

        @dataclasses.dataclass
        class Point:
            x: int

        def twice(point):
            return Point(2 * point.x)

        with LocalCluster(2, processes=True) as cluster:
            cluster.register(twice)
            assert cluster.call("twice", Point(4)) == Point(8)
            print("equal")
    """

    assert python(program) == "equal\n"


def test_a_module_on_the_import_path_of_the_notebook_is_imported_by_the_nodes(tmp_path, monkeypatch, cluster):
    (tmp_path / "only_here.py").write_text("def answer():\n    return 42\n")
    monkeypatch.syspath_prepend(tmp_path)
    import only_here  # type: ignore[import-not-found]

    with LocalCluster(1, processes=True) as other:
        other.register(only_here.answer)

        assert other.call("answer") == 42


@pytest.mark.parametrize("nodes", [1, 2])
def test_nodes_start_next_to_a_file_that_is_named_like_a_standard_module(tmp_path, monkeypatch, nodes):
    (tmp_path / "json.py").write_text("print('an exercise')\n")
    monkeypatch.setattr(sys, "path", [*filter(None, sys.path), ""])  # as in a notebook
    monkeypatch.chdir(tmp_path)

    with LocalCluster(nodes, processes=True) as cluster:
        assert cluster.submit(lambda: __import__("json").dumps([1])).result() == "[1]"


def test_a_function_of_a_module_that_nodes_cannot_import_is_sent_as_code(cluster):
    module = type(sys)("made_up")
    exec("def helper():\n    return 6\n\ndef made():\n    return 7 * helper()\n", vars(module))
    sys.modules["made_up"] = module
    try:
        cluster.register(module.made)
    finally:
        del sys.modules["made_up"]

    assert cluster.call("made") == 42


def test_nodes_with_cancelled_steps_restart_at_the_same_time(monkeypatch: pytest.MonkeyPatch):
    with LocalCluster(2, processes=True) as cluster:
        start, both_start = cluster._launcher.start, asyncio.Barrier(2)

        async def start_together(spec: NodeSpec) -> Any:
            await both_start.wait()
            return await start(spec)

        monkeypatch.setattr(cluster._launcher, "start", start_together)
        cluster.register(time.sleep)
        run = cluster.submit(Workflow([Step(f"s{i}", "sleep", (1000,), node=f"node-{i}") for i in (1, 2)]))
        until(lambda: run.record.count(StepStatus.RUNNING) == 2)
        run.cancel()

        assert cluster.submit("echo", 1).result(GONE_S) == 1


@pytest.mark.slow
def test_a_node_that_is_too_busy_to_answer_receives_the_function_later():
    with launched(1) as (cluster, (process,)):
        process.suspend()
        waking = threading.Timer(2.5, process.resume)  # A connection attempt takes at most two seconds.
        waking.start()

        cluster.register(pow, name="work")

        waking.join()
        # The description comes from the node. A call could fail, as a node that is silent for three seconds is lost.
        assert "work" in {info.name for member in cluster.nodes.values() for info in member.functions}


def test_the_error_names_an_object_that_cannot_be_sent(cluster):
    lock = threading.Lock()

    def locked():
        return lock

    with pytest.raises(FunctionError, match=r"'locked' cannot be sent .* locked's variable 'lock' is a lock"):
        cluster.register(locked)


def test_a_value_that_is_found_to_be_unserialisable_when_it_is_sent_fails_its_step(cluster):
    import pandas as pd  # Nodes import this module, which must be quick.

    hidden = pd.DataFrame({"x": [threading.Lock()]})  # The contents of DataFrames are not checked before.

    for step in (Step("s", "echo", (hidden,)), Step("s", "echo", (hidden,), retries=1)):
        with pytest.raises(UnserialisableArgumentError, match=r"step 's': .* '_thread.lock'"):
            cluster.run(Workflow([step]), timeout=GONE_S)


def test_an_object_whose_method_cannot_be_sent_is_an_error_that_names_the_cause(cluster):
    holder = SimpleNamespace(lock=threading.Lock())
    with pytest.raises(UnserialisableArgumentError, match=r"a lock .* at its function's object.lock"):
        cluster.submit(MethodType(lambda _: 1, holder)).result()


def test_a_function_is_unregistered_on_all_nodes(cluster):
    cluster.register(len, name="length")
    cluster.unregister("length")

    with pytest.raises(RoutingError):
        cluster.call("length", "abc")
    assert all("length" not in {f.name for f in member.functions} for member in cluster.nodes.values())


# --- output and tracebacks ------------------------------------------------------------------------------------------


@pytest.mark.filterwarnings("default:beware")
def test_the_output_and_warnings_of_a_step_are_returned_with_it(cluster):
    @cluster.function
    def talk(word):
        sys.stdout.write(f"{word}\n")
        warnings.warn(f"beware of {word}", UserWarning, stacklevel=1)
        sys.stderr.write("aside\n")

    run = cluster.run(Workflow(tuple(Step(word, "talk", args=(word,)) for word in ("one", "two"))))

    for word in ("one", "two"):
        printed = run.record.steps[word].printed
        assert printed.startswith(f"{word}\n")
        assert f"UserWarning: beware of {word}" in printed
        assert printed.endswith("aside\n")


def test_a_step_that_shows_a_figure_has_it_in_its_output(cluster):
    @cluster.function
    def draw():
        import matplotlib.pyplot as plt

        plt.plot([1, 2])
        plt.show()
        return plt.get_fignums()

    run = cluster.run(on("left", "draw"))

    assert run.record.steps["step"].printed == "[figure]\n"
    assert run["step"] == []


def test_output_outside_of_steps_is_in_the_log_of_the_node(cluster):
    @cluster.function
    def aside():
        thread = threading.Thread(target=print, args=("from a thread",))
        thread.start()
        thread.join()
        os.system("echo from a program")

    cluster.run(on("left", "aside"))

    until(lambda: cluster.log("left").splitlines()[-2:] == ["from a thread", "from a program"])
    assert cluster.log("right") == ""


def test_a_chatty_node_never_blocks_and_its_log_is_bounded(cluster):
    @cluster.function
    def chat():
        for _ in range(200):
            os.write(2, b"x" * 9999 + b"\n")

    cluster.run(on("left", "chat"))

    assert len(cluster.log("left")) <= 256 * 1024


def test_steps_can_use_pools_of_processes_with_functions_of_the_notebook(cluster):
    names = {"__name__": "__main__"}
    exec(
        "from concurrent.futures import ProcessPoolExecutor\nimport multiprocessing\n"
        "class Number:\n    def __init__(self, x): self.x = x\n    def times(self, y): return Number(self.x * y)\n"
        "def total(start):\n    context = multiprocessing.get_context(start)\n"
        "    with ProcessPoolExecutor(1, context) as pool: return sum(n.x for n in pool.map(Number(2).times, [1, 2]))",
        names,
    )
    starts = ["spawn"] if WINDOWS else ["fork", "spawn"]

    assert list(cluster.map(names["total"], starts)) == [6] * len(starts)


@pytest.mark.parametrize(("end", "code"), [("sys.exit(3)", 3), ("sys.exit('no')", 1), ("1 / 0", 1), ("None", 0)])
def test_a_forked_child_ends_with_its_function(cluster, end, code):
    names = {"__name__": "__main__"}
    exec(
        f"import os, sys\ndef fork():\n    child = os.fork()\n    if child == 0: return {end}\n"
        "    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])",
        names,
    )
    assert cluster.submit(names["fork"]).result(GONE_S) == code


def test_input_in_a_step_raises_eoferror(cluster):
    cluster.register(lambda: input(), name="ask")

    with pytest.raises(EOFError):
        cluster.call("ask")


def test_an_async_function_that_blocks_its_node_gets_an_error_at_once(cluster, tmp_path):
    async def calls() -> object:
        return cluster.call("echo", 1)

    async def waits() -> object:
        # Without waiting, it could have the result of a brief call.
        return cluster.submit(until, (tmp_path / "error").exists).result()

    async def awaits() -> object:
        return await cluster.call_async("echo", 1)

    for function in (calls, waits, awaits):
        cluster.register(function)

    with pytest.raises(WrongThreadError, match=r"Await run_async\(\) or call_async\(\) instead"):
        cluster.submit("calls").result(GONE_S)
    with pytest.raises(WrongThreadError, match=r"Use `await run`"):
        cluster.submit("waits").result(GONE_S)
    (tmp_path / "error").touch()
    assert cluster.submit("awaits").result(GONE_S) == 1


def test_a_traceback_shows_lines_of_code_that_is_in_no_file(cluster):
    import linecache

    text = "def fail(x):\n    raise KeyError(x)  # here\n"
    linecache.cache["<cell 7>"] = (len(text), None, text.splitlines(keepends=True), "<cell 7>")
    names: dict = {"__name__": "__main__"}
    exec(compile(text, "<cell 7>", "exec"), names)
    cluster.register(names["fail"])

    run = cluster.run(on("right", "fail", "z"), check=False)

    traceback = run.record.steps["step"].failure.traceback
    assert "raise KeyError(x)  # here" in traceback
    assert "mpreg_lab" not in traceback
    assert isinstance(run.exception, KeyError)
    assert "in step 'step' (fail) on node 'right', attempt 1" in run.exception.__notes__


def test_a_traceback_shows_lines_of_methods_of_earlier_results(cluster):
    import linecache

    text = "class Model:\n    def fail(self):\n        raise KeyError(1)  # here\n"
    linecache.cache["<cell 8>"] = (len(text), None, text.splitlines(keepends=True), "<cell 8>")
    names: dict = {"__name__": "__main__"}
    exec(compile(text, "<cell 8>", "exec"), names)

    with pytest.raises(KeyError) as caught:
        cluster.submit(lambda model: model.fail(), cluster.submit("echo", names["Model"]())).result(GONE_S)

    assert "raise KeyError(1)  # here" in "".join(traceback.format_exception(caught.value))


# --- kill, restart, pause -------------------------------------------------------------------------------------------


def test_a_lost_step_names_its_node_and_a_retry_runs_on_another_one(tmp_path):
    with LocalCluster({"first": ["entry"], "one": ["w"], "two": ["w"]}, processes=True) as cluster:
        ledger = tmp_path / "ledger"

        @cluster.function(resources=["w"])
        def suicide(path):
            with Path(path).open("a") as file:
                file.write(f"{os.getpid()}\n")
            if len(Path(path).read_text().splitlines()) == 1:
                kill(os.getpid())
            return os.getpid()

        again = cluster.run(Workflow((Step("s", "suicide", args=(str(ledger),), retries=1),)))
        killed, survivor = ledger.read_text().split()

        assert again["s"] == int(survivor) != int(killed)

        ledger.unlink()
        end = "has exited with code 15" if WINDOWS else "was ended by SIGKILL, possibly for lack of memory"
        reason = f"its process {end}; the step may or may not have run"
        with pytest.raises(NodeLostError, match=reason):
            cluster.run(Workflow((Step("s", "suicide", args=(str(ledger),)),)))


@pytest.mark.weekly
def test_a_node_whose_step_crashed_is_started_again_and_other_steps_wait_for_it():
    with LocalCluster({"left": ["a"], "right": []}, processes=True) as cluster:

        @cluster.function(resources=["a"])
        def crash(code):
            if code:
                os._exit(code)
            return os.getpid()

        pids = set()
        for _ in range(3):
            with pytest.raises(NodeLostError, match=r"'left' was lost .* has exited with code 3; "):
                cluster.run(Workflow((Step("s", "crash", args=(3,)),)))
            pids.add(cluster.run(Workflow((Step("s", "crash", args=(0,)),)))["s"])

        assert len(pids) == 3
        assert list(cluster.nodes) == ["left", "right"]


def test_a_new_function_can_be_used_while_all_nodes_restart():
    with LocalCluster(1, processes=True) as cluster:
        for _ in range(2):
            with pytest.raises(NodeLostError):
                cluster.submit(os._exit, 3).result()
            cluster.register(lambda _, x: x, name="new")  # with another signature than `pow`
            assert cluster.submit("new", 1, 2).result() == 2
            cluster.register(pow, name="new")


def test_a_node_restarts_without_functions_that_can_no_longer_be_sent():
    variable: Any = 1

    def uses_variable() -> Any:
        return variable

    with LocalCluster(1, processes=True) as cluster:
        cluster.register(uses_variable)
        variable = threading.Lock()
        with pytest.raises(NodeLostError):
            cluster.submit(os._exit, 3).result()

        assert cluster.call("echo", 1) == 1
        with pytest.raises(FunctionError, match="'variable' is a lock"):
            cluster.call("uses_variable")
        variable = 2
        assert cluster.call("uses_variable") == 2


def test_kill_removes_a_node_at_once_and_restart_restores_it():
    with LocalCluster({"left": ["a"], "right": ["b"]}, processes=True) as cluster:
        cluster.register(os.getpid, name="where", resources=["b"])
        before = psutil.Process(cluster.call("where"))

        cluster.kill("right")

        assert not before.is_running()
        assert list(cluster.nodes) == ["left"]
        with pytest.raises(UnknownNodeError, match=r"node 'right' has ended. Running nodes: left"):
            cluster.kill("right")

        cluster.restart("right")

        assert cluster.call("where") not in (before.pid, os.getpid())
        assert list(cluster.nodes) == ["left", "right"]
        assert cluster.nodes["right"].resources == ("b",)


def test_the_first_node_can_be_killed_and_restarted():
    with LocalCluster(2, processes=True) as cluster:
        cluster.register(os.getpid, name="where")
        cluster.kill("node-1")
        first = cluster.call("where")
        cluster.restart("node-1")
        cluster.kill("node-2")
        second = cluster.call("where")

    assert first != second


def test_a_living_node_can_be_restarted_and_loses_no_results(cluster):
    before = pid(cluster, "left")
    cluster.register(bytes, name="make")
    earlier = cluster.run(Workflow([Step("x", "make", (1_000_000,), node="left")], returns=()))

    cluster.restart("left")

    assert pid(cluster, "left") != before
    assert not psutil.pid_exists(before)
    assert len(earlier["x"]) == 1_000_000


def test_a_restarted_node_first_finishes_its_steps_and_new_ones_wait_for_it(cluster, tmp_path):
    (coordinator,) = cluster._launcher.entries
    gate = tmp_path / "gate"
    cluster.register(lambda: until(gate.exists) and ("done", os.getpid()), name="read", resources=["b"])
    cluster.register(os.getpid, name="there", resources=["b"])
    before = cluster.call("there")
    with Client(cluster.url) as client:
        reading = client.submit("read")
        until(lambda: cluster._launcher.steps_on(cluster._launcher.handles["right"]))
        restarting = threading.Thread(target=cluster.restart, args=["right"])
        restarting.start()
        until(lambda: coordinator.node.router._held)
        later = client.submit("there")
        gate.touch()

        assert reading.result(GONE_S) == ("done", before)
        assert later.result(GONE_S) != before
        restarting.join()


def test_a_call_without_any_running_node_is_an_error_that_names_the_next_action():
    with LocalCluster(1, processes=True) as cluster:
        cluster.kill("node-1")
        assert repr(cluster).endswith("0 nodes)")
        with pytest.raises(RoutingError, match=r"no node of the cluster is alive.*cluster.restart\('name'\)"):
            cluster.call("echo", 1)
        cluster.restart("node-1")

        assert cluster.call("echo", 1) == 1


def test_a_paused_node_continues_after_resume(cluster):
    @cluster.function(resources=["b"])
    def there():
        return "there"

    process = psutil.Process(pid(cluster, "right"))
    cluster.pause("right")
    until(lambda: process.status() == psutil.STATUS_STOPPED)
    with pytest.raises(ClusterError, match=r"paused. Resume it first: cluster.resume\('right'\)"):
        cluster.register(there, resources=["b"])
    cluster.resume("right")

    assert cluster.call("there") == "there"
    assert process.is_running()


def test_a_node_that_was_lost_during_a_pause_can_be_used_as_soon_as_it_is_resumed(cluster):
    (coordinator,) = cluster._launcher.entries
    cluster.pause("right")
    until(lambda: not coordinator.node.peers.knows("right"))

    cluster.resume("right")

    assert coordinator.node.peers.knows("right")
    assert cluster.run(on("right", "echo", 1)).results == {"step": 1}


@pytest.mark.parametrize("verb", ["kill", "restart", "pause", "resume", "log"])
def test_an_unknown_node_name_is_an_error_that_suggests_the_right_one(cluster, verb):
    with pytest.raises(UnknownNodeError, match=r"there is no node 'lef'\. Did you mean 'left'\?"):
        getattr(cluster, verb)("lef")


# --- busy and hanging nodes -----------------------------------------------------------------------------------------


@pytest.mark.weekly
@pytest.mark.slow
def test_a_node_whose_step_holds_the_gil_for_seconds_is_not_lost(cluster):
    @cluster.function
    def hold(seconds):
        import time

        began = time.monotonic()
        while time.monotonic() - began < seconds:
            sum(range(200_000_000))  # A single C call that takes some seconds.
        return seconds

    run = cluster.submit(Workflow([Step(name, "hold", (4,), node=name) for name in ("left", "right")]))
    until(lambda: run.record.count(StepStatus.RUNNING) == 2)

    assert {node.name: node.running for node in cluster.status().nodes} == {"left": 1, "right": 1}
    assert run.wait(60).results == {"left": 4, "right": 4}
    assert run.record.faults == ()


def spin_lock(path):
    with Path(path).open("r+b") as file:
        return ctypes.byref(ctypes.c_int.from_buffer(mmap.mmap(file.fileno(), 0)))


def hold_until_unlocked(path):
    """Hold the GIL until another process releases the lock in this file. It spins: a node that sleeps would be lost."""
    library, lock = ctypes.PyDLL(None), spin_lock(path)
    library.pthread_spin_init(lock, 1)
    library.pthread_spin_lock(lock)
    Path(path).with_suffix(".called").touch()
    library.pthread_spin_lock(lock)


@pytest.mark.slow
def test_a_step_that_holds_the_gil_delays_neither_new_functions_nor_the_restart_of_other_nodes(tmp_path):
    held = tmp_path / "held"
    held.write_bytes(bytes(8))
    with LocalCluster(2, processes=True) as cluster:
        cluster.register(lambda: 1, name="version")
        cluster.register(time.sleep)
        cluster.register(hold_until_unlocked)
        first = pid(cluster, "node-2")
        holding = cluster.submit(on("node-1", "hold_until_unlocked", held))
        until((tmp_path / "held.called").exists)

        cluster.register(lambda: 2, name="version")
        assert cluster.call("version") == 2
        run = cluster.submit(on("node-2", "sleep", 1000))
        until(lambda: run.record.count(StepStatus.RUNNING))
        run.cancel()
        assert pid(cluster, "node-2") != first

        assert holding.record.count(StepStatus.RUNNING) == 1
        ctypes.CDLL(None).pthread_spin_unlock(spin_lock(held))
        assert cluster.run(on("node-1", "version"))["step"] == 2


@pytest.fixture
def other_cluster() -> Iterator[LocalCluster]:
    """A cluster whose nodes have loaded nothing, so that they do not interrupt cancelled steps."""
    with LocalCluster({"left": ["a"], "right": ["b"]}, processes=True) as cluster:
        yield cluster


@pytest.mark.slow
@pytest.mark.parametrize("function", [stuck.spin, stuck.hold_the_gil, stuck.wait])
def test_cancelling_ends_the_process_of_a_stuck_step_and_the_node_restarts(other_cluster, function, tmp_path):
    cluster = other_cluster
    cluster.register(function, name="stuck")
    cluster.register(bytes, name="make")
    before = pid(cluster, "left")
    earlier = cluster.run(Workflow([Step("x", "make", (1_000_000,), node="left"), Step("y", "echo", (Ref("x"),))]))
    # A step is shown as running slightly before its function is called.
    run = cluster.submit(on("left", "stuck", tmp_path / "called"))
    until((tmp_path / "called").exists)

    run.cancel()

    assert pid(cluster, "left") != before
    assert not psutil.pid_exists(before)
    assert len(earlier["y"]) == 1_000_000


@pytest.mark.slow
def test_a_stopped_step_that_held_the_gil_loses_no_results_of_other_runs(other_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("mpreg_lab.cluster.draining._SILENT_S", 30.0)  # The machine may be busy.
    cluster = other_cluster
    cluster.register(bytes, name="make")
    cluster.register(stuck.hold_the_gil_and_sleep, name="stuck")
    before = pid(cluster, "left")
    steps = [Step(f"x{i}", "make", (1_000_000,), node="left") for i in range(20)]
    earlier = cluster.run(Workflow(steps, returns=()))
    run = cluster.submit(on("left", "stuck", tmp_path / "called"))
    until((tmp_path / "called").exists)

    run.cancel()

    assert pid(cluster, "left") != before
    assert [len(earlier[f"x{i}"]) for i in range(20)] == [1_000_000] * 20


def compute(duration_s):
    end_s = time.thread_time() + duration_s
    while time.thread_time() < end_s:
        pass


class TakesLongToLoad:
    """Like a library that takes long to import."""

    def __reduce__(self):
        return TakesLongToLoad, (), os.getpid()

    def __setstate__(self, process):
        if process != os.getpid():
            compute(1.1)


@pytest.mark.weekly
@pytest.mark.slow
def test_a_node_that_takes_long_to_load_its_functions_interrupts_a_cancelled_step(tmp_path):
    """It is only replaced if this does not end the step."""

    def stuck_for_long(_, name, ignored):
        while True:
            with suppress(ignored):
                stuck.spin(tmp_path / name)

    with LocalCluster(1, processes=True) as cluster:
        cluster.register(partial(stuck_for_long, TakesLongToLoad()), name="stuck")
        first = pid(cluster, "node-1")
        pids = []
        for ignored in (Exception, KeyboardInterrupt):
            run = cluster.submit(on("node-1", "stuck", ignored.__name__, ignored))
            until((tmp_path / ignored.__name__).exists)
            run.cancel()
            pids.append(pid(cluster, "node-1"))

    assert pids[0] == first
    assert pids[1] != first


def test_a_node_restarts_without_a_function_whose_module_can_no_longer_be_imported(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("good_one", "bad_one"):
        (tmp_path / f"{name}.py").write_text(f"import threading\nlock = threading.Lock()\ndef {name}(): return 1\n")
    with LocalCluster(1, processes=True) as cluster:
        for name in ("good_one", "bad_one"):
            cluster.register(getattr(importlib.import_module(name), name))
        (tmp_path / "bad_one.py").write_text("def bad_one(: ...")

        cluster.kill("node-1")
        cluster.restart("node-1")

        assert cluster.call("good_one") == 1


def test_the_next_node_that_is_replaced_has_already_imported_the_libraries(monkeypatch, assume, tmp_path):
    assume("imports are slow")
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.2)
    with LocalCluster(1, processes=True) as cluster:
        launcher = cluster._launcher
        assert isinstance(launcher, ProcessLauncher)
        cluster.register(partial(stuck.spin, tmp_path / "called"), name="stuck")
        until(lambda: launcher._spare)
        spare = launcher._spare
        assert spare is not None
        monkeypatch.setenv("SET_LATER", "yes")

        run = cluster.submit(on("node-1", "stuck"))
        until((tmp_path / "called").exists)
        run.cancel()
        # `pid` registers a function, which could order a newer spare process before this one is used.
        until(lambda: launcher._spare is not spare)

        assert pid(cluster, "node-1") == spare.pid
        assert cluster.submit(os.getenv, "SET_LATER").result() == "yes"
        until(lambda: launcher._spare not in (None, spare))


@contextmanager
def busy(cluster: LocalCluster, folder: Path) -> Iterator[None]:
    """Keep a step running on node-1."""
    wait = (
        "import pathlib, time\n"
        "pathlib.Path(folder, 'began').touch()\n"
        "while not pathlib.Path(folder, 'end').exists(): time.sleep(0.01)"
    )
    future = cluster.submit(exec, wait, {"folder": str(folder)})
    until((folder / "began").exists)
    try:
        yield
    finally:
        (folder / "end").touch()
    future.result()


def let_it_look_for_a_processor(launcher: ProcessLauncher, monkeypatch: pytest.MonkeyPatch) -> None:
    """Wait until the launcher has counted the steps several times."""
    looks = []
    steps_on = launcher.steps_on
    monkeypatch.setattr(launcher, "steps_on", lambda handle: looks.append(handle) or steps_on(handle))
    until(lambda: len(looks) >= 3)


@pytest.mark.parametrize(("processors", "is_free"), [(1, False), (2, False), (3, True)])
def test_the_spare_process_starts_only_if_steps_and_program_leave_a_processor(
    processors, is_free, tmp_path, monkeypatch, assume
):
    assume("imports are brief")
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.0)
    monkeypatch.setattr(processes, "usable_processors", lambda: processors)
    with LocalCluster(1, processes=True) as cluster:
        launcher = cluster._launcher
        node = launcher.handles["node-1"]
        with busy(cluster, tmp_path):
            node._loop.call_soon_threadsafe(launcher._plan_spare, node)
            if is_free:
                until(lambda: launcher._spare)
            else:
                let_it_look_for_a_processor(launcher, monkeypatch)
                assert launcher._processes == {node}

        until(lambda: launcher._spare)


@pytest.mark.parametrize(("processors", "pauses"), [(2, 3), (3, 1)])
def test_the_spare_process_waits_until_the_program_is_idle_unless_it_has_room(processors, pauses, monkeypatch):
    # A busy machine would decide how much processor time a real program gets.
    share_s = processes._IDLE_SHARE * processes._SPARE_LOOK_S
    readings = [0.0, 1.0, 1.0, 1.0 + 1.1 * share_s, 2.0, 2.0 + 0.9 * share_s]
    left = iter(readings)
    monkeypatch.setattr(processes, "runtime", SimpleNamespace(process_time=left.__next__))
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.0)
    monkeypatch.setattr(processes, "usable_processors", lambda: processors)

    asyncio.run(processes._pause_of_program(lambda: 0))

    assert list(left) == readings[2 * pauses :]


def test_the_spare_process_does_not_start_in_a_gap_between_the_steps_of_an_idle_program(monkeypatch):
    busy_processors = iter([0, 2, 0, 0, 0, 0, 7])
    monkeypatch.setattr(processes, "runtime", SimpleNamespace(process_time=lambda: 0.0))
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.002)
    monkeypatch.setattr(processes, "_SPARE_LOOK_S", 0.001)
    monkeypatch.setattr(processes, "usable_processors", lambda: 2)

    asyncio.run(processes._pause_of_program(busy_processors.__next__))

    assert list(busy_processors) == [0, 0, 7]


def test_the_spare_process_waits_for_a_node_that_is_still_importing(tmp_path, monkeypatch, assume):
    assume("imports are brief")
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.0)
    monkeypatch.setattr(processes, "usable_processors", lambda: 2)
    (tmp_path / "slow_on_a_node.py").write_text(
        "import os, pathlib, time\n"
        f"if os.getpid() != {os.getpid()}:\n"
        "    pathlib.Path(__file__).with_name('began').touch()\n"
        "    while not pathlib.Path(__file__).with_name('end').exists(): time.sleep(0.01)\n"
        "def work(): ..."
    )
    monkeypatch.syspath_prepend(tmp_path)
    work = importlib.import_module("slow_on_a_node").work
    with LocalCluster(1, processes=True) as cluster, ThreadPoolExecutor() as threads:
        launcher = cluster._launcher
        node = launcher.handles["node-1"]
        registered = threads.submit(cluster.register, work)
        try:
            until((tmp_path / "began").exists)
            monkeypatch.setattr(node, "libraries", partial(asyncio.sleep, 0, ()))  # as another node would answer
            node._loop.call_soon_threadsafe(launcher._plan_spare, node)
            let_it_look_for_a_processor(launcher, monkeypatch)
            assert launcher._processes == {node}
        finally:
            (tmp_path / "end").touch()
        registered.result()

        until(lambda: launcher._spare)


def test_the_spare_process_interrupts_its_imports_for_steps(tmp_path, monkeypatch, assume):
    assume("imports are brief")
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.0)
    monkeypatch.setattr(processes, "usable_processors", lambda: 2)
    prepare, portions = ProcessHandle.prepare, []
    is_importing, step_runs = threading.Event(), threading.Event()

    async def prepare_until_a_step_runs(handle, libraries):
        is_importing.set()
        await asyncio.to_thread(step_runs.wait, GONE_S)
        await prepare(handle, libraries)
        portions.append(libraries)

    monkeypatch.setattr(ProcessHandle, "prepare", prepare_until_a_step_runs)
    with LocalCluster(1, processes=True) as cluster:
        launcher = cluster._launcher
        node = launcher.handles["node-1"]
        cluster.submit(exec, "import colorsys", {}).result()
        node._loop.call_soon_threadsafe(launcher._plan_spare, node)
        until(is_importing.is_set)
        with busy(cluster, tmp_path):
            step_runs.set()
            until(lambda: portions)
            let_it_look_for_a_processor(launcher, monkeypatch)
            assert len(portions) == 1

        until(lambda: sum(portions, ()) == launcher._spare_libraries)
        spare = launcher._spare
        kill(node.pid)
        until(lambda: launcher.handles.get("node-1") is spare)

        assert cluster.submit(eval, "'colorsys' in __import__('sys').modules", {}).result()


def test_equal_requests_at_the_same_moment_prepare_one_process(monkeypatch):
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.0)
    with LocalCluster(1, processes=True) as cluster:
        launcher = cluster._launcher
        assert isinstance(launcher, ProcessLauncher)
        node, start, started = launcher.handles["node-1"], launcher._start_process, []
        assert isinstance(node, ProcessHandle)

        def start_process(spec):
            started.append(start(spec))
            return started[-1]

        async def request_together():
            answer = asyncio.ensure_future(node.libraries())
            monkeypatch.setattr(node, "libraries", lambda: answer)
            await asyncio.gather(launcher._start_spare(node), launcher._start_spare(node))

        monkeypatch.setattr(launcher, "_start_process", start_process)
        asyncio.run_coroutine_threadsafe(request_together(), node._loop).result(60)

        assert started == [launcher._spare]


def test_a_node_with_a_prepared_process_is_ready_before_others_are_started(tmp_path, monkeypatch, assume):
    assume("imports are slow")
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.2)
    with LocalCluster(2, processes=True) as cluster:
        cluster.register(lambda name: stuck.spin(tmp_path / name), name="stuck")
        launcher, ready = cluster._launcher, []
        assert isinstance(launcher, ProcessLauncher)
        until(lambda: launcher._spare is not None and launcher._spare.alive)
        spare, start = launcher._spare, launcher._start_process

        def start_process(spec):
            ready.append(spare in launcher.handles.values())
            return start(spec)

        run = cluster.submit(Workflow([Step(name, "stuck", (name,), node=name) for name in ("node-1", "node-2")]))
        until(lambda: len([*tmp_path.iterdir()]) == 2)
        monkeypatch.setattr(launcher, "_start_process", start_process)
        run.cancel()
        until(lambda: ready)

        assert ready == [True]


def test_a_function_can_be_registered_at_the_moment_in_which_a_process_is_replaced(monkeypatch):
    async def lose_connection(_: object) -> NoReturn:
        raise ConnectionLostError("the system has not reported the end of the process yet")

    with LocalCluster(1, processes=True) as cluster:
        launcher = cluster._launcher
        assert isinstance(launcher, ProcessLauncher)
        monkeypatch.setattr(launcher.handles["node-1"], "register", lose_connection)
        with launcher._coordinator.without_new_steps(NodeName("node-1")):
            cluster.register(os.getpid, name="pid")
            run = cluster.submit(on("node-1", "pid"))

            assert not run.join(0.5), run.exception
            run.cancel()


def test_a_new_function_stays_known_if_its_restarted_node_is_announced_before_it_has_it(monkeypatch):
    reached, allowed = threading.Semaphore(0), threading.Semaphore(0)
    register = ProcessHandle.register

    async def register_when_allowed(handle, sent):
        if handle.alive and {"old", "new"} & sent.registrations.keys():
            reached.release()
            await asyncio.to_thread(allowed.acquire, timeout=60)
        await register(handle, sent)

    with LocalCluster(1, processes=True) as cluster:
        cluster.register(abs, name="old")
        monkeypatch.setattr(ProcessHandle, "register", register_when_allowed)
        try:
            assert cluster.submit(os._exit, 3).exception()
            assert reached.acquire(timeout=60)
            cluster.register(pow, name="new")
            allowed.release()
            assert reached.acquire(timeout=60)
            cluster.register(min, name="other")  # This announces the functions that the node has so far.
            run = cluster.submit(Workflow([Step("x", "new", (2, 3))]))
        finally:
            allowed.release(2)

        assert run.wait()["x"] == 8


def test_a_process_that_is_still_being_prepared_replaces_no_node(tmp_path, monkeypatch, assume):
    assume("imports are slow")
    monkeypatch.setattr(processes, "_SPARE_AFTER_S", 0.0)
    open_pipes = ProcessHandle.open

    async def open_later(handle):
        if handle.spec.name == "spare":
            await asyncio.Event().wait()
        await open_pipes(handle)

    monkeypatch.setattr(ProcessHandle, "open", open_later)
    with LocalCluster(1, processes=True) as cluster:
        cluster.register(lambda: ((tmp_path / "called").touch(), threading.Event().wait()), name="stuck")
        launcher = cluster._launcher
        assert isinstance(launcher, ProcessLauncher)
        until(lambda: len(launcher._processes) == 2)
        stuck = launcher.handles["node-1"]
        (spare,) = launcher._processes - {stuck}
        run = cluster.submit(on("node-1", "stuck"))
        until((tmp_path / "called").exists)
        run.cancel()
        until(lambda: launcher.handles["node-1"] is not stuck)

        assert launcher.handles["node-1"] is not spare


@pytest.mark.weekly
@pytest.mark.parametrize("moment", ["stopping", "ended"])
def test_a_node_that_restarts_after_a_cancelled_step_can_be_killed(moment, tmp_path):
    with LocalCluster(1, processes=True) as cluster:
        cluster.register(lambda: ((tmp_path / "called").touch(), threading.Event().wait()), name="stuck")
        run = cluster.submit(on("node-1", "stuck"))
        until((tmp_path / "called").exists)
        before = cluster._launcher.handles["node-1"]
        run.cancel()
        assert isinstance(before, ProcessHandle)
        until(lambda: before.stopping if moment == "stopping" else not before.alive)

        cluster.kill("node-1")

        assert cluster._launcher.handles["node-1"] is not before  # Otherwise, it would start later.
        assert cluster.status().state("node-1") is NodeState.DEAD


@pytest.mark.weekly
def test_nodes_that_restart_are_listed(monkeypatch):
    with LocalCluster(2, processes=True) as cluster:
        start, go = cluster._launcher.start, asyncio.Event()

        async def start_later(spec):
            await go.wait()
            return await start(spec)

        monkeypatch.setattr(cluster._launcher, "start", start_later)
        for process in [pid(cluster, node) for node in cluster.nodes]:
            kill(process)
        until(lambda: set(cluster.status().states.values()) == {NodeState.RESTARTING})

        text, html = repr(cluster), cluster._repr_html_()
        cluster._loop.call_soon(go.set)
        until(lambda: set(cluster.status().states.values()) == {NodeState.UP})

        assert [line.split()[-1] for line in text.splitlines()] == ["nodes)", "restarting", "restarting"]
        assert "2 nodes" in text
        assert html.count("(restarting)") == 2
        assert "restarting" not in repr(cluster)


def test_the_restart_of_a_node_after_a_cancelled_step_is_not_shown_as_a_fault(other_cluster, tmp_path):
    cluster = other_cluster
    cluster.register(partial(stuck.spin, tmp_path / "called"), name="stuck")
    run = cluster.submit(on("left", "stuck"))
    until((tmp_path / "called").exists)
    run.cancel()

    run = cluster.run(on("left", "echo", 1))

    assert [(fault.kind.value, fault.over) for fault in run.record.faults] == [("renew", False), ("renew", True)]
    assert [[outage.kind for outage in lane.outages] for lane in timeline(run.record).lanes] == [["restarting"]]
    assert run.faults.empty


@pytest.mark.weekly
@pytest.mark.slow
def test_a_step_that_took_too_long_is_tried_again_on_the_same_node(cluster, tmp_path):
    ledger = tmp_path / "ledger"

    @cluster.function(resources=["a"])
    def first_spins(path):
        with Path(path).open("a") as file:
            file.write("x")
        while Path(path).read_text() == "x":
            pass

    run = cluster.run(Workflow([Step("s", "first_spins", (str(ledger),), retries=1, timeout_s=5.0)]))

    assert (run.record.steps["s"].attempts, ledger.read_text()) == (2, "xx")


def fragment() -> None:
    """Use 100 MB, and keep only the last kilobyte, so that glibc does not return the memory before it by itself."""
    vars(sys)["kept_by_test"] = [bytes([i % 256]) * 1000 for i in range(100_000)][-1]


@pytest.mark.skipif(sys.platform != "linux", reason="this is about glibc")
def test_nodes_return_free_memory_to_the_system(cluster):
    node = psutil.Process(pid(cluster, "left"))
    cluster.register(fragment)
    before_bytes = node.memory_info().rss

    for _ in range(3):  # The client keeps its last runs.
        cluster.run(on("left", "fragment"))

    until(lambda: node.memory_info().rss < before_bytes + 50_000_000)


def test_numerical_libraries_and_slots_share_the_processors(other_cluster):
    import joblib

    cluster = other_cluster  # After a slow import, the shared one would prepare a process during the next test.
    cluster.register(lambda: os.environ["OMP_NUM_THREADS"], name="threads")
    share = max(1, joblib.cpu_count() // 2)

    assert {member.slots for member in cluster.nodes.values()} == {share}
    assert cluster.call("threads") == "1"
    assert cluster.submit(os.getenv, "NUMBA_NUM_THREADS").result() == "1"
    assert cluster.submit(joblib.cpu_count).result() == share


# --- shutdown -------------------------------------------------------------------------------------------------------


def test_after_stop_no_process_thread_or_file_is_left():
    process = psutil.Process()
    with launched(1):
        pass  # This loads modules and objects that are kept for the lifetime of the process.
    threads, files = set(threading.enumerate()), open_files(process)
    with launched(2) as (cluster, children):
        cluster.register(os.getpid, name="where")
        cluster.call("where")
        cluster.kill("node-2")

    assert len(children) == 2
    assert not any(child.is_running() for child in children)
    assert [thread for thread in set(threading.enumerate()) - threads if "spare" not in thread.name] == []
    assert open_files(process) <= files
    with pytest.raises(ClusterStoppedError):
        cluster.kill("node-1")


@pytest.mark.slow
def test_a_node_that_crashed_can_be_restarted_and_leaks_nothing():
    process = psutil.Process()
    with launched(2) as (cluster, (_, child)):
        cluster.register(os._exit, name="crash")
        cluster.register(os.getpid, name="where")
        files = []
        for _ in range(4):
            with pytest.raises(NodeLostError):
                cluster.run(on("node-2", "crash", 3))
            child.wait(GONE_S)
            cluster.restart("node-2")
            assert cluster.run(on("node-2", "where"))["step"] not in (child.pid, os.getpid())
            files.append(open_files(process))

        # Each process has three pipes. The number of connections for heartbeats varies.
        assert files[-1] - files[0] < 6


@pytest.mark.slow
@pytest.mark.parametrize("paused", [False, True])
def test_stop_ends_nodes_that_hang(paused):
    with launched(2) as (cluster, children):
        cluster.register(hang)
        run = cluster.submit(Workflow((Step("s", "hang"),)))
        until(lambda: run.record.count(StepStatus.RUNNING) == 1)
        if paused:
            cluster.pause("node-1")
            cluster.pause("node-2")

    assert len(children) == 2
    assert not any(child.is_running() for child in children)


@pytest.mark.parametrize("crashes", [True, False])
def test_subprocesses_of_steps_end_with_their_node(crashes):
    with launched(1) as (cluster, (node,)):
        cluster.register(
            lambda: subprocess.Popen([sys.executable, "-c", "import time; time.sleep(1000)"]).pid, name="sleeper"
        )
        sleeper = psutil.Process(cluster.call("sleeper"))
        if crashes:
            node.send_signal(signal.SIGTERM if WINDOWS else signal.SIGSEGV)
            sleeper.wait(GONE_S)
    sleeper.wait(GONE_S)


def test_a_process_that_does_not_come_up_gives_the_reason(monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "nonsense")
    others, threads = nodes_of(), set(threading.enumerate())

    with pytest.raises(ClusterError, match=r"(?s)process of node 'node-1' ended with code 1.*PYTHONHASHSEED"):
        LocalCluster(2, processes=True)
    assert not [each for each in nodes_of() if each not in others and "spare" not in each.cmdline()]
    assert set(threading.enumerate()) <= threads


@pytest.mark.weekly_except("SIGKILL-True")
@pytest.mark.slow
@pytest.mark.parametrize("busy", [pytest.param(False, marks=pytest.mark.weekly), True])
@pytest.mark.parametrize("end", ["SIGKILL", "SIGTERM", "exit", "exception"])
def test_when_the_parent_ends_no_node_is_left(end, busy):
    with parent(busy=busy) as (process, python):
        children = nodes_of(python.pid)
        assert len(children) == 2
        if end == "SIGKILL":
            python.kill()
        elif end == "SIGTERM":
            python.terminate()
        else:
            assert process.stdin is not None
            process.stdin.write(f"{end}\n")
            process.stdin.flush()
        _, left = psutil.wait_procs(children, timeout=GONE_S)

    assert left == []


def test_nodes_exit_with_their_parent_even_if_a_fork_of_it_survives():
    with parent(fork=True) as (process, _):
        children = nodes_of(process.pid)
        forks = [child for child in psutil.Process(process.pid).children() if child not in children]
        process.kill()
        _, left = psutil.wait_procs(children, timeout=GONE_S)
        still = [fork for fork in forks if fork.is_running()]
        for fork in forks:
            fork.kill()

    assert len(still) == 1
    assert left == []


def test_an_interrupt_from_the_terminal_does_not_reach_nodes():
    with launched(2) as (_, children):
        sessions = {os.getsid(child.pid) for child in children}

    assert sessions == {child.pid for child in children}


def test_the_token_is_not_in_arguments_or_environment_variables(monkeypatch):
    monkeypatch.setenv("MPREG_TOKEN", "of another cluster")
    with launched(1) as (cluster, (child,)):
        told = " ".join([*child.cmdline(), *child.environ().values()])

    assert str(cluster.token) not in told
    assert "of another cluster" not in told


def test_a_client_of_another_process_finds_the_cluster(cluster):
    with Client(cluster.url, token=cluster.token) as client:
        assert {member.name for member in client.members()} == {"left", "right"}
        assert client.call("echo", 3) == 3


# --- helpers --------------------------------------------------------------------------------------------------------


def hang():
    """A step that never ends."""
    threading.Event().wait()


def open_files(process: psutil.Process) -> int:
    return process.num_handles() if WINDOWS else process.num_fds()


def python(program: str) -> str:
    return subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    ).stdout


PARENT = """
import os, sys, threading
from mpreg_lab import LocalCluster, Step, StepStatus, Workflow

def compute():
    sum(range(10**15))  # It holds the GIL.

cluster = LocalCluster(2, processes=True)
cluster.register(compute)
if {busy}:
    run = cluster.submit(Workflow(tuple(Step(f"s{{i}}", "compute") for i in range(2))))
    while run.record.count(StepStatus.RUNNING) < 2:
        threading.Event().wait(0.01)
if {fork}:
    if os.fork() == 0:
        threading.Event().wait()
print(os.getpid(), flush=True)
if sys.stdin.readline() == "exception\\n":
    raise RuntimeError("on purpose")
"""


@contextmanager
def parent(*, busy: bool = False, fork: bool = False) -> Iterator[tuple[subprocess.Popen[str], psutil.Process]]:
    """Start a Python process with a cluster of two nodes. It exits when it receives a line on stdin.

    Yields the command and the interpreter, which are two processes in a virtual environment of Windows.
    """
    process = subprocess.Popen(
        [sys.executable, "-c", PARENT.format(busy=busy, fork=fork)],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    with process:
        try:
            assert process.stdout is not None
            yield process, psutil.Process(int(process.stdout.readline()))
        finally:
            process.kill()


def test_a_node_is_restarted_while_another_one_is_paused():
    with launched(3) as (cluster, _):
        cluster.pause("node-1")
        cluster.kill("node-2")
        cluster.restart("node-2")

        assert cluster.run(on("node-2", "echo", 1))["step"] == 1


def never(_: object) -> NoReturn:
    pytest.fail("the node was never started")


async def test_cancelling_the_end_of_a_process_leaves_no_open_pipes():
    """This happens when Ctrl-C interrupts a launch, and another Ctrl-C interrupts the clean-up."""
    node = ProcessHandle(NodeSpec(NodeName("interrupted")), never, never)
    await node.open()
    ending = asyncio.ensure_future(node.kill())
    await asyncio.wait((ending,), timeout=0)

    ending.cancel()
    await asyncio.wait((ending,))

    await asyncio.to_thread(node._waiter.join)  # On Windows, the pipes close when the process has ended.
    assert [pipe.closed for pipe in node._popen._pipes()] == [True, True, True]
    await node.kill()
    assert not node.alive


async def test_interrupting_a_launch_at_any_point_leaves_no_open_pipes():
    """This happens when a cluster is closed while it restarts a crashed node."""
    finished = False
    steps = 0
    while not finished:
        node = ProcessHandle(NodeSpec(NodeName("interrupted")), never, never)
        launching = asyncio.ensure_future(node.open())
        for _ in range(steps):
            await asyncio.sleep(0)
        finished = launching.done()
        launching.cancel()
        await asyncio.wait((launching,))
        await node.kill()

        process = node._popen
        assert [pipe.closed for pipe in (process.stdin, process.stdout, process.stderr) if pipe] == [True, True, True]
        steps += 1
    assert steps > (1 if WINDOWS else 3)


@pytest.mark.skipif(not shared_memory.available(), reason="only on Linux")
def test_a_node_keeps_a_received_result_only_if_several_steps_need_it(cluster: LocalCluster):
    for function in (bytes, len, shared_sizes, count_rows):
        cluster.register(function, name=function.__name__)
    results = [Step("once", "bytes", (70_000_000,), node="left"), Step("twice", "bytes", (80_000_000,), node="left")]
    used = [Step(f"length {i}", "len", (Ref(name),), node="right") for i, name in enumerate(("once", "twice"))]
    kept = Step("kept", "shared_sizes", tuple(Ref(step.name) for step in used), node="right")
    used_again = Step("used again", "count_rows", (Ref("twice"), Ref("kept")), node="right")

    run = cluster.run(Workflow([*results, *used, kept, used_again]))

    assert 70 not in run["kept"]
    assert 80 in run["kept"]
    assert len(run["once"]) == 70_000_000


def test_a_node_receives_only_the_items_of_a_list_that_its_steps_need(cluster: LocalCluster):
    for function in (rows, first_byte, count_rows, len):
        cluster.register(function, name=function.__name__)
    source = Step("rows", "rows", (8,), node="left")
    items = [Step(f"item {i}", "first_byte", (Ref("rows")[i],), node="right") for i in (1, 2, 5)]
    counted = Step("there", "count_rows", [step.args[0] for step in items], node="right")
    run = cluster.run(Workflow([source, *items, counted]))

    assert [run[step.name] for step in items] == [1, 2, 5]
    assert run["there"] == 2 * 3  # The items on the node, and the copies that the step receives.

    whole = Step("whole", "len", (Ref("rows"),), node="right")
    missing = Step("missing", "first_byte", (Ref("rows")[8],), node="right")
    run = cluster.run(Workflow([source, whole, items[0], missing]), check=False)
    assert run.results == {"whole": 8, "item 1": 1}
    with pytest.raises(ReferenceValueError, match=r"rows\[8\] has no value: rows is a list of length 8"):
        run["missing"]
