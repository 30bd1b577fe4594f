"""What the watches remember about functions, because searching one takes longer than a brief call."""

from __future__ import annotations

import math
import weakref
from collections.abc import Hashable
from dataclasses import dataclass, field
from types import CodeType
from typing import Any

from mpreg_lab.types import RunId
from mpreg_lab.values.copies.differences import identity_of

MOST_FUNCTIONS = 10_000


@dataclass(slots=True)
class Calls:
    """Counts the calls of a function, so that only its 1st, 2nd, 4th, 8th... call is searched."""

    count: int = 0
    _address: int = 0
    _run: RunId | None = None

    def needs_search(self, code: CodeType, run: RunId | None) -> bool:
        """Count a call. Code at another address may be a new definition with other variables, so it begins anew.

        Args:
            run: A run in which all copies of the function have the same variables, as those of a cell's line do.
        """
        is_same = id(code) == self._address or (run is not None and run == self._run)
        count = self.count = self.count + 1 if is_same else 1
        self._address = id(code)
        self._run = run
        return not count & (count - 1)


@dataclass(slots=True)
class Known:
    """The last searches in a function and its copies. It must keep neither them nor their variables alive."""

    # The global generators that it seeds, and in which run, when and with which modules as defaults that was found.
    seeded: frozenset[str] = frozenset()
    seeded_run: RunId | None = None
    seeded_s: float = -math.inf
    seeded_modules: tuple[Any, ...] = ()

    # Whether its last single call has left a seed, and the last run with a warning that it has missed one.
    may_hide_seed: bool = True
    missed_seed_in: RunId | None = None
    # The last run in which its items have shown that they set no seed for each other.
    own_seeds_in: RunId | None = None
    # Its `polars_seeds.Use`, and in which run that was found.
    sampling: tuple[bool, bool] = False, False
    sampling_run: RunId | None = None

    without_connection: Calls = field(default_factory=Calls)
    without_lock: Calls = field(default_factory=Calls)

    # Whether it reaches generators, and in which run, in which copy and at which `reducers.arrivals` that was found.
    has_generators: bool = False
    generators_run: RunId | None = None
    generators_function: weakref.ref[Any] | None = None
    arrivals: int = -1

    # Its calls on copies of variables, and the last run in which it had none that it could change.
    calls: int = 0
    constant_in: RunId | None = None
    # What takes long to read: variables by name and size, and objects by the address of their class.
    large: set[Hashable] = field(default_factory=set)
    # The variables that it has changed in its last runs.
    changed: dict[RunId, set[str]] = field(default_factory=dict)


_known: dict[Hashable, Known] = {}


def known_of(function: Any) -> Known:
    """Return the memo for the user's function behind a callable."""
    identity = identity_of(function)
    known = _known.get(identity)
    if known is None:
        if len(_known) > MOST_FUNCTIONS:
            _known.clear()
        known = _known[identity] = Known()
    return known
