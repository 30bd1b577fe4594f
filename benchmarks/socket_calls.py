"""The cost of a call over a websocket, beside a bare websocket. It writes the figures into Measurements."""

from __future__ import annotations

import asyncio
import statistics
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from websockets.asyncio.client import connect
from websockets.asyncio.server import Server, ServerConnection, serve

from mpreg_lab import AsyncClient, LocalCluster
from mpreg_lab.support.loop_thread import LoopThread

from .machine import describe_machine
from .sections import replace_section

PAGE = Path(__file__).parents[1] / "docs/reference/measurements.md"
CALLS = 1000
ROUNDS = 5

Echo = Callable[[int], Awaitable[int]]


@asynccontextmanager
async def ours() -> AsyncIterator[Echo]:
    """Call `echo` on three nodes in this process."""
    with LocalCluster(3, transport="ws") as cluster:
        async with AsyncClient(next(iter(cluster.nodes.values())).url) as client:
            yield lambda number: client.call("echo", number)


@asynccontextmanager
async def bare() -> AsyncIterator[Echo]:
    """Send frames to a server that returns them. Like a cluster, it has a thread in this process."""

    async def answer(connection: ServerConnection) -> None:
        async for frame in connection:
            await connection.send(frame)

    async def listen() -> Server:
        return await serve(answer, "127.0.0.1", 0, compression=None)

    async def read() -> None:
        async for frame in connection:
            waiting.popleft().set_result(int(frame))

    async def echo(number: int) -> int:
        answered: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        waiting.append(answered)
        await connection.send(str(number))
        return await answered

    waiting: deque[asyncio.Future[int]] = deque()
    thread = LoopThread("bare websocket")
    server = thread.call(listen())
    try:
        async with connect(f"ws://127.0.0.1:{next(iter(server.sockets)).getsockname()[1]}", proxy=None) as connection:
            reading = asyncio.create_task(read())
            yield echo
        await reading
    finally:
        thread.call_soon(server.close)
        thread.call(server.wait_closed())
        thread.stop()


async def measure(echo: Echo, calls: int = CALLS) -> tuple[float, float]:
    """Return the median milliseconds of one call at a time, and the calls per second with all of them in flight."""
    each_s = []
    for number in range(calls):
        began_s = time.perf_counter()
        await echo(number)
        each_s.append(time.perf_counter() - began_s)
    began_s = time.perf_counter()
    answers = await asyncio.gather(*map(echo, range(calls)))
    rate = calls / (time.perf_counter() - began_s)
    assert answers == list(range(calls))
    return statistics.median(each_s) * 1e3, rate


async def table(calls: int = CALLS, rounds: int = ROUNDS) -> str:
    """Let both take turns, and return the medians as Markdown."""
    async with bare() as frames, ours() as client:
        ways = {"a bare websocket": frames, "`AsyncClient.call`": client}
        found = [{name: await measure(echo, calls) for name, echo in ways.items()} for _ in range(rounds)]
    lines = [f"|  | one at a time, ms | {calls:,} in flight, per second |", "| --- | ---: | ---: |"]
    for name in ways:
        alone_ms, rate = (statistics.median(each[name][column] for each in found) for column in (0, 1))
        lines.append(f"| {name} | {alone_ms:.2f} | {rate:,.0f} |")
    return "\n".join(lines)


if __name__ == "__main__":
    text = asyncio.run(table())
    print(text)
    replace_section(PAGE, "socket_calls", f"Machine: {describe_machine()}. Rounds: {ROUNDS}.\n\n{text}")
