"""Fixtures that start JupyterLab and Chromium, to test what users see in the browser.

    def test_something(lab: Lab):
        lab.open("some.ipynb", notebook_of(["1 + 1"]))
        lab.run_all()
        expect(lab.output(0)).to_contain_text("2")

All tests share a server, a browser and a page, because each of them takes seconds to start. The browser is closed after
the last test of this package. Until then, Playwright's synchronous API keeps an event loop running in the main thread,
so async tests of other packages could not run.
"""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TextIO

import pytest
from playwright.sync_api import Browser, expect, sync_playwright

from tests.browser.lab import ROOT, Lab, LabServer, Notebook7, chromium

CHROMIUM_OPTIONS = [
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]

# The machine may be busy with other tests.
expect.set_options(timeout=30_000)

OFFLINE = {"apputils-extension/notification": {"fetchNews": "false", "checkForUpdates": False}}
"""The answer to the question of JupyterLab's first start. All other settings keep their defaults."""


@pytest.fixture(scope="session")
def lab_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabServer]:
    """JupyterLab as users have it."""
    with _started_server(tmp_path_factory, OFFLINE) as server:
        yield server


@pytest.fixture
def unlimited_lab(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """A page with a JupyterLab of its own, which drops neither completions after a second nor outputs above 1 MB/s."""
    settings = OFFLINE | {"completer-extension/manager": {"providerTimeout": 30_000}}
    with _started_server(tmp_path_factory, settings, "--ZMQChannelsWebsocketConnection.limit_rate=False") as server:
        opened = Lab(browser.new_page(viewport={"width": 1280, "height": 900}), server)
        opened.start()
        yield opened
        opened.close()
        opened.page.close()


@contextmanager
def _started_server(tmp_path_factory: pytest.TempPathFactory, changed: dict, *options: str) -> Iterator[LabServer]:
    """Start JupyterLab with its own port, token, settings and directories. It does not use the user's files."""
    home, folder, token = (
        tmp_path_factory.mktemp("jupyter"),
        tmp_path_factory.mktemp("notebooks"),
        secrets.token_hex(16),
    )
    for name, settings in changed.items():
        path = home / "settings" / "@jupyterlab" / f"{name}.jupyterlab-settings"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(settings))
    (home / "config").mkdir()
    (home / "config" / "jupyter_server_config.py").write_text("import tests.support.kernel_ports\n")
    with subprocess.Popen(
        [
            *(sys.executable, "-m", "jupyterlab", "--no-browser", "--allow-root"),
            *("--ServerApp.ip=127.0.0.1", "--ServerApp.port=0", f"--ServerApp.root_dir={folder}"),
            *("--LabApp.expose_app_in_browser=True", "--LabApp.extension_manager=readonly"),
            "--JupyterNotebookApp.expose_app_in_browser=True",
            *options,
        ],
        cwd=folder,
        env=os.environ | _places(home) | {"JUPYTER_TOKEN": token},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    ) as server:
        try:
            yield LabServer(_wait_for_url(server), token, folder)
        finally:
            # The server shuts down its kernels before it exits.
            server.terminate()


@pytest.fixture(scope="package")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    """Start Debian's Chromium without a window. Playwright creates a temporary profile."""
    path = chromium()
    with sync_playwright() as playwright:
        launched = playwright.chromium.launch(executable_path=path, headless=True, args=CHROMIUM_OPTIONS)
        yield launched
        launched.close()


@pytest.fixture(scope="package")
def lab_page(browser: Browser, lab_server: LabServer) -> Iterator[Lab]:
    """A page with JupyterLab."""
    opened = Lab(browser.new_page(), lab_server)
    opened.start()
    yield opened
    opened.page.close()


@pytest.fixture
def lab(lab_page: Lab) -> Iterator[Lab]:
    """A page with JupyterLab, without open notebooks."""
    lab_page.page.set_viewport_size({"width": 1280, "height": 900})
    lab_page.use_theme("Light")
    yield lab_page
    lab_page.close()


@pytest.fixture
def notebook_7(browser: Browser, lab_server: LabServer) -> Iterator[Notebook7]:
    """A page for a notebook in Notebook 7."""
    opened = Notebook7(browser.new_page(viewport={"width": 1280, "height": 800}), lab_server)
    yield opened
    opened.close()
    opened.page.close()


@pytest.fixture
def gate(tmp_path: Path) -> Iterator[TextIO]:
    """A file that is locked until it is closed. A parallel loop would repeat an iteration whose file changes."""
    import fcntl  # Windows collects this module too.

    with (tmp_path / "gate").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield file


def _places(home: Path) -> dict[str, str]:
    """Return environment variables that exclude the user's settings and make the package importable."""
    return {
        "HOME": str(home),
        "IPYTHONDIR": str(home / "ipython"),
        "JUPYTER_CONFIG_DIR": str(home / "config"),
        "JUPYTER_DATA_DIR": str(home / "data"),
        "JUPYTER_RUNTIME_DIR": str(home / "runtime"),
        "JUPYTERLAB_SETTINGS_DIR": str(home / "settings"),
        "JUPYTERLAB_WORKSPACES_DIR": str(home / "workspaces"),
        "PYTHONPATH": os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")])),
    }


def _wait_for_url(server: subprocess.Popen[str]) -> str:
    """Return the URL that the server writes to stderr. The rest of its output is discarded."""
    assert server.stderr is not None
    said: list[str] = []
    for line in server.stderr:
        said.append(line)
        if (at := line.find("http://127.0.0.1:")) >= 0:
            # Keep reading, because a full pipe would block the server.
            threading.Thread(target=server.stderr.read, daemon=True).start()
            return line[at:].split("/lab")[0].strip()
    pytest.fail("JupyterLab did not start:\n" + "".join(said), pytrace=False)
