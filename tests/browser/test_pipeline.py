"""A cached pipeline in JupyterLab: its tabs while it runs, the buttons that run it again, and its graph after edits."""

import re
from pathlib import Path

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of
from tests.browser.test_items import WAYS, column, open_tab

SETUP = """%load_ext mpreg_lab
import fcntl, os, pathlib, time
os.chdir({folder!r})
%mpreg start 2 {flags}
paths = [pathlib.Path(f"shop_{{shop:02}}.csv") for shop in range(40)]
for shop, path in enumerate(paths):
    path.write_text(str(shop))

def load(path): return path.read_text()
def clean(text): return int(text)
def combine(numbers): return sum(numbers)
def report(scores): return max(scores)

def fit(table, model):
    time.sleep(0.05 * len(model))
    if model == "forest":
        with open("gate") as gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
    return table * len(model)
"""
PIPELINE = """%%mpreg_workflow --cache
raw = [load(path) for path in paths]
tidy = [clean(text) for text in raw]
table = combine(tidy)
scores = [fit(table, model) for model in ("ridge", "tree", "forest")]
best = report(scores)"""
EDITS = "paths[7].write_text('107')\ndef report(scores): return min(scores)"
TABS = ("Graph", "Timeline", "Latency", "Steps", "Events", "Results")


@WAYS
def test_a_pipeline_can_be_read_while_it_runs_and_says_why_steps_run_again(
    lab: Lab, tmp_path: Path, gate, theme, flags
):
    name = f"pipeline_{theme.lower()}"
    lab.use_theme(theme)
    lab.open(f"{name}.ipynb", notebook_of([SETUP.format(folder=str(tmp_path), flags=flags), PIPELINE, EDITS, PIPELINE]))
    lab.start_all()
    view, edited = (lab.output(index).locator(".mpreg-run") for index in (1, 3))
    scores = view.locator(".mpreg-items").last

    expect(view.locator(".mpreg-headline")).to_contain_text("83", timeout=lab.wait_ms)
    for tab in TABS:
        expect(open_tab(view, tab)).to_contain_text(re.compile("raw|load"))
        lab.screenshot(f"{name}_running_{tab.lower()}", view)
    expect(scores.locator("tbody tr")).to_contain_text(["3900", "3120", "running"])
    column(view, 0).last.get_by_role("button").click()
    view.locator(".mpreg-panel").get_by_role("button", name="Show stack").click()
    expect(view.locator(".mpreg-panel")).to_contain_text("in fit")
    gate.close()
    assert lab.finished()

    expect(scores).to_contain_text("4680")
    expect(edited.locator(".mpreg-headline")).to_contain_text("7 done, 78 cached")
    expect(edited).to_contain_text("shop_07.csv changed")
    for tab in TABS:
        open_tab(edited, tab)
        lab.screenshot(f"{name}_edited_{tab.lower()}", edited)

    open_tab(edited, "Graph").get_by_role("button", name=re.compile(r"^table\b")).first.click()
    edited.get_by_role("button", name="Re-run from here").click()
    expect(edited.locator(".mpreg-headline")).to_contain_text(re.compile("85 steps: .*80 reused"))
    lab.screenshot(f"{name}_again", edited)
