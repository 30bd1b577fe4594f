"""A lock or a semaphore that the calls do not share gets a message whose advice works."""

import asyncio
import importlib
import threading
from functools import partial

import pytest

from mpreg_lab import LocalCluster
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
