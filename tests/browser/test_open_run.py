"""The live view of a run that grows while its cell runs."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
import time
from mpreg_lab import LocalCluster

cluster = LocalCluster(3)

def load(month):
    time.sleep(0.2)
    return list(range(100 * month))

def score(rows, degree):
    time.sleep(0.3)
    return len(rows) * degree

def report(scores):
    return max(scores)
"""

GRID = """
with cluster.open_run("grid") as run:
    best = 0
    for month in (1, 2, 3):
        rows = cluster.submit(load, month)
        scores = [cluster.submit(score, rows, degree) for degree in (1, 2, 3, 4)]
        best = max(best, cluster.submit(report, scores).result())
best
"""


PLACES = """
  (view) => Object.fromEntries([...view.querySelectorAll('.mpreg-node')].map((node) => {
    const { x, y } = node.querySelector('.mpreg-box').getBBox();
    return [node.getAttribute('aria-label').split(':')[0], [x, y]];
  }))
"""
SCALE = (
    "(view) => { const svg = view.querySelector('.mpreg-graph'); return svg.clientWidth / svg.viewBox.baseVal.width; }"
)


def test_the_graph_grows_while_the_cell_runs(lab: Lab):
    lab.open("open_run.ipynb", notebook_of([SETUP, GRID]))
    lab.start_all()
    view = lab.output(1).locator(".mpreg-run")

    expect(view).to_contain_text("report")
    lab.screenshot("open_run_early", view)
    view.get_by_role("button", name="Zoom in").click()
    early, scale = view.evaluate(PLACES), view.evaluate(SCALE)
    expect(view).to_contain_text("18 steps")
    late = view.evaluate(PLACES)
    assert {name: late[name] for name in early} == early
    assert abs(view.evaluate(SCALE) - scale) < 0.01
    expect(lab.output(1)).to_contain_text("1200")
    lab.screenshot("open_run_end", view)


CELL = """%%mpreg_workflow -o run
rows   = load(2)
parts  = halves(rows)
scores = [score(part, 3) for part in parts if len(part) > 2]
best   = max(scores)
share  = best / len(rows)
best, share
"""


@pytest.mark.weekly
def test_the_graph_of_a_cell_grows_with_its_results(lab: Lab):
    halves = "def halves(rows):\n    return [rows[i::7] for i in range(7)]"
    lab.open("growing.ipynb", notebook_of([SETUP, halves, CELL]))
    lab.start_all()
    view = lab.output(2).locator(".mpreg-run")

    expect(view).to_contain_text("halves(rows)")
    lab.screenshot("growing_early", view)
    # Four lines and seven items. The step that chooses the items is not counted.
    expect(view).to_contain_text("11 steps: 11 done")
    expect(view).to_contain_text("scores[6]")
    expect(view).to_contain_text("Fold all")
    expect(lab.output(2)).to_contain_text("0.435")
    lab.screenshot("growing_end", view)


SEARCH = """
%env MPREG_PROGRESS=on
from joblib import parallel_config
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

images, digits = (values[:500] for values in load_digits(return_X_y=True))
with parallel_config("mpreg"):
    search = GridSearchCV(SVC(), {"C": [0.1, 1, 10], "gamma": [0.0001, 0.001, 0.01]}, cv=5).fit(images, digits)
search.best_params_
"""


@pytest.mark.weekly
def test_scikit_learn_is_shown_live_without_a_run_of_its_own(lab: Lab):
    lab.open("search.ipynb", notebook_of([SETUP.replace("(3)", "(2, processes=True)"), SEARCH]))
    lab.start_all()
    view = lab.output(1).locator(".mpreg-run")

    expect(view).to_contain_text("fit_and_score")
    lab.screenshot("search_early", view)
    view.get_by_role("tab", name="Steps").click()
    expect(lab.output(1)).to_contain_text("{'C': 10, 'gamma': 0.001}")
    expect(view.locator(".mpreg-steps tbody tr")).to_have_count(45)
    expect(view).to_contain_text("fit_and_score[44] (C=10 gamma=0.01")
    view.get_by_role("tab", name="Graph").click()
    lab.screenshot("search_end", lab.output(1))


TASKS = """
%env MPREG_PROGRESS=on
import sys, threading
from ipywidgets import Button
from joblib import Parallel, delayed

sys.ended = threading.Semaphore(0)

def button(text, count):
    button = Button(description=text)
    button.on_click(lambda _: sys.ended.release(count))
    return button

display(button("End three", 3), button("End all", 60))

def task(i):
    import sys
    sys.ended.acquire()

len(Parallel(backend="mpreg")(delayed(task)(i) for i in range(60)))
"""


def test_the_tasks_of_a_library_stay_in_view_when_a_widget_is_used_and_boxes_are_folded(lab: Lab):
    lab.open("tasks.ipynb", notebook_of([SETUP.replace("(3)", "(4, slots=1)"), TASKS]))
    lab.start_all()
    view = lab.output(1).locator(".mpreg-run")
    boxes = view.locator(".mpreg-node")
    expect(boxes).to_have_count(8)

    lab.output(1).get_by_role("button", name="End three").click()
    expect(boxes).to_have_count(11)
    lab.screenshot("tasks_early", view)
    lab.output(1).get_by_role("button", name="End all").click()

    expect(view).to_contain_text("60 steps: 60 done")
    expect(boxes).to_have_count(1)
    lab.screenshot("tasks_end", view)
    assert view.evaluate(SCALE) == 1
