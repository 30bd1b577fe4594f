"""The package with each Python of this machine, on Binder, and with old libraries."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from scripts import binder, kernels
from tests.environments import ROOT, UV, environment

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # They install libraries.

COLAB = ("ipykernel==6.17.1", "ipython==7.34.0", "ipywidgets==7.7.1", "pandas==2.2.2", "matplotlib==3.10.0")
TESTED = (
    "tests/cells/workflows/test_notation.py",
    "tests/values/test_payload.py",
    "tests/test_missing_libraries.py",
    "tests/cluster/sending/test_annotations.py",
    "tests/values/comparing/test_library_names.py",
)


def other_pythons() -> dict[int, str]:
    """Return the paths of the installed versions of Python 3 that the package supports, including those of pyenv.

    The one that runs this test is left out, because it runs all other tests too.
    """
    places = [*map(str, Path.home().glob(".pyenv/versions/*/bin")), os.environ["PATH"]]
    command = [*UV, "python", "list", "--only-installed", "--output-format", "json", ">=3.11"]
    inside = os.environ | {"PATH": os.pathsep.join(places)}
    found = json.loads(subprocess.run(command, env=inside, capture_output=True, check=True).stdout)
    # Those in PATH come last, because pyenv has commands there that fail.
    pythons = {each["version_parts"]["minor"]: each["path"] for each in found[::-1] if each["variant"] == "default"}
    return {minor: path for minor, path in pythons.items() if minor != sys.version_info.minor}


def test_clusters_work_with_each_python(tmp_path: Path):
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
    failed = {}
    for minor, python in other_pythons().items():
        home = environment(tmp_path / f"3.{minor}", "notebook,test", *needed, constraints, python=python)
        tests = [str(home / "python"), "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not slow", *TESTED]
        done = subprocess.run(tests, cwd=ROOT, capture_output=True, text=True, check=False)
        if done.returncode:
            failed[f"3.{minor}"] = done.stdout[-3000:] + done.stderr[-1000:]

    assert not failed, "\n".join(f"Python {version}:\n{text}" for version, text in failed.items())


def test_dask_clusters_work_with_the_lowest_version_of_distributed(tmp_path: Path):
    [requirement] = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["dask"]
    needed = ("filelock", "hypothesis", "jupyter-client", "numpy", "pytest-timeout", "trustme")
    home = environment(tmp_path / "lowest", "test", requirement.replace(">=", "=="), *needed)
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
    home = environment(tmp_path / "colab", "notebook", *COLAB, "nbclient")
    notebooks = [ROOT / "notebooks" / name for name in ("01_first_workflow.ipynb", "09_resources_and_routing.ipynb")]
    inside = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}

    done = subprocess.run(
        [home / "jupyter", "execute", "--timeout=120", *notebooks],
        env=inside | {"PATH": f"{home}{os.pathsep}{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stderr[-3000:]


def test_waiting_cells_work_with_the_oldest_kernel():
    assert kernels.main([kernels.RELEASES[0]]) == 0


def test_binder_opens_and_runs_the_first_tutorial():
    assert binder.main([]) == 0
