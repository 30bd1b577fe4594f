"""The line of a parallel cell, its details, and the tabs Results and Latency of both magics, in JupyterLab."""

import json
import re
from pathlib import Path

import pytest
from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%env MPREG_PROGRESS=on
%load_ext mpreg_lab
import fcntl, os, time
from tqdm.auto import tqdm
os.chdir({folder!r})
%mpreg start 2 --processes {flags}

def score(depth):
    time.sleep(0.5)
    if depth == 5:
        with open("gate") as gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
    return depth * (7 - depth) * 1111

def cross_validate_with_a_long_name(depth):
    time.sleep(0.1 * depth)
    return {{"hits": 86400 // (depth - 9), "depth": depth}}
"""
LOOP = """%%mpreg_parallel
scores, total = {}, 0
for depth in tqdm(range(8)):
    found = score(depth)
    scores[depth] = found
    total += found
"""
CACHED = "%%mpreg_parallel --cache\nfound = [score(depth) for depth in {}]"
BRIEF = "%%mpreg_parallel\nsquares = []\nfor n in range(2500):\n    time.sleep(0.002)\n    squares.append(n * n)"
NO_GAIN = "%%mpreg_parallel --always --rate 1\nfor pause in (0.1, 0.1, 0.1, 0.1):\n    time.sleep(pause)"
STATEMENTS = "%%mpreg_parallel\na = time.sleep(1.6)\nb = time.sleep(1.6)"
FAILING = "%%mpreg_parallel --always\nshares = []\nfor depth in (3, 2, 1, 0, 4):\n    shares.append(12 / score(depth))"
WORKFLOW = """%%mpreg_workflow --cache
fits = [cross_validate_with_a_long_name(depth) for depth in {}]
count = len(fits)
"""
INTERNALS = re.compile(r"loop\[|for \w+\[|[Bb]atch|Packe[dt]|<task>|\bsteps?\b|Waiting for the kernel")
WAYS = pytest.mark.parametrize(
    ("theme", "flags"),
    [("Light", ""), pytest.param("Dark", "--store runs", marks=pytest.mark.weekly)],
    ids=["light", "dark"],
)


def open_tab(view: Locator, name: str) -> Locator:
    view.get_by_role("tab", name=name).click()
    return view.get_by_role("tabpanel")


def column(view: Locator, position: int) -> Locator:
    """Return the cells of a column of the table of items. That of their numbers is 0."""
    return view.locator(f".mpreg-items tbody td:nth-child({position + 2})")


def visit_tabs(lab: Lab, output: Locator, name: str) -> None:
    """Open the details of a loop, and each tab. Results stays open."""
    output.get_by_role("button", name="Details", exact=True).click()
    expect(output.get_by_role("tab", selected=True)).to_have_text("Results")
    for tab in ("Graph", "Timeline", "Latency", "Iterations", "Events", "Results"):
        expect(open_tab(output, tab)).not_to_contain_text(INTERNALS, use_inner_text=True)
        lab.screenshot(f"{name}_{tab.lower()}", output)


def press_tools(view: Locator) -> None:
    """Use the buttons of the timeline and the graph."""
    open_tab(view, "Timeline").get_by_role("button", name="Zoom in").click()
    view.get_by_role("button", name="Whole run").click()
    open_tab(view, "Graph")
    tools = view.locator(".mpreg-tools")
    for text in ("Critical path", "+", "\N{MINUS SIGN}", "Fit", "Fold all", "Unfold all"):
        tools.get_by_text(text, exact=True).click()
    expect(tools).to_contain_text("Fold all")
    expect(view.locator(".mpreg-kernel-note")).to_be_hidden()


@pytest.mark.timeout(600)
@WAYS
def test_a_parallel_cell_says_what_it_has_gained_and_shows_its_iterations(lab: Lab, tmp_path: Path, gate, theme, flags):
    cached = [CACHED.format(items) for items in ((1, 2, 3), (1, 2, 3, 4))]
    cells = [
        SETUP.format(folder=str(tmp_path), flags=flags),
        LOOP,
        *cached,
        BRIEF,
        NO_GAIN,
        STATEMENTS,
        FAILING,
        LOOP.replace("tqdm(range(8))", "range(8)"),
    ]
    lab.use_theme(theme)
    lab.open(f"loop_{theme}.ipynb", notebook_of(cells))
    lab.start_all()
    name = f"loop_{theme.lower()}"
    loop = lab.output(1)

    expect(loop).to_contain_text("for depth: 7 of 8 done", timeout=lab.wait_ms)
    expect(loop.locator(".mpreg-wait .mpreg-progress")).to_be_hidden()  # That of tqdm is the only bar.
    visit_tabs(lab, loop, f"{name}_running")
    expect(loop.locator(".mpreg-part-lines")).to_contain_text(re.compile(r"4work +found = score.*6after +total"))
    column(loop, 0).get_by_role("button", name="5").click()
    loop.locator(".mpreg-panel").get_by_role("button", name="Show stack").click()
    expect(loop.locator(".mpreg-panel")).to_contain_text("in score")
    gate.close()
    assert not lab.finished()

    expect(loop.locator(".mpreg-wait .mpreg-header")).to_contain_text(re.compile(r"8 iterations on 2 processesin \d"))
    expect(loop.locator(".mpreg-panel")).to_contain_text("11110")
    lab.screenshot(f"{name}_panel", loop)
    loop.get_by_role("button", name="Close").click()
    loop.get_by_role("button", name="found", exact=True).click()
    expect(column(loop, 1)).to_have_text(list("34251607"))
    loop.get_by_label("Filter for depth").fill("6666")
    expect(column(loop, 1)).to_have_text(["1", "6"])
    loop.get_by_role("button", name="Hide details").click()
    expect(loop.locator(".mpreg-run")).to_have_count(0)
    expect(loop.locator(".mpreg-saved-note")).to_be_hidden()

    expect(lab.output(3)).to_contain_text("4 iterations (3 cached)")
    expect(lab.output(5).locator(".mpreg-head-mark .mpreg-outdated")).to_be_visible()
    expect(lab.output(6).locator(".mpreg-advice")).to_contain_text("no loop of this cell")
    expect(lab.output(7)).to_contain_text("%mpreg debug")
    expect(lab.notebook.locator('[data-mime-type="application/vnd.jupyter.stderr"]')).to_have_count(1)
    saved = json.dumps(lab.save())
    assert "8 iterations on 2 processes in " in saved
    # The saved chart names its highest result. No table of the iterations is saved.
    assert any("13332" in image for image in re.findall("<img [^>]*>", saved))
    assert "13332" not in re.sub("<img [^>]*>|[0-9a-f]{8,}", "", saved)
    lab.screenshot(name)

    visit_tabs(lab, lab.output(3), f"{name}_cached")
    expect(column(lab.output(3), 5)).to_have_text(["", "", "", "new"])
    visit_tabs(lab, lab.output(7), f"{name}_failed")
    expect(lab.output(7).locator(".mpreg-errors")).to_contain_text("depth=0")
    visit_tabs(lab, lab.output(4), f"{name}_many")
    expect(lab.output(4)).to_contain_text("2,000 of the 2,500 iterations")
    lab.output(4).get_by_role("button", name="Show more").click()
    expect(column(lab.output(4), 2).last).to_have_text(str(999 * 999))
    assert lab.run_cell(8)
    visit_tabs(lab, lab.output(8), f"{name}_done")
    press_tools(lab.output(8))


@pytest.mark.weekly
def test_details_has_each_loop_of_a_cell_also_in_a_function_and_in_a_search(lab: Lab, tmp_path: Path):
    definitions = """from sklearn import dummy, model_selection
search = model_selection.GridSearchCV(dummy.DummyClassifier(strategy="constant"), {"constant": [0, 1]}, cv=2)
def sweep():
    for depth in range(4):
        found = score(depth)"""
    cell = "%%mpreg_parallel --always\nsweep()\nsearch.fit([[0]] * 8, [0, 0, 0, 1] * 2);"
    lab.open("two_loops.ipynb", notebook_of([SETUP.format(folder=str(tmp_path), flags=""), definitions, cell]))
    assert lab.run_all()
    output = lab.output(2)

    expect(output).to_contain_text("8 iterations of 2 loops")
    visit_tabs(lab, output, "search")
    output.locator(".mpreg-loops button").first.click()
    expect(output.locator(".mpreg-part-lines")).to_contain_text("found = score(depth)")
    expect(output.get_by_role("tab", name="Results")).to_have_attribute("aria-selected", "true")
    expect(open_tab(output, "Results")).to_contain_text("13332")
    lab.screenshot("loop_in_function", output)


def test_after_a_restart_a_cached_loop_has_details_and_a_stored_one_has_iterations(lab: Lab, tmp_path: Path):
    setup = SETUP.format(folder=str(tmp_path), flags="--store runs")
    cells = [setup, CACHED.format((1, 2, 3)), "cluster.stop()", "cluster.runs[0]"]
    lab.open("restarted_loop.ipynb", notebook_of(cells))
    assert all(map(lab.run_cell, (0, 1, 2)))

    lab.restart()
    assert all(map(lab.run_cell, (0, 1, 3)))

    expect(lab.output(1)).to_contain_text("3 iterations (3 cached)")
    lab.output(1).get_by_role("button", name="Details").click()
    expect(open_tab(lab.output(1), "Results")).to_contain_text("13332")
    expect(lab.output(3)).to_contain_text("3 iterations: 3 done")
    lab.screenshot("loop_stored")


def test_cancel_ends_a_parallel_loop(lab: Lab, tmp_path: Path, gate):
    lab.open("cancelled_loop.ipynb", notebook_of([SETUP.format(folder=str(tmp_path), flags=""), LOOP]))
    lab.start_all()
    expect(lab.output(1)).to_contain_text("7 of 8 done", timeout=lab.wait_ms)

    lab.output(1).get_by_role("button", name="Cancel").click()

    assert not lab.finished()
    expect(lab.output(1)).to_contain_text("5 of 8 done, 3 cancelled")
    lab.screenshot("loop_cancelled", lab.output(1))
    expect(lab.output(1)).not_to_contain_text(INTERNALS)


@WAYS
def test_a_fan_out_is_a_table_and_its_latency_reads_at_a_glance(lab: Lab, tmp_path: Path, theme, flags):
    workflows = [WORKFLOW.format(items) for items in ((1, 2, 3), (1, 2, 3, 4, 9))]
    lab.use_theme(theme)
    lab.open(f"fan_out_{theme}.ipynb", notebook_of([SETUP.format(folder=str(tmp_path), flags=flags), *workflows]))
    assert not lab.run_all()
    view, failed = (lab.output(index).locator(".mpreg-run") for index in (1, 2))
    name = f"fan_out_{theme.lower()}"

    open_tab(view, "Results")
    expect(column(view, 2)).to_have_text(["-10800", "-12343", "-14400"])
    view.get_by_role("button", name="depth", exact=True).click()
    expect(column(view, 1)).to_have_text(["3", "2", "1"])
    view.locator(".mpreg-items").get_by_role("button", name="Copy").click()
    assert "-12343" not in json.dumps(lab.save())

    chart = open_tab(view, "Latency")
    expect(chart.locator(".mpreg-numbers").first.locator("span")).to_have_text(["calls", "p50", "max"])
    expect(chart.locator(".mpreg-numbers").last.locator("[data-column=p50]")).to_be_empty()
    texts = chart.locator(".mpreg-lane-name, .mpreg-share-text, .mpreg-name")
    assert texts.evaluate_all("all => all.every((each) => each.scrollWidth <= each.clientWidth)")
    percentage, phase = re.search(r"(\d+)% ([a-z ]+)", chart.locator(".mpreg-share-text").first.inner_text()).groups()
    bar = chart.locator(".mpreg-phases .mpreg-stack").first
    widths = dict(bar.locator("i").evaluate_all("all => all.map((i) => [i.title.split(':')[0], i.offsetWidth])"))
    assert 100 * widths[phase] / sum(widths.values()) == pytest.approx(int(percentage), abs=3)
    assert widths.keys() <= set(chart.locator(".mpreg-section .mpreg-legend span").all_inner_texts())

    expect(lab.output(2)).to_contain_text("%mpreg debug")
    for tab in ("Graph", "Timeline", "Latency", "Steps", "Events", "Results"):
        for state, each in (("done", view), ("failed", failed)):
            open_tab(each, tab)
            lab.screenshot(f"{name}_{state}_{tab.lower()}", each)
    expect(column(failed, 4)).to_have_text(["cached", "cached", "cached", "done", "failed"])
    failed.get_by_role("button", name="Re-run failed").click()
    expect(column(failed, 4).nth(3)).not_to_have_text("done")
    expect(column(failed, 2).nth(3)).to_have_text("-17280")
    column(failed, 0).get_by_role("button", name="4").click()
    failed.get_by_role("button", name="Debug").click()
    expect(failed.locator(".mpreg-panel")).to_contain_text("%mpreg debug 'fits[4]'")
    press_tools(view)
