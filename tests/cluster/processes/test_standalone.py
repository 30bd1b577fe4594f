"""`mpreg-lab node` and `mpreg-lab status`, as used in a terminal. The tests use real processes."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from mpreg_lab import Client, LocalCluster, Step, Workflow, current_step
from mpreg_lab.cli import UsageError, load_offered, main
from mpreg_lab.cluster.base_cluster import status_text
from mpreg_lab.cluster.standalone import StandaloneNode, read_token, run_node, write_token
from mpreg_lab.errors import ClusterSpecError, ConnectError, MpregError, RoutingError
from mpreg_lab.protocol.messages import Described, FunctionInfo, Member
from mpreg_lab.support.remarks import noting_doubts
from mpreg_lab.system.permissions import others_can_use
from mpreg_lab.transport import websocket
from mpreg_lab.types import ClusterId, FunctionName, NodeName, Resource, Secret
from tests.support.platforms import open_to_all
from tests.support.ports import free_port

ROOT = Path(__file__).parents[3]
FUNCTIONS = """
def double(x):
    return 2 * x

def anywhere():
    return "here"

def _private():
    pass

FUNCTIONS = {"gpu": [double], "": [anywhere]}
"""
WINDOWS = sys.platform == "win32"
UNTIL_FILE = """
import pathlib, signal, sys, threading, time
from mpreg_lab.cli import main

def wait():
    while not (files := list(pathlib.Path().glob("SIG*"))):
        time.sleep(0.02)
    signal.raise_signal(signal.Signals[files[0].name])

threading.Thread(target=wait, daemon=True).start()
sys.exit(main())
"""
"""Windows can only send Ctrl-C to all processes of a console, so this command raises a signal that a file names."""


def send(number: signal.Signals, process: subprocess.Popen[str], folder: Path) -> None:
    if WINDOWS:
        (folder / number.name).touch()
    else:
        process.send_signal(number)


@contextmanager
def node(folder: Path, *words: str, **environment: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Start `mpreg-lab node` in a separate process, and yield the process with its first line of output."""
    process = subprocess.Popen(
        [sys.executable, *(("-c", UNTIL_FILE) if WINDOWS else ("-m", "mpreg_lab")), "node", *words],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(ROOT)} | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    with process:
        try:
            assert process.stdout is not None
            yield process, process.stdout.readline()
        finally:
            process.kill()


def url_in(line: str) -> str:
    found = re.search(r"ws://[\d.]+:\d+", line)
    assert found, line
    return found[0]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "offers.py").write_text(FUNCTIONS)
    return tmp_path


def test_a_node_joins_a_cluster_from_another_terminal_and_leaves_on_ctrl_c(folder):
    with LocalCluster({"first": [], "second": []}) as cluster:
        words = ("--join", cluster.url, "--resources", "gpu", "--functions", "offers", "--name", "guest")
        with node(folder, *words) as (process, line):
            assert re.fullmatch(
                r"node 'guest' is in cluster 'cluster-.*' of 3 nodes at ws://127.0.0.1:\d+\. Ctrl-C leaves\n", line
            )
            assert cluster.call("double", 21) == 42
            assert cluster.nodes["guest"].resources == ("gpu",)

            send(signal.SIGINT, process, folder)

            assert process.wait() == 0
            assert process.stderr is not None
            assert process.stderr.read() == ""
        assert list(cluster.nodes) == ["first", "second"]


@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_node_that_has_joined_says_that_it_lacks_the_functions_of_the_program(folder, processes):
    def own():
        return current_step().node

    with LocalCluster({"first": []}, processes=processes) as cluster:
        words = ("--join", cluster.url, "--resources", "gpu", "--functions", "offers", "--name", "guest")
        with node(folder, *words) as (process, _):
            assert re.match(r"It offers double, anywhere\. .*DaskCluster", process.stdout.readline())
            cluster.register(own)

            doubts = []
            with (
                pytest.warns(RuntimeWarning, match=r"own\(\) does not run on node 'guest'.*DaskCluster") as caught,
                noting_doubts(doubts),
            ):
                assert [cluster.call("own") for _ in range(3)] == ["first"] * 3

            assert len(caught) == 1
            assert doubts == []  # The results are right, so the header of a cell stays green.
            for place in ({"node": "guest"}, {"resources": {"gpu"}}):
                with pytest.raises(RoutingError, match=r"--functions.*DaskCluster"):
                    cluster.run(Workflow([Step("s", "own", **place)]))
            for place in ({"nodes": "guest"}, {"resources": "gpu"}):
                with pytest.raises(MpregError, match=r"'guest'.*DaskCluster"):
                    cluster.register(own, **place)


async def test_a_node_that_the_cluster_cannot_reach_does_not_join(monkeypatch):
    async def join(url: str) -> None:
        await run_node(StandaloneNode(url, 1, "guest", join=cluster.url, token=cluster.token), print, asyncio.Event())

    async with await LocalCluster.launch_async(1) as cluster:
        # It listens, but announces another port, as behind a tunnel.
        with socket.socket() as closed, monkeypatch.context() as patch:
            closed.bind(("127.0.0.1", 0))
            patch.setattr(websocket, "url_of", lambda *_: f"ws://127.0.0.1:{closed.getsockname()[1]}")
            with pytest.raises(ConnectError, match=r"'guest' would get no steps.*cannot connect.*--host"):
                await join("ws://127.0.0.1:0")
        monkeypatch.setattr(websocket.WebSocketConnection, "is_local", False)
        with pytest.raises(ConnectError, match=r"another machine.*--host.*--cert.*DaskCluster"):
            await join("ws://127.0.0.1:0")

        assert list(await cluster.nodes_async()) == ["node-1"]


@pytest.mark.weekly
@pytest.mark.slow
def test_a_node_that_holds_its_interpreter_lock_is_not_lost(folder):
    (folder / "busy.py").write_text(
        "import sys, time\n"
        "def work():\n"
        "    sys.setswitchinterval(100)  # like a long C function\n"
        "    end_s = time.monotonic() + 5\n"
        "    while time.monotonic() < end_s: pass\n"
        "    sys.setswitchinterval(0.005)\n"
        "    return 'worked'\n"
    )
    with (
        LocalCluster({"first": [], "second": []}) as cluster,
        node(folder, "--join", cluster.url, "--functions", "busy", "--name", "guest") as (_, line),
    ):
        assert "of 3 nodes" in line
        assert cluster.run(Workflow([Step("s", "work")])).results == {"s": "worked"}


def test_the_first_node_prints_its_address_and_the_location_of_its_token(folder):
    with node(folder, "--functions", "offers:anywhere", "--name", "alone") as (process, line):
        path = Path(re.search(r"at ws://127.0.0.1:\d+\. .* Token file: (\S+)$", line)[1])  # type: ignore[index]

        assert not others_can_use(path)
        with Client(url_in(line), token=read_token(path)) as client:
            assert client.call("anywhere") == "here"
            assert [member.name for member in client.members()] == ["alone"]
        send(signal.SIGTERM, process, folder)

        assert process.wait() == 0
        assert not path.exists()


def test_a_token_file_is_created_and_then_used_by_other_nodes(folder):
    with node(folder, "--token-file", "secret", "--name", "one") as (_, line):
        assert "Token file: secret" in line
        with node(folder, "--join", url_in(line), "--token-file", "secret", "--name", "two", HOME="/") as (_, joined):
            assert "of 2 nodes" in joined


def test_a_node_waits_for_the_address_that_it_joins_and_prints_one_message(folder):
    port = free_port()
    words = ("--join", f"ws://127.0.0.1:{port}", "--functions", "offers:anywhere", "--name", "early")
    with node(folder, *words) as (early, line):
        assert line == (
            f"cannot connect to ws://127.0.0.1:{port}: nothing listens there. Waiting for the node; Ctrl-C stops\n"
        )
        with node(folder, "--port", str(port), "--name", "seed"):
            assert early.stdout is not None
            assert re.match(r"node 'early' is in cluster 'seed-.*' of 2 nodes at ", early.stdout.readline())
            with Client(f"ws://127.0.0.1:{port}") as client:
                assert client.call("anywhere") == "here"


def test_ctrl_c_stops_waiting_for_the_address(folder):
    with node(folder, "--join", f"ws://127.0.0.1:{free_port()}") as (process, _):
        send(signal.SIGINT, process, folder)

        assert process.wait() == 0
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.read() + process.stderr.read() == ""


def test_a_node_whose_token_is_rejected_does_not_wait(folder, monkeypatch, capsys):
    with LocalCluster(1) as cluster:
        monkeypatch.setenv("MPREG_TOKEN", "wrong")
        code = main(["node", "--join", cluster.url])

    assert code == 1
    assert capsys.readouterr().err.endswith("wrong or missing token\n")


def test_status_lists_nodes_resources_functions_and_slots(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    with LocalCluster({"ingest": ["csv-parser"], "train": ["big-memory", "gpu"]}, name="shown", slots=3) as cluster:
        cluster.register(len, name="measure", resources=["gpu"])

        code = main(["status", cluster.url])

    lines = capsys.readouterr().out.splitlines()
    assert code == 0
    assert re.fullmatch(r"cluster shown-\w+: 2 nodes", lines[0])
    assert [line.split() for line in lines[1:]] == [
        ["node", "slots", "resources", "functions"],
        ["ingest", "3", "csv-parser", "-"],
        ["train", "3", "big-memory,", "gpu", "measure"],
    ]


def test_status_fits_into_80_columns_with_long_names():
    functions = tuple(FunctionInfo(FunctionName(f"a_function_with_a_long_name_{i}")) for i in range(9))
    resources = tuple(Resource("resource" * 9) for _ in range(3))
    members = (Member(NodeName("n" * 60), "", resources, functions, 16), Member(NodeName("b")))

    text = status_text(Described("1", ClusterId("c" * 200), NodeName("b"), members), 80)

    assert max(map(len, text.splitlines())) <= 80
    assert "a_function_with_a_long_name_8" in text


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (
            ["node", "--slots", "0"],
            "argument --slots: '0' is not a positive number of slots. mpreg-lab node --help lists",
        ),
        (["node", "--functions", "missing"], "cannot load functions from 'missing': No module named 'missing'"),
        (["node", "--functions", "offers:none"], "'offers:none' offers no functions: none must be a function, a list"),
        (["node", "--join", "127.0.0.1:1"], "cannot reach '127.0.0.1:1': the address must start with"),
        (["node", "--join", "ws://127.0.0.1:1", "--token-file", "none"], "cannot read a token from none: "),
        (["node", "--host", "0.0.0.0"], "cannot listen on 0.0.0.0, which other machines can reach, without TLS"),
        (["node", "--port", "99999"], "invalid address"),
        (["status"], "the following arguments are required: URL. mpreg-lab status --help lists the options"),
        (["status", "ws://127.0.0.1:1"], "cannot connect to ws://127.0.0.1:1: nothing listens there"),
        (["status", "ws://127.0.0.1:1", "--token-file", "open"], "other users can read the token in open. Restrict"),
    ],
)
def test_invalid_arguments_print_one_line_and_exit_with_an_error(words, message, folder, monkeypatch, capsys):
    monkeypatch.chdir(folder)
    monkeypatch.syspath_prepend(folder)
    (folder / "open").write_text("token")
    open_to_all(folder / "open")

    code = main(words)

    shown = capsys.readouterr().err
    assert code != 0
    assert shown.startswith(f"mpreg-lab: {message}")
    assert shown.count("\n") == 1


def test_two_nodes_of_one_name_are_rejected(capsys):
    with LocalCluster({"first": []}) as cluster:
        code = main(["node", "--join", cluster.url, "--name", "first"])

    assert code == 1
    assert "the cluster already has a node 'first'. Choose another --name" in capsys.readouterr().err


def test_functions_can_be_a_module_an_object_a_list_a_mapping_or_a_file(folder, monkeypatch):
    monkeypatch.chdir(folder)
    monkeypatch.syspath_prepend(folder)
    (folder / "bare.py").write_text("def one():\n    pass\n\ndef _two():\n    pass\n\nBOTH = [one, _two]\n")

    def names(name: str) -> list[tuple[str, str]]:
        return [(function.__name__, r) for r, group in load_offered(name).functions.items() for function in group]

    assert names("offers") == [("double", "gpu"), ("anywhere", "")]
    assert names("offers:double") == [("double", "")]
    assert names("bare.py") == [("one", "")]
    assert names("bare.py:BOTH") == [("one", ""), ("_two", "")]
    with pytest.raises(UsageError, match="mapping from resources to functions, not 'bare'"):
        load_offered("bare:__name__")


def test_a_token_file_is_never_overwritten_and_not_used_if_others_can_read_it(tmp_path):
    path = tmp_path / "token"
    write_token(path, Secret("abc"))

    assert read_token(path) == "abc"
    assert not others_can_use(path)
    with pytest.raises(ClusterSpecError, match="File exists"):
        write_token(path, Secret("other"))
    path.write_text("")
    with pytest.raises(ClusterSpecError, match="is empty"):
        read_token(path)
    open_to_all(path) if WINDOWS else path.chmod(0o640)
    with pytest.raises(ClusterSpecError, match="icacls" if WINDOWS else f"chmod 600 {path}"):
        read_token(path)
