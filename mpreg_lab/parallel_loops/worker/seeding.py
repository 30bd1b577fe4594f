"""Tells an iteration that seeds a global generator before it draws from one that continues the numbers of others."""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.workflow.steps.blocks import generator_states

_SEEDING = {"random": "seed", "numpy.random": "seed", "torch": "manual_seed"}
_turn = runtime.Lock()
"""A process has one generator of each library, so the iterations that seed them take turns."""
_current: list[SeedWatch] = []


class SeedWatch:
    """Watches the global generators of some modules during one iteration after the other.

    Attributes:
        drawn: The modules whose generators an iteration has used as it found them.
    """

    def __init__(self, modules: Collection[str]) -> None:
        self._modules = modules
        self._before: dict[str, bytes] = {}
        self._seeded: set[str] = set()
        self.drawn: set[str] = set()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Have the generators to oneself."""
        with _turn:
            _current.append(self)
            _patches.hold(self)
            try:
                yield
            finally:
                _patches.release(self)
                _current.clear()

    def begin(self) -> None:
        """Note the states before an iteration."""
        self._before = {module: _digest(state) for module, state in generator_states(self._modules).items()}
        self._seeded = set()

    def note_seed(self, module: str) -> None:
        """Note that a generator is about to be seeded."""
        if module in self._modules and module not in self._seeded:
            self._note_draws([module])
            self._seeded.add(module)

    def end(self) -> dict[str, Any]:
        """Return the states of the generators that the iteration has seeded."""
        self._note_draws([module for module in self._modules if module not in self._seeded])
        return generator_states(self._seeded)

    def _note_draws(self, modules: Collection[str]) -> None:
        for module, state in generator_states(modules).items():
            if module in self._before and _digest(state) != self._before[module]:
                self.drawn.add(module)


def _digest(state: Any) -> bytes:
    return fingerprint(state).digest


def _noting(module: str, original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def seed(*args: Any, **kwargs: Any) -> Any:
        for watch in _current:
            watch.note_seed(module)
        return original(*args, **kwargs)

    return seed


def _patch(name: str, module: Any) -> list[Patch]:
    return [Patch(module, _SEEDING[name], functools.partial(_noting, name))]


_patches = Patches({name: functools.partial(_patch, name) for name in _SEEDING})
