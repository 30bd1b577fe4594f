"""Warns if two lines, or two items of a loop, have used one file in an order that their code did not ensure."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import combinations
from pathlib import PurePath

from mpreg_lab.libraries import conventions
from mpreg_lab.types import StepName
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.steps.findings import FileUse, Findings
from mpreg_lab.workflow.steps.names import line_of

from .uses import Use, Uses

_MOST_PATTERNS = 20
"""Each item can have a pattern of its own, and comparing all with all files would take long."""


@dataclass
class _Visit:
    """How and when the steps of a line have used a file."""

    how: set[FileUse] = field(default_factory=set)
    started_s: float = math.inf
    ended_s: float = -math.inf


def overtaking_warnings(uses: Uses, findings: Mapping[str, list[Findings]], record: RunRecord) -> Iterator[str]:
    """Yield one warning for each line that has started too early, and for each loop whose items share a file."""
    for use in uses.statements:
        if use.has_writing_items and (path := _file_between_items(use, uses, findings)):
            yield (
                f"line {use.line}: the items of the loop run in parallel, but one has changed {PurePath(path).name!r}, "
                "and another has used it. The result may differ from that of plain Python. If the items need their "
                "order, run the loop in a plain cell. Otherwise, write it as a comprehension"
            )
    lines = {use.group: use for use in uses.statements}
    warned = set()
    for path, visits in _visits(uses, findings, record).items():
        if all(visit.how == {"read"} for visit in visits.values()):
            continue
        for first, second in combinations(sorted(visits), 2):
            how = visits[first].how | visits[second].how
            is_early = visits[second].started_s < visits[first].ended_s and uses.may_overtake(second, first)
            if is_early and how not in ({"read"}, {"appended"}) and second not in warned:
                warned.add(second)
                yield _warning(lines[first], lines[second], path)


def _file_between_items(loop: Use, uses: Uses, findings: Mapping[str, list[Findings]]) -> str:
    """Return a file that one item has changed and another has used, whenever they ran. Empty: there is none."""
    users: dict[str, set[str]] = {}
    how: dict[str, set[FileUse]] = {}
    for name, found in findings.items():
        if name != line_of(name) and uses.groups.get(line_of(name)) == loop.group:
            for path, use in (file for each in found for file in each.files):
                users.setdefault(path, set()).add(name)
                how.setdefault(path, set()).add(use)
    patterns = [path for path in users if "*" in path or "?" in path][:_MOST_PATTERNS]
    for path in sorted(path for path in users if how[path] != {"read"}):
        is_log = how[path] == {"appended"} or (loop.only_inserts and conventions.is_database_file(path))
        seekers = [users[pattern] for pattern in patterns if _matches(path, pattern)]
        if len(users[path].union(*seekers)) > 1 and not is_log:
            return path
    return ""


def _matches(path: str, pattern: str) -> bool:
    """Whether `glob` finds a path. Unlike in `fnmatch`, only `**` crosses folders."""
    path, pattern = path.replace("\\", "/"), pattern.replace("\\", "/")
    has_its_depth = "**" in pattern or path.count("/") == pattern.count("/")
    return has_its_depth and fnmatchcase(path, pattern.replace("**/", "*"))


def _visits(uses: Uses, findings: Mapping[str, list[Findings]], record: RunRecord) -> dict[str, dict[int, _Visit]]:
    """Return the visits of each file, by their groups."""
    visits: dict[str, dict[int, _Visit]] = {}
    for name, found in findings.items():
        files = [file for each in found for file in each.files]
        group = uses.groups.get(name, uses.groups.get(line_of(name)))
        if not files or group is None or (step := record.steps[StepName(name)]).status is StepStatus.CACHED:
            continue
        for path, how in files:
            visit = visits.setdefault(path, {}).setdefault(group, _Visit())
            visit.how.add(how)
            visit.started_s = min(visit.started_s, step.started_s or 0.0)
            visit.ended_s = max(visit.ended_s, step.ended_s or 0.0)
    return visits


def _warning(earlier: Use, later: Use, path: str) -> str:
    name = next(filter(str.isidentifier, earlier.outputs), None)
    remedy = f"Add | after({name}) to line {later.line}"
    if name is None:
        remedy = f"Assign a name in line {earlier.line}, as in `done = ...`, and add | after(done) to line {later.line}"
    return (
        f"line {later.line} has started before line {earlier.line} had ended, but both have used "
        f"{PurePath(path).name!r}, which was changed. The result may differ from that of plain Python. {remedy}"
    )
