"""The guide's recipe for a second machine. A relay takes the place of ssh."""

import shlex

import pytest

from tests.cluster.relay import Relay
from tests.cluster.remote.terminal import terminal_node
from tests.docs.pages import ROOT, blocks
from tests.notebook.magics.test_connect import Cells, cells, shell  # noqa: F401

pytestmark = pytest.mark.slow


def test_cells_and_loops_run_on_a_node_behind_a_forwarded_port(cells: Cells, tmp_path, monkeypatch):  # noqa: F811
    mark = "run by", "tests/cluster/remote/test_recipe.py"
    commands, cell = (block.text for block in blocks(ROOT / "docs/guide/clusters.md") if block.mark == mark)
    start, forward = (shlex.split(line.partition("$ ")[2]) for line in commands.splitlines())
    local, host, remote = forward[forward.index("-L") + 1].split(":")
    assert (start[:2], start[start.index("--port") + 1], host) == (["mpreg-lab", "node"], remote, "127.0.0.1")
    assert f"ws://127.0.0.1:{local} " in cell

    with terminal_node(tmp_path, *["0" if word == remote else word for word in start[2:]]) as url, Relay(url) as tunnel:
        monkeypatch.setattr("getpass.getpass", lambda _: (tmp_path / "token").read_text())
        cells(cell.replace(f"ws://127.0.0.1:{local}", tunnel.url))
        cells("import os\ndef where(n):\n    return n, os.getpid() != HERE\nHERE = os.getpid()")

        cells("%%mpreg_workflow --assign\nsteps = [where(n) for n in range(3)]")
        cells("%%mpreg_parallel --always\nloop = [where(n) for n in range(3)]")

        assert cells.names["steps"] == cells.names["loop"] == [(n, True) for n in range(3)]
        assert "1 up" in repr(cells("%mpreg view"))
        cells("%mpreg stop")
