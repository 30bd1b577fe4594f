"""The loop of the guide in JupyterLab: its stages in the graph, and their items in the other tabs."""

import re

from playwright.sync_api import expect

from tests.browser.lab import ROOT, notebook_of
from tests.docs.pages import blocks

WHOLE = """%%mpreg --always
sold = 0
for name in "abc":
    sold += total(sales_of(name))
    if sold > 6:
        break"""
TIMED = """%%mpreg_workflow --always
import time
start = time.time()
sums = {}
for name in "abc":
    sums[name] = total(sales_of(name))
print(sums, time.time() - start)"""


def test_a_loop_has_a_cell_for_each_item_of_each_stage(lab):
    start, *others = (block.text for block in blocks(ROOT / "docs/guide/workflows.md"))
    function, loop = (text for text in others if "sales_of" in text)
    lab.open("stages.ipynb", notebook_of([start, function, loop, WHOLE, TIMED]))
    assert lab.run_all()
    view = lab.output(2).locator(".mpreg-run")

    expect(view.locator(".mpreg-headline")).to_contain_text("7 steps: 7 done")
    expect(lab.output(2)).to_contain_text(re.compile(r"a 5\s+b 2\s+c 9"))
    expect(view.get_by_role("gridcell", name="total(part), shop=c: done")).to_be_visible()
    expect(lab.output(3).locator(".mpreg-run")).to_contain_text("one step: it has `break`")
    expect(lab.output(4).locator(".mpreg-headline")).to_contain_text("9 steps: 9 done")
    expect(lab.output(4)).to_contain_text(re.compile(r"'a': .*5.*'b': .*2.*'c': .*9"))
    lab.screenshot("loop_timed", lab.cell(4))
    lab.screenshot("loop_stages", view)
    lab.screenshot("loop_whole", lab.cell(3))

    view.get_by_role("tab", name="Results").click()
    expect(view.locator(".mpreg-value .mpreg-head > b")).to_have_text("total(part)")  # It has the chart.
    view.get_by_role("option", name=re.compile(r"^by_shop")).click()
    expect(view.locator(".mpreg-value .mpreg-head > b")).to_have_text("by_shop")
    view.get_by_role("option", name=re.compile(r"^total\(part\)")).click()
    expect(view.locator(".mpreg-items tbody tr")).to_contain_text(["5", "2", "9"])
    lab.screenshot("loop_stage_results", view)

    view.get_by_role("tab", name="Latency").click()
    expect(view.get_by_role("tabpanel")).to_contain_text("sales_of")
