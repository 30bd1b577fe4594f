"""What the magic says about a loop that is inside a library."""

import pytest

SETUP = """
from sklearn.linear_model import SGDRegressor
from sklearn.model_selection import cross_val_score
X = np.random.default_rng(0).normal(size=(12, 2))
np.random.seed(1)
"""


@pytest.mark.weekly
def test_a_fallback_names_the_call_and_not_the_internal_task(notebook):
    seen = notebook.compare(SETUP, "found = cross_val_score(SGDRegressor(tol=None), X, X[:, 0], cv=2)")

    assert "the rest of the loop runs in order" in seen.said
    assert "cross_val_score()" in seen.said
    assert "task=" not in seen.said
