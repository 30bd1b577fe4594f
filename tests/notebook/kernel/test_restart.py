"""Restarting a kernel while cells and runs are in progress: it exits by itself and leaves no processes or files."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import psutil
import pytest
from jupyter_client.manager import KernelManager

from mpreg_lab import Store

pytestmark = [pytest.mark.slow]

BUSY = """
%load_ext mpreg_lab
import asyncio, threading, time
from mpreg_lab import LocalCluster, Step, Workflow
here = LocalCluster(2, name="here")
apart = LocalCluster(2, name="apart", processes=True)
begun = threading.Event()

@here.function
def hold():
    begun.set()
    time.sleep(3600)

@apart.function(name="hold_there")
def hold_there(): __import__("time").sleep(3600)

apart.view()._ipython_display_()
runs = [here.submit(Workflow([Step("a", "hold")])), apart.submit(Workflow([Step("b", "hold_there")]))]
print(begun.wait(30), [thread.name for thread in threading.enumerate() if not thread.daemon])
"""
WATCHED = "%%mpreg_workflow --detach -c here\\na = hold()".replace("\\n", "\n")


@pytest.mark.weekly
def test_a_restart_waits_for_nothing_and_leaves_nothing(capfd: pytest.CaptureFixture[str]):
    manager = KernelManager(kernel_name="python3", shutdown_wait_time=60)
    manager.start_kernel()
    client = manager.blocking_client()
    try:
        client.start_channels()
        client.wait_for_ready(timeout=60)
        printed: list[str] = []

        def hear(message: dict[str, Any]) -> None:
            printed.append(message["content"].get("text", ""))

        for cell in (BUSY, WATCHED):
            reply = client.execute_interactive(cell, timeout=60, output_hook=hear)
            assert reply["content"]["status"] == "ok"
        assert "True ['MainThread']" in "".join(printed)
        provisioner: Any = manager.provisioner
        process = provisioner.process
        old = psutil.Process(process.pid)
        children = [
            child for child in old.children(recursive=True) if "resource_tracker" not in " ".join(child.cmdline())
        ]
        assert len(children) >= 2

        manager.restart_kernel()

        # The kernel exited by itself. A kernel that is killed has another exit code.
        assert process.returncode == 0
        assert psutil.wait_procs([old, *children], timeout=30)[1] == []
        client.wait_for_ready(timeout=60)
        reply = client.execute_interactive("assert 'here' not in globals()", timeout=60)
        assert reply["content"]["status"] == "ok"
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)


FUNCTIONS = """
%load_ext mpreg_lab
%mpreg start 2 --store {store}
@cluster.function
def load(): print("loads"); return "x" * 100_000
@cluster.function
def train(data, gate="{gate}"):
    import pathlib, time
    while not pathlib.Path(gate).exists(): time.sleep(0.01)
    return len(data)
"""
CELL = "%%mpreg_workflow --detach\ndata = load()\nmodel = train(data)"


def test_a_run_continues_after_the_kernel_was_killed(tmp_path: Path):
    gate, store = tmp_path / "gate", Store(tmp_path / "store")
    functions = FUNCTIONS.format(store=store.folder, gate=gate)
    manager = KernelManager(kernel_name="python3")
    manager.start_kernel()
    client = manager.blocking_client()
    printed: list[str] = []

    def hear(message: dict[str, Any]) -> None:
        content = message["content"]
        printed.append(content.get("text", "") + content.get("data", {}).get("text/plain", ""))

    def run(*cells: str) -> None:
        for cell in cells:
            reply = client.execute_interactive(cell, timeout=60, output_hook=hear)
            assert reply["content"]["status"] == "ok", printed

    try:
        client.start_channels()
        client.wait_for_ready(timeout=60)
        run(functions, CELL)
        while store.size_bytes < 100_000:
            time.sleep(0.02)

        manager.restart_kernel(now=True)  # SIGKILL
        client.wait_for_ready(timeout=60)
        gate.touch()
        printed.clear()
        run(functions, "%mpreg runs", "%mpreg rerun --from-failed -o again", "again")
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)
    shown = "".join(printed)
    assert "failed     data, model  2 steps: 1 done, 1 failed" in shown
    assert "Run(2 steps: 1 done, 1 reused)" in shown
    assert "loads" not in shown
