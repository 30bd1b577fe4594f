"""Converts resources to and from those of Dask, which counts amounts itself. It uses floats, and has no labels."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from mpreg_lab.types import Resource
from mpreg_lab.workflow.steps.resources import UNITS_IN_ONE, from_mapping, names_in, units_in

_UNLIMITED = 1e18
"""What a launched worker offers of a label."""
_OF_LABEL = 2.0**-50
"""What a task takes of a resource without an amount. With 0, it would also run on workers that offer 0."""
_MARGIN = 2.0**-30
"""A task asks for this share less than its amount.

Otherwise, rounding errors would keep out the last task that fits. They also add up in a worker, until a task that needs
all of a resource would wait forever.
"""


def for_worker(resources: Iterable[Resource]) -> dict[str, float]:
    """Return the resources of a worker that is launched."""
    amounts = units_in(resources)
    return {name: amounts[name] / UNITS_IN_ONE if name in amounts else _UNLIMITED for name in names_in(resources)}


def for_task(resources: Iterable[Resource]) -> dict[str, float]:
    """Return the resources of a task."""
    amounts = {name: units / UNITS_IN_ONE * (1 - _MARGIN) for name, units in units_in(resources).items()}
    return {name: amounts.get(name, _OF_LABEL) for name in names_in(resources)}


def of_worker(offered: Mapping[str, float]) -> frozenset[Resource]:
    """The opposite of `for_worker`. An amount that cannot be counted here makes a label, which Dask still counts."""
    found: list[object] = []
    for name, amount in offered.items():
        try:
            found += from_mapping({name: amount})
        except ValueError:
            found.append(name)
    return frozenset(Resource(str(each)) for each in found)
