"""The futures of Dask distributed, which are the parts of a persisted table or array. Their pickle has only a key.

    table = table.persist()
    table = add_column(table)       # a step. The cluster would drop the parts, because no future of a client is left
    total = sum_up(table)           # a step, whose process has no client that could compute with them

So a future that returns to the process of its client belongs to that client again. Any other process passes its graphs
to the cluster while it has such a future.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab.support.private_names import uses_private
from mpreg_lab.values.copies import differences
from mpreg_lab.values.copies.class_rules import Rules

call_in_worker: Callable[[Callable[[], Any]], Any] | None = None
"""Makes a call on the thread of the step's Dask task. None: this process does not belong to a worker."""
_addresses: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
"""The scheduler of each future whose client is in another process."""


def rules_for(kind: type) -> Rules | None:
    """Return the rules for futures."""
    if kind.__name__ != "Future":
        return None
    return Rules(reduce=_reduce, lasting=lambda future: (future.key,), is_constant=True)


def _reduce(future: Any) -> Any:
    scheduler = getattr(future.client, "scheduler", None)
    return future_of, (type(future), future.key, _addresses.get(future, "") if scheduler is None else scheduler.address)


def future_of(kind: type, key: Any, address: str) -> Any:
    """Return a future for a key of the scheduler at this address."""
    if (client := _client_with(key)) is not None:
        return kind(key, client)
    future = kind(key)
    _addresses[future] = address
    config = sys.modules["dask.config"]
    if not differences.has_program and config.get("scheduler", None) is None:
        # Without a client, Dask would shuffle through local files, which the other workers do not see.
        config.set({"scheduler": _compute, "dataframe.shuffle.method": "tasks"})
    return future


@uses_private("distributed", "a persisted result of a step needs the collection that it came from", otherwise=None)
def _client_with(key: Any) -> Any:
    clients = [*sys.modules["distributed"].Client._instances]
    return next((client for client in clients if key in client.futures and client.status == "running"), None)


def _compute(graph: Any, keys: Any, **options: Any) -> Any:
    """A scheduler in the sense of `dask.compute(scheduler=...)`."""

    def with_client_of_worker() -> Any:  # Pickle sends a local function as code.
        return sys.modules["distributed"].get_client().get(graph, keys)

    if not (addresses := sorted({*_addresses.copy().values()})):
        return sys.modules["dask.threaded"].get(graph, keys, **options)
    if call_in_worker is not None:
        return call_in_worker(with_client_of_worker)
    if len(addresses) > 1 or addresses[0].partition(":")[0] in ("", "inproc"):
        raise RuntimeError(
            "this step has a collection that is persisted on a Dask cluster, which its node cannot reach. Run it on "
            "that cluster with -c client or DaskCluster(client), or pass the result of compute()"
        )
    with sys.modules["distributed"].Client(addresses[0], set_as_default=False) as client:
        return client.get(graph, keys)
