"""Time everyday jobs with a loop, Pool, joblib, Dask, pandarallel and mpreg_lab: `make bench ONLY=everyday`."""

from __future__ import annotations

import argparse
import json
import os
import platform
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import psutil

from benchmarks.everyday.page import check, tables, write
from benchmarks.everyday.tools import LOOP, PANDARALLEL, TOOLS

ROOT = Path(__file__).parents[2]
LIBRARIES = ROOT / "build" / "bench" / PANDARALLEL
"""pandarallel is no development tool. With this folder on the import path, it uses the same pandas as the others."""
MOST_S = 600


def install_pandarallel() -> bool:
    """Return whether it could be installed."""
    install = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "--python", sys.executable, "--no-deps"]
    return subprocess.run([*install, "--target", str(LIBRARIES), "pandarallel==1.6.5", "dill"]).returncode == 0


def measure(tool: str, scale: float) -> Any:
    """Run all jobs in a new process. See `jobs.measure`."""
    environment = os.environ | dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS"), "1")
    environment["PYTHONPATH"] = os.pathsep.join(map(str, [ROOT, LIBRARIES] if tool == PANDARALLEL else [ROOT]))
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "results.json"
        command = [sys.executable, "-m", "benchmarks.everyday.jobs", tool, str(scale), str(file)]
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=MOST_S)
        if ended.returncode:
            raise SystemExit(f"{tool} has failed:\n{ended.stderr[-4000:]}")
        return json.loads(file.read_text())


def main() -> None:
    """Only three or more rounds of all tools at the full size write the pages."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.everyday", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the number of items")
    parser.add_argument("--only", nargs="+", choices=TOOLS, help="only these tools, and the loop")
    options = parser.parse_args()
    if options.rounds < 1 or options.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    tools = [name for name in TOOLS if name in (LOOP, *(options.only or TOOLS))]
    footer = f"Machine: {os.cpu_count()} processors, Python {platform.python_version()}"
    footer += f"{', busy with other work' if psutil.cpu_percent(1) > 20 else ''}. Medians of {options.rounds} rounds."
    if PANDARALLEL in tools and not install_pandarallel():
        tools.remove(PANDARALLEL)
        footer += " pandarallel could not be installed."

    rounds = []
    for number in range(options.rounds):
        measured = {}
        for tool in tools:
            print(f"round {number + 1}: {tool}", file=sys.stderr, flush=True)
            measured[tool] = measure(tool, options.scale)
        check(measured)
        rounds.append(measured)
    text = f"{tables(rounds)}\n\n{footer}"
    print(text if options.scale == 1 else f"{text} Scale: {options.scale:g}.")
    if options.rounds >= 3 and options.scale == 1 and not options.only:
        write(rounds, footer, ROOT)


if __name__ == "__main__":
    main()
