"""Clicks on Cancel and Stop while a cell waits."""

from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
import asyncio
from mpreg_lab import LocalCluster
cluster = LocalCluster({"ingest": ["data"], "work": ["gpu"]})

@cluster.function(resources=["data"])
def load(n): return list(range(n))

@cluster.function(resources=["gpu"])
async def train(rows): await asyncio.Event().wait()
"""
WORKFLOW = "%%mpreg_workflow -o run\nrows  = load(5)\nmodel = train(rows)"
AFTER = "print(run.status, run['rows'], cluster.call('echo', 'the cluster lives on'))"
WHAT_IS_LEFT = "cancelled [0, 1, 2, 3, 4] the cluster lives on"


def headline(lab: Lab) -> Locator:
    return lab.output(1).locator(".mpreg-headline")


def start_until_blocked(lab: Lab) -> None:
    """Run the cells until the second one waits for a step that never ends."""
    lab.start_all()
    expect(headline(lab)).to_contain_text("1 of 2 done, 1 running")


def assert_cancelled(lab: Lab, error: str) -> None:
    """The cell raises this error, its run is cancelled, and the cluster still works."""
    assert not lab.finished()
    expect(headline(lab)).to_contain_text("1 done, 1 cancelled")
    expect(lab.output(1)).to_contain_text(error)
    assert lab.run_cell(2)
    expect(lab.output(2)).to_contain_text(WHAT_IS_LEFT)


def test_cancel_stop_and_restart_work_while_the_cell_is_blocked(lab: Lab):
    lab.open("blocked.ipynb", notebook_of([SETUP, WORKFLOW, AFTER]))

    for comms in ("disabled", "perCommTarget", "perComm"):  # how JupyterLab sends messages of widgets
        kernel = "jupyterapp.shell.currentWidget.sessionContext.session.kernel"
        lab.page.evaluate(f"(comms) => ({kernel}.commsOverSubshells = comms)", comms)
        start_until_blocked(lab)
        lab.output(1).get_by_role("button", name="Cancel").click()
        assert_cancelled(lab, "RunCancelledError")
    lab.screenshot("cancel_button", lab.cell(1))

    start_until_blocked(lab)
    lab.page.get_by_role("button", name="Interrupt the kernel").click()
    assert_cancelled(lab, "KeyboardInterrupt")
    expect(lab.output(1)).not_to_contain_text("mpreg_lab/")
    lab.screenshot("cancel_stop", lab.cell(1))

    start_until_blocked(lab)
    lab.restart()
    assert not lab.run_cell(2)
    expect(lab.output(2)).to_contain_text("name 'run' is not defined")


def test_a_detached_run_continues_and_can_be_cancelled(lab: Lab):
    detached = WORKFLOW.replace("-o run", "-o run --detach")
    lab.open("detached.ipynb", notebook_of([SETUP, detached, "print(run.status)"]))

    assert lab.run_all()

    expect(headline(lab)).to_contain_text("1 of 2 done, 1 running")
    expect(lab.output(2)).to_contain_text("running")
    lab.screenshot("cancel_detached", lab.cell(1))
    lab.output(1).get_by_role("button", name="Cancel").click()
    expect(headline(lab)).to_contain_text("1 done, 1 cancelled")
