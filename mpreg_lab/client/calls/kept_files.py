"""Finds the files that a cached line need not remove, because a line below it would only write them again.

    Path("out.csv").unlink(missing_ok=True)
    table.to_csv("out.csv")

Both lines are hits if the second one is. If it has changed, or appends, the first one must run. A node cannot know
that when it reaches the first line, so the client looks up the workflow before its run.
"""

from __future__ import annotations

from collections.abc import Callable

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
    of_run = replace(watch, kept_files={line: _written_after(line, table) for line in watch.removing})
    of_run.review = watch.review
    return replace(workflow, watch=of_run)


def _written_after(line: str, table: StepTable) -> tuple[str, ...]:
    """Return the outputs of the hits that wait for a line, directly or not."""
    dependents: dict[int, list[int]] = {}
    for key, needs in enumerate(table.needs):
        for need in needs:
            dependents.setdefault(need, []).append(key)
    todo = [key for key, name in enumerate(table.names) if line in (name, line_of(name))]
    later: set[int] = set()
    for key in todo:
        new = set(dependents.get(key, ())) - later
        later |= new
        todo += new
    hits = [key for key in later if table.status[key] is StepStatus.CACHED and key in table.cache]
    return tuple(sorted({path for key in hits for path in table.cache[key].written}))
