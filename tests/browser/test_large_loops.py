"""The tabs for runs of any size: true times, few elements, and ways to find slow and large items."""

from __future__ import annotations

import re
from itertools import pairwise

import pytest
from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
%env MPREG_PROGRESS=on
import time
from mpreg_lab import LocalCluster

cluster = LocalCluster(2, processes=True, slots=1)

def parse(text):
    if "<" in text:
        time.sleep(3)
    return len(text)

def trial(n):
    held = b"x" * 80_000_000 if n == 250 else b""
    time.sleep(3 if n == 270 else 0.02)
    return len(held)

class Table:
    def _repr_html_(self):
        return "<table><tr><td>sizes</table>"

def table(sizes):
    return Table()
"""
MARKUP = "<img src=x> $a$"
LOOP = f"""texts = [f"ride {{n}}" for n in range(1_000_000)]
texts[654_321] = {MARKUP!r}
sizes = list(cluster.map(parse, texts))"""
FAN_OUT = "%%mpreg_workflow --no-assign\ntrials = [trial(n) for n in range({})]\nsummary = table(trials)"
CROWDED = """from mpreg_lab.notebook.widgets.run_view import RunView
from tests.view.test_large_runs import loop

RunView(loop(20_000, slow=2))"""
LABEL_BOXES = """view => [...view.querySelectorAll(".mpreg-ticks span")]
  .filter(label => label.checkVisibility())
  .map(label => label.getBoundingClientRect())"""
CONTENTS = {
    "Graph": ".mpreg-node",
    "Results": ".mpreg-items tbody tr",
    "Timeline": ".mpreg-bar",
    "Latency": ".mpreg-slowest",
    "Steps": "td.mpreg-name:visible",
    "Events": ".mpreg-events",
}


def open_tab(view: Locator, name: str) -> None:
    view.get_by_role("tab", name=name).click()
    expect(view.locator(f".mpreg-tab-panel {CONTENTS[name]}").first).to_be_visible()


def visit_tabs(lab: Lab, view: Locator, name: str) -> int:
    """Take a picture of each tab. Return the greatest number of elements."""
    counts = []
    for tab in CONTENTS:
        open_tab(view, tab)
        counts.append(view.locator("*").count())
        lab.screenshot(f"{name}_{tab}".lower(), view)
    return max(counts)


@pytest.mark.weekly
def test_an_item_among_a_million_is_found_in_tabs_with_few_elements(lab: Lab):
    lab.open("million.ipynb", notebook_of([SETUP, LOOP]))
    lab.start_all()
    expect(lab.output(1)).to_contain_text("1,000,000 of 1,000,000 done", timeout=180_000)
    lab.output(1).get_by_role("button", name="Details").click()
    view = lab.output(1).locator(".mpreg-run")

    assert visit_tabs(lab, view, "million") < 5000

    open_tab(view, "Timeline")
    expect(view.locator('.mpreg-bar[title^="parse[654321]"]')).to_be_visible()
    while view.locator(".mpreg-merged").count():
        axis = view.locator(".mpreg-ticks").text_content() or ""
        view.locator(".mpreg-merged").last.click(force=True)
        expect(view.locator(".mpreg-ticks")).not_to_have_text(axis)
    lab.screenshot("million_zoomed", view)
    view.get_by_role("button", name="Whole run").click()
    expect(view.locator(".mpreg-merged").first).to_be_visible()

    open_tab(view, "Steps")
    view.get_by_role("button", name="Ran", exact=True).click()
    expect(view.locator("tbody tr").first).to_contain_text(f"parse[654321] ({MARKUP!r})")
    view.get_by_role("searchbox").fill("[99999")
    expect(view).to_contain_text("11 of 1,000,000 steps")

    open_tab(view, "Latency")
    expect(view.locator(".mpreg-slowest tbody tr").first).to_contain_text(MARKUP)
    view.get_by_role("button", name="parse[654321]").click()
    expect(view.locator(".mpreg-arguments")).to_contain_text(MARKUP)
    expect(view.locator("img")).to_have_count(0)
    lab.screenshot("million_panel", view)

    open_tab(view, "Graph")
    view.locator(".mpreg-label").click(force=True)
    expect(view.locator(".mpreg-summary")).to_have_text("1,000,000 steps: 1,000,000 done")


def test_wide_neighbours_cover_neither_a_failed_item_nor_a_narrow_merged_bar(lab: Lab):
    lab.open("crowded.ipynb", notebook_of([CROWDED]))
    assert lab.run_all()
    view = lab.output(0).locator(".mpreg-run")
    open_tab(view, "Timeline")

    # Playwright clicks on nothing that is covered.
    view.locator('.mpreg-merged[title^="2 steps"]').click()
    expect(view.get_by_role("button", name="Whole run")).to_be_enabled()
    expect(view.locator('.mpreg-bar[title^="parse[1]"]')).to_be_visible()

    view.locator(".mpreg-bar.mpreg-failed").click()
    expect(view.locator(".mpreg-panel")).to_contain_text("KeyError")


@pytest.mark.weekly
def test_a_fan_out_has_true_times_and_can_be_sorted_in_both_themes_and_on_a_narrow_page(lab: Lab):
    lab.open("sizes.ipynb", notebook_of([SETUP, FAN_OUT.format(4), FAN_OUT.format(299)]))
    assert lab.run_all()
    view = lab.output(2).locator(".mpreg-run")
    visit_tabs(lab, lab.output(1).locator(".mpreg-run"), "five")
    lab.use_theme("Dark")
    expect(view).to_have_attribute("data-theme", "dark")
    visit_tabs(lab, view, "hundreds")
    expect(view.locator(".mpreg-last-result iframe")).to_have_attribute("srcdoc", re.compile("color-scheme:dark"))

    open_tab(view, "Steps")
    for column, name in (("Ran", "trials[270]"), ("Memory", "trials[250]")):
        view.get_by_role("button", name=column, exact=True).click()
        expect(view.locator("td.mpreg-name:visible").first).to_contain_text(name)

    open_tab(view, "Latency")
    expect(view.locator(".mpreg-share-text").first).to_have_text(re.compile(r", \d\d+% running"))
    expect(view.locator(".mpreg-slowest tbody tr").first).to_contain_text("n=270")

    for width in (520, 380):
        view.evaluate(f"view => view.style.width = '{width}px'")
        for tab in ("Timeline", "Latency"):
            open_tab(view, tab)
            boxes = view.evaluate(LABEL_BOXES)
            assert boxes
            # Latency has an axis for its histogram, and one for its dots below that.
            neighbours = [(left, right) for left, right in pairwise(boxes) if right["top"] < left["bottom"]]
            assert neighbours
            assert all(left["right"] < right["left"] for left, right in neighbours), (width, tab)
