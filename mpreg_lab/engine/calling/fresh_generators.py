"""Gives the global random generators of a node process a fresh state after work that may have seeded them.

Otherwise, two nodes that have run the same seeded work would draw the same numbers from then on.

There are many ways to set a seed, so this module asks the generators themselves, between calls or batches. `random` and
NumPy do not show whether they were seeded or only drawn from. But after mere draws, one random state is as good as
another. A seed stays if the node has set it once for all its work: in a set-up, or in an import.
"""

from __future__ import annotations

import os
import struct
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from mpreg_lab.engine.settings.seeds import Seed, is_any_step_seeded, seed_generator
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.inspection.libraries import imported

from . import polars_seeds, seed_watch
from .generators import seeded_by, seeded_by_running_steps
from .seeded_imports import has_seed_of_import, mark_after_setting, mark_of, seeding_lock


class _Generator(Protocol):
    def is_fresh(self) -> bool:
        """Whether it is certain that no seed was set since `renew`."""

    def renew(self) -> None:
        """Set a state that no other process has."""


class _OfPython:
    """The generator of `random`. Comparing one draw with that of a copy is far quicker than reading its state."""

    def __init__(self, module: Any) -> None:
        self._global = module.getstate.__self__  # Watches and mocks replace the functions that seed and draw.
        self._copy = module.Random()

    def is_fresh(self) -> bool:
        return bool(self._global.random() == self._copy.random())

    def renew(self) -> None:
        seed = int.from_bytes(os.urandom(32))
        self._global.seed(seed)
        self._copy.seed(seed)


class _OfNumpy:
    """The generator of NumPy, which is compared with a copy too."""

    def __init__(self, module: Any) -> None:
        self._module = module
        self._global = module.get_state.__self__
        self._copy = module.RandomState()

    def is_fresh(self) -> bool:
        return bool(self._global.random_sample() == self._copy.random_sample())

    def renew(self) -> None:
        module = self._module
        # Work can install another kind of bit generator.
        if hasattr(module, "get_bit_generator") and type(module.get_bit_generator()) is not module.MT19937:
            module.set_bit_generator(module.MT19937())
        # Not `seed`, after which the generator would look seeded for good.
        state = "MT19937", struct.unpack("<624I", os.urandom(4 * 624)), 624
        self._global.set_state(state)
        self._copy.set_state(state)


class _OfTorch:
    """The generator of PyTorch, whose state includes its seed."""

    lasting_seed: int | None = None
    """The seed from `renew` or from a set-up."""

    def __init__(self, module: Any) -> None:
        self._module = module

    def is_fresh(self) -> bool:
        return bool(self._module.initial_seed() == _OfTorch.lasting_seed)

    def renew(self) -> None:
        if GLOBAL_GENERATORS["torch"].shows_seed(self._module):  # `manual_seed` has seeded the devices too.
            seed_generator("torch", self._module, Seed(int.from_bytes(os.urandom(16)), 0))
        _OfTorch.lasting_seed = self._module.default_generator.seed()


class _OfPolars:
    """The generator of polars, whose state cannot be read. To set it takes a microsecond."""

    fresh_seed: int | None = None
    """The seed with which the running work has begun. None: it shares the generator with other work."""

    def __init__(self, module: Any) -> None:
        self._module = module

    def is_fresh(self) -> bool:
        return has_lasting_seed("polars")

    def renew(self) -> None:
        _OfPolars.fresh_seed = int.from_bytes(os.urandom(8))
        self._module.set_random_seed(_OfPolars.fresh_seed)


_KINDS: dict[str, Callable[[Any], _Generator]] = {
    "random": _OfPython,
    "numpy.random": _OfNumpy,
    "torch": _OfTorch,
    "polars": _OfPolars,
}
_WITH_COPY = ("random", "numpy.random")
_generators: dict[str, _Generator] = {}
_running: set[Hashable] = set()
_of_set_ups: dict[str, object] = {}
"""The generators that a set-up has seeded. While work has its own seed in one, the value is the state that it found."""
renewals = Counter[str]()
"""How often each generator has got a fresh state."""


def begin_work(work: Hashable, *, continues: bool) -> None:
    """Prepare the generators for a call or a batch, unless other work runs, which may have a seed.

    Args:
        continues: Whether the call continues the previous one of this work, as the next line of a program does.
    """
    with seeding_lock:
        _OfPolars.fresh_seed = None
        if not _running and not continues:
            _renew(_KINDS)
        _running.add(work)


def end_work(work: Hashable) -> None:
    """Note that a call or a batch has ended. It may be called again."""
    _running.discard(work)


def end_seeds(names: Collection[str]) -> None:
    """Remove the known seeds of a call that ends beside other work. A node with several slots may never be idle."""
    if len(_running) > 1 and not is_any_step_seeded():
        with seeding_lock:
            _renew(set(names) - seeded_by_running_steps() - seed_watch.set_under_open_watches())


def is_polars_undrawn() -> bool:
    """Whether the running work has certainly not drawn from the generator of polars. This may renew the generator."""
    with seeding_lock:
        polars = imported("polars")
        if polars is None or _OfPolars.fresh_seed is None:
            return False
        numbers = polars.Series(range(20))
        found = numbers.shuffle()
        polars.set_random_seed(_OfPolars.fresh_seed)
        first = numbers.shuffle()
        _renew(["polars"])
        return bool(found.equals(first))


def has_lasting_seed(name: str) -> bool:
    """Whether a generator has the seed of a set-up or of an import."""
    if name == "polars":
        return polars_seeds.state.is_of_set_up or bool(polars_seeds.state.module)
    if name == "torch" and _torch_seed() == _OfTorch.lasting_seed:
        return GLOBAL_GENERATORS[name].shows_seed(imported(name))
    return (name in _of_set_ups and _of_set_ups.get(name) is None) or has_seed_of_import(name)


@contextmanager
def keeping_seeds(set_up: Any = None) -> Iterator[None]:
    """Let the seeds that a set-up leaves hold for later work, until that sets a seed of its own."""
    before = {name: mark_of(name) for name in _WITH_COPY if imported(name) is not None}
    torch_seed = _torch_seed()
    seeded: set[str] = set()

    def note(name: str, _arguments: tuple[Any, ...], _is_seed: bool) -> None:
        seeded.add(name)

    seed_watch.listeners.add(note)
    try:
        for name in _WITH_COPY:
            seed_watch.patches[name].hold(note, waits=False)
        yield
        moved = {name for name in _WITH_COPY if imported(name) is not None and mark_of(name) != before.get(name)}
        if set_up is not None and not moved <= seeded:
            seeded.update(seeded_by(set_up))  # It may have imported the seeding function by name.
        for name in moved & seeded:
            _of_set_ups[name] = None
            seed_watch.listeners.add(_note_call)
            seed_watch.patches[name].hold(_of_set_ups, waits=False)
        if _torch_seed() != torch_seed:
            _OfTorch.lasting_seed = _torch_seed()
        if set_up is not None:
            polars_seeds.note_set_up(set_up)
    finally:
        seed_watch.listeners.discard(note)
        for name in _WITH_COPY:
            seed_watch.patches[name].release(note)


def _renew(names: Collection[str]) -> None:
    for name in names:
        generator = _generators.get(name)
        if generator is None:
            if (module := imported(name)) is None:
                continue
            generator = _generators[name] = _KINDS[name](module)
        if name in _of_set_ups:
            if _of_set_ups[name] is None:
                continue
            del _of_set_ups[name]
            seed_watch.patches[name].release(_of_set_ups)
        is_of_import = name in GLOBAL_GENERATORS and has_seed_of_import(name)
        if not is_of_import and not generator.is_fresh():
            renewals[name] += 1
            generator.renew()


def _note_call(name: str, arguments: tuple[Any, ...], is_seed: bool) -> None:
    """Note that work replaces the seed of a set-up, or restores it, as `seed=` does."""
    if name not in _of_set_ups:
        return
    found = _of_set_ups.get(name) or mark_of(name)
    is_restored = not is_seed and mark_after_setting(name, arguments) == found
    _of_set_ups[name] = None if is_restored else found


def _torch_seed() -> int | None:
    module = imported("torch")
    return None if module is None else int(module.initial_seed())
