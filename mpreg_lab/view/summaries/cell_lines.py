"""The run of a workflow cell as its author sees it: without helper steps, and without values that it only assigns."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from types import FunctionType
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.view.formats.cells import Cell
from mpreg_lab.view.formats.values import is_picture, is_rich, may_have_text
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref, Step
from mpreg_lab.workflow.record import MEASURED_S, RunRecord, StepRecord, StepStatus, StepTable
from mpreg_lab.workflow.steps import masking
from mpreg_lab.workflow.steps.keywords import written_kwargs
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.output_codec import has_pictures, has_warning
from mpreg_lab.workflow.warning_places import with_warnings_at

from .iterations import IterationsRecord
from .skipped_calls import with_skipped_calls
from .whole_cell import with_other_lines

_FIRST_NAME = re.compile(r"\w*")
_MOST_NEEDS = 50
"""A helper with more inputs passes on one of each fan-out. Between two fan-outs, all of them would be too many."""


class LinesRecord(RunRecord):
    """A record for views, whose steps have the code of their lines as titles."""

    item_results: Mapping[str, Mapping[str, Cell]] = {}
    """The results that the tables of loops can show, by the names of the steps. Whoever draws them loads them."""
    unlisted: Mapping[int, Counter[StepStatus]] = {}
    """The number of the items of a loop that are no steps, by their status, for the row of its first step."""
    with_helpers: tuple[StepTable, _Lines] | None = None
    """If helpers compute arguments, the table in which all steps have their own times. See `by_calls`."""
    collectors: Set[int] = frozenset()
    """The rows of the statements whose time is that of their items and calls, which have rows too."""

    def title(self, step: str) -> str:
        code = code_of(self, step)
        return super().title(step) if code == step else code


def unlisted_items(record: RunRecord, first_row: int) -> Counter[StepStatus]:
    """Return `LinesRecord.unlisted` for one loop of any record."""
    return record.unlisted.get(first_row, Counter()) if isinstance(record, LinesRecord) else Counter()


def variable_of(record: RunRecord, name: str) -> str:
    """Return what to call the value of a step or a fan-out: its variable, or else its code."""
    if name.isidentifier():
        return name
    found = record.cell.lines.get(name) if record.cell is not None else None
    is_dict = found is not None and found.below.startswith("{") and record.group(name) is not None
    return found.label if found is not None and is_dict and not found.is_stage else code_of(record, name)


def code_of(record: RunRecord, step: str) -> str:
    """Return the name of a step, or the code of its line if the user has not given it that name."""
    if words := record._in_words(step):
        return words
    found = record.cell.lines.get(step) if record.cell is not None else None
    return found.title if found is not None and found.title else step


def by_lines(record: RunRecord) -> RunRecord:
    """Return the record of a cell without its helper steps, except those that have failed.

    That of a parallel loop gets a step for each iteration. Others are unchanged.
    """
    if record.loop is not None and record.began_at is not None:
        iterations = IterationsRecord(record.loop, record.now_s + record.began_at - record.loop.began_at)
        iterations.notices = record.notices
        return iterations
    if record.cell is None or isinstance(record, LinesRecord | IterationsRecord):
        return record
    still = with_other_lines(with_skipped_calls(record).copy())
    cell = still.cell or record.cell
    table = still.table
    _reword(table, cell)
    lines = _lines_of(table, cell)
    shown = LinesRecord()
    vars(shown).update(vars(still))
    if lines.hidden:
        if lines.owners:
            shown.with_helpers = table.copy(), lines
        _lend_to_owners(table, lines.owners)
        shown.table = table.selected(lines.kept, lines.needs.copy())
        shown.table.after = lines.after.copy()
        shown.groups = tuple([group for group in still.groups if lines.hidden.isdisjoint(group.steps)])
    return shown


def by_calls(record: RunRecord) -> tuple[RunRecord, Sequence[int]]:
    """Return a record in which each call has its own time, and for each of its rows that of the line in `record`.

    In `by_lines`, the line `top(eigvals(a))` has the times of its longer step. Here, `top` has its own times, and the
    argument is a function that is named after its code, unless it is too brief to be measured. A statement that only
    collects the results of other rows is no call.
    """
    if isinstance(record, LinesRecord) and record.collectors:
        return _without_collectors(record)
    if not isinstance(record, LinesRecord) or record.with_helpers is None or record.cell is None:
        return record, range(len(record.table))
    whole, lines = record.with_helpers
    position = {row: index for index, row in enumerate(lines.kept)}
    owners = dict(lines.owners)
    measured = {line_of(whole.names[row]) for row in owners if (StepRecord(whole, row).ran_s or 0.0) >= MEASURED_S}
    keys, rows = list(lines.kept), list(range(len(lines.kept)))
    functions, needs = list(record.table.functions), list(lines.needs)
    for helper, owner in lines.owners:
        line = record.cell.of(whole.names[helper])
        shown = position.get(owners.get(owner, owner))
        if line is not None and shown is not None and line_of(whole.names[helper]) in measured:
            needs[shown] += (len(keys),)
            needs.append(lines.needs[shown])
            functions.append(FunctionName(line.label))
            keys.append(helper)
            rows.append(shown)
    calls = RunRecord()
    vars(calls).update(vars(record), table=whole.selected(keys, needs))
    calls.table.functions = functions
    return calls, rows


def _without_collectors(record: LinesRecord) -> tuple[RunRecord, Sequence[int]]:
    table = record.table
    kept = [row for row in range(len(table)) if row not in record.collectors]
    position = {row: index for index, row in enumerate(kept)}
    position |= {row: position[table.needs[row][-1]] for row in record.collectors}  # Its last item stands for it.
    needs = [tuple([position[need] for need in table.needs[row]]) for row in kept]
    calls = RunRecord()
    vars(calls).update(vars(record), table=table.selected(kept, needs))
    return calls, kept


def _reword(table: StepTable, cell: CellLines) -> None:
    """Put the errors and warnings of nodes into the words of the cell."""
    for row, failure in table.failure.items():
        if (message := cell.worded(failure.message)) != failure.message:
            table.failure[row] = replace(failure, message=message, traceback=cell.worded(failure.traceback))
    for row, printed in table.printed.items():
        if has_warning(printed) and (line := cell.of(table.names[row])) is not None:
            table.printed[row] = with_warnings_at(line, printed)


class _Lines(NamedTuple):
    """The graph of a cell without its helpers.

    Attributes:
        hidden: The names of the helpers.
        owners: The row of each helper that computes an argument, and the row of the step that receives it.
        kept: The other rows. `needs` and `after` have positions among them.
    """

    hidden: set[StepName]
    owners: list[tuple[int, int]]
    kept: list[int]
    needs: list[tuple[int, ...]]
    after: dict[int, frozenset[int]]


_NO_HELPERS = _Lines(set(), [], [], [], {})
_latest: tuple[CellLines | None, object, _Lines] = None, None, _NO_HELPERS
"""The cell that was last asked for, the facts of its table, and its graph. A live view asks at each update."""


def _lines_of(table: StepTable, cell: CellLines) -> _Lines:
    global _latest
    if not any(line.is_helper for line in cell.lines.values()):
        return _NO_HELPERS
    facts = list(table.names), list(table.needs), table.after, set(table.failure)
    known_cell, known_facts, lines = _latest
    if known_cell is not cell or known_facts != facts:
        lines = _without_helpers(table, cell)
        _latest = cell, facts, lines
    return lines


def _owners_of(table: StepTable, helpers: set[int], cell: CellLines) -> Iterator[tuple[int, int]]:
    rows = {name: row for row, name in enumerate(table.names)}
    for helper in sorted(helpers):
        name = table.names[helper]
        line = cell.of(name)
        if line is None or not line.owner:
            continue
        position = "" if name in cell.lines else name.removeprefix(line_of(name))
        if (owner := rows.get(StepName(line.owner + position))) is not None:
            yield helper, owner


def _lend_to_owners(table: StepTable, owners: list[tuple[int, int]]) -> None:
    """Give each line the times of its longest step, which may be one that computes an argument."""
    for helper, owner in owners:
        if helper in table.printed:
            table.printed[owner] = table.printed[helper] + table.printed.get(owner, "")
        is_running = table.status[helper] is StepStatus.RUNNING
        is_longer = (StepRecord(table, helper).ran_s or 0.0) > (StepRecord(table, owner).ran_s or 0.0)
        if is_running:
            table.status[owner] = StepStatus.RUNNING
        if is_running or (is_longer and table.status[owner] is StepStatus.DONE):
            table.node[owner] = table.node[helper]
            for times in (table.ready_s, table.sent_s, table.started_s, table.ended_s, table.known_s):
                times[owner] = times[helper]
            if helper in table.usage:
                table.usage[owner] = table.usage[helper]


def _without_helpers(table: StepTable, cell: CellLines) -> _Lines:
    """Leave out the helpers that have not failed. Steps that need one need its inputs instead."""
    helpers = {row for row, name in enumerate(table.names) if cell.is_helper(name)} - table.failure.keys()
    if len(helpers) in (0, len(table)):  # All: the list of a fan-out has no items, or none yet.
        return _NO_HELPERS
    kept = [row for row in range(len(table)) if row not in helpers]
    position = {row: index for index, row in enumerate(kept)}
    passed_on: dict[int, Sequence[int]] = {}

    def inputs(row: int) -> list[int]:
        return list(dict.fromkeys(source for need in table.needs[row] for source in passed_on.get(need, (need,))))

    values_of: dict[int, set[int]] = {}

    def received(row: int) -> set[int]:
        needs = set(table.needs[row]).difference(table.after.get(row, ()))
        return {source for need in needs for source in values_of.get(need, (need,))}

    todo = sorted(helpers, reverse=True)
    while todo:
        if missing := [need for need in table.needs[todo[-1]] if need in helpers and need not in passed_on]:
            todo += missing
            continue
        helper = todo.pop()
        sources = inputs(helper)
        if len(sources) > _MOST_NEEDS:
            sources = list({line_of(table.names[source]): source for source in sources}.values())
        passed_on[helper] = sources
        if table.after:
            values_of[helper] = received(helper).intersection(sources)
    needs = [tuple([position[source] for source in inputs(row)]) for row in kept]
    after = {}
    for row in kept if table.after else ():
        if awaited := set(inputs(row)) - received(row):
            after[position[row]] = frozenset([position[source] for source in awaited])
    hidden = {table.names[row] for row in helpers}
    return _Lines(hidden, list(_owners_of(table, helpers, cell)), kept, needs, after)


def why_it_waits(record: RunRecord, row: int) -> str:
    """Return why a step waits for others whose results it does not use. Empty: it does not."""
    table = record.table
    if row not in table.after:
        return ""
    found = None if record.cell is None else record.cell.of(table.names[row])
    if found is not None and found.waits:
        return "; ".join(dict.fromkeys(found.waits))
    lines = dict.fromkeys(line_of(table.names[need]) for need in sorted(table.after[row]))
    return f"it runs after {', '.join(lines)}"


def masked_step(record: RunRecord, step: Step) -> Step:
    """Replace the arguments that a step has from variables by their code, as in `login(pw)`, if they may have texts.

    Literals, numbers, tables and the items of a sweep stay.
    """
    lines = {} if record.cell is None else record.cell.lines
    name = step.name if step.name in lines else step.name.rpartition("[")[0]
    if (found := lines.get(name)) is None or not masking.is_on:
        return step
    mask, group = Mask(), record.group(name)
    items = {} if group is None else group.parameters

    def is_helper(other: str) -> bool:
        return record.cell is not None and record.cell.is_helper(other)

    def shown(value: object, code: str | None) -> object:
        if code is None:
            return value
        if isinstance(value, Ref) and value.run is None and is_helper(value.step):
            return _Code(code)  # Users have not written that step, and the graph omits it.
        is_item = _FIRST_NAME.match(code)[0] in items  # type: ignore[index]  # It matches any text.
        return mask(value, code) if is_item or not may_have_text(value) else _Code(code)

    first = -1 if step.function == SENT_FUNCTION else 0
    codes = found.arguments
    if found.is_code:
        names = step.args[0].__code__.co_varnames if first and type(step.args[0]) is FunctionType else ()
        codes = {str(at): each for at, each in enumerate(names)}
        codes |= {key: key for key, _ in written_kwargs(step.kwargs)}
    args = tuple(shown(value, codes.get(str(at))) for at, value in enumerate(step.args, first))
    kwargs = {key: shown(value, codes.get(key)) for key, value in written_kwargs(step.kwargs)}
    return replace(step, args=args, kwargs=kwargs)


class _Code:
    """Stands for an argument in views."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text


def visible_results(record: RunRecord, results: Mapping[str, object], *, has_output: bool) -> Mapping[str, object]:
    """Return the results that the view of a run shows without a click, and that a notebook is saved with.

    Args:
        has_output: Whether the cell of the view also has the figures of the steps and the value of the last line.
    """
    cell = record.cell
    if cell is None:
        return results
    if not cell.shows_results:
        return {} if has_output else {name: results[name] for name in cell.last if name in results}
    if not has_output:
        return results
    shown = {}
    for name, value in results.items():
        # The table of a fan-out has its parameters, and a tuple shows tables and figures only as text.
        adds_something = record.group(name) is not None or (len(cell.last) > 1 and is_rich(value))
        if (name not in cell.last or adds_something) and not is_drawn(record, name, value):
            shown[name] = value
    return shown


def is_drawn(record: RunRecord, name: str, value: object) -> bool:
    """Whether a result is a figure, or a list of them, that its steps have put into their output."""
    first = value[0] if type(value) is list and value else value
    step = next(iter(record.members(StepName(name))), None)
    if not is_picture(first) or step is None or step not in record.steps:
        return False
    return has_pictures(record.table.printed.get(record.steps[step]._key, ""))
