"""A notebook passes nbval however long its cells wait, and also if the last release has saved it."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import nbformat
import pytest
from nbformat.v4 import new_code_cell, new_notebook, new_output

from scripts.notebooks import SHOWS_PROGRESS, execute

ROOT = Path(__file__).parents[2]
AS_USER = {"PYTHONPATH": str(ROOT), "MPREG_PROGRESS": ""}
SLOW_LOOP = """
import time
from mpreg_lab import LocalCluster, parallel_map
cluster = LocalCluster(1, slots=1)
def wait():
    return len(parallel_map(time.sleep, [0.1] * 15))
"""
SHOWS_PROGRESS_LINE = """
import sys
assert "mpreg_lab.notebook.display.progress_display" in sys.modules
"""


@pytest.mark.weekly
@pytest.mark.slow
def test_a_cell_shows_its_progress_under_nbval_and_passes_without_having_saved_it(tmp_path: Path):
    (tmp_path / "waiting.py").write_text(SLOW_LOOP)
    beginnings = {
        "own": (SLOW_LOOP, ""),
        "magic": (f"%load_ext mpreg_lab\n{SLOW_LOOP}", "%%mpreg_parallel\n"),
        "module": ("from waiting import wait", ""),
        "wrong": ("from waiting import wait", ""),
    }
    for name, (setup, magic) in beginnings.items():
        sources = [setup, f"{magic}print('waited', end=' ')\nprint(wait())", SHOWS_PROGRESS_LINE]
        cells = [new_code_cell(source, execution_count=1) for source in sources]
        cells[1].outputs = [new_output("stream", text="waited 14\n" if name == "wrong" else "waited 15\n")]
        nbformat.write(new_notebook(cells=cells), tmp_path / f"{name}.ipynb")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]

    ran = subprocess.run(command, cwd=tmp_path, env=os.environ | AS_USER, capture_output=True, text=True, check=False)

    assert re.findall(r"^FAILED \S*?(\w+)\.ipynb::Cell (\d+)", ran.stdout, re.MULTILINE) == [("wrong", "1")], ran.stdout
    assert "11 passed" in ran.stdout


JOBLIB = """
%load_ext mpreg_lab
import time
from joblib import Parallel, delayed
from mpreg_lab import LocalCluster
cluster = LocalCluster(2)
"""
SLOW_TASKS = "len(Parallel(backend='mpreg')(delayed(time.sleep)(1.5) for _ in range(2)))"


@pytest.mark.slow
def test_slow_tasks_of_joblib_pass_whether_or_not_their_view_was_saved(tmp_path: Path):
    notebook = new_notebook(cells=[new_code_cell(cell) for cell in (JOBLIB, SLOW_TASKS, SLOW_TASKS)])
    notebook.cells[2].metadata["tags"] = [SHOWS_PROGRESS]
    saved = execute(notebook, tmp_path)
    nbformat.write(saved, tmp_path / "tasks.ipynb")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]
    environment = os.environ | AS_USER

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert [output.data for output in saved.cells[1].outputs] == [{"text/plain": "2"}]
    assert "joblib, 2 steps" in str(saved.cells[2].outputs)
    assert "3 passed" in ran.stdout, ran.stdout


CHANGED_OUTPUTS = [
    "%load_ext mpreg_lab\nfrom mpreg_lab import LocalCluster, Step, Workflow\ncluster = LocalCluster(1, slots=1)\n"
    "def twice(x):\n    return 2 * x\ncluster.register(twice)\n"
    "_ = cluster.run(Workflow([Step('b', 'twice', (8,), cache=True)]))",
    "%%mpreg_workflow\nys = [twice(x) for x in range(3)]\nzs = [twice(y) for y in ys]",
    "%%mpreg_workflow --cache\na = twice(8)",
    "%%mpreg_workflow --no-assign\nimport math\nb = twice(1)",
    "math",
    "%%mpreg_parallel --timeout 5\ntwice(1)",
]


@pytest.mark.slow
def test_a_notebook_passes_whether_this_release_or_the_last_one_has_saved_it(tmp_path: Path):
    notebook = new_notebook(cells=[new_code_cell(cell) for cell in CHANGED_OUTPUTS])
    notebook.cells[4].metadata["tags"] = ["raises-exception"]
    text = nbformat.writes(execute(notebook, tmp_path))
    (tmp_path / "new.ipynb").write_text(text, encoding="utf-8")
    for saved in Path(__file__).parent.glob("saved_by_*.ipynb"):
        shutil.copy(saved, tmp_path)
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]
    command += ["--nbval-sanitize-with", str(ROOT / "notebooks" / "nbval_sanitize.cfg")]
    environment = os.environ | AS_USER

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    for new in ("figures are missing here", "move its import", "had no effect", "mpreg-added"):
        assert new in text
    # That cell has saved the NameError for a name which a workflow cell now assigns.
    assert re.findall(r"^FAILED \S*?(\w+)\.ipynb::Cell (\d+)", ran.stdout, re.MULTILINE) == [("saved_by_1_5_0", "4")]
    assert "19 passed" in ran.stdout, ran.stdout


LOAD = "%%mpreg_load --callers 1 --seconds 0.1 --warm-up 0"
NOTES_OF_LOADS = [
    "%load_ext mpreg_lab\nimport itertools, random, pandas\ntable = pandas.DataFrame({'x': [1]})\n"
    "rng = random.Random(0)\ndef same(x):\n    return x",
    f"{LOAD}\nx = rng.random()",
    f"{LOAD}\nx = random.Random(1)",
    f"{LOAD}\nsame(len(table))",
    f"{LOAD} --each n=itertools.count()\nsame(n)",
]


@pytest.mark.weekly
@pytest.mark.slow
def test_the_notes_of_load_tests_are_not_compared(tmp_path: Path):
    notebook = execute(new_notebook(cells=[new_code_cell(cell) for cell in NOTES_OF_LOADS]), tmp_path)
    noted = [cell for cell in notebook.cells if any(output.get("name") == "stdout" for output in cell.outputs)]
    for cell in noted:  # Another machine or release can have other notes, or none.
        cell.outputs = [output for output in cell.outputs if output.get("name") != "stdout"]
    nbformat.write(notebook, tmp_path / "loads.ipynb")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]
    command += ["--nbval-sanitize-with", str(ROOT / "notebooks" / "nbval_sanitize.cfg")]
    environment = os.environ | AS_USER

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert len(noted) == 2
    assert "5 passed" in ran.stdout, ran.stdout


REAL_DIFFERENCES = {
    1: ("\nlast = square(total)", ""),
    3: ("ns = numbers(3)", "ns = numbers(3)\nhalf(1)"),
    4: ("range(3)", "range(4)"),
    5: ("range(2)", "range(1, 3)"),
    7: ("[half(n) for n in range(2)]\n", ""),
    12: ("'a']", "'a'][::2]"),
    15: ("range(12)", "range(13)"),
}
"""Edits of the cells in the notebooks with stages, by their numbers."""


@pytest.mark.weekly
@pytest.mark.slow
def test_stages_are_not_compared_but_lines_and_results_are(tmp_path: Path):
    for path in Path(__file__).parent.glob("stages_by_*.ipynb"):
        shutil.copy(path, tmp_path)
    earlier = nbformat.read(tmp_path / "stages_by_1_5_0.ipynb", as_version=4)
    # A cell that assigns shows no results, and most of these edits only change those.
    earlier.cells[0].source += "\n%mpreg config assign off"
    (tmp_path / "saving").mkdir()
    edited = execute(earlier, tmp_path / "saving")
    for number, (old, new) in REAL_DIFFERENCES.items():
        assert old in edited.cells[number].source
        edited.cells[number].source = edited.cells[number].source.replace(old, new)
    for number, part, old, new in ((10, "steps", "cached", "done"), (14, "results", "9", "8")):
        compared = edited.cells[number].outputs[-1].metadata["mpreg_lab"]
        compared[part] = [text.replace(old, new) for text in compared[part]]
    nbformat.write(edited, tmp_path / "edited.ipynb")
    expected = {("edited", number) for number in (*REAL_DIFFERENCES, 2, 10, 14)}  # Cell 2 shows the run of cell 1.
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]
    command += ["--nbval-sanitize-with", str(ROOT / "notebooks" / "nbval_sanitize.cfg")]
    environment = os.environ | AS_USER

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    failed = re.findall(r"^FAILED \S*?(\w+)\.ipynb::Cell (\d+)", ran.stdout, re.MULTILINE)
    assert {(name, int(number)) for name, number in failed} == expected, ran.stdout
    assert ran.stdout.count("Cell outputs differ") >= len(expected)
    assert f"{3 * len(edited.cells) - len(expected)} passed" in ran.stdout


@pytest.mark.slow
def test_the_figures_of_a_cell_pass_wherever_its_loop_has_run(tmp_path: Path):
    setup = "%load_ext mpreg_lab\nimport time\nPAUSE_S = 0\ndef wait(n):\n    time.sleep(PAUSE_S)\n    return n"
    cells = [setup, "%%mpreg_workflow -o run\nwaited = [wait(n) for n in range(8)]", "run.timeline()", "run.latency()"]
    notebook = execute(new_notebook(cells=list(map(new_code_cell, cells))), tmp_path)
    notebook.cells[0].source = setup.replace("PAUSE_S = 0", "PAUSE_S = 0.7")
    [latency] = notebook.cells[3].outputs
    latency.data["text/plain"] = "RunFigure(latency, 8 steps: 8 done)"  # In 1.5.0, the lines of this cell were steps.
    nbformat.write(notebook, tmp_path / "figures.ipynb")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]

    ran = subprocess.run(command, cwd=tmp_path, env=os.environ | AS_USER, capture_output=True, text=True, check=False)

    assert "4 passed" in ran.stdout, ran.stdout


@pytest.mark.weekly
@pytest.mark.slow
def test_a_warning_of_a_line_in_the_notebook_is_compared_without_the_file_of_its_cell(tmp_path: Path):
    warns = "%%mpreg_workflow\nwarnings.warn('low rate');"
    cells = ["%load_ext mpreg_lab\nimport warnings\nwarnings.simplefilter('always')", warns[:-1], warns, warns]
    notebook = execute(new_notebook(cells=list(map(new_code_cell, cells))), tmp_path)
    [as_step], [edited] = (cell.outputs for cell in notebook.cells[2:])
    as_step.text, places = re.subn(r"^\S+\.py(?=:2: )", "<workflow 59593310>", as_step.text)  # As 1.5.0 has saved it.
    edited.text = edited.text.replace("low", "high")
    nbformat.write(notebook, tmp_path / "warnings.ipynb")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.kernel_ports", "--nbval", "--nbval-current-env"]

    ran = subprocess.run(command, cwd=tmp_path, env=os.environ | AS_USER, capture_output=True, text=True, check=False)

    assert places == 1
    assert re.findall(r"^FAILED \S*?\.ipynb::Cell (\d+)", ran.stdout, re.MULTILINE) == ["3"], ran.stdout
