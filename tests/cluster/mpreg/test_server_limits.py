"""A server in a process of its own, with the timeouts of real ones and few open files.

It is a real one if MPREG_PYTHON names a Python that can import MPREG of 2026. Otherwise, it is our replacement.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.errors import ConnectError
from tests.cluster.relay import Relay
from tests.support.ports import free_port
from tests.support.waiting import until

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(400)]

REAL_PYTHON = os.environ.get("MPREG_PYTHON")


@pytest.fixture
def url(tmp_path):
    port = free_port()
    command = [REAL_PYTHON or sys.executable, "-m", "tests.cluster.mpreg.server_process", str(port)]
    with (tmp_path / "server.log").open("w") as log:
        root = Path(__file__).parents[3]
        server = subprocess.Popen([*command, "real"] if REAL_PYTHON else command, cwd=root, stdout=log, stderr=log)
    try:
        with LocalCluster(1) as first:
            until(lambda: server.poll() is not None or has_joined(first, f"ws://127.0.0.1:{port}"))
        assert server.poll() is None, (tmp_path / "server.log").read_text()
        yield f"ws://127.0.0.1:{port}"
    finally:
        server.kill()
        server.wait()


def has_joined(cluster, url):
    try:
        cluster.join(url)
    except ConnectError:
        return False
    return True


def test_a_call_of_200_s_returns(url):
    with LocalCluster(1) as ours:
        ours.join(url)

        assert ours.call("nap", 200, 7) == [7, 1]


def test_4000_calls_run_once_although_every_fiftieth_connection_is_refused(url):
    with Relay(url) as relay, LocalCluster(1) as ours:
        relay.refuses = lambda number: number % 50 == 0
        ours.join(relay.url)

        run = ours.run(Workflow([Step(f"s{n}", "nap", (1, n)) for n in range(4000)]), timeout=300)

        assert list(run.results.values()) == [[n, 1] for n in range(4000)]
        assert relay.taken > 50
