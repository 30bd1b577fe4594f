"""Importing a part of the package loads only the libraries that it needs. Each test starts a new interpreter."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
NOTEBOOK = {"IPython", "ipykernel", "ipywidgets", "matplotlib", "numpy", "pandas"}
HEAVY = NOTEBOOK | {"distributed", "joblib", "pytest", "websockets"}

LOAD_EXTENSION = """
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance()
shell.run_line_magic("load_ext", "mpreg_lab")
assert "mpreg_workflow" in shell.magics_manager.magics["cell"], "no %%mpreg_workflow"
assert "mpreg" in shell.magics_manager.magics["line"], "no %mpreg"
"""


def loaded(code: str, home: Path) -> set[str]:
    """Return the names of all modules that are loaded after the code has run in a new interpreter."""
    report = "\nimport sys\nprint('LOADED', *sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", code + report],
        cwd=ROOT,
        env=os.environ | {"HOME": str(home), "IPYTHONDIR": str(home / "ipython")},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return set(done.stdout.partition("LOADED")[2].split())


def test_importing_the_package_loads_nothing_heavy(tmp_path: Path):
    assert loaded("import mpreg_lab", tmp_path) & HEAVY == set()


def test_a_cluster_outside_of_a_notebook_loads_no_notebook_libraries(tmp_path: Path):
    assert loaded("from mpreg_lab import Client, LocalCluster", tmp_path) & NOTEBOOK == set()


def ours(names: str) -> set[str]:
    return {f"mpreg_lab.{name}" for name in names.split()}


def test_the_extension_loads_little_until_it_is_used(tmp_path: Path):
    modules = loaded(LOAD_EXTENSION + "shell.run_cell('answer = 42')\nshell.complete('ans')", tmp_path)

    assert modules & {"matplotlib", "distributed", "ipywidgets", "msgspec"} == set()
    assert modules & ours("cells.workflows client.runs cluster engine node transport view") == set()
    assert len([name for name in modules if name.startswith("mpreg_lab.")]) < 50


def test_a_brief_cell_loads_no_code_for_clusters(tmp_path: Path):
    cell = "%%mpreg_parallel\nsizes = [abs(n) for n in range(1)]\nfor size in sizes: print(size)"

    modules = loaded(f"{LOAD_EXTENSION}shell.run_cell({cell!r}).raise_error()", tmp_path)

    assert "mpreg_lab.parallel_loops.runtime.loop" in modules
    assert modules & ours("cells.workflows client.runs cluster node store transport") == set()


def test_a_node_process_loads_no_code_for_notebooks_or_clients(tmp_path: Path):
    modules = loaded("import mpreg_lab.cluster.node_process, mpreg_lab.parallel_loops.worker.work", tmp_path)

    assert modules & ours("cells client.runs notebook parallel_loops.analysis store view.drawing") == set()


def test_a_cluster_loads_no_pictures_until_a_run_is_shown(tmp_path: Path):
    modules = loaded("import mpreg_lab.cluster.local, mpreg_lab.notebook.rebinding", tmp_path)

    assert modules & ours("cells.workflows store view.drawing.charts view.reports.html") == set()


def test_the_progress_line_loads_no_translation_of_workflow_cells(tmp_path: Path):
    modules = loaded("import mpreg_lab.notebook.display.progress_display, mpreg_lab.notebook.rebinding", tmp_path)

    assert modules & ours("cells.workflows.translation notebook.magics") == set()


def test_a_heavy_import_would_be_seen(tmp_path: Path):
    assert loaded("import pandas, websockets", tmp_path) & HEAVY >= {"numpy", "pandas", "websockets"}
