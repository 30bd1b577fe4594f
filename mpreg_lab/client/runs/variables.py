"""The variables of a cell, or the steps and fan-outs of a workflow, for the tab Results.

Nothing happens here until a page opens the tab, or a view is saved. A large result stays on its node, which sends an
excerpt of it. The run keeps nothing that is fetched here, and the caller's results are only read.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from types import BuiltinFunctionType, FunctionType, ModuleType

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.memory import SMALL_BYTES
from mpreg_lab.errors import MpregError
from mpreg_lab.types import StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.view.drawing.graph import group_status
from mpreg_lab.view.formats.cells import Cell, result_cells
from mpreg_lab.view.formats.excerpts import Excerpt, excerpt_of, from_reply
from mpreg_lab.view.formats.exports import Export, Target
from mpreg_lab.view.formats.style import counted, line, size
from mpreg_lab.view.formats.values import PICTURES, masked, rendered
from mpreg_lab.view.reports.results_tab import (
    ItemFigure,
    ResultsPage,
    ResultsQuery,
    SavedVariables,
    Variable,
    page_of_items,
    saved_chart,
)
from mpreg_lab.view.summaries.cell_lines import LinesRecord, code_of, variable_of
from mpreg_lab.view.summaries.item_tables import Item, ItemTable, export_items
from mpreg_lab.view.summaries.stretches import value_counts
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus
from mpreg_lab.workflow.steps.blocks import Missing
from mpreg_lab.workflow.steps.names import line_of

from .item_results import ItemResults, lasting_fan_outs, whole_cells
from .previews import ViewedRun, small_result
from .run_results import is_modified
from .saved_run import DRAWING

_MOST_VARIABLES = 100
_PAGE_ROWS = 10
_LOADING_S = 0.3
"""After this time, the page gets the types that are known so far, and asks for the others."""
_MOST_RENDERED_BYTES = 20_000_000
"""A figure or a model shows itself only as a whole. A larger one is shown as text."""
_MOST_UNMAPPED_BYTES = 1_000_000
"""A larger result in a store is not unpickled only for its type."""
_SAVING_S, _REPORTING_S = 0.2, 5.0
"""How long the end of a cell, and a report, wait for types. What is not there by then is left out."""
_PLOTTING_S = 3.0
"""How long a chart waits for its results. Only a node that does not answer takes so long."""
_MOST_SAVING_BYTES = 16_000_000
"""At the end of a cell, types are only requested for results of this total size. Their nodes may unpickle them."""
_MOST_PLOTTED, _MOST_FETCHED = 2000, 500
"""The end of any cell plots a fan-out with so many items, of which so many may still be on their nodes."""
_BRIEF_S = 2.0
"""For a longer run, both numbers grow with its duration, so that the chart adds about a tenth at most."""
_MOST_PLOTTED_BYTES = 8_000_000
_FAN_OUT = "fan-out"
_COUNT = re.compile(r"(\w+ = )?(len\(|.*\.(count|nunique|size|shape)(\(\)|\[\d\])?$)")
"""Code whose number says how much data there is, and not how good it is."""
_CODE = (ModuleType, FunctionType, BuiltinFunctionType, type)


class RunVariables:
    """Answers the queries of the tab Results about one run. Its methods block, and can be called from any thread.

    Attributes:
        items: The tables of the fan-outs.
    """

    def __init__(self, run: ViewedRun) -> None:
        self._run = run
        self.items = ItemResults(run)
        self._headings: dict[str, Excerpt] = {}
        """The type and size of each result that was looked at."""
        self._rows: dict[str, int] = {}
        """Those of the first items of a loop. Looking one up by its name would make a step of each item."""

    def page(self, record: RunRecord, query: ResultsQuery, run_code: Callable[[], str] = lambda: "run") -> ResultsPage:
        """Return the list and the chosen variable.

        Args:
            record: The record that the view shows, which lacks the helper steps of a cell.
            run_code: Returns an expression for the run, for advice.
        """
        if query.target is not None:
            return ResultsPage([], query.key, export=self._export(record, query, query.target, run_code()))
        if record.items is not None:
            return self._fan_out(record, record.items.line, query, [])
        names = self._names(record)
        variables, is_loading = self._variables(record, _limited(names, self._run._returned))
        chosen = next((each for each in variables if each.key == query.key), None) or self._best(record, variables)
        if chosen is None:
            return ResultsPage([], "")
        if (table := self._joined_items(chosen.key)) is not None:
            page = page_of_items(table, query.items, variables)
        elif chosen.type_name == _FAN_OUT:
            page = self._fan_out(record, chosen.key, query, variables)
        else:
            page = self._value(chosen, query, variables)
        return replace(page, omitted=max(0, len(names) - _MOST_VARIABLES), is_loading=page.is_loading or is_loading)

    def saved(self, record: RunRecord, *, is_report: bool) -> SavedVariables:
        """Return the list and the charts for the static view of a run that has ended. See `page` for the record.

        The record receives the results for its graph.
        """
        until_s = runtime.monotonic() + (_REPORTING_S if is_report else _SAVING_S)
        if record.cell is None or record.loop is not None:
            return self._charts(record, is_report=True) if is_report and record.loop is None else SavedVariables()
        names = self._names(record)
        listed = _limited(names, self._run._returned)
        if len(listed) > 1:
            self._ask_for_headings(listed, until_s, math.inf if is_report else _MOST_SAVING_BYTES)
        variables = []
        for name in listed:
            heading = self._headings.get(name) or self._unknown(name)
            if _is_listed(name, heading):
                variables.append(
                    self._variable(record, name, replace(heading, size="") if heading.is_scalar else heading)
                )
        if isinstance(record, LinesRecord):
            record.item_results = self.items.for_graph(record)
        return replace(self._charts(record, is_report=is_report), variables=variables, omitted=len(names) - len(listed))

    def _ask_for_headings(self, names: Sequence[str], until_s: float, most_bytes: float) -> None:
        """Request the types of all results at once, the smallest first, and keep those that arrive in time."""
        run = self._run
        replies: dict[str, Future[Payload]] = {}
        for name in sorted(filter(self._has_value, names), key=lambda name: self._bytes(name) or 0):
            is_here = name in run.constants or name in run._arrived.payloads
            if not (is_here and self._payload(name).is_loaded):
                most_bytes -= self._bytes(name) or 0
                if most_bytes < 0:
                    continue
            if is_here or run.saved is not None:
                self._headings[name] = self._heading(name)
            else:
                with suppress(MpregError):  # The cluster has stopped.
                    replies[name] = run._owner.fetch(run.id, StepName(name), (0, 0, ""))
        for name, reply in replies.items():
            with suppress(Exception):  # It is late, its node has ended, or it cannot be unpickled.
                found = from_reply(_read(reply.result(max(0.0, until_s - runtime.monotonic()))), 0, 0)
                self._headings[name] = self._with_size(name, found)

    def _charts(self, record: RunRecord, *, is_report: bool) -> SavedVariables:
        """Plot each sweep, and name those that would make the cell wait."""
        until_s = runtime.monotonic() + (_REPORTING_S if is_report else _PLOTTING_S)
        factor = math.inf if is_report else max(1.0, (record.duration_s or 0.0) / _BRIEF_S)
        tables = []
        unplotted = []
        for name in () if record.cell is None else record.cell.lines:
            columns = (self._run._joined_items(name) or self._run._nested_items(name) or {}).values()
            if max(map(len, columns), default=0) > factor * _MOST_PLOTTED:
                unplotted.append(name)
            elif (table := self._joined_items(name)) is not None:
                tables.append(table)
        for name in [record.items.line] if record.items is not None else lasting_fan_outs(record):
            group = None if record.items is not None else record.group(name)
            count = len(record.table) if group is None else len(group.steps)
            if count < 2 or not self.items.may_have_numbers(record, name, until_s):
                continue
            if count <= factor * _MOST_PLOTTED and self.items.load(
                record, name, until_s, factor * _MOST_FETCHED, factor * _MOST_PLOTTED_BYTES
            ):
                tables.append(self.items.table(record, name, math.inf))
            else:
                unplotted.append(name)
        charts = {table.name: chart for table in tables if (chart := saved_chart(table)) is not None}
        return SavedVariables(charts=charts, unplotted=unplotted)

    # --- the list ---

    def _names(self, record: RunRecord) -> list[str]:
        """Return the names in the order of the cell or the workflow."""
        cell = record.cell
        if cell is None:
            group_of = {step: group.name for group in record.groups for step in group.steps}
            return list(dict.fromkeys(group_of.get(step, step) for step in record.table.names))
        returned = set(self._run._returned)
        lines = {
            name: _first_number(found.place)
            for name, found in cell.lines.items()
            if (name.isidentifier() and not found.owner)
            or (not found.is_helper and (name in returned or record.group(name) is not None))
        }
        for group in record.groups:
            # A dict comprehension is a fan-out, and a helper step that pairs its results with their keys.
            variable = variable_of(record, group.name)
            if variable != group.name and variable in lines and lines[variable] == lines.get(group.name):
                del lines[variable]
        text = self._run.cell[0]
        for name, value in self._run.constants.items():
            if not isinstance(value, _CODE):
                found = re.search(rf"^[^#\n]*(?<![\w.]){re.escape(name)}\b", text, re.MULTILINE)
                lines[name] = text.count("\n", 0, found.start()) + 1 if found else 0
        return sorted(lines, key=lines.__getitem__)

    def _variables(self, record: RunRecord, names: Sequence[str]) -> tuple[list[Variable], bool]:
        """Describe the variables, and return whether some types are still missing."""
        until_s = runtime.monotonic() + _LOADING_S
        is_loading = False
        variables = []
        for name in names:
            if name not in self._headings and self._has_value(name):
                is_loading = is_loading or runtime.monotonic() > until_s
                if not is_loading:
                    self._headings[name] = self._heading(name)
            heading = self._headings.get(name)
            if heading is None or _is_listed(name, heading):
                variables.append(self._variable(record, name, heading or Excerpt("", "")))
        return variables, is_loading

    def _variable(self, record: RunRecord, name: str, heading: Excerpt) -> Variable:
        title = line(variable_of(record, name))
        if name in self._run.constants:
            return Variable(name, title, StepStatus.DONE, heading.type_name, heading.size)
        if (group := record.group(name)) is not None:
            counts: Counter[StepStatus] = value_counts(record.table.status, [record.steps[s]._key for s in group.steps])
            done = sum(count for status, count in counts.items() if status.succeeded)
            total = counted(len(group.steps), "item")
            status = group_status(counts) if counts else StepStatus.DONE
            return Variable(
                name, title, status, _FAN_OUT, total if done == len(group.steps) else f"{done:,} of {total}"
            )
        shown = record.steps.get(StepName(name))
        step = shown or self._step(name)
        status = StepStatus.WAITING if step is None else step.status
        return Variable(name, title, status, heading.type_name, heading.size, None if shown is None else shown._key)

    def _best(self, record: RunRecord, variables: Sequence[Variable]) -> Variable | None:
        """Choose a fan-out that is in progress or has failed, else what the cell shows last.

        Without these, choose the chart of a loop, what a loop collects, or the last figure, fan-out or value.
        """
        last, collected = ((), ()) if record.cell is None else (record.cell.last, record.cell.collected)
        sweep = self._sweep(record, variables, collected)

        def rank(each: Variable) -> tuple[bool, ...]:
            is_begun = each.type_name == _FAN_OUT and each.status not in (StepStatus.WAITING, StepStatus.SKIPPED)
            is_picture = each.key in self._headings and self._headings[each.key].is_picture
            has_value = each.status.succeeded and each.type_name != "NoneType"
            is_shown, is_collected = (has_value and each.key in names for names in (last, collected))
            is_open = is_begun and not each.status.succeeded
            return is_open, is_shown, each.key == sweep, is_collected, is_picture, is_begun, each.status.succeeded

        best = max(reversed(variables), key=rank, default=None)
        return variables[0] if best is not None and not any(rank(best)) else best

    def _sweep(self, record: RunRecord, variables: Sequence[Variable], collected: Sequence[str]) -> str | None:
        """Return the fan-out whose chart tells more than the variable in which its loop collects the results."""
        collectors = [each for each in variables if each.key in collected and each.type_name != _FAN_OUT]
        if not collectors or record.cell is None:
            return None
        lines = record.cell.lines
        done = {each.key for each in variables if each.status.succeeded}
        number = _first_number(lines[collectors[-1].key].place)
        rests = [each for each in lines.values() if each.stages and _first_number(each.place) <= number]
        stages = {name for rest in rests[-1:] for loop in rest.stages for name in loop}
        names = [name for name in lasting_fan_outs(record) if name in stages]
        if len(names) > 1 and collectors[-1].type_name == "list":
            return None  # Only its rows have all results of an item.
        until_s = runtime.monotonic() + _LOADING_S
        numeric = [
            name
            for name in names
            if name in done
            and not _COUNT.match(code_of(record, name))
            and self.items.may_have_numbers(record, name, until_s)
        ]
        # Of `mean` and `std`, neither is known to be the outcome. A number that only leads to another one is not.
        needed = {line_of(need) for name in numeric for need in _first_needs(record, name)}
        outcomes = [name for name in numeric if name not in needed]
        return outcomes[0] if len(outcomes) == 1 else None

    # --- the chosen variable ---

    def _fan_out(self, record: RunRecord, name: str, query: ResultsQuery, variables: list[Variable]) -> ResultsPage:
        table = self.items.table(record, name)
        page = page_of_items(table, query.items, variables)
        steps = [item.step for item in table.items[:PICTURES] if item.step and item.step.status.succeeded]
        if record.items is not None:
            self._rows.update((step.name, step._key) for step in steps)
        if steps and steps[0].name not in self._headings:
            self._headings[steps[0].name] = self._heading(steps[0].name)
        if not steps or not self._headings[steps[0].name].is_picture:
            return page
        version = f"{self._run.id} {name} {[step._key for step in steps]}"
        figures = [] if version == query.version else list(self._figures(steps))
        return replace(page, figures=figures, version=version)

    def _figures(self, steps: Sequence[StepRecord]) -> Iterator[ItemFigure]:
        for step in steps:
            try:
                image = self._excerpt(step.name, 0).image
            except Exception:  # noqa: BLE001  # unpickling; the panel of the step shows the cause
                continue
            if image:
                yield ItemFigure(step._key, image)

    def _joined_items(self, key: str, to_cells: Callable[[object], dict[str, Cell]] = result_cells) -> ItemTable | None:
        """Return the table of a list whose items are one step, as below a seed, or lists. None for other variables."""
        if (nested := self._run._nested_items(key)) is not None:
            group = self._run.record.group(key)
            assert group is not None
            steps = [self._run.record.steps[step] for step in group.steps]
            lists = [each for step in steps if type(each := small_result(self._run, step)) is list]
            return _table_of(key, nested, [result for each in lists for result in each], to_cells)
        parameters = self._run._joined_items(key)
        step = self._step(key)
        if not parameters or step is None or not step.status.succeeded or self._is_remote(step.name):
            return None
        try:
            results = _read(self._payload(step.name))
        except Exception:  # noqa: BLE001  # unpickling, or the cluster has ended; `_value` shows the cause
            return None
        taken = self._run._arrived.taken.get(key)
        if taken is not None and is_modified(results, taken):  # The caller may have sorted it.
            return None
        return _table_of(key, parameters, results, to_cells)

    def _value(self, chosen: Variable, query: ResultsQuery, variables: list[Variable]) -> ResultsPage:
        page = ResultsPage(variables, chosen.key)
        if not self._has_value(chosen.key):
            return replace(page, note=self._why_no_value(chosen))
        first_row = query.first_row if chosen.key == query.key else 0
        table = query.table.text if chosen.key == query.key else ""
        version = f"{self._run.id} {chosen.key} {first_row} {table}"
        try:
            value = None if version == query.version else self._excerpt(chosen.key, first_row, table)
        except Exception as error:  # noqa: BLE001  # unpickling, or the node or the cluster has ended
            return replace(page, note=f"It cannot be shown: {line(str(error), 500)}")
        return replace(page, value=value, version=version)

    def _export(self, record: RunRecord, query: ResultsQuery, target: Target, run_code: str) -> Export:
        name = query.key
        known = name if record.cell is None else record.cell.name_for_users(name)
        code = f'{run_code}.frame({known!r}).to_csv("table.csv")'
        if (table := self._joined_items(name)) is not None:
            return export_items(table, self._joined_items(name, whole_cells) or table, query.items, target, code)
        if name == record.items.line if record.items is not None else record.group(name) is not None:
            shown, whole = self.items.for_export(record, name, runtime.monotonic() + _REPORTING_S)
            if record.items is not None:  # A loop does not keep the results that it has handed over.
                code = 'pandas.DataFrame(results).to_csv("table.csv"), with the results of your loop'
            return export_items(shown, whole, query.items, target, code)
        value_code = f"{run_code}[{name!r}]"
        wanted = replace(query.table, target=target, name=name, code=value_code)
        return self._part(name, 0, 1, wanted.text).export or Export("", f"Its rows are only in Python: {value_code}")

    def _why_no_value(self, chosen: Variable) -> str:
        step = self._step(chosen.key)
        if step is not None and step.because is not None:
            return f"It has no value, because {line(code_of(self._run.record, step.because))} has failed."
        if chosen.status is StepStatus.FAILED:
            return "It has no value, because its step has failed."
        return "It has no value, because the run has ended before." if self._run.done else "It has no value yet."

    # --- loading ---

    def _step(self, name: str) -> StepRecord | None:
        key = self._rows[name] if name in self._rows else self._run.plan.keys.get(StepName(name))
        table = self._run.record.table
        return StepRecord(table, key) if key is not None and key < len(table) else None

    def _has_value(self, name: str) -> bool:
        step = self._step(name)
        return name in self._run.constants or (step is not None and step.status.succeeded)

    def _bytes(self, name: str) -> int | None:
        step = self._step(name)
        return None if step is None else step.usage.out_bytes

    def _is_remote(self, name: str) -> bool:
        """Whether a result is not in this process, and is or may be large."""
        is_here = name in self._run.constants or name in self._run._arrived.payloads
        known_bytes = self._bytes(name)
        return not is_here and (known_bytes is None or known_bytes > SMALL_BYTES)

    def _payload(self, name: str) -> Payload:
        run = self._run
        if name in run.constants:
            return Payload(run.constants[name])
        step = StepName(name)
        return run._assigned_part(step) or run._arrived.payloads.get(step) or run._fetch(step)

    def _part(self, name: str, first_row: int, count: int, query: str = "") -> Excerpt:
        if not self._is_remote(name):
            return excerpt_of(_read(self._payload(name)), first_row, count, query)
        reply = self._run._owner.fetch(self._run.id, StepName(name), (first_row, count, query)).result()
        return from_reply(_read(reply), first_row, count, query)

    def _heading(self, name: str) -> Excerpt:
        try:
            if self._run.saved is not None and not _loads_quickly(self._payload(name)):
                return self._unknown(name)
            return self._with_size(name, self._part(name, 0, 0))
        except Exception:  # noqa: BLE001  # unpickling; the page shows the cause if the variable is chosen
            return self._unknown(name)

    def _unknown(self, name: str) -> Excerpt:
        known_bytes = self._bytes(name)
        return Excerpt("", size(known_bytes) if known_bytes else "")

    def _with_size(self, name: str, found: Excerpt) -> Excerpt:
        """Give the number of bytes to a value that has no shape or length."""
        return found if found.size or found.type_name == "NoneType" else replace(found, size=self._unknown(name).size)

    def _excerpt(self, name: str, first_row: int, query: str = "") -> Excerpt:
        found = self._part(name, first_row, _PAGE_ROWS, query)
        if found.preview is not None:
            found = replace(found, preview=masked(found.preview, name))
        if not self._headings.get(name, found).type_name:
            self._headings[name] = Excerpt(found.type_name, found.size)
        if not found.is_rich:
            return found
        known_bytes = self._bytes(name) or 0
        if self._is_remote(name) and known_bytes > _MOST_RENDERED_BYTES:
            return replace(found, note=f"It is shown as text, because it has {size(known_bytes)}.")
        value = _read(self._payload(name))
        with DRAWING:
            shown = rendered(value)
        return replace(found, image=shown.image, html=shown.html, height_px=shown.height_px, note=shown.note)


def _first_needs(record: RunRecord, fan_out: str) -> Sequence[str]:
    group = record.group(fan_out)
    return record.steps[group.steps[0]].plan.needs if group is not None and group.steps else ()


def _read(payload: Payload) -> object:
    """Return a value that must not be modified, without a copy, and without leaving it loaded."""
    return payload.value() if payload.is_loaded else payload.copy()


def _loads_quickly(stored: Payload) -> bool:
    """Whether a result from a store is small, or consists of arrays. These are mapped, and only read where needed."""
    return stored.is_loaded or stored.size_bytes <= _MOST_UNMAPPED_BYTES or stored.mapped_original() is not None


def _is_listed(name: str, heading: Excerpt) -> bool:
    """A line such as `print(x)` has no value, and a branch that was not taken assigns nothing."""
    return heading.type_name != Missing.__name__ and (name.isidentifier() or heading.type_name != "NoneType")


def _first_number(place: str) -> int:
    found = re.search(r"\d+", place)
    return int(found[0]) if found else 0


def _table_of(
    name: str, parameters: Mapping[str, Sequence[Cell]], results: object, to_cells: Callable[[object], dict[str, Cell]]
) -> ItemTable | None:
    if type(results) is not list or any(len(column) != len(results) for column in parameters.values()):
        return None
    items = [
        Item(at, None, {key: column[at] for key, column in parameters.items()}, to_cells(result))
        for at, result in enumerate(results)
    ]
    return ItemTable(name, items, len(items))


def _limited(names: Sequence[str], returned: Sequence[str]) -> Sequence[str]:
    """Return as many names as a list has room for. The returned results have priority."""
    kept = set(sorted(names, key=set(returned).__contains__, reverse=True)[:_MOST_VARIABLES])
    return [name for name in names if name in kept]
