"""Time everyday jobs with a loop, Pool, joblib, Dask and mpreg_lab: `make bench ONLY=everyday`."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import Any

import psutil

from benchmarks.everyday.jobs import JOBS, KEEPING
from benchmarks.everyday.page import check, tables, write
from benchmarks.everyday.tools import DASK, LOOP, TOOLS
from benchmarks.machine import describe_machine

ROOT = Path(__file__).parents[2]
MOST_S = 600


class Runner:
    """A new process with one tool, which runs a job when it is asked to. See `jobs.main`."""

    def __init__(self, tool: str, scale: float, cleanup: ExitStack) -> None:
        environment = os.environ | {"PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-m", "benchmarks.everyday.jobs", tool, str(scale)]
        self._tool = tool
        self._errors = cleanup.enter_context(tempfile.TemporaryFile("w+"))  # noqa: SIM115
        self._process = subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._errors, text=True
        )
        cleanup.enter_context(self._process)  # The end of its input ends it.
        self._answer()

    def run(self, job: str) -> Any:
        """See `jobs.measure`."""
        print(job, file=self._process.stdin, flush=True)
        return self._answer()

    def _answer(self) -> Any:
        assert self._process.stdout is not None
        watchdog = threading.Timer(MOST_S, self._process.kill)
        watchdog.start()
        try:
            line = self._process.stdout.readline()
        finally:
            watchdog.cancel()
        if not line:
            self._errors.seek(0)
            raise SystemExit(f"{self._tool} has failed:\n{self._errors.read()[-4000:]}")
        return json.loads(line)


def measure(tools: Sequence[str], scale: float) -> dict[str, dict[str, Any]]:
    """Return what `jobs.measure` gives for each tool and job.

    The tools take turns at each job, because the speed of a virtual machine can halve within a minute.
    Dask runs afterwards, because its cluster also uses the processors while it is idle.
    """
    measured: dict[str, dict[str, Any]] = {tool: {} for tool in tools}
    for group in ([tool for tool in tools if tool != DASK], [tool for tool in tools if tool == DASK]):
        with ExitStack() as cleanup:
            runners = {tool: Runner(tool, scale, cleanup) for tool in group}
            for job, tool in product(JOBS | KEEPING, group):
                if (figures := runners[tool].run(job)) is not None:
                    measured[tool][job] = figures
    return measured


def main() -> None:
    """Only a measurement of all tools at the full size writes the page."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.everyday", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the number of items")
    parser.add_argument("--only", nargs="+", choices=TOOLS, help="only these tools, and the loop")
    options = parser.parse_args()
    if options.rounds < 1 or options.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    tools = [name for name in TOOLS if name in (LOOP, *(options.only or TOOLS))]
    footer = f"Machine: {describe_machine()}"
    footer += f"{', busy with other work' if psutil.cpu_percent(1) > 20 else ''}. "
    footer += "One round." if options.rounds == 1 else f"Medians of {options.rounds} rounds."

    rounds = []
    for number in range(options.rounds):
        print(f"round {number + 1}", file=sys.stderr, flush=True)
        measured = measure(tools, options.scale)
        check(measured)
        rounds.append(measured)
    text = f"{tables(rounds)}\n\n{footer}"
    print(text if options.scale == 1 else f"{text} Scale: {options.scale:g}.")
    if options.scale == 1 and not options.only:
        write(rounds, footer, ROOT)


if __name__ == "__main__":
    main()
