"""`-c client`: the clusters for the user's own clients and cluster objects of Dask.

Each has a connection of its own to the scheduler, so the user's object stays as it is. Only the cells that name the
object run there. The connection ends when the user closes that object, or with `%mpreg stop`.
"""

from __future__ import annotations

from itertools import chain, count
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cluster.dask import DaskCluster
from mpreg_lab.cluster.local import running_clusters
from mpreg_lab.errors import ConnectError
from mpreg_lab.values.inspection.libraries import imported

_connected: dict[str, tuple[Any, DaskCluster]] = {}
"""By the address of the scheduler: the user's latest object, and its cluster."""
_connecting = runtime.Lock()  # Completion asks from a thread.


def is_of_dask(value: object) -> bool:
    """Return whether a value is a `distributed.Client`, or a cluster object such as a `SLURMCluster`."""
    distributed = imported("distributed")
    return distributed is not None and issubclass(type(value), distributed.Client | distributed.deploy.Cluster)


def cluster_of(owner: Any, variable: str) -> DaskCluster:
    """Return the cluster for an object of Dask. A new one is named after its variable.

    Raises:
        ConnectError: If the object is closed, or its scheduler does not answer.
    """
    from mpreg_lab.cluster.dask_pool.connection import scheduler_of

    if _is_closed(owner):
        raise ConnectError(f"{variable} is closed. Create it again, or remove -c {variable}")
    address = str(scheduler_of(owner)[0])
    with _connecting:
        cluster = _connected[address][1] if address in _connected else None
        if cluster is None or not cluster.running:
            taken = {each.name for each in running_clusters()}
            names = chain([variable], (f"{variable}-{number}" for number in count(2)))
            cluster = DaskCluster(owner, name=next(name for name in names if name not in taken))
            cluster._is_connection = cluster._is_borrowed = True
        _connected[address] = owner, cluster
    return cluster


def disconnect_closed() -> None:
    """Stop the clusters whose objects the user has closed, and forget those that have stopped."""
    for address, (owner, cluster) in _connected.copy().items():
        if _is_closed(owner) or not cluster.running:
            del _connected[address]
            cluster.stop()


def _is_closed(owner: Any) -> bool:
    """The status of a client is a text, and that of a cluster object a member of an enumeration."""
    return getattr(owner.status, "name", owner.status) in ("closing", "closed")
