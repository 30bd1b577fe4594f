"""A notebook with plain loops becomes parallel by changing one line in each."""

import re
from pathlib import Path

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%env MPREG_PROGRESS=on
import pathlib, time
import pandas as pd
import mpreg_lab

files = [pathlib.Path(f"{i}.txt") for i in range(6)]
for i, path in enumerate(files):
    path.write_text("word " * i)
sales = pd.DataFrame({"shop": list("abcd") * 3, "price": range(12), "sold": 1.5}, index=range(100, 112))

def hold(name, is_last):
    while is_last and os.path.exists(f"{name}.closed"):
        time.sleep(0.05)

def words(path):
    hold("words", path == files[-1])
    return len(path.read_text().split())

def value(row):
    hold("value", row.name == 111)
    return row["price"] * row["sold"]

def summary(group):
    hold("summary", group.name == "d")
    return pd.Series({"highest": group["price"].max(), "sold": group["sold"].sum()})
"""
PLAIN = """
plain_counts = [words(path) for path in files]
plain_values = sales.apply(value, axis=1)
plain_shops = sales.groupby("shop").apply(summary)
"""
PARALLEL = [
    ("words", 6, "counts = mpreg_lab.parallel_map(words, files)"),
    ("value", 12, "values = mpreg_lab.apply(sales, value, axis=1)"),
    ("summary", 4, 'shops = mpreg_lab.apply(sales.groupby("shop"), summary)'),
]
ENDLESS = """
%env MPREG_PROGRESS=on
import time

texts = range(5000)

def score(text):
    time.sleep(3600 if text == texts[-1] else 0.005)
"""
"""The last item does not end, so the loop is still in progress however slow the page is."""
COMPARE = """
assert counts == plain_counts
pd.testing.assert_series_equal(values, plain_values, check_exact=True)
pd.testing.assert_frame_equal(shops, plain_shops, check_exact=True)
print(counts, values.sum(), shops["highest"].tolist())
"""


def test_a_loop_and_two_applies_show_progress_and_give_the_results_of_plain_python(lab: Lab, tmp_path: Path):
    # The gates are outside JupyterLab's folder, so that no file vanishes while the file browser lists it.
    setup = f"import os\nos.chdir({str(tmp_path)!r}){SETUP}"
    lab.open("loops.ipynb", notebook_of([setup, PLAIN, *(source for _, _, source in PARALLEL), COMPARE]))
    assert lab.run_cell(0)
    assert lab.run_cell(1)
    for name, _, _ in PARALLEL:
        (tmp_path / f"{name}.closed").touch()

    lab.page.evaluate("void (jupyterapp.shell.currentWidget.content.activeCellIndex = 2)")
    lab.page.evaluate("void (window.mpregRun = jupyterapp.commands.execute('notebook:run-all-below'))")
    for cell, (name, count, _) in enumerate(PARALLEL, start=2):
        line = lab.output(cell).locator(".mpreg-wait")
        expect(line).to_contain_text(re.compile(rf"{name}: \d+ of {count} done"))
        expect(line.get_by_role("button", name="Cancel")).to_be_visible()
        if name == "summary":
            for theme in ("Dark", "Light"):
                lab.use_theme(theme)
                expect(line).to_have_attribute("data-theme", theme.lower())
                lab.screenshot(f"loops_{theme.lower()}")
        (tmp_path / f"{name}.closed").unlink()

    assert lab.finished()
    expect(lab.output(5)).to_contain_text("[0, 1, 2, 3, 4, 5] 99.0 [8.0, 9.0, 10.0, 11.0]")


def test_a_long_loop_shows_its_count_and_rate(lab: Lab):
    loop = "from mpreg_lab import parallel_map\n\nscores = parallel_map(score, texts)"
    lab.open("long.ipynb", notebook_of([ENDLESS, loop]))
    lab.start_all()
    line = lab.output(1).locator(".mpreg-wait")

    expect(line).to_contain_text(re.compile(r"score: \d,\d{3} of 5,000 done.* per s"))
    lab.screenshot("first_loop", lab.cell(1))
    line.get_by_role("button", name="Cancel").click()
    assert not lab.finished()
