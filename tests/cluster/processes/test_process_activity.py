"""What the operating system reports about processes that do not answer. The tests use real processes."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import psutil
import pytest

from mpreg_lab.cluster.inprocess import ProcessActivity, own_process
from mpreg_lab.protocol.messages import Member, ProcessId
from mpreg_lab.transport.faulty import LinkFaults, LinkMode, Network
from mpreg_lab.types import NodeName
from tests.support.waiting import until


@pytest.fixture(params=["while True: pass", "input()"], ids=["busy", "idle"])
def process(request: pytest.FixtureRequest) -> Iterator[psutil.Process]:
    with subprocess.Popen([sys.executable, "-c", request.param], stdin=subprocess.PIPE) as started:
        yield psutil.Process(started.pid)
        started.kill()


def member(process: psutil.Process, slots: int = 1) -> Member:
    started = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[19]
    return Member(NodeName("b"), slots=slots, process=ProcessId(process.pid, int(started)))


def test_a_process_is_busy_while_it_uses_a_processor(process, request):
    node, activity, seconds = member(process), ProcessActivity("a", Network()), count()

    if request.node.callspec.id == "busy":
        assert all(activity(node, next(seconds)) for _ in range(5))
    else:
        # A process is busy while Python starts.
        until(lambda: not activity(node, next(seconds)))


def test_a_halted_or_dead_process_is_not_busy(process):
    node, activity = member(process), ProcessActivity("a", Network())
    process.send_signal(signal.SIGSTOP)
    until(lambda: process.status() == psutil.STATUS_STOPPED)
    assert not activity(node, 0.0)

    process.kill()
    process.wait()
    assert not activity(node, 1.0)


def test_the_process_of_a_node_without_slots_counts_as_active_while_it_exists(process):
    node, activity = member(process, slots=0), ProcessActivity("a", Network())

    assert all(activity(node, float(now_s)) for now_s in range(3))


def test_a_reused_process_id_and_this_process_do_not_count_as_active(process):
    node, activity = member(process), ProcessActivity("a", Network())
    assert node.process is not None

    assert not activity(Member(node.name, process=ProcessId(process.pid, node.process.started - 1)), 0.0)
    assert not activity(Member(node.name, process=own_process()), 0.0)


def test_a_process_behind_a_dead_link_does_not_count_as_active(process):
    network = Network()
    node, activity = member(process, slots=0), ProcessActivity("a", network)

    for faults in (LinkFaults(mode=LinkMode.DEAD), LinkFaults(drop=1.0)):
        network.change("b", "a", faults)
        assert not activity(node, 0.0)
