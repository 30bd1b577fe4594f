"""The cells of a notebook and their executions, which refer to each other by the names that they pass on."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field

from mpreg_lab.cells.reading.passed_names import SEED, Kind, PassedNames, Write
from mpreg_lab.client.runs.run import Run
from mpreg_lab.notebook.kernel.current_cell import Request
from mpreg_lab.view.summaries.notebook_cells import CellKind
from mpreg_lab.workflow.record import RunRecord, RunStatus

from .read_files import ReadFiles


@dataclass(eq=False)
class Cell:
    """A cell of the notebook, as it has run last.

    Attributes:
        number: What the notebook shows beside it.
        name: The name of its workflow. May be empty.
        magic_line: The first line of a workflow cell, which `text` lacks.
        ids: The ids that the front end has given it, one more after each paste. Empty also if it was deleted.
        earlier_turn: The turn of the execution before the latest one.
        origins: The latest execution that has given each name a value. That of another cell can override a setting.
        first_turn: The turn of the first execution with its id.
        assigns_since: For each of its names, the turn since which its executions assign it.
        dropped: The names that it has assigned before an edit, and no longer does.
        record: None if it has no steps.
        is_gone: Whether the cell was deleted.
    """

    request: Request
    kind: CellKind
    text: str
    number: int | None
    names: tuple[str, ...]
    name: str = ""
    magic_line: str = ""
    ids: list[str] = field(default_factory=list)
    earlier_turn: int | None = None
    latest: Execution | None = None
    origins: dict[str, Execution] = field(default_factory=dict)
    first_turn: int = 0
    assigns_since: dict[str, int] = field(default_factory=dict)
    dropped: set[str] = field(default_factory=set)
    record: RunRecord | None = None
    run: Callable[[], Run | None] = lambda: None
    is_gone: bool = False

    @property
    def title(self) -> str:
        """What a message calls it."""
        return "that cell" if self.number is None else f"cell [{self.number}]"

    @property
    def has_failed(self) -> bool:
        """Whether its latest execution has failed."""
        if self.record is not None:
            return self.record.status is RunStatus.FAILED
        return self.latest is not None and self.latest.has_failed

    @property
    def inputs(self) -> tuple[Input, ...]:
        """The inputs of its latest execution, each from where a run from the top would take it."""
        latest = self.latest
        if latest is None:
            return ()
        return tuple([(name, latest.missed.get(name, source)) for name, source in latest.inputs])


@dataclass(eq=False)
class Execution:
    """An execution of a cell, or a rerun of it.

    Attributes:
        inputs: The names that it has used.
        passed: What its text says about names.
        versions: The version of each name that it has assigned. Empty until it has ended.
        steps: The last step of each name that is a result.
        constants: The names that do not depend on inputs.
        imports: The constants that the graph draws no arrows for.
        variables: The names that have become variables of the notebook.
        changes: Why the cache has found a name outdated, such as "`clean` changed".
        mixed: For a rerun, why each name is outdated that it has made from outdated results.
        rivals: For each name, a further cell that may be meant to replace it.
        missed: For each input that a run from the top would take from another cell, the execution of that cell.
        undefined: The inputs that no cell assigns any more.
        strayed: The inputs from cells that have first run after it, and show no sign of being inserted above it.
        fed_back: For each input that it or a cell below it had overwritten, that cell.
        takers: For each of its iterators and random generators, the cells that have advanced it, each with its text.
        taken: For each such input, those that had advanced it before.
        files: What its cached steps have read.
        touched: One of these files that was written since, if the cache cannot be asked.
        took_s, has_failed: The outcome of a plain cell.
        is_opaque: Whether it has run code that its text does not show, as `%run` does.
        request: That of its cell, when it began.
    """

    cell: Cell
    inputs: tuple[Input, ...]
    passed: PassedNames
    versions: dict[str, Hashable] = field(default_factory=dict)
    steps: dict[str, str] = field(default_factory=dict)
    constants: set[str] = field(default_factory=set)
    imports: set[str] = field(default_factory=set)
    variables: set[str] = field(default_factory=set)
    changes: dict[str, str] = field(default_factory=dict)
    mixed: dict[str, str] = field(default_factory=dict)
    rivals: dict[str, Cell] = field(default_factory=dict)
    missed: dict[str, Execution] = field(default_factory=dict)
    undefined: list[str] = field(default_factory=list)
    strayed: set[str] = field(default_factory=set)
    fed_back: dict[str, Cell] = field(default_factory=dict)
    takers: dict[str, Takers] = field(default_factory=dict)
    taken: dict[str, Takers] = field(default_factory=dict)
    files: ReadFiles | None = None
    touched: str = ""
    took_s: float | None = None
    has_failed: bool = False
    is_opaque: bool = False
    request: Request = field(init=False)

    def __post_init__(self) -> None:
        self.request = self.cell.request

    @property
    def writes(self) -> Mapping[str, Write]:
        """How its text assigns each name."""
        return self.passed.writes

    def note_taken(self) -> None:
        """Note that it advances the iterators and random generators among its inputs."""
        for name, source in self.inputs:
            if name in self.passed.streams:
                self.taken[name] = source.takers.get(name, ())
                source.takers[name] = (*self.taken[name], (self.cell, self.cell.text))

    def is_replaced(self, name: str) -> bool:
        """Return whether its cell has another version of a name by now."""
        return name in self.versions and self.versions[name] != self.cell.origins[name].versions[name]

    def is_setting(self, name: str) -> bool:
        """Return whether a name is a constant or a function that the cell defines."""
        return (name in self.constants and name not in self.imports) or self.kind_of(name) == "code"

    def kind_of(self, name: str) -> Kind | None:
        """Return how its text assigns a name. None: it does not."""
        return self.writes[name].kind if name in self.writes else None


Input = tuple[str, Execution]
"""A name, and where its value comes from."""
Takers = tuple[tuple[Cell, str], ...]


def out_of_turn(cells: Sequence[Cell]) -> dict[Cell, str]:
    """Return the cells that found an iterator or a random generator in another state than a run from the top would.

    Args:
        cells: Those of the page, from top to bottom.
    """
    found = {}
    expected: dict[tuple[str, Cell], Takers] = {}
    for cell in cells:
        for name, source in cell.inputs:
            if cell.latest is not None and name in cell.latest.taken:
                above = expected.get((name, source.cell), ())
                expected[name, source.cell] = (*above, (cell, cell.text))
                if cell.latest.taken[name] != above and cell.names:
                    found[cell] = name
    return found


def upstream(execution: Execution) -> set[Cell]:
    """Return the cells whose names an execution has used, directly or not."""
    seen = {source.cell for _, source in execution.inputs}
    todo = list(seen)
    for each in todo:
        new = {source.cell for _, source in each.inputs} - seen
        seen |= new
        todo += new
    return seen


def in_order(cells: Sequence[Cell]) -> list[Cell]:
    """Return cells in their order, except that each follows those that it uses."""
    unseen = set(cells)
    found = []
    stack = [(cell, False) for cell in reversed(cells)]
    while stack:
        cell, is_ready = stack.pop()
        if is_ready:
            found.append(cell)
        elif cell in unseen:
            unseen.remove(cell)
            stack.append((cell, True))
            stack += [(source.cell, False) for _, source in cell.inputs]
    return found


def cells_to_run(
    outdated: Collection[Cell],
    cells: Sequence[Cell],
    owners: Mapping[str, Execution],
    last: Collection[str] = (),
    *,
    rewinds: bool = False,
) -> list[Cell]:
    """Return the outdated cells in order, with those that must restore their inputs first.

    A cell with `df = df[df.age > LEAST]` needs the `df` of the cell above it, which it has overwritten.

    Args:
        owners: Where the variables of the notebook come from.
        last: The variables that must end with their values from the last cell that assigns them.
        rewinds: Whether iterators and random generators begin again, with all cells that advance them.
    """
    ordered = [cell for cell in in_order(cells) if not cell.is_gone]
    writers = {name: each for cell in ordered if (each := cell.latest) for name in each.variables if name in last}
    # `rows = []` gives another value each time if other cells fill the list.
    fillers = [
        *owners.values(),
        *(cell.latest for cell in ordered if cell.latest),
    ]  # An owner may be deleted or edited.
    filled = {name for each in fillers for name in each.writes if each.kind_of(name) == "change"}
    chosen = set(outdated)
    count = -1
    while count != len(chosen):
        count = len(chosen)
        holders = dict(owners)
        above: dict[str, Cell] = {}
        for cell in ordered:
            again = [(name, source) for name, source in cell.inputs if source.cell in chosen]
            streams = cell.latest.passed.streams if rewinds and cell.latest else ()
            if any(name in streams for name, _ in again):
                chosen.add(cell)
            variables = cell.latest.variables if cell.latest else set()
            earlier = {name: above[name] for name in variables if name in above}
            above |= dict.fromkeys(variables, cell)
            if any(_gets_new_version(name, each, filled) for name, each in again):
                chosen.add(cell)
            if cell not in chosen or cell.latest is None:
                continue
            for name, source in cell.inputs:
                if name in cell.latest.undefined:
                    continue
                origin = source.cell.origins.get(name, source).cell
                holder = holders[name].cell if name in holders else None
                is_overwritten = name in source.variables - source.imports and holder is not origin
                # A cell may have run on its own result on purpose, but hardly on that of a later one.
                is_fed_back = origin.latest is not None and bool({*origin.latest.fed_back.values()} - {origin})
                if is_overwritten or is_fed_back or name in streams:
                    chosen.add(origin)
            for name in cell.latest.passed.overridden & earlier.keys():
                # `if FLAG: limit = 5` may leave the variable as it is this time.
                if name not in holders or holders[name].cell is not earlier[name]:
                    chosen.add(earlier[name])
            holders |= dict.fromkeys(cell.latest.variables, cell.latest)
            for name in cell.latest.passed.deleted:
                holders.pop(name, None)
        if count == len(chosen):  # Before that, some of the cells that overwrite a variable are missing.
            chosen.update(each.cell for name, each in writers.items() if _is_hidden(name, each, holders.get(name)))
    return [cell for cell in ordered if cell in chosen]


def _gets_new_version(name: str, source: Execution, filled: Collection[str]) -> bool:
    """Whether the users of a name become outdated if its cell runs again."""
    if name not in source.constants:
        return True
    was_reset = type(source.versions.get(name)) is object
    return name not in source.imports and (name in filled or was_reset)


def _is_hidden(name: str, last: Execution, holder: Execution | None) -> bool:
    """Whether a variable has its value from another cell than the last one that assigns it."""
    if holder is None or holder.cell is last.cell or name == SEED or name.startswith("_"):
        return False
    # Without ids, the order of the cells is only a guess. Many cells share the variable of a loop.
    if not last.cell.ids or holder.request.id is None or name in last.imports or last.kind_of(name) == "item":
        return False
    is_equal = name in holder.constants and holder.versions.get(name) == last.versions.get(name)
    return not is_equal
