"""`attach`: which clients may take over a run, and which messages they receive. The tests use real sockets."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable

import pytest
from websockets.asyncio.client import ClientConnection, connect

from mpreg_lab.cluster.inprocess import InProcessLauncher
from mpreg_lab.cluster.launcher import ListenConfig
from mpreg_lab.cluster.spec import NodeSpec
from mpreg_lab.node.entry import client_runs
from mpreg_lab.protocol import codec
from mpreg_lab.protocol.messages import (
    Attach,
    Attached,
    Cancel,
    Fetch,
    Forget,
    Message,
    Refused,
    RunDone,
    RunUpdate,
    Submit,
)
from mpreg_lab.protocol.version import HANDSHAKE
from mpreg_lab.types import ClusterId, NodeName, RunId, Secret, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.record import StepStatus

S = StepName("s")


class Served:
    """A node with a function `wait`, which returns when the gate is open."""

    def __init__(self, url: str, gate: asyncio.Event) -> None:
        self.url, self.gate = url, gate
        self.starts = 0
        self.stopped = asyncio.Event()

    def connect(self, *, guest: bool = False) -> connect:
        headers = HANDSHAKE | ({} if guest else {"Authorization": "Bearer t"})
        return connect(self.url, proxy=None, additional_headers=headers)


@pytest.fixture
async def served() -> AsyncIterator[Served]:
    launcher = InProcessLauncher(ClusterId("lab"), listen=ListenConfig(Secret("t"), guests=True), transport="ws")
    handle = await launcher.start(NodeSpec(NodeName("here")))
    node, served = handle.node, Served(handle.member.url, asyncio.Event())

    async def wait() -> str:
        served.starts += 1
        try:
            await served.gate.wait()
        except asyncio.CancelledError:
            served.stopped.set()
            raise
        return "done"

    node.register(wait)
    yield served
    await handle.stop()


def submit(run: RunId, function: str = "wait", *, keep: bool = True) -> Submit:
    return Submit(run, Workflow((Step("s", function),)), ((),), (Payload(((), {})),), keep=keep)


async def say(websocket: ClientConnection, message: Message) -> None:
    await websocket.send(codec.encode(message, text=True))


async def hear(websocket: ClientConnection, wanted: Callable[[Message], bool]) -> list[Message]:
    """Return the messages that arrive, up to the first one that matches."""
    heard: list[Message] = []
    while not heard or not wanted(heard[-1]):
        heard.append(codec.decode(await websocket.recv()))
    return heard


def is_done(message: Message) -> bool:
    return isinstance(message, RunDone)


def is_attached(message: Message) -> bool:
    return isinstance(message, Attached)


def has_started(message: Message) -> bool:
    return isinstance(message, RunUpdate) and any(
        row.status is StepStatus.RUNNING for row in message.changes.rows.values()
    )


def unguessable() -> RunId:
    return RunId(secrets.token_hex(16))


async def test_a_client_can_attach_to_a_run_whose_old_connection_is_still_open(served):
    run = unguessable()
    async with served.connect() as old, served.connect() as new:
        await say(old, submit(run))
        known = [m for m in await hear(old, has_started) if isinstance(m, RunUpdate)]
        await say(new, Attach("1", {run: 0}))
        await hear(new, lambda message: isinstance(message, RunUpdate))
        old.transport.abort()
        await old.wait_closed()
        served.gate.set()
        *_, done = await hear(new, is_done)

    assert isinstance(done, RunDone)
    assert done.results[S].value() == "done"
    assert served.starts == 1
    assert known[0].changes.since == 0
    assert done.changes.version == done.version


async def test_a_run_that_is_sent_again_over_a_new_connection_continues_there(served):
    """The client has reconnected while its first message was on the way."""
    run = unguessable()
    async with served.connect() as old, served.connect() as new:
        await say(old, submit(run))
        await hear(old, has_started)
        await say(new, submit(run))
        served.gate.set()
        *_, done = await hear(new, is_done)

    assert isinstance(done, RunDone)
    assert done.refused is None
    assert done.results[S].value() == "done"
    assert served.starts == 1


async def test_attaching_returns_the_missed_updates_and_done_once(served):
    run = unguessable()
    async with served.connect() as old:
        await say(old, submit(run))
        await hear(old, has_started)
        old.transport.abort()
    served.gate.set()
    async with served.connect() as new:
        await say(new, Attach("1", {run: 0}))
        attached, *updates, _ = await hear(new, is_done)
        await say(new, Attach("2", {run: 3}))
        assert is_attached((await hear(new, is_attached))[-1])

    assert isinstance(attached, Attached)
    assert (attached.unknown, attached.past) == ((), ())
    record = validate(Workflow((Step("s", "wait"),))).record()
    assert all(record.apply(update.changes) for update in updates if isinstance(update, RunUpdate))
    assert repr(record) == "RunRecord(1 step: 1 done)"


async def test_a_forgotten_run_is_past_and_submitting_it_again_starts_nothing(served):
    run = unguessable()
    served.gate.set()
    async with served.connect() as websocket:
        await say(websocket, submit(run))
        await hear(websocket, is_done)
        await say(websocket, Forget(run))
        await say(websocket, submit(run))
        (done,) = await hear(websocket, is_done)
        await say(websocket, Attach("1", {run: 0, RunId("never"): 0}))
        (attached,) = await hear(websocket, is_attached)

    assert isinstance(done, RunDone)
    assert done.refused is not None
    assert isinstance(attached, Attached)
    assert (attached.past, attached.unknown) == ((run,), ("never",))
    assert served.starts == 1


async def test_a_client_can_attach_to_more_runs_than_keep_their_results(served, monkeypatch):
    monkeypatch.setattr(client_runs, "MOST_KEPT_RUNS", 2)
    served.gate.set()
    runs = [unguessable() for _ in range(5)]
    async with served.connect() as old:
        for run in runs:
            await say(old, submit(run))
            await hear(old, is_done)
        old.transport.abort()
    async with served.connect() as new:
        await say(new, Attach("1", dict.fromkeys(runs, 0)))
        done: set[RunId] = set()
        while len(done) < 5:
            done |= {m.u for m in await hear(new, is_done) if isinstance(m, RunDone)}

    assert done == set(runs)


async def test_of_too_many_runs_without_a_client_the_oldest_is_cancelled(served, monkeypatch):
    monkeypatch.setattr(client_runs, "MOST_ALONE", 1)
    runs = [unguessable(), unguessable()]
    for run in runs:
        async with served.connect() as old:
            await say(old, submit(run))
            await hear(old, has_started)
            old.transport.abort()
    await served.stopped.wait()
    async with served.connect() as new:
        await say(new, Attach("1", dict.fromkeys(runs, 0)))
        (attached,) = await hear(new, is_attached)

    assert isinstance(attached, Attached)
    assert (attached.past, attached.unknown) == ((runs[0],), ())


async def test_a_run_without_keep_ends_with_its_connection(served):
    run = RunId("1")
    async with served.connect() as old, served.connect() as other:
        await say(old, submit(run, keep=False))
        await hear(old, has_started)
        await say(other, Attach("1", {run: 0}))
        (attached,) = await hear(other, is_attached)

    assert isinstance(attached, Attached)
    assert attached.unknown == (run,)


async def test_a_client_without_the_token_can_only_access_its_own_runs(served):
    run = RunId("1")
    async with served.connect(guest=True) as owner, served.connect(guest=True) as stranger:
        await say(owner, submit(run, keep=False))
        await hear(owner, has_started)
        await say(stranger, Cancel(run))
        await say(stranger, Forget(run))
        await say(stranger, Fetch("2", run, S))
        (refused,) = await hear(stranger, lambda message: isinstance(message, Refused))
        served.gate.set()
        (*_, done) = await hear(owner, is_done)
        await say(stranger, Fetch("3", run, S))
        (again,) = await hear(stranger, lambda message: isinstance(message, Refused))

    assert isinstance(refused, Refused)
    assert "this connection has no run with a result of step 's'" in str(refused.error.value())
    assert isinstance(again, Refused)
    assert isinstance(done, RunDone)
    assert done.results[S].value() == "done"


async def test_a_submit_that_is_repeated_after_the_end_gets_done_again(served):
    served.gate.set()
    async with served.connect() as client:
        for run, keep in ((RunId("short"), False), (unguessable(), True)):
            for _ in range(2):
                await say(client, submit(run, keep=keep))
                (*_, done) = await hear(client, is_done)
                assert isinstance(done, RunDone)
                assert (done.u, done.results[S].value()) == (run, "done")
    assert served.starts == 2
