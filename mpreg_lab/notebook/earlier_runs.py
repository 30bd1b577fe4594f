"""Helps with pipelines over several cells: finds the steps of earlier cells, and says which results are outdated."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping

from mpreg_lab.client.cache.outdated import outdated_results
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.record import RunRecord, RunStatus


def is_refused(run: Run) -> bool:
    """Return whether a run has failed before any of its steps started."""
    record = run.record
    return record.status is RunStatus.FAILED and not record.failed and not any(record.table.attempts)


def hint_for(name: str, variables: Mapping[str, object], records: Iterable[RunRecord]) -> str:
    """Return what to write instead of a name, if it is that of a step of an earlier run. Otherwise, return ""."""
    having = {
        variable: value
        for variable, value in dict(variables).items()
        if isinstance(value, Run) and not variable.startswith("_") and _has(value.record, name)
    }
    if having:
        newest = max(having, key=lambda variable: having[variable].record.began_at or 0.0)
        return f"{name!r} is a step of an earlier cell. Write {_item(newest, name)}"
    if any(_has(record, name) for record in records):
        return (
            f"{name!r} is a step of an earlier cell. Keep its run in a variable with %%mpreg_workflow -o prep, "
            f"and write {_item('prep', name)}"
        )
    return ""


class UsedResults:
    """The results of earlier runs that a cell uses."""

    def __init__(self) -> None:
        self._keys: dict[Run, dict[str, None]] = {}

    def add(self, run: Run, key: str) -> None:
        """Note that the cell uses `run[key]`."""
        self._keys.setdefault(run, {})[key] = None

    def check(
        self, client: Client, variables: Mapping[str, object]
    ) -> tuple[list[str], dict[tuple[Run, StepName], CacheNote]]:
        """Return a line for each outdated result, and why each of their steps is outdated."""
        texts: list[str] = []
        notes: dict[tuple[Run, StepName], CacheNote] = {}
        for run, keys in self._keys.items():
            steps = {key: run.record.members(run.record.known(key)) for key in keys}
            found = outdated_results(client.submitter, run, [step for members in steps.values() for step in members])
            notes |= {(run, step): note for step, note in found.items()}
            variable = next((n for n, value in dict(variables).items() if value is run and n[:1] != "_"), "run")
            for key, members in steps.items():
                reasons = {reason: None for step in members if step in found for reason in found[step].reasons}
                if reasons:
                    why = line(CacheNote(reasons=tuple(reasons)).why, 300)
                    texts.append(f"{line(_item(variable, key))} is outdated: {why}. Run its cell again")
        return texts, notes


def _has(record: RunRecord, name: str) -> bool:
    return name in record.table.names or record.group(name) is not None


def _item(variable: str, key: str) -> str:
    return f"{variable}[{json.dumps(key, ensure_ascii=False)}]"
