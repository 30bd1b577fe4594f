"""Which cell has used which names of other cells, and which cells are therefore outdated.

Each execution of a cell gives its names *versions*. A version is the digest that the cache has made anyway. Without
one, it equals no other version. An execution is outdated if a name that it has used has another version by now, or
comes from an outdated execution. Nothing here reads a variable or a result, or starts a run.

Versions belong to a cell. So a cell further down that assigns the same name outdates nothing, and a notebook that has
run from top to bottom is current. Plain cells wait in the log until something needs them.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.cells.reading.passed_names import SEED, NotebookReader, PassedNames
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.kernel.current_cell import Request
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import line, listed
from mpreg_lab.view.summaries.alerts import reuse_before
from mpreg_lab.view.summaries.notebook_cells import CellKind, CellSummary, Todo
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.steps.names import line_of

from . import plain_cells
from .cell_log import CellLog, LoggedCell, is_brief_scalar
from .cell_matching import earlier_cell, may_repeat, may_replace, overrides
from .executions import Cell, Execution, Input, cells_to_run, in_order, out_of_turn, upstream
from .page_order import in_page_order, note_missed
from .read_files import ReadFiles

_MOST_CELLS = 500
_MOST_IDS = 10
_MOST_ITEMS = 300
"""Larger constants are not compared."""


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
    """The cells of one notebook. Can be used from any thread.

    Args:
        log: Returns its log, which is another one after the extension was loaded again.

    Attributes:
        listeners: Each is called after a change.
    """

    def __init__(self, log: Callable[[], CellLog]) -> None:
        self.listeners: list[Callable[[], object]] = []
        self._cells: list[Cell] = []
        self._running: list[_Running] = []
        self._of_runs = weakref.WeakKeyDictionary[Run, Execution]()
        self._causes: dict[Execution, _Cause] = {}
        self._spared: dict[Execution, set[str]] = {}
        self._log = log
        self._reader = NotebookReader()
        self._owners: dict[str, Execution] = {}
        """Where the variables of the notebook come from."""
        self._deleted: set[str] = set()
        """Those of them that a cell has deleted since."""
        self._of_run_ids = weakref.WeakValueDictionary[str, Execution]()
        self._last_rerun: tuple[int, Execution] | None = None
        """The turn of the cell that has started a rerun, and its execution."""
        self._first_turns: dict[str, int] = {}
        """By the ids of cells, also of those that have no names yet."""
        self._page: dict[str, int] = {}
        self._has_forgotten = False
        self._lock = threading.RLock()

    # --- plain cells ---

    def read_log(self) -> None:
        """Take in the plain and parallel cells that have ended since the last call."""
        has_changed = False
        with self._lock:
            unread = self._log().unread
            self._has_forgotten |= len(unread) == unread.maxlen
            while unread:
                logged = unread.popleft()
                self._first_turn(logged.request)
                has_changed |= self._remove(logged.request.deleted)
                if plain_cells.is_plain(logged.text):
                    has_changed |= self._add_plain(logged)
        if has_changed:
            self._changed()

    def _first_turn(self, request: Request) -> int:
        return request.turn if request.id is None else self._first_turns.setdefault(request.id, request.turn)

    def note_page(self, ids: Sequence[str]) -> None:
        """Note the ids of the cells in the order in which the page has them."""
        page = {cell: position for position, cell in enumerate(ids)}
        if page != self._page:
            self._page = page
            self._changed()

    def _add_plain(self, logged: LoggedCell) -> bool:
        """Add an execution, and return whether it concerns the graph."""
        request = logged.request
        is_load = logged.request_code is not None
        names = plain_cells.names_in(logged.request_code or logged.text, self._reader, assigns=not is_load)
        if is_load:
            names.writes.clear()  # Each request has variables of its own.
        is_opaque = plain_cells.correct(names, logged)
        self._deleted |= names.deleted
        rerun = self._last_rerun[1] if self._last_rerun and self._last_rerun[0] == request.turn else None
        # Its magics can have assigned variables, as `%mpreg wait` does.
        for name in [name for name in names.writes if name in logged.of_workflows]:
            del names.writes[name]
        if request.turn and any(cell.request.turn == request.turn for cell in self._cells):
            for name in names.writes:  # It has run a workflow, which stands for it in the graph.
                self._owners.pop(name, None)
            return False
        inputs = self._inputs_of(names, logged)
        for name in [name for name, run_id in logged.runs.items() if run_id in self._of_run_ids]:
            names.writes.pop(name, None)  # Its results have their own versions.
            self._owners.pop(name, None)
        kind: CellKind = "load" if is_load else "parallel" if "%%mpreg_parallel" in logged.text else "plain"
        if not (inputs or names.writes or kind != "plain" or any(request.id in cell.ids for cell in self._cells)):
            return False
        draft = Cell(request, kind, logged.text.strip(), logged.number, tuple(names.writes))
        execution = Execution(draft, inputs, names, files=logged.files, is_opaque=is_opaque)
        execution.took_s = logged.took_s
        execution.has_failed = logged.has_failed
        self._place_plain(execution, logged)
        if rerun is not None:
            rerun.inputs = self._inputs_of_rerun(rerun)  # The cell may have repaired a function first.
        return True

    def _inputs_of(self, names: PassedNames, logged: LoggedCell) -> tuple[Input, ...]:
        inputs: list[Input] = []
        for name in sorted(names.reads):
            if (source := self._of_run_ids.get(logged.runs.get(name, ""))) is not None:
                # A run that was kept from an earlier execution is used on purpose.
                keys = names.keys.get(name, set()) & source.versions.keys() or source.steps.keys()
                inputs += [(key, source) for key in sorted(keys) if source is source.cell.latest]
            elif name in self._owners and not self._owners[name].is_replaced(name):
                inputs.append((name, self._owners[name]))
        return tuple(inputs)

    def _place_plain(self, execution: Execution, logged: LoggedCell) -> None:
        draft = execution.cell
        cell = self._earlier_cell(execution) or draft
        earlier = cell.latest
        is_edited = cell.text != draft.text
        is_pasted = bool(cell.ids) and logged.request.id not in cell.ids
        has_same_id = logged.request.id in cell.ids
        self._place(execution, cell)
        plain_cells.give_versions(execution, logged, self._owners)
        assigned = list(execution.versions)
        if earlier is not None and is_pasted and earlier not in self._causes:
            execution.versions |= earlier.versions  # It may as well be a second `df = load()` further down.
        elif earlier is not None and is_edited and not (logged.has_failed or has_same_id):
            # Without the line that has changed `df`, its users would get another one.
            for name in earlier.writes.keys() - execution.versions.keys() - earlier.constants:
                execution.versions[name] = object()
        cell.origins |= dict.fromkeys(execution.versions, execution)
        self._set_latest(execution, None)
        cell.record = logged.record
        for name in assigned:
            owner = self._owners.get(name)
            if owner is not None and (owner.cell is cell or overrides(execution, name, owner)):
                for each in self._cells:
                    if each.origins.get(name) is owner:
                        each.origins[name] = execution
            self._own(name, execution)

    def _earlier_cell(self, execution: Execution) -> Cell | None:
        draft = execution.cell
        if any(each.text == draft.text and each.ids and draft.request.id not in each.ids for each in self._cells):
            self._find_outdated()  # The copy of an outdated cell replaces it.
        return earlier_cell(execution, self._cells, self._causes)

    def _place(self, execution: Execution, cell: Cell) -> None:
        """Move an execution from its draft to the cell that it repeats, which can be that draft."""
        draft = execution.cell
        request = draft.request
        if cell is draft or request.id is not None:
            cell.first_turn = self._first_turn(request)
        if cell is not draft:
            execution.inputs = self._without_cycles(execution, cell)
            _note_dropped(execution, cell)
        elif cell.first_turn == request.turn:
            self._note_rivals(execution)
        if cell.request.turn != request.turn:
            if cell.earlier_turn is not None:
                current_cell.release_turn(cell.earlier_turn)
            # A similar cell may have been taken for an edit, so only an equal text releases results.
            cell.earlier_turn = cell.request.turn if cell.text == draft.text else None
        if request.id in cell.ids:
            del cell.ids[cell.ids.index(request.id) + 1 :]  # It still exists, so the later ones were copies.
        elif request.id is not None:
            cell.ids = [*cell.ids, request.id][-_MOST_IDS:]
        cell.request, cell.number = request, draft.number
        cell.kind, cell.text = draft.kind, draft.text
        cell.name, cell.names = draft.name, draft.names
        cell.assigns_since = {name: cell.assigns_since.get(name, request.turn) for name in cell.names}
        cell.magic_line = draft.magic_line
        cell.is_gone = False
        execution.cell = cell
        execution.note_taken()

    def _note_rivals(self, execution: Execution) -> None:
        for name in execution.cell.names:
            earlier = next((each.origins[name] for each in reversed(self._cells) if name in each.origins), None)
            if earlier is not None and may_replace(execution, name, earlier):
                earlier.rivals[name] = execution.cell

    def _without_cycles(self, execution: Execution, cell: Cell) -> tuple[Input, ...]:
        """Return the inputs of a cell that runs again, without what it or the cells below it have left."""
        ordered = in_page_order(self._cells, self._page)
        above, later = ordered[: ordered.index(cell)], ordered[ordered.index(cell) :]
        below = self._downstream(cell)
        kept: list[Input] = []
        for name, source in execution.inputs:
            # In `df = clean(df)`, the name still comes from where it came before.
            before = [each for each in cell.inputs if each[0] == name]
            # If the cell has succeeded without a name that it mentions, that is a leftover of the last Run All.
            was_missing = cell.latest is not None and name in cell.latest.passed.reads and not cell.has_failed
            is_leftover = not before and source.cell in later and (was_missing or name in execution.cell.names)
            if source.cell not in below and not is_leftover:
                kept.append((name, source))
                is_new = source.cell in later and all(each.cell is not source.cell for _, each in before)
                has_strayed = cell.latest is not None and name in cell.latest.strayed and (name, source) in before
                if has_strayed or (is_new and self._seems_below(name, source, execution, cell)):
                    execution.strayed.add(name)
                continue
            if not before and cell.ids:  # An edit has begun to use it.
                writers = [each.latest for each in above if not each.is_gone and each not in below]
                before = [(name, each) for each in writers if each is not None and name in each.variables][-1:]
            # The cell above may have run again since, and then has its own reasons to be outdated.
            before = [(name, each.cell.origins.get(name, each)) for _, each in before]
            kept += before
            version = source.versions.get(name)
            if name not in source.imports and any(each.versions.get(name) != version for _, each in before):
                execution.fed_back[name] = source.cell
        # A cell cannot be below it for one name, and above it for another.
        shown_below = {source.cell for name, source in kept if name in execution.strayed}
        execution.strayed |= {name for name, source in kept if source.cell in shown_below}
        return tuple(dict.fromkeys(kept))

    def _seems_below(self, name: str, source: Execution, execution: Execution, cell: Cell) -> bool:
        """Whether a cell that has first run after another is below it, although that has now taken its name.

        If the other has no further reason to run again, the user has probably inserted the cell above it.
        """
        if not (cell.ids and source.cell.ids and may_repeat(execution.request, source.request)):
            return False
        if cell.text != execution.cell.text or source.cell.assigns_since.get(name, 0) < cell.request.turn:
            return True
        newer = [each for each in self._cells if each.first_turn > source.cell.first_turn]
        if any(used == name and origin.cell is source.cell for each in newer for used, origin in each.inputs):
            return True
        return any(origin.is_replaced(used) for used, origin in cell.inputs)

    def _downstream(self, cell: Cell) -> set[Cell]:
        """Return a cell, and those that have used its names, directly or not."""
        found = {cell}
        for each in in_order(self._cells):
            if any(source.cell in found for _, source in each.inputs):
                found.add(each)
        return found

    def _set_latest(self, execution: Execution, run: Run | None) -> None:
        cell = execution.cell
        if cell not in self._cells:
            if len(self._cells) >= _MOST_CELLS:
                self._has_forgotten = True
                shown = set(self._shown())
                self._cells.remove(next((each for each in self._cells if each not in shown), self._cells[0]))
            self._cells.append(cell)
        cell.latest = execution
        cell.record = None if run is None else run.record
        cell.run = (lambda: None) if run is None else weakref.ref(run)

    def _remove(self, deleted: Collection[str]) -> bool:
        """Note the ids of cells that were deleted, and return whether one is known. Their names can still be used."""
        gone = [cell for cell in self._cells if cell.ids and cell.ids[-1] in deleted] if deleted else []
        for cell in gone:
            cell.ids = []
            cell.is_gone = True
        return bool(gone)

    def forget(self, numbers: Collection[int]) -> None:
        """Treat the cells with these numbers as deleted. Raises MagicError if one is unknown, and then forgets none."""
        with self._lock:
            if unknown := sorted(set(numbers).difference(_numbers(self._cells))):
                known = listed([f"[{number}]" for number in _numbers(self._cells)], 20) or "none"
                raise MagicError(f"%mpreg graph: no cell has last run as [{unknown[0]}]. Known cells: {known}")
            for cell in [cell for cell in self._cells if cell.number in numbers]:
                cell.ids = []
                cell.is_gone = True
                current_cell.release_turn(cell.request.turn)
        self._changed()

    # --- variables ---

    def owner_of(self, name: str) -> Execution | None:
        """Return the execution that has assigned or changed a variable last."""
        return self._owners.get(name)

    def note_assigned(self, origins: Mapping[str, Execution]) -> None:
        """Note that some names of workflow cells have become variables."""
        self.read_log()
        with self._lock:
            for name, execution in origins.items():
                self._own(name, execution)
            if (current := self._log().current) is not None:
                current.of_workflows.update(origins)
        # Only the page shows that a new cell is above others.
        if any(_has_gained(name, each.cell, counts_new=bool(self._page)) for name, each in origins.items()):
            self._changed()

    def _own(self, name: str, execution: Execution) -> None:
        self._owners[name] = execution
        if name not in execution.passed.deleted:
            self._deleted.discard(name)
        execution.variables.add(name)

    # --- while a workflow cell runs ---

    def read_workflow(self, text: str, *, assigns: bool) -> PassedNames:
        """Return the names in the current cell, and remember its functions for the cells that call them."""
        with self._lock:
            return plain_cells.names_in(text, self._reader, assigns=assigns)

    def begin(
        self,
        text: str,
        name: str,
        number: int | None,
        names: Iterable[str],
        inputs: Iterable[Input],
        passed: PassedNames,
    ) -> Execution:
        """Return an execution of the current cell, which replaces the previous one when `follow` is called.

        Args:
            text, name, number, names: See `Cell`.
            passed: The result of `read_workflow`.
        """
        with self._lock:
            self._remove(current_cell.request.deleted)
            self._deleted |= passed.deleted
            draft = Cell(current_cell.request, "workflow", text.strip(), number, tuple(names), name)
            if (current := self._log().current) is not None:
                draft.magic_line = current.text.lstrip().partition("\n")[0]
            execution = Execution(draft, tuple(inputs), passed)
            self._place(execution, self._earlier_cell(execution) or draft)
            return execution

    def follow(self, execution: Execution, run: Run | None, outcome: Outcome) -> None:
        """Note that an execution has started a run, or has needed none."""
        self._follow(_Running(execution, run, outcome, None))

    def follow_rerun(self, first: Run, rerun: Run, outcome: Outcome) -> None:
        """Note that the run of a cell has started again. It has the same arguments, so it can stay outdated."""
        self.settle()
        earlier = self._of_runs[first]
        self._follow(_Running(self.begin_again(earlier), rerun, outcome, earlier))

    def begin_again(self, earlier: Execution) -> Execution:
        """Return the execution of a rerun. See `begin`."""
        self.read_log()
        with self._lock:
            execution = Execution(earlier.cell, self._inputs_of_rerun(earlier), earlier.passed)
            execution.fed_back = earlier.fed_back
            self._last_rerun = current_cell.request.turn, execution
            return execution

    def _inputs_of_rerun(self, earlier: Execution) -> tuple[Input, ...]:
        """Return the same arguments, but the latest functions and their global variables."""
        below = self._downstream(earlier.cell)
        inputs = []
        for name, source in earlier.inputs:
            owner = self._owners.get(name, source)
            is_looked_up = name in earlier.passed.late or source.kind_of(name) == "code"
            inputs.append((name, owner if is_looked_up and owner.cell not in below else source))
        return tuple(inputs)

    def _follow(self, running: _Running) -> None:
        execution, run = running.execution, running.run
        with self._lock:
            self._set_latest(execution, run)
            if run is not None:
                self._of_runs[run] = execution
                self._of_run_ids[run.id] = execution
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
                if execution is not None and self.can_ask_cache(execution):
                    names = [name for name, last in execution.steps.items() if last == step]
                    changes = execution.changes | dict.fromkeys(names, why)
                    execution.changes = {name: text for name, text in changes.items() if text}
        if reasons:
            self._changed()

    def can_ask_cache(self, execution: Execution) -> bool:
        """Whether the variables still are those of an execution. The cache would take a reused `df` for a change."""
        for name, source in execution.inputs:
            owner = self._owners.get(name, source)
            if owner.cell is source.cell or name in owner.imports:
                continue
            # The cache looks up the function of `df = df.fillna(0)` by its name.
            functions = () if execution.cell.record is None else execution.cell.record.table.functions
            if any(function.startswith(f"{name}.") for function in functions):
                return False
            is_seen = name in execution.passed.late or owner.kind_of(name) in ("code", "change")
            if is_seen and not (owner.is_setting(name) and may_repeat(owner.cell.request, execution.cell.request)):
                return False
        return True

    def note_touched(self, paths: Mapping[Execution, str]) -> None:
        """Set `Execution.touched`."""
        changed = [execution for execution, path in paths.items() if execution.touched != path]
        for execution in changed:
            execution.touched = paths[execution]
        if changed:
            self._changed()

    # --- what is outdated ---

    def why_outdated(self, name: str, source: Execution) -> str:
        """Return why a name is outdated, and which cells must run again. Empty if it is not."""
        with self._lock:
            is_past = source.is_replaced(name) or name in source.cell.dropped
            cause = None if is_past else self._cause_of_name(name, source)
            if cause is None:
                return ""
            ordered = cells_to_run(cause.cells, self._from_top(upstream(source) | {source.cell}), self._owners)
        first, *others = ordered or cause.cells
        then = f", then {listed([each.title.removeprefix('cell ') for each in others], 8)}" if others else ""
        return f"{cause.text}. Run {first.title} again{then if first.number else ''}"

    def _from_top(self, cells: Collection[Cell]) -> list[Cell]:
        return [each for each in in_page_order(self._cells, self._page) if each in cells]

    def _cause_of_name(self, name: str, source: Execution) -> _Cause | None:
        latest = source.cell.origins.get(name, source) if name in source.versions else source
        if name in latest.mixed:
            return _Cause(latest.mixed[name], (latest.cell,))
        if name in latest.changes:
            return _Cause(latest.changes[name], (latest.cell,))
        if name in latest.constants or latest not in self._causes:
            return None
        return None if name in self._spared[latest] else self._causes[latest]

    def _spared_names(self, execution: Execution) -> Iterator[str]:
        """Yield the results of an outdated, cached execution that do not use the changed settings and functions."""
        settings = [(used, source) for used, source in execution.inputs if source.is_setting(used)]
        for name in execution.steps if execution.files is not None and settings else ():
            unrelated = execution.passed.unrelated_to(name)
            if self._cause_of(execution, [each for each in settings if each[0] in unrelated]) is None:
                yield name

    def _cause_of(self, execution: Execution, ignored: Collection[Input] = ()) -> _Cause | None:
        causes = [_Cause(f"{line(execution.touched, 200)} was modified", ())] if execution.touched else []
        for name, source in execution.inputs:
            if (name, source) in ignored or name in execution.undefined:
                continue
            if name in execution.missed:
                causes.append(_Cause(_why_missed(execution, name, source), ()))
            elif source.is_replaced(name) and source.is_setting(name):
                causes.append(_Cause(f"`{line(name, 40)}` changed", ()))
            elif source.is_replaced(name):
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
            note_missed(self._cells, self._page, set(filter(self._is_deleted, self._cells)))
            self._causes = {}
            self._spared = {}
            for _ in every:  # Cells have mostly run in order, so the second pass is the last.
                before = self._causes.copy()
                for execution in filter(None, every):
                    if (cause := self._cause_of(execution)) is not None:
                        self._spared[execution] = set(self._spared_names(execution))
                        self._causes[execution] = cause
                if self._causes == before:
                    break
            for cell in self._cells:
                if (run := cell.run()) is not None:
                    cell.record = run.record  # A run that has lost its cluster has a new one.
                if cell.record is not None:
                    cell.record.outdated = _why_undefined(cell) or self._why(cell)

    def _why(self, cell: Cell) -> str:
        assert cell.latest is not None
        if cell.latest.mixed:
            return next(iter(cell.latest.mixed.values())).replace("`", "")
        cause = self._causes.get(cell.latest)
        return (next(iter(cell.latest.changes.values()), "") if cause is None else cause.text).replace("`", "")

    def _is_deleted(self, cell: Cell) -> bool:
        """A cell that was cut and pasted is on the page again."""
        return cell.is_gone and not any(self._first_turns.get(each) == cell.first_turn for each in self._page)

    # --- for the graph ---

    def _shown(self) -> list[Cell]:
        """Return the cells that have a magic or a doubt, or pass something on. Deleted ones count while used."""
        used = set[Cell]()
        for cell in reversed(in_order(self._cells)):
            if not cell.is_gone or cell in used:
                used.update(source.cell for _, source in _arrows(cell))
        return [cell for cell in self._cells if cell in used or (_is_notable(cell) and not cell.is_gone)]

    def cells(self) -> list[tuple[Cell, CellSummary]]:
        """Return the cells of the graph in the order of their first runs."""
        with self._lock:
            positions = {cell: position for position, cell in enumerate(self._shown())}
            streams = out_of_turn(self._present())
            return [(cell, self._summary(cell, positions, streams.get(cell, ""))) for cell in positions]

    def _present(self) -> list[Cell]:
        return [cell for cell in in_page_order(self._cells, self._page) if not cell.is_gone]

    def _summary(self, cell: Cell, positions: Mapping[Cell, int], stream: str) -> CellSummary:
        latest = cell.latest
        assert latest is not None
        # Data says more about a cell than its settings and functions do.
        arrows = sorted(_arrows(cell), key=lambda each: each[1].is_setting(each[0]))
        uses = [(name, positions[source.cell]) for name, source in arrows if source.cell in positions]
        why = _why_undefined(cell) or self._why(cell)
        summary = CellSummary(cell.number, cell.name, cell.names, uses, cell.record, why, cell.kind)
        doubt = self._doubt(cell, latest) or _why_out_of_turn(stream)
        unknown = doubt or _unknown(latest)
        return summary._replace(
            took_s=latest.took_s, has_failed=latest.has_failed, unknown=unknown, differs=bool(doubt)
        )

    def _doubt(self, cell: Cell, latest: Execution) -> str:
        """Return how a cell is known to differ from a run from the top, although running it would not change that."""
        if self._is_deleted(cell):
            return "deleted or cut, but its names are in use"
        if not latest.fed_back:
            return ""
        name, writer = next(iter(latest.fed_back.items()))
        # They must run in order as if the cell had just overwritten the name.
        owners = self._owners | {name: latest}
        restoring = cells_to_run([cell], self._from_top(upstream(latest) | {cell}), owners)
        numbers = listed([f"[{number}]" for number in _numbers(restoring) if number != cell.number], 8)
        name = line(name, 40)
        ran = f"ran again on its own earlier {name}" if writer is cell else f"ran on the {name} of a later cell"
        return ran + (f"; to restore it, run {numbers}" if numbers else "")

    def todo(self) -> Todo:
        """Return what the user must run to make the notebook current."""
        with self._lock:
            shown = set(self._shown())
            cells = self._present()
            outdated = [cell for cell in cells if self._why(cell)]
            wrong = {cell for cell in outdated if cell in shown or cell.names}
            wrong |= {cell for cell in shown.intersection(cells) if cell.latest and cell.latest.fed_back}
            wrong |= shown.intersection(out_of_turn(cells))
            wrong |= {cell for cell in cells if cell.has_failed and self._deleted.intersection(dict(cell.inputs))}
            # Many cells have a `fig` or a `row` of their own, which alone is no reason to run the last of them.
            passed = {name for cell in cells for name, _ in cell.inputs}.union(*[cell.names for cell in shown])
            owners = {name: each for name, each in self._owners.items() if name not in self._deleted}
            ordered = cells_to_run(wrong, cells, owners, owners.keys() if wrong else passed, rewinds=True)
            others = [cell for cell in outdated if cell not in ordered]
            undefined = {cell: cell.latest.undefined for cell in cells if cell.latest and cell.latest.undefined}
            return Todo(
                _numbers(ordered),
                _numbers(others),
                self._has_forgotten,
                undefined=list(dict.fromkeys(name for names in undefined.values() for name in names)),
                to_edit=_numbers(undefined),
            )


def _note_dropped(execution: Execution, cell: Cell) -> None:
    """Note the names that an edit has removed from a cell. Only an id proves that it is the same cell."""
    draft = execution.cell
    # What `%run` or `import *` assigns is only seen when it changes.
    is_visible = not (execution.is_opaque or (cell.latest and cell.latest.is_opaque) or "import *" in draft.text)
    if draft.request.id in cell.ids and draft.text != cell.text and is_visible and not execution.has_failed:
        cell.dropped.update(cell.names, [name for name, origin in cell.origins.items() if name in origin.variables])
    cell.dropped -= {*draft.names, *execution.writes, SEED}


def _why_undefined(cell: Cell) -> str:
    names = cell.latest.undefined if cell.latest and not cell.is_gone else []
    return f"no cell defines {line(listed(names, 3), 120)} any more" if names else ""


def _why_out_of_turn(stream: str) -> str:
    if stream == SEED:
        return "a run from the top draws other random numbers"
    return f"a run from the top takes other values from {line(stream, 40)}" if stream else ""


def _why_missed(user: Execution, name: str, source: Execution) -> str:
    writer = user.missed[name].cell
    quoted = f"`{line(name, 40)}`"
    if source.cell.is_gone:
        return f"its {quoted} comes from a deleted cell"
    if name in source.cell.dropped:
        return f"{source.cell.title} no longer assigns {quoted}"
    if writer.assigns_since.get(name, 0) > user.cell.request.turn:  # It may no longer assign that name.
        return f"{writer.title} has begun to assign {quoted}"
    return f"it ran on the {quoted} of {source.cell.title}, not of {writer.title}"


def _is_notable(cell: Cell) -> bool:
    latest = cell.latest
    # A cell such as `df.head()` may be repeated to look at a later value.
    return cell.kind != "plain" or bool(latest and (latest.undefined or (latest.fed_back and latest.versions)))


def _numbers(cells: Iterable[Cell]) -> list[int]:
    return [cell.number for cell in cells if cell.number]


def _arrows(cell: Cell) -> list[Input]:
    return [(name, each) for name, each in cell.inputs if name not in each.imports and name not in each.cell.dropped]


def _has_gained(name: str, cell: Cell, *, counts_new: bool) -> bool:
    """Whether a cell assigns a name for the first time. Without `counts_new`, it must have run before."""
    return cell.assigns_since.get(name) == cell.request.turn and (counts_new or cell.request.turn != cell.first_turn)


def _unknown(execution: Execution) -> str:
    """Return why it is not certain that an execution is current. Empty if there is no such reason."""
    for name, source in execution.inputs:
        rival = source.rivals.get(name)
        if rival is not None and name in rival.origins and rival.origins[name].versions[name] != source.versions[name]:
            return f"{rival.title} has another {line(name, 40)}"
    return "its inputs are unknown" if execution.is_opaque else ""


def _take_versions(ended: _Running) -> None:
    execution, run, outcome, earlier = ended
    kept = {} if earlier is None else earlier.versions
    versions = {}
    for name, value in outcome.values.items():
        is_code = issubclass(type(value), ModuleType | FunctionType | type)
        if is_code or name in outcome.imported:
            execution.constants.add(name)
        if name in outcome.imported:
            execution.imports.add(name)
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
        if record.table.cache:
            execution.files = ReadFiles(record.table.cache.copy().values())
        # Most runs succeed without the cache, and need not look at their rows.
        is_all_new = not record.table.cache and record.count(StepStatus.DONE) == len(record.table)
        stale = run._origins.stale(record)
        for name, places in outcome.results.items():
            step = execution.steps[name] = places[-1].step
            if step in stale:
                execution.mixed[name] = reuse_before(stale[step])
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
        elif not is_brief_scalar(part):
            return False
    return True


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
