"""The benchmark of slow cells runs, and compares the results of the tools."""

import re

import pytest

from benchmarks import cells

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def test_a_row_has_the_times_of_all_tools():
    row = cells.row_for(cells.CELLS["bootstrap"], rounds=1, scale=0.01)

    assert re.fullmatch(r"\| a bootstrap of 4 samples .* \| [\d.]+( \| [\d.]+ \([\d.]+\)){2} \|", row)


def test_a_tool_with_another_result_is_refused():
    wrong = cells.Cell("sums", 1, "", "\ncheck = 1", "check = 2")

    with pytest.raises(ValueError, match="different results"):
        cells.row_for(wrong, rounds=1, scale=1)
