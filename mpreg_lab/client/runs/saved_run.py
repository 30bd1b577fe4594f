"""Runs without their client: those that were saved to files, and those of other programs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import copy_context
from decimal import Decimal
from functools import cache
from os import PathLike
from typing import TYPE_CHECKING, Any, Self

from mpreg_lab import runtime
from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.client.exports import exported
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.view_guard import guard_of
from mpreg_lab.errors import DebugError, MpregError, SavedRunError, UnknownStepError, require
from mpreg_lab.protocol.messages import Message, RunDone, RunUpdate
from mpreg_lab.support import files
from mpreg_lab.support.public import public_dir
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.summaries.alerts import notices_of
from mpreg_lab.view.summaries.cell_lines import by_lines, is_drawn, visible_results
from mpreg_lab.view.summaries.iterations import IterationsRecord
from mpreg_lab.view.summaries.skipped_calls import with_skipped_calls
from mpreg_lab.view.summaries.stretches import slowest
from mpreg_lab.view.summaries.tables import (
    events_frame,
    fan_out_frame,
    faults_frame,
    items_frame,
    results_of_steps,
    sweep_frame,
)
from mpreg_lab.view.summaries.whole_cell import with_other_lines
from mpreg_lab.workflow.model import Group, ParameterValue
from mpreg_lab.workflow.parameters import step_with
from mpreg_lab.workflow.plan import did_you_mean
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus
from mpreg_lab.workflow.steps.names import by_name
from mpreg_lab.workflow.steps.notices import Notice

from .cell_results import figures_in, is_worth_showing

if TYPE_CHECKING:
    from pandas import DataFrame

    from mpreg_lab.client.debug import StepCall
    from mpreg_lab.client.profiling import Profile
    from mpreg_lab.view.reports.compare import Comparison
    from mpreg_lab.view.reports.compared import Metadata
    from mpreg_lab.view.reports.results_tab import SavedVariables

AnyPath = str | PathLike[str] | None

DRAWING = runtime.RLock()
"""Held while results are rendered, because matplotlib cannot draw a figure on two threads at once."""

_logger = logging.getLogger("mpreg_lab.client")


class Unavailable:
    """Stands in views for a result that cannot be loaded."""

    def __init__(self, error: Exception) -> None:
        self._cause = str(error)

    def __repr__(self) -> str:
        return self._cause


class Released(Decimal):
    """Stands in a table for the result of a stage that was not kept.

    Arrow writes a decimal NaN as a missing value, in a column of any type. pandas would show it as `NaN`, unless it
    is equal to itself.
    """

    def __new__(cls, value: str = "NaN") -> Self:
        return super().__new__(cls, value)

    def __eq__(self, other: object) -> bool:
        return self is other

    def __ne__(self, other: object) -> bool:
        return self is not other

    def __hash__(self) -> int:
        return id(self)

    def __repr__(self) -> str:
        return "<released>"

    __str__ = __repr__

    def __format__(self, spec: str, *_: object) -> str:
        return repr(self)


class SavedRun:
    """A run that was loaded from a file, or an earlier run of which only the record was kept.

    Attributes:
        record: The status, times and output of all steps. See RunRecord.
        plain: Whether a notebook displays the run as plain text.
    """

    __dir__ = public_dir

    # These are defaults of the class, because runs that earlier releases have pickled lack them.
    cell_has_output = False
    """Whether the current cell has the output of the steps and the last value, which its view then leaves out."""
    _earlier_output: Mapping[StepName, str] = {}
    """The output of each step in the run which this one repeats."""
    is_folded = False
    """Whether a notebook shows only the first line of its view, if it has succeeded."""

    _run_with_stage: Callable[[Any, str], SavedRun | None] | None = None

    def __init__(self, record: RunRecord, results: Mapping[str, Any] | None = None) -> None:
        self.record = record
        self.plain = False
        self._results = dict(results or {})

    @classmethod
    def from_json(cls, text: str | bytes) -> SavedRun:
        """Load a run that `to_json` has saved. All views are available, but the run cannot be repeated.

        This is safe for files from unknown sources, as nothing is unpickled.

        Raises:
            SavedRunError: If the text is not a saved run.
        """
        from mpreg_lab.view.reports.files import from_json

        try:
            return SavedRun(*from_json(files.decode(text)))
        except files.NotTextError as exc:
            raise SavedRunError(f"this text is not a run that run.to_json() has written: {exc}") from exc
        except ValueError as exc:
            raise SavedRunError(str(exc)) from exc

    @property
    def results(self) -> dict[str, Any]:
        """The saved results, by the name of the step or fan-out."""
        return by_name(dict(self._results))

    def __getitem__(self, name: str | tuple[Any, ...]) -> Any:
        """Return a saved result.

        Args:
            name: The name of a step or fan-out. For a step of a fan-out, also the name of the fan-out and the values of
                its parameters: `run["scores", "svc", 10]`.

        Raises:
            UnknownStepError: If the run has no such step or fan-out.
            SavedRunError: If the result was not saved.
        """
        if isinstance(name, tuple):
            return self._result_with(name, self.__getitem__)
        name = self.record.known(name)
        if name in self._results:
            return self._results[name]
        results = self.results
        if name in results:
            return results[name]
        for group in map(self.record.present, self.record.groups):
            if group.name in results and name in group.steps:
                return results[group.name][group.steps.index(StepName(name))]
        if name not in {*self.record.steps, *(group.name for group in self.record.groups)}:
            raise self._unknown(name)
        kept = ", ".join(map(repr, results)) or "none"
        raise SavedRunError(f"the result of {name!r} was not kept. Kept: {kept}", step=name, run=self)

    def _ipython_key_completions_(self) -> list[str]:
        """Return what Tab offers after `run["`: the steps and fan-outs that the user has named."""
        record = self._still
        members = {step for group in record.groups for step in group.steps}
        names = [*(group.name for group in record.groups), *(name for name in record.steps if name not in members)]
        lines = {} if record.cell is None else record.cell.lines
        return [name for name in names if name.isidentifier() or name not in lines]

    @property
    def _still(self) -> RunRecord:
        """The record for views, which must not change while they read it."""
        self._complete_notices()
        return self.record.copy() if self.record.status is RunStatus.RUNNING else self.record

    @property
    def _drawn(self) -> RunRecord:
        """The same without the helper steps of a cell."""
        return by_lines(self._still)

    @property
    def status(self) -> RunStatus:
        """The status of the run, now or when it was saved."""
        return self.record.status

    @property
    def time_left(self) -> float | None:
        """The estimated seconds from the last change of the run to its end.

        None until a function of the remaining steps has ended once. 0 after the end.
        """
        from mpreg_lab.view.reports.state import time_left

        return time_left(self._still)

    @property
    def _source_text(self) -> str:
        """The text of the workflow. Empty if it is unknown."""
        return ""

    @property
    def partial(self) -> bool:
        """Whether steps have failed with `on_error`, so that results lack items or contain replacements."""
        return self.record.partial

    @property
    def notices(self) -> tuple[Notice, ...]:
        """The warnings about its results, each with a `kind` and a `text`."""
        return notices_of(self._still)

    def _complete_notices(self) -> None:
        """Add the notices that follow from the end of the run. A saved run has them."""

    # --- views ---

    def frame(self, fan_out: str | None = None) -> DataFrame:
        """Return a table of the steps: function, node, resources, status, attempts, times in seconds, and error.

        The parameters of fan-outs, such as `model` and `C`, are the first columns. They are followed by `result`, with
        the returned results that are numbers, strings or booleans.

        Args:
            fan_out: The name of a fan-out. The table then has only its steps, and all their results, which are fetched
                from their nodes if necessary. If the results are dicts with the same keys, each key is a column.
                A result of a stage that was too large to keep is an object that shows as `<released>`.
                Parquet files have a missing value in its place.

        Raises:
            UnknownStepError: If the run has no fan-out of this name.
        """
        if self.record.loop is not None:
            return IterationsRecord(self.record.loop).frame()
        record = with_skipped_calls(self.record)
        if fan_out is None:
            return sweep_frame(with_other_lines(record), results_of_steps(self.record, self._requested_results()))
        if (staged := self._with_stage(fan_out)) is not None:
            return staged.frame(fan_out)
        if (parameters := self._joined_items(fan_out)) is not None:
            results = self[fan_out]
            return items_frame(self.record, [StepName(fan_out)] * len(results), parameters, dict(enumerate(results)))
        group = self._fan_out(fan_out)
        if (nested := self._nested_items(group.name)) is not None:
            rows = [(step, result) for step in group.steps for result in self[step]]
            if all(len(column) == len(rows) for column in nested.values()):
                results = {position: result for position, (_, result) in enumerate(rows)}
                return items_frame(self.record, [step for step, _ in rows], nested, results)
        known = results_of_steps(self.record, self.loadable_results())
        found: dict[StepName, Any] = {}
        is_temporary = self.record.cell is not None and self.record.cell.is_temporary(group.name)
        for step in group.steps:
            if record.steps[step].status.succeeded:
                try:
                    found[step] = known[step] if step in known else self[step]
                except MpregError as error:
                    if is_temporary:
                        found[step] = Released()
                    elif not isinstance(error, SavedRunError):
                        raise
        return fan_out_frame(record, group, found)

    @property
    def faults(self) -> DataFrame:
        """Faults of the cluster during the run, injected or not, as a table: at_s (seconds), kind, nodes, text."""
        return faults_frame(self._still)

    def events(self) -> DataFrame:
        """Return a table of all events: at_s (seconds since the run began), step, what, node, text."""
        return events_frame(self._drawn)

    def graph(self) -> Any:
        """Return the dependency graph with the status of the steps, as a matplotlib Figure."""
        return _figures().graph(self._drawn)

    def timeline(self) -> Any:
        """Return a timeline with one lane per node, as a matplotlib Figure. It shows when steps waited and ran."""
        return _figures().timeline(self._drawn)

    def latency(self, *, by_node: bool = False) -> Any:
        """Return a histogram of each function's run times, and where the time went, as a matplotlib Figure.

        Args:
            by_node: Whether each function has a row for each node. Otherwise, only those with a slow node have.
        """
        return _figures().latency(self._drawn, by_node=by_node)

    def compare(self, other: SavedRun) -> Comparison:
        """Compare this run with another one: steps that are slower or faster, added or removed, or have another status.

        The results that both runs have returned are compared too: see `changed_results`.

        Raises:
            TypeError: If `other` is not a run.
        """
        from mpreg_lab.view.reports.compare import Comparison

        from .changed_results import NOT_KEPT, changed_results

        if not isinstance(other, SavedRun):
            raise TypeError(f"expected a run to compare with, not {type(other).__name__}")

        def as_returned(run: SavedRun, name: str) -> Any:
            value = run._shown(name)
            is_kept = not isinstance(value, Unavailable) and not run._is_modified(name)
            if is_kept and type(value) is list:  # The list of a fan-out can have gaps.
                is_kept = not any(isinstance(item, Unavailable) for item in value)
            return value if is_kept else NOT_KEPT

        def results() -> Iterator[tuple[str, Any, Any]]:
            others = set(other._names_to_compare())
            for name in filter(others.__contains__, self._names_to_compare()):
                yield str(name), as_returned(other, name), as_returned(self, name)

        return Comparison(by_lines(self.record), by_lines(other.record), lambda: changed_results(results()))

    # --- debugging ---

    @hide_internal_frames
    def debug(
        self, step: str | None = None, *, function: Callable[..., Any] | None = None, from_start: bool = False
    ) -> None:
        """Call the function of a step here, with the arguments that it had, and start the debugger.

        If the step failed, the debugger stops at the line that raises the exception, otherwise at the first line of the
        function. The function gets copies of the arguments, and its latest version is used.

        Args:
            step: The name of the step. For a fan-out, the first of its steps that failed is used. None: the first step
                of the run that failed.
            function: The function. None: the one that was registered in this program.
            from_start: Whether to stop at the first line of the function in any case.

        Raises:
            UnknownStepError: If the run has no step or fan-out of this name.
            DebugError: If the function or an argument is not available, or no step has failed.
        """
        self._call_of(step, function).debug(from_start=from_start)

    @hide_internal_frames
    def profile(self, step: str | None = None, *, function: Callable[..., Any] | None = None) -> Profile:
        """Call the function of a step here, with the arguments that it had, and show where its time goes.

        The function gets copies of the arguments, and its latest version is used. An interrupt ends the call, and keeps
        the profile. This needs the extra `profile`.

        Args:
            step: The name of the step. For a fan-out, the slowest of its steps is used. None: the slowest step of the
                run.
            function: The function. None: the one that was registered in this program.

        Returns:
            An object that displays as text, and whose `session` is that of pyinstrument.

        Raises:
            UnknownStepError: If the run has no step or fan-out of this name.
            DebugError: If the function or an argument is not available, or no step has run.
        """
        from mpreg_lab.client.profiling import profile

        name = self._step_to_profile(step)
        # The wrappers of functions set variables for their step.
        return copy_context().run(profile, self._call_of(name, function), self.record)

    def _step_to_profile(self, name: str | None) -> StepName:
        record = self._still
        if name is None:
            steps = [record.table.names[row] for _, row in slowest(record.table, 1)]
        elif (group := record.group(record.known(name))) is not None:
            steps = sorted(group.steps, key=lambda step: record.steps[step].ran_s or 0.0)
        else:
            return record.known(name)
        if not steps:
            raise DebugError(
                "no step has run to its end, so none is the slowest. Name one: run.profile(name)", run=self
            )
        return steps[-1]

    @hide_internal_frames
    def save_failure(
        self, step: str | None, path: str | PathLike[str], *, function: Callable[..., Any] | None = None
    ) -> None:
        """Write a file with the function, arguments and exception of a step, to debug it elsewhere.

        The file also contains the source code of the function, and the versions of all imported packages.

        Args:
            step, function: See `debug`.

        Raises:
            DebugError: If the function or an argument is not available, or cannot be pickled.
        """
        self._call_of(step, function).save(path)

    @staticmethod
    def load_failure(path: str | PathLike[str]) -> StepCall:
        """Load a file that `save_failure` has written, to debug the step here.

        Loading a file executes code in it. Only load files from people whom you trust.

        Returns:
            An object with `debug()`, `function`, `arguments`, `exception` and `versions`.

        Raises:
            DebugError: If the file has another format, or needs another version of Python or a missing module.
        """
        from mpreg_lab.client.debug import load_failure

        return load_failure(path)

    # --- files ---

    def to_svg(self, path: AnyPath = None) -> str:
        """Return the dependency graph with the status of the steps, as an SVG document.

        Args:
            path: A file to which the text is also written. The other formats have the same parameter.
        """
        from mpreg_lab.view.drawing.graph import file_scene, svg

        record = self._drawn
        scene = file_scene(record)
        if scene.loops:
            self._saved_variables(record, is_report=False)  # It loads the results that tables show.
        return exported(svg(scene, record, title=line(record.name) or "Workflow"), path)

    def to_html(self, path: AnyPath = None) -> str:
        """Return a report with the date, source, results, tables and figures, as one HTML document for any browser."""
        from mpreg_lab.view.reports.html import run_page

        record = self._drawn
        variables = self._saved_variables(record, is_report=True)
        results = self._reported_results(record)
        figures = figures_in(printed for _, printed in sorted(self._whole_output().items()))
        results = {name: value for name, value in results.items() if not (figures and is_drawn(record, name, value))}
        with DRAWING:
            return exported(run_page(record, results, self._source_text, variables, figures), path)

    def _reported_results(self, record: RunRecord) -> Mapping[str, object]:
        results = self.shown_results()
        return results if self.record.loop is not None else visible_results(record, results, has_output=False)

    def _whole_output(self) -> dict[int, str]:
        """Return what the steps have printed and drawn, by their rows. Reused ones did that in an earlier run."""
        record = self.record
        output = record.table.printed.copy()
        for name, printed in self._earlier_output.items():
            if (step := record.steps.get(name)) is not None and step.status is StepStatus.REUSED:
                output.setdefault(step._key, printed)
        return output

    def to_mermaid(self, path: AnyPath = None) -> str:
        """Return the dependency graph with the status of the steps, as a Mermaid flowchart for Markdown pages."""
        from mpreg_lab.view.reports.files import mermaid

        return exported(mermaid(self._drawn), path)

    def to_dot(self, path: AnyPath = None) -> str:
        """Return the dependency graph with the status of the steps, in the DOT language of Graphviz."""
        from mpreg_lab.view.reports.files import dot

        return exported(dot(self._drawn), path)

    def to_trace(self, path: AnyPath = None) -> str:
        """Return a trace as JSON for ui.perfetto.dev, which shows nodes as processes and slots as threads."""
        from mpreg_lab.view.reports.files import trace

        return exported(trace(self._drawn), path)

    def to_json(self, path: AnyPath = None, *, secrets: bool = False) -> str:
        """Return the run as JSON, which `Run.from_json` loads.

        Results that JSON supports are saved completely. Others, such as DataFrames, are saved as previews.

        Args:
            secrets: Whether to keep secrets, which are masked otherwise. Only you can then read the file.
        """
        from mpreg_lab.view.reports.files import to_json

        record = with_other_lines(self._still) if self.record.loop is None else self._drawn
        return exported(to_json(record, self._requested_results(), secrets=secrets), path, secrets=secrets)

    def __repr__(self) -> str:
        return self._text("SavedRun")

    def _text(self, kind: str) -> str:
        return f"{kind}({by_lines(self.record).summary})"

    def _repr_mimebundle_(self, **_: Any) -> tuple[dict[str, str], Metadata]:
        return self._output()

    def _bundle(self) -> dict[str, str]:
        """Return the data of an output that may be updated, by MIME type. It can have no metadata."""
        return self._view(cache(self._visible))

    def _output(self) -> tuple[dict[str, str], Metadata]:
        """Return the data and the metadata of an output that is final."""
        has_ended = self.record.status is not RunStatus.RUNNING
        visible = cache(self._visible)  # Large results are loaded for each view.
        bundle = self._view(visible)
        text = None if "text/html" in bundle else bundle["text/plain"]
        metadata = guard_of(self).write(lambda: self._metadata(*visible(), text)) if has_ended else None
        return bundle, metadata or {}

    def _visible(self) -> tuple[RunRecord, Mapping[str, object]]:
        record = self._drawn
        return record, visible_results(record, self.shown_results(), has_output=self.cell_has_output)

    def _view(self, visible: Callable[[], tuple[RunRecord, Mapping[str, object]]]) -> dict[str, str]:
        guard = guard_of(self)
        bundle = None if self.plain else guard.draw(lambda: self._html_bundle(*visible()))
        return bundle or {"text/plain": guard.write(lambda: self._plain_text(*visible())) or self.record.summary}

    def _metadata(self, record: RunRecord, results: Mapping[str, object], text: str | None) -> Metadata:
        from mpreg_lab.view.reports.compared import metadata_of_run

        with DRAWING:
            return metadata_of_run(record, results, text)

    def _plain_text(self, record: RunRecord, results: Mapping[str, object]) -> str:
        from mpreg_lab.view.reports.text import run_text

        return run_text(record, results)

    def _html_bundle(self, record: RunRecord, results: Mapping[str, object]) -> dict[str, str]:
        from mpreg_lab.view.reports.html import run_html

        variables = self._saved_variables(record, is_report=False)
        with DRAWING:
            html = run_html(record, results, is_folded=self.is_folded, variables=variables)
        return {"text/plain": repr(self), "text/html": html}

    def _saved_variables(self, record: RunRecord, *, is_report: bool) -> SavedVariables | None:
        """Return what a saved notebook or a report has of the tab Results. None: only the results."""
        return None

    def _call_of(self, name: str | None, function: Callable[..., Any] | None) -> StepCall:
        """Return the call of a step. See `debug`."""
        step = self._step_to_debug(name)
        raise DebugError(
            f"the arguments of step {step!r} are gone: only the record of this run is left. Run the workflow again, "
            "and keep the run in a variable",
            step=step,
            run=self,
        )

    def _step_to_debug(self, name: str | None) -> StepName:
        steps = tuple(self.record.steps) if name is None else self.record.members(self.record.known(name))
        if not self.record.steps.keys() >= set(steps):
            raise self._unknown(name)
        failed = [step for step in steps if self.record.steps[step].status is StepStatus.FAILED]
        if not failed and (name is None or not steps):
            which, example = "the run" if name is None else repr(name), next(iter(self.record.steps))
            raise DebugError(f"no step of {which} has failed. Name the step to debug: run.debug({example!r})", run=self)
        return (failed or steps)[0]

    def loadable_results(self) -> dict[str, Any]:
        """Return the results, except those that cannot be loaded here. A warning names each of these."""
        found = {}
        for name in self._names_here():
            try:
                found[str(name)] = self[name]
            except MpregError as error:
                _logger.warning("the result of %r is left out: %s", str(name), error)
        return by_name(found)

    def shown_results(self) -> dict[str, Any]:
        """Return the results for a view, which must not modify them. The run keeps no large ones because of this.

        A result that cannot be loaded here is replaced by an object that shows the cause.
        """
        if self.record.loop is not None:
            return IterationsRecord(self.record.loop).results
        shown = {str(name): self._shown(name) for name in self._names_here()}
        return {name: value for name, value in shown.items() if is_worth_showing(self.record, name, value)}

    def _requested_results(self) -> dict[str, Any]:
        """Return the results for a table or a file that the user has asked for."""
        return self.shown_results()

    def _names_here(self) -> Iterable[str]:
        """Return the steps and fan-outs whose results views show."""
        return tuple(self._results)

    def _shown(self, name: str) -> Any:
        return self._results[name]

    def _names_to_compare(self) -> Iterable[str]:
        """Return the steps and fan-outs whose results `compare` reads. It fetches and computes none."""
        return self._names_here()

    def _is_modified(self, name: str) -> bool:
        """Whether the caller may have modified a result since the run has returned it."""
        return False

    def _fan_out(self, name: str) -> Group:
        name = self.record.known(name)
        for group in self.record.groups:
            if group.name == name:
                return group
        stage = self.record.cell and self.record.cell.stage_of(name)
        if stage and (of_stage := self.record.group(stage)) is not None:
            return of_stage
        if name in self.record.steps:
            raise UnknownStepError(f"{name!r} is a single step, not a fan-out. Its result is run[{name!r}]")
        raise self._unknown(name)

    def _result_with(self, key: tuple[Any, ...], result_of: Callable[[str], Any]) -> Any:
        """Return the result for a key that consists of the name of a fan-out and the values of its parameters."""
        name, *values = key or ("",)
        if (staged := self._with_stage(name)) is not None:
            return staged[key]
        parameters = self._joined_items(name)
        if parameters is None:
            return result_of(step_with(self._fan_out(name), values))
        results = result_of(name)
        steps = tuple(StepName(f"{name}[{position}]") for position in range(len(results)))
        return results[steps.index(step_with(Group(name, steps, parameters), values))]

    def _with_stage(self, name: str) -> SavedRun | None:
        """Return another run that has a stage which this one has skipped: see `stages.skipped`. None: there is none."""
        return None if self._run_with_stage is None else self._run_with_stage(self, name)

    def _joined_items(self, name: str) -> dict[str, tuple[ParameterValue, ...]] | None:
        """Return the parameters of a list of a cell whose items are one step, as below a seed. None: it is none."""
        line = None if self.record.cell is None else self.record.cell.lines.get(name)
        return None if line is None or self.record.group(name) is not None else line.items

    def _nested_items(self, name: str) -> dict[str, tuple[ParameterValue, ...]] | None:
        """Return the parameters of all results of a finished fan-out whose steps have an inner loop each."""
        line = None if self.record.cell is None else self.record.cell.lines.get(name)
        group = self.record.group(name)
        if line is None or group is None or not line.items or line.items.keys() <= group.parameters.keys():
            return None
        return line.items if all(self.record.steps[step].status.succeeded for step in group.steps) else None

    def _unknown(self, name: object) -> UnknownStepError:
        known = [*self.record.steps, *(group.name for group in self.record.groups)]
        return UnknownStepError(
            f"the run has no step {name!r}. " + did_you_mean(str(name), known, "Its steps: "), step=str(name)
        )


def _figures() -> Any:
    """Import the module that draws with matplotlib."""
    require("notebook", "matplotlib", what="a figure")
    from mpreg_lab.view.reports import figures

    return figures


class OtherRun(SavedRun):
    """A run of another program on a cluster of this process. A notebook shows it live, without actions.

    Args:
        record: The record that the entry node writes.

    Attributes:
        done: Whether the run has ended.
    """

    def __init__(self, run_id: RunId, record: RunRecord) -> None:
        super().__init__(record)
        self.id = run_id
        self.done = False
        self._payloads: dict[StepName, Payload] = {}
        self._on_change: list[Callable[[OtherRun], object]] = []

    @property
    def results(self) -> dict[str, Any]:
        return by_name({str(name): payload.value() for name, payload in self._payloads.items()})

    def __getitem__(self, name: str | tuple[Any, ...]) -> Any:
        payload = self._payloads.get(StepName(name)) if isinstance(name, str) else None
        return super().__getitem__(name) if payload is None else payload.value()

    def _names_here(self) -> Iterable[str]:
        return tuple(self._payloads)

    def _shown(self, name: str) -> Any:
        try:
            return self[name]
        except MpregError as error:
            return Unavailable(error)

    def on_change(self, callback: Callable[[OtherRun], object]) -> None:
        """Call `callback(run)` on the event loop of the cluster after each change, and once when the run has ended."""
        self._on_change.append(callback)

    def take(self, message: Message) -> None:
        """Handle a message for the other program. Must be called on the event loop of the cluster."""
        if isinstance(message, RunDone):
            self._payloads, self.done = {**self._payloads, **message.results}, True
        elif isinstance(message, RunUpdate):
            table = self.record.table
            ended = [(key, value) for key, value in message.ended.items() if table.status[key].succeeded]
            self._payloads = self._payloads | {table.names[key]: value for key, value in ended if value is not None}
        for callback in tuple(self._on_change):
            callback(self)

    def _ipython_display_(self) -> None:
        if self.done or not frontend().follow(self):
            raise NotImplementedError  # IPython then shows the run as it is now.
