"""Warn where the copies of its arguments make a step behave differently than in plain Python."""

from __future__ import annotations

import hashlib
import pickle
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache, partial
from types import CodeType, FunctionType
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.values.inspection.bytecode import instructions
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind, is_repeat
from mpreg_lab.workflow.steps.output_codec import without_notices
from mpreg_lab.workflow.steps.wrappers import contents_of, layers_of, user_function

from .class_rules import rules_of
from .copying import IMMUTABLE, StepMemo, are_immutable
from .reducers import CopyWarning, attributes_of, restored_generators
from .step_warnings import issuing, warn_of_step

OWN_GENERATOR = (
    "seed= does not change that, but it gives each item a number for a generator that the function creates: "
    "np.random.default_rng(mpreg_lab.current_step().seed)"
)
"""The remedy for copies of a generator. It holds whether or not the loop has a seed."""

OF_ARGUMENTS = "state "
"""Begins the name of a generator in the arguments."""

UNLESS_DISTINCT = "?"
"""Ends such a name if it counts as one generator, unless the caller has seen several with that state."""

note_draw: Callable[[str], None] = lambda _: None  # noqa: E731  # `engine.calling.copied_generators` replaces it.
"""Adds the name of a generator to the findings of the current step. Its caller raises if another step has it too."""

has_program = True
"""False in a process that only runs steps."""

_Arguments = tuple[Any, dict[str, Any]]


def received(make: Callable[..., _Arguments], *given: Any, finds_markers: bool = True) -> _Arguments:
    """Return the arguments of the current step, and note what `check_arguments` needs to know about them.

    Args:
        make: Copies or loads the arguments. It is called with a memo and the other values.
        finds_markers: Can be false unless the function `compares_with_markers`.
    """
    memo = StepMemo()
    generators: list[Any] = []
    token = restored_generators.set(generators)
    try:
        args, kwargs = make(memo, *given)
    finally:
        restored_generators.reset(token)
    if memo.uncopied:
        if not has_program:  # The first step that receives such a value has it to itself.
            memo.uncopied = tuple([each for each in memo.uncopied if not _is_new(each[0], _received)])
        warn_of_uncopied(memo)
    markers = _markers_in((*args, *kwargs.values()), memo) if finds_markers else []
    if generators or markers:
        states = [(generator, generator_state(generator)) for generator in generators]
        _watched.set(_Watched(states, markers, memo.bound_generators))
    return args, kwargs


def _markers_in(values: tuple[Any, ...], memo: StepMemo) -> list[tuple[Any, Any]]:
    if values and type(values[0]) is partial:  # It may be the function of the step.
        values += tuple([value for layer in layers_of(values[0]) for value in contents_of(layer)[1:]])
    return [
        (value, state)
        for value in values
        if type(value) not in _NO_MARKERS
        and memo.get(id(value)) is not value
        and (state := _marker_state(value)) is not None
    ]


def warn_of_uncopied(memo: StepMemo) -> None:
    """Warn about the values that a step shares with others because they cannot be copied, once for each."""
    for value, reason in memo.uncopied:
        warn_once(
            value,
            f"a value of type {type(value).__qualname__} cannot be copied ({reason}), so steps share it with each "
            "other and with the program. If they modify it, create it in the function instead. "
            "If it is meant to be shared, as a client is, give the loop share_values=True",
        )


def warn_once(value: Any, text: str) -> None:
    """Warn about an object that steps share, unless there was a warning about it before."""
    if _is_new(value, _warned):
        warn_of_step(NoticeKind.SHARED_VALUE, (type(value).__qualname__,), text, CopyWarning)


def check_arguments(function: Callable[..., Any], run: str, step: str) -> None:
    """Warn if a step has repeated the random numbers of another, or has compared a copy with its original.

    Call it when the function has ended in any way, in the context in which `received` was called.
    """
    watched = _watched.get()
    if watched is None:
        return
    _watched.set(None)
    for position, (generator, before) in enumerate(watched.generators):
        if generator_state(generator) == before:
            continue
        note_draw("their function or its arguments" if position < watched.bound_generators else _name_of_state(before))
        if position < watched.bound_generators or _first(run, before, step) != step:
            warn_of_repeats(function, run)
    if watched.markers and type(function := user_function(function)) is FunctionType:
        for name in _compared_names(function.__code__):
            marker = function.__globals__.get(name)
            copies = [(type(value), state) for value, state in watched.markers if value is not marker]
            if (type(marker), _marker_state(marker)) in copies and _is_first(run, name):
                warn_of_step(
                    NoticeKind.COMPARED_COPY,
                    (function.__qualname__, name),
                    f"{function.__name__}() compares a value with the object {name}, but its argument is a copy, "
                    "which is a different object. Use a member of an Enum, a string or None as the marker",
                    CopyWarning,
                    function,
                )


def compares_with_markers(function: Callable[..., Any]) -> bool:
    """Whether `check_arguments` could find that a function has compared a copy with its original."""
    function = user_function(function)
    if type(function) is not FunctionType:
        return False
    markers = map(function.__globals__.get, _compared_names(function.__code__))
    return any(_marker_state(marker) is not None for marker in markers)


def generators_in_arguments() -> list[Any]:
    """Return the random generators that were copied for the current step alone."""
    watched = _watched.get()
    return [] if watched is None else [generator for generator, _ in watched.generators]


def has_warned_of_any_draws(run: str) -> bool:
    """Return whether nodes in this process have warned of repeated draws in a run."""
    return (run, hash("random")) in _seen


def warn_of_repeats(function: Any, run: str) -> None:
    """Warn that steps have drawn from their own copies of one generator, once for each function in a run."""
    if _is_first(run, ("random", identity_of(function))):
        _first(run, "random", True)
        _warn_of_random(
            function,
            f"several steps of {_name_of(function)}() have drawn the same random numbers, because each has a copy of a "
            "random generator in its arguments or in the object that it calls. "
            f"{OWN_GENERATOR}. Or pass each step its own: rng.spawn(n)",
        )


def name_in_variable(variable: str, position: int) -> str:
    """Return what `note_draw` receives for one of the generators in a variable. Messages show the first line."""
    return f"{variable!r}\n{position}" if position else repr(variable)


def warn_of_draws(function: Any, run: str, variable: str, position: int = 0) -> None:
    """Like `warn_of_repeats`, for a generator that the steps of a node share."""
    note_draw(name_in_variable(variable, position))
    if _is_first(run, ("random", identity_of(function))):
        _first(run, "random", True)
        _warn_of_random(
            function,
            f"{_name_of(function)}() {_DRAWS_FROM} {variable!r}. Each node has a copy of it, so "
            f"steps can draw the same random numbers. {OWN_GENERATOR}",
        )


def unwrapped(function: Any) -> Any:
    """Return the user's function, or its class if it is an object that can be called."""
    function = user_function(function)
    return function if type(function) is FunctionType or isinstance(function, type) else type(function)


def identity_of(function: Any) -> Hashable:
    """Return a value that is equal for the copies of a function that calls bring with them."""
    function = unwrapped(function)
    if type(function) is not FunctionType:
        return id(function)
    code = function.__code__
    return code.co_filename, code.co_firstlineno, code.co_code, code.co_names, code.co_freevars


def _name_of(function: Any) -> str:
    return str(unwrapped(function).__qualname__)


def warn_again(printed: str, notes: set[str] | None = None) -> str:
    """Issue the warnings in the output of a step at the user's line, where filters apply. Return the rest.

    Args:
        notes: What other steps of the run have printed. Warnings are added, and not repeated. None: Python leaves out
            those that the same line has caused before.
    """

    def warn(notice: Notice) -> bool:
        if notice.category != CopyWarning.__name__:
            return False
        if notes and notice.kind == NoticeKind.REPEATED_DRAWS and _is_announced(notice, notes):
            return True
        if notes is None or not is_repeat(notice, notes):
            with issuing(notice):
                warn_caller(notice.text, CopyWarning, repeats=notes is not None)
        return True

    return without_notices(printed, warn)


_DRAWS_FROM = "draws from a random generator in"
_notes_of_loop: ContextVar[set[str] | None] = ContextVar("mpreg_notes_of_loop", default=None)


@contextmanager
def noting_generators(notes: set[str]) -> Iterator[None]:
    """Add the generators of which the program warns meanwhile to notes, so that `warn_again` does not repeat that."""
    token = _notes_of_loop.set(notes)
    try:
        yield
    finally:
        _notes_of_loop.reset(token)


def note_generator(variable: str) -> None:
    """See `noting_generators`."""
    if (notes := _notes_of_loop.get()) is not None:
        notes.add(f"{_DRAWS_FROM} {variable!r}")


def _is_announced(notice: Notice, notes: set[str]) -> bool:
    return any(note.startswith(_DRAWS_FROM) and note in notice.text for note in notes)


def _warn_of_random(function: Any, text: str) -> None:
    warn_of_step(NoticeKind.REPEATED_DRAWS, (_name_of(function),), text, CopyWarning, unwrapped(function))


class _Watched(NamedTuple):
    generators: list[tuple[Any, bytes]]
    """Each with its state before the step."""
    markers: list[tuple[Any, Any]]
    """Each with its attributes."""
    bound_generators: int


_watched: ContextVar[_Watched | None] = ContextVar("mpreg_watched", default=None)
_warned: WeakValueDictionary[int, Any] = WeakValueDictionary()
_received: WeakValueDictionary[int, Any] = WeakValueDictionary()
_seen: OrderedDict[tuple[str, int], object] = OrderedDict()
_MOST_SEEN = 10_000
_NO_MARKERS = IMMUTABLE | {list, dict, tuple}


def _first(run: str, subject: object, answer: object) -> object:
    """Return the first answer that was given for a subject in this run."""
    if len(_seen) > _MOST_SEEN:
        _seen.popitem(last=False)
    return _seen.setdefault((run, hash(subject)), answer)


def _is_first(run: str, subject: object) -> bool:
    answer = object()
    return _first(run, subject, answer) is answer


def _is_new(value: Any, known: WeakValueDictionary[int, Any]) -> bool:
    if not type(value).__weakrefoffset__:
        return _is_first("", (type(value), id(value), id(known)))
    is_new = id(value) not in known
    known[id(value)] = value
    return is_new


def generator_state(generator: Any) -> bytes:
    """Return bytes that change when a random generator draws."""
    read = rules_of(type(generator)).generator_state
    try:
        return pickle.dumps(generator.__reduce__()[2] if read is None else read(generator))
    except Exception:  # noqa: BLE001 - runs code of a subclass, which may have no state that can be copied
        return b""


def name_of_state(generator: Any) -> str:
    """Return what `note_draw` receives if a step draws from its copy of an argument."""
    part = getattr(generator, "bit_generator", generator)  # A node restores the part of NumPy's that has the state.
    return _name_of_state(generator_state(part))


def _name_of_state(state: bytes) -> str:
    return OF_ARGUMENTS + hashlib.blake2b(state, digest_size=8).hexdigest()


def _marker_state(value: Any) -> Any:
    """Return the attributes of an object that is only equal to itself, if they are constants. Otherwise None."""
    kind: Any = type(value)
    if kind in IMMUTABLE or kind.__eq__ is not object.__eq__ or kind.__reduce_ex__ is not object.__reduce_ex__:
        return None
    if kind.__reduce__ is not object.__reduce__ or issubclass(kind, type):
        return None
    named, slots = attributes_of(value)
    return (named, slots) if are_immutable((named | slots).values()) else None


@lru_cache(1024)
def _compared_names(code: CodeType) -> set[str]:
    """Return the global variables that are an operand of `is` or `==`."""
    found = set()
    steps = instructions(code)
    for i, step in enumerate(steps):
        if step.opname == "IS_OP" or (step.opname == "COMPARE_OP" and step.argval in ("==", "!=")):
            last, other = steps[i - 1], steps[i - 2]
            operands = (last, other) if last.opname in ("LOAD_FAST", "LOAD_DEREF") else (last,)
            found |= {operand.argval for operand in operands if operand.opname == "LOAD_GLOBAL"}
    return found
