"""A library that steps use gets one warning if a node elsewhere has another version of it."""

import importlib
import sys
import warnings

import numpy as np
import pytest

from mpreg_lab import Client, LocalCluster, Step, Workflow
from mpreg_lab.values.inspection.distributions import requirements_for, version_of
from tests.cluster.remote.terminal import terminal_node
from tests.notebook.magics.test_connect import Cells, cells, shell  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.slow

WARNING = "node 'far' has meters 1.9, and the notebook has 2.0. Install one version on both"


def install(folder, version):
    site = folder / version / "site-packages"
    (info := site / f"meters-{version}.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: meters\nVersion: {version}\n")
    (site / "meters.py").write_text("class Length:\n    pass\ndef one():\n    return 1\n")
    return site


@pytest.fixture(scope="module")
def older(tmp_path_factory):
    return install(tmp_path_factory.mktemp("there"), "1.9")


@pytest.fixture(scope="module")
def meters(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(install(tmp_path_factory.mktemp("here"), "2.0"))
        yield importlib.import_module("meters")
    del sys.modules["meters"]
    version_of.cache_clear()
    requirements_for.cache_clear()


@pytest.fixture(scope="module")
def url(older, tmp_path_factory):
    with terminal_node(tmp_path_factory.mktemp("node"), "--name", "far", path=[older]) as url:
        yield url


@pytest.fixture
def heard():
    with warnings.catch_warnings(record=True) as found:
        warnings.simplefilter("always")
        yield lambda: [str(each.message) for each in found if "Install one version on both" in str(each.message)]


def test_each_way_to_submit_warns_once(url, meters, heard):
    def imports(_):
        import meters

        return meters.one()

    ways = {
        "argument": lambda client: client.call("echo", meters.Length()),
        "inside a list": lambda client: client.run(Workflow([Step("s", "echo", ([{"a": meters.Length()}],))])),
        "not awaited": lambda client: client.submit(Workflow([Step("s", "echo", (meters.Length(),))])).wait(),
        "variable": lambda client: client.submit(lambda: meters.one()).result(),
        "import": lambda client: list(client.map(imports, range(3))),
        "items": lambda client: list(client.map("echo", [meters.Length() for _ in range(300)])),
    }
    for count, (name, way) in enumerate(ways.items()):
        with Client(url) as client:
            client.submit(np.sum, np.ones(2)).result()  # Both have the same NumPy.
            assert heard() == [WARNING] * count, name
            way(client)
            way(client)
            until(lambda: len(heard()) > count)  # noqa: B023
        assert heard() == [WARNING] * (count + 1), name


def test_a_cell_warns_when_its_function_first_uses_the_library(cells: Cells, url, meters, heard):  # noqa: F811
    cells(f"import meters\n%mpreg connect {url}\ndef plain():\n    return 1\ndef measure():\n    return meters.one()")
    cells("%%mpreg_workflow\np = plain()")
    assert heard() == []

    for _ in range(2):
        assert cells("%%mpreg_workflow\nm = measure()")["m"] == 1

    assert heard() == [WARNING]


def test_a_node_that_joins_later_is_compared_too(older, meters, heard, tmp_path):
    with LocalCluster(1) as cluster, Client(cluster.url) as guest:
        for each in (cluster, guest):
            each.call("echo", meters.Length())
        with terminal_node(tmp_path, "--join", cluster.url, "--name", "far", path=[older]):
            until(lambda: len(guest._aio._address.nodes) == 2)
            assert heard() == []

            for each in (cluster, guest, cluster, guest):
                each.call("echo", meters.Length())

    assert heard() == [WARNING, WARNING]
