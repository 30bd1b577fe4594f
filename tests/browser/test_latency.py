"""The histograms of the tab Latency, and the facts in the graph, in JupyterLab."""

import base64
import re

from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

NARROW_PX = 470
"""The width of a view in a window of 560 px."""
SETUP = """
%load_ext mpreg_lab
%env MPREG_PROGRESS=on
import asyncio, time
from mpreg_lab import LocalCluster
cluster = LocalCluster({"a": [], "b": [], "c": []}, slots=8)
tried, held = set(), {"is_held": True}

@cluster.function()
async def lookup(city):
    if city in (7, 8) and city not in tried:
        tried.add(city)
        await asyncio.sleep(0.05)
        raise ConnectionError("try again")
    await asyncio.sleep(3 if city % 20 == 0 else 0.1 + city * 37 % 50 / 1000)
    return city

@cluster.function()
async def hold(n):
    while held["is_held"]:
        await asyncio.sleep(0.05)
    return n

def same(value, *others, **named): return value
extract_features = train_neighbours = train_forest = importance = same
"""
REQUESTS = "%%mpreg_workflow -o run\nfound = [lookup(city) | retries(2) for city in range(500)]\ntotal = sum(found)"
PIPELINE = """%%mpreg_workflow
rows = same(1)
clean = same(rows)
features = extract_features(clean)
neighbours = train_neighbours(features)
forest = train_forest(features, seed=2007)
needs = importance(forest, features, neighbours, seed=2007)"""
HELD = "%%mpreg_workflow -o run\nfound = [hold(n) | retries(2) for n in range(36)]\ntotal = sum(found)"

SLOW_LINK = """
%load_ext mpreg_lab
%env MPREG_PROGRESS=on
import time
from mpreg_lab import LocalCluster
cluster = LocalCluster({"near": [], "far": ["db"]}, slots=2)

@cluster.function(resources=["db"])
def look_up(): time.sleep(0.02)

@cluster.function()
def score(row, n): time.sleep(0.1)

cluster.faults.slow("far", 0.2)
"""


def is_unclipped(view: Locator) -> bool:
    return bool(view.locator(".mpreg-pane").evaluate("pane => pane.scrollWidth <= pane.clientWidth"))


def test_a_bar_lists_its_calls_by_mouse_and_keyboard_and_without_a_kernel(lab: Lab):
    lab.open("requests.ipynb", notebook_of([SETUP, REQUESTS]))
    assert lab.run_all()
    view = lab.output(1).locator(".mpreg-run")
    expect(view.locator(".mpreg-incidents")).to_have_text("2 steps retried")
    expect(view.locator(".mpreg-foot-time")).to_have_text(re.compile(r"[\d.]+ s"))
    lab.screenshot("requests_graph", view)

    view.get_by_role("tab", name="Latency").click()
    bars, calls = view.locator(".mpreg-column"), view.locator(".mpreg-call-list")
    expect(view.locator(".mpreg-percentile-name")).to_have_text(["p50", "p90", "p99"])
    expect(view.locator(".mpreg-row-note").first).to_have_text("2 failed attempts")
    expect(view.locator(".mpreg-dot")).to_have_count(1)
    expect(view.get_by_role("tabpanel")).not_to_contain_text(re.compile("result of|waiting"))
    lab.screenshot("latency_tail", view.locator(".mpreg-function").first)
    lab.screenshot("requests_latency", view)

    # The last bar has only slow calls, however busy the machine is.
    count = int((bars.last.get_attribute("title") or "").split()[0])
    bars.last.click()
    expect(calls.locator("tbody tr")).to_have_count(min(count, 10))
    cities = calls.locator("tbody td:last-child").all_inner_texts()
    assert {int(city.removeprefix("city=")) % 20 for city in cities} == {0}
    if count > 10:
        calls.get_by_role("button", name="Show more").click()
        expect(calls.locator("tbody tr")).to_have_count(count)
    calls.locator(".mpreg-link").first.click()
    expect(view.locator(".mpreg-panel-title")).to_contain_text(cities[0])
    lab.page.keyboard.press("Escape")
    lab.page.keyboard.press("Escape")
    expect(calls).to_have_count(0)
    expect(bars.last).to_be_focused()

    lab.page.keyboard.press("Home")
    lab.page.keyboard.press("Enter")
    expect(bars.first).to_have_attribute("aria-pressed", "true")
    expect(bars.first).to_be_focused()

    lab.use_theme("Dark")
    view.get_by_role("button", name="By node").click()
    expect(view.locator(".mpreg-histogram.mpreg-of-node .mpreg-lane-name")).to_have_text(["a", "b", "c"])
    lab.screenshot("requests_by_node_dark", view)
    lab.use_theme("Light")

    outputs = lab.save().cells[1].outputs
    # The view is not the last output: a warning follows it, because `lookup` changes `tried`.
    saved, warning = (output["data"]["text/html"] for output in outputs if "text/html" in output.get("data", {}))
    assert "tried" in warning
    graph = base64.b64decode(re.findall(r'base64,([^"]+)', saved)[0]).decode()
    assert "2 steps retried" in saved
    assert "2 retried" in graph

    # The calls of a bar are on the page already.
    lab.restart()
    view.locator(".mpreg-of-node .mpreg-column").last.click()
    expect(calls.locator("tbody tr").first).to_contain_text(re.compile(r"found\[\d*0\].*c.*city=\d*0"))
    view.evaluate(f"view => view.style.width = '{NARROW_PX}px'")
    assert view.locator(".mpreg-latency-tab").evaluate("tab => tab.scrollWidth <= tab.clientWidth")
    lab.screenshot("requests_narrow", view)


def test_the_graph_names_a_lost_node_continues_after_cancel_and_fits_a_narrow_window(lab: Lab):
    detached = HELD.replace("-o run", "-o run --detach")
    lab.open("lost.ipynb", notebook_of([SETUP, PIPELINE, detached, "cluster.kill('c')", "held['is_held'] = False"]))
    for index in range(3):
        assert lab.run_cell(index)
    pipeline, view = (lab.output(index).locator(".mpreg-run") for index in (1, 2))
    expect(view.locator(".mpreg-headline")).to_contain_text("running")

    assert lab.run_cell(3)
    expect(view.locator(".mpreg-incidents")).to_have_text(re.compile(r"node c lost, \d+ steps retried"))
    expect(view.locator(".mpreg-foot-retried")).to_have_text(re.compile(r"\d+ retried"))

    view.get_by_role("button", name="Cancel").click()
    expect(view.locator(".mpreg-headline")).to_contain_text("cancelled")
    lab.screenshot("lost_cancelled", view)
    assert lab.run_cell(4)
    view.get_by_role("button", name="Continue").click()
    expect(view.locator(".mpreg-headline")).to_have_text("37 steps: 37 done")
    expect(view.get_by_role("button", name="Continue")).to_be_hidden()

    for width in (840, NARROW_PX):
        pipeline.evaluate(f"view => view.style.width = '{width}px'")
        if width == NARROW_PX:  # The graph then runs from top to bottom.
            lab.page.wait_for_function(
                "view => view.querySelector('.mpreg-graph').clientHeight > 300", arg=pipeline.element_handle()
            )
        expect(pipeline.locator(".mpreg-graph")).not_to_contain_text("…")
        assert is_unclipped(pipeline)
        lab.screenshot(f"pipeline_{width}", pipeline)


def test_a_slow_link_is_transit_of_the_caller(lab: Lab):
    # A reply from "far" takes as long as a probe may. It is therefore suspected at times, and then gets no free steps.
    cell = "%%mpreg_workflow\nrow = look_up()\nscores = [score(row, n) | node(n) for n in ['near', 'far'] * 6]"
    lab.open("slow_link.ipynb", notebook_of([SLOW_LINK, cell]))
    assert lab.run_all()
    view = lab.output(1).locator(".mpreg-run")

    view.get_by_role("tab", name="Latency").click()
    rows = view.locator(".mpreg-caller")
    expect(rows.locator(".mpreg-lane-name")).to_have_text(["look_up", "score"])
    expect(rows.first).to_contain_text(re.compile("on far: .* in transit .* in the function"))

    view.get_by_role("button", name="By node").click()
    expect(rows.locator(".mpreg-lane-name")).to_have_text(["look_up", "score", "near", "far"])
    assert is_unclipped(view)
    lab.screenshot("latency_slow_link", view)
