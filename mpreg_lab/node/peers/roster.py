"""The parts of `membership`: records of nodes, timers, parameters, suspicions, and rumours to send."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator
from heapq import heapify, heappop, heappush
from math import log, log10
from zlib import crc32

import msgspec

from mpreg_lab.protocol.messages import Member, NodeState
from mpreg_lab.types import NodeName


class Timers:
    """A priority queue of functions to call.

    Args:
        probes: The numbers of the active probes. Timers of other probes are skipped, so that they cause no wake-ups.
    """

    def __init__(self, probes: Collection[int]) -> None:
        self._probes = probes
        self._heap: list[tuple[float, int, Callable[[], None], int | None]] = []
        self._count = 0

    def at(self, when_s: float, action: Callable[[], None], probe: int | None = None) -> None:
        """Add a timer, which can belong to a probe."""
        self._count += 1
        heappush(self._heap, (when_s, self._count, action, probe))

    @property
    def due_s(self) -> float | None:
        """When the next timer is due, or None."""
        heap = self._heap
        while heap:
            due_s, _, _, probe = heap[0]
            if probe is None or probe in self._probes:
                return due_s
            heappop(heap)
        return None

    def pop(self, now_s: float) -> Callable[[], None] | None:
        """Remove a timer that is due and return its function, or return None."""
        due_s = self.due_s
        return None if due_s is None or due_s > now_s else heappop(self._heap)[2]

    def put_off(self, late_s: float) -> None:
        """Postpone all timers."""
        self._heap = [(when_s + late_s, number, action, probe) for when_s, number, action, probe in self._heap]
        heapify(self._heap)


class Record(msgspec.Struct, frozen=True, gc=False):
    """The latest description of a node and its state. Records of lost nodes are kept, to probe them again."""

    member: Member
    incarnation: int = 0
    state: NodeState = NodeState.ALIVE

    @property
    def live(self) -> bool:
        """Whether the node is a member, that is, alive or suspected."""
        return self.state <= NodeState.SUSPECTED


class Roster:
    """Records by name, in the order in which the nodes became known.

    Attributes:
        live: The number of members.
        digest: A checksum of the names and versions of the members. It does not depend on their order.
    """

    def __init__(self, members: Iterable[Member] = ()) -> None:
        self._records: dict[NodeName, Record] = {}
        self.live = 0
        self.digest = 0
        for member in members:
            self.put(Record(member))

    def __iter__(self) -> Iterator[Record]:
        return iter(self._records.values())

    def get(self, name: NodeName) -> Record | None:
        """Return the record of a node, or None."""
        return self._records.get(name)

    def put(self, record: Record) -> None:
        """Add or replace the record of a node."""
        self._count(self.get(record.member.name), -1)
        self._records[record.member.name] = record
        self._count(record, 1)

    def forget(self, name: NodeName) -> None:
        """Remove the record of a node."""
        self._count(self._records.pop(name, None), -1)

    def order(self, names: Iterable[NodeName]) -> None:
        """List these nodes first, in this order."""
        first = {name: self._records[name] for name in names if name in self._records}
        self._records = first | self._records

    def _count(self, record: Record | None, step: int) -> None:
        if record is not None and record.live:
            member = record.member
            self.live += step
            self.digest ^= crc32(f"{member.name}\0{member.generation}\0{member.version}".encode())


class Timing(msgspec.Struct, frozen=True):
    """The parameters of the membership protocol."""

    period_s: float = 0.4
    """The duration of a probe and, in most clusters, the time between probes."""
    hurried_s: float = 0.22
    hurried_up_to: int = 50
    direct_s: float = 0.15
    """The time to wait for a direct reply before other nodes are asked to probe."""
    relay_s: float = 0.12
    """The time after which a helper reports that it received no reply."""
    refused_s: float = 0.25
    """The time for helpers after a refused connection, before the node is considered lost."""
    helpers: int = 3
    max_health: int = 3
    suspicion_mult: float = 4.0
    least_suspicion_s: float = 2.0
    """It leaves a suspect time for a refutation."""
    longest_suspicion: float = 2.0
    """The factor by which a suspicion lasts longer if no other node shares it: one bad link must exclude no node."""
    confirmations: int = 3
    checks: int = 20
    """About this many nodes probe a newly suspected node immediately, whatever the size of the cluster."""
    silence_s: float = 1.2
    """A node that receives no messages for this long assumes that it is partitioned and suspects all peers."""
    retransmit_mult: int = 4
    """A rumour is sent this often for each digit of the number of nodes. The digest catches the rest."""
    rumours_a_message: int = 8
    """It keeps frames small."""
    pause_s: float = 0.1
    """If a timer is this late, the process itself was stopped or starved."""
    stop_s: float = 1.0
    """After a longer pause, deadlines are extended by one more period, to read the messages that have arrived
    meanwhile."""
    retry_s: float = 1.0
    """The time until a lost node is probed again. It doubles each time, up to `retry_at_most_s`."""
    retry_at_most_s: float = 5.0
    forget_s: float = 600.0
    """The time until a lost node is forgotten. Before that, an old rumour cannot revive it."""
    differ_s: float = 5.0
    """How long a node collects digests after the last change, before it decides whether its table is outdated."""
    news_at_most_s: float = 30.0
    """If there are constant changes, digests are compared at this interval."""

    def suspicion_s(self, nodes: int, confirmed: int) -> float:
        """Return the duration of a suspicion that `confirmed` other nodes share (Lifeguard, section IV-B)."""
        least = max(self.least_suspicion_s, self.suspicion_mult * log10(max(nodes, 10)) * self.period_s)
        wanted = self.wanted(nodes)
        if confirmed >= wanted:
            return least
        longest = least * self.longest_suspicion
        return max(least, longest - (longest - least) * log(confirmed + 1) / log(wanted + 1))

    def wanted(self, nodes: int) -> int:
        """Return how many other nodes must share a suspicion.

        The result is 0 in small clusters, where a node may be partitioned from all others.
        """
        return min(self.confirmations, max(0, nodes - 2) // 4)

    def probe_every_s(self, nodes: int) -> float:
        """Return the time between probes.

        It is shorter if suspicions must be shared, so that two nodes probe a dead node soon. Large clusters use the
        normal period, because their suspicions last longer anyway.
        """
        return self.hurried_s if self.wanted(nodes) and nodes <= self.hurried_up_to else self.period_s

    def transmissions(self, nodes: int) -> int:
        """Return how often each node sends a rumour (SWIM, section 4.1)."""
        return self.retransmit_mult * max(1, -int(-log10(nodes + 1) // 1))


class Suspicion:
    """The suspicion that a node is dead."""

    def __init__(self, began_s: float, by: tuple[NodeName, ...]) -> None:
        self.began_s = began_s
        self.by = by
        self.ends_s = 0.0

    def confirm(self, by: tuple[NodeName, ...], at_most: int) -> bool:
        """Add nodes that share the suspicion, up to `at_most` in total. Return whether any of them is new."""
        news = tuple(name for name in by if name not in self.by)[: max(0, at_most - len(self.by))]
        self.by += news
        return bool(news)


class Comparison:
    """Compares digests with other nodes, to detect that this node or another one has missed rumours.

    Several nodes may have missed the same rumours, so that their digests are equal. Therefore, the share of different
    digests is relevant, not a single one.
    """

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self._digest = 0
        self._began_s = self._quiet_since_s = 0.0
        self._equal = self._different = 0
        self._other: NodeName | None = None

    def heard(self, sender: NodeName, theirs: int, mine: int, now_s: float) -> NodeName | None:
        """Compare the digest of another node with the digest of this one.

        Returns:
            A node with which to synchronize the whole table. None: this is not necessary.
        """
        if mine != self._digest and now_s - self._began_s < self._timing.news_at_most_s:
            self._digest, self._quiet_since_s = mine, now_s
            self._equal = self._different = 0
        if theirs == mine:
            self._equal += 1
        else:
            self._different += 1
            self._other = sender
        if now_s - self._quiet_since_s <= self._timing.differ_s:
            return None
        # If the nodes disagree, at least half of the digests differ for the nodes in the minority.
        found = self._other if 3 * self._different >= self._equal else None
        self._digest, self._began_s, self._quiet_since_s = mine, now_s, now_s
        self._equal = self._different = 0
        return found


class News:
    """The names of nodes with rumours to send, the latest first, and how often each rumour was sent."""

    def __init__(self) -> None:
        self._sent: OrderedDict[NodeName, int] = OrderedDict()

    def add(self, name: NodeName) -> None:
        """Add a node with a new rumour."""
        self._sent[name] = 0
        self._sent.move_to_end(name, last=False)

    def drop(self, name: NodeName) -> None:
        """Remove a node."""
        self._sent.pop(name, None)

    def take(self, count: int, times: int) -> list[NodeName]:
        """Return up to `count` names for one message. Each name is returned `times` times in total."""
        sent = self._sent
        names = []
        for _ in range(min(count, len(sent))):
            name, before = sent.popitem(last=False)
            names.append(name)
            if before + 1 < times:
                sent[name] = before + 1
        return names

    def __len__(self) -> int:
        return len(self._sent)
