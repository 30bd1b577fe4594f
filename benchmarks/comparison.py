"""Measures the task of docs/reference/comparison.md, and writes a table into docs/reference/measurements.md.

python -m benchmarks.comparison [ROUNDS]
"""

from __future__ import annotations

import json
import re
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.machine import describe_machine
from benchmarks.sections import replace_section
from tests.docs.pages import ROOT, blocks

PAGE = ROOT / "docs/reference/comparison.md"
GRID = Path(__file__).with_name("grid.py")
VERSIONS = ["mpreg_lab: workflow cell", "mpreg_lab: executor", "joblib", "Dask", "pipefunc"]
_MPREG = "from mpreg_lab import LocalCluster; cluster = LocalCluster(2, processes=True)"
WORKERS = dict(
    zip(
        VERSIONS,
        [
            (_MPREG, "winner = run['winner']; cluster.stop()"),
            (_MPREG, "cluster.stop()"),
            ("", "from joblib.externals.loky import get_reusable_executor; get_reusable_executor().shutdown()"),
            (
                "from distributed import Client; "
                "client = Client(n_workers=2, threads_per_worker=1, dashboard_address='127.0.0.1:0')",
                "client.shutdown()",
            ),
            (
                "from concurrent.futures import ProcessPoolExecutor; executor = ProcessPoolExecutor(2)",
                "executor.shutdown()",
            ),
        ],
        strict=True,
    )
)
"""What each version needs before and after its block."""

_PROGRAM = """
import json, sys, time
from IPython.core.interactiveshell import InteractiveShell

if __name__ == "__main__":
    shell = InteractiveShell.instance()
    began_s = time.perf_counter()
    for cell in json.loads(sys.argv[1]):
        if not shell.run_cell(cell).success:
            sys.exit(1)
    print(json.dumps([time.perf_counter() - began_s, str(shell.user_ns["winner"])]))
"""


def code(version: str) -> str:
    """Return the block of a version on the page."""
    return blocks(PAGE)[VERSIONS.index(version)].text


def measure(version: str, changes: str = "") -> tuple[float, str]:
    """Run a version in a new process. Return the seconds and the result.

    Args:
        changes: Python code that is added to the module with the functions.
    """
    before, after = WORKERS[version]
    cells = ["%load_ext mpreg_lab", "from grid import *", before, code(version), after]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "grid.py").write_text(f"{GRID.read_text()}\n{changes}")
        program = Path(folder, "program.py")
        program.write_text(_PROGRAM)
        command = [sys.executable, str(program), json.dumps(cells)]
        ran = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600, check=False)
    if ran.returncode:
        raise RuntimeError(f"{version} failed:\n{ran.stdout[-3000:]}{ran.stderr[-3000:]}")
    wall_s, winner = json.loads(ran.stdout.splitlines()[-1])
    return wall_s, winner


def main(rounds: int) -> None:
    """Measure all versions in turn, and write the table."""
    found: dict[str, list[tuple[float, str]]] = {version: [] for version in VERSIONS}
    for _ in range(rounds):
        for version, runs in found.items():
            runs.append(measure(version))
            print(version, runs[-1], flush=True)
    rows = ["| | code | seconds |", "| --- | ---: | ---: |"]
    for version, runs in found.items():
        lines = [line for line in code(version).splitlines() if line and not re.match("%|from |import ", line)]
        wall_s = statistics.median(run[0] for run in runs)
        rows.append(f"| {version} | {len(lines)} lines | {wall_s:.1f} |")
    machine = f"Machine: {describe_machine()}. "
    machine += "One run." if rounds == 1 else f"Medians of {rounds} runs."
    replace_section(ROOT / "docs/reference/measurements.md", "comparison", "\n".join([machine, "", *rows]))


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 3)
