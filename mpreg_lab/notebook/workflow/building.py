"""Evaluates the expressions of a workflow cell, and builds its workflow for the cluster that will run it."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import partial
from types import CodeType, ModuleType
from typing import Any, NamedTuple

from msgspec.structs import replace

from mpreg_lab import runtime, terminal
from mpreg_lab.cells.workflows.argument_draws import ArgumentDraws
from mpreg_lab.cells.workflows.early_values import EarlyValues
from mpreg_lab.cells.workflows.notation import INNER, OUTERMOST, Nested, Script
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.syntax import WITH_ITEMS
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.runs.run_results import is_modified
from mpreg_lab.cluster.base_cluster import use_default_store
from mpreg_lab.engine.items.fan_outs import FanOutReader
from mpreg_lab.errors import NotationError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.clusters import AnyCluster, client_of, cluster_for, members, warn_of_other_functions
from mpreg_lab.notebook.display.run_display import importing_widgets
from mpreg_lab.notebook.earlier_runs import hint_for
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.output.cell_stages import cached_steps
from mpreg_lab.stages.review import watched_lines
from mpreg_lab.stages.skipped import SkippedStages
from mpreg_lab.stages.split_cell import Built, Rests, SplitCell
from mpreg_lab.support.remarks import WORTH_ADVICE_S, may_advise
from mpreg_lab.values.comparing.fingerprint import combined
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.view.formats.style import line, listed
from mpreg_lab.workflow.cache_options import every_step, with_cache
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.model import Ref, Workflow
from mpreg_lab.workflow.steps.containers import find
from mpreg_lab.workflow.steps.masking import Mask

from .options import with_jobs
from .reading import ReadCell, WorkflowCell

_SLOW_S = WORTH_ADVICE_S
"""If the arguments of a cell take longer than this, the calls in them are reported."""
_READS_KEYS = re.compile(r"\b(environ|getenv|getpass)\b")


class BuiltWorkflow(NamedTuple):
    """The workflow of a cell, which any magic can submit to its cluster."""

    read: ReadCell
    workflow: Workflow
    cluster: AnyCluster | None
    """None: the cell has done all its work in the notebook, or is a dry run that needs no cluster."""
    outcome: Outcome
    """Where the variables and the last value of the cell are after a run."""
    items: list[tuple[Run, str]]
    """The results that the cell uses as in `run["rows"]`."""
    evaluation_s: float
    early: EarlyValues
    scope: dict[str, Any]
    """See `Script.scope`."""
    rests: Rests = Rests()
    skipped_stages: SkippedStages | None = None


def build(read: ReadCell) -> BuiltWorkflow:
    """Build the workflow of a cell. This starts the automatic cluster if the steps need one and none is running."""
    cell, options = read.cell, read.cell.options
    begun_s = runtime.monotonic()
    evaluator = _Evaluator(read)
    with cell.watching_placed_calls(read.draft):
        script = evaluator.script()
    evaluation_s = runtime.monotonic() - begun_s

    split, workflow = _with_stages(read, script)
    cluster = _choose_cluster(read, workflow, script.outcome)
    built = BuiltWorkflow(
        read, workflow, cluster, script.outcome, evaluator.items, evaluation_s, evaluator.early, script.scope
    )
    if cluster is None:
        return built._replace(rests=split.rests()) if options.dry_run else built

    if options.cache or options.check or uses_cache(workflow, cluster):
        use_default_store(cluster.submitter)
    workflow, skipped = _for_cache(cell, split, workflow, cluster)
    if options.dry_run:
        return built._replace(workflow=workflow, rests=split.rests())
    workflow = with_jobs(workflow, cluster, options.jobs, threads=options.threads)
    return built._replace(workflow=workflow, rests=split.rests(), skipped_stages=skipped)


class _Evaluator:
    """Evaluates the expressions of a cell in the notebook."""

    def __init__(self, read: ReadCell) -> None:
        self._read = read
        self._draws = ArgumentDraws()
        self._evaluated: list[tuple[CodeType, dict[str, object]]] = []
        self.items: list[tuple[Run, str]] = []
        self.early = EarlyValues()

    def script(self) -> Script:
        """Return the steps of the cell, with the values of their arguments."""
        read, cell, options = self._read, self._read.cell, self._read.cell.options
        cell.lines = dict(read.draft.names)
        assigns = options.assign and not options.is_dry
        if assigns and not cell.has_own_variables:
            # Functions of the cell get the global variables of the notebook, so what they use must be there too.
            cell.variables.update({name: value for name, value in read.earlier.items() if name not in read.remote})
            taken = {name: source for name, source in read.origins.items() if name in read.earlier}
            cell_names(cell.variables).lineage.note_assigned(taken)
        waits = not (options.detach or options.is_dry)
        try:
            script = read.draft.build(
                self._evaluate,
                retries=settings.current.retries,
                backoff_s=settings.current.backoff,
                scope=cell.variables if assigns else None,
                is_dry=options.is_dry,
                prepare=partial(read.splitter.prepare, keep=options.keep, waits=waits, is_dry=options.is_dry),
                around=cell.above.running,
                early=self.early if waits else None,
                new_reader=FanOutReader,
            )
        except NotationError as error:
            if assigns and (skipped := read.draft.results_before(error.line)):
                terminal.say(f"Not assigned: {listed(skipped, 8)}. Line {error.line} has failed before any step ran")
            if hint := _hint_for_name(read, error):
                error.args = (hint,)
            # IPython keeps the exception, whose traceback refers to these copies of the notebook's variables.
            for _, names in self._evaluated:
                names.clear()
            raise
        # Functions that expressions define keep these dicts. With all variables of the notebook, they would also keep
        # all earlier runs. Not in `_evaluate`, because fan-outs are evaluated lazily.
        for code, names in self._evaluated:
            for helper in WITH_ITEMS, OUTERMOST, INNER:  # They refer to the cluster. The functions do not use them.
                names.pop(helper, None)
            for unused in names.keys() - {"__builtins__", "__name__", *mentions(code).names, *mentions(code).in_texts}:
                del names[unused]
        self._evaluated.clear()
        script.outcome.uses.drawn_here = self._draws.ended()
        cell.lines = dict(script.lines)
        return script

    def _evaluate(self, code: CodeType, local: Mapping[str, object]) -> object:
        names = {**self._read.earlier, **self._read.cell.variables, WITH_ITEMS: self._with_items, **local}
        self._evaluated.append((code, names))
        self._draws.before(code)
        # This evaluates the user's own expressions in their own notebook.
        return eval(code, names)  # noqa: S307

    def _with_items(self, variable: object, *keys: str) -> object:
        """Return the results of a run by key, as references if it ran on this cluster. Other values are unchanged."""
        return {key: self._result(variable, key) for key in keys} if isinstance(variable, Run) else variable

    def _result(self, run: Run, key: str) -> object:
        self.items.append((run, key))
        if key in run.constants:
            return run[key]
        cluster = self._read.cluster
        self._read.used.add(run, key)
        if cluster is None or not cluster.has_run(run):
            return run[key]
        modified = key in run.taken and is_modified(run[key], run.taken[key])
        return run[key] if modified else run.ref(key)


def _with_stages(read: ReadCell, script: Script) -> tuple[SplitCell, Workflow]:
    """Give the loops of a script their stages, and describe the cell for views and the cache."""
    cell, options, outcome = read.cell, read.cell.options, script.outcome
    outcome.uses.is_read_afterwards = True
    lines = watched_lines(read.draft, script, cell.variables)
    for step, parameters in outcome.joined_items.items():
        lines[step] = replace(lines[step], items=parameters)
    split = read.splitter.finish(script, lines)
    last = find(((outcome.last,),), Ref) if outcome.has_value else ()
    staged = split.build()
    assigns = options.assign and not options.is_dry
    described = CellLines(
        {},
        _identities_of(cell.text, options.name, outcome.names or staged[1]),
        tuple(dict.fromkeys(ref.step for ref in last)),
        shows_results=read.draft.is_notation and not assigns and not _READS_KEYS.search(cell.text),
        collected=tuple(dict.fromkeys(outcome.uses.collected)),
    )
    return split, _workflow_of(cell, staged, described)


def _workflow_of(cell: WorkflowCell, staged: Built, described: CellLines) -> Workflow:
    """Return the workflow of a script, with the name and the options of its cell. Secrets are masked."""
    script, lines = staged
    cell.lines = dict(script.lines)
    mask = Mask()
    for step, each in lines.items():
        lines[step] = replace(each, label=mask(each.label), below=mask(each.below), title=mask(each.title))
    described = replace(described, lines=lines)
    return replace(script.workflow, name=cell.options.name, keep=cell.options.keep, cell=described, watch=None)


def _identities_of(text: str, name: str, assigned: Iterable[str]) -> tuple[str, ...]:
    """Return `CellLines.identities`, which survive an edit and a restart. A copy continues from the original.

    Args:
        name: The name of its workflow, by which the user says which cells are the same. May be empty.
        assigned: Its variables. Without an id, a cell with the same ones is taken for an edit.
    """
    if name:
        return (f"cell named {name}",)
    by_text = f"cell with the text {combined(text.strip()).hex()}"
    if current_cell.cell_id:
        return f"cell {current_cell.cell_id}", by_text
    return f"cell with the names {combined(*sorted(assigned)).hex()}", by_text


def _choose_cluster(read: ReadCell, workflow: Workflow, outcome: Outcome) -> AnyCluster | None:
    """See `BuiltWorkflow.cluster`."""
    options = read.cell.options
    if options.dry_run:
        return cluster_for(workflow, read.cluster) if options.cache else read.cluster
    is_done = outcome.ran_here or (options.assign and bool(workflow.groups))
    if is_done and not options.check and not any(every_step(workflow)):
        return None
    with importing_widgets(options.notebook):
        cluster = cluster_for(workflow, read.cluster, options.jobs)
    for function in sorted(read.draft.undefined and read.draft.undefined & _functions(cluster)):
        options.notebook.say(
            f"{function!r} is a function of the cluster, but statements such as for and if call functions of "
            f"the notebook. Call it in a separate step, or write name = [{function}(x) for x in xs]"
        )
    if not options.threads:
        warn_of_other_functions(workflow, cluster, read.cell.variables)
    return cluster


def _for_cache(
    cell: WorkflowCell, split: SplitCell, workflow: Workflow, cluster: AnyCluster
) -> tuple[Workflow, SkippedStages | None]:
    """Apply `--cache`, and keep the stages that suit the results in the cache. Return the others too."""
    options, described = cell.options, workflow.cell
    assert described is not None
    if not split.has_stages or not (options.cache or uses_cache(workflow, cluster)):
        return with_cache(workflow) if options.cache else workflow, None

    def variant(staged: Built) -> Workflow:
        found = _workflow_of(cell, staged, described)
        return with_cache(found) if options.cache else found

    places, cell_id = cell_names(cell.variables).places, current_cell.cell_id or ""
    split.use_cache(places, cell_id, lambda staged: cached_steps(cluster, variant(staged)), is_dry=options.is_dry)
    complete = split.with_skipped_stages()
    skipped = None if complete is None else SkippedStages(variant(complete), cluster)
    return variant(split.build()), skipped


def uses_cache(workflow: Workflow, cluster: AnyCluster) -> bool:
    """Return whether the cluster or an option of a step turns the cache on."""
    return client_of(cluster).caches or any(step.cache for step in every_step(workflow))


# --- messages about the expressions -----------------------------------------------------------------------------------


def _hint_for_name(read: ReadCell, error: NotationError) -> str:
    """Return what to write if an expression lacks a function of the cluster or a step of an earlier run. Else ""."""
    missing = error.__cause__.name if isinstance(error.__cause__, NameError) else None
    if not missing:
        return ""
    asked = None if read.cell.options.dry_run else read.cluster
    nested = [call for call in read.draft.nested() if (call.root, call.line) == (missing, error.line)]
    if calls := _of_cluster(nested, asked):
        call = calls[-1]
        message = (
            f"{call.function!r} is a function of the cluster, but nested calls run in the "
            "notebook, which has no such name. Make it a separate step"
        )
        advice = read.draft.advice(call, {**read.cell.variables, **read.earlier})
        return "\n    ".join([f"{message}:", *advice]) if advice else message
    if not nested and missing in _functions(asked):
        if name := read.flow.local_argument(missing):
            return f"{missing!r} is a function of the cluster, but a node cannot send {name!r}. Give it plain data"
        message = f"{missing!r} is a function of the cluster, but expressions call functions of the notebook"
        return f"{message}. Call it in a separate step, and use its result here"
    return hint_for(missing, read.cell.variables, () if read.cluster is None else read.cluster.runs.records)


def say_what_ran_here(built: BuiltWorkflow, *, caches: bool) -> None:
    """Report calls in the notebook that were slow, bypass the cache in a fan-out, or the cluster could make."""
    draft, notebook = built.read.draft, built.read.cell.options.notebook
    if notebook.silent or built.cluster is None:
        return
    names = notebook.names
    nested = [call for call in draft.nested() if call.root in names]
    is_slow = built.evaluation_s > _SLOW_S
    if not is_slow:
        # `pd.DataFrame(...)` is usually an argument, even if the cluster has the function from an earlier step.
        own = [call for call in nested if not _is_of_library(names[call.root])]
        reported = {*_of_cluster(own, built.cluster), *(draft.nested(repeated=True) if caches and own else ())}
        nested = [call for call in own if call in reported]
    if not nested or not may_advise():
        return
    by_function: dict[str, Nested] = {}
    for call in nested:
        by_function.setdefault(call.function, call)
    first, *others = by_function.values()
    calls = listed([line(call.text) for call in by_function.values()], 3)
    ran = f"line {first.line}: {calls} ran here, in the notebook"
    if others:  # Which of them is slow is not known.
        notebook.say(f"{ran}. To run a call on the cluster, give it a line of its own")
        return
    advice = "".join(f"\n    {written}" for written in draft.advice(first, {**names, **built.read.earlier}))
    notebook.say(f"{ran}. To run it on the cluster, write:{advice}" if advice else ran)


def _is_of_library(value: object) -> bool:
    module = value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", "__main__")
    return module is None or is_library(module)  # Methods of built-in types have no module.


def _of_cluster(nested: list[Nested], cluster: AnyCluster | None) -> list[Nested]:
    """Return the nested calls whose function the cluster has. The cluster is only asked if there are nested calls."""
    functions = _functions(cluster) if nested else set()
    return [call for call in nested if call.function in functions]


def _functions(cluster: AnyCluster | None) -> set[str]:
    if cluster is None:
        return set()
    return {info.name for member in members(cluster) for info in member.functions}
