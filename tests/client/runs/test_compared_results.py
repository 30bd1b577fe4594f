"""`compare` finds the results that have changed, and claims nothing about those that it cannot compare."""

import pickle
import re

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, Run, Step, Workflow


@pytest.fixture(scope="module")
def returning():
    """Return a function that makes a run with these results."""
    with LocalCluster(1) as cluster:
        yield lambda **results: cluster.run(Workflow([Step(name, "echo", (value,)) for name, value in results.items()]))


def table(price: float) -> pd.DataFrame:
    return pd.DataFrame({"item": ["tea", "rice"], "price": [float("nan"), price]})


def test_a_changed_result_is_shown_with_its_first_differing_part(returning):
    before = returning(same=table(2.0), prices=table(2.0), scores={"f1": np.array([0.5, 0.7])}, old=1)
    after = returning(same=table(2.0), prices=table(2.5), scores={"f1": np.array([0.5, 0.9])}, new=1)

    found = after.compare(before)

    assert found.changed_results == {"prices": ("['price'].iloc[1]", 2.0, 2.5), "scores": ("['f1'][1]", 0.7, 0.9)}
    assert found.uncompared_results == ()
    assert repr(found).endswith("; 2 results changed)")
    assert re.search(r">2\.5<.*>2\.0<", found._repr_html_())


def test_a_result_that_the_caller_has_modified_is_not_called_changed(returning):
    before, after = (returning(modified=[1, 2], read=[3]) for _ in range(2))
    before["modified"].append(3)
    assert before["read"] == [3]

    found = after.compare(before)

    assert (found.changed_results, found.uncompared_results) == ({}, ("modified",))
    assert "cannot be compared: modified" in found._repr_html_()


def test_a_json_file_has_its_plain_results_but_only_previews_of_others(returning):
    saved = Run.from_json(returning(count=1, name="a", grid=np.zeros(3)).to_json())

    found = returning(count=2, name="a", grid=np.zeros(3)).compare(saved)

    assert (found.changed_results, found.uncompared_results) == ({"count": ("", 1, 2)}, ("grid",))


def test_secrets_and_markup_in_results_stay_out_of_the_page(returning):
    before, after = (returning(login={"password": f"hunter-{n}x9Qz"}, text=f"<script>{n}") for n in (1, 2))

    found = after.compare(before)

    assert set(found.changed_results) == {"login", "text"}
    assert not re.search("hunter|<script", found._repr_html_())


def test_a_comparison_can_be_pickled_with_its_changed_results(returning):
    found = returning(total=2).compare(returning(total=1))

    assert pickle.loads(pickle.dumps(found)).changed_results == {"total": ("", 1, 2)}
