"""Measure latency and throughput relative to baselines.

Absolute times depend on the machine and its load. Each figure is therefore also a multiple of the time that any
implementation needs: a round trip to another thread, a round trip of a few bytes over a socket, or the same workflow
without a cluster. p99 is the time that 99 % of the calls do not exceed.
"""

from __future__ import annotations

import asyncio
import statistics
import threading
import time
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from typing import NamedTuple

from mpreg_lab import AsyncClient, InlineEngine, LocalCluster, Ref, Step, Workflow
from mpreg_lab.examples import Functions, offer


class Figure(NamedTuple):
    """The measurement of one operation.

    Attributes:
        times_us: All measured times in microseconds, per call or per step.
        each_us: The median of these times. For concurrent calls, the total time divided by their number.
        floor: The baseline.
        floor_us: The median time of the baseline.
    """

    what: str
    times_us: Sequence[float]
    each_us: float
    floor: str
    floor_us: float


# --- The functions that run on the nodes --------------------------------------------------------------------------


def add_one(number: int) -> int:
    """Do almost nothing, so that the overhead of the call is measured."""
    return number + 1


# --- The cluster and the workflow ---------------------------------------------------------------------------------

FUNCTIONS: Functions = {"worker": (add_one,)}


def nodes() -> dict[str, list[str]]:
    """Return the nodes and their resources, for `LocalCluster`. Each call goes from `front` to `back`."""
    return {"front": [], "back": ["worker"]}


def workflow(steps: int = 1000, *, chain: bool = True) -> Workflow:
    """Return a workflow in which each step depends on the previous one, or all steps are independent."""
    if not chain:
        return Workflow(Step(f"s{number}", "add_one", (number,), resources=["worker"]) for number in range(steps))
    first = Step("s0", "add_one", (0,), resources=["worker"])
    rest = [Step(f"s{n}", "add_one", (Ref(f"s{n - 1}"),), resources=["worker"]) for n in range(1, steps)]
    return Workflow((first, *rest))


# --- Floors -------------------------------------------------------------------------------------------------------


def thread_floor(calls: int) -> list[float]:
    """Measure round trips to another thread in microseconds."""
    questions: SimpleQueue[int | None] = SimpleQueue()
    answers: SimpleQueue[int] = SimpleQueue()

    def work() -> None:
        while (number := questions.get()) is not None:
            answers.put(add_one(number))

    thread = threading.Thread(target=work, daemon=True)
    thread.start()

    def ask() -> None:
        questions.put(1)
        answers.get()

    times = _each(ask, calls)
    questions.put(None)
    thread.join()
    return times


async def socket_floor(calls: int, size_bytes: int = 100) -> list[float]:
    """Measure round trips over a local socket in microseconds."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while received := await reader.read(65536):
            writer.write(received)
        writer.close()

    server = await asyncio.start_server(echo, "127.0.0.1", 0)
    async with server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        message, times = b"x" * size_bytes, []
        for _ in range(calls):
            began_s = time.perf_counter()
            writer.write(message)
            await reader.readexactly(size_bytes)
            times.append((time.perf_counter() - began_s) * 1e6)
        writer.close()
        await writer.wait_closed()
    return times


async def workflow_floor(whole: Workflow) -> float:
    """Measure the time per step of the same workflow without nodes, threads and messages, in microseconds."""
    engine = InlineEngine({"add_one": add_one})
    began_s = time.perf_counter()
    async for _ in engine.run(whole):
        pass
    return (time.perf_counter() - began_s) * 1e6 / len(whole.steps)


# --- Measuring ----------------------------------------------------------------------------------------------------


def measure(calls: int = 1000, rounds: int = 20) -> list[Figure]:
    """Run all measurements.

    Args:
        calls: The number of calls of each kind, and of steps per workflow.
        rounds: The number of runs of each workflow.
    """
    with LocalCluster(nodes()) as cluster:
        offer(cluster, FUNCTIONS)
        thread_us = statistics.median(thread_floor(calls))
        local = _each(lambda: cluster.call("add_one", 1), calls)
        socket_us = statistics.median(asyncio.run(socket_floor(calls)))
        one_by_one, together, together_s = asyncio.run(_over_websocket(cluster.url, calls))
        figures: list[Figure] = [
            _figure("a call in this process", local, "another thread and back", thread_us),
            _figure("a call over a websocket", one_by_one, "a socket and back", socket_us),
            Figure(f"{calls:,} such calls at once", together, together_s * 1e6 / calls, "a socket and back", socket_us),
        ]
        for order, chain in (("in a row", True), ("at once", False)):
            whole = workflow(calls, chain=chain)
            times = [time_us / calls for time_us in _each(lambda whole=whole: cluster.run(whole), rounds)]  # type: ignore[misc]
            floor_us = statistics.median(asyncio.run(workflow_floor(whole)) for _ in range(rounds))
            figures.append(_figure(f"a step of {calls:,} {order}", times, f"{order}, no cluster", floor_us))
    return figures


def table(figures: Sequence[Figure]) -> str:
    """Format the figures in lines of at most 80 characters."""
    lines = [f"{'microseconds':27} {'p50':>7} {'p90':>7} {'p99':>7} {'in 1 s':>8}  x floor"]
    for f in figures:
        percentiles = statistics.quantiles(f.times_us, n=100, method="inclusive")
        p50, p90, p99 = (percentiles[percent - 1] for percent in (50, 90, 99))
        per_s, ratio = 1e6 / f.each_us, f.each_us / f.floor_us
        lines.append(f"{f.what:27} {p50:7,.0f} {p90:7,.0f} {p99:7,.0f} {per_s:8,.0f} {ratio:8.1f}")
    lines += ["", "The baselines, p50:"]
    lines += dict.fromkeys(f"  {f.floor:25} {f.floor_us:7,.0f}" for f in figures)
    return "\n".join(lines)


async def _over_websocket(url: str, calls: int) -> tuple[list[float], list[float], float]:
    """Measure calls one after another, then concurrent calls and their total time."""
    async with AsyncClient(url) as client:

        async def ask() -> float:
            began_s = time.perf_counter()
            await client.call("add_one", 1)
            return (time.perf_counter() - began_s) * 1e6

        one_by_one = [await ask() for _ in range(calls)]
        began_s = time.perf_counter()
        together = await asyncio.gather(*(ask() for _ in range(calls)))
        return one_by_one, together, time.perf_counter() - began_s


def _each(act: Callable[[], object], times: int) -> list[float]:
    taken = []
    for _ in range(times):
        began_s = time.perf_counter()
        act()
        taken.append((time.perf_counter() - began_s) * 1e6)
    return taken


def _figure(what: str, times_us: Sequence[float], floor: str, floor_us: float) -> Figure:
    return Figure(what, times_us, statistics.median(times_us), floor, floor_us)


def main() -> None:
    """Run all measurements and print the table."""
    print(table(measure()))


if __name__ == "__main__":
    main()
