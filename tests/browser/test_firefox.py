"""The views of a run and of its cluster in Firefox."""

import nbformat
import pytest

from tests.browser.firefox import ENTER, started_firefox
from tests.browser.lab import LabServer, notebook_of

SETUP = """
%load_ext mpreg_lab
import asyncio
%mpreg start a=cpu b=gpu
def load(count): return list(range(count))
async def train(samples): await asyncio.Event().wait()
"""
WORKFLOW = '%%mpreg_workflow --detach\nrows = load(5)\nmodel = train(rows) @ "gpu"'
IS_READY = "window.jupyterapp?.shell.currentWidget?.sessionContext?.session?.kernel?.status === 'idle'"


@pytest.mark.weekly
def test_a_run_is_inspected_found_on_its_node_and_cancelled_after_a_reload(lab_server: LabServer):
    nbformat.write(notebook_of([SETUP, WORKFLOW, "%mpreg view"]), lab_server.folder / "firefox.ipynb")
    address = f"{lab_server.url}/lab/workspaces/firefox/tree/firefox.ipynb?token={lab_server.token}"
    with started_firefox() as page:
        page.visit(address)
        page.wait_for(IS_READY)
        assert page.evaluate("jupyterapp.commands.execute('notebook:run-all-cells')")
        page.expect(".mpreg-run .mpreg-headline", "1 running")

        page.click(".mpreg-run [role=tab]")
        page.click(".mpreg-run .mpreg-node[aria-label^=model]")
        page.expect(".mpreg-arguments dt", "samples")
        page.expect(".mpreg-argument-value", "[0, 1, 2, 3, 4]")
        page.click(".mpreg-cluster .mpreg-node[data-key=b]")
        page.expect(".mpreg-step-row", "model")
        page.screenshot("firefox")
        page.press(ENTER)
        page.wait_for("document.querySelector('.mpreg-cluster .mpreg-panel').hidden")

        page.evaluate("jupyterapp.commands.execute('docmanager:save').then(() => null)")
        page.visit(address)
        page.expect(".mpreg-cluster .mpreg-headline", "2 nodes: 2 up")
        page.click(".mpreg-run .mpreg-cancel")
        page.expect(".mpreg-run .mpreg-headline", "1 cancelled")
        page.evaluate("jupyterapp.serviceManager.sessions.shutdownAll()")
