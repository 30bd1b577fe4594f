"""What makes the views of runs easy to read: their height, colours in both themes, and that nothing is covered."""

import re

import pytest
from playwright.sync_api import FloatRect, Locator, expect

from mpreg_lab.view.formats.style import PALETTE
from mpreg_lab.workflow.record import StepStatus
from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
import time, pandas as pd
from mpreg_lab import LocalCluster
cluster = LocalCluster(2, slots=20)

def load(n): return n
def work(n, i):
    time.sleep(0.3 if i == 7 else 0.01)
    return i
def table(items): return pd.DataFrame({"item": items})
def parse(rows): raise ValueError("no number: 'n/a'")
"""
SMALL = "%%mpreg_workflow\nrows = load(5)\nlast = load(rows)"
FAN_OUT = """%%mpreg_workflow --no-assign
rows = load(5)
spare = load(rows)
items = [work(rows, i) for i in range(60)]
all_items = table(items)"""
FAILING = "%%mpreg_workflow -o run\nrows = load(5)\nprice = parse(rows) | retry(1)\nlast = load(price)"


def area(element: Locator) -> FloatRect:
    box = element.bounding_box()
    assert box
    return box


def rgb(colour: str) -> str:
    return f"rgb({', '.join(str(int(colour[i : i + 2], 16)) for i in (1, 3, 5))})"


def is_above(upper: Locator, lower: Locator) -> bool:
    return area(upper)["y"] + area(upper)["height"] <= area(lower)["y"] + 1


def test_views_are_as_high_as_their_graphs_and_a_fan_out_is_a_grid(lab: Lab):
    # Playwright would otherwise tell frames that all pages are light.
    lab.page.emulate_media(color_scheme="null")
    lab.open("design.ipynb", notebook_of([SETUP, SMALL, FAN_OUT]))
    assert lab.run_all()
    small, large = (lab.output(index).locator(".mpreg-run") for index in (1, 2))
    panel = large.locator(".mpreg-panel")

    expect(large.locator(".mpreg-tile.mpreg-done")).to_have_count(60)
    assert area(small)["height"] < area(large)["height"]
    assert area(small.locator(".mpreg-pane"))["height"] < 100

    # The slowest step has the strongest colour. A square is named in its tooltip and opens its step.
    slow, quick = large.locator(".mpreg-tile").nth(7), large.locator(".mpreg-tile").nth(6)
    shade = "tile => Number(tile.style.getPropertyValue('--shade'))"
    assert slow.evaluate(shade) > quick.evaluate(shade)
    assert large.locator(".mpreg-tile").evaluate_all(f"tiles => Math.max(...tiles.map({shade}))") == 1
    slow.hover()
    expect(slow.locator("title")).to_have_text(re.compile(r"items\[7\] \(i=7\): done, [\d.]+ m?s"))
    slow.click()
    expect(panel.locator(".mpreg-panel-title")).to_have_text("items[7] (i=7)")
    assert area(large.locator(".mpreg-pane"))["x"] + area(large.locator(".mpreg-pane"))["width"] <= area(panel)["x"] + 1
    lab.page.keyboard.press("Escape")

    # A result in HTML follows the theme.
    cell = large.locator(".mpreg-last-result iframe").content_frame.get_by_role("cell").first
    colour = "cell => getComputedStyle(cell).color"
    expect(cell).to_have_css("color", "rgb(0, 0, 0)")
    visited = lab.page.evaluate("history.length")
    lab.use_theme("Dark")
    expect(large).to_have_attribute("data-theme", "dark")
    expect(cell).not_to_have_css("color", "rgb(0, 0, 0)")
    assert min(map(int, re.findall(r"\d+", cell.evaluate(colour)))) > 200
    lab.screenshot("design_fan_out", large)
    # A frame that is loaded again adds to the history, and now and then stays blank.
    assert lab.page.evaluate("history.length") == visited
    lab.use_theme("Light")

    # The graph is fitted again after unfolding, and the first step of the fan-out is in sight.
    large.get_by_role("button", name="Zoom in").click()
    large.get_by_role("button", name="Unfold all").click()
    expect(large.locator(".mpreg-node")).to_have_count(63)
    first = large.get_by_role("button", name="items[0] (i=0)")
    expect(first).to_be_in_viewport()
    lab.screenshot("design_unfolded", large)

    # The step above does not cover the label of the fan-out, which folds it again.
    large.get_by_role("button", name="Fold items").click()
    expect(large.locator(".mpreg-node")).to_have_count(4)


def test_an_error_comes_first_and_is_removed_after_a_successful_run(lab: Lab):
    lab.open("design_error.ipynb", notebook_of([SETUP, FAILING, "def parse(rows): return 2"]))
    lab.run_cell(0)
    assert not lab.run_cell(1)
    view = lab.output(1).locator(".mpreg-run")
    panel, note = view.locator(".mpreg-panel"), view.locator(".mpreg-failure")
    traceback = lab.output(1).locator('[data-mime-type="application/vnd.jupyter.stderr"]')

    # Notes and tools are below and above the graph.
    expect(note).to_contain_text("ValueError: no number: 'n/a'")
    assert is_above(view.locator(".mpreg-pane"), note)
    assert is_above(view.locator(".mpreg-tools"), view.locator(".mpreg-pane"))

    # The failed attempts have the colours of the theme.
    lab.use_theme("Dark")
    view.get_by_role("tab", name="Timeline").click()
    for status in (StepStatus.RETRYING, StepStatus.FAILED):
        bar = view.locator(f".mpreg-bar.mpreg-{status}")
        expect(bar).to_have_css("background-color", rgb(PALETTE[status].dark.fill))
    lab.use_theme("Light")
    view.get_by_role("tab", name="Graph").click()

    note.click()
    expect(panel.locator(".mpreg-panel-body > :first-child")).to_contain_text("Error")
    expect(traceback).to_have_css("opacity", "1")
    assert lab.run_cell(2)
    panel.get_by_role("button", name="Re-run from here").click()
    expect(view.locator(".mpreg-headline")).to_contain_text("3 steps: 2 done, 1 reused")
    expect(traceback).to_have_count(0)
    lab.screenshot("design_error", lab.output(1))


@pytest.mark.weekly
def test_a_graph_with_eight_groups_is_shown_whole(lab: Lab):
    setup = """
%load_ext mpreg_lab
%mpreg start 1
import json, numpy as np
def read(): return {f"Airline number {i} Incorporated": [i] * 9 for i in range(8)}
def fit(rows): return np.zeros((len(rows), 384), "float32")
def report(fits): return json.loads("{")
"""
    cell = """%%mpreg_workflow
table = read()
fits = [fit(rows) for name, rows in sorted(table.items(), reverse=True) if len(rows) >= 3]
summary = report(fits)"""
    lab.open("eight.ipynb", notebook_of([setup, cell]))
    assert not lab.run_all()
    view = lab.output(1).locator(".mpreg-run")

    expect(view.locator(".mpreg-node")).to_have_count(10)
    assert view.locator(".mpreg-pane").evaluate("pane => pane.scrollHeight <= pane.clientHeight")
    expect(lab.output(1)).to_contain_text("Cell In[1], line 6, in report: def report(fits): return json.loads")
    view.locator(".mpreg-failure").click()
    expect(view.locator(".mpreg-origin")).to_contain_text("line 6, in report")
    lab.page.keyboard.press("Escape")
    for theme in ("Dark", "Light"):
        lab.use_theme(theme)
        expect(view).to_have_attribute("data-theme", theme.lower())
        lab.screenshot(f"design_eight_{theme.lower()}", lab.cell(1))
