"""The tab Results in JupyterLab: the variables of a cell, and the charts of sweeps."""

import json
import re
from pathlib import Path

from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
import fcntl, math, os, random
import numpy as np, pandas as pd
from matplotlib.figure import Figure
os.chdir({folder!r})
%mpreg start 2 {flags}

def score(depth):
    if depth == 12:
        with open("gate") as gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
    return {{"train_score": 1 - 0.5 / depth, "test_score": round(0.95 - math.log(depth / 5) ** 2 / 12, 4)}}

def fit(C, gamma, fold):
    return 0.98 - (math.log10(C) - 1) ** 2 / 40 - (math.log10(gamma) + 2) ** 2 / 25 + fold / 1000

def simulate(seed): return random.Random(seed).gauss(3.14, 0.02)
def rate(model): return len(model) / 20

def load():
    rng = np.random.default_rng(1)
    price = rng.lognormal(1, 0.4, 20_000).round(2)
    shops = [f"<b>{{row % 8}}" for row in range(20_000)]
    return pd.DataFrame({{"shop": shops, "price": price, "units": rng.poisson(60 / price)}})

def waves(side): return np.sin(np.add.outer(np.arange(side) / 9, np.arange(side) ** 1.5 / 90))

def plot(table):
    figure = Figure(figsize=(6, 2.6))
    figure.subplots().bar(table.index, table["units"])
    return figure
"""
SWEEP = "%%mpreg_workflow --no-assign\nscores = [score(depth) for depth in range(1, 13)]"
GRID = """%%mpreg_workflow
grid = [fit(C, gamma, fold) for C in (0.1, 1, 10, 100, 1000) for gamma in (1e-4, 1e-3, 0.01, 0.1) for fold in range(3)]
draws = [simulate(seed) for seed in range(200)]
rates = [rate(model) for model in ("tree", "<img src=x>", "nearest neighbours")]
names = [str(n) for n in range(3)]
best = max(grid)
"""
PIPELINE = """%%mpreg_workflow
side = 120
sales = load()
table = sales.groupby("shop").sum()
field = waves(side)
total = table["units"].sum()
chart = plot(table)
"""
SCROLLING_IN_SCROLLING = """view => {
  const long = [...view.querySelectorAll("*")].filter((each) => each.scrollHeight > each.clientHeight + 1);
  const all = long.filter((each) => /auto|scroll/.test(getComputedStyle(each).overflowY));
  return all.filter((inner) => all.some((outer) => outer !== inner && outer.contains(inner))).length;
}"""


def results_of(lab: Lab, cell: int) -> Locator:
    view = lab.output(cell).locator(".mpreg-run")
    view.get_by_role("tab", name="Results").click()
    return view.get_by_role("tabpanel")


def choose(tab: Locator, name: str) -> None:
    tab.get_by_role("listbox").get_by_role("option", name=re.compile(f"^{name}")).click()
    expect(tab.locator(".mpreg-value .mpreg-head > b")).to_have_text(name)


def take_pictures(lab: Lab, name: str, cell: int) -> None:
    for theme in ("Dark", "Light"):
        lab.use_theme(theme)
        lab.screenshot(f"results_{name}_{theme.lower()}", lab.output(cell))


def test_a_sweep_plots_itself_while_it_runs_and_a_click_selects_its_items(lab: Lab, tmp_path: Path, gate):
    lab.open("sweeps.ipynb", notebook_of([SETUP.format(folder=str(tmp_path), flags=""), SWEEP, GRID]))
    lab.start_all()
    expect(lab.output(1)).to_contain_text("11 of 12 done", timeout=lab.wait_ms)
    line = results_of(lab, 1)
    points = line.get_by_role("group", name="Chart: test_score by depth").get_by_role("button")
    selected = line.locator("tr[aria-current]")

    expect(points).to_have_count(11)
    gate.close()
    assert lab.finished()
    expect(points).to_have_count(12)
    expect(line).to_contain_text("Highest 0.95 at depth=5.")
    expect(line.get_by_role("img", name="Histogram from 0.734 to 0.95")).to_be_visible()
    points.nth(4).click()
    expect(selected.locator("td")).to_contain_text(["4", "5", "0.9", "0.95"])
    take_pictures(lab, "sweep", 1)
    points.nth(4).press("ArrowRight")
    lab.page.keyboard.press("Enter")
    expect(selected.locator("td").nth(2)).to_have_text("6")
    lab.page.keyboard.press("Escape")
    expect(selected).to_have_count(0)
    # The chart is one stop of Tab, after its menus.
    lab.page.keyboard.press("Shift+Tab")
    expect(line.get_by_label("Second parameter")).to_be_focused()
    lab.page.keyboard.press("Tab")
    expect(points.nth(5)).to_be_focused()
    line.get_by_label("Plotted result").select_option("train_score")
    expect(line.get_by_role("button", name="depth=2: train_score 0.75")).to_be_visible()

    tab = results_of(lab, 2)
    rows = tab.locator("tbody tr")
    choose(tab, "grid")
    tab.get_by_role("button", name="C=10, gamma=0.01: result 0.981, the mean of 3").click()
    expect(rows.locator("td:nth-child(6)")).to_have_text(["0.98", "0.981", "0.982"])
    tab.get_by_role("button", name="Show all").click()
    expect(rows).to_have_count(60)
    assert tab.evaluate(SCROLLING_IN_SCROLLING) == 0
    take_pictures(lab, "grid", 2)
    tab.get_by_label("Second parameter").select_option("")
    expect(tab.locator(".mpreg-x-title")).to_have_text("C (log scale)")
    lab.screenshot("results_band", lab.output(2))

    choose(tab, "draws")
    bar = tab.get_by_role("group", name="Chart: histogram of result").get_by_role("button").nth(5)
    bar.click()
    expect(rows).to_have_count(int((bar.get_attribute("aria-label") or "").split()[-2]))
    lab.screenshot("results_replicates", lab.output(2))
    choose(tab, "rates")
    tab.get_by_role("button", name="model=<img src=x>: result 0.55").click()
    expect(tab.locator("tr[aria-current]")).to_contain_text("<img src=x>")
    expect(tab.locator("img")).to_have_count(0)
    lab.screenshot("results_bars", lab.output(2))
    lab.output(2).locator(".mpreg-run").evaluate("view => { view.style.width = '520px' }")
    assert tab.evaluate("tab => tab.scrollWidth <= tab.clientWidth")
    lab.screenshot("results_narrow", lab.output(2))
    choose(tab, "names")
    expect(tab.locator(".mpreg-sweep:visible")).to_have_count(0)

    lab.output(1).get_by_role("tab", name="Graph").click()
    expect(lab.output(1).locator(".mpreg-last-result .mpreg-plot button")).to_have_count(12)
    lab.screenshot("results_below_graph", lab.output(1))
    lab.read("saved_sweeps.ipynb", lab.save())
    saved = lab.notebook.get_by_role("img", name="scores: test_score by depth")
    expect(saved).to_be_visible()
    assert saved.evaluate("image => image.naturalWidth") > 400
    expect(lab.notebook.get_by_role("row", name="grid fan-out 60 items")).to_be_visible()
    expect(lab.notebook.get_by_role("img", name="Histogram from 0.734 to 0.95")).to_be_visible()
    lab.screenshot("results_saved", lab.notebook.locator(".mpreg-run-static").first)


def test_each_variable_of_a_pipeline_is_listed_and_shown_as_what_it_is(lab: Lab, tmp_path: Path):
    lab.open("variables.ipynb", notebook_of([SETUP.format(folder=str(tmp_path), flags="--processes"), PIPELINE]))
    assert lab.run_all()
    tab = results_of(lab, 1)
    variables = tab.get_by_role("option")

    expect(variables.locator("b")).to_have_text(["side", "sales", "table", "field", "total", "chart"])
    expect(variables.nth(1)).to_have_text("salesDataFrame20,000 \N{MULTIPLICATION SIGN} 3")
    expect(tab.locator(".mpreg-value img")).to_be_visible()
    take_pictures(lab, "figure", 1)

    choose(tab, "sales")
    expect(tab.locator("tbody tr")).to_have_count(10)
    expect(tab.locator("tbody tr").nth(3)).to_contain_text("<b>3")
    expect(tab.get_by_role("img", name="Histogram")).to_have_count(2)
    take_pictures(lab, "table", 1)
    tab.get_by_role("button", name="Next rows").press("Enter")
    expect(tab).to_contain_text("Rows 11 to 20 of 20,000")
    lab.page.keyboard.press("Tab")
    lab.page.keyboard.press("Enter")
    expect(tab).to_contain_text("Rows 19,991 to 20,000 of 20,000")
    expect(tab.locator("tbody tr").last).to_contain_text("19999<b>7")

    variables.nth(1).press("ArrowDown")
    expect(tab.locator("tbody tr")).to_have_count(8)
    lab.page.keyboard.press("ArrowDown")
    expect(tab.locator(".mpreg-value")).to_contain_text("shape (120, 120), float64")
    assert tab.locator(".mpreg-value img").evaluate("image => image.decode().then(() => image.naturalWidth)") == 120
    assert tab.evaluate(SCROLLING_IN_SCROLLING) == 0
    lab.screenshot("results_array", lab.output(1))
    assert "19999" not in re.sub("[0-9a-zA-Z+/]{8,}", "", json.dumps(lab.save()))
