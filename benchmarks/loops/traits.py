"""The ways in which people write a loop. A drawn loop takes one of each: a function, an item, a result and a habit.

The benchmark executes this file in `__main__`, so that its classes and functions travel as those of a notebook do.
"""

import functools
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from pathlib import PurePath
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import pydantic

Work = Callable[[Any], Any]

POSTCODES = {f"{code:05}": code % 16 for code in range(4000)}
STATIONS = pd.DataFrame({"height": np.linspace(0, 3000, 15_000), "name": [f"s{n % 80}" for n in range(15_000)]})


@dataclass
class Reading:
    """An item or a result with a mutable part."""

    sensor: int
    flags: list[str]


class Tile(NamedTuple):
    """An immutable item."""

    row: int
    zoom: int


class Verdict(pydantic.BaseModel):
    """A validated result."""

    sensor: int
    note: str


class Geocoder:
    """An object that holds a table for its method."""

    def __init__(self, work: Work) -> None:
        self.work = work
        self.regions = POSTCODES

    def locate(self, item: Any) -> Any:
        """Do the work for an item."""
        assert self.regions
        return self.work(item)


def with_lookup(item: Any, work: Work, lookup: Any) -> Any:
    """Do the work for an item, with a bound argument."""
    assert len(lookup)
    return work(item)


def named(work: Work) -> Work:
    """Give a function a name in the notebook, as `def` does."""
    work.__qualname__ = work.__name__
    globals()[work.__name__] = work
    return work


FUNCTIONS: dict[str, Callable[[Work], Work]] = {
    "def": named,
    "lambda": lambda work: lambda item: work(item),
    "lambda with a global dict": lambda work: lambda item: with_lookup(item, work, POSTCODES),
    "partial with settings": lambda work: functools.partial(with_lookup, work=work, lookup={"units": ["m", "s"]}),
    "partial with a table": lambda work: functools.partial(with_lookup, work=work, lookup=STATIONS),
    "method": lambda work: Geocoder(work).locate,
}
BIND_MUCH = ("partial with a table", "method")
"""Each call gets its own copy of what these bind, unless the loop has `share_values`."""

ITEMS: dict[str, tuple[Callable[[int], Any], Callable[[Any], int]]] = {
    "number": (int, int),
    "text": (lambda n: f"{n}: " + "light rain, " * 30, lambda text: int(text.partition(":")[0])),
    "path": (lambda n: PurePath("tiles", str(n)), lambda path: int(path.name)),
    "dict": (lambda n: {"sensor": n, "on": date(2020, 1, 1) + timedelta(n)}, lambda record: record["sensor"]),
    "dataclass": (lambda n: Reading(n, ["raw"]), lambda reading: reading.sensor),
    "named tuple": (lambda n: Tile(n, 12), lambda tile: tile.row),
    "array": (lambda n: np.arange(n, n + 128), lambda array: int(array[0])),
}
"""How to make a value from a number, and how to read the number from it."""

RESULTS = {
    **{name: ITEMS[name] for name in ("number", "dict", "dataclass", "array")},
    "decimal": (Decimal, int),
    "pydantic": (lambda n: Verdict(sensor=n, note="plausible"), lambda verdict: verdict.sensor),
    "array of 40 kB": (lambda n: np.arange(n, n + 5000), lambda array: int(array[0])),
}

HABITS: dict[str, Callable[[int], object]] = {
    "none": lambda n: None,
    "prints": lambda n: print("done with", n),
    "logs": lambda n: logging.getLogger("sensors").info("done with %d", n),
    "seeds": lambda n: random.seed(n),
}


def compute(turns: int) -> int:
    """Keep a processor busy in pure Python."""
    return sum(turn % 3 for turn in range(turns))


def function_for(function: str, item: str, result: str, habit: str, turns: int) -> Work:
    """Return the function of a loop with these traits."""
    read = ITEMS[item][1]
    make = RESULTS[result][0]
    act = HABITS[habit]

    def handle(value: Any) -> Any:
        number = read(value)
        compute(turns)
        act(number)
        return make(number)

    return FUNCTIONS[function](handle)
