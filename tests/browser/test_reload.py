"""Live views return after a reload of a long notebook, also if the processor is busy."""

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SETUP = "%load_ext mpreg_lab\nimport fcntl\n%mpreg start a b\ndef fit(i): return i * 1111"
WORKFLOWS = [f"%%mpreg_workflow\nfits_{n} = [fit(i) for i in range({n})]" for n in range(2, 12)]
BLOCK_KERNEL = """code => {
  jupyterapp.shell.currentWidget.sessionContext.session.kernel.requestExecute({ code, silent: true });
}"""
SCROLL_TO = "index => jupyterapp.shell.currentWidget.content.scrollToItem(index, 'start')"


@pytest.mark.weekly
def test_all_views_of_a_long_notebook_return_on_a_busy_processor(lab: Lab, gate, monkeypatch):
    monkeypatch.setattr(lab, "wait_ms", 180_000)
    lab.open("long.ipynb", notebook_of([SETUP, *WORKFLOWS, "cluster"]))
    assert lab.run_all()
    tools = lab.page.context.new_cdp_session(lab.page)

    # Chromium then interrupts the page with a thread that keeps the processor busy.
    tools.send("Emulation.setCPUThrottlingRate", {"rate": 3})
    try:
        lab.save()
        # JupyterLab asks for the widgets in another way if the kernel has not answered after 4 s.
        lab.page.evaluate(BLOCK_KERNEL, f"fcntl.flock(open({gate.name!r}), fcntl.LOCK_SH)")
        lab.page.reload()
        expect(lab.cell(1)).to_be_attached(timeout=lab.wait_ms)
        lab.page.wait_for_timeout(6000)
        gate.close()
        for cell in range(1, len(WORKFLOWS) + 2):
            lab.page.evaluate(SCROLL_TO, cell)
            expect(lab.output(cell).locator(".mpreg-headline"), f"cell {cell}").to_be_visible(timeout=60_000)
    finally:
        tools.send("Emulation.setCPUThrottlingRate", {"rate": 1})
        tools.detach()

    expect(lab.notebook.get_by_text("model not found")).to_have_count(0)
    assert lab.run_silently("cluster.add('latecomer')")
    expect(lab.output(len(WORKFLOWS) + 1).locator(".mpreg-headline")).to_have_text("3 nodes: 3 up")
