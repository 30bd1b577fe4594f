"""Runs the stages and the rest of a loop on nodes. Stored workflows and cached results name what it defines.

The code of a cell only suggests that the items of a loop are independent. So a stage compares its inputs before and
after its call, and the rest compares each item with the one that the stages had. After a difference, the rest computes
all further items itself.
"""

from __future__ import annotations

import builtins
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import lru_cache
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple, NoReturn

from mpreg_lab import runtime
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.calling.seed_watch import SeedWatch
from mpreg_lab.engine.output import KNOWN_FAILURE, current_output, current_stopwatch
from mpreg_lab.errors import MpregError
from mpreg_lab.protocol.mpreg import raised
from mpreg_lab.step_context import current_step, is_in_step
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, fingerprint
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.cell_lines import LEFT_OUT
from mpreg_lab.workflow.record import Failure
from mpreg_lab.workflow.steps.blocks import LINKED_STAGES, PASSED_ON, STAGES, WHOLE, Missing, run_block, runs_block
from mpreg_lab.workflow.steps.notices import REPEATED_CALLS, Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import Turns, encode
from mpreg_lab.workflow.steps.wrappers import wrapper

from .copies import why_no_copy
from .excerpts import is_excerpt
from .items import NoItems
from .shared_inputs import SharedInputs

MOST_WAITING_BYTES = 300_000_000
"""How much the results on a machine may take that wait for the rest, although plain Python would drop each at once."""
_SLOW_S = 2.0


class Terms(NamedTuple):
    """What a stage must observe.

    Attributes:
        loop: Identifies its loop in the run.
        unchecked: The arguments that it may change, because it returns them or nothing else reads them.
        is_first: Whether it needs no other stage.
        is_counted: See MOST_WAITING_BYTES.
        can_decline: False: it has options, which the rest would not follow, or there is no rest.
        is_moved: Whether the notebook would make its calls, with the original objects, if the statement were whole.
        is_argument: Whether it must fail instead of declining. Only workflows that 1.2.0 has stored have that.
        shared: The variables that are the same for all items.
        reduces: Whether it only makes an excerpt of its argument, which changes nothing.
        generators: The global generators from which it must not draw: see `seeds`.
    """

    loop: str
    unchecked: tuple[str, ...]
    is_first: bool
    is_counted: bool
    can_decline: bool
    is_moved: bool = False
    shared: tuple[str, ...] = ()
    reduces: bool = False
    is_argument: bool = False
    generators: tuple[str, ...] = ()


@dataclass
class Hints:
    """Passes `Terms` to a stage. Because of the name of the attribute, they are not in its cache key."""

    mpreg_hints: Terms

    def needs_watch(self, argument: object) -> bool:
        """Return whether a node that watches the step must compare an argument, because the stage does not."""
        terms = self.mpreg_hints
        return not terms.can_decline or (argument in terms.unchecked and not terms.reduces)


@dataclass(frozen=True)
class Declined:
    """The result of a stage whose item is left to the rest.

    Attributes:
        affects_later: Whether the later items depend on this one, so that their results are of no use either.
    """

    reason: str
    affects_later: bool = False


class NeedsNotebookError(MpregError):
    """The calls of a stage must be made one after another, with the objects of the notebook."""


class NeedsOriginalError(NeedsNotebookError):
    """The call that takes the results of a stage would notice that it has copies."""


class NeedsSeedError(NeedsNotebookError):
    """A moved call has used a global generator that has a seed in the notebook."""


class Stop(BaseException):
    """Ends the rest at the first call of a stage that has no result."""


@dataclass
class _Progress:
    """What the stages of a loop have found in this process. A lost update only costs a call."""

    room_bytes: int
    declined: Declined | None = None
    draw: str = ""
    inputs: dict[CodeType, SharedInputs] = field(default_factory=dict)


@lru_cache(64)
def _progress_of(_run: str, _loop: str) -> _Progress:
    return _Progress(MOST_WAITING_BYTES // usable_processors())


@runs_block
def run_stage(body: FunctionType, output: str, /, **inputs: Any) -> Any:
    """Run a stage for one item, and return its result or `Declined`."""
    terms: Terms = inputs.pop(STAGES).mpreg_hints
    for value in inputs.values():
        if type(value) is Declined or _is_left_out(value):
            return value
    if not terms.generators or not is_in_step():
        return _run_item(body, output, terms, inputs)
    progress = _progress_of(current_step().run, terms.loop)
    if progress.draw:  # The notebook will make all calls.
        raise NeedsSeedError(progress.draw)
    try:
        with refusing_draws(terms.generators):
            return _run_item(body, output, terms, inputs)
    except NeedsSeedError as error:
        progress.draw = str(error)
        raise


@contextmanager
def refusing_draws(generators: Collection[str]) -> Iterator[None]:
    """Raise NeedsSeedError if the code in this context uses one of some global generators, even if it then fails."""
    if not generators:
        yield
        return
    watch = SeedWatch()
    copy_context().run(watch.start)  # The step's own watch keeps its context. To this one, a seed is then a draw.
    try:
        yield
    finally:
        watch.stop()
        is_interrupted = not isinstance(sys.exception(), Exception | None)
        if (drawn := watch.drawn.intersection(generators)) and not is_interrupted:
            raise NeedsSeedError(
                f"a call inside an argument has drawn from the generator of {min(drawn)}, whose seed only the "
                "notebook has. Run its cell again"
            )


@wrapper
def _run_item(body: FunctionType, output: str, terms: Terms, inputs: dict[str, Any]) -> Any:
    if terms.reduces or not terms.can_decline or not is_in_step():
        return _run_in_any_case(body, output, terms, inputs)
    result = _run_or_decline(body, output, terms, inputs)
    if terms.is_moved and type(result) is Declined and result.affects_later:
        raise NeedsNotebookError(result.reason)
    if terms.is_argument and type(result) is Declined:
        raise NeedsOriginalError(result.reason)
    return result


@wrapper  # Tracebacks begin after its frame.
def _run_in_any_case(body: FunctionType, output: str, terms: Terms, inputs: dict[str, Any]) -> Any:
    check = _begin_check(body, terms, inputs) if terms.is_moved and is_in_step() else None
    result = _run_timed(body, output, inputs)
    if check is not None and (changes := check.changes()):
        raise NeedsNotebookError(f"a call has changed {changes[0].name!r}")
    if type(result) is Missing:
        result.refuse("the result")
    return result


@wrapper
def _run_or_decline(body: FunctionType, output: str, terms: Terms, inputs: dict[str, Any]) -> Any:
    progress = _progress_of(current_step().run, terms.loop)
    if terms.is_first and progress.declined is not None:
        return progress.declined
    check = _begin_check(body, terms, inputs)
    try:
        result = _run_timed(body, output, inputs)
    except StopIteration:  # It ends a `map`, and is an error in other loops. The rest does either.
        progress.declined = Declined("a call has raised StopIteration", affects_later=True)
        return progress.declined
    if changes := check.changes():
        progress.declined = Declined(f"a call has changed {changes[0].name.strip('<>')!r}", affects_later=True)
        return progress.declined
    if reason := why_no_copy(result, (part.value for part in check.parts.found)):
        progress.declined = Declined(reason)
        return progress.declined
    if terms.is_counted:
        progress.room_bytes -= estimated_bytes(result)
        if progress.room_bytes < 0:
            progress.declined = Declined("the results of all items would take too much memory")
    return result


@wrapper
def _run_timed(body: FunctionType, outputs: str | tuple[str, ...], inputs: dict[str, Any]) -> Any:
    """Run the user's statements. What a stage or a rest does around them counts as overhead."""
    stopwatch = current_stopwatch()
    stopwatch.start()
    try:
        return run_block(body, outputs, **inputs)
    finally:
        stopwatch.stop()


def _begin_check(body: FunctionType, terms: Terms, inputs: dict[str, Any]) -> ChangeCheck:
    values = {name: value for name, value in (body.__globals__ | inputs).items() if can_change(value)}
    values = {name: value for name, value in values.items() if name not in terms.unchecked}
    known = _progress_of(current_step().run, terms.loop).inputs.setdefault(body.__code__, SharedInputs())
    return known.check(values, [name for name in terms.shared if name in values])


def can_change(value: object) -> bool:
    """Whether a check for changes must watch the value of a variable."""
    if type(value) is ModuleType:
        return not is_library(value.__name__)
    return type(value) not in CONSTANTS and value is not vars(builtins)


def computed(value: object, /, *_args: object, **_inputs: object) -> object:
    """Return a value that the notebook has computed in place of a step."""
    return value


def failed_again(failure: Failure, /, *_args: object, **_inputs: object) -> NoReturn:
    """Raise in place of a step that has already failed. See `kept_failures`."""
    error = raised(failure.type_name, failure.message)
    vars(error)[KNOWN_FAILURE] = failure
    raise error


def replay_name(number: int) -> str:
    """Return the variable in which the code of a rest finds the `Replay` of one of its loops."""
    return f"<replay {number}>"


@runs_block
def run_rest(body: FunctionType, outputs: str | tuple[str, ...], /, **inputs: Any) -> Any:
    """Run statements whose loops have stages."""
    inputs.pop(WHOLE, None)
    loops = inputs.pop(STAGES, None) or inputs.pop(LINKED_STAGES)
    if inputs.pop(PASSED_ON, False):
        _refuse_declined(loops)
    replays = {replay_name(number): Replay(number, **loop) for number, loop in enumerate(loops)}
    began_s = runtime.monotonic()
    try:
        return _without_excerpts(_run_timed(body, outputs, inputs | replays), outputs)
    except Stop:
        return None
    finally:
        for replay in replays.values():
            replay.end(is_slow=runtime.monotonic() - began_s > _SLOW_S)


def _refuse_declined(loops: Sequence[Mapping[str, Any]]) -> None:
    """Raise NeedsOriginalError if a rest would compute an item itself, only to pass on a copy of it."""
    for results in [results for loop in loops for results in loop["results"].values()]:
        for result in results:
            if type(result) is Declined:
                raise NeedsOriginalError(result.reason)


def _without_excerpts(result: Any, outputs: str | tuple[str, ...]) -> Any:
    """A loop that has shortened its own list ends before the last item, so its variables can have excerpts."""
    if isinstance(outputs, str):
        return Missing("part of a result") if is_excerpt(result) else result
    return {name: _without_excerpts(value, name) for name, value in result.items()}


class Replay:
    """Hands the results of the stages to one loop of the rest.

    Args:
        head: The beginning of the loop's code, for messages.
        items: See `list_items`. None stands for a value that is the result of a step.
        variables: The number of loop variables.
        compared: The positions of those that stages read.
        sizes: The number of variables in the result of each stage.
        results: By the index of a stage, its results for all items.
        last: The whole result of the last item, which stays in a variable, if `results` does not have it.
        stop: The position of an item and the index of a stage, at which to raise `Stop`.

    Attributes:
        is_ready: Whether the stages have computed the current item.
    """

    def __init__(
        self,
        number: int,
        head: str,
        items: Sequence[Any],
        variables: int,
        compared: Sequence[int],
        sizes: Sequence[int],
        results: Mapping[int, Sequence[Any]],
        last: Mapping[int, Any],
        stop: tuple[int, int] | None = None,
    ) -> None:
        self._number, self._head, self._items, self._compared = number, head, items, compared
        self._sizes, self._results, self._last, self._stop = sizes, results, last, stop
        # Before the loop, because the listed items can be the very objects that it changes.
        self._digests = [self._digest_of(item if variables > 1 else (item,)) for item in items]
        self._position = -1
        self._declined: Declined | None = None
        self._is_over = False
        self._computed = 0
        self._first_turn = 0
        self._mark = ""
        self.is_ready = False

    def enter(self, *values: Any) -> bool:
        """Go on to the next item, given its loop variables. Return False if it is left out."""
        self._position += 1
        was_ready, self.is_ready = self.is_ready, False
        if self._is_over or self._position >= len(self._items):
            return self._compute()
        results = [of_stage[self._position] for of_stage in self._results.values()]
        declined = [result for result in results if type(result) is Declined]
        if self._digest_of(values) != self._digests[self._position]:
            declined.append(Declined("its items were not the same as before the loop", affects_later=True))
        if declined:
            self._declined = declined[-1]
            self._is_over = any(each.affects_later for each in declined)
            return self._compute()
        self.is_ready = True
        if not was_ready:
            self._first_turn, self._mark = self._position * len(self._sizes), ""
        if any(map(_is_left_out, results)):
            self._show(len(self._sizes) - 1)
            return False
        return True

    def take(self, index: int) -> Any:
        """Return the result of a stage for the current item. A variable that no line reads gets no value."""
        if self._stop is not None and (self._position, index) >= self._stop:
            self._show(self._stop[1])
            raise Stop
        self._show(index)
        if index in self._last and self._position == len(self._items) - 1:
            return self._last[index]
        if index in self._results:
            return self._results[index][self._position]
        return Missing() if self._sizes[index] == 1 else (Missing(),) * self._sizes[index]

    def end(self, *, is_slow: bool) -> None:
        """Say so if the rest has computed items itself."""
        if (output := current_output()) is None:
            return
        if self._mark:  # A progress bar after the loop has erased the earlier marks.
            output.mark(self._mark, previous=self._mark)
        if self._declined is not None:
            text = (
                f"`{self._head}` has run {self._computed:,} of its items one after another, because "
                f"{self._declined.reason}. Some of their calls may have been made twice"
            )
        elif isinstance(self._items, NoItems) and is_slow:
            text = f"`{self._head}` has run its items one after another, because {self._items.reason}"
        else:
            return
        values = (self._head,) if self._declined is None else (self._head, REPEATED_CALLS)
        output.add_notice(Notice(NoticeKind.DECLINED_ITEMS, values, text))

    def _compute(self) -> bool:
        if self._stop is not None:
            raise Stop  # It only shows what the loop has done, and starts no further work.
        self._computed += 1
        return True

    def _digest_of(self, values: Sequence[Any]) -> list[bytes]:
        return [fingerprint(values[position]).digest for position in self._compared]

    def _show(self, index: int) -> None:
        """Give the output of the stages up to this one its place in the output of the rest."""
        if (output := current_output()) is not None:
            mark = encode(Turns(self._number, self._first_turn, self._position * len(self._sizes) + index))
            output.mark(mark, previous=self._mark)
            self._mark = mark


def _is_left_out(value: object) -> bool:
    return type(value) is str and value == LEFT_OUT
