"""Keeps the findings of a step short if its result shares many objects with an argument."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from mpreg_lab.values.comparing.sharing import all_changing_parts
from mpreg_lab.workflow.steps.findings import SOMEWHERE, CommonMemory, Link, Path, Slot

MOST_LINKS = 1000
"""Beyond so many in one argument, those between the same two containers become one. So do those of tables."""


def joined_links(links: list[Link], *, has_variables: bool) -> list[Link]:
    """Return the links of one argument as a step reports them.

    Args:
        has_variables: Whether the result is a dict of variables, each of which needs its own link.
    """
    are_many = len(links) > MOST_LINKS
    groups: dict[object, list[Link]] = {}
    for position, link in enumerate(links):
        own, other = link.in_result, link.in_argument
        key: object = position
        can_join = not link.is_view and len(own or ()) > has_variables
        if can_join and own and other and (are_many or "cell" in (own[-1][0], other[-1][0])):
            key = own[:-1], own[-1][0], other[:-1], other[-1][0]
        groups.setdefault(key, []).append(link)
    if len(groups) > MOST_LINKS:
        starts = dict.fromkeys((link.in_result or ())[: int(has_variables)] for link in links)
        return [Link(links[0].slot, (*start, *SOMEWHERE), None) for start in starts]
    return [replace(first, more=tuple(map(_last_keys, others))) for first, *others in groups.values()]


def _last_keys(link: Link) -> tuple[int | str, int | str]:
    assert link.in_result
    assert link.in_argument
    return link.in_result[-1][1], link.in_argument[-1][1]


def shortened(common: CommonMemory) -> CommonMemory:
    """Name only two of many views, without their layouts. That shows whether the notebook has views or copies."""
    if len(common.views) <= MOST_LINKS:
        return common
    return replace(common, views=tuple([(path, None) for path, _ in common.views[:2]]))


def unsearched_links(
    slot: Slot, argument: Any, result: Any, known: Collection[int], *, has_variables: bool
) -> list[Link]:
    """Return the links of values that are too large for a search with paths.

    Args:
        known: The addresses of the shared objects that have their links.
    """
    parts: dict[Path, Any] = {(): result}
    if has_variables:
        parts = {(("item", name),): value for name, value in result.items()}
    rests = {start: rest for start, part in parts.items() if (rest := all_changing_parts(part, known))}
    given = all_changing_parts(argument) if rests else set()
    return [Link(slot, (*start, *SOMEWHERE), None) for start, rest in rests.items() if not given.isdisjoint(rest)]
