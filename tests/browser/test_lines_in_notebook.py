"""The lines of a workflow cell that run in the notebook are in its live graph."""

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
%mpreg start 2
import sqlite3
import numpy as np, pandas as pd
db = sqlite3.connect(":memory:")
pd.DataFrame({"shop": [1, 2, 1], "amount": [3, 4, 5]}).to_sql("sales", db, index=False)
def by_shop(sales, how): return sales.groupby("shop").amount.agg(how)"""
PIPELINE = """%%mpreg_workflow --assign
sales = pd.read_sql("select * from sales", db)
totals = by_shop(sales, "sum")
means = by_shop(sales, "mean")
report = pd.DataFrame({"total": totals, "mean": means})
report.to_sql("report", db)"""
RESUMED = """%%mpreg_workflow --assign
roots = [np.sqrt(n) for n in (1, 4, 9)]
size = np.frompyfunc(abs, 1, 1)
first = size(roots[0])
last = np.exp(first)"""


def test_one_live_view_has_all_lines_of_a_cell(lab: Lab):
    lab.open("lines.ipynb", notebook_of([SETUP, PIPELINE, RESUMED]))

    assert lab.run_all()

    for index, (headline, last_line) in enumerate([("5 done", "to_sql"), ("4 done", "np.exp")], 1):
        view = lab.output(index).locator(".mpreg-run:visible")  # That of steps which have not done is hidden.
        expect(view).to_have_count(1)
        expect(view).to_contain_text(headline)
        expect(view).to_contain_text(last_line)
    lab.screenshot("lines_in_notebook")
