"""`%mpreg connect`, with the cluster of another process."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import find_cluster, running_clusters
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.transport.auth import TokenFile
from mpreg_lab.types import ClusterId, Secret
from tests.node.mpreg.mpreg_node import MpregNode
from tests.node.mpreg.mpreg_server import MpregCluster
from tests.notebook.magics.test_magics import shell  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.slow

TOKEN = "the-secret-of-the-test"
OWNER = """
import sys
from statistics import median
from mpreg_lab import LocalCluster, Tls
def clean(text):
    return text.lower()
def predict(x):
    return 10 * x
def start(**options):
    global cluster
    cluster = LocalCluster({"a": [], "b": ["gpu"], "c": []}, name="theirs", **options)
    cluster.register(clean)
    cluster.register(median, resources="gpu")
    cluster.register(predict, resources="gpu")
    cluster.register(lambda x: "theirs", name="format")
    return cluster.url
for line in sys.stdin:
    print(eval(line), flush=True)
"""
Owner = Callable[[str], str]


@pytest.fixture(scope="module")
def owner() -> Iterator[Owner]:
    """Evaluates an expression in another program, and returns its text."""
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", OWNER], **pipes) as process:

        def ask(expression: str) -> str:
            print(expression, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        yield ask


class Cells:
    """Runs cells, and keeps all that the last one has shown."""

    def __init__(self, shell: InteractiveShell) -> None:  # noqa: F811
        self._shell = shell
        self.names = shell.user_ns
        self.said = ""

    def _run(self, cell: str) -> Any:
        with capture_output() as captured:
            done = self._shell.run_cell(cell, store_history=True)
        self.said = "\n".join([captured.stdout, captured.stderr, *(str(each.data) for each in captured.outputs)])
        return done

    def __call__(self, cell: str) -> Any:
        done = self._run(cell)
        done.raise_error()
        return done.result

    def error(self, cell: str) -> str:
        error = self._run(cell).error_in_exec
        assert error is not None, cell
        return str(error)


@pytest.fixture
def cells(shell: InteractiveShell) -> Cells:  # noqa: F811
    return Cells(shell)


def test_cells_call_both_kinds_of_function_and_replace_none(cells: Cells, owner: Owner):
    cells("%mpreg start 1 --as own")
    cells(f"%mpreg connect {owner('start()')}")
    cells("SUFFIX = '!'\ndef clean(text):\n    return text.strip() + SUFFIX\ndef double(x):\n    return 2 * x")

    cells(
        "%%mpreg_workflow --assign -o run\ntidy = clean(' Ab ')\nall_ = [double(n) for n in range(3)]\np = predict(4)"
    )
    assert [cells.names[name] for name in ("tidy", "all_", "p")] == ["Ab!", [0, 2, 4], 40]
    assert cells.names["run"].record.steps["p"].node == "b"

    cells("SUFFIX = '?'")
    assert cells("%%mpreg_workflow\nagain = clean(tidy)")["again"] == "Ab!?"
    assert cells("cluster.call('clean', ' X ')") == "X?"
    assert owner("cluster.call('clean', ' Ab '), clean('X'), 'double' in dir()") == "(' ab ', 'x', False)"
    assert find_cluster() is cells.names["cluster"]
    assert list(cells("%mpreg nodes").index) == ["a", "b", "c"]
    assert set(cells("%mpreg functions").index) == {"echo", "echos", "clean", "median", "predict", "format"}
    assert "ConnectedCluster 'connected', 3 nodes" in repr(cells("%mpreg view"))

    cells("%mpreg stop")
    assert "disconnected" in cells.said
    assert owner("cluster.call('predict', 1), len(cluster.nodes)") == "(10, 3)"
    assert [each.name for each in running_clusters()] == ["notebook"]
    assert "disconnected" in cells.error("cluster.call('echo', 1)")


def test_loops_run_on_the_connected_cluster(cells: Cells, owner: Owner):
    cells(f"%mpreg connect {owner('start(processes=True)')}")
    cells("import os, mpreg_lab, joblib\ndef where(n):\n    return n, os.getpid()")

    cells("a = mpreg_lab.parallel_map(where, range(4))")
    cells("%%mpreg_parallel --always\nb = [where(n) for n in range(4)]")
    cells("%%mpreg_workflow --assign\nc = []\nfor n in range(4):\n    c.append(where(n))")
    cells("d = joblib.Parallel(2, backend='mpreg')(joblib.delayed(where)(n) for n in range(4))")
    cells("%%mpreg_workflow --assign --threads\nhere = where(0)")

    for name in "abcd":
        numbers, processes = zip(*cells.names[name], strict=True)
        assert numbers == (0, 1, 2, 3), name
        assert os.getpid() not in processes, name
    assert cells.names["here"] == (0, os.getpid())
    assert [each.name for each in running_clusters()] == ["connected"]


def test_registered_functions_keep_their_resources_and_stay_private(cells: Cells, owner: Owner):
    cells(f"%mpreg connect {owner('start()')}")

    cells("%%mpreg_functions -r gpu\ndef clean(text):\n    return text.upper()")
    assert "clean(text) on b" in cells.said
    run = cells("%%mpreg_workflow\nloud = [clean(text) for text in 'abcdef']")

    assert run["loud"] == list("ABCDEF")
    assert set(run.frame()["node"]) == {"b"}
    assert owner("cluster.call('clean', 'Ab')") == "ab"
    assert "gpu" in cells.error("%%mpreg_functions -r tpu\ndef other(): pass")
    cells("%mpreg unregister clean")
    assert "elsewhere" in cells.error("%mpreg unregister clean")


def test_a_name_that_the_notebook_has_not_written_can_mean_the_function_of_the_cluster(cells: Cells, owner: Owner):
    cells(f"%mpreg connect {owner('start()')}")
    cells("from statistics import median\nfrom math import sqrt as predict")
    cells("def clean(text):\n    return cluster.call('clean', text)")

    run = cells("%%mpreg_workflow\nm = [median([n]) for n in range(6)]\nr = predict(9)\nc = clean('Ab')\ns = sum([1])")
    assert (run["r"], run["c"], run["s"]) == (3.0, "ab", 1)
    assert {run.record.steps[f"m[{n}]"].node for n in range(6)} == {"b"}

    with pytest.warns(Warning, match="'format'.*differs from Python's"):
        assert cells.names["cluster"].call("format", 1) == "theirs"


def test_the_nodes_of_the_owner_import_a_module_of_the_user_and_must_have_its_version(
    cells: Cells, owner: Owner, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    (tmp_path / "connect_helpers.py").write_text("def inner(x):\n    return x + 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    cells(f"%mpreg connect {owner('start()')}")
    owner(f"sys.path.append({str(tmp_path)!r})")
    cells("import connect_helpers\ndef outer(x):\n    return connect_helpers.inner(x)")
    try:
        assert [cells.names["cluster"].call("outer", n) for n in (1, 2)] == [2, 3]
        cells("connect_helpers.inner = lambda x: x + 2")
        assert "connect_helpers.inner differs" in cells.error("cluster.call('outer', 1)")
    finally:
        del sys.modules["connect_helpers"]


def test_after_the_entry_node_has_died_cells_use_the_others(cells: Cells, owner: Owner):
    cells(f"%mpreg connect {owner('start()')}")
    cluster = cells.names["cluster"]
    cells("%%mpreg_workflow -o first\nrows = echo([1, 2]) | node('a')")

    owner("cluster.kill('a')")
    until(lambda: not cluster._aio._session.is_connected)
    assert cells("%%mpreg_workflow\nmore = predict(rows)")["more"] == [1, 2] * 10
    until(lambda: cluster.status().states == {"a": "dead", "b": "up", "c": "up"})

    owner("cluster.restart('a')")
    until(lambda: cluster.status().state("a") == "up")


def test_commands_that_need_the_owner_say_so(cells: Cells, owner: Owner):
    cells(f"%mpreg connect {owner('start()')}")
    lines = "kill a", "restart a", "pause a", "resume a", "stop-node a", "log a", "scale 2", "add d", "runs --all"

    for line in (*lines, "faults", "faults slow a 0.1", "unregister predict"):
        assert "started elsewhere" in cells.error(f"%mpreg {line}"), line
    assert owner("len(cluster.nodes), cluster.faults.log") in ("(3, ())", "(3, [])")


def test_a_token_comes_from_outside_of_the_cell_and_is_never_shown(
    cells: Cells, owner: Owner, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    url = owner(f"start(token={TOKEN!r})")
    owner("cluster._token_file.remove()")  # As for another user.
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text(TOKEN)
    monkeypatch.delenv("MPREG_TOKEN", raising=False)
    cells("%xmode Verbose")

    assert "requires a token" in cells.error(f"%mpreg connect {url}")
    monkeypatch.setenv("MPREG_TOKEN", f"{TOKEN}-wrong")
    assert "rejects the token from MPREG_TOKEN" in cells.error(f"%mpreg connect {url}")
    assert TOKEN not in cells.said
    in_line = f"--token {TOKEN}", f"--token={TOKEN}", TOKEN, f"{TOKEN}, x", f"--token-file {TOKEN}"
    for words in (
        *(f"{url} {each}" for each in in_line),
        TOKEN,
        f"{url}?token={TOKEN}",
        url.replace("//", f"//{TOKEN}@"),
    ):
        assert TOKEN not in cells.error(f"%mpreg connect {words}") + cells.said, words
    assert running_clusters() == ()

    monkeypatch.setattr("getpass.getpass", lambda prompt: f" {TOKEN}\n")
    for option in (f"--token-file '{file}'", "--ask-token", ""):
        if not option:
            monkeypatch.setenv("MPREG_TOKEN", TOKEN)
        cells(f"%mpreg connect {url} {option}")
        assert TOKEN not in cells.said
        assert cells("cluster.call('predict', 1)") == 10
    cells("cluster.token, vars(cluster), vars(cluster._aio._address), cluster.view(), cluster.status()")
    assert TOKEN not in cells.said + repr(cells.names["_"])
    assert len(running_clusters()) == 1


def test_the_token_of_the_environment_and_that_of_a_file_are_both_tried(cells: Cells, owner: Owner, monkeypatch):
    url = owner(f"start(token={TOKEN!r})")
    monkeypatch.setenv("MPREG_TOKEN", "that-of-another-cluster")
    cells(f"%mpreg connect {url}")
    assert cells("cluster.has_token")

    owner("cluster._token_file.remove()")
    left = TokenFile(ClusterId("killed"), Secret("that-of-a-killed-node"))
    left.write([url])
    try:
        assert "rejects the token from MPREG_TOKEN" in cells.error(f"%mpreg connect {url}")
        monkeypatch.setenv("MPREG_TOKEN", TOKEN)
        cells(f"%mpreg connect {url}")
    finally:
        left.remove()

    assert cells("cluster.has_token, cluster.call('predict', 1)") == (True, 10)


def test_a_dask_scheduler_takes_the_place_of_another_connection(cells: Cells, owner: Owner):
    from tests.cluster.dask_clusters import dask_cluster

    with dask_cluster(1) as dask:
        cells(f"%mpreg connect {owner('start()')}")
        first = cells("cluster")
        assert "takes no --ask-token" in cells.error(f"%mpreg connect {dask.scheduler_address} --ask-token")
        cells(f"%mpreg connect {dask.scheduler_address}")
        second = cells("cluster")
        cells(f"%mpreg connect {dask.scheduler_address}")
        cells.error("%mpreg connect tcp://127.0.0.1:no-port")
        cells("def double(x):\n    return 2 * x")

        run = cells("%%mpreg_workflow\nall_ = [double(n) for n in range(3)]")

        assert run["all_"] == [0, 2, 4]
        assert [type(each).__name__ for each in running_clusters()] == ["DaskCluster"]
        assert (first.running, second.running) == (False, False)
        cells("%mpreg stop")
        assert "disconnected" in cells.said
        assert len(dask.scheduler.workers) == 1


def test_without_a_token_only_the_functions_of_the_cluster_run(cells: Cells, owner: Owner):
    url = owner("start(token=None)")
    owner("cluster._token_file.remove()")

    cells(f"%mpreg connect {url}")
    assert "Without a token" in cells.said
    cells("def double(x):\n    return 2 * x")

    assert cells("%%mpreg_workflow\np = predict(2)")["p"] == 20
    assert "--ask-token" in cells.error("%%mpreg_workflow\nd = double(2)")


def test_a_wrong_address_keeps_the_earlier_connection(cells: Cells, owner: Owner):
    cells(f"%mpreg connect {owner('start()')}")

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        port = unused.getsockname()[1]
        assert "nothing listens there" in cells.error(f"%mpreg connect ws://127.0.0.1:{port}")
        for address in (port, f"http://127.0.0.1:{port}", "ws://127.0.0.1"):
            assert "ws://HOST:PORT" in cells.error(f"%mpreg connect {address}"), address

    assert cells("%%mpreg_workflow\np = predict(2)")["p"] == 20


def test_mpreg_servers_run_their_functions_and_the_notebook_its_own(cells: Cells):
    with MpregCluster() as theirs:
        server = theirs.start({"triple": lambda x: 3 * x, "clean": str.lower}, ["cpu"])
        cells(f"%mpreg connect {server.url}")
        cells("def clean(text):\n    return text.strip()")

        run = cells("%%mpreg_workflow\nt = triple(' A')\nc = clean(t)")

        assert run["c"] == "A A A"
        assert [run.record.steps[name].node for name in "tc"] == [server.url, "notebook"]
        assert set(cells("%mpreg nodes").index) == {server.url, "notebook"}
        assert "2 nodes: 2 up" in repr(cells("%mpreg view"))
        assert [each.name for each in running_clusters()] == ["connected"]
        cells("%mpreg stop")
        until(lambda: not server.connections)
        assert server.alive


def test_mpreg_servers_of_2025_need_the_id_of_their_cluster(cells: Cells):
    loop = LoopThread("mpreg-server")
    node = MpregNode("c1", {"triple": lambda x: 3 * x})
    loop.call(node.listen(0))

    async def greet_back() -> None:
        hello = await node.heard(lambda frame: frame.get("server", {}).get("what") == "HELLO")
        await node.hello(hello["server"]["advertised_urls"][0], ["triple"], [])

    try:
        assert "--cluster-id" in cells.error(f"%mpreg connect {node.url}")
        greeted = loop.spawn(greet_back())
        cells(f"%mpreg connect {node.url} --cluster-id c1")
        greeted.result()

        assert cells("%%mpreg_workflow\nt = triple(2)")["t"] == 6
    finally:
        loop.call(node.die())
        loop.stop()


def test_a_client_warns_only_if_the_function_of_the_cluster_differs(cells: Cells, owner: Owner):
    cells(f"from statistics import median\nfrom mpreg_lab import Client\nclient = Client({owner('start()')!r})")
    cell = "%%mpreg_workflow -c client\ntidy = clean(' Ab ')\nm = median([1])\np = predict(1)"
    try:
        cells("def clean(text):\n    return text.lower()  # as there")
        cells(cell)
        assert "differ" not in cells.said

        cells("def clean(text):\n    return text.strip()")
        assert cells(cell)["tidy"] == " ab "
        assert cells.said.count("differs") == 1
        assert "'clean'" in cells.said
        assert "%mpreg connect" in cells.said
    finally:
        cells("client.close()")


def test_a_load_test_uses_the_connected_cluster(cells: Cells, owner: Owner):
    cells(f"%mpreg connect {owner('start()')}")
    cells("def double(x):\n    return 2 * x")

    cells("%%mpreg_load --callers 2 --seconds 0.5 -o load\nd = double(1)\np = predict(d)")

    frame = cells.names["load"].frame()
    assert frame["calls"].sum() > 0
    assert frame["errors"].sum() == 0


def test_a_client_of_the_own_processes_warns_of_a_method_only_after_its_object_has_changed(cells: Cells):
    cells("%mpreg start 1 --processes\nfrom mpreg_lab import Client\nclient = Client(cluster.url)")
    cells("class Model:\n    k = 2\n    def score(self, x): return self.k * x\nmodel = Model()")
    cells("score = model.score\ncluster.register(model.score)")
    cell = "%%mpreg_workflow -c client\nfound = score(1)"
    try:
        assert cells(cell)["found"] == 2
        assert "differ" not in cells.said

        cells("model.k = 3")
        assert cells(cell)["found"] == 2
        assert "may differ" in cells.said
    finally:
        cells("client.close()")


def test_a_cluster_with_its_own_certificate_needs_the_option_that_the_error_names(cells: Cells, owner: Owner, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(ca := tmp_path / "ca.pem")
    authority.issue_cert("localhost", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own := tmp_path / "own")
    url = owner(f"start(tls=Tls(cert={str(own)!r}, key={str(own)!r}, ca={str(ca)!r}))")

    assert cells.error(f"%mpreg connect {url}").endswith("--ca ca.pem")
    cells(f"%mpreg connect {url} --ca {ca}")

    assert cells("%%mpreg_workflow\np = predict(2)")["p"] == 20
