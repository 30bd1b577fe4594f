"""Calls that the notebook keeps, with each part that an entry can have. See cached_iterations.py for the rules."""

import json
import sys
from pathlib import Path

from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab import LocalCluster

DEFINITIONS = """
import os, random, time

def epoch(state):
    time.sleep(0.01)
    print("epoch", len(state["log"]))
    return {**state, "log": state["log"] + [f"{random.random()} #{os.urandom(4).hex()}"]}
"""
CELL = """%%mpreg_parallel --cache
random.seed(1)
first = state = {"rows": [], "log": []}
while len(state["log"]) < 2:
    state = epoch(state)
out = [f"{state['rows'] is first['rows']} {random.random()} {entry}" for entry in state["log"]]
"""

if __name__ == "__main__":
    shell = InteractiveShell.instance()
    shell.run_line_magic("load_ext", "mpreg_lab")
    shell.run_cell(DEFINITIONS).raise_error()
    with LocalCluster(1, slots=1, store="store", processes=sys.argv[1] == "processes"):
        shell.run_cell(CELL).raise_error()
    Path(f"{sys.argv[1]}.json").write_text(json.dumps({"epochs": shell.user_ns["out"]}, indent=1))
