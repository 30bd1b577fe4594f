"""A workflow cell without flags and without a cluster in JupyterLab: the notebook runs it, and nodes work ahead."""

import re
from pathlib import Path

from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
import fcntl, math, os, sqlite3, time
os.chdir({folder!r})
db = sqlite3.connect(":memory:")
db.execute("create table forecasts (region, sales)")

def download(region):
    with open("gate") as gate:
        fcntl.flock(gate, fcntl.LOCK_SH)
    return region

def forecast(region):
    time.sleep(1)
    return 100 * len(region)

def score(sales, C, gamma):
    time.sleep(0.3)
    return round(sales / 1000 - (math.log10(C) - 1) ** 2 / 40 - (math.log10(gamma) + 2) ** 2 / 25, 3)

def margin(scores):
    return max(scores) / 0
"""
CELL = """%%mpreg_workflow
north = forecast(download("north"))
db.execute("insert into forecasts values ('north', ?)", (north,))
east = forecast("east")
scores = [score(north + east, C, gamma) for C in (1, 10, 100, 1000) for gamma in (0.001, 0.01, 0.1)]
best = max(scores)
best"""
FAILING = """%%mpreg_workflow
north = forecast(download("north"))
db.execute("insert into forecasts values ('north', ?)", (north,))
gain = margin([north])
east = forecast("east")
print("total", gain + east)"""
REPAIR = "def margin(scores):\n    return max(scores) / 2"
NODE = r"node-\d+"
ROWS = "db.execute('select * from forecasts').fetchall()"


def start(lab: Lab, folder: Path, *cells: str) -> Locator:
    """Start to run a notebook, and return the view of its first workflow cell."""
    lab.open(f"{folder.name}.ipynb", notebook_of([SETUP.format(folder=str(folder)), *cells]))
    lab.start_all()
    return lab.output(1).locator(".mpreg-run")


def box(view: Locator, start: str) -> Locator:
    return view.locator(f'.mpreg-node[aria-label^="{start}"]').first


def expect_line(view: Locator, start: str, state: str, place: str = "") -> None:
    """The box of a line has a state, and the text above it begins with a pattern."""
    expect(box(view, start)).to_have_class(re.compile(f"mpreg-{state}"), timeout=Lab.wait_ms)
    expect(box(view, start).locator(".mpreg-clock")).to_have_text(re.compile(f"^{place}" if place else "^$"))


def until_a_node_is_ahead(view: Locator) -> None:
    """Wait until the second branch has ended on a node. The first one waits for the gate."""
    expect_line(view, "east", "done", NODE)
    expect_line(view, "north", "running", "notebook · ")
    expect_line(view, "db.execute", "waiting")


def open_tab(view: Locator, name: str) -> Locator:
    view.get_by_role("tab", name=name).click()
    return view.get_by_role("tabpanel")


def bar(view: Locator, start: str) -> Locator:
    return view.locator(f'.mpreg-bar[title^="{start}"]')


def test_branches_overlap_around_a_line_in_the_notebook_and_a_sweep_has_its_heat_map(lab: Lab, tmp_path: Path, gate):
    view = start(lab, tmp_path, CELL, ROWS)
    until_a_node_is_ahead(view)
    lab.screenshot("in_order_running", lab.cell(1))

    # The view answers and goes on, although the notebook is busy with a line.
    expect(open_tab(view, "Results")).to_contain_text("It has no value yet")
    open_tab(view, "Timeline")
    expect(bar(view, "north: running")).to_be_visible()
    expect(bar(view, "north: running")).not_to_have_attribute("title", bar(view, "north").get_attribute("title"))
    gate.close()
    assert lab.finished()

    expect(bar(view, "north: done")).to_have_class(re.compile("mpreg-critical"))
    expect(bar(view, "score(")).to_have_count(12)
    north, east = (bar(view, name).bounding_box() for name in ("north", "east"))
    assert north["x"] <= east["x"] < north["x"] + north["width"]
    assert north["y"] < east["y"]
    lab.screenshot("in_order_timeline", view)

    open_tab(view, "Graph")
    expect(view.locator(".mpreg-headline")).to_have_text("6 statements: 6 done · 12 iterations")
    for line, place in {"north": "notebook", "db.execute": "notebook", "east": NODE, "best": "notebook"}.items():
        expect_line(view, line, "done", place)
    expect(view.locator(".mpreg-loop .mpreg-clock")).to_contain_text("node")
    expect(view.locator(".mpreg-edge-critical")).to_have_count(4)  # It leads through the table.
    lab.screenshot("in_order_graph", lab.cell(1))

    tab = open_tab(view, "Latency")
    expect(tab).to_contain_text(re.compile(f"on {NODE}: "))
    expect(tab).to_contain_text("score(north + east, C, gamma)", use_inner_text=True)
    expect(tab).not_to_contain_text("scores = ", use_inner_text=True)  # Its time is that of its items.
    lab.screenshot("in_order_latency", view)

    tab = open_tab(view, "Results")
    expect(tab.get_by_role("group", name=re.compile("^Chart")).get_by_role("button")).to_have_count(12)
    expect(tab).to_contain_text("Highest 0.9 at C=10, gamma=0.01")
    lab.screenshot("in_order_results", view)
    expect(lab.output(2)).to_contain_text("[('north', 500)]")

    lab.read("in_order_saved.ipynb", lab.save())
    lab.screenshot("in_order_saved", lab.notebook.locator(".mpreg-run-static"))


def test_cancel_stops_a_line_in_the_notebook_also_during_a_rerun(lab: Lab, tmp_path: Path, gate):
    view = start(lab, tmp_path, CELL, ROWS)
    until_a_node_is_ahead(view)

    view.get_by_role("button", name="Cancel").click()

    assert not lab.finished()
    expect(lab.output(1)).to_contain_text("RunCancelledError")
    expect(lab.output(1)).to_contain_text('line 2: north = forecast(download("north"))')
    expect(lab.output(1)).not_to_contain_text("mpreg_lab/")
    expect_line(view, "north", "cancelled", "notebook")
    lab.screenshot("in_order_cancelled", lab.cell(1))

    view.get_by_role("button", name="Continue").click()
    expect_line(view, "north", "running", "notebook")
    view.get_by_role("button", name="Cancel").click()
    expect_line(view, "north", "cancelled", "notebook")
    assert lab.run_cell(2)
    expect(lab.output(2)).to_contain_text("[]")


def test_rerun_failed_continues_at_the_failed_line(lab: Lab, tmp_path: Path, gate):
    view = start(lab, tmp_path, FAILING, REPAIR, ROWS)
    until_a_node_is_ahead(view)
    gate.close()
    assert not lab.finished()
    expect_line(view, "gain", "failed", "notebook")
    expect_line(view, "print", "skipped")
    lab.screenshot("in_order_failed", lab.cell(1))
    assert lab.run_cell(2)

    view.get_by_role("button", name="Re-run failed").click()

    expect(lab.output(1)).to_contain_text("total 650.0")
    expect_line(view, "gain", "done", "notebook")
    for line in ("north", "db.execute", "east"):
        expect_line(view, line, "reused")
    lab.screenshot("in_order_repaired", lab.cell(1))
    assert lab.run_cell(3)
    expect(lab.output(3)).to_contain_text("[('north', 500)]")
