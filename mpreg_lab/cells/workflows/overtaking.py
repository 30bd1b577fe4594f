"""Finds the lines, and the items of a loop, that have used one file in an order which their code did not ensure."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import combinations, pairwise
from pathlib import PurePath

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.effects import POLICY, Effect
from mpreg_lab.types import StepName
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.stage_output import steps_in_turn
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.notices import NoticeKind

from .damage import Doubt
from .uses import Use, Uses, lines_of_step, subject_for

_MOST_PATTERNS = 20
"""Each item can have a pattern of its own, and comparing all with all files would take long."""
_READ = frozenset([Effect.READ])
_SHARED = _READ, frozenset([Effect.LOGGED])
"""The uses of a file that need no order."""
Files = dict[str, set[Effect]]
"""How a step has used each path."""


@dataclass
class _Visit:
    """How and when the steps of a line have used a file.

    Attributes:
        sent_s, known_s: When the first step was sent, and the end of the last one was known.
        first_hit_s: When the first of its cached steps was ready to be looked up.
    """

    how: set[Effect] = field(default_factory=set)
    started_s: float = math.inf
    ended_s: float = -math.inf
    nodes: set[str | None] = field(default_factory=set)
    sent_s: float = math.inf
    known_s: float = -math.inf
    first_hit_s: float = math.inf

    def has_overtaken(self, earlier: _Visit) -> bool:
        """Whether the result can depend on the order of the two."""
        # The times of two nodes are estimates, which a late message shifts.
        has_one_clock = len(self.nodes | earlier.nodes) == 1
        is_early = self.started_s < earlier.ended_s or (not has_one_clock and self.sent_s < earlier.known_s)
        if is_early and earlier.how | self.how not in _SHARED:
            return True
        # A hit has found the file as it needs it, but the earlier line has changed it afterwards.
        has_changed = not all(POLICY[effect].can_share for effect in earlier.how)
        return has_changed and self.first_hit_s < earlier.ended_s


def file_doubts(
    uses: Uses, findings: Mapping[str, list[Findings]], record: RunRecord, captions: Mapping[str, CellLine]
) -> Iterator[Doubt]:
    """Yield one doubt for each line that has started too early, and for each loop whose items share a file."""
    files = _files_of_steps(uses, findings, with_possible_reads=True)
    if all(how == _READ for of_step in files.values() for how in of_step.values()):
        return
    visits = _visits(uses, files, record)

    def doubt(groups: list[int], path: str, text: str, *, can_repeat: bool) -> Doubt:
        users = [group for group in visits.get(path, ()) if group > groups[0] and group not in groups]
        reason = f"{PurePath(path).name!r} was used out of turn"
        return Doubt(groups, text, text, reason, stale=users, can_repeat=can_repeat, kind=NoticeKind.SHARED_FILE)

    def writes_anew(step: str, path: str) -> bool:
        """Whether a step is known to have needed no old content of a file. Native code may have updated it."""
        return {how for each in findings[step] for file, how in each.files if file == path} == {Effect.REPLACED}

    # Of the items of a loop, only some may reach the call that names a file.
    of_items = _files_of_steps(uses, findings, with_possible_reads=False)
    for use, path in _files_in_loops(uses, of_items, record, captions):
        text = (
            f"line {use.line}: the items of the loop have run in parallel, but one has changed "
            f"{PurePath(path).name!r}, and another has used it. Give each its own file, or run the loop in a plain cell"
        )
        steps = sorted([name for name in files if path in files[name] and uses.group_of(name) == use.group], key=_turn)
        yield doubt([use.group], path, text, can_repeat=any(writes_anew(name, path) for name in steps[:1]))
    lines: dict[int, list[Use]] = {}
    for use in uses.statements:
        lines.setdefault(use.group, []).append(use)
    doubted = set()
    for path, of_file in visits.items():
        if all(visit.how <= _READ for visit in of_file.values()):
            continue
        for first, second in combinations(sorted(of_file), 2):
            earlier, later = of_file[first], of_file[second]
            if later.has_overtaken(earlier) and uses.may_overtake(second, first) and second not in doubted:
                doubted.add(second)
                text = _too_early(lines[first], lines[second], path)
                if later.how <= _READ:
                    yield doubt([second], path, text, can_repeat=True)
                else:  # The earlier line may have needed the old content, which is gone.
                    steps = [name for name in files if path in files[name] and uses.group_of(name) == first]
                    yield doubt([first, second], path, text, can_repeat=all(writes_anew(name, path) for name in steps))


def _turn(step: str) -> float:
    """Return the position of the item of a step. The rest of a loop comes last."""
    return math.inf if (line := line_of(step)) == step else int(step[len(line) + 1 : -1])


def _files_of_steps(
    uses: Uses, findings: Mapping[str, list[Findings]], *, with_possible_reads: bool
) -> dict[str, Files]:
    """Return the files that each step has opened, and those that it seems to have used in native code."""
    files: dict[str, Files] = {}
    for name, found in findings.items():
        for path, how in (file for each in found for file in each.files):
            files.setdefault(name, {}).setdefault(path, set()).add(how)
    # A stamp does not tell who has changed a file. If Python has seen a writer, that explains the change.
    explained = {path for of_step in files.values() for path, how in of_step.items() if how != _READ}
    unknown = {(use.group, text) for use in uses.statements for text, may_write in use.given_files.items() if may_write}
    for name, found in findings.items():
        group = uses.groups.get(name, uses.groups.get(line_of(name)))
        for file in (file for each in found for file in each.stamped):
            may_write = (group, file.text) in unknown
            if may_write and file.path in explained:
                continue
            if may_write and file.has_changed:
                files.setdefault(name, {}).setdefault(file.path, set()).add(Effect.REPLACED)
            elif with_possible_reads:
                files.setdefault(name, {}).setdefault(file.path, {Effect.READ})
    return files


def _files_in_loops(
    uses: Uses, files: Mapping[str, Files], record: RunRecord, lines: Mapping[str, CellLine]
) -> Iterator[tuple[Use, str]]:
    """Yield each loop whose steps have passed on a file, with its path."""
    for use in uses.statements:
        if use.has_writing_items:
            fan_outs = [name for name, group in uses.groups.items() if group == use.group]
            if path := _file_between_items(fan_outs, files, record):
                yield use, path
    for rest, line in lines.items():
        members = [use for use in uses.statements if use.group == uses.groups.get(rest)] if line.stages else []
        loops = [stages for stages in line.stages if stages[0] in uses.ordered_stages]
        if not members or not loops:
            continue
        use = next((each for each in members if each.is_serial), members[0])
        paths = [_file_between_items(stages, files, record) for stages in loops]
        if path := max(paths) or _file_between_stages(loops, rest, files, record):
            yield use, path


def _file_between_stages(
    loops: Sequence[Sequence[str]], rest: str, files: Mapping[str, Files], record: RunRecord
) -> str:
    """Return a file that a stage has used before an earlier stage, or the rest of its loop, was done with it."""
    users: dict[str, list[StepName]] = {}
    for name in (step for stages in loops for step in steps_in_turn(record, stages)):
        for path in files.get(name, ()):
            users.setdefault(path, []).append(name)
    for path, names in users.items():
        how = {use for name in names for use in files[name][path]}
        if how == _READ and files.get(rest, {}).get(path, how) != how:
            return path
        if how in _SHARED:
            continue
        for first, second in combinations(names, 2):
            only_read = files[first][path] | files[second][path] == _READ
            if not only_read and _has_overtaken(record, second, first):
                return path
    return ""


def _has_overtaken(record: RunRecord, later: StepName, earlier: StepName) -> bool:
    """Whether a step has started before another had ended. Times alone do not tell, because nodes measure them."""
    first = record.steps[earlier]
    second = record.steps[later]
    if StepStatus.CACHED in (first.status, second.status) or (second.started_s or 0.0) >= (first.ended_s or 0.0):
        return False
    needed = {second._key}
    while more := {need for key in needed for need in record.table.needs[key]} - needed:
        needed |= more
    return first._key not in needed


def _file_between_items(fan_outs: Sequence[str], files: Mapping[str, Files], record: RunRecord) -> str:
    """Return a file that one item has changed and another has used, unless they have done so in turn. Or else ""."""
    users: dict[str, set[str]] = {}
    how: dict[str, set[Effect]] = {}
    for name, of_step in files.items():
        fan_out = line_of(name)
        if name != fan_out and fan_out in fan_outs:
            for path, ways in of_step.items():
                # The steps of an item have the same position in all stages.
                users.setdefault(path, set()).add(name.removeprefix(fan_out))
                how.setdefault(path, set()).update(ways)
    patterns = [path for path in users if "*" in path or "?" in path][:_MOST_PATTERNS]
    count = len(set[str]().union(*users.values()))
    for path in sorted(path for path in users if how[path] != _READ and Effect.LOGGED not in how[path]):
        seekers = [users[pattern] for pattern in patterns if _matches(path, pattern)]
        if len(users[path].union(*seekers)) < 2:
            continue
        steps = [StepName(name) for name in files if path in files[name] and line_of(name) in fan_outs]
        steps.sort(key=_turn)
        if how[path] == {Effect.APPENDED}:
            if any(_has_overtaken(record, *pair[::-1]) for pair in pairwise(steps)):
                return path
            continue
        # Some items can have one key, or one process. If all use a file, or several fill it, their turns are luck.
        is_meant = len(users[path]) < count and sum(Effect.REPLACED in files[name][path] for name in steps) <= 1
        if seekers or not is_meant or not all(_has_followed(record, *pair) for pair in pairwise(steps)):
            return path
    return ""


def _has_followed(record: RunRecord, earlier: StepName, later: StepName) -> bool:
    """Whether one clock shows that a step has started after another had ended."""
    first, second = record.steps[earlier], record.steps[later]
    if {first.status, second.status} != {StepStatus.DONE} or first.earlier or second.earlier:
        return False
    ended_s, started_s = (
        (first.ended_s, second.started_s) if first.node == second.node else (first.known_s, second.sent_s)
    )
    return ended_s is not None and started_s is not None and ended_s <= started_s


def _matches(path: str, pattern: str) -> bool:
    """Whether `glob` finds a path. Unlike in `fnmatch`, only `**` crosses folders."""
    path, pattern = path.replace("\\", "/"), pattern.replace("\\", "/")
    has_its_depth = "**" in pattern or path.count("/") == pattern.count("/")
    return has_its_depth and fnmatchcase(path, pattern.replace("**/", "*"))


def _visits(uses: Uses, files: Mapping[str, Files], record: RunRecord) -> dict[str, dict[int, _Visit]]:
    """Return the visits of each file, by their groups."""
    visits: dict[str, dict[int, _Visit]] = {}
    for name, of_step in files.items():
        group = uses.groups.get(name, uses.groups.get(line_of(name)))
        if group is None or (step := record.steps[StepName(name)]).status is StepStatus.CACHED:
            continue
        for path, how in of_step.items():
            visit = visits.setdefault(path, {}).setdefault(group, _Visit())
            visit.how |= how
            visit.started_s = min(visit.started_s, step.started_s or 0.0)
            visit.ended_s = max(visit.ended_s, step.ended_s or 0.0)
            visit.nodes.add(step.node)
            visit.sent_s = min(visit.sent_s, step.sent_s or step.started_s or 0.0)
            visit.known_s = max(visit.known_s, step.known_s or 0.0)
    _add_hits(uses, visits, record)
    _add_searches(uses, visits)
    return visits


def _add_hits(uses: Uses, visits: dict[str, dict[int, _Visit]], record: RunRecord) -> None:
    """Add the cached steps that have checked one of these files."""
    table = record.table
    notes = dict(table.cache) if visits else {}
    computed = {note.key for key, note in notes.items() if table.status[key] is not StepStatus.CACHED}
    for key, note in notes.items():
        name = table.names[key]
        group = uses.groups.get(name, uses.groups.get(line_of(name)))
        if group is None or note.key in computed:  # It has run, or has waited for an equal step.
            continue
        for path in map(os.path.abspath, (*note.read, *note.written)):
            if path in visits:
                visit = visits[path].setdefault(group, _Visit())
                visit.first_hit_s = min(visit.first_hit_s, table.ready_s[key] or 0.0)


def _add_searches(uses: Uses, visits: dict[str, dict[int, _Visit]]) -> None:
    """Count a pattern or a listing as a visit of the files in it whose writer the code has not shown."""
    known_writers = {use.group for use in uses.statements if Act.WRITES_FILE in use.acts}
    searches = [path for path in visits if "*" in path or "?" in path or path.endswith(("/", "\\"))][:_MOST_PATTERNS]
    for path, of_file in visits.items():
        effects = [effect for group, visit in of_file.items() if group not in known_writers for effect in visit.how]
        if not all(POLICY[effect].can_share for effect in effects):
            for search in searches:
                if _matches(path, f"{search}*" if search.endswith(("/", "\\")) else search):
                    of_file.update(visits[search] | of_file)


def _too_early(earlier: Sequence[Use], later: Sequence[Use], path: str) -> str:
    """Return the message about two steps, given their statements. An option of one line holds for its whole step."""
    name = next((name for use in reversed(earlier) for name in use.outputs if name.isidentifier()), None)
    line = later[-1].line
    remedy = f"Add | after({name}) to line {line}"
    if name is None:
        remedy = f"Assign a name in line {earlier[-1].line}, as in `done = ...`, and add | after(done) to line {line}"
    return (
        f"{subject_for(later)} has started before {lines_of_step(earlier)} had ended, but both have used "
        f"{PurePath(path).name!r}, which was changed. {remedy}"
    )
