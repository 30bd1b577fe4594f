"""Notes the faults of a cluster and the changes of its nodes, for the time axis of a load test."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

from mpreg_lab import runtime
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.types import NodeName
from mpreg_lab.view.cluster_status import ClusterStatus, Life, NodeState
from mpreg_lab.workflow.record import FaultKind, FaultNote

_MOST_MARKS = 200
_DOWN = {
    NodeState.DEAD: (FaultKind.KILL, "died"),
    NodeState.STOPPED: (FaultKind.KILL, "stopped"),
    NodeState.RESTARTING: (FaultKind.LOST, "restarts"),
    NodeState.PAUSED: (FaultKind.PAUSE, "paused"),
    NodeState.LOST: (FaultKind.LOST, "lost"),
}
_BACK = "is back"
_TAKES_DOWN = (FaultKind.KILL, FaultKind.PAUSE, FaultKind.LOST)


class Marks:
    """The faults that this program injects come from their log. All else, such as a crash, shows in the status.

    Its listeners run on the loop of the cluster.

    Args:
        on_stop: Called when the cluster was stopped.

    Attributes:
        notes: Their times are those of `runtime.monotonic`.
    """

    def __init__(self, status: ClusterStatus, on_stop: Callable[[], object]) -> None:
        self.notes: list[FaultNote] = []
        self._on_stop = on_stop
        self._states = _states_of(status)
        """What the last status has said about each node."""
        self._down = {name for name, state in self._states.items() if state in _DOWN}
        """The nodes whose last mark says that they are down. A fault has a mark before the status shows it."""

    def follow(self, cluster: BaseCluster | Client, cleanup: ExitStack) -> None:
        """Listen until the clean-up."""
        cleanup.callback(cluster.watch(self._take_status))
        if (log := getattr(cluster, "_fault_log", None)) is not None:
            self.notes += [fault for fault in log.lasting if len(fault.nodes) != 1]
            log.listeners.append(self._take_fault)
            cleanup.callback(log.listeners.remove, self._take_fault)

    def _take_fault(self, fault: FaultNote) -> None:
        if fault.kind in (FaultKind.RESTART, FaultKind.RESUME):
            # These are logged when they are done, so the status may have been faster.
            last = next((each for each in reversed(self.notes) if each.nodes == fault.nodes), None)
            if last is not None and last.text.endswith(_BACK):
                self.notes.remove(last)
        self._add(fault)

    def _add(self, fault: FaultNote) -> None:
        if fault.kind in _TAKES_DOWN:
            self._down.update(fault.nodes)
        elif fault.kind in (FaultKind.RESTART, FaultKind.RESUME, FaultKind.BACK):
            self._down.difference_update(fault.nodes)
        if len(self.notes) < _MOST_MARKS:
            self.notes.append(fault)

    def _take_status(self, status: ClusterStatus) -> None:
        if not status.running:
            self._on_stop()
            return
        before, states = self._states, _states_of(status)
        self._states = states
        for name, state in states.items():
            if state is before.get(name):
                continue
            if state in _DOWN and name not in self._down and name in before:
                self._mark(name, *_DOWN[state])
            elif state is NodeState.UP and name in self._down:
                self._mark(name, FaultKind.RESTART, _BACK)
            elif name not in before and state not in _DOWN:
                self._mark(name, FaultKind.RESTART, "joined")
        for name in sorted(before.keys() - states.keys() - self._down):
            self._mark(name, FaultKind.LOST, "left")

    def _mark(self, name: NodeName, kind: FaultKind, words: str) -> None:
        self._add(FaultNote(runtime.monotonic(), kind, f"{name} {words}", (name,)))


def _states_of(status: ClusterStatus) -> dict[NodeName, NodeState]:
    states = status.states
    for node in status.nodes:
        if states[node.name] is NodeState.SILENT and node.life is Life.ELSEWHERE:
            states[node.name] = NodeState.LOST  # No launcher will tell more, and it may have been the only node.
        elif states[node.name] is NodeState.SILENT and node.life is Life.MPREG:
            states[node.name] = NodeState.UP  # These servers send no status.
    return states
