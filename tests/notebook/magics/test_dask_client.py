"""The user's own client of Dask: `-c client`, its collections in steps, and addresses that are not its scheduler."""

import threading
from functools import partialmethod
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import dask
import distributed
import pytest
from tornado.tcpserver import TCPServer

from mpreg_lab import DaskCluster, running_clusters
from mpreg_lab.errors import ConnectError
from tests.cluster.dask_clusters import dask_cluster
from tests.notebook.magics.test_connect import Cells, cells  # noqa: F401
from tests.notebook.magics.test_magics import shell  # noqa: F401
from tests.support.waiting import until

pytestmark = [
    pytest.mark.dask,
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:worker .* has no nanny", "ignore:step .* needs its Dask worker"),
]

NODE = """
def node(n):
    try:
        return mpreg_lab.current_step().node
    except mpreg_lab.MpregError:
        return "notebook"
"""
COLLECTIONS = """
import dask, dask.array as da, dask.bag as db, dask.dataframe as dd, pandas as pd
rows = pd.DataFrame({"x": [1, 2, 3, 4]})
rows.to_csv(path, index=False)
table = dd.from_pandas(rows, npartitions=2)
persisted = table.persist()

def doubled(table):
    return table.assign(y=2 * table.x)

def kept(table):
    return doubled(table).persist()

def total(table):
    return int(table.y.sum().compute())

@dask.delayed
def square(n):
    return n * n
"""
WITH_COLLECTIONS = {
    "read = dd.read_csv(path)\nmore = doubled(read)\nout = total(more)": 20,
    "whole = table.x.sum()\nout = whole.compute()": 10,
    "ones = da.ones(4, chunks=2)\nout = ones.sum()": 4,
    "bag = db.range(4, npartitions=2)\nout = bag.sum()": 6,
    "nine = square(3)\nout = square(nine)": 81,
    "more = doubled(persisted)\nout = total(more)": 20,
    "more = kept(table)\nout = more.y.sum()": 20,
}


@pytest.fixture
def client(cells: Cells, tmp_path, request):  # noqa: F811
    with dask_cluster(1, **getattr(request, "param", {})) as workers, distributed.Client(workers) as client:
        cells.names.update(client=client, path=str(tmp_path / "rows.csv"))
        cells("%mpreg config view none\nimport mpreg_lab")
        cells(NODE)
        yield client
        cells("%mpreg stop --all")


def test_each_magic_takes_a_client_and_leaves_it_as_it_was(cells: Cells, client):  # noqa: F811
    settings = dict(dask.config.config)
    future = client.submit(abs, -3)

    cells("%%mpreg_workflow -c client -o run\nfirst = node(0)")
    cells("%%mpreg_parallel --always -c client\nothers = [node(n) for n in range(3)]")
    cells("%%mpreg_load -c client --requests 3 -o load\nnode(0)")
    cells("%%mpreg_functions -c client\ndef tidy(text):\n    return text.strip()")

    assert (cells.names["first"], cells.names["others"]) == ("0", ["0"] * 3)
    assert list(cells("%mpreg nodes client").index) == ["0"]
    assert "tidy" in cells("%mpreg functions client").index
    assert [each.name for each in running_clusters()] == ["client"]
    assert cells("%%mpreg_workflow\nhere = node(0)\nhere") == "notebook"
    cells("%mpreg stop client")
    assert "disconnected" in cells.said
    assert (distributed.default_client(), future.result(), client.submit(abs, -4).result()) == (client, 3, 4)
    assert dask.config.config == settings


def test_the_connection_ends_with_the_client(cells: Cells, client):  # noqa: F811
    cells("%mpreg nodes client")

    cells("client.close()")

    assert running_clusters() == ()
    assert "client is closed" in cells.error("%%mpreg_workflow -c client\nfirst = node(0)")


@pytest.mark.parametrize(
    ("client", "start"),
    [
        ({"processes": True}, "cluster = client"),
        ({"protocol": "inproc://", "host": None, "worker_dashboard_address": "127.0.0.1:0"}, "cluster = client"),
        pytest.param({}, "%mpreg start 1 --processes", marks=pytest.mark.weekly),
    ],
    indirect=["client"],
    ids=["processes of Dask", "threads of Dask", "local node"],
)
def test_collections_are_arguments_and_results(cells: Cells, client, start):  # noqa: F811
    cells(COLLECTIONS + start)

    for cell, expected in WITH_COLLECTIONS.items():
        cells(f"%%mpreg_workflow -c cluster\n{cell}")
        assert "notebook" not in cells.said, cell
        assert dask.compute(cells.names["out"]) == (expected,), cell

    cells("%%mpreg_workflow -c cluster\nmore = doubled(persisted)")
    [part, _] = distributed.futures_of(cells.names["more"])
    assert part.client is client  # It keeps the data on the cluster, also without `persisted`.


def test_reads_inside_a_call_are_steps_if_the_workers_have_our_files(cells: Cells, client):  # noqa: F811
    cells("import pathlib, time\npathlib.Path(path).touch()")
    cells("def size(path):\n    time.sleep(0.01)\n    return len(pathlib.Path(path).read_text())")
    cells("def both(one, other):\n    return one + other")

    for cell in ("out = sum([size(path) for _ in range(2)])", "out = both(size(path), size(path))"):
        cells(f"%%mpreg_workflow -c client -o run\n{cell}")
        assert (cells.names["out"], len(cells.names["run"].record.steps)) == (0, 3), cell


def test_a_scheduler_can_listen_on_a_websocket(cells: Cells, monkeypatch):  # noqa: F811
    # With this protocol, Dask ignores the host and listens on all interfaces.
    monkeypatch.setattr(TCPServer, "listen", partialmethod(TCPServer.listen, address="127.0.0.1"))
    with dask_cluster(1, protocol="ws://") as workers:
        cells(f"%mpreg connect {workers.scheduler_address}")
        assert cells("cluster.submit(abs, -2).result()") == 2
        cells("%mpreg stop")
        assert workers.scheduler_address.startswith("ws://127.0.0.1:")
        # Dask raises TypeError if a websocket closes within a message. So let the removal of the worker arrive first.
        workers.scale(0)
        until(lambda: not workers.scheduler_info["workers"])


def test_the_address_of_a_worker_leads_to_its_scheduler():
    with dask_cluster(1) as workers, pytest.raises(ConnectError, match=f"worker.*{workers.scheduler_address}"):
        DaskCluster(workers.workers[0].address)


def test_the_port_of_a_web_server_is_refused():
    with ThreadingHTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            with pytest.raises(ConnectError, match=r"is no Dask scheduler.*dashboard"):
                DaskCluster(f"tcp://127.0.0.1:{server.server_port}")
        finally:
            server.shutdown()


def test_connect_names_the_options_that_it_does_not_take(cells: Cells):  # noqa: F811
    message = cells.error("%mpreg connect no-address --store runs --cache")

    assert "takes no --store and no --cache" in message
    assert "token" not in message
