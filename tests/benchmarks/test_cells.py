"""The benchmark of slow cells runs, and compares the results of the tools."""

import re
import shutil

import pytest

from benchmarks import cells

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(300)]


def test_a_row_has_the_times_of_all_tools():
    row = cells.row_for(cells.CELLS["bootstrap"], rounds=1, scale=0.01)

    assert re.fullmatch(r"\| a bootstrap of 4 samples [^|]*( \| [\d.]+){5} \|", row)


def test_a_table_of_workflows_names_its_magic_and_has_the_times_of_all_tools():
    rows = {"images": cells.row_for(cells.CELLS["images"], rounds=1, scale=0.05)}

    _, _, magic, row = cells.table_of(rows).splitlines()

    assert "`%%mpreg_workflow --assign`" in magic
    assert re.fullmatch(r"\| three stages for 2 images [^|]*( \| [\d.]+){5} \|", row)


def test_the_readme_gets_some_rows_of_each_magic_and_the_manual_gets_all(tmp_path):
    (tmp_path / "docs/reference").mkdir(parents=True)
    pages = [
        shutil.copy(cells.ROOT / name, tmp_path / name) for name in ("README.md", "docs/reference/measurements.md")
    ]
    rows = {name: f"| row of {name} |" for name in cells.CELLS}

    cells.write(rows, cells.table_of(rows), "Machine: a test.", tmp_path)

    readme, manual = (page.read_text(encoding="utf-8") for page in pages)
    assert re.findall(r"row of (\w+)", readme) == list(cells.IN_README)
    assert re.search(r"--assign`.*\n.*row of digits(.*\n){8}.*%%mpreg_parallel.*\n.*row of models", readme)
    assert {"sweep", "series", "particles", "letters"} <= set(cells.IN_README)
    assert "Machine: a test." in readme
    assert set(re.findall(r"row of (\w+)", manual)) == set(cells.CELLS)


def test_the_tool_is_loaded_at_the_top_or_directly_before_the_cell(monkeypatch):
    monkeypatch.setitem(cells._LOADS, cells.PLAIN, "order = [*globals().get('order', ()), 'load']")
    cell = cells.Cell("order", 1, "order = [*globals().get('order', ()), 'setup']", "check = order.index('load')", "")

    assert [cells.measure(cell, cells.PLAIN, 1, loads_first=first).result for first in (True, False)] == [0, 1]


def test_a_tool_with_another_result_is_refused():
    wrong = cells.Cell("sums", 1, "", "\ncheck = 1", "check = 2")

    with pytest.raises(ValueError, match="different results"):
        cells.row_for(wrong, rounds=1, scale=1)
