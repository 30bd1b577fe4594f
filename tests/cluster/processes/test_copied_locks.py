"""A lock or a semaphore that the calls do not share gets a message whose advice works."""

import asyncio
import importlib
import threading
import warnings
from functools import partial

import pytest

from mpreg_lab import LocalCluster, parse_workflow
from mpreg_lab.errors import MpregError
from mpreg_lab.values.copies.reducers import CopyWarning


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2, processes=True) as cluster:
        yield cluster


def guarded_by(gate):
    async def fetch(n):
        async with gate:
            return n

    return fetch


def test_a_copy_gets_a_warning_that_names_limit(cluster, tmp_path, monkeypatch):
    async def with_argument(n, gate):
        async with gate:
            return n

    code = "import threading\nslots = threading.Semaphore(2)\ndef fetch(n):\n    with slots:\n        return n\n"
    (tmp_path / "gated_service.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    ways = {
        "semaphore 'gate'": lambda: cluster.map(guarded_by(asyncio.BoundedSemaphore(2)), [1]),
        "lock 'gate'": lambda: cluster.map(guarded_by(asyncio.Lock()), [1]),
        "lock in an argument": lambda: cluster.map(partial(with_argument, gate=asyncio.Lock()), [1]),
        "semaphore in an argument": lambda: cluster.map(with_argument, [1], [asyncio.Semaphore(2)]),
        "semaphore 'slots'": lambda: cluster.map(importlib.import_module("gated_service").fetch, [1]),
    }

    for lock, call in ways.items():
        with pytest.warns(CopyWarning, match=f"copy of the {lock}.*limit=N"):
            assert list(call()) == [1]


CLIENTS = """
import asyncio, types
class Client:
    for_all = asyncio.Semaphore(2)
    def __init__(self):
        self._turn = asyncio.Lock()
        self.by_host = {"a": asyncio.Lock()}
    async def get(self, n): return await self._send(n)
    async def _send(self, n):
        async with self._turn: return n
    async def of_host(self, n):
        async with self.by_host["a"]: return n
    async def of_class(self, n):
        async with self.for_all: return n
    async def parse(self, n): return n
client = Client()
app = types.SimpleNamespace(client=Client())
async def direct(n): return await client.get(n)
async def nested(n): return await app.client.get(n)
async def of_host(n): return await client.of_host(n)
async def of_class(n): return await client.of_class(n)
async def given(n, other): return await other.get(n)
async def parse(n, other): return await client.parse(n) * await other.parse(n)
"""


def test_a_lock_inside_an_object_gets_the_warning_if_the_code_can_take_it(cluster):
    names = {"__name__": "__main__"}
    exec(CLIENTS, names)
    ways = {
        "lock 'client._turn'": "direct, 1",
        "lock 'app.client._turn'": "nested, 1",
        "lock 'client.by_host": "of_host, 1",
        "semaphore 'client.for_all'": "of_class, 1",
        "lock 'self._turn'": "client.get, 1",
        "lock in an argument": "given, 1, client",
    }

    for lock, call in ways.items():
        with pytest.warns(CopyWarning, match=f"copy of the {lock}"):
            assert cluster.submit(*eval(call, names)).result() == 1
    with warnings.catch_warnings(record=True, action="always") as warned:
        assert cluster.submit(names["parse"], 1, names["client"]).result() == 1
    assert [each.message for each in warned if each.category is CopyWarning] == []


def test_calls_that_run_one_at_a_time_get_no_warning(cluster):
    ways = [({"limit": 1}, False), ({"n_jobs": 1}, False), ({"limit": 2}, True)]
    for options, warns in [*ways, ({"limit": 1, "limit_per_node": True}, True)]:
        names = {"__name__": "__main__"}
        exec(CLIENTS, names)
        with warnings.catch_warnings(record=True, action="always") as warned:
            assert list(cluster.options(**options).map(names["direct"], range(20))) == list(range(20))

        assert any(each.category is CopyWarning for each in warned) == warns, options


def test_a_semaphore_that_cannot_be_sent_gets_advice_that_works(cluster):
    async def wait_at(gate):
        await asyncio.gather(*[hold(gate) for _ in range(2)])

    async def hold(gate):
        async with gate:
            await asyncio.sleep(0)

    async def without_gate(n):
        return n

    used = asyncio.Semaphore(1)
    asyncio.run(wait_at(used))

    for gate, remedy, other in ((used, "limit=N", "threads=True"), (threading.Semaphore(1), "threads=True", "limit=N")):
        with pytest.raises(MpregError, match=remedy) as raised:
            list(cluster.map(guarded_by(gate), [1]))
        assert other not in str(raised.value)
    assert list(cluster.options(limit=1).map(without_gate, [1])) == [1]


SHOPS = """
import asyncio, itertools
class Shop:
    def __init__(self, chain=None):
        self.turn, self.chain = asyncio.Semaphore(2), chain
async def visit(shop):
    async with shop.turn, (shop.chain or shop).turn: return 1
one = Shop()
"""


@pytest.mark.parametrize(
    ("shops", "warns"),
    [
        ("[Shop(), Shop(), Shop()]", False),
        ("[Shop(), one, one]", True),
        ("[Shop(), Shop(one), Shop(one)]", True),
        ("itertools.repeat(one, 3)", True),
    ],
)
def test_items_get_a_warning_only_if_they_share_a_lock(cluster, shops, warns):
    names = {"__name__": "__main__"}
    exec(SHOPS, names)
    cluster.register(names["visit"])
    with warnings.catch_warnings(record=True, action="always") as warned:
        assert list(cluster.map(names["visit"], eval(shops, names))) == [1, 1, 1]
        assert any(each.category is CopyWarning for each in warned) == warns
        names["shops"] = list(eval(shops, names))
        run = cluster.run(parse_workflow("seen = [visit(shop) for shop in shops]", names).workflow)

    assert any("semaphore" in notice.text for notice in run.notices) == warns


@pytest.mark.parametrize(("shop", "warns"), [("Shop()", False), ("Shop(one if n else None)", True)])
@pytest.mark.parametrize(
    "calls",
    [
        "cluster.map(visit, shops)",
        "cluster.map(visit, shops, buffersize=1)",
        "cluster.options(star=True).map(visit, [(shop,) for shop in shops])",
        "[future.result() for future in [cluster.submit(visit, shop) for shop in shops]]",
    ],
)
def test_futures_and_iterators_get_a_warning_only_if_their_calls_share_a_lock(cluster, calls, shop, warns):
    names = {"__name__": "__main__", "cluster": cluster}
    exec(f"{SHOPS}\nshops = ({shop} for n in range(3))", names)
    cluster.register(names["visit"])

    with warnings.catch_warnings(record=True, action="always") as warned:
        assert list(eval(calls, names)) == [1, 1, 1]

    assert any(each.category is CopyWarning for each in warned) == warns


@pytest.mark.parametrize("buffersize", [None, 2])
def test_the_search_for_locks_does_not_restart_an_iterator(cluster, buffersize):
    class Pages:
        def __iter__(self):
            self.left = iter([-1, -2, -3])
            return self

        def __next__(self):
            return next(self.left)

    assert list(cluster.map(abs, Pages(), buffersize=buffersize)) == [1, 2, 3]
