"""Measure the cost of calls, steps and the start beside other projects, for `docs/reference/measurements.md`."""

from __future__ import annotations

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from benchmarks.machine import describe_machine
from benchmarks.speed.contenders import CONTENDERS
from benchmarks.speed.loads import LOADS
from benchmarks.speed.page import Results, write
from benchmarks.speed.worker import MARK, processes

ROOT = Path(__file__).parents[2]
BUILD = ROOT / "build" / "bench"
MOST_S = 150
"""A contender that needs longer for a round is ended, and left out of the next rounds."""


def environment(package: str) -> str:
    """Install a package into an environment of its own. Returns the environment's interpreter.

    Raises:
        subprocess.CalledProcessError: If it cannot be installed.
    """
    if not package:
        return sys.executable
    uv, python = [sys.executable, "-m", "uv"], BUILD / package / "bin" / "python"
    install = [*uv, "pip", "install", "--python", str(python), "--constraint", str(ROOT / "constraints.txt")]
    for command in (
        [*uv, "venv", "--allow-existing", "--python", sys.executable, str(BUILD / package)],
        [*install, package, "numpy"],
    ):
        subprocess.run(command, check=True, capture_output=True, text=True)
    return str(python)


def measure(name: str, python: str, loads: list[str]) -> list[dict[str, Any]]:
    """Run a worker for one contender. Returns its replies, see `worker`."""
    mark = f"{os.getpid()}-{name}"
    request = json.dumps({"contender": name, "loads": loads}).encode()
    environ = os.environ | {"PYTHONPATH": str(ROOT), MARK: mark}
    command = [python, "-m", "benchmarks.speed.worker"]
    replies: list[dict[str, Any]] = []
    with (BUILD / f"{name}.log").open("w") as log:
        try:
            ran = subprocess.run(
                command, input=request, stdout=subprocess.PIPE, stderr=log, cwd=ROOT, env=environ, timeout=MOST_S
            )
            output = ran.stdout
            if ran.returncode:
                replies.append({"load": "", "error": f"ended with code {ran.returncode}, see build/bench/{name}.log"})
        except subprocess.TimeoutExpired as error:
            output = error.stdout or b""
            replies.append({"load": "", "error": f"took longer than {MOST_S} s"})
    for process in processes(mark):
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGKILL)
    return [*map(json.loads, output.splitlines()), *replies]


def main() -> None:
    """Measure all contenders in turn, several times, and write the results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.speed", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--minutes", type=float, default=30, help="no round begins that would not end in this time")
    parser.add_argument("--only", nargs="+", choices=CONTENDERS, default=list(CONTENDERS), metavar="NAME")
    parser.add_argument("--page", action="store_true", help="only write the figures again, from the last results")
    options = parser.parse_args()
    if options.page:
        print(write(json.loads((BUILD / "speed.json").read_text()), ROOT))
        return

    # Not the load average, which remembers the last minutes.
    begun_s, busy = time.monotonic(), psutil.cpu_percent(1) > 20
    BUILD.mkdir(parents=True, exist_ok=True)
    missing, pythons = dict[str, str](), dict[str, str]()
    for name in options.only:
        try:
            pythons[name] = environment(CONTENDERS[name].package)
        except subprocess.CalledProcessError as error:
            missing[CONTENDERS[name].title] = "could not be installed on this Python"
            print(f"{name}: {error.stderr}", file=sys.stderr)

    measured: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    rounds, round_s = 0, 0.0
    while rounds < options.rounds and time.monotonic() - begun_s + round_s < options.minutes * 60:
        round_begun_s = time.monotonic()
        for name, python in list(pythons.items()):
            title = CONTENDERS[name].title
            print(f"round {rounds + 1}: {title}", file=sys.stderr, flush=True)
            for reply in measure(name, python, list(LOADS)):
                load = reply["load"]
                if "value" in reply:
                    measured[name][load].append(reply["value"])
                elif load:
                    missing[f"{title}, {LOADS[load].title}"] = reply["error"]
                else:
                    missing[title] = reply["error"]
                    del pythons[name]
        rounds, round_s = rounds + 1, time.monotonic() - round_begun_s

    figures = {
        name: {load: statistics.median(values) for load, values in found.items()} for name, found in measured.items()
    }
    machine = describe_machine()
    if busy:
        machine += ", busy with other work"
    results: Results = {"machine": machine, "rounds": rounds, "figures": figures, "missing": missing}
    (BUILD / "speed.json").write_text(json.dumps(results, indent=1))
    print(write(results, ROOT))
    print(f"The page and build/bench/speed.json are written, after {time.monotonic() - begun_s:.0f} s")


if __name__ == "__main__":
    main()
