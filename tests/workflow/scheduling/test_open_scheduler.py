"""The scheduler of an open run: steps are added, supplied and dropped."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_lab.errors import WorkflowError
from mpreg_lab.workflow.columns import RepeatedStep
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import Earlier, Reuse
from mpreg_lab.workflow.ranges import ItemNames
from mpreg_lab.workflow.record import RunStatus
from mpreg_lab.workflow.scheduling.events import (
    Abort,
    Added,
    Closed,
    Dropped,
    Execute,
    Freed,
    HandedBack,
    Raised,
    Returned,
    Supplied,
)
from mpreg_lab.workflow.scheduling.failures import failure_of
from mpreg_lab.workflow.scheduling.rows import NO_STEPS
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from tests.workflow.scheduling.test_scheduler import BROKEN, Nodes


class Open:
    """An open run whose steps are named by their keys. `sent` has the steps that nodes have, in order."""

    def __init__(self):
        self.nodes = Nodes("n1", "n2")
        self.scheduler = RunScheduler(NO_STEPS, self.nodes, is_open=True)
        self.sent, self.aborted = [], []

    def feed(self, event):
        for item in self.scheduler.handle(event):
            if isinstance(item, Abort):
                self.aborted.append(item.key)
            if isinstance(item, Execute):
                self.sent += [piece.key for piece in (item, *item.then)]

    def add(self, *needs, **options):
        first = len(self.scheduler.rows)
        self.feed(Added(0.0, [Step(str(first + i), "f") for i in range(len(needs))], needs, **options))

    def end(self, key, *, fails=False):
        self.sent.remove(key)
        if fails:
            self.feed(Raised(1.0, key, 1, 1.0, 1.0, BROKEN, failure_of(BROKEN)))
            self.sent = [other for other in self.sent if not self.scheduler.record.table.status[other].ended]
        else:
            self.feed(Returned(1.0, key, 1, 1.0, 1.0, key))

    @property
    def status(self):
        return [str(status) for status in self.scheduler.record.table.status]


@st.composite
def graphs(draw):
    count = draw(st.integers(1, 12))
    needs = [tuple(draw(st.sets(st.integers(0, key - 1), max_size=3))) if key else () for key in range(count)]
    return needs, draw(st.sets(st.integers(0, count - 1), max_size=2))


@settings(max_examples=200, derandomize=True, deadline=None)
@given(graphs(), st.data())
def test_a_graph_that_is_added_in_batches_ends_like_the_whole_graph(graph, data):
    needs, failing = graph
    expected = []
    for key, inputs in enumerate(needs):
        ready = all(expected[need] == "done" for need in inputs)
        expected.append("skipped" if not ready else "failed" if key in failing else "done")
    run, left = Open(), needs

    while left or run.sent:
        if left and (not run.sent or data.draw(st.booleans())):
            size = data.draw(st.integers(1, len(left)))
            run.add(*left[:size], chains=data.draw(st.booleans()))
            left = left[size:]
        else:
            run.end(run.sent[0], fails=run.sent[0] in failing)
    was_done = run.scheduler.done
    run.feed(Closed(2.0))

    assert (was_done, run.scheduler.done, run.status) == (False, True, expected)
    assert sorted(run.scheduler.ended) == list(range(len(needs)))
    assert not any(run.nodes.load.values())


def test_dropping_a_step_cancels_its_dependents_also_later_ones_and_no_others():
    run = Open()
    run.add((), (0,), (), chains=False)

    run.feed(Dropped(1.0, [0]))
    run.add((1,))
    run.end(2)
    run.feed(Closed(2.0))

    assert (run.status, run.aborted) == (["cancelled", "cancelled", "done", "cancelled"], [0])
    assert run.scheduler.status is RunStatus.DONE


def test_a_step_that_is_dropped_unless_started_continues_unless_its_node_hands_it_back():
    run = Open()
    run.add((), (), (0,), chains=False)

    run.feed(Dropped(1.0, [0, 1, 2], unless_started=True))
    run.feed(HandedBack(1.0, 1, 1))
    run.end(0)

    assert (run.status, run.aborted) == (["done", "cancelled", "cancelled"], [])


def test_an_awaited_step_passes_on_the_outcome_that_is_supplied():
    run = Open()
    run.add((), (), (0,), (1,), awaited=(0, 1))
    assert run.sent == []

    run.feed(Supplied(1.0, 0, Earlier("value")))
    run.feed(Supplied(1.0, 1, None, BROKEN, failure_of(BROKEN)))

    assert (run.status, run.sent) == (["reused", "failed", "queued", "skipped"], [2])
    assert run.scheduler.values == {0: "value"}


def test_a_reused_step_without_a_result_runs_when_a_later_step_needs_it():
    run = Open()
    run.add((), reuse=Reuse(frozenset([0]), {}))
    assert (run.status, run.sent) == (["reused"], [])

    run.add((0,))
    run.end(0)

    assert (run.status, run.sent) == (["done", "queued"], [1])


@pytest.mark.parametrize("needs", [[(1,), (0,)], [(5,)], [(-1,)], [(), (0, 0)]])
def test_invalid_steps_are_not_added(needs):
    run = Open()

    with pytest.raises(WorkflowError):
        run.add(*needs)

    assert (len(run.scheduler.rows), run.status) == (0, [])


def test_a_step_can_need_items_that_still_wait_in_their_range():
    run = Open()
    run.feed(Added(0.0, RepeatedStep(Step("item", "f"), ItemNames("item", range(5))), (), n_jobs=1))
    run.add((2, 4))

    while run.sent:
        run.end(run.sent[0])
        for demand in list(run.scheduler.demands):
            run.feed(Freed(1.0, demand))

    assert run.status == ["done"] * 6
