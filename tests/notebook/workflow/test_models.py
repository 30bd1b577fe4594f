"""A large object is not copied, loaded or compared for each item, nor sent again. Its changes are still found."""

import os
import weakref
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab.cluster.sending import large_values
from mpreg_lab.errors import RunError
from mpreg_lab.values.comparing.snapshots import Snapshots
from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run

NOTEBOOK = """
import os, time
from collections import OrderedDict
import numpy as np
class Probe:  # A pickle, a copy and a fingerprint all call `__reduce__`.
    def __init__(self, log):
        self.log = log
    def note(self, event):
        file = os.open(self.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        os.write(file, f"{event} {os.getpid()}\\n".encode())
        os.close(file)
        until_s = time.thread_time() + 0.015 * (event == "read")
        while time.thread_time() < until_s:
            pass
    def __reduce__(self):
        self.note("read")
        return Probe, (self.log,), 1
    def __setstate__(self, _):
        self.note("rebuilt")
class Model:
    def __init__(self, log):
        self.layers = [OrderedDict(bias=[number]) for number in range(1480, 1500)]
        self.weights, self.probe, self.notes = np.ones(2_100_000), Probe(log), []
    def __getstate__(self):
        return vars(self) | {"notes": []}
    def apply(self, number):
        time.sleep(0.005)
        return number + int(self.weights[-1]) + self.layers[-1]["bias"][0]
    def learn(self, number):
        if number >= 8:
            self.weights[-1] += 1
        return self.apply(number)
    def grow(self, number):
        self.layers[-1]["bias"][0] += number >= 8
        return self.apply(number)
    def note(self, number):
        self.notes.append(number)
        return len(self.notes)
def with_global(number):
    return model.apply(number)
def learn_global(number):
    return model.learn(number)
def with_argument(model, number):
    return model.apply(number)
def call(model, method, number):
    return getattr(model, method)(number)
"""
ITEMS = 24
APPLIED = [number + 1500 for number in range(ITEMS)]


class Notebook:
    def __init__(self, shell, folder: Path) -> None:
        self.shell, self.names = shell, shell.user_ns
        self.log = folder / "log"

    def begin(self) -> None:
        self.log = self.log.with_name(self.log.name + "x")  # So that the model differs from the last one.
        run(self.shell, f"LOG = {str(self.log)!r}\nmodel = Model(LOG)")

    def workflow(self, cell: str, flags: str = "") -> str:
        """Run a cell, and return what it has said."""
        self.log.write_text("")
        with capture_output() as shown:
            done = self.shell.run_cell(f"%%mpreg_workflow --assign -o flow {flags}\n{cell}")
        done.raise_error()
        texts = [shown.stdout, shown.stderr, *(each.data.get("text/plain", "") for each in shown.outputs)]
        return " ".join(" ".join(texts).split())

    def count(self, event: str) -> Counter[int]:
        """Return how often each process has read or rebuilt the model during the last cell."""
        events = [line.split() for line in self.log.read_text().splitlines()]
        return Counter(int(process) for found, process in events if found == event)


@pytest.fixture(scope="module", params=[False, True], ids=["threads", "processes"])
def opened(request, tmp_path_factory) -> Iterator[Notebook]:
    with contextmanager(test_magics.shell.__wrapped__)() as shell:
        run(shell, "from mpreg_lab import LocalCluster")
        nodes = {"a": ["here"], "b": ["there"]}
        run(shell, f"cluster = LocalCluster({nodes}, processes={request.param}, slots=1)\n{NOTEBOOK}")
        yield Notebook(shell, tmp_path_factory.mktemp("models"))


@pytest.fixture
def notebook(opened: Notebook) -> Notebook:
    opened.begin()
    return opened


only_processes = pytest.mark.parametrize("opened", [True], ids=["processes"], indirect=True)


@pytest.mark.parametrize(
    "cell",
    [
        "found = [model.apply(number) @ 'here' for number in range(ITEMS)]",
        "found = [with_global(number) @ 'here' for number in range(ITEMS)]",
        "found = [with_argument(model, number) @ 'here' for number in range(ITEMS)]",
        "made = Model(LOG) @ 'here'\nfound = [with_argument(made, number) @ 'here' for number in range(ITEMS)]",
        "made = Model(LOG)\nfound = []\nfor n in range(ITEMS):\n    x = made.apply(n)\n    found += [x]",
    ],
    ids=["method", "variable", "argument", "result", "stage"],
)
@pytest.mark.weekly
def test_a_model_is_not_read_or_rebuilt_for_each_item(notebook: Notebook, cell: str):
    said = notebook.workflow(cell.replace("ITEMS", str(ITEMS)))

    assert notebook.names["found"] == APPLIED
    assert len(notebook.names["flow"].frame()) >= ITEMS
    assert "changed" not in said
    assert max(notebook.count("read").values()) < ITEMS
    assert max(notebook.count("rebuilt").values(), default=0) < ITEMS / 2


@pytest.mark.weekly_except("processes-learn")
@pytest.mark.parametrize("method", ["learn", "grow"])
def test_an_item_that_changes_its_model_is_refused_and_leaves_the_next_a_new_copy(notebook, method, monkeypatch):
    cell = f"found = [call(model, {method!r}, number) @ 'here' for number in range(14)]"
    with pytest.raises(RunError, match="has changed a copy of 'model'"):
        notebook.workflow(cell)

    # To see the results of the nodes.
    monkeypatch.setattr("mpreg_lab.notebook.output.resumption.find_damage", lambda *_, **__: None)
    notebook.workflow(cell)

    assert notebook.names["found"] == [number + 1500 + (number >= 8) for number in range(14)]


@pytest.mark.parametrize("name", ["made", "model"], ids=["result", "variable"])
def test_an_item_does_not_see_what_another_has_left_outside_the_pickle_of_its_model(notebook: Notebook, name: str):
    notebook.workflow(f"made = Model(LOG) @ 'here'\nfound = [call({name}, 'note', n) @ 'here' for n in range(8)]")

    assert notebook.names["found"] == [1] * 8


def test_a_late_change_of_a_variable_gets_its_warning(notebook: Notebook):
    said = notebook.workflow("found = [learn_global(number) @ 'here' for number in range(9)]")

    assert notebook.names["found"][-1] == 8 + 1501
    assert "has changed 'model'" in said


@pytest.mark.weekly_except("with_argument(model, 1)-processes")
@only_processes
@pytest.mark.parametrize("call", ["model.apply(1)", "with_global(1)", "with_argument(model, 1)"])
def test_an_unchanged_model_is_not_sent_again_and_a_changed_one_is(notebook: Notebook, call: str, monkeypatch):
    packs = []
    pack = large_values._PackedValues._pack
    monkeypatch.setattr(large_values._PackedValues, "_pack", lambda *args: packs.append(1) or pack(*args))
    monkeypatch.setattr(large_values, "KEPT_S", 0.0)
    cell = f"found = {call} @ 'here'"
    notebook.workflow(cell)

    notebook.names["cluster"]._registry._large._expire()
    run(notebook.shell, "def with_global(number):\n    return model.apply(number)")
    notebook.workflow(cell)
    assert (notebook.names["found"], len(packs), notebook.count("rebuilt")) == (1501, 1, {})

    run(notebook.shell, "model.weights[-1] = 5")
    notebook.workflow(cell)
    assert (notebook.names["found"], len(packs)) == (1505, 2)


@only_processes
@pytest.mark.parametrize(
    ("number", "between", "has_garbage"),
    [("number", "pass", False), ("number", "plain.weights[0] = 5", True), ("same(number)", "pass", True)],
)
def test_a_redefinition_causes_a_collection_only_if_it_leaves_a_model_behind(
    notebook: Notebook, number: str, between: str, has_garbage: bool, monkeypatch
):
    deleted = notebook.names["cluster"]._registry._deleted
    define = f"def same(x): return x\ndef of_library(number):\n    return len(plain.layers) + {number}"
    run(notebook.shell, f"import argparse\nplain = argparse.Namespace(**vars(model) | {{'probe': 0}})\n{define}")
    notebook.workflow("found = of_library(1) @ 'here'")
    monkeypatch.setattr(deleted, "_senders", 1)  # No collection begins, and resets the flag.
    deleted.has_garbage = False

    run(notebook.shell, f"{between}\n{define}")
    notebook.workflow("found = of_library(1) @ 'here'")

    assert (notebook.names["found"], deleted.has_garbage) == (21, has_garbage)


def test_the_pack_of_a_model_stays_only_while_the_model_exists_and_for_a_limited_time():
    model = Counter[int]()
    recent = large_values._Recent((), None, Snapshots(), used_s=0.0, models=[weakref.ref(model)])

    assert [recent.stays(now_s) for now_s in (1, 60, 1000)] == [True, True, False]
    del model
    assert [recent.stays(now_s) for now_s in (1, 60)] == [True, False]


@only_processes
def test_an_argument_that_is_a_part_of_a_model_stays_that_part(notebook: Notebook):
    run(notebook.shell, "bias = model.layers[0]['bias']\ndef has(model, bias): return model.layers[0]['bias'] is bias")

    notebook.workflow("found = has(model, bias)")

    assert notebook.names["found"] is True


@only_processes
def test_only_a_node_that_calls_a_function_loads_its_model_unless_a_step_has_a_timeout(notebook: Notebook):
    def loaders() -> set[int]:
        return notebook.count("rebuilt").keys() - {os.getpid()}

    run(notebook.shell, "def where(): return model.apply(0), os.getpid()")

    notebook.workflow("found = where() @ 'there'")
    result, process = notebook.names["found"]
    assert (result, loaders()) == (1500, {process})

    notebook.workflow("found = where() @ 'there' | timeout(60)")
    assert notebook.names["found"] == (1500, process)
    assert len(loaders()) == 2


@only_processes
def test_a_variable_beside_a_model_gets_the_value_that_the_notebook_assigns_again(notebook: Notebook):
    run(notebook.shell, "seen = []\ndef counted(): return seen.append(model.apply(0)) or len(seen)")
    counts = []
    for _ in range(2):
        run(notebook.shell, "seen = []")
        notebook.workflow("found = counted() @ 'here'")
        counts.append(notebook.names["found"])

    assert counts == [1, 1]


@only_processes
def test_a_step_fails_with_the_reason_if_its_function_cannot_be_loaded(notebook: Notebook):
    run(notebook.shell, "class Broken:\n    def __reduce__(self): return int, ('no number',)")
    run(notebook.shell, "broken = [np.ones(200_000), Broken()]\ndef uses_broken(): return len(broken)")

    with pytest.raises(Exception, match=r"'uses_broken' cannot be loaded.*no number"):
        notebook.workflow("found = uses_broken()")
