"""One line teaches the package a method that changes its array. Then each way of running work knows it."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import mpreg_lab

PROGRAM = '''
import json, sys
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

shell = InteractiveShell.instance()

def said(cell):
    with capture_output() as shown:
        shell.run_cell(cell, store_history=True).raise_error()
    return shown.stdout + shown.stderr

said("""
%load_ext mpreg_lab
import numpy as np
from mpreg_lab import LocalCluster
cluster = LocalCluster(1, processes=True, slots=1)
small, for_map, for_futures = np.ones(3), np.ones(1_000_000), np.ones(1_000_000)
def swap_small(n):
    small.byteswap(True)
def swap_in_map(n):
    if n == 30:
        for_map.byteswap(True)
def swap_in_future(n):
    if n == 30:
        for_futures.byteswap(True)
""")
answers = {
    "map": "'for_map' has changed" in said("list(cluster.map(swap_in_map, range(40)))"),
    "futures": "'for_futures' has changed" in said("for n in range(40): cluster.submit(swap_in_future, n).result()"),
    "parallel": "which the loop changes" in said("%%mpreg_parallel --dry-run\\nfor n in range(4):\\n    swap_small(n)"),
}
cell = "%%mpreg_workflow\\nrow = np.ones(3)\\nsize = row.byteswap(True).size"
answers["workflow"] = "once more" not in said(cell)
assert shell.user_ns["row"].tobytes() == shell.user_ns["small"].byteswap().tobytes()
said("cluster.stop()\\n%mpreg stop --all")
with open("answers.json", "w") as file:
    json.dump(answers, file)
'''


def knowing(folder: Path) -> set[str]:
    """Return the ways that know `byteswap(True)` to change its array, with the copy of the package in a folder."""
    environment = os.environ | {"PYTHONPATH": str(folder), "IPYTHONDIR": str(folder / "ipython"), "MPREG_STORE": ""}
    subprocess.run([sys.executable, "-c", PROGRAM], cwd=folder, env=environment, check=True)
    return {way for way, knows in json.loads((folder / "answers.json").read_bytes()).items() if knows}


@pytest.mark.weekly
@pytest.mark.slow
def test_one_line_teaches_both_magics_map_and_futures_a_method(tmp_path):
    package = shutil.copytree(Path(mpreg_lab.__file__).parent, tmp_path / "mpreg_lab")
    conventions = package / "libraries" / "conventions.py"
    assert knowing(tmp_path) == set()

    text = conventions.read_text("utf-8")
    assert text.count(" move_to_end ") == 1
    conventions.write_text(text.replace(" move_to_end ", " move_to_end byteswap "), "utf-8")

    assert knowing(tmp_path) == {"workflow", "parallel", "map", "futures"}
