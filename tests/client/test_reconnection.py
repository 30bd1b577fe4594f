"""When a client connects again, and when it gives up."""

import asyncio
from types import SimpleNamespace

import pytest

from mpreg_lab.client import reconnection
from mpreg_lab.client.reconnection import Reconnection
from mpreg_lab.errors import ConnectError, ConnectionLostError

OPEN = SimpleNamespace(closed=False)
CLOSED = SimpleNamespace(closed=True)


def failed(cause):
    error = ConnectError(cause.__name__)
    error.__cause__ = cause()
    return error


class Node:
    """A dialer that gives these answers. Its node ends after the last."""

    def __init__(self, answers):
        self.answers = list(answers)

    async def dial(self):
        return "any node"

    async def reconnect(self):
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def ended(self):
        return not self.answers


async def reasons_to_give_up(node):
    reasons = []
    attempts = Reconnection(node)
    attempts.start(node.reconnect, reasons.append)
    attempts.start(node.reconnect, reasons.append)
    (task,) = asyncio.all_tasks() - {asyncio.current_task()}
    await task
    return reasons


def test_attempts_continue_until_a_connection_stays_open():
    node = Node([failed(OSError), CLOSED, OPEN, OPEN])

    assert asyncio.run(reasons_to_give_up(node)) == []
    assert node.answers == [OPEN]


@pytest.mark.parametrize(
    ("answer", "expired", "reason"),
    [
        (failed(OSError), None, "the node that coordinated the run has ended"),
        (ConnectionLostError("stopped"), None, "ended before the run did"),
        (failed(OSError), "PATIENCE_S", "reconnecting failed: OSError"),
        (failed(ConnectionRefusedError), "REFUSED_S", "reconnecting failed: ConnectionRefusedError"),
        (CLOSED, "PATIENCE_S", "closes each connection"),
    ],
)
def test_the_client_gives_up_with_the_reason(answer, expired, reason, monkeypatch):
    if expired:
        monkeypatch.setattr(reconnection, expired, -1.0)

    (found,) = asyncio.run(reasons_to_give_up(Node([answer])))

    assert reason in found


def test_only_active_runs_tie_a_client_to_its_living_node():
    attempts = Reconnection(Node(["its node"]))

    found = [asyncio.run(attempts.dial(has_runs=has_runs)) for has_runs in (False, True, True)]

    assert found == ["any node", "its node", "any node"]
