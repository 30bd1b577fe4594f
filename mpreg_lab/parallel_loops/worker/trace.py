"""Records what the work of an iteration does, in order, so that the notebook can replay it.

`parallel_loops/analysis/compiling.py` writes the code that calls the methods of a `Recorder`.
"""

from __future__ import annotations

import copy
import io
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from enum import IntEnum
from types import TracebackType
from typing import Any, Literal

from mpreg_lab.engine.output import current_output
from mpreg_lab.values.comparing.lasting import LastingFingerprints
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.workflow.steps.output_codec import supersedes

from .places import Places, is_constant, is_same_state, shallow_state


class Event(IntEnum):
    """The kinds of entry in a trace. Each entry is a tuple of such a number and a value."""

    VALUE = 0  # A piece of the work has ended, with this value or decision.
    ERROR = 1
    SUPPRESSED = 2  # A context has swallowed the error before this entry.
    NEEDED = 3  # Variables that the next statement reads.
    OTHERS = 4  # Further variables.
    MISSING = 5  # Variables whose values were not sent, because they are large.
    DELETED = 6
    MODEL = 7  # A model of the notebook or a part of it, and its new state.
    GENERATORS = 8
    STDOUT = 9
    STDERR = 10
    DISPLAY = 11
    FIGURES = 12  # Figures to open.
    SHOW = 13
    BEHIND = 14  # The work has gone on, and the notebook only gets the variables that the next statement reads.
    REMOVAL = 15  # A function that deletes or moves, with its paths and keywords. No cached trace has it.
    CAUGHT = 16  # The name of an exception that the work has handled by itself. No cached trace has this either.
    LOG = 17  # The mark of a log record.


Trace = list[tuple[int, Any]]
_VALUE = Event.VALUE.value
_BUFFERED_FILES = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
_NOTHING = _VALUE, None
_BEHIND = Event.BEHIND.value, None


class _Stream(io.TextIOBase):
    def __init__(self, recorder: Recorder, event: Event) -> None:
        self._recorder = recorder
        self._event = event.value

    def write(self, text: str) -> int:
        self._recorder.trace.append((self._event, text))
        return len(text)


class Recorder:
    """Records the iterations of one batch, one after the other.

    Args:
        scope: The global variables of the work.
        temporaries: Those that it assigns.
        certain: Those that each iteration assigns. Only their last values matter.

    Attributes:
        changed: The values that the work has changed after it had given them to the notebook.
        handovers: How many statements in the notebook the iteration has passed, except those that only store.
    """

    def __init__(self, scope: dict[str, Any], temporaries: Iterable[str], certain: Iterable[str]) -> None:
        self._scope = scope
        self._temporaries = tuple(temporaries)
        self._certain = frozenset(certain)
        self.stdout = _Stream(self, Event.STDOUT)
        self.stderr = _Stream(self, Event.STDERR)
        self.has_figures = False
        self.handovers = 0
        self.changed: list[str] = []
        self.trace: Trace = []
        self._models: list[list[Any]] = []
        self._seen: list[tuple[str, Any]] = []
        """The objects that statements in the notebook will look at, as they are now."""
        self._protected: list[tuple[str, Any, object]] = []
        self._fingerprints = LastingFingerprints(is_strict=True)
        self._deleted: set[str] = set()
        self._optional: list[int] = []
        """The positions of the entries that `trim` empties."""
        self._error: BaseException | None = None

    # --- called by the work ---

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _frames: TracebackType | None) -> None:
        if error is not None:
            self._send_models()
            self.trace.append((Event.ERROR.value, error))
            self._error = error

    def give(self, value: Any = None, is_seen: bool = False) -> None:
        """End a piece of the work."""
        self._error = None
        if value is None:
            self.trace.append(_NOTHING)
            return
        if is_seen and not is_constant(value):
            self._send_models()
            self._seen.append(("a value", value))
        self.trace.append((_VALUE, value))

    def send(self, needed: tuple[str, ...], is_seen: bool, others: Literal["never", "if small", "always"]) -> None:
        """Send the variables for a statement in the notebook. Those that the scope lacks are already there."""
        scope = self._scope
        values = {name: scope[name] for name in needed if name in scope}
        # An open file would arrive as what it is at the end of the iteration.
        self.changed += [name for name, value in values.items() if isinstance(value, io.IOBase) and not value.closed]
        if is_seen:
            self.handovers += 1
            self._send_models()
            self._seen += [(name, value) for name, value in values.items() if not is_constant(value)]
        if others == "never":
            self.trace.append(_BEHIND)
        else:
            if others == "if small":
                self._optional.append(len(self.trace))
            self.trace.append((Event.OTHERS.value, self._values(without=values)))
        if values:
            self.trace.append((Event.NEEDED.value, values))
        self.trace.append(_NOTHING)

    def drop(self, names: tuple[str, ...]) -> None:
        """Note that the notebook has assigned variables."""
        for name in names:
            self._scope.pop(name, None)
            self._deleted.discard(name)

    def delete(self, name: str) -> None:
        """Note that the work deletes a variable."""
        self._deleted.add(name)

    def catch(self) -> None:
        """Note that a handler of the work begins."""
        self.trace.append((Event.CAUGHT.value, type(sys.exception()).__name__))

    def protect(self) -> None:
        """Note the state of the objects that were sent. They are only pickled at the end, and more work follows."""
        if self._seen:
            self._protected += [(name, value, self._digest(value)) for name, value in self._seen]
            self._seen.clear()

    iterate = iter

    @contextmanager
    def around(self) -> Iterator[None]:
        """Record the exceptions of a context manager."""
        try:
            yield
        except BaseException as error:
            if error is not self._error:
                self.__exit__(None, error, None)
            raise

    def leave(self) -> None:
        """End a `with` statement."""
        if self._error is not None:
            self.trace.append((Event.SUPPRESSED.value, None))
        self.give()

    # --- called by the output of the step ---

    def display(self, values: tuple[Any, ...], options: Mapping[str, Any]) -> None:
        """Take the place of `display`."""
        self.trace.append((Event.DISPLAY.value, (_as_it_is(values), dict(options))))

    def log(self, mark: str) -> None:
        """Take the mark of a log record, which only reaches its handlers if the iteration is replayed."""
        if self.trace and self.trace[-1][0] == Event.LOG and supersedes(mark, self.trace[-1][1]):
            self.trace.pop()
        self.trace.append((Event.LOG.value, mark))

    def show_figures(self) -> None:
        """Take the place of `plt.show`."""
        self._send_figures(are_final=False)
        self.trace.append((Event.SHOW.value, None))

    # --- called for each iteration ---

    def begin(self, inputs: Places | None) -> None:
        """Begin a new trace."""
        self.trace = []
        self.handovers = 0
        self._optional = []
        self._error = None
        wholes = () if inputs is None else inputs.wholes
        self._models = [[value, shallow_state(value)] for value, is_in_model in wholes if is_in_model]

    def end(self) -> tuple[Trace, list[int]]:
        """Complete the trace, and clear the temporaries. Return the trace, and the argument for `trim`."""
        self._send_models()
        self._send_figures(are_final=True)
        if self._protected:
            self.changed += [name for name, value, noted in self._protected if self._digest(value) != noted]
            self._protected.clear()
        self._seen.clear()
        values = self._values(without=())
        if deleted := self._deleted - values.keys():
            self.trace.append((Event.DELETED.value, sorted(deleted)))
        self._deleted.clear()
        if values:
            self._optional.append(len(self.trace))
            self.trace.append((Event.OTHERS.value, values))
            for name, value in values.items():
                # In Python, the next assignment would close it.
                if type(value) in _BUFFERED_FILES:
                    with suppress(OSError, ValueError):
                        value.flush()
                del self._scope[name]
        return self.trace, self._optional

    def trim(self, trace: Trace, optional: list[int]) -> None:
        """Remove the values from a trace that only matter if no further iteration succeeds."""
        sent: set[int] | None = None
        for position in optional:
            values = trace[position][1]
            if all(map(is_constant, values.values())):
                continue
            if sent is None:  # These cost nothing more.
                sent = {id(value) for event, needed in trace if event == Event.NEEDED for value in needed.values()}
            kept = {
                name: value
                for name, value in values.items()
                if name not in self._certain or id(value) in sent or is_constant(value)
            }
            if len(kept) < len(values):
                trace[position] = Event.MISSING.value, (kept, tuple(values.keys() - kept.keys()))

    def _values(self, without: Iterable[str]) -> dict[str, Any]:
        scope = self._scope
        return {name: scope[name] for name in self._temporaries if name in scope and name not in without}

    def _digest(self, value: Any) -> object:
        try:
            return self._fingerprints(value).digest
        except Exception:  # noqa: BLE001  # It runs code of the value's class.
            return object()  # It equals no other digest, so the value counts as changed.

    def _send_models(self) -> None:
        for entry in self._models:
            model, sent = entry
            state = shallow_state(model)
            if not is_same_state(state, sent):
                entry[1] = state
                self.trace.append((Event.MODEL.value, (model, state)))

    def _send_figures(self, *, are_final: bool) -> None:
        printed = None if imported("matplotlib.pyplot") is None else current_output()
        if printed is None or not printed.figures.open:
            return
        figures = [manager.canvas.figure for manager in printed.figures.open.values()]
        printed.figures.open.clear()
        self.has_figures = True
        self.trace.append((Event.FIGURES.value, figures if are_final else _as_it_is(figures)))


def _as_it_is(value: Any) -> Any:
    """Return a copy that later lines of the work do not change."""
    try:
        return copy.deepcopy(value)
    except Exception:  # noqa: BLE001  # It runs code of the value's class.
        return value
