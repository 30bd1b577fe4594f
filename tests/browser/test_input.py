"""Live views take clicks and keep their elements while they are updated, and leave shortcuts to the notebook."""

import pytest
from playwright.sync_api import Locator, expect

from tests.browser.lab import Lab, notebook_of

SETUP = """
%load_ext mpreg_lab
%mpreg start a b c
import time
def work(n):
    time.sleep(1)  # The run must outlast the test on a slow machine.
    return n
"""
RUN = "%%mpreg_workflow --detach -o run --jobs 3\ndone = [work(n) for n in range(900)]"
WATCH = """() => {
  Object.assign(window, {updates: 0, commands: []});
  jupyterapp.shell.currentWidget.sessionContext.iopubMessage.connect((_, {content}) => {
    window.updates += Boolean(content.data?.state?.state);
  });
  jupyterapp.commands.commandExecuted.connect((_, {id}) => window.commands.push(id));
}"""


def wait_for_updates(lab: Lab) -> None:
    lab.page.wait_for_function("before => updates > before + 3", arg=lab.page.evaluate("updates"))


def click_slowly(lab: Lab, target: Locator) -> None:
    """Click so that updates of the run arrive between press and release."""
    target.hover()
    lab.page.mouse.down()
    wait_for_updates(lab)
    lab.page.mouse.up()


def assert_stays(lab: Lab, target: Locator, changing: Locator) -> None:
    """Assert that a control keeps its element and the focus while the text around it changes."""
    target.focus()
    handle = target.element_handle()
    for _ in range(2):
        expect(changing).not_to_have_text(str(changing.text_content()))
    assert handle.evaluate("control => control === document.activeElement")


@pytest.mark.weekly
def test_updates_lose_no_click_and_no_element(lab: Lab):
    lab.page.set_viewport_size({"width": 1280, "height": 1600})
    lab.open("clicks.ipynb", notebook_of([SETUP, RUN, "%mpreg view"]))
    assert lab.run_all()
    lab.page.evaluate(WATCH)
    run, cluster = lab.output(1).locator(".mpreg-run"), lab.output(2).locator(".mpreg-cluster")
    panel, tab = run.locator(".mpreg-panel"), run.get_by_role("tabpanel")

    controls = {
        "Timeline": ".mpreg-bar:not(.mpreg-merged)",
        "Latency": ".mpreg-slowest .mpreg-link",
        "Events": ".mpreg-events .mpreg-link >> nth=-1",
        "Results": ".mpreg-items tbody .mpreg-link",
    }
    for name, selector in controls.items():
        run.get_by_role("tab", name=name).click()
        click_slowly(lab, tab.locator(selector).first)
        expect(panel, name).to_be_visible()
        lab.page.keyboard.press("Escape")
        expect(panel).to_be_hidden()

    assert_stays(lab, tab.locator(".mpreg-items .mpreg-sort").first, tab.locator(".mpreg-items"))
    run.get_by_role("tab", name="Latency").click()
    assert_stays(lab, tab.get_by_role("button", name="By node"), tab.locator(".mpreg-latency-tab"))

    cluster.locator(".mpreg-node[aria-label^='c:']").click()
    cluster.locator("summary").last.click()
    kill = cluster.get_by_role("button", name="Kill", exact=True)
    assert_stays(lab, kill, cluster.locator(".mpreg-main"))
    expect(cluster.locator("details").last).to_have_attribute("open", "")
    click_slowly(lab, kill)
    expect(cluster.locator(".mpreg-headline")).to_contain_text("1 dead")


def test_the_notebook_gets_its_shortcuts_after_a_click_in_a_view(lab: Lab):
    cell = "%%mpreg_workflow\nfirst = work(1)\nsecond = work(first)"
    lab.open("keys.ipynb", notebook_of([SETUP, cell, "%mpreg view", ""]))
    assert lab.run_all()
    lab.page.evaluate(WATCH)
    run, cluster = lab.output(1).locator(".mpreg-run"), lab.output(2).locator(".mpreg-cluster")
    keyboard = lab.page.keyboard

    def assert_runs(keys: str, command: str) -> None:
        lab.page.evaluate("commands.length = 0")
        keyboard.press(keys)
        lab.page.wait_for_function("id => commands.includes(id)", arg=command)

    run.get_by_role("tab", name="Steps").click()
    assert_runs("Control+s", "docmanager:save")

    field = run.get_by_label("Filter the steps")
    field.fill("first second")
    keyboard.press("Control+Backspace")
    expect(field).to_have_value("first ")
    assert_runs("Control+s", "docmanager:save")

    # Enter alone would kill the node.
    cluster.locator(".mpreg-node[aria-label^='c:']").click()
    cluster.get_by_role("button", name="Kill", exact=True).focus()
    keyboard.press("Shift+Enter")
    expect(lab.cell(2).locator(".jp-InputPrompt")).to_have_text("[4]:")
    expect(cluster.locator(".mpreg-headline")).to_have_text("3 nodes: 3 up")

    run.get_by_role("tab", name="Graph").click()
    run.locator(".mpreg-node").first.focus()
    keyboard.press("Shift+Enter")
    expect(lab.cell(1).locator(".jp-InputPrompt")).to_have_text("[5]:")
