"""The number of nodes of the automatic cluster: as many as the work can use, the processors allow and the memory holds.

`size_for` decides. `AutomaticSize` applies that before each loop, workflow and call, and ends surplus nodes when they
are idle. The nodes are equal whichever work has started them, so the options of one cell do not shape the next.
"""

from __future__ import annotations

import math
import sys
import weakref
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from mpreg_lab import runtime, terminal
from mpreg_lab.client.loop.settings import jobs_among
from mpreg_lab.errors import MpregError
from mpreg_lab.step_context import is_in_step, release_slot
from mpreg_lab.system.machine import free_memory_bytes, usable_memory_bytes
from mpreg_lab.workflow.model import GrowingWorkflow, Workflow
from mpreg_lab.workflow.work_graph import width_of

from .preloading import FRAMEWORKS, SAFE_TO_FORK
from .spec import MAX_NODES
from .templates import start_template

if TYPE_CHECKING:
    from .local import LocalCluster

IDLE_S = 10.0
"""Surplus nodes end after this time without calls. Until then, a cell that runs again finds them warm."""
_LOOK_S = 1.0
FIRST_NODES = 4
"""Narrow work gets this many too. A further fork takes milliseconds, whereas a later start repeats the imports."""
NODE_BYTES = 50_000_000
"""A node that has fitted small models with scikit-learn has about 40 MB that it does not share with the others."""
WORK_BYTES = 150_000_000
"""The room for the values of a node's steps, unless the user has chosen the number of nodes."""
FRAMEWORK_BYTES = 250_000_000
"""What each node needs in addition if it imports one of `FRAMEWORKS`, which forks cannot share."""


class Machine(NamedTuple):
    """What the nodes may use.

    Attributes:
        memory_bytes, free_bytes: The limit of the machine, the container or the hub, and what is left. None: unknown.
    """

    processors: int
    memory_bytes: int | None = None
    free_bytes: int | None = None
    node_bytes: int = NODE_BYTES

    @classmethod
    def here(cls, processors: int) -> Machine:
        """Return this machine as it is now."""
        has_framework = any(name in sys.modules for name in FRAMEWORKS)
        node_bytes = NODE_BYTES + FRAMEWORK_BYTES if has_framework else NODE_BYTES
        return cls(processors, usable_memory_bytes(), free_memory_bytes(), node_bytes)

    @property
    def full_size(self) -> int:
        """The nodes for a wide loop, if nothing else takes memory."""
        return size_for(self._replace(free_bytes=None), None, None).nodes


class Size(NamedTuple):
    """A number of nodes, and the number that the work would get with enough memory."""

    nodes: int
    wanted: int


def size_for(machine: Machine, calls: int | None, n_jobs: int | None, running: int = 0) -> Size:
    """Return the size of the cluster for some work. It is never below the number of nodes that are running.

    Args:
        calls: How many calls of the work can run at once. None: any number.
    """
    wanted = min(jobs_among(n_jobs or -1, machine.processors), MAX_NODES)
    if calls is not None:
        wanted = min(wanted, max(calls, FIRST_NODES))
    is_chosen = n_jobs is not None and n_jobs > 0
    each_bytes = machine.node_bytes if is_chosen else machine.node_bytes + WORK_BYTES
    nodes = wanted
    if machine.memory_bytes is not None:
        nodes = min(nodes, machine.memory_bytes // each_bytes)
    if machine.free_bytes is not None:
        # Running nodes keep their room for values. Otherwise, each cell would add nodes until nothing is free.
        nodes = min(nodes, (machine.free_bytes + running * NODE_BYTES) // each_bytes)
    return Size(max(1, running, nodes), wanted)


class AutomaticSize:
    """Scales a cluster for its work. Can be used from any thread but that of its loop.

    Attributes:
        full_size: The most nodes for work without `n_jobs`. If the user scales the cluster, its size replaces this.
    """

    def __init__(self, cluster: LocalCluster, machine: Machine) -> None:
        self._cluster = weakref.ref(cluster)
        self._loop = cluster._loop
        self._machine = machine
        self._measured_s = -math.inf
        self.full_size = machine.full_size
        self._nodes = len(cluster._launcher.handles)
        """The size that this object has last seen."""
        self._used_s = runtime.monotonic()
        self._is_watching = False
        self._has_named_memory = False
        self._lock = runtime.Lock()

    @property
    def can_grow(self) -> bool:
        """Whether wide work would get further nodes."""
        return self._nodes < self.full_size

    def fit(self, calls: int | None, n_jobs: int | None, *, is_async: bool = False, waits: bool = True) -> int | None:
        """Add the nodes that some work needs. Return how many of its calls may run at once. None: any number.

        Args:
            calls: See `size_for`.
            waits: False: the work has begun, and the nodes join it when they are ready.
        """
        with release_slot(), self._lock:
            self._used_s = runtime.monotonic()
            # One process awaits any number of calls.
            size = self._size_for(calls, n_jobs, has_surplus=not is_async)
            if size.nodes < size.wanted and not self._has_named_memory:
                self._name_memory(size)
            if waits:
                self._grow(size.nodes)
            elif size.nodes > self._nodes:
                runtime.Thread(target=self._grow_later, args=(size.nodes,), name="mpreg-grows", daemon=True).start()
        if n_jobs is not None and n_jobs != -1:
            return jobs_among(n_jobs, self.full_size)
        is_wide = calls is None or calls > self.full_size
        if self._nodes > self.full_size and is_wide and not is_async:
            return self.full_size
        return None

    def fit_workflow(self, workflow: Workflow, lengths: Mapping[str, int] | None = None) -> Workflow:
        """Add the nodes that a workflow needs. Return it with a limit that keeps it from using a surplus.

        Args:
            lengths: Those of its fan-outs over results, if its run has begun.
        """
        cell = workflow.cell
        n_jobs = None if cell is None else cell.jobs or None
        if n_jobs is None and self._nodes == self._machine.processors:
            self._used_s = runtime.monotonic()
            return workflow
        jobs = self.fit(width_of(workflow, lengths or {}, MAX_NODES), n_jobs, waits=lengths is None)
        if isinstance(workflow, GrowingWorkflow) and self._nodes > self.full_size:
            jobs = jobs or self.full_size
        return workflow if cell is None or jobs is None else replace(workflow, cell=replace(cell, jobs=jobs))

    def lacks_nodes(self, calls: int | None, n_jobs: int | None) -> bool:
        """Whether `prepare` would add nodes. It does not wait for a change of the size."""
        return self.can_grow and self._planned(calls, n_jobs, has_surplus=False).nodes > self._nodes

    def prepare(self, calls: int | None, n_jobs: int | None) -> None:
        """Add the nodes for work that may follow, silently and without a surplus."""
        with self._lock:
            self._grow(self._size_for(calls, n_jobs, has_surplus=False).nodes)

    def follow_user(self, *, has_scaled: bool) -> None:
        """Take note that the user has added a node, or has chosen the size of the cluster."""
        if (cluster := self._cluster()) is not None:
            with release_slot(), self._lock:
                self._follow_user(cluster, has_scaled=has_scaled)

    def _size_for(self, calls: int | None, n_jobs: int | None, *, has_surplus: bool) -> Size:
        cluster = self._cluster()
        assert cluster is not None
        self._follow_user(cluster)
        if calls is not None and (pending := len(cluster.submitter.calls)) and calls + pending > self._nodes:
            calls = None  # Futures arrive one by one, and any number of them may follow.
        return self._planned(calls, n_jobs, has_surplus=has_surplus)

    def _planned(self, calls: int | None, n_jobs: int | None, *, has_surplus: bool) -> Size:
        processors = self._machine.processors
        if not has_surplus and n_jobs is not None and n_jobs > self.full_size:
            n_jobs = None
        size = size_for(Machine(processors), calls, n_jobs, self._nodes)
        if size.nodes == self._nodes:
            return size
        if runtime.monotonic() > self._measured_s + _LOOK_S:  # Each future asks, and reading takes a millisecond.
            self._machine = Machine.here(processors)
            self._measured_s = runtime.monotonic()
        return size_for(self._machine, calls, n_jobs, self._nodes)

    def _name_memory(self, size: Size) -> None:
        self._has_named_memory = True
        free_bytes, memory_bytes = self._machine.free_bytes, self._machine.memory_bytes
        text = f"The automatic cluster has {size.nodes} node{'s' * (size.nodes > 1)} instead of {size.wanted}, "
        text += "because memory is short"
        if free_bytes is not None and memory_bytes is not None:
            text += f": {max(0, free_bytes) / 1e9:.1f} of {memory_bytes / 1e9:.1f} GB are free"
        terminal.advise(text + ".")

    def _grow(self, nodes: int) -> None:
        cluster = self._cluster()
        if cluster is None or nodes <= self._nodes or is_in_step():
            return
        if self.can_grow:  # As at the first start, the nodes share their libraries. A surplus is for work that waits.
            start_template(SAFE_TO_FORK, cluster._hash_seed)
        self._scale(cluster, nodes)
        if self._nodes > self.full_size and not self._is_watching:
            self._is_watching = True
            self._look_later()

    def _grow_later(self, nodes: int) -> None:
        # The cluster is being stopped, or a node does not start. The run goes on with the nodes that it has.
        with self._lock, suppress(MpregError):
            self._grow(nodes)

    def _follow_user(self, cluster: LocalCluster, *, has_scaled: bool = False) -> None:
        nodes = len(cluster._launcher.handles)
        added = nodes - self._nodes
        if added or has_scaled:
            # A node with a name comes on top of those that wide work would get, whether or not they have started.
            self.full_size = nodes if has_scaled or added < 0 else max(nodes, min(self.full_size + added, MAX_NODES))
            self._nodes = nodes
            self._machine = self._machine._replace(processors=self.full_size)

    def _scale(self, cluster: LocalCluster, nodes: int) -> None:
        try:
            cluster._resize(nodes)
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
        if self._nodes <= self.full_size:
            return True
        if cluster.submitter.calls or any(entry.router.busy for entry in cluster._launcher.nodes_here):
            self._used_s = runtime.monotonic()
        if runtime.monotonic() - self._used_s < IDLE_S:
            return False
        # The cluster is being stopped, or the user has registered functions that need these nodes.
        with suppress(MpregError):
            self._scale(cluster, self.full_size)
        return True
