"""What the guards remember about functions, because searching one takes longer than a brief call."""

from __future__ import annotations

import math
import weakref
from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Any

from mpreg_lab.types import RunId
from mpreg_lab.values.copies.differences import identity_of

MOST_FUNCTIONS = 10_000


@dataclass(slots=True)
class Known:
    """The last searches in a function and its copies. It must keep neither them nor their variables alive."""

    # The global generators that it seeds, and in which run, when and with which modules as defaults that was found.
    seeded: frozenset[str] = frozenset()
    seeded_run: RunId | None = None
    seeded_s: float = -math.inf
    seeded_modules: tuple[Any, ...] = ()

    # How often the code at an address was called without a connection.
    code_address: int = 0
    calls_without_connection: int = 0

    # How often the code at an address was called without a copy of a lock.
    lock_code_address: int = 0
    calls_without_lock: int = 0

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
