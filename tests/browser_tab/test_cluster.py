"""A cluster in Pyodide, the Python of browser tabs. It runs in Node.js, which is faster than a browser."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.weekly

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
PLATFORM = ["--python-platform", "wasm32-pyemscripten_2026_0", "--python-version", "3.14"]


@pytest.fixture
def libraries(tmp_path: Path) -> Path:
    """The libraries that the package needs, for Pyodide."""
    install = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "--target", str(tmp_path), *PLATFORM]
    subprocess.run([*install, "-c", "constraints.txt", "-r", "pyproject.toml"], cwd=ROOT, check=True)
    return tmp_path


def test_a_cluster_works_in_a_browser_tab(libraries: Path):
    command = ["node", "run.mjs", "cluster.py", str(ROOT), str(libraries)]

    ran = subprocess.run(command, cwd=HERE, capture_output=True, text=True, timeout=200, check=False)

    assert (ran.returncode, ran.stdout) == (0, ""), ran.stdout + ran.stderr
