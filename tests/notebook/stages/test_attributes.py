"""Attributes that a program sets on a table or a sparse matrix, as in `table.weight = 10`."""

import pytest

from tests.notebook.stages.cells import SETUP, compare, fan_outs, run_cell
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
    assert fan_outs(run)


@pytest.mark.parametrize("others", [10, 2000, 60_000])
def test_the_attribute_of_a_table_is_seen_behind_many_other_objects(notebook, others):
    data = f"_records = [{{'rows': [n]}} for n in range({others})] + [{{'rows': table}}]"
    function = "def of_last(n):\n    return weighted(_records[-1]['rows'], n)"

    run = compare(notebook, "out = added([of_last(n) for n in months])", f"{WEIGHTS}{data}\n{function}")

    assert run["out"] == 60
    assert fan_outs(run)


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
    assert fan_outs(run)


@pytest.mark.parametrize(
    ("holder", "call"),
    [
        ("{'w': weighted}", "_holder['w'](table, n)"),
        ("[in_global]", "_holder[0](n)"),
        ("[functools.partial(weighted, table)]", "_holder[0](n)"),
        ("{'w': in_global}.get", "_holder('w')(n)"),
        ("[Scorer()]", "_holder[0].score(n)"),
        ("np.vectorize(in_global)", "int(_holder(n))"),
    ],
)
def test_the_attribute_of_a_table_is_seen_by_code_inside_a_value(notebook, holder, call):
    scorer = "import functools\nclass Scorer:\n    def score(self, n):\n        return in_global(n)\n"
    function = f"def scored(n):\n    return {call}"

    run = compare(
        notebook, "out = added([scored(n) for n in months])", f"{WEIGHTS}{scorer}_holder = {holder}\n{function}"
    )

    assert run["out"] == 60


@pytest.mark.parametrize(
    ("setup", "value"),
    [
        ("_data = load(1)\n_data._factor = 10", "data._factor if hasattr(data, '_factor') else 1"),
        ("_data = load(2)\n_data.attrs['base'] = table", "weighted(data.attrs['base'], 1)"),
    ],
    ids=["private", "in attrs"],
)
def test_calls_in_an_argument_see_less_usual_attributes(notebook, setup, value):
    function = f"def scaled(data, n):\n    return n * ({value})"

    run = compare(notebook, "out = added([scaled(_data, n) for n in months])", f"{WEIGHTS}{setup}\n{function}")

    assert run["out"] == 60
    assert fan_outs(run)


def test_the_attribute_of_a_table_is_seen_by_a_helper_in_a_module(notebook, tmp_path):
    (tmp_path / "weighing.py").write_text(
        "def factor(table):\n    return table.weight if hasattr(table, 'weight') else 1\n"
        "def scaled(table, n):\n    return n * factor(table)\n"
    )
    imports = f"import sys\nsys.path.append({str(tmp_path)!r})\nimport weighing"

    run = compare(notebook, "out = added([weighing.scaled(table, n) for n in months])", WEIGHTS + imports)

    assert run["out"] == 60
    assert fan_outs(run)


@pytest.mark.parametrize(
    "setup",
    [
        "class Sales(pd.DataFrame):\n    _metadata = ['weight']\n_data = Sales(load(1))\n_data.weight = 10",
        "class Sales(pd.DataFrame):\n    pass\n_data = Sales(load(1))\n_data.weight = 10",
        "_data = pd.Series([1], name='a')",
    ],
    ids=["declared", "subclass", "of pandas"],
)
def test_attributes_that_a_copy_has_do_not_prevent_stages(notebook, setup):
    function = "def scaled(data, n):\n    return weighted(data, n) if n else (data._name, data._attrs, data._flags)"

    run = compare(notebook, "out = added([scaled(_data, n) for n in months])", f"{WEIGHTS}{setup}\n{function}")

    assert list(fan_outs(run).values()) == [3]


def test_an_attribute_that_no_call_reads_does_not_prevent_stages(notebook):
    run = compare(notebook, "out = added([total(each) for each in tables])", WEIGHTS)

    assert fan_outs(run) == {"total(each)": 2}


@pytest.mark.parametrize("value", VALUES)
def test_a_parallel_loop_notices_an_attribute_that_a_call_has_set(notebook, value):
    notebook.begin(f"{SETUP}{GAINS}value = {value}")

    seen = notebook.run("%%mpreg_parallel --always\nout = [evaluate(value, n) for n in range(6, 10)]")

    assert "changes 'value'" in str(seen.error or seen.said)
    if "run on threads" not in str(seen.error):  # Threads have changed the original, so the loop raises.
        assert notebook.run("print(out, value.latest)").printed == "[6, 1, 1, 1] 9\n"


@pytest.mark.parametrize("value", VALUES)
def test_the_items_of_a_parallel_loop_keep_an_attribute_that_a_call_has_set(notebook, value):
    notebook.begin(f"{SETUP}{GAINS}values = [{value} for _ in range(4)]")

    seen = notebook.run("%%mpreg_parallel --always\nout = [evaluate(value, 6) for value in values]")

    assert "changes 'value'" in str(seen.error or seen.said)
    if "run on threads" not in str(seen.error):  # Iterations on threads are never repeated, so the loop raises.
        after = notebook.run("print(out, [value.latest for value in values])")
        assert after.printed == "[6, 6, 6, 6] [6, 6, 6, 6]\n"


@pytest.mark.parametrize(
    "cell",
    [
        "made = named(3)\nout = weighted(made, 2)",
        "made = load(3)\nmade.weight = 10\nout = weighted(made, 2)",
        "made = load(3)['sold']\nmade.weight = int(total(table)) + 7\nout = weighted(made, 2)",
        "table.weight = 5\nout = weighted(table, 4)",
        "made = [named(n) for n in months]\nout = weighted(made[2], 2)",
        "made = named(3)\nmade['more'] = 1\nout = weighted(made, 2)",
    ],
)
def test_an_attribute_goes_from_line_to_line_and_to_the_notebook(notebook, cell):
    named = "def named(n):\n    made = load(n)\n    made.weight = 10\n    return made"

    compare(notebook, cell, WEIGHTS + named)

    after = "print(out, [each.weight for each in (made if type(made) is list else [made])][-1])"
    expected = "20 10\n"
    if "made" not in cell:
        after, expected = "print(out, table.weight)", "20 5\n"
    assert notebook.run(after).printed == expected


def test_a_cached_step_runs_again_for_another_attribute(notebook):
    notebook.begin(SETUP + WEIGHTS)
    found = []

    for weight in 2, 3, 2:
        notebook.run(f"table.weight = {weight}")
        run = run_cell(notebook, "given = weighted(table, 7)\nread = in_global(7)", "--cache")
        found.append((run["given"], run["read"], run.record.steps["given"].status))

    assert found == [(14, 14, "done"), (21, 21, "done"), (14, 14, "cached")]


def test_loops_and_futures_send_and_return_attributes(notebook):
    passed = "def passed(data):\n    made = load(1)\n    made.weight = data.weight - 7\n    return made"
    notebook.begin(SETUP + WEIGHTS + passed)

    notebook.run("[mapped] = cluster.map(passed, [table])\nsubmitted = cluster.submit(passed, table).result()")
    seen = notebook.run("print(mapped.weight, submitted.weight)")

    assert seen.printed == "3 3\n"
