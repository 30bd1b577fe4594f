"""Views on a page that is slow, because the notebook is large or the machine is busy."""

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%env MPREG_PROGRESS=on
%load_ext mpreg_lab
import fcntl
%mpreg start 2 --processes

def fit(i):
    if i == 3:
        with open({gate!r}) as gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
    return i * 1111
"""
WORKFLOW = "%%mpreg_workflow\nfits = [fit(i) for i in {}]"
# Each script waits for a timer of the kind that ends anywidget's wait of 2 s. So that one fires first.
DELAY_SCRIPTS = """() => {
  const create = (window.mpregCreateURL = URL.createObjectURL);
  const wait = "await new Promise((resolve) => AbortSignal.timeout(2200).addEventListener('abort', resolve));";
  URL.createObjectURL = (blob) => create(new Blob([wait, blob], { type: blob.type }));
}"""
STYLE = "document.querySelector('style[id$=RunView]')"


@pytest.fixture
def slow_lab(lab: Lab):
    lab.page.evaluate(DELAY_SCRIPTS)
    yield lab
    lab.page.evaluate("void (URL.createObjectURL = window.mpregCreateURL)")


def test_the_view_of_a_workflow_catches_up_after_a_slow_load(slow_lab: Lab, gate):
    cells = [SETUP.format(gate=gate.name), WORKFLOW.format((1, 2)), WORKFLOW.format((2, 3))]
    slow_lab.open("slow_workflow.ipynb", notebook_of(cells))
    slow_lab.start_all()
    ended, running = (slow_lab.output(cell).locator(".mpreg-run") for cell in (1, 2))

    expect(ended.locator(".mpreg-headline")).to_contain_text("2 done")
    expect(running.locator(".mpreg-headline")).to_contain_text("1 of 2 done, 1 running")
    gate.close()
    assert slow_lab.finished()
    expect(running.locator(".mpreg-headline")).not_to_contain_text("running")
    running.get_by_role("tab", name="Results").click()
    expect(running.get_by_role("tabpanel")).to_contain_text("3333")


@pytest.mark.weekly
def test_the_line_of_a_loop_and_its_details_catch_up_after_a_slow_load(slow_lab: Lab, gate):
    loop = "%%mpreg_parallel --always\nfits = [fit(i) for i in (2, 3)]"
    slow_lab.open("slow_loop.ipynb", notebook_of([SETUP.format(gate=gate.name), loop]))
    slow_lab.start_all()
    output = slow_lab.output(1)

    expect(output.locator(".mpreg-wait")).to_contain_text("1 of 2 done")
    gate.close()
    assert slow_lab.finished()
    expect(output.locator(".mpreg-wait")).to_contain_text("2 iterations")
    output.get_by_role("button", name="Details").click()
    expect(output.get_by_role("tabpanel")).to_contain_text("3333")


@pytest.mark.weekly
def test_the_view_of_a_cluster_catches_up_after_a_slow_load(slow_lab: Lab):
    cells = ["%load_ext mpreg_lab\n%mpreg start 2", "cluster", "cluster.add('latecomer');"]
    slow_lab.open("slow_cluster.ipynb", notebook_of(cells))
    assert all(map(slow_lab.run_cell, (0, 1)))
    view = slow_lab.output(1).locator(".mpreg-cluster")
    expect(view).to_be_visible()

    assert slow_lab.run_cell(2)

    expect(view).to_contain_text("latecomer")


@pytest.mark.weekly
def test_a_new_view_only_replaces_the_style_sheet_if_it_has_another_one(lab: Lab, gate):
    upgrade = "from mpreg_lab.notebook.widgets.run_view import RunView\nRunView._css += '.mpreg-run { tab-size: 3 }'"
    workflow = WORKFLOW.format((1, 2))
    lab.open("styles.ipynb", notebook_of([SETUP.format(gate=gate.name), workflow, workflow, upgrade, workflow]))
    assert all(map(lab.run_cell, (0, 1)))
    expect(lab.output(1).locator(".mpreg-run")).to_be_visible()
    first = lab.page.evaluate_handle(f"{STYLE}.sheet")

    assert lab.run_cell(2)
    expect(lab.output(2).locator(".mpreg-run")).to_be_visible()
    assert first.evaluate(f"(sheet) => sheet === {STYLE}.sheet")

    assert lab.run_from(3)
    expect(lab.output(4).locator(".mpreg-run")).to_have_css("tab-size", "3")
