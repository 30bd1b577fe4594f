"""The variables of a statement are taken out of its pickle without loading it."""

import pickle
import threading

import numpy as np
import pytest

from mpreg_lab.values.packing.result_pickles import pickle_result, pickle_variables, variable_in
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


def test_a_variable_that_cannot_be_pickled_leaves_no_pickle():
    assert pickle_variables({"rows": [0] * 1000, "lock": threading.Lock()}) is None


def test_the_pickle_lists_the_code_of_the_user():
    def hook():
        return 1

    assert pickle_result([np.mean, np.ones(3), {"deep": [hook]}]).code == (hook,)
