"""Time drawn loops, and loops that wait: `make bench ONLY=loops`. It needs Linux."""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path

from benchmarks.loops import drawn, waiting
from benchmarks.machine import describe_machine
from benchmarks.sections import replace_section

ROOT = Path(__file__).parents[2]


def main() -> None:
    """Only a run without arguments writes the pages."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.loops", description=__doc__)
    parser.add_argument("--count", type=int, default=40, help="how many loops are drawn")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the number of items")
    options = parser.parse_args()
    if options.count < 1 or options.scale < 0.01:
        parser.error("--count must be at least 1, and --scale at least 0.01")
    footer = f"Machine: {describe_machine()}. One round."
    with os.fdopen(os.dup(1), "w", encoding="utf-8") as report:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # for what items print, also in joblib's workers
        waits = waiting.table(round(2000 * options.scale))
        loops = drawn.table(drawn.measure(options.count, options.seed, options.scale))
        print(loops, waits, footer, sep="\n\n", file=report)
    if not sys.argv[1:]:
        replace_section(ROOT / "docs/reference/measurements.md", "drawn", f"{loops}\n\n{footer}")
        replace_section(ROOT / "docs/reference/measurements.md", "waiting", f"{waits}\n\n{footer}")


if __name__ == "__main__":
    main()
