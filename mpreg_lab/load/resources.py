"""The slots, amounts, limits and rates that the steps of a level have used, and how busy each was."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal, NamedTuple

from mpreg_lab.types import Resource as ResourceName
from mpreg_lab.workflow.steps.resources import covers, units_in

from .account import Account, NodeFacts, StepAccount, Times


class Resource(NamedTuple):
    """Slots, an amount, a limit or a rate, with the steps that use it and the time that callers have waited for it.

    Attributes:
        needed_s: The least time in which it can do the work of all requests.
        name: For an amount, that of its resource.
    """

    kind: Literal["slots", "amount", "limit", "rate"]
    steps: list[str]
    nodes: list[NodeFacts]
    busy: float
    queued_s: float
    needed_s: float
    name: str = ""


def resources_of(account: Account) -> Iterator[Resource]:
    """Yield each resource once. Steps with the same nodes share their slots."""
    steps = account.steps
    pools = {name: _pool(account, step) for name, step in steps.items()}
    yield from _amounts(account, pools)
    groups: dict[tuple[str, object], list[str]] = {}
    for name, step in steps.items():
        demands = step.demands
        keys = {
            "slots": tuple([node.name for node in pools[name]]) if demands.takes_slot else None,
            "limit": demands.limit_key if demands.limit else None,
            "rate": demands.rate_key if demands.starts_per_s else None,
        }
        for kind, key in keys.items():
            if key is not None:
                groups.setdefault((kind, key), []).append(name)
    for (kind, _), names in groups.items():
        total = Times.summed([steps[name].total for name in names])
        nodes, demands, work_s = pools[names[0]], steps[names[0]].demands, total.ran_s + total.failed_s
        if kind == "slots":
            needed_s = work_s / slots if (slots := sum(node.slots for node in nodes)) else 0.0
            yield Resource("slots", names, nodes, account.busy_share(nodes), total.path_queued_s, needed_s)
        elif kind == "limit":
            up_s = sum(account.slot_s(node) / node.slots for node in nodes)
            reached_s = account.reached_s([steps[name] for name in names])
            offered_s = demands.limit * (up_s if demands.is_limit_per_node and up_s else reached_s)
            needed_s = work_s / demands.limit / (max(1, len(nodes)) if demands.is_limit_per_node else 1)
            yield Resource("limit", names, nodes, min(1.0, total.held_s / offered_s), total.path_queued_s, needed_s)
        else:
            unsent = sum(steps[name].nodes.get("", Times()).steps for name in names)
            needed_s = (total.steps - unsent + total.failed_attempts) / demands.starts_per_s
            yield Resource("rate", names, nodes, min(1.0, needed_s / account.elapsed_s), total.path_queued_s, needed_s)


def _amounts(account: Account, pools: dict[str, list[NodeFacts]]) -> Iterator[Resource]:
    """Yield the amounts of each resource on the nodes that count it."""
    groups: dict[tuple[ResourceName, tuple[NodeFacts, ...]], dict[str, int]] = {}
    for name, step in account.steps.items():
        for resource, units in units_in(step.demands.resources).items():
            if pools[name] and all(resource in units_in(node.resources) for node in pools[name]):
                groups.setdefault((resource, tuple(pools[name])), {})[name] = units
    for (resource, nodes), needs in groups.items():
        offered = {node.name: units_in(node.resources)[resource] for node in nodes}
        held_s = work_s = 0.0
        for name, units in needs.items():
            for node, most in offered.items():
                times = account.steps[name].nodes.get(node, Times())
                taken = most / max(1, most // units)  # With the rest that is too small for a further call.
                held_s += taken * times.held_s
                work_s += taken * (times.ran_s + times.failed_s)
        offered_s = sum(offered[node.name] * account.slot_s(node) / node.slots for node in nodes)
        busy = min(1.0, held_s / offered_s) if offered_s else 0.0
        queued_s = sum(account.steps[name].total.path_queued_s for name in needs)
        yield Resource("amount", [*needs], [*nodes], busy, queued_s, work_s / sum(offered.values()), resource)


def _pool(account: Account, step: StepAccount) -> list[NodeFacts]:
    """Return the nodes that have run a step, and those that could have done so if they had not been down."""
    demands = step.demands
    fitting = [
        node for node in account.nodes if covers(node.resources, demands.resources) and demands.node in ("", node.name)
    ]
    # A node that was dead when the function was sent lacks it, but would receive it.
    is_placed = len({step.function in node.functions for node in fitting if not node.down_s}) > 1
    missed = [node for node in fitting if node.down_s and (step.function in node.functions or not is_placed)]
    return [node for node in account.nodes if node.name in step.nodes or node in missed]
