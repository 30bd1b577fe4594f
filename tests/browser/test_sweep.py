"""A sweep in JupyterLab: labels of its steps, and the last result below the graph."""

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
import pandas as pd
from matplotlib.figure import Figure
from mpreg_lab import LocalCluster
cluster = LocalCluster(2)

def score(model, cost): return {"accuracy": len(model) / (cost + 3)}
def table(scores): return pd.DataFrame(scores)
def plot(table):
    figure = Figure(figsize=(4, 2))
    figure.subplots().plot(table["accuracy"])
    return figure
"""
GRID = 'scores = [score(model, C) for model in ("svc", "tree") for C in (1, 10)]'


@pytest.mark.weekly
def test_steps_have_labels_and_the_last_result_is_below_the_graph(lab: Lab):
    cells = [
        SETUP,
        f"%%mpreg_workflow --no-assign\n{GRID}",
        f"%%mpreg_workflow --no-assign\n{GRID}\ntable = table(scores)\nfigure = plot(table)\ntable",
        f"%%mpreg_workflow --no-assign\n{GRID}\ntable = table(scores)\nfigure = plot(table)",
        f"%%mpreg_workflow --no-assign\n{GRID};",
    ]
    lab.open("sweep.ipynb", notebook_of(cells))
    assert lab.run_all()
    grid, table, figure = (lab.output(index).locator(".mpreg-run") for index in (1, 2, 3))
    last = ".mpreg-last-result"

    expect(grid.get_by_role("button", name="scores[3] (tree C=10)")).to_contain_text("tree C=10")
    expect(grid.locator(last).get_by_role("row")).to_have_count(5)
    expect(grid.locator(last).get_by_role("row").nth(4)).to_contain_text("tree")
    expect(lab.output(2).locator("table.dataframe").get_by_role("row")).to_have_count(5)
    expect(table.locator(last)).to_be_hidden()
    expect(figure.locator(f"{last} img")).to_be_visible()
    expect(lab.output(4)).to_be_empty()
    lab.screenshot("sweep")

    figure.get_by_role("tab", name="Results").click()
    expect(figure.locator(last)).to_be_hidden()
    expect(figure.get_by_role("tabpanel").locator("img")).to_be_visible()
