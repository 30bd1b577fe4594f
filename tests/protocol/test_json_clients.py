"""A JSON client needs no protocol number to follow its runs and to reuse their results."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from websockets.sync.client import ClientConnection, connect

from mpreg_lab import LocalCluster, current_step
from mpreg_lab.protocol.version import HANDSHAKE

ATTEMPTS: list[int] = []


def fails_at_first(failures: int) -> int:
    ATTEMPTS.append(current_step().attempt)
    if current_step().attempt <= failures:
        raise ValueError("not yet")
    return failures


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster({"a": []}, token=None) as cluster:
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


@pytest.mark.parametrize("headers", [None, HANDSHAKE])
def test_updates_have_only_changes_whether_or_not_a_client_names_its_protocol(cluster, headers):
    with connect(cluster.url, proxy=None, additional_headers=headers) as client:
        *updates, done = run(client, f"rows {bool(headers)}")

    assert (done["changes"]["status"], done["results"]) == ("done", {"y": 1})
    assert all(update.keys() == {"kind", "u", "changes"} for update in updates)


def test_a_client_that_attaches_after_the_end_receives_the_results(cluster):
    with connect(cluster.url, proxy=None) as client:
        run(client, "k" * 32, keep=True)
        client.send(json.dumps({"kind": "attach", "u": "1", "runs": {"k" * 32: 0}}))
        replies = [json.loads(client.recv())]
        while replies[-1]["kind"] != "done":
            replies.append(json.loads(client.recv()))

    *_, last_changes = (reply["changes"] for reply in replies if "changes" in reply)
    assert (last_changes["status"], replies[-1]["results"]) == ("done", {"y": 1})


def test_earlier_reuses_the_results_of_its_steps(cluster):
    with connect(cluster.url, proxy=None) as client:
        run(client, "first")
        before = len(ATTEMPTS)
        *_, done = run(client, "second", earlier={"first": {"x": "x"}})

    assert (done["results"], len(ATTEMPTS)) == ({"y": 1}, before)
    assert before >= 2
