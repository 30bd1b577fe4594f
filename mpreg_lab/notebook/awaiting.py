"""Lets a cell wait for the pending names that it uses, and fetches their values, before IPython runs it."""

from __future__ import annotations

import ast
from typing import TYPE_CHECKING

from mpreg_lab.errors import MpregError

from .lineage.used_names import ANY, used_by_cell
from .output.errors import displayed_as

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

    from .lineage.cell_names import CellNames

_ERROR = "_mpreg_error"


def await_names(shell: InteractiveShell, names: CellNames, text: str) -> None:
    """Give a cell the pending names that it uses. If that fails or is interrupted, the cell only raises the error."""
    used = used_by_cell(text, shell.user_ns)
    # A workflow cell asks for the names of its lines itself, because it may only pass them to steps.
    needed = used.indirect if used.is_workflow else used.direct | used.indirect
    deleted = set() if used.is_workflow else used.deleted - needed
    if "get_ipython" in needed:  # A magic can take the names of runs in the middle of the cell.
        needed |= deleted
    pending = names.pending_names()
    needed = pending if ANY in needed else needed & pending
    try:
        names.provide(needed)
    except KeyboardInterrupt as interrupt:
        _Refusal(shell, displayed_as(interrupt, [f"KeyboardInterrupt: {interrupt}"]))
    except MpregError as error:
        _Refusal(shell, displayed_as(error, [f"{type(error).__name__}: {error}"]))
    else:
        names.pending.allow_deletion(deleted & names.pending_names())


class _Refusal(ast.NodeTransformer):
    """Replaces the next cell by one that raises an error. IPython would run it after an error of a hook."""

    def __init__(self, shell: InteractiveShell, error: BaseException) -> None:
        self._shell = shell
        self._error = error.with_traceback(None)
        shell.ast_transformers.insert(0, self)
        shell.events.register("post_run_cell", self._remove)

    def visit(self, node: ast.AST) -> ast.AST:  # The name is that of the base class.
        self._shell.user_ns[_ERROR] = self._error
        return ast.Module([ast.Raise(ast.Name(_ERROR, ast.Load()))], [])

    def _remove(self, _result: object) -> None:
        self._shell.events.unregister("post_run_cell", self._remove)
        self._shell.ast_transformers.remove(self)
        self._shell.user_ns.pop(_ERROR, None)
