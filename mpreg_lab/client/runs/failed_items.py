"""What the exception of a loop offers: the item that has failed, a debugger for it, and the results so far.

Notes carry these. Attributes would be pickled with the exception, and could clash with those of the user's class.
The notes of a loop do not keep its run alive, because the run keeps the exception, and the cycle would hold all items.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Self, TypeVar

from mpreg_lab.client.blocking import NoteOfStep, hide_internal_frames
from mpreg_lab.errors import DebugError
from mpreg_lab.values.packing.error_pickling import notes_of
from mpreg_lab.view.formats.values import item_text, masked_args, with_item_first
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.steps.keywords import written_kwargs
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.wrappers import contents_of

if TYPE_CHECKING:
    from mpreg_lab.client.debug import StepCall

_FEW = 8


class _Note(str):
    """A note with a function that provides what it offers. Copies and pickles are plain text."""

    __slots__ = ("get",)
    get: Callable[[], Any]

    def __new__(cls, text: str, get: Callable[[], Any]) -> Self:
        note = super().__new__(cls, text)
        note.get = get
        return note

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return str, (str(self),)


class ItemNote(_Note):
    """Shows the arguments of a call. `get` returns the first one in short."""

    __slots__ = ()


class DebugNote(_Note, NoteOfStep):
    """`get` returns the call that has failed."""

    __slots__ = ()


class ResultsNote(_Note):
    """`get` returns the results that the loop has finished."""

    __slots__ = ()


N = TypeVar("N", bound=_Note)


class LoopFailure:
    """The exception that has ended a loop. While the newest one exists, `debug` and `results_so_far` find it."""

    newest: ClassVar[weakref.ref[LoopFailure] | None] = None

    def __init__(self, error: BaseException) -> None:
        self.error = error
        self._shown_before = _mark_of(_last_shown())
        LoopFailure.newest = weakref.ref(self)

    @property
    def was_caught(self) -> bool:
        """Whether no exception has been shown since, so that the program must have handled this one."""
        return _mark_of(_last_shown()) == self._shown_before


def _mark_of(error: BaseException | None) -> object:
    """Tell an exception from later ones, without keeping the variables of its frames alive."""
    return None if error is None else (id(error), id(error.__traceback__), type(error))


def _last_shown() -> BaseException | None:
    return getattr(sys, "last_value", None)


def item_note(step: Step) -> ItemNote | None:
    """Return the note that shows the arguments of a step. None: it has none."""
    args: Sequence[Any] = step.args
    if step.function == SENT_FUNCTION:
        function, *args = args
        if not args and not isinstance(function, partial) and hasattr(type(function), "wrapped"):
            args = contents_of(function)[1:]
        args = masked_args(function, tuple(args))
    kwargs = list(written_kwargs(step.kwargs))
    texts = [item_text(value) for value in with_item_first(args[:_FEW])]
    texts += [f"{name}={item_text(Mask().argument(value, name))}" for name, value in kwargs[:_FEW]]
    if not texts:
        return None
    if len(args) > _FEW or len(kwargs) > _FEW:
        texts.append("...")
    title = "the item" if len(texts) == 1 else "the arguments"
    return ItemNote(f"{title}: {', '.join(texts)}", partial(str, texts[0]))


def debug_note(call: Callable[[], StepCall]) -> DebugNote:
    """Return the note that says how to debug a call."""
    return DebugNote("to debug it with its variables: import mpreg_lab; mpreg_lab.debug()", call)


def results_note(results: Callable[[], Any]) -> ResultsNote:
    """Return the note that says how to get the results of a loop that has ended early."""
    return ResultsNote("to get the results that are finished: import mpreg_lab; mpreg_lab.results_so_far()", results)


def set_note(error: BaseException, note: _Note) -> None:
    """Add a note, in place of those with its text. An inner loop may have left one, of which only the text arrives."""
    others = [other for other in notes_of(error) if other != note]
    BaseException.__setattr__(error, "__notes__", [*others, note])


def note_of(error: BaseException | None, kind: type[N]) -> tuple[N, Any] | None:
    """Return the last note of a kind, with its exception: this one, or else one of its group or its causes."""
    todo = [error]
    seen = set()
    for each in todo:
        if each is None or id(each) in seen:
            continue
        seen.add(id(each))
        for note in reversed(notes_of(each)):
            if isinstance(note, kind):
                return note, each
        if isinstance(each, BaseExceptionGroup):
            todo += each.exceptions
        todo += (each.__cause__, each.__context__)
    return None


@hide_internal_frames
def debug(error: BaseException | None = None, *, from_start: bool = False) -> None:
    """Call the function of a failed item again, in this process, and start the debugger where it raises.

    Args:
        error: The exception of the item. None: the one that is being handled, or else that of the last failed loop.
        from_start: Whether to stop at the first line of the function instead.

    Raises:
        DebugError: If the exception is not that of an item.
    """
    note, raised = _offered(error, DebugNote, "debug", "an item of a loop")
    call = replace(note.get(), exception=raised)
    copy_context().run(call.debug, from_start=from_start)  # The wrappers of functions set variables for their step.


@hide_internal_frames
def results_so_far(error: BaseException | Iterator[Any] | None = None) -> Any:
    """Return the results that `parallel_map`, `map` or `apply` had when an exception or an interrupt ended it.

    Args:
        error: That exception, or what `map` has returned, also while its calls go on.
            None: the one that is being handled, or else that of the last failed loop.

    Returns:
        A dict of results by the positions of their items. For `apply`, a Series with the labels of the items.

    Raises:
        DebugError: If the exception has not ended such a loop.
    """
    if (so_far := getattr(error, "_so_far", None)) is not None:
        return so_far()
    if not isinstance(error, BaseException | None):
        wanted = "an exception or no argument, or the result of cluster.map"
        raise DebugError(f"results_so_far() needs {wanted}, not {type(error).__name__}")
    note, _ = _offered(error, ResultsNote, "results_so_far", "an item of parallel_map, map or apply")
    return note.get()


def _offered(error: BaseException | None, kind: type[N], function: str, source: str) -> tuple[N, Any]:
    if not isinstance(error, BaseException | None):
        raise DebugError(f"{function}() needs an exception or no argument, not {type(error).__name__}")
    errors = _recent_errors() if error is None else [error]
    for each in errors:
        if (offer := note_of(each, kind)) is not None:
            return offer
    found = f"this {type(errors[0]).__name__} was raised by other code" if errors else "there is none"
    advice = f". If you have caught such an exception, pass it: {function}(error)" if error is None else ""
    raise DebugError(f"{function}() needs the exception of {source}, but {found}{advice}")


def _recent_errors() -> list[BaseException]:
    errors = [sys.exception(), _last_shown()]
    if LoopFailure.newest is not None and (failure := LoopFailure.newest()) is not None:
        # An earlier loop must not answer for this one, if this one lacks the note.
        if failure.error is errors[0]:
            return [failure.error]
        errors.append(failure.error)
    return [error for error in errors if error is not None]
