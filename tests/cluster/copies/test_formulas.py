"""Models of statsmodels whose formulas use names of the notebook. `.ci/run weekly` installs the library."""

import pytest

from tests.notebook.parallel.comparing import open_notebook

pytestmark = pytest.mark.weekly

SETUP = """
import threading
import numpy as numbers
import statsmodels.formula.api as smf
from numpy import log, sqrt
data = pd.DataFrame({"x": [1, 2, 3, None, 5, 8, 9], "y": [1, 3, 4, 4, 5, 9, 8], "g": list("ababbab")})
new = data.tail(2)
POWER = 2
def dose(values):
    return values ** POWER
formulas = ["y ~ log(x)", "sqrt(y) ~ center(y) + C(g)", "y ~ dose(x)", "y ~ I(x ** POWER) + numbers.sin(x)"]
def fit(rows):
    return smf.ols("y ~ dose(x)", data.head(rows)).fit()
"""
LOOP = "models = []\nfor formula in formulas:\n fitted = smf.ols(formula, data).fit()\n models += [fitted]"
SINGLE = "model = smf.ols('sqrt(y) ~ dose(x) + log(x)', data).fit()\nmodels = [model]"
PREDICT = "print([each.predict(new).round(6).tolist() for each in models])"


@pytest.fixture(scope="module", params=["", "--processes"])
def notebook(request, tmp_path_factory):
    pytest.importorskip("statsmodels")
    with open_notebook(tmp_path_factory.mktemp("cells"), f"%mpreg start 2 {request.param}") as notebook:
        yield notebook


@pytest.mark.parametrize("cell", [LOOP, SINGLE, "models = [fit(rows) for rows in (6, 7)]"])
def test_a_model_from_a_node_predicts_with_the_names_of_its_formula(notebook, cell):
    notebook.begin(SETUP)
    expected = notebook.run(f"{cell}\n{PREDICT}").printed

    for magic in ("workflow --assign", "workflow --assign --cache", "workflow --assign --cache"):
        notebook.begin(SETUP)
        seen = notebook.run(f"%%mpreg_{magic}\n{cell}")

        assert (seen.error, notebook.run(PREDICT).printed) == (None, expected), magic
        assert "not defined" not in seen.said, magic


def test_a_model_reaches_a_node_without_a_variable_that_a_column_hides(notebook):
    notebook.begin(SETUP + "x = threading.Lock()\nmodel = fit(7)")

    seen = notebook.run("assert cluster.submit(model.predict, new).result().equals(model.predict(new))")

    assert seen.error is None


def test_a_model_keeps_the_mean_of_its_fit_although_its_table_has_changed(notebook):
    notebook.begin(SETUP + "model = smf.ols('x ~ center(y)', data).fit()\ndata['y'] = data['y'] + 10")

    seen = notebook.run("assert cluster.submit(model.predict, new).result().equals(model.predict(new))")

    assert seen.error is None


def test_a_model_of_formulaic_arrives_too(notebook):
    fitting = """
def with_formulaic():
    from statsmodels.formula import options
    options.formula_engine = "formulaic"
    try:
        return smf.ols("y ~ dose(x)", data).fit()
    finally:
        options.formula_engine = "patsy"
"""
    notebook.begin(SETUP + fitting)

    assert notebook.run("assert cluster.submit(with_formulaic).result().aic == with_formulaic().aic").error is None
