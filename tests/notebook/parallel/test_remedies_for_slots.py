"""Following the advice to use threads or processes lets more calls run at once, with the results of plain Python.

The advice is found in a run with virtual times. Its words are then run as they stand.
"""

import os
import re
import threading

import pytest

from mpreg_lab import running_clusters
from mpreg_lab.client.calls import advice
from mpreg_lab.client.loop import mapping
from mpreg_lab.view.summaries.slowness import mostly_waited, why_not_faster
from mpreg_lab.workflow.record import Usage
from tests.view.summaries.test_slowness import record_of

LOOP = "found = [f(i) for i in range({count})]"
ENTRANCES = {
    "parallel": "%%mpreg_parallel --always {options}\n" + LOOP,
    "workflow": "%%mpreg_workflow --assign {options}\n" + LOOP,
    "map": "found = mpreg_lab.parallel_map(f, range({count}), {options})",
}
MEETING = """
import mpreg_lab, sys
def f(i):
    return i if getattr(sys, 'meet', int)() >= 0 else None
"""


@pytest.fixture(autouse=True)
def _advising(monkeypatch, assume):
    assume("loops stay on nodes")
    monkeypatch.setenv("MPREG_PROGRESS", "on")
    monkeypatch.setattr(advice, "_said", set())
    monkeypatch.setattr(advice, "WORTH_ADVICE_S", 0)
    monkeypatch.setattr(advice, "usable_processors", lambda: 2)
    monkeypatch.setattr(advice, "has_gil", lambda: True)
    for name in ("lost_time", "why_not_faster", "mostly_waited"):
        monkeypatch.setattr(advice, name, lambda *_: None)
    monkeypatch.setattr(mapping, "_BUSY_SHARE", float("inf"))


def run(notebook, entrance, count, options=""):
    seen = notebook.run(ENTRANCES[entrance].format(count=count, options=options))
    assert seen.error is None
    return seen.said


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_the_advised_threads_let_all_items_wait_at_once(notebook, monkeypatch, entrance):
    waits = record_of(*[("a", 0, i, i + 1, Usage(0.001)) for i in range(32)])
    monkeypatch.setattr(advice, "mostly_waited", lambda _: mostly_waited(waits))
    notebook.begin(MEETING)
    (options,) = re.findall(r"more of them at once with (?:the options )?(.+)", run(notebook, entrance, 32))
    advice._said.clear()
    monkeypatch.setattr("sys.meet", threading.Barrier(32, timeout=30).wait, raising=False)

    said = run(notebook, entrance, 32, options)

    assert notebook.shell.user_ns["found"] == list(range(32))
    assert "at once with" not in said


@pytest.fixture
def _on_threads(notebook, monkeypatch):
    """Start a cluster of threads, on which two steps seem to have taken turns for the GIL."""

    def with_virtual_times(record, processors):
        return why_not_faster(record_of(*[(node, 0, 0, 8, Usage(4)) for node in record.table.node[:2]]), processors)

    monkeypatch.setattr(advice, "why_not_faster", with_virtual_times)
    earlier = running_clusters()
    notebook.begin("""
        import mpreg_lab, pathlib, time
        from mpreg_lab import LocalCluster
        wanted, folder = 1, pathlib.Path.cwd()
        def f(i):
            (folder / f'{i}.{os.getpid()}').touch()  # Calls that create one file at once would get a warning.
            until_s = time.monotonic() + 60
            while len({file.suffix for file in folder.iterdir()}) < wanted and time.monotonic() < until_s:
                time.sleep(0.01)
            return i, os.getpid()
        threads = LocalCluster(2, name='threads')
    """)
    yield
    for cluster in running_clusters():
        if cluster not in earlier:
            cluster.stop()


@pytest.mark.usefixtures("_on_threads")
@pytest.mark.parametrize("entrance", ["workflow", "map"])
def test_the_advised_cluster_runs_items_in_several_processes_at_once(notebook, entrance):
    names = notebook.shell.user_ns
    (line,) = re.findall(r"To use all processors: (.+)", run(notebook, entrance, 2))
    assert {process for _, process in names["found"]} == {os.getpid()}

    assert notebook.run(line).error is None
    at_once = min(2, len(names["cluster"].nodes))
    notebook.run(f"wanted += {at_once}")
    run(notebook, entrance, 16)

    items, processes = zip(*names["found"], strict=True)
    assert items == tuple(range(16))
    assert os.getpid() not in processes
    assert len(set(processes)) >= at_once


@pytest.mark.usefixtures("_on_threads")
@pytest.mark.parametrize(("entrance", "options"), [("workflow", "--threads"), ("map", "threads=True")])
def test_items_that_stay_on_threads_with_any_cluster_get_no_such_advice(notebook, entrance, options):
    assert "processes" not in run(notebook, entrance, 2, options)
