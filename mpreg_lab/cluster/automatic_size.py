"""The number of nodes of the automatic cluster. It grows for a loop with a large `n_jobs`, and shrinks when idle."""

from __future__ import annotations

import weakref
from contextlib import suppress
from typing import TYPE_CHECKING

from mpreg_lab import runtime
from mpreg_lab.client.loop.settings import jobs_among
from mpreg_lab.errors import MpregError
from mpreg_lab.step_context import is_in_step, release_slot

from .spec import MAX_NODES

if TYPE_CHECKING:
    from .local import LocalCluster

IDLE_S = 10.0
"""Surplus nodes end after this time without calls. Until then, a cell that runs again finds them warm."""
_LOOK_S = 1.0


def nodes_for(n_jobs: int | None, processors: int) -> int:
    """Return how many processes the sync calls of a loop need."""
    return min(jobs_among(n_jobs or -1, processors), MAX_NODES)


class AutomaticSize:
    """Scales a cluster for its loops. Can be used from any thread."""

    def __init__(self, cluster: LocalCluster, processors: int) -> None:
        self._cluster = weakref.ref(cluster)
        self._loop = cluster._loop
        self._processors = processors
        """The calls at once of a loop without `n_jobs`. If the user scales the cluster, its size replaces this."""
        self._nodes = len(cluster._launcher.handles)
        """The size that this object has last seen."""
        self._used_s = runtime.monotonic()
        self._is_watching = False
        self._lock = runtime.Lock()

    def fit(self, n_jobs: int | None, *, is_async: bool) -> int | None:
        """Add the nodes that a loop needs. Return how many of its calls may run at once. None: any number."""
        cluster = self._cluster()
        assert cluster is not None
        with release_slot(), self._lock:
            self._used_s = runtime.monotonic()
            self._follow_user(cluster)
            wanted = nodes_for(n_jobs, self._processors)
            if is_async:
                # One process awaits any number of calls.
                wanted = min(wanted, self._processors)
            if wanted > self._nodes and not is_in_step():
                self._scale(cluster, wanted)
            has_surplus = self._nodes > self._processors
            if has_surplus and not self._is_watching:
                self._is_watching = True
                self._look_later()
        if n_jobs is not None and n_jobs != -1:
            return jobs_among(n_jobs, self._processors)
        if has_surplus and not is_async:
            return self._processors
        return None

    def _follow_user(self, cluster: LocalCluster) -> None:
        nodes = len(cluster._launcher.handles)
        if nodes != self._nodes:
            self._nodes = nodes
            self._processors = nodes

    def _scale(self, cluster: LocalCluster, nodes: int) -> None:
        try:
            cluster.scale(nodes)
        finally:
            self._nodes = len(cluster._launcher.handles)

    def _look_later(self) -> None:
        # A timer of the loop ends with the cluster. Scaling waits for that loop, so it needs a thread.
        thread = runtime.Thread(target=self._look, name="mpreg-surplus", daemon=True)
        self._loop.call_soon(self._loop.loop.call_later, _LOOK_S, thread.start)

    def _look(self) -> None:
        with self._lock:
            if self._has_shrunk():
                self._is_watching = False
            else:
                self._look_later()

    def _has_shrunk(self) -> bool:
        """Remove the surplus if the cluster has been idle for long enough. Return whether nothing is left to do."""
        cluster = self._cluster()
        if cluster is None or not cluster.running:
            return True
        self._follow_user(cluster)
        if self._nodes <= self._processors:
            return True
        if cluster.submitter.calls or any(entry.router.busy for entry in cluster._launcher.nodes_here):
            self._used_s = runtime.monotonic()
        if runtime.monotonic() - self._used_s < IDLE_S:
            return False
        # The cluster is being stopped, or the user has registered functions that need these nodes.
        with suppress(MpregError):
            self._scale(cluster, self._processors)
        return True
