"""Cached work through each entrance, with each form of function. A release runs it for a fixture: see test_hits.py.

Each result has a random stamp, so an equal answer is a hit. Keys contain the code: add cases, but change none.
"""

import dataclasses
import decimal
import functools
import json
import os
import sys
from pathlib import Path

import joblib
import numpy as np
import pandas as pd
from IPython.core.interactiveshell import InteractiveShell

import mpreg_lab
from mpreg_lab import LocalCluster, Step, Workflow

RATE = 3
PRICES = {"tea": [2, 3], "missing": ["", np.nan]}
WEIGHTS = np.arange(300_000.0)
SALES = pd.DataFrame({"shop": ["b", "a", "b"], "year": [1, 1, 2], "count": [1, 2, 3], "price": [0.5, np.nan, 2.0]})
MODULE = """
import os
FEE = 5
def with_fee(x):
    return f"{x!s} {FEE} #{os.urandom(4).hex()}"
"""


def stamped(*values):
    plain = [value.to_numpy().tolist() if hasattr(value, "to_numpy") else value for value in values]
    return f"{' '.join(map(str, plain))} #{os.urandom(4).hex()}"


def named(x, fee: int = 1) -> str:
    return stamped(x, fee, RATE, PRICES)


def with_array(x):
    return stamped(x, WEIGHTS[7])


async def awaited(x):
    return stamped(x)


def logged(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@logged
def decorated(x):
    return stamped(x)


def scaler(factor):
    def scale(x):
        return stamped(x, factor)

    return scale


@mpreg_lab.per_node
def set_up():
    return [4]


@functools.cache
def memoized():
    return 6


def with_helpers(x):
    return stamped(x, set_up(), memoized())


def read(path):
    return stamped(Path(path).read_text())


@dataclasses.dataclass
class Model:
    weights: list

    def predict(self, x):
        return stamped(x, self.weights)

    def __call__(self, x):
        return stamped(self.weights, x)

    @classmethod
    def describe(cls, x):
        return stamped(x, cls.__name__)


model = Model([2])
anonymous = lambda x: stamped(x, PRICES)  # noqa: E731
anonymous_with_array = lambda x: stamped(x, WEIGHTS[8])  # noqa: E731
closure = scaler([4])
bound = functools.partial(named, fee={"a": 1})
bound_array = functools.partial(lambda weights, x: stamped(x, weights[9]), WEIGHTS)
FORMS = (
    *("named", "with_array", "awaited", "decorated", "with_helpers", "fees.with_fee", "anonymous"),
    *("anonymous_with_array", "closure", "bound", "bound_array", "model", "model.predict", "Model.describe"),
)
CELL = """
sizes = sorted([2, 1])
first, second = divmod(7, sizes[1])
nested = str(sum(sizes) * RATE)
part = max(sizes[0], first)
table = SALES.dropna()
mean = table["count"].mean()
large = table[table["count"] > mean].shape
over_result = [pow(size, 2) for size in sizes if size]
over_values = [pow(base, power) for base in (2, 3) for power in range(2)]
following = [abs(each) for each in over_values]
by_name = {name: pow(size, 3) for name, size in zip("ab", (4, 5))}
seeded = round(mean) | seed(1) | retries(1)
sizes.count(1)
len(following)
()
"""


def cell(text):
    shell.run_cell_magic("mpreg_workflow", "--plain -o run", text)
    return shell.user_ns["run"]


def through_entrances(cluster, form):
    """Yield the results of each entrance. Their items differ, so that none finds the results of another."""
    function = eval(form)
    yield "parallel_map", mpreg_lab.parallel_map(function, [1, 2])
    yield "map", cluster.map(function, [3, 4, 4], chunksize=3)
    yield "submit", [cluster.submit(function, 5).result()]
    yield "values", cluster.apply(pd.Series([7, 8]), function)
    yield "rows", cluster.apply(pd.DataFrame({"x": [9, 10]}), function, axis=1)
    yield "groups", cluster.apply(pd.Series([11, 12]).groupby(["a", "b"]), function)
    if form != "awaited":
        yield "joblib", joblib.Parallel(backend="mpreg", batch_size=2)(joblib.delayed(function)(x) for x in (13, 14))
    run = cell(f"one = {form}(15)\nmany = [{form}(x) for x in (16, 17)]")
    yield "cell", [run["one"], *run["many"]]


def with_other_arguments(cluster):
    """Yield the results for further kinds of items and options."""
    yield "objects", cluster.map(named, [Model([1]), {"a": np.nan}, np.nan, np.arange(3), None])
    yield "repeated", cluster.map(named, range(3), [PRICES] * 3)
    yield "star", mpreg_lab.parallel_map(named, [(1, 2), (3, 4)], star=True)
    yield "seed", mpreg_lab.parallel_map(named, [1, 2], seed=1)
    yield "on_error", cluster.options(on_error=None).apply(pd.Series([20, 21]), named)
    yield "file", cluster.map(read, ["words.txt"])
    yield "future", [cluster.submit(named, cluster.submit(abs, -22), fee=2).result()]
    yield "compiled", [f"#{each.hex()}" for each in cluster.map(os.urandom, [4, 5])]
    cluster.register(closure, name="registered")
    yield "registered", [*cluster.map("registered", [23]), cluster.run(Workflow([Step("a", "registered", (24,))]))["a"]]
    yield "call", [cluster.call("registered", 6)]
    with decimal.localcontext(prec=5):
        yield "settings", cluster.map(named, [25])
    yield "texts", cluster.apply(pd.Series(["ash", np.nan], dtype=object), named)
    yield "args", cluster.apply(SALES, named, axis=1, args=([1],))
    yield "keywords", cluster.apply(SALES["count"], named, fee={"a": 2})
    yield "columns", cluster.apply(SALES, named)
    yield "raw", cluster.apply(SALES[["year", "count"]], named, axis=1, raw=True)
    yield "table groups", cluster.apply(SALES.groupby(["shop", "year"])[["count", "price"]], named)
    yield "MultiIndex", cluster.apply(SALES.set_index(["shop", "year"]).groupby(level=0), named)
    kinds = SALES.astype({"shop": "category"})
    yield "categories", cluster.apply(kinds.groupby("shop", observed=True)[["shop", "count"]], named)
    tasks = [joblib.delayed(named)(26, fee=[1]), joblib.delayed(decorated)(27), joblib.delayed(named)(WEIGHTS)]
    yield "mixed tasks", joblib.Parallel(backend="mpreg", batch_size=1)(tasks)


def answers(cluster):
    found = {name: list(results) for name, results in with_other_arguments(cluster)}
    for form in FORMS:
        found |= {f"{entrance} of {form}": list(results) for entrance, results in through_entrances(cluster, form)}
    run = cell(CELL)
    for name, step in run.record.steps.items():
        if step.cache is not None and step.cache.key:
            found[f"step {name}"] = [f"{run[name]} #{step.cache.computed_at}"]
    return found


if __name__ == "__main__":
    Path("words.txt").write_text("ash elm")
    Path("fees.py").write_text(MODULE)
    fees = __import__("fees")
    shell = InteractiveShell.instance(user_module=sys.modules["__main__"])
    shell.run_line_magic("load_ext", "mpreg_lab")
    with LocalCluster(1, slots=2, store="store", cache=True, processes=sys.argv[1] == "processes") as started:
        Path(f"{sys.argv[1]}.json").write_text(json.dumps(answers(started), indent=1))
