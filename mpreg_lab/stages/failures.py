"""What follows a failure in a statement with stages, so that its cell ends as plain Python would.

The rest runs for the items before the failed one, for its output and for an error of its own that comes first. Calls
that were moved out of the notebook may only have lacked its state, so the notebook makes them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import redirect_stderr, redirect_stdout
from functools import partial
from io import StringIO
from itertools import chain
from types import MappingProxyType
from typing import Any

from msgspec.structs import replace

from mpreg_lab.client.runs.run import Run
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.errors import NodeLostError, RemoteError, RoutingError, RunError, StepTimeoutError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref, Step, Workflow, follow, references, with_references
from mpreg_lab.workflow.plan import W, function_name, map_steps
from mpreg_lab.workflow.stage_output import steps_in_turn
from mpreg_lab.workflow.steps.blocks import (
    GENERATORS,
    LINKED_STAGES,
    STAGES,
    UNLESS_SEEDED,
    changed_generators,
    set_generators,
)

from .arguments import run_argument
from .running import NeedsNotebookError, NeedsSeedError, computed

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


def with_joined_lines(workflow: W, joined: Mapping[str, Step]) -> W:
    """Return a workflow in which some lines assemble their arguments themselves. See `Rests.joined`."""
    assert workflow.cell is not None
    rests = {rest.name: rest for rest in joined.values()}
    lines = dict(workflow.cell.lines)
    for argument, rest in joined.items():
        stages = lines[rest.name].stages + lines[argument].stages
        lines[rest.name] = replace(lines[rest.name], stages=stages, is_code=True, arguments={})
        lines[argument] = replace(lines[argument], stages=())

    def changed(step: Step) -> Step:
        if (rest := rests.get(step.name)) is not None:
            return replace(step, function=rest.function, args=rest.args, kwargs=rest.kwargs)
        return _with_result(step, None) if step.name in joined else step

    return replace(map_steps(workflow, changed), cell=replace(workflow.cell, lines=lines))


def moved_steps(run: Run, name: str) -> list[StepName]:
    """Return the steps whose calls the notebook would make for one of `Rests.moved`, in the order of plain Python."""
    record = run.record
    assert record.cell is not None
    if not record.cell.lines[name].stages and name in record.steps:  # It is a call inside an argument.
        return [StepName(name)]
    loops = record.cell.lines[name].stages or ((name,),)
    steps = [step for stages in loops for step in steps_in_turn(record, stages)]
    if record.cell.is_helper(name):  # The notebook would also evaluate what an argument has around the calls.
        steps.append(StepName(name))
    return steps


def computed_in_notebook(
    run: Run, failed: set[StepName], moved: Collection[str], states: Mapping[str, Any]
) -> Callable[[Step], Step] | None:
    """If some failed steps only have moved calls that have failed because they ran on nodes, make these here.

    Args:
        moved, states: See `Rests`.

    Returns:
        A function that gives the steps of these calls their results. None: the run has failed for another reason.

    Raises:
        Exception: If the calls fail here too, but for another item than on the nodes.
    """
    record = run.record
    assert record.cell is not None
    loops = {name: record.cell.lines[name].stages or ((name,),) for name in moved}
    steps = {name: moved_steps(run, name) for name in moved}
    # In `[f(g(n), h(n)) for n in ns]`, the draws of `g` and `h` take turns.
    for name, earlier in _fan_outs_of_one_line(run, moved, failed):
        loops[earlier] = ((*loops[earlier][0], name),)
        steps[earlier], steps[name] = steps_in_turn(record, loops[earlier][0]), []
    first = {name: next(step for step in steps[name] if step in failed) for name in moved if failed & {*steps[name]}}
    if not first or not failed.issubset(chain(*steps.values())):
        return None
    # Plain Python begins with the first item, so a trial of that one would only make its call twice.
    untried = {name: step for name, step in first.items() if step in (name, *steps[name][: len(loops[name][0])])}
    if not all(_needs_notebook(run, step, tries=name not in untried) for name, step in first.items()):
        return None
    set_generators(states)  # Calls on threads have drawn from the notebook's generators.
    results: dict[str, Any] = {}
    for name, step in first.items():
        error = run.errors[step]
        compute = partial(_results_in_turn, run, steps[name])
        if record.cell.lines[name].stages and _has_only_drawn(run, StepName(name), error):
            compute = partial(_results_in_turn, run, [each for each in steps[name] if each != name])
        elif record.cell.lines[name].stages:
            results |= dict.fromkeys([*steps[name], *chain(*loops[name])])
            compute = partial(_result_of_whole, run, StepName(name))
        may_fail_again = name in untried and not isinstance(error, NeedsNotebookError)
        found = _unless_it_raises(error, compute) if may_fail_again else compute()
        if found is None:
            return None
        results |= found
    drawn = changed_generators(states)

    def with_result(step: Step) -> Step:
        if step.name in results:
            return _with_result(step, results[step.name])
        for keyword in step.kwargs.keys() & {GENERATORS, UNLESS_SEEDED}:  # A later line continues these draws.
            if not record.steps[step.name].status.succeeded:
                now = {name: drawn.get(name, state) for name, state in step.kwargs[keyword].items()}
                step = replace(step, kwargs=step.kwargs | {keyword: now})
        return step

    return with_result


def _fan_outs_of_one_line(run: Run, moved: Collection[str], failed: set[StepName]) -> Iterator[tuple[str, str]]:
    """Yield each lifted argument with a failed step, except the first of its line, together with that first one."""
    first: dict[int, str] = {}
    for name in moved:
        group = run.record.group(name)
        if group is not None and not failed.isdisjoint(group.steps):
            earlier = first.setdefault(run.cell[1][group.steps[0]], name)
            if earlier != name:
                yield name, earlier


def _with_result(step: Step, result: object) -> Step:
    function = partial(computed, result)
    vars(function)["__name__"] = function_name(step)
    args = step.args[1:] if step.function == SENT_FUNCTION else step.args
    return replace(step, function=SENT_FUNCTION, args=(function, *args), **_UNCACHED)


def is_computed(run: Run, name: str) -> bool:
    """Whether a step or fan-out of a run has its results from `computed_in_notebook`."""
    first = run.record.members(StepName(name))[:1]
    return any(getattr(run.workflow.step(step).args[0], "func", None) is computed for step in first)


def _needs_notebook(run: Run, failed: StepName, *, tries: bool) -> bool:
    """Whether the call of a step may only have failed because it ran on a node."""
    error = run.errors[failed]
    if isinstance(error, NeedsNotebookError):
        return True
    if isinstance(error, NodeLostError | StepTimeoutError | RoutingError):  # The notebook must not crash or hang too.
        return False
    if not tries:
        return True
    step = run.workflow.step(failed)
    check = ChangeCheck({name: value for name, value in step.kwargs.items() if callable(value)}, process=False)
    # One item is enough to tell a bad input, and the user has already seen its output.
    with redirect_stdout(StringIO()), redirect_stderr(StringIO()):
        try:
            _result_of(run, step)
        except Exception:  # noqa: BLE001  # It is the user's function.
            return False
    for change in check.changes():
        message = f"{failed} fails on a node, and a second call in the notebook would change {change.name!r} twice"
        raise RunError(f"{message}. Run its line in a plain cell", step=failed, run=run) from error
    return True


def _unless_it_raises(known: Exception, compute: Callable[[], dict[str, Any]]) -> dict[str, Any] | None:
    """Return the results of calls. None: they raise an error that the run already has, with its output."""
    printed, warned = StringIO(), StringIO()
    try:
        with redirect_stdout(printed), redirect_stderr(warned):
            return compute()
    except Exception as error:
        if isinstance(known, RemoteError):
            is_known = known.type_name.rpartition(".")[2] == type(error).__name__
        else:
            is_known = type(known).__name__ == type(error).__name__ and str(error) in str(known)
        if not is_known:
            raise
        printed, warned = StringIO(), StringIO()
        return None
    finally:
        sys.stdout.write(printed.getvalue())
        sys.stderr.write(warned.getvalue())


def _has_only_drawn(run: Run, rest: StepName, error: Exception) -> bool:
    """Whether the notebook need only compute the stages of a rest, which then stays cached by their results."""
    is_assembled = run.workflow.step(rest).args[0].func is run_argument  # It may draw too.
    return isinstance(error, NeedsSeedError) and not is_assembled and run.template is None


def _results_in_turn(run: Run, steps: Iterable[StepName]) -> dict[str, Any]:
    results: dict[str, Any] = {}
    for step in steps:
        results[step] = _result_of(run, run.workflow.step(step), results)
    return results


def _result_of_whole(run: Run, rest: StepName) -> dict[str, Any]:
    return {rest: _result_of(run, _without_stages(run.workflow.step(rest)))}


def _without_stages(rest: Step) -> Step:
    """Return a rest that makes all calls itself."""
    keyword = STAGES if STAGES in rest.kwargs else LINKED_STAGES
    loops = [loop | {"items": [], "results": {}, "last": {}} for loop in rest.kwargs[keyword]]
    return replace(rest, kwargs=rest.kwargs | {keyword: loops})


def _result_of(run: Run, step: Step, known: Mapping[str, Any] = MappingProxyType({})) -> Any:
    """Call the function of a step in this process, and those of the stages whose results are released."""

    def value(ref: Ref) -> Any:
        source = ref.run or run
        if source is run and ref.step in known:
            return follow(known[ref.step], ref)
        line = None if source.record.cell is None else source.record.cell.of(ref.step)
        is_released = source is run and line is not None and line.is_temporary
        return follow(_result_of(run, run.workflow.step(ref.step)) if is_released else source[ref.step], ref)

    step = with_references(replace(step, after=()), value)
    return step.args[0](**step.kwargs)
