"""Shows the outputs and widgets of a real kernel in a page that is not Jupyter's."""

from __future__ import annotations

from pathlib import Path

from playwright.sync_api import Locator, Page

from tests.support.editor import Editor

__all__ = ["EditorPage"]

_ADDRESS = "http://127.0.0.1/editor"


class EditorPage:
    """Has a cell for each of these requests, by name. Messages only pass in `exchange`."""

    def __init__(self, page: Page, editor: Editor, requests: dict[str, str]) -> None:
        self.page = page
        self._editor = editor
        self._requests = requests
        self._passed = 0
        # Playwright answers in place of a server. A page from a file could not import the scripts of the views.
        page.route(_ADDRESS, lambda route: route.fulfill(path=Path(__file__).with_suffix(".html")))
        page.goto(_ADDRESS)
        page.evaluate(
            "ids => ids.forEach((id) => (add(document.body, 'cell_container').id = id))", [*requests.values()]
        )
        self.exchange()

    def cell(self, name: str) -> Locator:
        """Return the outputs of a cell."""
        return self.page.locator(f"[id='{self._requests[name]}']")

    def exchange(self) -> None:
        """Pass on the messages of the page and of the kernel, and wait until the page has drawn them."""
        for content in self.page.evaluate("unsent.splice(0)"):
            self._editor.finish(self._editor.send("comm_msg", content))
        self._editor.read()
        messages = [
            {"kind": each["msg_type"], "request": each["parent_header"].get("msg_id"), "content": each["content"]}
            for each in self._editor.messages[self._passed :]
        ]
        self._passed += len(messages)
        self.page.evaluate("async (messages) => { for (const each of messages) await receive(each); }", messages)
        self._draw()

    def use_colours(self, theme: str, ground: str) -> None:
        """Set the theme, and the background of outputs: `light` or `dark`. The system gets the other of the latter."""
        self.page.emulate_media(color_scheme="light" if ground == "dark" else "dark")
        attributes = {"vscodeThemeKind": f"vscode-{theme}", "ground": ground}
        self.page.evaluate("attributes => void Object.assign(document.body.dataset, attributes)", attributes)
        self._draw()

    def remove_widgets(self) -> None:
        """Remove the live views without telling them, as when the kernel no longer has their models."""
        self.page.locator(".cell-output-ipywidget-background").evaluate_all("all => all.forEach((e) => e.remove())")

    def _draw(self) -> None:
        self.page.evaluate("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
