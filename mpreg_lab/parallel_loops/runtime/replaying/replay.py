"""Replays the trace of an iteration in the notebook. `analysis/compiling.py` writes the code that calls a `Player`.

The work and the replay have the same control flow. Where the work has computed a value, the replay takes it from the
trace, and applies the events before it, such as prints. They therefore appear in the order of plain Python. Once the
replay has left the path of the work, it takes nothing more from that trace. A temporary whose value has stayed on a
node is deleted, so that it never shows the value of an earlier iteration.
"""

from __future__ import annotations

import builtins
import re
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pkgutil import resolve_name
from types import FunctionType
from typing import Any

from mpreg_lab.earlier_cells import note_seeds
from mpreg_lab.engine.settings.process_marks import ProcessMarks
from mpreg_lab.log_records import deliver
from mpreg_lab.parallel_loops.analysis.sweep_levels import Place
from mpreg_lab.parallel_loops.runtime.reading.draws import RanAhead
from mpreg_lab.parallel_loops.runtime.reading.prefetch import Iteration
from mpreg_lab.parallel_loops.worker.places import is_constant, set_state
from mpreg_lab.parallel_loops.worker.trace import Event, Trace
from mpreg_lab.workflow.steps.blocks import changed_generators, set_generators

_WARNING = re.compile(r".+:\d+: \w*Warning: ")
_VALUE, _ERROR, _NEEDED, _OTHERS = map(int, (Event.VALUE, Event.ERROR, Event.NEEDED, Event.OTHERS))
_BEHIND = int(Event.BEHIND)
_SAMPLED_PASSES = 16
"""How often a statement that is no suspect can be checked. In an inner loop, each check takes longer than its work."""


class Player:
    """Runs the `after` statements of iterations, with what their work has recorded.

    Args:
        replay: The function with these statements.
        certain: The temporaries that each iteration assigns.
        leaves_work: Is asked after each statement that the work has overtaken: see `check`.
        on_divergence: Is called when the replay leaves the path of the work, with the position in the trace.

    Attributes:
        inputs: Those of the current iteration.
        has_diverged: Whether it has caught an exception of the notebook, and so left the path of its work.
        reached: The position in its trace up to which plain Python has done what the work has.
        missing: The temporaries that were deleted, because their values have stayed on a node.
        on_row: See `Logbook.note_replayed`. None: inner loops have no rows.
        sent: The variables that have arrived during the current iteration, in their order.
        has_seeds: Whether the work is known to seed a global generator.
        settings: The process settings at the start of the current `with` block. None: the replay is outside of one.
    """

    def __init__(
        self,
        replay: FunctionType,
        certain: Collection[str],
        leaves_work: Callable[[bool, bool, Callable[[], bool]], bool],
        on_divergence: Callable[[int], object] = bool,
    ) -> None:
        self._on_divergence = on_divergence
        self.reached = 0
        self._leaves_work = leaves_work
        self._replay = replay
        self._namespace = replay.__globals__
        self._certain = certain
        self.inputs: dict[str, Any] = {}
        self.has_diverged = False
        self.missing: set[str] = set()
        self._trace: Trace = []
        self._position = 0
        self._ahead: list[RanAhead] = []
        self._raised: BaseException | None = None
        self._warnings: set[str] = set()
        self.has_seeds = False
        self.settings: ProcessMarks | None = None
        self._passes = Counter[int]()
        self._is_sampling = True
        self.on_row: Callable[[Place, Collection[str], Sequence[str], bool], None] | None = None
        self.sent: list[str] = []
        self._states: dict[str, Any] = {}
        self._reaches_ahead: Callable[[], None] | None = None

    def play(self, iteration: Iteration, trace: Trace, reaches_ahead: Callable[[], None] | None = None) -> None:
        """Replay an iteration, whose variables the namespace already has. Raises its exception.

        Args:
            reaches_ahead: Is called at the place of each `before` line.
        """
        self.inputs = iteration.inputs
        self._ahead = iteration.ahead
        self._trace = trace
        self._position = 0
        self.has_diverged = False
        self._reaches_ahead = reaches_ahead
        self._states = {}
        self.sent.clear()
        if self.has_seeds:
            self._take_generators()
        try:
            self._replay(self)
        except BaseException as error:
            if error is self._raised and not self.has_diverged:
                self._finish()
            else:
                self._forget_unsent()
            raise
        else:
            if not self.has_diverged:
                self._finish()
        finally:
            self.reached = self._position
            self._raised = None
            self._trace = []

    def _take_generators(self) -> None:
        """Set the states that the work has left. A library in a line below the work continues from them."""
        self._states = next((value for event, value in reversed(self._trace) if event == Event.GENERATORS), {})
        set_generators(self._states)
        note_seeds(self._states)

    def drawn_since_work(self) -> str:
        """Return a module whose generator the work has seeded, and a line of the notebook has used since. Or ""."""
        return next(iter(changed_generators(self._states)), "")

    def _finish(self) -> None:
        for event, value in self._trace[self._position :]:
            self._apply(event, value)
        self._position = len(self._trace) + 1

    def _forget_unsent(self) -> None:
        """Delete the temporaries that may still have earlier values, unless the last statement has got them all."""
        sent: set[str] = set()
        for event, values in reversed(self._trace[: self._position]):
            if event in (_OTHERS, Event.MISSING):
                return
            if event == _BEHIND:
                break
            sent.update(_names_in(event, values))
        assigned = {name for event, values in self._trace for name in _names_in(event, values)}
        assigned.update(name for event, values in self._trace if event == Event.MISSING for name in values[1])
        self._forget({*self._certain, *assigned} - sent)

    def _forget(self, names: Collection[str]) -> None:
        self.missing.update(names)
        for name in names:
            self._namespace.pop(name, None)

    # --- called by the replay ---

    def take(self) -> Any:
        """Go to the end of the next piece of the work, and return its value. Raises its exception."""
        if self.has_diverged:
            return None
        trace = self._trace
        while True:
            event, value = trace[self._position]
            self._position += 1
            if event == _VALUE:
                return value
            if event == _ERROR:
                self._raised = value
                raise value
            if event != _BEHIND:
                self._apply(event, value)

    def note_row(self, place: Place, unsent: Collection[str], goes_on: bool) -> None:
        """Begin an iteration of an inner loop, or leave that loop."""
        if self.on_row is not None:
            self.on_row(place, () if self.has_diverged else unsent, self.sent, goes_on)

    def check(self, number: int, is_suspect: bool, is_outermost: bool) -> None:
        """Leave the path of the work if the last statement has changed what the work below it has read.

        Args:
            number: Identifies the statement.
            is_suspect: Whether the statement can reach the variables of the work.
            is_outermost: Whether the replay can run the rest of the iteration itself.
        """
        can_leave = self._has_all_values if is_outermost else bool
        if not self.has_diverged and self._leaves_work(is_suspect, self._is_sampled(number), can_leave):
            self._diverge()

    def _is_sampled(self, number: int) -> bool:
        self._passes[number] += 1
        return self._is_sampling and self._passes[number] <= _SAMPLED_PASSES

    def _diverge(self) -> None:
        self.has_diverged = True
        self._on_divergence(self._position)

    def _has_all_values(self) -> bool:
        """Whether the temporaries are as they were here. An object arrives as the rest of the work has left it."""
        for event, values in self._trace[: self._position]:
            if event == Event.MISSING or (event == _OTHERS and not all(map(is_constant, values.values()))):
                return False
        return True

    def reach_ahead(self) -> None:
        """Pass the place of a `before` line. Its draws are not undone any more."""
        if self._reaches_ahead is not None:
            self._reaches_ahead()
        if printed := self._ahead.pop(0).printed:
            sys.stdout.write(printed)

    @contextmanager
    def guard(self) -> Iterator[None]:
        """Notice an exception that is not one of the work."""
        try:
            yield
        except BaseException as error:
            if error is not self._raised and not self.has_diverged:
                self._diverge()
            raise

    @contextmanager
    def inside(self) -> Iterator[None]:
        """Swallow an exception if a context of the work has done so."""
        try:
            yield
        except BaseException as error:
            following = (event for event, _ in self._trace[self._position :] if event <= Event.SUPPRESSED)
            if error is not self._raised or next(following, None) != Event.SUPPRESSED:
                raise

    @contextmanager
    def with_own_settings(self, number: int, has_suspect: bool) -> Iterator[None]:
        """Note the settings that a context of the loop has made, for the checks in it. The work has had these too."""
        outer = self.settings, self._is_sampling
        self._is_sampling = self._is_sampled(number)
        if has_suspect or self._is_sampling:
            self.settings = ProcessMarks(generators=())
        try:
            yield
        finally:
            self.settings, self._is_sampling = outer

    def _apply(self, event: int, value: Any) -> None:
        if event in (_NEEDED, _OTHERS):
            self._namespace.update(value)
            self.sent += value
            return
        match event:
            case Event.STDOUT:
                sys.stdout.write(value)
            case Event.STDERR:
                self.write_error(value)
            case Event.LOG:
                deliver(value)
            case Event.MISSING:
                self._namespace.update(value[0])
                self.sent += value[0]
                self._forget(value[1])
            case Event.DELETED:
                for name in value:
                    self._namespace.pop(name, None)
                self.missing.difference_update(value)
            case Event.MODEL:
                set_state(*value)
            case Event.GENERATORS if not self.has_seeds:
                set_generators(value)
                note_seeds(value)
            case Event.REMOVAL:
                function, paths, keywords = value
                resolve_name(function)(*paths, **keywords)
            case Event.DISPLAY:
                getattr(builtins, "display", print)(*value[0], **value[1])
            case Event.FIGURES:
                _open_figures(value)
            case Event.SHOW:
                _pyplot().show()

    def write_error(self, text: str) -> None:
        """Write to standard error. Python shows a warning once, and so does each node."""
        if is_warning(text):
            if text in self._warnings:
                return
            self._warnings.add(text)
        sys.stderr.write(text)


def is_warning(text: str) -> bool:
    """Whether a write to standard error is a warning."""
    return _WARNING.match(text) is not None


def _names_in(event: int, value: Any) -> Collection[str]:
    if event in (_NEEDED, _OTHERS):
        return list(value)
    return list(value[0]) if event == Event.MISSING else ()


def _pyplot() -> Any:
    from matplotlib import pyplot as plt

    return plt


def _open_figures(figures: list[Any]) -> None:
    """Register figures in pyplot, as unpickling does for those that were open when they were pickled."""
    for figure in figures:
        state = figure.__getstate__() | {"_restore_to_pylab": True}
        state.pop("_repr_png_", None)
        figure.__setstate__(state)


def has_open_figures() -> bool:
    """Whether pyplot has a figure on which code would draw."""
    return "matplotlib.pyplot" in sys.modules and bool(_pyplot().get_fignums())
