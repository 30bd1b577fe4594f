"""Stored code of another Python is refused, and the other values of the same store open."""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import inspect
import pickle
import types
from pathlib import Path

import cloudpickle
import pytest

from mpreg_lab import LocalCluster, Ref, Run, Step, Store, Workflow
from mpreg_lab.errors import DebugError, MpregError, RemoteError, StoreError
from mpreg_lab.store import cache, writer
from mpreg_lab.store.bytecode import is_of_this_python
from mpreg_lab.store.foreign_code import without_foreign_code
from mpreg_lab.values.payload import Payload
from tests.stored.copies import FIXTURES, PYTHON, WITH_CODE, copy_of_store, runs_of

FOREIGN = [name for name, python in WITH_CODE.items() if python != PYTHON and name.startswith(("ede", "format-2"))]
REFUSED = f"contains code of .*Python.* which Python {PYTHON} cannot run. Run the workflow again"


@pytest.fixture(scope="module", params=FOREIGN)
def store(request, tmp_path_factory):
    return Store(copy_of_store(request.param, tmp_path_factory.mktemp("fixture")))


@pytest.fixture(scope="module")
def runs(store):
    with LocalCluster(1, store=store) as cluster:
        cluster.register(lambda a, b: a + b, name="add")
        cluster.register(lambda *args: "new", name="fit")
        for name in ("predict", "scaler", "color"):
            cluster.register(lambda *args: "new", name=name)
        yield runs_of(cluster)


def test_results_with_code_are_refused_and_the_others_load(runs):
    run = runs["code"]
    for name in ("model", "scaler"):
        with pytest.raises(MpregError, match=REFUSED):
            run[name]
    assert (run["given"], run["sum"]) == (53, 3)
    assert "scaler" in run.to_html()
    assert (runs[""]["sums"], runs[""].results, runs["calls"]["<lambda>"]) == ([11, 12], {"total": 23}, 21)


def test_an_exception_of_a_class_with_code_keeps_its_name_and_message(runs):
    price, checked = runs["errors"].errors["price"], runs["errors"].errors["checked"]
    assert (type(price), str(price)) == (ValueError, "no price for tea")
    assert (type(checked), checked.type_name) == (RemoteError, "TooSmallError")
    assert "6 is too small" in str(checked)


def test_steps_whose_arguments_have_code_cannot_run_again(runs):
    for name, step in (("code", "given"), ("calls", "<lambda>")):
        again = runs[name].rerun(check=False)
        assert list(again.errors) == [step]
        with pytest.raises(StoreError, match=REFUSED):
            again.wait()
    with pytest.raises(StoreError, match=REFUSED):
        runs[""].rerun()


def test_results_with_code_are_computed_again_instead_of_being_reused(runs):
    again = runs["code"].rerun(from_step="sum")
    assert (again["model"], again["scaler"], again["given"]) == ("new", "new", 53)


def test_cached_results_with_code_count_as_missing(store, request):
    files = (FIXTURES / request.node.callspec.id / "store" / "cache").iterdir()
    (model,) = (file.name for file in files if b"Model" in file.read_bytes())
    assert (store.cache.folder / model).exists()
    assert store.cache.get(model, None) is None


@pytest.mark.parametrize("fixture", [name for name in FOREIGN if name.startswith("ede5bb9")])
def test_a_failure_file_is_refused(fixture):
    with pytest.raises(DebugError, match=f"Python {WITH_CODE[fixture]}.*cannot load"):
        Run.load_failure(FIXTURES / fixture / "checked.failure")


def test_what_this_version_saves_is_refused_by_another_python(tmp_path, monkeypatch, caplog):
    """The list is so long that its function is not pickled separately from the workflow."""
    caplog.set_level("WARNING")
    monkeypatch.setattr(writer, "PYTHON", "3.99")
    monkeypatch.setattr(cache, "_TITLE", cache._TITLE.replace(PYTHON, "3.99"))
    store = Store(tmp_path / "store")
    with LocalCluster(1, store=store) as cluster:
        cluster.register(len)
        for name, items in (("short", [lambda: 1]), ("long", [*range(5000), lambda: 1])):
            steps = [Step("items", "echo", (items,)), Step("count", "len", (Ref("items"),))]
            cluster.run(Workflow(steps, name=name))
    store.cache.put("code", Payload(lambda: 1).pack())
    store.cache.put("plain", Payload("CodeType").pack())

    with LocalCluster(1, store=store) as cluster:
        cluster.register(len)
        short, long = runs_of(cluster).values()
        assert (short.results, long.results) == ({"count": 1}, {"count": 5001})
        for run in (short, long):
            with pytest.raises(MpregError, match=r"code of Python 3\.99"):
                run["items"]
            with pytest.raises(StoreError, match=r"code of Python 3\.99"):
                run.rerun()
    assert ["its workflow is not" in message for message in caplog.messages] == [True]
    assert (store.cache.get("code", None), store.cache.get("plain", None).value()) == (None, "CodeType")


class PicklesItself:
    def __reduce__(self):
        return pickle.loads, (cloudpickle.dumps(lambda: 1),)


def test_code_that_a_library_has_pickled_is_refused_but_bytes_are_data():
    with pytest.raises(MpregError, match=REFUSED):
        Payload.packed(*without_foreign_code(Payload(PicklesItself()).pack(), "3.99")).value()
    data = Payload({"bytes": cloudpickle.dumps(lambda: 1)}).pack()
    assert without_foreign_code(data, "3.99") is data


# --- bytecode of an unknown Python --------------------------------------------------------------------------------


def codes_in(code):
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from codes_in(constant)


def test_code_of_this_python_is_never_refused():
    for module in (argparse, asyncio.tasks, dataclasses, inspect):
        for code in codes_in(compile(Path(module.__file__).read_bytes(), module.__name__, "exec")):
            _, arguments = cloudpickle.Pickler.dispatch_table[types.CodeType](code)
            assert is_of_this_python(arguments), code
