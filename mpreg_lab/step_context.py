"""The context of the step that the current thread or task runs, and the release of its slot while it waits."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Protocol
from weakref import WeakKeyDictionary

from mpreg_lab import runtime
from mpreg_lab.errors import NoStepError
from mpreg_lab.types import NodeName, RunId, StepName


class Reports(Protocol):
    """Receives the progress of a step.

    Attributes:
        place: The PerNodeValues of the node, `Call.key` and `Call.submitted`. None: the step runs on no node.
    """

    place: Any

    def report(self, share: float | None, text: str, *, is_set_up: bool = False) -> None:
        """Store the latest progress."""


@dataclass(frozen=True, slots=True)
class CurrentStep:
    """The step that is calling a function.

    Attributes:
        run: The id of the run.
        step: The name of the step in the workflow.
        attempt: The number of the attempt, from 1.
        node: The name of the node that runs the step.
        seed: With `seed=`, a number below 2**32 for the function's own generators, which no other item of the loop
            has. Otherwise None.
    """

    run: RunId
    step: StepName
    attempt: int
    node: NodeName
    seed: int | None = field(default=None, repr=False)

    @property
    def key(self) -> str:
        """A key that is the same for all attempts of a step, and differs between steps and runs.

        Store it together with the effect of the function. A retry can then detect that the work has already been done.
        """
        return f"{self.run}/{self.step}"

    def progress(self, share: float | None = None, text: str = "") -> None:
        """Report the progress of the function that calls this method. Live views show it.

        Args:
            share: The completed share of the work, from 0 to 1. None: unknown.
            text: A short text, such as "fold 3 of 5".
        """
        if share is not None and not 0 <= share <= 1:
            raise ValueError(f"the share must be between 0 and 1, not {share!r:.40}")
        now = _now.get()
        if now is not None and now[4] is not None:
            now[4].report(None if share is None else float(share), str(text))


# Use a plain tuple, because the context is set for every step but rarely read.
_now: ContextVar[tuple[RunId, StepName, int, NodeName, Reports | None] | None] = ContextVar("mpreg_step", default=None)
_seed: ContextVar[tuple[object, int, Iterator[int]] | None] = ContextVar("mpreg_seed", default=None)
"""The value of `_now` for the last step that had a seed, that seed, and a counter of its loops. Steps without one need
not reset it."""


def current_step() -> CurrentStep:
    """Return the current step. Works in threads and coroutines of a node, and in tasks that they start.

    Raises:
        NoStepError: If the function was not called by a step.
    """
    now = _now.get()
    if now is None:
        raise NoStepError(
            "current_step() was called outside a step. Call the function through a cluster: cluster.call('name', ...)"
        )
    given = _seed.get()
    return CurrentStep(*now[:4], given[1] if given is not None and given[0] is now else None)


def give_seed(seed: int) -> None:
    """Set `CurrentStep.seed` for the current step."""
    _seed.set((_now.get(), seed, itertools.count()))


def next_inner_loop() -> tuple[int, int] | None:
    """Count a loop that the current step begins. Return the step's seed and the loop's number. None: it has no seed."""
    given = _seed.get()
    if given is None or given[0] is not _now.get():
        return None
    return given[1], next(given[2])


def has_seed() -> bool:
    """Return whether the current thread or task runs a step with a seed."""
    given = _seed.get()
    return given is not None and given[0] is _now.get()


def report_set_up(function: str) -> None:
    """Report that the current step builds the value of a function with `per_node`, or waits for it."""
    now = _now.get()
    if now is not None and now[4] is not None:
        now[4].report(None, f"set-up of {function}()", is_set_up=True)


def is_in_step() -> bool:
    """Return whether the current thread or task runs a step."""
    return _now.get() is not None


def enter_step(run: RunId, step: StepName, attempt: int, node: NodeName, reports: Reports | None = None) -> None:
    """Set the step of the current thread or task. Called before each function call.

    Args:
        reports: Receives the progress that the function reports. None: it is discarded.
    """
    _now.set((run, step, attempt, node, reports))


def call_as_step(step: tuple[RunId, StepName, int, NodeName, int | None], function: Callable[[], Any]) -> Any:
    """Call a function for a step on a thread that belongs to no node. The tuple has the fields of CurrentStep."""
    token = _now.set((*step[:4], None))
    if step[4] is not None:
        give_seed(step[4])
    try:
        return function()
    finally:
        _now.reset(token)


set_step = _now.set
"""Same as `enter_step`, with its five arguments as a tuple. It runs no Python code."""


def place_of_step() -> tuple[tuple[RunId, StepName, int], Any] | None:
    """Return the current attempt, and its `Reports.place`. None if there is no such place."""
    now = _now.get()
    return None if now is None or now[4] is None or now[4].place is None else (now[:3], now[4].place)


def leave_step() -> None:
    """Clear the step of the current thread or task."""
    _now.set(None)


class Cancellable(Protocol):
    """A call or a run."""

    def cancel(self) -> object:
        """Cancel it, unless it has ended."""


_started: WeakKeyDictionary[Cancellable, tuple[RunId, StepName, int]] = WeakKeyDictionary()
"""The calls and runs that functions have started, with the attempt of the step that called the function."""
_started_lock = runtime.Lock()


def cancel_with_step(work: Cancellable) -> None:
    """Cancel a call or run if the current step is cancelled. Does nothing outside a step."""
    if (now := _now.get()) is not None:
        with _started_lock:
            _started[work] = now[:3]


def cancel_started(run: RunId, step: StepName, attempt: int) -> None:
    """Cancel the calls and runs that the function of a step has started."""
    with _started_lock:
        found = [work for work, by in _started.items() if by == (run, step, attempt)]
    for work in found:
        work.cancel()


Lend = Callable[[], Callable[[], object]]
_LEND = "mpreg_lend"
"""The attribute of a thread. A thread-local object of this module would always belong to the default runtime."""
_LENT = "mpreg_lent"
"""The attribute of a thread that has the Lend which is in effect."""


def lend_while_waiting(lend: Lend | None) -> Lend | None:
    """Register a callback that releases the slot of the calling thread while it waits for other steps.

    `lend()` is called when the wait begins. It returns a function, which is called when the wait ends. Without this, a
    cluster would deadlock if all slots waited for other steps. None removes the callback.

    Returns:
        The callback that it replaces.
    """
    attributes = vars(runtime.current_thread())
    replaced: Lend | None = attributes.get(_LEND)
    attributes[_LEND] = lend
    return replaced


class release_slot:  # noqa: N801  # used like a function: with release_slot(): ...
    """Releases the slot of the current thread for the duration of the context. An inner one has no effect."""

    def __enter__(self) -> None:
        self._thread = vars(runtime.current_thread())
        self._take_back: Callable[[], object] | None = None
        lend: Lend | None = self._thread.get(_LEND)
        if lend is not None and self._thread.get(_LENT) is not lend:
            self._take_back = lend()
            self._thread[_LENT] = lend

    def __exit__(self, *_: object) -> None:
        if self._take_back is not None:
            self._thread.pop(_LENT, None)
            self._take_back()
