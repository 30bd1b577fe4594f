"""Which calls are considered equal, so that a cached result can be used."""

from __future__ import annotations

import functools
import importlib
import itertools
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import cloudpickle
import pandas as pd
import pytest

from mpreg_lab.node.cache import call_keys
from mpreg_lab.node.cache.call_keys import NotComparableError, key_of
from mpreg_lab.protocol.messages import Caching, Call
from mpreg_lab.values.inspection.distributions import version_of
from mpreg_lab.values.packing import arriving_classes, code_pickling
from mpreg_lab.values.payload import Payload
from mpreg_lab.values.unpickling import loads


def call_key(function, args=(), kwargs={}, resources=()):  # noqa: B006
    call = Call(0, "step", "function", Payload((args, kwargs)), caching=Caching(tuple(resources)))
    return key_of(str(next(_runs)), call, function, {}, "", shared=False).key


_runs = itertools.count()


def made(source: str, name: str = "f", **names: Any) -> Callable[..., Any]:
    """Create a function from source code, as each run of a notebook cell does."""
    namespace: dict[str, Any] = {"__name__": "cell", **names}
    exec(compile(source, f"<cell {len(source)}>", "exec"), namespace)
    found: Callable[..., Any] = namespace[name]
    return found


F = "def f(x, y=1):\n    return x + y * 2"

G = "def f(): return g"

M = "class M:\n def __init__(self, k):\n  self.k = k\n def get(self):\n  return self.k"

SAME = {
    "the same text": (made(F), made(F)),
    "another place": (made(F), made(f"\n\n# a remark\n{F}")),
    "another file": (made(F), made(F + "\n\n\n")),
    "equal settings": (made(G, g={"rate": 1, "names": ["a"]}), made(G, g={"rate": 1, "names": ["a"]})),
    "a lock": (made(G, g=threading.Lock()), made(G, g=threading.Lock())),
    "a variable that only its docstring names": (made("def f():\n 'Use g.'", g=1), made("def f():\n 'Use g.'", g=2)),
    "words of messages, paths and columns": tuple(
        made("def f(t): return t['g'], '%.2g' % 1, 'reading g', '~/g/data.g', 'g/a.csv', 'me@g.org'", g=g)
        for g in (1, 2)
    ),
    "a variable with the name of an attribute": (made("def f(x): return x.g", g=1), made("def f(x): return x.g", g=2)),
    "built in": (sum, sum),
    "a set among the constants": (
        # Python 3.14 also keeps the first item by itself.
        made("def f(x): return x in {'a', 'b', 'c'}"),
        made("def f(x): return x in {'a', 'c', 'b'}"),
    ),
    "itself": (made("def f(n): return n and f(n - 1)"), made("def f(n): return n and f(n - 1)")),
}

OTHER = {
    "a list that it fills": (made("def f():\n g.append(1)", g=[]), made("def f():\n g.append(1)", g=[1, 2])),
    "a count that it keeps": (
        made("n = 0\ndef f():\n global n\n n += 1"),
        made("n = 7\ndef f():\n global n\n n += 1"),
    ),
    "a variable that a query names": (
        made("def f(): return 'select * from g'", g=[1]),
        made("def f(): return 'select * from g'", g=[2]),
    ),
    "a variable that is compared": (made("def f(x): return 0 < g < x", g=1), made("def f(x): return 0 < g < x", g=9)),
    "a method of another object": (
        made(f"{M}\nf = M(1).get"),
        made(f"{M}\nf = M(2).get"),
    ),
    "a variable beside one with the name of a method": (
        made("def f(add): return g + add", g=1),
        made("def f(add): return g + add", g=2),
    ),
    "other code": (made(F), made(F.replace("2", "3"))),
    "another operator": (made(F), made(F.replace("+", "-"))),
    "another default": (made(F), made(F.replace("y=1", "y=2"))),
    "another constant of the cell": (
        made("def f(x): return x * RATE", RATE=1),
        made("def f(x): return x * RATE", RATE=2),
    ),
    "another helper": (
        made("def g(x): return x\ndef f(x): return g(x)"),
        made("def g(x): return -x\ndef f(x): return g(x)"),
    ),
    "another helper with a cache": (
        made("@cache\ndef g(x): return x\ndef f(x): return g(x)", cache=functools.cache),
        made("@cache\ndef g(x): return -x\ndef f(x): return g(x)", cache=functools.cache),
    ),
    "another class": (
        made("class A:\n def g(self): return 1\ndef f(x): return A().g()"),
        made("class A:\n def g(self): return 2\ndef f(x): return A().g()"),
    ),
    "another captured value": (
        made("def m(k):\n def f(x): return x + k\n return f", "m")(1),
        made("def m(k):\n def f(x): return x + k\n return f", "m")(2),
    ),
    "inner functions": (made("def f(): return lambda: 1"), made("def f(): return lambda: 2")),
    "built in": (sum, max),
    "another item of a dict": (made(G, g={"rate": 1}), made(G, g={"rate": 2})),
    "another item of a list": (made(G, g=["a", "b"]), made(G, g=["a", "b", "c"])),
    "another item of a set": (made(G, g={"a", "b"}), made(G, g={"a", "c"})),
    "another date": (made(G, g=pd.Timestamp("2026-01-01")), made(G, g=pd.Timestamp("2026-01-02"))),
    "another table": (made(G, g=pd.DataFrame({"a": [1]})), made(G, g=pd.DataFrame({"a": [2]}))),
    "another attribute": (made(G, g=SimpleNamespace(rate=1)), made(G, g=SimpleNamespace(rate=2))),
    "another function in a dict": (
        made("def h(): return 1\ng = {'h': h}\ndef f(): return g['h']()"),
        made("def h(): return 2\ng = {'h': h}\ndef f(): return g['h']()"),
    ),
    "a partial": (functools.partial(made(F), 1), functools.partial(made(F), 2)),
}


@pytest.mark.parametrize("pair", SAME.values(), ids=SAME)
def test_functions_of_the_same_code_are_the_same(pair: tuple[Callable[..., Any], Callable[..., Any]]):
    assert call_key(pair[0]) == call_key(pair[1])


@pytest.mark.parametrize("pair", OTHER.values(), ids=OTHER)
def test_functions_with_different_behaviour_are_different(pair: tuple[Callable[..., Any], Callable[..., Any]]):
    assert call_key(pair[0]) != call_key(pair[1])


def test_a_function_that_came_as_code_is_the_same():
    function = made("RATE = 2\ndef g(x): return x * RATE\ndef f(x): return g(x)")

    assert call_key(pickle.loads(cloudpickle.dumps(function))) == call_key(function)


def test_a_function_is_the_same_in_every_process():
    script = (
        "from mpreg_lab.node.cache.call_keys import CallKey\n"
        "def f(x, mode='a'): return x in {'a', 'b', 'c'} and mode\n"
        "print(CallKey('run', f, {}, apart={'resources': 'gpu'}).key)"
    )
    root = Path(__file__).parents[3]
    told = {
        subprocess.run(
            [sys.executable, "-c", script], capture_output=True, check=True, env={"PYTHONHASHSEED": seed}, cwd=root
        ).stdout
        for seed in ("1", "2")
    }

    assert len(told) == 1


def test_helpers_of_other_modules_count_unless_they_belong_to_libraries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def identities(rate: int, folder: Path) -> list[str]:
        folder.mkdir(exist_ok=True)
        (folder / "helpers.py").write_text(f"RATE = {rate}\ndef taxed(x): return x * RATE\n")
        monkeypatch.syspath_prepend(folder)
        monkeypatch.delitem(sys.modules, "helpers", raising=False)
        helpers = importlib.import_module("helpers")
        return [
            call_key(made("def f(x): return taxed(x)", taxed=helpers.taxed)),
            call_key(made("def f(x): return helpers.taxed(x)", helpers=helpers)),
        ]

    ours, again, changed = (identities(rate, tmp_path / str(rate)) for rate in (1, 1, 2))
    assert ours == again
    assert set(ours).isdisjoint(changed)
    library = tmp_path / "site-packages"
    assert identities(1, library) == identities(2, library)


def echo(*values: Any, **named: Any) -> tuple[Any, ...]:
    return values, named


def key(*args: Any, **kwargs: Any) -> str:
    return call_key(echo, args, kwargs)


def test_order_keywords_and_resources_distinguish_calls():
    assert key(1, 2) != key(2, 1)
    assert key(1, x=2) != key(1, y=2)
    assert key(x=1, y=2) != key(y=2, x=1)
    assert call_key(made(F), (), {"x": 1, "y": 2}) == call_key(made(F), (), {"y": 2, "x": 1})
    assert call_key(echo, (1,), {}, ["gpu"]) != call_key(echo, (1,), {}, [])
    assert call_key(echo, (), {}, ["ab", "c"]) != call_key(echo, (), {}, ["a", "bc"])


def test_functions_in_arguments_are_compared_by_their_code():
    one, same, other = (made(f"f = lambda x: x + {n}") for n in (1, 1, 2))

    assert key(one) == key(same) != key(other)


def test_an_argument_that_cannot_be_compared_is_an_error_that_names_it():
    value = (i for i in [1])
    with pytest.raises(NotComparableError, match=r"argument 2 cannot be compared.* generator"):
        key(1, value)
    with pytest.raises(NotComparableError, match="argument 'rows' cannot be compared"):
        key(rows=value)


def test_the_version_of_a_library_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    keys = []
    for place, version in enumerate(("1.0", "1.0", "1.1")):
        folder = tmp_path / str(place) / "site-packages"
        (info := folder / f"the_units-{version}.dist-info").mkdir(parents=True)
        (info / "METADATA").write_text(f"Name: the-units\nVersion: {version}\n")
        (info / "RECORD").write_text("units.py,,\n")
        (folder / "units.py").touch()
        with monkeypatch.context() as patch:
            patch.syspath_prepend(folder)
            version_of.cache_clear()
            keys.append(call_key(made("def f():\n import units")))

    assert keys[0] == keys[1] != keys[2]


_pauses: list[tuple[threading.Event, threading.Event]] = []


def pause() -> int:
    for is_paused, goes_on in _pauses:
        is_paused.set()
        goes_on.wait(30)
    return 0


class Pausing:
    def __reduce__(self):
        return pause, ()


def test_a_class_has_its_key_while_another_copy_of_it_arrives(monkeypatch):
    # Its methods refer to the class without slots, which is complete before it.
    kind = made("import dataclasses\n@dataclasses.dataclass(frozen=True, slots=True)\nclass P:\n pass", "P")
    kind.last = Pausing()
    first, second = Payload(kind).pack(), Payload(kind).pack()
    for each in [each for each in code_pickling._class_versions if each.__qualname__ == "P"]:
        monkeypatch.setitem(code_pickling._class_versions, each, 0)  # As in another process.
    loads(first)
    expected = call_key(repr, (kind(),))

    is_paused, goes_on = threading.Event(), threading.Event()
    monkeypatch.setattr(sys.modules[__name__], "_pauses", [(is_paused, goes_on)])
    monkeypatch.setattr(arriving_classes, "addresses", [])
    monkeypatch.setattr(call_keys, "_ARRIVAL_S", 30)
    monkeypatch.setattr(call_keys.runtime, "sleep", lambda _: goes_on.set())
    arrival = threading.Thread(target=loads, args=(second,))
    arrival.start()
    is_paused.wait(30)
    found = call_key(repr, (kind(),))
    goes_on.set()
    arrival.join()

    assert found == expected
