"""The benchmark of slow cells runs, and compares the results of the tools."""

import re

import pytest

from benchmarks import cells

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(300)]


def test_a_row_has_the_times_of_all_tools():
    row = cells.row_for(cells.CELLS["bootstrap"], rounds=1, scale=0.01)

    assert re.fullmatch(r"\| a bootstrap of 4 samples [^|]*( \| [\d.]+ \([\d.]+\)){3} \|", cells.line_of(row))


def test_a_table_of_workflows_names_its_magic_and_has_the_times_of_all_tools():
    rows = [cells.row_for(cells.CELLS["images"], rounds=1, scale=0.05)]

    _, _, magic, row = cells.table_of(rows).splitlines()

    assert "`%%mpreg_workflow`" in magic
    assert re.fullmatch(r"\| three stages for 2 images [^|]*( \| [\d.]+ \([\d.]+\)){3} \|", row)


def test_a_length_has_the_first_execution_under_both_magics():
    length = cells.length_for(2, rounds=1)

    assert length.items == 2
    assert set(length.magics_s) == {"%%mpreg_parallel", "%%mpreg_workflow"}


def test_the_tool_is_loaded_at_the_top_or_directly_before_the_cell(monkeypatch):
    monkeypatch.setitem(cells._LOADS, cells.PLAIN, "order = [*globals().get('order', ()), 'load']")
    cell = cells.Cell("order", 1, "order = [*globals().get('order', ()), 'setup']", "check = order.index('load')", "")

    assert [cells.measure(cell, cells.PLAIN, 1, loads_first=first).result for first in (True, False)] == [0, 1]


def test_a_tool_with_another_result_is_refused():
    wrong = cells.Cell("sums", 1, "", "\ncheck = 1", "check = 2")

    with pytest.raises(ValueError, match="different results"):
        cells.row_for(wrong, rounds=1, scale=1)
