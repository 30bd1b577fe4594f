"""The live views in marimo, which is not a Jupyter frontend."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.support.environments import environment
from tests.support.ports import free_port

pytestmark = pytest.mark.weekly

APP = """
import marimo

app = marimo.App()

@app.cell
def _():
    from threading import Event
    from mpreg_lab import LocalCluster, Step, Workflow

    cluster = LocalCluster({"a": [], "b": ["gpu"]}, name="lab")
    cluster.register(Event().wait, name="wait", resources=["gpu"])
    cluster
    return Step, Workflow, cluster

@app.cell
def _(Step, Workflow, cluster):
    run = cluster.submit(Workflow([Step("first", "echo", (1,)), Step("second", "wait")]))
    run
    return

app.run() if __name__ == "__main__" else None
"""


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    """Start marimo with the notebook, and return its address."""
    home = environment(tmp_path / "environment", "notebook", "marimo")
    notebook, port = tmp_path / "notebook.py", free_port()
    notebook.write_text(APP)
    options = ["--headless", "--no-token", "--host=127.0.0.1", f"--port={port}"]
    command = [str(home / "marimo"), "--yes", "run", *options, str(notebook)]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            assert any("URL" in line for line in server.stdout), "marimo does not start"
            yield f"http://127.0.0.1:{port}"
        finally:
            server.terminate()
            server.communicate()  # It still prints something.


@pytest.mark.timeout(600)  # The test installs marimo.
def test_runs_and_clusters_are_live_in_marimo(browser: Browser, url: str):
    page = browser.new_page()
    page.goto(url)
    run, cluster = page.locator(".mpreg-run"), page.locator(".mpreg-cluster")
    expect(run).to_contain_text("1 of 2 done, 1 running")

    run.get_by_role("button", name="Cancel").click()
    expect(run).to_contain_text("1 done, 1 cancelled")

    cluster.get_by_text("gpu").click()
    cluster.get_by_role("button", name=re.compile("Kill")).click()
    expect(cluster).to_contain_text("1 up, 1 dead")
