"""The membership protocol of a cluster: SWIM as a state machine without I/O, clock or threads.

A. Das, I. Gupta, A. Motivala: SWIM: Scalable Weakly-consistent Infection-style Process Group Membership Protocol, 2002:
direct and indirect probes, piggybacked rumours, suspicion and incarnation numbers.
A. Dadgar, J. Phillips, J. Currey: Lifeguard: Local Health Awareness for More Accurate Failure Detection, 2018: local
health, suspicions that end sooner when they are shared, and the buddy system.

Of two rumours about a node, the later generation (the start of its process) wins, then the higher incarnation, then
the worse state. So their order of arrival does not matter, and a restarted node need not know its earlier incarnation.
Unlike in the papers, a node with bad health probes as often as others, so that it detects a partition sooner.
`_rumour`, `_check_suspect` and `_check_isolation` explain the other differences. `benchmarks/membership_sim.py` has a
simulation.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

import msgspec

from mpreg_lab.protocol.messages import Ack, Belief, Gossip, Member, NodeState, Ping, PingRequest, Pull, Rumour
from mpreg_lab.types import NodeName

from .roster import Comparison, News, Record, Roster, Suspicion, Timers, Timing

Heartbeat = Ping | Ack | PingRequest | Gossip | Pull
"""The messages that members exchange about the membership."""


class Send(NamedTuple):
    """A message to send."""

    to: NodeName
    message: Heartbeat


class Joined(msgspec.Struct, frozen=True):
    """A new node has joined."""

    member: Member


class Changed(msgspec.Struct, frozen=True):
    """The description of a member has changed."""

    member: Member


class Suspected(msgspec.Struct, frozen=True):
    """A member may be dead, so other nodes are preferred."""

    name: NodeName


class Lost(msgspec.Struct, frozen=True):
    """A member is lost, has left, or was restarted."""

    name: NodeName


class Back(msgspec.Struct, frozen=True):
    """A suspected or lost node is alive."""

    member: Member


Event = Joined | Changed | Suspected | Lost | Back


class Membership:
    """The cluster as one node sees it.

    After each call of a method that takes `now_s`, the caller must send the returned messages and call `take_events`.
    Any monotonic clock can provide the time.

    Args:
        itself: The description of this node.
        rng: The only source of randomness. None: a generator that is seeded with the name of the node.
        others: Other nodes that are known at the start.

    Attributes:
        supervises: Whether the other nodes are quiet, and rely on the probes of this one. See `set_quiet`.
    """

    def __init__(
        self,
        itself: Member,
        *,
        rng: random.Random | None = None,
        timing: Timing | None = None,
        others: Iterable[Member] = (),
    ) -> None:
        self._name = itself.name
        self._rng = rng or random.Random(itself.name)
        self._timing = timing or Timing()
        self._roster = Roster([itself, *others])
        self._now_s = 0.0
        """The time of the current or last call."""
        self._sends: list[Send] = []
        self._events: list[Event] = []
        self._silent = False
        """Whether this node has left, or another node has taken its name. It then sends nothing more."""
        self._health = 0
        """The local health score (Lifeguard, section IV-A). 0 is good. With higher scores, the node waits longer before
        it suspects others."""
        self.supervises = False
        self._is_quiet = False
        self._is_resting = False
        """Whether this node is quiet, and has no timer for its next probe."""
        self._heard_s = 0.0
        self._alone = False
        self._number = 0
        self._probes: dict[int, _Probe] = {}
        self._timers = Timers(self._probes)
        self._round: list[NodeName] = []
        """The nodes that are still to be probed in this round, the next one last."""
        self._news = News()
        self._comparison = Comparison(self._timing)
        self._suspicions: dict[NodeName, Suspicion] = {}
        self._doubted: set[NodeName] = set()
        self._retries_s: dict[NodeName, float] = {}
        self._requested_s: dict[NodeName, float] = {}
        """When this node last requested the description of another one."""

    # --- members ---

    @property
    def itself(self) -> Member:
        """The description of this node."""
        return self._mine.member

    @property
    def members(self) -> tuple[Member, ...]:
        """All members, including this node, in the order in which they became known."""
        return tuple(record.member for record in self._roster if record.live)

    @property
    def others(self) -> tuple[Member, ...]:
        """All members except this node."""
        return tuple(record.member for record in self._live_others)

    @property
    def beliefs(self) -> tuple[Belief, ...]:
        """The state of each other known node that executes steps. Forgotten nodes are not included."""
        others = (record for record in self._roster if record.member.name != self._name and record.member.slots)
        return tuple(Belief(record.member.name, record.state) for record in others)

    @property
    def size(self) -> int:
        """The number of members, including this node."""
        return self._roster.live

    def get(self, name: NodeName) -> Member | None:
        """Return a member, or None if there is no member of this name."""
        record = self._roster.get(name)
        return record.member if record is not None and record.live else None

    def record(self, name: NodeName) -> Record | None:
        """Return the last description of a node and its state. Also works for lost nodes."""
        return self._roster.get(name)

    def order(self, names: tuple[NodeName, ...]) -> None:
        """List the members in this order, and all others after them, so that all nodes use the same order."""
        self._roster.order(names)

    def update(self, member: Member) -> None:
        """Add or update the description of a node, which can be this one.

        A description does not revive a lost node unless it has a later generation, because it may be outdated. Use
        `ask` to check whether the node is alive.
        """
        known = self._roster.get(member.name)
        if known is None:
            self._describe(Record(member))
            self._events.append(Joined(member))
        elif member.generation > known.member.generation:
            if member.name == self._name:
                self._advance_generation(member.generation)
            else:
                self._replace_generation(known, member)
        elif (member.generation, member.version) > (known.member.generation, known.member.version):
            self._describe(msgspec.structs.replace(known, member=member))
            if known.live and member.name != self._name:
                self._events.append(Changed(member))

    def take_events(self) -> list[Event]:
        """Return the events since the last call."""
        events, self._events = self._events, []
        return events

    # --- inputs ---

    @property
    def due_s(self) -> float | None:
        """When `tick` must be called next. None: not until something else happens."""
        return None if self._silent else self._timers.due_s

    def start(self, now_s: float) -> None:
        """Start probing, at a random time within the first period, because other nodes may start simultaneously."""
        self._heard_s = now_s
        if self._is_quiet:
            self._news.drop(self._name)  # Its launcher introduces it.
        self._timers.at(now_s + self._rng.random() * self._timing.period_s, self._probe_next)

    @property
    def is_quiet(self) -> bool:
        """See `set_quiet`."""
        return self._is_quiet

    def set_quiet(self, is_quiet: bool, now_s: float) -> None:
        """Set whether a launcher sends this node all descriptions, and another node probes all members.

        A quiet node probes others in turn only while it suspects one, or has a rumour about the state of one.
        """
        self._now_s = now_s
        self._is_quiet = is_quiet
        self._end_rest()

    def tick(self, now_s: float) -> list[Send]:
        """Handle all timers that are due."""
        if self._begin(now_s):
            while (action := self._timers.pop(now_s)) is not None:
                action()
        return self._take_sends()

    def handle(self, message: Heartbeat, now_s: float) -> list[Send]:
        """Handle a message from another node."""
        if self._begin(now_s):
            self._heard_s, self._alone = now_s, False
            _HANDLERS[type(message)](self, message)
        return self._take_sends()

    def ask(self, name: NodeName, now_s: float) -> list[Send]:
        """Probe a node immediately. It can be a member or lost."""
        if self._begin(now_s):
            self._ask(name)
        return self._take_sends()

    @property
    def awaited(self) -> frozenset[NodeName]:
        """The nodes that are probed or suspected. Any message from them counts as a reply."""
        return frozenset(self._suspicions).union(probe.target for probe in self._probes.values())

    def spoke(self, name: NodeName, at_s: float, now_s: float) -> list[Send]:
        """Record that a node sent something on another connection at the time `at_s`. This counts as a reply to probes.

        A node that transfers a large value on a busy machine replies late, but is alive.
        """
        if self._begin(now_s):
            if at_s > self._heard_s:
                self._heard_s, self._alone = at_s, False
            for number in [n for n, probe in self._probes.items() if probe.target == name and probe.began_s <= at_s]:
                self._end_probe(number)
            suspicion = self._suspicions.get(name)
            if suspicion is not None and suspicion.began_s < at_s:
                suspicion.began_s = at_s
                self._schedule_end(name)
        return self._take_sends()

    def broken(self, name: NodeName, now_s: float) -> list[Send]:
        """Handle the loss of a connection to a node, by probing the node immediately."""
        member = self._other(name)
        if self._begin(now_s) and member is not None:
            self._doubt(name)
            self._probe(member)
        return self._take_sends()

    def refused(self, name: NodeName, now_s: float) -> list[Send]:
        """Handle a refused connection. The node is lost unless other nodes can reach it."""
        if self._begin(now_s):
            for number in [n for n, probe in self._probes.items() if probe.target == name and probe.asker is not None]:
                self._judge(number)
            member = self._other(name)
            if member is not None and not any(p.refused and p.is_of(member) for p in self._probes.values()):
                self._doubt(name)
                number = self._next_number()
                self._probes[number] = probe = _Probe(member, now_s, refused=True)
                wait_s = self._timing.refused_s * (1 + self._health)
                self._timers.at(now_s + wait_s, partial(self._judge, number), number)
                self._ask_helpers(number)
                if not probe.asked:
                    self._judge(number)
        return self._take_sends()

    def leave(self, now_s: float) -> list[Send]:
        """Return goodbye messages for some members. From now on, this node sends nothing."""
        if self._begin(now_s):
            self._roster.put(msgspec.structs.replace(self._mine, state=NodeState.LEFT))
            self._tell_some(self._name, _GOODBYES)
            self._silent = True
        return self._take_sends()

    def ended(
        self, name: NodeName, now_s: float, generation: int | None = None, state: NodeState = NodeState.LEFT
    ) -> None:
        """Record that a node has certainly ended: it said goodbye (LEFT), or its process has ended (LOST).

        Args:
            generation: The generation of the node that has ended. None: the current one.
        """
        self._now_s = now_s
        record = self._roster.get(name)
        # The loss of its connections may have been noticed before its goodbye arrived.
        if record is None or name == self._name or record.state >= state:
            return
        if generation is None or generation >= record.member.generation:
            self._mark_lost_or_left(record, state)
            self._end_rest()

    def _begin(self, now_s: float) -> bool:
        """Begin to handle an input. Return False if this node has left.

        Extend all deadlines if a timer is late, because then this process itself was stopped or starved.
        """
        self._now_s = now_s
        if self._silent:
            return False
        due_s = self._timers.due_s
        late_s = 0.0 if due_s is None else now_s - due_s
        if late_s > self._timing.pause_s:
            if late_s > self._timing.stop_s:
                late_s += self._timing.period_s
            self._timers.put_off(late_s)
            for suspicion in self._suspicions.values():
                suspicion.began_s += late_s
                suspicion.ends_s += late_s
            self._change_health(-1)
            self._heard_s += late_s
        return True

    def _take_sends(self) -> list[Send]:
        self._end_rest()  # Each input ends here, and may have brought a rumour.
        sends, self._sends = self._sends, []
        return sends

    # --- probes ---

    @property
    def _may_rest(self) -> bool:
        return self._is_quiet and not self._news and not self._suspicions

    def _end_rest(self) -> None:
        """Start probing again if there is a reason."""
        if self._is_resting and not self._may_rest:
            self._is_resting = False
            # The silence during the rest was no sign of a partition.
            self._heard_s = self._now_s
            self._timers.at(self._now_s, self._probe_next)

    def _probe_next(self) -> None:
        if self._may_rest:
            self._is_resting = True
            return
        pause_s = self._timing.probe_every_s(self._roster.live)
        if self.supervises:
            pause_s = self._timing.hurried_s
        self._timers.at(self._now_s + pause_s, self._probe_next)
        self._check_isolation()
        if not self._round:
            # Each round visits all nodes once, in a new random order (SWIM, section 4.3).
            self._round = [other.name for other in self.others]
            # If only one node probes, a new order could leave a member unprobed for almost two rounds.
            if not self.supervises:
                self._rng.shuffle(self._round)
        while self._round:
            member = self.get(self._round.pop())
            if member is not None:  # Otherwise, it was lost after the round had begun.
                self._probe(member)
                return

    def _ask(self, name: NodeName) -> None:
        member = self._other(name)
        if member is not None:
            self._probe(member)
        elif self._roster.get(name) is not None:
            self._ping(name)

    def _probe(self, member: Member) -> None:
        timing, wait = self._timing, 1 + self._health
        number = self._ping(member.name)
        self._probes[number] = _Probe(member, self._now_s)
        self._timers.at(self._now_s + timing.direct_s * wait, partial(self._ask_helpers, number), number)
        self._timers.at(self._now_s + timing.period_s * wait, partial(self._judge, number), number)

    def _ping(self, name: NodeName) -> int:
        number = self._next_number()
        self._send(name, Ping(self._name, name, number, self._roster.digest, self._rumours_for(name)))
        return number

    def _ask_helpers(self, number: int) -> None:
        probe = self._probes[number]
        alive = [record.member.name for record in self._live_others if record.state is NodeState.ALIVE]
        helpers = self._sample([name for name in alive if name != probe.target], self._timing.helpers)
        probe.asked = len(helpers)
        for name in helpers:
            self._send(name, PingRequest(self._name, number, probe.target, self._rumours_for(name)))

    def _end_probe(self, number: int) -> None:
        """Handle the reply to a probe."""
        probe = self._probes.pop(number)
        if probe.asker is not None:
            self._acknowledge(*probe.asker)
            return
        self._change_health(1)
        record = self._roster.get(probe.target)
        if record is not None and record.state is NodeState.ALIVE and probe.target in self._doubted:
            self._doubted.discard(probe.target)
            self._events.append(Back(record.member))

    def _judge(self, number: int) -> None:
        """Handle a probe without a reply."""
        probe = self._probes.pop(number)
        if probe.asker is not None:
            self._acknowledge(*probe.asker, reached=False)
            return
        record = self._roster.get(probe.target)
        if record is not None and not probe.is_of(record.member):
            return  # The node was restarted. Unanswered probes of the earlier process do not affect it.
        if not probe.refused:
            self._change_health(-(probe.asked - probe.nacks if probe.asked else 1))
        if record is None or not record.live:
            return
        if probe.refused:
            self._mark_lost_or_left(record, NodeState.LOST)
            self._tell_some(probe.target, self._timing.helpers)
        elif self._suspect(record):
            # The buddy system (Lifeguard, section IV-C): notify the suspect first, so that it can refute the suspicion.
            self._ping(probe.target)

    def _change_health(self, step: int) -> None:
        """Improve the local health score by `step`, or worsen it if `step` is negative."""
        self._health = min(self._timing.max_health, max(0, self._health - step))

    def _check_isolation(self) -> None:
        """Suspect all members if no messages arrive at all, because this node is then probably partitioned.

        It could not probe them one by one in time, and no other node can share its suspicions.
        """
        if self._roster.live == 1:
            # No other node is running, so none can send a heartbeat.
            self._heard_s = self._now_s
        if not self._alone and self._now_s - self._heard_s >= self._timing.silence_s:
            self._alone = True
            for record in self._live_others:
                self._suspect(record)
            self._timers.at(self._now_s + self._timing.least_suspicion_s, self._give_up_all)

    def _give_up_all(self) -> None:
        """Consider all members lost if still no messages have arrived."""
        if self._now_s - self._heard_s >= self._timing.silence_s + self._timing.least_suspicion_s:
            for record in self._live_others:
                self._mark_lost_or_left(record, NodeState.LOST)

    # --- messages ---

    def _on_ping(self, ping: Ping) -> None:
        if ping.to != self._name:
            return  # The address was used by another node before.
        self._process_rumours(ping.sender, ping.rumours, ping.digest)
        if self._roster.get(ping.sender) is None:
            self._pull(ping.sender, [ping.sender])
        self._acknowledge(ping.sender, ping.number, rumours=self._rumours_for(ping.sender))

    def _on_ack(self, ack: Ack) -> None:
        self._process_rumours(ack.sender, ack.rumours, ack.digest)
        probe = self._probes.get(ack.number)
        if probe is None:
            return
        if ack.reached:
            self._end_probe(ack.number)
            return
        probe.nacks += 1
        if probe.refused and probe.nacks >= probe.asked:
            self._judge(ack.number)

    def _on_ping_request(self, request: PingRequest) -> None:
        self._process_rumours(request.sender, request.rumours)
        target = self.get(request.target)
        if target is None:
            self._acknowledge(request.sender, request.number, reached=False)
            return
        number = self._ping(target.name)
        self._probes[number] = _Probe(target, self._now_s, asker=(request.sender, request.number))
        # The helper replies before the probe of the requesting node ends. This distinguishes a slow helper from a dead
        # target.
        self._timers.at(self._now_s + self._timing.relay_s, partial(self._judge, number), number)

    def _on_gossip(self, gossip: Gossip) -> None:
        for member in gossip.members:
            self._requested_s.pop(member.name, None)
            if member.name != self._name:
                self.update(member)
        self._process_rumours(gossip.sender, gossip.rumours)

    def _on_pull(self, pull: Pull) -> None:
        records = [record for record in map(self._roster.get, pull.names) if record is not None]
        members = tuple(record.member for record in records if record.live)
        rumours = tuple(map(self._rumour, records if pull.names else self._roster))
        self._send(pull.sender, Gossip(self._name, rumours, members))

    def _send(self, name: NodeName, message: Heartbeat) -> None:
        self._sends.append(Send(name, message))

    def _acknowledge(
        self, name: NodeName, number: int, *, rumours: tuple[Rumour, ...] = (), reached: bool = True
    ) -> None:
        self._send(name, Ack(self._name, number, self._roster.digest, rumours, reached))

    def _pull(self, sender: NodeName, names: list[NodeName]) -> None:
        again_s = self._now_s - self._timing.period_s
        names = [name for name in names if self._requested_s.get(name, again_s) <= again_s]
        if names:
            self._requested_s.update(dict.fromkeys(names, self._now_s))
            self._send(sender, Pull(self._name, tuple(names)))

    def _tell_some(self, name: NodeName, count: int) -> None:
        record = self._roster.get(name)
        assert record is not None
        message = Gossip(self._name, (self._rumour(record),))
        for receiver in self._sample([other.name for other in self.others], count):
            self._send(receiver, message)

    def _sample(self, names: list[NodeName], count: int) -> list[NodeName]:
        return self._rng.sample(names, min(count, len(names)))

    # --- rumours ---

    def _rumours_for(self, to: NodeName) -> tuple[Rumour, ...]:
        """Return the rumours to add to a message. If the receiver is suspected or lost, one of them informs it."""
        record = self._roster.get(to)
        if record is not None and record.state is not NodeState.ALIVE:
            return self._rumour(record), self._rumour(self._mine)
        if not self._news:
            return ()
        names = self._news.take(self._timing.rumours_a_message, self._timing.transmissions(self._roster.live))
        return tuple(self._rumour(record) for record in map(self._roster.get, names) if record is not None)

    def _rumour(self, record: Record) -> Rumour:
        """Return the rumour about a node. It includes the age of a suspicion, so that all nodes end it together."""
        member = record.member
        suspicion = self._suspicions.get(member.name)
        age_s, by = (0.0, ()) if suspicion is None else (self._now_s - suspicion.began_s, suspicion.by)
        return Rumour(member.name, member.generation, record.incarnation, member.version, record.state, age_s, by)

    def _process_rumours(self, sender: NodeName, rumours: tuple[Rumour, ...], digest: int | None = None) -> None:
        undescribed = []
        for rumour in rumours:
            if rumour.name == self._name:
                self._refute(rumour)
                continue
            record = self._roster.get(rumour.name)
            known = None if record is None else (record.member.generation, record.member.version)
            if rumour.state <= NodeState.SUSPECTED and (known is None or (rumour.generation, rumour.version) > known):
                undescribed.append(rumour.name)
            if record is not None:
                self._apply_rumour(record, rumour)
        self._pull(sender, undescribed)
        if digest is not None:
            other = self._comparison.heard(sender, digest, self._roster.digest, self._now_s)
            if other is not None:
                # One of the two has missed rumours, so synchronize the whole table.
                self._send(other, Gossip(self._name, tuple(map(self._rumour, self._roster))))
                self._send(other, Pull(self._name))

    def _apply_rumour(self, record: Record, rumour: Rumour) -> None:
        """Apply a rumour if it is newer: the higher incarnation wins, then the worse state."""
        generation = record.member.generation
        if rumour.generation > generation and rumour.state > NodeState.SUSPECTED:
            self._mark_lost_or_left(record, rumour.state)
            # This generation has no description yet. The version -1 ensures that it is requested if the node is alive.
            member = msgspec.structs.replace(record.member, generation=rumour.generation, version=-1)
            self._put(Record(member, rumour.incarnation, rumour.state))
        if rumour.generation != generation or (not record.live and rumour.version > record.member.version):
            return
        if (rumour.incarnation, rumour.state) > (record.incarnation, record.state):
            updated = Record(record.member, rumour.incarnation, rumour.state)
            if rumour.state > NodeState.SUSPECTED:
                self._mark_lost_or_left(record, rumour.state, incarnation=rumour.incarnation)
                return
            self._revive(record, updated)
            if rumour.state is NodeState.SUSPECTED:
                self._begin_suspicion(updated, self._now_s - rumour.age_s, rumour.suspected_by)
                self._check_suspect(rumour.name)
        elif rumour.state is record.state is NodeState.SUSPECTED and rumour.incarnation == record.incarnation:
            self._confirm(rumour.name, rumour.suspected_by)

    def _check_suspect(self, name: NodeName) -> None:
        """Probe a newly suspected node at once, with a probability that limits this to some nodes of the cluster.

        This confirms or refutes the suspicion sooner.
        """
        if self._timing.wanted(self._roster.live) and self._rng.random() * self._roster.live < self._timing.checks:
            self._ask(name)

    def _refute(self, rumour: Rumour) -> None:
        """Refute a rumour that this node is dead, or that there is a later generation of it."""
        mine = self._mine
        generation = mine.member.generation
        if rumour.generation > generation and rumour.state <= NodeState.SUSPECTED:
            self._silent = True
        elif rumour.generation > generation:
            self._advance_generation(rumour.generation)
        elif rumour.generation == generation and (rumour.incarnation, rumour.state) > (mine.incarnation, mine.state):
            worse = rumour.state is not NodeState.ALIVE
            self._put(msgspec.structs.replace(mine, incarnation=rumour.incarnation + worse))
            self._change_health(-1)
        elif rumour.state is not NodeState.ALIVE:
            # This was refuted before, but the refutation may have been sent to connections that were no longer read.
            self._news.add(self._name)

    # --- suspicions and losses ---

    def _doubt(self, name: NodeName) -> None:
        """Emit Suspected for a node, without telling other nodes."""
        if name not in self._doubted:
            self._doubted.add(name)
            self._events.append(Suspected(name))

    def _suspect(self, record: Record) -> bool:
        """Suspect a node that has not replied. Return whether this is a new suspicion."""
        if record.state is NodeState.ALIVE:
            self._begin_suspicion(record, self._now_s, (self._name,))
            return True
        self._confirm(record.member.name, (self._name,))
        return False

    def _begin_suspicion(self, record: Record, began_s: float, by: tuple[NodeName, ...]) -> None:
        name = record.member.name
        self._put(msgspec.structs.replace(record, state=NodeState.SUSPECTED))
        self._suspicions[name] = Suspicion(began_s, by)
        self._schedule_end(name)
        self._doubt(name)

    def _confirm(self, name: NodeName, by: tuple[NodeName, ...]) -> None:
        at_most = 1 + self._timing.wanted(self._roster.live)
        if self._suspicions[name].confirm(by, at_most):
            self._news.add(name)
            self._schedule_end(name)

    def _schedule_end(self, name: NodeName) -> None:
        suspicion = self._suspicions[name]
        lasts_s = self._timing.suspicion_s(self._roster.live, len(suspicion.by) - 1)
        suspicion.ends_s = suspicion.began_s + lasts_s
        self._timers.at(suspicion.ends_s, partial(self._end_suspicion, name))

    def _end_suspicion(self, name: NodeName) -> None:
        """Mark a node as lost if it has not refuted the suspicion in time."""
        suspicion, record = self._suspicions.get(name), self._roster.get(name)
        if suspicion is not None and record is not None and suspicion.ends_s <= self._now_s:
            self._mark_lost_or_left(record, NodeState.LOST)

    def _mark_lost_or_left(self, record: Record, state: NodeState, *, incarnation: int | None = None) -> None:
        """Mark a node as lost or left. Its record is kept for a while, so that old rumours do not revive it."""
        name = record.member.name
        self._put(Record(record.member, record.incarnation if incarnation is None else incarnation, state))
        self._suspicions.pop(name, None)
        self._doubted.discard(name)
        if record.live:
            self._events.append(Lost(name))
            self._timers.at(self._now_s + self._timing.forget_s, partial(self._forget, name))
        if state is NodeState.LOST and name not in self._retries_s:
            # About ten nodes per second probe it, whatever the size of the cluster.
            self._retries_s[name] = max(self._timing.retry_s, self._roster.live / 10)
            self._schedule_retry(name)

    def _schedule_retry(self, name: NodeName) -> None:
        self._timers.at(self._now_s + self._retries_s[name] * (0.5 + self._rng.random()), partial(self._retry, name))

    def _retry(self, name: NodeName) -> None:
        """Probe a lost node. If it is alive, it learns that it is considered lost and refutes that.

        This is how the two halves of a partitioned cluster merge.
        """
        record = self._roster.get(name)
        if record is not None and record.state is NodeState.LOST and name in self._retries_s:
            most_s = max(self._timing.retry_at_most_s, self._roster.live / 10)
            self._retries_s[name] = min(most_s, 2 * self._retries_s[name])
            self._schedule_retry(name)
            self._ping(name)

    def _forget(self, name: NodeName) -> None:
        """Remove a node that has been gone for a long time."""
        record = self._roster.get(name)
        if record is not None and not record.live:
            self._roster.forget(name)
            self._news.drop(name)
            self._retries_s.pop(name, None)

    def _revive(self, known: Record, updated: Record) -> None:
        name = updated.member.name
        doubted = name in self._doubted or not known.live
        self._put(updated)
        self._forget_doubts(name)
        if doubted:
            self._events.append(Back(updated.member))

    def _replace_generation(self, known: Record, member: Member) -> None:
        if known.live:
            self._events.append(Lost(member.name))
        self._forget_doubts(member.name)
        self._describe(Record(member))
        self._events.append(Back(member))

    def _forget_doubts(self, name: NodeName) -> None:
        self._suspicions.pop(name, None)
        self._doubted.discard(name)
        self._retries_s.pop(name, None)

    # --- the table ---

    @property
    def _mine(self) -> Record:
        """The record of this node."""
        record = self._roster.get(self._name)
        assert record is not None
        return record

    def _put(self, record: Record) -> None:
        self._roster.put(record)
        self._news.add(record.member.name)

    def _describe(self, record: Record) -> None:
        """Store a new description. A quiet node does not spread it, because the others receive it as this one did."""
        if self._is_quiet:
            self._roster.put(record)
        else:
            self._put(record)

    def _advance_generation(self, generation: int) -> None:
        """Use a later generation than the one that other nodes know. An earlier process had a clock that was ahead."""
        self._put(Record(msgspec.structs.replace(self._mine.member, generation=generation + 1)))

    @property
    def _live_others(self) -> list[Record]:
        return [record for record in self._roster if record.live and record.member.name != self._name]

    def _other(self, name: NodeName) -> Member | None:
        """Return another member. None: there is no member of this name, or it is this node."""
        return None if name == self._name else self.get(name)

    def _next_number(self) -> int:
        self._number += 1
        return self._number


class _Probe:
    """A probe of one generation of a node."""

    __slots__ = ("asked", "asker", "began_s", "generation", "nacks", "refused", "target")

    def __init__(
        self, member: Member, began_s: float, *, refused: bool = False, asker: tuple[NodeName, int] | None = None
    ) -> None:
        self.target = member.name
        self.generation = member.generation
        self.began_s = began_s
        self.refused = refused
        self.asker = asker
        """The node that has requested this probe, and the number of its own probe. None: this node itself."""
        self.asked = 0
        self.nacks = 0

    def is_of(self, member: Member) -> bool:
        """Whether this is a probe of this generation of the node."""
        return (self.target, self.generation) == (member.name, member.generation)


_GOODBYES = 8

_HANDLERS: dict[type, Callable[[Membership, Any], None]] = {
    Ping: Membership._on_ping,
    Ack: Membership._on_ack,
    PingRequest: Membership._on_ping_request,
    Gossip: Membership._on_gossip,
    Pull: Membership._on_pull,
}
