"""Which calls are considered equal, so that a cached result can be used."""

from __future__ import annotations

import functools
import importlib
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import cloudpickle
import numpy as np
import pandas as pd
import pytest

from mpreg_lab.protocol.identity import UnstableValueError, call_key, function_identity, is_library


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
    "a list that it fills": (made("def f():\n g.append(1)", g=[]), made("def f():\n g.append(1)", g=[1, 2])),
    "a dict that it fills": (
        made("def f(x):\n g[x] = 2 * x\n return g[x]", g={}),
        made("def f(x):\n g[x] = 2 * x\n return g[x]", g={1: 2}),
    ),
    "calls that it counts": (
        made("def f(x):\n g['calls'] += 1\n return x", g={"calls": 0}),
        made("def f(x):\n g['calls'] += 1\n return x", g={"calls": 5}),
    ),
    "equal settings": (made(G, g={"rate": 1, "names": ["a"]}), made(G, g={"rate": 1, "names": ["a"]})),
    "an object that cannot be compared": (made(G, g=threading.Lock()), made(G, g=threading.Lock())),
    "a count that it keeps": (
        made("n = 0\ndef f():\n global n\n n += 1"),
        made("n = 7\ndef f():\n global n\n n += 1"),
    ),
    "built in": (sum, sum),
    "a set among the constants": (
        # Python 3.14 also keeps the first item by itself.
        made("def f(x): return x in {'a', 'b', 'c'}"),
        made("def f(x): return x in {'a', 'c', 'b'}"),
    ),
    "itself": (made("def f(n): return n and f(n - 1)"), made("def f(n): return n and f(n - 1)")),
}

OTHER = {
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
    assert function_identity(pair[0]) == function_identity(pair[1])


@pytest.mark.parametrize("pair", OTHER.values(), ids=OTHER)
def test_functions_with_different_behaviour_are_different(pair: tuple[Callable[..., Any], Callable[..., Any]]):
    assert function_identity(pair[0]) != function_identity(pair[1])


def test_a_function_that_came_as_code_is_the_same():
    function = made("RATE = 2\ndef g(x): return x * RATE\ndef f(x): return g(x)")

    assert function_identity(pickle.loads(cloudpickle.dumps(function))) == function_identity(function)


def test_a_function_is_the_same_in_every_process():
    script = (
        "from mpreg_lab.protocol.identity import call_key\n"
        "def f(x, mode='a'): return x in {'a', 'b', 'c'} and mode\n"
        "print(call_key(f, ([1.5, 'x'], {'k': (None, True)}), {'mode': 'b'}, ['gpu']))"
    )
    told = {
        subprocess.run(
            [sys.executable, "-c", script], capture_output=True, text=True, check=True, env={"PYTHONHASHSEED": seed}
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
        is_library.cache_clear()
        helpers = importlib.import_module("helpers")
        return [
            function_identity(made("def f(x): return taxed(x)", taxed=helpers.taxed)),
            function_identity(made("def f(x): return helpers.taxed(x)", helpers=helpers)),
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


EQUAL: list[Any] = [
    1,
    "text",
    [1, [2.5, None]],
    {"a": (1, 2)},
    {1, 2},
    np.arange(10),
    np.float32(1.5),
    pd.DataFrame({"a": [1, 2], "b": ["x", "y"]}),
    pd.Timestamp("2026-01-01"),
]


@pytest.mark.parametrize("value", EQUAL, ids=lambda value: type(value).__name__)
def test_a_value_is_the_same_after_a_round_trip(value: Any):
    assert key(value) == key(pickle.loads(pickle.dumps(value)))


def test_an_array_is_the_same_if_it_cannot_be_written_to():
    array = np.arange(10)
    array.setflags(write=False)

    assert key(array) == key(np.arange(10))
    assert key(array) != key(np.arange(10).reshape(2, 5))
    assert key(array) != key(np.arange(10.0))


def test_it_does_not_matter_how_often_one_object_is_in_a_value():
    part = ["x" * 100]

    assert key([part, part]) == key([["x" * 100], ["x" * 100]])


@pytest.mark.parametrize(
    ("one", "other"), [(1, 1.0), (1, True), ("1", 1), ([1], (1,)), (None, False), (0.0, -0.0), ("ab", b"ab")]
)
def test_values_of_different_types_are_different(one: Any, other: Any):
    assert key(one) != key(other)


def test_order_keywords_and_resources_distinguish_calls():
    assert key(1, 2) != key(2, 1)
    assert key(1, x=2) != key(1, y=2)
    assert key(x=1, y=2) == key(y=2, x=1)
    assert call_key(echo, (1,), {}, ["gpu"]) != call_key(echo, (1,), {}, [])
    assert call_key(echo, (), {}, ["ab", "c"]) != call_key(echo, (), {}, ["a", "bc"])


def test_functions_in_arguments_are_compared_by_their_code():
    one, same, other = (made(f"f = lambda x: x + {n}") for n in (1, 1, 2))

    assert key(one) == key(same) != key(other)


def looped() -> list[Any]:
    loop: list[Any] = []
    loop.append(loop)
    return loop


@pytest.mark.parametrize("value", [threading.Lock(), looped(), (i for i in [1])], ids=lambda v: type(v).__name__)
def test_an_argument_without_a_stable_identity_is_an_error_that_names_it(value: Any):
    with pytest.raises(UnstableValueError, match="argument 2 is a value of type"):
        key(1, value)
    with pytest.raises(UnstableValueError, match="rows is a value of type"):
        key(rows=value)
