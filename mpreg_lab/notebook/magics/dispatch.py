"""What the magics do, and the cells of %%mpreg_workflow and %%mpreg_functions. `extension.py` registers them."""

from __future__ import annotations
import __future__

import ast
import contextlib
import io
import re
import tokenize
import traceback
import weakref
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from importlib.machinery import ModuleSpec
from itertools import chain
from types import CodeType, ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from mpreg_lab import runtime, terminal
from mpreg_lab.cells.workflows.argument_draws import ArgumentDraws
from mpreg_lab.cells.workflows.notation import Draft, Nested, parse
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.rewriting import import_ahead
from mpreg_lab.cells.workflows.syntax import WITH_ITEMS
from mpreg_lab.client.cache.outdated import mark_outdated
from mpreg_lab.client.cache.prediction import Prediction
from mpreg_lab.client.calls.advice import advise
from mpreg_lab.client.history import Runs
from mpreg_lab.client.loop.cookie_watch import CookieWatch
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.runs.run_results import is_modified
from mpreg_lab.earlier_cells import seeded_generators
from mpreg_lab.engine.displays import displays_in_output
from mpreg_lab.engine.output import failure
from mpreg_lab.engine.program import program
from mpreg_lab.errors import MagicError, MpregError, NotationError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.clusters import (
    AnyCluster,
    Notebook,
    client_of,
    cluster_for,
    has_only_threads,
    members,
    running_cluster,
)
from mpreg_lab.notebook.command_line import PARAMETERS, Command, Parameter, in_columns, signed, typed_line
from mpreg_lab.notebook.display.run_display import WorkflowPreview, importing_widgets, shown_if_slow, watch
from mpreg_lab.notebook.earlier_runs import UsedResults, hint_for, item_of, names_of_cell, variable_of
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.kernel.shell import notebook_shell
from mpreg_lab.notebook.lineage.cell_names import BuiltCell, cell_names
from mpreg_lab.notebook.lineage.changed_inputs import check_cells
from mpreg_lab.notebook.lineage.executions import Execution, upstream
from mpreg_lab.notebook.lineage.remote_names import RemoteNames
from mpreg_lab.notebook.output import kept_output
from mpreg_lab.notebook.output.cell_findings import cannot_be_sent
from mpreg_lab.notebook.output.cell_stages import LoopFailures, cached_steps, nodes_of, without_stages
from mpreg_lab.notebook.output.errors import displayed_as, error_lines, interrupt_lines
from mpreg_lab.notebook.parallel.magic import PARALLEL, run_as_magic
from mpreg_lab.notebook.run_without_steps import RunWithoutSteps
from mpreg_lab.notebook.workflow.cell_clock import CellClock
from mpreg_lab.notebook.workflow.cell_identity import identities_of
from mpreg_lab.notebook.workflow.cell_jobs import can_use_threads, check_jobs, threads_of, with_jobs
from mpreg_lab.stages.review import find_notices, watched_lines
from mpreg_lab.stages.skipped import SkippedStages
from mpreg_lab.stages.split_cell import Built, SplitCell
from mpreg_lab.stages.splitter import Splitter
from mpreg_lab.support.parsing import parse_module
from mpreg_lab.support.remarks import Advice, Note, may_advise, noting_doubts
from mpreg_lab.support.timed_output import is_in_nbval
from mpreg_lab.types import StepName
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.imported_notebooks import is_imported_notebook
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.view.formats.style import duration, line, listed
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.cache_options import every_step, with_cache
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.model import Keep, Ref, Workflow
from mpreg_lab.workflow.plan import with_earlier_results
from mpreg_lab.workflow.record import RunRecord, RunStatus
from mpreg_lab.workflow.review import Review, Watch, with_review
from mpreg_lab.workflow.steps.containers import find
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices
from mpreg_lab.workflow.steps.step_options import CELL_OPTIONS, signature
from mpreg_lab.workflow.steps.text import plain as plain_text

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

_SLOW_S = 0.5
"""If the arguments of a cell take longer than this, the calls in them are reported."""
_FUTURE = re.compile(r"^\s*from __future__ import .*\bannotations\b", re.MULTILINE)
_CACHE_OPTION = re.compile(r"\bcache\s*\(|\|\s*cache\b")
_READS_KEYS = re.compile(r"\b(environ|getenv|getpass)\b")


class WorkflowCell:
    """A cell with a workflow, without its first line.

    Args:
        stays: Why its statements must all run in the notebook. Empty: they need not.
        continues: The cell whose remaining lines it has. None: it is a whole cell.
    """

    _splitter: Splitter
    _split: SplitCell

    def __init__(self, notebook: Notebook, text: str, stays: str = "", continues: BuiltCell | None = None) -> None:
        self._continues = continues
        self.doubts = [] if continues is None else continues.doubts
        """See `BuiltCell.doubts`."""
        self._origins: dict[str, Execution] = {}
        """Where the names come from that it uses from other cells."""
        self._items: list[tuple[Run, str]] = []
        """The results that it uses as in `run["rows"]`."""
        self._notebook = notebook
        # Replace the line of the magic by an empty line, so that errors contain the line numbers of the cell.
        self._text = "\n" + text
        self._stays = stays
        self._on_threads = False
        self._has_cache_flag = False
        self._began_at = runtime.time()
        self._lines: Mapping[StepName, int] = {}
        self._cluster: AnyCluster | None = None
        self._used = UsedResults()
        self._earlier: dict[str, Any] = {}
        """The values of the names that it uses from earlier workflow cells."""
        self._out_of_order: set[str] = set()
        self._read: set[str] = set()
        self._outcome = Outcome()
        self._outdated: list[str] = []
        """See `BuiltCell.outdated`."""
        self._build_s = 0.0
        self._draws = ArgumentDraws()
        self._skipped_stages: SkippedStages | None = None
        self._evaluated: list[tuple[CodeType, dict[str, object]]] = []

    def run(
        self,
        name: str = "",
        *,
        cluster: str | None = None,
        out: str | None = None,
        assign: bool = False,
        no_assign: bool = False,
        timeout: float | None = None,
        keep: Keep = "all",
        detach: bool = False,
        cache: bool = False,
        dry_run: bool = False,
        plain: bool = False,
        check: bool = False,
        sample: float | None = None,
        jobs: int | None = None,
        threads: bool = False,
    ) -> object:
        """Run the workflow in the cell, and show it.

        Args:
            name: The name of the workflow in views
            out: Keep the run in this variable, even if it fails
            assign: Assign the results to variables of the notebook, as a plain cell does
            no_assign: Do not assign the results, even after `%mpreg config assign on`
            cache: Run only the steps that are outdated
            dry_run: Check and draw the workflow, but do not run it. With the cache, show which steps are outdated
            plain: Show the run as text
            check: Compute the cached steps again, and name those whose results differ. The functions really run
            sample: With --check, check only N steps, chosen at random. An N below 1 is a fraction of the steps
            jobs: Run at most N steps at once. -2 uses all processors but one
            threads: Run the steps on threads, for steps that wait for a service
        """
        check_jobs(jobs, threads=threads)
        self._on_threads = threads
        self._has_cache_flag = cache or check
        if check and dry_run:
            raise MagicError("%%mpreg_workflow: --check runs the functions, and --dry-run does not. Use one of them")
        if sample is not None and not check:
            raise MagicError("%%mpreg_workflow: --sample chooses the steps of a check. Add --check")
        if assign and no_assign:
            raise MagicError("%%mpreg_workflow: --assign and --no-assign contradict each other. Use one of them")
        assign = assign or (settings.current.assign == "on" and not no_assign)
        notebook = self._notebook._replace(plain=plain or self._notebook.plain)
        with self._without_traceback():
            draft = self._parse(cluster, assign=assign)
            if draft.is_empty:
                self._keep_without_steps(name, out)
                return None
            for doubt in self._splitter.doubts:
                _say_doubt(doubt)
            if dry_run:
                checked = self._dry_run(draft, name, keep, cluster, cache=cache)
                if not notebook.silent and self._cluster is not None:
                    self._say_what_ran_here(draft, self._cluster, caches=isinstance(checked, Prediction))
                if out:
                    notebook.names[out] = checked
                return checked
            self._cluster = self._running_cluster(cluster)
            try:
                waits = not (detach or check)
                workflow = self._build(draft, name, keep, is_dry=check, assign=assign and not check, waits=waits)
            except NotationError as error:
                raise self._advised(error, draft, self._cluster) from error.__cause__
            is_done = self._outcome.ran_here or (assign and bool(workflow.groups))
            if is_done and not check and not any(every_step(workflow)):
                empty = self._outcome.end_without_steps()
                notebook.names.update(empty if assign else {})
                cell_names(notebook.names).add(self._built(name, assign, None), None)
                cell_names(notebook.names).update()
                self._keep_without_steps(name, out)
                return self._outcome.last if self._outcome.has_value else None
            with importing_widgets(notebook):
                target = self._cluster = cluster_for(workflow, self._cluster)
            for function in sorted(draft.undefined and draft.undefined & _functions(target)):
                notebook.say(
                    f"{function!r} is a function of the cluster, but statements such as for and if call functions of "
                    f"the notebook. Call it in a separate step, or write name = [{function}(x) for x in xs]"
                )
            workflow = self._for_cache(workflow, target, cache=cache, is_dry=check)
            rests = self._split.rests()
            del self._split  # It has all variables of the notebook.
            workflow = with_jobs(workflow, target, jobs, threads=threads)
            if check:
                found = target.check_cache(workflow, sample=sample, timeout=timeout or settings.current.timeout)
                if out:
                    notebook.names[out] = found
                return found
            preview = WorkflowPreview(workflow)
            outdated = self._outdated_inputs(workflow, target)
            built = self._built(name, assign, weakref.ref(target.runs))
            built.resumes = assign and not detach
            if not notebook.silent:
                self._say_what_ran_here(draft, target, caches=cache or client_of(target).caches)
            out = out or settings.current.variable
        run = None
        cookies = self._watching_cookies(workflow, target, waits=not detach)
        review = Review(partial(find_notices, self._outcome, notebook.names), tuple(self.doubts), is_displayed=True)
        reviewed = with_review(review)
        reviewed.removing = self._outcome.uses.removing()
        reviewed.filling = self._outcome.uses.filling()
        workflow = msgspec.structs.replace(workflow, watch=reviewed)
        with (
            program,
            cookies,
            _holding_open(review, waits=not detach),
            contextlib.nullcontext() if detach else displays_in_output(),
        ):
            try:
                with self._without_traceback(), shown_if_slow(notebook, preview, out) as shown:
                    clock = CellClock(self._began_at)
                    run = target.submit(workflow, timeout=timeout or settings.current.timeout)
                    clock.note_submitted(self._read, notebook.names)
                run.record.start_s = max(0.0, (run.record.began_at or 0.0) - self._began_at)
                mark_outdated(run, outdated)
                run.constants = self._outcome.values
                if self._skipped_stages is not None:
                    run._run_with_stage = self._skipped_stages.run_with
                if rests.moved and draft.has_only_steps:
                    known = {**self._earlier, **notebook.names}
                    used = {name: known[name] for name in self._read & known.keys()}
                    like = Workflow((), name=name, keep=keep)
                    run._without_stages = partial(without_stages, self._text, used, like, cache=cache)
                cell_names(notebook.names).add(built, run)
            except KeyboardInterrupt:
                if run is not None:
                    run.cancel()
                raise
            cell = self._text, self._lines
            watched = watch(notebook, run, out, detach=detach, cell=cell, shown=shown, loops=LoopFailures(rests))
        if built.rest is not None:
            options: dict[str, Any] = {"cluster": cluster, "out": out, "timeout": timeout, "keep": keep, "cache": cache}
            return self._resume(built, run, name, plain=plain, jobs=jobs, threads=threads, **options)
        has_lost = not notebook.silent and clock.advise(run)
        if not (notebook.silent or has_lost or threads):  # The remedies are clusters, which --threads would not use.
            may_use_threads = not jobs and can_use_threads(workflow, target)
            advise(run.record, may_use_threads=may_use_threads, in_magic=True)
        return watched

    def _keep_without_steps(self, name: str, out: str | None) -> None:
        """Give the variable of `-o` the values of a cell that has no steps. It would keep the run of another cell."""
        out = out or settings.current.variable
        if not out or self._continues is not None or out in self._outcome.names:
            return
        record = RunRecord(name=name, began_at=self._began_at)
        record.end(RunStatus.DONE, runtime.time() - self._began_at)
        record.add_notices(as_notices(NoticeKind.CODE, self.doubts))
        record.add_notices(as_notices(NoticeKind.OUTDATED, self._outdated))
        self._notebook.names[out] = RunWithoutSteps(record, self._outcome, self._text)

    def _built(self, name: str, assigns: bool, history: weakref.ref[Runs] | None) -> BuiltCell:
        """Return the cell as later cells know it, and warn of the outdated names that it uses."""
        execution = self._execution(name, assigns) if self._continues is None else self._continues.execution
        return BuiltCell(self._outcome, assigns, history, self._out_of_order, execution, self.doubts, self._outdated)

    def _execution(self, name: str, assigns: bool) -> Execution:
        variables = self._notebook.names
        names = cell_names(variables)
        lineage = names.lineage
        in_functions = {used for use in self._outcome.uses.statements for used in use.names}
        passed = lineage.read_workflow(self._text, assigns=assigns)
        origins = names.origins((in_functions | passed.reads) - self._outcome.names.keys(), ()) | self._origins
        # A lambda in a loop mentions the loop's variable, but never sees its value from an earlier cell.
        of_loops = {used for used, write in passed.writes.items() if write.kind == "item"} - passed.reads
        written = {(used, source): repr(used) for used, source in origins.items() if used not in of_loops}
        for run, key in self._items:
            # A run that was kept from an earlier execution is used on purpose, so it is not outdated.
            if (source := lineage.execution_of(run)) is not None and source is source.cell.latest:
                written[key, source] = item_of(variable_of(run, variables) or "run", key)
        number = current_cell.number(variables)
        execution = lineage.begin(self._text, name, number, self._outcome.names, written, passed)
        check_cells(lineage, upstream(execution), variables, only_files=True)
        found = [(lineage.execution_of(run), step) for (run, step), why in self._used.reasons.items() if why]
        said = {(source, step) for source, step in found if source is not None and lineage.can_ask_cache(source)}
        by_cause: dict[str, list[str]] = {}
        for used, source in filter(written.__contains__, execution.inputs):
            if (source, source.steps.get(used, used)) not in said and (why := lineage.why_outdated(used, source)):
                by_cause.setdefault(why, []).append(line(written[used, source]))
        # nbval would fail the notebooks of earlier releases.
        for why, outdated in () if is_in_nbval() else by_cause.items():
            self._say_outdated(f"{listed(outdated, 8)} {'are' if len(outdated) > 1 else 'is'} outdated: {why}")
        return execution

    def _say_outdated(self, text: str) -> None:
        self._outdated.append(text)
        terminal.highlight(text)

    @contextlib.contextmanager
    def _watching_cookies(self, workflow: Workflow, target: AnyCluster, *, waits: bool) -> Iterator[None]:
        """Warn if the cookies of a client will make cached steps call a service again."""
        names = self._notebook.names
        used = sorted(self._read & names.keys()) if _uses_cache(workflow, target) else []
        cookies = CookieWatch({name: names[name] for name in used}, waits=waits)
        for text in cookies.warnings:
            terminal.say(text)
        try:
            yield
        finally:
            cookies.end()

    def _resume(self, built: BuiltCell, run: Run, name: str, **options: Any) -> object:
        """Run the lines that are left after a value could not leave its node, and return the value of the cell."""
        rest = built.rest
        assert rest is not None
        reason = f"line {rest.line} must run once more, because its value cannot be sent from the node"
        in_notebook = WorkflowCell(self._notebook, rest.in_notebook[1:], reason, built)
        value = in_notebook.run(assign=True, cluster=options["cluster"])
        if rest.on_nodes.strip():
            ending = "" if rest.has_last else "\npass"
            value = WorkflowCell(self._notebook, rest.on_nodes[1:] + ending, "", built).run(
                name, assign=True, **options
            )
        return value if rest.has_last else self._outcome.value(run.__getitem__)

    def _running_cluster(self, wanted: str | None) -> AnyCluster | None:
        """Return the cluster of the cell. None: it names none, and none is running."""
        cluster = running_cluster(self._notebook, wanted)
        return threads_of(cluster) if self._on_threads else cluster

    def _parse(self, cluster: str | None, *, assign: bool) -> Draft:
        names = self._notebook.names
        import_ahead(self._text, names)
        mentioned = names_of_cell(self._text, names)
        self._read = mentioned.read
        remote = RemoteNames(lambda: None if assign or self._on_threads else self._running_cluster(cluster))
        self._earlier = cell_names(names).values_for(mentioned, self._used, remote)
        self._origins = cell_names(names).origins(mentioned.read, self._earlier)
        self._out_of_order = (mentioned.assigned & mentioned.read) - self._earlier.keys()
        return remote.parse(
            lambda: self._draft(cluster, assign=assign), self._earlier, lambda name: self._splitter.reads(name)
        )

    def _draft(self, cluster: str | None, *, assign: bool) -> Draft:
        names = self._notebook.names
        namespace = {**names, **self._earlier} if self._earlier else names

        def unsendable(value: object, is_argument: bool) -> bool:
            # The reader cannot see what the functions in a notebook of import-ipynb change, because that is no module.
            is_opaque = type(value) is ModuleSpec and is_imported_notebook(value)
            if not is_opaque and not cannot_be_sent(value):
                return False
            # Functions on threads use their global variables without copies.
            return is_argument or not (self._on_threads or has_only_threads(self._running_cluster(cluster)))

        earlier = self._earlier.keys()
        draft = parse(
            self._text,
            namespace,
            assigns=assign,
            earlier=earlier,
            unsendable=unsendable,
            stays=self._stays,
            defers_annotations=_defers_annotations(names, self._text),
            seeded=seeded_generators(namespace),
            has_stages=True,
            may_be_cached=self._may_be_cached(cluster),
        )
        self._splitter = Splitter(draft, namespace, nodes_of(lambda: self._cluster, namespace))
        return draft

    def _may_be_cached(self, wanted: str | None) -> bool:
        """Return whether a flag, an option or the cluster can turn the cache on. The steps are not known yet."""
        if self._has_cache_flag or _CACHE_OPTION.search(self._text):
            return True
        try:
            cluster = running_cluster(self._notebook, wanted)
        except MpregError:  # A run reports that later, and a dry run needs no cluster.
            return False
        return cluster is not None and client_of(cluster).caches

    def _dry_run(
        self, draft: Draft, name: str, keep: Keep, cluster: str | None, *, cache: bool
    ) -> Prediction | WorkflowPreview:
        """Return which steps are outdated if some use the cache. Other workflows need no cluster."""
        with contextlib.nullcontext() if cache else contextlib.suppress(MpregError):
            self._cluster = self._running_cluster(cluster)
        workflow = self._build(draft, name, keep, is_dry=True)
        if cache:
            self._cluster = cluster_for(workflow, self._cluster)
        target = self._cluster
        if target is None:
            return WorkflowPreview(workflow)
        workflow = self._for_cache(workflow, target, cache=cache, is_dry=True)
        if self._outdated_inputs(workflow, target) or cache or _uses_cache(workflow, target):
            return target.outdated(workflow)
        return WorkflowPreview(workflow)

    def _for_cache(self, workflow: Workflow, target: AnyCluster, *, cache: bool, is_dry: bool) -> Workflow:
        """Return a workflow with the option `--cache`, and with the stages that suit the results in the cache."""
        if self._split.has_stages and (cache or _uses_cache(workflow, target)):

            def cached(built: Built) -> set[StepName]:
                variant = self._workflow_of(built, workflow)
                return cached_steps(target, with_cache(variant) if cache else variant)

            places = cell_names(self._notebook.names).places
            self._split.use_cache(places, current_cell.cell_id or "", cached, is_dry=is_dry)
            if (skipped := self._split.with_skipped_stages()) is not None:
                staged = self._workflow_of(skipped, workflow)
                self._skipped_stages = SkippedStages(with_cache(staged) if cache else staged, target)
            workflow = self._workflow_of(self._split.build(), workflow)
        return with_cache(workflow) if cache else workflow

    def _outdated_inputs(self, workflow: Workflow, cluster: AnyCluster) -> dict[StepName, CacheNote]:
        """Say which results of earlier runs are outdated. Return why, by their names in the run of the workflow."""
        texts, notes = self._used.check(client_of(cluster), self._notebook.names)
        lineage = cell_names(self._notebook.names).lineage
        lineage.note_changes(self._used.reasons)
        for text, run in zip(texts, [run for (run, _), why in self._used.reasons.items() if why], strict=True):
            # The header has one alert for it: it calls the cell outdated if the run is that of another cell.
            if (source := lineage.execution_of(run)) is None:
                terminal.warn(text)
            elif lineage.can_ask_cache(source) or current_cell.request.is_of_program:  # Saved outputs have it.
                self._say_outdated(text)
        inputs = with_earlier_results(workflow)[1] if notes else {}
        return {name: notes[source] for name, source in inputs.items() if source in notes}

    # --- helpers ---

    @contextlib.contextmanager
    def _without_traceback(self) -> Any:
        try:
            yield
        except (MpregError, KeyboardInterrupt) as error:
            raise displayed_as(error, error_lines(error, self._text, self._lines)) from None

    def _build(
        self, draft: Draft, name: str, keep: Keep, *, is_dry: bool, assign: bool = False, waits: bool = False
    ) -> Workflow:
        self._lines, begun_s = dict(draft.names), runtime.monotonic()
        scope = None
        if assign:
            # Functions of the cell get the global variables of the notebook, so what they use must be there too.
            scope = self._notebook.names
            scope.update(self._earlier)
            taken = {used: source for used, source in self._origins.items() if used in self._earlier}
            cell_names(scope).lineage.note_assigned(taken)
        try:
            script = draft.build(
                self._evaluate,
                retries=settings.current.retries,
                backoff_s=settings.current.backoff,
                scope=scope,
                is_dry=is_dry,
                prepare=partial(self._splitter.prepare, keep=keep, waits=waits, is_dry=is_dry),
            )
        except NotationError as error:
            if isinstance(error.__cause__, NameError) and (missing := error.__cause__.name):
                records = () if self._cluster is None else self._cluster.runs.records
                if hint := hint_for(missing, self._notebook.names, records):
                    error.args = (hint,)
            if assign and (skipped := draft.results_before(error.line)):
                terminal.say(f"Not assigned: {listed(skipped, 8)}. Line {error.line} has failed before any step ran")
            # IPython keeps the exception, whose traceback refers to these copies of the notebook's variables.
            for _, names in self._evaluated:
                names.clear()
            raise
        # Functions that expressions define keep these dicts. With all variables of the notebook, they would also keep
        # all earlier runs. Not in `_evaluate`, because fan-outs are evaluated lazily.
        for code, names in self._evaluated:
            del names[WITH_ITEMS]  # It refers to the cluster. The functions do not use it.
            for unused in names.keys() - {"__builtins__", "__name__", *mentions(code).names, *mentions(code).in_texts}:
                del names[unused]
        self._evaluated.clear()
        self._outcome = script.outcome
        script.outcome.uses.drawn_here = self._draws.last_lines()
        self._lines, self._build_s = dict(script.lines), runtime.monotonic() - begun_s
        lines = watched_lines(draft, script, self._notebook.names)
        for step, parameters in script.outcome.joined_items.items():
            lines[step] = msgspec.structs.replace(lines[step], items=parameters)
        self._split = self._splitter.finish(script, lines)
        del self._splitter  # It refers to this object, whose results would stay until a garbage collection.
        last = find(((script.outcome.last,),), Ref) if script.outcome.has_value else ()
        built = self._split.build()
        cell = CellLines(
            {},
            identities_of(self._text, name, script.outcome.names or built[1]),
            tuple(dict.fromkeys(ref.step for ref in last)),
            shows_results=draft.has_only_steps and not assign and not _READS_KEYS.search(self._text),
            collected=tuple(dict.fromkeys(script.outcome.uses.collected)),
        )
        return self._workflow_of(built, Workflow((), name=name, keep=keep, cell=cell))

    def _workflow_of(self, built: Built, like: Workflow) -> Workflow:
        """Return the workflow of a script, with the name, the options and the cell of another one."""
        script, lines = built
        self._lines = dict(script.lines)
        mask = Mask()
        for step, each in lines.items():
            texts = {"label": mask(each.label), "below": mask(each.below), "title": mask(each.title)}
            lines[step] = msgspec.structs.replace(each, **texts)
        assert like.cell is not None
        cell = msgspec.structs.replace(like.cell, lines=lines)
        removing = script.outcome.uses.removing()
        of_lookups = Watch(removing=removing, filling=script.outcome.uses.filling()) if removing else None
        return msgspec.structs.replace(script.workflow, name=like.name, keep=like.keep, cell=cell, watch=of_lookups)

    def _advised(self, error: NotationError, draft: Draft, cluster: AnyCluster | None) -> NotationError:
        """Add a suggestion to the error if a function of the cluster was called in the notebook."""
        missing = error.__cause__.name if isinstance(error.__cause__, NameError) else None
        nested = [call for call in draft.nested() if (call.root, call.line) == (missing, error.line)]
        for call in _of_cluster(nested, cluster):
            message = (
                f"{call.function!r} is a function of the cluster, but nested calls run in the "
                "notebook, which has no such name. Make it a separate step"
            )
            advice = draft.advice(call, {**self._notebook.names, **self._earlier})
            error.args = ("\n    ".join([f"{message}:", *advice]) if advice else message,)
        if missing is not None and not nested and missing in _functions(cluster):
            message = f"{missing!r} is a function of the cluster, but expressions call functions of the notebook"
            error.args = (f"{message}. Call it in a separate step, and use its result here",)
        return error

    def _say_what_ran_here(self, draft: Draft, cluster: AnyCluster, *, caches: bool) -> None:
        """Report calls in the notebook that were slow, bypass the cache in a fan-out, or the cluster could make."""
        names = self._notebook.names
        nested = [call for call in draft.nested() if call.root in names]
        is_slow = self._build_s > _SLOW_S
        if not is_slow:
            # `pd.DataFrame(...)` is usually an argument, even if the cluster has the function from an earlier step.
            own = [call for call in nested if not _is_of_library(names[call.root])]
            reported = {*_of_cluster(own, cluster), *(draft.nested(repeated=True) if caches and own else ())}
            nested = [call for call in own if call in reported]
        if not nested or not may_advise():
            return
        if is_slow:
            self._notebook.say(f"The arguments took {duration(self._build_s)} before the run, one after another:")
        first = {call.function: call for call in reversed(nested)}
        for call in reversed(first.values()):
            advice = "".join(f"\n    {written}" for written in draft.advice(call, {**names, **self._earlier}))
            ran = f"line {call.line}: {line(call.text)} ran here, in the notebook"
            self._notebook.say(f"{ran}. To run it on the cluster, write:{advice}" if advice else ran)

    def _evaluate(self, code: CodeType, local: Mapping[str, object]) -> object:
        names = {**self._earlier, **self._notebook.names, WITH_ITEMS: self._with_items, **local}
        self._evaluated.append((code, names))
        self._draws.before(code)
        # This evaluates the user's own expressions in their own notebook.
        return eval(code, names)  # noqa: S307

    def _with_items(self, variable: object, *keys: str) -> object:
        """Return the results of a run by key, as references if it ran on this cluster. Other values are unchanged."""
        return {key: self._result(variable, key) for key in keys} if isinstance(variable, Run) else variable

    def _result(self, run: Run, key: str) -> object:
        self._items.append((run, key))
        if key in run.constants:
            return run[key]
        cluster = self._cluster
        self._used.add(run, key)
        if cluster is None or not cluster.has_run(run):
            return run[key]
        modified = key in run.taken and is_modified(run[key], run.taken[key])
        return run[key] if modified else run.ref(key)


@contextlib.contextmanager
def _holding_open(review: Review, *, waits: bool) -> Iterator[None]:
    """Let the store wait for the notices that arise when a cell assigns its variables."""
    review.is_open = waits
    try:
        yield
    finally:
        review.is_open = False


def _say_doubt(text: str) -> None:
    """Show a message of the translation."""
    if not isinstance(text, Advice | Note):
        terminal.warn(text)
    elif isinstance(text, Note) or may_advise():
        terminal.say(text)


def _uses_cache(workflow: Workflow, cluster: AnyCluster) -> bool:
    return client_of(cluster).caches or any(step.cache for step in every_step(workflow))


def _defers_annotations(names: Mapping[str, Any], text: str) -> bool:
    """Whether a cell has imported `annotations` from `__future__`. IPython keeps that for all later cells."""
    if "get_ipython" not in names:
        return False
    compiler, flag = names["get_ipython"]().compile, __future__.annotations.compiler_flag
    if _FUTURE.search(text):
        compiler.flags |= flag
    return bool(compiler.flags & flag)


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


class FunctionsCell(NamedTuple):
    """A cell with functions, without its first line."""

    notebook: Notebook
    text: str
    shell: InteractiveShell

    def register(self, *nodes: str, resources: Sequence[str] = (), cluster: str | None = None) -> None:
        """Define the functions in the cell, and register them on nodes.

        Functions whose names begin with _ stay in the notebook. Run the cell again to replace the functions.

        Args:
            nodes: Only these nodes, which are added if they do not exist. Default: all nodes
            resources: Only nodes with these resources, separated by commas. Added nodes have them
        """
        target, shell = self.notebook.local_cluster(cluster), self.shell
        code, names = self._read()
        there = target.nodes
        for node in nodes:
            missing = set(resources) - set(there[node].resources) if node in there else ()
            if missing:
                raise MagicError(
                    f"node {node!r} already exists and does not hold {', '.join(sorted(missing))}. "
                    "Omit --resources, or use the name of a new node"
                )
        try:
            # This executes the user's own cell in their own notebook.
            exec(code, shell.user_global_ns, shell.user_ns)  # noqa: S102
        except BaseException as error:  # noqa: BLE001  # a user's cell, which may raise anything, SystemExit too
            error = error.with_traceback(error.__traceback__.tb_next if error.__traceback__ else None)
            raise displayed_as(
                error, [plain_text(failure(error).traceback).rstrip("\n"), "", "Nothing was registered."]
            ) from None
        added = [node for node in dict.fromkeys(nodes) if node not in there]
        for node in added:
            target.add(node, resources)
        lines = [f"added node {', '.join(added)}"] if added else []
        for name in names:
            target.register(shell.user_ns[name], name=name, resources=resources, nodes=nodes or None)
            infos = {m.name: info for m in target.nodes.values() for info in m.functions if info.name == name}
            signature = next(iter(infos.values())).signature if infos else "(...)"
            lines.append(f"{name}{signature} on {', '.join(infos)}")
        self.notebook.say("\n".join(lines))

    def _read(self) -> tuple[CodeType, list[str]]:
        """Compile the cell, and return its code and the names of its public functions."""
        shell, cell = self.shell, self.text
        text: str = shell.transform_cell(cell)  # type: ignore[no-untyped-call]  # IPython has no hints here
        # Line numbers start at the magic. IPython removes empty lines at the top, so add them again.
        source = "\n" * (1 + len(cell) - len(cell.lstrip("\n"))) + text
        filename = shell.compile.cache(source, shell.execution_count, raw_code=source)
        try:
            tree = parse_module(source, filename)
            code = compile(tree, filename, "exec")
        except SyntaxError as error:
            place = f"line {error.lineno}:" if error.lineno else ""
            lines = plain_text("".join(traceback.format_exception_only(error))).rstrip("\n").split("\n")[1:]
            raise displayed_as(error, [place, *lines, "", "Nothing was registered."]) from None
        defined = (node.name for node in tree.body if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)))
        names = list(dict.fromkeys(name for name in defined if not name.startswith("_")))
        if not names:
            raise MagicError("the cell defines no function. Write at least one: def double(x): return 2 * x")
        return code, names


# --- in IPython -------------------------------------------------------------------------------------------------------


def _notation_help() -> str:
    options = (in_columns(f"| {signature(name)}", option.summary) for name, option in CELL_OPTIONS.items())
    return _NOTATION.replace("OPTIONS", "\n".join(chain.from_iterable(options)))


_NOTATION = """A workflow cell, also written %%mpreg, is Python. Its lines become steps:

  rows    = parse_csv(text)                 @ "csv-parser"
  clean   = clean_rows(rows, drop=["id"])   @ "clean" | retries(3, backoff=0.2)
  summary = aggregate(clean, by="region")   @ ("gpu", "model") | timeout(5)
  scores  = [score(c, summary) @ "gpu" for c in chunks]
  report  = format_report(summary, title=f"{year}") | node("output")
  report, scores

  name = function(...)    A step. %mpreg functions lists the functions
  rows                    The result of the step `rows`, also of an earlier cell
  rows["total"]  rows[0]  A part of the result. rows.total is a field
  [rows, 1]  {"x": rows}  Results inside lists, tuples, sets, values of dicts
  rows["x"].mean()  a + b An expression with results is a step, too
  anything else           An expression, which the notebook evaluates once,
                          before the run starts. Strings are always strings
  @ "gpu"  @ ("a", "b")   The node must have these resources
OPTIONS
  [f(x) for x in xs]      One step for each x: scores[0], scores[1], ...
                          `scores` is the list of their results
                          If xs is a result, the graph grows when it is known
  {x: f(x) for x in xs}   The same, and the result is a dict
  a, b = function(...)    A step, and a step for each part of its result
  function(...)           A step that is named after its source code
  scores["svc", 10]       The result for these values of the loop variables
  merge(*scores)          Each result is an argument
  report, scores          The last line names the results to return. Default:
                          the results that no step uses. Its value is shown,
                          as in any cell
  if  for  with  x += 1   Other statements work too. Lines that depend on one
                          object, such as a figure, are joined into one step
  ;                       At the end: run the workflow, but show no view

Afterwards, with -o run:

  run.results  run["step"]  run.frame()  run.graph()  run.timeline()
  run.latency()  run["scores", "svc", 10]  run.frame("scores")"""


WORKFLOW = Command(
    "%%mpreg_workflow", WorkflowCell.run, more=_notation_help, jobs=Parameter("N", read=signed, flags=("-j",))
)
FUNCTIONS = Command(
    "%%mpreg_functions",
    FunctionsCell.register,
    nodes=PARAMETERS["nodes"]._replace(nargs="*"),
    examples={
        "%%mpreg_functions": "on all nodes",
        "%%mpreg_functions -r gpu,model": "on all nodes with both resources",
        "%%mpreg_functions worker -r gpu": "on the node `worker`, which has the resource gpu",
    },
)
CELL_MAGICS = {magic.magic: magic for magic in (WORKFLOW, PARALLEL, FUNCTIONS)} | {"%%mpreg": WORKFLOW}


def run_workflow(shell: InteractiveShell, line: str, cell: str) -> Any:
    """Run `%%mpreg_workflow`."""
    if kept_output.current is not None:
        kept_output.current.record()  # A re-run from the view writes the cell again.
    with _without_traceback():
        workflow = WorkflowCell(_notebook(shell, cell), cell)
        with noting_doubts(workflow.doubts):
            return _run(WORKFLOW, line, workflow)


def run_parallel(shell: InteractiveShell, line: str, cell: str) -> Any:
    """Run `%%mpreg_parallel`, in the rare cases in which IPython calls it."""
    with _without_traceback():
        return run_as_magic(shell, line, cell)


def run_functions(shell: InteractiveShell, line: str, cell: str) -> None:
    """Run `%%mpreg_functions`."""
    with _without_traceback():
        _run(FUNCTIONS, line, FunctionsCell(_notebook(shell, cell), cell, shell))


def run_command(shell: InteractiveShell, line: str) -> Any:
    """Run `%mpreg`."""
    from .commands import command, overview  # A first workflow cell need not wait for this import.

    with _without_traceback():
        line = typed_line("%mpreg", line)
        name, rest, *_ = *line.strip().removesuffix(";").strip().split(maxsplit=1), "", ""
        if name in ("", "--help"):
            print(overview())
            return None
        return _run(command(name), rest, _notebook(shell, line))


def help_of(magic: str) -> str:
    """Return the help of a magic, such as "%%mpreg_workflow"."""
    from .commands import overview

    return overview() if magic == "%mpreg" else CELL_MAGICS[magic].help()


def _notebook(shell: InteractiveShell, text: str) -> Notebook:
    """Return the notebook, which shows nothing if the text ends with a semicolon."""
    view = settings.current.view
    plain, silent = view == "plain" or notebook_shell() is None, view == "none" or _ends_with_semicolon(text)
    return Notebook(shell.user_ns, terminal.say, plain, silent)


def _ends_with_semicolon(text: str) -> bool:
    """Whether the last sign before any comments is a semicolon, as IPython decides it."""
    if ";" not in text:
        return False
    try:
        tokens = list(tokenize.generate_tokens(io.StringIO(text).readline))
    except (tokenize.TokenError, SyntaxError):  # The line of a command is not Python.
        return text.rstrip().endswith(";")
    code = [token.string for token in tokens if token.type != tokenize.COMMENT and token.string.strip()]
    return code[-1:] == [";"]


def _run(magic: Command, line: str, target: Notebook | WorkflowCell | FunctionsCell) -> Any:
    words = magic.words(line)
    if "--help" in words:
        print(magic.commands.get(words[0], magic).help())
        return None
    return magic.call(target, words)


@contextlib.contextmanager
def _without_traceback() -> Iterator[None]:
    """Show errors of mpreg_lab and interrupts without a traceback."""
    try:
        yield
    except (MpregError, KeyboardInterrupt) as error:
        if "_render_traceback_" in vars(error):
            raise
        if isinstance(error, KeyboardInterrupt):
            raise displayed_as(error, interrupt_lines(error)) from None
        raise displayed_as(error, error_lines(error)) from None
