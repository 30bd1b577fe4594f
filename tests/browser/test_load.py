"""The live view of a load test: a kill from the view of the cluster, the runs of requests, Cancel and Stop."""

import re

from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
import time
cluster = %mpreg start front=cpu gpu-1=gpu gpu-2=gpu --slots 1

def extract(row):
    time.sleep(0.002)
    return row

def predict(features):
    time.sleep(0.05)
    return features > 0

cluster
"""
STEPS = '\nfeatures = extract(3) @ "cpu"\nlabel = predict(features) @ "gpu"'
CELLS = [
    SETUP,
    '%%mpreg_load --callers 1 2 4 8 --seconds 1.5 --expect "errors<1%"' + STEPS,
    "%%mpreg_load --callers 6 --seconds 300 -o load" + STEPS,
    "print(load.status, [fault.text for fault in load.faults], len(load.requests()) > 0, len(cluster.runs))",
]
FILLS_ITS_CELL = """view => {
  const pictures = view.querySelector(".mpreg-load-pictures");
  return Math.abs(pictures.lastChild.getAttribute("width") - pictures.clientWidth) <= 1;
}"""


def view(lab: Lab, cell: int) -> Locator:
    return lab.output(cell).locator(".mpreg-load-test")


def test_a_node_is_killed_under_load_and_the_test_is_cancelled(lab: Lab):
    lab.open("load.ipynb", notebook_of(CELLS))
    assert lab.run_cell(0)
    nodes = lab.output(0).get_by_role("group", name="Nodes of the cluster")
    nodes.get_by_role("button", name=re.compile("^gpu-2")).click()
    lab.start_from(1)
    levels, endless = view(lab, 1), view(lab, 2)
    expect(levels.get_by_role("status")).to_contain_text("The highest level that meets errors<1% is 8 callers")
    expect(levels.locator("tbody tr")).to_have_count(4)
    expect(levels.locator(".mpreg-load-pictures svg")).to_have_count(3)
    levels.get_by_role("img", name="Requests over time").hover()
    expect(levels.get_by_role("tooltip")).to_contain_text("in flight")
    lab.screenshot("load_pointer", lab.cell(1))
    expect(lab.output(1).locator(".mpreg-load-test-static")).to_be_hidden()
    expect(endless.locator("tbody tr")).to_have_count(1)

    lab.output(0).get_by_role("button", name="Kill", exact=True).click()

    chart = endless.get_by_role("img", name="Requests over time, with gpu-2 killed")
    expect(chart).to_be_visible()
    expect(chart).to_contain_text("✕ gpu-2 killed")
    endless.get_by_role("button", name="Slowest request").click()
    expect(lab.output(2).locator(".mpreg-run .mpreg-node")).to_have_count(2)
    endless.get_by_role("button", name="Cancel").click()
    assert lab.finished()
    expect(endless.get_by_role("status")).to_contain_text("The test was stopped")
    expect(lab.output(3)).to_contain_text("cancelled ['gpu-2 killed'] True 0")

    for theme, width in (("Light", 1280), ("Dark", 1280), ("Dark", 620)):
        lab.use_theme(theme)
        lab.page.set_viewport_size({"width": width, "height": 900})
        if width == 620:
            lab.page.evaluate("jupyterapp.shell.collapseLeft()")
        for name, cell in (("levels", 1), ("kill", 2)):
            lab.page.wait_for_function(FILLS_ITS_CELL, arg=view(lab, cell).element_handle())
            lab.screenshot(f"load_{name}_{theme.lower()}_{width}", lab.cell(cell))
            assert view(lab, cell).evaluate("view => view.scrollWidth <= view.clientWidth")

    lab.page.evaluate("jupyterapp.shell.expandLeft()")
    lab.page.set_viewport_size({"width": 1280, "height": 900})
    lab.start_from(2)
    expect(endless.get_by_role("button", name="Cancel")).to_be_visible()
    expect(endless.locator("tbody tr")).to_have_count(1)
    lab.page.get_by_role("button", name="Interrupt the kernel").click()
    assert not lab.finished()
    expect(endless.get_by_role("status")).to_contain_text("The test was stopped")
    expect(lab.output(2)).to_contain_text("KeyboardInterrupt")
    assert lab.run_cell(3)
    expect(lab.output(3)).to_contain_text("cancelled [] True 0")

    saved = lab.save()
    lab.close()
    lab.read("load_saved.ipynb", saved)
    expect(lab.output(1).get_by_alt_text("Latency against throughput")).to_be_visible()
    expect(lab.output(1)).to_contain_text("The highest level")
    lab.screenshot("load_saved", lab.cell(1))
