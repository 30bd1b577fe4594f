"""The line that shows the progress of `map` and futures, and pages that are reloaded during a run."""

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
%env MPREG_PROGRESS=on
import concurrent.futures, os, time
from mpreg_lab import LocalCluster
cluster = LocalCluster(2, slots=1)

def fit(i, gate="never"):
    while i >= 3 and not os.path.exists(gate):
        time.sleep(0.05)
    return 1 / (i - 1)
"""
# A loop whose results are there before the cell waits for them has no line.
UNTIL_SHOWN = """
import sys
import mpreg_lab.notebook.display.progress_display
from mpreg_lab.client.calls import progress
progress.MOMENT_S = 0

def slow(i):
    while not any(line._saved.is_shown for line in sys.modules["mpreg_lab.notebook.display.progress_display"]._current):
        time.sleep(0.01)
"""
# JupyterLab polls for the model of a widget for 2 s. As on a busy page, its timer fires late: after anywidget has
# begun to load the script of the model, and after the deadline.
LATE_POLL = """() => {
  const [{ setTimeout }, { createObjectURL }, { now }] = [window, URL, Date];
  const polls = [];
  window.setTimeout = (...args) => (new Error().stack.includes("get_model") ? polls.push(args) : setTimeout(...args));
  URL.createObjectURL = (blob) => {
    Object.assign(window, { setTimeout });
    Object.assign(URL, { createObjectURL });
    Date.now = () => now() + 2000;
    for (const args of polls) setTimeout(...args);
    setTimeout(() => (Date.now = now), 100);
    return createObjectURL(blob);
  };
}"""


def reload(lab: Lab, before_opening: str = "") -> None:
    """Save the notebook, and load the page again. `before_opening` is JavaScript for the new page."""
    path = lab.page.evaluate("jupyterapp.shell.currentWidget.context.path")
    lab.save()
    lab.start()
    if before_opening:
        lab.page.evaluate(before_opening)
    lab.page.evaluate("(path) => void jupyterapp.commands.execute('docmanager:open', { path })", path)


def reload_with_late_poll(lab: Lab) -> None:
    """Reload the page so that JupyterLab misses the widget of the second cell.

    `LATE_POLL` has no effect if the models arrive before the output asks for them. The view must appear then too.
    """
    headline = lab.output(1).locator(".mpreg-headline")
    expect(headline).to_be_visible()
    said = []

    def note(message):
        said.append(message.text)

    lab.page.on("console", note)
    try:
        for _ in range(3):
            reload(lab, before_opening=LATE_POLL)
            expect(headline).to_be_visible(timeout=lab.wait_ms)
            if any("widget model not found" in text for text in said):
                return
    finally:
        lab.page.remove_listener("console", note)
    raise AssertionError("JupyterLab has found the widget each time")


def saved_text(lab: Lab, cell: int) -> str:
    return "".join(output.get("data", {}).get("text/plain", "") for output in lab.save().cells[cell].outputs)


def test_a_wait_shows_a_line_that_opens_into_the_view_and_cancels(lab: Lab):
    mapped = "results = list(cluster.map(fit, range(8), return_exceptions=True))"
    lab.open("waits.ipynb", notebook_of([SETUP, mapped]))
    lab.start_all()
    line = lab.output(1).locator(".mpreg-wait")

    expect(line).to_contain_text("fit: 2 of 8 done, 1 failed")
    expect(lab.output(1).locator(".mpreg-saved-note")).to_be_hidden()
    line.get_by_role("button", name="Details").click()
    expect(lab.output(1).locator(".mpreg-run")).to_contain_text("ZeroDivisionError")
    expect(lab.output(1).locator(".mpreg-header:visible")).to_have_count(1)
    line.evaluate("line => (line.style.width = '300px')")
    for text in (".mpreg-headline", ".mpreg-pace"):
        assert line.locator(text).evaluate("text => 0 < text.clientWidth && text.scrollWidth <= text.clientWidth")
    line.evaluate("line => (line.style.width = '')")
    for theme in ("Dark", "Light"):
        lab.use_theme(theme)
        expect(line).to_have_attribute("data-theme", theme.lower())
        lab.screenshot(f"wait_{theme.lower()}", lab.cell(1))
    line.get_by_role("button", name="Cancel").click()

    assert not lab.finished()
    expect(lab.output(1)).to_contain_text("CancelledError")
    expect(line).to_contain_text("fit: 2 of 8 done, 1 failed, 5 cancelled")


def test_the_line_counts_cached_items_and_says_once_that_the_cache_needs_a_store(lab: Lab):
    setup = SETUP + UNTIL_SHOWN
    mapped = "results = list(cluster.options(cache=True).map(slow, range({})))"
    buffered = "results = list(cluster.map(slow, range(3), buffersize=1))"
    lab.open("cached.ipynb", notebook_of([setup, mapped.format(2), mapped.format(5), buffered]))
    lab.start_all()

    expect(lab.output(3).locator(".mpreg-wait")).to_contain_text("slow: 3 of 3 done")
    expect(lab.output(3).locator(".mpreg-saved-note")).to_contain_text("slow: 3 of 3 done")
    assert "the cache ends with the kernel" in saved_text(lab, 1)
    assert "slow: 5 of 5 done (2 cached)" in saved_text(lab, 2)
    assert "kernel" not in saved_text(lab, 2)
    assert "end of the run was not saved" not in saved_text(lab, 3)


@pytest.mark.weekly
def test_a_reloaded_page_shows_a_waiting_cell_live_and_saves_its_end(lab: Lab):
    detached = "%%mpreg_workflow --detach -o first\na = fit(3, 'open')"
    waiting = "%%mpreg_workflow\nb = [fit(i) for i in (2, 3)]"
    lab.open("reloaded.ipynb", notebook_of([SETUP.replace("slots=1", "slots=2"), detached, waiting]))
    lab.start_all()
    expect(lab.output(2).locator(".mpreg-saved-note")).to_be_attached()
    assert "of 2 done" in saved_text(lab, 2)

    reload(lab)

    expect(lab.output(2).locator(".mpreg-headline")).to_contain_text("1 of 2 done, 1 running")
    (lab.folder / "open").touch()
    expect(lab.output(1).locator(".mpreg-headline")).to_contain_text("1 step: 1 done")
    lab.output(2).get_by_role("button", name="Cancel").click()
    for cell, end in ((1, "1 step: 1 done"), (2, "2 steps: 1 done, 1 cancelled")):
        expect(lab.output(cell).locator(".mpreg-run-static")).to_contain_text(end)
        expect(lab.output(cell).locator(".mpreg-run-static")).to_be_hidden()
        assert saved_text(lab, cell) == f"Run({end})"
    lab.screenshot("reloaded")


@pytest.mark.weekly
def test_a_view_appears_if_it_is_restored_just_as_jupyterlab_stops_waiting_for_it(lab: Lab):
    lab.open("late.ipynb", notebook_of([SETUP, "%%mpreg_workflow\nb = [fit(i) for i in (2, 3)]"]))
    lab.start_all()
    expect(lab.output(1).locator(".mpreg-saved-note")).to_be_attached()

    reload_with_late_poll(lab)

    expect(lab.output(1).locator(".mpreg-headline")).to_contain_text("1 of 2 done, 1 running")
    expect(lab.output(1).locator(".mpreg-saved-note")).to_be_hidden()
    lab.output(1).get_by_role("button", name="Cancel").click()
    expect(lab.output(1).locator(".mpreg-headline")).to_contain_text("1 done, 1 cancelled")


@pytest.mark.weekly
def test_a_progress_line_appears_if_it_is_restored_just_as_jupyterlab_stops_waiting_for_it(lab: Lab):
    lab.open("late_line.ipynb", notebook_of([SETUP, "list(cluster.map(fit, (2, 3)))"]))
    lab.start_all()
    expect(lab.output(1).locator(".mpreg-saved-note")).to_be_attached()

    reload_with_late_poll(lab)

    expect(lab.output(1).locator(".mpreg-headline")).to_contain_text("1 of 2 done")
    lab.output(1).get_by_role("button", name="Cancel").click()
    expect(lab.output(1).locator(".mpreg-headline")).to_contain_text("cancelled")
