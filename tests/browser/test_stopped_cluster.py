"""The panel of a step says in plain words that its cluster has stopped."""

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of
from tests.browser.test_live_run import box, view_of

SETUP = "%load_ext mpreg_lab\n%mpreg start 1 --processes\ndef load(): return list(range(500_000))"


def test_a_result_that_was_not_fetched_is_gone_with_its_cluster(lab: Lab):
    cell = "%%mpreg_workflow --no-assign\nrows = load()\ntotal = sum(rows)"
    lab.open("stopped.ipynb", notebook_of([SETUP, cell, "%mpreg stop"]))
    assert lab.run_all()
    view = view_of(lab, 1)
    view.get_by_role("tab", name="Graph").click()
    box(view, "rows").click()
    panel = view.locator(".mpreg-panel")

    panel.get_by_role("button", name="Show", exact=True).click()

    expect(panel).to_contain_text("The cluster has stopped")
    expect(panel).not_to_contain_text("Error")
    expect(panel).not_to_contain_text("It stays on")
