"""Count how often a function really starts, in any process: each start appends a line to a file."""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

from tests.support.waiting import until

__all__ = ["PATIENCE_S", "Hanging", "Ledger", "first_hangs", "until"]

PATIENCE_S = 30.0


class Ledger:
    """A file with one line per start. `start` is sent to other processes as code."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.gate = path.with_suffix(".gate")
        name = str(path)

        def start() -> int:
            """Record a start and return its number, counting from 1."""
            file = os.open(name, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            os.write(file, f"{os.getpid()}\n".encode())
            os.close(file)
            with Path(name).open() as lines:
                return len(lines.readlines())

        self.start = start

    @property
    def starts(self) -> int:
        return len(self.pids)

    @property
    def pids(self) -> list[int]:
        return [int(line) for line in self._path.read_text().split()] if self._path.exists() else []


def first_hangs(ledger: Ledger) -> Callable[[], int]:
    """Return a function whose first call hangs until the gate is opened. It returns the number of its start."""
    start, gate = ledger.start, str(ledger.gate)

    def work() -> int:
        number = start()
        while number == 1 and not Path(gate).exists():
            time.sleep(0.01)
        return number

    return work


class Hanging:
    """`hang` is an async function that only ends when it is cancelled. Use it with nodes in this process."""

    def __init__(self) -> None:
        self.begun, self.cancelled = threading.Event(), threading.Event()

        async def hang() -> None:
            self.begun.set()
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                self.cancelled.set()

        self.hang = hang
