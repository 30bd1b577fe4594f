"""`%mpreg graph` is not green after an edit that makes the notebook differ from a run from the top."""

import pytest

from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.lineage import cell_log, lineage
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.view.drawing.graph import page_scene
from mpreg_lab.view.summaries.notebook_cells import NotebookRecord
from tests.notebook.lineage import test_lineage
from tests.notebook.lineage.test_plain_cells import box, run_all

shell = test_lineage.shell
cells = test_lineage.cells

LOAD = "rows = read(5)"
COUNT = "%%mpreg --assign\nsize = len(rows);"
FILTER = "rows = [row for row in rows if row > {}]"


def show_order(cells, *ids):
    cell_names(cells.shell.user_ns).lineage.note_page(ids)


@pytest.mark.parametrize("first", ["len(rows)", "# to do", "other = 1"])
@pytest.mark.parametrize(
    "edited", [FILTER.format(1), "rows = [1, 2, 3]", "del rows[:2]", "%%mpreg --assign\nrows = list(rows[2:]);"]
)
def test_a_name_that_an_earlier_cell_begins_to_assign_outdates_its_users_below(cells, first, edited):
    run_all(cells, [LOAD, "%%mpreg --assign\nwhole = len(rows);", first, COUNT])

    cells.plain(edited, "c2")

    assert box(cells, "size").endswith("outdated (cell [6] has begun to assign rows)")
    assert box(cells, "whole").endswith(": done")
    assert cells.plain("%mpreg graph").endswith("Run in this order: [5]\n")
    cells.plain(COUNT, "c3")
    assert (cells.shell.user_ns["size"], box(cells, "size")[-6:]) == (3, ": done")


@pytest.mark.parametrize(
    ("cell", "code"),
    [
        ("c3", FILTER.format(1)),
        ("new", FILTER.format(1)),
        ("c1", "N = 2"),
        ("c1", "%%mpreg --no-assign\nrows = read(1);"),
    ],
    ids=["below", "appended", "equal", "not a variable"],
)
def test_other_assignments_outdate_nothing(cells, cell, code):
    run_all(cells, [f"{LOAD}\nN = 2", "len(rows)", "%%mpreg --assign\nsize = max(len(rows), N);", "len(rows)"])

    cells.plain(code, cell)

    assert box(cells, "size").endswith(": done")


@pytest.mark.parametrize("first", ["len(rows)", "# to do"])
def test_the_cells_to_run_after_a_new_filter_above_a_change_give_the_result_of_run_all(cells, first):
    notebook = [LOAD, first, "rows = [2 * row for row in rows]", COUNT]
    run_all(cells, notebook)

    cells.plain(FILTER.format(2), "c1")

    assert box(cells, "size").endswith("outdated (cell [6] has begun to assign rows)")
    assert "Run in this order: [2], [6], [4], [5]\n" in cells.plain("%mpreg graph")
    run_all(cells, [LOAD, FILTER.format(2), *notebook[2:]])
    assert (cells.shell.user_ns["size"], cells.plain("%mpreg graph")[:15]) == (2, "5 cells: 5 done")


def test_a_last_cell_that_has_run_on_its_own_result_gets_a_box(cells):
    run_all(cells, [LOAD, COUNT, "rows = rows * 2"])

    cells.plain("rows = rows * 2", "c2")

    assert "uncertain" in box(cells, "rows")


def test_the_order_on_the_page_places_an_inserted_cell(cells):
    run_all(cells, [LOAD, COUNT])
    cells.plain(FILTER.format(1), "new")

    show_order(cells, "c0", "c1", "new")
    assert box(cells, "size").endswith(": done")
    show_order(cells, "c0", "new", "c1")
    assert "has begun to assign rows" in box(cells, "size")


def test_run_all_is_green_after_a_cell_was_moved_down_and_edited(cells, monkeypatch):
    run_all(cells, [LOAD, "len(rows)", COUNT])
    monkeypatch.setattr(current_cell._queue, "has_waited", lambda _: True)

    for cell, code in {"c0": LOAD, "c2": COUNT, "c1": FILTER.format(1)}.items():
        cells.plain(code, cell)

    assert box(cells, "size").endswith(": done")


@pytest.mark.parametrize("again", [FILTER.format(0), "rows.pop()", "%%mpreg --assign\nrows = list(rows[1:]);"])
def test_a_cell_that_has_run_on_its_own_result_names_the_cells_that_restore_its_input(cells, again):
    notebook = [LOAD, "rows = rows * 2", again, COUNT]
    run_all(cells, notebook)

    cells.plain(again, "c2")

    assert box(cells, "rows").endswith("uncertain (ran again on its own earlier rows; to restore it, run [2], [3])")
    run_all(cells, notebook)
    assert cells.plain("%mpreg graph").startswith("5 cells: 5 done")


def test_a_cell_that_has_run_on_the_result_of_a_later_one_says_so(cells):
    run_all(cells, [LOAD, COUNT, "rows = [size]"])

    cells.plain(COUNT, "c1")

    assert box(cells, "size").endswith("uncertain (ran on the rows of a later cell; to restore it, run [2])")


@pytest.mark.parametrize("code", ["rows = read(5)\nrows.pop()", "import os\nos.environ['A'] = 'b'\nrows = [os.sep]"])
def test_a_cell_that_makes_its_own_input_stays_green(cells, monkeypatch, code):
    monkeypatch.setenv("A", "a")
    run_all(cells, [LOAD, code, COUNT])

    cells.plain(code, "c1")

    assert box(cells, "rows").endswith(": done")


def test_a_deleted_cell_whose_names_are_used_is_not_green_unless_it_was_pasted(cells, monkeypatch):
    run_all(cells, [LOAD, COUNT])

    monkeypatch.setattr(current_cell, "_request", lambda: {"metadata": {"deletedCells": ["c0"]}})
    cells.plain("pass", "other")

    assert "uncertain (deleted" in box(cells, "rows")
    show_order(cells, "c0", "c1")
    assert box(cells, "rows").endswith(": done")


@pytest.mark.parametrize(("most", "is_said"), [(4, False), (3, True)])
def test_the_graph_says_if_it_has_forgotten_cells(cells, monkeypatch, most, is_said):
    monkeypatch.setattr(lineage, "_MOST_CELLS", most)

    run_all(cells, [LOAD, "other = 1", COUNT])

    assert ("Too many cells" in cells.plain("%mpreg graph")) == is_said


def test_the_graph_says_if_the_log_has_lost_cells(cells):
    log = cell_log.log_of(cells.shell.user_ns)
    cells.plain("pass")
    log.unread.extend([log.unread[-1]] * log.unread.maxlen)

    run_all(cells, [LOAD, COUNT])

    assert "Too many cells" in cells.plain("%mpreg graph")


@pytest.mark.parametrize("page_px", [400, 620, 1100])
def test_the_graph_of_a_long_notebook_is_readable_on_any_page(cells, page_px):
    chain = [f"value_{n + 1} = [value_{n}, value_{n // 2}, N]" for n in range(14)]
    run_all(cells, ["N = 1", "value_0 = read(1)", *chain, "%%mpreg\nsize = len(value_14);"])
    cells.plain("N = 2", "c0")
    found = cell_names(cells.shell.user_ns).lineage
    found.read_log()
    record = NotebookRecord([summary for _, summary in found.cells()], found.todo(), 0.0)

    scene = page_scene(record, page_px=page_px)

    assert scene.width <= page_px
    assert sum("outdated: N changed" in node.below for node in scene.nodes) == 15
