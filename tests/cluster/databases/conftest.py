"""A PostgreSQL server, and a kernel that knows it. Drivers stay loaded, so the process of the tests imports none."""

import textwrap

import pytest
from jupyter_client.manager import start_new_kernel

from tests.support.postgres import running_postgres

SETUP = """
%load_ext mpreg_lab
import os, time
import mpreg_lab, pandas as pd, sqlalchemy as sa
PORT, FOLDER = {port}, {folder!r}
DSN = f"host=127.0.0.1 port={{PORT}} user=shop dbname=postgres"
UNIX_DSN = f"host={{FOLDER}} port={{PORT}} user=shop dbname=postgres"
URL = f"postgresql+psycopg2://shop@127.0.0.1:{{PORT}}/postgres"
UNIX_URL = f"postgresql+psycopg://shop@/postgres?host={{FOLDER}}&port={{PORT}}"
HOME = os.getpid()
def on_node():
    return os.getpid() != HOME
"""


class Notebook:
    def __init__(self, client):
        self._client = client

    def run(self, cell, *, fails=False):
        """Return all that a cell shows, on one line."""
        texts = []

        def take(message):
            content = message["content"]
            texts.extend([content.get("text", ""), content.get("data", {}).get("text/plain", "")])
            texts.extend(content.get("traceback", ()))

        cell = textwrap.dedent(cell).strip()
        reply = self._client.execute_interactive(cell, output_hook=take, timeout=120, stop_on_error=False)
        shown = " ".join(" ".join(texts).split())
        assert (reply["content"]["status"] != "ok") == fails, shown
        return shown

    def start_nodes(self):
        """Replace the nodes by new ones, which have loaded no driver."""
        self.run("for each in mpreg_lab.running_clusters(): each.stop()")
        self.run("%mpreg start 2 --processes")


@pytest.fixture(scope="module")
def postgres():
    with running_postgres() as server:
        yield server


@pytest.fixture(scope="module")
def notebook(postgres, tmp_path_factory):
    manager, client = start_new_kernel(kernel_name="python3", cwd=tmp_path_factory.mktemp("kernel"))
    try:
        notebook = Notebook(client)
        notebook.run(SETUP.format(port=postgres.port, folder=postgres.folder))
        notebook.start_nodes()
        yield notebook
    finally:
        client.stop_channels()
        manager.shutdown_kernel()
        manager.cleanup_resources()
        client.context.destroy()
