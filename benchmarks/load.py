"""The figures of `load_test` beside those of a plain asyncio script, and its memory, for Measurements."""

from __future__ import annotations

import argparse
import asyncio
import gc
import os
import statistics
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import psutil
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import AsyncClient, Client, LocalCluster, load_test
from mpreg_lab.load.plan import load_plan
from mpreg_lab.load.running import prepare, run_test
from mpreg_lab.notebook.display.load_display import LoadDisplay

from .machine import describe_machine
from .sections import replace_section

PAGE = Path(__file__).parents[1] / "docs/reference/measurements.md"
TOLERANCE = 0.1
LEAST_ECHO = 0.8
MOST_BYTES = 200


class Job(NamedTuple):
    """A function, and either its callers or its rate. The script always uses a websocket."""

    function: str
    callers: int | None = None
    rate: int | None = None
    is_in_memory: bool = False

    def __str__(self) -> str:
        level = f"{self.rate} per second" if self.rate else f"{self.callers} at once"
        return f"`{self.function}`, {level}" + ", in memory" * self.is_in_memory


class Figures(NamedTuple):
    """What a job has measured."""

    calls_per_s: float
    p50_s: float
    p95_s: float


JOBS = (
    *(Job("serve", callers) for callers in (1, 2, 8)),
    *(Job("serve", rate=rate) for rate in (20, 60)),
    *(Job("echo", callers, None, is_in_memory) for is_in_memory in (True, False) for callers in (1, 32)),
)


def serve(_: object) -> None:
    """Take one slot for 50 ms."""
    time.sleep(0.05)


async def by_script(url: str, job: Job, seconds: float) -> Figures:
    """Measure a job with the public client alone."""
    times_s: list[float] = []

    async def caller(call: Callable[[], Awaitable[Any]]) -> None:
        while (sent_s := time.perf_counter()) < began_s + seconds:
            await call()
            times_s.append(time.perf_counter() - sent_s)

    async def arrival(call: Callable[[], Awaitable[Any]], due_s: float) -> None:
        await asyncio.sleep(due_s - time.perf_counter())
        await call()
        times_s.append(time.perf_counter() - due_s)

    async with AsyncClient(url) as client:

        def call() -> Awaitable[Any]:
            return client.call(job.function, 1)

        await call()
        began_s = time.perf_counter()
        if job.rate:
            await asyncio.gather(*(arrival(call, began_s + n / job.rate) for n in range(round(job.rate * seconds))))
        else:
            await asyncio.gather(*(caller(call) for _ in range(job.callers or 0)))
        took_s = time.perf_counter() - began_s
    cuts = statistics.quantiles(times_s, n=100, method="inclusive")
    return Figures(len(times_s) / took_s, cuts[49], cuts[94])


def by_load_test(client: Client | LocalCluster, job: Job, seconds: float) -> Figures:
    """Measure a job while its view is drawn. No page receives it."""
    plan = load_plan(job.callers, job.rate, seconds, 0.1, 30, ())
    with capture_output():
        result = run_test(
            prepare(client, job.function, (1,), None, plan, (), ""), lambda test: LoadDisplay(test).finish
        )
    return Figures(*result.frame()[list(Figures._fields)].iloc[0])


def bytes_per_request(cluster: LocalCluster, few: int, many: int) -> float:
    """Return the growth of this process for each request between two numbers of requests, in one test."""
    sizes: list[int] = []

    def args(number: int) -> tuple[int]:
        if number in (few, many):
            gc.collect()
            sizes.append(psutil.Process().memory_info().rss)
        if number >= many:
            raise _EnoughError
        return (1,)

    try:
        load_test(cluster, "echo", args=args, callers=2, seconds=3600, warm_up=0)
    except _EnoughError:
        return (sizes[1] - sizes[0]) / (many - few)
    raise RuntimeError(f"an hour was not enough for {many:,} requests")


class _EnoughError(Exception):
    """Ends a test."""


def misses(figures: dict[Job, tuple[Figures, Figures]], grown_bytes: float) -> Iterator[str]:
    """Yield the aims that were not met."""
    for job, (script, ours) in figures.items():
        if job.function == "echo":
            if ours.calls_per_s < LEAST_ECHO * script.calls_per_s:
                yield f"{job}: less than {LEAST_ECHO} of the script's rate"
        elif any(abs(own / known - 1) > TOLERANCE for known, own in zip(script, ours, strict=True)):
            yield f"{job}: more than {TOLERANCE:.0%} from the script"
    if grown_bytes >= MOST_BYTES:
        yield f"a request takes {MOST_BYTES} bytes or more"


def lines_of(figures: dict[Job, tuple[Figures, Figures]], grown_bytes: float, rounds: int) -> Iterator[str]:
    """Yield the lines of the section."""
    yield f"Machine: {describe_machine()}. Rounds: {rounds}. Each cell has the script, then `load_test`.\n"
    yield "| load | per second | p50, ms | p95, ms |"
    yield "| --- | ---: | ---: | ---: |"
    for job, both in figures.items():
        columns = zip(*((each.calls_per_s, 1e3 * each.p50_s, 1e3 * each.p95_s) for each in both), strict=True)
        yield f"| {job} | " + " | ".join(f"{script:,.1f} / {ours:,.1f}" for script, ours in columns) + " |"
    yield f"\nMemory grows by {grown_bytes:.0f} bytes for each request."


def _medians(rounds: list[Figures]) -> Figures:
    return Figures(*map(statistics.median, zip(*rounds, strict=True)))


def main() -> int:
    """Measure, and write the page. Return 1 if an aim was missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.load", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3, help="for each job")
    parser.add_argument("--requests", type=int, default=200_000, help="for the memory, which counts from a tenth")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds < 0.2 or options.requests < 10:
        parser.error("it needs at least 1 round, 0.2 seconds and 10 requests")
    os.environ.update(MPREG_STORE="", MPREG_PREPARE="off")
    InteractiveShell.instance()
    figures = {}
    with LocalCluster(2, slots=1) as cluster, Client(cluster.url) as client:
        cluster.register(serve)
        for job in JOBS:
            script, ours = [], []
            for _ in range(options.rounds):
                script.append(asyncio.run(by_script(cluster.url, job, options.seconds)))
                ours.append(by_load_test(cluster if job.is_in_memory else client, job, options.seconds))
            figures[job] = _medians(script), _medians(ours)
        grown_bytes = bytes_per_request(cluster, options.requests // 10, options.requests)
    text = "\n".join(lines_of(figures, grown_bytes, options.rounds))
    missed = list(misses(figures, grown_bytes))
    print(text, *missed, sep="\n")
    replace_section(PAGE, "load", text)
    print("docs/reference/measurements.md is written")
    return 1 if missed else 0


if __name__ == "__main__":
    raise SystemExit(main())
