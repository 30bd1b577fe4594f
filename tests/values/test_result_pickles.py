"""The variables of a statement are taken out of its pickle without loading it."""

import pickle
import threading
import tracemalloc
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest

from mpreg_lab.values.packing.result_pickles import pickle_result, pickle_table, pickle_variables, variable_in
from mpreg_lab.values.unpickling import loads
from mpreg_lab.workflow.steps.blocks import Missing


@pytest.mark.parametrize("other", [7, np.nan, lambda: 7], ids=["by name", "with NaN", "with code"])
def test_the_whole_keeps_shared_objects_and_each_variable_loads_alone(other):
    rows = [np.arange(500.0), np.nan if other is np.nan else None, *[[number] for number in range(30_000)]]
    variables = {"weights": np.ones(300), "row": rows[-1], "other": other, "rows": rows, "unset": Missing()}

    packed = pickle_variables(variables).packed

    whole = pickle.loads(packed[0], buffers=packed[1])
    assert list(whole) == list(variables)
    assert whole["row"] is whole["rows"][-1]
    assert whole["weights"].sum() == 300
    alone = loads(variable_in(packed, "rows"))
    assert alone[0].tolist() == rows[0].tolist()
    assert alone[1:] == rows[1:]
    assert loads(variable_in(packed, "row")) == [29_999]
    assert loads(variable_in(packed, "weights")).sum() == 300
    assert variable_in(packed, "unset") == Missing()


def test_a_second_large_variable_is_only_in_the_whole():
    variables = {"short": bytes(60_000), "long": bytes(70_000), "longest": bytes(80_000)}

    packed = pickle_variables(variables).packed

    assert variable_in(packed, "long") is None
    assert [len(loads(variable_in(packed, name))) for name in ("short", "longest")] == [60_000, 80_000]
    assert loads(packed) == variables
    assert variable_in(pickle_result(variables).packed, "short") is None


def test_each_name_for_the_largest_variable_finds_it():
    rows = list(range(50_000))
    packed = pickle_variables({"rows": rows, "equal": rows[:], "<value 0>": rows}).packed

    assert loads(variable_in(packed, "<value 0>")) == loads(variable_in(packed, "rows")) == rows
    assert variable_in(packed, "equal") is None


def test_a_variable_that_cannot_be_pickled_leaves_no_pickle():
    assert pickle_variables({"rows": [0] * 1000, "lock": threading.Lock()}) is None


def test_the_pickle_lists_the_code_of_the_user():
    def hook():
        return 1

    assert pickle_result([np.mean, np.ones(3), {"deep": [hook]}]).code == (hook,)


def test_a_table_of_plain_data_needs_no_trial_load():
    table = pd.DataFrame({"tags": [["a", np.nan], {1: np.ones(2)}], "text": "a", "day": pd.Timestamp(0)})

    assert pickle_result(table).is_reliable
    assert not pickle_result(table.assign(tags=Missing())).is_reliable


@pytest.mark.parametrize("by_value", [False, True])
def test_the_pickler_does_not_copy_its_set_of_classes_for_each_new_one(by_value):
    # TextBlob makes a class for each result. A copy of a set calls no hook, but shows in the peak of the memory.
    freed_bytes = []

    class Result:
        def __reduce__(self):
            present, peak = tracemalloc.get_traced_memory()
            freed_bytes.append(peak - present)
            tracemalloc.reset_peak()
            return int, ()

    results = [type("Sentiment", (Result,), {})() for _ in range(2000)]

    tracemalloc.start()
    try:
        pickle_result(results, by_value=by_value)
    finally:
        tracemalloc.stop()

    copies = sum(size > 16_000 for size in freed_bytes)  # A set of 1,000 classes is larger.
    assert len(freed_bytes) == len(results)
    assert copies < 500


def test_only_real_sets_keep_a_table_from_being_pickled():
    class Tags(set):
        pass

    for cell in ([{1, 9}], {"a": frozenset((1, 9))}, SimpleNamespace(tags={1, 9}), [Tags((1, 9))], [{1, 9}, np.nan]):
        assert pickle_table(pd.DataFrame({"a": [[0], cell]})) is None, cell
    for cell in ([1], [pickle.dumps(({1, 9}, frozenset((1, 9))), 5)]):
        assert pickle_table(pd.DataFrame({"a": [[0], cell]})) is not None, cell


def test_a_set_in_the_code_of_a_class_does_not_keep_a_table_from_being_pickled():
    class Word:
        def is_article(self):
            return self.text in {"a", "the"}

    assert pickle_table(pd.DataFrame({"a": [[0], [Word()]]})) is not None
    assert pickle_table(pd.DataFrame({"a": [[frozenset(["a", "the"])], [Word()]]})) is None
