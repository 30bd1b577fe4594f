"""JSON clients of protocol 1 receive the events of their runs, and can reuse results with `rerun`."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from websockets.sync.client import ClientConnection, connect

from mpreg_lab import LocalCluster, Ref, RunRecord, Step, Workflow, current_step
from mpreg_lab.protocol.version import HANDSHAKE
from mpreg_lab.workflow.events import events_of, record_of


def fails_at_first(failures: int) -> int:
    print("attempt")  # noqa: T201
    if current_step().attempt <= failures:
        raise ValueError("not yet")
    return failures


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster({"a": []}, name="first json", token=None) as cluster:
        cluster.register(fails_at_first)
        yield cluster


def run(client: ClientConnection, u: str, **more: Any) -> list[dict[str, Any]]:
    steps = [{"name": "x", "function": "fails_at_first", "retries": 1}, {"name": "y", "function": "echo"}]
    arguments = [[[1], {}], [[{"$": "ref", "step": "x", "path": []}], {}]]
    submit = {"kind": "submit", "u": u, "workflow": {"steps": steps}, "needs": [[], [0]], "arguments": arguments}
    client.send(json.dumps(submit | more))
    replies = [json.loads(client.recv())]
    while replies[-1]["kind"] == "update":
        replies.append(json.loads(client.recv()))
    return replies


def events(updates: list[dict[str, Any]]) -> list[tuple[str, str | None]]:
    return [(event["event"], event.get("step")) for update in updates for event in update["events"]]


def test_a_client_that_names_no_protocol_receives_events_and_rows(cluster):
    with connect(cluster.url, proxy=None) as client:
        *updates, done = run(client, "events")

    assert events(updates) == [
        ("opened", None),
        ("retrying", "x"),
        ("finished", "x"),
        ("finished", "y"),
        ("ended", None),
    ]
    assert updates[-1]["events"][0]["steps"][1] == {"name": "y", "function": "echo", "needs": ["x"], "resources": []}
    assert updates[-1]["events"][-1]["status"] == done["changes"]["status"] == "done"
    assert done["results"] == {"y": 1}


def test_a_client_that_attaches_after_the_end_receives_the_events(cluster):
    with connect(cluster.url, proxy=None) as client:
        *updates, _ = run(client, "k" * 32, keep=True)
        client.send(json.dumps({"kind": "attach", "u": "1", "runs": {"k" * 32: 0}}))
        replies = [json.loads(client.recv())]
        while replies[-1]["kind"] != "done":
            replies.append(json.loads(client.recv()))

    assert events(replies[1:-1]) == events(updates)


def test_a_client_that_names_its_protocol_receives_no_events(cluster):
    with connect(cluster.url, proxy=None, additional_headers=HANDSHAKE) as client:
        replies = run(client, "rows")

    assert replies[-1]["results"] == {"y": 1}
    assert not any("events" in reply for reply in replies)


def test_rerun_reuses_the_results_of_its_steps(cluster):
    with connect(cluster.url, proxy=None) as client:
        run(client, "first")
        *updates, done = run(client, "second", rerun={"run": "first", "steps": ["x"]})

    assert events(updates) == [("opened", None), ("reused", "x"), ("finished", "y"), ("ended", None)]
    assert done["results"] == {"y": 1}


def rows(record: RunRecord) -> list[tuple[object, ...]]:
    return [
        (s.plan, s.status, s.node, s.attempts, s.ran_s, s.failure, s.because, s.printed, s.earlier)
        for s in record.steps.values()
    ]


def test_the_events_of_a_record_lead_to_the_same_steps(cluster):
    workflow = Workflow(
        [
            Step("retried", "fails_at_first", (2,), retries=2),
            Step("cached", "echo", (1,), cache=True),
            Step("failed", "fails_at_first", (5,), {}, retries=1),
            Step("skipped", "echo", (Ref("failed"),)),
        ]
    )
    first = cluster.run(workflow, check=False)
    cancelled = cluster.run(Workflow([Step("s", "echo", node="absent", wait_for_s=60)]), timeout=0.01, check=False)
    runs = [first, cluster.run(workflow, check=False), first.rerun(from_failed=True, check=False), cancelled]

    for record in (each.record for each in runs):
        rebuilt = record_of(events_of(record))

        assert rows(rebuilt) == rows(record)
        assert (rebuilt.status, rebuilt.duration_s) == (record.status, record.duration_s)
    statuses = {step.status for each in runs for step in each.record.steps.values()}
    assert statuses == {"done", "cached", "reused", "failed", "skipped", "cancelled"}
