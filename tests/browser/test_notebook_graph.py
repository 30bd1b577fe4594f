"""The graph of a notebook, and the headers of cells that are outdated or have warned: live, and when saved."""

import re

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

CELLS = [
    """%load_ext mpreg_lab
%env MPREG_PROGRESS=on
%mpreg start 2
import time
def read(limit): return list(range(limit))
def square(xs): return [x * x for x in xs]
def score(depth):
    time.sleep(0.6)
    return depth * (6 - depth)
LIMIT = 4""",
    "%%mpreg --cache\nraw = read(LIMIT)",
    "%%mpreg --cache\nsquares = square(raw)",
    "%%mpreg --cache\ntotal = sum(squares)",
    "%mpreg graph",
    "LIMIT = 3",
    "seen = [2, 1]",
    "%%mpreg --no-assign\nimport operator\ndef hide(items): return len(operator.iadd(items, [0]))\nsize = hide(seen)",
    "%%mpreg_parallel --always --threads -j 4\nscores = []\nfor depth in range(8):\n    scores.append(score(depth))",
]
OUTDATED = re.compile("mpreg-outdated")


def test_the_third_cell_becomes_outdated_and_a_saved_notebook_has_graph_warnings_and_chart(lab: Lab):
    lab.open("cells.ipynb", notebook_of(CELLS))
    for index in range(5):
        assert lab.run_cell(index)
    graph = lab.output(4).locator(".mpreg-cells")
    third = graph.locator(".mpreg-node", has_text="[4] total")
    expect(graph.locator(".mpreg-edge")).to_have_count(4)
    expect(graph.locator(".mpreg-minor-box")).to_contain_text("[1] LIMIT")
    expect(third).to_have_class(re.compile("mpreg-done"))

    assert lab.run_cell(5)
    expect(graph.locator(".mpreg-node", has_text="[2] raw")).to_contain_text("another")
    assert lab.run_cell(1)

    expect(third).to_have_class(OUTDATED)
    # A run from the top would give `raw` the first LIMIT, and end with the second.
    expect(graph.locator(".mpreg-headline")).to_have_text("4 cells: 1 done, 3 outdated")
    expect(graph.locator(".mpreg-alert")).to_have_text("Run in this order: [1], [7], [3], [4], [6]")
    header = lab.output(3).locator(".mpreg-header")
    expect(header).to_contain_text("Outdated: cell [7] has computed raw again")
    expect(header.locator(".mpreg-head-mark svg")).to_have_class(OUTDATED)
    third.click()
    opened = lab.output(4).locator(".mpreg-run:not(.mpreg-cells)")
    expect(opened.locator(".mpreg-node", has_text="sum(squares)")).to_be_visible()
    lab.screenshot("notebook-graph", lab.cell(4))
    third.press("Enter")
    expect(opened).to_have_count(0)
    expect(lab.output(4).locator(".mpreg-run-static")).to_be_hidden()
    assert lab.run_cell(3)
    expect(lab.output(3).locator(".mpreg-warning")).to_contain_text("'squares' is outdated")

    assert lab.run_from(6)
    expect(lab.output(7).locator(".mpreg-warning")).to_contain_text("has changed a copy of 'seen'")
    expect(lab.output(7).locator(".mpreg-header")).to_contain_text("1 warning")
    expect(lab.output(7).locator(".mpreg-head-mark svg")).to_have_class(OUTDATED)
    chart = 'img[alt^="line 3: for depth"]'
    lab.cell(8).scroll_into_view_if_needed()
    expect(lab.output(8).locator(chart)).to_have_count(1)
    saved = lab.save()
    lab.close()

    lab.read("saved-cells.ipynb", saved)
    expect(lab.output(3).locator(".mpreg-alert")).to_contain_text("Outdated")
    lab.cell(4).scroll_into_view_if_needed()
    expect(lab.output(4).get_by_alt_text(re.compile("total, uses squares: outdated"))).to_be_visible()
    lab.output(4).locator("summary", has_text="total: outdated").click()
    expect(lab.output(4).get_by_alt_text(re.compile("Dependency graph: total"))).to_be_visible()
    lab.screenshot("notebook-graph-saved", lab.cell(4))
    lab.cell(7).scroll_into_view_if_needed()
    expect(lab.output(7).locator(".mpreg-alert")).to_be_visible()
    lab.screenshot("warning-saved", lab.cell(7))
    lab.cell(8).scroll_into_view_if_needed()
    expect(lab.output(8).locator(chart)).to_be_visible()
    lab.screenshot("parallel-chart-saved", lab.cell(8))


def test_a_cell_that_is_inserted_above_outdates_the_users_of_its_name(lab: Lab):
    cells = ["%load_ext mpreg_lab\n%mpreg start 1\nrows = [1, 9]", "%%mpreg --assign\nsize = len(rows)", "%mpreg graph"]
    lab.open("inserted.ipynb", notebook_of(cells))
    assert lab.run_all()
    graph = lab.output(2).locator(".mpreg-cells")
    expect(graph.locator(".mpreg-headline")).to_have_text("2 cells: 2 done")

    insert = "cell => void jupyterapp.shell.currentWidget.context.model.sharedModel.insertCell(1, cell)"
    lab.page.evaluate(insert, {"cell_type": "code", "source": "rows = [row for row in rows if row < 5]"})
    assert lab.run_cell(1)

    expect(lab.output(3).locator(".mpreg-headline")).to_have_text("3 cells: 2 done, 1 outdated")
    expect(lab.output(2).locator(".mpreg-header")).to_contain_text("has begun to assign rows")
    assert lab.run_all()
    expect(lab.output(3).locator(".mpreg-headline")).to_have_text("3 cells: 3 done")
