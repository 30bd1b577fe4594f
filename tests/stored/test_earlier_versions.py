"""Files that earlier versions have written still open, with every value."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import random
import traceback

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, Run, Store
from mpreg_lab.values.comparing.fingerprint import fingerprint
from tests.stored.copies import FIXTURES, PYTHON, WITH_CODE, continued, copy_of_store, runs_of

OF_THIS_PYTHON = [name for name, python in WITH_CODE.items() if python == PYTHON]
WITH_CACHE = ["8207e20c", "3793f42e", "66c23634", "8728cc5a", "1be54e67", "ef127d35", "1.0.0", "1.1.0", "1.2.0"]
WITH_CACHE += ["format-7", "1.3.0", "cached-results-6", "1.4.0", "cached-results-8", "1.5.0", "fa53dd61", "2.0.0"]
WITH_VALUES = ["ede5bb9", "format-2", "format-3", "format-4", "format-5", "format-6", *WITH_CACHE]
with_values = pytest.mark.parametrize("store", WITH_VALUES, indirect=True)
# The functions of these tests differ from those of program.py, which a rerun notices in newer formats.
with_other_functions = pytest.mark.filterwarnings("ignore:the rerun reuses outdated results")
with_code = pytest.mark.parametrize("store", OF_THIS_PYTHON, indirect=True)


@pytest.fixture(scope="module")
def store(request, tmp_path_factory):
    return Store(copy_of_store(request.param, tmp_path_factory.mktemp("fixture")))


@pytest.fixture(scope="module")
def runs(store):
    with LocalCluster(1, store=store) as cluster:
        cluster.register(lambda a, b: a + b, name="add")
        cluster.register(lambda model, x: model.predict(x), name="predict")
        cluster.register(lambda key: 7, name="look_up")
        cluster.register(lambda size: size, name="check")
        yield runs_of(cluster)


def statuses(run):
    return {name: step.status for name, step in run.record.steps.items()}


@with_values
def test_a_store_lists_its_runs(store):
    assert [(run.name, run.steps, run.status) for run in store.runs[:5]] == [
        ("values", 7, "done"),
        ("errors", 4, "failed"),
        ("code", 5, "done"),
        ("", 6, "done"),
        ("calls", 2, "done"),
    ]


@with_values
def test_plain_values_load(runs):
    run = runs["values"]
    assert (run.timeout, run.record.summary) == (60, "7 steps: 7 done")
    assert run["plain"] == {
        "numbers": [None, True, 1234567890123456789012, -0.5, 2j],
        "texts": ("Zoë", "a\udc80", b"\x00\xff"),
        "set": {1, 2},
        "day": datetime.date(2024, 2, 29),
        "price": decimal.Decimal("1.10"),
    }
    assert (run["sum"], run["more"], run["text"]) == (3, 7, "ab" * 33_000)


@with_values
def test_arrays_load_and_can_be_modified(runs):
    for name, size in (("small", 5), ("large", 17_000)):
        np.testing.assert_array_equal(runs["values"][name], np.arange(size, dtype="int32") % 7, strict=True)
        assert runs["values"][name].flags.writeable


@with_values
def test_a_table_loads(runs):
    table = runs["values"]["table"]
    assert list(map(str, table.dtypes)) == ["int64", "float64", "str", "object", "Int64", "category", "datetime64[s]"]
    assert table.to_dict("list") == {
        "id": [1234567890123456789, 2],
        "share": [0.5, 1.5],
        "name": ["ash", "elm"],
        "mixed": [None, (1, 2)],
        "count": [None, 4],
        "kind": ["b", "a"],
        "day": [pd.Timestamp("2024-01-01"), pd.Timestamp("2024-01-02")],
    }


@with_code
def test_exceptions_load_with_their_causes_notes_and_tracebacks(runs):
    run = runs["errors"]
    assert statuses(run) == {"sum": "done", "price": "failed", "total": "skipped", "checked": "failed"}
    assert run["sum"] == 3
    price, checked = run.errors["price"], run.errors["checked"]
    assert (type(price), price.args, price.__notes__[0]) == (ValueError, ("no price for tea",), "see the price list")
    assert repr(price.__cause__) == "KeyError('tea')"
    frame = traceback.extract_tb(price.__traceback__)[-1]
    assert (frame.filename, frame.name, frame.lineno) == ("program.py", "look_up", 80)
    assert (type(checked).__name__, str(checked), checked.size) == ("TooSmallError", "6 is too small", 6)


@pytest.mark.parametrize("store", ["3639fcc9"], indirect=True)
def test_exceptions_load_whose_frames_lack_the_first_line_of_their_function(runs):
    price, checked = runs["errors"].errors["price"], runs["errors"].errors["checked"]
    assert (repr(price), repr(price.__cause__)) == ("ValueError('no price for tea')", "KeyError('tea')")
    frame = traceback.extract_tb(price.__traceback__)[-1]
    assert (frame.filename, frame.name, frame.lineno) == ("program.py", "look_up", 80)
    assert "6 is too small" in str(checked)


@with_code
@with_other_functions
def test_a_failed_run_continues(runs):
    again = runs["errors"].rerun(from_failed=True)
    assert again.results == {"total": 10, "checked": 2}
    assert statuses(again)["sum"] == "reused"


@with_code
@with_other_functions
def test_classes_and_functions_of_the_notebook_load(runs):
    run = runs["code"]
    assert (dataclasses.asdict(run["model"]), run["model"].predict(10)) == ({"weight": 2}, 23)
    assert (run["given"], run["scaler"](10), run["sum"]) == (53, 43, 3)
    assert repr(run["color"]) == "<Color.RED: 1>"
    assert run.rerun(from_step="given")["given"] == 53


@with_code
def test_a_cell_with_an_expression_and_a_fan_out_runs_again(runs):
    for run in (runs[""], runs[""].rerun()):
        assert (run["sizes"], run["sums"], run["total"]) == ([1, 2], [11, 12], 23)


@with_code
def test_the_calls_of_an_open_run_run_again(runs):
    for run in (runs["calls"], runs["calls"].rerun()):
        assert [run[name] for name in run.record.steps] == [7, 21]


@pytest.mark.parametrize(
    "store", [name for name in OF_THIS_PYTHON if name.startswith(("ede", "format-2"))], indirect=True
)
def test_cached_results_with_code_load(store):
    (model,) = (file.name for file in store.cache.folder.iterdir() if b"Model" in file.read_bytes())
    assert store.cache.get(model, None).value().predict(10) == 23


@pytest.mark.parametrize("store", ["ede5bb9", "format-2"], indirect=True)
def test_cached_results_load(store):
    smallest = min(store.cache.folder.iterdir(), key=lambda file: file.stat().st_size)
    assert store.cache.get(smallest.name, None).value() == 7


@pytest.mark.python(3, 15, only=True)  # These stores have its code.
@pytest.mark.parametrize("store", [name for name in OF_THIS_PYTHON if name in WITH_CACHE], indirect=True)
def test_values_load_that_functions_of_the_package_restore(runs):
    found = runs["cached"]["oddities"]
    assert (type(found["prices"]).__name__, found["prices"], found["prices"].currency) == ("Prices", {"tea": 2}, "EUR")
    assert (found["counts"], found["counts"]["b"]) == ({"a": [1], "b": []}, [])
    assert found["markers"][0] is found["markers"][1]
    assert found["markers"][2] is dataclasses.MISSING
    assert found["generator"].random() == random.Random(7).random()
    assert (found["method"](), found["memoized"](2), found["masked"].tolist()) == (5, 6, [1, None])
    caught, own = found["errors"]
    assert (repr(caught.__cause__), caught.__notes__, own.size) == ("KeyError('milk')", ["see the price list"], 4)
    assert repr(found["color"]) == "<Color.RED: 1>"


RUN_AGAIN = """
run = cached("store")
values = [run["model"].predict(1), run["scaler"](1), run["color"] is Color.RED, type(run["model"]) is Model]
values += [run["long"] == "ab" * 40_000, run["both"], run["words"]]
answer = [values, {name: step.status for name, step in run.record.steps.items()}]
"""


@pytest.mark.parametrize("release", WITH_CACHE)
def test_the_cache_of_a_release_is_used_after_an_upgrade(release, tmp_path):
    values, found = continued(release, tmp_path, RUN_AGAIN)

    assert values == [6, 8, True, True, True, [33, 1560], ["ash", "elm"]]
    cached = {name for name, status in found.items() if status == "cached"}
    if WITH_CODE[release] == PYTHON:
        assert cached == set(found) - {"oddities"}


LOG_AGAIN = """
import contextlib, io
run, log = logs("store")
with launched(store="store") as cluster, contextlib.redirect_stdout(io.StringIO()) as shown:
    saved = cluster.runs[0].wait()
    saved.print_output()
    answer = [saved["noted"], run["noted"]], saved.record.steps["noted"].printed, shown.getvalue(), log.getvalue()
"""


@pytest.mark.weekly_except("fa53dd61", "2.0.0")
@pytest.mark.parametrize("release", ["1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0", "1.5.0", "fa53dd61", "2.0.0"])
def test_stored_log_records_are_neither_shown_nor_logged_again(release, tmp_path):
    results, printed, shown, logged = continued(f"{release}-logs", tmp_path, LOG_AGAIN)

    assert results == [6, 6]
    assert printed == "before\nafter\n"
    assert "before\nafter\n" in shown
    assert logged == ("" if WITH_CODE[release] == PYTHON else "item 2\n")  # Another Python has other cache keys.


def test_exceptions_have_the_digests_that_the_cache_keys_of_8207e20c_contain():
    assert fingerprint(ValueError(1)).digest.hex() == "6b5f9f3ad2ab8bbe3f38a91c3cdb86a3"
    assert fingerprint([ValueError(i) for i in range(20)]).digest.hex() == "d94e14c6f78ed655b100bf1991e9b8fb"


@pytest.mark.parametrize("release", ["3e3ff67", "ede5bb9", *WITH_CACHE])
def test_a_json_file_loads(release):
    run = Run.from_json((FIXTURES / release / "run.json").read_bytes())
    assert (run.record.name, run.status, run.record.nodes) == ("exported", "failed", ("node-1",))
    assert statuses(run) == {"sum": "done", "list": "done", "small": "done", "price": "failed", "total": "skipped"}
    assert (run["sum"], run["list"]) == (3, ["Zoë", None, {"a": 0.5}])
    assert run["small"].preview.text == "array([0, 1, 2, 3, 4], dtype=int32)"
    steps = dict(run.record.steps.items())
    _, _, _, price, total = steps.values()
    assert price.failure is not None
    assert (price.failure.type_name, price.failure.message) == ("ValueError", "no price for tea")
    assert (total.plan.function, total.plan.needs, total.because) == ("add", ("sum", "price"), "price")
    assert "no price for tea" in run.to_html()


@pytest.mark.parametrize("release", [name for name in OF_THIS_PYTHON if not name.startswith(("format-2", "format-4"))])
def test_a_failure_file_loads(release):
    call = Run.load_failure(FIXTURES / release / "checked.failure")
    assert (call.step.step, call.step.attempt, call.step.node) == ("checked", 1, "node-1")
    assert (call.args, call.kwargs["model"].predict(10)) == ((3,), 23)
    assert (type(call.exception).__name__, str(call.exception)) == ("TooSmallError", "9 is too small")
    assert call.versions["python"].startswith(f"{PYTHON}.")
    with pytest.raises(type(call.exception), match="15 is too small"):  # type: ignore[arg-type]
        call.function(5)


def test_notices_and_processors_load_from_a_store_and_a_json_file(tmp_path):
    exported = Run.from_json((FIXTURES / "format-7-notices" / "run.json").read_bytes())

    with LocalCluster(1, store=copy_of_store("format-7-notices", tmp_path)) as cluster:
        for run in (exported, cluster.runs[0]):
            usage = run.record.steps["rows"].usage
            assert [(notice.kind, notice.values) for notice in run.notices] == [("lost change", ("rows",))]
            assert (usage.processors, usage.overhead.packing_s) == (2, 0.0238820750018931)


def test_the_transit_of_a_large_result_loads_from_a_json_file():
    step = Run.from_json((FIXTURES / "json-3" / "run.json").read_bytes()).record.steps["large"]

    assert (step.usage.receiving_s, step.usage.fetching_s) == (0.20844906999991508, 0.20946309900000415)
    assert step.latency_s == pytest.approx(step.known_s + step.usage.fetching_s - step.ready_s)
