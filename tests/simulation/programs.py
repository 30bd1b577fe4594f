"""Programs are drawn from a seed. Each is a list of things that a client does with futures, `map` and runs that grow.

Instructions name futures by their tags, and ignore a tag that has no future. So any part of a program can run.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import Literal


@dataclass(frozen=True)
class Work:
    """What a call does.

    Attributes:
        tag: Identifies the call in a history.
        large: Whether the result stays on its node until it is fetched.
        shares: Whether it has the large argument that all calls of the program share.
    """

    tag: str
    takes_s: float = 0.0
    fails: bool = False
    large: bool = False
    shares: bool = False


@dataclass(frozen=True)
class Submit:
    """Create a future.

    Attributes:
        inputs: The futures in its arguments.
        passed: Whether these are arguments of their own, keyword arguments, or parts of one argument.
        function: The name of a registered function. None: a callable is sent.
        callback: Whether the future gets a done callback.
    """

    work: Work
    inputs: tuple[str, ...] = ()
    passed: Literal["positional", "keyword", "nested"] = "positional"
    function: str | None = None
    callback: bool = False


@dataclass(frozen=True)
class Pause:
    seconds: float


@dataclass(frozen=True)
class Use:
    """Do something with a future."""

    action: Literal["read", "cancel", "delete"]
    tag: str


@dataclass(frozen=True)
class Map:
    """Call `map`, take some of the results, and drop the iterator.

    Attributes:
        inputs: The futures in the arguments of each call.
        pause_s: The time before each result is taken.
        chunksize: The size of its batches. 1: it follows from the durations.
    """

    works: tuple[Work, ...]
    inputs: tuple[str, ...]
    function: str | None
    takes: int
    pause_s: float
    chunksize: int = 1


@dataclass(frozen=True)
class Flow:
    """Start a workflow: `first` uses futures through `ref()`, then `members` use its result, and `last` uses theirs.

    Attributes:
        grows: Whether the members are a fan-out over the result of `first`, or ordinary steps.
        cancel_after_s: The time until the run is cancelled. None means never.
    """

    first: Work
    members: tuple[Work, ...]
    last: Work
    inputs: tuple[str, ...]
    grows: bool
    retries: int
    cancel_after_s: float | None


@dataclass(frozen=True)
class Block:
    """The `with` block of an open run.

    Attributes:
        raises: Whether it ends with an exception, which cancels its steps.
    """

    instructions: tuple[Instruction, ...]
    raises: bool


Instruction = Submit | Pause | Use | Map | Flow | Block


@dataclass(frozen=True)
class Program:
    """What a client does. At the end, it reads all futures and runs that it still has.

    Attributes:
        entry: The node that the client connects to. None uses the cluster object.
    """

    name: str
    instructions: tuple[Instruction, ...]
    begin_s: float = 0.0
    entry: str | None = None

    def shorter(self) -> Iterator[Program]:
        """Yield the programs that have one instruction less."""
        return (replace(self, instructions=fewer) for fewer in _without_one(self.instructions))


def _without_one(instructions: tuple[Instruction, ...]) -> Iterator[tuple[Instruction, ...]]:
    for position, instruction in enumerate(instructions):
        before, after = instructions[:position], instructions[position + 1 :]
        yield before + after
        if isinstance(instruction, Block):
            for fewer in _without_one(instruction.instructions):
                yield (*before, replace(instruction, instructions=fewer), *after)


def draw_program(chance: random.Random, name: str, nodes: Sequence[str]) -> Program:
    """Return a program whose tags start with its name."""
    instructions = _Author(chance, name).instructions(chance.choice((4, 10, 20)), in_block=False)
    entry = chance.choice(nodes) if chance.random() < 0.3 else None
    return Program(name, instructions, chance.uniform(0.0, 2.0), entry)


class _Author:
    """Draws the instructions of one program."""

    def __init__(self, chance: random.Random, name: str) -> None:
        self._chance = chance
        self._tags = (f"{name}.{number}" for number in count())
        self._futures: list[str] = []
        self._typical_s = chance.choice((0.0, 0.02, 0.4))
        self._large = chance.choice((0.1, 0.6))
        self._fails = chance.choice((0.0, 0.05, 0.15))

    def instructions(self, length: int, *, in_block: bool) -> tuple[Instruction, ...]:
        kinds = (self._submit, self._pause, self._use, self._map, self._flow, self._block)
        weights = (45, 15, 22, 6, 7, 0 if in_block else 6)
        return tuple(kind() for kind in self._chance.choices(kinds, weights, k=length))

    def _work(self) -> Work:
        draw = self._chance.random
        takes_s = round(2 * self._typical_s * draw() ** 2, 4)
        return Work(next(self._tags), takes_s, draw() < self._fails, draw() < self._large, draw() < 0.2)

    def _inputs(self, *counts: int) -> tuple[str, ...]:
        # Recent futures make chains. The same one may occur twice.
        pool = self._futures[-2:] if self._chance.random() < 0.5 else self._futures
        return tuple(self._chance.choices(pool, k=self._chance.choice(counts))) if pool else ()

    def _function(self) -> str | None:
        return self._chance.choice((None, "compute", "compute", "compute_async"))

    def _submit(self) -> Submit:
        work, inputs = self._work(), self._inputs(0, 1, 1, 1, 2, 3)
        self._futures.append(work.tag)
        passed = self._chance.choice(("positional", "positional", "keyword", "nested"))
        return Submit(work, inputs, passed, self._function(), self._chance.random() < 0.3)  # type: ignore[arg-type]

    def _pause(self) -> Pause:
        return Pause(round(self._chance.choice((0.005, 0.05, 1.0)) * self._chance.random(), 4))

    def _use(self) -> Instruction:
        if not self._futures:
            return self._submit()
        (tag,) = self._inputs(1)
        action = self._chance.choice(("read", "read", "cancel", "delete", "delete"))
        if action == "delete":
            self._futures.remove(tag)
        return Use(action, tag)  # type: ignore[arg-type]

    def _map(self) -> Map:
        chance = self._chance
        works = self._works(chance.choice((0, 1, 3, 6, 40, 40)))
        takes = chance.randint(0, len(works)) if chance.random() < 0.3 else len(works) + 1
        pause_s = chance.choice((0.0, 0.0, 0.1 if len(works) < 10 else 0.01))
        return Map(works, self._inputs(0, 0, 1), self._function(), takes, pause_s, chance.choice((1, 1, 4, 25)))

    def _works(self, number: int) -> tuple[Work, ...]:
        """Of many calls, most are brief and plain, so that they form batches."""
        share = 1.0 if number < 10 else self._chance.choice((0.0, 0.1))
        return tuple(self._work() if self._chance.random() < share else Work(next(self._tags)) for _ in range(number))

    def _flow(self) -> Flow:
        chance = self._chance
        return Flow(
            first=self._work(),
            members=self._works(chance.choice((0, 1, 2, 4, 4, 30))),
            last=self._work(),
            inputs=self._inputs(0, 1, 2),
            grows=chance.random() < 0.6,
            retries=chance.choice((0, 0, 2)),
            cancel_after_s=round(chance.expovariate(10.0), 4) if chance.random() < 0.2 else None,
        )

    def _block(self) -> Block:
        return Block(self.instructions(self._chance.choice((0, 3, 8)), in_block=True), self._chance.random() < 0.2)
