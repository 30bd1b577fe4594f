"""Helps with pipelines over several cells: finds the steps of earlier cells, and says which results are outdated."""

from __future__ import annotations

import ast
import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from mpreg_lab.cells.reading.effects import Reader
from mpreg_lab.cells.reading.objects import Existing
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.workflows.rewriting import statements_of
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.client.cache.outdated import outdated_results
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.local import running_clusters
from mpreg_lab.errors import NotationError
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.record import RunRecord, RunStatus

from .clusters import AnyCluster


class Mentioned(NamedTuple):
    """The names in a cell.

    Attributes:
        read: Those that it may read before it assigns them.
        uncertain: Those of `read` that a loop or a branch may have assigned before it reads them.
    """

    read: set[str]
    assigned: set[str]
    called: set[str]
    uncertain: set[str]


def names_of_cell(text: str, variables: Mapping[str, object]) -> Mentioned:
    """Return the names in the text of a cell. There are none if it is invalid, which its parser reports."""
    found = Mentioned(set(), set(), set(), set())
    with suppress(SyntaxError, NotationError, RecursionError, MemoryError):
        reader = Reader(Existing({}), ())
        certain: set[str] = set()
        in_functions: set[str] = set()
        unassigned: set[str] = set()
        for statement in statements_of(Source(text, variables), variables):
            effects = reader.read(statement.node, is_shown=False)
            in_options = {name.id for _, option in statement.options for name in free_names(option)}
            found.read.update((effects.reads.keys() | in_options) - certain)
            unassigned.update((effects.reads.keys() | in_options) - found.assigned)
            found.assigned.update(effects.assigns)
            certain |= effects.certain
            in_functions.update(name for each in effects.defined if each.code for name in each.code.names)
            functions = [node.func for node in ast.walk(statement.node) if isinstance(node, ast.Call)]
            found.called.update(function.id for function in functions if isinstance(function, ast.Name))
        found.read.update(in_functions - certain)
        found.uncertain.update((found.read & found.assigned) - unassigned)
    return found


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
        return f"{name!r} is a step of an earlier cell. Write {item_of(newest, name)}"
    if any(_has(record, name) for record in records):
        return (
            f"{name!r} is a step of an earlier cell. Keep its run in a variable with %%mpreg_workflow -o prep, "
            f"and write {item_of('prep', name)}"
        )
    return ""


class UsedResults:
    """The results of earlier runs that a cell uses.

    Attributes:
        reasons: Why `check` has found each of them outdated. Empty for the others.
    """

    def __init__(self) -> None:
        self._keys: dict[Run, dict[str, None]] = {}
        self.reasons: dict[tuple[Run, str], str] = {}

    def add(self, run: Run, key: str) -> None:
        """Note that the cell uses `run[key]`."""
        self._keys.setdefault(run, {})[key] = None

    def check(
        self, client: Client, variables: Mapping[str, object], timeout: float | None = None
    ) -> tuple[list[str], dict[tuple[Run, StepName], CacheNote]]:
        """Return a line for each outdated result, and why each of their steps is outdated."""
        texts: list[str] = []
        notes: dict[tuple[Run, StepName], CacheNote] = {}
        for run, keys in self._keys.items():
            steps = {key: run.record.members(run.record.known(key)) for key in keys}
            # Without a store, the threads of a cluster and its nodes do not know each other's cached results.
            of_cluster = [
                each for cluster in running_clusters() if cluster.runs is client.runs for each in cluster._submitters()
            ]
            submitter = next((each for each in of_cluster if each.has_run(run)), client.submitter)
            found = outdated_results(submitter, run, [step for members in steps.values() for step in members], timeout)
            notes |= {(run, step): note for step, note in found.items()}
            variable = variable_of(run, variables)
            for key, members in steps.items():
                reasons = {reason: None for step in members if step in found for reason in found[step].reasons}
                why = self.reasons[run, key] = line(CacheNote(reasons=tuple(reasons)).why, 300)
                if reasons:
                    written = item_of(variable, key) if variable else repr(key)
                    texts.append(f"{line(written)} is outdated: {why}. Run its cell again")
        return texts, notes


def _has(record: RunRecord, name: str) -> bool:
    return name in record.table.names or record.group(name) is not None


def variable_of(run: Run, variables: Mapping[str, object]) -> str:
    """Return the name of a variable that holds a run. Empty if there is none."""
    return next((name for name, value in dict(variables).items() if value is run and name[:1] != "_"), "")


def expression_for(run: Run, variables: Mapping[str, object]) -> str:
    """Return code that gives a run in the next cell, also if no variable holds it."""
    if variable := variable_of(run, variables):
        return variable
    for name, value in dict(variables).items():
        if name[:1] != "_" and isinstance(value, AnyCluster) and run in value.runs:
            return f"{name}.runs[{value.runs.index(run) - len(value.runs)}]"
    clusters = running_clusters()
    owner = next((cluster for cluster in clusters if run in cluster.runs), None)
    if owner is None:
        return "run"
    argument = repr(owner.name) if len(clusters) > 1 else ""
    return f"mpreg_lab.find_cluster({argument}).runs[{owner.runs.index(run) - len(owner.runs)}]"


def line_for(run: Run, variables: Mapping[str, object]) -> str:
    """Return an expression for a run that can begin a line, with the import that it needs."""
    expression = expression_for(run, variables)
    needs_import = expression.startswith("mpreg_lab.") and "mpreg_lab" not in variables
    return f"import mpreg_lab; {expression}" if needs_import else expression


def words_for(run: Run, variables: Mapping[str, object]) -> list[str]:
    """Return the words by which a command of %mpreg in the next cell names the latest run of a cluster."""
    if variable := variable_of(run, variables):
        return [variable]
    clusters = running_clusters()
    owner = next((cluster for cluster in clusters if run in cluster.runs), None)
    return ["-c", owner.name] if owner is not None and len(clusters) > 1 else []


def item_of(variable: str, key: str) -> str:
    """Return the expression for a result, such as `run["rows"]`."""
    return f"{variable}[{json.dumps(key, ensure_ascii=False)}]"
