"""The table of the cluster view: processor, memory, spilled data and throughput of each node."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from .cluster_status import ClusterStatus, Life, NodeStatus
from .formats.style import line, size

_SHARED = "{} share one process, and so its CPU, memory (large results only) and spilled data."


class Reading(msgspec.Struct, frozen=True):
    """A cell of the table.

    Attributes:
        text: The value. Empty if it is unknown.
        share: The length of its bar, between 0 and 1. None: it has none.
        title: A tooltip.
    """

    text: str = ""
    share: float | None = None
    title: str = ""


class UsageRow(msgspec.Struct, frozen=True):
    """The readings of a node, or of all nodes together."""

    name: str
    cpu: Reading
    memory: Reading
    spilled: Reading
    throughput: Reading


class UsageTable(msgspec.Struct, frozen=True):
    """One row for each node, in the order of the status. `total` is None for a single node."""

    rows: list[UsageRow]
    total: UsageRow | None
    note: str


def usage_table(status: ClusterStatus) -> UsageTable:
    """Return the table. Nodes that do not report have empty readings."""
    live = [node for node in status.nodes if node.heard and node.life in (Life.ALIVE, Life.ELSEWHERE, Life.PAUSED)]
    names = {node.name for node in live}
    sharing = [node for node in live if node.shares_process]
    rows = []
    for node in status.nodes:
        own = [node] if node.name in names else []
        rows.append(_row(line(node.name, 200), own, sharing if own and node.shares_process else own))
    total = _row("All nodes", live, live, status.machine_bytes) if len(rows) > 1 else None
    who = "The nodes" if len(sharing) == len(live) else f"{len(sharing)} of the nodes"
    return UsageTable(rows, total, _SHARED.format(who) if len(sharing) > 1 else "")


def _row(name: str, nodes: Sequence[NodeStatus], processes: Sequence[NodeStatus], most_bytes: int = 0) -> UsageRow:
    """Return the steps of `nodes`, and the usage of the processes in which the nodes `processes` run."""
    if not nodes:
        return UsageRow(name, Reading(), Reading(), Reading(), Reading())
    if not any(node.memory_bytes or node.memory_limit_bytes or node.shares_process for node in processes):
        return UsageRow(name, _cpu(processes), Reading(), Reading(), _throughput(nodes))  # Memory is not reported.
    spilled = Reading(size(sum(node.spilled_bytes for node in processes)), title="Results on disk")
    return UsageRow(name, _cpu(processes), _memory(processes, most_bytes), spilled, _throughput(nodes))


def _cpu(nodes: Sequence[NodeStatus]) -> Reading:
    known = [(node.cpu_share, node.shares_process) for node in nodes if node.cpu_share is not None]
    if not known:
        return Reading()
    shared = max((share for share, is_shared in known if is_shared), default=0.0)
    cores = shared + sum(share for share, is_shared in known if not is_shared)
    slots = max(1, sum(node.slots for node in nodes))
    return Reading(f"{cores:.0%}", min(1.0, cores / slots), "100% is one processor. The bar is full at one per slot")


def _memory(nodes: Sequence[NodeStatus], most_bytes: int) -> Reading:
    used, limit = sum(node.memory_bytes for node in nodes), sum(node.memory_limit_bytes for node in nodes)
    limit = min(limit, most_bytes or limit)  # Added nodes get the limit of the first ones.
    title = f"{size(sum(node.results_bytes for node in nodes))} of it are large results"
    if not all(node.memory_limit_bytes for node in nodes):
        return Reading(size(used), title=title)
    return Reading(f"{size(used)} of {size(limit)}", min(1.0, used / limit), title)


def _throughput(nodes: Sequence[NodeStatus]) -> Reading:
    rates = [node.steps_per_s for node in nodes if node.steps_per_s is not None]
    rate = sum(rates)
    text = f"{rate:.1f}" if 0 < rate < 100 else f"{rate:,.0f}"
    return Reading(text if rates else "", title=f"{sum(node.ended for node in nodes):,} ended so far")
