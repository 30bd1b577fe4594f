"""All versions of the task on docs/reference/comparison.md run and find the same model."""

from __future__ import annotations

import pytest

from benchmarks.comparison import VERSIONS, measure

SMALLER = """
MODELS["forest"] = RandomForestClassifier(5, random_state=0)
MODELS["trees"] = ExtraTreesClassifier(5, random_state=0)

def load():
    return tuple(values[:300] for values in load_digits(return_X_y=True))
"""
"""The task with fewer pictures and trees, which takes a tenth of the time."""


@pytest.mark.weekly
@pytest.mark.parametrize("version", VERSIONS)
def test_all_versions_of_a_task_give_the_same_result(version: str):
    assert measure(version, SMALLER)[1] == "('components', 'svm')"
