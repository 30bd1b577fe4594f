"""Nodes that are started together import their modules once, and are ordinary children afterwards."""

import asyncio
import os
import random
import subprocess
import sys

import psutil
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.system import forks

COUNTING = "import pathlib\nwith pathlib.Path(__file__).with_name('starts').open('a') as file:\n    file.write('x')\n"
THREAD = "import threading\nthreading.Thread(target=threading.Event().wait, daemon=True).start()\n"


@pytest.mark.parametrize(
    ("customize", "starts_on_linux"), [(COUNTING, 1), (COUNTING + THREAD, 3)], ids=["plain", "thread"]
)
def test_python_starts_once_for_all_nodes_unless_it_has_threads(customize, starts_on_linux, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(customize)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)

    def describe():
        return os.getpid(), os.getppid(), random.random()

    with LocalCluster(2, processes=True) as cluster:
        found = [cluster.options(node=node).submit(describe).result() for node in cluster.nodes]

    pids, parents, draws = map(set, zip(*found, strict=True))
    assert (len(pids), parents, len(draws)) == (2, {os.getpid()}, 2)
    assert not any(map(psutil.pid_exists, pids))
    assert len((tmp_path / "starts").read_text()) == (starts_on_linux if sys.platform == "linux" else 2)


def test_this_process_adopts_no_other_orphans_afterwards():
    with LocalCluster(2, processes=True):
        pass
    waiting = "import subprocess, sys; print(subprocess.Popen([sys.executable, '-c', 'input()']).pid, flush=True)"
    with subprocess.Popen([sys.executable, "-c", waiting], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        orphan = psutil.Process(int(parent.stdout.readline()))
        parent.wait()

        assert orphan.ppid() != os.getpid()
        orphan.kill()


async def test_a_python_that_fails_or_is_cancelled_leaves_no_children():
    before = set(psutil.Process().children())
    assert await forks.start_pythons(2, ["-c", "raise SystemExit(1)"], os.environ, b"") == []

    starting = asyncio.ensure_future(forks.start_pythons(2, ["-c", "input()"], os.environ, b""))
    await asyncio.sleep(0)
    starting.cancel()
    await asyncio.wait([starting])

    assert set(psutil.Process().children()) <= before
