"""A notebook with plain loops becomes parallel by changing one line in each."""

import re
from pathlib import Path

import pytest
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


@pytest.mark.weekly
def test_a_long_loop_shows_its_count_and_rate(lab: Lab):
    loop = "from mpreg_lab import parallel_map\n\nscores = parallel_map(score, texts)"
    lab.open("long.ipynb", notebook_of([ENDLESS, loop]))
    lab.start_all()
    line = lab.output(1).locator(".mpreg-wait")

    expect(line).to_contain_text(re.compile(r"score: \d,\d{3} of 5,000 done.* per s"))
    lab.screenshot("first_loop", lab.cell(1))
    line.get_by_role("button", name="Cancel").click()
    assert not lab.finished()


def test_two_loops_of_a_cell_keep_their_counts_and_a_narrow_preview_breaks_no_number(lab: Lab):
    cell = """%env MPREG_PROGRESS=on
import time
import mpreg_lab

def slow(item):
    time.sleep(1.5 * (item == 0))
    return item + 1234567

with mpreg_lab.LocalCluster(1) as cluster:
    mpreg_lab.parallel_map(slow, range(3), desc="first")
    mpreg_lab.parallel_map(slow, range(40), desc="second")
"""
    numbers = "%load_ext mpreg_lab\n%mpreg start 1"
    workflow = "%%mpreg_workflow\nnumbers = echo(list(range(1234567, 1234607)))"
    lab.open("two.ipynb", notebook_of([cell, numbers, workflow]))
    lab.start_all()
    assert lab.finished()
    line = lab.output(0).locator(".mpreg-wait")

    expect(line.locator(".mpreg-earlier")).to_have_text("first: 3 of 3 done")
    expect(line.locator(".mpreg-headline")).to_have_text("second: 40 of 40 done")
    lab.screenshot("two_loops", lab.cell(0))
    view = lab.output(2).locator(".mpreg-run")
    view.get_by_role("tab", name="Results").click()
    view.evaluate("view => { view.style.width = '520px' }")
    preview = view.locator(".mpreg-text").first
    expect(preview).to_contain_text("1234567, 1234568")
    lines_of_numbers = preview.evaluate(
        """pre => [...pre.textContent.matchAll(/\\d+/g)].map(found => {
            const range = new Range();
            range.setStart(pre.firstChild, found.index);
            range.setEnd(pre.firstChild, found.index + found[0].length);
            return range.getClientRects().length;
        })"""
    )
    assert set(lines_of_numbers) == {1}
