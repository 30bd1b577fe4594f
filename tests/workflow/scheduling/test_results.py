"""Results become idle or are discarded when no step needs them, and steps start in an order that frees memory."""

from __future__ import annotations

import random
from typing import Any

from mpreg_lab.workflow.model import Ref, Step, Workflow
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.scheduling import results, scheduler
from mpreg_lab.workflow.scheduling.rows import NO_STEPS

events: Any = scheduler
RemoteResult: Any = results.RemoteResult
LARGE = 25_000_000


def step(name: str, *needs: str, **options: Any) -> Step:
    """Return a step whose function is the first letter of its name."""
    return Step(name, name[0], tuple(map(Ref, needs)), **options)


class Slots:
    """A placer whose nodes have one slot each. It sends no chains."""

    def __init__(self, *nodes: str) -> None:
        self.free = dict.fromkeys(nodes, True)
        self.near: dict[str, Any] = {}

    def choose(self, step: Any, near: Any, avoid: Any) -> Any:
        self.near[step.name] = dict(near)
        return next((node for node, free in self.free.items() if free and step.node in (None, node)), None)

    def can_run(self, step: Any, node: str) -> bool:
        return False

    def began(self, node: str, step: Any) -> None:
        self.free[node] = False

    def ended(self, node: str, step: Any, ran_s: float | None) -> None:
        self.free[node] = True


class Entry:
    """Plays an entry node whose results are large and stay on their nodes. Without steps, the run is open."""

    def __init__(self, *steps: Step, nodes: str = "A") -> None:
        self.placer: Any = Slots(*nodes)
        plan = validate(Workflow(steps)) if steps else NO_STEPS
        self.scheduler = scheduler.RunScheduler(plan, self.placer, is_open=not steps)
        self.results: Any = self.scheduler.results
        self.keys: Any = self.scheduler.rows.keys
        self.running: dict[str, Any] = {}
        self.started: list[str] = []
        self._send(self.scheduler.start())

    def feed(self, event: Any) -> None:
        self._send(self.scheduler.handle(event))
        for demand in tuple(self.scheduler.demands):
            self._send(self.scheduler.handle(events.Freed(0.0, demand)))

    def add(self, *steps: Step) -> None:
        for each in steps:
            self.feed(events.Added(0.0, [each], [tuple(self.keys[ref.step] for ref in each.args)], chains=False))

    def end(self, *names: str, size_bytes: int = LARGE) -> None:
        for name in names:
            sent = self.running.pop(name)
            self.results.computed(sent.key, sent.node)
            if size_bytes:
                self.results.measured(sent.key, size_bytes)
            value = RemoteResult(sent.node, "run", name, size_bytes)
            self.feed(events.Returned(0.0, sent.key, sent.attempt, 0.0, 0.0, value))

    def fail(self, name: str) -> None:
        sent, error = self.running.pop(name), ValueError("broken")
        self.feed(events.Raised(0.0, sent.key, sent.attempt, 0.0, 0.0, error, scheduler.failure_of(error)))

    def end_all(self, size_bytes: int = LARGE) -> str:
        while self.running:
            self.end(next(iter(self.running)), size_bytes=size_bytes)
        return " ".join(self.started)

    def lose(self, node: str) -> None:
        lost = self.results.lose(node, "run")
        del self.placer.free[node]
        self.feed(events.Lost(0.0, node, results=frozenset(lost)))

    def release(self, *names: str) -> None:
        self.results.release([self.keys[name] for name in names])

    def orders(self) -> set[str]:
        orders = self.results.take_orders()
        found = set()
        for node, each in {} if orders is None else orders.nodes.items():
            found |= {f"{node} discards {name}" for name in each.discards}
            found |= {f"{node} idles {name}" for name in each.idle}
            found |= {f"{node} discards {name}[{at}]" for name, items in each.items.items() for at in items}
        return found

    def _send(self, todo: list[Any]) -> None:
        for sent in todo:
            if isinstance(sent, scheduler.Abort):
                del self.running[self.scheduler.rows.steps[sent.key].name]
                continue
            self.running[sent.step.name] = sent
            self.started.append(sent.step.name)
            self.results.sending(sent.key, sent.node)
            for need in self.scheduler.rows.needs[sent.key]:
                assert need in self.results.values, f"{sent.step.name} was sent without an input"
                if need not in self.results.on(sent.node):
                    self.results.sends(sent.key, sent.node, need)


# --- release ---


def test_a_result_is_idle_after_its_last_dependent_and_its_copies_are_dropped():
    entry = Entry(step("a"), step("b", "a", node="A"), step("c", "a", node="B"), nodes="AB")
    entry.end("a")
    entry.end("b", size_bytes=0)
    assert entry.orders() == set()

    entry.end("c", size_bytes=0)

    assert entry.orders() == {"A idles a", "B discards a"}
    assert entry.results.values[0].node == "A"


def test_small_results_cause_no_orders():
    entry = Entry(step("a"), step("b", "a"))

    entry.end_all(size_bytes=0)

    assert (entry.orders(), entry.results.counts) == (set(), False)


def test_a_result_that_is_released_before_its_step_runs_stays_until_its_last_dependent_has_ended():
    entry = Entry(nodes="AB")
    entry.add(step("a"), step("b", "a", node="B"), step("c", "a", node="B"))
    entry.release("a")
    entry.end("a", "b", size_bytes=0)
    assert entry.orders() == set()

    entry.fail("c")

    assert entry.orders() == {"A discards a", "B discards a"}
    assert entry.results.values.keys() == {entry.keys["b"]}


def test_a_cancelled_step_no_longer_needs_its_inputs():
    entry = Entry()
    entry.add(step("a"), step("x"), step("b", "a", "x"))
    entry.end("a")
    entry.release("a")

    entry.feed(events.Dropped(0.0, [entry.keys["b"]]))

    assert entry.orders() == {"A discards a"}


def test_an_idle_result_of_an_open_run_is_needed_again_by_a_new_step():
    entry = Entry()
    entry.add(step("a"))
    entry.end("a")
    assert entry.orders() == {"A idles a"}

    entry.add(step("b", "a"))
    entry.release("a")
    assert entry.orders() == set()
    entry.end("b", size_bytes=0)
    assert entry.orders() == {"A discards a"}


def test_a_borrowed_result_stays_until_all_loans_have_ended():
    entry = Entry(step("a"))
    entry.end("a", size_bytes=0)
    entry.results.lend(0)
    entry.results.lend(0)
    entry.results.fetches(0, "B")
    entry.release("a")

    entry.results.take_back(0)
    assert entry.orders() == set()
    entry.results.take_back(0)
    assert entry.orders() == {"A discards a", "B discards a"}


def test_a_shared_argument_is_discarded_with_its_last_step_unless_that_may_run_again():
    entry = Entry(step("a"), step("b"), step("c", retries=1))
    for name, keys in {"*0": (0, 1), "*1": (1, 2)}.items():
        entry.results.share(name, "value", keys)
        assert [entry.results.sends_shared(entry.results.shared[name], "A") for _ in keys] == [True, False]

    entry.end("a", size_bytes=0)
    assert entry.orders() == set()
    entry.end("b", "c", size_bytes=0)
    assert entry.orders() == {"A discards *0"}
    entry.results.finish()
    assert entry.orders() == {"A discards *1"}


def test_fetched_items_are_discarded_when_the_last_step_that_uses_them_there_has_ended():
    entry = Entry(step("a"), *(step(name, "a") for name in "bc"), step("d", "b", "c", "a"), nodes="AB")
    entry.end("a")
    entry.results.sends(1, "B", 0, {0, 1})
    entry.results.sends(2, "B", 0, {1, 2})

    entry.end("b", size_bytes=0)
    assert entry.orders() == {"B discards a[0]"}
    entry.end("c", size_bytes=0)
    assert entry.orders() == {"B discards a[1]", "B discards a[2]"}


def test_an_order_is_withdrawn_if_the_value_is_needed_before_it_is_sent():
    entry = Entry(nodes="AB")
    entry.add(step("a"), step("b", "a", node="B"))
    entry.results.measured(0, LARGE)
    entry.feed(events.Returned(0.0, 0, 1, 0.0, 0.0, "a value on the entry node"))
    entry.end("b", size_bytes=0)

    entry.add(step("c", "a", node="B"))

    assert entry.orders() == {"A discards a"}


def test_the_inputs_of_a_step_that_fails_can_be_spared():
    entry = Entry(step("a"), step("b", "a"), step("c", "b"))
    entry.results.release_unless_failed([0, 1])
    entry.end("a", "b")

    entry.fail("c")

    assert entry.orders() == {"A discards a", "A idles b"}


def test_a_discarded_input_of_a_lost_result_is_computed_again_and_discarded_again():
    entry = Entry(step("a", retries=1), step("b", "a", retries=1), step("x", node="B"), step("c", "b", "x"), nodes="AB")
    entry.release("a")
    entry.end("a", "b")
    entry.lose("A")
    entry.orders()

    assert entry.end_all() == "a x b a b c"
    assert "B discards a" in entry.orders()
    assert not entry.scheduler.errors


def test_a_lost_result_whose_discarded_input_has_no_retries_names_that_input():
    entry = Entry(step("a"), step("b", "a", retries=1), step("x", node="B"), step("c", "b", "x"), nodes="AB")
    entry.release("a")
    entry.end("a", "b")
    entry.lose("A")

    entry.end("x")

    assert entry.scheduler.done
    assert "'a' was discarded" in str(entry.scheduler.errors[entry.keys["b"]])
    assert "retries(n)" in str(entry.scheduler.errors[entry.keys["b"]])


def test_random_open_runs_keep_each_input_and_finally_no_result():
    for seed in range(25):
        rng, entry = random.Random(seed), Entry(nodes="AB")
        held: list[str] = []
        for number in range(30):
            held.append(f"{rng.choice('fg')}{number}")
            entry.add(step(held[-1], *rng.sample(held[:-1], min(len(held) - 1, rng.randrange(3)))))
            if rng.random() < 0.4:
                entry.release(held.pop(rng.randrange(len(held))))
            if entry.running and rng.random() < 0.1:
                entry.fail(rng.choice(list(entry.running)))
            elif entry.running and rng.random() < 0.6:
                entry.end(rng.choice(list(entry.running)), size_bytes=rng.choice((0, LARGE)))
            if rng.random() < 0.05:
                entry.feed(events.Dropped(0.0, [rng.randrange(number + 1)]))
        entry.end_all()
        entry.feed(events.Closed(0.0))

        status = entry.scheduler.record.table.status
        kept = {entry.keys[name] for name in held if status[entry.keys[name]].succeeded}
        assert (entry.scheduler.done, entry.results.values.keys()) == (True, kept), f"seed {seed}"
        entry.release(*held)
        assert [*entry.results.values, *entry.results.on("A"), *entry.results.on("B")] == [], f"seed {seed}"


# --- order ---

PAIRS = (
    *(step(f"{side}{i}") for side in "ab" for i in range(3)),
    *(step(f"p{i}", f"a{i}", f"b{i}") for i in range(3)),
    step("total", "p0", "p1", "p2"),
)


def test_the_inputs_of_a_step_are_computed_together():
    assert Entry(*PAIRS).end_all() == "a0 b0 p0 a1 b1 p1 a2 b2 p2 total"


def test_steps_that_are_added_one_by_one_run_depth_first_too():
    for steps in (PAIRS, PAIRS[:-1]):
        entry = Entry()
        entry.add(step("first"), *steps)

        assert entry.end_all().startswith("first a0 b0 p0 a1 b1 p1 a2 b2 p2")


def test_the_longest_path_begins_first():
    steps = (step("s0"), step("s1"), step("l0"), step("l1", "l0"), step("l2", "l1"))
    added = Entry()
    added.add(step("first"), *steps, step("total", "s0", "s1", "l2"))

    assert Entry(*steps).end_all(size_bytes=0) == "l0 l1 l2 s0 s1"
    assert added.end_all(size_bytes=0) == "first l0 l1 l2 s0 s1 total"


def test_all_users_of_a_large_result_start_before_the_next_one_is_loaded():
    steps = [step("table")]
    for i in range(2):
        steps += [step(f"l{i}", "table"), step(f"m{i}", f"l{i}"), step(f"v{i}", f"l{i}")]
    steps += [step("l2", "table"), step("means", "m0", "m1"), step("variances", "v0", "v1")]
    entry = Entry(*steps)

    entry.end("table", "l0")
    entry.end("m0", "v0", size_bytes=0)

    assert entry.started == ["table", "l0", "m0", "v0", "l1"]


def test_independent_steps_start_in_the_order_of_submission_whatever_their_functions():
    names = ["f0", "f1", "g2", "f3", "g4", "g5", "h6", "f7"]
    added = Entry()
    added.add(*map(step, names))

    assert Entry(*map(step, names)).end_all() == added.end_all() == " ".join(names)


def test_a_step_that_waits_for_its_node_does_not_delay_steps_for_other_nodes():
    entry = Entry(step("f0", node="A"), step("f1", node="A"), step("f2", node="B"), step("f3", node="B"), nodes="AB")

    entry.end("f2")

    assert entry.started == ["f0", "f2", "f3"]


def test_the_placer_learns_how_many_bytes_of_the_inputs_each_node_has():
    entry = Entry(step("a"), step("b"), step("c", "a", "b"), nodes="AB")

    entry.end("a", size_bytes=100_000)
    entry.end("b")

    assert entry.placer.near["c"] == {"A": 100_000, "B": LARGE}
