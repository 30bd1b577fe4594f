"""Turns a request for a rerun into the statements to repeat and the values to reuse. `rerunning.py` has the rules."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from mpreg_lab.errors import WorkflowError
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.record import StepState, StepStatus

from .cell_run import ABSENT, CellRun, EndedCell, KeptValues, RerunRequest
from .execution import Reuse
from .rerunning import (
    can_continue,
    digest_of_inputs,
    half_changed,
    has_written_in_loop,
    lines_from_seed,
    positions_to_repeat,
    repeats_writes,
    used_iterators,
)
from .stretch import Stretch
from .timings import code_of


@dataclass
class RerunPlan:
    """What a rerun does.

    Attributes:
        values: The values of the earlier run, as far as they still exist.
        newer: The variables that it uses, and that other code has assigned since.
        warning: Names the reused lines whose functions have changed. Empty: there are none.
    """

    ended: EndedCell
    reuse: Reuse
    values: KeptValues
    newer: frozenset[str]
    warning: str

    @contextmanager
    def with_values_of_cell(self) -> Iterator[None]:
        """Give the newer variables the cell's values in this context, and their own afterwards."""
        variables = self.ended.variables
        present = {name: variables.get(name, ABSENT) for name in self.newer}
        _assign(variables, {name: value for name, value in self.values.variables.items() if name in self.newer})
        try:
            yield
        finally:
            _assign(variables, present)


def _assign(variables: dict[str, Any], values: dict[str, Any]) -> None:
    for name, value in values.items():
        if value is ABSENT:
            variables.pop(name, None)
        else:
            variables[name] = value


def plan_rerun(run: CellRun, request: RerunRequest) -> RerunPlan:
    """Return the plan. Raises WorkflowError if the rerun could not give the results of plain Python."""
    if request.from_failed and request.from_step is not None:
        raise WorkflowError("give from_failed=True or from_step=..., not both")
    ended = run._ended
    while ended.successor is not None:  # The variables are as the last rerun has left them.
        ended = ended.successor
        run = ended.run()
    text, variables = ended.text, ended.variables
    states = ended.record.table.status[: len(text.nodes)]
    # The steps of a run assign their variables together, so a failed one takes its whole stretch along.
    succeeded = list(filter(ended.record.has_succeeded, range(len(states))))
    done = [at for at in succeeded if at not in ended.failed_steps]
    failed = next((at for at in range(len(states)) if at not in done and ended.record.table.attempts[at]), None)
    outdated = [
        at for at in done if code_of(text.nodes[at], variables) != ended.code.get(at) and _calls(text.nodes[at])
    ]
    asked = _asked_for(run, request, done, outdated)

    failure = ended.failure()
    reuses_calls = failure is not None and (request.from_failed or request.from_outdated)
    stretch = _continued_stretch(ended, asked) if reuses_calls else None
    if stretch is None:  # Steps take their seeds along.
        asked |= lines_from_seed(text.nodes, asked, variables)
    # A run that continues still has the inputs of its steps.
    written = {at: _used_up(ended, at) | {*text.statements[at].writes} for at in (done if stretch else succeeded)}
    items = None if failure is None else failure.items
    if ended.failed_steps:  # Steps work on copies, but the notebook reads their items.
        failed = None
        written |= {at: _used_up(ended, at) for at in ended.failed_steps if stretch is None and at not in written}
    if failed is not None:
        node = text.nodes[failed]
        is_first = min(asked, default=-1) == failed and not (
            request.from_outdated and items and _is_edited(ended, failed)
        )
        if failure is None or items is None or not (is_first and can_continue(node, items, failure.line, variables)):
            items = None
            written[failed] = half_changed(node, variables) | _used_up(ended, failed)
    positions = positions_to_repeat(text.nodes, text.statements, asked, written)
    while stretch is None and (seeded := lines_from_seed(text.nodes, positions, variables) - {*positions}):
        positions = positions_to_repeat(text.nodes, text.statements, {*positions, *seeded}, written)
    if request.from_failed:
        repeated = [at for at in positions if at in succeeded and at in written]
        _refuse_second_writes(ended, repeated, failed if items is None else None)

    values = KeptValues({name: run[name] for name in ended.own if run._has_value(name)})
    if run._kept is not None:
        values = KeptValues(dict(run._kept.variables), dict(run._kept.versions), dict(run._kept.runs))
    newer = _newer_variables(ended, positions, values)
    left_out = {
        at: StepState(status=StepStatus.REUSED if at in done else StepStatus.SKIPPED)
        for at in range(len(states))
        if at not in positions
    }
    stale = [text.nodes[at].lineno for at in outdated if at in left_out]
    if failed is not None and items is not None and _is_edited(ended, failed):
        stale.append(text.nodes[failed].lineno)
    if stretch is not None and positions[: len(stretch.positions)] != stretch.positions:
        stretch = None
    offers = failure.offers if failure is not None and reuses_calls else ()
    reuse = Reuse(left_out, offers, items, stretch, request.from_outdated)
    return RerunPlan(ended, reuse, values, newer, _warning(stale))


def _asked_for(run: CellRun, request: RerunRequest, done: list[int], outdated: list[int]) -> set[int]:
    every = set(range(len(run._ended.text.nodes)))
    if not (request.from_failed or request.from_outdated or request.from_step is not None):
        return every
    asked = every.difference(done) | set(outdated if request.from_outdated else ())
    return asked if request.from_step is None else asked | {run._row_of(request.from_step)}


def _calls(node: ast.stmt) -> bool:
    return not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)


def _is_edited(ended: EndedCell, position: int) -> bool:
    return code_of(ended.text.nodes[position], ended.variables) != ended.code.get(position)


def _continued_stretch(ended: EndedCell, asked: set[int]) -> Stretch | None:
    """Return the steps that have failed, if their run can go on, because their variables are as it has left them."""
    failure = ended.failure()
    if failure is None or failure.run is None or (stretch := failure.stretch) is None:
        return None
    statements = [ended.text.statements[at] for at in stretch.positions]
    if min(asked) < stretch.positions[0] or any(ended.is_replaced(name) for each in statements for name in each.writes):
        return None
    return stretch if stretch.inputs and stretch.inputs == digest_of_inputs(statements, ended.variables) else None


def _used_up(ended: EndedCell, position: int) -> set[str]:
    return used_iterators(ended.text.nodes[position], ended.text.statements[position], ended.variables)


def _refuse_second_writes(ended: EndedCell, done: list[int], failed: int | None) -> None:
    """Raise if statements that have succeeded would write again, or the finished iterations of one that has failed."""
    nodes, variables, failure = ended.text.nodes, ended.variables, ended.failure()
    writing = [at for at in done if repeats_writes(nodes[at], variables)]
    if failed is not None and has_written_in_loop(nodes[failed], failure.error if failure else Exception(), variables):
        writing.append(failed)
    if writing:
        raise WorkflowError(
            f"the cell cannot continue without repeating line {nodes[writing[0]].lineno}, which writes to a file, a "
            "database or a service. To repeat that too, run the cell again"
        )


def _newer_variables(ended: EndedCell, positions: list[int], values: KeptValues) -> frozenset[str]:
    """Return the variables of some statements that other code has assigned since. Raise if their values are needed."""
    text = ended.text
    of_cell = {name for each in text.statements for name in each.writes}
    made: set[str] = set()
    newer: set[str] = set()
    for at in positions:
        statement = text.statements[at]
        above = {name for each in text.statements[:at] for name in each.writes}
        for name in sorted((statement.reads & above) - made):
            if ended.is_replaced(name):
                if name not in values.variables:
                    raise WorkflowError(
                        f"line {text.nodes[at].lineno} needs the value that its cell has given {name!r}, but a later "
                        "cell has assigned that again. Run the cell again"
                    )
                newer.add(name)
        made.update(statement.writes)
    return frozenset(newer | {name for name in made & of_cell if ended.is_replaced(name)})


def _warning(lines: list[int]) -> str:
    if not lines:
        return ""
    named = f"line{'s' * (len(lines) > 1)} {listed(map(str, lines), 8)}"
    return (
        f"The rerun reuses results of {named} from before a change of the function. To compute them again: "
        "%mpreg rerun --from-outdated"
    )
