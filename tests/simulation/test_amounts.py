"""Amounts of resources are never exceeded, always freed and never starved. In virtual time."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from fractions import Fraction
from functools import partial

import pytest

from mpreg_lab import Client, LocalCluster, Ref, Step, Workflow, current_step, runtime
from mpreg_lab.errors import MpregError, RoutingError

from .simulation import Simulation
from .test_defects import TOKEN, simulate

SEEDS = 100
_TOGETHER = 25
_PATIENCE_S = 600.0
Amounts = dict[str, Fraction]


class Meter:
    """What the functions on each node use, and the most that they have used at once."""

    def __init__(self) -> None:
        self.used: dict[str, Counter[str]] = {}
        self.most: Counter[tuple[str, str]] = Counter()

    @contextmanager
    def using(self, amounts: Amounts) -> Iterator[None]:
        node = current_step().node
        used = self.used.setdefault(node, Counter())
        used.update(amounts)
        for name in amounts:
            self.most[node, name] = max(self.most[node, name], used[name])
        try:
            yield
        finally:
            used.subtract(amounts)


meter = Meter()


def work(amounts: Amounts, seconds: float, failures: int = 0, *_: object) -> str:
    with meter.using(amounts):
        runtime.sleep(seconds)
    return _ended(failures)


async def work_async(amounts: Amounts, seconds: float, failures: int = 0, *_: object) -> str:
    with meter.using(amounts):
        await asyncio.sleep(seconds)
    return _ended(failures)


def _ended(failures: int) -> str:
    if current_step().attempt <= failures:
        raise ValueError("planned")
    return current_step().node


def launched(nodes: dict[str, object], **options: object) -> LocalCluster:
    meter.__init__()
    cluster = LocalCluster(nodes, token=TOKEN, **{"slots": 16, **options})
    cluster.register(work)
    cluster.register(work_async)
    return cluster


def step(name: str, seconds: float = 1.0, *, function: str = "work", options=None, **amounts: str) -> Step:
    needs = {resource: Fraction(amount) for resource, amount in amounts.items()}
    return Step(name, function, (needs, seconds), resources=needs, **options or {})


def in_threads(*functions: Callable[[], object]) -> Callable[[], None]:
    """Start functions. Return one that waits for them, and fails if any has raised or hangs."""
    ended = []
    threads = [runtime.Thread(target=lambda each=each: ended.append(each())) for each in functions]
    for thread in threads:
        thread.start()

    def join() -> None:
        for thread in threads:
            thread.join(_PATIENCE_S)
        assert len(ended) == len(functions)

    return join


# --- drawn histories ---


def play_job(client: Client, chance: random.Random, offered: list[Amounts], *, has_faults: bool) -> None:
    """Make calls that end in any way. Without a fault, a timeout or a cancellation, all must succeed."""
    runtime.sleep(chance.uniform(0.0, 2.0))
    timeout = chance.choice((None, None, 0.4))
    cancel_s = chance.uniform(0.0, 2.0) if chance.random() < 0.25 else None
    function = chance.choice(("work", "work_async"))
    # On threads, nothing stops a sync function that was given up.
    is_measured = function == "work_async" or (timeout is None and cancel_s is None)
    options = {"timeout": timeout, "retries": 2, "backoff": chance.choice((0.0, 0.3))}
    options |= chance.choice(({}, {}, {}, {"limit": 2}, {"limit": 1, "limit_per_node": True}, {"rate": 5}))

    def draw() -> tuple[Amounts, tuple[object, ...]]:
        of_node = chance.choice(offered)
        names = chance.sample(sorted(of_node), chance.randint(1, len(of_node)))
        needs = {name: of_node[name] * chance.choice((1, 1, 3, 5, 10)) / 10 for name in names}
        return needs, (needs if is_measured else {}, chance.choice((0.0, 0.1, 1.0)), chance.choice((0, 0, 0, 2)))

    may_fail = has_faults or timeout is not None or cancel_s is not None
    way = chance.choice(("workflow", "futures", "map"))
    with suppress(MpregError, ValueError) if may_fail else ExitStack():
        if way == "workflow":
            steps: list[Step] = []
            for number in range(8):
                needs, args = draw()
                inputs = [Ref(steps[-1].name)] if steps and chance.random() < 0.4 else []
                steps.append(Step(f"s{number}", function, (*args, *inputs), resources=needs, **options))
            client.run(Workflow(steps), timeout=cancel_s)
        elif way == "map":
            needs, args = draw()
            caller = client.options(resources=needs, n_jobs=chance.choice((None, 2)), progress=False, **options)
            with suppress(TimeoutError) if may_fail else ExitStack():
                list(caller.map(function, *[[arg] * 8 for arg in args], timeout=cancel_s))
        else:
            drawn = [draw() for _ in range(6)]
            futures = [client.options(resources=needs, **options).submit(function, *args) for needs, args in drawn]
            runtime.sleep(cancel_s or 0.0)
            for future in [each for each in futures if cancel_s is None or not each.cancel()]:
                with suppress(MpregError, ValueError) if may_fail else ExitStack():
                    future.result()


def play(simulation: Simulation, seed: int) -> None:
    chance = random.Random(seed)
    offers = ({"gpu": 1}, {"gpu": 2}, {"gpu": 1, "vram": 16}, {"vram": 24})
    nodes = {name: {k: Fraction(v) for k, v in chance.choice(offers).items()} for name in "abc"[: chance.randint(1, 3)]}
    has_faults = chance.random() < 0.3
    options = {"slots": chance.choice((1, 3, 16)), "transport": chance.choice(("memory", "ws"))}
    with launched({"desk": [], **nodes}, **options) as cluster, ExitStack() as cleanup:
        # Only the last node is killed. Each entry node counts only its own steps.
        entries = ["desk", *list(nodes)[: -1 if has_faults else None]]
        urls = [cluster.nodes[name].url for name in entries] if options["transport"] == "ws" else []
        clients = [cluster, *[cleanup.enter_context(Client(url, token=TOKEN)) for url in urls]]
        job = partial(play_job, offered=list(nodes.values()), has_faults=has_faults)
        jobs = [partial(job, chance.choice(clients), random.Random(chance.random())) for _ in range(4)]
        join = in_threads(*jobs)
        if has_faults:
            simulation.sleep(chance.uniform(0.0, 3.0))
            cluster.kill(victim := list(nodes)[-1])
            simulation.sleep(chance.choice((0.0, 2.0)))
            meter.used.pop(victim, None)  # The threads of a killed node go on.
            cluster.restart(victim)
        join()
        simulation.sleep(15.0)

        assert not [(node, name) for (node, name), most in meter.most.items() if most > nodes[node][name]]
        assert [node.in_use for node in cluster.status().nodes] == [()] * (len(nodes) + 1)
        for client in clients:
            whole = [Step(name, "work", ({}, 0.0), resources=all_of_it, node=name) for name, all_of_it in nodes.items()]
            assert client.run(Workflow(whole), timeout=5.0).results == {name: name for name in nodes}


@pytest.mark.weekly
@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize("first", [0, *[pytest.param(n, marks=pytest.mark.weekly) for n in range(25, SEEDS, 25)]])
def test_drawn_calls_never_exceed_the_amounts_and_free_them_however_they_end(first):
    for seed in range(first, first + _TOGETHER):
        try:
            simulate(partial(play, seed=seed), seed)
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.weekly
def test_a_large_request_is_not_starved_by_endless_small_ones_of_any_client():
    def scenario(simulation: Simulation, seed: int) -> None:
        chance = random.Random(seed)
        with launched({"desk": [], "a": {"gpu": 1}}, transport="ws") as cluster, ExitStack() as cleanup:
            clients = [cluster, *[cleanup.enter_context(Client(m.url, token=TOKEN)) for m in cluster.nodes.values()]]
            served = runtime.Event()

            def keep_calling(client: Client, gpu: float, seconds: float) -> None:
                while not served.is_set() and simulation.now_s < 60.0:
                    client.options(resources={"gpu": gpu}).submit("work", {}, seconds).result()

            drawn = [(chance.choice(clients), chance.choice((0.1, 0.25)), chance.uniform(0.5, 1.0)) for _ in range(8)]
            join = in_threads(*[partial(keep_calling, *each) for each in drawn])
            simulation.sleep(3.0)

            began_s = simulation.now_s
            chance.choice(clients).run(Workflow([step("large", 0.0, gpu="1")]))
            waited_s = simulation.now_s - began_s

            served.set()
            join()
            assert waited_s < 6.0, seed

    for seed in range(10):
        simulate(partial(scenario, seed=seed), seed)


# --- single histories ---


@pytest.mark.parametrize("function", ["work", "work_async"])
@pytest.mark.parametrize(("amount", "at_once"), [(0.1, 10), (1 / 6, 6), (0.7 - 0.4, 3), (0.500001, 1)])
def test_as_many_calls_run_at_once_as_fit_exactly(function, amount, at_once):
    def scenario(simulation: Simulation) -> None:
        with launched({"a": {"gpu": 1}}) as cluster:
            caller = cluster.options(resources={"gpu": amount}, progress=False)

            list(caller.map(function, [{"calls": 1}] * 24, [1.0] * 24))

            assert meter.most == {("a", "calls"): at_once}

    simulate(scenario)


def test_steps_use_all_nodes_and_a_label_takes_nothing():
    def scenario(simulation: Simulation) -> None:
        with launched({"a": ["gpu:1", "zone:eu"], "b": {"gpu": 2}}) as cluster:
            labelled = [Step(f"l{n}", "work", ({"labelled": 1}, 1.0), resources=["gpu", "zone:eu"]) for n in range(5)]

            run = cluster.run(Workflow([*[step(f"s{n}", gpu="1") for n in range(6)], *labelled]))

            assert meter.most == {("a", "gpu"): 1, ("b", "gpu"): 2, ("a", "labelled"): 5}
            assert run.record.duration_s == pytest.approx(2.0, abs=0.2)

    simulate(scenario)


def test_the_amount_of_a_registered_function_holds_for_each_way_to_call_it():
    def scenario(simulation: Simulation) -> None:
        with launched({"desk": [], "a": {"gpu": 2}}, transport="ws") as cluster:
            cluster.register(work, name="predict", resources={"gpu": 1})
            arguments = {"calls": 1}, 1.0
            chain = Workflow([Step("x", "echo", (0,)), Step("y", "predict", (*arguments, Ref("x")))])
            with Client(cluster.nodes["a"].url, token=TOKEN) as other:
                calls = [partial(client.call, "predict", *arguments) for client in (cluster, other)]

                in_threads(*calls * 3, *[partial(cluster.run, chain)] * 3)()

            assert meter.most == {("a", "calls"): 2}

    simulate(scenario)


def test_the_wait_for_an_amount_that_another_client_holds_does_not_count_towards_a_timeout():
    def scenario(simulation: Simulation) -> None:
        with launched({"desk": [], "a": {"gpu": 1}}, transport="ws") as cluster:
            cluster.submit(Workflow([step("long", 20.0, gpu="1")]))
            simulation.sleep(1.0)

            with Client(cluster.nodes["a"].url, token=TOKEN) as other:
                run = other.run(Workflow([step("brief", 0.1, gpu="1", options={"timeout": 0.5})]))

            assert (run["brief"], meter.most) == ("a", {("a", "gpu"): 1})

    simulate(scenario)


def test_the_status_and_the_record_show_what_is_held_and_awaited():
    def scenario(simulation: Simulation) -> None:
        with launched({"a": {"gpu": 2}}) as cluster:
            run = cluster.submit(Workflow([step(f"s{n}", 5.0, gpu="0.75") for n in range(3)]))
            simulation.sleep(1.0)

            (node,) = cluster.status().nodes

            assert (node.resources, node.in_use) == (("gpu:2",), ("gpu:1.5",))
            assert [state.waits_for for state in run.record.steps.values()] == ["", "", "a free amount: gpu:0.75"]

    simulate(scenario)


def test_small_steps_go_on_as_soon_as_the_large_one_before_them_is_cancelled():
    def scenario(simulation: Simulation) -> None:
        with launched({"a": {"gpu": 1}}) as cluster:
            cluster.submit(Workflow([step("long", 100.0, gpu="0.5")]))
            large = cluster.submit(Workflow([step("large", gpu="1")]))
            small = cluster.submit(Workflow([step("small", gpu="0.25")]))
            simulation.sleep(5.0)
            assert not small.done

            large.cancel()
            simulation.sleep(2.0)

            assert small.done

    simulate(scenario)


def test_a_step_that_waits_for_a_call_of_its_own_keeps_its_amount_and_the_call_passes_a_large_request():
    def scenario(simulation: Simulation) -> None:
        with launched({"a": {"gpu": 1}}) as cluster:

            def parent() -> str:
                with meter.using({"gpu": Fraction(1, 2)}):
                    runtime.sleep(1.0)
                    return cluster.run(Workflow([step("child", gpu="0.5")]))["child"]

            cluster.register(parent, resources={"gpu": 0.5})

            run = cluster.run(Workflow([Step("p", "parent"), step("large", gpu="1")]), timeout=10.0)

            assert (run.results, meter.most) == ({"p": "a", "large": "a"}, {("a", "gpu"): 1})

    simulate(scenario)


def test_a_call_says_that_a_waiting_step_holds_the_amount():
    def scenario(simulation: Simulation) -> None:
        with launched({"a": {"gpu": 1}}) as cluster:
            cluster.register(lambda: cluster.call("work", {}, 5.0), name="parent", resources={"gpu": 1})
            cluster.submit(Workflow([Step("p", "parent")]))
            simulation.sleep(1.0)

            other = cluster.submit(Workflow([step("other", gpu="1")]))
            simulation.sleep(1.0)

            assert "held by a waiting step" in other.record.steps["other"].waits_for
            other.wait()

    simulate(scenario)


@pytest.mark.parametrize("nodes", ["a", "ab"])
@pytest.mark.parametrize("depth", [1, 3])
def test_a_waiting_step_lends_its_amount_to_its_own_calls_and_to_no_others(nodes, depth):
    def scenario(simulation: Simulation) -> None:
        with launched({name: {"db": 1} for name in nodes}) as cluster:
            whole = {"db": Fraction(1)}

            def descend(levels: int) -> int:
                if not levels:
                    work(whole, 1.0)
                    return 1
                needs = {} if levels == 2 else whole  # One between them holds nothing.
                steps = [Step(name, "descend", (levels - 1,), resources=needs) for name in "xy"]
                if levels == depth:
                    work(whole, 1.0)
                return sum(cluster.run(Workflow(steps)).results.values())

            cluster.register(descend)

            runs = [cluster.submit(Workflow([Step("p", "descend", (n,), resources=whole)])) for n in (depth, 0, depth)]
            simulation.sleep(100.0)

            assert [run.done and run["p"] for run in runs] == [2**depth, 1, 2**depth]
            assert set(meter.most.values()) == {1}

    simulate(scenario)


def test_a_request_that_no_node_can_meet_fails_at_once_and_names_the_largest_offer():
    def scenario(simulation: Simulation) -> None:
        with launched({"a": {"gpu": 1}, "b": {"gpu": 2}}) as cluster:
            for call in (
                partial(cluster.run, Workflow([step("s", gpu="2.5", options={"retries": 3, "backoff": 5.0})])),
                lambda: cluster.options(resources={"gpu": 2.5}).submit("work", {}, 0.0).result(),
            ):
                began_s = simulation.now_s
                with pytest.raises(RoutingError, match=r"gpu:2\.5.*most that one offers is gpu:2, on b.*cluster\.add"):
                    call()
                assert simulation.now_s - began_s < 0.1

    simulate(scenario)


def test_steps_that_wait_for_an_amount_fail_when_its_only_node_is_lost():
    def scenario(simulation: Simulation) -> None:
        with launched({"desk": [], "a": {"gpu": 1}}) as cluster:
            runs = [cluster.submit(Workflow([step("s", 100.0, gpu="1")])) for _ in range(3)]
            simulation.sleep(1.0)

            cluster.kill("a")
            simulation.sleep(15.0)

            assert [str(run.status) for run in runs] == ["failed"] * 3

    simulate(scenario)


def test_a_node_that_offers_only_the_label_runs_the_steps_and_a_warning_says_that_it_does_not_count():
    def scenario(simulation: Simulation) -> None:
        with launched({"a": ["gpu"]}) as cluster:
            with pytest.warns(RuntimeWarning, match=r"'a'.*'gpu'.*not counted.*gpu:1") as caught:
                cluster.run(Workflow([step(f"s{n}", gpu="1") for n in range(3)]))

            assert (len(caught), meter.most) == (1, {("a", "gpu"): 3})
            cluster.register(work, name="predict", resources={"gpu": 1})
            with pytest.warns(RuntimeWarning, match="not counted"):
                cluster.run(Workflow([Step("s", "predict", ({}, 0.0))]))

    simulate(scenario)
