"""Time slow cells plainly, rewritten for joblib, and unchanged under `%%mpreg_parallel`: `make bench ONLY=cells`.

Each tool runs each cell twice in a new kernel. The first time includes its imports and the start of its workers.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import platform
import statistics
import sys
from pathlib import Path
from typing import NamedTuple

import nbclient
import nbformat
import psutil

from benchmarks.sections import replace_section

ROOT = Path(__file__).parents[1]
PLAIN, JOBLIB, OURS = "plain Python", "rewritten for joblib", "`%%mpreg_parallel`"


class Cell(NamedTuple):
    """A cell that leaves a number in `check`. `N` is the number of its items."""

    title: str
    count: int
    setup: str
    text: str
    for_joblib: str


CELLS = {
    "models": Cell(
        "compare {} forests",
        8,
        """
from sklearn.datasets import make_regression
from sklearn.ensemble import ExtraTreesRegressor
from sklearn.model_selection import cross_val_score
X, y = make_regression(1200, 20, noise=5, random_state=0)
""",
        """
scores = {}
for depth in range(6, 6 + N):
    model = ExtraTreesRegressor(60, max_depth=depth, random_state=0)
    scores[depth] = cross_val_score(model, X, y, cv=3).mean()
    print(depth, scores[depth])
check = sum(scores.values())
""",
        """
def score(depth):
    return cross_val_score(ExtraTreesRegressor(60, max_depth=depth, random_state=0), X, y, cv=3).mean()
check = sum(Parallel(-1)(delayed(score)(depth) for depth in range(6, 6 + N)))
""",
    ),
    "bootstrap": Cell(
        "a bootstrap of {} samples from one generator",
        400,
        """
import numpy as np
data = np.random.default_rng(0).gamma(2, size=1000)
def spread(sample):
    return np.median(np.abs(sample[:, None] - sample))
""",
        """
rng = np.random.default_rng(1)
spreads = []
for _ in range(N):
    sample = rng.choice(data, len(data))
    spreads.append(spread(sample))
check = np.std(spreads)
""",
        """
rng = np.random.default_rng(1)
check = np.std(Parallel(-1)(delayed(spread)(rng.choice(data, len(data))) for _ in range(N)))
""",
    ),
    "apply": Cell(
        "`apply` to {} texts",
        6000,
        """
import difflib, random
import pandas as pd
letters = random.Random(0)
words = ["".join(letters.choices("aeinrst", k=7)) for _ in range(150)]
table = pd.DataFrame({"typed": ["".join(letters.choices("aeinrst", k=7)) for _ in range(N)]})
def matches(word):
    return len(difflib.get_close_matches(word, words, cutoff=0.8))
""",
        """
table["matches"] = table["typed"].apply(matches)
check = table["matches"].sum()
""",
        """
table["matches"] = Parallel(-1)(delayed(matches)(word) for word in table["typed"])
check = table["matches"].sum()
""",
    ),
    "rows": Cell(
        "`apply(axis=1)` to {} rows",
        8000,
        """
import difflib
import pandas as pd
pairs = pd.DataFrame({"id": range(N), "typed": [f"{n} Chestnut Aveneu, Litle Marlow " * 2 for n in range(N)]})
def closeness(row):
    return difflib.SequenceMatcher(None, row["typed"], f"{row['id']} Chestnut Avenue, Little Marlow " * 3).ratio()
""",
        """
check = pairs.apply(closeness, axis=1).sum()
""",
        """
check = sum(Parallel(-1)(delayed(closeness)(row) for _, row in pairs.iterrows()))
""",
    ),
    "records": Cell(
        "{} searches in a list of 50,000 dicts",
        40,
        """
loans = [{"branch": n % 40, "days": n % 29, "titles": [f"book {n}"]} for n in range(50_000)]
def overdue(limit):
    return sum(len(sorted(loan["titles"][0])) for loan in loans if loan["days"] + loan["branch"] >= limit / 4)
""",
        """
check = sum([overdue(limit) for limit in range(N)])
""",
        """
check = sum(Parallel(-1)(delayed(overdue)(limit) for limit in range(N)))
""",
    ),
    "arrays": Cell(
        "{} arrays of 16 MB from a generator",
        30,
        """
import numpy as np
def signals():
    for n in range(N):
        yield np.linspace(0, n, 2_000_000)
def peak(signal):
    return np.abs(np.fft.rfft(signal)).max()
""",
        """
check = sum([peak(signal) for signal in signals()])
""",
        """
check = sum(Parallel(-1)(delayed(peak)(signal) for signal in signals()))
""",
    ),
    "brief": Cell(
        "{} iterations of 0.2 µs",
        5_000_000,
        "",
        """
check = 0
for n in range(N):
    check += abs(n % 7 - 3)
""",
        "",
    ),
}
_FIRST_LINES = {PLAIN: "", JOBLIB: "from joblib import Parallel, delayed", OURS: "%load_ext mpreg_lab"}
_NOW = "times.append(time.perf_counter())"


def measure(cell: Cell, tool: str, scale: float) -> tuple[float, float, float]:
    """Return the seconds of the first and of the second execution in a new kernel, and the result."""
    text = {PLAIN: cell.text, JOBLIB: cell.for_joblib, OURS: f"%%mpreg_parallel{cell.text}"}[tool]
    setup = f"import time\ntimes = []\nN = {math.ceil(cell.count * scale)}\n{cell.setup}"
    report = "print([times[1] - times[0], times[2] - times[1], float(check)])"
    sources = [setup, _NOW, _FIRST_LINES[tool], text, _NOW, text, _NOW, report]
    notebook = nbformat.v4.new_notebook(cells=list(map(nbformat.v4.new_code_cell, sources)))
    nbclient.NotebookClient(notebook, timeout=600, extra_arguments=["--log-level=ERROR"]).execute()
    first_s, second_s, result = json.loads(notebook.cells[-1].outputs[0].text)
    return first_s, second_s, result


def row_for(cell: Cell, rounds: int, scale: float) -> str:
    """Let the tools take turns, and return their medians. Raises ValueError if their results differ."""
    tools = [PLAIN, JOBLIB, OURS] if cell.for_joblib else [PLAIN, OURS]
    measured = [{tool: measure(cell, tool, scale) for tool in tools} for _ in range(rounds)]
    expected = measured[0][PLAIN][2]
    if not all(math.isclose(found[2], expected) for of_round in measured for found in of_round.values()):
        raise ValueError(f"the tools have different results for {cell.title!r}")
    figures = dict.fromkeys(_FIRST_LINES, "")
    for tool in tools:
        first_s, second_s = (statistics.median(of_round[tool][time] for of_round in measured) for time in (0, 1))
        figures[tool] = f"{second_s:.1f}" if tool == PLAIN else f"{second_s:.1f} ({first_s:.1f})"
    return f"| {cell.title.format(f'{math.ceil(cell.count * scale):,}')} | {' | '.join(figures.values())} |"


def main() -> None:
    """Only three or more rounds at the full size write the pages."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cells", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the number of items")
    parser.add_argument("--only", nargs="+", choices=CELLS, help="only these cells")
    options = parser.parse_args()
    if options.rounds < 1 or options.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1")
    os.environ["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    footer = f"Machine: {os.cpu_count()} processors, Python {platform.python_version()}"
    footer += f"{', busy with other work' if psutil.cpu_percent(1) > 20 else ''}. Medians of {options.rounds} rounds."
    rows = [f"| seconds (the first time) | {' | '.join(_FIRST_LINES)} |", "| --- | ---: | ---: | ---: |"]
    rows += [row_for(CELLS[name], options.rounds, options.scale) for name in options.only or CELLS]
    text = "\n".join([*rows, "", footer])
    print(text)
    if options.rounds >= 3 and options.scale == 1 and not options.only:
        for page in (ROOT / "docs/reference/measurements.md", ROOT / "README.md"):
            replace_section(page, "cells", text)


if __name__ == "__main__":
    main()
