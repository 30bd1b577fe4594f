"""What running docs/recipes.md as a page does not show."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, blocks

RECIPES = blocks(ROOT / "docs" / "recipes.md")
STAND_IN = """
import os
import numpy as np

class SentenceTransformer:
    def __init__(self, name):
        with open(f"loaded-{os.getpid()}", "x") as file:
            file.write(os.environ["CUDA_VISIBLE_DEVICES"])

    def encode(self, texts, normalize_embeddings):
        counts = np.array([np.bincount(list(text.encode()), minlength=384) for text in texts])
        return counts / np.linalg.norm(counts, axis=1, keepdims=True)
"""


def recipe(word: str) -> str:
    (found,) = (block.text for block in RECIPES if word in block.text)
    return found


def run_script(folder: Path, text: str) -> subprocess.CompletedProcess[str]:
    (folder / "script.py").write_text(text)
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-W", "error", "script.py"]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def test_each_recipe_fits_on_a_screen_and_defines_all_its_names(tmp_path: Path):
    for block in RECIPES:
        assert len(block.text.splitlines()) <= 35, block.line
        (tmp_path / f"line_{block.line}.py").write_text(block.text)
    command = [sys.executable, "-m", "ruff", "check", "--isolated", "--no-cache", "--select", "F", str(tmp_path)]

    checked = subprocess.run(command, capture_output=True, text=True, check=False)

    assert checked.returncode == 0, checked.stdout


@pytest.mark.slow
def test_each_node_loads_the_model_once_and_sees_its_own_device(tmp_path: Path):
    (tmp_path / "sentence_transformers.py").write_text(STAND_IN)
    check = "print(vectors.shape, np.array_equal(vectors[:3], vectors[-3:]))"

    ran = run_script(tmp_path, f"{recipe('SentenceTransformer')}\n{check}")

    assert ran.stdout == "(300, 384) True\n", ran.stderr
    # A second model in a process would fail. One node may get all batches.
    assert sorted(path.read_text() for path in tmp_path.glob("loaded-*")) in (["0", "1"], ["0"], ["1"])
