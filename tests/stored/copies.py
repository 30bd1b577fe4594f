"""Access to the files that earlier versions have written. See write_fixtures.py."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from mpreg_lab import LocalCluster, Run

FIXTURES = Path(__file__).parent / "fixtures"
PYTHON = "{}.{}".format(*sys.version_info)
WITH_CODE = {
    "ede5bb9": "3.11",
    "ede5bb9-python3.12": "3.12",
    "ede5bb9-python3.13": "3.13",
    "ede5bb9-python3.14": "3.14",
    "ede5bb9-python3.15": "3.15",
    "8207e20c": "3.11",
    "3793f42e": "3.11",
    "66c23634": "3.11",
    "8728cc5a": "3.11",
    "1be54e67": "3.11",
    "ef127d35": "3.11",
    "1.0.0": "3.11",
    "1.1.0": "3.11",
    "1.2.0": "3.11",
    "1.3.0": "3.11",
    "1.4.0": "3.11",
    "1.5.0": "3.11",
    "fa53dd61": "3.11",
    "2.0.0": "3.15",
    "format-2": "3.11",
    "format-3": "3.11",
    "format-4": "3.11",
    "format-5": "3.11",
    "format-6": "3.11",
    "format-7": "3.11",
    "cached-results-6": "3.11",
    "cached-results-8": "3.11",
    "format-2-python3.12": "3.12",
}
"""The fixtures that have the parts `errors` and `code` of program.py, and the Python that wrote each of them."""

_AS_WRITTEN = """
import sys
sys.modules["pyarrow"] = None
sys.version = "{}.{}.0 (main, Jan  1 2026, 00:00:00) [GCC]".format(*sys.version_info)  # As in write_fixtures.py.
exec(compile(open("program.py").read().partition("if __name__")[0], "program.py", "exec"))
"""


def continued(fixture: str, folder: Path, code: str) -> Any:
    """Run code after the definitions of program.py, next to a copy of a store. Return its variable `answer`."""
    copy_of_store(fixture, folder)
    shutil.copy(FIXTURES.parent / "program.py", folder)
    text = f"{_AS_WRITTEN}{code}\nsys.stdout.write(__import__('json').dumps(answer))"
    done = subprocess.run([sys.executable, "-c", text], cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def copy_of_store(fixture: str, folder: Path) -> Path:
    """Return a copy of a store in this folder, because opening a store may change it."""
    copy = Path(shutil.copytree(FIXTURES / fixture / "store", folder / "store"))
    copy.chmod(0o700)
    return copy


def runs_of(cluster: LocalCluster) -> dict[str, Run]:
    """Return the runs of a cluster by name. All must be complete, not only records."""
    runs = cluster.runs[:]
    assert [isinstance(run, Run) for run in runs] == [True] * len(runs)
    return {run.record.name: run for run in runs if isinstance(run, Run)}
