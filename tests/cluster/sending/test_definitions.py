"""Functions that are defined again, as when a notebook cell is run again: steps run the new code."""

from __future__ import annotations

import importlib
import os
import re
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd
import pytest
from IPython.extensions.autoreload import ModuleReloader
from sklearn.linear_model import LinearRegression

from mpreg_lab import Client, DaskCluster, LocalCluster, Ref, Step, Workflow
from mpreg_lab.cluster.sending import module_files, variables
from mpreg_lab.cluster.sending.versions import FunctionVersions
from mpreg_lab.errors import FunctionError, UnknownFunctionError
from mpreg_lab.types import FunctionName, StepName
from tests.cluster.launching import WAYS, launched

WORK = FunctionName("work")


@pytest.fixture(scope="module", params=[*WAYS, "dask", pytest.param("dask-processes", marks=pytest.mark.weekly)])
def cluster(request: pytest.FixtureRequest) -> Iterator[Any]:
    way = request.param
    nodes: dict[str, list[str]] = {"a": [], "b": []}
    with DaskCluster(2, processes=way == "dask-processes") if "dask" in way else launched(nodes, way) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def processes() -> Iterator[LocalCluster]:
    """One node in a process, for tests that neither edit modules nor restart it."""
    with LocalCluster(1, processes=True) as cluster:
        yield cluster


class Notebook:
    """Runs cells in a separate namespace, as a notebook runs them in `__main__`."""

    def __init__(self, **names: Any) -> None:
        self.names: dict[str, Any] = {"__name__": "__main__", **names}

    def run(self, cell: str) -> None:
        exec(compile(cell, "<cell>", "exec"), self.names)


def test_the_new_code_runs(cluster: Any):
    notebook = Notebook(cluster=cluster)
    notebook.run("def helper(x): return x + 1")
    notebook.run("SETTINGS = {'factor': 1}\nLARGE = list(range(1000))")
    notebook.run("@cluster.function\ndef work(x): return helper(x) * SETTINGS['factor'] * len(LARGE)")
    seen = [cluster.call("work", 1)]
    for cell in (
        "def helper(x): return x + 2",
        "SETTINGS['factor'] = 10",
        "LARGE = [0] * 2",
        "def work(x): return -helper(x)",
        "def helper(x): return x",
        "async def work(x, y=5): return helper(y)",
    ):
        notebook.run(cell)
        seen.append(cluster.call("work", 1))

    assert seen == [2000, 3000, 30000, 60, -3, -1, 5]


def test_a_run_uses_its_functions_as_they_were_when_it_began(cluster: Any, tmp_path: Path):
    gate = tmp_path / "open"
    notebook = Notebook(cluster=cluster, sleep=time.sleep)
    notebook.run("@cluster.function\ndef work(gate):\n    while not gate.exists(): sleep(0.01)\n    return 'old'")
    earlier = cluster.submit(Workflow([Step(f"s{i}", "work", (gate,)) for i in range(30)]))

    notebook.run("def work(gate): return 'new'")
    later = cluster.submit(Workflow([Step("s", "work", (gate,))]))
    gate.touch()

    assert later.wait(30)["s"] == "new"
    assert set(earlier.wait(30).results.values()) == {"old"}
    assert cluster.call("work", gate) == "new"


def test_a_changed_helper_of_a_method_is_used_also_by_steps_with_cache(cluster: Any):
    notebook = Notebook(cluster=cluster)
    notebook.run(
        "class Base:\n    def add(self, x): return helper(x)\n"
        "class Model(Base):\n    factors = [1]\n    @property\n    def doubled(self): return helper(self.factors[0])\n"
        "model = Model()\n"
        "@cluster.function\ndef work(x): return model.add(x) + Model().doubled"
    )
    seen = []
    for cell in ("def helper(x): return x", "def helper(x): return 10 * x", "Model.factors[0] = 2"):
        notebook.run(cell)
        seen.append(cluster.run(Workflow([Step("a", "work", (1,), cache=True)]))["a"])

    assert seen == [2, 20, 30]


@pytest.mark.parametrize("way", ["memory", "processes"])
def test_earlier_results_use_the_latest_version_of_their_class(way: str):
    notebook = Notebook(lock=threading.Lock())
    notebook.run(
        "class Model:\n    cut = 1\n    def predict(self): return self.cut, helper()\n"
        "def helper(): return 1\n"
        "def train(): return Model()\n"
        "def predict(model): return model.predict()"
    )
    with launched({"a": []}, way) as cluster:
        for name in ("train", "predict"):
            cluster.register(notebook.names[name])
        run = cluster.run(Workflow([Step("m", "train"), Step("p", "predict", (Ref("m"),))]))
        notebook.run("Model.cut = 2\ndef helper(): return 2")
        with pytest.warns(UserWarning, match="outdated results of m: `helper` changed"):
            again = run.rerun(from_step="p")
        # The class comes with the result, as it was when it was created.
        new = cluster.submit(notebook.names["predict"], cluster.submit(notebook.names["train"]))
        assert (run["p"], again["p"], new.result()) == ((1, 1), (2, 2), (2, 2))

        cluster.restart("a")
        model = cluster.submit(notebook.names["train"])
        model.result()
        notebook.run("class Other: lock = lock\ndef helper(): return 3")
        assert cluster.submit(notebook.names["predict"], model).result() == (2, 3)


def test_variables_in_queries_of_pandas_are_used_also_by_steps_with_cache(cluster: Any):
    notebook = Notebook(cluster=cluster, table=pd.DataFrame({"price": range(10)}), LIMIT=2)
    notebook.run("@cluster.function\ndef count(table): return len(table.query('price > @LIMIT'))")
    seen = []
    for limit in (2, 7):
        notebook.names["LIMIT"] = limit
        seen.append(cluster.run(Workflow([Step("a", "count", (notebook.names["table"],), cache=True)]))["a"])

    assert seen == [7, 2]


def test_a_decorated_function_with_a_name_of_its_own_stays_decorated(cluster: Any, monkeypatch: pytest.MonkeyPatch):
    program = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", program)
    exec(
        "from functools import wraps\n"
        "def loud(f):\n    @wraps(f)\n    def inner(): return f() + '!'\n    return inner\n"
        "def word(): return 'yes'\nloud_word = loud(word)",
        vars(program),
    )
    workflow = Workflow([Step("a", "loud_word")])
    seen = [cluster.run(workflow)["a"], cluster.run(workflow)["a"]]
    exec("def word(): return 'no'", vars(program))
    seen.append(cluster.run(workflow)["a"])
    exec("loud_word = loud(word)", vars(program))
    seen.append(cluster.run(workflow)["a"])

    assert seen == ["yes!", "yes!", "yes!", "no!"]


def test_changed_flags_are_sent_also_if_other_flags_have_the_same_value(cluster: Any):
    notebook = Notebook(cluster=cluster)
    notebook.run("A, B, C = True, False, False\n@cluster.function\ndef flags(): return A, B, C")
    seen = [cluster.call("flags")]
    notebook.run("B = True")

    assert [*seen, cluster.call("flags")] == [(True, False, False), (True, True, False)]


def test_waiting_calls_use_the_variables_as_they_were_when_submitted(processes: LocalCluster):
    notebook = Notebook(
        sleep=time.sleep,
        settings={"size": 0, "options": SimpleNamespace(), "make": lambda: 1},
        options=SimpleNamespace(size=0),
        model=LinearRegression(),
        size=0,
    )
    notebook.names["cluster"] = processes
    notebook.run(
        "class Base: size = 0\n"
        "class Config(Base): sizes = [0]\n"
        "def work():\n"
        "    sleep(0.05)\n"
        "    return settings['size'], options.size, model.copy_X, size, Config.size, Config.sizes[0]\n"
        "cluster.submit(work).result()\n"
        "calls = []\n"
        "for size in range(3):\n"
        "    settings['size'] = options.size = model.copy_X = Base.size = Config.sizes[0] = size\n"
        "    calls.append(cluster.submit(work))\n"
        "results = [call.result() for call in calls]"
    )

    assert notebook.names["results"] == [(size,) * 6 for size in range(3)]


def test_a_random_generator_of_the_program_that_all_nodes_would_copy_is_a_warning(processes: LocalCluster):
    notebook = Notebook(rng=np.random.default_rng(0))
    notebook.run("def helper(): return rng.normal()\ndef simulate(): return helper()")
    with pytest.warns(UserWarning, match=r"helper\(\) uses the random generator 'rng'"):
        processes.submit(notebook.names["simulate"]).result()
    with pytest.warns(UserWarning, match=r"helper\(\) uses the random generator 'rng'"):
        processes.register(notebook.names["simulate"])


def test_functions_have_their_own_copies_of_settings_that_others_change(processes: LocalCluster):
    notebook = Notebook()
    notebook.run(
        "class Config: alpha = 1\ndef trial(): Config.alpha = 5; return score()\ndef score(): return Config.alpha"
    )
    for name in ("score", "trial"):
        processes.register(notebook.names[name])

    assert [processes.call(name) for name in ("score", "trial", "score")] == [1, 5, 1]


def test_classes_without_methods_stay_the_same_class_on_nodes(processes: LocalCluster):
    notebook = Notebook()
    notebook.run(
        "class Point: x = 1\nclass Missing: text = '?'\n"
        "def make(): return Point()\n"
        "def check(p, missing, default=Missing): return isinstance(p, Point), missing is Missing, default is Missing\n"
        "class Adam: lr = 0.1\n"
        "def build(kind): kind().lr = Adam.lr; return kind()"
    )
    make, check, point, missing = (notebook.names[name] for name in ("make", "check", "Point", "Missing"))
    made = processes.submit(make)
    assert isinstance(made.result(), point)
    assert processes.submit(check, made, missing).result() == (True, True, True)
    adam = notebook.names["Adam"]
    assert type(processes.submit(partial(notebook.names["build"], adam)).result()) is adam
    for function in (make, check):
        processes.register(function)
    assert isinstance(processes.call("make"), point)
    assert processes.call("check", point(), missing) == (True, True, True)


@pytest.mark.weekly
@pytest.mark.parametrize("way", ["memory", "processes"])
def test_functions_of_random_return_other_numbers_on_each_call(way: str):
    notebook = Notebook()
    notebook.run(
        "from random import randint\nfrom numpy.random import normal\ndef draw(): return randint(0, 10**9), normal()"
    )
    with launched({"a": []}, way) as cluster:
        calls = [
            cluster.submit(function) for function in (notebook.names["draw"], lambda: notebook.names["draw"]()) * 4
        ]
        dice = [cluster.submit(notebook.names["randint"], 0, 10**9) for _ in range(4)]

        assert len({number for call in calls for number in call.result()}) == 16
        assert len({roll.result() for roll in dice}) == 4


def test_local_variables_and_attributes_with_the_name_of_a_global_one_cause_no_warning(processes: LocalCluster):
    notebook = Notebook(rng=np.random.default_rng(0), total=0, items=[])
    notebook.run(
        "def work(sim):\n"
        "    total, items = 0, []\n"
        "    def add():\n        nonlocal total\n        total += 1\n        items.append(total)\n"
        "    add()\n    sim.rng = 1\n    return total + sim.rng"
    )
    # Warnings are errors in tests.
    assert processes.submit(notebook.names["work"], SimpleNamespace()).result() == 2


def test_a_function_that_changes_a_global_variable_is_a_warning(processes: LocalCluster):
    notebook = Notebook(seen=[], net=pd.Series([1]), total=0)
    notebook.run("def quiet(): net.add(1)\ndef add(): seen.append(1)\ndef count():\n    global total\n    total += 1")
    with pytest.warns(UserWarning, match=r"count\(\) changes the global variable 'total'") as said:
        processes.register(notebook.names["count"])
    for name in ("quiet", "add"):
        processes.register(notebook.names[name])
    steps = processes.run(Workflow([Step("quiet", "quiet"), Step("add", "add")])).record.steps

    assert steps["quiet"].printed == ""
    assert said[0].filename != variables.__file__
    assert "'seen' has changed while add() ran" in steps["add"].printed


def test_a_function_that_changes_a_global_object_is_a_warning_unless_it_fills_a_cache(processes: LocalCluster):
    notebook = Notebook()
    notebook.run(
        "class Stats:\n    def __init__(self): self.n, self.model, self._seen = 0, None, []\nstats = Stats()\n"
        "def tally(): stats.n += 1\n"
        "def load(): stats.model = [1]; stats._seen.append(1); stats.later = 1"
    )

    printed = {}
    for name in ("load", "tally"):
        call = processes.submit(notebook.names[name])
        call.result()
        printed[name] = call.run.record.steps[name].printed

    assert "'stats' has changed while tally() ran" in printed["tally"]
    assert "has changed" not in printed["load"]


def test_a_function_that_changes_its_default_or_its_attribute_is_a_warning(capfd: pytest.CaptureFixture[str]):
    notebook = Notebook()
    notebook.run("def count(x, *, rows=[]): count.calls += 1; rows.append(x)\ncount.calls = 0")
    with LocalCluster(1, processes=True) as cluster:
        assert list(cluster.map(lambda x, known=[1], n=2: x * n + len(known), range(40)))[-1] == 79
        assert "has changed" not in "".join(capfd.readouterr())

        list(cluster.map(lambda x, seen=[]: seen.append(x) or len(seen), range(40)))
        cluster.submit(lambda x, memo={}: memo.setdefault(x, 1), 1).result()
        cluster.submit(notebook.names["count"], 1).result()

    assert set(re.findall(r"'(.+?)' has changed", "".join(capfd.readouterr()))) == {
        "seen",
        "memo",
        "rows",
        "count.calls",
    }


def test_a_node_that_starts_while_a_function_is_corrected_has_the_new_version(monkeypatch: pytest.MonkeyPatch):
    with LocalCluster(1, processes=True) as cluster:
        cluster.register(lambda: "old", name="work")
        on_each = cluster._launcher.on_each

        async def start_meanwhile(todo: Any) -> None:
            monkeypatch.undo()
            await on_each(todo)
            await cluster._registry.register_matching(cluster._launcher.handles["node-1"])

        monkeypatch.setattr(cluster._launcher, "on_each", start_meanwhile)
        cluster.register(lambda: "new", name="work")

        assert cluster.call("work") == "new"


@pytest.mark.weekly
def test_a_restarted_node_has_the_variables_that_were_sent():
    notebook = Notebook(size=1, settings={"size": 1})
    with LocalCluster(1, processes=True) as cluster:
        notebook.run("def work(): return size + settings['size']")
        cluster.register(notebook.names["work"])
        notebook.run("size = settings['size'] = 2")

        cluster.restart("node-1")

        # A run that is waiting for the node would use this value. `cluster.call` sends the function again.
        handle = cluster._launcher.handles["node-1"]
        run = Client(handle.member.url, token=cluster.token).call("work")
        assert run == 2
        assert cluster.call("work") == 4


@pytest.mark.parametrize("way", ["memory", "processes"])
def test_a_call_uses_the_function_that_was_submitted(way: str):
    notebook = Notebook()
    with launched({"a": []}, way) as notebook.names["cluster"]:
        notebook.run(
            "calls = []\n"
            "for k in range(5):\n"
            "    def scale(x, k=k): return k * x\n"
            "    calls.append(cluster.submit(scale, 10))\n"
            "results = [call.result() for call in calls]"
        )

    assert notebook.names["results"] == [0, 10, 20, 30, 40]


@pytest.mark.parametrize("way", ["memory", "processes"])
def test_a_call_that_waits_for_another_uses_the_function_that_was_submitted(way: str, tmp_path: Path):
    notebook = Notebook(sleep=time.sleep, gate=tmp_path / "open")
    with launched({"a": []}, way) as notebook.names["cluster"]:
        notebook.run(
            "def load(gate):\n    while not gate.exists(): sleep(0.01)\n    return 10\n"
            "first, calls = cluster.submit(load, gate), []\n"
            "for k in range(3):\n"
            "    def scale(x, k=k): return k * x\n"
            "    calls.append(cluster.submit(scale, first))\n"
            "def same(x): return x\n"
            "last = cluster.submit(same, first)\n"
            "gate.touch()\n"
            "results = [call.result() for call in calls]"
        )

    assert notebook.names["results"] == [0, 10, 20]
    # Functions that have not changed are not sent again, because their variables may be large.
    assert notebook.names["last"].run.workflow.steps[0].function == "same"


def test_other_processes_use_the_variables_that_a_function_had_when_it_was_submitted(processes: LocalCluster):
    notebook = Notebook()
    notebook.names["cluster"] = processes
    notebook.run(
        "from functools import partial\n"
        "def scale(x): return factor * x\n"
        "def sweep(): return [cluster.submit(lambda x: inner * x, 10) for inner in range(5)]\n"
        "def partials(): return [cluster.submit(partial(lambda x: inner * x, x=10)) for inner in range(5)]\n"
        "calls = sweep() + partials()\n"
        "for factor in range(5): calls.append(cluster.submit(lambda x: scale(x), 10))\n"
        "results = [call.result() for call in calls]"
    )

    assert notebook.names["results"] == [0, 10, 20, 30, 40] * 3


def test_functions_with_a_cache_are_sent_as_code_and_can_be_redefined(cluster: Any):
    notebook = Notebook(cluster=cluster)
    notebook.run("from functools import cache\n@cache\ndef power(n): return 2 * power(n - 1) if n else 1")
    notebook.run("@cluster.function\ndef use(n): return power(n)")
    seen = [cluster.call("use", 3)]
    notebook.run("@cache\ndef power(n): return -n")
    seen.append(cluster.call("use", 3))

    assert seen == [8, -3]


def test_functions_with_variants_for_types_are_sent_and_can_get_more(cluster: Any):
    notebook = Notebook(cluster=cluster)
    notebook.run("from functools import singledispatch\n@singledispatch\ndef kind(x): return 'other'")
    notebook.run("@kind.register\ndef _(x: list): return f'list of {kind(x[0])}'")
    notebook.run("@cluster.function\ndef use(x): return kind(x)\ncluster.register(kind)")
    seen = [cluster.call("kind", [5]), cluster.call("use", [5])]
    notebook.run("@kind.register\ndef _(x: int): return 'number'")
    seen += [cluster.call("kind", [5]), cluster.call("use", [5])]

    assert seen == [*["list of other"] * 2, *["list of number"] * 2]


def test_functions_of_the_program_need_no_registration(cluster: Any, monkeypatch: pytest.MonkeyPatch):
    program = ModuleType("__main__")
    exec("import math\ndef halve(x): return x / 2", vars(program))
    monkeypatch.setitem(sys.modules, "__main__", program)
    steps = [Step("half", "halve", (8,)), Step("root", "math.sqrt", (Ref("half"),)), Step("list", "sorted", ([2, 1],))]

    assert cluster.run(Workflow(steps)).results == {"root": 2.0, "list": [1, 2]}


def test_the_error_for_a_mistyped_function_names_that_of_the_program(monkeypatch: pytest.MonkeyPatch):
    program = ModuleType("__main__")
    exec("halves = None\ndef halve(x): return x / 2", vars(program))
    monkeypatch.setitem(sys.modules, "__main__", program)

    with LocalCluster(1, transport="ws") as cluster:
        for call in (lambda: cluster.run(Workflow([Step("half", "halves", (8,))])), lambda: cluster.call("halves", 8)):
            with pytest.raises(
                UnknownFunctionError, match=r"no node has a function 'halves'\. Did you mean 'halve'\?$"
            ):
                call()
        with Client(cluster.url) as client, pytest.raises(UnknownFunctionError, match="Functions: echo, echos"):
            client.run(Workflow([Step("half", "halves", (8,))]))


def test_names_in_workflows_refer_to_their_current_values(cluster: Any, monkeypatch: pytest.MonkeyPatch):
    program = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", program)
    exec(
        "class Model:\n    def __init__(self, k): self.k = k\n    def predict(self, x): return self.k * x\n"
        "    __call__ = predict",
        vars(program),
    )
    workflow = Workflow(
        [Step("a", "model.predict", (1,)), Step("b", "power", (2,)), Step("c", "add", (1,)), Step("d", "model", (1,))]
    )

    found = []
    for cell in (
        "from functools import partial\nmodel = Model(1)\npower = partial(pow, 1)\nadd = lambda x: x + 1",
        "model = Model(2)\npower = partial(pow, 2)\nadd = lambda x: x + 2",
        "model.k = 3\npower = partial(pow, 3)\nadd = lambda x: x + 3",
    ):
        exec(cell, vars(program))
        found.append(tuple(cluster.run(workflow).results.values()))

    assert found == [(1, 1, 2, 1), (2, 4, 3, 2), (3, 9, 4, 3)]


@pytest.mark.parametrize("way", WAYS)
def test_nodes_do_not_keep_the_object_of_a_method(way: str, monkeypatch: pytest.MonkeyPatch):
    program = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", program)
    exec("class Model:\n    def predict(self, x): return 2 * x\nmodel = Model()", vars(program))
    with launched({"a": []}, way) as cluster:
        run = cluster.run(Workflow([Step("a", "model.predict", (1,)), Step("b", "model.predict", (Ref("a"),))]))

        assert run.results == {"b": 4}
        assert run.record.steps[StepName("b")].plan.function == "model.predict"
        assert run._call_of("a", None).function(1) == 2
        assert "model.predict" not in [function.name for function in cluster.nodes["a"].functions]


def test_a_rerun_uses_the_corrected_function(cluster: Any):
    notebook = Notebook(cluster=cluster)
    notebook.run("@cluster.function\ndef first(): return 1")
    notebook.run("@cluster.function\ndef broken(x): return x / 0")
    run = cluster.run(Workflow([Step("a", "first"), Step("b", "broken", (1,))]), check=False)
    notebook.run("def broken(x): return x / 2")

    assert run.rerun(from_failed=True)["b"] == 0.5


def test_assigning_other_values_to_the_name_of_a_function_does_not_replace_it(cluster: Any):
    notebook = Notebook(cluster=cluster)
    notebook.run(
        "from functools import wraps\n"
        "def loud(f):\n    @wraps(f)\n    def inner(*a): return str(f(*a)) + '!'\n    return inner\n"
        "@loud\n@cluster.function\ndef inside(): return 1\n"
        "for k in (1, 2):\n    def scale(x, k=k): return k * x\n    cluster.register(scale, name=f'scale{k}')\n"
        "@cluster.function\ndef other(): return 'kept'\n"
        "other = 5\n"
        "@cluster.function\ndef add(a, b): return a + b\n"
        "def add(a, b): return cluster.call('add', a, b)"
    )

    found = [cluster.call("inside"), cluster.call("scale1", 10), cluster.call("scale2", 10), cluster.call("other")]
    assert found == [1, 10, 20, "kept"]
    assert notebook.names["add"](1, 2) == 3


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Path, ModuleType]]:
    """A module that the user wrote, next to the notebook."""
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.syspath_prepend(tmp_path)
    path = tmp_path / "my_functions.py"
    path.write_text("def answer(): return 'old'\n")
    yield path, importlib.import_module(path.stem)
    del sys.modules[path.stem]


@pytest.mark.parametrize("way", ["memory", "processes"])
def test_a_function_of_an_edited_and_reloaded_module_is_sent_again(way: str, module: tuple[Path, ModuleType]):
    path, loaded = module
    with launched({"a": []}, way) as cluster:
        cluster.register(loaded.answer)
        before = cluster.call("answer")
        path.write_text("def answer(): return 'the new one'\n")
        importlib.reload(loaded)

        assert (before, cluster.call("answer")) == ("old", "the new one")


def test_functions_that_use_an_edited_and_reloaded_module_are_sent_again(module: tuple[Path, ModuleType]):
    path, loaded = module
    with LocalCluster(1, processes=True) as cluster:
        notebook = Notebook(cluster=cluster, helpers=loaded)
        notebook.run("@cluster.function\ndef ask(): return helpers.answer()")

        def answers() -> list[str]:
            return [cluster.call("ask"), cluster.submit(loaded.answer).result()]

        before = answers()
        path.write_text("TEXT = 'the new one'\ndef answer(): return TEXT\n")
        importlib.reload(loaded)

        assert (before, answers()) == (["old"] * 2, ["the new one"] * 2)


MODULE = """
import threading
VERSION = {version!r}
class Counter:
    def __init__(self): self.lock = threading.Lock()
    def version(self):
        with self.lock: return VERSION
lock, local, counter = threading.Lock(), threading.local(), Counter()
def answer():
    with lock: return [VERSION, counter.version(), getattr(local, "version", VERSION)]
"""


def test_edited_modules_can_have_variables_that_cannot_be_sent(module: tuple[Path, ModuleType]):
    path, loaded = module
    path.write_text(MODULE.format(version="1"))
    importlib.reload(loaded)
    with LocalCluster(1, processes=True) as cluster:
        notebook = Notebook(cluster=cluster, helpers=loaded)
        notebook.run("@cluster.function\ndef ask(): return helpers.answer()")

        before = cluster.call("ask")
        path.write_text(MODULE.format(version="the new one") + "def added():\n    with lock: return VERSION\n")
        importlib.reload(loaded)

        assert (before, cluster.call("ask")) == (["1"] * 3, ["the new one"] * 3)
        assert cluster.submit(vars(loaded)["added"]).result() == "the new one"


@pytest.mark.weekly
@pytest.mark.parametrize("way", ["importlib.reload", "%autoreload"])
def test_nodes_use_edited_classes_and_modules_that_import_them(
    way: str, tmp_path: Path, module: tuple[Path, ModuleType], monkeypatch: pytest.MonkeyPatch
):
    path, loaded = module
    monkeypatch.setattr(module_files, "_FILES_S", 0)
    text = "class Model:\n    def predict(self): return {!r}\n"
    path.write_text(text.format("old"))
    importlib.reload(loaded)
    (tmp_path / "my_checks.py").write_text(
        "from my_functions import Model\ndef check(model): return model.predict(), isinstance(model, Model)\n"
    )
    importlib.import_module("my_checks")
    try:
        with LocalCluster(1, processes=True) as cluster:

            def answers() -> list[Any]:
                model = vars(loaded)["Model"]()
                checked = cluster.submit(lambda model: importlib.import_module("my_checks").check(model), model)
                return [cluster.submit(lambda model: model.predict(), model).result(), checked.result()]

            before = answers()
            autoreload = ModuleReloader()
            autoreload.enabled = True
            path.write_text(text.format("the new one"))
            if way == "%autoreload":
                autoreload.check(check_all=True)
            else:
                importlib.reload(loaded)

            # Only %autoreload updates the class that the other module has imported.
            plain = sys.modules["my_checks"].check(vars(loaded)["Model"]())
            assert plain == ("the new one", way == "%autoreload")
            assert (before, answers()) == (["old", ("old", True)], ["the new one", plain])
    finally:
        del sys.modules["my_checks"]


def test_inner_functions_of_an_edited_module_do_not_replace_each_other(module: tuple[Path, ModuleType]):
    path, loaded = module
    with LocalCluster(1, processes=True) as cluster:
        cluster.submit(loaded.answer).result()
        path.write_text("def scale(factor): return lambda x: factor * x\n")
        importlib.reload(loaded)
        calls = [cluster.submit(vars(loaded)["scale"](factor), 10) for factor in range(5)]

        assert [call.result() for call in calls] == [0, 10, 20, 30, 40]


def test_an_edited_module_that_a_node_cannot_load_is_a_warning(module: tuple[Path, ModuleType]):
    path, loaded = module
    with LocalCluster(1, processes=True) as cluster:
        before = cluster.submit(loaded.answer).result()
        path.write_text(
            f"import os, threading\nassert os.getpid() == {os.getpid()}, 'in use'\n"
            "def answer(lock=threading.Lock()): return 'the new one'\n"
        )
        importlib.reload(loaded)
        with (
            pytest.warns(RuntimeWarning, match="my_functions.answer differs"),
            pytest.warns(UserWarning, match=r"my_functions \(AssertionError: in use\) cannot be loaded"),
        ):
            after = cluster.submit(loaded.answer).result()

        assert (before, after) == ("old", "old")


def test_nodes_know_the_classes_of_a_module_after_its_variables_were_set(module: tuple[Path, ModuleType]):
    path, loaded = module
    path.write_text("N = 1\nclass Item: pass\ndef check(item): return N, isinstance(item, Item)\n")
    importlib.reload(loaded)
    with LocalCluster(1, processes=True) as cluster:
        names = vars(loaded)
        before = cluster.submit(names["check"], names["Item"]()).result()
        names["N"] = 2

        assert (before, cluster.submit(names["check"], names["Item"]()).result()) == ((1, True), (2, True))


def test_modules_that_have_not_changed_are_not_sent_again(module: tuple[Path, ModuleType]):
    path, loaded = module
    path.write_text(
        "class Large:\n    def __reduce__(self): raise AssertionError('it was sent')\nLARGE = Large()\nN = 1\n"
    )
    importlib.reload(loaded)
    with LocalCluster(1, processes=True) as cluster:
        notebook = Notebook(cluster=cluster, helpers=loaded)
        notebook.run("@cluster.function\ndef ask(): return helpers.N")
        notebook.run("def ask(): return -helpers.N if helpers.LARGE else 0")
        assert cluster.call("ask") == -1


def test_nodes_follow_the_working_directory_and_the_import_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (tmp_path / "data.txt").write_text("found")
    (tmp_path / "my_later_module.py").write_text("def read(): return open('data.txt').read()\n")
    with LocalCluster(2, processes=True) as cluster:
        cluster.submit(os.getcwd).result()
        monkeypatch.chdir(tmp_path)
        monkeypatch.syspath_prepend(tmp_path)
        read = importlib.import_module("my_later_module").read

        assert list(cluster.map(lambda _: read(), range(4))) == ["found"] * 4


def test_nodes_receive_changes_of_the_environment(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("MPREG_TEST_OLD", "old")
    with LocalCluster(1, processes=True) as cluster:
        seen = [cluster.submit(os.getenv, "MPREG_TEST_OLD").result()]
        monkeypatch.setenv("MPREG_TEST_NEW", "caf\udce9")
        monkeypatch.delenv("MPREG_TEST_OLD")
        monkeypatch.setenv("MPREG_TOKEN", "secret")
        names = ["MPREG_TEST_OLD", "MPREG_TEST_NEW", "MPREG_TOKEN"]

        assert [*seen, *cluster.map(os.getenv, names)] == ["old", None, "caf\udce9", None]


def test_a_new_definition_that_cannot_be_sent_is_an_error_each_time():
    from mpreg_lab.errors import FunctionError

    with LocalCluster(1, processes=True) as cluster:
        notebook = Notebook(cluster=cluster)
        notebook.run("import threading\n@cluster.function\ndef work(): return 1")
        notebook.run("lock = threading.Lock()\ndef work(): return lock.locked()")
        for _ in range(2):
            with pytest.raises(FunctionError, match="work"):
                cluster.call("work")


@pytest.mark.parametrize(
    "change",
    [
        "ARRAY[0] = 5",
        "TABLE.loc[0, 'x'] = 5",
        "TABLE['new'] = 1",
        "LONG.append(1)",
        "LONG[500] = 0",
        "RATES[500] = 2",
        "SETTINGS.rate = 2",
        "SETTINGS.inner.rate = 2",
        "MODEL.fit([[1], [2]], [3, 9])",
        "ITEMS['array'][0] = 5",
        "ITEMS['model'].set_params(positive=True)",
        "ITEMS['make'] = lambda: 2",
        "def helper(): return 2",
        "COUNTS['a'] += 1",
        "LAST.append(helper)",
        "Config.layers.append(helper)",
        "Car.price = 2",
        "Bus.price = 2",
    ],
)
def test_variables_that_were_changed_in_place_are_sent_again(change: str):
    inner = SimpleNamespace(rate=1)
    notebook = Notebook(
        ARRAY=np.zeros(3),
        TABLE=pd.DataFrame({"x": [1, 2], "text": ["a", "b"]}),
        LONG=list(range(1000)),
        RATES=dict.fromkeys(range(1000), 1),
        SETTINGS=type("Settings", (), {"__module__": "__main__"})(),
        MODEL=LinearRegression().fit([[1], [2]], [1, 2]),
        COUNTS=Counter("a"),
        LAST=deque([LinearRegression()]),
        ITEMS={"array": np.zeros(3), "model": LinearRegression()},
    )
    notebook.names["SETTINGS"].inner = inner
    notebook.run("def helper(): return 1\nITEMS['make'] = lambda: helper()\nclass Config: layers = [10]")
    notebook.run("class Car: price = 1\nclass Bus: price = 1\nCARS = [Car() for _ in range(999)]")
    notebook.names["BUSES"] = np.array([notebook.names["Bus"]()])
    notebook.run(
        "def work(): return ARRAY, TABLE, LONG, RATES, SETTINGS, MODEL, ITEMS, COUNTS, LAST, Config, CARS, BUSES"
    )
    versions = FunctionVersions(by_code=True)
    versions.note("work", notebook.names["work"])
    assert versions.changed([WORK]) == {}

    notebook.run(change)

    assert versions.changed([WORK]) == {WORK: notebook.names["work"]}


def test_each_item_of_a_large_array_is_compared_also_within_a_cell():
    notebook = Notebook(LARGE=np.zeros(1_000_000))
    notebook.run("def work(): return LARGE")
    versions = FunctionVersions(by_code=True)
    versions.note("work", notebook.names["work"])
    assert versions.changed([WORK]) == {}

    notebook.run("LARGE[1] = 5")

    assert versions.changed([WORK]) == {WORK: notebook.names["work"]}


@pytest.mark.slow
def test_large_variables_are_neither_kept_alive_nor_compared():
    import gc
    import weakref

    class Large:
        def __reduce__(self) -> Any:
            raise AssertionError("it was pickled")

        def __eq__(self, other: object) -> bool:
            raise AssertionError("it was compared")

        __hash__ = object.__hash__

    notebook = Notebook(X=Large())
    notebook.run("def work(): return X")
    versions = FunctionVersions(by_code=True)
    versions.note("work", notebook.names["work"])
    assert versions.changed([WORK]) == {}

    held = weakref.ref(notebook.names["X"])
    notebook.names["X"] = Large()
    gc.collect()
    assert held() is None
    assert versions.changed([WORK]) == {WORK: notebook.names["work"]}


def test_the_error_of_a_function_that_cannot_be_sent_shows_only_lines_of_the_caller(processes: LocalCluster):
    notebook = Notebook()
    notebook.run("import threading\nlock = threading.Lock()\ndef guarded():\n    with lock:\n        return 1")

    with pytest.raises(FunctionError) as raised:
        processes.submit(notebook.names["guarded"]).result()

    places = [line.partition(", line")[0].strip() for line in raised.value._render_traceback_()[1:]]
    assert places == [__file__]
