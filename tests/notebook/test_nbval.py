"""A notebook passes nbval however long its cells wait, and whichever release has saved it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import nbformat
import pytest
from nbformat.v4 import new_code_cell, new_notebook

from scripts.notebooks import execute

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


CHANGED_OUTPUTS = [
    "%load_ext mpreg_lab\nfrom mpreg_lab import LocalCluster, Step, Workflow\ncluster = LocalCluster(1, slots=1)\n"
    "def twice(x):\n    return 2 * x\ncluster.register(twice)\n"
    "_ = cluster.run(Workflow([Step('b', 'twice', (8,), cache=True)]))",
    "%%mpreg_workflow\nys = [twice(x) for x in range(3)]\nzs = [twice(y) for y in ys]",
    "%%mpreg_workflow --cache\na = twice(8)",
    "%%mpreg_workflow\nimport math\nb = twice(1)",
    "math",
    "%%mpreg_parallel --timeout 5\ntwice(1)",
]


@pytest.mark.slow
def test_a_notebook_passes_whether_this_release_or_an_earlier_one_has_saved_it(tmp_path: Path):
    notebook = new_notebook(cells=[new_code_cell(cell) for cell in CHANGED_OUTPUTS])
    notebook.cells[4].metadata["tags"] = ["raises-exception"]
    text = nbformat.writes(execute(notebook, tmp_path))
    (tmp_path / "new.ipynb").write_text(text, encoding="utf-8")
    for saved in Path(__file__).parent.glob("saved_by_*.ipynb"):
        shutil.copy(saved, tmp_path)
    command = [sys.executable, "-m", "pytest", "-p", "tests.kernel_ports", "--nbval", "--nbval-current-env"]
    command += ["--nbval-sanitize-with", str(ROOT / "notebooks" / "nbval_sanitize.cfg")]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    for new in ("figures are missing here", "move its import", "had no effect", "mpreg-added"):
        assert new in text
    assert "28 passed" in ran.stdout, ran.stdout
