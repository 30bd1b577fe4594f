"""The package with other Pythons, on Binder, and with old libraries."""

from __future__ import annotations

import os
import subprocess
import tomllib
from pathlib import Path

import nbformat
import pytest
from nbformat.v4 import new_code_cell, new_notebook

from scripts import binder, kernels
from tests.support.environments import ROOT, environment
from tests.support.limited_service import LimitedService
from tests.support.other_python import installed_pythons

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(900)]  # They install libraries.

COLAB = (
    *("ipykernel==6.17.1", "ipython==7.34.0", "ipywidgets==7.7.1"),
    *("pandas==2.2.2", "matplotlib==3.10.0", "psutil==5.9.5"),
)
TESTED = (
    "tests/cells/workflows/test_notation.py",
    "tests/values/test_payload.py",
    "tests/architecture/test_missing_libraries.py",
    "tests/cluster/sending/test_annotations.py",
    "tests/values/comparing/test_library_names.py",
)


# CI runs the other tests on 3.11, and `.ci/run conda` has the newest Python.
@pytest.mark.parametrize("minor", [12, 13, 14])
def test_clusters_work_with_each_python(minor: int, tmp_path: Path):
    needed = (
        "anyio[trio]",
        "filelock",
        "hypothesis",
        "ipykernel",
        "pytest-timeout",
        "pytest-xdist",
        "trustme",
        "pydantic",
    )
    constraints = f"--constraint={ROOT / 'constraints.txt'}"
    # `.ci/run weekly` adds libraries that are compiled for this Python.
    inside = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    python = installed_pythons().get(minor)
    assert python, f"Python 3.{minor} is not on PATH. `.ci/run weekly` installs it"
    home = environment(tmp_path / "venv", "notebook", "pytest-asyncio", *needed, constraints, python=python)
    tests = [home / "python", "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not slow", *TESTED]

    done = subprocess.run(tests, cwd=ROOT, env=inside, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-1000:]


def test_dask_clusters_work_with_the_lowest_version_of_distributed(tmp_path: Path):
    [requirement] = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["dask"]
    needed = ("filelock", "hypothesis", "jupyter-client", "numpy", "pytest-timeout", "trustme")
    home = environment(tmp_path / "lowest", "dask", "pytest-asyncio", requirement.replace(">=", "=="), *needed)
    tests = [
        home / "python",
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "tests/cluster/dask_pool/test_dask_elsewhere.py",
    ]

    done = subprocess.run(tests, cwd=ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-1000:]


def test_tutorials_run_with_the_libraries_of_colab(tmp_path: Path):
    home = environment(tmp_path / "colab", "notebook,examples,dask,profile,test", *COLAB, "nbclient")
    notebooks = [ROOT / "notebooks" / name for name in ("01_first_workflow.ipynb", "09_resources_and_routing.ipynb")]
    own = tmp_path / "own.ipynb"
    cells = [
        "%load_ext mpreg_lab\n%mpreg start 2 --processes\nimport time, mpreg_lab, pandas as pd",
        "mpreg_lab.parallel_map(time.sleep, [1.5, 1.5])",
        "%%mpreg_workflow --assign\ntable = pd.DataFrame({'sold': [1]})\ndisplay(table);",
        "%%mpreg_parallel --always\nfor pause in (1.5, 1.4):\n    time.sleep(pause)\n    print(pause)",
    ]
    nbformat.write(new_notebook(cells=list(map(new_code_cell, cells))), own)
    inside = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "MPREG_PROGRESS")}

    for arguments in (notebooks, ["--inplace", own]):
        done = subprocess.run(
            [home / "jupyter", "execute", "--timeout=120", *arguments],
            env=inside | {"PATH": f"{home}{os.pathsep}{os.environ['PATH']}"},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr[-3000:]

    _, loop, step, cell = [[output.get("data", {}) for output in each.outputs] for each in nbformat.read(own, 4).cells]
    assert "application/vnd.jupyter.widget-view+json" in loop[0]
    assert loop[1]["text/plain"].startswith("sleep: 2 of 2 done")
    assert any(forms.get("text/plain", "").startswith("2 iterations on 2 processes in ") for forms in cell)
    assert any("<th>sold</th>" in forms.get("text/html", "") and "sold" in forms["text/plain"] for forms in step)


def test_errors_of_aiohttp_keep_their_class_on_processes(tmp_path: Path):
    home = environment(tmp_path / "aiohttp", "", "aiohttp")
    program = """
import sys, aiohttp, mpreg_lab

async def ask(url):
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.get(url)

with mpreg_lab.LocalCluster(1, processes=True) as cluster:
    error = cluster.submit(ask, sys.argv[1]).exception()
print(type(error).__name__, error.status, error.headers["retry-after"], error.request_info.method)
"""

    with LimitedService(at_once=0, per_second=1, work_s=0) as service:
        done = subprocess.run(
            [home / "python", "-c", program, service.url], capture_output=True, text=True, check=False
        )

    assert done.stdout.split() == ["ClientResponseError", "429", "1", "GET"], done.stderr[-3000:]


def test_waiting_cells_work_with_the_oldest_kernel():
    assert kernels.main([kernels.RELEASES[0]]) == 0


def test_binder_opens_and_runs_the_first_tutorial():
    assert binder.main([]) == 0
