"""Calls of scikit-learn without `n_jobs` in a `%%mpreg_parallel` cell."""

from unittest import mock

import pytest

from mpreg_lab.parallel_loops.runtime.entry_points import estimators

SETUP = """
import joblib
from sklearn.ensemble import BaggingRegressor, RandomForestRegressor
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.model_selection import GridSearchCV, ShuffleSplit, cross_val_score
X = np.random.default_rng(0).normal(size=(12, 2))
y = X[:, 0] ** 2
class Slow(Ridge):
    def fit(self, X, y, sample_weight=None):
        slow(1)
        return super().fit(X, y, sample_weight)
np.random.seed(1)
"""


def compare(notebook, call, flags="--always"):
    seen = notebook.compare(SETUP, f"{call}\nfollowing = np.random.rand()", flags)
    assert seen.error is None
    return seen


@pytest.mark.parametrize(
    "call",
    [
        "cross_val_score(Slow(), X, y, cv=3)",
        "GridSearchCV(Slow(), {'alpha': [1, 2]}, cv=2, refit=False).fit(X, y).cv_results_['mean_test_score']",
        "GridSearchCV(LogisticRegression(), {'tol': [1e-3, 1e-4]}, cv=2).fit(X, y > 0.3).best_score_",
        "BaggingRegressor(Slow(), 3).fit(X, y).predict(X)",
        "RandomForestRegressor(3).fit(X, y).predict(X)",
    ],
)
def test_tasks_run_on_nodes_with_the_seeded_results_of_python(notebook, call):
    seen = compare(notebook, f"found = {call}")

    assert (seen.here, seen.reasons) == (0, ()), seen.said


def test_tasks_that_draw_from_the_seeded_generator_keep_their_numbers(notebook):
    for splits in ("2", "ShuffleSplit(2, test_size=4)"):
        compare(notebook, f"found = cross_val_score(RandomForestRegressor(2), X, y, cv={splits})")


SPLITTER = """
from sklearn.model_selection import BaseCrossValidator, validation_curve
state = dict(fold=0, fits=0)
class Shifted(Slow):
    def fit(self, X, y):
        {in_fit}
        return super().fit(X, y)
class Splitter:
    def get_n_splits(self, *args, **kwargs):
        return 5
    def split(self, X, y=None, groups=None):
        rows, mask = [], np.zeros(12, bool)
        for end in range(2, 12, 2):
            test = [end, end + 1]
            {in_split}
class Inheriting(BaseCrossValidator):
    get_n_splits = Splitter.get_n_splits
    def _iter_test_indices(self, X, y, groups):
        for end in range(2, 12, 2):
            y[:end] += 1
            yield [end, end + 1]
"""
FRESH = "yield np.arange(end), test"
SCORES = "found = cross_val_score(Shifted(), X, y, cv=Splitter())"


@pytest.mark.weekly
@pytest.mark.parametrize("flags", ["", "--always"])
def test_each_task_gets_its_split_and_its_data_as_in_python(notebook, flags):
    growing = "rows += [end - 2, end - 1]; yield rows, test"
    for in_split, in_fit, cell in (
        (growing, "pass", SCORES),
        (
            growing,
            "pass",
            "found = validation_curve(Slow(), X, y, param_name='alpha', param_range=[1, 2], cv=Splitter())",
        ),
        ("mask[:end] = True; yield mask, test", "pass", SCORES),
        ("rows += [end - 2, end - 1]; yield (rows if end > 4 else [0, 1]), test", "pass", SCORES),
        (f"X[:end] *= 2; {FRESH}", "pass", SCORES),
        (f"state['fold'] = end; {FRESH}", "y = y + state['fold']", SCORES),
        ("yield np.arange(2 + state['fits']), test", "state['fits'] += 1", SCORES),
        (f"print(end); {FRESH}", "print(len(y))", SCORES),
        ("yield np.random.permutation(12)[:end], test", "y = y + np.random.rand()", SCORES),
        (FRESH, "pass", SCORES.replace("Splitter", "Inheriting")),
    ):
        seen = notebook.compare(SETUP + SPLITTER.format(in_split=in_split, in_fit=in_fit), cell, flags)

        assert (seen.error, "may differ" in seen.said) == (None, False), in_split


def test_a_splitter_that_changes_nothing_keeps_the_later_tasks_parallel(notebook):
    seen = notebook.compare(SETUP + SPLITTER.format(in_split=FRESH, in_fit="pass"), SCORES)

    assert (seen.error, seen.here, seen.reasons) == (None, 1, ())


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_splitter_draws_in_turn_with_a_model_that_has_its_generator(notebook, is_shared):
    setup = f"""
from sklearn.model_selection import RepeatedKFold
shared = np.random.RandomState(1)
class Noisy(Slow):
    def fit(self, X, y): return super().fit(X, y + {"shared.rand(len(y))" if is_shared else 0})
"""
    cell = "found = cross_val_score(Noisy(), X, y, cv=RepeatedKFold(n_splits=2, n_repeats=2, random_state=shared))"

    seen = notebook.compare(SETUP + setup, cell)

    assert (seen.error, seen.here < 4) == (None, not is_shared)


def test_a_choice_of_the_user_wins(notebook):
    for call in (
        "found = cross_val_score(Slow(), X, y, cv=2, n_jobs=1)",
        "found = BaggingRegressor(Slow(), 2, n_jobs=1).fit(X, y).predict(X)",
        "found = cross_val_score(BaggingRegressor(Slow(), 1, n_jobs=1, random_state=0), X, y, cv=2)",
        "with joblib.parallel_config('threading'): found = cross_val_score(Slow(), X, y, cv=2)",
    ):
        assert compare(notebook, call).here == 2, call


def test_a_pipeline_whose_step_has_no_readable_parameters_is_fitted(notebook):
    cell = """
from sklearn.base import BaseEstimator
from sklearn.pipeline import make_pipeline
class Scale(BaseEstimator):
    def __init__(self, factor): self._factor = factor
    def fit(self, X, y): return self
    def transform(self, X): return X * self._factor
found = make_pipeline(Scale(2), RandomForestRegressor(2)).fit(X, y).predict(X)"""

    compare(notebook, cell)


def test_the_loop_of_an_own_estimator_is_parallel(notebook):
    cell = """
class Many(Ridge):
    def member(self, k): return slow(k + self.alpha)
    def fit(self):
        self.members_ = []
        for k in range(3): self.members_.append(self.member(k))
many = Many()
many.fit()"""

    assert compare(notebook, cell).here == 0


def test_a_version_with_other_private_functions_runs_as_it_is(notebook, monkeypatch):
    import joblib
    from sklearn.ensemble import _bagging
    from sklearn.model_selection import _validation

    partition = _bagging._partition_estimators
    monkeypatch.setattr(_validation, "delayed", joblib.delayed)
    monkeypatch.setattr(_validation, "Parallel", joblib.Parallel)
    monkeypatch.setattr(_bagging, "_partition_estimators", lambda count, jobs, sizes=None: partition(count, jobs))

    assert compare(notebook, "found = cross_val_score(Slow(), X, y, cv=2)").here == 2
    assert compare(notebook, "found = BaggingRegressor(Slow(), 2).fit(X, y).predict(X)").here == 2


def test_scikit_learn_is_unchanged_after_a_call_has_failed(notebook):
    from sklearn.model_selection import _validation
    from sklearn.utils.parallel import Parallel

    seen = notebook.compare(SETUP, "cross_val_score(Slow(-1), X, y, cv=2, error_score='raise')")

    assert isinstance(seen.error, ValueError)
    assert _validation.Parallel is Parallel


@pytest.mark.parametrize(("brief_s", "loops"), [(3600, 3), (0, 5)])
def test_a_call_that_is_brief_again_and_again_is_left_alone(notebook, monkeypatch, brief_s, loops):
    monkeypatch.setattr(estimators, "_BRIEF_S", brief_s)
    cell = "n = 0\nwhile n < 5:\n  n += 1\n  found = cross_val_score(Ridge(n), X, y, cv=2)"

    with mock.patch.object(estimators, "_separated", wraps=estimators._separated) as separated:
        compare(notebook, cell, "")

    assert separated.call_count == loops
