"""Values that each node builds once: `per_node`, and `functools.cache` in functions that come with their calls."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from mpreg_lab import DaskCluster, LocalCluster, Step, Workflow, parse_workflow, per_node
from mpreg_lab.errors import FunctionError
from mpreg_lab.view.drawing.charts import timeline, timeline_svg
from mpreg_lab.view.reports.state import headline
from mpreg_lab.view.summaries.tables import usage_texts
from tests.cluster.sending.test_definitions import Notebook

MODEL = """
@cluster.per_node
def model():
    note("load")
    yield FACTOR
    note("close")
"""


@pytest.fixture(
    scope="module", params=["threads", "processes", "dask", pytest.param("dask-processes", marks=pytest.mark.weekly)]
)
def cluster(request: pytest.FixtureRequest) -> Iterator[Any]:
    kind = DaskCluster if "dask" in request.param else LocalCluster
    with kind(2, slots=3, processes="processes" in request.param) as cluster:
        yield cluster


class Logged(Notebook):
    """A notebook whose functions write words to a file, with `note`."""

    def __init__(self, cluster: Any, folder: Path) -> None:
        super().__init__(cluster=cluster, LOG=str(folder / "log"), FACTOR=2)
        self._log = folder / "log"
        self.run("def note(word):\n    with open(LOG, 'a') as file: file.write(word + ' ')")

    def __getitem__(self, name: str) -> Any:
        return self.names[name]

    def taken(self) -> list[str]:
        words = self._log.read_text().split() if self._log.exists() else []
        self._log.write_text("")
        return words

    def on_each(self, name: str, *args: Any, **options: Any) -> Any:
        """Call a function four times on each node."""
        cluster = self["cluster"]
        cluster.register(self[name])
        steps = [Step(f"s{i}", name, args, node=node, **options) for i, node in enumerate([*cluster.nodes] * 4)]
        return cluster.run(Workflow(steps), check=False)


@pytest.fixture
def notebook(cluster: Any, tmp_path: Path) -> Iterator[Logged]:
    yield Logged(cluster, tmp_path)
    cluster.clear_per_node()


def values(run: Any) -> set[Any]:
    return set(run.wait().results.values())


def test_all_functions_and_ways_to_call_them_share_one_value_per_node(cluster, notebook):
    notebook.run(MODEL + "def predict(x, k=1): return model() * x * k\ndef other(): return -model()")
    predict = notebook["predict"]
    notebook.run("wrapped = lambda x: predict(x, 3)")

    assert values(notebook.on_each("predict", 1)) == {2}
    assert values(notebook.on_each("other")) == {-2}
    assert list(cluster.map(notebook["wrapped"], range(20))) == [6 * x for x in range(20)]
    assert list(cluster.map(partial(predict, k=2), range(20))) == [4 * x for x in range(20)]
    assert cluster.submit(predict, 5).result() == 10
    assert cluster.run(parse_workflow("ys = [predict(i) for i in range(3)]", {}).workflow)["ys"] == [0, 2, 4]
    assert notebook.taken() == ["load"] * 2


def test_only_a_change_of_its_own_definition_builds_the_value_again(notebook):
    notebook.run(MODEL + "def predict(): return model()")
    notebook.on_each("predict").wait()
    notebook.taken()
    for cell, value, is_built in (
        ("def predict(): return model() + 1", 3, False),
        (MODEL, 3, False),
        ("FACTOR = 5", 6, True),
        (MODEL.replace("FACTOR", "FACTOR * 2"), 11, True),
    ):
        notebook.run(cell)

        assert values(notebook.on_each("predict")) == {value}, cell
        words = notebook.taken()
        assert sorted(words) == (["close", "close", "load", "load"] if is_built else []), cell
        assert words[:1] in ([], ["close"])


def test_the_value_is_an_instance_of_the_latest_class(notebook):
    for _ in range(2):
        notebook.run("class Model: pass\n@cluster.per_node\ndef model(): return Model()")
        notebook.run("def check(): return isinstance(model(), Model)")

        assert values(notebook.on_each("check")) == {True}


def test_a_future_gets_the_value_for_the_settings_of_its_submission(cluster, notebook):
    notebook.run("SETTINGS = {'k': 0}\n@cluster.per_node\ndef model(): return SETTINGS['k']\ndef get(): return model()")
    for k in range(5):
        notebook["SETTINGS"]["k"] = k

        assert cluster.submit(notebook["get"]).result() == k


@pytest.mark.filterwarnings("ignore:.*global variable")
def test_counters_of_the_set_up_and_of_its_value_are_no_change(notebook):
    notebook.run(
        "events, loads = [], 0\n"
        "class Model:\n    calls = 0\n    def predict(self): Model.calls += 1\n"
        "@cluster.per_node\n"
        "def model():\n    global loads\n    loads += 1\n    events.append(Model())\n"
        "    note('load')\n    return Model()\n"
        "def predict():\n    model().predict()\n    events.append('call')"
    )
    for _ in range(3):
        notebook.on_each("predict").wait()

    assert notebook.taken() == ["load"] * 2


def test_each_set_of_arguments_and_each_function_of_a_factory_has_its_own_value(notebook):
    notebook.run(
        "def make(k):\n    @cluster.per_node\n    def model(x):\n"
        "        note('load')\n        return k * x\n    return model\n"
        "two, three = make(2), make(3)\n"
        "def predict(): return two(1), two(x=10), three(1), two(1)"
    )

    assert values(notebook.on_each("predict")) | values(notebook.on_each("predict")) == {(2, 20, 3, 2)}
    assert notebook.taken() == ["load"] * 6


def test_copies_of_an_object_as_argument_share_a_value(cluster, notebook):
    notebook.run("""
class Scorer:
    def __init__(self, factor): self.factor = factor
    @cluster.per_node
    def model(self, size="small"):
        note("load")
        return self.factor
def score(scorer): return scorer.model() + scorer.model("small") + scorer.model(size="small")
""")

    for factor in (1, 2):
        assert values(notebook.on_each("score", notebook["Scorer"](factor))) == {3 * factor}
        assert notebook.taken() == ["load"] * 2


def test_a_failing_set_up_runs_once_per_node_and_again_for_later_steps(cluster, notebook, tmp_path):
    notebook.names["WEIGHTS"] = weights = tmp_path / "weights"
    notebook.run("@cluster.per_node\ndef model():\n    note('load')\n    return WEIGHTS.read_text()")
    notebook.run("def predict(): return model()")

    run = notebook.on_each("predict")

    assert notebook.taken() == ["load"] * 2
    assert [type(error) for error in run.errors.values()] == [FileNotFoundError] * 8
    assert len({step.failure.traceback for step in run.record.failed}) == 1
    assert "set-up of model()" in run.record.failed[0].failure.traceback
    notebook.on_each("predict", retries=1, backoff_s=0.0)
    assert len(notebook.taken()) >= 4
    for _ in cluster.nodes:
        assert isinstance(cluster.submit(notebook["predict"]).exception(), FileNotFoundError)
    weights.write_text("w")
    assert cluster.submit(notebook["predict"]).result() == "w"


def test_values_are_cleaned_up_on_request(cluster, notebook):
    notebook.run(MODEL + "@cluster.per_node\ndef kept(): note('kept')\ndef predict(): return model(), kept()")
    notebook.on_each("predict").wait()
    notebook.taken()

    cluster.clear_per_node(notebook["model"])

    assert notebook.taken() == ["close"] * 2
    notebook.on_each("predict").wait()
    assert notebook.taken() == ["load"] * 2
    with pytest.raises(FunctionError, match="per_node"):
        cluster.clear_per_node(notebook["predict"])


def test_an_async_set_up_is_awaited_once(cluster, notebook):
    notebook.run(
        "import asyncio\n@cluster.per_node\n"
        "async def session():\n    note('open')\n    await asyncio.sleep(0)\n    yield 7\n    note('close')\n"
        "async def fetch(): return await session()"
    )

    assert values(notebook.on_each("fetch")) == {7}
    assert notebook.taken() == ["open"] * 2


def test_the_definition_and_the_files_of_a_value_are_part_of_cache_keys(notebook, tmp_path):
    notebook.names["FOLDER"] = str(tmp_path / "w")
    (weights := tmp_path / "weights.txt").write_text("a")
    cell = "@cluster.per_node\ndef model():\n    with open(FOLDER + 'eights.txt') as file: return file.read() * FACTOR"
    notebook.run(cell + "\ndef predict(): return model()")
    assert values(notebook.on_each("predict")) == values(notebook.on_each("predict", cache=True)) == {"aa"}
    assert {step.status for step in notebook.on_each("predict", cache=True).record.steps.values()} == {"cached"}

    notebook.run(cell + " + '!'")
    assert values(notebook.on_each("predict", cache=True)) == {"aa!"}
    weights.write_text("bc")
    assert values(notebook.on_each("predict", cache=True)) == {"bcbc!"}


def test_the_set_up_has_a_bar_in_the_timeline(notebook):
    notebook.run("import time\n@cluster.per_node\ndef model(): time.sleep(0.02)\ndef predict(): return model()")

    record = notebook.on_each("predict").wait().record

    for lane in timeline(record).lanes:
        [(bar, span)] = [(bar, span) for bar in lane.bars for span in bar.set_ups if not span.waited]
        assert span.text == "set-up of model()"
        assert bar.busy[0] <= span.start_s < span.end_s <= bar.busy[1]
        assert dict(usage_texts(record.steps[bar.step]))["Set-up"].startswith("model()")
    assert timeline_svg(record).count('stroke-dasharray="none"') == 2


@pytest.mark.weekly
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_node_cleans_up_when_it_ends_and_builds_again_after_a_restart(processes, tmp_path):
    with LocalCluster(1, processes=processes) as cluster:
        notebook = Logged(cluster, tmp_path)
        notebook.run(MODEL + "def predict(): return model()")
        for end in (cluster.restart, cluster.stop_node):
            notebook.on_each("predict").wait()
            end("node-1")
            assert notebook.taken() == ["load", "close"]
        cluster.restart("node-1")
        notebook.on_each("predict").wait()

    assert notebook.taken() == ["load", "close"]


def test_simultaneous_first_calls_wait_for_one_set_up():
    arrived, built = threading.Barrier(4), []

    @per_node
    def model():
        built.append(object())
        return len(built)

    def predict(_):
        arrived.wait(30)
        return model()

    with LocalCluster(1, slots=4) as cluster:
        futures = [cluster.submit(predict, i) for i in range(4)]

        assert [future.result() for future in futures] == [1] * 4


def test_the_program_has_a_value_of_its_own_and_mistakes_are_named():
    @per_node
    def model(*names):
        return [model(*names)] if names else []

    assert model() is model()
    with pytest.raises(FunctionError, match=r"model\(\) must be hashable"):
        model([])
    with pytest.raises(FunctionError, match="needs its own value"):
        model("loop")
    with pytest.raises(FunctionError, match="not 3"):
        per_node(3)


def test_functools_cache_holds_behind_lambdas_and_partial_functions(tmp_path):
    with LocalCluster(1, slots=1, processes=True) as cluster:
        notebook = Logged(cluster, tmp_path)
        notebook.run(
            "import functools\n@functools.cache\ndef load():\n    note('load')\n    return FACTOR\n"
            "def predict(x, k): return load() * x * k\n"
            "STATE = {}\n@functools.cache\ndef prepare(): STATE['k'] = 3\n"
            "wrapped = lambda x: predict(x, 1)\n"
            "class Prepared:\n    def __call__(self, x): return prepare() or STATE['k'] * x"
        )
        for factor in (2, 5):
            notebook.run(f"FACTOR = {factor}")
            for function in (notebook["wrapped"], partial(notebook["predict"], k=1)):
                assert list(cluster.map(function, range(10))) == [factor * x for x in range(10)]
            assert notebook.taken() == ["load"]

        assert list(cluster.map(notebook["Prepared"](), range(4))) == [0, 3, 6, 9]


def test_a_run_names_the_set_up_that_it_waits_for():
    named = threading.Event()

    @per_node
    def model() -> bool:
        return named.wait(30)

    with LocalCluster(1) as cluster:
        cluster.register(lambda: model(), name="predict")
        run = cluster.submit(Workflow([Step("a", "predict")]))
        run.on_change(lambda run: headline(run.record).endswith("waiting for the set-up of model()") and named.set())

        assert run.wait(60)["a"] is True
