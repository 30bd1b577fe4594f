"""`parallel_map` and `apply`. tests/oracle/test_apply.py compares the results of `apply` with those of pandas."""

import os
import re
import subprocess
import sys

import pandas as pd
import pytest

import mpreg_lab
from mpreg_lab import LocalCluster, apply, current_step, errors, parallel_map
from mpreg_lab.cluster.automatic_size import FIRST_NODES
from mpreg_lab.system.machine import usable_processors
from tests.support.environments import ROOT

SCRIPT = """
import gc, os
import mpreg_lab

def nested(n):
    is_here = mpreg_lab.parallel_map(lambda _: os.getpid(), [1]) == [os.getpid()]
    return sum(mpreg_lab.parallel_map(abs, [-n, n])), is_here

print(os.getpid() in mpreg_lab.parallel_map(lambda _: os.getpid(), range(3)))
first = mpreg_lab.find_cluster().cluster_id
gc.collect()
print(mpreg_lab.parallel_map(nested, [1, 2]))
(cluster,) = mpreg_lab.running_clusters()
print(cluster.cluster_id == first, len(cluster.nodes))
cluster.stop()
print(mpreg_lab.parallel_map(str, iter([1])))
"""
TABLE = pd.DataFrame({"shop": ["a", "b"] * 50, "sold": range(-70, 30)}, index=[f"r{i}" for i in range(100)])


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster({"newest": []}, processes=True) as cluster:
        yield cluster


def test_a_script_without_a_guard_starts_one_cluster_with_a_process_per_processor(tmp_path):
    (tmp_path / "job.py").write_text(SCRIPT)

    ended = subprocess.run([sys.executable, "job.py"], cwd=tmp_path, capture_output=True, text=True)

    nodes = min(usable_processors(), FIRST_NODES)
    assert ended.stdout.splitlines() == ["False", "[(2, True), (4, True)]", f"True {nodes}", "['1']"], ended.stderr
    assert (ended.returncode, ended.stderr) == (0, "")


def test_a_node_per_processor_needs_processes():
    with pytest.raises(errors.ClusterSpecError, match="processes=True"):
        LocalCluster(-1)


def test_the_newest_cluster_is_used_with_the_options(cluster):
    def second_attempt(a, b):
        return a / b / (current_step().attempt - 1), current_step().node

    assert parallel_map(second_attempt, [6, 8], [3, 2], retries=1, backoff=0) == [(2, "newest"), (4, "newest")]
    assert parallel_map(abs, []) == []
    assert [*map(type, parallel_map(int, ["1", "x"], return_exceptions=True))] == [int, ValueError]


@pytest.mark.parametrize(
    ("call", "said"),
    [
        (lambda: parallel_map([1], abs), "function first"),
        (lambda: parallel_map(abs, [1], retrys=1), "retrys"),
        (lambda: parallel_map(int, ["7"], base=8), r"partial\(function, base="),
        (lambda: parallel_map(abs, [1], cache=True, store="runs"), r"LocalCluster\(store="),
        (lambda: apply([1], abs), "parallel_map"),
        (lambda: apply(TABLE, "sum"), "one function"),
        (lambda: apply(TABLE, len, engine="numba"), "engine"),
    ],
)
def test_wrong_arguments_are_named(cluster, call, said):
    with pytest.raises(TypeError, match=said):
        call()


@pytest.mark.parametrize(
    ("data", "function", "options", "place"),
    [
        (TABLE, lambda row: 1 // row["sold"], {"axis": 1}, "the row 'r70'"),
        (TABLE["sold"], lambda sold: 1 // sold, {}, "the row 'r70'"),
        (TABLE["sold"].astype("category"), lambda sold: 1 // sold, {}, "the value 0"),
        (TABLE, lambda column: 1 // (column.name == "shop"), {}, "the column 'sold'"),
        (TABLE.groupby("shop")[["sold"]], lambda part: 1 // (part.name == "a"), {}, "the group 'b'"),
    ],
)
def test_an_error_names_its_place(cluster, data, function, options, place):
    with pytest.raises(ZeroDivisionError) as raised:
        apply(data, function, **options)

    assert [note for note in raised.value.__notes__ if "applied to" in note or ".map(" in note] == [
        f"while the function was applied to {place}"
    ]


def test_each_row_is_a_step(cluster):
    found = apply(TABLE, lambda row: os.getpid(), axis=1)

    assert os.getpid() not in set(found)
    assert len(cluster.runs[-1].record.steps) == len(TABLE)
    assert cluster.runs[-1].workflow.steps[7].args[-1].equals(TABLE.iloc[7])


def test_failed_rows_columns_and_groups_can_be_left_out(cluster):
    skipping = mpreg_lab.options(on_error="skip")
    good = TABLE.drop("r70")
    by_shop = TABLE.groupby("shop")[["sold"]]
    only_a = TABLE[TABLE["shop"] == "a"].groupby("shop")[["sold"]]

    for function in (lambda row: 1 // row["sold"], lambda row: pd.Series({"x": 1 // row["sold"], "y": "text"})):
        assert skipping.apply(TABLE, function, axis=1).equals(good.apply(function, axis=1))
    assert skipping.apply(TABLE["sold"], lambda sold: 1 // sold).equals(good["sold"].apply(lambda sold: 1 // sold))
    categories = skipping.apply(TABLE["sold"].astype("category"), lambda sold: 1000 // sold)
    assert categories.to_dict() == good["sold"].apply(lambda sold: 1000 // sold).to_dict()
    for function in (lambda column: column.abs().sum(), lambda column: column.abs()):
        assert skipping.apply(TABLE, function).equals(TABLE[["sold"]].apply(function))
    for result_of in (len, lambda part: part.sum(), lambda part: part.head(2), lambda part: part["sold"].head(2)):

        def of_a(part, result_of=result_of):
            assert part.name == "a"
            return result_of(part)

        found = skipping.apply(by_shop, of_a)
        assert found.to_dict() == only_a.apply(of_a).to_dict()


def test_a_subclass_makes_the_result_of_its_rows(cluster):
    class Doubling(pd.DataFrame):
        def apply(self, func, axis=0, **kwargs):
            return 2 * super().apply(func, axis, **kwargs)

    assert apply(Doubling({"x": [1, 2]}), lambda row: row["x"], axis=1).tolist() == [2, 4]


def test_include_groups_is_not_an_argument_of_the_function(cluster):
    sold = TABLE.groupby("shop")["sold"]

    assert apply(sold, lambda values, more: values.max() + more, include_groups=False, more=1).tolist() == [29, 30]


def test_the_errors_that_the_manual_names_can_be_imported():
    named = {
        name for page in (ROOT / "docs").rglob("*.md") for name in re.findall(r"\w+Error", page.read_text("utf-8"))
    }

    for name in named & vars(errors).keys():
        assert getattr(mpreg_lab, name) is getattr(errors, name)
