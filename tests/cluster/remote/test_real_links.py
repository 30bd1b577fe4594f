"""Links that fail and processes that are busy, with real sockets and brief heartbeats. The simulator has real ones."""

import ctypes
import os
import signal
import threading

import pytest

from mpreg_lab import Client, LocalCluster, Step, Workflow
from mpreg_lab.client import addresses, link
from mpreg_lab.errors import ConnectionLostError
from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.transport import heartbeat
from tests.cluster.relay import Relay
from tests.cluster.remote.terminal import terminal_node
from tests.notebook.magics.test_connect import Cells, cells, shell  # noqa: F401
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*the link to the cluster is down")]

TASKS = """
import ctypes, pathlib, time

def hold_gil(seconds):
    ctypes.PyDLL(None).sleep(seconds)
    return "done"

def send(folder, n):
    with open(pathlib.Path(folder, "sent"), "a") as file:
        print(n, file=file)
    while not pathlib.Path(folder, "gate").exists():
        time.sleep(0.02)
    return n
"""


@pytest.fixture(autouse=True)
def quick_heartbeats(monkeypatch):
    monkeypatch.setattr(heartbeat, "BEAT_S", 0.1)
    monkeypatch.setattr(link, "SILENT_S", 0.4)
    monkeypatch.setattr(addresses, "_ANSWER_S", 1.0)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("node")
    with terminal_node(folder, "--slots", "2", "--token-file", "token", functions=TASKS) as url:
        yield url, folder / "token"


def when(condition, action):
    """Do something on another thread as soon as a condition holds."""
    thread = threading.Thread(target=lambda: (until(condition), action()), daemon=True)
    thread.start()
    return thread


def sent(folder):
    return sorted(map(int, (folder / "sent").read_text().split())) if (folder / "sent").exists() else []


def test_a_busy_node_keeps_its_connection_and_the_link_is_not_shown_as_down(node):
    with Client(node[0]) as client:
        peer, texts = client._aio._session.peer, set()
        run = client.submit(Workflow([Step("s", "hold_gil", (3,))]))
        run.on_change(lambda run: texts.add(run.record.link_down))

        assert run.wait(PATIENCE_S)["s"] == "done"
        assert (texts, client._aio._session.peer) == ({""}, peer)


def test_a_busy_kernel_keeps_its_connection(node):
    with Relay(node[0]) as relay, Client(relay.url, token=node[1].read_text()) as client:
        ctypes.PyDLL(None).sleep(2)
        peer = client._aio._session.peer

        assert client.call("echo", 1) == 1
        assert not peer.closed


def test_a_message_that_takes_longer_than_the_silence_is_no_dead_link():
    with LocalCluster(1) as cluster, Relay(cluster.url) as relay, Client(relay.url, token=cluster.token) as client:
        peer = client._aio._session.peer
        relay.bytes_per_s = 40_000

        assert len(client.call("echo", "x" * 60_000)) == 60_000
        assert not peer.closed


def test_a_cell_shows_that_its_link_is_down_and_goes_on(cells: Cells, node, tmp_path):  # noqa: F811
    with Relay(node[0]) as relay:
        cells(f"%mpreg connect {relay.url} --token-file '{node[1]}'\nfolder = {str(tmp_path)!r}")
        cells("%%mpreg_workflow --detach -o run\nmails = [send(folder, n) for n in range(6)]")
        assert "ends with this kernel" in cells.said
        run = cells.names["run"]
        display = RunDisplay(run, "run", cells.names)
        until(lambda: len(sent(tmp_path)) == 2)

        relay.stall()
        until(lambda: "the link to the cluster is down" in display.view.state["headline"])
        relay.cut(stay=True)
        (tmp_path / "gate").touch()
        until(lambda: "is down since" in repr(run))
        relay.heal()

        assert run.wait(PATIENCE_S)["mails"] == sent(tmp_path) == list(range(6))
        until(lambda: "link" not in display.view.state["headline"])


@pytest.mark.parametrize(
    "work",
    [
        "%%mpreg_workflow\nmails = [send(folder, n) for n in range(6)]",
        "list(cluster.map('send', [folder] * 6, range(6)))",
        "cluster.call('send', folder, 0)",
    ],
    ids=["workflow", "map", "call"],
)
def test_an_interrupt_ends_the_wait_while_the_link_is_down(cells: Cells, node, tmp_path, work):  # noqa: F811
    with Relay(node[0]) as relay:
        cells(f"%mpreg connect {relay.url} --token-file '{node[1]}'\nfolder = {str(tmp_path)!r}")
        session = cells.names["cluster"]._aio._session
        when(lambda: sent(tmp_path), lambda: relay.cut(stay=True))
        when(lambda: session._link.text, lambda: os.kill(os.getpid(), signal.SIGINT))

        assert isinstance(cells._run(work).error_in_exec, KeyboardInterrupt)

        until(lambda: not session.is_busy)
        for record in cells.names["cluster"].runs.records:
            assert (str(record.status), {str(step.status) for step in record.steps.values()}) == (
                "cancelled",
                {"failed"},
            )
        relay.heal()
        until(lambda: session.is_connected and not session._given_up)
        (tmp_path / "gate").touch()
        assert cells("cluster.call('send', folder, 9)") == 9
        assert len(sent(tmp_path)) <= 3


def test_another_cluster_at_the_address_ends_the_run_at_once(node, tmp_path):
    with Relay(node[0]) as relay, Client(relay.url, token=node[1].read_text()) as client, LocalCluster(1) as other:
        run = client.submit(Workflow([Step("s", "send", (str(tmp_path), 0))]))
        until(lambda: sent(tmp_path))
        relay.target(other.url)
        relay.cut()

        with pytest.raises(ConnectionLostError, match="wrong or missing token"):
            run.wait(link.RELAY_REFUSED_S / 2)
        (tmp_path / "gate").touch()


def test_cells_that_begin_during_an_outage_wait_but_the_display_of_the_cluster_does_not(cells: Cells, node):  # noqa: F811
    with Relay(node[0]) as relay:
        cells(f"%mpreg connect {relay.url} --token-file '{node[1]}'\ndef double(x): return 2 * x")
        session = cells.names["cluster"]._aio._session
        for cell in [
            "%%mpreg_workflow\nx = echo(double(2))",
            "%%mpreg_workflow --detach -o run\nx = double(2)",
            "%%mpreg_parallel --always\nx = sum([double(n) for n in (1, 1)])",
            "x = sum(cluster.map(double, [1, 1]))",
            "x = cluster.submit(double, 2).result()",
        ]:
            cells("x = None")
            relay.cut(stay=True)
            until(lambda: not session.is_connected)
            assert "ConnectedCluster" in repr(cells.names["cluster"])
            healing = when(lambda: session._link.text, relay.heal)

            cells(cell)

            assert cells("x") == 4, cell
            healing.join()
            until(lambda: not session._link.text)
