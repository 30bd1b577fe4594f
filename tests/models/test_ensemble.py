"""The recipe with three pretrained models. `.ci/run models` installs its libraries."""

import os
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT, blocks

RECIPE = [
    block.text
    for block in blocks(ROOT / "docs/guide/recipes.md")
    if block.mark == ("run by", "tests/models/test_ensemble.py")
]
CHECK = """
assert is_positive.tolist() == [True, False], is_positive
assert run.frame().loc[["labels", "nearest", "ranked"], "node"].tolist() == ["a", "b", "c"]
assert not run.notices, run.notices
set_ups = [len(run.record.steps[name].usage.set_ups) for name in ("labels", "nearest", "ranked")]
"""
AS_PLAIN_PYTHON = """
cluster.stop()
assert (labels, nearest.tolist(), ranked) == (classify(texts), compare(texts).tolist(), rank(texts))
"""


@pytest.mark.timeout(600)  # It downloads the models.
def test_three_nodes_load_one_model_each_and_vote_as_plain_python_does(tmp_path):
    setup, cell = RECIPE
    first, second = f"{CHECK}assert set_ups == [1, 1, 1], set_ups", f"{CHECK}assert set_ups == [0, 0, 0], set_ups"
    program = (
        "from IPython.core.interactiveshell import InteractiveShell\n"
        f"for cell in {[setup, cell, first, cell, second, AS_PLAIN_PYTHON]!r}:\n"
        "    InteractiveShell.instance().run_cell(cell).raise_error()"
    )
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(ROOT), os.environ.get("PYTHONPATH", "")])}

    ran = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )

    assert ran.returncode == 0, ran.stdout[-3000:] + ran.stderr[-3000:]
