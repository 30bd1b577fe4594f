"""The settings for Ruff in docs/reference/platforms.md."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from tests.docs.pages import ROOT, blocks

(SETTINGS,) = (block.text for block in blocks(ROOT / "docs/reference/platforms.md") if block.language == "toml")
CELLS = [
    "import math\n\n%load_ext mpreg_lab\n%mpreg start",
    "%%mpreg_workflow -o run\nroot  = math.sqrt(4) @ 'cpu'",
    'print(run["root"], cluster, misspelt)',
]


def fixed(folder: Path, settings: str) -> tuple[list[str], set[str]]:
    """Fix and format a notebook. Return its cells, and the names that are reported."""
    cell = {"cell_type": "code", "metadata": {}, "outputs": [], "execution_count": None}
    cells = [cell | {"source": source} for source in CELLS]
    notebook = folder / "work.ipynb"
    notebook.write_text(json.dumps({"cells": cells, "metadata": {}, "nbformat": 4, "nbformat_minor": 4}))
    (folder / "pyproject.toml").write_text(settings)

    def ruff(*words: str) -> str:
        command = [sys.executable, "-m", "ruff", *words, "--no-cache", notebook.name]
        return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False).stdout

    problems = json.loads(ruff("check", "--fix", "--output-format", "json"))
    ruff("format")
    sources = ["".join(each["source"]) for each in json.loads(notebook.read_text())["cells"]]
    return sources, {problem["message"].split("`")[1] for problem in problems}


def test_without_the_settings_ruff_deletes_an_import_and_misses_variables(tmp_path: Path):
    cells, reported = fixed(tmp_path, "[tool.ruff]")

    assert "import math" not in cells[0]
    assert reported == {"run", "cluster", "misspelt"}


def test_with_the_settings_ruff_changes_nothing_and_reports_only_the_mistake(tmp_path: Path):
    assert fixed(tmp_path, SETTINGS) == (CELLS, {"misspelt"})
