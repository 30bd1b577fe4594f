"""Calls over a websocket, beside a bare websocket and an MPREG server. It writes the figures into Measurements.

    python -m benchmarks.socket_calls [URL]

The URL is that of an MPREG server that you have started on this machine. Without it, the table has no such row.
"""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import socket
import statistics
import subprocess
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from websockets.asyncio.client import connect

from mpreg_lab import AsyncClient, Client, LocalCluster

from .machine import describe_machine
from .sections import replace_section

PAGE = Path(__file__).parents[1] / "docs/reference/measurements.md"
CALLS = 1000
ROUNDS = 5
THREADS = 8
_LARGE = "x" * 1_000_000
_BARE_SERVER = """
import asyncio, sys
from websockets.asyncio.server import serve

async def answer(connection):
    async for frame in connection:
        await connection.send(frame)

async def main():
    server = await serve(answer, "127.0.0.1", int(sys.argv[-1]), compression=None, max_size=None)
    await server.serve_forever()

asyncio.run(main())
"""

Echo = Callable[[Any], Awaitable[Any]]


class Figures(NamedTuple):
    """The median milliseconds of one call at a time, and the calls per second with all of them in flight."""

    alone_ms: float
    per_s: float


@contextmanager
def server(command: Sequence[str], token: str = "") -> Iterator[str]:
    """Start a program whose last argument is a port, and yield its address once it listens."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = free.getsockname()
    arguments = [sys.executable, *command, str(address[1])]
    quiet = subprocess.DEVNULL
    with subprocess.Popen(arguments, env=os.environ | {"MPREG_TOKEN": token}, stdout=quiet, stderr=quiet) as process:
        try:
            while True:
                try:
                    socket.create_connection(address).close()
                    break
                except ConnectionRefusedError:
                    if process.poll() is not None:
                        raise
                    time.sleep(0.05)
            yield f"ws://127.0.0.1:{address[1]}"
        finally:
            process.terminate()


@asynccontextmanager
async def frames(url: str, write: Callable[[Any], str], read: Callable[[str | bytes], Any]) -> AsyncIterator[Echo]:
    """Use a server that answers in order, with the least that a client can do."""

    async def receive() -> None:
        async for frame in connection:
            waiting.popleft().set_result(read(frame))

    async def echo(value: Any) -> Any:
        answered = asyncio.get_running_loop().create_future()
        waiting.append(answered)
        await connection.send(write(value))
        return await answered

    waiting: deque[asyncio.Future[Any]] = deque()
    async with connect(url, proxy=None, compression=None, max_size=None) as connection:
        receiving = asyncio.create_task(receive())
        yield echo
    await receiving


def _rpc(value: Any) -> str:
    return json.dumps({"role": "rpc", "u": "1", "cmds": [{"name": "|echo", "fun": "echo", "args": [value]}]})


async def measure(echo: Echo, values: Sequence[Any]) -> Figures:
    each_s = []
    for value in values:
        began_s = time.perf_counter()
        await echo(value)
        each_s.append(time.perf_counter() - began_s)
    began_s = time.perf_counter()
    answers = await asyncio.gather(*map(echo, values))
    rate = len(values) / (time.perf_counter() - began_s)
    assert answers == list(values)
    return Figures(statistics.median(each_s) * 1e3, rate)


def measure_blocking(echo: Callable[[Any], Any], values: Sequence[Any]) -> Figures:
    """Like `measure`. A few threads make the calls that are in flight."""
    each_s = []
    for value in values:
        began_s = time.perf_counter()
        echo(value)
        each_s.append(time.perf_counter() - began_s)
    with ThreadPoolExecutor(THREADS) as pool:
        began_s = time.perf_counter()
        answers = list(pool.map(echo, values))
        rate = len(values) / (time.perf_counter() - began_s)
    assert answers == list(values)
    return Figures(statistics.median(each_s) * 1e3, rate)


async def table(calls: int = CALLS, rounds: int = ROUNDS, mpreg_url: str | None = None) -> str:
    """Let all ways take turns, and return the medians as Markdown."""
    token = secrets.token_hex(16)
    async with AsyncExitStack() as stack:
        bare_url = stack.enter_context(server(["-c", _BARE_SERVER]))
        url = stack.enter_context(server(["-m", "mpreg_lab", "node", "--resources", "gpu", "--port"], token))
        cluster = stack.enter_context(LocalCluster(3, transport="ws"))
        client = await stack.enter_async_context(AsyncClient(url, token=token))
        of_cluster = await stack.enter_async_context(AsyncClient(next(iter(cluster.nodes.values())).url))
        blocking = stack.enter_context(Client(url, token=token))

        echoes = {"a bare websocket": await stack.enter_async_context(frames(bare_url, json.dumps, json.loads))}
        if mpreg_url is not None:
            mpreg = frames(mpreg_url, _rpc, lambda frame: json.loads(frame)["r"]["|echo"])
            echoes["an MPREG server"] = await stack.enter_async_context(mpreg)
        echoes["`AsyncClient.call`"] = partial(client.call, "echo")

        numbers, texts = range(calls), [_LARGE] * max(1, calls // 20)
        ways: dict[str, Callable[[], Awaitable[Figures]]] = {
            name: partial(measure, echo, numbers) for name, echo in echoes.items()
        }
        ways["with a resource"] = partial(measure, partial(client.options(resources="gpu").call, "echo"), numbers)
        ways["on three nodes in the client's process"] = partial(measure, partial(of_cluster.call, "echo"), numbers)
        for name, caller in {
            "`Client.call`": blocking,
            "the same with a resource": blocking.options(resources="gpu"),
        }.items():
            ways[name] = partial(asyncio.to_thread, measure_blocking, partial(caller.call, "echo"), numbers)
        ways |= {f"1 MB: {name}": partial(measure, echo, texts) for name, echo in echoes.items()}
        found = [{name: await way() for name, way in ways.items()} for _ in range(rounds)]

    lines = ["|  | one at a time, ms | in flight, per second |", "| --- | ---: | ---: |"]
    for name in ways:
        alone_ms, rate = (statistics.median(each[name][column] for each in found) for column in (0, 1))
        lines.append(f"| {name} | {alone_ms:.2f} | {rate:,.0f} |")
    return "\n".join(lines)


if __name__ == "__main__":
    text = asyncio.run(table(mpreg_url=sys.argv[1] if len(sys.argv) > 1 else None))
    print(text)
    replace_section(PAGE, "socket_calls", f"Machine: {describe_machine()}. Rounds: {ROUNDS}.\n\n{text}")
