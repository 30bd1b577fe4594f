"""A notebook that JupyterLab has saved with the defaults passes `pytest --nbval`, unless a result has changed."""

import os
import re
import subprocess
import sys
from pathlib import Path

import nbformat

from tests.browser.lab import Lab, notebook_of

SETUP = """
import os, time
os.environ.pop("MPREG_PROGRESS", None)
os.environ["MPREG_STORE"] = {store!r}
%load_ext mpreg_lab
from joblib import Parallel, delayed
from mpreg_lab import parallel_map
FACTOR = 2
PAUSE_S = 2
def scale(x, pause_s=0):
    time.sleep(pause_s)
    return FACTOR * x
def refuse(x):
    raise ValueError(scale(x))
%mpreg start 2
"""
COMPARED = [
    "%%mpreg_workflow --assign\na = scale(1, PAUSE_S)\nprint('scaled')\na",
    "%%mpreg_workflow --cache\nb = scale(2)\nb",
    "%%mpreg_workflow --plain\nc = [scale(x) for x in range(3)]\nc",
    "%%mpreg_parallel --always\nfor x in (1, 2):\n    y = scale(x, PAUSE_S)\n    print(y)",
    "Parallel(backend='mpreg')(delayed(scale)(x, PAUSE_S) for x in (1, 2))",
    "parallel_map(lambda x: scale(x, PAUSE_S), [1, 2])",
    "%%mpreg_workflow --assign\nd = refuse(1)",
]
NOT_COMPARED = [
    "%%mpreg_workflow --assign\ne = scale(3)",
    "%mpreg graph",
    "%%mpreg_workflow --detach\nf = time.sleep(0.3)",
]


def test_a_saved_notebook_passes_until_its_results_change(lab: Lab, tmp_path: Path):
    notebook = notebook_of([SETUP.format(store=str(tmp_path / "store")), *COMPARED, *NOT_COMPARED])
    notebook.cells[len(COMPARED)].metadata["tags"] = ["raises-exception"]
    lab.open("for_nbval.ipynb", notebook)
    for index in range(len(notebook.cells)):
        assert lab.run_cell(index) == (index != len(COMPARED))
    saved = lab.save()
    assert "mpreg-saved-note" in str(saved.cells[4].outputs)
    assert "joblib, 2 steps" in str(saved.cells[5].outputs)
    setup = saved.cells[0]
    setup.source = setup.source.replace("PAUSE_S = 2", "PAUSE_S = 0")  # A faster machine.
    nbformat.write(saved, tmp_path / "same.ipynb")
    setup.source = setup.source.replace("FACTOR = 2", "FACTOR = 3")
    nbformat.write(saved, tmp_path / "edited.ipynb")
    environment = os.environ | {
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "PYTEST_PLUGINS": "tests.support.kernel_ports",
    }
    command = [sys.executable, "-m", "pytest", "--nbval", "same.ipynb", "edited.ipynb"]

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    failed = re.findall(r"^FAILED \S*?(\w+)\.ipynb::Cell (\d+)", ran.stdout, re.MULTILINE)
    assert failed == [("edited", str(number + 1)) for number in range(len(COMPARED))], ran.stdout
    assert ran.stdout.count("Cell outputs differ") >= len(COMPARED)
