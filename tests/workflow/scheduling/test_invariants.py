"""The invariants of the scheduler: that they notice damage, and that random events of open runs keep them."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from mpreg_lab import Step, Workflow
from mpreg_lab.errors import RoutingError
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.plan import Earlier, validate
from mpreg_lab.workflow.record import StepStatus
from mpreg_lab.workflow.scheduling import events
from mpreg_lab.workflow.scheduling.events import Execute
from mpreg_lab.workflow.scheduling.failures import failure_of
from mpreg_lab.workflow.scheduling.rows import NO_STEPS
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from tests.support.checked_scheduler import take_violations

BROKEN = ValueError("broken")


class Slots:
    """A placer whose nodes have one slot each."""

    def __init__(self, *nodes):
        self.load = Counter(dict.fromkeys(nodes, 0))

    def choose(self, step, near, avoid):
        able = [node for node in self.load if self.can_run(step, node)]
        if not able:
            raise RoutingError("no node", step=step.name)
        able = [node for node in able if node not in avoid] or able
        return next((node for node in able if not self.load[node]), None)

    def can_run(self, step, node):
        return step.node in (None, node)

    def can_run_elsewhere(self, step, nodes):
        return any(self.can_run(step, node) for node in self.load if node not in nodes)

    def began(self, node, step):
        self.load[node] += 1

    def ended(self, node, step, ran_s):
        self.load[node] -= 1

    def overtaxed(self, node): ...


def set_item(column, key, value):
    column[key] = value


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda s: setattr(s, "_left", 9), "but 9 are counted"),
        (lambda s: set_item(s._missing, 4, 1), "waits for 1 results, but 2 will arrive"),
        (lambda s: s.demands.clear(), "waits for nothing"),
        (lambda s: s._deadlines._timers.clear(), "no timer for its timeout"),
        (lambda s: s.attempts.lent.add(0), "the placer counts"),
        (lambda s: set_item(s.attempts.follower, 0, -1), "is in no chain"),
        (lambda s: set_item(s.attempts.number, 0, 2), "as attempt 2, with 0 retries"),
        (lambda s: set_item(s.values, 4, "early"), "has a value"),
        (lambda s: set_item(s.record.table.status, 0, StepStatus.RUNNING), "row 0 is not in the log"),
    ],
)
def test_damage_is_noticed_after_the_next_event(damage, message):
    steps = [
        Step("head", "f"),
        Step("follower", "f", (Ref("head"),)),
        Step("limited", "f", node="n2", timeout_s=5.0),
        Step("queued", "g", node="n2"),
        Step("waiting", "f", (Ref("limited"), Ref("queued"))),
    ]
    scheduler = RunScheduler(validate(Workflow(steps)), Slots("n1", "n2"))
    scheduler.start()
    assert take_violations() == []

    damage(scheduler)
    scheduler.handle(events.Tick(0.0))

    (found,) = take_violations()
    assert message in found


class OpenWorld:
    """Nodes and a client that send random events to the scheduler of an open run."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.placer = Slots("n1", "n2")
        self.scheduler = RunScheduler(NO_STEPS, self.placer, is_open=True)
        self.chains = []
        """The attempts that nodes have received and not answered."""
        self.heads = {}
        """The first attempt of each chain, by its id. Only these can be handed back, or never reach their node."""
        self.overtaken = []
        self.awaited = []
        self.now_s = 0.0
        self.history = []
        self.scheduler.start()

    def feed(self, event):
        self.history.append(event)
        for todo in self.scheduler.handle(event):
            if isinstance(todo, Execute):
                self.chains.append([todo, *todo.then])
                self.heads[id(todo)] = todo

    def add(self):
        chance, first = self.chance, len(self.scheduler.rows)
        keys = range(first, first + chance.randint(1, 4))
        needs = [tuple(chance.sample(range(key)[-4:], min(key, chance.choice((0, 1, 1, 1, 2))))) for key in keys]
        if chance.random() < 0.3:
            needs[1:] = [(key - 1,) for key in keys[1:]]
        options = (*[{}] * 6, {"retries": 2}, {"retries": 1, "backoff_s": 1.0}, {"timeout_s": 2.0}, {"node": "n2"})
        options += ({"node": "absent", "wait_for_s": 0.1},)
        steps = [Step(f"s{key}", "f", **chance.choice(options)) for key in keys]
        awaited = [key for key, own in zip(keys, needs, strict=True) if not own and chance.random() < 0.15]
        failed = {key: BROKEN for key in keys if key not in awaited and chance.random() < 0.03}
        self.awaited += awaited
        self.feed(events.Added(self.now_s, steps, needs, chance.random() < 0.8, awaited=awaited, failed=failed))

    def supply(self):
        if self.awaited:
            key = self.awaited.pop()
            outcomes = ((Earlier("value", "n1"),), (None,), (None, BROKEN, failure_of(BROKEN)))
            self.feed(events.Supplied(self.now_s, key, *self.chance.choice(outcomes)))

    def answer(self):
        if self.overtaken and self.chance.random() < 0.3:
            late = self.overtaken.pop(self.chance.randrange(len(self.overtaken)))
            self.feed(events.Returned(self.now_s, late.key, late.attempt, self.now_s, self.now_s, "value"))
        if not self.chains:
            return
        chain, now_s, kind = self.chance.choice(self.chains), self.now_s, self.chance.random()
        if len(chain) > 1 and self.chance.random() < 0.5:
            # The first step has succeeded, but later reports overtake that one.
            self.overtaken.append(chain.pop(0))
        attempt = chain[0].key, chain[0].attempt
        if kind < 0.15:
            self.feed(events.Began(now_s, *attempt, now_s))
        elif kind < 0.25:
            self.feed(events.Waiting(now_s, *attempt, self.chance.random() < 0.6))
        elif kind < 0.35 and id(chain[0]) in self.heads:
            self.chains.remove(chain)
            self.feed(events.HandedBack(now_s, *attempt))
        elif kind < 0.45:
            self.chains.remove(chain)
            self.feed(events.Raised(now_s, *attempt, now_s, now_s, BROKEN, failure_of(BROKEN)))
        else:
            del chain[0]
            self.chains = [each for each in self.chains if each]
            self.feed(events.Returned(now_s, *attempt, now_s, now_s, "value"))

    def drop(self):
        if count := len(self.scheduler.rows):
            self.feed(events.Dropped(self.now_s, [self.chance.randrange(count)], self.chance.random() < 0.3))

    def lose(self):
        node, scheduler = self.chance.choice(("n1", "n2")), self.scheduler
        heads = [chain[0].key for chain in self.chains if chain[0].node == node and id(chain[0]) in self.heads]
        unsent = frozenset(key for key in heads if self.chance.random() < 0.3)
        results = frozenset(key for key in scheduler.values if scheduler.attempts.node[key] == node)
        self.chains = [chain for chain in self.chains if chain[0].node != node]
        self.overtaken = [late for late in self.overtaken if late.node != node]
        self.feed(events.Lost(self.now_s, node, unsent, results))

    def wait(self):
        for demand in [*self.scheduler.demands]:
            self.feed(events.Freed(self.now_s, demand))
        self.now_s += 0.3
        self.feed(events.Tick(self.now_s))


def test_random_events_keep_the_invariants_and_an_open_run_ends():
    for seed in range(150):
        world = OpenWorld(seed)
        actions = (world.add, world.answer, world.wait, world.supply, world.drop, world.lose)
        for action in world.chance.choices(actions, (3, 12, 4, 1, 1, 1), k=50):
            action()
        world.feed(events.Closed(world.now_s))
        for _ in range(500):
            if not world.scheduler.done:
                world.chance.choice((world.answer, world.answer, world.wait, world.supply))()

        assert take_violations() == [], f"seed {seed}"
        assert world.scheduler.done, f"seed {seed}"
        assert not any(world.placer.load.values()), f"seed {seed}"
