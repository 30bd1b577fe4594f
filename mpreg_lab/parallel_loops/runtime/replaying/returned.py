"""The iterations that have returned from the nodes, and whether their errors may be only those of a node.

A node can lack something that the notebook has, such as a module or a setting. The notebook then tries the iteration
again as plain Python. It does not if the iteration has done something irreversible, unless the error shows that another
iteration was in its way.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from importlib.util import find_spec
from typing import Any

from mpreg_lab.effects import Deed, Effect, Effects
from mpreg_lab.errors import NodeLostError, StepTimeoutError
from mpreg_lab.parallel_loops.analysis.accesses import FOLDERS
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared
from mpreg_lab.parallel_loops.scope import ScopeKind
from mpreg_lab.parallel_loops.worker.results import BatchResult, unpack
from mpreg_lab.parallel_loops.worker.trace import Event, Trace
from mpreg_lab.values.comparing.sharing import shared_parts
from mpreg_lab.values.packing.error_pickling import message_of
from mpreg_lab.workflow.steps.blocks import Missing, with_globals

from .shared_files import outdated_reads

_BRIEF_FAILURE_S = 5.0
"""The user would wait too long for a second try of a longer iteration, unless its error is typical of a node."""
_BRIEF_HANDLED_S = 0.5
"""A longer iteration has probably done its work in spite of the error that it has handled."""
_NODE_LACKS = (NameError, ImportError, EOFError, RecursionError, FileExistsError)
"""A node can lack a variable, a module, a keyboard or a setting, and another one can have made a folder first."""
_IN_USE = re.compile(r"\block|in use|\bbusy|already open|another process", re.I)


@dataclass(slots=True)
class Returned:
    """An iteration that was sent, and waits for its turn.

    Attributes:
        trace: None: the notebook runs it.
        batch: The result of its batch, if it is the first in that.
        error: The exception that has ended its work.
        failure: The exception of a batch that has no result, if it is the first in that.
        refusal: Why a node has left it to the notebook.
        handled: The name of an exception that a function of the user has handled in it. Empty: none is known.
        has_missed_name: Whether that was for a missing variable, or for a module that the notebook has.
        viewed: The variable of which its result would be a view in Python, but is a copy. Empty: none.
        unsendable: Why it has no trace, although it has run.
        is_left_out: Whether its batch has ended before it.
    """

    trace: Trace | None = None
    effects: Effects | None = None
    batch: BatchResult | None = None
    error: Exception | None = None
    failure: Exception | None = None
    refusal: Reason | None = None
    unsendable: Reason | None = None
    work_s: float = 0.0
    is_left_out: bool = False
    handled: str = ""
    has_missed_name: bool = False
    viewed: str = ""

    @property
    def irreversible(self) -> Deed | None:
        """What it has done that must not happen twice. None: nothing."""
        return None if self.effects is None else self.effects.irreversible

    @property
    def has_made_requests(self) -> bool:
        """Whether it may have reached a service."""
        return self.effects is not None and Deed(Effect.SERVICE) in self.effects.reached

    @property
    def is_needed(self) -> bool:
        """Whether it makes a difference to one that was never sent."""
        is_lost = (self.unsendable or self.refusal) is not None and bool(self.irreversible)
        return self.trace is not None or is_lost or isinstance(self.failure, StepTimeoutError | NodeLostError)

    def discard(self) -> None:
        """Let the notebook run it."""
        self.trace = self.effects = self.batch = self.error = self.unsendable = self.refusal = None

    @property
    def is_locked_out(self) -> bool:
        """Whether it seems to have failed because another iteration had a file or a port."""
        error = self.error
        return error is not None and (isinstance(error, BlockingIOError) or bool(_IN_USE.search(message_of(error))))

    def deserves_second_try(self, prepared: Prepared) -> bool:
        """Whether the notebook runs it, to find out if plain Python has its error too."""
        error = self.error
        if error is None:
            return False
        came_too_early = self.effects is not None and bool(outdated_reads(self.effects))
        if (deed := self.irreversible) is not None:
            if deed.effect is Effect.DATABASE:
                return self.is_locked_out  # The transaction has not begun.
            return came_too_early and deed.effect is Effect.PROGRAM
        if prepared.context.on_threads:  # It may have changed the notebook's own objects.
            return came_too_early
        # A pickle can name a class of the notebook that the work does not.
        lacks_class = type(error) is AttributeError and "'__main__'" in message_of(error)
        if came_too_early or lacks_class or self.is_locked_out or isinstance(error, _NODE_LACKS):
            return True
        if isinstance(error, FileNotFoundError):
            return True
        return self._can_run_twice(prepared) and self.work_s < _BRIEF_FAILURE_S

    def may_hide_error(self, prepared: Prepared) -> bool:
        """Whether the notebook runs it, to find out if plain Python has the error that it has handled."""
        if not self.handled or self.trace is None or self.error is not None or self.irreversible:
            return False
        return self._can_run_twice(prepared) and (self.has_missed_name or self.work_s < _BRIEF_HANDLED_S)

    def _can_run_twice(self, prepared: Prepared) -> bool:
        # What the first try has left on the disk could hide the error behind another one.
        if FOLDERS in prepared.division.work.reads or (self.effects is not None and self.effects.changed):
            return False
        options = prepared.options
        return all(flag is None for flag in (options.retries, options.timeout, options.seed))

    @property
    def lacks_variables(self) -> bool:
        """Whether the values that it leaves in some variables have stayed on its node."""
        event, value = self.trace[-1] if self.trace else (None, None)
        return event == Event.MISSING and bool(value and value[1])

    @property
    def caught(self) -> str | None:
        """The name of the first exception of its work that the loop has handled."""
        if self.error is not None or self.irreversible:
            return None
        for event, value in self.trace or ():
            if event == Event.ERROR:
                return type(value).__name__
            if event == Event.CAUGHT:
                return str(value)
        return None


def iterations_of(
    result: BatchResult,
    error: Exception | None,
    inputs: list[dict[str, Any]],
    prepared: Prepared,
    *,
    needs_temporaries: bool = False,
) -> list[Returned]:
    """Load a batch. Return an item for each of its inputs, also for those after a failure."""
    traces: Iterable[Trace | None] = [None] * len(result.effects)
    unsendable = None
    copies: list[tuple[Any, str]] = []
    if result.traces is None:
        name, problem = result.unsendable or ("", "")
        what = f"a value in {name!r}" if name else "a result"
        unsendable = Reason(0, f"has {what} that cannot be sent: {problem}", Cause.RESULT)
    else:
        try:
            globals_ = prepared.context.scope.globals
            traces, copies = unpack(result.traces, inputs, prepared.variables, globals_, _closed_file, error)
        except Exception as problem:  # noqa: BLE001  # It runs code of the values' classes.
            unsendable = Reason(0, f"has a result that cannot be loaded: {problem!r:.200}", Cause.RESULT)
    if prepared.context.scope.kind is ScopeKind.FUNCTION:
        _bind_inner_functions(traces, prepared)
    found = [Returned(*each, unsendable=unsendable) for each in zip(traces, result.effects, strict=True)]
    found[0].batch = result
    if copies:
        _note_copied_views(found, {id(copy): name for copy, name in copies}, needs_temporaries=needs_temporaries)
    last = found[-1]
    last.error = error
    last.work_s = result.work_s / len(found)
    for text, kind in result.changed:
        if kind == "handled":
            found[0].handled = text
            found[0].work_s = result.times_s[0]
        elif kind == "missing":
            position, name, module = text.split(" ", 2)
            if not module or module in sys.modules or ("." not in module and find_spec(module) is not None):
                found[int(position)].handled, found[int(position)].has_missed_name = name, True
        elif kind in ("refused", "shared"):
            last.refusal = Reason(0, text, Cause.FILES if kind == "shared" else Cause.CLUSTER)
            last.trace = last.unsendable = None
    return found + [Returned(is_left_out=True) for _ in inputs[len(found) :]]


def _note_copied_views(found: list[Returned], wholes: dict[int, str], *, needs_temporaries: bool) -> None:
    """Note the copies that lines in the notebook receive. The other ones are only left in temporaries."""
    skipped = () if needs_temporaries else (Event.OTHERS, Event.MISSING)
    for returned in found:
        needed = [value for event, value in returned.trace or () if event not in skipped]
        for copy, _ in shared_parts(needed, wholes):
            returned.viewed = wholes[id(copy)]
            return


def _bind_inner_functions(traces: Iterable[Trace | None], prepared: Prepared) -> None:
    """Let the functions that a loop defines see the local variables. They arrive with only the global ones."""
    from mpreg_lab.parallel_loops.analysis.closures import function_names  # Only loops in functions need it.

    names = function_names(prepared.division.variables.body)
    for trace in traces if names else ():
        for event, value in trace or ():
            if event in (Event.NEEDED, Event.OTHERS, Event.MISSING):
                values = value[0] if event == Event.MISSING else value
                for name in names & values.keys():
                    values[name] = with_globals(values[name], prepared.context.scope.variables)


def reason_for_error(error: Exception, prepared: Prepared) -> Reason:
    """Return why a loop runs in order if only a node has raised this."""
    name = getattr(error, "name", None) if isinstance(error, NameError) else None
    if name is not None and name in prepared.division.variables.assigned:
        return Reason(0, f"needs {name!r} from the iteration before", variable=name)
    detail = message_of(error).partition("\n")[0]
    return Reason(0, f"raised {type(error).__name__} on a node ({detail:.120}), but not in the notebook", Cause.CLUSTER)


def _closed_file(*opened: Any) -> Any:
    return Missing("closed file", opened).restored()
