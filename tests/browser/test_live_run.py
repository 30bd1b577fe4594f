"""The view of a run, during the run and afterwards: mouse, keyboard, messages to the kernel, and 1,000 steps."""

import re

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
import asyncio, json, pandas as pd
from mpreg_lab import LocalCluster
cluster = LocalCluster({"store": ["data"], "work": ["gpu"]}, slots=4)

@cluster.function(resources=["data"])
def load(n):
    print("loading", n, "rows")
    return pd.DataFrame({"row": range(n), "square": [i * i for i in range(n)]})

@cluster.function(resources=["gpu"])
def score(frame, part): return part * len(frame)

@cluster.function
async def gate(scores): await asyncio.Event().wait()

@cluster.function
def parse(text): return json.loads(text)
"""
BLOCKED = """%%mpreg_workflow -o run
rows   = load(5)                                  @ "data"
scores = [score(rows, i) @ "gpu" for i in range(6)]
last   = gate(scores)"""
COUNT_INTERVALS = """() => {
  const [set, clear] = [window.setInterval, window.clearInterval];
  window.ticking = new Set();
  window.setInterval = (f, ms, ...rest) => {
    const id = set(f, ms, ...rest);
    if (new Error().stack.includes('blob:')) window.ticking.add(id);
    return id;
  };
  window.clearInterval = (id) => { window.ticking.delete(id); clear(id); };
}"""
UNCOVERED = """
  (box) => {
    const { left, right, top, bottom } = box.querySelector('.mpreg-box').getBoundingClientRect();
    const corners = [[left + 4, top + 4], [right - 4, top + 4], [left + 4, bottom - 4], [right - 4, bottom - 4]];
    return corners.every(([x, y]) => box.contains(document.elementFromPoint(x, y)));
  }
"""
INSIDE_CELL = """
  (link) => link.getBoundingClientRect().right <= link.closest('td').getBoundingClientRect().right
"""


def view_of(lab: Lab, cell: int) -> Locator:
    return lab.output(cell).locator(".mpreg-run")


def box(view: Locator, name: str) -> Locator:
    # The name is followed by the label of the step, if it has one, and by its status.
    return view.locator(f'.mpreg-node:is([aria-label^="{name}:"], [aria-label^="{name} ("])')


def focused(page: Page) -> str:
    return str(page.evaluate("document.activeElement.getAttribute('aria-label')"))


def test_a_run_can_be_inspected_while_its_cell_waits(lab: Lab):
    lab.page.evaluate(COUNT_INTERVALS)
    lab.open("live.ipynb", notebook_of([SETUP, BLOCKED]))
    lab.start_all()
    view = view_of(lab, 1)
    expect(view.locator(".mpreg-headline")).to_contain_text("7 of 8 done, 1 running")

    # The page updates the clock without messages from the kernel.
    clock = box(view, "last").locator(".mpreg-clock")
    expect(clock).to_have_text(re.compile(r"\d\.\d s"))
    before = clock.text_content()
    expect(clock).not_to_have_text(str(before))

    # The result of this step was not returned, so it is fetched from its node while the cell waits.
    box(view, "rows").click()
    panel = view.locator(".mpreg-panel")
    expect(panel).to_contain_text("loading 5 rows")
    frame = panel.frame_locator("iframe")
    expect(frame.get_by_role("cell", name="16")).to_be_visible()
    expect(panel.locator("iframe")).to_have_attribute("sandbox", "")
    lab.screenshot("live_fetched", view)
    lab.page.keyboard.press("Escape")
    expect(panel).to_be_hidden()

    # Keyboard: move between steps, open and close a step, fold and unfold the fan-out.
    box(view, "rows").focus()
    lab.page.keyboard.press("ArrowRight")
    lab.page.keyboard.press("ArrowRight")
    assert focused(lab.page).startswith("last: running")
    lab.page.keyboard.press("ArrowLeft")
    assert re.match(r"scores\[([23])\] \(i=\1\): done", focused(lab.page))
    lab.page.keyboard.press("Enter")
    expect(panel).to_contain_text("score")
    expect(panel.get_by_role("button", name="rows").first).to_be_visible()
    lab.page.keyboard.press("Escape")
    assert focused(lab.page).startswith("scores[")
    lab.page.keyboard.press("f")
    expect(box(view, "scores")).to_be_visible()
    expect(view.locator(".mpreg-node")).to_have_count(3)
    assert focused(lab.page).startswith("scores: 6 steps: 6 done")
    lab.screenshot("live_folded", view)
    lab.page.keyboard.press("f")
    expect(view.locator(".mpreg-node")).to_have_count(8)

    lab.use_theme("Dark")
    expect(view).to_have_attribute("data-theme", "dark")
    box(view, "scores[0]").click()
    box(view, "scores[2]").hover()
    expect(view.locator(".mpreg-highlighting")).to_be_visible()
    expect(box(view, "scores[1]")).to_have_css("opacity", "0.35")
    expect(box(view, "scores[0]")).to_have_css("opacity", "1")
    lab.screenshot("live_dark", view)

    view.get_by_role("button", name="Cancel").click()
    assert not lab.finished()
    expect(view.locator(".mpreg-headline")).to_contain_text("8 steps: 7 done, 1 cancelled")
    assert lab.page.evaluate("window.ticking.size") == 0
    lab.use_theme("Light")


def test_a_failed_step_is_debugged_with_the_line_that_the_view_offers(lab: Lab):
    lab.open("debug.ipynb", notebook_of([SETUP, '%%mpreg_workflow -o run\nbad = parse("no json")', ""]))
    lab.run_cell(0)
    assert not lab.run_cell(1)
    view = view_of(lab, 1)
    box(view, "bad").click()
    view.get_by_role("button", name="Debug").click()
    command = view.locator(".mpreg-panel section").filter(has_text="%mpreg debug bad run")
    command.get_by_role("button", name="Copy").click()
    lab.screenshot("live_debug", view)

    lab.cell(2).locator(".cm-content").click()
    lab.page.keyboard.press("Control+V")
    lab.page.keyboard.press("Shift+Enter")

    prompt = lab.output(2).locator("input").last
    expect(lab.output(2)).to_contain_text("return json.loads(text)")
    prompt.fill("p text + '?'")
    prompt.press("Enter")
    expect(lab.output(2)).to_contain_text("'no json?'")
    prompt.fill("q")
    prompt.press("Enter")
    expect(prompt).to_have_count(0)


def test_a_failed_run_is_inspected_fixed_and_run_again(lab: Lab):
    failing = (
        '%%mpreg_workflow -o run\nrows = load(3) @ "data"\nbad  = parse("no json")\nlast = score(rows, bad) @ "gpu"'
    )
    mended = "@cluster.function\ndef parse(text): return 2"
    lab.open("again.ipynb", notebook_of([SETUP, failing, mended, "print(run, run['last'])", "%mpreg rerun"]))
    lab.run_cell(0)
    assert not lab.run_cell(1)
    view = view_of(lab, 1)
    panel = view.locator(".mpreg-panel")
    box(view, "bad").click()
    expect(panel).to_contain_text("JSONDecodeError")
    expect(panel.locator("details summary")).to_have_text("3 frames in json")
    lab.screenshot("live_failed", view)

    assert lab.run_cell(2)
    panel.get_by_role("button", name="Re-run from here").click()

    expect(view.locator(".mpreg-headline")).to_contain_text("3 steps: 2 done, 1 reused")
    expect(view).to_contain_text("Re-run from bad. The variable 'run' holds the new run.")
    lab.page.keyboard.press("Escape")
    lab.screenshot("live_again", view)
    assert lab.run_cell(3)
    expect(lab.output(3)).to_contain_text("Run(3 steps: 2 done, 1 reused) 6")

    # The notebook stores the last run, which is hidden while the live view is displayed.
    static = lab.output(1).locator(".mpreg-run-static")
    expect(static).to_have_text([re.compile("3 steps: 2 done, 1 reused")])
    box(view, "last").click()
    panel.get_by_role("button", name="Re-run from here").click()
    expect(static).to_have_text([re.compile("3 steps: 1 done, 2 reused")])
    expect(static).to_be_hidden()
    expect(panel).to_be_visible()
    lab.page.keyboard.press("Escape")
    assert lab.run_cell(4)
    expect(view_of(lab, 4).locator(".mpreg-headline")).to_contain_text("3 steps: 3 done")
    saved = lab.save()

    # Without the kernel, the picture remains and the unavailable actions are disabled.
    lab.page.evaluate("jupyterapp.shell.currentWidget.sessionContext.shutdown()")
    box(view, "rows").click()
    expect(view).to_contain_text("The kernel that ran this is gone")
    for name in ("Show", "Re-run from here"):
        expect(panel.get_by_role("button", name=name, exact=True)).to_be_disabled()
    lab.screenshot("live_gone", view)

    lab.read("again_saved.ipynb", saved)
    statics = lab.notebook.locator(".mpreg-run-static")
    expect(statics).to_have_count(2)
    expect(statics.nth(0)).to_contain_text("3 steps: 1 done, 2 reused")
    expect(statics.nth(1)).to_contain_text("3 steps: 3 done")
    for static in statics.all():
        expect(static).to_be_visible()
    lab.screenshot("saved_again")


def test_the_view_is_disabled_when_its_kernel_has_gone(lab: Lab):
    lab.page.evaluate(COUNT_INTERVALS)
    detached = BLOCKED.replace("-o run", "-o run --detach")
    lab.open("restarted.ipynb", notebook_of([SETUP, detached]))
    assert lab.run_all()
    view = view_of(lab, 1)
    expect(view.locator(".mpreg-headline")).to_contain_text("7 of 8 done, 1 running")

    # The panel and the toolbar of the graph do not cover the selected step.
    for name, title in (("last", "last"), ("scores[5]", "scores[5] (i=5)")):
        box(view, name).click()
        expect(view.locator(".mpreg-panel-title")).to_have_text(title)
        assert box(view, name).evaluate(UNCOVERED)
    lab.screenshot("live_uncovered", view)

    lab.restart()

    expect(view).to_contain_text("The kernel that ran this is gone")
    for name in ("Cancel", "Fold all"):
        expect(view.get_by_role("button", name=name, exact=True)).to_be_disabled()
    assert lab.page.evaluate("window.ticking.size") == 0
    box(view, "rows").click()
    expect(view.get_by_role("button", name="Show", exact=True)).to_be_disabled()
    lab.screenshot("live_restarted", view)


def test_long_names_and_events_before_the_run_fit_into_the_view(lab: Lab):
    name = "n" * 120
    long = f"%%mpreg_workflow -o run\nrows = load(5)\n{name} = echo(rows)"
    lab.open("long.ipynb", notebook_of([SETUP, "cluster.faults.delay('store', 'work', 0.001)", long]))
    assert lab.run_all()
    view = view_of(lab, 2)
    expect(view.locator(".mpreg-headline")).to_contain_text("2 done")

    view.get_by_role("tab", name="Events").click()
    expect(view.get_by_role("tabpanel")).to_contain_text(re.compile(r"-\d{1,3}(\.\d+)? (µs|ms|s|min)"))
    link = view.get_by_role("tabpanel").get_by_role("button", name=name).first
    assert link.evaluate(INSIDE_CELL)
    view.get_by_role("tab", name="Steps").click()
    assert link.evaluate(INSIDE_CELL)
    assert link.evaluate("(link) => link.scrollWidth <= link.clientWidth"), "the name is whole"
    lab.screenshot("live_long_names", view)
    view.get_by_role("tab", name="Results").click()
    copy = view.get_by_role("tabpanel").get_by_role("button", name="Copy").first
    assert copy.evaluate(
        "(b) => b.getBoundingClientRect().right <= b.closest('.mpreg-tab-panel').getBoundingClientRect().right"
    )


@pytest.mark.weekly
def test_a_thousand_steps(lab: Lab):
    large = "%%mpreg_workflow -o run\nsteps = [echo(i) for i in range(998)]\nbest  = max_of(steps)\nagain = echo(best)"
    setup = SETUP + "\ncluster.register(max, name='max_of')"
    lab.open("thousand.ipynb", notebook_of([setup, large, "print(run['best'])"]))

    assert lab.run_all()

    view = view_of(lab, 1)
    expect(view.locator(".mpreg-headline")).to_contain_text("1,000 steps: 1,000 done")
    expect(view.locator(".mpreg-node")).to_have_count(3)
    expect(view.locator(".mpreg-tile")).to_have_count(998)
    expect(view.get_by_role("button", name="Unfold all")).to_have_count(0)
    lab.screenshot("live_thousand", view)
    view.locator(".mpreg-tile").nth(500).click()
    expect(view.locator(".mpreg-panel-title")).to_have_text("steps[500] (i=500)")
    for on_request in ("Arguments", "Times"):
        expect(view.locator(".mpreg-panel")).to_contain_text(on_request)
    lab.page.keyboard.press("Escape")
    view.get_by_role("tab", name="Events").click()
    expect(view.get_by_role("tabpanel")).to_contain_text("earlier events are not shown: run.events() has all")
    view.get_by_role("tab", name="Timeline").click()
    expect(view.locator(".mpreg-timeline .mpreg-chart")).to_be_visible()
    expect(lab.output(2)).to_contain_text("997")
