"""`make bench ONLY=kept_calls` at a small size. It compares the result of each contender with that of plain Python."""

import re

import pytest

from benchmarks.kept_calls import CONTENDERS, measure, table


@pytest.mark.weekly
def test_each_contender_has_the_result_of_plain_python():
    figures = measure(list(CONTENDERS), calls=10, megabytes=1, rounds=1)

    assert re.search(r"\| the same after a restart \(ms\) (\| [\d,]+ ){4}\|", table(figures))
