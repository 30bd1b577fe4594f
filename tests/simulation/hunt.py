"""Searches for scenarios that violate a guarantee: `python -m tests.simulation.hunt`.

--seeds 20000              tests new seeds on all processors, and prints those that failed
--seed 123                 prints the history of one seed
--seed 123 --shrink        keeps only the thresholds, faults and instructions that cause the violation
--seed 123 --frames        prints every message as well
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import random
import re
import sys
import time
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import replace
from itertools import islice

from tests.simulation.history import History, simulate
from tests.simulation.scenario import Scenario, draw_scenario
from tests.thresholds import drawing

_CHUNK = 10
_PROGRESS_S = 10.0


def broken_by(seed: int) -> tuple[int, list[str]]:
    """Return a seed and the guarantees that its history violates."""
    return seed, simulate(draw_scenario(seed)).broken


def hunt(seeds: Iterable[int], processes: int) -> dict[int, list[str]]:
    """Return the seeds that violate guarantees, and print each when it is found."""
    failed: dict[int, list[str]] = {}
    began_s = printed_s = time.monotonic()
    with ExitStack() as cleanup:
        if processes == 1:
            found: Iterable[tuple[int, list[str]]] = map(broken_by, seeds)
        else:
            pool = cleanup.enter_context(multiprocessing.get_context("spawn").Pool(processes))
            found = pool.imap_unordered(broken_by, seeds, _CHUNK)
        for count, (seed, broken) in enumerate(found, 1):
            if broken:
                failed[seed] = broken
                print(f"seed {seed}: {broken[0]:.300}", flush=True)
            now_s = time.monotonic()
            if now_s - printed_s > _PROGRESS_S:
                printed_s = now_s
                print(f"... {count} seeds, {count / (now_s - began_s):.1f} a second, {len(failed)} failed", flush=True)
    return failed


def shrink(scenario: Scenario) -> Scenario:
    """Remove thresholds, faults and other parts, as long as the same guarantee is still violated (delta debugging)."""
    kind = _kind(simulate(scenario))

    def fails(thresholds: drawing.Thresholds) -> bool:
        return _kind(simulate(replace(scenario, thresholds=thresholds))) == kind

    scenario = replace(scenario, thresholds=drawing.needed(scenario.thresholds, fails))
    pieces = 2
    while scenario.faults:
        size = max(1, len(scenario.faults) // pieces)
        for start in range(0, len(scenario.faults), size):
            smaller = scenario.without_faults(start, start + size)
            if _kind(simulate(smaller)) == kind:
                scenario, pieces = smaller, max(2, pieces - 1)
                break
        else:
            if size == 1:
                break
            pieces *= 2
    needed = 0
    while (smaller := next(islice(scenario.smaller(), needed, None), None)) is not None:
        if _kind(simulate(smaller)) == kind:
            scenario = smaller
        else:
            needed += 1
    return scenario


def _kind(history: History) -> str:
    """The first violated guarantee, without names and numbers."""
    return re.sub(r"['\"(\[{].*|\b\w*\d\w*\b", "", history.broken[0]) if history.broken else ""


def main() -> int:
    """Return 1 if a seed failed, otherwise 0."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, help="show the history of one seed")
    parser.add_argument("--shrink", action="store_true", help="leave out the parts that make no difference")
    parser.add_argument("--frames", action="store_true", help="show every message")
    parser.add_argument("--thresholds", type=json.loads, help="for one seed: these in place of the drawn ones, as JSON")
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, help="the first of the seeds; by default a random one")
    parser.add_argument("--processes", type=int, default=os.cpu_count() or 1)
    options = parser.parse_args()
    if options.seed is not None:
        scenario = draw_scenario(options.seed)
        if options.thresholds is not None:
            scenario = replace(scenario, thresholds=options.thresholds)
        history = simulate(shrink(scenario) if options.shrink else scenario, frames=options.frames)
        print(history)
        return bool(history.broken)
    first = random.randrange(10**9) if options.first is None else options.first
    print(f"seeds {first} to {first + options.seeds - 1}", flush=True)
    failed = hunt(range(first, first + options.seeds), options.processes)
    if failed:
        print(f"\n{len(failed)} of {options.seeds} seeds failed: {' '.join(map(str, sorted(failed)))}")
        print(f"The history of one: python -m tests.simulation.hunt --seed {min(failed)}")
    else:
        print(f"{options.seeds} seeds, no broken promise")
    return bool(failed)


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":
        # Sets of names are iterated in the order of their hashes, which otherwise differ between processes.
        os.execve(
            sys.executable,
            [sys.executable, "-m", "tests.simulation.hunt", *sys.argv[1:]],
            {**os.environ, "PYTHONHASHSEED": "0"},
        )
    sys.exit(main())
