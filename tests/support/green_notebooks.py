"""Pytest plugin: after nbval has run a notebook from top to bottom, `%mpreg graph` must call no cell outdated."""

from __future__ import annotations

from typing import Any

import pytest

_CHECK = """%load_ext mpreg_lab
%mpreg config view plain
from IPython.utils.capture import capture_output
with capture_output() as graph:
    %mpreg graph
assert "cell" in graph.stdout, graph.stdout
assert ": outdated" not in graph.stdout and "Old output" not in graph.stdout, graph.stdout"""


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: Any, nextitem: Any) -> None:
    """Ask the kernel after the last cell, before nbval stops it."""
    if nextitem is None:
        reply = item.parent.kernel.kc.execute(_CHECK, allow_stdin=False, reply=True, timeout=60)["content"]
        assert reply["status"] == "ok", reply["evalue"]
