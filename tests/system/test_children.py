"""Child processes, and what the system reports about them. The tests hold on every operating system."""

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import psutil
import pytest

from mpreg_lab.cluster.inprocess import ProcessActivity
from mpreg_lab.protocol.messages import Member, ProcessId
from mpreg_lab.system import children, environment, machine, processes
from mpreg_lab.transport.faulty import Network
from mpreg_lab.types import NodeName
from tests.support.waiting import until


class Output(asyncio.Protocol):
    def __init__(self) -> None:
        self.stream = asyncio.StreamReader(limit=1 << 22)

    def data_received(self, data: bytes) -> None:
        self.stream.feed_data(data)

    def connection_lost(self, _: Exception | None) -> None:
        self.stream.feed_eof()


@asynccontextmanager
async def started(code: str) -> AsyncIterator[tuple[children.Child, asyncio.StreamReader]]:
    child, output = children.start_python(["-c", code], os.environ), Output()
    try:
        await child.connect(output, Output())
        yield child, output.stream
    finally:
        child.end(by_force=True)
        await asyncio.to_thread(child.wait_and_clean_up)
        child.close()


async def test_the_child_is_the_python_of_this_environment_and_no_launcher():
    async with started("import os, sys; print(ascii((os.getpid(), sys.prefix)))") as (child, output):
        assert (await output.readline()).decode().strip() == ascii((child.pid, sys.prefix))


async def test_writing_to_a_paused_child_does_not_wait_and_one_resume_is_enough():
    line = b"\x1a\r" * 500_000 + b"\n"
    code = "import sys; print(flush=True); sys.stdout.buffer.write(sys.stdin.buffer.readline())"
    async with started(code) as (child, output):
        await output.readline()
        child.pause()
        child.pause()
        until(lambda: processes.activity(child.pid).state == "paused")

        child.write(line)
        child.resume()

        assert await output.readline() == line


CHILD = """
import os, subprocess, sys
from mpreg_lab.system import children
sys.stdin.readline()
orders, answers = children.take_pipes()
{prepare}
children.end_with_parent()
helper = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(200)"])
os.write(answers, b"%d %d\\n" % (os.getpid(), helper.pid))
sum(range(10**10))  # holds the GIL
"""
PARENT = """
import os, sys
from mpreg_lab.system import children
child = children.start_python(["-c", sys.argv[1]], os.environ)
child.stdin.write(b"\\n")
print(os.getpid(), child.stdout.readline().decode(), flush=True)
sys.stdin.read()
"""
AS_ON_MACOS = "if sys.platform == 'linux': del __import__('fcntl').F_SETSIG"


@pytest.mark.parametrize("prepare", ["", AS_ON_MACOS], ids=["here", "as on macOS"])
def test_a_child_that_holds_the_gil_and_its_subprocess_end_with_a_killed_parent(prepare):
    command = [sys.executable, "-c", PARENT, CHILD.format(prepare=prepare)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        parent, child, helper = map(int, process.stdout.readline().split())
        assert processes.activity(child) is not None
        assert processes.activity(helper) is not None

        processes.kill(parent)

        until(lambda: processes.activity(child) is None and processes.activity(helper) is None)


async def test_with_psutil_a_silent_process_is_busy_for_a_while_unless_it_has_ended(monkeypatch):
    monkeypatch.setattr(processes, "activity", processes._from_psutil)
    async with started("print(flush=True); input()") as (child, output):
        await output.readline()
        node = Member(NodeName("b"), process=ProcessId(child.pid, processes.activity(child.pid).started))
        is_busy = ProcessActivity("a", Network())

        assert [is_busy(node, 0.0), is_busy(node, 5.0)] == [True, True]

    assert not is_busy(node, 5.0)
    assert not processes.may_exist(child.pid)
    assert processes.may_exist(os.getpid())


def test_the_memory_of_the_machine_and_of_the_process_is_known():
    assert 0 < machine.private_bytes() < machine.usable_memory_bytes() <= psutil.virtual_memory().total


def test_environment_variables_follow_changes(monkeypatch):
    monkeypatch.setenv("Mpreg_Example", "1")
    key = environment.key_of("Mpreg_Example")
    assert environment.variables()[key] == b"1"

    environment.set_variable(key, b"2")
    assert (os.environ["Mpreg_Example"], environment.variables()[key]) == ("2", b"2")  # noqa: SIM112 - on purpose

    environment.set_variable(key, None)
    assert key not in environment.variables()
