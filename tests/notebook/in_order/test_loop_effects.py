"""A loop of a workflow cell uses nodes, unless the order of its writes would show."""

import pytest

from tests.support.fast_nodes import send_all_loops

SETUP = """
import contextlib, functools, sqlite3, uuid
from pathlib import Path
def execute(sql, *values):
    with contextlib.closing(sqlite3.connect('rows.db')) as con, con:
        return con.execute(sql, values).fetchall()
execute('create table t(x)')
pseudonym = functools.cache(lambda k: uuid.uuid4().hex)
@functools.cache
def root(k): return k ** 0.5
"""
LOOP = "out = [work(k) for k in range(6)]\nexecute('select x from t')"

IN_ORDER = {
    "one file": "Path('last.txt').write_text(str(k))",
    "append": "with open('log.txt', 'a') as file: print(k, file=file)",
    "database": "execute('insert into t values (?)', k)",
    "remembered ids": "pseudonym(k % 2)",
}
PARALLEL = {
    "no effect": "pass",
    "a file for each item": "Path(f'{k}.txt').write_text(str(k))",
    "remembered results": "root(k % 2)",
    "one folder": "os.makedirs('out', exist_ok=True)",
    "query": "execute('select count(*) from t')",
}


@pytest.fixture
def calls_on_nodes(cells, monkeypatch):
    send_all_loops(monkeypatch.setattr)
    return lambda effect: cells.compare(f"{SETUP}def work(k):\n    {effect}\n    return slow(k)", LOOP).here


@pytest.mark.parametrize("effect", IN_ORDER.values(), ids=IN_ORDER)
def test_loop_stays_in_order(calls_on_nodes, effect):
    assert calls_on_nodes(effect) == 0


@pytest.mark.parametrize("effect", PARALLEL.values(), ids=PARALLEL)
def test_harmless_effect_is_parallel(calls_on_nodes, effect):
    assert calls_on_nodes(effect) == 6
