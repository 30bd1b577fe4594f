"""Connects the stages of a cell's loops with its cluster and its output."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from mpreg_lab import terminal
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.workflows.uses import Uses
from mpreg_lab.client.runs.run import Run
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.errors import MpregError
from mpreg_lab.stages.failures import rest_until_failure
from mpreg_lab.stages.splitter import Nodes
from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.workflow.cache_notes import ReasonKind
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.record import RunRecord, RunStatus
from mpreg_lab.workflow.stage_output import items_with_linked_excerpts, steps_in_turn
from mpreg_lab.workflow.steps.text import marked
from mpreg_lab.workflow.steps.wrappers import name_of

from .cell_findings import cannot_be_sent
from .clusters import AnyCluster, client_of, members

_AFTER_CANCEL_S = 5.0
"""How long a cell that was stopped waits for the output of the iterations that had their results."""


def nodes_of(cluster: Callable[[], AnyCluster | None], namespace: Mapping[str, object]) -> Nodes:
    """Describe the nodes of a cell. A cluster of None is the automatic one, which has not started yet."""

    def places(name: str) -> bool:
        if (running := cluster()) is None:
            return False
        nodes = list(members(running))
        offers = [info for node in nodes for info in node.functions if info.name == name]
        if not offers:
            return False
        registered = client_of(running).submitter.latest(FunctionName(name))
        is_same = registered is namespace.get(name) or name_of(registered) == name.rpartition(".")[2]
        return not is_same or len(offers) < len(nodes) or any(info.resources for info in offers)

    return Nodes(cannot_be_sent, places, lambda: isinstance(cluster(), LocalCluster | None))


def kept_result(run: Run, name: str) -> object:
    """Return the result of a step or fan-out. That of a stage lacks the items to which no link can lead."""
    record = run.record
    group = record.group(name)
    line = None if record.cell is None else record.cell.of(name)
    if group is None or line is None or not (line.is_temporary or line.is_reduced):
        return run[name]
    wanted = {group.steps[-1], *(items_with_linked_excerpts(record, name) if line.is_reduced else ())}
    return [run[step] if step in wanted else None for step in group.steps]


def output_until_failure(run: Run, key: int, uses: Uses) -> str:
    """Return the output of a rest that has not run, as far as plain Python would have come."""
    name = run.record.table.names[key]
    statements = [use for use in uses.statements if use.group == uses.groups.get(name)]
    only_computes = all(use.acts <= {Act.READS_FILE, Act.FORMATS, Act.ASSERTS, Act.DRAWS} for use in statements)
    try:
        if only_computes or (rest := rest_until_failure(run, name)) is None:
            return ""
        timeout = None if run.status is RunStatus.FAILED else _AFTER_CANCEL_S
        shown = run._owner.look_up(validate(rest), timeout).result()
        shown.join()
    except MpregError as error:  # A node with results has been lost. The error of the run itself matters more.
        terminal.say(f"The output of the loop in line {statements[0].line} is incomplete: {error}")
        return ""
    step = shown.record.steps[name]
    printed = shown.record.table.printed.get(step._key, "")
    if step.failure is not None:
        printed += marked(
            f"The loop also fails before the failed item: {step.failure.type_name}: {step.failure.message}\n"
        )
    return printed


def say_why_computed_again(record: RunRecord) -> None:
    """Name the loops that the cache only had as one step."""

    def reasons(step: StepName) -> set[ReasonKind]:
        note = record.table.cache.get(record.steps[step]._key) if step in record.steps else None
        return set() if note is None else {reason.kind for reason in note.reasons}

    for name, line in record.cell.lines.items() if record.cell is not None and record.table.cache else ():
        steps = [step for stages in line.stages for step in steps_in_turn(record, stages)]
        was_cached = bool(steps) and ReasonKind.CODE in reasons(StepName(name))
        if was_cached and all(reasons(step) == {ReasonKind.NEW} for step in steps):
            terminal.say(f"{line.place}: computed again, because the cache did not have these stages for each item yet")
