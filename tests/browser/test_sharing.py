"""What users take away from JupyterLab: the output of a repaired cell, the best item of a sweep, and tables."""

import pandas as pd
import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of
from tests.browser.test_results import choose, results_of

SETUP = """
%env MPREG_PROGRESS=on
%load_ext mpreg_lab
%mpreg start 2 {flags}
import fcntl
import matplotlib.pyplot as plt, numpy as np, pandas as pd

def read():
    print("reading")
    return [3, 1, 2]

def halve(values): return values / 2

def load(count):
    order = np.arange(count)
    shops = np.array(["north", "=south"])[order % 2]
    return pd.DataFrame(dict(shop=shops, revenue=(order * 7919 % count + 226530710) / 100))

def fit(C, gamma, kernel): return round((0.9 if kernel == "rbf" else 0.5) + C / 200 - abs(gamma - 0.1) / 3, 4)
def wide(k): return dict(id=k + 70, test_score=1 / k, support_vectors=194, train_score=0.99, description="a long text")
"""
CELL = """%%mpreg_workflow -o run --assign
class Early:
    print("begin")
values = read()
halves = halve(values)
print("sum", sum(halves))
plt.figure(figsize=(3, 1))
plt.plot(halves)
plt.show()
max(halves)"""
REPAIR = "def halve(values): return [value / 2 for value in values]"
WIDGET = "application/vnd.jupyter.widget-view+json"


def saved_outputs(lab: Lab) -> list[str]:
    """Return the kinds or texts of the outputs of the workflow cell, without its views."""
    outputs = [each for each in lab.save().cells[1].outputs if WIDGET not in each.get("data", ())]
    texts = [each.get("ename") or each.get("text") or each.data["text/plain"] for each in outputs]
    assert all(texts)
    assert sum(text.startswith("Run(") for text in texts) == 1
    return [line[:7] for text in texts if not text.startswith("Run(") for line in text.splitlines()]


@pytest.mark.parametrize("flags", [pytest.param("", marks=pytest.mark.weekly), "--processes"])
def test_a_repaired_cell_has_the_outputs_of_one_that_worked(lab: Lab, flags):
    report = "print(halves, run.to_html().count('data:image/png'))"
    lab.open(f"repaired{flags}.ipynb", notebook_of([SETUP.format(flags=flags), CELL, REPAIR, report]))
    assert [lab.run_cell(index) for index in range(3)] == [True, False, True]

    results_of(lab, 1).get_by_role("button", name="Re-run failed").click()

    expect(lab.output(1).locator(".jp-RenderedImage img")).to_be_visible(timeout=lab.wait_ms)
    expect(lab.output(1).locator(".jp-OutputArea-child").last).to_have_text("1.5")
    expect(lab.output(1).get_by_role("tab", name="Results")).to_have_attribute("aria-selected", "true")
    lab.screenshot("repaired", lab.cell(1))
    repaired = saved_outputs(lab)
    assert lab.run_cell(3)
    expect(lab.output(3)).to_have_text("[1.5, 0.5, 1.0] 1")
    assert lab.run_cell(1)
    assert repaired == saved_outputs(lab) == ["begin", "reading", "sum 3.0", "<Figure", "1.5"]


def test_a_cell_that_is_continued_gets_its_outputs(lab: Lab, gate):
    waiting = f"def halve(values):\n    with open({gate.name!r}) as gate:\n"
    waiting += "        fcntl.flock(gate, fcntl.LOCK_SH)\n    return values"
    lab.open("continued.ipynb", notebook_of([SETUP.format(flags="") + waiting, CELL]))
    lab.start_all()
    expect(lab.output(1).locator(".mpreg-saved-note")).to_be_attached(timeout=lab.wait_ms)
    lab.output(1).get_by_role("button", name="Cancel").click()
    assert not lab.finished()
    assert saved_outputs(lab)[-1] == "RunCanc"
    gate.close()

    lab.output(1).get_by_role("button", name="Continue").click()

    expect(lab.output(1).locator(".jp-OutputArea-child").last).to_have_text("3", timeout=lab.wait_ms)
    assert saved_outputs(lab) == ["begin", "reading", "sum 6", "<Figure", "3"]


@pytest.mark.weekly
@pytest.mark.timeout(600)  # Writing the rows takes a minute on a busy machine.
def test_a_million_rows_are_sorted_filtered_copied_and_downloaded(lab: Lab):
    cell = "%%mpreg_workflow -o run\nsales = load(1_000_000)\nmore = load(1_000_001)\nn = len(sales) + len(more)"
    lab.open("million.ipynb", notebook_of([SETUP.format(flags="--processes"), cell]))
    lab.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    assert lab.run_all()
    tab = results_of(lab, 1)
    choose(tab, "sales")

    tab.get_by_role("button", name="revenue").click()
    expect(tab.locator("tbody tr").first).to_contain_text("2275307.09")
    with lab.page.expect_download(timeout=4 * lab.wait_ms) as started:
        tab.get_by_role("button", name="CSV").click()
    read = pd.read_csv(started.value.path())
    assert started.value.suggested_filename == "sales.csv"
    assert read.revenue.tolist() == [cents / 100 for cents in range(227530709, 226530709, -1)]

    tab.get_by_label("Filter sales").press_sequentially("south revenue>2275306", delay=100)
    expect(tab).to_contain_text("Rows 1 to 10 of 55", timeout=lab.wait_ms)
    expect(tab.get_by_label("Filter sales")).to_be_focused()
    tab.get_by_role("button", name="Copy").click()
    expect(tab).to_contain_text("Copied 55 rows.")
    assert lab.page.evaluate("navigator.clipboard.readText()").splitlines()[-1].endswith("\t'=south\t2275306.01")
    lab.screenshot("million_rows", lab.output(1))
    choose(tab, "more")
    tab.get_by_role("button", name="CSV").click()
    expect(tab).to_contain_text("run['more'].to_csv(")


@pytest.mark.weekly
def test_a_third_parameter_has_a_menu_and_is_saved_as_panels(lab: Lab):
    cells = [
        SETUP.format(flags=""),
        "%%mpreg --no-assign\nscores = [fit(C, gamma, kernel) for C in (0.1, 1, 10) "
        "for gamma in (0.01, 0.1, 1) for kernel in ('poly', 'rbf')]",
        "%%mpreg --assign\nrows = [wide(k) for k in range(1, 5)]",
    ]
    lab.open("three.ipynb", notebook_of(cells))
    assert lab.run_all()
    below = lab.output(1).locator(".mpreg-last-result")
    expect(below.locator(".mpreg-panel-heading")).to_have_text(["kernel=poly", "kernel=rbf"])
    below.get_by_role("button", name="Copy").click()
    expect(below).to_contain_text("Copied 18 rows.")
    lab.screenshot("three_below_graph", lab.output(1))

    tab = results_of(lab, 1)
    expect(tab.get_by_label("Value of kernel")).to_have_value("rbf")
    tab.get_by_label("Value of kernel").select_option("poly")
    expect(tab.get_by_role("button", name="C=10, gamma=0.1, kernel=poly: result 0.55")).to_be_visible()
    expect(tab).to_contain_text("Highest 0.95 at C=10, gamma=0.1, kernel=rbf.")
    wide = results_of(lab, 2).locator(".mpreg-wide")
    expect(wide).to_contain_text("194")
    assert wide.evaluate("table => table.scrollWidth <= table.clientWidth")
    lab.screenshot("three_live")

    lab.read("three_saved.ipynb", lab.save())
    expect(lab.notebook.get_by_role("img", name="rows: test_score by k")).to_be_visible()
    lab.screenshot("three_saved")


@pytest.mark.weekly
def test_a_view_gets_its_own_code_if_the_page_lacks_the_shared_one(lab: Lab):
    lose = "from mpreg_lab.notebook import widgets\nfor code in widgets._codes.values():\n    code.comm.close()"
    workflow = "%%mpreg\nn = pow(2, 3)"
    lab.open("own_code.ipynb", notebook_of(["%load_ext mpreg_lab\n%mpreg start 1", workflow, lose, workflow]))

    assert lab.run_all()

    expect(lab.output(3).locator(".mpreg-headline")).to_contain_text("1 done")
    expect(results_of(lab, 3).locator(".mpreg-text")).to_have_text("8")
