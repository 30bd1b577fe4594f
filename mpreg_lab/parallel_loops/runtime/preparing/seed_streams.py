"""`--seed`: gives each loop of a cell, and the lines in the notebook, separate streams of random numbers.

The first loop on nodes gets the seed itself, and so the numbers of `parallel_map`. The other streams are derived from
it. A generator that the user has seeded keeps its numbers in the notebook. The others get their earlier states back
when the cell ends, unless the cell has seeded them.
"""

from __future__ import annotations

import copy
import functools
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import count
from typing import Any

from mpreg_lab.earlier_cells import known_seeds, observed_seeds, seeded_generators
from mpreg_lab.engine.settings.seeds import Seed, saved_generator, seed_generator
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.values.copies.reducers import library_generators

_open: list[SeedStreams] = []
"""A cell can run another one."""


def seed_of_next_loop(options: CellOptions) -> int | None:
    """Return the seed for a loop of the running cell, which has `--seed`."""
    return _open[-1].next_seed(may_be_first=not options.is_for_other_loop) if _open else options.seed


def followed_seeds(options: CellOptions, notebook: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the modules from whose global generators a loop must draw the numbers of plain Python."""
    if options.seed is None:
        return seeded_generators(notebook)
    if options.overrides_seeds:
        return ()
    # A hint from a text would let the numbers of `--seed` depend on cells that have set no seed.
    return tuple(sorted(name for name in known_seeds(notebook) if not _has_seed_of_flag(name)))


def seeds_of_user(among: Collection[str] = tuple(GLOBAL_GENERATORS)) -> set[str]:
    """Return the modules whose global generators are seen to have a seed, other than that of `--seed`."""
    return {name for name in observed_seeds(among) if not _has_seed_of_flag(name)}


def _has_seed_of_flag(name: str) -> bool:
    return any(streams.has_own_seed(name) for streams in _open)


class SeedStreams:
    """The streams of one execution of a cell. The notebook's generators have theirs until `close`.

    Args:
        seeded_before: The modules whose generators the user has seeded. The notebook continues their numbers.
    """

    def __init__(self, seed: int, seeded_before: Collection[str]) -> None:
        self._seed = seed
        self._notebook_seed = Seed(self._derived("notebook", 0), 0)
        self._has_given_first = False
        self._loops = count(1)
        self._restore: dict[str, Callable[[], None]] = {}
        unseeded = [name for name in GLOBAL_GENERATORS if name not in seeded_before]
        # The cell may be the one that imports a library.
        self._on_import = Patches({name: functools.partial(self._seed_here, name) for name in unseeded})
        self._on_import.hold(self)
        _open.append(self)

    def next_seed(self, *, may_be_first: bool) -> int:
        """Return the seed for the next loop that runs on nodes. The first gets the numbers of `parallel_map`."""
        if may_be_first and not self._has_given_first:
            self._has_given_first = True
            return self._seed
        return self._derived("loop", next(self._loops))

    def close(self, seeded_by_cell: Collection[str]) -> None:
        """Restore the generators, so that later cells do not repeat their numbers. A seed of the user stays."""
        _open.remove(self)
        self._on_import.release(self)
        observed = {name for name in observed_seeds() if not self.has_own_seed(name)}
        for name, restore in self._restore.items():
            if name not in seeded_by_cell and name not in observed:
                restore()
        self._restore.clear()

    def _derived(self, purpose: str, number: int) -> int:
        return int.from_bytes(Seed(self._seed, number).wide(purpose)[:7], "little")

    def _seed_here(self, name: str, module: Any) -> Iterable[Patch]:
        self._restore.setdefault(name, saved_generator(name, module))
        generator = GLOBAL_GENERATORS[name]
        if generator.place is None:
            seed_generator(name, module, self._notebook_seed)
            return ()
        # A call of `seed` would leave the generator marked as seeded, and keep the loops of later cells in order.
        spare = copy.deepcopy(library_generators()[generator.place])
        if hasattr(module, "get_bit_generator") and type(module.get_bit_generator()) is not module.MT19937:
            spare = module  # Only the module can seed another kind of generator.
        seed_generator(name, spare, self._notebook_seed)
        generator.restore(module, generator.state(spare))
        return ()

    def has_own_seed(self, name: str) -> bool:
        """Whether a generator only shows the seed from `_seed_here`. That of PyTorch is part of its state."""
        return name == "torch" and sys.modules[name].initial_seed() == self._notebook_seed.narrow("torch")
