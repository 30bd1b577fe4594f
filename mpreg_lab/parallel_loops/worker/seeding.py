"""Tells an iteration that seeds a global generator before it draws from one that continues the numbers of others."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.process_settings import is_importing
from mpreg_lab.engine.settings.seeds import Seed, is_any_step_seeded, seed_generator
from mpreg_lab.step_context import current_step, is_in_step
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.workflow.steps.blocks import generator_states

_turn = runtime.Lock()
"""A process has one generator of each library, so the batches that seed them take turns."""
_joining = runtime.Lock()
_watches: list[SeedWatch] = []
_current: ContextVar[SeedWatch | None] = ContextVar("mpreg_seed_watch", default=None)


class SeedWatch:
    """Watches the global generators during the iterations of one batch.

    Reading a state takes longer than a brief iteration. So it is read for each one only after the work has seeded.

    Args:
        expected: The modules that the text of the work seeds.

    Attributes:
        active: These modules, and those that the work was seen to seed. If there are any, call `end_iteration`.
    """

    def __init__(self, expected: Collection[str]) -> None:
        self.active = set(expected)
        self._marks: dict[str, object] = {}
        self._seeded_now: set[str] = set()
        self._seeded: set[str] = set()
        self._drawn: set[str] = set()
        self._imported: set[str] = set()
        self._at_end = ExitStack()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch in this context. On threads of the notebook, the generators are its own, and it checks them."""
        if program.is_here and not self.active:
            yield
            return
        with self._at_end as at_end:
            if self.active:
                at_end.enter_context(_turn)
            with _joining:
                if not program.is_here:
                    _seed_anew()
                _watches.append(self)
                at_end.callback(_watches.remove, self)
            for name in GLOBAL_GENERATORS:
                if (module := imported(name)) is not None:
                    self.note_state(name, module)
            at_end.callback(_current.reset, _current.set(self))
            _patches.hold(self)
            at_end.callback(_patches.release, self)
            yield
            self._drawn.update(filter(self._has_moved, list(self._marks)))

    def changes(self) -> list[tuple[str, str]]:
        """Return the modules that the batch has seeded, and those whose generators it has used as it found them."""
        found = {"seed of import": self._imported, "seed": self._seeded, "generator": self._drawn}
        return [(name, kind) for kind, names in found.items() for name in sorted(names)]

    def note_state(self, name: str, module: Any) -> None:
        """Note the first state of a generator."""
        self._marks.setdefault(name, GLOBAL_GENERATORS[name].mark(module))

    def note_seed(self, name: str) -> None:
        """Note that a generator is about to be seeded."""
        if is_importing():  # Each node does that once, and would then draw the numbers of all others.
            self._imported.add(name)
        if not self.active:
            self._at_end.enter_context(_turn)
        self.active.add(name)
        if name not in self._seeded_now and self._has_moved(name):
            self._drawn.add(name)
        self._seeded_now.add(name)

    def end_iteration(self) -> dict[str, Any]:
        """Return the states of the generators that the iteration has seeded."""
        moved = set(filter(self._has_moved, self.active))
        self._drawn |= moved - self._seeded_now
        # Code that restores the state after its seed leaves the notebook's generator alone too.
        self._seeded |= moved & self._seeded_now
        seeded = self._seeded & self._seeded_now
        self._seeded_now = set()
        return generator_states(seeded)

    def _has_moved(self, name: str) -> bool:
        """Return whether a state has changed since the last look."""
        module = imported(name)
        if module is None:
            return False
        mark = GLOBAL_GENERATORS[name].mark(module)
        before = self._marks.get(name, mark)
        self._marks[name] = mark
        return mark != before


def _seed_anew() -> None:
    """Give this node other numbers than all others. An import or an earlier step may have seeded them alike."""
    seed = Seed(int.from_bytes(os.urandom(16)), 0)
    if not _watches and not is_any_step_seeded():
        for name in GLOBAL_GENERATORS:
            if (module := imported(name)) is not None:
                seed_generator(name, module, seed)
    # OpenCV has a generator for each thread, which always begins with the same state. That state cannot be read.
    if (opencv := imported("cv2")) is not None:
        given = current_step().seed if is_in_step() else None
        opencv.setRNGSeed((seed.narrow("own") if given is None else given) >> 1)


def _noting(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def seed(*args: Any, **kwargs: Any) -> Any:
        watch = _current.get()
        is_fixed = any(each is not None for each in (*args, *kwargs.values()))
        if watch is not None and (is_fixed or name in watch.active):
            watch.note_seed(name)
        return original(*args, **kwargs)

    return seed


def _patch(name: str, module: Any) -> list[Patch]:
    for watch in _watches.copy():  # The work may just have imported the module.
        watch.note_state(name, module)
    return [Patch(module, GLOBAL_GENERATORS[name].seeder, functools.partial(_noting, name))]


_patches = Patches({name: functools.partial(_patch, name) for name in GLOBAL_GENERATORS})
