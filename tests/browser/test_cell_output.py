"""A workflow cell shows what the plain cell shows, below a view that speaks its words and takes little room."""

import json

from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
%mpreg start 2;
%config InlineBackend.figure_format = "svg"
import matplotlib.pyplot as plt
import pandas as pd

def load():
    return pd.DataFrame({f"column {n}": range(8) for n in range(16)}).rename_axis(columns="measure")

def token():
    return "-".join(["hush", "42"])"""
CELL = """df = load()
df["ratio"] = df["column 1"] / 4
total = 0
for size in (1, 2):
    share = df.ratio.sum() / size
    total += share
print("total", total)
df.ratio.plot(figsize=(3, 1))
df.head()"""
PLAIN_OUTPUTS = ".jp-OutputArea-child:visible:not(:has(.mpreg-run)) .jp-OutputArea-output"


def height_of(element: Locator) -> float:
    return element.bounding_box()["height"]


def test_a_cell_shows_the_outputs_of_the_plain_cell_below_its_lines(lab: Lab):
    lab.open("output.ipynb", notebook_of([SETUP, CELL, f"%%mpreg --assign\n{CELL}"]))

    assert lab.run_all()

    plain, ours = (lab.output(cell).locator(PLAIN_OUTPUTS) for cell in (1, 2))
    expect(ours).to_have_count(3)
    expect(ours).to_have_text(plain.all_inner_texts(), use_inner_text=True)
    expect(ours.nth(1)).to_contain_text("measure")
    expect(ours.nth(1).locator("tbody tr:visible")).to_have_count(5)
    expect(ours.nth(2)).to_have_attribute("data-mime-type", "image/svg+xml")
    view = lab.output(2).locator(".mpreg-run")
    expect(view.locator(".mpreg-last-result")).to_be_hidden()
    expect(view.locator(".mpreg-headline")).to_have_text("6 steps: 6 done")
    boxes = view.locator(".mpreg-node")
    expect(boxes).to_have_count(6)
    expect(boxes.filter(has_text='df["ratio"]')).to_contain_text('df["column 1"] / 4')
    expect(boxes.filter(has_text="for size in")).to_contain_text("lines 5\N{EN DASH}7")
    lab.screenshot("cell_output")
    view.get_by_role("tab", name="Steps").click()
    expect(view.locator("tbody tr")).to_have_count(6)
    expect(view).not_to_contain_text("variable")


def test_a_value_that_is_only_assigned_needs_a_click_and_is_not_saved(lab: Lab):
    lab.open("assigned.ipynb", notebook_of([SETUP, "%%mpreg --assign\nkey = token()"]))

    assert lab.run_all()

    view = lab.output(1).locator(".mpreg-run")
    expect(view.locator(".mpreg-headline")).to_have_text("1 step: 1 done")
    expect(lab.output(1)).not_to_contain_text("hush-42")
    view.get_by_role("tab", name="Results").click()
    expect(view).to_contain_text("hush-42")
    assert "hush-42" not in json.dumps(lab.save())


def test_the_view_is_as_tall_as_its_graph_and_folds_to_its_first_line(lab: Lab):
    cell = "%%mpreg --assign\ndf = load()\nrows = len(df)"
    failing = "%%mpreg\nrows = len(0)"
    lab.open("folded.ipynb", notebook_of([SETUP, cell, "%mpreg config finished folded", cell, failing]))

    assert not lab.run_all()

    view, folded, failed = (lab.output(cell).locator(".mpreg-run") for cell in (1, 3, 4))
    expect(view.locator(".mpreg-headline")).to_have_text("2 steps: 2 done")
    parts = [".mpreg-header", ".mpreg-progress", ".mpreg-tab-bar", ".mpreg-graph"]
    assert height_of(view) < sum(height_of(view.locator(part)) for part in parts) + 8 < 200
    view.locator(".mpreg-headline").click()
    expect(view.locator(".mpreg-graph")).to_be_hidden()
    assert height_of(lab.output(1)) < 60
    expect(folded.locator(".mpreg-headline")).to_have_text("2 steps: 2 done")
    expect(folded.locator(".mpreg-graph")).to_be_hidden()
    expect(failed.locator(".mpreg-graph")).to_be_visible()
    lab.screenshot("folded_views")
    folded.get_by_role("button", name="Show the whole view").press("Enter")
    expect(folded.locator(".mpreg-node")).to_have_count(2)
    expect(folded.locator(".mpreg-node").last).to_be_visible()

    lab.read("folded_saved.ipynb", lab.save())

    saved = lab.notebook.locator(".mpreg-run-static")
    expect(saved.first.locator("details")).to_have_count(1)
    expect(saved.first.locator("img:visible")).to_have_count(1)
    expect(saved.nth(1).locator("img:visible")).to_have_count(0)
    saved.nth(1).get_by_text("2 steps: 2 done").click()
    expect(saved.nth(1).locator("img").first).to_be_visible()
