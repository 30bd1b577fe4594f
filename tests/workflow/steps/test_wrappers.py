"""The user's function behind wrappers."""

from __future__ import annotations

from functools import partial

import joblib
import pandas as pd
import pytest
from sklearn.utils.parallel import delayed

from mpreg_lab import LocalCluster, apply
from mpreg_lab.workflow.steps.wrappers import contents_of, name_of, user_function, wrapper


def resize(width, factor=1):
    return factor / width


@wrapper
def on_node(function, extra, item):
    return function(item, extra)


@wrapper
class Batch:
    def __init__(self, function):
        self.wrapped = (function, 2)


def test_the_function_is_found_behind_each_wrapper_and_behind_two_of_them(tmp_path):
    wrappers = {
        "partial": lambda function: partial(function, factor=2),
        "our function": lambda function: partial(on_node, function, 2),
        "our class": Batch,
        "no memory": joblib.Memory(None).cache,
        "memory": joblib.Memory(tmp_path).cache,
        "cloudpickle": joblib.wrap_non_picklable_objects,
        "scikit-learn": lambda function: delayed(function)()[0],
    }
    for name, wrap in wrappers.items():
        for wrapped in (wrap(resize), wrap(partial(resize, factor=3)), Batch(wrap(resize))):
            assert user_function(wrapped) is resize, name
            assert name_of(wrapped) == "resize", name


def test_other_callables_are_the_function_themselves():
    class Answers:
        def __getattr__(self, name):
            raise AssertionError(name)

        def __call__(self):
            pass

    for function in (resize, on_node, Batch, abs, Answers()):
        assert user_function(function) is function
    assert user_function(partial(sorted, key=resize)) is sorted
    assert user_function(partial(resize, abs)) is resize
    assert name_of(partial(Answers())) == "Answers"
    assert name_of(partial(Answers()), "task") == "task"


def test_a_wrapper_keeps_its_own_name_and_tells_its_values():
    named = partial(on_node, resize, 2)
    vars(named)["__name__"] = "thumbnail"

    assert name_of(named) == "thumbnail"
    assert contents_of(named) == (resize, 2)


def test_steps_are_named_after_the_function_in_a_partial():
    with LocalCluster(1) as cluster:
        for call in (lambda f: list(cluster.map(f, [1, 0])), lambda f: cluster.submit(f, 0).result()):
            with pytest.raises(ZeroDivisionError, match=r"in step 'resize"):
                call(partial(resize, factor=2))


def test_a_variable_that_changes_on_a_node_is_named_behind_apply_and_joblib(capfd):
    rows, tasks = [], []

    def check_row(value):
        rows.append(value)

    def check_task(value):
        tasks.append(value)

    with LocalCluster(1, processes=True, slots=2) as cluster:
        apply(pd.Series([1, 2]), check_row)
        with joblib.parallel_config("mpreg", cluster=cluster):
            joblib.Parallel(2)(joblib.delayed(check_task)(value) for value in (1, 2))

    printed = "".join(capfd.readouterr())
    assert "'rows' has changed while check_row() ran" in printed
    assert "'tasks' has changed while check_task() ran" in printed
