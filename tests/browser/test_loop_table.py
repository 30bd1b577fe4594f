"""The table of a loop in JupyterLab: it fills in, a failed cell is repaired, and the keyboard reaches all of it."""

import re
from pathlib import Path

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
%mpreg start 2
import os, time
def load(city):
    while city == "bern" and not os.path.exists({gate!r}):
        time.sleep(0.05)
    return {{"price" if city == "rome" else "units": len(city)}}
def clean(rows):
    return rows["units"]
def double(number):
    return 2 * number
"""
LOOP = """%%mpreg_workflow
sold = {}
for city in ["oslo", "rome", "bern"]:
    rows = load(city)
    units = clean(rows)
    sold[city] = units
sold"""
REPAIR = "def clean(rows):\n    return rows.get('units', 0)"
MANY = "%%mpreg_workflow\nonce = [double(i) for i in range(40)]\ntwice = [double(n) for n in once]\ntotal = sum(twice)"


def test_a_table_fills_in_and_its_failed_cell_is_repaired(lab: Lab, tmp_path: Path):
    lab.open("table.ipynb", notebook_of([SETUP.format(gate=str(tmp_path / "gate")), LOOP, REPAIR, MANY]))
    lab.start_all()
    view = lab.output(1).locator(".mpreg-run")
    table, panel, keys = view.get_by_role("grid"), view.locator(".mpreg-panel"), lab.page.keyboard

    def cell(code: str, city: str):
        return table.get_by_role("gridcell", name=f"{code}, city={city}:")

    expect(cell("load(city)", "bern")).to_have_class(re.compile("mpreg-running"), timeout=lab.wait_ms)
    expect(cell("load(city)", "bern").locator("text")).to_have_text(re.compile(r"\d\.\d s"))
    expect(cell("clean(rows)", "bern")).to_have_class(re.compile("mpreg-waiting"))
    (tmp_path / "gate").touch()
    assert not lab.finished()
    expect(table.get_by_role("rowheader").locator("text")).to_have_text(["oslo", "rome", "bern"])
    expect(cell("clean(rows)", "bern").locator("text")).to_have_text([re.compile(r"[\d.]+ .?s"), "4"])
    expect(view.locator(".mpreg-edge")).to_have_count(1)

    # The Tab key leads to the failure, and the focus comes back from its panel.
    view.get_by_role("button", name="Zoom in").focus()
    keys.press("Tab")
    expect(cell("clean(rows)", "rome")).to_be_focused()
    keys.press("Enter")
    expect(panel).to_contain_text("KeyError")
    keys.press("Escape")
    keys.press("ArrowDown")
    keys.press("ArrowLeft")
    expect(cell("load(city)", "bern")).to_be_focused()
    keys.press("End")
    keys.press("ArrowRight")
    expect(view.get_by_role("button", name=re.compile("^for city in"))).to_be_focused()
    keys.press("ArrowLeft")
    expect(cell("clean(rows)", "bern")).to_be_focused()

    assert lab.run_cell(2)
    expect(cell("clean(rows)", "rome").locator("text")).to_have_text("KeyError")
    cell("clean(rows)", "rome").click()
    expect(panel.locator(".mpreg-panel-title")).to_contain_text("rome")
    panel.get_by_role("button", name="Re-run from here").click()
    expect(cell("clean(rows)", "rome")).to_have_class(re.compile("mpreg-done"))
    expect(cell("load(city)", "rome").locator("text")).to_have_text("reused")
    expect(lab.output(1)).to_contain_text("{'oslo': 4, 'rome': 0, 'bern': 4}")

    # Of many items, some have rows, until the band is clicked.
    assert lab.run_cell(3)
    view = lab.output(3).locator(".mpreg-run")
    expect(view.locator(".mpreg-cell.mpreg-done")).to_have_count(20)
    view.get_by_role("columnheader", name="double(n)").click()
    expect(view.locator(".mpreg-panel")).to_contain_text("40 steps: 40 done")
    keys.press("Escape")
    view.get_by_role("rowheader", name="30 more").click()
    expect(view.locator(".mpreg-cell.mpreg-done")).to_have_count(80)
    expect(view.locator(".mpreg-loop :focus")).to_have_count(1)
    keys.press("f")
    expect(view.locator(".mpreg-cell")).to_have_count(20)
