"""Connects the stages of a cell's loops with its cluster and its output."""

from __future__ import annotations

import contextvars
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial

from msgspec.structs import replace

from mpreg_lab import terminal
from mpreg_lab.client.placement import Placements
from mpreg_lab.client.runs.run import Run, start_rerun
from mpreg_lab.cluster.dask import DaskCluster
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.errors import MpregError, RunError, RunFailedError
from mpreg_lab.notebook.clusters import AnyCluster, client_of, members
from mpreg_lab.notebook.output.placed_calls import watching_placed_calls
from mpreg_lab.stages.failures import (
    computed_in_notebook,
    is_computed,
    moved_steps,
    rest_until_failure,
    with_joined_lines,
)
from mpreg_lab.stages.kept_failures import KeptFailures
from mpreg_lab.stages.parsing import parse_workflow
from mpreg_lab.stages.running import NeedsNotebookError, NeedsOriginalError, NeedsSeedError
from mpreg_lab.stages.split_cell import Rests
from mpreg_lab.stages.splitter import Nodes
from mpreg_lab.stages.trials import on_trial, sets_generators
from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.cache_options import lookups_of, with_cache
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import map_steps, validate
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus
from mpreg_lab.workflow.stage_output import items_with_linked_excerpts, steps_in_turn, with_stages
from mpreg_lab.workflow.steps.blocks import changed_generators, generator_states
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.wrappers import name_of

from .cell_findings import cannot_be_sent

_AFTER_CANCEL_S = 5.0
"""How long a cell that was stopped waits for the output of the iterations that had their results."""
_SLOW_S = 1.0
"""A loop that ends sooner shows a mistake in its rest early enough."""
_EVERY_S = 0.05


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

    def share_files() -> bool:
        running = cluster()
        return running._shares_files if isinstance(running, DaskCluster) else isinstance(running, LocalCluster | None)

    return Nodes(cannot_be_sent, places, share_files)


def kept_result(run: Run, name: str) -> object:
    """Return the result of a step or fan-out. That of a stage lacks the items to which no link can lead."""
    record = run.record
    group = record.group(name)
    line = None if record.cell is None else record.cell.of(name)
    if group is None or line is None or not (line.is_temporary or line.is_reduced):
        return run._stored(name)
    wanted = {group.steps[-1], *(items_with_linked_excerpts(record, name) if line.is_reduced else ())}
    return [run._stored(step) if step in wanted else None for step in group.steps]


def cached_steps(cluster: AnyCluster, workflow: Workflow) -> set[StepName]:
    """Return the steps for which the cache has a current result."""

    def without_needless_waits(step: Step) -> Step:
        # A lookup fails for a step that always runs, and would not reach those that only wait for it.
        return replace(step, after=()) if step.after and not step.outdated_by_after else step

    submitter = client_of(cluster).submitter
    try:
        record = submitter.look_up(lookups_of(map_steps(submitter.cached(workflow), without_needless_waits)))
    except MpregError:  # The run itself reports it.
        return set()
    return {name for name, step in record.steps.items() if step.status.succeeded}


def without_stages(text: str, variables: Mapping[str, object], like: Workflow, *, cache: bool) -> Workflow:
    """Return the workflow of a cell of steps, whose arguments the notebook evaluates. A script needs their values."""
    terminal.say("The calls inside arguments have run once more, in the notebook, because a script needs their values")
    workflow = replace(parse_workflow(text, variables).workflow, name=like.name, keep=like.keep)
    return with_cache(workflow) if cache else workflow


class LoopFailures:
    """Lets a cell whose loops have stages fail where plain Python does, and about as early.

    Attributes:
        earlier: The run of a rest that has failed before any of its stages. The cell raises its error.
    """

    def __init__(self, rests: Rests = Rests(), placements: Placements | None = None) -> None:  # noqa: B008  # A tuple.
        self._rests = rests
        self._placements = placements or Placements()
        self._kept: KeptFailures | None = None
        self.earlier: Run | None = None

    @contextmanager
    def trying_first_items(self, run: Run) -> Iterator[None]:
        """While the cell waits in this context, cancel its run if a mistake in a rest would end it much later."""
        if not self._rests.repeatable:
            yield
            return
        over = threading.Event()

        def try_all() -> None:
            untried = list(map(StepName, self._rests.repeatable))
            failed: dict[StepName, Run] = {}
            while (untried or failed) and not over.wait(_SLOW_S):
                for name in [name for name in untried if _has_first_item(run.record, name)]:
                    untried.remove(name)
                    if (tried := _failure_for_first_item(run, name, self._rests.repeatable[name], over)) is not None:
                        failed[name] = tried
                for name, tried in failed.items():
                    if _only_waits_for(run, name):
                        # The last stages can end meanwhile. The rest then does not run again for its output.
                        if not _has_failed_above(run, name):
                            self.earlier = tried
                        run.cancel()
                        return

        thread = threading.Thread(
            target=contextvars.copy_context().run, args=(try_all,), name="mpreg-rests", daemon=True
        )
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()

    def output_until_failure(self, run: Run, name: StepName) -> str:
        """Return the output of a rest that has not run, as far as plain Python would have come."""
        try:
            if (rest := rest_until_failure(run, name)) is None:
                return ""
            timeout = None if run.status is RunStatus.FAILED else _AFTER_CANCEL_S
            shown = run._owner.look_up(validate(rest), timeout).result()
            shown.cell_has_output = True  # Its log records have their turns among those of the stages.
            shown.join()
        except MpregError as error:  # A node with results has been lost. The error of the run itself matters more.
            terminal.say(f"The output of the loop in line {run.cell[1][name]} is incomplete: {error}")
            return ""
        if _has_own_error(shown) and self.earlier is None and not _has_failed_above(run, name):
            self.earlier = shown
        return shown.record.table.printed.get(shown.record.steps[name]._key, "")

    def may_repeat(self, step: StepName) -> bool:
        """Return whether `continued` may give a failed step other output, for example by running its code again."""
        if self._kept is not None and step in self._kept.steps:
            return True
        return step in self._rests.joined or step in self._rests.moved or line_of(step) in self._rests.moved

    def continued(self, run: Run) -> Run | None:
        """Return the run that goes on with the cell, if steps have only failed because their lines were split."""
        rests = self._rests
        if self._kept is not None:
            self._kept.restore(run)  # The wait for a run can end before its callbacks do.
        if run.status is not RunStatus.FAILED or not (rests.moved or rests.joined):
            return None
        failures = {step.name: run.errors[step.name] for step in run.record.failed if step.fallback is None}
        apart = [name for name, error in failures.items() if isinstance(error, NeedsOriginalError)]
        lines = {rests.joined[name].name for name in apart}
        joined = {argument: rest for argument, rest in rests.joined.items() if rest.name in lines}
        failed = failures.keys() - apart
        others = failed.difference(*(moved_steps(run, name) for name in rests.moved))
        failed -= others
        with_result = self._computed_here(run, failed) if failed else None
        if with_result is None and (failed or not joined):
            return None
        others.update(step.name for step in run.record.failed if step.fallback is not None)
        kept = self._kept = KeptFailures(run, others) if others else None

        def changed(workflow: Workflow) -> Workflow:
            workflow = with_joined_lines(workflow if with_result is None else map_steps(workflow, with_result), joined)
            return self._placements.for_workflow(workflow) if joined and self._placements.places else workflow

        rerun, _ = start_rerun(run, True, None, False, None, changed, None if kept is None else kept.stand_in)
        if kept is not None:
            rerun.at_end(partial(kept.restore, rerun))  # After an interrupt, the cell does not come back here.
        return rerun

    def _computed_here(self, run: Run, failed: set[StepName]) -> Callable[[Step], Step] | None:
        """Call `computed_in_notebook`, and tell the user."""
        rests = self._rests
        # A value that the notebook has computed can fail too, if it cannot be sent.
        moved = [name for name in rests.moved if not is_computed(run, name)]
        with watching_placed_calls(self._placements, run.cell[0], vars(sys.modules["__main__"])):
            with_result = computed_in_notebook(run, failed, moved, rests.states)
        if with_result is None:
            return None
        drawing = {name for name in failed if isinstance(run.errors[name], NeedsSeedError)}
        # On threads, a call also sees the draws of other steps.
        numbers = {_number_of(name, run) for name in drawing} if changed_generators(rests.states) else set()
        if late := numbers & rests.overtaken:
            raise RunError(
                f"line {min(late)}: the calls inside the arguments have drawn out of turn, so the numbers would not "
                "follow the seed. Give this line a cell of its own",
                run=run,
            )
        overtaken = rests.overtaken.union(range(max(numbers, default=0)))
        self._rests = rests._replace(states=generator_states(rests.states), overtaken=overtaken)
        for first in [step for step in run.record.failed if step.name in failed and step.name not in drawing][:1]:
            assert first.failure is not None
            cause = line(f"{first.failure.type_name}: {first.failure.message}", 300)
            terminal.say(
                f"line {_number_of(first.name, run)}: the notebook has made the calls inside the arguments, "
                f"one after another, because they have failed on a node: {cause}"
            )
        return with_result


def error_of_user(error: Exception) -> Exception:
    """Return what a cell raises for the exception of its run. Calls that only needed the notebook do not count."""
    if not isinstance(error, RunFailedError):
        return error
    own = [each for each in error.exceptions if not isinstance(each, NeedsNotebookError)]
    return own[0] if len(own) == 1 else error


def _has_first_item(record: RunRecord, rest: StepName) -> bool:
    """Whether the stages of a rest have results for its first item, and some of their steps have not started."""
    assert record.cell is not None
    stages = record.cell.lines[rest].stages[0]
    steps = [record.steps[step] for step in steps_in_turn(record, stages)]
    is_waiting = any(step.status in (StepStatus.WAITING, StepStatus.QUEUED) for step in steps)
    return is_waiting and all(step.status.succeeded for step in steps[: len(stages)])


def _failure_for_first_item(run: Run, name: StepName, unused: frozenset[str], over: threading.Event) -> Run | None:
    """Run a rest for its first item, and return that run if it has failed."""
    try:
        rest = rest_until_failure(run, name, most_items=1)
        if rest is None or sets_generators(rest.step(name)):
            return None
        trial = map_steps(rest, lambda step: on_trial(step, unused))
        tried = run._owner.look_up(validate(trial), None).result()
    except MpregError:  # The rest itself will show it.
        return None
    while not tried.done and not over.wait(_EVERY_S):
        pass
    tried.cancel()
    if not tried.done or not _has_own_error(tried):
        return None
    # A text can name a variable too, as in `table.query("x > @limit")`.
    lacks_variable = any(f"{each!r} is not defined" in str(tried.exception) for each in unused)
    return None if lacks_variable else tried


def _has_own_error(rest: Run) -> bool:
    return rest.status is RunStatus.FAILED and not isinstance(rest.exception, MpregError)


def _only_waits_for(run: Run, rest: StepName) -> bool:
    """Whether the lines above a rest have ended, and no line runs besides its stages."""
    own = set(with_stages(run.record, [rest]))
    for name, step in list(run.record.steps.items()):
        is_above = _number_of(name, run) < _number_of(rest, run)
        if name not in own and not step.status.ended and (is_above or step.status is StepStatus.RUNNING):
            return False
    return True


def _has_failed_above(run: Run, rest: StepName) -> bool:
    failed = [step.name for step in run.record.failed if step.fallback is None]
    return any(_number_of(name, run) < _number_of(rest, run) for name in failed)


def _number_of(step: StepName, run: Run) -> int:
    """Return the line of a step. Those of a fan-out over a result were unknown when the cell was read."""
    lines = run.cell[1]
    return lines.get(step) or lines.get(line_of(step), 0)
