"""The graph of a `%%mpreg_parallel` cell in JupyterLab."""

import re
from pathlib import Path

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
%mpreg start 2
import os, time
from IPython.display import clear_output
def load():
    while not os.path.exists({gate!r}):
        time.sleep(0.05)
    return ["oslo", "paris", "bern"]
def rate(city):
    time.sleep(0.1)
    return 111 * len(city)
"""
CELL = """%%mpreg_parallel --graph --always
cities = load()
ratings = {}
for city in cities:
    ratings[city] = rate(city)
best = max(ratings, key=ratings.get)
print("rated", len(ratings))
best"""
FAILING = """%%mpreg_parallel --graph
count = 0
while count < 3:
    clear_output(wait=True)
    count += 1
    print(rate("rome"))
share = count / 0
twice = 2 * share"""


def test_a_line_changes_its_state_and_an_item_of_its_loop_opens(lab: Lab, tmp_path: Path):
    lab.open("observed.ipynb", notebook_of([SETUP.format(gate=str(tmp_path / "gate")), CELL, FAILING]))
    lab.start_all()
    view = lab.output(1).locator(".mpreg-run")
    panel = view.locator(".mpreg-panel")

    def box(start: str):
        return view.locator(f'.mpreg-node[aria-label^="{start}"]')

    expect(box("cities")).to_have_class(re.compile("mpreg-running"), timeout=lab.wait_ms)
    expect(box("best").first).to_have_class(re.compile("mpreg-waiting"))
    expect(view.get_by_role("button", name="Cancel")).to_be_hidden()
    (tmp_path / "gate").touch()
    expect(box("cities")).to_have_class(re.compile("mpreg-done"))
    assert not lab.finished()
    lab.screenshot("parallel-graph", lab.cell(1))

    view.get_by_role("gridcell", name="city=paris:").click()
    expect(panel).to_contain_text("555")
    expect(view.get_by_role("button", name=re.compile("Re-run|Debug"))).to_have_count(0)
    lab.screenshot("parallel-graph-item", lab.cell(1))
    lab.page.keyboard.press("Escape")
    box("cities").click()
    panel.get_by_role("button", name="Show", exact=True).click()
    expect(panel).to_contain_text("bern")
    lab.page.keyboard.press("Escape")
    for tab, text in {"Results": "555", "Timeline": "notebook", "Latency": "cities = load()"}.items():
        view.get_by_role("tab", name=tab).click()
        expect(view.get_by_role("tabpanel")).to_contain_text(text)
        lab.screenshot(f"parallel-graph-{tab.lower()}", view)
    expect(lab.output(1).locator(".mpreg-run-static")).to_be_hidden()

    # The view outlasts `clear_output`, and the traceback is IPython's.
    view = lab.output(2).locator(".mpreg-run")
    lab.screenshot("parallel-graph-failed", lab.cell(2))
    expect(box("share")).to_have_class(re.compile("mpreg-failed"))
    expect(box("while")).to_contain_text("in order")
    expect(lab.output(2)).to_contain_text("----> 7 share = count / 0")
    for cell, headline in zip(lab.save().cells[1:], ["9 steps: 9 done", "1 failed, 1 skipped"], strict=False):
        assert headline in cell.outputs[1].data["text/html"]
