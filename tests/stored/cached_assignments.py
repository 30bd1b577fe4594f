"""Like cached_iterations.py, in a notebook that has assigned values to libraries. Do not edit its cells.

Only its results on processes are tested, because 0.6.0 ignored the assignments on threads.
"""

import json
import sys
from pathlib import Path

from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab import LocalCluster

DEFINITIONS = """
import calendar, os
from textwrap import TextWrapper

def ask(x):
    return f"{x} {calendar.api_key} {TextWrapper.__name__} #{os.urandom(4).hex()}"
"""
ASSIGNMENTS = {
    "module": "calendar.api_key = 'first'",
    "other value": "calendar.api_key = 'second'",
    "class": "TextWrapper.limits = {'lines': 3}",
}

if __name__ == "__main__":
    shell = InteractiveShell.instance()
    shell.run_line_magic("load_ext", "mpreg_lab")
    shell.run_cell(DEFINITIONS).raise_error()
    answers = {}
    with LocalCluster(1, slots=2, store="store", processes=sys.argv[1] == "processes"):
        for name, assignment in ASSIGNMENTS.items():
            shell.run_cell(assignment, store_history=True).raise_error()
            shell.run_cell("%%mpreg_parallel --cache --always\nout = [ask(x) for x in range(2)]").raise_error()
            answers[name] = shell.user_ns["out"]
    Path(f"{sys.argv[1]}.json").write_text(json.dumps(answers, indent=1))
