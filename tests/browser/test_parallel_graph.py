"""The graph of a `%%mpreg_parallel` cell in JupyterLab."""

import re
from pathlib import Path

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """%load_ext mpreg_lab
%mpreg start 2
import os, time
from IPython.display import clear_output
def load():
    while not os.path.exists({gate!r}):
        time.sleep(0.05)
    return ["oslo", "paris", "bern"]
def rate(city):
    time.sleep(0.1)
    return 111 * len(city)
"""
CELL = """%%mpreg_parallel --graph --always
cities = load()
ratings = {}
for city in cities:
    ratings[city] = rate(city)
best = max(ratings, key=ratings.get)
print("rated", len(ratings))
best"""
FAILING = """%%mpreg_parallel --graph
count = 0
while count < 3:
    clear_output(wait=True)
    count += 1
    print(rate("rome"))
share = count / 0
twice = 2 * share"""


LOOP_SETUP = """%load_ext mpreg_lab
%mpreg start 2 --processes
import fcntl, os, time
os.environ["MPREG_PROGRESS"] = "on"
def simulate(n, limit):
    print("item", n)
    if n == 5:
        with open({gate!r}) as gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
    return n % limit
"""
# With --retries, each iteration is a batch of its own. One that may be repeated would print only at its end.
LOOP = """%%mpreg_parallel --graph --always --retries 0
out = []
for n in range(200):
    out.append(simulate(n, limit))
total = sum(out)"""


def test_one_header_has_the_total_and_cancel_while_an_item_prints_and_turns_amber_later(lab: Lab, gate):
    setup = LOOP_SETUP.format(gate=gate.name)
    lab.open("header.ipynb", notebook_of([setup, "LIMIT = time.time_ns()", "limit = [LIMIT][0]", LOOP]))
    lab.start_all()
    output = lab.output(3)
    header = output.locator(".mpreg-header")

    expect(output).to_contain_text("item 5", timeout=lab.wait_ms)
    expect(header).to_have_count(1)
    expect(header).to_contain_text(re.compile(r"for n: \d+ of 200 done"))
    expect(output.locator(".mpreg-run")).to_contain_text("190 more")
    expect(output.locator(".mpreg-run")).to_contain_text("running, ")
    expect(output).not_to_contain_text("item 6")
    header.get_by_role("button", name="Cancel").click()
    assert not lab.finished()
    expect(header).to_contain_text("5 of 200 iterations done")
    assert output.inner_text().count("item 5\n") == 1

    gate.close()
    assert lab.run_cell(3)
    expect(header).to_contain_text("3 statements: 3 done · 200 iterations")
    expect(header).to_have_count(1)
    expect(header).not_to_contain_text("Outdated")
    saved = "".join(each.get("data", {}).get("text/html", "") for each in lab.save().cells[3].outputs)
    assert len(re.findall(r'<img[^>]*alt="[^"]*Highest', saved)) == 1
    assert lab.run_cell(1)
    expect(header).to_contain_text(re.compile("Outdated: .*LIMIT"))
    assert lab.run_cell(3)
    expect(output).to_contain_text("'limit' is outdated")
    expect(header).to_contain_text(re.compile("Outdated: .*LIMIT"))


def test_a_line_changes_its_state_and_an_item_of_its_loop_opens(lab: Lab, tmp_path: Path):
    lab.open("observed.ipynb", notebook_of([SETUP.format(gate=str(tmp_path / "gate")), CELL, FAILING]))
    lab.start_all()
    view = lab.output(1).locator(".mpreg-run")
    panel = view.locator(".mpreg-panel")

    def box(start: str):
        return view.locator(f'.mpreg-node[aria-label^="{start}"]')

    expect(box("cities")).to_have_class(re.compile("mpreg-running"), timeout=lab.wait_ms)
    expect(box("best").first).to_have_class(re.compile("mpreg-waiting"))
    expect(view.get_by_role("button", name="Cancel")).to_be_hidden()
    (tmp_path / "gate").touch()
    expect(box("cities")).to_have_class(re.compile("mpreg-done"))
    assert not lab.finished()
    lab.screenshot("parallel-graph", lab.cell(1))

    view.get_by_role("gridcell", name="city=paris:").click()
    expect(panel).to_contain_text("555")
    expect(view.get_by_role("button", name=re.compile("Re-run|Debug"))).to_have_count(0)
    lab.screenshot("parallel-graph-item", lab.cell(1))
    lab.page.keyboard.press("Escape")
    box("cities").click()
    expect(panel).to_contain_text("bern")
    lab.page.keyboard.press("Escape")
    for tab, text in {"Results": "555", "Timeline": "notebook", "Latency": "cities = load()"}.items():
        view.get_by_role("tab", name=tab).click()
        expect(view.get_by_role("tabpanel")).to_contain_text(text)
        lab.screenshot(f"parallel-graph-{tab.lower()}", view)
    expect(lab.output(1).locator(".mpreg-run-static")).to_be_hidden()

    # The view outlasts `clear_output`, and the traceback is IPython's.
    view = lab.output(2).locator(".mpreg-run")
    lab.screenshot("parallel-graph-failed", lab.cell(2))
    expect(box("share")).to_have_class(re.compile("mpreg-failed"))
    expect(box("while")).to_contain_text("in order")
    expect(lab.output(2)).to_contain_text("----> 7 share = count / 0")
    for cell, headline in zip(
        lab.save().cells[1:], ["6 statements: 6 done · 3 iterations", "1 failed, 1 skipped"], strict=False
    ):
        assert headline in cell.outputs[1].data["text/html"]
