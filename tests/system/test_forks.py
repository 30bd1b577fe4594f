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

pytestmark = pytest.mark.slow

COUNTING = "import pathlib\nwith pathlib.Path(__file__).with_name('starts').open('a') as file:\n    file.write('x')\n"
THREAD = "import threading\nthreading.Thread(target=threading.Event().wait, daemon=True).start()\n"


@pytest.mark.weekly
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


COLD_CALL = """
import os, sys
started = []
def note(event, arguments):
    if event == "subprocess.Popen":
        started.append("mpreg_lab.node.node" in sys.modules)
    if event == "import" and arguments[0] == "mpreg_lab.cluster.local":
        {during_import}
sys.addaudithook(note)

from mpreg_lab.system import machine
machine.usable_processors = lambda: 2
from mpreg_lab import parallel_map
print(started)
{before}
try:
    print(parallel_map(lambda _: os.environ.get("LATE"), [1]), started)
except KeyboardInterrupt:
    import psutil
    print(psutil.Process().children(), started)
"""


@pytest.mark.weekly_except("not needed")
@pytest.mark.parametrize(
    ("before", "during_import", "printed"),
    [
        ("", "pass", "[None] [False]"),
        ("", "os.environ['LATE'] = 'set'", "['set'] [False, True]"),
        ("", "raise KeyboardInterrupt", "[] [False]"),
        ("from mpreg_lab import LocalCluster; cluster = LocalCluster(1)", "pass", "[None] []"),
    ],
    ids=["used", "outdated", "interrupted", "not needed"],
)
def test_the_first_parallel_map_starts_the_template_before_it_imports_the_cluster(before, during_import, printed):
    code = COLD_CALL.format(before=before, during_import=during_import)

    ended = subprocess.run([sys.executable, "-W", "error", "-c", code], capture_output=True, text=True)

    assert (ended.stdout.splitlines(), ended.stderr) == (["[]", printed], "")


def test_this_process_adopts_no_other_orphans_afterwards():
    with LocalCluster(2, processes=True):
        pass
    waiting = "import subprocess, sys; print(subprocess.Popen([sys.executable, '-c', 'input()']).pid, flush=True)"
    with subprocess.Popen([sys.executable, "-c", waiting], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        orphan = psutil.Process(int(parent.stdout.readline()))
        parent.wait()

        assert orphan.ppid() != os.getpid()
        orphan.kill()


async def test_a_python_that_fails_or_is_cancelled_or_closed_leaves_no_children():
    before = set(psutil.Process().children())

    def template(code):
        started = forks.Template(["-c", code], os.environ, b"")
        started.send("an order")
        return started

    assert await template("raise SystemExit(1)").children(2, asyncio.Protocol()) == []

    starting = asyncio.ensure_future(template("open(0).read()").children(2, asyncio.Protocol()))
    await asyncio.sleep(0)
    starting.cancel()
    await asyncio.wait([starting])
    template("open(0).read()").close()

    assert set(psutil.Process().children()) <= before
