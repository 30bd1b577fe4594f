"""Finds the loops of a run: fan-outs that have a step for each of the same items.

These are the stages of a loop in a cell, and fan-outs that follow each other item by item. The graph draws each loop
as one table: see `drawing.loop_tables`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.model import Group, ParameterValue
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.masking import Mask

_MOST_VARIABLES = 4
_TOKEN = re.compile(r"""[()\[\]{}:]|\bfor\b|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'""")
"""Matches brackets, colons, `for`, and the strings in which they mean nothing."""
_Values = tuple[ParameterValue, ...]


@dataclass(eq=False)
class LoopColumn:
    """A line of a loop.

    Attributes:
        name: The name of its fan-out.
        steps: The row in the record of each item.
        brief: For some items, the rows of steps without a column of their own, such as that of `scores.std()`.
    """

    name: str
    code: str
    steps: list[int]
    brief: dict[int, list[int]] = field(default_factory=dict)


@dataclass(eq=False)
class LoopSummary:
    """The items and the lines of a loop.

    Attributes:
        variables: For each variable that names the items, its value for each of them. It has at least one.
        fan_outs: The names of its fan-outs, including those without a column.
        rests: The rows of the statements that collect the results of its stages.
    """

    columns: list[LoopColumn]
    variables: dict[str, _Values]
    fan_outs: list[str]
    rests: list[int]

    def __len__(self) -> int:
        return len(self.columns[0].steps)

    @property
    def steps(self) -> tuple[int, ...]:
        """The rows of all its steps, in the order of the record."""
        brief = (row for column in self.columns for rows in column.brief.values() for row in rows)
        return tuple(sorted([*(row for column in self.columns for row in column.steps), *brief]))


def loops_of(record: RunRecord) -> list[LoopSummary]:
    """Return the loops that have more than one step. A fan-out by itself is none, unless it is a stage."""
    lines = {} if record.cell is None else record.cell.lines
    groups: dict[str, Group] = {group.name: group for group in record.other_groups if group.steps}
    has_stages = any(each.stages for each in lines.values())
    # The fan-outs of futures grow one call at a time, so that they would join and part again.
    if not has_stages and (len(groups) < 2 or (record.cell is None and record.can_grow)):
        return []
    position: dict[str, int] = {name: row for row, name in enumerate(record.table.names)}
    rows: dict[str, list[int]] = {
        name: [position[step] for step in group.steps]
        for name, group in groups.items()
        if all(map(position.__contains__, group.steps))
    }
    stages = [(rest, names) for rest, each in lines.items() for names in each.stages]
    loops = []
    for names in _joined(record, rows, [names for _, names in stages]):
        own = [(rest, of_loop) for rest, of_loop in stages if not set(names).isdisjoint(of_loop)]
        if not own and len(names) == 1:
            continue
        shown = [name for name in names if _owner(name, lines) not in names]
        columns = {name: LoopColumn(name, _code(record, name, rows[name][0]), rows[name]) for name in shown}
        for _, of_loop in own:
            _add_brief_steps(columns, of_loop, lines, position)
        rests = [position[rest] for rest, _ in own if rest in position]
        loops.append(LoopSummary(list(columns.values()), _variables([groups[name] for name in names]), names, rests))
    return [loop for loop in loops if len(loop) * len(loop.fan_outs) > 1]


def _owner(name: str, lines: Mapping[str, CellLine]) -> str:
    return lines[name].owner if name in lines and lines[name].is_stage else ""


def _add_brief_steps(
    columns: Mapping[str, LoopColumn], stages: Sequence[str], lines: Mapping[str, CellLine], position: Mapping[str, int]
) -> None:
    """Give the steps of the other stages to the columns. Of helpers, the record has only those that have failed."""
    column_of = dict(columns)
    column = next((columns[name] for name in stages if name in columns), None)
    for name in stages:
        column = column_of.get(name) or column_of.get(_owner(name, lines)) or column
        if column is None or name in columns:
            continue
        column_of[name] = column
        for item in range(len(column.steps)):
            if (row := position.get(f"{name}[{item}]")) is not None:
                column.brief.setdefault(item, []).append(row)


# --- which fan-outs belong together ---


def _joined(record: RunRecord, rows: Mapping[str, Sequence[int]], stages: Sequence[Sequence[str]]) -> list[list[str]]:
    """Divide the fan-outs into those of one loop each, in the order of their steps."""
    place = {row: (name, item) for name, steps in rows.items() for item, row in enumerate(steps)}
    # A fan-out is one vertex, and so is each other step.
    needed_by: dict[str | int, set[str | int]] = {}
    for row, needs in enumerate(record.table.needs):
        target = place[row][0] if row in place else row
        for need in needs:
            needed_by.setdefault(place[need][0] if need in place else need, set()).add(target)
    loop_of = {name: {name} for name in rows}

    def join(names: set[str]) -> None:
        loop_of.update(dict.fromkeys(names, names))

    for of_loop in stages:
        present = [name for name in of_loop if name in rows]
        join({name for name in present if len(rows[name]) == len(rows[present[0]])})
    for source, target in _item_by_item(record.table.needs, rows, place):
        both = loop_of[source] | loop_of[target]
        if loop_of[source] is not loop_of[target] and not _has_detour(both, needed_by, loop_of):
            join(both)
    loops: dict[int, list[str]] = {}
    for name in sorted(rows, key=lambda name: rows[name][0]):
        loops.setdefault(id(loop_of[name]), []).append(name)
    return list(loops.values())


def _item_by_item(
    needs: Sequence[Sequence[int]], rows: Mapping[str, Sequence[int]], place: Mapping[int, tuple[str, int]]
) -> Iterator[tuple[str, str]]:
    """Yield the pairs of fan-outs in which each step of the second needs only its own item of the first."""
    for target, steps in rows.items():
        for source in dict.fromkeys(place[need][0] for need in needs[steps[0]] if need in place):
            if source == target or len(rows[source]) != len(steps):
                continue
            every = set(rows[source])
            if all(every.intersection(needs[row]) == {own} for row, own in zip(steps, rows[source], strict=True)):
                yield source, target


def _has_detour(
    names: set[str], needed_by: Mapping[str | int, set[str | int]], loop_of: Mapping[str, set[str]]
) -> bool:
    """Return whether a path leaves these fan-outs and comes back, as through the mean of all items."""
    todo = [target for name in names for target in needed_by.get(name, ()) if target not in names]
    seen = set(todo)
    while todo:
        vertex = todo.pop()
        if vertex in names:
            return True
        # Another loop is one box, so a path can leave it at any of its lines.
        reached = needed_by.get(vertex, set()).union(loop_of[vertex] if isinstance(vertex, str) else ())
        todo += reached - seen
        seen |= reached
    return False


# --- texts ---


def _code(record: RunRecord, name: str, first: int) -> str:
    """Return the code that a fan-out runs for each item, or else its function."""
    found = None if record.cell is None else record.cell.lines.get(name)
    if found is None:
        return line(record.table.functions[first], 200)
    code = found.below if found.is_stage else _element(found.below)
    return line(code or found.label, 200)


def _element(code: str) -> str:
    """Return `f(x)` for `[f(x) for x in xs]`. Other code is unchanged."""
    if not code.startswith(("[", "{")):
        return code
    # Not parsed, because long code was shortened.
    depth, start = 0, 1
    for found in _TOKEN.finditer(code):
        depth += (found[0] in "([{") - (found[0] in ")]}")
        if depth == 1 and found[0] == ":" and start == 1 and code[0] == "{":
            start = found.end()
        elif depth == 1 and found[0] == "for":
            return code[start : found.start()].strip()
    return code


def _variables(groups: Sequence[Group]) -> dict[str, _Values]:
    """Return the variables that name the items. Of `name, model`, the second would only say the same again."""
    every: dict[str, _Values] = {}
    for group in groups:
        every |= {name: values for name, values in Mask().columns(group.parameters).items() if name not in every}
    count = len(groups[0].steps)
    kept: dict[str, _Values] = {}
    for name, values in every.items():
        if not any(_repeats(values, other) for other in kept.values()):
            kept[name] = values
    varying = sorted(kept, key=lambda name: len(set(kept[name])) == 1)[:_MOST_VARIABLES]
    kept = {name: values for name, values in kept.items() if name in varying}
    if not kept or len(set(zip(*kept.values(), strict=True))) < count:
        return {"#": tuple(range(count)), **kept}
    return kept


def _repeats(values: _Values, earlier: _Values) -> bool:
    """Return whether a variable has the values of an earlier one, or other texts for the same things."""
    if values == earlier:
        return True
    are_texts = type(values[0]) is str and type(earlier[0]) is str
    return are_texts and len(set(values)) == len(set(earlier)) == len(set(zip(values, earlier, strict=True)))
