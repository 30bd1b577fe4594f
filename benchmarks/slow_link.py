"""Bytes and seconds across a slow link to a Dask cluster, beside plain Dask. It writes them into Measurements."""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import distributed
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import DaskCluster

from .machine import describe_machine
from .remote_workers import Link, RemoteWorkers
from .sections import replace_section

PAGE = Path(__file__).parents[1] / "docs/reference/measurements.md"
ROUND_TRIP_S = 0.03
BYTES_PER_S = 50e6
WORKERS = 2
_QUIET_S = 0.2
"""Messages that follow a result within this time count for its bytes."""
_LAST_ROUND_S = 90
"""On a busy machine, no round begins after this time."""

FUNCTIONS = """
import dask, numpy as np
from mpreg_lab import parallel_map

def draw(seed, kilobytes): return np.random.default_rng(seed).random(125 * kilobytes)
def add(*parts): return sum(parts)
def peak(values): return float(values.max())
def first(): return float(table[0])
def last(): return float(table[-1])
def item(values, position): return float(values[position])
"""


class Job(NamedTuple):
    """Two cells that compute `out`. `seed` and `table` are new in each round."""

    ours: str
    plain_dask: str
    is_second: bool = False


def graph(lines: str, flags: str = "", *, is_second: bool = False) -> Job:
    """Return a job for lines that have the names of functions in braces."""
    names = ("draw", "add", "peak")
    ours = lines.format_map({name: name for name in names})
    delayed = lines.format_map({name: f"dask.delayed({name})" for name in names})
    computed = f"{delayed}\n[out] = dask.compute(out, scheduler=client)"
    return Job(f"%%mpreg_workflow -o run {flags}\n{ours}", computed, is_second)


def series(inputs: int) -> str:
    lines = [f"x{n} = {{draw}}(seed + {n}, 500)" for n in range(inputs)]
    lines += [f"x{n} = {{add}}({', '.join(f'x{k}' for k in range(n - inputs, n))})" for n in range(inputs, 29)]
    return "\n".join([*lines, "out = {peak}(x28)"])


def fan_out(count: int, kilobytes: int) -> str:
    drawn = f"drawn = [{{draw}}(seed + n, {kilobytes}) for n in range({count})]"
    return drawn + "\nadded = [{add}(each, 1) for each in drawn]\nout = [{peak}(each) for each in added]"


_MAP = "out = client.gather(client.map(add, range(1000), pure=False))"
_SCATTERED = "data = client.scatter(table, hash=False)\nout = client.gather(client.map(item, [data] * 2, [0, -1]))"
JOBS = {
    "a chain of 30 steps, 500 kB each": graph(series(1)),
    "30 steps that each need the two before": graph(series(2)),
    "200 chains of 3 steps, 50 kB each": graph(fan_out(200, 50)),
    "10 chains of 3 steps, 2 MB each": graph(fan_out(10, 2000)),
    "these with `--cache`, first run": graph(fan_out(10, 2000), "--cache"),
    "these with `--cache`, unchanged": graph(fan_out(10, 2000), "--cache", is_second=True),
    "a global of 10 MB in two functions": Job(
        "%%mpreg_workflow -o run\na = first()\nb = last()\nout = [a, b]", _SCATTERED
    ),
    "1,000 brief items": Job("out = parallel_map(add, range(1000))", _MAP),
    "these with a timeout": Job("out = parallel_map(add, range(1000), timeout=60)", _MAP),
}


def open_notebook(closing: ExitStack) -> tuple[Callable[[str], Any], Link]:
    """Return a function that runs a cell and returns its `out`, and the link to the workers."""
    folder = closing.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
    remote = closing.enter_context(RemoteWorkers(Path(folder)))
    remote.start_scheduler(ROUND_TRIP_S, BYTES_PER_S)
    for number in range(WORKERS):
        remote.start_worker(f"worker-{number}")
    client = distributed.Client(remote.link.address, set_as_default=False, direct_to_workers=False)
    closing.enter_context(client).wait_for_workers(WORKERS, timeout=60)
    cluster = closing.enter_context(DaskCluster(remote.link.address, directory="worker", store=""))
    shell = InteractiveShell.instance(user_ns={"client": client})

    def run(cell: str) -> Any:
        with capture_output():
            shell.run_cell(cell).raise_error()
        return shell.user_ns.pop("run")["out"] if cell.startswith("%%") else shell.user_ns.pop("out", None)

    run(f"%load_ext mpreg_lab{FUNCTIONS}client.run(draw, 0, 1)")
    for name in cluster.nodes:  # Imports are not measured.
        cluster.options(node=name).submit(shell.user_ns["draw"], 0, 1).result()
    return run, remote.link


def measure(job: Job, run: Callable[[str], Any], link: Link) -> list[float]:
    """Return the megabytes of both tools, and then their seconds."""
    megabytes, seconds, results = [], [], []
    for cell in (job.ours, job.plain_dask):
        if job.is_second:
            run(cell)
            time.sleep(_QUIET_S)
        with link.counting() as moved:
            began_s = time.perf_counter()
            results.append(run(cell))
            seconds.append(time.perf_counter() - began_s)
            time.sleep(_QUIET_S)
        megabytes.append(sum(moved.values()) / 1e6)
    if results[0] != results[1]:
        raise RuntimeError(f"the tools have different results for:\n{job.ours}")
    return [*megabytes, *seconds]


def lines_of(rounds: list[dict[str, list[float]]]) -> Iterator[str]:
    yield f"Machine: {describe_machine()}, distributed {distributed.__version__}. Rounds: {len(rounds)}.\n"
    yield "| | mpreg_lab, MB | plain Dask, MB | mpreg_lab, seconds | plain Dask, seconds |"
    yield "| --- | ---: | ---: | ---: | ---: |"
    for name in JOBS:
        medians = map(statistics.median, zip(*[each[name] for each in rounds], strict=True))
        yield f"| {name} | {' | '.join(f'{median:.2f}' for median in medians)} |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.slow_link", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("it needs at least 1 round")
    os.environ.update(MPREG_STORE="", MPREG_PREPARE="off")
    warnings.filterwarnings("ignore", "worker .* has no nanny")
    until_s = time.monotonic() + _LAST_ROUND_S
    rounds: list[dict[str, list[float]]] = []
    with ExitStack() as closing:
        run, link = open_notebook(closing)
        run("seed = 0")
        while not rounds or (len(rounds) < options.rounds and time.monotonic() < until_s):
            rounds.append({})
            for name, job in JOBS.items():
                run("seed += 1000\ntable = draw(seed, 10_000)")
                rounds[-1][name] = measure(job, run, link)
    text = "\n".join(lines_of(rounds))
    print(text)
    replace_section(PAGE, "slow link", text)
    print("docs/reference/measurements.md is written")


if __name__ == "__main__":
    main()
