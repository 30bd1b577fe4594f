"""Compare two runs step by step, as data, tables, SVG and HTML."""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from heapq import nlargest
from html import escape
from numbers import Number
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from mpreg_lab.errors import require
from mpreg_lab.types import ATOMS, FunctionName, StepName
from mpreg_lab.view.drawing.charts import INK, LEFT, ROW, WIDTH, Chart
from mpreg_lab.view.drawing.graph import EDGE
from mpreg_lab.view.formats.style import MARK, counted, duration, line, listed
from mpreg_lab.view.formats.values import data_uri
from mpreg_lab.view.summaries.cell_lines import variable_of, visible_results
from mpreg_lab.view.summaries.tables import data_frame
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.text import whole

from .html import added_part, html_table, page, timing, without_math

if TYPE_CHECKING:
    from pandas import DataFrame

MOST = 40
"""The largest number of steps in a figure. Steps with the greatest differences are preferred."""
_MIN_DIFFERENCE_S = 0.001
_MIN_DIFFERENCE_SHARE = 0.1
"""Smaller differences are ignored as noise, in seconds and as a share of the longer time."""
_FEWEST_FOR_SCATTER = 5
"""The differences of fewer calls of a function do not show how much its times scatter."""
_MANY_FOR_SCATTER = 10
"""From so many calls on, one of them may have truly changed without counting as scatter."""
_SCATTER_FACTOR = 2
"""A change must be this multiple of the scatter."""
_MOST_RESULTS = 20
_COLOURS = {"slower": "#d55e00", "faster": "#0072b2", "same": EDGE}
"""The position of the dot relative to the ring shows the same information."""


class StepPair(NamedTuple):
    """A step in both runs. Values are None if the run does not have the step, or the step did not run.

    Attributes:
        scatter_s: How far other calls of its function have moved in the opposite direction. 0: there are too few.
    """

    name: StepName
    function: FunctionName
    status: StepStatus | None
    other_status: StepStatus | None
    ran_s: float | None
    other_ran_s: float | None
    scatter_s: float = 0.0

    @property
    def difference_s(self) -> float | None:
        """How many seconds longer the step took in this run. None if it did not run in both."""
        return None if self.ran_s is None or self.other_ran_s is None else self.ran_s - self.other_ran_s

    @property
    def changed(self) -> bool:
        """Whether both runs have the step, but with a different final status."""
        return self.status is not None and self.other_status is not None and self.status is not self.other_status

    @property
    def change(self) -> Literal["slower", "faster", "same"]:
        """How the run time has changed. Noise, and steps with a different final status, are ignored."""
        difference_s, longer_s = self.difference_s or 0.0, max(self.ran_s or 0.0, self.other_ran_s or 0.0)
        least_s = max(_MIN_DIFFERENCE_S, _MIN_DIFFERENCE_SHARE * longer_s, _SCATTER_FACTOR * self.scatter_s)
        if self.changed or abs(difference_s) < least_s:
            return "same"
        return "slower" if difference_s > 0 else "faster"


class ChangedResult(NamedTuple):
    """The first part of a result that differs.

    Attributes:
        path: Such as `['noise'][3]`. Empty for the result itself.
    """

    path: str
    old: Any
    new: Any


class Comparison:
    """The comparison of a run with another one. Steps are matched by name.

    Args:
        results: Returns the results that are not known to be equal. None: they are not known to differ either. It is
            called when they are first needed, because results can be large.

    Attributes:
        pairs: The steps of this run in order, followed by those that only the other run has.
    """

    def __init__(
        self, record: RunRecord, other: RunRecord, results: Callable[[], dict[str, ChangedResult | None]] = dict
    ) -> None:
        names = dict.fromkeys([*record.steps, *other.steps])
        self.pairs = _with_scatter([_pair(record.steps.get(name), other.steps.get(name)) for name in names])
        self._records, self._results = (record, other), results
        self._took_s = record.duration_s, other.duration_s
        self._ran_s = _running_s(record), _running_s(other)

    @property
    def slower(self) -> dict[str, float]:
        """Steps that took longer in this run, with the difference in seconds, largest first. Noise is ignored."""
        return self._with_change("slower")

    @property
    def faster(self) -> dict[str, float]:
        """Steps that took less time in this run, with the difference in seconds, largest first. Noise is ignored."""
        return self._with_change("faster")

    @property
    def added(self) -> tuple[StepName, ...]:
        """Steps that only this run has."""
        return tuple(pair.name for pair in self.pairs if pair.other_status is None)

    @property
    def gone(self) -> tuple[StepName, ...]:
        """Steps that only the other run has."""
        return tuple(pair.name for pair in self.pairs if pair.status is None)

    @property
    def changed(self) -> dict[str, tuple[str, str]]:
        """Steps with a different final status, as (status in the other run, status in this run)."""
        return {str(pair.name): (str(pair.other_status), str(pair.status)) for pair in self.pairs if pair.changed}

    @property
    def changed_results(self) -> dict[str, ChangedResult]:
        """The returned results that differ, each with the `path`, `old` and `new` of its first differing part."""
        return {name: part for name, part in self._differences.items() if part is not None}

    @property
    def uncompared_results(self) -> tuple[str, ...]:
        """Results that may differ: one of them was modified or is no longer available, or they cannot be compared."""
        return tuple([name for name, part in self._differences.items() if part is None])

    @cached_property
    def _differences(self) -> dict[str, ChangedResult | None]:
        return self._results() if hasattr(self, "_results") else {}  # Pickles of 1.3.0 lack it.

    def __getstate__(self) -> dict[str, Any]:
        # The runs stay behind.
        return vars(self) | {"_differences": self._differences, "_results": dict}

    @property
    def difference_s(self) -> float | None:
        """How many seconds longer this run took. None if one of the runs has not ended."""
        took_s, other_s = self._took_s
        return None if took_s is None or other_s is None else took_s - other_s

    def frame(self) -> DataFrame:
        """Return one row per step: function, status, other_status, ran_s, other_ran_s, difference_s (seconds).

        Values are missing if the run does not have the step, or the step did not run.
        """
        rows = (
            (
                *(whole(p.name), whole(p.function), p.status and str(p.status), p.other_status and str(p.other_status)),
                *(p.ran_s, p.other_ran_s, p.difference_s),
            )
            for p in self.pairs
        )
        texts, numbers = ("function", "status", "other_status"), ("ran_s", "other_ran_s", "difference_s")
        types = dict.fromkeys(texts, "string") | dict.fromkeys(numbers, "float64")
        return data_frame(rows, step="str", **types).set_index("step")

    def figure(self) -> Any:
        """Return a matplotlib figure that shows the time of each step in both runs."""
        require("notebook", "matplotlib", what="a figure")
        from .figures import RunFigure

        return RunFigure(f"comparison, {len(self.pairs)} steps", self.to_svg(), "Run time of each step")

    def to_svg(self) -> str:
        """Return the same figure as an SVG document: a ring for the old and a dot for the new time of each step."""
        pairs = self._timed()
        if len(pairs) > MOST:
            greatest = sorted(pairs, key=lambda pair: -abs(pair.difference_s or 0.0))[:MOST]
            pairs = [pair for pair in pairs if pair in greatest]
        most_s = max((max(pair.ran_s or 0.0, pair.other_ran_s or 0.0) for pair in pairs), default=0.0)
        chart = Chart(most_s, 610)
        chart.add("circle", fill="none", cx=LEFT + 5, cy=10, r=4, stroke=INK, stroke_width=2)
        chart.add("text", "other run", x=LEFT + 15, y=14)
        for x, word, text in (
            (95, "slower", "this run, slower"),
            (215, "faster", "faster"),
            (275, "same", "as before"),
        ):
            chart.add("circle", cx=LEFT + x, cy=10, r=5, fill=_COLOURS[word])
            chart.add("text", text, x=LEFT + x + 10, y=14)
        bottom = 26 + ROW * len(pairs)
        chart.axis(26, bottom)
        for row, pair in enumerate(pairs):
            y, colour = 26 + (row + 0.5) * ROW, _COLOURS[pair.change]
            here, there = chart.x(pair.ran_s or 0.0), chart.x(pair.other_ran_s or 0.0)
            chart.label(line(pair.name, 200), y - 10)
            chart.add("path", d=f"M{there:g} {y:g}H{here:g}", stroke=colour, stroke_width=3, stroke_opacity=0.5)
            chart.add("circle", fill="none", cx=there, cy=y, r=4, stroke=INK, stroke_width=2)
            chart.add("circle", cx=here, cy=y, r=5, fill=colour)
            chart.add("text", _signed(pair.difference_s or 0.0), class_="r", x=WIDTH, y=y + 4)
        return chart.document(bottom + 22, "Comparison")

    def _document(self) -> str:
        """Return the tables and the figure as one HTML document."""
        return page("Runs compared", f"<header><h1>Runs compared</h1></header>{self._repr_html_()}")

    def __repr__(self) -> str:
        # Contains no times, so that it is reproducible.
        both = len(self.pairs) - len(self.added) - len(self.gone)
        named = (("added", self.added), ("gone", self.gone), ("with another status", self.changed))
        parts = [f"{both:,} in both", *(f"{len(steps):,} {name}" for name, steps in named if steps)]
        results = f"; {counted(len(self.changed_results), 'result')} changed" if self.changed_results else ""
        return f"Comparison({counted(len(self.pairs), 'step')}: {', '.join(parts)}{results})"

    def _repr_html_(self) -> str:
        """Return tables and a figure. Times are marked, so that comparisons of notebook outputs can ignore them."""
        parts = [f"<div><b>{escape(repr(self)[len('Comparison(') : -1])}</b></div>"]
        parts += [_total("took", *self._took_s), _total("functions ran", *self._ran_s)]
        parts += [_named("Only in this run", self.added), _named("Only in the other run", self.gone)]
        if changed := [pair for pair in self.pairs if pair.changed]:
            parts.append(html_table(("Step", "State", "In the other run"), map(_states, changed), ["left"] * 3))
        if self._differences:
            parts.append(added_part(self._results_html()))
        if timed := self._timed():
            picture = data_uri(self.to_svg())
            parts.append(f'<div><img class="mpreg-timing" alt="Times of the steps in both runs" src="{picture}"></div>')
            columns, align = ("Step", "Ran", "In the other run", "Difference"), ["left", *["right"] * 3]
            rows = html_table(columns, map(_times, timed[:200]), align, heads=["left"] * 4)
            parts.append(f"<details><summary>Steps</summary>{rows}</details>")
        return f'<div class="mpreg-comparison">{without_math("".join(parts))}</div>'

    def _results_html(self) -> str:
        record, _ = self._records
        changed = self.changed_results
        # Values that a cell only assigns can be secrets, which its view keeps out of the notebook too.
        shown: Mapping[str, object] = changed
        for each in self._records:
            shown = visible_results(each, shown, has_output=False)
        rows = [
            _changed_result(variable_of(record, name), part if name in shown else None)
            for name, part in list(changed.items())[:_MOST_RESULTS]
        ]
        table = html_table(("Changed result", "In this run", "In the other run"), rows, ["left"] * 3) if rows else ""
        uncompared = [variable_of(record, name) for name in self.uncompared_results]
        return table + _named("Results that cannot be compared", uncompared)

    def _with_change(self, change: str) -> dict[str, float]:
        found = {str(pair.name): pair.difference_s or 0.0 for pair in self.pairs if pair.change == change}
        return dict(sorted(found.items(), key=lambda item: -abs(item[1])))

    def _timed(self) -> list[StepPair]:
        """Return the steps that ran in both runs with the same final status, largest slowdown first."""
        pairs = (pair for pair in self.pairs if pair.difference_s is not None and not pair.changed)
        return sorted(pairs, key=lambda pair: -(pair.difference_s or 0.0))


def _pair(step: StepRecord | None, other: StepRecord | None) -> StepPair:
    either = step or other
    assert either is not None
    status, ran_s = (None, None) if step is None else (step.status, step.ran_s)
    other_status, other_ran_s = (None, None) if other is None else (other.status, other.ran_s)
    return StepPair(either.name, either.plan.function, status, other_status, ran_s, other_ran_s)


def _with_scatter(pairs: list[StepPair]) -> tuple[StepPair, ...]:
    """Add the scatter to the steps of each function.

    Chance makes as many calls slower as faster, and by as much. So the calls that have become faster show how much
    slower one can be by chance, and the other way round. That holds however much the items differ from each other.
    """
    groups: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
    for position, pair in enumerate(pairs):
        if pair.difference_s is not None and not pair.changed:
            fan_out = line_of(pair.name)
            groups[pair.function, "" if fan_out == pair.name else fan_out].append(position)
    for positions in groups.values():
        if len(positions) < _FEWEST_FOR_SCATTER:
            continue
        differences_s = [pairs[position].difference_s or 0.0 for position in positions]
        rank = 2 if len(positions) >= _MANY_FOR_SCATTER else 1
        up_s = max(0.0, nlargest(rank, differences_s)[-1])
        down_s = max(0.0, nlargest(rank, [-each_s for each_s in differences_s])[-1])
        for position, difference_s in zip(positions, differences_s, strict=True):
            pairs[position] = pairs[position]._replace(scatter_s=down_s if difference_s > 0 else up_s)
    return tuple(pairs)


def _changed_result(name: str, part: ChangedResult | None) -> list[str]:
    """Return the cells of a result. Without a part, its values are withheld."""
    if part is None:
        return [escape(line(name, 60)), "", ""]
    place = name + part.path
    keys = re.findall(r"\w+", place)
    new, old = _value_text(part.new, keys), _value_text(part.old, keys)
    if new == old:
        new, old = f"another {new}", old
    return [escape(line(place, 60)), escape(new), escape(old)]


def _value_text(value: Any, names: Sequence[str]) -> str:
    """Describe a part of a result, without what is a secret under one of the names on its path."""
    kind = type(value)
    if kind in (list, tuple, dict, set):
        return f"{kind.__name__} of {counted(len(value), 'item')}"
    is_number = isinstance(value, Number)
    if not is_number and kind not in ATOMS:
        return kind.__name__
    mask = Mask()
    for name in names:
        value = mask(value, name)
    return line(str(value) if is_number else repr(value), 80)


def _running_s(record: RunRecord) -> float:
    return math.fsum(step.ran_s or 0.0 for step in record.steps.values())


def _signed(seconds: float) -> str:
    """Format a difference: `+12.0 ms`, `-1.24 s`."""
    return f"{'-' if seconds < 0 else '+'}{duration(abs(seconds))}"


def _total(what: str, seconds: float | None, other: float | None) -> str:
    if seconds is None or other is None:
        return ""
    told = f"{what} {duration(seconds)}, in the other run {duration(other)}: {_signed(seconds - other)}"
    return f"<div>{timing(told)}</div>"


def _named(head: str, steps: Sequence[str]) -> str:
    if not steps:
        return ""
    return f"<div>{head}: {escape(listed((line(name, 60) for name in steps), 20, 'step'))}</div>"


def _states(pair: StepPair) -> Iterable[str]:
    yield escape(line(pair.name, 60))
    for status in (pair.status, pair.other_status):
        yield "" if status is None else f"{MARK[status]} {status}"


def _times(pair: StepPair) -> Iterable[str]:
    yield escape(line(pair.name, 60))
    yield from (timing(duration(seconds or 0.0)) for seconds in (pair.ran_s, pair.other_ran_s))
    yield timing(_signed(pair.difference_s or 0.0))
