"""The tutorials under nbval. The first one is among the journeys."""

import os
import subprocess
import sys

import nbformat
import pytest

from tests.support.environments import ROOT

FOLDER = ROOT / "notebooks"
LATER = sorted(path.name for path in FOLDER.glob("*.ipynb") if not path.name.startswith("01_"))
EACH_COMMIT = ("02_loops_and_futures.ipynb", "04_only_what_is_outdated.ipynb", "08_when_things_fail.ipynb")
"""The others are weekly, because the gate also compares outputs as nbval does."""


def assert_passes_nbval(name, environment):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "tests.support.kernel_ports"]
    command += ["-p", "tests.support.green_notebooks"]
    command += ["--nbval", "--nbval-sanitize-with", FOLDER / "nbval_sanitize.cfg", FOLDER / name]
    cells = [cell for cell in nbformat.read(FOLDER / name, 4).cells if cell.cell_type == "code"]

    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)

    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-1000:]
    assert f"\n{len(cells)} passed" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [name if name in EACH_COMMIT else pytest.param(name, marks=pytest.mark.weekly) for name in LATER]
)
def test_a_tutorial_has_its_saved_outputs(name):
    environment = {key: value for key, value in os.environ.items() if not key.startswith(("MPREG_", "PYTEST_"))}
    environment["MPREG_LAB_STRICT_VIEWS"] = "1"

    assert_passes_nbval(name, environment)
