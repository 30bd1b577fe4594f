"""Attributes that a program sets on a table or a sparse matrix, as in `table.weight = 10`."""

import pytest

from tests.notebook.stages.cells import SETUP, compare, fan_outs, reasons
from tests.notebook.stages.cells import notebook as notebook

GAINS = """
import scipy.sparse
def gain(value, n):
    before = value.latest if hasattr(value, "latest") else 0
    if n > 5:
        value.latest = n
    return n - before
def evaluate(value, n, metric=gain):
    return metric(value, n)
"""
WEIGHTS = """
table = load(1)
table.weight = 10
tables = [table, load(2)]
def weighted(table, n):
    return n * table.weight if hasattr(table, "weight") else n
def in_global(n):
    return weighted(table, n)
def added(values):
    return sum(values)
"""
VALUES = ["load(1)", "pd.Series(np.ones(200_000))", "scipy.sparse.csr_matrix(np.eye(2))"]


@pytest.mark.parametrize("value", VALUES)
def test_later_items_see_an_attribute_that_a_call_has_set(notebook, value):
    cell = "out = {}\nfor n in range(9):\n out[n] = evaluate(_value, n)"

    run = compare(notebook, cell, f"{GAINS}_value = {value}")

    assert list(run["out"].values()) == [0, 1, 2, 3, 4, 5, 6, 1, 1]


@pytest.mark.parametrize("value", VALUES)
def test_later_lines_see_an_attribute_that_a_call_has_set(notebook, value):
    cell = (
        "out = {}\nfor n in [6, 7]:\n _value = make(n)\n k = evaluate(_value, n)\n out[k] = hasattr(_value, 'latest')"
    )

    run = compare(notebook, cell, f"{GAINS}def make(n):\n    return {value}")

    assert run["out"] == {6: True, 7: True}


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        ("weighted(table, n) for n in months", 60),
        ("in_global(n) for n in months", 60),
        ("weighted(each, 2) for each in tables", 22),
        ("total(each) * hasattr(each, 'weight') for each in tables", 3),
    ],
)
def test_calls_in_an_argument_see_the_attributes_of_a_table(notebook, calls, expected):
    run = compare(notebook, f"out = added([{calls}])", WEIGHTS)

    assert run["out"] == expected
    assert "'weight'" in reasons(run)


@pytest.mark.parametrize("others", [10, 2000, 60_000])
def test_the_attribute_of_a_table_is_seen_behind_many_other_objects(notebook, others):
    data = f"_records = [{{'rows': [n]}} for n in range({others})] + [{{'rows': table}}]"
    function = "def of_last(n):\n    return weighted(_records[-1]['rows'], n)"

    run = compare(notebook, "out = added([of_last(n) for n in months])", f"{WEIGHTS}{data}\n{function}")

    assert run["out"] == 60
    assert "'weight'" in reasons(run)


@pytest.mark.parametrize(
    ("holder", "place"),
    [
        ("pd.Series({'a': table, 'b': 'text'})", "['a']"),
        ("pd.DataFrame({'n': [1], 'data': [{'rows': table}]})", "['data'][0]['rows']"),
        ("pd.Series({'a': pd.Series({'b': table})})", "['a']['b']"),
    ],
)
def test_the_attribute_of_a_table_is_seen_inside_another_table(notebook, holder, place):
    function = f"def of_inner(n):\n    return weighted(_holder{place}, n)"

    run = compare(notebook, "out = added([of_inner(n) for n in months])", f"{WEIGHTS}_holder = {holder}\n{function}")

    assert run["out"] == 60
    assert "'weight'" in reasons(run)


def test_an_attribute_that_no_call_reads_does_not_prevent_stages(notebook):
    run = compare(notebook, "out = added([total(each) for each in tables])", WEIGHTS)

    assert fan_outs(run) == {"total(each)": 2}


@pytest.mark.parametrize("value", VALUES)
def test_a_parallel_loop_notices_an_attribute_that_a_call_has_set(notebook, value):
    notebook.begin(f"{SETUP}{GAINS}value = {value}")

    seen = notebook.run("%%mpreg_parallel --always\nout = [evaluate(value, n) for n in range(6, 10)]")

    assert "changes 'value'" in seen.said
    if "threads" not in seen.said:  # Threads have changed the original, so the loop only warns.
        assert notebook.run("print(out, value.latest)").printed == "[6, 1, 1, 1] 9\n"


@pytest.mark.parametrize("value", VALUES)
def test_the_items_of_a_parallel_loop_keep_an_attribute_that_a_call_has_set(notebook, value):
    notebook.begin(f"{SETUP}{GAINS}values = [{value} for _ in range(4)]")

    seen = notebook.run("%%mpreg_parallel --always\nout = [evaluate(value, 6) for value in values]")

    assert "changes 'value'" in seen.said
    if "threads" not in seen.said:  # Iterations on threads are never repeated, so the loop only warns.
        after = notebook.run("print(out, [value.latest for value in values])")
        assert after.printed == "[6, 6, 6, 6] [6, 6, 6, 6]\n"
