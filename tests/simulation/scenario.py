"""A scenario is drawn from a seed. It consists of workflows, programs, and faults that are injected while they run."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Literal

import msgspec

from mpreg_lab import Ref, Step, Workflow
from mpreg_lab.cluster.inprocess import TransportName
from mpreg_lab.testing.faults import CLIENT, Action, Cut, Delay, Drop, Duplicate, Heal, Kill, Reorder, Restart
from tests.thresholds.drawing import Thresholds, draw

from .programs import Program, draw_program
from .service import Service, draw_service

__all__ = [
    "NODES",
    "Ambush",
    "Drain",
    "Job",
    "Scale",
    "Scenario",
    "SingleCall",
    "StopNode",
    "draw_scenario",
    "make_result",
    "right_results",
]

NODES = {"a": ["cpu"], "b": ["cpu", "gpu"], "c": ["cpu", "gpu"], "d": ["cpu"], "e": ["gpu"]}
FAULTS_END_S = 6.0
"""At this time, all links are healed and all dead nodes are restarted."""
_STEPS = 10
_LARGE = "x" * 70_000
"""Too large to be sent with the end of its step, so it stays on its node until it is requested."""


class StopNode(msgspec.Struct, frozen=True):
    """Shut down a node with `stop_node`, without waiting for its steps."""

    node: str


class Drain(msgspec.Struct, frozen=True):
    """Remove a node with `stop_node` while other faults happen, and start it again later."""

    node: str
    for_s: float


class Scale(msgspec.Struct, frozen=True):
    """Add nodes with `scale` while other faults happen, and remove them later."""

    more: int
    for_s: float


@dataclass(frozen=True)
class Job:
    """A client that runs a workflow, and may run it again.

    Attributes:
        entry: The node that the client connects to. None uses the cluster object.
        timeout_s: The timeout of the run. None means no timeout.
        cancel_after_s: The time until the client cancels the run. None means never.
        rerun: What to run again: "all", "failed", or a step and all that depend on it. None means nothing.
    """

    workflow: Workflow
    begin_s: float = 0.0
    entry: str | None = None
    timeout_s: float | None = None
    cancel_after_s: float | None = None
    rerun: str | None = None


@dataclass(frozen=True)
class SingleCall:
    """A call outside of workflows, from the cluster object."""

    tag: str
    function: str
    begin_s: float
    large: bool


@dataclass(frozen=True)
class Ambush:
    """A fault that hits the node of a large result of a program while the result is likely to be fetched.

    Attributes:
        moment: "returns": the function returns, so other nodes fetch its result. "read": the client asks for it.
        skips: The number of such moments that pass without the fault.
        after_s: The time from the moment to the fault.
        cut_from: The nodes, or the client, whose links to the node are cut. Empty: the node is killed.
        lasts_s: The time until the links are healed or the node is restarted.
    """

    moment: Literal["returns", "read"]
    skips: int
    after_s: float
    cut_from: tuple[str, ...]
    silent: bool
    lasts_s: float


@dataclass(frozen=True)
class Scenario:
    """Everything that a seed determines, except for latencies and ids.

    Attributes:
        faults: Times in seconds, and the actions at these times.
        registers_s: The time at which another function is registered.
        typical_work_s: The approximate run time of a function.
    """

    seed: int
    transport: TransportName
    slots: int
    typical_work_s: float
    jobs: tuple[Job, ...]
    calls: tuple[SingleCall, ...]
    faults: tuple[tuple[float, Action | StopNode], ...]
    registers_s: float
    thresholds: Thresholds
    """Other values for constants of the package."""
    programs: tuple[Program, ...] = ()
    ambushes: tuple[Ambush, ...] = ()
    changes: tuple[tuple[float, Drain | Scale], ...] = ()
    """Pauses in seconds, and the changes of the nodes after them. They make no step fail that has another node."""
    service: Service | None = None

    @property
    def calm(self) -> bool:
        """Whether no fault can make a step fail."""
        # A node that is stopped closes the connection of a client that has no runs there.
        drained = {change.node for _, change in self.changes if isinstance(change, Drain)}
        if any(program.entry in drained for program in self.programs):
            return False
        return not self.ambushes and all(_is_harmless(action) for _, action in self.faults)

    def smaller(self) -> Iterator[Scenario]:
        """Yield the scenarios that have one workflow, call, ambush, change, program or instruction less."""
        for field in ("jobs", "calls", "ambushes", "changes", "programs"):
            parts = getattr(self, field)
            for i in range(len(parts)):
                yield replace(self, **{field: parts[:i] + parts[i + 1 :]})
        if self.service is not None:
            yield replace(self, service=None)
            batches = self.service.batches
            for i in range(len(batches)):
                yield replace(self, service=replace(self.service, batches=batches[:i] + batches[i + 1 :]))
        for i, program in enumerate(self.programs):
            for shorter in program.shorter():
                yield replace(self, programs=(*self.programs[:i], shorter, *self.programs[i + 1 :]))

    def without_faults(self, start: int, stop: int) -> Scenario:
        """Return a copy without some of the faults."""
        return replace(self, faults=self.faults[:start] + self.faults[stop:])


def draw_scenario(seed: int) -> Scenario:
    """Return the scenario of a seed."""
    chance = random.Random(f"scenario {seed}")
    busy = chance.random() < 0.6
    lossy = chance.random() < 0.25
    workflows = [
        _workflow(chance, f"w{i}", lossy=lossy) for i in range(chance.choice((2, 3, 4) if busy else (1, 1, 2)))
    ]
    scenario = Scenario(
        seed,
        transport=chance.choice(("memory", "ws")),
        slots=chance.choice((1, 2, 4)),
        typical_work_s=0.4 if busy else 0.05,
        jobs=tuple(_job(chance, workflow) for workflow in workflows),
        # On lossy links, they could wait forever: they have no timeout.
        calls=() if lossy else tuple(_calls(chance)),
        faults=tuple(_faults(chance, every_s=0.12 if busy else 0.5, lossy=lossy)),
        registers_s=chance.uniform(0.0, FAULTS_END_S),
        thresholds=draw(seed),
        service=draw_service(seed, sorted(NODES), lossy=lossy),
    )
    scenario = replace(scenario, changes=tuple(_changes(random.Random(f"changes {seed}"))))
    # Like single calls, futures have no timeout.
    return scenario if lossy else _with_programs(scenario)


def _changes(chance: random.Random) -> Iterator[tuple[float, Drain | Scale]]:
    for _ in range(chance.choice((0, 1, 2, 4))):
        for_s = chance.choice((0.0, 0.3, 1.5))
        drain, scale = Drain(chance.choice(sorted(NODES)), for_s), Scale(chance.choice((1, 3)), for_s)
        yield round(chance.uniform(0.0, 1.2), 3), drain if chance.random() < 0.6 else scale


def _with_programs(scenario: Scenario) -> Scenario:
    """In two cases of three, replace most workflows by programs, and perhaps the faults by others."""
    chance = random.Random(f"programs {scenario.seed}")
    if chance.random() < 1 / 3:
        return scenario
    programs = tuple(draw_program(chance, f"p{i}", sorted(NODES)) for i in range(chance.choice((1, 2, 2))))
    scenario = replace(scenario, jobs=scenario.jobs[: chance.choice((0, 0, 1))], programs=programs)
    weather = chance.random()
    if weather < 0.35:
        return scenario
    # Without harmful faults, each call has exactly one right outcome.
    harmless = tuple(fault for fault in scenario.faults if _is_harmless(fault[1]))
    ambushes = tuple(_ambush(chance) for _ in range(3 if weather < 0.65 else 0))
    return replace(scenario, faults=harmless, ambushes=ambushes)


def _is_harmless(action: Action | StopNode) -> bool:
    return isinstance(action, (Duplicate, Heal)) or (isinstance(action, Delay) and action.delay_s < 0.1)


def _ambush(chance: random.Random) -> Ambush:
    return Ambush(
        moment="read" if chance.random() < 0.5 else "returns",
        skips=chance.randrange(4),
        after_s=round(chance.choice((0.005, 0.03)) * chance.random(), 4),
        cut_from=tuple(chance.sample([*sorted(NODES), CLIENT], chance.choice((0, 0, 2, len(NODES) + 1)))),
        silent=chance.random() < 0.5,
        lasts_s=chance.choice((0.05, 1.0, 6.0)),
    )


def _job(chance: random.Random, workflow: Workflow) -> Job:
    return Job(
        workflow,
        begin_s=chance.uniform(0.0, 3.0),
        entry=chance.choice(sorted(NODES)) if chance.random() < 0.3 else None,
        timeout_s=chance.uniform(0.1, 10.0) if chance.random() < 0.2 else None,
        cancel_after_s=chance.expovariate(1.0) if chance.random() < 0.2 else None,
        rerun=chance.choice((None, None, "failed", "s3", "all")),
    )


def _calls(chance: random.Random) -> Iterator[SingleCall]:
    for number in range(chance.choice((1, 2, 10))):
        function = chance.choice(("work", "work", "work_async"))
        yield SingleCall(f"call {number}", function, chance.uniform(0.0, FAULTS_END_S), chance.random() < 0.15)


def _workflow(chance: random.Random, name: str, *, lossy: bool) -> Workflow:
    steps = [_step(chance, name, position, lossy=lossy) for position in range(_STEPS)]
    returns = [step.name for step in steps] if chance.random() < 0.3 else None
    return Workflow(steps, name=name, returns=returns)


def _step(chance: random.Random, workflow: str, position: int, *, lossy: bool) -> Step:
    needs = chance.sample(range(position), min(position, chance.choice((0, 1, 1, 1, 2, 3))))
    retries = chance.randint(1, 4) if chance.random() < 0.5 else 0
    timeout_s = chance.choice((0.1, 1.0, 3.0)) if chance.random() < 0.2 else None
    failures = chance.choice((0, 0, 0, 0, 1, 2))
    where = chance.random()
    return Step(
        f"s{position}",
        chance.choice(("work", "work", "work_async")),
        # Usually, no more attempts fail than there are retries, so the step succeeds. A few steps have more failures.
        (
            f"{workflow}.{position}",
            failures if chance.random() < 0.1 else min(failures, retries),
            chance.random() < 0.15,
            *(Ref(f"s{need}") for need in needs),
        ),
        retries=retries,
        backoff_s=chance.choice((0.0, 0.1, 0.3)),
        # See docs/reference/faults.md: steps on lossy links need a timeout.
        timeout_s=5.0 if lossy and timeout_s is None else timeout_s,
        wait_for_s=chance.choice((2.0, 10.0)) if chance.random() < 0.3 else None,
        resources={chance.choice(("cpu", "gpu"))} if where < 0.3 else frozenset(),
        node=chance.choice(sorted(NODES)) if where > 0.85 else None,
        cache=chance.random() < 0.1,
    )


def _faults(chance: random.Random, *, every_s: float, lossy: bool) -> Iterator[tuple[float, Action | StopNode]]:
    dead: list[str] = []
    at_s = chance.uniform(0.0, 2 * every_s)
    while at_s < FAULTS_END_S:
        kind = chance.random()
        a, b = chance.sample(sorted(NODES), 2)
        if chance.random() < 0.2:
            b = CLIENT
        if kind < 0.2 and len(dead) < 3:
            victim = chance.choice([name for name in NODES if name not in dead])
            dead.append(victim)
            yield at_s, StopNode(victim) if chance.random() < 0.2 else Kill(victim)
        elif kind < 0.35 and dead:
            yield at_s, Restart(dead.pop(chance.randrange(len(dead))))
        elif kind < 0.4:
            # A partition: a and b are on one side, and the other nodes on the other side.
            for name in [name for name in NODES if name not in (a, b)]:
                yield at_s, Cut(a, name, silent=True)
                if b != CLIENT:
                    yield at_s, Cut(b, name, silent=True)
        elif kind < 0.6:
            yield at_s, Cut(a, b, silent=chance.random() < 0.5)
        elif kind < 0.7:
            yield at_s, Heal()
        elif kind < 0.8:
            yield at_s, Delay(a, b, chance.choice((0.01, 0.2)), chance.choice((0.0, 0.1)))
        elif kind < 0.9:
            yield at_s, Duplicate(a, b, chance.choice((0.3, 1.0)))
        elif lossy and b != CLIENT:
            yield at_s, chance.choice((Drop, Reorder))(a, b, 0.2)
        at_s += chance.expovariate(1 / every_s)


def make_result(tag: str, large: bool, inputs: tuple[object, ...]) -> object:
    """The result of the functions. It depends on all inputs."""
    heads = (value[0] if isinstance(value, list) else value for value in inputs)
    text = f"{tag}({','.join(str(len(str(head))) for head in heads)})"
    return [text, _LARGE] if large else text


def right_results(workflow: Workflow) -> dict[str, object]:
    """The correct result of each step, if it has one."""
    values: dict[str, object] = {}
    for step in workflow.steps:
        tag, _, large, *needs = step.args
        values[step.name] = make_result(tag, large, tuple(values[need.step] for need in needs))
    return values
