"""A notebook passes nbval however long its cells wait."""

import os
import subprocess
import sys
from pathlib import Path

import nbformat
import pytest
from nbformat.v4 import new_code_cell, new_notebook

ROOT = Path(__file__).parents[2]
SLOW_LOOP = """
import time
from mpreg_lab import LocalCluster, parallel_map
cluster = LocalCluster(1, slots=1)
waited = parallel_map(time.sleep, [0.1] * 15)
"""


@pytest.mark.slow
def test_a_slow_loop_adds_outputs_under_nbval_only_on_request(tmp_path: Path):
    cells = [SLOW_LOOP, f"import os\nos.environ['MPREG_PROGRESS'] = 'on'{SLOW_LOOP}"]
    notebook = new_notebook(cells=[new_code_cell(cell, execution_count=1) for cell in cells])
    nbformat.write(notebook, tmp_path / "slow.ipynb")
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    del environment["MPREG_PROGRESS"]
    command = [sys.executable, "-m", "pytest", "-v", "-p", "tests.kernel_ports", "--nbval", "--nbval-current-env"]

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert "Cell 0 PASSED" in ran.stdout, ran.stdout
    assert "Cell 1 FAILED" in ran.stdout
    assert "Unexpected output fields" in ran.stdout
