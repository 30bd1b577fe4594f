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


@pytest.mark.weekly
@pytest.mark.slow
def test_each_node_loads_the_model_once_and_sees_its_own_device(tmp_path: Path):
    check = """
import os

def seen():
    return os.environ["CUDA_VISIBLE_DEVICES"], model() is model()

with LocalCluster({name: "gpu" for name in GPUS}, processes=True, slots=1, env=GPUS) as cluster:
    print(vectors.shape, *(cluster.options(node=name).submit(seen).result() for name in GPUS))
"""

    ran = run_script(tmp_path, recipe("CUDA_VISIBLE_DEVICES") + check)

    assert ran.stdout == "(300, 384) ('0', True) ('1', True)\n", ran.stderr
