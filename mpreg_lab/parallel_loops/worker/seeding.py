"""Gives the iterations of a batch the global generators of their node, and reports what they have done with them.

An iteration that seeds a generator before it draws needs no other iteration. Batches that seed take turns in a process.
All others begin with numbers that no other node has.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.calling.seed_watch import SeedWatch, is_any_watching
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.seeds import Seed, is_any_step_seeded, seed_generator
from mpreg_lab.step_context import current_step, is_in_step
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.workflow.steps.blocks import generator_states

_turn = runtime.Lock()
_joining = runtime.Lock()


class BatchSeeds(SeedWatch):
    """The watch of one batch. If `active` is not empty, call `end_iteration` after each iteration."""

    def __init__(self, expected: Collection[str]) -> None:
        super().__init__(expected)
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
            try:
                with _joining:
                    if not program.is_here:
                        _seed_anew()
                    self.start()
                yield
            finally:
                self.stop()

    def note_seed(self, name: str, *, is_fixed: bool = True) -> None:
        if not self.active:
            self._at_end.enter_context(_turn)
        super().note_seed(name, is_fixed=is_fixed)

    def end_iteration(self) -> dict[str, Any]:
        """Return the states of the generators that the iteration has seeded."""
        return generator_states(self.end_call())

    def changes(self) -> list[tuple[str, str]]:
        """Return the modules that the batch has seeded, and those whose generators it has used as it found them."""
        found = {"seed of import": self.seeded_by_import, "seed": self.seeded, "generator": self.drawn}
        return [(name, kind) for kind, names in found.items() for name in sorted(names)]


def _seed_anew() -> None:
    """Give this node other numbers than all others. An import or an earlier step may have seeded them alike."""
    seed = Seed(int.from_bytes(os.urandom(16)), 0)
    if not is_any_watching() and not is_any_step_seeded():
        for name in GLOBAL_GENERATORS:
            if (module := imported(name)) is not None:
                seed_generator(name, module, seed)
    # OpenCV has a generator for each thread, which always begins with the same state. That state cannot be read.
    if (opencv := imported("cv2")) is not None:
        given = current_step().seed if is_in_step() else None
        opencv.setRNGSeed((seed.narrow("own") if given is None else given) >> 1)
