"""The notebook whose files are the fixtures. write_fixtures.py runs it as `__main__`, with an earlier package."""

import dataclasses
import datetime
import decimal
import enum
import sys
from pathlib import Path

import mpreg_lab
from mpreg_lab import LocalCluster, Ref, Step, Workflow

RATE = 3


@dataclasses.dataclass(repr=False)  # The code of its __repr__ would contain the path of the standard library.
class Model:
    weight: int

    def predict(self, x):
        return self.weight * x + RATE


class Color(enum.Enum):
    RED = 1


class TooSmallError(Exception):
    def __init__(self, size):
        super().__init__(f"{size} is too small")
        self.size = size


def plain():
    return {
        "numbers": [None, True, 1234567890123456789012, -0.5, 2j],
        "texts": ("Zoë", "a\udc80", b"\x00\xff"),
        "set": {1, 2},
        "day": datetime.date(2024, 2, 29),
        "price": decimal.Decimal("1.10"),
    }


def array(size):
    import numpy as np

    return np.arange(size, dtype="int32") % 7


def table():
    import pandas as pd

    return pd.DataFrame(
        {
            "id": [1234567890123456789, 2],
            "share": [0.5, 1.5],
            "name": ["ash", "elm"],
            "mixed": pd.Series([None, (1, 2)], dtype=object),
            "count": pd.array([None, 4], dtype="Int64"),
            "kind": pd.Categorical(["b", "a"]),
            "day": pd.to_datetime(["2024-01-01", "2024-01-02"]).as_unit("s"),
        }
    )


def text(size):
    return "ab" * size


def add(a, b):
    return a + b


def look_up(key):
    try:
        return {}[key]
    except KeyError as error:
        problem = ValueError(f"no price for {key}")
        problem.add_note("see the price list")
        raise problem from error


def check(size, model=None):
    raise TooSmallError(size * RATE)


def fit(weight):
    return Model(weight)


def predict(model, x):
    return model.predict(x)


def scaler(factor):
    return lambda x: factor * x + RATE


def color():
    return Color.RED


def launched(**options):
    cluster = LocalCluster(1, **options)
    for function in (plain, array, table, text, add, look_up, check, fit, predict, scaler, color):
        cluster.register(function)
    return cluster


def values():
    steps = [
        Step("plain", "plain"),
        Step("small", "array", (5,)),
        Step("large", "array", (17_000,)),
        Step("table", "table"),
        Step("text", "text", (33_000,)),
        Step("sum", "add", (1, 2)),
        Step("more", "add", (Ref("sum"), 4), cache=True),
    ]
    with launched(store="written/store") as cluster:
        cluster.run(Workflow(steps, name="values"), timeout=60)


def errors():
    steps = [
        Step("sum", "add", (1, 2)),
        Step("price", "look_up", ("tea",)),
        Step("total", "add", (Ref("sum"), Ref("price"))),
        Step("checked", "check", (2,)),
    ]
    with launched(store="written/store") as cluster:
        cluster.run(Workflow(steps, name="errors"), check=False)


def code():
    steps = [
        Step("model", "fit", (2,), cache=True),
        Step("given", "predict", (Model(5), 10)),
        Step("scaler", "scaler", (4,)),
        Step("color", "color"),
        Step("sum", "add", (1, 2)),
    ]
    cell = "sizes = add([1], [2])\nsums = [add(size, 10) for size in sizes]\ntotal = add(sums[0] * 2, 1)"
    with launched(store="written/store") as cluster:
        cluster.run(Workflow(steps, name="code"))
        cluster.run(mpreg_lab.parse_workflow(cell, {}).workflow)
        with cluster.open_run("calls"):
            cluster.submit(lambda x: x * RATE, cluster.submit("add", 3, 4)).result()


def json():
    steps = [
        Step("sum", "add", (1, 2)),
        Step("list", "add", (["Zoë", None], [{"a": 0.5}])),
        Step("small", "array", (5,)),
        Step("price", "look_up", ("tea",)),
        Step("total", "add", (Ref("sum"), Ref("price"))),
    ]
    with launched() as cluster:
        workflow = Workflow(steps, returns=[step.name for step in steps], name="exported")
        cluster.run(workflow, check=False).to_json("written/run.json")


def failure():
    steps = [Step("sum", "add", (1, 2)), Step("checked", "check", (Ref("sum"),), {"model": Model(2)})]
    with launched() as cluster:
        cluster.run(Workflow(steps), check=False).save_failure("checked", "written/checked.failure")


MISSING = object()


class Prices(dict):
    def __init__(self, currency, **prices):
        super().__init__(prices)
        self.currency = currency


def oddities():
    """Return one value for each function of the package that pickles can name."""
    import collections
    import functools
    import random

    import numpy as np

    class Holder:
        get = lambda self: 5  # noqa: E731

    try:
        look_up("milk")
    except ValueError as error:
        caught = error
    return {
        "prices": Prices("EUR", tea=2),
        "counts": collections.defaultdict(list, a=[1]),
        "markers": (MISSING, MISSING, dataclasses.MISSING),
        "generator": random.Random(7),
        "method": Holder().get,
        "memoized": functools.cache(lambda x: x * RATE),
        "masked": np.ma.array([1, 2], mask=[False, True]),
        "errors": [caught, TooSmallError(4)],
        "color": Color.RED,
    }


def total(rows, prices):
    return sum(prices[row["item"]] * row["count"] for row in rows)


def words(path):
    return Path(path).read_text().split()


def cached(store="written/store"):
    """Run cached steps, and return the run. Later versions must find all of their results."""
    rows = [{"item": "tea", "count": i, "tags": [str(i), None]} for i in range(40)]
    steps = [
        Step("oddities", "oddities"),
        Step("model", "fit", (3,), cache=True),
        Step("predicted", "predict", (Ref("model"), 10), cache=True),
        Step("scaler", "scaler", (5,), cache=True),
        Step("color", "color", cache=True),
        Step("total", "total", (rows, Prices("EUR", tea=2)), cache=True),
        Step("long", "text", (40_000,), cache=True),
        Step("both", "add", ([Ref("predicted")], [Ref("total")]), cache=True),
        Step("words", "words", ("words.txt",), cache=True),
    ]
    Path("words.txt").write_text("ash elm")
    with launched(store=store) as cluster:
        for function in (oddities, total, words):
            cluster.register(function)
        return cluster.run(Workflow(steps, returns=[step.name for step in steps], name="cached"))


def square(x):
    return x * x


def invert(x):
    if x % 7 == 3:
        print("inverting", x)  # noqa: T201
    return 60 // (x % 10)


def maps():
    """Save the runs of `map`. From 16 items on, they are recorded in columns."""
    import contextlib
    from unittest import mock

    with launched(store="written/store") as cluster:
        cluster.register(square)
        cluster.register(invert)
        list(cluster.map("square", range(40)))
        list(cluster.map("square", range(3)))
        list(cluster.map(lambda x, y: x * RATE + y, range(20), range(100, 120)))
        list(cluster.map("predict", [Model(i) for i in range(20)], range(20)))
        list(cluster.map("square", range(25), chunksize=10))
        list(cluster.map("square", iter(range(20)), buffersize=4))
        list(cluster.options(on_error=-1, retries=1).map("invert", range(1, 25)))
        list(cluster.options(on_error="skip").map("invert", range(1, 25)))
        list(cluster.map("invert", range(1, 25), return_exceptions=True))
        with contextlib.suppress(ZeroDivisionError):
            list(cluster.map("invert", [1, 2, 3, 4, 5] * 4 + [0]))
        cluster.runs[-1].save_failure("invert[20]", "written/item.failure")
        with mock.patch("mpreg_lab.client.mapping._MOST_ROWS", 20):  # A larger map has a step for each chunk.
            list(cluster.map("square", range(25), chunksize=10))
            list(cluster.map(lambda x, y: x * RATE + y, range(25), range(100, 125), chunksize=10))
            list(cluster.map("invert", range(1, 25), chunksize=10, return_exceptions=True))


def ranges():
    """Save runs of `map` whose items, rows and results are ranges: store 4."""
    with launched(store="written/store") as cluster:
        cluster.register(square)
        cluster.register(invert)
        list(cluster.map("square", range(40), chunksize=10))
        list(cluster.map("predict", [Model(i) for i in range(20)], range(20), chunksize=10))
        list(cluster.map(sorted, [[x, 0] for x in range(20)], chunksize=10))
        list(cluster.options(on_error=-1, retries=1).map("invert", range(1, 25), chunksize=8))


def applies():
    """Save a run for each way in which `apply` takes data apart."""
    import contextlib

    import numpy as np
    import pandas as pd

    from mpreg_lab.cluster.pandas_apply import _on_values

    # Its frame is saved with the exception, which must not contain a path of the writing machine.
    _on_values.__code__ = _on_values.__code__.replace(co_filename="pandas_apply.py")
    sales = pd.DataFrame({"count": [1, 2, 3], "price": [10, 20, 30]}, index=[7, 8, 9])
    with launched(store="written/store") as cluster:
        cluster.apply(pd.Series(range(40)), square)
        cluster.apply(pd.Series(["ash", np.nan], dtype=object), lambda name: name is np.nan)
        cluster.apply(sales, lambda row, fee: int(row["count"] * row["price"]) + fee, axis=1, fee=1)
        cluster.apply(sales, lambda column: int(column.sum()))
        cluster.apply(sales.groupby([0, 1, 0]), lambda group: (int(group.name), int(group["price"].sum())))
        with contextlib.suppress(ZeroDivisionError):
            cluster.apply(pd.Series([1, 0]), invert)


def cached_map(store="written/store"):
    """Run a cached `map`, and return its results and its run. Later versions must find all of the results."""
    with launched(store=store) as cluster:
        return list(cluster.options(cache=True).map(square, [*range(17), 3])), cluster.runs[-1]


def loops():
    """Save a run for each way in which `apply` and joblib make items, from 0.4.0 on."""
    import joblib
    import numpy as np
    import pandas as pd

    sales = pd.DataFrame({"count": [1, 2, 3], "price": [10, 20, 30]}, index=[7, 8, 9])
    with launched(store="written/store") as cluster:
        cluster.apply(pd.Series(range(40)), lambda x: x * x)
        cluster.apply(pd.Series(["ash", np.nan], dtype=object), lambda name: name is np.nan)
        cluster.apply(sales, lambda row, fee: int(row["count"] * row["price"]) + fee, axis=1, fee=1)
        cluster.apply(sales, lambda column: int(column.sum()))
        cluster.apply(sales.groupby([0, 1, 0]), lambda group: (int(group.name), int(group["price"].sum())))
        with cluster.open_run("joblib"):
            joblib.Parallel(backend="mpreg", n_jobs=2)(joblib.delayed(pow)(x, exp=2) for x in range(5))


def iterations():
    """Save the iterations of two parallel loops, of which the second fails. From 0.7.0 on."""
    from IPython.core.interactiveshell import InteractiveShell

    shell = InteractiveShell.instance()
    shell.run_line_magic("load_ext", "mpreg_lab")
    shell.run_line_magic("xmode", "minimal")
    with launched(store="written/store"):
        shell.run_cell("%%mpreg_parallel --always\nfor n in range(20):\n    y = n * n").raise_error()
        shell.run_cell("%%mpreg_parallel --always\nfor n in range(3):\n    y = 6 // (2 - n)")


def pickles():
    """Pickle records and saved runs, as a user may."""
    import pickle

    from mpreg_lab.client.history import SavedRun

    with launched() as cluster:
        list(cluster.map(square, range(3)))
        runs = [cluster.runs[-1], cluster.run(Workflow([Step("a", "square", (4,))]))]
        pickled = [(run.record, SavedRun.from_json(run.to_json())) for run in runs]
        Path("written/runs.pickle").write_bytes(pickle.dumps(pickled))


def noted(x):
    import logging

    print("before")  # noqa: T201
    logging.getLogger("job").warning("item %s", x, extra={"item": x})
    print("after")  # noqa: T201
    return x * RATE


def logs(store="written/store"):
    """Run a cached step that logs, and return its run and the log. 1.0.0 saves the records with the output."""
    import io
    import logging

    log = io.StringIO()
    logging.getLogger("job").addHandler(logging.StreamHandler(log))
    with LocalCluster(1, processes=True, store=store) as cluster:
        cluster.register(noted)
        return cluster.run(Workflow([Step("noted", "noted", (2,), cache=True)], name="logs")), log


def hidden_change(rows):
    return len(getattr(rows, "__iadd" + "__")([0]))


def notices():
    """Save and export a cached run with a lost change, from a node process. From 1.3.0 on."""
    text = "rows = add([1], [2]) | cache()\nn = hidden_change(rows) | cache()\nm = add(rows, [n])"
    with LocalCluster(1, processes=True, store="written/store") as cluster:
        run = cluster.run(mpreg_lab.parse_workflow(text, globals()).workflow)
        run.to_json("written/run.json")


def transit():
    """Export a run whose large result has crossed a slow link. From format 3 of JSON files on."""
    with LocalCluster({"near": [], "far": []}, transport="ws") as cluster:
        cluster.register(array)
        cluster.faults.slow("far", 0.1)
        cluster.run(Workflow([Step("large", "array", (50_000,), node="far")], returns=["large"])).to_json(
            "written/run.json"
        )


def load():
    """Save a load test in which one request of each five fails, as JSON and as a pickle. From 1.5.0 on."""
    import pickle

    def refuse_each_fifth(number):
        if number % 5 == 4:
            raise ValueError("refused")
        return number

    with launched() as cluster:
        result = mpreg_lab.load_test(
            cluster, refuse_each_fifth, args=lambda number: (number,), callers=(1, 2), requests=10, warm_up=0
        )
    result.to_json("written/load.json")
    Path("written/load.pickle").write_bytes(pickle.dumps(result))


WITH_OPTIONS = """
a = add(1, 2) @ "gpu" | retries(2, backoff=0.5, jitter=0.25, retry_on=ValueError) \
    | timeout(30) | wait_for(5) | node("n")
b = add(a, 3) | limit(2, limit_per_node=True, limit_key="db") | rate(600, rate_per=60, rate_key="api")
c = add(b, 4) | cache(ttl=3600, files=["words.txt"]) | seed(7, seed_position=1)
d = add(a, 5) | always_run() | after(c)
e = [add(x, c) | on_error(-1, max_failures=1) for x in [1, "two"]]
"""
EXPORTED = {
    "steps": WITH_OPTIONS,
    "expression": 'a = add([1], [2]) | node("n")\nb = [add(x, 1) | retries(2) for x in a]\nc = add(b[0] * 2, 1)\n',
    "statements": "rows = add([1], [2]) | retries(1)\nrows.append(3)\ntotal = add(sum(rows), 4)\n",
}
"""A script has `Step` objects for the first of these cells, notation for the second, and the text of the third."""


def exports():
    """Write workflows with every option as notation, and their runs as scripts. From 1.5.0 on."""
    from mpreg_lab.workflow.notation import parse_workflow, to_notation

    Path("words.txt").write_text("ash elm")
    with LocalCluster({"n": ["gpu"]}, processes=True) as cluster:
        cluster.register(add)
        for name, cell in EXPORTED.items():
            workflow = parse_workflow(cell, {}).workflow
            Path(f"written/{name}.mpreg").write_text(to_notation(workflow))
            cluster.run(workflow).to_python(f"written/{name}.py")
    # It cannot run without a cached result.
    only_cached = parse_workflow("a = add(1, 2) | cache(cache_only=True)", {}).workflow
    Path("written/only_cached.mpreg").write_text(to_notation(only_cached))


PARTS = {
    part.__name__: part
    for part in (
        *(values, errors, code, json, failure, cached, maps, ranges, applies, cached_map, loops, pickles),
        *(iterations, logs, notices, transit, load, exports),
    )
}

if __name__ == "__main__":
    assert Path(mpreg_lab.__file__).parents[1] == Path.cwd()
    for name in sys.argv[1:] or PARTS:
        PARTS[name]()
