"""Nodes that another program has started import the user's modules. Work runs there only if these are equal."""

import importlib
import itertools
import sys

import pytest

from mpreg_lab import Client, LocalCluster
from mpreg_lab.errors import UnserialisableArgumentError
from tests.cluster.remote.terminal import terminal_node
from tests.notebook.magics.test_connect import Cells, cells, shell  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.slow

_numbers = itertools.count()

SHOP = """
import dataclasses, enum, functools, logging, os, re, sqlite3, threading, time
from pathlib import Path
import numpy
RATE, LIMITS, PLUGINS, CHOSEN = 2, {"most": 100}, {}, None
HERE, TEXT = Path(__file__).parent / "data", os.path.join(os.path.dirname(__file__), "rates.txt")
DEVICE = "cuda:0" if "there" in Path(__file__).parent.name else "cpu"
log, lock, WORD, COLOURS = logging.getLogger(__name__), threading.Lock(), re.compile("a+"), {"red", "green", "blue"}
db = sqlite3.connect(":memory:", check_same_thread=False)
_model, _weights, _seen = None, None, {}
PATHS, WORDS, STARTED, LIMIT = {"raw": HERE / "raw"}, list(COLOURS), time.time(), None
SCALE, ROOT = 1, "/nowhere"
if not os.path.exists(ROOT): ROOT = str(HERE)
TABLE, SIZES = numpy.ones(2), enum.Enum("SIZES", ["[0, 10)", "[10, 20)"], module=__name__)
def load(): _seen.clear()
def is_interactive():
    import __main__
    return not hasattr(__main__, "__file__")
def register(name, factor): PLUGINS[name] = factor
def choose(factor):
    global CHOSEN
    CHOSEN = factor
def model():
    global _model
    if _model is None: _model = [1]
    return _model
def weights():
    global _weights
    if _weights is None: _weights = [1]
    return _weights
def train(): weights()[0] = 3
def square(x):
    if x not in _seen: _seen[x] = x * x
    return _seen[x]
@functools.cache
def fee(): return 0
def price(x, folder=HERE):
    log.debug("%s", (HERE, TEXT, DEVICE, WORD, COLOURS, PATHS, WORDS, STARTED, ROOT, SIZES, is_interactive))
    with lock: tables = len(db.execute("select * from sqlite_master").fetchall())
    factor = RATE * PLUGINS.get("vat", 1) * (CHOSEN or 1) * Item.share * SCALE * (LIMIT or 1) * int(TABLE[0])
    return min(x * factor, LIMITS["most"]) + fee() + tables
def predict(x): return price(x) * model()[0] * weights()[0] * square(1)
@dataclasses.dataclass
class Item:
    x: int
    share = 1
    def total(self): return price(self.x)
"""


@pytest.fixture(scope="module")
def there(tmp_path_factory):
    return tmp_path_factory.mktemp("there")


@pytest.fixture(scope="module")
def url(there, tmp_path_factory):
    with terminal_node(tmp_path_factory.mktemp("node"), "--name", "far", path=[there]) as url:
        yield url


@pytest.fixture
def install(there, tmp_path_factory, monkeypatch):
    """Writes a module with a new name for the notebook and for the node, and returns it."""
    monkeypatch.syspath_prepend(here := tmp_path_factory.mktemp("here"))
    name = f"far_shop_{next(_numbers)}"

    def install(on_node=SHOP):
        (here / f"{name}.py").write_text(SHOP)
        if on_node:
            (there / f"{name}.py").write_text(on_node)
        importlib.invalidate_caches()
        return importlib.import_module(name)

    yield install
    sys.modules.pop(name).db.close()


ENTRANCES = [
    "%%mpreg_workflow\ny = shop.price(3)",
    "%%mpreg_workflow\ny = mine(3)",
    "%%mpreg_workflow\nys = [mine(x) for x in (3, 3)]\ny = max(ys)",
    "y, _ = parallel_map(shop.price, [3, 3])",
    "y = cluster.submit(mine, 3).result()",
    "y = cluster.submit(lambda item: item.total(), shop.Item(3)).result()",
    "y, _ = cluster.map(lambda item: item.total(), [shop.Item(3), shop.Item(3)])",
    "with Client(cluster.url) as client: y = client.submit(mine, 3).result()",
]


def connect(cells, url, shop):  # noqa: F811
    cells(f"import {shop.__name__} as shop\nfrom mpreg_lab import Client, parallel_map\n%mpreg connect {url}")
    cells("def mine(x):\n    return shop.price(x)")


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("cell", ENTRANCES)
def test_each_entrance_runs_with_an_equal_module_and_raises_with_another(cells: Cells, url, install, cell):  # noqa: F811
    connect(cells, url, install())
    cells(cell)
    assert cells.names["y"] == 6

    cells("shop.RATE = 5\ny = None")
    with pytest.raises(UnserialisableArgumentError, match=r"\.RATE differs .* node 'far'"):
        cells(cell)
    assert cells.names["y"] is None

    cells("shop.RATE = 2")
    cells(cell)
    assert cells.names["y"] == 6


@pytest.mark.parametrize(
    ("change", "name"),
    [
        ("shop.LIMITS['most'] = 1", "LIMITS"),
        ("shop.register('vat', 3)", "PLUGINS"),
        ("shop.choose(3)", "CHOSEN"),
        ("shop._model = [3]", "_model"),
        ("shop.model()[0] = 3", "_model"),
        ("from {} import model; model()[0] = 3", "_model"),
        ("shop.train()", "_weights"),
        ("shop._seen[1] = 3", "_seen"),
        ("shop.HERE = shop.HERE.with_name('other')", "HERE"),
        ("shop.DEVICE = 'cuda:1'", "DEVICE"),
        ("shop.LIMIT = 3", "LIMIT"),
        ("def tune(limits):\n    limits['most'] = 1\ntune(shop.LIMITS)", "LIMITS"),
        ("shop.STARTED, other = 3, 4", "STARTED"),
        ("from {} import TABLE\nTABLE *= 3", "TABLE"),
        ("limits = shop.LIMITS\nlimits.update(most=1)", "LIMITS"),
        ("for key in ['SCALE']:\n    setattr(shop, key, 3)", "SCALE"),
        ("shop.Item.share = 3", "Item.share"),
        ("shop.fee = lambda: 3", "fee"),
        ("shop.db.execute('create table t(n)')", "db"),
    ],
)
def test_a_change_in_the_notebook_raises(cells: Cells, url, install, change, name):  # noqa: F811
    connect(cells, url, shop := install())
    cells(change.format(shop.__name__))

    with pytest.raises(UnserialisableArgumentError, match=rf"\.{name} differs"):
        cells("%%mpreg_workflow\ny = shop.predict(3)")


def test_what_a_module_fills_on_first_use_is_no_difference(cells: Cells, url, install):  # noqa: F811
    connect(cells, url, install())
    cells("import io, json\njson.load(io.StringIO('1'))\nclass Own:\n    def __init__(self): self.HERE = 1")

    for before in ("shop.predict(1)", "shop.square(4)", "cluster.submit(shop.square, 5).result(), shop.square(6)"):
        cells(before)
        assert cells("cluster.submit(lambda: shop.model()[0] * len(shop.PATHS['raw'].name)).result()") == 3
        assert cells("cluster.submit(shop.predict, 3).result()") == 6


@pytest.mark.parametrize(("old", "new", "name"), [("= 2, {", "= 7, {", "RATE"), ("x * x", "x + x", "square")])
def test_another_file_on_the_node_raises(url, install, old, new, name):
    shop = install(SHOP.replace(old, new))

    with Client(url) as client:
        assert client.submit(shop.fee).result() == 0  # It uses nothing that differs.
        with pytest.raises(UnserialisableArgumentError, match=rf"\.{name} differs"):
            client.submit(shop.predict, 3).result()


def test_a_file_that_is_replaced_after_the_node_has_imported_it_still_differs(url, install):
    shop = install(SHOP.replace("= 2, {", "= 7, {"))

    with Client(url) as client:
        assert client.submit(shop.fee).result() == 0
        install()
        with pytest.raises(UnserialisableArgumentError, match="restart the node"):
            client.submit(shop.price, 3).result()


def test_a_module_that_only_a_function_imports_is_compared(url, install):
    (shop := install(SHOP.replace("= 2, {", "= 7, {"))).db.close()
    del sys.modules[shop.__name__]
    exec(f"def rate():\n    import {shop.__name__} as shop\n    return shop.RATE", names := {"__name__": "__main__"})

    with Client(url) as client, pytest.raises(UnserialisableArgumentError, match=f"{shop.__name__} differs"):
        client.submit(names["rate"]).result()
    assert names["rate"]() == 2


def test_a_module_that_the_node_gets_later_is_compared(url, install):
    shop = install("")

    with Client(url) as client:
        with pytest.raises(Exception, match="No module named"):
            client.submit(shop.price, 3).result()
        install(SHOP.replace("= 2, {", "= 7, {"))
        with pytest.raises(UnserialisableArgumentError, match=r"\.RATE differs"):
            client.submit(shop.price, 3).result()


def test_a_parallel_cell_continues_in_the_notebook(cells: Cells, url, install):  # noqa: F811
    connect(cells, url, install())
    cells("shop.RATE = 5")

    cells("%%mpreg_parallel --always\nys = [mine(x) for x in range(4)]")

    assert cells.names["ys"] == [0, 5, 10, 15]


def test_a_joined_node_counts_for_the_steps_that_it_can_run(there, install, tmp_path, monkeypatch):
    shop = install()
    monkeypatch.setattr(shop, "RATE", 5)
    with (
        LocalCluster({"own": ["near"]}) as cluster,
        terminal_node(tmp_path, "--join", cluster.url, "--name", "far", "--resources", "gpu", path=[there]),
    ):
        until(lambda: "far" in cluster.nodes)

        assert cluster.options(resources="near").submit(lambda: shop.price(3)).result() == 15
        with pytest.raises(UnserialisableArgumentError, match=r"\.RATE differs .* node 'far'"):
            cluster.options(resources="gpu").submit(lambda: shop.price(3)).result()
