"""Load and unload the IPython extension.

Many notebooks load it and then run only brief cells. So the magics and hooks import their code on first use.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, TypeVar

import IPython
from IPython.core import magic as ipython
from IPython.core.magic import Magics, cell_magic, line_magic, magics_class

from mpreg_lab import earlier_cells
from mpreg_lab.support import remarks
from mpreg_lab.support.frames import importing_much

from . import settings
from .kernel.current_cell import begin_cell, end_cell
from .lineage.cell_log import CellLog
from .parallel.magic import Transformers, add_line_transformer
from .preparation import Preparation, hurry

if TYPE_CHECKING:
    from IPython.core.interactiveshell import ExecutionInfo, ExecutionResult, InteractiveShell

    from .rebinding import Rebinding

F = TypeVar("F", bound=Callable[..., Any])

_MAGICS = (
    *(("cell", "mpreg_workflow"), ("cell", "mpreg"), ("cell", "mpreg_parallel"), ("cell", "mpreg_functions")),
    *(("cell", "mpreg_load"), ("line", "mpreg")),
)
_CELLS = tuple(f"%%{name}" for kind, name in _MAGICS if kind == "cell")

_installed: dict[InteractiveShell, ExitStack] = {}
"""The clean-up that removes the extension from each shell."""


def load(shell: InteractiveShell) -> None:
    """Register the magic commands, completion and help, and the hook that stops replaced clusters. Idempotent."""
    shell.register_magics(MpregMagics)
    if shell in _installed:
        return
    undo = _installed[shell] = ExitStack()
    for kind, name in _MAGICS:
        undo.callback(shell.magics_manager.magics[kind].pop, name, None)
    add_line_transformer(shell, _give_body, undo)
    Transformers(shell).install(undo)
    earlier_cells.watch(shell.events, shell.user_ns, undo)
    if IPython.version_info >= (8, 6):
        from .magics.hints import Hints

        Hints(shell).install(undo)
    else:  # As in Colab.
        sys.stdout.write("Tab and Shift-Tab give no help for mpreg_lab here: that needs IPython 8.6 or later.\n")
    _CellHooks(shell).install(undo)
    Preparation(shell).install(undo)


def unload(shell: InteractiveShell) -> None:
    """Remove everything that `load` has added. Clusters keep running."""
    if undo := _installed.pop(shell, None):
        undo.close()
    settings.reset()


def _give_body(lines: list[str]) -> list[str]:
    """Add an empty line below `%%mpreg_workflow --help`, because IPython rejects cell magics without a body."""
    if lines and lines[0].split(" ", 1)[0].strip() in _CELLS and not "".join(lines[1:]):
        return [lines[0].rstrip("\n") + "\n", "\n"]
    return lines


def _can_be_silenced(magic: F) -> F:
    """Let IPython hide the result if the cell ends with a semicolon. Before version 8.11, it does so for all magics."""
    mark: Callable[[F], F] = getattr(ipython, "output_can_be_silenced", lambda unmarked: unmarked)
    return mark(magic)


def _with_help(name: str) -> Callable[[F], F]:
    """Give a magic the text that IPython shows for `%%mpreg_workflow?`. It prefers `getdoc` to the docstring."""

    def getdoc() -> str:
        from .magics.dispatch import help_of

        return help_of(name)

    def add(magic: F) -> F:
        vars(magic)["getdoc"] = getdoc
        return magic

    return add


@magics_class
class MpregMagics(Magics):
    """The magics of the extension."""

    shell: InteractiveShell

    @_can_be_silenced
    @_with_help("%%mpreg_workflow")
    @cell_magic
    def mpreg_workflow(self, line: str, cell: str) -> Any:
        """Run the workflow in the cell, and show it."""
        hurry(cell, self.shell.user_ns)
        with importing_much():
            from .magics.dispatch import run_workflow

        return run_workflow(self.shell, line, cell)

    @_can_be_silenced
    @_with_help("%%mpreg")
    @cell_magic("mpreg")  # type: ignore[arg-type]  # IPython has no hints for a name
    def short_workflow(self, line: str, cell: str) -> Any:
        """The short form of %%mpreg_workflow."""
        hurry(cell, self.shell.user_ns)
        with importing_much():
            from .magics.dispatch import run_workflow

        name = line.strip().partition(" ")[0]
        if name in ("parallel", "functions"):
            sys.stderr.write(f"This cell runs as a workflow named {name!r}. Did you mean %%mpreg_{name}?\n")
        return run_workflow(self.shell, line, cell)

    @_with_help("%%mpreg_parallel")
    @cell_magic
    def mpreg_parallel(self, line: str, cell: str) -> Any:
        """Run the cell as Python does, with the work of its slow loops in parallel."""
        from .magics.dispatch import run_parallel

        return run_parallel(self.shell, line, cell)

    @_with_help("%%mpreg_functions")
    @cell_magic
    def mpreg_functions(self, line: str, cell: str) -> None:
        """Define the functions in the cell, and register them on nodes."""
        with importing_much():
            from .magics.dispatch import run_functions

        run_functions(self.shell, line, cell)

    @_with_help("%%mpreg_load")
    @cell_magic
    def mpreg_load(self, line: str, cell: str) -> None:
        """Run the workflow in the cell again and again, and show throughput and latency."""
        hurry(cell, self.shell.user_ns)
        with importing_much():
            from .magics.dispatch import run_load

        run_load(self.shell, line, cell)

    @_can_be_silenced
    @_with_help("%mpreg")
    @line_magic
    def mpreg(self, line: str) -> Any:
        """Run a command for clusters and runs. Without arguments, list the commands."""
        with importing_much():
            from .magics.dispatch import run_command

        return run_command(self.shell, line)


class _CellHooks:
    """What runs before and after each cell."""

    def __init__(self, shell: InteractiveShell) -> None:
        self._shell = shell
        self._rebinding: Rebinding | None = None
        self._log = CellLog(shell.user_ns)

    def install(self, undo: ExitStack) -> None:
        self._log.install(undo)
        for event, hook in (("pre_run_cell", self._before), ("post_run_cell", self._after)):
            self._shell.events.register(event, hook)
            undo.callback(self._shell.events.unregister, event, hook)
        undo.callback(remarks.end_cell)

    def _before(self, info: ExecutionInfo) -> None:
        text = info.raw_cell or ""
        released = begin_cell(getattr(info, "cell_id", None), text)
        if rebinding := self._rebinding_if_needed():
            rebinding.before_cell(released, text)
        remarks.begin_cell()
        self._log.begin(text)

    def _after(self, result: ExecutionResult | None) -> None:
        if result is not None and result.info is not None:
            self._log.end(result)
        if rebinding := self._rebinding_if_needed():
            rebinding.after_cell(result)
        remarks.end_cell()
        end_cell()

    def _rebinding_if_needed(self) -> Rebinding | None:
        # No cluster and no run exists before this module is imported, so there is nothing to clean up.
        if self._rebinding is None and "mpreg_lab.client.runs.run" in sys.modules:
            with importing_much():
                from .rebinding import Rebinding

            self._rebinding = Rebinding(self._shell)
        return self._rebinding
