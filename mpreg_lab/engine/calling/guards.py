"""The one list of what is watched while a function runs, around a single call or around the calls of a batch."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any, Literal

from mpreg_lab.types import RunId, StepName
from mpreg_lab.workflow.steps.blocks import body_of
from mpreg_lab.workflow.steps.wrappers import user_function

from .changed_variables import is_of_module, watch_variables
from .copied_generators import watch_draws
from .copied_locks import watch_locks
from .ended_seeds import EndedSeeds, SeedsOfWork, watch_ended_seeds
from .fresh_generators import end_seeds
from .generators import begin_seeding, end_seeding, seeding_of
from .known_functions import known_of
from .seed_watch import SeedWatch
from .seeded_imports import watch_draws_after_imports
from .shared_connections import use_connections

Copies = Literal["none", "sent", "all", "announced"]
"""Which variables of a function are copies of the program's. "sent": the node has the modules of the program.
"announced": all, and the notebook has warned of the generators among them when it first sent the function."""

CHECKS_ITSELF = "_mpreg_checks_itself"
"""The attribute that marks such a function as `is_checked` finds."""


class Guards:
    """Warns where calls of a function on this thread differ from plain Python. `end` must follow in any case.

    Create it when the function has its arguments. Call `begin` and the checks in the context of a step, whose output
    then has the warnings. The checks are usually None, so that the items of a batch pay nothing.

    Args:
        takes_turns: Whether the calls have the global generators to themselves, as with `seed=`.
        is_async: Whether all calls share one thread, so that they can share a connection too.
        seeds: None: seeds do not end with their work in this process.

    Attributes:
        after_each: The check after each call that has returned.
        after_last: The check after the last call, also if that has failed.
        check_imports: The part of `after_last` that finds draws after the seed of an import.
    """

    __slots__ = (
        "_check_locks",
        "_ended",
        "_release",
        "_seeding",
        "_seeds",
        "after_each",
        "after_last",
        "check_imports",
    )

    def __init__(
        self,
        function: Any,
        run: RunId,
        step: StepName,
        copies: Copies,
        takes_turns: bool,
        is_async: bool = False,
        seeds: SeedsOfWork | None = None,
    ) -> None:
        known = known_of(function)
        equal_in = None if body_of(function) is None else run
        self._seeds: SeedWatch | None = None
        self._ended: EndedSeeds | None = None
        self.after_each: Callable[[], None] | None = None
        self.after_last: Callable[[], None] | None = None
        self.check_imports: Callable[[], None] | None = None
        self._check_locks: Callable[[], None] | None = None
        if is_checked(function):
            self._seeding = None
            self._release = use_connections(function, known, equal_in)
            return
        if copies in ("all", "announced") or (copies == "sent" and _is_copy(user_function(function))):
            self.after_each = watch_draws(function, known, run, is_announced=copies == "announced")
            self.check_imports = watch_draws_after_imports(function)
            self._check_locks = watch_locks(function, known, equal_in, is_item=step.endswith("]"))
            check = watch_variables(function, known, run, step, only_sent=copies == "sent", with_bound=copies == "all")
            self.check_at_end(check)
        self._seeding = None if takes_turns else seeding_of(function, known, run, step)
        if seeds is not None and not takes_turns:
            named = frozenset() if self._seeding is None else self._seeding.generators
            self._ended = watch_ended_seeds(seeds, function, known, run, named)
            if self._ended is not None:
                self.after_last = partial(_call_each, self._ended.warn, self.after_last)
        # Last, because nothing would release the connections if one of the others raised.
        self._release = None if is_async else use_connections(function, known, equal_in)

    def check_at_end(self, check: Callable[[], None] | None) -> None:
        """Set the part of `after_last` that checks the variables."""
        warn = None if self._ended is None else self._ended.warn
        self.after_last = partial(_call_each, warn, check, self.check_imports, self._check_locks)

    def begin(self) -> None:
        """Note that the function runs."""
        if self._ended is not None:
            self._ended.start()
        if self._seeding is not None:
            begin_seeding(self._seeding)

    def watch_seeds(self, seeds: SeedWatch) -> None:
        """Start a watch, which `end` stops however the calls have ended."""
        self._seeds = seeds
        seeds.start()

    def end(self) -> None:
        """Note that the function no longer runs."""
        if self._ended is not None:
            self._ended.stop()
        if self._seeds is not None:
            self._seeds.stop()
        if self._seeding is not None:
            end_seeding(self._seeding)
            end_seeds(self._seeding.generators)
        if self._seeds is not None and self._seeds.were_set:
            end_seeds(self._seeds.were_set)
        if self._release is not None:
            self._release()


def is_checked(function: Any) -> bool:
    """Whether a function finds its own changes, and its caller acts on them: see `parallel_loops/worker`."""
    return type(function) is FunctionType and CHECKS_ITSELF in function.__dict__


def _call_each(*checks: Callable[[], None] | None) -> None:
    for check in checks:
        if check is not None:
            check()


def _is_copy(function: Any) -> bool:
    return type(function) is FunctionType and not is_of_module(function.__globals__)
