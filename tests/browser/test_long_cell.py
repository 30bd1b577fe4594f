"""The graph of a long cell in a narrow window: its slowest line, and the brief lines that a click unfolds."""

import re

from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of
from tests.notebook.display.test_readable_graphs import LONG, SETUP


def test_a_long_cell_names_its_slowest_line_and_unfolds_on_a_click(lab: Lab):
    lab.page.set_viewport_size({"width": 1000, "height": 1400})
    lab.open("long.ipynb", notebook_of([f"%load_ext mpreg_lab{SETUP}scale = abs", f"%%mpreg_parallel --graph\n{LONG}"]))
    assert lab.run_all()
    view = lab.output(1).locator(".mpreg-run")
    line = view.get_by_role("button", name=re.compile(r"^table\[\d+\] = "))

    expect(view.locator(".mpreg-slow-box").last).to_contain_text("train(table)")
    view.get_by_role("button", name=re.compile(r"^table: \d+ lines")).first.click()
    expect(line.nth(1)).to_be_visible()
    assert view.locator(".mpreg-pane").evaluate("(pane) => pane.scrollWidth <= pane.clientWidth")
    lab.screenshot("long_cell", view)
    view.locator(".mpreg-frame-label").click()
    expect(view.locator(".mpreg-frame")).to_have_count(0)

    view.get_by_role("button", name=re.compile(r"^Slowest: .* line 17: model = train\(table\)")).click()
    expect(view.locator(".mpreg-opened")).to_contain_text("train(table)")
