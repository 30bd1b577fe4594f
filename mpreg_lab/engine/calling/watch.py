"""The interface of the watches: observers that report where a call on a node has differed from plain Python.

In plain Python, this loop fills `seen`:

    seen = []
    def note(item):
        seen.append(item)
    for item in items:
        note(item)

In a node process, `note` appends to a copy of `seen`, and the list of the notebook stays empty. The node cannot prevent
that, but it can tell. A watch notes some state before the call, compares it afterwards, and warns.

Each watch has a function that takes a `Work` and a `Called`, and returns a `Watch`. It returns None if there is nothing
to watch, which is the usual case and keeps brief calls brief. A watch lasts for one call, or for the calls of a batch:

    watch = watch_variables(work, called)
    watch.before()
    function = watch.around(function)
    for item in batch:
        watch.after_each(function(item))
    watch.after_last()
    watch.close()

To add a watch, write such a function, and give it a row in the table of `watches.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

import msgspec

from mpreg_lab.protocol.messages import LeftSeeds
from mpreg_lab.types import RunId, StepName
from mpreg_lab.workflow.steps.blocks import body_of

from .known_functions import Known
from .ownership import Ownership

Copies = Literal["none", "sent", "all"]
"""Which variables of a function are copies of the program's. "sent": the node has the modules of the program."""

FAILED: Any = object()
"""Stands for the result of a call that has raised."""


class SeedsOfWork(msgspec.Struct):
    """What a node and the watches of a call or a batch tell each other about the seeds of global random generators.

    Attributes:
        earlier: See `Call.earlier_seeds`.
        is_in_cell: Whether it is a line of a cell, which has its own warnings about the seeds that it sets.
        left: See `CallReturned.seeds`.
    """

    earlier: Mapping[str, StepName] | None
    is_item: bool
    is_in_cell: bool
    left: LeftSeeds | None = None


class Work(msgspec.Struct):
    """How a call or a batch was submitted, and where it runs.

    Attributes:
        step: The step of the first call.
        asked: What the entrance has asked the node to observe: see `Call.watched`.
        has_seed: Whether it has `seed=`.
        is_of_loop: Whether it belongs to a loop such as `map`.
        has_function_of_loop: Whether its function has come with that loop, whose items then share what it binds.
        seeds: None: seeds do not end with their work in this process.
        originals: Returns the function and the arguments of which the call has copies. None: they are not compared.
        is_first: Whether it is the first call of its run.
        is_for_steps: Whether its node keeps the result for the other steps of a workflow.
    """

    run: RunId
    step: StepName
    copies: Copies = "none"
    asked: tuple[str, ...] = ()
    has_seed: bool = False
    is_of_loop: bool = False
    has_function_of_loop: bool = False
    seeds: SeedsOfWork | None = None
    ownership: Ownership | None = None
    originals: Callable[[], tuple[Any, Sequence[Any]]] | None = None
    is_first: bool = False
    is_for_steps: bool = False


class Called(msgspec.Struct):
    """The function of the user. A watch must not keep this object, or a result that is an argument would be copied.

    Attributes:
        known: What watches have found out about the function in earlier calls.
        args, kwargs: The arguments of a single call. Empty for a batch.
    """

    function: Any
    known: Known
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    is_async: bool

    def run_with_equal_copies(self, work: Work) -> RunId | None:
        """Return the run if all its copies of the function have the same variables, as those of a cell's line do."""
        return None if body_of(self.function) is None else work.run


class Watch:
    """Observes one call, or the calls of a batch. A subclass overrides the methods that it needs.

    `before` and the two checks run in the context of a step, whose output then has their warnings.
    """

    __slots__ = ()

    def before(self) -> None:
        """Begin, right before the first call."""

    def around(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return what to call in place of a function. Only for a watch that needs the arguments of each call."""
        return function

    def after_each(self, result: Any) -> None:
        """Check a call that has returned, or a single call that has `FAILED`. Each item of a loop pays for this."""

    def after_last(self) -> None:
        """Check all calls so far. A batch also does so after each failure, which can end it."""

    def close(self) -> None:
        """Release what the watch holds, however the calls have ended. The checks of a single call come after this."""
