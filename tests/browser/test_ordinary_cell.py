"""A cell that works still works with the magic on its first line."""

import re

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
%mpreg start 2 --processes;
import warnings
import pandas as pd
import matplotlib.pyplot as plt

def load():
    return pd.DataFrame({"km": [1, 2, None, 4], "fare": [5, 7, 8, 11]})

def score(df, alpha):
    if alpha > 5:
        warnings.warn("no convergence")
    return df.rate.max() / alpha"""
CELL = """%%mpreg_workflow
df = load()
df = df.dropna()
df["rate"] = df.fare / df.km
print(len(df), "rides")
scores = []
for alpha in [1, 2, 10]:
    scores.append(score(df, alpha))
fig, ax = plt.subplots(figsize=(4, 2))
ax.plot(scores)
plt.show()
print("best", max(scores))"""


@pytest.mark.weekly
def test_an_ordinary_cell_shows_its_output_and_leaves_its_variables(lab: Lab):
    later = ["len(df)", "%%mpreg_workflow -o run\ndf = df.head(1)\nfirst = df.km.sum()", "len(df), float(first)"]
    lab.open("ordinary.ipynb", notebook_of([SETUP, CELL, *later]))

    assert lab.run_all()

    expect(lab.output(1).locator(".mpreg-warned")).to_have_count(1)
    lab.screenshot("ordinary_cell")
    expect(lab.output(1).get_by_role("button", name=re.compile("scores.*has warned"))).to_be_visible()
    expect(lab.output(1).locator("img:visible")).to_have_count(1)
    expect(lab.output(1).locator(".mpreg-label", has_text="ax.plot")).to_be_visible()
    expect(lab.output(1).get_by_text("it always runs (")).to_have_count(0)
    expect(lab.output(4)).to_contain_text("(1, 1.0)")
    cells = lab.save().cells
    saved = "".join("<figure>" if "image/png" in o.get("data", ()) else o.get("text", "") for o in cells[1].outputs)
    assert re.search("3 rides\n.*no convergence.*<figure>best 5.0\n", saved, re.DOTALL)
    assert cells[2].outputs[0].data["text/plain"] == "3"


def test_a_wait_is_a_dashed_arrow_and_its_step_says_why(lab: Lab):
    setup = """%load_ext mpreg_lab
%mpreg start 2;
import sqlite3, time
def extract(): return time.sleep(0.3) or 30
def insert(n): sqlite3.connect("waits.db").executescript(f"create table if not exists t as select {n} n")
def revenue(): return sqlite3.connect("waits.db").execute("select sum(n) from t").fetchone()[0]"""
    lab.open("waits.ipynb", notebook_of([setup, "%%mpreg_workflow\nrows = extract()\ninsert(rows)\ntotal = revenue()"]))

    assert lab.run_all()

    view = lab.output(1)
    view.get_by_role("tab", name="Graph").click()
    arrow = view.locator(".mpreg-edge[data-only-waits=true]")
    expect(arrow).to_have_css("stroke-dasharray", "8px, 4px")
    view.locator(".mpreg-label", has_text="total").click(force=True)
    expect(view).to_contain_text("line 3 may write a database")
    lab.screenshot("dashed_arrow")
