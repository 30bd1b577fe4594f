"""An ordinary slow cell under `%%mpreg_parallel`, in JupyterLab."""

import re
from pathlib import Path

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%env MPREG_PROGRESS=on
%load_ext mpreg_lab
import fcntl, time
import matplotlib.pyplot as plt

def score(depth):
    time.sleep(0.4)
    if depth == 5:
        with open("gate") as gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
    return depth * (7 - depth)
"""
INDEPENDENT = """%%mpreg_parallel --always
scores = {}
for depth in range(6):
    scores[depth] = score(depth)
    print("depth", depth, "scores", scores[depth])
plt.figure(figsize=(4, 1.5))
plt.plot(scores.values())
max(scores, key=scores.get)
"""
DEPENDENT = """%%mpreg_parallel
best = 1
for _ in range(5):
    best = score(best) % 5
"""
FAILING = """%%mpreg_parallel
shares = []
for depth in (3, 2, 0, 1):
    shares.append(12 / score(depth))
"""


def test_a_slow_cell_shows_its_iterations_as_they_arrive_and_says_why_it_stays_in_order(lab: Lab, tmp_path: Path, gate):
    setup = f"import os\nos.chdir({str(tmp_path)!r}){SETUP}"
    lab.open("slow_cell.ipynb", notebook_of([setup, INDEPENDENT, DEPENDENT, FAILING, "shares"]))
    lab.start_all()
    line = lab.output(1).locator(".mpreg-wait")

    expect(line).to_contain_text(re.compile(r"for depth: 5 of 6 done"))
    expect(lab.output(1)).to_contain_text("depth 4 scores 12")
    lab.screenshot("slow_cell_running", lab.cell(1))
    gate.close()

    assert not lab.finished()
    expect(line).to_contain_text("6 iterations on")
    expect(lab.output(1)).not_to_contain_text("for part in parts")
    expect(lab.output(2)).to_contain_text("needs 'best' from the iteration before")
    expect(lab.output(3)).to_contain_text("ZeroDivisionError")
    assert lab.run_cell(4)
    expect(lab.output(4)).to_contain_text("[1.0, 1.2]")
    lab.screenshot("slow_cell")
