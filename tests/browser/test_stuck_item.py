"""A loop in the background whose item hangs while it holds the GIL."""

from __future__ import annotations

import re

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
%env MPREG_PROGRESS=on
import re
from mpreg_lab import LocalCluster, results_so_far

cluster = LocalCluster(2, processes=True, slots=1)

def check(text):
    return bool(re.fullmatch("<img src=x>(a+)+", text))

texts = [f"ride {n}" for n in range(5000)]
texts[4999] = "<img src=x>" + "a" * 50 + "!"
"""
CELLS = [SETUP, "results = cluster.map(check, texts)\nresults", "print('the kernel is free')", "list(results)"]


@pytest.mark.weekly
def test_a_stuck_item_has_its_value_its_clock_and_its_stack(lab: Lab):
    lab.open("stuck.ipynb", notebook_of([*CELLS, "%mpreg profile check[3]"]))
    lab.start_all()
    output = lab.output(1)
    stuck = output.locator(".mpreg-stuck")

    expect(lab.output(2)).to_contain_text("the kernel is free", timeout=60_000)
    expect(stuck).to_contain_text("check[4999] ('<img src=x>aaa")
    expect(output.locator(".mpreg-pace")).not_to_contain_text("left")
    stuck.get_by_role("button", name="Show stack").click()
    expect(stuck).to_contain_text('return bool(re.fullmatch("<img src=x>(a+)+", text))')
    expect(stuck).not_to_contain_text("batches.py")

    (before_s,) = re.findall(r"running for ([\d.]+) s", stuck.inner_text())
    output.get_by_role("button", name="Details").click()
    output.get_by_role("tab", name="Steps").click()
    output.get_by_role("searchbox").fill("running")
    expect(output.locator("tbody tr")).to_have_count(1)
    assert float(re.findall(r"([\d.]+) s\b", output.locator("tbody tr").inner_text())[-1]) >= float(before_s) - 0.2

    output.get_by_role("tab", name="Results").click()
    expect(output).to_contain_text("5,000 items, 200 are shown")
    output.get_by_role("tab", name="Timeline").click()
    output.locator('.mpreg-bar[title^="check[4999]"]').dispatch_event("click")
    output.locator(".mpreg-panel").get_by_role("button", name="Show stack").click()
    expect(output.locator(".mpreg-panel")).to_contain_text("in check")
    expect(output.locator("img")).to_have_count(0)
    lab.screenshot("stuck", output)

    lab.page.evaluate("jupyterapp.commands.execute('notebook:interrupt-kernel')")
    error = lab.output(3).locator('[data-mime-type="application/vnd.jupyter.stderr"]')
    expect(error).to_contain_text(re.compile(r"check\[4999\].*in check", re.DOTALL))
    expect(stuck).to_be_hidden()
    assert lab.run_cell(4)
    expect(lab.output(4)).to_contain_text("check[3] ('ride 3') ran for")
    lab.screenshot("stuck_stopped")
