"""The website that `make lite` builds: clusters run in the browser tab."""

from __future__ import annotations

import re
import threading
from collections.abc import Collection, Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import nbformat
import pytest
from playwright.sync_api import Browser, Page, expect

from scripts import lite
from scripts.notebooks import read
from tests.browser import test_cluster_view as cluster_view
from tests.browser.lab import ROOT, Lab, LabServer, notebook_of
from tests.browser.test_cancel import AFTER, SETUP, WHAT_IS_LEFT, WORKFLOW, headline

pytestmark = [
    pytest.mark.weekly,
    pytest.mark.timeout(900),
]  # It builds the site, and a tab needs a minute to start Python.
FIRST = "notebooks/00_five_nodes.ipynb"
LIBRARIES = "https://cdn.jsdelivr.net/pyodide/"


class Site(Lab):
    """A browser page with JupyterLite, which stores notebooks in the browser.

    It shows all notebooks in the one that it opens first, because each other one would start Python again.

    Attributes:
        foreign: The addresses of all requests to other machines. They fail.
    """

    wait_ms = 240_000

    def __init__(self, page: Page, server: LabServer) -> None:
        super().__init__(page, server)
        self.foreign: list[str] = []
        page.on("request", lambda request: self.foreign.append(request.url) if "://127" not in request.url else None)

    def start(self) -> None:
        """Load the start page and wait until Python is ready."""
        self.page.goto(self._server.url)
        expect(self.page.locator(".jp-Notebook")).to_contain_text("Five nodes in one minute", timeout=self.wait_ms)
        super().open(FIRST, ROOT / FIRST)

    def open(self, name: str, notebook: nbformat.NotebookNode | Path) -> None:
        """Replace the cells on the page by those of a notebook. The name is not used."""
        cells = read(notebook) if isinstance(notebook, Path) else notebook
        self._call("app.shell.currentWidget.context.model.fromJSON(argument)", cells)

    def _put(self, name: str, notebook: nbformat.NotebookNode | Path) -> None:
        """Do nothing, because the notebook that is opened first is part of the site."""


class Files(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        """Write nothing."""


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Build the site, and serve it like any host of static files."""
    folder = tmp_path_factory.mktemp("site")
    lite.main(folder)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Files, directory=str(folder))) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def site_page(browser: Browser, address: str) -> Iterator[Site]:
    """A page of the site without a connection to other machines."""
    opened = Site(browser.new_page(viewport={"width": 1280, "height": 4000}), LabServer(address, "", ROOT))
    opened.start()
    yield opened
    opened.page.close()


@pytest.fixture
def site(site_page: Site) -> Site:
    site_page.foreign.clear()
    return site_page


def errors(notebook: nbformat.NotebookNode) -> dict[int, str]:
    """Return the type of the error in each cell that raised one."""
    outputs = ((number, output) for number, cell in enumerate(notebook.cells) for output in cell.get("outputs", ()))
    return {number: output.ename for number, output in outputs if output.output_type == "error"}


def run_all_cells(site: Site, intended: Collection[int]) -> set[int]:
    """Run all cells. If an error ends "Run All", continue with the next cell. Return the numbers of these cells.

    Args:
        intended: The cells whose errors do not end it.
    """
    ends: set[int] = set()
    code = [number for number, cell in enumerate(site.model().cells) if cell.cell_type == "code"]
    first = code[0]
    while first <= code[-1]:
        site.run_from(first)  # returns at the first error
        while True:
            model = site.model()
            unexpected = [number for number in errors(model) if number >= first and number not in intended]
            if unexpected or model.cells[code[-1]].execution_count is not None:
                break
            site.page.wait_for_timeout(100)
        ends.update(unexpected)
        first = unexpected[0] + 1 if unexpected else code[-1] + 1
    return ends


def test_a_tutorial_runs_without_a_server(site: Site):
    path = ROOT / "notebooks" / "03_dependencies_and_references.ipynb"
    stored = read(path)
    site.open("notebooks/03_dependencies_and_references.ipynb", path)

    without_tables = run_all_cells(site, errors(stored))

    site.screenshot("site_tutorial")
    found = errors(site.model())
    assert found.keys() - without_tables == errors(stored).keys()
    assert all("MissingLibraryError" in found[number] for number in without_tables)
    assert all(re.search(r"frame\(|timeline\(|latency\(", stored.cells[number].source) for number in without_tables)
    # Tables and figures need libraries that PyPI does not offer for browsers. Nothing else leaves the machine.
    assert [url for url in site.foreign if not url.startswith(LIBRARIES)] == []


def test_the_website_begins_with_five_nodes_that_run_a_workflow(site: Site):
    page = site.page.locator(".jp-Notebook")
    site.open(FIRST, ROOT / FIRST)

    site.start_all()

    expect(page.locator(".mpreg-cluster").first).to_contain_text("5 nodes: 5 up", timeout=site.wait_ms)
    expect(page.locator(".mpreg-run").first).to_contain_text("101 done", timeout=site.wait_ms)
    assert site.finished()
    assert site.foreign == []


def test_cancel_works_while_a_cell_waits(site: Site):
    site.open("cancel.ipynb", notebook_of([SETUP, WORKFLOW, AFTER]))
    site.start_all()
    expect(headline(site)).to_contain_text("1 running")

    site.output(1).get_by_role("button", name="Cancel").click()

    assert not site.finished()
    expect(headline(site)).to_contain_text("1 done, 1 cancelled")
    assert site.run_cell(2)
    expect(site.output(2)).to_contain_text(WHAT_IS_LEFT)
    assert site.foreign == []


def test_a_node_can_be_killed_while_a_cell_waits_for_it(site: Site):
    site.open("kill.ipynb", notebook_of([SETUP, "cluster", WORKFLOW]))
    site.start_all()
    expect(site.output(2)).to_contain_text("1 running")

    cluster_view.node(site, "work").click()
    cluster_view.press(site, "Kill")

    assert not site.finished()
    expect(cluster_view.headline(site)).to_have_text("2 nodes: 1 up, 1 dead")
    expect(site.output(2)).to_contain_text("1 done, 1 failed")
