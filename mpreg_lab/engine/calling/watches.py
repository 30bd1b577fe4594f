"""The table that says which watches each entrance gets, and the list of them that runs around a call or a batch.

An *entrance* is a way of submitting work. `cluster.submit(note, 1)` is a "call". On a node process, it gets the rows
that have this entrance and whose condition holds: all that need copies, and those for seeds and connections.

    watches = Watches(work, note, (1,), {})
    try:
        watches.before(context)
        result = context.run(watches.around(note), 1)
    finally:
        watches.close()
    watches.after_each(context, result)
    watches.after_last(context)

`invoke` does that for a single call, and `node/execution/batches.py` for a batch. Neither knows any single watch. See
`watch.py` for what a watch is.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextvars import Context
from functools import cache
from types import FunctionType
from typing import Any, Literal, NamedTuple

from mpreg_lab.workflow.review import WARNS
from mpreg_lab.workflow.steps.wrappers import user_function

from .changed_arguments import watch_arguments
from .changed_variables import is_of_module, watch_variables
from .copied_generators import watch_draws
from .copied_locks import watch_locks, watch_locks_in_arguments
from .ended_seeds import watch_ended_seeds
from .known_functions import known_of
from .loop_batches import is_checked
from .seeded_imports import watch_draws_after_imports
from .shared_connections import watch_connections
from .shared_generators import watch_seeding
from .step_watch import has_only_files, watch_files, watch_step
from .temporary_results import watch_temporary_results
from .watch import Called, Watch, Work

Entrance = Literal["call", "loop", "workflow cell", "parsed workflow", "parallel cell"]
"""The ways of submitting work, as far as a node tells them apart.

- "call": a future, `call`, a task of joblib, or a step of a `Workflow` that was built by hand.
- "loop": an item of `parallel_map`, `map` or `apply`.
- "workflow cell": a step of `%%mpreg_workflow`. A stage that compares its inputs itself counts as a call or a loop.
- "parsed workflow": the same for `parse_workflow`, which has no cell that could act on a changed variable.
- "parallel cell": a batch of `%%mpreg_parallel`, whose work finds its own changes: see `parallel_loops/worker`.
"""

Condition = Literal["always", "copies", "no seed", "sync", "async"]
"""When a row applies.

- "copies": the variables of the function are copies, as in a node process.
- "no seed": the calls do not have the global random generators to themselves, as sync calls with `seed=` do.
- "sync", "async": the kind of function. Async calls share one thread, so they can share a connection too.
"""


class Row(NamedTuple):
    """A watch, and the work that gets it."""

    make: Callable[[Work, Called], Watch | None]
    entrances: tuple[Entrance, ...]
    condition: Condition


_MOST: tuple[Entrance, ...] = ("call", "loop", "workflow cell", "parsed workflow")

TABLE = (
    Row(watch_draws, _MOST, "copies"),
    # These three are closed in this order: the first two read the generators, and the last two may renew them.
    Row(watch_ended_seeds, _MOST, "no seed"),
    Row(watch_step, ("workflow cell", "parsed workflow"), "always"),
    Row(watch_seeding, _MOST, "no seed"),
    Row(watch_variables, ("call", "loop", "parsed workflow"), "copies"),
    Row(watch_draws_after_imports, _MOST, "copies"),
    Row(watch_temporary_results, _MOST, "copies"),
    Row(watch_locks, _MOST, "copies"),
    Row(watch_locks_in_arguments, _MOST, "async"),
    Row(watch_arguments, ("loop", "parallel cell"), "always"),
    Row(watch_files, ("loop", "parallel cell"), "always"),
    # Last, because nothing would release its connections if a later row raised.
    Row(watch_connections, (*_MOST, "parallel cell"), "sync"),
)
"""All watches. They are made, begun, checked and closed in this order."""


def entrance_of(work: Work, function: Any) -> Entrance:
    """Return the way in which some work was submitted."""
    if is_checked(function):
        return "parallel cell"
    if work.asked and not has_only_files(work.asked):
        return "parsed workflow" if WARNS in work.asked else "workflow cell"
    return "loop" if work.is_of_loop or work.asked else "call"


@cache
def rows_for(entrance: Entrance, has_copies: bool, has_seed: bool, is_async: bool) -> tuple[Row, ...]:
    """Return the rows of the table that apply to some work."""
    holds: dict[Condition, bool] = {
        "always": True,
        "copies": has_copies,
        "no seed": is_async or not has_seed,
        "sync": not is_async,
        "async": is_async,
    }
    return tuple([row for row in TABLE if entrance in row.entrances and holds[row.condition]])


class Watches:
    """The watches of a call or a batch. Create it when the function has its arguments. `close` must follow in any case.

    The methods are those of `Watch`, and take the context of the step.

    Args:
        function: The function of the user.
        args, kwargs: See `Called`.
    """

    __slots__ = ("_watches",)

    def __init__(
        self, work: Work, function: Any, args: Sequence[Any], kwargs: Mapping[str, Any], is_async: bool = False
    ) -> None:
        has_copies = work.copies == "all" or (work.copies == "sent" and _is_copy(user_function(function)))
        called = Called(function, known_of(function), args, kwargs, is_async)
        self._watches: list[Watch] = []
        for row in rows_for(entrance_of(work, function), has_copies, work.has_seed, is_async):
            watch = row.make(work, called)
            if watch is not None:
                self._watches.append(watch)

    @property
    def checks_each(self) -> bool:
        """Whether `after_each` does anything. Usually it does not, and the items of a batch need not call it."""
        return any(type(watch).after_each is not Watch.after_each for watch in self._watches)

    def before(self, context: Context | None) -> None:
        """Begin. None stands for the current context."""
        for watch in self._watches:
            if context is None:
                watch.before()
            else:
                context.run(watch.before)

    def around(self, function: Callable[..., Any]) -> Callable[..., Any]:
        for watch in self._watches:
            function = watch.around(function)
        return function

    def after_each(self, context: Context, result: Any) -> None:
        for watch in self._watches:
            context.run(watch.after_each, result)

    def after_last(self, context: Context) -> None:
        for watch in self._watches:
            context.run(watch.after_last)

    def close(self) -> None:
        for watch in self._watches:
            watch.close()


def _is_copy(function: Any) -> bool:
    return type(function) is FunctionType and not is_of_module(function.__globals__)
