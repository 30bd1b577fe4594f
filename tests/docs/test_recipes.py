"""What running docs/guide/recipes.md as a page does not show."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, blocks

PAGE = ROOT / "docs/guide/recipes.md"
RECIPES = blocks(PAGE)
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
    lines = PAGE.read_text(encoding="utf-8").splitlines()
    scripts = defaultdict(str)
    for block in RECIPES:
        assert len(block.text.splitlines()) <= 35, block.line
        section = sum(line.startswith("## ") for line in lines[: block.line])
        code = re.sub(r"^%%mpreg_workflow .*-o (\w+)$", r"\1 = None", block.text, flags=re.MULTILINE)
        scripts[section] += re.sub(r"^%.*", "", code, flags=re.MULTILINE) + "\n"
    for section, script in scripts.items():
        (tmp_path / f"recipe_{section}.py").write_text(script)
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
