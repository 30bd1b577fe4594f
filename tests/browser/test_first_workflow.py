"""The first cell of the README and the first tutorial in JupyterLab: run with a kernel, and reopened without one."""

import re
from itertools import combinations

import nbformat
import pytest
from playwright.sync_api import Locator, expect

from tests.browser.lab import ROOT, Lab, notebook_of
from tests.docs.pages import blocks

NOTEBOOK = ROOT / "notebooks" / "01_first_workflow.ipynb"
CELLS = nbformat.read(NOTEBOOK, 4).cells
WORKFLOW, CACHED, CHANGED, FAILING, REPAIRED, PARALLEL = (
    index for index, cell in enumerate(CELLS) if cell.cell_type == "code" and cell.source.startswith("%%mpreg_")
)
README = [block.text for block in blocks(ROOT / "README.md") if block.language == "python" and block.mark is None]
START, FIRST, SWEEP, CLUSTER, _, _, LOAD, _ = README
SLOW_START, SLOW = (block.text for block in blocks(ROOT / "docs/guide/slow-cells.md"))
SEVERAL_PLACES = re.compile(r", node-\d|\d+ nodes")
UNTIL_PREPARED = """
import asyncio, sys
from mpreg_lab.cluster.templates import is_template_importing
while is_template_importing() or "mpreg_lab.notebook.widgets.run_view" not in sys.modules:
    await asyncio.sleep(0.1)
"""


def start_like_a_reader(lab: Lab, imports: int) -> None:
    """Run the cell with the imports, and start the others once the nodes are prepared. Other tests turn that off."""
    assert lab.run_silently("%env MPREG_PREPARE=on")
    assert lab.run_cell(imports)
    assert lab.run_silently(UNTIL_PREPARED)
    lab.start_from(imports + 1)


def assert_side_by_side(view: Locator, call: str) -> None:
    """Two bars of a call overlap in the timeline, in different rows."""
    bars = view.locator(f'.mpreg-bar[title^="{call}"]')
    expect(bars.first).to_be_visible()
    areas = bars.evaluate_all("bars => bars.map((bar) => bar.getBoundingClientRect().toJSON())")
    pairs = [(one, other) for one, other in combinations(areas, 2) if one["top"] != other["top"]]
    assert any(one["left"] < other["right"] and other["left"] < one["right"] for one, other in pairs), areas


def test_the_first_cell_of_the_readme_runs_its_loop_as_parallel_steps(lab: Lab):
    lab.open("readme.ipynb", notebook_of([START, FIRST]))
    start_like_a_reader(lab, 0)
    view = lab.output(1).locator(".mpreg-run")

    expect(view.locator(".mpreg-node.mpreg-done").first).to_be_visible(timeout=lab.wait_ms)
    all_done = view.locator(".mpreg-headline", has_text="4 statements: 4 done")
    lab.record("readme_graph", view, until=all_done)
    assert lab.finished()
    expect(view.locator(".mpreg-headline")).to_have_text("4 statements: 4 done · 3 iterations")
    for name in ("X, y", "pixels", "scores", "best"):
        expect(view.get_by_role("button", name=name).first).to_be_visible()
    expect(view.get_by_role("gridcell", name=re.compile(r"C=[\d.]+: done"))).to_have_count(3)
    expect(view.locator(".mpreg-loop .mpreg-clock")).to_contain_text(SEVERAL_PLACES)
    assert "in order" not in view.text_content()
    lab.screenshot("readme_first", lab.cell(1))

    view.get_by_role("tab", name="Timeline").click()
    assert_side_by_side(view, "model_selection.cross_val_score")
    lab.screenshot("readme_timeline", view)

    view.get_by_role("tab", name="Results").click()
    expect(view.get_by_role("tabpanel")).to_contain_text("0.98")
    expect(view.locator(".mpreg-items tbody tr")).to_contain_text(["0.94985", "0.983826", "0.989395"])


def test_the_load_test_of_the_readme_marks_the_killed_node(lab: Lab):
    lab.open("readme_load.ipynb", notebook_of(["%load_ext mpreg_lab", CLUSTER, LOAD]))
    assert lab.run_all()
    view = lab.output(2).locator(".mpreg-load-test")

    expect(view.get_by_role("img", name=re.compile("^Requests over time, with b killed"))).to_be_visible()
    lab.screenshot("readme_load", view)


@pytest.mark.weekly
def test_the_sweep_of_the_readme_has_a_heat_map_and_a_histogram(lab: Lab):
    lab.open("readme_sweep.ipynb", notebook_of([START, FIRST, SWEEP]))
    for index in range(3):
        assert lab.run_cell(index)
    view = lab.output(2).locator(".mpreg-run")

    view.get_by_role("tab", name="Results").click()
    tab = view.get_by_role("tabpanel")
    expect(tab.get_by_role("group", name=re.compile("^Chart")).get_by_role("button")).to_have_count(30)
    lab.screenshot("readme_sweep", view)

    view.get_by_role("tab", name="Latency").click()
    expect(tab).to_contain_text("p90")
    expect(tab).to_contain_text("Where the time went")
    expect(tab).to_contain_text("without the wait for a busy slot")
    expect(tab).not_to_contain_text("grid =", use_inner_text=True)  # Its time is that of its items.
    lab.screenshot("readme_latency", view)

    view.get_by_role("tab", name="Timeline").click()
    assert_side_by_side(view, "model_selection.cross_val_score")


@pytest.mark.weekly
def test_the_slow_cell_of_the_guide_ends_with_its_line(lab: Lab):
    lab.open("readme_slow.ipynb", notebook_of([f"%env MPREG_PROGRESS=on\n{SLOW_START}", FIRST, SLOW]))

    for index in range(3):
        assert lab.run_cell(index)

    expect(lab.output(2)).to_contain_text(re.compile(r"\d+ iterations on \d+ process"))
    lab.screenshot("readme_slow_cell", lab.output(2))


def test_the_tutorial_shows_graph_results_timeline_latencies_steps_and_errors(lab: Lab):
    lab.open("first.ipynb", NOTEBOOK)
    start_like_a_reader(lab, [cell.cell_type for cell in CELLS].index("code"))
    expect(lab.output(PARALLEL)).not_to_contain_text("depth 10:")  # The saved output is removed first.
    lab.finished()
    # That ends at the cell which is meant to fail, but the kernel goes on. A request waits behind the remaining cells.
    assert lab.run_silently("None")
    lab.cell(PARALLEL).scroll_into_view_if_needed()
    view = lab.output(WORKFLOW).locator(".mpreg-run")

    expect(lab.output(PARALLEL)).to_contain_text(re.compile(r"depth +1:.*depth +2:.*depth 10:", re.DOTALL))
    expect(view).to_be_visible()
    expect(lab.output(WORKFLOW).locator(".mpreg-run-static")).to_be_hidden()
    expect(view.locator(".mpreg-headline")).to_contain_text("6 statements: 6 done · 5 iterations")
    for name in ("records", "table", "scores", "masses", "ranking"):
        expect(view.get_by_role("button", name=name).first).to_be_visible()
    view.get_by_role("tab", name="Graph").click()  # Until the cell is in view, its height is an estimate.
    lab.screenshot("first_workflow", lab.cell(WORKFLOW))

    view.get_by_role("tab", name="Results").click()
    expect(view.get_by_role("tabpanel")).to_contain_text("neighbours")
    expect(view.locator(".mpreg-items").first).to_contain_text("0.8")
    lab.screenshot("first_results", view)

    view.get_by_role("tab", name="Timeline").click()
    expect(view.get_by_role("tabpanel")).to_contain_text("notebook")
    lab.screenshot("first_timeline", view)

    view.get_by_role("tab", name="Graph").click()
    view.get_by_role("button", name=re.compile(r"^table\b")).first.click()
    expect(view.locator(".mpreg-panel")).to_contain_text("clean")
    lab.screenshot("first_step", view)
    lab.page.keyboard.press("Escape")

    # With the cache, the lines are steps.
    expect(lab.output(CHANGED).locator(".mpreg-headline")).to_contain_text("2 done, 7 cached")
    view = lab.output(CACHED).locator(".mpreg-run")
    expect(view.locator(".mpreg-headline")).to_contain_text("9 steps: 9 done")

    view.get_by_role("tab", name="Results").click()
    expect(view.locator(".mpreg-value .mpreg-head > b")).to_have_text("ranking")
    view.get_by_role("option", name=re.compile("^scores")).click()
    expect(view.locator(".mpreg-items").first).to_contain_text("0.8")

    view.get_by_role("tab", name="Timeline").click()
    for node in ("node-1", "node-2"):
        expect(view.get_by_role("tabpanel")).to_contain_text(node)

    view.get_by_role("tab", name="Latency").click()
    expect(view.get_by_role("tabpanel")).to_contain_text("score")
    lab.screenshot("first_latency", view)
    lab.screenshot("first_all")

    # A click on a step opens it.
    view.get_by_role("tab", name="Graph").click()
    view.get_by_role("button", name=re.compile(r"^table\b")).first.click()
    panel = view.locator(".mpreg-panel")
    expect(panel).to_contain_text("clean")
    expect(panel).to_contain_text(re.compile(r"node-\d"))
    expect(panel).to_contain_text("kept 333 of 344 penguins")
    expect(panel).to_contain_text("CPU time")
    expect(panel.frame_locator("iframe").locator("table")).to_contain_text("Adelie")

    # The panel leaves little room, but the texts behind the bars must not be cut off.
    view.get_by_role("tab", name="Latency").click()
    totals = view.locator(".mpreg-share-text")
    expect(totals).to_have_count(5)
    assert totals.evaluate_all("all => all.every((total) => total.scrollWidth <= total.clientWidth)")

    lab.page.keyboard.press("Escape")
    expect(panel).to_be_hidden()

    # A failed item is named with its line, without frames of this package.
    output = lab.output(FAILING)
    expect(output.locator(".mpreg-headline")).to_contain_text("2 done, 1 failed, 1 skipped")
    expect(output).to_contain_text(re.compile(r"ValueError in step by_season\[0\] \(PAL0708\) on node node-\d"))
    expect(output).to_contain_text("line 2: by_season = [score(linear")
    expect(output).to_contain_text("8 measurements are missing")
    expect(output).not_to_contain_text("mpreg_lab/")
    lab.screenshot("first_failing", output)

    expect(lab.output(REPAIRED).locator(".mpreg-headline")).to_contain_text("2 done, 2 cached")


def test_a_saved_run_is_readable_with_no_kernel_and_no_widget(lab: Lab):
    # The notebook has not been run, so its outputs are those in the file.
    lab.open("saved.ipynb", NOTEBOOK)

    saved = lab.output(WORKFLOW).locator(".mpreg-run-static")

    expect(saved).to_be_visible()
    expect(saved.get_by_role("img").first).to_have_attribute("alt", re.compile("^Dependency graph: records done"))
    assert lab.page.evaluate("document.querySelector('.mpreg-run-static img').naturalWidth") > 300
    expect(lab.output(WORKFLOW)).not_to_contain_text("Error displaying widget")
    lab.screenshot("first_saved", lab.output(WORKFLOW))


def test_a_cell_can_be_run_again_and_the_cluster_of_its_name_is_replaced(lab: Lab):
    start = "from mpreg_lab import LocalCluster, running_clusters\nLocalCluster(2, name='mine');"
    count = "print('running:', [cluster.name for cluster in running_clusters()])"
    lab.open("again.ipynb", notebook_of([f"{start}\nkept = LocalCluster(2, name='mine')", count]))
    lab.run_all()
    assert lab.run_all()

    expect(lab.output(1)).to_contain_text("running: ['mine']")


def test_two_notebooks_can_run_at_the_same_time(lab: Lab):
    cells = ["%load_ext mpreg_lab\n%mpreg start a b;", "%%mpreg_workflow\nx = echo(1)\ny = echo(x)"]
    lab.open("one.ipynb", notebook_of(cells))
    lab.start_all()
    lab.open("two.ipynb", notebook_of(cells))

    assert lab.run_all()
    assert lab.finished()
    expect(lab.notebook.locator(".mpreg-run")).to_contain_text("2 steps: 2 done")
