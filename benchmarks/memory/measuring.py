"""Measures the memory and the duration of a load, in all processes that take part. It needs Linux."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import NamedTuple

import psutil

from benchmarks.memory.loads import Size

ROOT = Path(__file__).parents[2]
MOST_S, MOST_MB = 240, 5400
"""A load that needs more is ended."""
_SAMPLE_S = 0.02
_LIST_S = 0.5
"""The interval at which new processes are found. That takes longer than a sample."""


class Figures(NamedTuple):
    """What a load has used.

    Attributes:
        value: Its result.
        idle_mb: The memory before it began. It is part of `peak_mb`.
    """

    value: float
    idle_mb: float
    peak_mb: float
    wall_s: float

    @property
    def added_mb(self) -> float:
        return self.peak_mb - self.idle_mb


class LoadError(Exception):
    """A load has failed, or has exceeded a limit."""


def measure(contender: str, load: str, size: Size) -> Figures:
    """Run a load in a new process, whose start and imports do not count.

    Raises:
        LoadError: If it does not return a result within the limits.
    """
    own, theirs = Pipe()
    with own, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, tempfile.TemporaryFile("w+") as log:
        settings = {"PYTHONPATH": str(ROOT), "TMPDIR": folder}
        with theirs:
            command = [sys.executable, "-m", "benchmarks.memory.worker", str(theirs.fileno())]
            worker = psutil.Popen(
                command, env=os.environ | settings, stdout=log, stderr=log, pass_fds=[theirs.fileno()]
            )
        family = _Family(worker)
        try:
            own.send((contender, load, size))
            figures = _observe(family, own)
            with suppress(psutil.TimeoutExpired, subprocess.TimeoutExpired):
                worker.wait(10)
        except EOFError, ConnectionError:
            log.seek(0)
            raise LoadError("failed: " + log.read().strip().rpartition("\n")[2][:200]) from None
        finally:
            family.end()
    return figures


def _observe(family: _Family, worker: Connection) -> Figures:
    until_s = time.monotonic() + MOST_S
    if not worker.poll(MOST_S):
        raise LoadError(f"did not start within {MOST_S} s")
    worker.recv()
    family.update()
    idle_mb = peak_mb = family.memory_mb()
    listed_s = time.monotonic()
    worker.send(None)
    ended = False
    while not ended:
        ended = worker.poll(_SAMPLE_S)
        if ended or time.monotonic() > listed_s + _LIST_S:
            family.update()
            listed_s = time.monotonic()
        peak_mb = max(peak_mb, family.memory_mb())
        if peak_mb > MOST_MB:
            raise LoadError(f"needs more than {MOST_MB:,} MB")
        if time.monotonic() > until_s:
            raise LoadError(f"takes longer than {MOST_S} s")
    value, wall_s = worker.recv()
    worker.send(None)
    return Figures(value, idle_mb, peak_mb, wall_s)


class _Family:
    """A process and all that it has started."""

    def __init__(self, first: psutil.Popen) -> None:
        self._first = first
        self._processes: set[psutil.Process] = {first}

    def update(self) -> None:
        with suppress(psutil.Error):
            self._processes.update(self._first.children(recursive=True))
        self._processes = {process for process in self._processes if process.is_running()}

    def memory_mb(self) -> float:
        """The anonymous memory, and each piece of shared memory once, even if no process has mapped it.

        The code of libraries is left out: the share of a process depends on what else runs on the machine.
        """
        private = mapped = 0
        files: dict[tuple[int, int], int] = {}
        for process in self._processes:
            with suppress(OSError, KeyError):  # It has ended.
                lines = Path(f"/proc/{process.pid}/smaps_rollup").read_text().splitlines()[1:]
                sizes = {name: 1024 * int(kib) for name, kib, _ in map(str.split, lines)}
                private, mapped = private + sizes["Pss_Anon:"], mapped + sizes["Pss_Shmem:"]
                for link in Path(f"/proc/{process.pid}/fd").iterdir():
                    with suppress(OSError):  # It was closed.
                        if str(link.readlink()).startswith(("/memfd:", "/dev/shm/")):
                            status = link.stat()
                            files[status.st_dev, status.st_ino] = 512 * status.st_blocks
        return (private + max(mapped, sum(files.values()))) / 1e6

    def end(self) -> None:
        self.update()
        for process in self._processes:
            with suppress(psutil.Error):
                process.kill()
        self._first.wait()
