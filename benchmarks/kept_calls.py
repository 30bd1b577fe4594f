"""Measures what it costs to keep the calls of a loop that runs in order, and to hit them: `make bench ONLY=kept_calls`.

Each contender runs a cell in an IPython shell, and runs it again in a new process. All keep their results on disk.
A cell with a few calls comes first, and pays for the imports. A kernel makes most of these while it is idle.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.machine import describe_machine
from benchmarks.sections import replace_section

ROOT = Path(__file__).parents[1]
CALLS, MEGABYTES = 1000, 100

SETUP = """
import time
import numpy as np
CALLS = {calls}
def epoch(w):
    time.sleep(0.01)
    return (31 * w + 7) % 1_000_003
def fit(rows, w):
    time.sleep(0.01)
    return (31 * w + int(rows[w % len(rows)])) % 1_000_003
"""
LOADS = {
    "calls": ("", "w = 1\nfor _ in range(CALLS):\n    w = epoch(w)"),
    "array": ("rows = np.arange({megabytes} * 125_000)", "w = 1\nfor _ in range(CALLS // 10):\n    w = fit(rows, w)"),
}
_MEMORY = "import joblib\nepoch, fit = map(joblib.Memory('store', verbose=0).cache, (epoch, fit))"
CONTENDERS = {
    "plain": ("plain Python", "", ""),
    "parallel": ("`%%mpreg_parallel --cache`", "%load_ext mpreg_lab", "%%mpreg_parallel --cache\n"),
    "workflow": ("`%%mpreg_workflow --cache`", "%load_ext mpreg_lab", "%%mpreg_workflow --cache\n"),
    "joblib": ("joblib.Memory", _MEMORY, ""),
}
ROWS = {
    ("calls", "first"): "1,000 calls of 10 ms, first execution (ms)",
    ("calls", "second"): "the same after a restart (ms)",
    ("array", "first"): "100 such calls on an array of 100 MB, first execution (ms)",
    ("array", "second"): "the same after a restart (ms)",
    ("calls", "imports"): "the first cell after a restart: imports, and 10 hits (ms)",
}
Figures = dict[str, dict[tuple[str, str], float]]


def work(name: str, load: str, calls: int, megabytes: int) -> None:
    """Run a cell in this process, and print its result and its time."""
    from IPython.core.interactiveshell import InteractiveShell

    shell = InteractiveShell.instance()
    _, preparation, magic = CONTENDERS[name]
    data, cell = LOADS[load]
    for text in (SETUP.format(calls=calls), preparation, data.format(megabytes=megabytes)):
        shell.run_cell(text, store_history=True).raise_error()
    times = {}
    # Another start gives the first cell other calls.
    for key, text in (("imports", cell.replace("w = 1", "w = -1").replace("CALLS", "10")), ("ms", cell)):
        begun_s = time.perf_counter()
        shell.run_cell(magic + text, store_history=True).raise_error()
        times[key] = (time.perf_counter() - begun_s) * 1000
    print(json.dumps({"result": shell.user_ns["w"], **times}))


def measure(names: list[str], calls: int, megabytes: int, rounds: int) -> Figures:
    """Return the medians of each contender, by the keys of ROWS. All must have the same results."""
    times: dict[str, dict[tuple[str, str], list[float]]] = {name: {key: [] for key in ROWS} for name in names}
    for load in LOADS:
        results = set()
        for name in names * rounds:
            with tempfile.TemporaryDirectory(prefix="kept-calls-") as folder:
                command = [sys.executable, "-m", "benchmarks.kept_calls", "--work", load, "--only", name]
                command += ["--calls", str(calls), "--megabytes", str(megabytes)]
                variables = {"PYTHONPATH": str(ROOT), "MPREG_STORE": str(Path(folder, "store")), "IPYTHONDIR": folder}
                for execution in ("first", "second"):
                    output = subprocess.check_output(command, cwd=folder, env=os.environ | variables)
                    found = json.loads(output.splitlines()[-1])
                    results.add(found["result"])
                    times[name][load, execution].append(found["ms"])
                if (load, "imports") in ROWS:
                    times[name][load, "imports"].append(found["imports"])
        assert len(results) == 1, load
    return {name: {key: statistics.median(each) for key, each in found.items()} for name, found in times.items()}


def table(figures: Figures) -> str:
    rows = [["", *(CONTENDERS[name][0] for name in figures)], ["---", *["---:"] * len(figures)]]
    rows += [[title, *(f"{found[key]:,.0f}" for found in figures.values())] for key, title in ROWS.items()]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kept_calls", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=CONTENDERS, default=list(CONTENDERS), metavar="NAME")
    parser.add_argument("--calls", type=int, default=CALLS)
    parser.add_argument("--megabytes", type=int, default=MEGABYTES)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--work", choices=LOADS, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.work is not None:
        work(options.only[0], options.work, options.calls, options.megabytes)
        return
    if options.calls < 10 or options.megabytes < 1 or options.rounds < 1:
        parser.error("it needs at least 10 calls, 1 megabyte and 1 round")
    text = table(measure(options.only, options.calls, options.megabytes, options.rounds))
    print(text)
    if (options.only, options.calls, options.megabytes) == (list(CONTENDERS), CALLS, MEGABYTES):
        machine = f"Machine: {describe_machine()}. Rounds: {options.rounds}."
        replace_section(ROOT / "docs/reference/measurements.md", "kept_calls", f"{machine}\n\n{text}")
        print("docs/reference/measurements.md is written")


if __name__ == "__main__":
    main()
