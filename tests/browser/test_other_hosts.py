"""Each kind of view in a page like that of VS Code: it appears once, can be read, and keeps the keys that it uses."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Locator, expect

from tests.browser.contrast import SCALE, contrasts
from tests.browser.editor_page import EditorPage
from tests.support.editor import Editor, editor_with_kernel
from tests.support.every_view import CELLS, run_every_view

LIVE = ".mpreg-run, .mpreg-wait, .mpreg-cluster"
SAVED = ".output_html > div"
PAIRINGS = [(theme, ground) for theme in ("dark", "light") for ground in ("light", "dark")]
LEAST_CONTRAST = 4.5


@pytest.fixture(scope="module")
def executed() -> Iterator[tuple[Editor, dict[str, str]]]:
    with editor_with_kernel() as editor:
        yield editor, run_every_view(editor)


@pytest.fixture
def host(browser: Browser, executed: tuple[Editor, dict[str, str]]) -> Iterator[EditorPage]:
    page = browser.new_page(viewport={"width": 1000, "height": 900}, device_scale_factor=SCALE)
    errors: list[Exception] = []
    page.on("pageerror", lambda error: errors.append(error))
    yield EditorPage(page, *executed)
    page.close()
    assert errors == []


def faint_texts(element: Locator, name: str) -> list[tuple[str, str, float]]:
    measured = contrasts(element, f"editor_{name}")
    assert measured, name
    return [(name, text, ratio) for text, ratio in measured if ratio < LEAST_CONTRAST]


def open_tab(host: EditorPage, view: Locator, name: str) -> None:
    view.get_by_role("tab", name=name).click()
    host.exchange()
    expect(view.get_by_text("Waiting for the kernel")).to_have_count(0)


def test_a_view_appears_once_and_its_saved_copy_when_it_is_gone(host: EditorPage):
    for name in CELLS:
        expect(host.cell(name).locator(LIVE).filter(visible=True), name).to_have_count(1)
        expect(host.cell(name).locator(SAVED), name).to_be_hidden()
        assert host.cell(name).locator(".output_html").evaluate("output => output.offsetHeight") == 0, name

    host.cell("quick").locator(".cell-output-ipywidget-background").evaluate("widget => widget.remove()")
    expect(host.page.locator(SAVED).filter(visible=True)).to_have_count(1)
    host.remove_widgets()

    for name in CELLS:
        expect(host.cell(name).locator(SAVED), name).to_be_visible()
        expect(host.cell(name), name).not_to_contain_text("was not saved")


def test_a_view_needs_no_class_or_attribute_of_its_host(host: EditorPage):
    host.page.evaluate(
        """() => {
          for (const output of document.querySelectorAll(".output_html")) document.body.prepend(output);
          for (const each of document.querySelectorAll("[class^=output], [class^=cell]")) each.className = "";
          document.body.removeAttribute("data-vscode-theme-kind");
          document.body.style.background = "oklch(0.25 0.02 260)";
        }"""
    )

    expect(host.page.locator("[class$=-static], .mpreg-saved-note").filter(visible=True)).to_have_count(0)
    expect(host.page.locator("[data-theme=dark]")).to_have_count(len(CELLS))


@pytest.mark.weekly_except("light-dark")
@pytest.mark.parametrize(("theme", "ground"), PAIRINGS)
def test_live_and_saved_views_can_be_read(host: EditorPage, theme: str, ground: str):
    host.use_colours(theme, ground)
    host.exchange()
    faint = []

    for name in CELLS:
        expect(host.cell(name).locator(LIVE), name).to_have_attribute("data-theme", ground)
        expect(host.cell(name).locator(SAVED), name).to_be_hidden()
        faint += faint_texts(host.cell(name), f"{theme}_on_{ground}_{name}")
    host.remove_widgets()
    host.cell("slow").get_by_text("Details", exact=True).click()
    for name in CELLS:
        faint += faint_texts(host.cell(name), f"{theme}_on_{ground}_{name}_saved")

    assert not faint, str(faint)


@pytest.mark.weekly_except("dark-light")
@pytest.mark.parametrize(("theme", "ground"), [("dark", "light"), ("light", "dark")])
def test_tabs_and_panels_can_be_read_on_a_background_that_differs_from_the_theme(host, theme: str, ground: str):
    host.use_colours(theme, ground)
    view, failed = (host.cell(name).locator(LIVE) for name in ("slow", "failed"))
    faint = []

    for tab in ("Results", "Timeline", "Latency", "Steps", "Events"):
        open_tab(host, view, tab)
        faint += faint_texts(view, f"{theme}_on_{ground}_{tab}")
    failed.locator(".mpreg-failure").click()
    host.exchange()
    faint += faint_texts(failed.locator(".mpreg-panel"), f"{theme}_on_{ground}_panel")

    assert not faint, str(faint)


def test_the_host_gets_only_the_keys_that_a_view_does_not_use(host: EditorPage):
    view = host.cell("quick").locator(LIVE)

    def passed(target: Locator, *keys: str) -> list[str]:
        target.focus()
        for key in keys:
            host.page.keyboard.press(key)
        return host.page.evaluate("keys.splice(0)")

    assert passed(view.locator(".mpreg-node").first, "ArrowDown", "ArrowRight", "+", "0") == []
    view.locator(".mpreg-node").first.click()
    assert passed(view.locator(":focus"), "ArrowDown", "ArrowUp", "ArrowRight", "Escape") == []
    assert passed(view.get_by_role("tab", name="Graph"), "End", "Home", "ArrowRight", "Enter") == []
    host.exchange()
    assert passed(view.locator(".mpreg-variables button").first, "ArrowDown", "ArrowUp") == []
    open_tab(host, view, "Steps")
    assert passed(view.locator("input:visible"), "r", "ArrowUp", "Backspace") == []
    assert passed(view.locator(".mpreg-link:visible").first, "PageDown") == []
    assert passed(view.locator(".mpreg-fold-view"), "ArrowDown", "b", "Escape") == ["ArrowDown", "b", "Escape"]
    assert passed(view.locator("input:visible"), "Control+s", "Shift+Enter") == ["Control", "s", "Shift", "Enter"]
