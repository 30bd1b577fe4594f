"""Warns if work on a node process draws random numbers without a seed that earlier work has set for it.

    cluster.submit(np.random.seed, 0).result()
    cluster.submit(simulate).result()    # In plain Python, it would draw the numbers of that seed.

A seed ends with its work: see `fresh_generators`. Most work seeds only for itself, so a later draw alone proves
nothing. A seed counts as meant for the drawing work in these cases:

- That work depends on the step that has set it. The entry node says so: see `Call.earlier_seeds`.
- A single call has set it and drawn nothing, as `submit(seed_all, 0)` does. The work is the next future, or the
  first to draw on that node.
- The work has skipped its own seeding code, which has run on this node in a cached helper or for an earlier item.

The generators are read around a call or a batch, and only if it may set a seed or miss one.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from types import FrameType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.settings.seeds import is_any_step_seeded
from mpreg_lab.protocol.messages import LeftSeeds
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS, POLARS
from mpreg_lab.types import RunId
from mpreg_lab.values.copies.differences import unwrapped
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import name_of

from . import polars_seeds, seed_watch
from .fresh_generators import has_lasting_seed, is_polars_undrawn, renewals
from .generators import named_generators, seeded_by_running_steps
from .known_functions import Known
from .seeded_imports import mark_of
from .watch import Called, SeedsOfWork, Watch, Work


@dataclass
class _Seed:
    """The latest seed that work has left in a generator.

    Attributes:
        origin: The function that has set it, for the warning.
        renewals: How often the generator had been renewed by then.
        loop: The run and the function, if an item has set it.
    """

    origin: str
    renewals: int
    loop: tuple[RunId, int] | None
    is_unused: bool
    is_of_cached_helper: bool


_latest: dict[str, _Seed] = {}


def watch_ended_seeds(work: Work, called: Called) -> Watch | None:
    """Return a watch for some work. None: it can neither set a seed nor miss one."""
    seeds, known, run = work.seeds, called.known, work.run
    if seeds is None:
        return None
    named = named_generators(called, run)
    # Code need not show its seed, so a function is also watched until it has made a single call without one.
    may_seed = (named and known.own_seeds_in != run) if seeds.is_item else (named or known.may_hide_seed)
    may_miss = seeds.earlier or (_latest and any(seed.is_unused for seed in _latest.copy().values()))
    # Work with a seed of polars ends that of an import.
    if (may_seed and not seeds.is_in_cell) or may_miss or polars_seeds.state.module:
        return _EndedSeeds(seeds, called.function, known, run, named)
    return None


class _EndedSeeds(Watch):
    """Watches the global generators during a call or a batch.

    Args:
        named: The generators whose seeding functions the code of the function names.
    """

    def __init__(self, work: SeedsOfWork, function: Any, known: Known, run: RunId, named: frozenset[str]) -> None:
        self._work = work
        self._function = function
        self._known = known
        self._run = run
        self._named = named
        self._loop = (run, id(known)) if work.is_item else None
        self._thread = runtime.current_thread()
        self._is_seeded: dict[str, bool] = {}
        """For each generator that the work has set, whether the last call was a fixed seed."""
        self._helpers: dict[str, str] = {}
        self._missed: dict[str, str] = {}
        self._polars = polars_seeds.use_by(function, known, run)

    def before(self) -> None:
        """Note the generators, and notice the calls that set one."""
        self._renewals = renewals.copy()
        self._marks = _marks()
        self._were_set = set(GLOBAL_GENERATORS) if is_any_step_seeded() else seed_watch.set_under_open_watches()
        """The generators whose changes need not be draws without a seed. Other threads count too."""
        self._were_set |= seeded_by_running_steps()
        seed_watch.listeners.add(self._note_call)
        for each in seed_watch.patches.values():
            each.hold(self, waits=False)

    def close(self) -> None:
        """Note what the work has done, before its seeds end. It may be called again."""
        if self._note_call not in seed_watch.listeners:
            return
        seed_watch.listeners.discard(self._note_call)
        for each in seed_watch.patches.values():
            each.release(self)
        moved = {name for name, mark in _marks().items() if mark != self._marks.get(name)}
        moved = {name for name in moved if renewals[name] == self._renewals[name] and not has_lasting_seed(name)}
        undrawn = {name for name in moved if GLOBAL_GENERATORS[name].is_undrawn(sys.modules[name])}
        # A seeding function that was imported by name shows only in the state.
        seeded = {name for name in moved if self._is_seeded.get(name, name in undrawn and name in self._marks)}
        drawn = moved - undrawn
        if self._polars.seeds and polars_seeds.note_seed_of_work():
            seeded.add(POLARS)
        if self._polars.draws and not has_lasting_seed(POLARS):
            drawn.add(POLARS)
        for name in sorted(drawn - seeded - self._were_set):
            self._note_draw(name)
        self._note_seeds(seeded, is_used=not seeded.isdisjoint(drawn))

    def after_last(self) -> None:
        """Close the watch, and warn of a missed seed."""
        self.close()
        function = unwrapped(self._function)
        if self._polars.draws:
            polars_seeds.warn_of_import(function)
        missed, self._missed = self._missed, {}
        if not missed or self._known.missed_seed_in == self._run:
            return
        self._known.missed_seed_in = self._run
        name, origin = min(missed.items())
        verb = "may have drawn" if name == POLARS else "has drawn"  # Beside other work, only its code tells.
        warn_of_step(
            NoticeKind.SHARED_GENERATORS,
            (name, "ended seed"),
            f"{name_of(function)}() {verb} from the global generator of {name} without the seed that {origin} has "
            "set, because a seed ends with its work on a node. Set the seed in each call that draws"
            + ("" if name == POLARS else ", or use seed="),
            RuntimeWarning,
            function,
        )

    def _note_call(self, name: str, arguments: tuple[Any, ...], is_seed: bool) -> None:
        self._were_set.add(name)
        if runtime.current_thread() is not self._thread:
            return
        self._is_seeded[name] = is_seed and any(each is not None for each in arguments)
        if name not in self._helpers:
            self._helpers[name] = _cached_caller()
            if self._work.is_item:  # The further items of a batch must not pay for the watch.
                seed_watch.patches[name].release(self)

    def _note_draw(self, name: str) -> None:
        """Note that the work has drawn from a generator as it has found it."""
        seed = _latest.get(name)
        may_miss = name in (self._work.earlier or ()) or (seed is not None and seed.is_unused)
        if name == POLARS and may_miss and is_polars_undrawn():  # Other libraries have `sample` and `shuffle` too.
            return
        is_missed = False
        if seed is not None:
            is_own = seed.is_of_cached_helper or (seed.loop is not None and seed.loop == self._loop)
            is_missed = is_own if name in self._named else seed.is_unused
            for each in _latest.copy().values():  # A function that seeds all generators is meant for any of them.
                each.is_unused &= each.origin != seed.origin
            if seed.renewals == renewals[name]:
                return
        if seed is not None and is_missed:
            self._missed[name] = seed.origin
            _latest.pop(name, None)
        elif self._work.earlier and name in self._work.earlier and name not in self._named:
            self._missed[name] = f"step {self._work.earlier[name]!r}"

    def _may_leave_seed_to_items(self, seeded: set[str]) -> bool:
        """Whether later items of the loop need a watch, which takes longer than a brief call."""
        latest = _latest.copy()
        of_loop = {name for name, seed in latest.items() if seed.loop == self._loop}
        if seeded:
            return not seeded <= of_loop or any(self._helpers.values())
        return bool(of_loop) or any(seed.is_of_cached_helper for seed in latest.values())

    def _note_seeds(self, seeded: set[str], *, is_used: bool) -> None:
        work = self._work
        if work.is_item:
            self._known.own_seeds_in = None if self._may_leave_seed_to_items(seeded) else self._run
        elif not work.is_in_cell:
            self._known.may_hide_seed = bool(seeded)
            work.left = LeftSeeds(tuple(sorted(seeded)), are_unused=not is_used) if seeded else None
        for name in seeded:
            helper = self._helpers.get(name, "")
            origin = f"the cached function {helper}()" if helper else f"an earlier call of {name_of(self._function)}()"
            _latest[name] = _Seed(origin, renewals[name], self._loop, bool(work.left) and not is_used, bool(helper))


def _marks() -> dict[str, object]:
    return {name: mark_of(name) for name in GLOBAL_GENERATORS if imported(name) is not None}


def _cached_caller() -> str:
    """Return the name of a function with `functools.cache` that this thread is in. Empty: there is none."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        name = frame.f_code.co_name
        # A function that was sent has only the global variables that it uses, so its caller may have the name.
        scopes = frame.f_globals, (frame.f_back or frame).f_globals
        if any(hasattr(type(scope.get(name)), "cache_info") for scope in scopes):
            return name
        frame = frame.f_back
    return ""
