"""The benchmark of drawn and waiting loops runs. It compares each result with that of the plain loop."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.weekly
def test_a_small_run_has_a_figure_for_each_tool():
    command = [sys.executable, "-m", "benchmarks.loops", "--count", "12", "--scale", "0.02"]

    text = subprocess.check_output(command, cwd=Path(__file__).parents[2], encoding="utf-8")

    rows = {cells[1].strip(): cells[2] for line in text.splitlines() if len(cells := line.split("|")) > 2}
    assert "12 drawn loops" in rows
    for name in ("default options", "ThreadPoolExecutor", "joblib", "mpreg_lab"):
        assert float(rows[name]) > 0
