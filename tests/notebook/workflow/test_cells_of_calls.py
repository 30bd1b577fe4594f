"""In a cell that has only calls, `run[name]` is what Python would leave, with and without `--no-assign`."""

import random
from fractions import Fraction

import numpy as np
import pytest

from tests.gate.probe import describe
from tests.notebook.magics import test_magics
from tests.notebook.workflow.everyday_cells import define, execute, in_plain_python

shell = test_magics.shell

SETUP = """
import numpy as np, pandas as pd
from sklearn.linear_model import Ridge
RATE, prices, X = 3, [3, 1, 2], [[1.0], [2.0], [6.0]]
sales = pd.DataFrame({"x": [1.0, None, 3.0]})
def net(price): return price - 1
def counted(rows):
    rows.append(0)
    return len(rows)
"""
FLAGS = pytest.mark.parametrize("flags", ["", "--no-assign"])


@pytest.fixture
def notebook(shell):
    define(shell, f"%mpreg start 1 --processes\n{SETUP}")
    yield shell
    shell.reset(new_session=False)
    np.random.seed()
    random.seed()


@pytest.mark.weekly
@FLAGS
def test_the_run_has_the_values_of_python_and_no_warning(notebook, flags):
    cells = {
        "result = sum(map(lambda p: p * RATE, prices))": "result",
        "result = list(map(lambda p: net(p), filter(lambda p: p < RATE, prices)))": "result",
        "result = pd.eval('sales.x * RATE')": "result",
        "ranked = sorted(prices)\nranked.append(9)": "ranked",
        "ranked = sorted(prices)\nlast = ranked.pop()": "ranked",
        "counts = np.zeros(2)\nnp.add.at(counts, [0], 1)": "counts",
        "model = Ridge()\nmodel.fit(X, prices)": "model.coef_",
        "model = Ridge()\na = model.fit(X, prices).score(X, prices)\nb = model.fit(X, X).score(X, X)": "model.coef_",
        "rng = np.random.default_rng(1)\na = rng.normal(size=2)": "rng.normal()",
        "model = Ridge()\nscores = [model.fit(X, [n, 0, 1]).score(X, prices) for n in range(2)]": "model.coef_",
        "rows = sorted(prices)\nn = counted(rows)": "rows",
    }

    for cell, look in cells.items():
        expected = eval(look, in_plain_python(SETUP, cell)[0])
        execute(notebook, cell, flags)
        run, name = notebook.user_ns["run"], look.partition(".")[0]
        assert describe(eval(look, {name: run[name]})) == describe(expected), cell
        assert not run.notices, cell


@FLAGS
def test_a_function_changes_a_variable_of_the_notebook_unless_the_cell_does_not_assign(notebook, flags):
    said = execute(notebook, "n = counted(prices)", flags)

    assert notebook.user_ns["run"]["prices"] == [3, 1, 2, 0]
    assert notebook.user_ns["prices"] == ([3, 1, 2] if flags else [3, 1, 2, 0])
    assert "copy" not in said


def test_a_draw_in_an_argument_follows_the_seed(notebook):
    cell = "noise = pd.Series(np.random.rand(3))"
    expected = in_plain_python(f"{SETUP}\nnp.random.seed(1)", cell)[0]["noise"]
    define(notebook, "np.random.seed(1)")

    assert "seed" not in execute(notebook, cell)
    assert notebook.user_ns["run"]["noise"].equals(expected)
    assert "seed" not in execute(notebook, f"{cell} | retries(1)")


def test_a_generator_that_only_functions_name_continues_from_a_loop_to_a_later_line(notebook):
    setup = "rng = np.random.default_rng(0)\ndef noise(): return rng.normal()"
    cell = "out = {}\nfor n in range(3):\n    out[n] = noise()\nmean = np.mean([noise() for _ in range(2)])"
    expected = in_plain_python(f"{SETUP}\n{setup}", cell)[0]
    define(notebook, setup)

    execute(notebook, cell)

    run = notebook.user_ns["run"]
    assert (run["out"], run["mean"]) == (expected["out"], expected["mean"])


def test_a_cell_without_steps_has_its_imports_in_the_run(notebook):
    execute(notebook, "from fractions import Fraction\nwhole = 2")

    assert notebook.user_ns["run"]["Fraction"] is Fraction
    assert notebook.user_ns["run"].results == {"whole": 2}


@pytest.mark.weekly  # It needs statsmodels.
def test_a_formula_finds_the_names_of_the_notebook_wherever_it_stands(notebook):
    pytest.importorskip("statsmodels")
    define(notebook, "import patsy\nimport statsmodels.formula.api as smf")
    define(notebook, "data = pd.DataFrame({'x': [1.0, 2, 3, 5], 'y': [1, 3, 2, 7]})")
    define(notebook, "def terms(formula): return smf.ols(formula, data).exog_names")
    define(notebook, "formulas = ['y ~ np.log(x)', 'y ~ net(x)']")
    cells = [
        "model = smf.ols('y ~ np.log(x)', data=data)\nfound = len(model.exog_names)",
        "rows = data.dropna()\nmodel = smf.ols('y ~ I(x * RATE)', rows)\nfound = len(model.exog_names)",
        "models = [smf.ols(each, data) for each in formulas]\nfound = len(models[1].exog_names)",
        "design = patsy.dmatrix('np.log(x)', data)\nfound = design.shape[1]",
        "names = terms('y ~ np.log(x)')\nfound = len(names)",
        "names = terms('y ~ I(x * RATE)')\nfound = len(names)",
        "names = [terms(each) for each in formulas]\nfound = len(names[1])",
    ]

    for cell in cells:
        execute(notebook, cell)
        assert notebook.user_ns["run"]["found"] == 2, cell


@FLAGS
def test_an_iterator_that_a_line_uses_up_is_empty_in_a_later_cell(notebook, flags):
    for cell in (
        "pairs = enumerate(prices)\nfound = [n * p for n, p in pairs]",
        "pairs = zip(prices, prices)\nfound = dict(pairs)",
    ):
        said = execute(notebook, cell, flags)

        assert notebook.user_ns["run"]["found"] == in_plain_python(SETUP, cell)[0]["found"]
        assert "copy" not in said
        execute(notebook, "rest = list(pairs)", flags)
        assert notebook.user_ns["run"]["rest"] == []


@FLAGS
def test_a_name_means_the_variable_of_the_notebook_and_not_a_step_further_down(notebook, flags):
    execute(notebook, "old = net(RATE)\nRATE = net(100)", flags)

    assert (notebook.user_ns["run"]["old"], notebook.user_ns["run"]["RATE"]) == (2, 99)


def test_a_fan_out_over_an_iterator_of_the_notebook_has_its_steps_and_uses_it_up(notebook):
    define(notebook, "left = iter(prices)")

    execute(notebook, "nets = [net(price) for price in left]")

    assert list(notebook.user_ns["run"].record.steps) == ["nets[0]", "nets[1]", "nets[2]"]
    assert notebook.ev("nets, list(left)") == ([2, 0, 1], [])


@FLAGS
def test_a_line_that_continues_the_result_of_an_earlier_cell_stays_below_its_readers(notebook, flags):
    execute(notebook, "ranked = sorted(prices)", flags)

    execute(notebook, "before = len(ranked)\nranked = ranked[1:]\nafter = len(ranked)", flags)

    assert (notebook.user_ns["run"]["before"], notebook.user_ns["run"]["after"]) == (3, 2)


@FLAGS
def test_a_name_means_the_result_of_an_earlier_cell_and_not_a_step_further_down(notebook, flags):
    execute(notebook, "ranked = sorted(prices)", flags)

    for length in (3, 2):
        execute(notebook, "before = len(ranked)\nranked = list('ab')", flags)
        assert notebook.user_ns["run"]["before"] == length


@FLAGS
def test_a_name_that_a_loop_has_assigned_is_used_above_the_line_that_replaces_it(notebook, flags):
    searching = "for text in ('a', 'abc'):\n    best = len(text)\nprint(best)"
    execute(notebook, searching, flags)
    execute(notebook, "previous = best\nbest = len('ab')", flags)
    assert notebook.user_ns["run"]["previous"] == 3


@FLAGS
def test_a_loop_that_has_failed_does_not_keep_its_next_version_from_running(notebook, flags):
    searching = "for text in ('1', {!r}):\n    best = int(text)\nprint(best)"
    with pytest.raises(ValueError, match="invalid literal"):
        execute(notebook, searching.format("x"), flags)

    execute(notebook, searching.format("2"), flags)

    assert notebook.user_ns["run"]["best"] == 2


@pytest.mark.parametrize("later", ["table.head(1)", "pd.DataFrame({'y': [0]})"])
def test_a_result_is_written_before_a_later_line_replaces_it(notebook, later):
    define(notebook, "import sqlite3\ncon = sqlite3.connect(':memory:')\ndef filled(table): return table.fillna(2)")

    execute(notebook, f"table = filled(sales)\ntable.to_sql('t', con, index=False)\ntable = {later}")

    assert notebook.ev("con.execute('select * from t').fetchall()") == [(1.0,), (2.0,), (3.0,)]
    assert len(notebook.user_ns["run"]["table"]) == 1
    define(notebook, "con.close()")


@pytest.mark.weekly
def test_a_function_that_saves_a_figure_has_not_changed_it(notebook, tmp_path):
    define(notebook, "import matplotlib.pyplot as plt\ndef save(figure, path): return figure.savefig(path)")
    define(notebook, "def chart():\n    figure, axes = plt.subplots()\n    plt.close(figure)\n    return figure")

    cell = f"figure = chart()\nsaved = save(figure, {str(tmp_path / 'chart.png')!r})"

    assert "copy" not in execute(notebook, cell) + execute(notebook, cell, "--cache")
    assert (tmp_path / "chart.png").exists()
