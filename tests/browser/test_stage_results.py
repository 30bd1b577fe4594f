"""The panels and the tab Results of a loop with stages, in JupyterLab."""

from playwright.sync_api import expect

from tests.browser.lab import notebook_of

SETUP = """%load_ext mpreg_lab
%mpreg start 2
import pandas as pd
files = ["bern.csv", "geneva.csv", "zurich.csv"]
def read(f):
    return pd.DataFrame({"units": range(1_400_000 if f == "geneva.csv" else 1000)})
def clean(df):
    return df[df["units"] % 2 == 0]
def summarise(df):
    return df["units"].tail(3).to_numpy()"""
LOOP = """%%mpreg_workflow
rows = []
for f in files:
    df = read(f)
    df = clean(df)
    top = summarise(df)
    rows.append({"file": f, "mean": top.mean(), "std": top.std()})
count = len(rows)"""


def test_each_result_of_a_loop_can_be_looked_at(lab):
    lab.open("stage_results.ipynb", notebook_of([SETUP, LOOP]))
    assert lab.run_all()
    view = lab.output(1).locator(".mpreg-run")
    panel = view.locator(".mpreg-panel")

    view.get_by_role("tab", name="Results").click()
    expect(view.get_by_role("tabpanel").locator("thead")).to_contain_text("std")
    expect(view.get_by_role("tabpanel").locator("tbody")).to_contain_text("1399996")
    lab.screenshot("stage_results_open", view)

    view.get_by_role("tab", name="Steps").click()
    view.get_by_role("tabpanel").get_by_text("read(f) for f=bern.csv").click()
    expect(panel).to_contain_text("1,000 rows")
    lab.screenshot("stage_result_kept", view)

    view.get_by_role("tabpanel").get_by_text("clean(df) for f=geneva.csv").click()
    expect(panel).to_contain_text("It was released after the next stage")
    lab.screenshot("stage_result_released", view)
    panel.get_by_role("button", name="Compute it again").click()
    expect(panel).to_contain_text("700,000 rows")
    expect(panel.locator(".mpreg-arguments")).to_contain_text("read(f) for f=geneva.csv")
    expect(panel).not_to_contain_text("each df")
    lab.screenshot("stage_result_computed", view)
