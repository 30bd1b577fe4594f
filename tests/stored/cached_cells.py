"""Cached loops that call methods, follow other loops, or are in functions. See cached_iterations.py for the rules."""

import json
import sys
from pathlib import Path

from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab import LocalCluster, __version__

DEFINITIONS = """
import os, random
from mpreg_lab import current_step

def stamped(*values):
    return f"{values} #{os.urandom(4).hex()}"

class Model:
    factor = 2
    def run(self, x):
        return stamped(self.factor * x)

def in_function(xs):
    return [stamped(x, "function") for x in xs]

m = Model()
models = [Model(), Model()]
xs = [1, 2, 3]
"""
CELLS = {
    "method": "\nout = [m.run(x) for x in xs]",
    "method in a loop": "\nfor x in xs:\n    out.append(m.run(x + 10))",
    "methods of items": "\nout = [each.run(7) for each in models]",
    "method in a dict": "\nby_x = {x: m.run(-x) for x in xs}\nout = list(by_x.values())",
    "second loop": """ --seed 1
first = [stamped(x, random.random()) for x in xs]
second = [stamped(x, "draws nothing") for x in xs]
out = first + second
""",
    "second loop with its own generator": """ --seed 3
first = [stamped(x, "before own") for x in xs]
out = [stamped(random.Random(current_step().seed).random()) for x in xs]
""",
    "second loop that draws": """ --seed 2
first = [stamped(x, random.random(), "first") for x in xs]
out = [stamped(x, random.random(), "second") for x in xs]
""",
}
SINCE_0_7 = {"function": "\nout = in_function(xs)"}


def results_of(cell):
    shell.user_ns["out"] = []
    shell.run_cell(f"%%mpreg_parallel --cache --always{cell}").raise_error()
    return shell.user_ns["out"]


if __name__ == "__main__":
    shell = InteractiveShell.instance()
    shell.run_line_magic("load_ext", "mpreg_lab")
    shell.run_cell(DEFINITIONS).raise_error()
    cells = CELLS if __version__.startswith("0.6") else CELLS | SINCE_0_7
    with LocalCluster(1, slots=1, store="store", processes=sys.argv[1] == "processes"):
        answers = {name: results_of(cell) for name, cell in cells.items()}
    Path(f"{sys.argv[1]}.json").write_text(json.dumps(answers, indent=1))
