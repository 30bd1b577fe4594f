"""How often load tests name a planted bottleneck, and find a known capacity, for Measurements."""

from __future__ import annotations

import argparse
import os
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from mpreg_lab import LoadResult

from .machine import describe_machine
from .plants import Plant, real_capacities, real_causes, simulated_capacities, simulated_causes
from .sections import replace_section

PAGE = Path(__file__).parents[1] / "docs/reference/measurements.md"
RIGHT, UNKNOWN, WRONG = MARKS = "right", "cannot tell", "wrong"
TOLERANCE = 0.1
LEAST_RIGHT = 0.9
PARTS = {
    "simulated-causes": simulated_causes,
    "real-causes": real_causes,
    "simulated-capacities": simulated_capacities,
    "real-capacities": real_capacities,
}


class Outcome(NamedTuple):
    """What the test of a plant has said."""

    part: str
    name: str
    mark: str
    said: str


def judged(plant: Plant, load: LoadResult) -> tuple[str, str]:
    """Return the mark of a result, and what it says. Naming only one of two causes is not right."""
    if plant.capacity is not None:
        if load.capacity is None:
            return UNKNOWN if plant.capacity else RIGHT, "no capacity"
        is_near = abs(load.capacity - plant.capacity) <= TOLERANCE * plant.capacity
        return RIGHT if is_near else WRONG, f"{load.capacity:g} of {plant.capacity:.3g} per second"
    found = () if load.bottleneck is None else (load.bottleneck, *load.bottleneck.others)
    named = {
        " ".join([each.cause, *(each.nodes if each.cause == "node" else filter(None, [each.step]))])
        for each in found
        if each.cause not in ("none", "generator")
    }
    mark = WRONG if named - {*plant.causes, *plant.also_true} else RIGHT if named >= set(plant.causes) else UNKNOWN
    return mark, ", ".join(sorted(named)) or "no cause"


def outcomes_of(part: str, seed: int, word: str = "") -> Iterator[Outcome]:
    """Run the plants of a part that have a word in their name, and print a line for each."""
    for plant in (each for each in PARTS[part](seed) if word in each.name):
        began_s = time.monotonic()
        mark, said = judged(plant, load := plant.run())
        print(f"{mark:12}{plant.name:44}{said:32}{time.monotonic() - began_s:5.1f} s", flush=True)
        if mark != RIGHT:
            print(f"{'':12}seed {seed}: {load.finding}", flush=True)
        yield Outcome(part, plant.name, mark, said)


def misses(outcomes: Iterable[Outcome]) -> Iterator[str]:
    """Yield the aims that were not met."""
    outcomes = list(outcomes)
    yield from (f"wrong: {each.name}: {each.said}" for each in outcomes if each.mark == WRONG)
    marks = [each.mark for each in outcomes if each.part.endswith("causes")]
    if marks.count(RIGHT) < LEAST_RIGHT * len(marks):
        yield f"only {marks.count(RIGHT)} of {len(marks)} causes are named"


def lines_of(outcomes: list[Outcome], seeds: list[int]) -> Iterator[str]:
    """Yield the lines of the section."""
    yield f"Machine: {describe_machine()}. Seeds: {', '.join(map(str, seeds))}.\n"
    yield f"| plants | {' | '.join(MARKS)} |"
    yield "| --- | ---: | ---: | ---: |"
    for part in dict.fromkeys(each.part for each in outcomes):
        counts = Counter(each.mark for each in outcomes if each.part == part)
        yield f"| {part.replace('-', ' ')} | {' | '.join(str(counts[mark]) for mark in MARKS)} |"
    for mark in (UNKNOWN, WRONG):
        if names := dict.fromkeys(each.name for each in outcomes if each.mark == mark):
            yield f"\n{mark.capitalize()}: {'; '.join(names)}."


def main() -> int:
    """Run the plants, and write the page if that were all. Return 1 if an aim was missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.bottlenecks", description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1])
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS))
    parser.add_argument("--named", default="", help="only the plants with this text in their name")
    options = parser.parse_args()
    os.environ.update(MPREG_STORE="", MPREG_PREPARE="off")
    outcomes = [
        each for part in options.parts for seed in options.seeds for each in outcomes_of(part, seed, options.named)
    ]
    if not outcomes:
        parser.error(f"no plant has {options.named!r} in its name")
    text, missed = "\n".join(lines_of(outcomes, options.seeds)), list(misses(outcomes))
    print("", text, *missed, sep="\n")
    if set(options.parts) == PARTS.keys() and not options.named:
        replace_section(PAGE, "bottlenecks", text)
        print("docs/reference/measurements.md is written")
    return 1 if missed else 0


if __name__ == "__main__":
    raise SystemExit(main())
