"""Fills the table of a loop: which items its rows show, the state and time in each cell, and the band of the others."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from heapq import nlargest
from itertools import chain, compress, islice, repeat
from operator import is_
from statistics import median

import msgspec

from mpreg_lab.view.formats.style import BOLD, duration, line, shorten_end, text_width
from mpreg_lab.view.summaries.cell_lines import LinesRecord, unlisted_items
from mpreg_lab.view.summaries.loops import LoopColumn
from mpreg_lab.view.summaries.outlook import Freshness
from mpreg_lab.view.summaries.row_texts import warned_rows
from mpreg_lab.view.summaries.statements import ObservedRecord
from mpreg_lab.workflow.columns import read
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus, StepTable
from mpreg_lab.workflow.steps.masking import may_name_secret

from .legend import LOOKS, State
from .loop_tables import INSET_PX, SMALL_PX, LoopTable, TableContent

_MARK_PX = 18.0
"""The space in a cell for the symbol of its state."""
_TEXT_END_PX = 70.0
"""Times end here, so that they are aligned, and stay beside their symbols in a wide column."""
_NOTABLE: tuple[State, ...] = (StepStatus.FAILED, StepStatus.RETRYING, StepStatus.RUNNING, Freshness.OUTDATED)
"""Items with these states get rows first, in this order."""
_SHADED_FROM_S = 0.01

TableCell = tuple[int, str, str, int, float]
"""The row of a step in the record, its state, its text, where that ends in px, and its share of the longest time."""


class TableRow(msgspec.Struct, frozen=True):
    """An item.

    Attributes:
        title: Its variables in full, such as `data=wine, model=svc`.
        names: The text for each variable. Empty if an outer loop has the same value as in the row above.
        steps: The rows of all its steps in the record, also of those without a cell.
        results: The short result at the right end of each cell. It may be empty.
    """

    title: str
    names: list[str]
    cells: list[TableCell]
    steps: list[int]
    results: list[str]


class BandCell(msgspec.Struct, frozen=True):
    """The steps of a column that have no row: a text, and their number by state."""

    text: str
    counts: dict[str, int]


class TableState(msgspec.Struct, frozen=True):
    """What a table shows now.

    Attributes:
        band: Empty if all items have rows.
        caption: Which items have rows, such as `Rows: 2 running, 8 slowest`. Empty if all or none have.
        counts: The number of steps of each column, by state.
        longest_s: The longest time in a cell.
        retried, warned: The steps of the cells that have had several attempts, and that have warned.
    """

    rows: list[TableRow]
    band: list[BandCell]
    caption: str
    counts: list[dict[str, int]]
    longest_s: float
    retried: list[int]
    warned: list[int]


class TableRows:
    """Fills one table, as often as its run changes."""

    def __init__(self, content: TableContent, table: LoopTable) -> None:
        self._loop, self._names, self._table = content.loop, content.names, table
        columns = self._loop.columns
        brief = [(row, item) for column in columns for item, rows in column.brief.items() for row in rows]
        self._brief_rows, self._brief_items = [row for row, _ in brief], [item for _, item in brief]
        self._item_of = dict(brief) | {row: item for column in columns for item, row in enumerate(column.steps)}
        self._texts: dict[int, tuple[str, list[str]]] = {}

    def of(self, record: RunRecord, states: Sequence[State]) -> TableState:
        """Return the content of the table, given the state in which each step of the run is drawn."""
        steps, columns = record.table, self._loop.columns
        of_columns = [read(states, column.steps) for column in columns]
        unlisted = Counter[State](unlisted_items(record, columns[0].steps[0]))
        counts = [Counter(each) + unlisted for each in of_columns]
        warned = set(warned_rows(steps))
        items: Sequence[int] = range(len(self._loop))
        band = []
        caption = ""
        if self._table.rows < self._table.items:
            times_s = [_times_s(steps, column.steps) for column in columns]
            notable = self._notable(of_columns, read(states, self._brief_rows), [*warned, *steps.earlier.copy()])
            slowest = ((item, "slowest") for item in _slowest(times_s, self._table.rows))
            chosen = _first(chain(notable, slowest, zip(items, repeat("others"))), self._table.rows)
            items = list(chosen)
            has_untimed = any(isinstance(state, StepStatus) and state.succeeded for state in unlisted)
            caption = self._caption(Counter(chosen.values()), has_untimed=has_untimed)
            has_hits = isinstance(record, ObservedRecord) and record.kept_calls[0] > 0
            for place, own, count, own_s in zip(self._table.columns, of_columns, counts, times_s, strict=True):
                for item in items:
                    own_s[item] = 0.0
                others = count - Counter(own[item] for item in items)
                computed_s = [0.0 if own[item] is StepStatus.CACHED else own_s[item] for item in range(len(own_s))]
                band.append(_band_cell(others, computed_s, place.width - 2 * INSET_PX, has_hits=has_hits))
        shown = [[_shown_step(column, item, states) for column in columns] for item in items]
        ran_s = {row: StepRecord(steps, row).ran_s or 0.0 for own in shown for row in own}
        longest_s = max([_SHADED_FROM_S, *ran_s.values()])
        rows = self._rows(record, states, dict(zip(items, shown, strict=True)), ran_s, longest_s)
        flagged = [
            (cell[0], [column.steps[item], *column.brief.get(item, ())])
            for item, row in zip(items, rows, strict=True)
            for column, cell in zip(columns, row.cells, strict=True)
            if warned or steps.earlier
        ]
        return TableState(
            rows,
            band,
            caption,
            list(map(_by_name, counts)),
            round(longest_s, 6),
            [step for step, own in flagged if any(row in steps.earlier for row in own)],
            [step for step, own in flagged if not warned.isdisjoint(own)],
        )

    def _notable(
        self, of_columns: Sequence[Sequence[State]], of_brief: Sequence[State], flagged: Collection[int]
    ) -> Iterator[tuple[int, str]]:
        """Yield the items that get rows first, each with the reason."""
        every = [*((range(len(own)), own) for own in of_columns), (self._brief_items, of_brief)]
        for state in _NOTABLE:
            found = (compress(items, map(is_, own, repeat(state))) for items, own in every if state in own)
            yield from zip(sorted(chain.from_iterable(found)), repeat(str(state)))
        yield from zip(sorted(self._item_of[row] for row in flagged if row in self._item_of), repeat("marked"))

    def _caption(self, reasons: Counter[str], *, has_untimed: bool) -> str:
        """Return `TableState.caption` in the longest form that fits."""
        if not reasons:
            return ""
        if reasons.keys() == {"others"}:
            return f"Rows: the first {reasons.total()}"
        text = ", ".join(f"{count} {reason}" for reason, count in reasons.items())
        if has_untimed and "slowest" in reasons:
            text += f" of {len(self._loop):,} timed"
        last = self._table.columns[-1]
        room_px = last.x + last.width - self._table.variables[0].x
        whole = f"Rows: {text}"
        return whole if text_width(whole, SMALL_PX) <= room_px else shorten_end(text, room_px, SMALL_PX)

    def _rows(
        self,
        record: RunRecord,
        states: Sequence[State],
        shown: Mapping[int, Sequence[int]],
        times_s: Mapping[int, float],
        longest_s: float,
    ) -> list[TableRow]:
        """Return the rows of some items, given the steps of their cells."""
        columns = self._loop.columns
        rows = []
        for item, own in shown.items():
            cells: list[TableCell] = []
            results = []
            for row, column, place in zip(own, columns, self._table.columns, strict=True):
                text, end_px = _cell_text(record.table, row, states[row], times_s[row], place.width - INSET_PX)
                cells.append((row, str(states[row]), text, int(end_px), round(times_s[row] / longest_s, 2)))
                room_px = place.width - end_px - 3 * INSET_PX
                texts = _result_texts(record, [row, *column.brief.get(item, ())], self._loop.variables)
                results.append(next((each for each in texts if text_width(each, SMALL_PX) <= room_px), ""))
            every = [row for column in columns for row in (column.steps[item], *column.brief.get(item, ()))]
            title, names = self._texts_of(item)
            if len(shown) == self._table.items:
                names = self._without_repeats(item, names)
            rows.append(TableRow(title, names, cells, every, results))
        return rows

    def _texts_of(self, item: int) -> tuple[str, list[str]]:
        if item not in self._texts:
            named = zip(self._loop.variables, self._names, strict=True)
            title = ", ".join(f"{line(variable)}={names.whole(item)}" for variable, names in named)
            places = zip(self._names, self._table.variables, strict=True)
            self._texts[item] = title.replace("#=", "item "), [names.fitted(item, at.width) for names, at in places]
        return self._texts[item]

    def _without_repeats(self, item: int, texts: list[str]) -> list[str]:
        """Name each value of an outer loop once, so that its items read as a group."""
        texts = texts.copy()
        for position, values in enumerate(islice(self._loop.variables.values(), len(texts) - 1)):
            if not item or values[item] != values[item - 1]:
                break
            texts[position] = ""
        return texts


def _shown_step(column: LoopColumn, item: int, states: Sequence[State]) -> int:
    """Return the step of a line, unless a brief one after it needs attention."""
    own = column.steps[item]
    if states[own] in _NOTABLE:
        return own
    return next((row for row in column.brief.get(item, ()) if states[row] in _NOTABLE), own)


def _cell_text(steps: StepTable, row: int, state: State, ran_s: float, last_px: float) -> tuple[str, float]:
    """Return the time, the type of the error or the state, and where it ends."""
    failure = steps.failure.get(row) if state is StepStatus.FAILED else None
    text = line(failure.type_name) if failure else "" if state is StepStatus.WAITING else str(state)
    if state is StepStatus.DONE:
        text = duration(ran_s)
    size_px = SMALL_PX * (BOLD if failure else 1.0)
    text = shorten_end(text, last_px - _MARK_PX + 2, size_px)
    return text, min(last_px, max(_TEXT_END_PX, _MARK_PX + text_width(text, size_px)))


def _result_texts(record: RunRecord, rows: Sequence[int], variables: Collection[str]) -> Iterator[str]:
    """Yield texts for the result of a step and its brief steps, the best first.

    Only numbers are shown, as in the chart of a sweep. A notebook is saved with them, and a text can be a secret.
    """
    if not isinstance(record, LinesRecord) or not record.item_results or record.cell is None:
        return
    numbers: dict[str, float] = {}
    parts = 0
    for row in rows:
        step = record.table.names[row]
        caption = record.cell.of(step)
        if caption is None or may_name_secret(caption.label) or not record.table.status[row].succeeded:
            return
        cells = record.item_results.get(step, {})
        parts += len(cells) if row == rows[0] else 1
        for heading, cell in cells.items():
            if isinstance(cell, int | float) and heading not in variables and not may_name_secret(heading):
                numbers[_result_name(heading) if row == rows[0] else caption.below] = cell
    # A score is more likely a float, and a count or a parameter an int.
    names = sorted(numbers, key=lambda name: type(numbers[name]) is not float)
    named = [f"{line(name)} {_short_number(numbers[name])}".lstrip() for name in names]
    for count in range(len(named), 0, -1):
        yield ", ".join(named[:count])
    if parts == len(names) == len(rows) == 1:  # One of several parts would mislead without its name.
        yield _short_number(numbers[names[0]])


def _result_name(heading: str) -> str:
    if heading.startswith("mean of "):
        return "mean"
    return "" if heading == "result" else heading


def _short_number(number: float) -> str:
    if type(number) is not float:
        return str(number)
    return f"{number:.0f}" if 1e3 <= abs(number) < 1e9 else f"{number:.4g}"


def _times_s(steps: StepTable, rows: Sequence[int]) -> list[float]:
    pairs = zip(read(steps.started_s, rows), read(steps.ended_s, rows), strict=True)
    return [0.0 if start_s is None or end_s is None else end_s - start_s for start_s, end_s in pairs]


def _slowest(times_s: Sequence[Sequence[float]], count: int) -> list[int]:
    totals_s = list(map(sum, zip(*times_s, strict=True)))
    return nlargest(count, compress(range(len(totals_s)), totals_s), key=totals_s.__getitem__)


def _first(items: Iterator[tuple[int, str]], count: int) -> dict[int, str]:
    """Return so many different items, each with its first reason."""
    found: dict[int, str] = {}
    for item, reason in items:
        if len(found) == count:
            break
        found.setdefault(item, reason)
    return found


def _band_cell(counts: Counter[State], times_s: Sequence[float], room_px: float, *, has_hits: bool) -> BandCell:
    """Describe the steps without a row: their failures, or else their progress, or else their usual time.

    Args:
        has_hits: Whether calls inside the steps came from the cache. The steps then have no usual time.
    """
    total = counts.total()
    if not total:  # The layout is that of an earlier record.
        return BandCell("", {})
    ended = sum(count for state, count in counts.items() if not isinstance(state, StepStatus) or state.ended)
    state = next((state for state in (StepStatus.FAILED, Freshness.OUTDATED) if counts[state]), None)
    state = state or counts.most_common(1)[0][0]
    texts = [f"{counts[state]:,} {state}", str(state)]
    if ended < total and state is not StepStatus.FAILED:
        texts = [f"{ended:,} of {total:,}", f"{ended / total:.0%}"]
    elif state is StepStatus.DONE and any(times_s):
        usual = duration(median(filter(None, times_s)))
        texts = [f"~{usual} each", f"~{usual}"]
        if has_hits:
            texts = [f"up to {duration(max(times_s))}", f"\N{LESS-THAN OR EQUAL TO}{duration(max(times_s))}"]
        elif cached := counts[StepStatus.CACHED]:
            texts = [f"{cached:,} cached, others ~{usual}", f"{cached:,} cached", "mixed"]
    return BandCell(
        next((text for text in texts if text_width(text, SMALL_PX) <= room_px), texts[-1]), _by_name(counts)
    )


def _by_name(counts: Counter[State]) -> dict[str, int]:
    """Return the counts in the order of a progress bar."""
    states = sorted(filter(counts.get, LOOKS), key=lambda state: isinstance(state, StepStatus) and not state.ended)
    return {str(state): counts[state] for state in states}
