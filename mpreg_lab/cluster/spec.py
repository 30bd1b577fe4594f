"""The specification of a cluster: its nodes, their resources and their slots."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from mpreg_lab.errors import ClusterSpecError
from mpreg_lab.types import NodeName, Resource
from mpreg_lab.workflow.limits import limited
from mpreg_lab.workflow.text import has_surrogates

from .processors import usable_processors

MAX_NODES = 200


class NodeSpec(msgspec.Struct, frozen=True):
    """The specification of a node.

    Attributes:
        resources: The resources that it holds. slots: How many sync functions it runs at once.
        threads: How many threads numerical libraries use per function, if the node runs in its own process.
        share_values: Whether its functions share objects instead of copies.
        cache: The folder for cached results, and its maximum size in bytes. None: they are only in memory.
    """

    name: NodeName
    resources: frozenset[Resource] = frozenset()
    slots: int = 4
    share_values: bool = False
    threads: int = 1
    cache: tuple[str, int] | None = None


def default_slots() -> int:
    """Return 4, or the number of processors if that is larger, so that waiting steps do not block others."""
    return max(4, usable_processors())


def processor_share(nodes: int) -> int:
    """Return the number of processors per process, at least 1."""
    return max(1, usable_processors() // nodes)


def node_specs(
    nodes: int | Mapping[str, Iterable[str] | str], slots: int | None = None, *, processes: bool = False
) -> tuple[NodeSpec, ...]:
    """Convert the specification of a cluster to specifications of its nodes.

    Args:
        nodes: The number of nodes, or the resources of each node by name.
        slots: How many sync functions each node runs at once. None: see `default_slots`. With `processes`, the node's
            share of the processors.

    Raises:
        ClusterSpecError: If the specification is invalid, or describes no nodes or too many.
    """
    count = slots
    if count is None:
        # Other types are rejected below.
        among = len(nodes) if isinstance(nodes, Mapping) else nodes
        count = processor_share(among) if processes and _is_whole(among) and among > 0 else default_slots()
    if not _is_whole(count) or count < 1:
        raise ClusterSpecError(f"slots must be a positive integer, not {slots!r:.40}")
    if isinstance(nodes, Mapping):
        specs = tuple(node_spec(name, resources, count) for name, resources in nodes.items())
    elif _is_whole(nodes):
        specs = tuple(NodeSpec(NodeName(f"node-{i + 1}"), slots=count) for i in range(min(nodes, MAX_NODES + 1)))
    else:
        raise ClusterSpecError(
            "the nodes of a cluster must be a number, or a dict of names and resources such as "
            f"{{'worker': ['gpu']}}, not {nodes!r:.40}"
        )
    if not 1 <= len(specs) <= MAX_NODES:
        asked = nodes if _is_whole(nodes) else len(specs)
        raise ClusterSpecError(f"a local cluster must have 1 to {MAX_NODES} nodes, not {asked}")
    threads = processor_share(len(specs) * count)
    return tuple(msgspec.structs.replace(spec, threads=threads) for spec in specs)


def node_spec(name: str, resources: Iterable[str] | str, slots: int) -> NodeSpec:
    """Return the specification of one node. Raises ClusterSpecError if a name is invalid."""
    check_name(name, "the name of a node")
    return NodeSpec(NodeName(name), resource_names(resources, f"node {name!r}"), slots)


def resource_names(resources: Iterable[str] | str, owner: str) -> frozenset[Resource]:
    """Convert resources to names. A single string is one name. Raises ClusterSpecError if a name is invalid."""
    names = (resources,) if isinstance(resources, str) else resources
    if not isinstance(names, Iterable):
        raise ClusterSpecError(f"the resources of {owner} must be a list of names, not {resources!r:.40}")
    found = limited(names, f"resources of {owner}", ClusterSpecError)
    for name in found:
        if not isinstance(name, str) or not name:
            raise ClusterSpecError(f"the resources of {owner} must be names, not {name!r:.40}")
        check_name(name, "the name of a resource")
    return frozenset(Resource(name) for name in found)


def check_name(name: object, what: str) -> None:
    """Raise ClusterSpecError if a name is empty, is not a string, or contains surrogates, which cannot be sent."""
    if not isinstance(name, str) or not name:
        raise ClusterSpecError(f"{what} must be a non-empty string, not {name!r:.40}")
    if has_surrogates(name):
        raise ClusterSpecError(f"{what} must not contain surrogates, but {name!r:.40} does")


def _is_whole(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)
