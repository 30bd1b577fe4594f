"""Services with a known bottleneck or a known capacity, for `benchmarks.bottlenecks`.

A plant is drawn from a seed, and states its answer before it runs. The simulator has no real locks, processors or GIL,
so those plants run on a real cluster.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import queue
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from mpreg_lab import AsyncClient, LoadResult, LocalCluster, Ref, Step, Workflow, current_step, load_test, runtime
from mpreg_lab.errors import LoadTestError
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.testing.faults import Delay
from tests.simulation import planted
from tests.simulation.planted import pool_of, varying
from tests.simulation.simulation import Simulation

THREE = {"a": [], "b": [], "c": []}
LEVELS = (1, 2, 4, 16)


@dataclass(frozen=True)
class Plant:
    """A load test with its answer.

    Attributes:
        causes: What the verdict must name, each as "cause step", or as "node" with the nodes.
        also_true: What it may name besides.
        capacity: The true capacity at the end of the test. 0: no rate meets the limits. None: it is no search.
    """

    name: str
    run: Callable[[], LoadResult]
    causes: tuple[str, ...] = ()
    also_true: tuple[str, ...] = ()
    capacity: float | None = None


@dataclass(frozen=True)
class Bench:
    """A cluster that is started for each test. With a seed, it is simulated."""

    seed: int | None
    slots: int
    nodes: Any = 1
    options: Mapping[str, Any] = field(default_factory=dict)

    def test(
        self, function: Callable[..., Any], work: Any = "f", *, step: Mapping[str, Any] | None = None, **load: Any
    ) -> Callable[[], LoadResult]:
        """Return a test of a function that is registered as `f` and `g`. `step` has options for its call."""
        found: list[LoadResult] = []

        def run() -> None:
            with LocalCluster(self.nodes, slots=self.slots, token="t", **self.options) as cluster:
                for name in "fg":
                    cluster.register(function, name=name)
                try:
                    found.append(load_test(cluster, Workflow([Step("f", "f", **step)]) if step else work, **load))
                except LoadTestError as error:
                    found.append(vars(error)["load"])

        def result() -> LoadResult:
            if self.seed is None:
                run()
            else:
                Simulation(self.seed).run(run)
            return found.pop()

        return result


def sleeping(seconds: Callable[[], float]) -> Callable[..., None]:
    """Return a function that waits, in real or in virtual time."""
    return lambda *_: runtime.sleep(seconds())


def simulated_causes(seed: int) -> Iterator[Plant]:
    """Yield the plants whose causes show in virtual time."""
    for number in range(2 * len(planted.KINDS)):
        service = planted.drawn(1000 * seed + number)
        kind, step = service.kind, service.planted
        cause = f"node n{step}-0" if kind.endswith("node") else f"{kind} s{step}"
        yield Plant(f"{kind}, in a pipeline", partial(planted.measured, service), (cause,))
    for plants in (_amounts, _pools, _odd_nodes, _drifts, _pairs):
        yield from plants(seed, Random(f"{seed} {plants.__name__}"))


def _amounts(seed: int, chance: Random) -> Iterator[Plant]:
    seconds = partial(varying, chance.uniform(0.03, 0.1), 0.3)
    for name, offered, needed, slots, cause in [
        ("an exhausted amount", chance.randint(1, 2), chance.choice((0.5, 1)), 16, "amount"),
        ("an amount with an unusable rest", 16, chance.choice((6, 9)), 8, "amount"),
        ("slots, with an amount to spare", 2, 0.1, 2, "slots"),
    ]:
        bench = Bench(seed, slots, {"a": [], "b": {"vram": offered}})
        test = bench.test(sleeping(seconds), step={"resources": {"vram": needed}}, callers=(1, 16), seconds=3)
        yield Plant(name, test, (f"{cause} f",))


def _pools(seed: int, chance: Random) -> Iterator[Plant]:
    for name, size, slots, load in [
        ("a lock, with few slots", 1, chance.randint(2, 4), {"callers": LEVELS}),
        ("a lock, with spare slots", 1, 16, {"callers": LEVELS}),
        ("a lock, in a search", 1, chance.randint(4, 16), {"rate": "auto"}),
        ("a lock, with one level", 1, chance.choice((4, 16)), {"callers": 8}),
        ("a pool", chance.randint(2, 3), chance.randint(6, 16), {"callers": LEVELS}),
        ("a pool, with the default levels", chance.randint(2, 4), 8, {}),
    ]:
        seconds = pool_of(size, chance.uniform(0.03, 0.1), chance.uniform(0, 0.5))
        yield Plant(name, Bench(seed, slots).test(sleeping(seconds), **load), ("lock f",))
    for name, load in [("levels", {"callers": LEVELS}), ("one level", {"callers": 12, "seconds": 4})]:
        uneven = partial(lambda mean_s: chance.lognormvariate(0, 0.7) * mean_s, chance.uniform(0.03, 0.1))
        yield Plant(f"slots, uneven calls, {name}", Bench(seed, 2, 2).test(sleeping(uneven), **load), ("slots f",))


def _odd_nodes(seed: int, chance: Random) -> Iterator[Plant]:
    def failing(broken: str, fails_s: float, works_s: float) -> None:
        is_broken = current_step().node == broken
        runtime.sleep(fails_s if is_broken else varying(works_s, 0.3))
        if is_broken:
            raise FileNotFoundError

    def slow(nodes: list[str], factor: float, seconds: float) -> None:
        runtime.sleep(varying(seconds, 0.3) * (factor if current_step().node in nodes else 1))

    bench, load = Bench(seed, 2, THREE), {"callers": 8, "seconds": 3}
    for name, fails_s, step in [
        ("fails at once", 0.0, None),
        ("fails, with retries", 0.0, {"retries": 3}),
        ("fails, with on_error", 0.0, {"on_error": None}),
        ("hangs, with a timeout", 1.0, {"timeout": 0.3, "retries": 2}),
    ]:
        function = partial(failing, broken := chance.choice("abc"), fails_s, chance.uniform(0.05, 0.1))
        yield Plant(f"a node {name}", bench.test(function, step=step, **load), (f"node {broken}",), ("slots f",))
    for count in (1, 2):
        nodes = sorted(chance.sample("abc", count))
        function = partial(slow, nodes, chance.uniform(3, 6), chance.uniform(0.03, 0.06))
        yield Plant(f"{count} of 3 nodes are slow", bench.test(function, **load), (f"node {' '.join(nodes)}",))


def _growing(first_s: float, each_s: float, last_s: float = 10.0) -> Callable[[], float]:
    calls = itertools.count()
    return lambda: min(last_s, first_s + each_s * next(calls))


def _drifts(seed: int, chance: Random) -> Iterator[Plant]:
    for name, load in [("callers", {"callers": 4}), ("levels", {"callers": LEVELS}), ("a rate", {"rate": 10})]:
        seconds = _growing(chance.uniform(0.02, 0.04), chance.uniform(0.0004, 0.001))
        yield Plant(f"drift, with {name}", Bench(seed, 2).test(sleeping(seconds), **load), ("drift f",), ("slots f",))


def _pairs(seed: int, chance: Random) -> Iterator[Plant]:
    def wait(*_: object, seconds: float) -> None:
        runtime.sleep(varying(seconds, 0.2))

    def chain(first: Mapping[str, Any], second: Mapping[str, Any]) -> Workflow:
        x = Step("x", "f", (), {"seconds": seconds}, **first)
        return Workflow([x, Step("y", "g", (Ref("x"),), {"seconds": 2 * seconds}, **second)])

    seconds, load = chance.uniform(0.03, 0.08), {"callers": 16, "seconds": 4}
    work = chain({"limit": 1}, {"limit": 2})
    yield Plant("two equal limits", Bench(seed, 16).test(wait, work, **load), ("limit x", "limit y"))
    work, nodes = chain({"resources": "cpu"}, {"resources": "gpu"}), {"a": ["cpu"], "b": ["gpu"], "c": ["gpu"]}
    yield Plant("two full kinds of node", Bench(seed, 1, nodes).test(wait, work, **load), ("slots x", "slots y"))
    work = chain({"limit": 1}, {"rate": 1 / seconds})
    yield Plant("a limit and a rate", Bench(seed, 16).test(wait, work, **load), ("limit x", "rate y"))

    locked = pool_of(1, seconds)

    def locked_and_failing() -> None:
        if current_step().node == "b":
            raise FileNotFoundError
        runtime.sleep(locked())

    test = Bench(seed, 4, THREE).test(locked_and_failing, step={"retries": 3}, callers=(1, 8), seconds=3)
    yield Plant("a lock and a failing node", test, ("node b", "lock f"))
    far = [(0, Delay("client", "node-1", 3 * seconds))]
    test = Bench(seed, 4).test(partial(wait, seconds=seconds), callers=2, faults=far)
    yield Plant("the link of the client", test, ("link",))


def simulated_capacities(seed: int) -> Iterator[Plant]:
    """Yield searches in virtual time."""
    chance = Random(seed)

    def search(name: str, slots: int, took_s: Callable[[], float], capacity: float, **load: Any) -> Plant:
        return Plant(name, Bench(seed, slots).test(sleeping(took_s), rate="auto", **load), capacity=capacity)

    for mean_s in (0.005, 0.02, 0.1, 0.3, 1.0):
        slots, ms = chance.randint(1, 2 if mean_s < 0.1 else 6), f"{1e3 * mean_s:g} ms"
        yield search(f"{ms}, steady", slots, partial(varying, mean_s, 0), slots / mean_s)
        yield search(f"{ms}, uneven", slots, partial(varying, mean_s, 0.5), slots / mean_s)
        yield search(f"{ms}, a pool", 8, pool_of(size := min(slots, 2), mean_s), size / mean_s)
    for mean_s in (0.05, 0.3, 1.0):
        name = f"{1e3 * mean_s:g} ms, probes of 1 s"
        yield search(name, slots := chance.randint(1, 4), partial(varying, mean_s, 0.2), slots / mean_s, seconds=1)
    yield search("50 ms, slowing to 130 ms", 2, _growing(0.05, 0.0005, 0.13), 2 / 0.13, seconds=1)
    calls = itertools.count()
    rarely_slow = lambda: 0.5 if next(calls) % 40 == 39 else 0.02  # noqa: E731
    yield search("p99 is never met, probes of 1 s", 2, rarely_slow, 0, seconds=1, expect="p99<300ms")


def crunch(count: int) -> int:
    """Compute with the GIL."""
    return sum(number * number for number in range(count))


def digest(size_bytes: int) -> bytes:
    """Compute without the GIL."""
    return hashlib.sha256(bytes(size_bytes)).digest()


def real_causes(seed: int) -> Iterator[Plant]:
    """Yield the plants that need real threads, loops and processors."""
    chance = Random(seed)
    seconds, count, size = chance.uniform(0.03, 0.06), chance.randint(200_000, 400_000), chance.randint(2, 3)
    waits, python, native = partial(time.sleep, seconds), partial(crunch, count), partial(digest, 100 * count)
    lock, semaphore, connections = threading.Lock(), asyncio.Semaphore(size), queue.Queue[int]()
    for number in range(size):
        connections.put(number)

    def locked(work: Callable[[], object] = waits) -> None:
        with lock:
            work()

    def pooled() -> None:
        connection = connections.get()
        time.sleep(seconds)
        connections.put(connection)

    async def awaits_pool() -> None:
        async with semaphore:
            await asyncio.sleep(seconds)

    async def blocks() -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    async def blocks_after_await() -> None:
        await asyncio.sleep(seconds)
        time.sleep(seconds / 2)  # noqa: ASYNC251

    async def computes() -> None:
        crunch(count)

    async def awaits() -> None:
        await asyncio.sleep(seconds)

    def locked_on_node() -> None:
        with vars(time).setdefault("lock_of_plant", threading.Lock()):  # A lock cannot be sent.
            time.sleep(seconds)

    processes, many = {"processes": True}, usable_processors() + 1
    for name, bench, function, cause in [
        ("threading.Lock, with few slots", Bench(None, 4), locked, "lock"),
        ("threading.Lock, with spare slots", Bench(None, 16), locked, "lock"),
        ("threading.Lock, in a process", Bench(None, 4, 1, processes), locked_on_node, "lock"),
        ("threading.Lock, around native code", Bench(None, 4), partial(locked, native), "lock"),
        ("a pool in a queue.Queue", Bench(None, 8), pooled, "lock"),
        ("asyncio.Semaphore", Bench(None, 4), awaits_pool, "lock"),
        ("an async function sleeps", Bench(None, 8), blocks, "loop"),
        ("an async function sleeps, in a process", Bench(None, 8, 1, processes), blocks, "loop"),
        ("an async function awaits, then sleeps", Bench(None, 8), blocks_after_await, "loop"),
        ("an async function computes", Bench(None, 8), computes, "loop"),
        ("an async function only awaits", Bench(None, 2), awaits, "function"),
        ("Python on threads", Bench(None, 8, 2), python, "gil"),
        ("Python on the threads of a process", Bench(None, 4, 1, processes), python, "gil"),
        ("Python on too many processes", Bench(None, 1, many, processes), python, "processors"),
        ("native code on too many threads", Bench(None, 2 * many), native, "processors"),
        ("a function waits, with few slots", Bench(None, 1, 2), waits, "slots"),
        ("a function waits, with spare slots", Bench(None, 16), waits, "function"),
    ]:
        test = bench.test(function, callers=(1, max(12, 2 * many) if cause == "processors" else 12), seconds=1.5)
        yield Plant(name, test, (f"{cause} f",))


def real_capacities(seed: int) -> Iterator[Plant]:
    """Yield searches in real time."""
    chance = Random(seed)
    for seconds, slots, options in [
        (0.005, chance.randint(1, 2), {}),
        (0.005, chance.randint(1, 2), {"processes": True}),
        (0.05, chance.randint(2, 4), {}),
        (0.25, chance.randint(8, 12), {}),
    ]:
        name = f"{1e3 * seconds:g} ms, steady" + ", in a process" * bool(options)
        with LocalCluster(1, slots=slots, **options) as cluster:
            cluster.register(function := partial(time.sleep, seconds), name="f")
            capacity = asyncio.run(_saturated_per_s(cluster.url, 4 * slots, round(0.5 / seconds)))
        yield Plant(name, Bench(None, slots, 1, options).test(function, rate="auto"), capacity=capacity)


async def _saturated_per_s(url: str, callers: int, calls: int) -> float:
    """Return the throughput of full slots. It is below slots / seconds, because passing a call takes a slot too."""

    async def caller() -> None:
        for _ in range(calls):
            await client.call("f")

    async with AsyncClient(url) as client:
        await client.call("f")
        began_s = time.perf_counter()
        await asyncio.gather(*(caller() for _ in range(callers)))
        return callers * calls / (time.perf_counter() - began_s)
