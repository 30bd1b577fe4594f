"""mypy tells a reading of a clock from a time since the start of a run."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from mpreg_lab import types

PROGRAM = """
def since_start(sent_s: float, opened_s: ClockTime, began_s: ClockTime) -> float:
    max(sent_s, opened_s)  # wrong
    sent_s - opened_s  # wrong
    opened_s + began_s  # wrong
    since_start(opened_s, opened_s, began_s)  # wrong
    since_start(sent_s, sent_s, began_s)  # wrong
    since_start(sent_s, began_s + sent_s, began_s)
    return max(sent_s, opened_s - began_s)
"""


@pytest.mark.slow
def test_mypy_finds_each_confusion_and_accepts_the_conversions(tmp_path):
    text = Path(types.__file__).read_text(encoding="utf-8") + PROGRAM
    (tmp_path / "program.py").write_text(text, encoding="utf-8")

    command = [sys.executable, "-m", "mypy", "--strict", "program.py"]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout

    wrong = {number for number, line in enumerate(text.splitlines(), 1) if line.endswith("# wrong")}
    assert set(map(int, re.findall(r"program.py:(\d+): error", said))) == wrong, said
