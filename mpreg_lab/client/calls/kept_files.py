"""Finds the files that a cached line need not remove, because a line below it would only write them again.

    Path("out.csv").unlink(missing_ok=True)
    table.to_csv("out.csv")

Both lines are hits if the second one is. If it has changed, the first one must run. A node cannot know
that when it reaches the first line, so the client looks up the workflow before its run.

A line that appends counts as such a writer if it has created the file, and no other line has added to it.
"""

# A normal form must not follow links, as `Path.resolve` does.
# ruff: noqa: PTH100

from __future__ import annotations

import glob
import os
from collections.abc import Callable, Iterable, Iterator
from fnmatch import fnmatch
from pathlib import PurePath

from msgspec.structs import replace

from mpreg_lab.errors import MpregError
from mpreg_lab.workflow.cache_options import every_step, lookups_of
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.record import RunRecord, StepStatus, StepTable
from mpreg_lab.workflow.review import Watch
from mpreg_lab.workflow.steps.names import line_of


def with_kept_files(workflow: Workflow, watch: Watch, look_up: Callable[[Workflow], RunRecord]) -> Workflow:
    """Return a workflow whose watch has the `kept_files` for one run that starts now."""
    if not watch.removing:
        return workflow
    cached = {name for step in every_step(workflow) if step.cache for name in (step.name, line_of(step.name))}
    if cached.isdisjoint(watch.removing):
        return workflow
    probe = replace(watch, removing=frozenset(), ignores_removals=True)
    try:
        table = look_up(replace(lookups_of(workflow), watch=probe)).table
    except MpregError:  # The run itself reports it.
        return workflow
    kept_files: dict[str, list[str]] = {}
    for line in watch.removing:
        own = [key for key, name in enumerate(table.names) if line in (name, line_of(name))]
        for name, path in _kept_for(line, own, table):
            kept_files.setdefault(name, []).append(path)
    of_run = replace(watch, kept_files={name: tuple(paths) for name, paths in kept_files.items()})
    of_run.review = watch.review
    return replace(workflow, watch=of_run)


def _kept_for(line: str, own: list[int], table: StepTable) -> Iterator[tuple[str, str]]:
    """Yield a removing line with each file that it keeps, and the steps that have filled these, each with its file."""
    removed = [os.path.abspath(path) for key in own if key in table.cache for path in table.cache[key].removed]
    appended = {os.path.abspath(path) for note in table.cache.values() for path in note.appended}
    writers: dict[str, set[int]] = {}
    for key, note in table.cache.items():
        for path in (*note.written, *note.appended):
            writers.setdefault(os.path.abspath(path), set()).add(key)
    for path in _written_after(own, table):
        place = os.path.abspath(path)
        if place not in appended:
            yield line, path
        elif len(writers[place]) == 1 and any(map(PurePath(place).is_relative_to, removed)):
            (filler,) = writers[place]
            yield line, path
            yield table.names[filler], path


def _written_after(own: list[int], table: StepTable) -> tuple[str, ...]:
    """Return the outputs of the hits that wait for a line, directly or not, unless one reads them too early."""
    dependents: dict[int, list[int]] = {}
    for key, needs in enumerate(table.needs):
        for need in needs:
            dependents.setdefault(need, []).append(key)
    later = _reached(own, lambda key: dependents.get(key, ()))
    hits = {key: table.cache[key] for key in later if table.status[key] is StepStatus.CACHED and key in table.cache}
    written = {key: {os.path.abspath(path): path for path in note.written} for key, note in hits.items()}
    outputs = {place: path for paths in written.values() for place, path in paths.items()}
    kept = set(outputs)
    for key, note in hits.items():
        # A result that has seen a file is only right if a step before it would have written that file again.
        if seen := set(kept) if note.more_files else _seen_among(kept, note.read):
            earlier = _reached([key], table.needs.__getitem__)
            kept -= seen.difference(*(written.get(each, ()) for each in earlier))
    return tuple(sorted(outputs[place] for place in kept))


def _reached(first: list[int], neighbours: Callable[[int], Iterable[int]]) -> set[int]:
    """Return the steps that one or more edges lead to."""
    todo = list(first)
    found: set[int] = set()
    for key in todo:
        new = set(neighbours(key)) - found
        found |= new
        todo += new
    return found


def _seen_among(files: set[str], read: Iterable[str]) -> set[str]:
    """Return the files that a step has read, or may have found in a folder or by a pattern."""
    places = set(map(os.path.abspath, read))
    seen = files & places
    for place in places - seen:
        if os.path.isdir(place):  # noqa: PTH112  # It raises for no text.
            seen |= {file for file in files if PurePath(file).is_relative_to(place)}
        elif glob.has_magic(place):
            pattern = place.replace(f"**{os.sep}", "*")
            seen |= {file for file in files if fnmatch(file, pattern) or fnmatch(file, f"{pattern}{os.sep}*")}
    return seen
