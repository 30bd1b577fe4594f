"""The status of a cluster: its nodes, how they see each other, and the faults on its links."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from mpreg_lab.support.public import public_dir
from mpreg_lab.types import ByName, FunctionName, NodeName, Resource
from mpreg_lab.workflow.record import StepOnNode
from mpreg_lab.workflow.steps.text import plain


class Belief(StrEnum):
    """The state of a node, as seen by another node."""

    ALIVE = "alive"
    SUSPECTED = "suspected"
    LOST = "lost"
    LEFT = "left"


class Life(StrEnum):
    """What the launcher knows about a node, without asking other nodes."""

    ALIVE = "alive"
    PAUSED = "paused"
    STOPPED = "stopped"
    """It was shut down."""
    DEAD = "dead"
    """It was killed or has crashed."""
    RESTARTING = "restarting"
    ELSEWHERE = "elsewhere"
    """It was started elsewhere, so the launcher does not know its state."""
    MPREG = "mpreg"
    """It is an MPREG server."""


class NodeState(StrEnum):
    """The overall state of a node."""

    UP = "up"
    SLOW = "slow"
    """All its links are slow. Only views distinguish this from UP."""
    SUSPECTED = "suspected"
    """At least one other node, which is not lost itself, suspects it or considers it lost."""
    LOST = "lost"
    """More than half of the other nodes consider it lost. It may still be running on the other side of a partition."""
    PAUSED = "paused"
    STOPPED = "stopped"
    DEAD = "dead"
    RESTARTING = "restarting"
    SILENT = "silent"
    """It has not reported its state."""


class FunctionStatus(msgspec.Struct, frozen=True):
    """A function that a node offers."""

    name: FunctionName
    signature: str


class NodeStatus(msgspec.Struct, frozen=True):
    """The status of a node.

    Attributes:
        heard: Whether the node reports its state. If not, the following fields are outdated or empty.
        running: The number of running steps.
        waiting: The number of steps that the node has received but not started.
        ended: The number of steps that have ended since the node started.
        late: The number of results that arrived too late and were discarded.
        beliefs: The states of the other nodes, as seen by this node.
        connected: The nodes that it is connected to.
        memory_bytes: The memory that counts towards its limit: that of its process, or that of its large results if it
            runs in the program's process. Nodes of one process have equal shares of this and the next three.
        memory_limit_bytes: 0: there is no limit.
        results_bytes: Its large results in memory.
        spilled_bytes: Its results on disk.
        cpu_share: How many processors its process has used in the last three seconds, if it had steps. None if that is
            unknown: it is only measured while the cluster is watched.
        steps_per_s: How many of its steps have ended per second in that time.
        shares_process: Whether it runs in the process of a program, perhaps with other nodes.
        queued: The number of steps of the runs that it coordinates, which are ready and have not been sent to a node.
        in_use: The amounts of its resources that steps hold, such as `"gpu:1.5"`.
        steps: The 20 steps that have been running longest, with `name`, `function` and `ran_s`. Empty on Dask.
    """

    name: NodeName
    life: Life = Life.ALIVE
    heard: bool = False
    resources: tuple[Resource, ...] = ()
    functions: tuple[FunctionStatus, ...] = ()
    slots: int = 1
    running: int = 0
    waiting: int = 0
    ended: int = 0
    late: int = 0
    beliefs: ByName[NodeName, Belief] = ByName()
    connected: frozenset[NodeName] = frozenset()
    memory_bytes: int = 0
    memory_limit_bytes: int = 0
    results_bytes: int = 0
    spilled_bytes: int = 0
    cpu_share: float | None = None
    steps_per_s: float | None = None
    shares_process: bool = False
    queued: int = 0
    in_use: tuple[Resource, ...] = ()
    steps: tuple[StepOnNode, ...] = ()

    @property
    def speaks(self) -> bool:
        """Whether `beliefs` is up to date."""
        return self.heard and self.life in (Life.ALIVE, Life.ELSEWHERE)


class LinkFault(msgspec.Struct, frozen=True):
    """The faults on the link between two nodes. `b` may be "client". Shares are between 0 and 1.

    Attributes:
        cut: Whether no frames are delivered.
        silent: Whether connections stay open although the link is cut.
    """

    a: str
    b: str
    cut: bool = False
    silent: bool = False
    delay_s: float = 0.0
    jitter_s: float = 0.0
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0


class ClusterStatus(msgspec.Struct, frozen=True):
    """The status of a cluster.

    Attributes:
        name: The name of the cluster, or of the node that a client is connected to.
        kind: The class that the status comes from: "LocalCluster" or "Client".
        running: False if the cluster was stopped or the connection to it was lost.
        faults: The links with faults.
        can_change: Whether nodes can be started and stopped from here.
        can_pause: Whether nodes can be paused.
        can_fault: Whether faults can be injected into links.
        notice: What the user should know besides, such as why an adaptive cluster does not shrink.
        queued: The number of steps that are ready and have not been sent to a node, in all runs.
        out_of_reach: The nodes elsewhere that are not heard, but may be running: the link to them may be down.
        entry: The node that coordinates the runs of this program, if that is known.
        machine_bytes: The memory of the machine, if all nodes are known to share it. Otherwise 0.
    """

    name: str
    kind: str
    running: bool
    nodes: tuple[NodeStatus, ...] = ()
    faults: tuple[LinkFault, ...] = ()
    can_change: bool = False
    can_pause: bool = False
    can_fault: bool = False
    notice: str = ""
    queued: int = 0
    out_of_reach: frozenset[NodeName] = frozenset()
    entry: NodeName | None = None
    machine_bytes: int = 0

    __dir__ = public_dir

    @property
    def states(self) -> ByName[NodeName, NodeState]:
        """The state of each node. The knowledge of the launcher takes precedence over the views of other nodes."""
        judges = [node for node in self.nodes if node.speaks]
        states = ByName(self._states(judges))
        if NodeState.LOST not in states.values():
            return states
        # A node that is cut off suspects all others, which says nothing about them.
        doubts = {Belief.SUSPECTED, Belief.LOST}
        trusted = [judge for judge in judges if states[judge.name] is not NodeState.LOST]
        for node in self.nodes:
            is_doubted = any(judge.beliefs.get(node.name) in doubts for judge in trusted)
            if states[node.name] is NodeState.SUSPECTED and not is_doubted:
                states[node.name] = _state(node, [])
        return states

    def _states(self, judges: list[NodeStatus]) -> dict[NodeName, NodeState]:
        return {
            node.name: _state(node, [judge.beliefs.get(node.name) for judge in judges if judge is not node])
            for node in self.nodes
        }

    def state(self, name: str) -> NodeState:
        """Return the state of a node.

        Raises:
            KeyError: If there is no node of that name.
        """
        return self.states[NodeName(name)]

    def at_rest(self) -> ClusterStatus:
        """Return a copy without steps, which only changes when nodes or links change."""
        idle = (
            msgspec.structs.replace(
                node,
                running=0,
                waiting=0,
                ended=0,
                late=0,
                memory_bytes=0,
                memory_limit_bytes=0,
                results_bytes=0,
                spilled_bytes=0,
                cpu_share=None,
                steps_per_s=None,
                queued=0,
                steps=(),
            )
            for node in self.nodes
        )
        return msgspec.structs.replace(self, nodes=tuple(idle), queued=0)

    def thinking(self, name: str, *beliefs: Belief) -> tuple[NodeName, ...]:
        """Return the nodes that currently see a node in one of these states."""
        return tuple(node.name for node in self.nodes if node.speaks and node.beliefs.get(NodeName(name)) in beliefs)

    def __repr__(self) -> str:
        if not self.running:
            return f"ClusterStatus({self.name!r}, stopped)"
        states = ", ".join(f"{' '.join(plain(name).split())} {state}" for name, state in self.states.items())
        return f"ClusterStatus({self.name!r}: {states})"


_PLAINLY = {life: NodeState(life) for life in (Life.PAUSED, Life.STOPPED, Life.DEAD, Life.RESTARTING)}


def _state(node: NodeStatus, beliefs: list[Belief | None]) -> NodeState:
    """Combine the knowledge of the launcher with the views of the other nodes."""
    if node.life in _PLAINLY:
        return _PLAINLY[node.life]
    if node.life is Life.ELSEWHERE and not node.heard and (Belief.LOST in beliefs or Belief.LEFT in beliefs):
        return NodeState.STOPPED if Belief.LEFT in beliefs else NodeState.DEAD
    if 2 * beliefs.count(Belief.LOST) > len(beliefs):
        return NodeState.LOST
    if Belief.LOST in beliefs or Belief.SUSPECTED in beliefs:
        return NodeState.SUSPECTED
    return NodeState.UP if node.heard else NodeState.SILENT
