"""Measure loads with large data on mpreg_lab and on Dask, for `docs/reference/measurements.md`: `make bench`."""

from __future__ import annotations

import argparse
import math
import sys
from collections.abc import Sequence

import psutil

from benchmarks.machine import describe_machine
from benchmarks.memory.engines import CONTENDERS, LOOP, PEER
from benchmarks.memory.loads import LOADS, ON_THE_PAGE, Size
from benchmarks.memory.measuring import ROOT, Figures, LoadError, measure
from benchmarks.memory.page import table
from benchmarks.sections import replace_section


def compare(load: str, contenders: Sequence[str], size: Size) -> dict[str, Figures | str]:
    """Return the figures of the plain loop and of each contender, or why it has none."""
    found: dict[str, Figures | str] = {}
    for name in (LOOP, *contenders):
        try:
            figures = found[name] = measure(name, load, size)
        except LoadError as error:
            found[name] = str(error)
            continue
        expected = found[LOOP]
        if not isinstance(expected, Figures):
            found[name] = "there is no result of the loop to compare with"
        elif not math.isclose(figures.value, expected.value, rel_tol=1e-9):
            found[name] = f"returned {figures.value}, not {expected.value}"
    return found


def main() -> int:
    """Return 1 if a load has failed on mpreg_lab. Only a run without arguments writes the page."""
    compared = [name for name in CONTENDERS if name != LOOP]
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.memory", description=__doc__, epilog=f"Loads: {', '.join(LOADS)}"
    )
    parser.add_argument("loads", nargs="*", metavar="LOAD", help="only the loads whose names contain one of these")
    parser.add_argument("--only", nargs="+", choices=compared, default=compared, help="only these contenders")
    options = parser.parse_args()
    if unknown := [text for text in options.loads if not any(text in name for name in LOADS)]:
        parser.error(f"no load has {unknown[0]!r} in its name. Loads: {', '.join(LOADS)}")
    chosen = [name for name in LOADS if any(text in name for text in options.loads)] or ON_THE_PAGE

    machine = describe_machine()
    if psutil.cpu_percent(1) > 20:
        machine += ", busy with other work"
    results = {}
    for load in chosen:
        print(load, file=sys.stderr, flush=True)
        results[load] = compare(load, options.only, Size())
    text = f"Machine: {machine}.\n\n{table(results)}"
    print(text)
    if not options.loads and set(options.only) == set(compared):
        replace_section(ROOT / "docs/reference/measurements.md", "memory", text)
    return any(type(why) is str for found in results.values() for name, why in found.items() if name != PEER)


if __name__ == "__main__":
    sys.exit(main())
