"""The run of a cell that the notebook has run in order, and its tab Results.

Both keep only the names of variables, and read the values from the notebook when the user asks for them. The tab shows
no value that a later cell has assigned or changed.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from mpreg_lab.client.runs.saved_run import DRAWING, SavedRun
from mpreg_lab.errors import DebugError, SavedRunError
from mpreg_lab.libraries import catalog
from mpreg_lab.notebook.kernel import current_cell, job
from mpreg_lab.notebook.lineage.cell_log import is_brief_scalar
from mpreg_lab.notebook.lineage.cell_names import changed_since
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.excerpts import Excerpt, excerpt_of
from mpreg_lab.view.formats.exports import Export, Target
from mpreg_lab.view.formats.style import counted, line
from mpreg_lab.view.formats.values import Rendered, masked, rendered
from mpreg_lab.view.reports.compared import IN_ORDER, Metadata
from mpreg_lab.view.reports.results_tab import (
    ResultsPage,
    ResultsQuery,
    SavedVariables,
    Variable,
    page_of_items,
    saved_chart,
)
from mpreg_lab.view.summaries.cell_lines import code_of
from mpreg_lab.view.summaries.item_tables import ItemTable, export_items
from mpreg_lab.view.summaries.iterations import IterationsRecord
from mpreg_lab.view.summaries.statements import ObservedRecord
from mpreg_lab.view.summaries.tables import results_of_steps
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus

if TYPE_CHECKING:
    from pandas import DataFrame

    from mpreg_lab.client.debug import StepCall

_MOST_VARIABLES = 100
_PAGE_ROWS = 10
_FAN_OUT = "fan-out"
_GONE = "A later cell has assigned or changed {}, so the value of this cell is gone. Run it again to see that."
_MISSING: Any = object()


class CellVariables:
    """Answers the questions of a view about the variables of a cell, on any thread."""

    def __init__(self, namespace: Mapping[str, Any]) -> None:
        self._namespace = namespace
        self._addresses: dict[str, int] = {}
        self._scalars: dict[str, object] = {}
        """Small constants cost nothing to keep."""
        self._turn = 0

    def note_end(self, record: ObservedRecord, newer: Collection[str] = ()) -> None:
        """Note which objects the cell has left, to tell them from those of later cells.

        Args:
            newer: The variables that a rerun has left to later cells.
        """
        left = {name: value for name, value in self.values(record).items() if name not in newer}
        kept = {name: value for name, value in self._scalars.items() if name in newer}
        self._scalars = kept | {name: value for name, value in left.items() if is_brief_scalar(value)}
        self._addresses = {name: id(left.get(name, _MISSING)) for name in self.values(record)}
        self._turn = current_cell.request.turn

    def _replaced(self, record: ObservedRecord) -> set[str]:
        """Return the variables that later cells have assigned, changed or deleted."""
        if record.status is RunStatus.RUNNING:
            return set()
        addresses = self._addresses
        # A new object can have the address of an old one.
        found = changed_since(self._namespace, addresses, self._turn)
        return found | {name for name, address in addresses.items() if id(self._namespace.get(name)) != address}

    def _own_values(self, record: ObservedRecord) -> dict[str, Any]:
        replaced = self._replaced(record)
        values = {name: value for name, value in self.values(record).items() if name not in replaced}
        return values | {name: value for name, value in self._scalars.items() if name in replaced}

    def values(self, record: ObservedRecord) -> dict[str, Any]:
        """Return the present values of the variables whose statements have run."""
        values = {name: self._namespace.get(name, _MISSING) for name in record.writers if name in record.assigned}
        return {name: value for name, value in values.items() if value is not _MISSING}

    def result(self, record: ObservedRecord, step: str) -> Rendered:
        """Render the variables of a statement, or the small results of an item."""
        with DRAWING:
            shown = rendered(self._value(record, step))
        notes = [self._note(record, name) for name in record.variables_of(record.steps[StepName(step)]._key)]
        return replace(shown, note=next(filter(None, notes), shown.note))

    def page(self, record: RunRecord, query: ResultsQuery) -> ResultsPage:
        """Return the list of the tab Results, and the chosen variable or loop."""
        assert isinstance(record, ObservedRecord)
        if query.target is not None:
            return ResultsPage([], query.key, export=self._export(record, query, query.target))
        variables, omitted = self._listed(record, shows_numbers=True)
        if not variables:
            return ResultsPage([], "")
        chosen = max(
            reversed(variables),
            key=lambda each: (each.key == query.key, each.type_name == _FAN_OUT, each.status.succeeded),
        )
        if chosen.key in record.loops:
            page = page_of_items(_item_table(record, chosen.key), query.items, variables)
        else:
            page = self._page_of_value(record, query if chosen.key == query.key else ResultsQuery(chosen.key))
        return replace(page, variables=variables, omitted=omitted)

    def saved(self, record: ObservedRecord) -> SavedVariables:
        """Return the list and the charts for a saved notebook or a report."""
        charts = {name: saved_chart(iterations.item_table()) for name, iterations in _sweeps(record).items()}
        variables, omitted = self._listed(record, shows_numbers=False)
        return SavedVariables(variables, omitted, {name: chart for name, chart in charts.items() if chart is not None})

    def _listed(self, record: ObservedRecord, *, shows_numbers: bool) -> tuple[list[Variable], int]:
        values, replaced = self._own_values(record), self._replaced(record)
        variables = []
        for name, row in record.writers.items():
            status = record.table.status[row]
            if name in values:
                heading = _heading(values[name])
                size = heading.size if shows_numbers or not heading.is_scalar else ""
                variables.append(Variable(name, line(name), status, heading.type_name, size, row))
            elif name in replaced:
                variables.append(Variable(name, line(name), StepStatus.SKIPPED, "replaced", "", row))
            elif not status.succeeded:
                variables.append(Variable(name, line(name), status, step=row))
        for name, iterations in _sweeps(record).items():
            status = StepStatus(iterations.log.outermost.status)
            variables.append(
                Variable(name, code_of(record, name), status, _FAN_OUT, counted(iterations.row_count, "item"))
            )
        return variables[-_MOST_VARIABLES:], max(0, len(variables) - _MOST_VARIABLES)

    def _page_of_value(self, record: ObservedRecord, query: ResultsQuery) -> ResultsPage:
        name = query.key
        value = self._own_values(record).get(name, _MISSING)
        is_running = record.status is RunStatus.RUNNING
        if value is _MISSING and name in self._replaced(record):
            return ResultsPage([], name, note=_GONE.format(name))
        if value is _MISSING:
            return ResultsPage([], name, note="It has no value yet." if is_running else "The cell has not assigned it.")
        version = f"{name} {id(value)} {record.writers[name]} {record.status} {query.first_row} {query.table.text}"
        if version == query.version:
            return ResultsPage([], name, version=version)
        found = excerpt_of(value, query.first_row, _PAGE_ROWS, query.table.text)
        if found.preview is not None:
            found = replace(found, preview=masked(found.preview, name))
        if found.is_rich and not is_running:  # The cell may be drawing the same figure.
            with DRAWING:
                shown = rendered(value)
            found = replace(found, image=shown.image, html=shown.html, height_px=shown.height_px, note=shown.note)
        return ResultsPage([], name, value=replace(found, note=self._note(record, name) or found.note), version=version)

    def _note(self, record: ObservedRecord, name: str) -> str:
        if name in self._replaced(record):
            return f"A later cell has assigned {name} again." if name in self._scalars else _GONE.format(name)
        if not record.table.status[record.writers[name]].succeeded:
            return "Its line has not succeeded, so this value may be incomplete, or an earlier one."
        return ""

    def _value(self, record: ObservedRecord, key: str) -> object:
        values = self._own_values(record) | results_of_steps(record, record.small_results())
        if key in values:
            return values[key]
        step = record.steps.get(StepName(key))
        names = [name for name in record.variables_of(step._key) if name in values] if step else []
        if not names and record.status is RunStatus.RUNNING:
            raise SavedRunError(f"the notebook has the value of {code_of(record, key)} when its line has had its turn")
        if not names and (gone := self._replaced(record) & {key, *(record.variables_of(step._key) if step else ())}):
            raise SavedRunError(_GONE.format(min(gone)))
        if not names:
            raise SavedRunError(f"the notebook has no variable with the value of {code_of(record, key)}")
        return values[names[0]] if len(names) == 1 else {name: values[name] for name in names}

    def _export(self, record: ObservedRecord, query: ResultsQuery, target: Target) -> Export:
        name = query.key
        if name in record.loops:
            table = _item_table(record, name)
            code = 'pandas.DataFrame(results).to_csv("table.csv"), with the list that your loop has filled'
            return export_items(table, table, query.items, target, code)
        wanted = replace(query.table, target=target, name=name, code=name)
        found = excerpt_of(self._value(record, name), 0, 1, wanted.text)
        return found.export or Export("", f"Its rows are only in Python: {name}")


def _heading(value: object) -> Excerpt:
    kind = type(value)
    package = str(kind.__module__).partition(".")[0]
    if catalog.is_familiar(package) or catalog.has_plain_length(package):
        return excerpt_of(value, 0, 0)
    return Excerpt(line(kind.__name__), "")  # Asking for its size can run code of the user, or a query.


def _item_table(record: ObservedRecord, name: str) -> ItemTable:
    """Return the table of a loop, whose items refer to the rows of the cell's record."""
    table = record.loops[name].item_table()
    steps = record.members(StepName(name))
    items = [
        item._replace(step=record.steps[steps[item.step._key]]) if item.step is not None and item.is_in_view else item
        for item in table.items
    ]
    return table._replace(name=name, items=items)


def _sweeps(record: ObservedRecord) -> dict[str, IterationsRecord]:
    """Return the loops with different tables. Nested ones share theirs, which the outermost stands for."""
    first = {id(each.log.outermost): name for name, each in reversed(record.loops.items())}
    return {name: each for name, each in record.loops.items() if name in first.values()}


class ObservedRun(SavedRun):
    """The statements and loops of a `%%mpreg_parallel` cell that has ended. `run["name"]` reads the notebook."""

    record: ObservedRecord

    def __init__(self, record: ObservedRecord, variables: CellVariables, source: str) -> None:
        super().__init__(record, record.small_results())
        self._variables = variables
        self._source = source
        if job.current is not None:
            job.current.runs.append(self)

    @property
    def results(self) -> dict[str, Any]:
        """The present values of the variables that the cell has assigned or changed."""
        return self._variables.values(self.record)

    def frame(self, fan_out: str | None = None) -> DataFrame:
        """Return a table of the statements and iterations.

        Args:
            fan_out: A variable that a parallel loop fills or assigns. The table then has its iterations, with their
                small results. If it is partial, `attrs["note"]` says what it lacks.
        """
        if fan_out is None:
            return super().frame()
        record = self.record
        if fan_out not in record.loops and fan_out not in record.steps:
            # A loop that assigns several variables is named after its code.
            for sweep in reversed(_sweeps(record).values()):
                if any(fan_out in item.results for item in sweep.item_table().items):
                    return sweep.frame()
        return record.loops[self._fan_out(fan_out).name].frame()

    @property
    def _source_text(self) -> str:
        return self._source

    def _saved_variables(self, record: RunRecord, *, is_report: bool) -> SavedVariables:
        return self._variables.saved(self.record)

    def _metadata(self, *_: object) -> Metadata:
        return IN_ORDER

    def _call_of(self, name: str | None, function: object) -> StepCall:
        raise DebugError("IPython has run the lines of this cell. Use %debug after an error, or %prun for a profile")

    def __reduce__(self) -> tuple[Any, ...]:
        return SavedRun, (self.record.copy(), self._results)  # Without the variables of the notebook.

    def __repr__(self) -> str:
        return self._text("Run")
