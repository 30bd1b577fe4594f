"""What a kept call has done with the global random generators, so that a hit leaves them as the call would.

the call has                                   it is a hit                      and the generator
seeded a generator before any draw             always                           gets the state that it left
drawn, and the generator had a seed            if that has the same state       likewise
drawn, and the generator had none              while it still has none          stays as it is
"""

from __future__ import annotations

import importlib
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from mpreg_lab.earlier_cells import note_seeds, observed_seeds
from mpreg_lab.engine.calling import seed_watch
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.inspection.libraries import imported

_ANY_STATE, _NO_SEED = "any", "no seed"


class Draw(NamedTuple):
    """The use of one generator. Kept calls have it as a tuple.

    Attributes:
        needs: The digest of the state that the call has found, `_ANY_STATE` or `_NO_SEED`.
        left: The state that it has left. None with `_NO_SEED`.
    """

    module: str
    needs: str
    left: Any
    is_left_seeded: bool


class GeneratorWatch:
    """Observes one call from now until `stop`. Unlike `SeedWatch`, it can enclose another one.

    Args:
        assumed: The generators that count as seeded although they do not show it.
    """

    def __init__(self, assumed: Collection[str]) -> None:
        self._seeded = observed_seeds().union(assumed)
        self._found = {name: _mark(name) for name in GLOBAL_GENERATORS}
        self._is_seeded_first: dict[str, bool] = {}
        """Has the generators that the call has given a seed or a state."""
        self._restored: set[str] = set()
        seed_watch.listeners.add(self._note)
        for each in seed_watch.patches.values():
            each.hold(self)

    def _note(self, name: str, arguments: tuple[Any, ...], is_seed: bool) -> None:
        is_fixed = is_seed and any(each is not None for each in arguments)
        if name not in self._is_seeded_first:
            self._is_seeded_first[name] = is_fixed and self._found[name] in (None, _mark(name))
        if not is_fixed:
            self._restored.add(name)

    def stop(self) -> None:
        """Stop observing."""
        seed_watch.listeners.discard(self._note)
        for each in seed_watch.patches.values():
            each.release(self)

    def may_have_drawn_on_gpu(self) -> bool:
        """Whether a GPU is in use, and its generator has a seed. Only that of the processor is restored."""
        cuda = imported("torch.cuda")
        return cuda is not None and cuda.is_initialized() and "torch" in self._seeded | observed_seeds(["torch"])

    def draws(self) -> list[Draw]:
        """Return what the call has done, right after its end."""
        draws = []
        for name, found in self._found.items():
            has_moved, was_set = _mark(name) != found, name in self._is_seeded_first
            is_seeded_first = self._is_seeded_first.get(name, False)
            if not has_moved and (not was_set or (is_seeded_first and name in self._restored)):
                continue
            is_seeded = name in self._seeded or was_set or bool(observed_seeds([name]))
            if not is_seeded:
                draws.append(Draw(name, _NO_SEED, None, False))
                continue
            is_independent = is_seeded_first and has_moved and name not in self._restored
            left = GLOBAL_GENERATORS[name].state(imported(name))
            is_left_seeded = is_seeded_first or bool(observed_seeds([name]))
            draws.append(Draw(name, _ANY_STATE if is_independent else _digest(found), left, is_left_seeded))
        return draws


def are_repeatable(draws: Sequence[Draw], assumed: Collection[str]) -> bool:
    """Whether a call could have made these draws now."""
    for name, needs, _, _ in draws:
        if needs == _NO_SEED:
            if name in assumed or observed_seeds([name]):
                return False
        elif needs not in (_ANY_STATE, _digest(_mark(name))):
            return False
    return True


def repeat(draws: Sequence[Draw]) -> None:
    """Leave the generators as these draws have."""
    for name, _, left, is_left_seeded in draws:
        if left is not None:
            GLOBAL_GENERATORS[name].restore(importlib.import_module(name), left)
        if is_left_seeded:
            note_seeds([name])


def _mark(name: str) -> object:
    module = imported(name)
    return None if module is None else GLOBAL_GENERATORS[name].mark(module)


def _digest(mark: object) -> str:
    return fingerprint(mark).digest.hex()
