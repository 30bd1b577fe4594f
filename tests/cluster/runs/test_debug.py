"""Debug steps of real runs. The commands for the debugger are read from stdin, as in a terminal."""

from __future__ import annotations

import asyncio
import io
import json
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest

from mpreg_lab import Client, Group, LocalCluster, Ref, Run, Step, Workflow, current_step
from mpreg_lab.errors import DebugError, UnknownStepError
from tests.cluster.launching import ON_DASK, launched

Debug = Callable[..., str]


def train(data: list[int], rate: float) -> float:
    data.append(0)
    if rate > 1:
        raise ValueError(f"a rate of {rate} is too high")
    return rate * sum(data)


def parse(text: str) -> Any:
    stripped = text.strip()
    return json.loads(stripped)


async def fetch(page: int) -> str:
    await asyncio.sleep(0)
    if page > 1:
        raise LookupError(page)
    return current_step().key


NUMBERS = [1, 2, 3]
STEPS = [
    Step("data", "echo", (NUMBERS,)),
    Step("good", "train", (Ref("data"), 0.5)),
    Step("bad", "train", (Ref("data"),), {"rate": 2}),
    Step("text", "parse", (" no json ",)),
    *(Step(f"pages[{page}]", "fetch", (page,)) for page in range(3)),
    Step("last", "echo", (Ref("bad"),)),
]
WORKFLOW = Workflow(STEPS, groups=[Group("pages", [f"pages[{page}]" for page in range(3)])])


@pytest.fixture(scope="module", params=[pytest.param("memory", marks=pytest.mark.weekly), "processes", ON_DASK])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched({"one": [], "two": []}, request.param) as cluster:
        for function in (train, parse, fetch):
            cluster.register(function)
        yield cluster


@pytest.fixture(scope="module")
def run(cluster: LocalCluster) -> Run:
    return cluster.run(WORKFLOW, check=False)


@pytest.fixture
def debug(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Debug:
    """Call a function that starts the debugger, enter these commands there, and return what was printed."""

    def debug(start: Callable[[], object], *commands: str) -> str:
        stdin = io.StringIO("".join(f"{command}\n" for command in commands))
        monkeypatch.setattr(sys, "stdin", stdin)
        start()
        assert stdin.read() == "", "the debugger has ended before the last command"
        return capsys.readouterr().out

    return debug


def test_a_failed_step_is_debugged_where_it_raises(run: Run, debug: Debug):
    said = debug(lambda: run.debug("bad"), "p data, rate", "q")

    assert "ValueError: a rate of 2 is too high\n" in said
    assert re.search(r"test_debug\.py\(\d+\)train\(\)\n-> raise ValueError", said)
    assert "([1, 2, 3, 0], 2)" in said


def test_debugging_changes_neither_arguments_nor_results(run: Run, debug: Debug):
    for _ in range(2):
        assert "([1, 2, 3, 0], 2)" in debug(lambda: run.debug("bad"), "p data, rate", "data.clear()", "q")

    assert run["data"] == NUMBERS == [1, 2, 3]


def test_a_change_to_a_result_in_the_notebook_does_not_affect_the_arguments(cluster: LocalCluster, debug: Debug):
    run = cluster.run(Workflow(STEPS[:3], returns=["data"]), check=False)
    run["data"].clear()

    assert "[1, 2, 3, 0]" in debug(lambda: run.debug("bad"), "p data", "q")


def test_without_a_name_the_first_failed_step_is_debugged(run: Run, debug: Debug):
    assert "a rate of 2 is too high" in debug(run.debug, "q")
    assert "LookupError: 2" in debug(lambda: run.debug("pages"), "q")


def test_an_exception_of_a_library_is_debugged_at_the_call_of_the_library(run: Run, debug: Debug):
    said = debug(lambda: run.debug("text"), "p stripped", "down", "q")

    first, second = re.findall(r"> .+[\\/](\w+[\\/]\w+\.py)\(\d+\)(\w+)\(\)", said)
    assert first == ("runs/test_debug.py", "parse")
    assert second == ("json/__init__.py", "loads")
    assert "'no json'" in said


def test_a_step_that_succeeded_is_debugged_from_its_first_line(run: Run, debug: Debug):
    said = debug(lambda: run.debug("good"), "p data", "next", "p data", "continue")

    assert "-> data.append(0)\n" in said
    assert said.index("[1, 2, 3]") < said.index("[1, 2, 3, 0]")


def test_a_failed_step_can_be_debugged_from_its_first_line(run: Run, debug: Debug):
    said = debug(lambda: run.debug("bad", from_start=True), "next", "continue", "q")

    assert said.index("-> data.append(0)") < said.index("-> if rate > 1") < said.index("-> raise ValueError")


def test_an_async_function_is_debugged_with_the_context_of_its_step(run: Run, debug: Debug):
    assert "2\n" in debug(lambda: run.debug("pages[2]"), "p page", "q")

    said = debug(lambda: run.debug("pages[1]"), "next", "next", "p current_step().key", "continue")

    assert "-> await asyncio.sleep(0)\n" in said
    assert f"{run['pages[1]']!r}\n" in said


def test_a_notebook_with_a_running_event_loop_can_debug_async_functions(run: Run, debug: Debug):
    async def cell() -> str:
        said = debug(lambda: run.debug("pages[2]"), "q")
        await asyncio.sleep(0)
        assert asyncio.current_task() is not None
        return said

    assert "LookupError: 2" in asyncio.run(cell())


def test_a_call_is_debugged_with_results_of_other_calls(cluster: LocalCluster, debug: Debug):
    numbers = cluster.submit("echo", NUMBERS)
    failed = cluster.submit(lambda data, by: sum(data) / by, numbers, 0)
    assert failed.exception() is not None
    assert failed.run is not None

    assert "([1, 2, 3], 0)" in debug(failed.run.debug, "p data, by", "q")

    run = cluster.run(Workflow([Step("bad", "train", (numbers.ref(), 2))]), check=False)
    assert "[1, 2, 3, 0]" in debug(run.debug, "p data", "q")
    with pytest.raises(DebugError, match="'echo' is a result of an earlier run"):
        run.debug("echo")


def test_a_step_of_a_growing_run_is_debugged(cluster: LocalCluster, debug: Debug):
    with pytest.raises(ValueError, match="a rate of 2"), cluster.open_run() as run:
        cluster.submit("train", cluster.submit("echo", NUMBERS), 2)

    assert "[1, 2, 3, 0]" in debug(run.debug, "p data", "q")
    assert "[1, 2, 3]" in debug(lambda: run.debug("echo"), "p value", "q")


def test_a_function_that_did_not_return_in_time_is_debugged_from_its_first_line(cluster: LocalCluster, debug: Debug):
    async def stuck() -> None:
        await asyncio.Event().wait()

    cluster.register(stuck)
    run = cluster.run(Workflow([Step("x", "stuck", timeout_s=0.05)]), check=False)

    said = debug(run.debug, "q")

    assert said.startswith("StepTimeoutError: ")
    assert "-> await asyncio.Event().wait()" in said


def test_a_corrected_function_is_called_and_its_result_reported(cluster: LocalCluster, debug: Debug):
    cluster.register(lambda: 1 / 0, name="divide")
    run = cluster.run(Workflow([Step("x", "divide")]), check=False)
    cluster.register(lambda: 5, name="divide")

    said = debug(run.debug)

    assert "Step 'x' failed with ZeroDivisionError: division by zero\n" in said
    assert "returned 5\n" in said
    assert run.rerun(from_step="x")["x"] == 5


def test_a_function_that_no_longer_accepts_the_arguments_has_no_lines_to_debug(cluster: LocalCluster, debug: Debug):
    cluster.register(lambda x: x / 0, name="divide")
    run = cluster.run(Workflow([Step("x", "divide", (1,))]), check=False)
    cluster.register(lambda x, y: x / y, name="divide")

    said = debug(run.debug)

    assert "missing 1 required positional argument: 'y'\nThere are no lines to debug" in said


def test_what_cannot_be_debugged_is_an_error(cluster: LocalCluster, run: Run):
    with pytest.raises(DebugError, match="step 'last' has no arguments: it needs the result of 'bad', whose status"):
        run.debug("last")
    with pytest.raises(UnknownStepError, match="the run has no step 'texts'"):
        run.debug("texts")
    with pytest.raises(DebugError, match=r"no step of the run has failed. .* run\.debug\('data'\)"):
        cluster.run(Workflow(STEPS[:2])).debug()


def test_the_record_of_a_run_is_not_enough(run: Run):
    with pytest.raises(DebugError, match="the arguments of step 'bad' are gone: only the record of this run is left"):
        Run.from_json(run.to_json()).debug()


def test_another_program_must_pass_the_function(cluster: LocalCluster, debug: Debug):
    with Client(cluster.url) as client:
        run = client.run(Workflow(STEPS[:3]), check=False)

        with pytest.raises(DebugError, match=r"'train' was not registered by this program.*function=train\)"):
            run.debug("bad")
        assert "[1, 2, 3, 0]" in debug(lambda: run.debug("bad", function=train), "p data", "q")


@pytest.mark.parametrize("way", ["memory", "processes"])
def test_an_argument_that_is_gone_is_an_error_that_harms_nothing_else(way: str, debug: Debug):
    with launched({"one": ["a"], "two": []}, way) as cluster:
        cluster.register(train)
        cluster.register(lambda size: list(range(size)), name="load")
        steps = [
            # Large results stay on their node.
            Step("data", "load", (100_000,), node="one"),
            Step("bad", "train", (Ref("data"), 2), node="two"),
            Step("other", "train", ([1], 3), node="two"),
        ]
        run = cluster.run(Workflow(steps), check=False)
        cluster.kill("one")

        with pytest.raises(DebugError, match=r"an argument of step 'bad' is gone, the result of 'data': .*rerun"):
            run.debug("bad")
        assert "[1, 0]" in debug(lambda: run.debug("other"), "p data", "q")
        assert cluster.call("echo", 5) == 5
    assert "[1, 0]" in debug(lambda: run.debug("other"), "p data", "q"), "this step needs no running cluster"


MODULE = """
from dataclasses import dataclass

@dataclass
class Point:
    x: int

def double(x):
    return 2 * x

def move(point, by):
    assert isinstance(point, Point)
    return double(point.x) / by
"""
LOAD = "from mpreg_lab import Run; failure = Run.load_failure('x.failure'); print(failure); failure.debug()"


def test_a_saved_failure_is_debugged_in_a_program_without_the_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.syspath_prepend(tmp_path)
    module = tmp_path / "moves.py"
    module.write_text(MODULE)
    moves = __import__("moves")
    with LocalCluster(1) as cluster:
        cluster.register(moves.move)
        run = cluster.run(Workflow([Step("x", "move", (moves.Point(3),), {"by": 0})]), check=False)

    run.save_failure("x", tmp_path / "x.failure")
    module.unlink()
    elsewhere = subprocess.run(
        [sys.executable, "-c", LOAD], input="p point\nq\n", cwd=tmp_path, capture_output=True, text=True, check=False
    )

    assert elsewhere.returncode == 0, elsewhere.stderr
    assert elsewhere.stdout.splitlines() == [
        "StepCall(x: move(point=Point(x=3), by=0) raised ZeroDivisionError)",
        "ZeroDivisionError: division by zero",
        f"> {module}(13)move()",
        "-> return double(point.x) / by",
        "(Pdb) Point(x=3)",
        "(Pdb) ",
    ]


def test_a_saved_failure_contains_arguments_exception_and_versions(run: Run, tmp_path: Path):
    run.save_failure("bad", tmp_path / "bad.failure")

    failure = Run.load_failure(tmp_path / "bad.failure")

    assert failure.arguments == {"data": NUMBERS, "rate": 2}
    assert str(failure.exception) == "a rate of 2 is too high"
    assert failure.step.step == "bad"
    assert failure.versions["python"].startswith(f"{sys.version_info.major}.{sys.version_info.minor}.")
    assert failure.versions["pytest"] == pytest.__version__


@pytest.mark.slow
def test_a_file_that_cannot_be_loaded_is_an_error(run: Run, tmp_path: Path):
    path = tmp_path / "x.failure"
    path.write_text("{}")
    with pytest.raises(DebugError, match=r"x\.failure was not written by run\.save_failure"):
        Run.load_failure(path)

    run.save_failure("bad", path)
    content = msgspec.msgpack.decode(path.read_bytes())
    content["versions"]["python"] = "3.9.1"
    path.write_bytes(msgspec.msgpack.encode(content))
    with pytest.raises(DebugError, match=r"a function of Python 3\.9\.1, which Python .* cannot load"):
        Run.load_failure(path)


def test_a_function_that_cannot_be_pickled_cannot_be_saved(tmp_path: Path):
    with LocalCluster(1) as cluster, (tmp_path / "log").open("w") as file:
        cluster.register(lambda: file.write(str(1 / 0)), name="log")
        run = cluster.run(Workflow([Step("x", "log")]), check=False)

        with pytest.raises(DebugError, match=r"step 'x' cannot be saved: .* uses an open file"):
            run.save_failure("x", tmp_path / "x.failure")
    assert not (tmp_path / "x.failure").exists()


def test_a_saved_failure_contains_the_items_of_a_memory_map(tmp_path: Path):
    np.save(tmp_path / "a.npy", [1, 2])
    with LocalCluster(1) as cluster:
        cluster.register(lambda values: values[2], name="third")
        run = cluster.run(Workflow([Step("x", "third", (np.load(tmp_path / "a.npy", mmap_mode="r"),))]), check=False)
        run.save_failure("x", tmp_path / "x.failure")
    (tmp_path / "a.npy").unlink()

    assert Run.load_failure(tmp_path / "x.failure").arguments["values"].tolist() == [1, 2]


@pytest.mark.parametrize("name", ["bad", "pages[0]"])
def test_the_debugger_leaves_an_earlier_trace_function_in_place(run: Run, debug: Debug, name: str):
    def trace(*_):
        return None

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        debug(lambda: run.debug(name), "c")
        after = sys.gettrace()
    finally:
        sys.settrace(previous)

    assert after is trace


@pytest.mark.parametrize("step", ["bad", "good", "pages[0]"])
def test_an_interrupt_after_the_debugger_has_ended_does_not_start_it_again(run: Run, debug: Debug, step: str):
    before = signal.getsignal(signal.SIGINT)

    debug(lambda: run.debug(step), "continue")

    assert signal.signal(signal.SIGINT, before) is before
