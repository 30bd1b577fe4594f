"""Cached cells leave the rows of plain Python. `files.py` tries more seeds."""

from collections import Counter

import pytest

from tests.notebook.magics import test_magics
from tests.oracle import files

shell = test_magics.shell


@pytest.mark.weekly_except("threads-workflow", "processes-parallel")
@pytest.mark.parametrize("magic", files.MAGICS)
@pytest.mark.parametrize(
    ("nodes", "seeds"),
    [
        ("", range(20)),
        ("--processes", range(20, 40)),
        pytest.param("--processes", range(300), marks=[pytest.mark.weekly, pytest.mark.timeout(900)]),
    ],
    ids=["threads", "processes", "many"],
)
def test_no_row_of_plain_python_is_missing(shell, magic, nodes, seeds):
    test_magics.run(shell, f"%mpreg config view none\n%mpreg start 2 {nodes}")

    assert [fault for seed in seeds if (fault := files.fault_of(shell, seed, magic))] == []


@pytest.mark.parametrize(("count", "is_right"), [(1, False), (2, True), (3, True), (4, False)])
def test_the_comparison_accepts_only_appends_that_are_repeated_or_still_there(count, is_right):
    plain = {"a": Counter({"old x": 1, "x": 2})}

    assert (not files.difference({"a": Counter(x=count)}, plain)) == is_right
