"""Reads the text of a workflow cell, and finds the names that it takes from earlier cells. No step is built yet."""

from __future__ import annotations
import __future__

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import cache, partial
from importlib.machinery import ModuleSpec
from types import FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab import runtime, terminal
from mpreg_lab.cells.workflows.early_values import Replacements
from mpreg_lab.cells.workflows.flow import Flow
from mpreg_lab.cells.workflows.notation import Draft, parse
from mpreg_lab.cells.workflows.process_state import writes_variable
from mpreg_lab.cells.workflows.rewriting import import_ahead
from mpreg_lab.client.placement import Placements
from mpreg_lab.earlier_cells import seeded_generators
from mpreg_lab.errors import MpregError, NotationError
from mpreg_lab.notebook.clusters import AnyCluster, client_of, has_only_threads, running_cluster
from mpreg_lab.notebook.earlier_runs import Mentioned, UsedResults, names_of_cell
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.lineage.executions import Execution
from mpreg_lab.notebook.lineage.remote_names import RemoteNames
from mpreg_lab.notebook.output.cell_findings import cannot_be_sent
from mpreg_lab.notebook.output.cell_stages import nodes_of
from mpreg_lab.notebook.output.errors import displayed_as, error_lines
from mpreg_lab.notebook.output.placed_calls import watching_placed_calls
from mpreg_lab.notebook.output.resumption import HeldOutput
from mpreg_lab.stages.splitter import Splitter
from mpreg_lab.support.remarks import Advice, may_advise
from mpreg_lab.types import StepName
from mpreg_lab.values.inspection.bytecode import with_inner
from mpreg_lab.values.inspection.imported_notebooks import is_imported_notebook
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.attributes import look_up

from .lines_above import LinesAbove
from .options import WorkflowOptions
from .process_needs import process_needs

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

_FUTURE = re.compile(r"^\s*from __future__ import .*\bannotations\b", re.MULTILINE)
_CACHE_OPTION = re.compile(r"\bcache\s*\(|\|\s*cache\b")


class WorkflowCell:
    """A cell with a workflow, and what its phases note for messages.

    Args:
        text: The cell without its first line.
        stays: Why its statements must all run in the notebook. Empty: they need not.
        has_magic: Whether a line was above the text. The file of a job has none.

    Attributes:
        ignores_options, replacements, whole_lines: See `parse`.
        needed: See `Resumption`.
        are_independent: See `Source`.
        follows_seeds: Whether its steps continue the seeded generators of the notebook.
        continues: The execution of the cell of which it is a stretch. None: it is a whole cell.
        held: The output of steps that waits for the lines above them.
    """

    def __init__(self, options: WorkflowOptions, text: str, stays: str = "", *, has_magic: bool = True) -> None:
        self.options = options
        self.variables = options.notebook.names
        # Replace the line of the magic by an empty line, so that errors contain the line numbers of the cell.
        self.text = "\n" + text if has_magic else text
        self.identity = self.text, options.assign
        """The text of the whole cell of which it may be a part, and whether that assigns."""
        self.stays = stays
        self.ignores_options = False
        self.replacements = Replacements()
        self.whole_lines = frozenset[int]()
        self.needed: Collection[str] = ()
        self.follows_seeds = True
        self.are_independent = options.threads
        self.continues: Execution | None = None
        self.began_at = runtime.time()
        self.lines: Mapping[StepName, int] = {}
        """The line of each step that is known so far."""
        self.doubts: list[str] = []
        self.outdated: list[str] = []
        """For these two, see `BuiltCell`."""
        self.left_out = ""
        """See `Run._left_out`."""
        self.held = HeldOutput()
        self.above = LinesAbove(self.text, self.variables)

    @property
    def shell(self) -> InteractiveShell:
        """The shell of its notebook."""
        found: InteractiveShell = self.options.notebook.names["get_ipython"]()
        return found

    @property
    def has_own_variables(self) -> bool:
        """Whether it is a stretch of a cell with `--no-assign`, which assigns a copy of the notebook's variables."""
        return self.variables is not self.options.notebook.names

    def part(self, options: WorkflowOptions, text: str, stays: str = "") -> WorkflowCell:
        """Return some of its lines as a cell, with the same variables. They have the numbers that they have here."""
        part = WorkflowCell(options, text, stays, has_magic=False)
        part.variables = self.variables
        part.identity = self.identity
        part.doubts = self.doubts
        part.held = self.held
        return part

    def watching_placed_calls(self, draft: Draft) -> AbstractContextManager[None]:
        """Warn of the placed functions that the notebook calls in this context."""
        return watching_placed_calls(self.options.placements(), self.text, self.variables, draft.code_in_notebook)

    @contextmanager
    def without_traceback(self) -> Iterator[None]:
        """Show errors of mpreg_lab and interrupts with their line of the cell, and without our frames."""
        try:
            yield
        except (MpregError, KeyboardInterrupt) as error:
            lines, cause = error_lines(error, self.text, self.lines), error.__cause__
            if cause is None or not isinstance(error, NotationError) or not self.above.has_failed:
                raise displayed_as(error, lines) from None
            error.__cause__ = error.__context__ = None  # Otherwise, the two errors would refer to each other.
            raise displayed_as(cause, lines) from None


class ReadCell(NamedTuple):
    """A cell whose text is valid. Its expressions have not been evaluated."""

    cell: WorkflowCell
    draft: Draft
    splitter: Splitter
    cluster: AnyCluster | None
    """None: no cluster is running yet."""
    mentioned: Mentioned
    earlier: dict[str, Any]
    """The values of the names that it uses from earlier workflow cells."""
    origins: dict[str, Execution]
    """Where the names come from that it uses from other cells."""
    used: UsedResults
    remote: Collection[str] = ()
    """The names in `earlier` that have references in place of values."""

    @property
    def flow(self) -> Flow:
        """The flow of its statements."""
        return self.draft.translation()[1].flow


def read_cell(cell: WorkflowCell) -> ReadCell | None:
    """Translate a cell, and show the doubts about its text. Return None if it has no statements."""
    read = read_quietly(cell)
    if read is not None:
        say_doubts(read)
    return read


def read_quietly(cell: WorkflowCell) -> ReadCell | None:
    """Translate a cell. Return None if it has no statements."""
    options, variables = cell.options, cell.variables
    import_ahead(cell.text, variables)
    mentioned = names_of_cell(cell.text, variables)
    used = UsedResults()
    remote = RemoteNames(lambda: None if options.threads else running_cluster(options.notebook, options.cluster))
    earlier = cell_names(variables).values_for(mentioned, used, remote)
    origins = cell_names(variables).origins(mentioned.read, earlier)
    if cell.has_own_variables:
        # A cluster would look for `sales` of `sales.describe()` among the variables of the notebook.
        of_notebook = options.notebook.names
        own = [name for name in mentioned.read & variables.keys() if of_notebook.get(name, cell) is not variables[name]]
        earlier |= {name: variables[name] for name in own}
    # The splitter asks for it during the build, in which a line of the cell can start another cluster.
    cluster = cache(options.running_cluster)
    draft, splitter = remote.parse(partial(_translate, cell, earlier, cluster), earlier)
    if draft.is_empty:
        return None
    return ReadCell(cell, draft, splitter, cluster(), mentioned, earlier, origins, used, remote.names)


def with_all_lines_here(read: ReadCell, reason: str) -> ReadCell:
    """Return a cell again, translated as if all its statements needed the notebook."""
    cell = read.cell.part(read.cell.options, read.cell.text, reason)
    cell.ignores_options = True
    draft, splitter = _translate(cell, read.earlier, lambda: read.cluster)
    return read._replace(draft=draft, splitter=splitter)


def say_doubts(read: ReadCell) -> None:
    """Show the notes and the advice about the text of a cell."""
    for remark in read.splitter.doubts:
        if not isinstance(remark, Advice) or may_advise():
            terminal.say(remark)


def _translate(
    cell: WorkflowCell, earlier: dict[str, Any], cluster: Callable[[], AnyCluster | None]
) -> tuple[Draft, Splitter]:
    namespace = {**cell.variables, **earlier} if earlier else cell.variables
    placements = cell.options.placements()

    @cache
    def is_placed(name: str) -> bool:
        return bool(placements.reached([look_up(name, namespace)]))

    @cache
    def needs_notebook(name: str) -> bool:
        return _writes_variable(look_up(name, namespace), placements)

    draft = parse(
        cell.text,
        namespace,
        assigns=cell.options.assign,
        earlier=earlier.keys(),
        unsendable=partial(_is_unsendable, cell.options),
        process_needs=partial(
            process_needs, text=cell.text, namespace=namespace, on_threads=_is_on_threads(cell.options)
        ),
        stays=cell.stays,
        ignores_options=cell.ignores_options,
        defers_annotations=_defers_annotations(cell.variables, cell.text),
        seeded=seeded_generators(namespace) if cell.follows_seeds else (),
        has_stages=True,
        may_be_cached=_may_be_cached(cell.options, cell.text),
        is_placed=is_placed if placements.places and not cell.options.threads else None,
        needs_notebook=needs_notebook,
        replacements=cell.replacements,
        whole_lines=cell.whole_lines,
        on_threads=cell.follows_seeds and _is_on_threads(cell.options),
        are_independent=cell.are_independent,
    )
    return draft, Splitter(draft, namespace, nodes_of(cluster, namespace))


def _writes_variable(value: object, placements: Placements) -> bool:
    """Whether a function, or one of its module that it names, visibly changes a variable. Placed ones do not count."""
    functions = [value]
    for function in functions:
        if type(function) is not FunctionType or is_library(function.__module__) or placements.is_placed(function):
            continue
        if writes_variable(function):
            return True
        names = {name for code in with_inner(function.__code__) for name in code.co_names}
        named = [function.__globals__.get(name) for name in names]
        functions += [each for each in named if type(each) is FunctionType and each not in functions]
    return False


def _is_unsendable(options: WorkflowOptions, value: object, is_argument: bool) -> bool:
    # The reader cannot see what the functions in a notebook of import-ipynb change, because that is no module.
    is_opaque = type(value) is ModuleSpec and is_imported_notebook(value)
    if not is_opaque and not cannot_be_sent(value):
        return False
    # Functions on threads use their global variables without copies.
    return is_argument or not (options.threads or has_only_threads(running_cluster(options.notebook, options.cluster)))


def _is_on_threads(options: WorkflowOptions) -> bool:
    try:
        return options.threads or has_only_threads(running_cluster(options.notebook, options.cluster))
    except MpregError:  # A run reports that later, and a dry run needs no cluster.
        return False


def _may_be_cached(options: WorkflowOptions, text: str) -> bool:
    """Return whether a flag, an option or the cluster can turn the cache on. The steps are not known yet."""
    if options.cache or options.check or _CACHE_OPTION.search(text):
        return True
    try:
        cluster = running_cluster(options.notebook, options.cluster)
    except MpregError:  # A run reports that later, and a dry run needs no cluster.
        return False
    return cluster is not None and client_of(cluster).caches


def _defers_annotations(names: Mapping[str, Any], text: str) -> bool:
    """Whether a cell has imported `annotations` from `__future__`. IPython keeps that for all later cells."""
    if "get_ipython" not in names:
        return False
    compiler, flag = names["get_ipython"]().compile, __future__.annotations.compiler_flag
    if _FUTURE.search(text):
        compiler.flags |= flag
    return bool(compiler.flags & flag)
