"""The large values of lambdas, methods and partial functions reach a node once, and calls still have their own."""

from __future__ import annotations

import pickle
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from joblib import Parallel, delayed

from mpreg_lab import LocalCluster
from mpreg_lab.engine import lent_values
from tests.cluster.sending.test_definitions import Notebook

MODEL = """
class Model:
    def __init__(self): self.weights, self.rate, self.seen = np.ones(100_000), 1, []
    def __getstate__(self): return vars(self)
    def __setstate__(self, state):
        with open(LOADS, "a") as file: file.write("x")
        vars(self).update(state)
    def score(self, row): return row * self.rate + int(self.weights.sum())
    __call__ = score
    def learn(self, row):
        self.seen.append(row)
        self.weights[0] += 1
        return self.seen, int(self.weights[0])
model = Model()
def score(row): return model.score(row)
def score_with(model, offset, row): return model.score(row - offset) + offset
class Scorer:
    def score(self, row): return model.score(row)
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, processes=True, slots=2) as cluster:
        yield cluster


@pytest.fixture
def notebook(tmp_path: Path) -> Notebook:
    notebook = Notebook(np=np, partial=partial, LOADS=str(tmp_path / "loads"))
    notebook.run(MODEL)
    return notebook


def made(notebook: Notebook, expression: str, **names: Any) -> Any:
    notebook.names.update(names)
    return eval(expression, notebook.names)


@pytest.mark.parametrize(
    "function",
    [
        "lambda row: score(row)",
        "(lambda offset: lambda row: score_with(model, offset, row))(i)",
        "lambda row, own=model: own.score(row)",
        "model.score",
        "model",
        "partial(score_with, model, i)",
        "Scorer().score",
    ],
)
@pytest.mark.weekly
def test_a_node_loads_a_model_a_few_times_for_many_calls(cluster: LocalCluster, notebook: Notebook, function: str):
    rows = range(20)

    called = [cluster.submit(made(notebook, function, i=row), row).result() for row in rows]
    mapped = list(cluster.map(made(notebook, function), rows))
    tasks = (delayed(made(notebook, function, i=row))(row) for row in rows)
    by_joblib = Parallel(n_jobs=2, backend="mpreg", batch_size=1, cluster=cluster)(tasks)

    assert called == mapped == by_joblib == [row + 100_000 for row in rows]
    assert len(Path(notebook.names["LOADS"]).read_text()) < 15


def test_each_call_has_the_values_of_its_submission(cluster: LocalCluster, notebook: Notebook):
    changes = ["", "", "", "model.rate = 2", "", "model.weights[7] = 11", "Model.score = lambda self, row: -row"]
    futures, expected = [], []
    for change in changes:
        notebook.run(change)
        futures.append(cluster.submit(made(notebook, "lambda row: score(row)"), 5))
        expected.append(made(notebook, "score(5)"))

    assert [future.result() for future in futures] == expected
    assert len(set(expected)) == 4


def test_a_call_never_sees_what_another_has_done_to_its_values(cluster: LocalCluster, notebook: Notebook):
    for expression in ("model.learn", "lambda row: model.learn(row)", "partial(Model.learn, model)"):
        one_by_one = [cluster.submit(made(notebook, expression), row).result() for row in range(8)]
        assert one_by_one == [([row], 2) for row in range(8)], expression
    for expression in ("model.learn", "partial(Model.learn, model)"):
        assert list(cluster.map(made(notebook, expression), range(8))) == one_by_one, expression
    assert made(notebook, "model.seen") == []


def test_items_of_a_map_that_run_at_once_do_not_share_the_variables_of_a_lambda(
    cluster: LocalCluster, notebook: Notebook
):
    notebook.run("import threading\ndef threads(): return len({*model.learn(threading.get_ident())[0]})")

    assert set(cluster.map(made(notebook, "lambda _: threads()"), range(300))) == {1}


def test_a_part_of_a_large_value_remains_the_same_object(cluster: LocalCluster, notebook: Notebook):
    notebook.run("seen = model.seen\nother = model")
    for expression in ("lambda: seen is model.seen", "lambda: other is model"):
        assert [cluster.submit(made(notebook, expression)).result() for _ in range(3)] == [True] * 3


def test_a_failed_call_is_debugged_with_the_function_itself(cluster: LocalCluster, notebook: Notebook):
    future = cluster.submit(made(notebook, "model.score"), None)
    assert isinstance(future.exception(), TypeError)
    notebook.run("model.rate = 3")

    function = future.run._call_of(None, None).function

    assert (function.__name__, function.__self__.rate) == ("score", 1)


def test_values_of_another_python_are_refused():
    with pytest.raises(ValueError, match=r"code of Python 2\.7"):
        lent_values.take(b"token", "2.7", pickle.dumps([1]))


IN_TEXTS = """
import pandas as pd
from mpreg_lab import per_node
orders = pd.DataFrame({"customer": [1, 2, -3]})
@per_node
def two(): return 2
def by_query(_): return len(orders.query("customer in @ids"))
def by_eval(_): return eval("int(ids[2])")
def by_globals(_): return int(globals().get("ids", [0, 0, 0])[2])
def by_per_node(_): return eval("two()")
def behind_lambda(helper): return lambda item: helper(item)
"""


@pytest.mark.parametrize("ids", ["np.arange(10)", "np.arange(100_000)", "list(range(100_000))"])
def test_a_variable_that_only_a_text_names_arrives_at_any_size(cluster: LocalCluster, notebook: Notebook, ids: str):
    notebook.run(f"{IN_TEXTS}ids = {ids}")
    for name in ("by_query", "by_eval", "by_globals", "by_per_node"):
        helper = notebook.names[name]
        for function in (notebook.names["behind_lambda"](helper), partial(helper)):
            assert [cluster.submit(function, 0).result(), *cluster.map(function, range(2))] == [2, 2, 2], name
