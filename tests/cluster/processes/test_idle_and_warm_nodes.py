"""A node process returns freed memory when it is idle, and survives a cancellation if its imports were slow."""

import importlib
import os
import sys
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SLOW_MODULE = """
import os, time
began_s = time.thread_time()
while time.thread_time() - began_s < 1.1:
    pass
def work(mark):
    if mark:
        open(mark, "w").close()
    while mark:
        time.sleep(0.01)
    return os.getpid()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="Only glibc keeps freed memory")
def test_an_idle_node_returns_what_its_calls_have_freed():
    def resident_mb(pid):
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20

    def work(count):
        parts = [b"x" * (40_000 + n % 2) for n in range(count)]
        os.kept_by_test = parts[-1]  # The end of the heap stays in use.
        return os.getpid()

    # The run stays open, because discarding its results would return memory too.
    with LocalCluster(1, processes=True) as cluster, cluster.open_run("open"):
        pid = cluster.submit(work, 1).result()
        before_mb = resident_mb(pid)
        cluster.submit(work, 8000).result()

        until(lambda: resident_mb(pid) < before_mb + 100)


@pytest.mark.weekly
def test_a_cancellation_does_not_restart_a_node_whose_imports_were_slow(tmp_path, monkeypatch):
    (tmp_path / "slow_to_import.py").write_text(SLOW_MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "slow_to_import", raising=False)
    module = importlib.import_module("slow_to_import")
    mark = tmp_path / "began"

    def work(mark):
        return module.work(mark)

    try:
        with LocalCluster(1, processes=True, slots=1) as cluster:
            pid = cluster.submit(lambda: work("")).result(60)
            future = cluster.submit(lambda: work(str(mark)))
            until(mark.exists)
            future.run.cancel()

            assert cluster.submit(lambda: work("")).result(60) == pid
    finally:
        del sys.modules["slow_to_import"]
