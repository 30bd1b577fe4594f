"""Lets IPython run a `%%mpreg_parallel` cell as it runs any other, with rewritten loops.

A cell magic would have to imitate IPython: `await`, the last value, other magics, tracebacks. So the first line is
replaced by a mark before IPython looks for magics, and the syntax tree of a marked cell is rewritten. Only a cell that
asks for help, for a dry run, or with a wrong flag reaches the magic itself.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.errors import MagicError, MpregError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.command_line import Command, Parameter, number_above_zero, signed, whole

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

    from mpreg_lab.parallel_loops.runtime.options import CellOptions
    from mpreg_lab.parallel_loops.runtime.site import Cell

MAGIC = "%%mpreg_parallel"
_RUN_PYTHON = ("%%time", "%%capture")
"""The magics that let IPython transform their cell."""
_MOST_SITES = 1024
"""A cell can run another one, so loops are kept beyond the end of a cell."""


def read_options(
    _target: object,
    *,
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
) -> CellOptions:
    """Run the cell as Python does, with the work of its slow loops in parallel.

    Args:
        jobs: At most so many iterations at once. -2: all processors but one
        threads: Run the work on threads, for iterations that wait for a service
        cache: Compute only the iterations that are new or outdated
        retries: How often a failed iteration is tried again
        timeout: The time limit for each attempt of each iteration
        rate: At most so many iterations begin in a second
        rate_per: The period of the rate. 60 makes it a rate per minute
        seed: Give each iteration random numbers that depend only on this and on its position
        independent: Do not check that the iterations are independent
        always: Send brief loops too
        dry_run: Run nothing, and show where each line of the loops would run
    """
    from mpreg_lab.parallel_loops.runtime.options import CellOptions

    if rate_per is not None and rate is None:
        raise MagicError(f"{MAGIC}: --rate-per is the period of a rate. Add --rate")
    if jobs == 0:
        raise MagicError(f"{MAGIC}: --jobs must not be 0. Write a positive number, or -1 for all processors")
    return CellOptions(
        jobs, threads, cache, retries, timeout, rate, rate_per, seed, independent, always, cluster, dry_run
    )


_MORE = """Only loops outside of functions travel: for statements, comprehensions, and
apply and map of pandas. Their lines run in three stages:

  before   in order, in the notebook: rows = rng.choice(n)   fold += 1
  work     in parallel: all that needs nothing from earlier iterations
  after    in order, in the notebook: scores.append(s)   total += s

A slow loop that must run in order says why."""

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


def _options_in(line: str, shell: InteractiveShell) -> CellOptions:
    """Raises MpregError if the line is wrong."""
    options: CellOptions = PARALLEL.call(None, PARALLEL.words(line))
    options = options._replace(cluster=options.cluster or settings.current.cluster)
    if options.cluster is not None:
        options.running_cluster(shell.user_ns)
    return options


def run_as_magic(shell: InteractiveShell, line: str, cell: str) -> None:
    """Handle a cell that has reached the magic itself."""
    from mpreg_lab import terminal

    if "--help" in PARALLEL.words(line):
        terminal.say(PARALLEL.help())
        return
    options = _options_in(line, shell)
    if not options.dry_run:  # A program has called `run_cell_magic`.
        shell.run_cell(f"{MAGIC} {line}\n{cell}").raise_error()  # type: ignore[no-untyped-call]
        return
    from .dry_run import describe

    # The line of the magic counts, as in tracebacks.
    source: str = shell.transform_cell(f"#\n{cell}")  # type: ignore[no-untyped-call]
    filename = shell.compile.cache(source, shell.execution_count, raw_code=source)
    terminal.say(describe(source, filename, shell.user_ns, options))


def add_line_transformer(shell: InteractiveShell, transform: Callable[[list[str]], list[str]], undo: ExitStack) -> None:
    """Let a function change the lines of each cell before IPython looks for magics."""
    marked = partial(transform)
    # With this attribute, IPython skips it when it decides whether Enter ends a cell, and so sees a cell magic.
    vars(marked)["has_side_effects"] = True
    shell.input_transformers_cleanup.append(marked)
    undo.callback(shell.input_transformers_cleanup.remove, marked)


class Transformers(ast.NodeTransformer):
    """The two steps of IPython at which a cell is changed."""

    def __init__(self, shell: InteractiveShell) -> None:
        self._shell = shell
        self._sites: dict[int, Any] = {}
        self._numbers = count()
        self._running: Cell | None = None
        self._undo = ExitStack()

    def install(self, undo: ExitStack) -> None:
        """Add them to the shell."""
        shell = self._shell
        add_line_transformer(shell, self._mark, undo)
        shell.ast_transformers.insert(0, self)
        undo.callback(self._remove)
        undo.callback(self._undo.close)
        shell.events.register("post_run_cell", self._after_cell)
        undo.callback(shell.events.unregister, "post_run_cell", self._after_cell)

    def _remove(self) -> None:
        if self in self._shell.ast_transformers:  # IPython removes a transformer that has raised.
            self._shell.ast_transformers.remove(self)

    def _after_cell(self, _result: object) -> None:
        running, self._running = self._running, None
        if running is not None:
            running.end(self._shell.user_ns)

    def _mark(self, lines: list[str]) -> list[str]:
        """Replace the line of the magic with a string. This must have no effect, because IPython also only asks."""
        name, _, line = lines[0].strip().partition(" ") if lines else ("", "", "")
        if name != MAGIC:
            return lines
        try:
            if "--help" in PARALLEL.words(line) or _options_in(line, self._shell).dry_run:
                return lines
        except MpregError:
            return lines
        position = next((at for at, text in enumerate(lines[1:], 1) if text.strip()), 0)
        if position and lines[position].startswith("%%"):
            is_python = lines[position].split()[0] in _RUN_PYTHON
            return [lines[position], *lines[:is_python], *lines[position + 1 :]]
        return [f"{f'{MAGIC} {line}'!r};\n", *_dedented(lines[1:])]

    def visit(self, cell: Any) -> Any:
        """Return the syntax tree of a cell, with rewritten loops if it has the mark."""
        match getattr(cell, "body", None):
            case [ast.Expr(ast.Constant(str(mark))), *_] if mark.startswith(f"{MAGIC} "):
                del cell.body[0]
            case _:
                return cell
        if self._shell.ast_node_interactivity == "all":  # It would show the value of each line of a loop.
            return cell
        from mpreg_lab.parallel_loops.analysis.rewriting import CLOCK, SITES, rewrite
        from mpreg_lab.parallel_loops.runtime.site import Cell, Site

        running = Cell(_options_in(mark.removeprefix(MAGIC), self._shell), cell)
        self._running = running
        for oldest in list(self._sites)[:-_MOST_SITES]:
            del self._sites[oldest]
        if vars(builtins).get(SITES) is not self._sites:
            for name, value in ((SITES, self._sites), (CLOCK, runtime.monotonic)):
                setattr(builtins, name, value)
                self._undo.callback(vars(builtins).pop, name, None)

        def register(loop: Any) -> int:
            number = next(self._numbers)
            self._sites[number] = Site(loop, running)
            return number

        return rewrite(cell, register)


def _dedented(lines: list[str]) -> list[str]:
    """Remove the indentation of the first line from all lines, as IPython does for a cell."""
    first = next((line for line in lines if line.strip()), "")
    indentation = first[: len(first) - len(first.lstrip(" \t"))]
    return [line.removeprefix(indentation) for line in lines]
