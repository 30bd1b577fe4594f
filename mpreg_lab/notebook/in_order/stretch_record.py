"""Shows the steps of a stretch as statements, calls and items of its cell."""

from __future__ import annotations

import ast
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any

from msgspec.structs import replace

from mpreg_lab.parallel_loops.runtime.reporting.combinations import combinations_of
from mpreg_lab.parallel_loops.runtime.reporting.logbook import MOST_COMBINATIONS, MOST_ENTRIES
from mpreg_lab.view.formats.cells import cells_of
from mpreg_lab.view.summaries.cell_lines import by_lines, code_of
from mpreg_lab.view.summaries.iterations import IterationsRecord
from mpreg_lab.view.summaries.statements import ObservedCall, ObservedLoop, ObservedSteps, has_succeeded, instant_state
from mpreg_lab.workflow.loop_log import LoggedIteration, LoopLog
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepState, StepStatus
from mpreg_lab.workflow.steps.names import line_of

from .cell_text import CellText
from .stretch import Stretch

_PRECEDENCE = (StepStatus.FAILED, StepStatus.RUNNING, StepStatus.CANCELLED, StepStatus.QUEUED, StepStatus.WAITING)
"""A statement with several steps has the first of these that one of them has."""


def observed_steps(stretch: Stretch, text: CellText, variables: Mapping[str, Any] | None) -> ObservedSteps | None:
    """Return the state of a stretch. None: it has no run.

    Args:
        variables: The cell's variables, for the tables of its fan-outs. None: the steps have not assigned them.
    """
    run = stretch.run()
    if run is None or run.record.began_at is None:
        return None
    record = by_lines(run.record)
    assert record.began_at is not None
    assert record.cell is not None
    position_of = {text.nodes[position].lineno: position for position in stretch.positions}

    def positions(name: str) -> list[int]:
        lines = stretch.lines.get(name) or stretch.lines.get(line_of(name), ())
        return [position_of[line] for line in lines if line in position_of]

    own: dict[int, list[StepState]] = {position: [] for position in stretch.positions}
    parts: dict[int, list[StepState]] = {position: [] for position in stretch.positions}
    calls, loops = [], []
    for group in record.groups:
        if group.steps and (found := positions(group.name)):
            states = [record.table.state(record.steps[step]._key) for step in group.steps]
            values = [] if variables is None else [variables.get(name) for name in text.statements[found[-1]].writes]
            iterations = _iterations(record, group, states, text.nodes[found[-1]].lineno, values)
            if variables is not None and values:
                _add_inner_results(iterations.log, text.nodes[found[-1]], values[-1], variables)
            loops.append(ObservedLoop(found[-1], _work_of(record, group), iterations, 1))
            for position in found:
                parts[position].append(_together(states))
    in_groups = {step for group in record.groups for step in group.steps}
    for row, name in enumerate(record.table.names):
        for position in () if name in in_groups else positions(name):
            state = record.table.state(row)
            if record.cell.is_inner_call(name):
                calls.append(ObservedCall(position, code_of(record, name), False, False, state, record.began_at))
            (parts if record.cell.is_inner_call(name) else own)[position].append(state)
    with_steps = {position for name in stretch.lines for position in positions(name)}
    found_states = {
        position: _state_of(own[position], parts[position], is_awaited=position in with_steps and not run.done)
        for position in stretch.positions
    }
    return ObservedSteps(record.began_at, found_states, calls, loops)


def _add_inner_results(log: LoopLog, statement: ast.stmt, value: object, variables: Mapping[str, Any]) -> None:
    """Give each result of `[[f(a, b) for b in B] for a in A]` a row."""
    match statement:
        case ast.Assign(_, ast.ListComp(ast.ListComp()) | ast.DictComp(_, ast.ListComp() | ast.DictComp()) as node):
            if rows := combinations_of(node, value, variables, MOST_COMBINATIONS):
                log.combinations = [
                    (
                        {key: cell for pair in setting.items() for key, cell in cells_of(*pair).items()},
                        cells_of("result", result),
                    )
                    for setting, result in rows
                ]


def _state_of(own: list[StepState], parts: list[StepState], *, is_awaited: bool) -> StepState:
    """Return the state of a statement, given its own steps, and those of its items and inner calls."""
    if own and all(map(has_succeeded, parts)):
        return own[0] if len(own) == 1 else _together(own)
    if own or parts:
        return _together([*own, *parts])
    return StepState() if is_awaited else instant_state(0.0)  # A fan-out over a result has no items at first.


def _together(states: Sequence[StepState]) -> StepState:
    unfinished = [each for each in states if not has_succeeded(each)]
    if unfinished:
        deciding = min(unfinished, key=lambda each: (*_PRECEDENCE, each.status).index(each.status))
    else:
        deciding = next((each for each in reversed(states) if each.status is StepStatus.DONE), states[-1])
    started_s = min((each.started_s for each in states if each.started_s is not None), default=None)
    is_over = all(each.status.ended for each in states)
    ended_s = max((each.ended_s for each in states if each.ended_s is not None and is_over), default=None)
    return replace(
        deciding, ready_s=started_s, sent_s=started_s, started_s=started_s, ended_s=ended_s, known_s=ended_s, usage=None
    )


def _work_of(record: RunRecord, group: Group) -> str:
    assert record.cell is not None
    line = record.cell.lines.get(group.name)
    return record.cell.code_of(group.name) or (line and line.below) or group.name


def _iterations(
    record: RunRecord, group: Group, states: Sequence[StepState], line: int, values: Sequence[object]
) -> IterationsRecord:
    """Return a fan-out as the record of a loop. If one of the values has an entry for each item, that is its result."""
    assert record.began_at is not None
    log = LoopLog(f"line {line}: for {', '.join(group.parameters) or 'each item'}", record.began_at, total=len(states))
    log.done = sum(map(has_succeeded, states))
    log.cached = sum(each.status is StepStatus.CACHED for each in states)
    for number in range(min(len(states), MOST_ENTRIES)):
        log.iterations[number] = LoggedIteration({name: each[number] for name, each in group.parameters.items()})
    collected = next((each for each in values if isinstance(each, list | dict) and len(each) == len(states)), [])
    for number, value in enumerate(
        islice(collected.values() if isinstance(collected, dict) else collected, MOST_ENTRIES)
    ):
        log.iterations[number].results = cells_of("result", value)
    whole = _together(states)
    if log.done == len(states) or record.status is not RunStatus.RUNNING:
        log.status = "done" if log.done == len(states) else "cancelled" if whole.failure is None else "failed"
        log.failure = None if log.status == "done" else whole.failure
        log.took_s = whole.ended_s or record.now_s
    iterations = IterationsRecord(log, record.now_s)
    for row, state in enumerate(states[:MOST_ENTRIES]):
        iterations.table.set(row, state)
    iterations.nodes = ()
    return iterations
