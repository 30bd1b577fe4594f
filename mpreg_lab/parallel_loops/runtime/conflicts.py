"""Decides whether what the work has returned is what it would have returned in order."""

from __future__ import annotations

import os
from typing import NamedTuple

from mpreg_lab.engine.tracking.outside import Outside, stamp_of
from mpreg_lab.parallel_loops.analysis.accesses import FIGURE, FILES, FOLDERS, Cost
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.worker.results import BatchResult
from mpreg_lab.parallel_loops.worker.trace import Event, Trace

from .preparation import Prepared, changes, draws_from
from .replay import has_open_figures

_DRAWS_UNSEEN = Reason(0, "draws on the open figure", variable=FIGURE)
_NODE_LACKS = (NameError, ImportError, EOFError, RecursionError)
"""Errors that the work may only have raised because a node lacks a variable, a module, a keyboard or a setting."""


class Conflict(NamedTuple):
    """Why an iteration is not independent.

    Attributes:
        is_too_late: Why running it again would not give Python's result either. Empty: it would.
    """

    reason: Reason
    is_too_late: str = ""


class Conflicts:
    """Compares each iteration of a loop with those before it."""

    def __init__(self, prepared: Prepared) -> None:
        self._prepared = prepared
        division = prepared.division
        variables = division.variables
        self._seeded = {*prepared.context.seeded, *prepared.seeds}
        if prepared.options.independent or prepared.options.seed is not None:
            self._seeded = set()
        self._draws_here = FIGURE in division.ordered.reads
        self._opens_figure = FIGURE in variables.own_state and variables.whole.figure_acts[0] == "opens"
        self._may_write_here = FILES in division.ordered.reads or division.ordered.cost > Cost.NONE
        self._may_write_here |= any("cannot be sent" in text for text in variables.carried.values())
        self._read: set[str] = set()
        self._written: set[str] = set()
        self._listed: set[str] = set()
        self._folders: set[str] = set()

    def in_batch(self, result: BatchResult, error: BaseException | None) -> Conflict | None:
        """Check the iterations of one batch together."""
        for name, kind in result.changed:
            if kind == "generator":
                if name in self._seeded:
                    return Conflict(draws_from(name))
            elif kind == "input":
                if not self._prepared.options.independent:
                    return Conflict(Reason(0, f"changes {name.strip('<>')!r}, an item of the loop", Cause.ITEM))
            elif kind == "sent":
                return Conflict(Reason(0, f"changes {name!r} after a line in the notebook has used it", variable=name))
            elif kind == "setting":
                return Conflict(Reason(0, f"changes {name}", Cause.SETTING))
            elif kind == "value":
                return Conflict(changes(name))
        if result.has_figures and (self._draws_here or (not self._opens_figure and has_open_figures())):
            return Conflict(_DRAWS_UNSEEN)
        needs_folder = FOLDERS in self._prepared.division.work.reads
        is_of_folder = needs_folder and isinstance(error, FileExistsError | FileNotFoundError)
        # A pickle can name a class of the notebook that the work does not.
        is_of_class = type(error) is AttributeError and "'__main__'" in str(error)
        may_be_of_node = is_of_folder or is_of_class or isinstance(error, _NODE_LACKS)
        if may_be_of_node and not any(outside and outside.irreversible for outside in result.outside):
            name = getattr(error, "name", None) or ""
            if isinstance(error, NameError) and name in self._prepared.division.variables.assigned:
                return Conflict(Reason(0, f"needs {name!r} from the iteration before", variable=name))
            if not isinstance(error, NameError) or name in self._prepared.context.scope.variables:
                return Conflict(Reason(0, f"raised {type(error).__name__} on a node", Cause.CLUSTER))
        return None

    def in_iteration(self, outside: Outside | None, trace: Trace) -> Conflict | None:
        """Check an iteration whose turn has come."""
        if self._prepared.shared:
            for event, value in trace:
                if event == Event.MODEL and id(value[0]) in self._prepared.shared:
                    return Conflict(Reason(0, "fits a model that its work also reads under another name", Cause.ITEM))
        return None if outside is None or self._prepared.options.independent else self._with_files(outside)

    def _with_files(self, outside: Outside) -> Conflict | None:
        stale = [path for path in outside.read if path in self._written]
        stale += outside.listed & self._folders
        if self._may_write_here:
            own = outside.written
            stale += [path for path, stamp in outside.read.items() if path not in own and stamp_of(path) != stamp]
        folders = {os.path.dirname(path) for path in outside.written}  # noqa: PTH120
        overtaken = sorted((outside.written & self._read) | (folders & self._listed))
        twice = sorted(outside.written & self._written)
        self._read.update(outside.read)
        self._written |= outside.written
        self._listed |= outside.listed
        self._folders |= folders
        if overtaken or twice:
            reason = Reason(
                0, f"writes to {_short((overtaken or twice)[0])}, which another iteration uses too", Cause.FILES
            )
            if overtaken or outside.rereads:
                return Conflict(reason, "an earlier iteration may have read what this one has written")
            return Conflict(reason)
        if stale:
            return Conflict(Reason(0, f"reads {_short(stale[0])}, which an earlier iteration writes", Cause.FILES))
        return None


def _short(path: str) -> str:
    return repr(path.removeprefix(os.getcwd() + os.sep))  # noqa: PTH109
