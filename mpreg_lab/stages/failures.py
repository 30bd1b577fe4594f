"""What follows a failure in a statement with stages, so that its cell ends as plain Python would.

The rest runs for the items before the failed one, for its output and for an error of its own that comes first. Calls
that were moved out of the notebook may only have lacked its state, so the notebook makes them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import redirect_stderr, redirect_stdout
from functools import partial
from io import StringIO
from itertools import chain
from typing import Any

from msgspec.structs import replace

from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import NodeLostError, RoutingError, StepTimeoutError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref, Step, Workflow, follow, references, with_references
from mpreg_lab.workflow.plan import function_name
from mpreg_lab.workflow.stage_output import steps_in_turn
from mpreg_lab.workflow.steps.blocks import LINKED_STAGES, STAGES

from .running import NeedsNotebookError, NeedsOriginalError, computed

_UNCACHED: dict[str, Any] = {"cache": False, "always_run": True}


def rest_until_failure(run: Run, name: StepName, *, most_items: int | None = None) -> Workflow | None:
    """Return a workflow with a rest that has not run, which stops at the first call without a result.

    None: plain Python would not have begun its loop either.

    Args:
        most_items: It also stops after so many items.
    """
    record = run.record
    assert record.cell is not None
    line = record.cell.lines[name]
    if name not in record.steps or record.steps[name].attempts:
        return None

    unused: set[StepName] = set()

    def has_result(step: StepName) -> bool:
        return step not in unused and (record.steps[step].status.succeeded or record.steps[step].fallback is not None)

    def earlier(ref: Ref) -> Any:
        if ref.run not in (None, run):
            return ref
        if not has_result(ref.step):
            return None
        found = run.ref(ref.step)
        return replace(ref, run=run) if type(found) is Ref else found

    step = run.workflow.step(name)
    turns = [steps_in_turn(record, stages) for stages in line.stages]
    pairs = list(zip(line.stages, turns, strict=True))
    of_stages = {each for steps in turns for each in steps}
    inputs = [ref.step for ref in references(step) if ref.run in (None, run) and ref.step not in of_stages]
    if not all(map(has_result, inputs)) or all(map(has_result, of_stages)):
        return None
    if most_items is not None:  # Their results need not travel.
        unused.update(each for stages, steps in pairs for each in steps[most_items * len(stages) :])
    keyword = STAGES if STAGES in step.kwargs else LINKED_STAGES
    loops = []
    for loop, (stages, steps) in zip(step.kwargs[keyword], pairs, strict=True):
        turn = next((turn for turn, each in enumerate(steps) if not has_result(each)), None)
        loops.append(loop if turn is None else loop | {"last": {}, "stop": divmod(turn, len(stages))})
    step = replace(step, kwargs=step.kwargs | {keyword: loops}, after=(), retries=0, **_UNCACHED)
    return Workflow([with_references(step, earlier)], cell=CellLines({name: replace(line, stages=())}))


def computed_in_notebook(run: Run, moved: Collection[str], lines: Mapping[str, Step]) -> Callable[[Step], Step] | None:
    """If only moved calls have failed, and only because they ran on nodes, make them in this process.

    Args:
        moved, lines: See `Rests`.

    Returns:
        A function that gives the steps of these calls their results. None: the run has failed for another reason.

    Raises:
        Exception: If the calls fail here too, but for another item than on the nodes.
    """
    record = run.record
    assert record.cell is not None
    failed = {step.name for step in record.failed if step.fallback is None}
    loops = {name: record.cell.lines[name].stages or ((name,),) for name in moved}
    steps = {name: [step for stages in loops[name] for step in steps_in_turn(record, stages)] for name in moved}
    for name in moved:
        if record.cell.is_helper(name):  # The notebook would also evaluate what an argument has around the calls.
            steps[name].append(StepName(name))
    first = {name: next(step for step in steps[name] if step in failed) for name in moved if failed & {*steps[name]}}
    if not first or not failed.issubset(chain(*steps.values())):
        return None
    if not all(_needs_notebook(run, step) for step in first.values()):
        return None
    results: dict[str, Any] = {}
    for name in first:
        if name in lines and isinstance(run.errors[first[name]], NeedsOriginalError):
            results |= dict.fromkeys([*steps[name], *chain(*loops[name])])
            results[lines[name].name] = _result_of(run, lines[name])
        elif record.cell.lines[name].stages:
            results |= dict.fromkeys([*steps[name], *chain(*loops[name])])
            results[name] = _result_of(run, _without_stages(run.workflow.step(name)))
        else:
            results |= {step: _result_of(run, run.workflow.step(step)) for step in steps[name]}

    def with_result(step: Step) -> Step:
        if step.name not in results:
            return step
        function = partial(computed, results[step.name])
        vars(function)["__name__"] = function_name(step)
        args = step.args[1:] if step.function == SENT_FUNCTION else step.args
        return replace(step, function=SENT_FUNCTION, args=(function, *args), **_UNCACHED)

    return with_result


def is_computed(run: Run, name: str) -> bool:
    """Whether a step or fan-out of a run has its results from `computed_in_notebook`."""
    first = run.record.members(StepName(name))[:1]
    return any(getattr(run.workflow.step(step).args[0], "func", None) is computed for step in first)


def _needs_notebook(run: Run, failed: StepName) -> bool:
    """Whether the call of a step has only failed because it ran on a node."""
    error = run.errors[failed]
    if isinstance(error, NeedsNotebookError):
        return True
    if isinstance(error, NodeLostError | StepTimeoutError | RoutingError):  # The notebook must not crash or hang too.
        return False
    # One item is enough to tell a bad input, and the user has already seen its output.
    with redirect_stdout(StringIO()), redirect_stderr(StringIO()):
        try:
            _result_of(run, run.workflow.step(failed))
        except Exception:  # noqa: BLE001  # It is the user's function.
            return False
    return True


def _without_stages(rest: Step) -> Step:
    """Return a rest that makes all calls itself."""
    keyword = STAGES if STAGES in rest.kwargs else LINKED_STAGES
    loops = [loop | {"items": [], "results": {}, "last": {}} for loop in rest.kwargs[keyword]]
    return replace(rest, kwargs=rest.kwargs | {keyword: loops})


def _result_of(run: Run, step: Step) -> Any:
    """Call the function of a step in this process, and those of the stages whose results are released."""

    def value(ref: Ref) -> Any:
        source = ref.run or run
        line = None if source.record.cell is None else source.record.cell.of(ref.step)
        is_released = source is run and line is not None and line.is_temporary
        return follow(_result_of(run, run.workflow.step(ref.step)) if is_released else source[ref.step], ref)

    step = with_references(replace(step, after=()), value)
    return step.args[0](**step.kwargs)
