"""Lets IPython run a `%%mpreg_parallel` cell as it runs any other, with rewritten loops.

A cell magic would have to imitate IPython: `await`, the last value, other magics, tracebacks. So the first line is
replaced by a mark before IPython looks for magics, and the syntax tree of a marked cell is rewritten. Only a cell that
asks for help or for a dry run, or has a wrong flag or the text of another magic, reaches the magic itself.
"""

from __future__ import annotations

import ast
import builtins
import linecache
import sys
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.client.frontend import frontend
from mpreg_lab.errors import MagicError, MpregError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.command_line import Command, Parameter, number_above_zero, signed, whole
from mpreg_lab.notebook.kernel import job
from mpreg_lab.notebook.output import kept_output
from mpreg_lab.support.frames import importing_much
from mpreg_lab.support.timed_output import is_wanted

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

    from mpreg_lab.parallel_loops.runtime.entry_points.site import Cell
    from mpreg_lab.parallel_loops.runtime.options import CellOptions

    from .graph import CellGraph
    from .report import Report

MAGIC = "%%mpreg_parallel"
_MARK = "__mpreg_parallel__"
_BEFORE_MAGIC = "__mpreg_before_magic__"
_RUN_PYTHON = ("%%time", "%%capture")
"""The magics that let IPython transform their cell."""


class Flags(NamedTuple):
    """The line of the magic. Loops get only `options`, so that the view cannot change what they learn or cache."""

    options: CellOptions
    graph: bool
    out: str | None


def read_options(
    _target: object,
    *,
    graph: bool = False,
    no_graph: bool = False,
    out: str | None = None,
    jobs: int | None = None,
    threads: bool = False,
    cache: bool = False,
    retries: int | None = None,
    timeout: float | None = None,
    rate: float | None = None,
    rate_per: float | None = None,
    seed: int | None = None,
    independent: bool = False,
    always: bool = False,
    cluster: str | None = None,
    dry_run: bool = False,
) -> Flags:
    """Run the cell as Python does, with the work of its slow loops in parallel.

    Args:
        graph: Show the lines of the cell as a graph, with their states and times
        no_graph: Show no graph, even after `%mpreg config graph on`
        out: Keep the graph and the times in this variable, even if the cell fails
        jobs: Run at most N iterations at once. -2 uses all processors but one
        threads: Run the work on threads, for iterations that wait for a service
        cache: Compute only the iterations and slow calls that are new or outdated
        retries: Retry a failed iteration up to N times
        timeout: The time limit for each attempt of each iteration
        rate: Start at most N iterations per second
        rate_per: The period for --rate. With 60, the rate is per minute
        seed: Give each iteration its own reproducible random numbers, derived from N
        independent: Do not check that the iterations are independent
        always: Run independent iterations on the nodes even if that saves no time
        dry_run: Run nothing, and show where each line of the loops would run
    """
    from mpreg_lab.parallel_loops.runtime.options import CellOptions

    if rate_per is not None and rate is None:
        raise MagicError(f"{MAGIC}: --rate-per is the period of a rate. Add --rate")
    if jobs == 0:
        raise MagicError(f"{MAGIC}: --jobs must not be 0. Write a positive number, or -1 for all processors")
    if graph and no_graph:
        raise MagicError(f"{MAGIC}: --graph and --no-graph contradict each other. Remove one")
    options = CellOptions(
        jobs, threads, cache, retries, timeout, rate, rate_per, seed, independent, always, cluster, dry_run
    )
    return Flags(options, graph or (settings.current.graph == "on" and not no_graph), out)


_MORE = """The magic handles `for` loops, comprehensions, and apply and map of pandas, in
the cell and in the functions that the cell calls. It also handles the searches
and ensembles of scikit-learn. The lines of a loop run in three parts:

  before   in order, in the notebook: rows = rng.choice(n)   fold += 1
  work     in parallel: every line that needs nothing from earlier iterations
  after    in order, in the notebook: scores.append(s)   total += s

If a slow loop must run in order, a message gives the reason."""

PARALLEL = Command(
    MAGIC,
    read_options,
    more=lambda: _MORE,
    jobs=Parameter("N", read=signed, flags=("-j",)),
    retries=Parameter("N", read=whole),
    rate=Parameter("N", read=number_above_zero),
    rate_per=Parameter("SECONDS", read=number_above_zero),
    seed=Parameter("N", read=whole),
)


def _flags_in(line: str, shell: InteractiveShell) -> Flags:
    """Raises MpregError if the line is wrong."""
    flags: Flags = PARALLEL.call(None, PARALLEL.words(line))
    options = flags.options._replace(cluster=flags.options.cluster or settings.current.cluster)
    if options.cluster is not None:
        options.running_cluster(shell.user_ns)
    return flags._replace(options=options)


def run_as_magic(shell: InteractiveShell, line: str, cell: str) -> Any:
    """Handle a cell that has reached the magic itself."""
    from mpreg_lab import terminal

    if "--help" in PARALLEL.words(line):
        terminal.say(PARALLEL.help())
        return None
    options = _flags_in(line, shell).options
    first, _, rest = cell.lstrip().partition("\n")
    other, _, other_line = first.rstrip().partition(" ")
    if other.startswith("%%") and other not in _RUN_PYTHON and not options.dry_run:
        _say(f"This cell runs in order, because {MAGIC} has no effect on {other}.")
        return shell.run_cell_magic(other[2:], other_line, rest)  # type: ignore[no-untyped-call]
    if not options.dry_run:  # A program has called `run_cell_magic`.
        shell.run_cell(f"{MAGIC} {line}\n{cell}").raise_error()  # type: ignore[no-untyped-call]
        return None
    from .dry_run import describe

    # The line of the magic counts, as in tracebacks.
    source: str = shell.transform_cell(f"#\n{cell}")  # type: ignore[no-untyped-call]
    filename = shell.compile.cache(source, shell.execution_count, raw_code=source)
    terminal.say(describe(source, filename, shell.user_ns, options))
    return None


def add_line_transformer(shell: InteractiveShell, transform: Callable[[list[str]], list[str]], undo: ExitStack) -> None:
    """Let a function change the lines of each cell before IPython looks for magics."""
    marked = partial(transform)
    # With this attribute, IPython skips it when it decides whether Enter ends a cell, and so sees a cell magic.
    vars(marked)["has_side_effects"] = True
    shell.input_transformers_cleanup.append(marked)
    undo.callback(shell.input_transformers_cleanup.remove, marked)


class Transformers(ast.NodeTransformer):
    """The two steps of IPython at which a cell is changed."""

    has_failed_last = False
    """Whether the last cell that has failed had the magic."""

    def __init__(self, shell: InteractiveShell) -> None:
        self._shell = shell
        self._running: Cell | None = None
        self._report: Report | None = None
        self._timed_line = 0
        """The line of the `%time` whose code IPython transforms next. 0: there is none."""
        self._text = ""
        """The body of the cell that was marked last. A syntax tree does not have its text."""
        self._undo = ExitStack()
        self._until_end = ExitStack()

    def install(self, undo: ExitStack) -> None:
        """Add them to the shell."""
        shell = self._shell
        add_line_transformer(shell, self._mark, undo)
        shell.ast_transformers.insert(0, self)
        undo.callback(self._remove)
        undo.callback(self._undo.close)
        self._add_builtins({_MARK: _say_not_rewritten, _BEFORE_MAGIC: self._before_magic})
        undo.callback(_remove_sites)
        shell.events.register("post_run_cell", self._after_cell)
        undo.callback(shell.events.unregister, "post_run_cell", self._after_cell)
        kept_output.install(shell, undo)  # After the last words of a cell.

    def _remove(self) -> None:
        if self in self._shell.ast_transformers:  # Another extension may have replaced the list.
            self._shell.ast_transformers.remove(self)

    def _after_cell(self, result: object) -> None:
        self._timed_line = 0
        self._until_end.close()
        running, self._running = self._running, None
        report, self._report = self._report, None
        error = getattr(result, "error_in_exec", None)
        if error is not None:
            Transformers.has_failed_last = running is not None
        if running is not None and report is not None:
            report.end(running, error)

    def _mark(self, lines: list[str]) -> list[str]:
        """Replace the line of the magic with the mark. This must have no effect, because IPython also only asks."""
        name, _, line = lines[0].strip().partition(" ") if lines else ("", "", "")
        if name != MAGIC:
            return lines
        try:
            if "--help" in PARALLEL.words(line) or _flags_in(line, self._shell).options.dry_run:
                return lines
        except MpregError:
            return lines
        position = next((at for at, text in enumerate(lines[1:], 1) if text.strip()), 0)
        if position and lines[position].startswith("%%"):
            if lines[position].split()[0] not in _RUN_PYTHON:
                return lines
            return [lines[position], lines[0], *lines[position + 1 :]]
        body = dedented(lines[1:])
        if position == len(lines) - 1 and body:
            # IPython accepts `ls` for `%ls` only in a cell of one line, and the mark is a second one.
            python = self._shell.input_transformer_manager.transform_cell(body[-1])
            assert self._shell.prefilter_manager is not None
            body[-1] = self._shell.prefilter_manager.prefilter_lines(python) + "\n"
        self._text = "".join(body)
        return [f"{_MARK}({line!r});\n", *body]

    def visit(self, cell: Any) -> Any:
        """Return the syntax tree of a cell, with rewritten loops if it has the mark or is timed by such a cell."""
        timed_line, self._timed_line = self._timed_line, 0
        flags: str | None = None
        match getattr(cell, "body", None):
            case [ast.Expr(ast.Call(ast.Name(name), [ast.Constant(str(flags))])), *_] if name == _MARK:
                del cell.body[0]
                _hide_mark(flags)
            case _ if timed_line and self._running is not None:
                ast.increment_lineno(cell, timed_line - 1)
            case _:
                return cell
        try:
            return self._rewritten(cell, flags)
        except Exception as error:  # noqa: BLE001  # IPython would remove this transformer for all later cells.
            _say(f"This cell runs in order, because {MAGIC} could not rewrite it: {error!r:.200}")
            return cell

    def _rewritten(self, cell: ast.Module, flags: str | None) -> ast.Module:
        """Return a rewritten copy of a cell. Without flags, it is the code of a `%time` in the running cell."""
        began_s = runtime.monotonic()  # The first cell also waits for these imports.
        with importing_much():
            from mpreg_lab.cells.reading.trees import copied_tree
            from mpreg_lab.parallel_loops.analysis.rewriting import rewrite
            from mpreg_lab.parallel_loops.runtime.entry_points.site import Cell

            from . import sites
            from .report import Report
            from .shown_values import lines_with_values, reason_for

        if not cell.body and flags is not None:  # `-o` would keep the run of another cell.
            cell = ast.fix_missing_locations(ast.Module([ast.Pass()], []))
        written, cell = cell, copied_tree(cell)
        shown_lines = []
        graph = None
        if flags is not None:
            given = _flags_in(flags, self._shell)
            self._running = Cell(given.options, self._shell.user_ns, sites.add_site)
            _make_room_for_progress()
            if given.graph or given.out or job.current is not None:
                graph = self._new_graph(written, self._running, given)
            self._report = Report(self._shell.user_ns, began_s)
            if self._running.options.seed is not None:
                self._seed_until_end_of_cell(self._running.options.seed, cell)
            self._watch_placed_calls(given.options)
            shown_lines = lines_with_values(cell, self._shell.ast_node_interactivity)
        running = self._running
        assert running is not None
        sites.begin_cell()

        def register(loop: Any) -> int:
            if loop.kind == "for" and loop.obstacle is None:
                loop = replace(loop, obstacle=reason_for(loop.node, shown_lines))
            return running.register(loop)

        _announce_magics(cell)
        cell = rewrite(cell, register, running.callees.number)
        cell = running.callees.with_kept_calls(cell)
        if graph is not None:
            graph.add_marks(cell)
        return cell

    def _new_graph(self, written: ast.Module, cell: Cell, flags: Flags) -> CellGraph | None:
        """Return None if that fails. The loops of the cell stay parallel."""
        try:
            with importing_much():
                from .graph import CellGraph

                return CellGraph(self._shell, written, self._text, cell, flags.out, is_shown=flags.graph)
        except Exception as error:  # noqa: BLE001  # The view is worth less than the cell.
            _say(f"This cell runs without its graph, because {MAGIC} could not read it: {error!r:.200}")
            return None

    def _seed_until_end_of_cell(self, seed: int, cell: ast.Module) -> None:
        from mpreg_lab.cells.reading.seeds import seeded_in
        from mpreg_lab.earlier_cells import known_seeds
        from mpreg_lab.parallel_loops.runtime.preparing.seed_streams import SeedStreams

        text = ast.unparse(cell)
        streams = SeedStreams(seed, known_seeds(self._shell.user_ns))
        self._until_end.callback(lambda: streams.close(seeded_in([text], self._shell.user_ns)))

    def _watch_placed_calls(self, options: CellOptions) -> None:
        if (placements := options.placements(self._shell.user_ns)) is not None:
            from mpreg_lab.notebook.output.placed_calls import watching_placed_calls

            self._until_end.enter_context(watching_placed_calls(placements, self._text, self._shell.user_ns))

    def _before_magic(self, magic: str, line: int, code: str) -> str:
        """Note that a line magic is about to run some code, and return the code."""
        if magic == "time":
            self._timed_line = line
        else:
            _say(f"line {line}: %{magic} runs its code in order. To measure parallel loops, use %time.")
        return code

    def _add_builtins(self, values: dict[str, Any]) -> None:
        for name, value in values.items():
            setattr(builtins, name, value)
            self._undo.callback(vars(builtins).pop, name, None)


def _remove_sites() -> None:
    if (sites := sys.modules.get(f"{__package__}.sites")) is not None:  # Otherwise, no cell has been rewritten.
        sites.remove_sites()


def _make_room_for_progress() -> None:
    if (kept := kept_output.current) is not None and is_wanted() and frontend().has_widgets():
        kept.record()


def _hide_mark(flags: str) -> None:
    """Let tracebacks show the line of the magic in place of the mark. It is a comment, because they parse the cell."""
    for entry in list(linecache.cache.values()):
        if len(entry) == 4 and entry[2][:1] == [f"{_MARK}({flags!r});\n"]:
            entry[2][0] = f"# {MAGIC} {flags}".rstrip() + "\n"


def _announce_magics(node: ast.AST) -> None:
    """Pass the code of each line such as `%time f()` through `_before_magic`. The cell only has it as a string."""
    match node:
        case ast.For() | ast.While() | ast.FunctionDef() | ast.AsyncFunctionDef():
            pass  # A loop with a magic says itself that it runs in order, and a function outlives the cell.
        case ast.Call(ast.Attribute(_, "run_line_magic"), [ast.Constant("time" | "timeit" | "prun") as magic, code]):
            arguments = [magic, ast.Constant(node.lineno), code]
            node.args[1] = ast.copy_location(ast.Call(ast.Name(_BEFORE_MAGIC, ast.Load()), arguments, []), code)
        case _:
            for child in ast.iter_child_nodes(node):
                _announce_magics(child)


def _say_not_rewritten(_flags: str) -> None:
    """What the mark calls. It only runs if the transformer has not seen the cell, as below `%%prun`."""
    _say(f"This cell runs in order, because another magic or extension keeps {MAGIC} from rewriting it.")


def _say(text: str) -> None:
    from mpreg_lab import terminal

    terminal.say(text, sys.stderr)


def dedented(lines: list[str]) -> list[str]:
    """Remove the indentation of the first line from all lines, as IPython does for a cell."""
    first = next((line for line in lines if line.strip()), "")
    indentation = first[: len(first) - len(first.lstrip(" \t"))]
    return [line.removeprefix(indentation) for line in lines]
