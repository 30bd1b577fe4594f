"""The values that the requests of a load test take in turn, as `--each` and `each=` give them."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping, Sized
from itertools import islice
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.errors import InvalidLoadError
from mpreg_lab.values.adapters.tables import rows_of

MOST_VALUES = 1_000_000
MOST_ENDLESS = 100_000
_LEAST_VALUES = 200
"""So many are read from an iterator, however long they take."""
_ENDLESS_S = 2.0
"""An iterator may never end. So it is read up to `MOST_ENDLESS`, or for this time."""
_MORE = object()


class Turns:
    """Lists of values by the name of their variable. Each list starts again after its own last value."""

    def __init__(self, given: Mapping[str, object], say: Callable[[str], object]) -> None:
        """Raises InvalidLoadError. `say` gets a message for each list that is cut."""
        self.values = {name: _values_of(name, each, say) for name, each in given.items()}

    @property
    def period(self) -> int:
        """After so many requests, all lists start again together."""
        return math.lcm(*map(len, self.values.values()))

    def at(self, number: int) -> dict[str, object]:
        """Return the variables of a request."""
        return {name: each[number % len(each)] for name, each in self.values.items()}


def _values_of(name: str, given: object, say: Callable[[str], object]) -> list[object]:
    if isinstance(given, str | bytes | os.PathLike):
        raise InvalidLoadError(
            f"{name!r} needs several values, but {given!r:.60} is one text. Give a list, or read the file into a table "
            "first, as with pandas.read_csv"
        )
    try:
        values = _listed(given)
    except Exception as error:  # noqa: BLE001  # The user's iterable may raise anything.
        raise InvalidLoadError(f"the values of {name!r} cannot be listed: {type(error).__name__}: {error}") from None
    if not values:
        raise InvalidLoadError(f"{name!r} needs at least one value, but has none")
    if values[-1] is _MORE:
        values.pop()
        say(f"The requests take the first {len(values):,} values of {name} in turn.")
    return values


def _listed(given: Any) -> list[object]:
    """Return the items, or the rows of a table as dicts. The list ends with `_MORE` if it lacks some."""
    given = rows_of(given, MOST_VALUES + 1)
    if isinstance(given, Sized):
        values = list(islice(given, MOST_VALUES + 1))  # type: ignore[call-overload]
        return values if len(values) <= MOST_VALUES else [*values[:-1], _MORE]
    values, until_s = [], runtime.monotonic() + _ENDLESS_S
    for value in given:
        if len(values) == MOST_ENDLESS or (len(values) >= _LEAST_VALUES and runtime.monotonic() > until_s):
            return [*values, _MORE]
        values.append(value)
    return values
