"""Cached cells that log. 1.0.0 has cached their records with their output. See cached_iterations.py for the rules."""

import io
import json
import logging
import sys
from pathlib import Path

from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab import LocalCluster

DEFINITIONS = """
import logging, os

def noted(x):
    print("before", x)
    logging.getLogger("job").warning("item %s", x, extra={"item": x})
    return f"{x} #{os.urandom(4).hex()}"
"""
CELLS = {
    "workflow": "%%mpreg_workflow --cache --assign\nout = [noted(x) for x in (1, 2)]",
    "parallel": "%%mpreg_parallel --cache --always\nout = [noted(x) for x in (3, 4)]",
}


def results_of(cell):
    shell.run_cell(cell).raise_error()
    return shell.user_ns["out"]


if __name__ == "__main__":
    log = io.StringIO()
    logging.getLogger("job").addHandler(logging.StreamHandler(log))
    shell = InteractiveShell.instance()
    shell.run_line_magic("load_ext", "mpreg_lab")
    shell.run_cell(DEFINITIONS).raise_error()
    with LocalCluster(1, slots=1, store="store", processes=sys.argv[1] == "processes"):
        answers = {name: results_of(cell) for name, cell in CELLS.items()}
    Path(f"{sys.argv[1]}.json").write_text(json.dumps(answers, indent=1))
    Path("job.log").write_text(log.getvalue())
