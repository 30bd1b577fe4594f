"""A loop that hangs names its item and its line, and its other results can be used meanwhile."""

import _thread
import asyncio
import re
import sys
import threading
import time

import pytest

from mpreg_lab import LocalCluster, Step, Workflow, results_so_far
from mpreg_lab.client.runs import stuck
from mpreg_lab.client.runs.previews import early_results
from mpreg_lab.errors import DebugError, RunTimeoutError, StepTimeoutError
from mpreg_lab.view.summaries.progress import progress_bar
from tests.support.waiting import until
from tests.view import runs


def wait_for_file(path):
    while not path.exists():
        time.sleep(0.01)


def wait_elsewhere(path):
    wait_for_file(path)


def parse(name, path):
    if name == "day 7":
        wait_for_file(path)
    return name.upper()


async def fetch():
    await asyncio.Event().wait()


def prüfe(text):
    return bool(re.fullmatch(r"(x+)+", text))


def notes(error):
    return "\n".join(error.__notes__)


@pytest.fixture(scope="module", params=[pytest.param("threads", marks=pytest.mark.weekly), "processes"])
def cluster(request):
    with LocalCluster(1, slots=2, processes=request.param == "processes") as cluster:
        yield cluster


@pytest.fixture
def gate(tmp_path, monkeypatch):
    for name in ("STUCK_S", "NOTABLE_S", "_SEARCH_S"):
        monkeypatch.setattr(stuck, name, 0.0)
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


def hanging(cluster, gate, **options):
    results = cluster.map(lambda name: parse(name, gate), [f"day {n}" for n in range(20)], **options)
    until(lambda: len(results_so_far(results)) == 19 and "wait_for_file" in results._loop.progress.stack())
    return results


def test_the_line_names_the_item_instead_of_a_time_left(cluster, gate):
    results = hanging(cluster, gate)
    progress = results._loop.progress

    until(lambda: progress.line().stuck and "19 of 20 done" in repr(results))

    assert re.search(r"19 of 20 done, running for .*\[7\] \('day 7'\) *$", progress_bar(progress.line(), 79))
    assert re.findall(r", in (.*)", progress.stack())[:3] == ["<lambda>", "parse", "wait_for_file"]
    gate.touch()
    assert len(list(results)) == 20
    assert (progress.line().stuck, progress.stack()) == ("", "")


def test_results_can_be_read_meanwhile(cluster, gate):
    results = hanging(cluster, gate)
    run = cluster.runs[-1]

    assert results_so_far(results) == {n: f"DAY {n}" for n in range(20) if n != 7}
    until(lambda: "19 of 20 done" in repr(results))
    (shown,) = early_results(run, run.record.copy()).values()
    assert (shown.preview.note, shown.preview.rows[7][1]) == ("19 of 20 results", "DAY 8")
    gate.touch()
    assert list(results) == [f"DAY {n}" for n in range(20)]
    with pytest.raises(DebugError, match="buffersize"):
        results_so_far(cluster.map(abs, [1], buffersize=1))


def test_each_of_two_steps_on_a_node_has_its_own_stack(cluster, gate):
    cluster.register(wait_for_file)
    cluster.register(wait_elsewhere)
    run = cluster.submit(Workflow([Step("a", "wait_for_file", (gate,)), Step("b", "wait_elsewhere", (gate,))]))
    steps = [stuck.RunningStep(run, row) for row in range(2)]

    until(lambda: all("wait_for_file" in step.stack() for step in steps))

    assert ["wait_elsewhere" in step.stack() for step in steps] == [False, True]
    gate.touch()
    assert run.wait().results == {"a": None, "b": None}


def test_an_interrupt_shows_the_item_and_its_line(cluster, gate):
    results = hanging(cluster, gate)

    def interrupt():
        until(lambda: results._loop.progress._place)  # It waits.
        _thread.interrupt_main()

    threading.Thread(target=interrupt, daemon=True).start()
    with pytest.raises(KeyboardInterrupt) as caught:
        list(results)

    assert re.search(r"(?s)\('day 7'\).*wait_for_file\(path\)", notes(caught.value))
    assert len(results_so_far(results)) == 19


def test_the_timeout_of_map_shows_them_too(cluster, gate):
    with pytest.raises(TimeoutError) as caught:
        list(hanging(cluster, gate, timeout=0))

    assert re.search(r"(?s)\('day 7'\).*wait_for_file\(path\)", notes(caught.value))


@pytest.mark.slow
def test_the_timeouts_of_steps_and_runs_show_what_a_coroutine_awaits(cluster):
    cluster.register(fetch)
    list(cluster.map(prüfe, ["x"]))  # The import of this module on the node must not use up the time.

    with pytest.raises(StepTimeoutError) as of_step:
        cluster.run(Workflow([Step("page", "fetch", timeout_s=2)]))
    assert "await asyncio.Event().wait()" in cluster.runs[-1].record.steps["page"].failure.traceback
    with pytest.raises(RunTimeoutError) as of_run:
        cluster.run(Workflow([Step("page", "fetch")]), timeout=2)

    assert "in fetch" in notes(of_step.value)
    assert "in fetch" in notes(of_run.value)


@pytest.mark.weekly
def test_an_item_that_holds_the_gil_is_found_with_its_line():
    texts = ["x"] * 500 + ["x" * 50 + "!"]
    with LocalCluster(1, processes=True) as cluster:
        results = cluster.map(prüfe, texts)
        step = stuck.RunningStep(cluster.runs[-1], 500)

        until(lambda: step.is_running)

        expected = "cannot be read" if sys.platform == "win32" else "in prüfe\n    return bool(re.fullmatch"
        assert until(lambda: expected in step.stack())
        results.close()


def test_only_a_step_that_takes_far_longer_than_the_others_is_stuck():
    class Fan:
        record = runs.fan(8)

    table = Fan.record.table
    table.started_s[1:9] = [0.0] * 8
    for others_s, elapsed_s, expected in [
        (0.1, 2.9, False),
        (0.1, 3.1, True),
        (2.0, 9.9, False),
        (2.0, 10.1, True),
        (None, 9.9, False),
        (None, 10.1, True),
    ]:
        table.ended_s[1:9] = [None] + [others_s] * 7
        Fan.record.now_s = elapsed_s
        assert stuck.RunningStep(Fan, 1).is_stuck() is expected, (others_s, elapsed_s)
