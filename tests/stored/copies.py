"""Access to the files that earlier versions have written. See write_fixtures.py."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from mpreg_lab import LocalCluster, Run

FIXTURES = Path(__file__).parent / "fixtures"
PYTHON = "{}.{}".format(*sys.version_info)
WITH_CODE = {
    "ede5bb9": "3.11",
    "ede5bb9-python3.12": "3.12",
    "ede5bb9-python3.13": "3.13",
    "ede5bb9-python3.14": "3.14",
    "8207e20c": "3.11",
    "format-2": "3.11",
    "format-3": "3.11",
    "format-2-python3.12": "3.12",
}
"""The fixtures that have the parts `errors` and `code` of program.py, and the Python that wrote each of them."""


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
