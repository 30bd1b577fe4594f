"""A Dask cluster that behaves as if it were on other machines, for benchmarks and tests. It listens on loopback."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from mpreg_lab.support.loop_thread import LoopThread

HOST = "127.0.0.1"
_INHERITED = ("PATH", "PYTHONPATH", "LANG", "LD_LIBRARY_PATH", "SYSTEMROOT")


class Link:
    """A proxy in front of a port. All its connections share the bandwidth of each direction.

    Attributes:
        moved_bytes: What has passed to the cluster ("up") and from it ("down").
    """

    def __init__(self, port: int, round_trip_s: float, bytes_per_s: float) -> None:
        self.moved_bytes = {"up": 0, "down": 0}
        self._busy_until_s = {"up": 0.0, "down": 0.0}
        self._port = port
        self._round_trip_s = round_trip_s
        self._bytes_per_s = bytes_per_s
        self._is_stalled = False
        self._loop = LoopThread("link")
        self._server = self._loop.call(asyncio.start_server(self._serve, HOST, 0, limit=1 << 20))
        self.address = f"tcp://{HOST}:{self._server.sockets[0].getsockname()[1]}"

    @contextmanager
    def counting(self) -> Iterator[dict[str, int]]:
        """Yield a dict that gets the bytes of each direction at the end of the block."""
        before = dict(self.moved_bytes)
        moved: dict[str, int] = {}
        yield moved
        moved.update({direction: self.moved_bytes[direction] - count for direction, count in before.items()})

    @contextmanager
    def stalled(self) -> Iterator[None]:
        """Hold all bytes back, and keep the connections open."""
        self._is_stalled = True
        try:
            yield
        finally:
            self._is_stalled = False

    def close(self) -> None:
        self._loop.call_soon(self._server.close)
        self._loop.stop()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with ExitStack() as closing, suppress(OSError, asyncio.CancelledError):
            closing.callback(writer.close)
            await asyncio.sleep(self._round_trip_s)  # Opening a connection takes one.
            answers, questions = await asyncio.open_connection(HOST, self._port, limit=1 << 20)
            closing.callback(questions.close)
            await asyncio.gather(self._carry(reader, questions, "up"), self._carry(answers, writer, "down"))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: str) -> None:
        under_way = asyncio.Queue[tuple[float, bytes]]()
        arriving = asyncio.ensure_future(self._deliver(under_way, writer))
        with suppress(OSError):
            while data := await reader.read(1 << 20):
                self.moved_bytes[direction] += len(data)
                sent_s = max(time.monotonic(), self._busy_until_s[direction]) + len(data) / self._bytes_per_s
                self._busy_until_s[direction] = sent_s
                under_way.put_nowait((sent_s + self._round_trip_s / 2, data))
        under_way.put_nowait((0.0, b""))
        await arriving

    async def _deliver(self, under_way: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter) -> None:
        while True:
            due_s, data = await under_way.get()
            await asyncio.sleep(due_s - time.monotonic())
            while self._is_stalled:  # noqa: ASYNC110  # another thread sets it
                await asyncio.sleep(0.01)
            if not data or writer.is_closing():
                writer.close()
                return
            writer.write(data)


class RemoteWorkers(ExitStack):
    """The programs `dask scheduler` and `dask worker`, each with its own directory, home and environment.

    Attributes:
        link: The way to the scheduler for clients.
    """

    link: Link

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start_scheduler(self, round_trip_s: float, bytes_per_s: float) -> None:
        file = self.folder / "scheduler.json"
        self._start("scheduler", ["scheduler", "--port", "0", "--scheduler-file", str(file)], {})
        while not (file.exists() and file.read_text(encoding="utf-8").rstrip().endswith("}")):
            if self.processes["scheduler"].poll() is not None:
                raise RuntimeError((self.folder / "scheduler.log").read_text(encoding="utf-8"))
            time.sleep(0.05)
        self._address = json.loads(file.read_text(encoding="utf-8"))["address"]
        self.link = Link(int(self._address.rpartition(":")[2]), round_trip_s, bytes_per_s)
        self.callback(self.link.close)

    def start_worker(self, name: str, *options: str, **variables: str) -> None:
        """Start a worker with one thread, and do not wait for it."""
        common = ["--name", name, "--nthreads", "1", "--memory-limit", "2GB", "--no-nanny"]
        self._start(name, ["worker", self._address, *common, *options], variables)

    def _start(self, name: str, arguments: list[str], variables: Mapping[str, str]) -> None:
        folder = self.folder / name
        folder.mkdir()
        environment = {each: os.environ[each] for each in _INHERITED if each in os.environ}
        environment |= {"HOME": str(folder), "TMPDIR": str(folder), **variables}
        environment["DASK_DISTRIBUTED__WORKER__PROFILE__ENABLED"] = "False"
        loopback = ["--host", HOST, "--no-dashboard", "--dashboard-address", f"{HOST}:0"]
        with (self.folder / f"{name}.log").open("wb") as log:
            command = [sys.executable, "-m", "dask", *arguments, *loopback]
            process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)
        self.processes[name] = process
        self.callback(process.wait)
        self.callback(process.kill)
