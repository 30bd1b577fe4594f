"""Resources and their amounts, as nodes offer them and steps need them.

A resource is a string in all steps, messages and stores. `"gpu:0.5"` is half of the resource `gpu`. A string that does
not end with a colon and a positive number is a *label*, such as `"gpu"`, `"zone:eu"` or `"cuda:0"`.

| the node offers | the step needs `gpu` | the step needs `gpu:0.5` |
| --- | --- | --- |
| `gpu` | it runs | it runs, and nothing is counted |
| `gpu:2` | it runs, and takes nothing | it holds 0.5 while it runs |

Amounts are counted in whole millionths, so that ten times 0.1 is exactly 1.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from decimal import Decimal
from functools import lru_cache
from numbers import Real
from typing import Any, NamedTuple

from mpreg_lab.types import NodeName, Resource, RunId

Units = Mapping[Resource, int]
"""Amounts in millionths, by the names of their resources."""
GivenResources = Iterable[str] | Mapping[str, float | None] | str
"""What users write: `"gpu"`, `["gpu:2", "ssd"]` or `{"gpu": 2, "ssd": None}`."""

UNITS_IN_ONE = 1_000_000
_LARGEST = 10**15
AMOUNT_RULE = "a number from 0.000001 to 1e15"
_WITH_AMOUNT = re.compile(r"(.+):((?:[0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})(?:[eE][-+]?[0-9]{1,2})?)", re.DOTALL)


@lru_cache(maxsize=1024)
def split(resource: str) -> tuple[Resource, int]:
    """Return the name of a resource and its units. A label has 0."""
    found = _WITH_AMOUNT.fullmatch(resource)
    units = 0 if found is None else int(Decimal(found[2]) * UNITS_IN_ONE)
    if found is None or not 0 < units <= _LARGEST * UNITS_IN_ONE:
        return Resource(resource), 0
    return Resource(found[1]), units


def amount_text(units: int) -> str:
    """Return an amount as users write it: `0.5` or `16`."""
    whole, rest = divmod(units, UNITS_IN_ONE)
    return f"{whole}.{rest:06}".rstrip("0").rstrip(".")


def joined(name: str, units: int) -> Resource:
    """The opposite of `split`."""
    return Resource(f"{name}:{amount_text(units)}" if units else name)


class Lender(NamedTuple):
    """A step that holds amounts. While it waits, the work that it has started can use them.

    Attributes:
        is_async: It then lends them all the time, because a node does not learn what a function awaits.
    """

    run: RunId
    key: int
    node: NodeName
    amounts: tuple[Resource, ...]
    is_async: bool


def from_mapping(amounts: Mapping[Any, object]) -> list[object]:
    """Convert `{"gpu": 0.5, "ssd": None}` to resources. Keys that are no names stay, for the caller to refuse.

    Raises:
        ValueError: If an amount is invalid. The text says what is expected.
    """
    found: list[object] = []
    for name, amount in amounts.items():
        if amount is None or not isinstance(name, str) or not name:
            found.append(name)
            continue
        if isinstance(amount, bool) or not isinstance(amount, Real | Decimal) or not (units := _units_of(amount)):
            raise ValueError(f"the amount of {name!r} must be {AMOUNT_RULE}, not {amount!r:.40}")
        found.append(joined(name, units))
    return found


def _units_of(amount: Real | Decimal) -> int:
    """Return the units of a number. 0: it is out of range."""
    if amount != amount or amount <= 0 or amount > _LARGEST:  # type: ignore[operator]  # NaN
        return 0
    # Rounding makes 0.7 - 0.4 the same as 0.3. Cutting off the rest lets six times 1 / 6 fit into 1.
    return int(Decimal(f"{float(amount):.9f}") * UNITS_IN_ONE)


def units_in(resources: Iterable[str]) -> dict[Resource, int]:
    """Return the amounts among some resources. Of several for one name, the largest counts."""
    found: dict[Resource, int] = {}
    for name, units in map(split, resources):
        if units > found.get(name, 0):
            found[name] = units
    return found


def names_in(resources: Iterable[str]) -> frozenset[Resource]:
    """Return resources without their amounts."""
    return frozenset(split(resource)[0] for resource in resources)


def covers(offered: Collection[str], needed: Iterable[str]) -> bool:
    """Return whether an idle node that offers some resources can run a step that needs others."""
    lacking = [resource for resource in needed if resource not in offered]
    if not lacking:
        return True
    amounts = units_in(offered)
    return all(units <= amounts[name] if name in amounts else name in offered for name, units in map(split, lacking))


def enough_for(needed: Iterable[str]) -> list[Resource]:
    """Return the least that a node must offer to cover all these resources, sorted."""
    needed = list(needed)
    amounts = units_in(needed)
    return sorted(joined(name, amounts.get(name, 0)) for name in names_in(needed))


def common_to(offers: Collection[Collection[str]]) -> frozenset[Resource]:
    """Return the most that each of these nodes offers."""
    shared = [each for offered in offers for each in offered if all(covers(other, (each,)) for other in offers)]
    return frozenset(enough_for(shared))
