"""A notebook is saved with the graph of a parallel cell, and passes nbval."""

import os
import subprocess
import sys

import nbformat
import pytest
from nbclient import NotebookClient
from nbformat.v4 import new_code_cell, new_notebook

from tests.support.environments import ROOT

CELLS = [
    "%load_ext mpreg_lab\n%mpreg start 2\ndef square(k):\n    return k * k",
    "%%mpreg_parallel --graph --always\nsquares = [square(k) for k in range(3)]\nprint(squares)\nsum(squares)",
    "%%mpreg_parallel --graph\nshare = 1 / 0",
    "%mpreg config",
]


@pytest.mark.weekly
@pytest.mark.slow
def test_the_saved_graph_and_the_settings_pass_nbval(tmp_path):
    notebook = new_notebook(cells=list(map(new_code_cell, CELLS)))
    _, drawn, failed, _ = notebook.cells
    failed.metadata["tags"] = ["raises-exception"]
    NotebookClient(notebook, store_widget_state=False, timeout=120).execute(cwd=tmp_path)
    nbformat.write(notebook, tmp_path / "graph.ipynb")
    environment = os.environ | {"PYTHONPATH": str(ROOT), "MPREG_PROGRESS": ""}
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert "Dependency graph: squares done" in drawn.outputs[1].data["text/html"]
    assert "4 passed" in ran.stdout, ran.stdout
