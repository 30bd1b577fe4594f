"""Which functions advance state on which their results depend."""

import linecache

import pytest

from mpreg_lab.cells.reading.carried_state import CarriedState

SET_UP = """
import collections, functools, itertools, logging, random, threading, time, types
from mpreg_lab import per_node
n, conn, lock, ids, rng = 0, None, threading.Lock(), itertools.count(), random.Random(0)
table, items, seen, stats = {}, [1, 2], set(), {"calls": 0, "model": abs}
box, turns = types.SimpleNamespace(n=0), itertools.cycle("ab")
class Shop:
    made = 0
    def __init__(self): self.calls = 0
    def number(self):
        self.calls += 1
        return self.calls
    def price(self, x):
        self.calls += 1
        return 2 * x
class Order:
    def __init__(self):
        Shop.made += 1
        self.id = Shop.made
shop = Shop()
def bump(old): return old + 1
def show(value): print(value)
def timed(function):
    @functools.wraps(function)
    def wrapper(*args): return function(*args)
    return wrapper
"""
SHARED = [
    ("n", "global n; n += 1; return n"),
    ("n", "global n\nwith lock:\n    key = n + 1\n    n = key\nreturn {'id': f'order-{key}'}"),
    ("n", "global n; key = n; n = bump(n); return key"),
    ("n", "global n; n += 1; x.execute('insert', (n,))"),
    ("n", "global n; n += 1; print(n, file=x)"),
    ("n", "global n; n += 1; row = {}; row['id'] = n; return row"),
    ("n", "global n\nif n <= 0:\n    raise ValueError('sold out')\nn -= 1"),
    ("n", "global n; n += 1; return 'late' if n > 9 else 'early'"),
    ("ids", "return next(ids)"),
    ("ids", "return [next(ids) for _ in x]"),
    ("rng", "return rng.randrange(10**9)"),
    ("items", "return items.pop()"),
    ("items", "items.append(x); return len(items)"),
    ("items", "items.append(x); return sum(items)"),
    ("table", "key = len(table) + 1; table[key] = x; return key"),
    ("table", "if x not in table:\n    table[x] = len(table)\nreturn table[x]"),
    ("table", "return table.setdefault(x, len(table))"),
    ("table[x]", "table[x] = table.get(x, 0) + 1; return table[x]"),
    ("stats['calls']", "stats['calls'] += 1; return dict(stats)"),
    ("seen", "if x in seen:\n    return 'again'\nseen.add(x); return 'new'"),
    ("box.n", "box.n += 1; return box.n"),
    ("self.calls", "return shop.number()"),
    ("Shop.made", "return Order()"),
    ("own[0]", "own[0] += 1; return own[0]"),
]
HARMLESS = [
    "if x not in table:\n    table[x] = x + 1\nreturn table[x]",
    "y = table.get(x)\nif y is None:\n    y = table[x] = 2 * x\nreturn y + 1",
    "if x not in table:\n    table[x] = f(x - 1) + f(x - 2)\nreturn table[x]",
    "if len(table) > 99:\n    table.pop(next(iter(table)))\ntable[x] = 2 * x; return table[x]",
    "if x in table:\n    stats['calls'] += 1\n    return table[x]\ntable[x] = y = 2 * x; return y",
    "if x in seen:\n    return True\nx.check(); seen.add(x); return True",
    "if x not in seen:\n    seen.add(x); logging.warning(x)\nreturn x",
    "global conn\nif conn is None:\n    conn = open(x)\nreturn conn.read()",
    "global conn; conn = conn or open(x); return conn.read()",
    "if not items:\n    items.append(open(x))\nreturn max(items)",
    "c = items.pop() if items else open(x); y = c.read(); items.append(c); return y",
    "with lock:\n    return x",
    "global n; n += 1; return x",
    "global n; n += 1; print(n); show(n); logging.info('%d', n); time.sleep(n / 1000); return x",
    "global n; n += 1\nif n % 10 == 0:\n    raise OSError\nreturn items[n % 2]",
    "global n; n += 1\nif n > 9:\n    raise OSError('busy')\nn -= 1; return x",
    "global n; n = 0\nfor _ in x:\n    n += 1\nreturn n",
    "stats['calls'] += 1; return stats['model'](x)",
    "items.append(time.time()); return x",
    "items.append(x)\nif len(items) > 99:\n    x.write(items); items.clear()",
    "time.sleep(rng.random())\nif rng.random() < 0.1:\n    raise OSError\nreturn random.random()",
    "return next(turns)",
    "return shop.price(x)",
    "return Shop().number()",
    "n = 0; n += 1; ids = iter(x); return n, next(ids)",
]


def names_in(source):
    name = f"<state {hash(source)}>"
    linecache.cache[name] = 0, None, (SET_UP + source).splitlines(keepends=True), name
    exec(compile(SET_UP + source, name, "exec"), variables := {"__name__": "__main__"})
    (reader := CarriedState()).read_call(variables["f"])
    return {state.name for state in reader.found().values()}


def function(body, head="def f(x, own=[0]):"):
    return "\n    ".join([head, *body.splitlines()]) + "\n"


@pytest.mark.parametrize("head", ["def f(x, own=[0]):", "@timed\nasync def f(x, own=[0]):"])
def test_state_is_found(head):
    assert [body for name, body in SHARED if names_in(function(body, head)) != {name}] == []


def test_look_alikes_are_not():
    assert [body for body in HARMLESS if names_in(function(body))] == []


def test_other_callables_are_followed():
    closure = function("k = 0\ndef f():\n    nonlocal k\n    k += 1\n    return k\nreturn f", "def make():")

    assert names_in(f"{closure}f = make()") == {"k"}
    assert names_in("f = shop.number") == names_in("f = functools.partial(Shop.number, shop)") == {"self.calls"}
    assert names_in("f = lambda: next(ids)") == {"ids"}
    assert names_in("f = abs") == names_in("f = None") == set()
    assert names_in("@per_node\ndef own(): return itertools.count()\ndef f(): return next(own())") == set()
