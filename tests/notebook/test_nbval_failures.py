"""Without a sanitize file, nbval fails a cell whose view has another failed item, message or print."""

import os
import re
import subprocess
import sys

import nbformat
import pytest
from nbformat.v4 import new_code_cell, new_notebook

from scripts.notebooks import SHOWS_PROGRESS, execute
from tests.support.environments import ROOT

SETUP = """%load_ext mpreg_lab
from mpreg_lab import LocalCluster, Step, Workflow
cluster = LocalCluster(1)
def check(x, wrong, message="wrong"):
    if x in wrong:
        raise ValueError(message)
def twice(x):
    return 2 * x
cluster.register(twice)
N = 1
wrong, bases = [0, 2][:N], ['x', N - 2, 1]"""
RAISING = [
    "%%mpreg\na = [check(x, [N]) for x in range(3)]",
    "%%mpreg --plain\nb = [check(x, [N]) for x in range(3)]",
    "%%mpreg\nc = [check(x, [0, 1], x * N) for x in range(3)]",
    "%%mpreg\nd = []\nfor n in range(3):\n    y = twice(n)\n    z = check(y, [2 * N])\n    d.append(z)",
]
SUCCEEDING = [
    "%%mpreg\ne = [check(x, [0, N]) | on_error(None) for x in range(3)]",
    "%%mpreg\ng = []\nfor n in range(4):\n    y = check(n, wrong) | on_error('skip')\n    z = str(y)\n    g.append(z)",
    "%%mpreg\ni = []\nfor n in bases:\n    y = pow(n, -1) | on_error('skip')\n    z = twice(y)\n    i.append(z)",
    "%%mpreg_parallel --graph\ndisplay(cluster.run(Workflow([Step('f', 'twice', (N,))])))",
    "%%mpreg -o run\nprint(N)",
    "run",
]
SLOW = """
from mpreg_lab.notebook.display.run_display import RunDisplay, is_wanted
run = cluster.run(Workflow([Step('f', 'twice', (N,))]))
live = RunDisplay(run)
live.display()
if is_wanted():
    live._show_note()
run"""
"""As in a slow cell, the saved view takes the place of a note, whose metadata cannot change."""


@pytest.mark.weekly
@pytest.mark.slow
def test_each_cell_passes_until_a_setting_changes_its_view(tmp_path):
    cells = [new_code_cell(code, metadata={"tags": ["raises-exception"]}) for code in RAISING]
    cells += map(new_code_cell, SUCCEEDING)
    cells.append(new_code_cell(SLOW, metadata={"tags": [SHOWS_PROGRESS]}))
    saved = execute(new_notebook(cells=[new_code_cell(SETUP), *cells]), tmp_path)
    assert not saved.cells[-1].outputs[-1].metadata
    nbformat.write(saved, tmp_path / "same.ipynb")
    saved.cells[0].source = SETUP.replace("N = 1", "N = 2")
    nbformat.write(saved, tmp_path / "edited.ipynb")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "MPREG_PROGRESS": ""}

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    failed = re.findall(r"^FAILED \S*?(\w+)\.ipynb::Cell (\d+)", ran.stdout, re.MULTILINE)
    assert failed == [("edited", str(number + 1)) for number in range(len(cells))], ran.stdout
    assert ran.stdout.count("Cell outputs differ") >= len(cells)
