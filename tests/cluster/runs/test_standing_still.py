"""A run that cannot go on for a long time says why."""

import asyncio
import queue
import threading
import warnings

import pytest

from mpreg_lab import Client, LocalCluster, Step, Workflow, current_step
from mpreg_lab.engine.inline import InlineEngine
from mpreg_lab.node.entry import permits
from tests.support.waiting import until


class TooManyRequestsError(Exception):
    def __init__(self, seconds):
        super().__init__(seconds)
        self.headers = {"Retry-After": str(seconds)}


def ask(seconds):
    if current_step().attempt == 1:
        raise TooManyRequestsError(seconds)
    return seconds


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, slots=4, transport="ws") as started:
        started.register(ask)
        yield started


@pytest.fixture(params=["cluster", "client"])
def caller(request, cluster):
    if request.param == "cluster":
        yield cluster
    else:
        with Client(cluster.url, token=cluster.token) as client:
            yield client


@pytest.fixture
def warned():
    """The texts of the warnings of all threads."""
    texts = queue.SimpleQueue()
    with warnings.catch_warnings():
        warnings.simplefilter("default")
        warnings.showwarning = lambda message, *_: texts.put(str(message))
        yield texts


def test_a_long_retry_after_is_honoured_with_one_warning(caller, warned):
    run = caller.submit(Workflow([Step(name, "ask", (3600,), retries=1) for name in "ab"]))

    text = warned.get()
    until(lambda: {step.status for step in run.record.steps.values()} == {"retrying"})
    run.cancel()
    run.join()

    assert ("Retry-After" in text, "3,600 s" in text, warned.empty()) == (True, True, True)


def test_a_step_is_not_retried_if_retry_after_is_a_time_since_1970(caller, warned):
    with pytest.raises(TooManyRequestsError):
        caller.options(retries=1).submit("ask", 1_800_000_000).result()

    assert "maximum of one day" in warned.get()


def test_a_brief_retry_after_has_no_warning_nor_has_one_without_a_retry(cluster, warned):
    run = cluster.run(Workflow([Step("a", "ask", (0.01,), retries=1), Step("b", "ask", (3600,))]), check=False)

    assert (run["a"], list(run.errors), warned.empty()) == (0.01, ["b"], True)


def test_the_inline_engine_warns_of_a_long_retry_after_too():
    async def run():
        inline = InlineEngine({"ask": ask}).run(Workflow([Step("a", "ask", (1e9,), retries=1)]))
        return [record.steps["a"].status async for record in inline][-1]

    with pytest.warns(RuntimeWarning, match="maximum of one day"):
        assert asyncio.run(run()) == "failed"


@pytest.mark.parametrize("per_node", [False, True])
def test_each_run_is_warned_whose_limit_is_held_by_calls_that_were_given_up(per_node, warned, monkeypatch):
    monkeypatch.setattr(permits, "_STALLED_S", 0.03)
    began, answered = threading.Semaphore(0), threading.Event()

    def hang(number):
        began.release()
        return answered.wait() and number

    with LocalCluster(1, slots=4) as threads:
        threads.register(hang)
        limited = threads.options(limit=2, limit_per_node=per_node)
        steps = [Step(name, "hang", (0,), limit=2, limit_per_node=per_node) for name in "ab"]
        first = threads.submit(Workflow(steps))
        try:
            began.acquire(), began.acquire()
            earlier = limited.map("hang", [1, 2])
            first.cancel()
            texts = [warned.get()]
            later = limited.map("hang", [3])
            texts.append(warned.get())
        finally:
            answered.set()

        assert [*earlier, *later] == [1, 2, 3]
    assert (["limit(2" in text and "'hang'" in text for text in texts], warned.empty()) == ([True, True], True)
