"""Puts the steps of a run and the other lines of its cell into one record."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_lab.types import StepName
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.other_lines import OtherLines, Part
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepState, StepTable
from mpreg_lab.workflow.steps.names import line_of

_TIMES = ("ready_s", "sent_s", "started_s", "ended_s", "known_s")


class _Row(NamedTuple):
    """A step of a part. Rows are sorted by their lines."""

    lines: Sequence[int]
    part: int
    key: int


def with_other_lines(record: RunRecord) -> RunRecord:
    """Return a record with all lines of the cell, whose clock starts with the first. It must not change meanwhile."""
    others = record.other_lines
    if others is None or record.cell is None:
        return record
    parts = [others.own._replace(record=record), others.above]
    began_at = min((part.record.began_at for part in parts if part.record.began_at is not None), default=0.0)
    offsets_s = [(part.record.began_at or began_at) - began_at for part in parts]
    rows = sorted((row for number, part in enumerate(parts) for row in _rows_of(part, number)), key=_first_line)
    names, lines = _names_of(parts, rows)

    whole = record.copy()
    whole.other_lines = None
    whole.table = _table_of(parts, rows, names, offsets_s, others)
    whole.cell = replace(record.cell, lines=lines)
    whole.groups = ()
    whole.add_groups(group for number, part in enumerate(parts) for group in _groups_of(part, names[number], lines))
    whole.began_at = began_at
    whole.start_s = max(0.0, record.start_s - offsets_s[0])
    whole.now_s = max(part.record.now_s + offset_s for part, offset_s in zip(parts, offsets_s, strict=True))
    whole.nodes = tuple(dict.fromkeys(node for part in parts for node in part.record.nodes))
    whole.faults = tuple([replace(fault, now_s=fault.now_s + offsets_s[0]) for fault in record.faults])
    whole.duration_s = None if whole.status is RunStatus.RUNNING else whole.now_s
    return whole


def _first_line(row: _Row) -> int:
    return min(row.lines, default=0)


def _rows_of(part: Part, number: int) -> list[_Row]:
    names = enumerate(part.record.table.names)
    return [_Row(part.lines.get(name) or part.lines.get(line_of(name), ()), number, key) for key, name in names]


def _names_of(parts: Sequence[Part], rows: Sequence[_Row]) -> tuple[list[dict[str, StepName]], dict[str, CellLine]]:
    """Return the new name of each step and fan-out that is shown, by part, and their captions."""
    shown: list[dict[str, None]] = [{} for _ in parts]
    for row in rows:
        record = parts[row.part].record
        name = record.table.names[row.key]
        shown[row.part][name if name in record.cell.lines else line_of(name)] = None
    names: list[dict[str, StepName]] = []
    lines: dict[str, CellLine] = {}
    taken: set[str] = set()
    for part, own in zip(parts, shown, strict=True):
        captions = part.record.cell.lines
        own.update(dict.fromkeys(captions))  # A fan-out may have no steps yet.
        names.append({})
        for name in own:
            numbered = (f"{name} ({number})" for number in count(1))
            free = next(each for each in numbered if each not in taken and each not in own) if name in taken else name
            names[-1][name] = StepName(free)
            taken.add(free)
        lines |= {new: _renamed(captions[old], old, names[-1]) for old, new in names[-1].items() if old in captions}
    return names, lines


def _renamed(line: CellLine, name: str, names: dict[str, StepName]) -> CellLine:
    if all(old == new for old, new in names.items()):
        return line
    stages = tuple([tuple([names.get(stage, stage) for stage in loop]) for loop in line.stages])
    title = line.title or ("" if names[name] == name else f"{line.label} = {line.below}")
    owner, lists_for = (names.get(each, each) for each in (line.owner, line.lists_for))
    return replace(line, stages=stages, title=title, owner=owner, lists_for=lists_for)


def _step_name(name: str, names: dict[str, StepName]) -> StepName:
    if name in names:
        return names[name]
    fan_out = line_of(name)
    return StepName(names.get(fan_out, fan_out) + name.removeprefix(fan_out))


def _groups_of(part: Part, names: dict[str, StepName], lines: dict[str, CellLine]) -> list[Group]:
    return [
        Group(names[group.name], tuple([_step_name(step, names) for step in group.steps]), group.parameters)
        for group in part.record.groups
        if names.get(group.name) in lines
    ]


def _table_of(
    parts: Sequence[Part],
    rows: Sequence[_Row],
    names: Sequence[dict[str, StepName]],
    offsets_s: Sequence[float],
    others: OtherLines,
) -> StepTable:
    position = {(row.part, row.key): index for index, row in enumerate(rows)}
    sources: list[StepTable] = [parts[row.part].record.table for row in rows]
    needs = [
        [position[row.part, need] for need in source.needs[row.key] if (row.part, need) in position]
        for row, source in zip(rows, sources, strict=True)
    ]
    _add_arrows(rows, needs, others)
    table = StepTable(
        [_step_name(source.names[row.key], names[row.part]) for row, source in zip(rows, sources, strict=True)],
        [source.functions[row.key] for row, source in zip(rows, sources, strict=True)],
        list(map(tuple, needs)),
        [source.resources[row.key] for row, source in zip(rows, sources, strict=True)],
    )
    for index, (row, source) in enumerate(zip(rows, sources, strict=True)):
        table.set(index, _shifted(source.state(row.key, str), offsets_s[row.part]))
        if awaited := [(row.part, need) for need in source.after.get(row.key, ())]:
            table.after[index] = frozenset([position[each] for each in awaited if each in position])
    return table


def _shifted(state: StepState, offset_s: float) -> StepState:
    for name in _TIMES:
        if (at_s := getattr(state, name)) is not None:
            setattr(state, name, at_s + offset_s)
    if state.earlier:
        state.earlier = tuple(
            replace(
                each,
                sent_s=each.sent_s + offset_s,
                started_s=None if each.started_s is None else each.started_s + offset_s,
                ended_s=each.ended_s + offset_s,
            )
            for each in state.earlier
        )
    return state


def _add_arrows(rows: Sequence[_Row], needs: list[list[int]], others: OtherLines) -> None:
    """Connect the last steps of a statement to the first ones of its readers, unless their run has done that."""
    by_line: dict[int, set[int]] = {}
    for index, row in enumerate(rows):
        for line in row.lines:
            by_line.setdefault(line, set()).add(index)
    firsts = {line: sorted(each for each in own if own.isdisjoint(needs[each])) for line, own in by_line.items()}
    lasts = {line: sorted(own.difference(*[needs[each] for each in own])) for line, own in by_line.items()}
    for line, readers in firsts.items():
        for earlier in others.needs.get(line, ()):
            makers = lasts.get(earlier, [])
            if not makers or rows[makers[0]].part == rows[readers[0]].part:
                continue
            for reader in readers:
                # Between two fan-outs, an arrow for each pair would be too many.
                added = makers if len(readers) == 1 else makers[-1:]
                needs[reader] = list(dict.fromkeys([*needs[reader], *added]))
