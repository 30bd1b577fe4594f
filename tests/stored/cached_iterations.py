"""Cells with `%%mpreg_parallel --cache`. A release runs them to write a fixture, and test_hits.py runs them again.

Each result ends with a random stamp, so it only stays the same if it comes from the cache. Do not edit a cell or what
it uses, because that changes its keys. New cells can be added.
"""

import io
import json
import sys
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab import LocalCluster

DEFINITIONS = """
import os, random, sys
import numpy as np
import pandas as pd

def stamped(*values):
    return f"{values} #{os.urandom(4).hex()}"

class Mean:
    def get_params(self, deep=True):
        return {}
    def fit(self, values):
        self.mean_ = stamped(sum(values) / len(values))
        return self
    def predict(self, values):
        return self.mean_

weights = np.arange(2000.0)
records = [{"id": 1}, {"id": 2}]
sales = pd.DataFrame({"shop": [1, 1, 2], "count": [3, 4, 5]})
"""
CELLS = {
    "for": """
for x in range(3):
    square = x * x
    out.append(stamped(square))
assert square == 4
""",
    "nested": """
for x in range(2):
    for y in "ab":
        out.append(stamped(x, y))
""",
    "branches": """
total = 0
for x in range(4):
    text = stamped("branch", x)
    if x == 1:
        continue
    total += len(text)
    out.append(f"{total} {text}")
""",
    "ahead": """
rng = random.Random(1)
for x in range(2):
    drawn = rng.random()
    out.append(stamped(x, drawn))
""",
    "seeded": """
for x in range(2):
    random.seed(x)
    out.append(stamped(random.random()))
""",
    "references": """
found = []
for record in records:
    result = (stamped(record), record, weights[2:], weights * 2)
    found.append(result)
assert found[1][1] is records[1] and found[1][2].base is weights and found[1][3][4] == 8
out = list(next(zip(*found)))
""",
    "comprehension": "out = [stamped(x, 'list') for x in range(3)]",
    "dict comprehension": "by_name = {name: stamped(name) for name in 'ab'}\nout = list(by_name.values())",
    "apply": "out = list(sales['count'].apply(stamped))",
    "apply to rows": "out = list(sales.apply(lambda row: stamped(row.tolist()), axis=1))",
    "apply to groups": "out = list(sales.groupby('shop')['count'].apply(lambda group: stamped(group.tolist())))",
    "iterrows": """
for label, row in sales.iterrows():
    out.append(stamped(label, row.tolist()))
""",
    "prints": """
for x in range(2):
    print(stamped("printed", x))
    print(stamped("complained", x), file=sys.stderr)
""",
    "models": """
models = [Mean(), Mean()]
for size, model in enumerate(models, 1):
    model.fit(range(size))
out = [models[0].mean_, models[1].mean_]
""",
    "file": """
for x in range(2):
    with open("words.txt") as file:
        word = file.read().split()[x]
    out.append(stamped(word))
assert file.closed
""",
}


def results_of(cell):
    """Return what a cell collects in `out`, and the stamped lines that it prints."""
    shell.user_ns["out"] = []
    printed = io.StringIO()
    with redirect_stdout(printed), redirect_stderr(printed):
        outcome = shell.run_cell(f"%%mpreg_parallel --cache --always\n{cell}")
    outcome.raise_error()
    return [*shell.user_ns["out"], *(line for line in printed.getvalue().splitlines() if ") #" in line)]


if __name__ == "__main__":
    Path("words.txt").write_text("ash elm")
    shell = InteractiveShell.instance()
    shell.run_line_magic("load_ext", "mpreg_lab")
    shell.run_cell(DEFINITIONS).raise_error()
    with LocalCluster(1, slots=2, store="store", processes=sys.argv[1] == "processes"):
        answers = {name: results_of(cell) for name, cell in CELLS.items()}
    Path(f"{sys.argv[1]}.json").write_text(json.dumps(answers, indent=1))
