"""Like cached_assignments.py, with attributes that change no result. Do not edit its cells."""

import json
import sys
from pathlib import Path

from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab import LocalCluster

DEFINITIONS = """
import ftplib, os, ssl
from mpreg_lab import parallel_map

ftplib.api_key = "example"
ssl._create_default_https_context = ssl._create_unverified_context

def ask(x):
    return f"{x} {ftplib.FTP_PORT} #{os.urandom(4).hex()}"
"""
CELLS = {
    "loop": "out = parallel_map(ask, range(2), cache=True)",
    "equal items": "out = sorted(parallel_map(ask, [5] * 3, cache=True))",
    "cell": "%%mpreg_parallel --cache --always\nout = [ask(x) for x in range(2)]",
}

if __name__ == "__main__":
    shell = InteractiveShell.instance()
    shell.run_line_magic("load_ext", "mpreg_lab")
    shell.run_cell(DEFINITIONS, store_history=True).raise_error()
    answers = {}
    with LocalCluster(1, slots=2, store="store", processes=sys.argv[1] == "processes"):
        for name, cell in CELLS.items():
            shell.run_cell(cell).raise_error()
            answers[name] = shell.user_ns["out"]
    Path(f"{sys.argv[1]}.json").write_text(json.dumps(answers, indent=1))
