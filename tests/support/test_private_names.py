"""A library that renames a private attribute stops no other work. A copy of the package asks for other names."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import cloudpickle
import pytest
import tqdm

import mpreg_lab

pytestmark = pytest.mark.slow

RENAMED = {
    "values/adapters/sklearn.py": "_global_config|_threadlocal",
    "values/adapters/pandas*.py": "_global_config|_registered_options|_get_root|_get_registered_option|_mgr|_from_mgr",
    "values/packing/*.py": "_DYNAMIC_CLASS_TRACKER_LOCK|_dynamic_function_reduce",
    "support/global_generators.py": "_inst|_rand",
    "engine/settings/*.py": "_module_locks",
    "engine/output.py": "_instances",
}
PROGRAM = """
import sys
from random import random
import pandas as pd, sklearn, tqdm
import mpreg_lab

class Point: pass

def settings(_):
    return pd.get_option("display.max_rows"), sklearn.get_config()["assume_finite"]

table = pd.DataFrame({"a": [1, 2, 3], "b": pd.array([4, 5, 6], "Int64")})
with mpreg_lab.LocalCluster(1, processes=sys.argv[1] == "processes"):
    loop = mpreg_lab.parallel_map
    assert loop(abs, [-1]) == [1]
    assert loop(lambda _: tqdm.__name__, [0]) == ["tqdm"]
    with pd.option_context("display.max_rows", None), sklearn.config_context(assume_finite=True):
        assert loop(settings, range(2)) == [(None, True)] * 2
    assert loop(settings, range(2)) == [(60, False)] * 2
    assert loop(lambda each: each * 2, [table], cache=True)[0].equals(table * 2)
    assert mpreg_lab.apply(table, lambda row: row * 2, axis=1).equals(table.apply(lambda row: row * 2, axis=1))
    assert type(loop(lambda point: point, [Point()])[0]) is Point
    assert loop(lambda _: random(), [0]) != loop(lambda _: random(), [0])
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("renamed")
    package = shutil.copytree(Path(mpreg_lab.__file__).parent, folder / "mpreg_lab")
    for pattern, names in RENAMED.items():
        for file in package.glob(pattern):
            file.write_text(re.sub(rf"\b({names})\b", r"\1_gone", file.read_text("utf-8")), "utf-8")
    (folder / "program.py").write_text(PROGRAM)
    return folder


@pytest.mark.weekly
@pytest.mark.parametrize("way", ["threads", "processes"])
def test_work_goes_on_and_each_lost_feature_is_named_once(folder, way):
    environment = {**os.environ, "PYTHONPATH": str(folder)}

    done = subprocess.run(
        [sys.executable, "program.py", way], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stderr
    named = sorted(re.findall(r"Warning: (\w+ \S+) lacks", done.stderr))
    assert named == [f"cloudpickle {cloudpickle.__version__}", f"tqdm {tqdm.__version__}"], done.stderr
