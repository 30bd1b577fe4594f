"""Runs that other programs start on a cluster of this process."""

from __future__ import annotations

import json
import threading
from typing import Any

import pytest
from websockets.sync.client import connect

from mpreg_lab import Client, LocalCluster, Step, Workflow
from mpreg_lab.client.history import OtherRun
from mpreg_lab.workflow.record import RunStatus
from tests.support.waiting import until


def ask(url: str, *steps: dict[str, Any]) -> dict[str, Any]:
    with connect(url) as socket:
        socket.send(json.dumps({"role": "rpc", "cmds": steps, "u": "u"}))
        reply: dict[str, Any] = json.loads(socket.recv())
        return reply


@pytest.mark.parametrize(
    "options",
    [{}, pytest.param({"transport": "ws"}, marks=pytest.mark.weekly), {"processes": True}],
    ids=["memory", "ws", "processes"],
)
def test_runs_of_other_programs_are_listed_with_their_results(options: dict[str, Any]):
    with LocalCluster(2, token=None, **options) as cluster, Client(cluster.url) as client:
        cluster.run(Workflow([Step("own", "echo", (1,))]))
        cluster.call("echo", 1)
        ask(cluster.url, {"name": "a", "fun": "echo", "args": [2]}, {"name": "b", "fun": "echos", "args": ["a", 3]})
        client.run(Workflow([Step("x", "echo", ("from a client",))]))

        until(lambda: len(cluster.other_runs) == 2 and cluster.other_runs[-1].status is RunStatus.DONE)
        first, second = cluster.other_runs
        assert list(first.record.steps) == ["a", "b"]
        assert (first.status, second["x"]) == (RunStatus.DONE, "from a client")
        assert second.record.name.startswith("echo (other program, ")
        assert cluster.runs[0].record.began_at <= first.record.began_at <= second.record.began_at
        assert list(cluster.runs[0].record.steps) == ["own"]
        assert [len(runs) for runs in (cluster.runs, cluster.runs + cluster.other_runs)] == [1, 3]


def test_a_run_of_another_program_can_be_followed():
    began, release, ended = threading.Event(), threading.Event(), threading.Event()

    def wait() -> str:
        began.set()
        release.wait()
        return "done"

    with LocalCluster(1, token=None) as cluster:
        cluster.register(wait)
        other = threading.Thread(target=ask, args=(cluster.url, {"name": "a", "fun": "wait", "args": []}))
        other.start()
        began.wait()
        (run,) = cluster.other_runs
        assert isinstance(run, OtherRun)
        assert (run.status, run.done) == (RunStatus.RUNNING, False)

        run.on_change(lambda run: ended.set() if run.done else None)
        release.set()
        ended.wait()
        other.join()
        assert run.results == {"a": "done"}
