"""What a rerun does to the variables of its cell, and what later cells know about these variables."""

import pytest

from tests.notebook.magics import test_connect, test_magics

shell = test_magics.shell
cells = test_connect.cells

FAILING = "%%mpreg -o run\nrows = load()\nsize = len(rows)\nboth = pair(rows)"
REPAIR = "def pair(rows):\n    return [rows, 1]"


@pytest.fixture
def failed(cells):
    cells("%mpreg start 1\ndef load():\n    return [3, 1]\ndef pair(rows):\n    raise ValueError")
    cells.error(FAILING)
    cells(REPAIR)


@pytest.mark.usefixtures("failed")
@pytest.mark.parametrize("flags", ["--from-failed", "--from-outdated", "--from-failed --detach"])
@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ("rows = 'mine'", ["mine", 2, [[3, 1], 1]]),
        ("del rows", ["absent", 2, [[3, 1], 1]]),
        ("both = None", [[3, 1], 2, None]),
        ("%%mpreg\nsize = abs(-9)", [[3, 1], 9, [[3, 1], 1]]),
    ],
)
def test_a_rerun_overwrites_no_newer_variable(cells, flags, later, expected):
    cells(later)

    cells(f"%mpreg rerun run {flags}")

    assert cells("[globals().get(name, 'absent') for name in ('rows', 'size', 'both')]") == expected


@pytest.mark.usefixtures("failed")
def test_a_rerun_leaves_the_objects_that_it_reuses_and_replaces_those_that_it_computes(cells):
    cells("alias = rows")
    cells("%mpreg rerun run --from-failed -o run")
    assert cells("rows is alias, both[0] is rows") == (True, True)

    cells("rows.append(5)")
    cells("%mpreg rerun run --from size -o run")
    assert cells("rows") == [3, 1, 5]

    cells("rows = size = 'mine'")
    cells("%mpreg rerun run --from size -o run")
    assert cells("rows, size") == ("mine", 2)

    cells("def load():\n    return [7]")
    cells("%mpreg rerun run")
    assert cells("rows, size, both") == ([7], 1, [[7], 1])


@pytest.mark.parametrize(
    ("between", "is_outdated"),
    [("pass", True), ("%%mpreg\nrows = sorted(rows);", True), ("rows.sort()", True), ("rows = [1]", False)],
)
def test_a_cell_is_told_that_a_variable_comes_from_an_outdated_cached_result(cells, shell, between, is_outdated):
    cells("%mpreg start 1 --cache\ndef load():\n    return [3, 1]")
    cells("%%mpreg\nrows = load()\nkept = len(rows);")
    cells("%%mpreg\nother = abs(-1);")
    cells(between)
    cells("%%mpreg\nleast = min(rows);")
    assert "outdated" not in cells.said

    shell.run_cell("def load():\n    return [4]", cell_id="further cell")
    cells("%%mpreg\nmost = max(rows);")

    assert ("outdated" in cells.said) is is_outdated
