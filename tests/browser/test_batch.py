"""The views of a batch at real size: a second live view, a folded timeline, the filter, and equal errors."""

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
import asyncio
from matplotlib.figure import Figure
from mpreg_lab import LocalCluster
cluster = LocalCluster(1)
broken = True

async def fetch(i):
    await asyncio.sleep(0.05)
    if broken and i % 10 == 7:
        raise OSError(f"page {i} is missing")
    return i
def plot(pages): return Figure()
async def forever(): await asyncio.Event().wait()
"""
BATCH = """%%mpreg_workflow --no-assign -o batch
pages = [fetch(i) for i in range(250)]
fig = plot(pages)
total = sum(pages)
fig, total"""
DETACHED = "%%mpreg_workflow --detach -o run\nx = forever()"
PARTIAL = "%%mpreg_workflow\nratios = [divmod(1, i) | on_error(None) for i in range(3)]"


def test_a_batch_with_equal_errors_is_inspected_and_repaired(lab: Lab):
    lab.open("batch.ipynb", notebook_of([SETUP, BATCH, "broken = False", DETACHED, "run", "%mpreg scale 2", PARTIAL]))
    lab.run_cell(0)
    assert not lab.run_cell(1)
    view = lab.output(1).locator(".mpreg-run")

    expect(view.locator(".mpreg-failure")).to_have_text(["pages[7] (i=7) and 24 moreOSError: page 7 is missing"])
    assert lab.output(1).inner_text().count("Traceback (most recent call last)") == 1
    expect(lab.output(1)).to_contain_text("batch.frame('pages')")

    view.get_by_role("tab", name="Timeline").click()
    expect(view.locator(".mpreg-lane-load path")).to_have_count(2)
    view.get_by_role("button", name="Unfold node-1").click()
    expect(view.locator(".mpreg-bar")).to_have_count(250)
    axis, page = (view.locator(name).bounding_box() for name in (".mpreg-ticks", ".mpreg-timeline"))
    assert axis["y"] + axis["height"] <= page["y"] + page["height"]

    view.get_by_role("tab", name="Steps").click()
    expect(view.locator(".mpreg-steps tbody tr")).to_have_count(200)
    view.get_by_role("searchbox").fill("missing pages[24")
    expect(view.locator(".mpreg-steps .mpreg-link")).to_have_text(["pages[247] (i=247)"])
    headings = ["", "Step", "Status", "Function", "Node", "Queued", "Ran", "Error"]
    expect(view.locator(".mpreg-steps th:visible")).to_have_text(headings)

    lab.run_cell(2)
    view.get_by_role("tab", name="Graph").click()
    view.get_by_role("button", name="Re-run failed").click()
    expect(view.locator(".mpreg-headline")).to_have_text("252 steps: 27 done, 225 reused")
    expect(view.locator(".mpreg-last-result img")).to_be_visible()
    expect(lab.output(1).locator(".jp-OutputArea-child").last).to_contain_text(str(sum(range(250))))
    lab.screenshot("batch_repaired", lab.cell(1))
    expect(view).to_contain_text("is outdated: broken changed")
    expect(view.locator(".mpreg-cancel")).to_have_css("display", "none")  # Its space could be an empty row.
    view.get_by_role("button", name="Re-run outdated").click()
    expect(view.locator(".mpreg-headline")).to_have_text("252 steps: 227 done, 25 reused")
    expect(view.get_by_role("button", name="Re-run outdated")).to_be_hidden()

    # A run in progress has one live view in each cell that displays it.
    assert lab.run_from(3)
    lab.output(4).get_by_role("button", name="Cancel").click()
    for cell in (3, 4):
        expect(lab.output(cell).locator(".mpreg-headline")).to_have_text(["1 step: 1 cancelled"])

    expect(lab.output(5)).to_contain_text("2 nodes")
    expect(lab.output(6).locator(".mpreg-partial")).to_have_text("Partial results: 1 failed step replaced by None")
    expect(lab.output(6).locator(".mpreg-head-mark .mpreg-done")).to_have_count(0)
