"""Draws a cluster and a workflow with one planted bottleneck, and relieves the cause that a load test names."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from mpreg_lab import LoadResult, LocalCluster, Ref, Step, Workflow, current_step, load_test, runtime
from mpreg_lab.load.verdict import Bottleneck
from mpreg_lab.testing.faults import Delay, Kill

from .simulation import Simulation

KINDS = ("slots", "limit", "rate", "retries", "link", "slow node", "dead node", "function")
_REQUESTS = 40


@dataclass(frozen=True)
class Stage:
    """A step, or a fan-out, with the nodes that have its resource."""

    seconds: float
    nodes: int
    items: int = 1
    options: dict[str, Any] = field(default_factory=dict)
    failures: int = 0
    failure_s: float = 0.0
    slow_by: float = 1.0
    """How much longer it takes on its first node."""
    delay_s: float = 0.0
    delayed_nodes: int = 0
    dead_nodes: int = 0


@dataclass(frozen=True)
class Service:
    seed: int
    kind: str
    planted: int
    stages: tuple[Stage, ...]
    slots: int
    spread: float
    load: dict[str, float]

    def changed(self, position: int, **changes: Any) -> Service:
        stages = list(self.stages)
        stages[position] = replace(stages[position], **changes)
        return replace(self, stages=tuple(stages))


def drawn(seed: int) -> Service:
    """Return a service whose other stages have capacity to spare, although they can be the longest."""
    chance = random.Random(seed)
    kind, slots = KINDS[seed % len(KINDS)], chance.randint(1, 3)
    seconds, nodes = chance.uniform(0.02, 0.1), chance.randint(2 if "node" in kind else 1, 3)
    capacity = nodes * slots / seconds
    stage, others_s = Stage(seconds, nodes), (0.1, 1.5)
    is_queued = kind in ("slots", "limit", "rate", "dead node") or (kind != "function" and chance.random() < 0.5)
    if kind == "limit":
        limit = chance.randint(1, 2)
        stage = replace(stage, nodes=3 * limit // slots + 1, options={"limit": limit})
        capacity = limit / seconds
    elif kind == "rate":
        capacity = round(capacity * chance.uniform(0.2, 0.5)) + 1
        stage = replace(stage, options={"rate": capacity})
    elif kind == "retries":
        failures, failure_s = chance.randint(1, 2), seconds * chance.uniform(2, 4)
        is_pause = not is_queued and chance.random() < 0.5
        options = {"retries": 3, "backoff_s": failure_s * is_pause}
        stage = replace(stage, options=options, failures=failures, failure_s=failure_s * (not is_pause))
        capacity /= 1 + failures * failure_s / seconds
    elif kind == "link":
        stage = replace(stage, delay_s=seconds * chance.uniform(2, 4), delayed_nodes=nodes)
        capacity /= 1 + 2 * stage.delay_s / seconds
    elif kind == "slow node":
        stage = replace(stage, slow_by=chance.uniform(3, 6))
        capacity *= (nodes - 1 + 1 / stage.slow_by) / nodes
    elif kind == "dead node":
        stage = replace(stage, dead_nodes=1, options={"retries": 1})
        capacity *= (nodes - 1) / nodes
    if is_queued:
        overload = chance.uniform(1.25, 1.45) if kind == "dead node" else chance.uniform(1.3, 2)
        load = {"rate": capacity * overload}
    else:
        others_s = (0.02, 0.2)
        load = {"rate": capacity * chance.uniform(0.6, 0.75) if kind == "slow node" else capacity / 2}

    stages = []
    for _ in range(chance.randint(0, 2)):
        other_s, items = seconds * chance.uniform(*others_s), chance.choice((1, 1, 2))
        stages.append(Stage(other_s, min(6, int(2 * items * load["rate"] * other_s / slots) + items), items))
        if stages[-1].nodes * slots < 1.5 * items * load["rate"] * other_s:
            stages.pop()
    planted = chance.randint(0, len(stages))
    stages.insert(planted, stage)
    load["seconds"] = _REQUESTS / capacity
    if chance.random() < 0.5:
        # By Little's law, so many callers just fill the planted stage.
        filling = capacity * (sum(each.seconds for each in stages) - seconds) + stage.options.get(
            "limit", nodes * slots
        )
        load = {"callers": round(2.5 * filling) if is_queued else nodes * slots, "seconds": load["seconds"]}
    return Service(seed, kind, planted, tuple(stages), slots, chance.choice((0.0, 0.2, 0.5)), load)


def varying(seconds: float, spread: float) -> float:
    return seconds * runtime.uniform(1 - spread, 1 + spread)


def pool_of(size: int, seconds: float, spread: float = 0.0) -> Callable[[], float]:
    """Return a function that returns how long a call takes behind a pool."""
    free_s = [0.0] * size

    def with_wait_s() -> float:
        now_s = runtime.monotonic()
        free_s.sort()
        free_s[0] = max(free_s[0], now_s) + varying(seconds, spread)
        return free_s[0] - now_s

    return with_wait_s


def work(*_: object, stage: Stage, spread: float) -> None:
    step = current_step()
    if step.attempt <= stage.failures:
        runtime.sleep(stage.failure_s)
        raise ConnectionError("busy")
    factor = stage.slow_by if step.node.endswith("-0") else 1.0
    runtime.sleep(varying(stage.seconds * factor, spread))


def measured(service: Service) -> LoadResult:
    nodes: dict[str, list[str]] = {"front": []}
    steps: list[Step] = []
    faults: list[tuple[float, Any]] = []
    inputs: tuple[Ref, ...] = ()
    for position, stage in enumerate(service.stages):
        names = [f"n{position}-{number}" for number in range(stage.nodes)]
        nodes |= {name: [f"r{position}"] for name in names}
        faults += [(0, Delay("front", name, stage.delay_s)) for name in names[: stage.delayed_nodes]]
        faults += [(service.load["seconds"] / 8, Kill(name)) for name in names[: stage.dead_nodes]]
        kwargs = {"stage": stage, "spread": service.spread}
        items = [f"s{position}"] if stage.items == 1 else [f"s{position}[{item}]" for item in range(stage.items)]
        steps += [Step(name, f"f{position}", inputs, kwargs, f"r{position}", **stage.options) for name in items]
        inputs = tuple(map(Ref, items))
    found = []

    def run() -> None:
        with LocalCluster(nodes, slots=service.slots, token="t") as cluster:
            for position in range(len(service.stages)):
                cluster.register(work, name=f"f{position}")
            found.append(load_test(cluster, Workflow(steps), warm_up=0, faults=faults, **service.load))

    simulation = Simulation(service.seed)
    simulation.run(run)
    assert simulation.errors == []
    return found[0]


def is_planted(service: Service, found: Bottleneck) -> bool:
    """Whether a verdict names the planted cause, its step, and the node that has it."""
    if service.kind.endswith("node"):
        return (found.cause, found.nodes) == ("node", (f"n{service.planted}-0",))
    return (found.cause, found.step) == (service.kind, f"s{service.planted}")


def relieved(service: Service, found: Bottleneck) -> Service:
    """Return the service after the remedy that a verdict names."""
    position = int(found.step[1:])
    stage = service.stages[position]
    if found.cause in ("limit", "rate"):
        return service.changed(position, options={found.cause: 2 * stage.options[found.cause]})
    changes = {
        "slots": {"nodes": 2 * stage.nodes},
        "retries": {"failures": 0},
        "link": {"delayed_nodes": 0},
        "node": {"slow_by": 1.0, "dead_nodes": 0},
        "function": {"seconds": stage.seconds / 2},
    }
    return service.changed(position, **changes[found.cause])
