"""Which workflow cell has used which names of other cells, and which cells are therefore outdated.

Each execution of a cell gives its names *versions*. A version is the digest that the cache has made anyway. Without
one, it equals no other version. An execution is outdated if a name that it has used has another version by now, or
comes from an outdated execution. Nothing here reads a variable or a result, or starts a run.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.client.runs.run import Run
from mpreg_lab.support.timed_output import is_in_nbval
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import line, listed
from mpreg_lab.view.summaries.notebook_cells import CellSummary
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.steps.names import line_of

from . import current_cell

_MOST_CELLS = 200
_MOST_ITEMS = 300
_MOST_CHARACTERS = 1000
"""Longer constants are not compared."""


@dataclass(eq=False)
class Cell:
    """A workflow cell of the notebook, as it has run last.

    Attributes:
        id: The id that the front end has given the cell. None: it has sent none, or the user has deleted the cell.
        name: The name of its workflow. May be empty.
        number: What the notebook shows beside it.
        turn: `current_cell.turn` of its latest execution.
        origins: The latest execution that has given each name a value.
        record: None if it has no steps.
        is_gone: Whether the cell was deleted, or has lost its magic.
    """

    id: str | None = None
    name: str = ""
    text: str = ""
    number: int | None = None
    turn: int = 0
    names: tuple[str, ...] = ()
    latest: Execution | None = None
    origins: dict[str, Execution] = field(default_factory=dict)
    record: RunRecord | None = None
    run: Callable[[], Run | None] = lambda: None
    is_gone: bool = False

    @property
    def title(self) -> str:
        """What a message calls it."""
        return "that cell" if self.number is None else f"cell [{self.number}]"


@dataclass(eq=False)
class Execution:
    """An execution of a cell, or a rerun of it.

    Attributes:
        inputs: The names that it has used.
        versions: The version of each name that it has assigned. Empty until it has ended.
        steps: The last step of each name that is a result.
        constants: The names that do not depend on inputs, such as imports.
        changes: Why the cache has found a name outdated, such as "`clean` changed".
    """

    cell: Cell
    inputs: tuple[Input, ...]
    versions: dict[str, Hashable] = field(default_factory=dict)
    steps: dict[str, str] = field(default_factory=dict)
    constants: set[str] = field(default_factory=set)
    changes: dict[str, str] = field(default_factory=dict)

    def is_replaced(self, name: str) -> bool:
        """Return whether its cell has another version of a name by now."""
        return name in self.versions and self.versions[name] != self.cell.origins[name].versions[name]


Input = tuple[str, Execution]
"""A name, and where its value comes from."""


class _Cause(NamedTuple):
    """Why an execution is outdated: the first change, and the cells that must run again, in order."""

    text: str
    cells: tuple[Cell, ...]


class _Running(NamedTuple):
    execution: Execution
    run: Run | None
    outcome: Outcome
    earlier: Execution | None
    """The execution whose results a rerun may reuse."""


class Lineage:
    """The workflow cells of one notebook. Can be used from any thread.

    Attributes:
        listeners: Each is called after a change.
    """

    def __init__(self) -> None:
        self.listeners: list[Callable[[], object]] = []
        self._cells: list[Cell] = []
        self._running: list[_Running] = []
        self._of_runs = weakref.WeakKeyDictionary[Run, Execution]()
        self._causes: dict[Execution, _Cause] = {}
        self._lock = threading.RLock()

    # --- while a cell runs ---

    def begin(
        self, text: str, name: str, number: int | None, names: Iterable[str], inputs: Collection[Input]
    ) -> Execution:
        """Return an execution of the current cell, which replaces the previous one when `follow` is called.

        Args:
            text, name, number, names: See `Cell`.
        """
        with self._lock:
            names = tuple(names)
            cell = self._find(text.strip(), name, names, [source for _, source in inputs]) or Cell()
            before = () if cell.latest is None else cell.latest.inputs
            later = self._cells[self._cells.index(cell) :] if cell in self._cells else []
            kept: list[Input] = []
            for used, source in inputs:
                # A name that the cell has left itself, as in `df = clean(df)`, still comes from where it came before.
                is_own = (used in names and source.cell in later) or _depends_on(source, cell)
                kept += [each for each in before if each[0] == used] if is_own else [(used, source)]
            cell.id, cell.turn, cell.number = current_cell.cell_id, current_cell.turn, number
            cell.name, cell.text, cell.names, cell.is_gone = name, text.strip(), names, False
            return Execution(cell, tuple(dict.fromkeys(kept)))

    def _find(self, text: str, name: str, names: tuple[str, ...], sources: list[Execution]) -> Cell | None:
        """Return the cell that is running again. Another cell that reuses its names replaces nothing."""
        cell_id = current_cell.cell_id
        # One cell can call the magic several times.
        cells = [each for each in self._cells if each.turn != current_cell.turn or each.text == text]
        own = [each for each in cells if cell_id is not None and each.id == cell_id]
        unknown = [] if is_in_nbval() else [each for each in cells if each.id is None]
        if same := [each for each in (*own, *unknown) if each.text == text] or own:
            return same[0]
        if current_cell.is_run_by_program():  # It edits no cell.
            return None
        for each in reversed(unknown):
            is_like = each.name == name if name or each.name else bool(names) and set(each.names) == set(names)
            if is_like and not any(_depends_on(source, each) for source in sources):
                return each
        return None

    def follow(self, execution: Execution, run: Run | None, outcome: Outcome) -> None:
        """Note that an execution has started a run, or has needed none."""
        self._follow(_Running(execution, run, outcome, None))

    def follow_rerun(self, first: Run, rerun: Run, outcome: Outcome) -> None:
        """Note that the run of a cell has started again. It has the same arguments, so it can stay outdated."""
        self.settle()
        earlier = self._of_runs[first]
        self._follow(_Running(Execution(earlier.cell, earlier.inputs), rerun, outcome, earlier))

    def _follow(self, running: _Running) -> None:
        execution, run = running.execution, running.run
        cell = execution.cell
        with self._lock:
            if cell not in self._cells:
                self._cells = [*self._cells, cell][-_MOST_CELLS:]
            cell.latest = execution
            cell.record = None if run is None else run.record
            cell.run = (lambda: None) if run is None else weakref.ref(run)
            if run is not None:
                self._of_runs[run] = execution
            self._running.append(running)
        self._changed()

    def settle(self) -> None:
        """Take the versions of the runs that have ended."""
        with self._lock:
            ended = [each for each in self._running if each.run is None or each.run.done]
            self._running = [each for each in self._running if not any(each is other for other in ended)]
            for each in ended:
                _take_versions(each)
            if ended:
                self._find_outdated()  # Another thread may ask as soon as it has the lock.
        if ended:
            self._notify()

    def execution_of(self, run: Run) -> Execution | None:
        """Return the execution that has started a run. None if it is not the run of a cell."""
        return self._of_runs.get(run)

    def note_changes(self, reasons: Mapping[tuple[Run, str], str]) -> None:
        """Note why the cache has found the steps of some runs outdated. An empty text means that one is current."""
        with self._lock:
            for (run, step), why in reasons.items():
                execution = self._of_runs.get(run)
                if execution is not None:
                    names = [name for name, last in execution.steps.items() if last == step]
                    changes = execution.changes | dict.fromkeys(names, why)
                    execution.changes = {name: text for name, text in changes.items() if text}
        if reasons:
            self._changed()

    def remove(self, deleted: Iterable[str], *, has_lost_magic: bool) -> None:
        """Note the ids of cells that were deleted. Their names can still be used.

        Args:
            has_lost_magic: Whether the current cell counts too, unless it has just run a workflow.
        """
        ids = {*deleted, current_cell.cell_id if has_lost_magic else None} - {None}
        with self._lock:
            gone = [cell for cell in self._cells if cell.id in ids and cell.turn != current_cell.turn]
            for cell in gone:
                cell.id, cell.is_gone = None, True
        if gone:
            self._changed()

    # --- what is outdated ---

    def why_outdated(self, name: str, source: Execution) -> str:
        """Return why a name is outdated, and which cells must run again. Empty if it is not."""
        with self._lock:
            cause = None if source.is_replaced(name) else self._cause_of_name(name, source)
        if cause is None:
            return ""
        first, *others = cause.cells
        then = f", then {listed([each.title.removeprefix('cell ') for each in others], 8)}" if others else ""
        return f"{cause.text}. Run {first.title} again{then if first.number else ''}"

    def _cause_of_name(self, name: str, source: Execution) -> _Cause | None:
        latest = source.cell.origins.get(name, source) if name in source.versions else source
        if name in latest.changes:
            return _Cause(latest.changes[name], (latest.cell,))
        return None if name in latest.constants else self._causes.get(latest)

    def _cause_of(self, execution: Execution) -> _Cause | None:
        causes = []
        for name, source in execution.inputs:
            if source.is_replaced(name):
                causes.append(_Cause(f"{source.cell.title} has computed `{line(name, 40)}` again", ()))
            elif (cause := self._cause_of_name(name, source)) is not None:
                causes.append(cause)
        if not causes:
            return None
        cells = dict.fromkeys([*(cell for cause in causes for cell in cause.cells), execution.cell])
        return _Cause(causes[0].text, tuple(cells))

    def _changed(self) -> None:
        self._find_outdated()
        self._notify()

    def _notify(self) -> None:
        for listener in tuple(self.listeners):
            listener()

    def _find_outdated(self) -> None:
        with self._lock:
            # A failed execution leaves some names to an earlier one.
            every = dict.fromkeys(each for cell in self._cells for each in (*cell.origins.values(), cell.latest))
            self._causes = {}
            for _ in every:  # Cells have mostly run in order, so the second pass is the last.
                before = self._causes.copy()
                for execution in filter(None, every):
                    if (cause := self._cause_of(execution)) is not None:
                        self._causes[execution] = cause
                if self._causes == before:
                    break
            for cell in self._cells:
                if (run := cell.run()) is not None:
                    cell.record = run.record  # A run that has lost its cluster has a new one.
                if cell.record is not None:
                    cell.record.outdated = self._why(cell)

    def _why(self, cell: Cell) -> str:
        assert cell.latest is not None
        cause = self._causes.get(cell.latest)
        return (next(iter(cell.latest.changes.values()), "") if cause is None else cause.text).replace("`", "")

    # --- for the graph ---

    def cells(self) -> list[tuple[Cell, CellSummary]]:
        """Return the cells in the order of their first runs. Those that are gone only count while they are used."""
        with self._lock:
            inputs = {cell: cell.latest.inputs for cell in self._cells if cell.latest is not None}
            used = {source.cell for cell in inputs if not cell.is_gone for _, source in inputs[cell]}
            shown = [cell for cell in inputs if not cell.is_gone or cell in used]
            positions = {cell: position for position, cell in enumerate(shown)}
            found = []
            for cell in shown:
                uses = [(name, positions[each.cell]) for name, each in inputs[cell] if each.cell in positions]
                found.append(
                    (cell, CellSummary(cell.number, cell.name, cell.names, uses, cell.record, self._why(cell)))
                )
            return found


def _depends_on(execution: Execution, cell: Cell) -> bool:
    """Whether an execution is one of a cell, or has used its names, directly or not."""
    todo, seen = [execution.cell], {execution.cell}
    for each in todo:
        new = set() if each.latest is None else {source.cell for _, source in each.latest.inputs} - seen
        seen |= new
        todo += new
    return cell in seen


def _take_versions(ended: _Running) -> None:
    execution, run, outcome, earlier = ended
    kept = {} if earlier is None else earlier.versions
    versions = {}
    for name, value in outcome.values.items():
        is_code = issubclass(type(value), ModuleType | FunctionType | type)
        if is_code or name in outcome.imported:
            execution.constants.add(name)
        if name in kept:
            versions[name] = kept[name]
        elif is_code:
            versions[name] = _code_version(value, execution)
        elif _is_brief(value):
            versions[name] = repr(value)
        else:
            # A module keeps its objects, such as `math.sqrt`, so no other one gets their addresses.
            versions[name] = id(value) if name in outcome.imported else object()
    if run is not None:
        record = run.record
        # Most runs succeed without the cache, and need not look at their rows.
        is_all_new = not record.table.cache and record.count(StepStatus.DONE) == len(record.table)
        for name, places in outcome.results.items():
            step = execution.steps[name] = places[-1].step
            if (version := object() if is_all_new else _result_version(record, step, kept.get(name))) is not None:
                versions[name] = version
    execution.versions |= versions
    execution.cell.origins |= dict.fromkeys(versions, execution)


def _code_version(value: object, execution: Execution) -> Hashable:
    is_defined_here = not issubclass(type(value), ModuleType) and value.__module__ == "__main__"
    return execution.cell.text if is_defined_here else id(value)


def _is_brief(value: object) -> bool:
    """Whether a value is a small literal, such as `{"C": [1, 10]}`."""
    parts: list[Any] = [value]
    for part in parts:
        if type(part) in (list, tuple, set, frozenset, dict):
            if len(parts) + len(part) > _MOST_ITEMS:
                return False
            parts += part.items() if type(part) is dict else part
        elif not _is_brief_scalar(part):
            return False
    return True


def _is_brief_scalar(value: object) -> bool:
    if type(value) is str or type(value) is bytes:
        return len(value) <= _MOST_CHARACTERS
    return value.bit_length() <= _MOST_CHARACTERS if type(value) is int else type(value) in (bool, float, type(None))


def _result_version(record: RunRecord, name: str, reused: Hashable | None) -> Hashable | None:
    """Return the version of a step or fan-out. None: it has no result.

    Args:
        reused: Its version in the run that this one repeats.
    """
    if record.group(name) is None and name not in record.steps:
        return None
    steps = [record.steps[step] for step in record.members(StepName(name))]
    if not all(step.status.succeeded or step.fallback is not None for step in steps):
        return None
    if reused is not None and all(step.status is StepStatus.REUSED for step in steps):
        return reused
    digests: list[Hashable] = []
    for step in steps:
        note = step.cache
        if note is not None and (note.result or (note.key and note.computed_at)):
            digests.append(note.result or (note.key, note.computed_at))
        elif record.cell is not None and record.cell.is_part(step.name):
            digests += [_result_version(record, line_of(need), None) for need in step.plan.needs]
        else:
            return object()
    return tuple(digests)
