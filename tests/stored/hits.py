"""Run the programs of test_hits.py. As a script, let a commit of the package write their fixtures for this Python.

Usage: python tests/stored/hits.py COMMIT [PROGRAM]
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

HERE = Path(__file__).parent
FOLDERS = {
    "cached_work.py": HERE / "fixtures" / "hits",
    "cached_iterations.py": HERE / "fixtures" / "iterations",
    "cached_cells.py": HERE / "fixtures" / "cells",
    "cached_credentials.py": HERE / "fixtures" / "credentials",
    "cached_assignments.py": HERE / "fixtures" / "assignments",
    "cached_logs.py": HERE / "fixtures" / "logs",
    "kept_calls.py": HERE / "fixtures" / "calls",
}
WAYS = ("threads", "processes")
# Keys contain the build of Python and the versions of libraries. These must not decide the test, also on the nodes.
_SITE = """
import importlib.metadata
import sys

sys.modules["pyarrow"] = None
sys.version = "{}.{}.0 (main, Jan  1 2026, 00:00:00) [GCC]".format(*sys.version_info)
version = importlib.metadata.version
importlib.metadata.version = lambda name: "1" if name in ("numpy", "pandas", "joblib") else version(name)
"""


def fixture_of(program: str, release: str) -> Path:
    """Return the place of the fixture that a release writes with this Python."""
    return FOLDERS[program] / "{}-python{}.{}.zip".format(release, *sys.version_info)


def answers_in(folder: Path, way: str) -> dict[str, list[str]]:
    """Return the results of the last run in a folder, by the name of the case."""
    return dict(json.loads((folder / f"{way}.json").read_bytes()))


def run_in(folder: Path, program: str, way: str) -> None:
    """Run the program with the store of a folder, and with its copy of the package if it has one."""
    shutil.copy(HERE / program, folder)
    (folder / "sitecustomize.py").write_text(_SITE)
    path = os.pathsep.join([str(folder), *filter(None, [os.environ.get("PYTHONPATH")])])
    environment = {**os.environ, "PYTHONPATH": path, "IPYTHONDIR": str(folder / "ipython")}
    subprocess.run([sys.executable, program, way], cwd=folder, env=environment, check=True, stdout=subprocess.DEVNULL)


def write_fixture(program: str, commit: str) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name, "package")
        archive = ["git", "archive", "--output", f"{name}/package.zip", commit, "mpreg_lab"]
        subprocess.run(archive, cwd=HERE.parents[1], check=True)
        shutil.unpack_archive(f"{name}/package.zip", folder)
        for way in WAYS:
            # A kept call around a loop is a hit only in its own folder. It would hide the iterations of the next way.
            folder = folder.rename(Path(name, way))
            run_in(folder, program, way)
        with zipfile.ZipFile(fixture_of(program, commit), "x", zipfile.ZIP_DEFLATED) as fixture:
            for path in sorted([*folder.glob("*.json"), *folder.glob("store/cache/*")]):
                fixture.write(path, path.relative_to(folder))


if __name__ == "__main__":
    for each in sys.argv[2:] or FOLDERS:
        write_fixture(each, sys.argv[1])
