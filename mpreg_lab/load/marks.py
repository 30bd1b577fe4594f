"""Notes the faults of a cluster and the changes of its nodes, for the time axis of a load test."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from contextlib import ExitStack

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.types import NodeName
from mpreg_lab.view.cluster_status import ClusterStatus, Life, NodeState
from mpreg_lab.workflow.record import FaultKind, FaultNote

from .account import NodeFacts

_MOST_MARKS = 200
_DOWN = {
    NodeState.DEAD: (FaultKind.KILL, "died"),
    NodeState.STOPPED: (FaultKind.KILL, "stopped"),
    NodeState.RESTARTING: (FaultKind.LOST, "restarts"),
    NodeState.PAUSED: (FaultKind.PAUSE, "paused"),
    NodeState.LOST: (FaultKind.LOST, "lost"),
}
_BACK = "is back"
_LINK = (NodeName("client"), NodeName("cluster"))
_TAKES_DOWN = (FaultKind.KILL, FaultKind.PAUSE, FaultKind.LOST, FaultKind.RENEW)
_SAME_RESTART_S = 1.0
"""Requests give the time of one restart differently, by the time that they took to reach their entry node."""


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
        self._states = _states_of(status, {})
        """What the last status has said about each node."""
        self._silence: FaultNote | None = None
        """The mark of the time since which no node can be reached."""
        self._down = {name for name, state in self._states.items() if state in _DOWN}
        """The nodes whose last mark says that they are down. A fault has a mark before the status shows it."""
        self._nodes: dict[str, NodeFacts] = {}
        self._joined_s: dict[str, float] = {}
        self._outages = [(name, -math.inf, math.inf) for name in self._down]
        """A node, and from when until when it was down."""
        self._restarts_s: dict[str, float] = {}
        self._note_nodes(status, but={name for name, state in self._states.items() if state is NodeState.STOPPED})
        self.needs_requests = True
        """Whether only the records of requests say why a node restarts. See `take_faults_of_request`."""

    def follow(self, cluster: BaseCluster | Client, cleanup: ExitStack) -> None:
        """Listen until the clean-up."""
        cleanup.callback(cluster.watch(self._take_status))
        if (log := getattr(cluster, "_fault_log", None)) is not None:
            self.notes += [fault for fault in log.lasting if len(fault.nodes) != 1]
            log.listeners.append(self._take_fault)
            cleanup.callback(log.listeners.remove, self._take_fault)
        for node in getattr(getattr(cluster, "_launcher", None), "nodes_here", ()):
            self.needs_requests = False
            node.runs.fault_listeners.append(self._take_restart)
            cleanup.callback(node.runs.fault_listeners.remove, self._take_restart)

    @property
    def is_cluster_gone(self) -> bool:
        """Whether all nodes are down."""
        return bool(self._nodes) and self._down.issuperset(self._nodes.copy())

    def nodes_between(self, from_s: float, until_s: float) -> tuple[NodeFacts, ...]:
        """Return the nodes that the cluster has had in this time. Can be called on any thread."""
        found = []
        for name, node in self._nodes.copy().items():
            outages = [(start_s, end_s) for each, start_s, end_s in self._outages.copy() if each == name]
            down_s = sum(max(0.0, min(until_s, end_s) - max(from_s, start_s)) for start_s, end_s in outages)
            if (joined_s := self._joined_s.get(name, from_s)) < until_s:
                found.append(replace(node, down_s=down_s, absent_s=max(0.0, joined_s - from_s)))
        return tuple(found)

    def take_faults_of_request(self, faults: Iterable[FaultNote], began_s: float) -> None:
        """Note the restarts that another program's cluster has recorded with a request."""
        for fault in faults:
            if fault.kind is FaultKind.RENEW and not fault.over:
                at_s = began_s + fault.now_s
                if at_s > self._restarts_s.get(fault.nodes[0], -math.inf) + _SAME_RESTART_S:
                    self._restarts_s[fault.nodes[0]] = at_s
                    self._keep(_restart_at(at_s, fault.nodes[0]))  # The status says for how long it is down.

    def _take_restart(self, fault: FaultNote) -> None:
        if fault.kind is not FaultKind.RENEW:
            return
        if not fault.over:
            self._add(_restart_at(fault.now_s, fault.nodes[0]))
        elif fault.nodes[0] in self._down:
            self._mark(fault.nodes[0], FaultKind.RESTART, _BACK)

    def _note_nodes(self, status: ClusterStatus, but: Iterable[str] = ()) -> None:
        for node in status.nodes:
            if node.slots and node.name not in but and (node.speaks or node.name not in self._nodes):
                functions = tuple([each.name for each in node.functions])
                self._nodes[node.name] = NodeFacts(
                    node.name, node.slots, node.resources, functions, node.shares_process
                )

    def _take_fault(self, fault: FaultNote) -> None:
        if fault.kind in (FaultKind.RESTART, FaultKind.RESUME):
            # These are logged when they are done, so the status may have been faster.
            last = next((each for each in reversed(self.notes) if each.nodes == fault.nodes), None)
            if last is not None and last.text.endswith(_BACK):
                self.notes.remove(last)
        self._add(fault)

    def _add(self, fault: FaultNote) -> None:
        if fault.kind in _TAKES_DOWN:
            self._outages += [(name, fault.now_s, math.inf) for name in fault.nodes if name not in self._down]
            self._down.update(fault.nodes)
        elif fault.kind in (FaultKind.RESTART, FaultKind.RESUME, FaultKind.BACK):
            self._outages = [
                (name, start_s, min(end_s, fault.now_s) if name in fault.nodes else end_s)
                for name, start_s, end_s in self._outages
            ]
            self._down.difference_update(fault.nodes)
        self._keep(fault)

    def _keep(self, fault: FaultNote) -> None:
        if len(self.notes) < _MOST_MARKS:
            self.notes.append(fault)

    def _take_status(self, status: ClusterStatus) -> None:
        if not status.running:
            self._on_stop()
            return
        self._take_silence(status)
        before, states = self._states, _states_of(status, self._states)
        self._states = states
        self._note_nodes(status, but={name for name, state in states.items() if state is NodeState.STOPPED})
        for name, state in states.items():
            if state is before.get(name):
                continue
            if state in _DOWN and name not in self._down and name in before:
                self._mark(name, *_DOWN[state])
            elif state is NodeState.UP and name in self._down:
                self._mark(name, FaultKind.RESTART, _BACK)
            elif name not in before and state not in _DOWN:
                self._joined_s.setdefault(name, runtime.monotonic())
                self._mark(name, FaultKind.RESTART, "joined")
        for name in sorted(before.keys() - states.keys() - self._down):
            self._mark(name, FaultKind.LOST, "left")

    def _take_silence(self, status: ClusterStatus) -> None:
        """Mark when no node answers although they may all be running, as when the link of this program is down."""
        is_heard = any(node.speaks for node in status.nodes)
        is_cut_off = not is_heard and not status.out_of_reach <= self._down
        if is_cut_off and self._silence is None:
            self._silence = FaultNote(runtime.monotonic(), FaultKind.CUT, "no link to the cluster", _LINK)
            self._keep(self._silence)
        elif not is_cut_off and self._silence is not None:
            if is_heard:
                self._keep(FaultNote(runtime.monotonic(), FaultKind.HEAL, "the link is back", _LINK))
            elif self._silence in self.notes:  # The node has ended, which gets its own mark.
                self.notes.remove(self._silence)
            self._silence = None

    def _mark(self, name: NodeName, kind: FaultKind, words: str) -> None:
        self._add(FaultNote(runtime.monotonic(), kind, f"{name} {words}", (name,)))


def _restart_at(at_s: float, node: NodeName) -> FaultNote:
    return FaultNote(at_s, FaultKind.RENEW, f"{node} restarts after a timeout", (node,))


def _states_of(status: ClusterStatus, before: dict[NodeName, NodeState]) -> dict[NodeName, NodeState]:
    states = status.states
    for node in status.nodes:
        if states[node.name] is NodeState.SILENT and node.name in status.out_of_reach:
            states[node.name] = before.get(node.name, NodeState.UP)
        elif states[node.name] is NodeState.SILENT and node.life is Life.ELSEWHERE:
            states[node.name] = NodeState.LOST  # No launcher will tell more, and it may have been the only node.
        elif states[node.name] is NodeState.SILENT and node.life is Life.MPREG:
            states[node.name] = NodeState.UP  # These servers send no status.
    return states
