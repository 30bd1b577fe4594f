"""`make bench ONLY=unchanged` at a small size. It compares the result of each contender with that of plain Python."""

import re

import pytest

from benchmarks.unchanged import CONTENDERS, measure, table


@pytest.mark.weekly
def test_an_unchanged_pipeline_does_not_read_its_files_after_a_restart():
    figures = measure(list(CONTENDERS), steps=7, megabytes=40, rounds=1)

    assert figures["mpreg_lab"]["read_mb"] < 20 < figures["joblib-md5"]["read_mb"]
    assert re.search(r"\| read after a restart \(MB\) (\| \d+ ){4}\|", table(figures))
