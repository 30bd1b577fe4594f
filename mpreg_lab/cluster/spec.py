"""The specification of a cluster: its nodes, their resources and their slots."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping
from numbers import Real

import msgspec

from mpreg_lab.errors import ClusterSpecError
from mpreg_lab.system.machine import usable_memory_bytes, usable_processors
from mpreg_lab.types import NodeName, Resource
from mpreg_lab.workflow.steps.limits import limited
from mpreg_lab.workflow.steps.resources import GivenResources, from_mapping, split
from mpreg_lab.workflow.steps.text import has_surrogates

MAX_NODES = 200
_SIZE = re.compile(r"(?P<number>[0-9]+(_[0-9]+)*(\.[0-9]+)?(e[0-9]+)?) *((?P<unit>[kmgt])(?P<binary>i)?)?b?")


class NodeSpec(msgspec.Struct, frozen=True):
    """The specification of a node.

    Attributes:
        resources: The resources that it holds. slots: How many sync functions it runs at once.
        threads: How many threads numerical libraries use per function, if the node runs in its own process.
        share_values: Whether its functions share objects instead of copies.
        cache: The folder for cached results, and its maximum size in bytes. None: they are only in memory.
        memory_limit_bytes: None: there is no limit.
        store: The folder for results that leave memory. None: that for temporary files.
        environment: The variables that its process has, whatever those of the launcher are.
        takes_default_store: Whether it caches results in the folder that a call names. See `Caching.folder`.
    """

    name: NodeName
    resources: frozenset[Resource] = frozenset()
    slots: int = 4
    share_values: bool = False
    threads: int = 1
    cache: tuple[str, int] | None = None
    memory_limit_bytes: int | None = None
    store: str | None = None
    environment: tuple[tuple[str, str], ...] = ()
    takes_default_store: bool = False


def default_slots() -> int:
    """Return 4, or the number of processors if that is larger, so that waiting steps do not block others."""
    return max(4, usable_processors())


def processor_share(nodes: int) -> int:
    """Return the number of processors per process, at least 1."""
    return max(1, usable_processors() // nodes)


def memory_limit_bytes(limit: int | float | str | None, nodes: int = 1) -> int | None:
    """Convert a limit such as "600MB" to bytes. None: a node's share of the machine, or no limit if that is unknown.

    Raises:
        ClusterSpecError: If it is not a size, or is less than 1 MB.
    """
    if limit is None:
        usable_bytes = usable_memory_bytes()
        return None if usable_bytes is None else usable_bytes // nodes
    size_bytes = math.nan
    if isinstance(limit, str):
        if found := _SIZE.fullmatch(limit.strip().lower()):
            size_bytes = float(found["number"]) * (1024 if found["binary"] else 1000) ** " kmgt".index(
                found["unit"] or " "
            )
    elif isinstance(limit, Real) and not isinstance(limit, bool):
        size_bytes = limit
    if not 1e6 <= size_bytes < 1 << 62:
        raise ClusterSpecError(
            f'memory_limit must be at least 1 MB, in bytes or with a unit such as "600MB" or "2GiB", not {limit!r:.40}'
        )
    return int(size_bytes)


def node_specs(
    nodes: int | Mapping[str, GivenResources], slots: int | None = None, *, processes: bool = False
) -> tuple[NodeSpec, ...]:
    """Convert the specification of a cluster to specifications of its nodes.

    Args:
        nodes: The number of nodes, or the resources of each node by name. With `processes`, -1 is one per processor.
        slots: How many sync functions each node runs at once. None: see `default_slots`. With `processes`, the node's
            share of the processors.

    Raises:
        ClusterSpecError: If the specification is invalid, or describes no nodes or too many.
    """
    if _is_whole(nodes) and nodes == -1 and processes:
        nodes = min(usable_processors(), MAX_NODES)
    count = slots
    if count is None:
        # Other types are rejected below.
        among = len(nodes) if isinstance(nodes, Mapping) else nodes
        count = processor_share(among) if processes and _is_whole(among) and among > 0 else default_slots()
    _check_slots(count)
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
        hint = ". For a node per processor, write LocalCluster(-1, processes=True)" if asked == -1 else ""
        raise ClusterSpecError(f"a local cluster must have 1 to {MAX_NODES} nodes, not {asked}{hint}")
    threads = processor_share(len(specs) * count)
    return tuple(msgspec.structs.replace(spec, threads=threads) for spec in specs)


def node_spec(name: str, resources: GivenResources, slots: int) -> NodeSpec:
    """Return the specification of one node. Raises ClusterSpecError if it is invalid."""
    check_name(name, "the name of a node")
    _check_slots(slots)
    return NodeSpec(NodeName(name), resource_names(resources, f"node {name!r}"), slots)


def with_environment(spec: NodeSpec, env: Mapping[str, str | int] | None, *, processes: bool) -> NodeSpec:
    """Return a specification with further environment variables. Raises ClusterSpecError if these are invalid."""
    if env is None:
        return spec
    if not isinstance(env, Mapping):
        raise ClusterSpecError(f"env of node {spec.name!r} must be a dict of names and values, not {env!r:.40}")
    if not processes:
        raise ClusterSpecError("threads share the variables of this process. For env=, use processes=True")
    for name, value in env.items():
        if not isinstance(name, str) or not name or "=" in name or "\0" in name:
            raise ClusterSpecError(f"env of node {spec.name!r}: {name!r:.40} is not the name of a variable")
        if not (isinstance(value, str) or _is_whole(value)) or "\0" in str(value):
            raise ClusterSpecError(
                f"env of node {spec.name!r}: {name} must be a string or an integer, not {value!r:.40}"
            )
    variables = dict(spec.environment) | {name: str(value) for name, value in env.items()}
    return msgspec.structs.replace(spec, environment=tuple(sorted(variables.items())))


def with_environments(specs: tuple[NodeSpec, ...], env: object, *, processes: bool) -> tuple[NodeSpec, ...]:
    """Give nodes their variables, which are in a dict by the names of the nodes. See `with_environment`."""
    if env is None:
        return specs
    names = [spec.name for spec in specs]
    if not isinstance(env, Mapping) or not all(name in names for name in env):
        example = {names[0]: {"CUDA_VISIBLE_DEVICES": "0"}}
        raise ClusterSpecError(f"env must have the names of nodes as its keys, such as {example}, not {env!r:.60}")
    return tuple(with_environment(spec, env.get(spec.name), processes=processes) for spec in specs)


def resource_names(resources: GivenResources, owner: str) -> frozenset[Resource]:
    """Convert resources to strings such as "gpu:2". Raises ClusterSpecError if a name or an amount is invalid."""
    try:
        names: object = from_mapping(resources) if isinstance(resources, Mapping) else resources
    except ValueError as error:
        raise ClusterSpecError(f"the resources of {owner}: {error}") from None
    names = (names,) if isinstance(names, str) else names
    if not isinstance(names, Iterable):
        raise ClusterSpecError(f"the resources of {owner} must be a list of names, not {resources!r:.40}")
    found = limited(names, f"resources of {owner}", ClusterSpecError)
    for name in found:
        if not isinstance(name, str) or not name:
            raise ClusterSpecError(f"the resources of {owner} must be names, not {name!r:.40}")
        check_name(name, "the name of a resource")
    with_amounts: dict[Resource, str] = {}
    for each in found:
        name, units = split(each)
        if units and split(first := with_amounts.setdefault(name, each))[1] != units:
            raise ClusterSpecError(
                f"the resources of {owner} have two amounts of {name!r}: {first!r} and {each!r}. Give one. "
                f"If they are labels, write them without the colon, as in {first.replace(':', '-')!r}"
            )
    return frozenset(Resource(name) for name in found)


def check_name(name: object, what: str) -> None:
    """Raise ClusterSpecError if a name is empty, is not a string, or contains surrogates, which cannot be sent."""
    if not isinstance(name, str) or not name:
        raise ClusterSpecError(f"{what} must be a non-empty string, not {name!r:.40}")
    if has_surrogates(name):
        raise ClusterSpecError(f"{what} must not contain surrogates, but {name!r:.40} does")


def _check_slots(slots: int) -> None:
    if not _is_whole(slots) or slots < 1:
        raise ClusterSpecError(f"slots must be a positive integer, not {slots!r:.40}")


def _is_whole(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)
