"""The rows that some work gets, and how their list runs. `tests/promises/test_watches.py` has real entrances."""

from contextvars import copy_context

import pytest

from mpreg_lab.engine.calling import watches
from mpreg_lab.engine.calling.invoke import Invocation, invoke
from mpreg_lab.engine.calling.loop_batches import CHECKS_ITSELF
from mpreg_lab.engine.calling.watch import FAILED, Watch, Work
from mpreg_lab.engine.calling.watches import Row, Watches, entrance_of, rows_for
from mpreg_lab.workflow.review import OF_LOOP, WARNS
from mpreg_lab.workflow.steps.findings import EVERYTHING, FILES, PROCESS


def names(entrance, *, has_copies=False, has_seed=False, is_async=False):
    return {row.make.__name__.removeprefix("watch_") for row in rows_for(entrance, has_copies, has_seed, is_async)}


@pytest.mark.parametrize(
    ("facts", "entrance"),
    [
        ({}, "call"),
        ({"is_of_loop": True}, "loop"),
        ({"is_of_loop": True, "asked": OF_LOOP}, "loop"),
        ({"asked": (FILES, WARNS)}, "loop"),
        ({"asked": (PROCESS,)}, "workflow cell"),
        ({"asked": (*EVERYTHING, FILES)}, "workflow cell"),
        ({"asked": (PROCESS, WARNS)}, "parsed workflow"),
    ],
)
def test_a_node_tells_the_entrance_from_its_call(facts, entrance):
    assert entrance_of(Work("run", "step", **facts), abs) == entrance


def test_the_work_of_a_parallel_cell_has_no_watch_for_what_it_checks_itself():
    def work(): ...

    vars(work)[CHECKS_ITSELF] = True

    assert entrance_of(Work("run", "step", is_of_loop=True), work) == "parallel cell"
    assert names("parallel cell", has_copies=True) == {"arguments", "files", "connections"}


def test_each_condition_adds_or_removes_its_watches():
    usual = names("call")

    assert usual == {"ended_seeds", "seeding", "connections"}
    with_copies = {"draws", "draws_after_imports", "variables", "locks", "temporary_results"}
    assert names("call", has_copies=True) == usual | with_copies
    assert names("call", has_seed=True) == {"connections"}
    assert names("call", has_seed=True, is_async=True) == {"ended_seeds", "seeding", "locks_in_arguments"}


def test_the_items_of_a_usual_batch_need_no_check_of_their_own():
    found = Watches(Work("run", "step[0]", "all", is_of_loop=True), lambda item: item, (), {})
    found.close()

    assert not found.checks_each


@pytest.mark.parametrize(("divisor", "result"), [(2, 3), (0, FAILED)])
def test_a_new_row_runs_around_a_call_also_if_that_fails(divisor, result, monkeypatch):
    events = []

    class Noting(Watch):
        def before(self):
            events.append("before")

        def after_each(self, result):
            events.append(result)

        def after_last(self):
            events.append("after_last")

        def close(self):
            events.append("close")

    def divide(divisor):
        events.append("call")
        return 6 // divisor

    monkeypatch.setattr(watches, "TABLE", (*watches.TABLE, Row(lambda *_: Noting(), ("call",), "always")))
    monkeypatch.setattr(watches, "rows_for", rows_for.__wrapped__)
    how = Invocation(Work("run", "step"), variables=copy_context())
    try:
        found = invoke(divide, ((divisor,), {}), how, False, None)
    except ZeroDivisionError:
        found = FAILED

    assert found == result
    assert events == ["before", "call", "close", result, "after_last"]
