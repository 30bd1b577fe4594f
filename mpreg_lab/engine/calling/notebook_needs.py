"""Explains the errors of functions that need the notebook: its keyboard, its debugger or its shell."""

from __future__ import annotations

import sys
import traceback

from mpreg_lab.values.inspection.frontend import WITHOUT_SHELL
from mpreg_lab.values.packing.error_pickling import message_of

NO_DEBUGGER = (
    "the function has stopped at breakpoint() or set_trace(), and the debugger has quit: a node has no keyboard. "
    "To go through this call here, use mpreg_lab.debug(from_start=True), or %mpreg debug --from-start"
)
_NO_INPUT = (
    "a node has no keyboard, so input() and getpass() cannot ask there. Ask before the loop or the workflow, and pass "
    "the answer as an argument"
)
REMEDIES = (NO_DEBUGGER, _NO_INPUT, WITHOUT_SHELL)
_OF_SHELL = ("system", "getoutput", "run_line_magic", "run_cell_magic")
"""The methods that IPython calls for `!command` and magics."""


def need_of(error: BaseException) -> str:
    """Return the cause and the remedy if an exception shows such a need. Otherwise, an empty text."""
    if isinstance(error, EOFError):
        has_asked = message_of(error) == "EOF when reading a line" or _raising_module(error) == "getpass"
        return _NO_INPUT if has_asked else ""
    if isinstance(error, NameError) and error.name == "get_ipython":
        return WITHOUT_SHELL
    if isinstance(error, AttributeError) and error.obj is None and error.name in _OF_SHELL:
        frames = traceback.walk_tb(error.__traceback__)
        return WITHOUT_SHELL if any("get_ipython" in frame.f_code.co_names for frame, _ in frames) else ""
    return NO_DEBUGGER if is_end_of_debugger(error) else ""


def is_end_of_debugger(error: BaseException) -> bool:
    """Return whether a debugger has quit with this exception. That of `breakpoint()` exits."""
    return type(error).__name__ == "BdbQuit" or (isinstance(error, SystemExit) and _raising_module(error) == "pdb")


def forget_debugger() -> None:
    """End the debugger that has quit. pdb would reuse it, and then pass each later breakpoint in silence."""
    pdb = sys.modules.get("pdb")
    if pdb is not None and (last := pdb.Pdb._last_pdb_instance) is not None:
        last.set_quit()
        pdb.Pdb._last_pdb_instance = None


def _raising_module(error: BaseException) -> object:
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    return frames[-1].f_globals.get("__name__") if frames else None
