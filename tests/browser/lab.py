"""Controls JupyterLab in a browser. The fixtures in conftest.py start it.

Tests wait for conditions instead of sleeping:

- JupyterLab runs with `expose_app_in_browser`, so tests can execute its commands in the page. They return promises. The
  promise of `notebook:run-all-cells` resolves when all cells have run, with the value false if a cell raised an error.
- Outputs and widgets may appear shortly after a cell has finished. Check them with Playwright's `expect` and with
  locators, which wait for them.
- The browser does not lay out cells that are scrolled out of view. Scroll to a cell before you measure it, or read its
  `inner_text`.
"""

from __future__ import annotations

import io
import secrets
import shutil
import time
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

import nbformat
import pytest
from PIL import Image
from playwright.sync_api import Locator, Page

__all__ = ["ROOT", "Lab", "LabServer", "Notebook7", "chromium", "notebook_of"]

ROOT = Path(__file__).parents[2]
_SCREENSHOTS = ROOT / "build" / "screenshots"
_FRAME_MS = 100
_LAST_FRAME_MS = 2000


@dataclass(frozen=True)
class LabServer:
    """A running JupyterLab server.

    Attributes:
        url: The address of the server, without a slash at the end.
        folder: The directory that contains the notebooks.
    """

    url: str
    token: str
    folder: Path


class Lab:
    """A browser page with JupyterLab.

    Attributes:
        page: The Playwright page.
        folder: The directory that contains the notebooks.
        wait_ms: The time limit for everything that the page does.
    """

    wait_ms = 60_000

    def __init__(self, page: Page, server: LabServer) -> None:
        page.set_default_timeout(self.wait_ms)
        self.page = page
        self.folder = server.folder
        self._server = server

    def start(self) -> None:
        """Load the application."""
        workspace = f"auto-{secrets.token_hex(4)}"
        self.page.goto(f"{self._server.url}/lab/workspaces/{workspace}?token={self._server.token}")
        self.page.wait_for_function("window.jupyterapp !== undefined")
        self._call("app.restored.then(() => null)")

    def open(self, name: str, notebook: nbformat.NotebookNode | Path) -> None:
        """Copy the notebook to `name` in the folder, open it, and wait until its kernel is ready."""
        self._put(name, notebook)
        self._call(
            """(async () => {
                 const panel = await app.commands.execute('docmanager:open', {path: argument, factory: 'Notebook'});
                 await panel.context.ready;
                 await panel.sessionContext.ready;
                 await panel.sessionContext.session.kernel.info;
                 await panel.revealed;
               })()""",
            name,
        )

    def read(self, name: str, notebook: nbformat.NotebookNode | Path) -> None:
        """Copy the notebook to `name` in the folder, and open it without a kernel."""
        self._put(name, notebook)
        self._call(
            """(async () => {
                 const options = {path: argument, factory: 'Notebook', kernelPreference: {shouldStart: false}};
                 const panel = await app.commands.execute('docmanager:open', options);
                 await panel.context.ready;
                 await panel.revealed;
               })()""",
            name,
        )

    def trust(self) -> None:
        """Mark all cells of the current notebook as trusted, as if the user had confirmed it."""
        self._call("app.shell.currentWidget.content.widgets.forEach((cell) => (cell.model.trusted = true))")

    def run_all(self) -> bool:
        """Run all cells of the current notebook and wait for them. Return whether all succeeded."""
        return bool(self._call("app.commands.execute('notebook:run-all-cells')"))

    def start_all(self) -> None:
        """Start to run all cells, without waiting. `finished` waits for them."""
        self._call("void (window.mpregRun = app.commands.execute('notebook:run-all-cells'))")

    def start_from(self, index: int) -> None:
        """The same for a cell and all cells below it."""
        self._call("void (app.shell.currentWidget.content.activeCellIndex = argument)", index)
        self._call("void (window.mpregRun = app.commands.execute('notebook:run-all-below'))")

    def run_silently(self, code: str) -> bool:
        """Run code in the kernel without a cell, and wait for it. Return whether it succeeded."""
        kernel = "app.shell.currentWidget.sessionContext.session.kernel"
        reply = self._call(f"{kernel}.requestExecute({{code: argument, silent: true}}).done", code)
        return bool(reply["content"]["status"] == "ok")

    def finished(self) -> bool:
        """Wait for the cells that `start_all` started. Return whether all succeeded."""
        return bool(self._call("window.mpregRun"))

    def run_cell(self, index: int) -> bool:
        """Run a cell and wait for it. Return whether it succeeded."""
        self._call("void (app.shell.currentWidget.content.activeCellIndex = argument)", index)
        return bool(self._call("app.commands.execute('notebook:run-cell')"))

    def run_from(self, index: int) -> bool:
        """Run a cell and all cells below it, and wait for them. Return whether all succeeded."""
        self._call("void (app.shell.currentWidget.content.activeCellIndex = argument)", index)
        return bool(self._call("app.commands.execute('notebook:run-all-below')"))

    def restart(self) -> None:
        """Restart the kernel without a confirmation dialog."""
        self._call("app.shell.currentWidget.sessionContext.restartKernel()")

    def restart_and_run_all(self) -> bool:
        """Restart the kernel without a confirmation dialog, and run all cells. Return whether all succeeded."""
        self.restart()
        return self.run_all()

    @property
    def notebook(self) -> Locator:
        """The current notebook. JupyterLab keeps other notebooks behind it, which Playwright may consider visible."""
        return self.page.locator(f"[id='{self._call('app.shell.currentWidget.id')}']")

    def cell(self, index: int) -> Locator:
        """Return a cell by its position. Markdown cells count too, and the first cell is 0."""
        return self.page.locator(f'.jp-Notebook .jp-Cell[data-windowed-list-index="{index}"]')

    def output(self, index: int) -> Locator:
        """Return the output area of a cell."""
        return self.cell(index).locator(".jp-Cell-outputArea")

    def model(self) -> nbformat.NotebookNode:
        """Return the current notebook with unsaved changes."""
        notebook: nbformat.NotebookNode = nbformat.from_dict(
            self._call("app.shell.currentWidget.context.model.sharedModel.toJSON()")
        )
        return notebook

    def save(self) -> nbformat.NotebookNode:
        """Save the current notebook, and return the content of the file."""
        path = self._call("app.commands.execute('docmanager:save').then(() => app.shell.currentWidget.context.path)")
        notebook: nbformat.NotebookNode = nbformat.read(self.folder / path, as_version=4)
        return notebook

    def screenshot(self, name: str, of: Locator | None = None) -> Path:
        """Save a picture of an element, or of the complete current notebook, as build/screenshots/NAME.png."""
        _SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        path = _SCREENSHOTS / f"{name}.png"
        element = of or self.notebook.locator(".jp-WindowedPanel-viewport")
        self._make_room_for(element)
        element.screenshot(path=path)
        return path

    def record(self, name: str, of: Locator, until: Locator) -> Path:
        """Save an element as the animation build/screenshots/NAME.gif, in real time, until another one is visible."""
        frames, moments_s = [], []
        deadline_s = time.monotonic() + self.wait_ms / 1000
        is_last = False
        while not is_last:
            assert time.monotonic() < deadline_s, "the animation does not end"
            is_last = until.is_visible()
            frames.append(Image.open(io.BytesIO(of.screenshot())))
            moments_s.append(time.monotonic())
            self.page.wait_for_timeout(_FRAME_MS)
        size = max(frame.width for frame in frames), max(frame.height for frame in frames)
        pages = []
        for frame in frames:
            page = Image.new("RGB", size, "white")
            page.paste(frame)
            pages.append(page)
        # With one palette, the file only holds what differs between frames.
        samples = Image.new("RGB", (size[0], size[1] * len(pages)))
        for number, page in enumerate(pages):
            samples.paste(page, (0, size[1] * number))
        palette = samples.quantize(128, Image.Quantize.FASTOCTREE)
        # It begins with its end, because a viewer that plays no animations shows only the first frame.
        *rest, first = (page.quantize(palette=palette, dither=Image.Dither.NONE) for page in pages)
        durations_ms = [round(1000 * (end_s - begin_s)) for begin_s, end_s in pairwise(moments_s)]
        _SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        path = _SCREENSHOTS / f"{name}.gif"
        first.save(path, save_all=True, append_images=rest, duration=[_LAST_FRAME_MS, *durations_ms], loop=0)
        return path

    def use_theme(self, name: str) -> None:
        """Change the theme: `Light` or `Dark`. Wait until it is shown, or JupyterLab would ignore a change back."""
        self.page.evaluate(f"jupyterapp.commands.execute('apputils:change-theme', {{theme: 'JupyterLab {name}'}})")
        self.page.wait_for_selector(f'body[data-jp-theme-name="JupyterLab {name}"]', state="attached")
        self.page.wait_for_selector("#jupyterlab-splash", state="detached")

    def close(self) -> None:
        """Close all notebooks without saving them, and shut down their kernels."""
        self._call("[...app.shell.widgets('main')].forEach((widget) => widget.dispose())")
        self._call("app.serviceManager.sessions.shutdownAll()")

    def _put(self, name: str, notebook: nbformat.NotebookNode | Path) -> None:
        if isinstance(notebook, Path):
            shutil.copyfile(notebook, self.folder / name)
        else:
            nbformat.write(notebook, self.folder / name)

    def _make_room_for(self, element: Locator) -> None:
        """Make the page high enough for an element, because screenshots contain only the visible part."""
        missing = element.evaluate(
            """(element) => {
                 const panel = element.closest('.jp-WindowedPanel-outer');
                 return panel ? Math.max(0, element.getBoundingClientRect().height + 20 - panel.clientHeight) | 0 : 0;
               }"""
        )
        size = self.page.viewport_size
        if missing and size is not None:
            self.page.set_viewport_size({"width": size["width"], "height": size["height"] + missing})

    def _call(self, expression: str, argument: Any = None) -> Any:
        """Evaluate a JavaScript expression that may use `app` and `argument`. Promises are awaited."""
        return self.page.evaluate(
            f"""(argument) => {{
                  const app = window.jupyterapp;
                  const late = new Promise((_, no) => setTimeout(no, {self.wait_ms}, new Error('still not done')));
                  return Promise.race([{expression}, late]);
                }}""",
            argument,
        )


class Notebook7(Lab):
    """A browser page with Notebook 7, which displays one notebook. The server is the same as for JupyterLab."""

    def start(self) -> None:
        """Do nothing, because `open` loads the application."""

    def open(self, name: str, notebook: nbformat.NotebookNode | Path) -> None:
        """Copy the notebook to `name` in the folder, open it, and wait until its kernel is ready."""
        self._put(name, notebook)
        self.page.goto(f"{self._server.url}/notebooks/{name}?token={self._server.token}")
        self.page.wait_for_function("window.jupyterapp?.shell?.currentWidget?.context !== undefined")
        self._call(
            """(async () => {
                 await app.restored;
                 const panel = app.shell.currentWidget;
                 await panel.context.ready;
                 await panel.sessionContext.ready;
                 await panel.sessionContext.session.kernel.info;
               })()"""
        )


def notebook_of(sources: list[str]) -> nbformat.NotebookNode:
    """Create a notebook with these code cells."""
    cells = [nbformat.v4.new_code_cell(source, id=f"cell-{n:02}") for n, source in enumerate(sources, start=1)]
    kernel = {"name": "python3", "display_name": "Python 3", "language": "python"}
    notebook: nbformat.NotebookNode = nbformat.v4.new_notebook(cells=cells, metadata={"kernelspec": kernel})
    return notebook


def chromium() -> str:
    """Return the path of Chromium. Without it the test fails, because a skipped test is easily overlooked."""
    path = shutil.which("chromium")
    if path is None:
        pytest.fail("these tests need Chromium: sudo apt-get install chromium", pytrace=False)
    return path
