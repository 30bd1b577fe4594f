"""A look at a large value runs on the node that has it, and does not drive other steps away."""

import ast

import pytest

from mpreg_lab.cells.workflows.brief_code import is_instant
from mpreg_lab.node.router import Router
from mpreg_lab.protocol.messages import FunctionInfo, Member
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.model import Ref, Step, Workflow
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.scheduling.events import HandedBack, Returned
from mpreg_lab.workflow.scheduling.ready import LARGE_BYTES
from mpreg_lab.workflow.scheduling.results import RemoteResult
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler


def after_table(size_bytes, **inputs):
    """Return a scheduler, and what it sends when the table is on node a. The steps `look...` are instant."""
    router = Router()
    for name in "abc":
        router.update(Member(name, functions=(FunctionInfo("f"),), slots=1))
    steps = [Step("table", "f"), *[Step(name, "f", (Ref(need),)) for name, need in inputs.items()]]
    scheduler = RunScheduler(validate(Workflow(steps)), router)
    lines = {step.name: CellLine("line 1", step.name, is_instant=step.name.startswith("look")) for step in steps}
    scheduler.use_cell(CellLines(lines), router.holder)
    scheduler.start()
    scheduler.results.measured(0, size_bytes)
    return scheduler, scheduler.handle(Returned(9.0, 0, 1, 0.0, 9.0, RemoteResult("a", "run", "table", size_bytes)))


def places(todo):
    return [(each.step.name, each.node) for each in todo]


def test_looks_come_first_and_leave_the_node_to_one_slow_step():
    _, todo = after_table(LARGE_BYTES, fit="table", look="table", refit="table", look_again="table")

    assert places(todo) == [("look", "a"), ("look_again", "a"), ("fit", "a"), ("refit", "b")]


def test_a_small_input_keeps_no_step_on_its_node():
    _, todo = after_table(LARGE_BYTES - 1, fit="table", look="table")

    assert places(todo) == [("fit", "a"), ("look", "b")]


def test_no_slow_step_follows_a_look_before_the_other_looks():
    _, todo = after_table(LARGE_BYTES, look="table", fit="look", look_again="table")

    assert [(each.node, each.then) for each in todo] == [("a", ()), ("a", ())]


def test_the_steps_behind_a_look_that_takes_long_go_elsewhere():
    scheduler, _ = after_table(LARGE_BYTES, look="table", fit="table")

    assert places(scheduler.handle(HandedBack(10.0, 2, 1))) == [("fit", "b")]


class Own:
    pass


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        *[(code, True) for code in ("df.head()", "df.tail(n=3)", "n = len(df)", "print(f'{df.shape[0]} rows')")],
        *[(code, False) for code in ("df.describe()", "df[mask].head()", "df['a'] = 1", "own.head()", "df.a * 2")],
        *[(code, False) for code in ("print(fit(df))", "for row in df: print(row)", "[len(row) for row in df]")],
    ],
)
def test_code_is_instant_if_it_makes_no_pass_over_a_value(code, expected):
    assert is_instant(ast.parse(code).body, {"own": Own()}) == expected
