"""Time loops with random traits beside a plain loop and joblib. Fixed jobs would hide what an ordinary change costs."""

from __future__ import annotations

import random
import statistics
import sys
import time
import timeit
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from joblib import Parallel, delayed

from mpreg_lab import LocalCluster, parallel_map

_WORK_S = (0.0002, 0.001, 0.005)
NEAR = 1.25


class Timed(NamedTuple):
    """The seconds of one loop. `shared_s` is with `share_values=True` if its function binds a large value."""

    traits: str
    loop_s: float
    joblib_s: float
    default_s: float
    shared_s: float


def measure(count: int, seed: int, loop_s: float) -> list[Timed]:
    """Draw loops that take `loop_s` without workers, and time each once with each tool."""
    notebook = vars(sys.modules["__main__"])
    file = Path(__file__).with_name("traits.py")
    exec(compile(file.read_text(encoding="utf-8"), file, "exec", dont_inherit=True), notebook)  # noqa: S102
    turns_per_s = 100_000 / min(timeit.repeat(partial(notebook["compute"], 100_000), number=1))
    draw = random.Random(seed)
    found = []
    with LocalCluster(2, processes=True, slots=1):
        # All workers import the libraries before a clock counts.
        _time(notebook, ["partial with a table", "array", "pydantic", "none"], round(turns_per_s * loop_s / 4), 8)
        for _ in range(count):
            traits = [draw.choice(list(notebook[table])) for table in ("FUNCTIONS", "ITEMS", "RESULTS", "HABITS")]
            work_s = draw.choice(_WORK_S)
            seconds = _time(notebook, traits, round(work_s * turns_per_s), round(loop_s / work_s))
            found.append(Timed(f"{', '.join(traits)}, {work_s * 1000:g} ms", *seconds))
            print(found[-1].traits, *[f"{each:.2f}" for each in seconds], file=sys.stderr)
    return found


def _time(notebook: dict[str, Any], traits: list[str], turns: int, count: int) -> list[float]:
    function = notebook["function_for"](*traits, turns)
    items = list(map(notebook["ITEMS"][traits[1]][0], range(count)))
    number_of = notebook["RESULTS"][traits[2]][1]

    def seconds(tool: Callable[..., Any]) -> float:
        began_s = time.perf_counter()
        results = list(tool(function, items))
        ended_s = time.perf_counter()
        if list(map(number_of, results)) != list(range(count)):
            raise SystemExit(f"wrong results for {traits} with {tool}")
        return ended_s - began_s

    found = [seconds(map), seconds(_with_joblib), seconds(parallel_map)]
    if traits[0] in notebook["BIND_MUCH"]:
        return [*found, seconds(partial(parallel_map, share_values=True))]
    return [*found, found[-1]]


def _with_joblib(function: Callable[[Any], Any], items: list[Any]) -> Any:
    return Parallel(2)(map(delayed(function), items))


def table(loops: list[Timed]) -> str:
    """Return the summary as Markdown."""
    lines = [
        f"| {len(loops)} drawn loops | median ÷ joblib | worst ÷ joblib | within {NEAR} of joblib | beat the loop |",
        "| --- | ---: | ---: | ---: | ---: |",
    ]
    for title, field in (("default options", "default_s"), ("`share_values=True` for large bound values", "shared_s")):
        ratios = [getattr(loop, field) / loop.joblib_s for loop in loops]
        near = sum(ratio <= NEAR for ratio in ratios)
        faster = sum(getattr(loop, field) < loop.loop_s for loop in loops)
        lines.append(f"| {title} | {statistics.median(ratios):.2f} | {max(ratios):.2f} | {near} | {faster} |")
    return "\n".join(lines)
