"""Divides the processors among the steps of a workflow that can run at the same time.

    data = load()          # 16 of 16
    a = fit(data, "a")     # 8
    b = fit(data, "b")     # 8
    print(data.shape)      # brief, so it takes none from the fits

A share follows from the graph, and not from what happens to run, because the number of threads changes how libraries
round. The shares of steps that are not brief and can overlap never add up to more than the processors, unless each has
only one: two fits with OpenMP that both use all processors take six times as long.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Annotated, NamedTuple

import msgspec

_Threads = Annotated[int, msgspec.Meta(ge=1)]


class Share(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a step may use on a node process. The node's own share holds if that is larger.

    Attributes:
        is_lone: Whether only brief steps can run beside it. It then has a home, which is the same node each time.
        limits: The threads that libraries have in the program, by the names of their environment variables.
    """

    processors: _Threads
    is_lone: bool = False
    limits: tuple[tuple[str, _Threads], ...] = ()


class Work(NamedTuple):
    """A step, as far as its share depends on it.

    Attributes:
        needs: The steps that end before it begins.
        is_brief: Whether it is known to take so little time that it only counts for other brief steps.
        is_wide: Whether it stands for an item of a fan-out with many items, or with an unknown number.
    """

    needs: tuple[str, ...] = ()
    is_brief: bool = False
    is_wide: bool = False


_UNKNOWN = Work(is_wide=True)
"""Stands for a name that the graph lacks. The validation of the workflow reports it."""


def shares_of(graph: Mapping[str, Work], processors: int) -> dict[str, Share]:
    """Return the shares of the steps that are lone, or get more than one processor."""
    try:
        names, steps, needs = _in_order(graph)
    except CycleError:  # The items of a fan-out that was built by hand can wait for each other.
        return {}
    before = _ancestors(needs)
    after = _descendants(needs)

    # A set of steps is an integer with a bit for each, so that a union takes one operation.
    every = (1 << len(steps)) - 1
    slow = sum(1 << position for position, step in enumerate(steps) if not step.is_brief)
    wide = sum(1 << position for position, step in enumerate(steps) if step.is_wide)
    chains = _chains(slow, before) | _chains(every & ~slow, before)

    shares = {}
    for position, step in enumerate(steps):
        counted = every if step.is_brief else slow
        beside = counted & ~(before[position] | after[position] | 1 << position)
        if step.is_wide or beside & wide:
            continue
        is_lone = not beside & slow
        # Of each chain, only one step runs at a time.
        width = 1
        while beside and width < processors:
            beside &= ~chains[beside.bit_length() - 1]
            width += 1
        if is_lone or processors // width > 1:
            shares[names[position]] = Share(processors // width, is_lone)
    return shares


def most_at_once(graph: Mapping[str, Work]) -> int:
    """Return a number that the steps which run at the same time cannot exceed. Brief steps do not count."""
    try:
        steps, needs = _in_order(graph)[1:]
    except CycleError:
        return len(graph)
    slow = sum(1 << position for position, step in enumerate(steps) if not step.is_brief)
    return len(set(_chains(slow, _ancestors(needs)).values()))


def _in_order(graph: Mapping[str, Work]) -> tuple[list[str], list[Work], list[list[int]]]:
    """Return the names, the steps and the positions of their needs. Each step follows those that it needs."""
    names = list(TopologicalSorter({name: work.needs for name, work in graph.items()}).static_order())
    positions = {name: position for position, name in enumerate(names)}
    steps = [graph.get(name, _UNKNOWN) for name in names]
    return names, steps, [[positions[need] for need in step.needs] for step in steps]


def _ancestors(needs: list[list[int]]) -> list[int]:
    found = [0] * len(needs)
    for position, of_step in enumerate(needs):
        for need in of_step:
            found[position] |= found[need] | 1 << need
    return found


def _descendants(needs: list[list[int]]) -> list[int]:
    found = [0] * len(needs)
    for position in reversed(range(len(needs))):
        for need in needs[position]:
            found[need] |= found[position] | 1 << position
    return found


def _chains(steps: int, before: list[int]) -> dict[int, int]:
    """Divide a set of steps into chains, in which each step waits for the last. Return the chain of each step.

    The fewest chains would need a matching in the graph. A chain too many only makes a share smaller.
    """
    by_end: dict[int, int] = {}
    ends = 0
    for position in _members(steps):
        chain = 0
        if fitting := ends & before[position]:
            end = fitting.bit_length() - 1
            chain = by_end.pop(end)
            ends ^= 1 << end
        by_end[position] = chain | 1 << position
        ends |= 1 << position
    return {position: chain for chain in by_end.values() for position in _members(chain)}


def _members(steps: int) -> Iterator[int]:
    while steps:
        lowest = steps & -steps
        yield lowest.bit_length() - 1
        steps ^= lowest
