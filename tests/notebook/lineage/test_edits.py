"""`%mpreg graph` is not green after an edit that makes the notebook differ from a run from the top."""

import re

import pytest

from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.lineage import cell_log, lineage
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.view.drawing.fitting import wrapped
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


def test_a_cell_may_cease_to_assign_a_name_that_a_deleted_cell_has_missed(cells):
    run_all(cells, [LOAD, "other = 1", COUNT, "%%mpreg --assign\ndouble = 2 * size;"])
    cells.plain(FILTER.format(1), "c1")
    assert box(cells, "size").endswith("has begun to assign rows)")
    lineage = cell_names(cells.shell.user_ns).lineage
    lineage.forget([each.number for each in lineage._cells if "c2" in each.ids])

    cells.plain("other = 1", "c1")

    assert "outdated" in box(cells, "double")
    cells.plain("%%mpreg --assign\ndouble = 2 * size;", "c3")
    assert cells.shell.user_ns["double"] == 10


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


def test_the_list_begins_with_the_cell_that_restores_the_input_of_an_edited_one(cells):
    run_all(cells, [LOAD, FILTER.format(3), COUNT])

    cells.plain(FILTER.format(0), "c1")

    assert cells.plain("%mpreg graph").endswith("Run in this order: [2], [5], [4]\n")


@pytest.mark.parametrize("magic", ["", "%%mpreg_workflow\n"])
@pytest.mark.parametrize("value", ["4", "max(read(5))"])
def test_a_renamed_variable_marks_its_users_until_they_are_edited(cells, magic, value):
    user = "%%mpreg_workflow\nsize = abs({});"
    run_all(cells, [f"{magic}most = {value};", user.format("most")])

    cells.plain(f"{magic}cutoff = 9;", "c0")
    cells.plain(user.format("most"), "c1")

    assert box(cells, "size").endswith("outdated (no cell defines most any more)")
    assert cells.plain("%mpreg graph").endswith("No cell defines most any more. Edit: [5]\n")
    cells.plain(user.format("cutoff"), "c1")
    assert "most" not in cells.plain("%mpreg graph")


@pytest.mark.parametrize(
    "edits",
    [{"c0": "other = 1\nmost = 4", "c1": "pass"}, {"c1": "pass", "new": "most = 4"}, {"c1": "1 / 0\nmost = 4"}],
    ids=["moved up", "moved to a new cell", "failed"],
)
def test_a_variable_that_a_cell_still_defines_marks_nothing(cells, edits):
    run_all(cells, ["other = 1", "most = 4", "%%mpreg_workflow\nsize = abs(most);"])

    for cell, code in edits.items():
        cells.plain(code, cell, fails="1 / 0" in code)

    assert box(cells, "size").endswith(": done")


@pytest.mark.parametrize(
    ("cell", "code", "state"),
    [
        ("c0", "def answer(x): return -x * SCALE", "outdated (answer changed)"),
        ("c1", "SCALE = 3", "outdated (SCALE changed)"),
        ("c2", "keys = [3]", "outdated (keys changed)"),
        ("c3", "key = 8", "done"),
    ],
)
def test_a_load_test_uses_its_functions_and_its_values_but_not_its_own_variables(cells, cell, code, state):
    load = "%%mpreg_load --callers 1 --requests 2 --each key=keys[:2] -o tested\nreply = answer(key)"
    above = ["def answer(x): return x * SCALE", "SCALE = 2", "keys = [1, 2]", "key = 7"]
    run_all(cells, [*above, load, "%%mpreg_workflow\nerrors = len(tested.errors);"])

    cells.plain(code, cell)

    assert box(cells, "tested").startswith("  [6] tested (load), uses ")
    assert box(cells, "tested").endswith(f": {state}")
    assert box(cells, "errors").endswith(f": {state}")


@pytest.mark.parametrize(("value", "fails"), [("abs(-1)", False), ("divmod(1, 0)", True)])
def test_only_a_cell_that_has_succeeded_says_that_the_notebook_keeps_a_variable(cells, value, fails):
    cells.plain("size = 0")

    said = cells.plain(f"%%mpreg_workflow --no-assign\nsize = {value};", fails=fails)

    assert ("keeps its old 'size'" in said) is not fails


def test_the_number_of_a_cell_stays_in_one_line():
    for limit_px in range(90, 260, 5):
        assert not any(each.endswith("[") for each in wrapped("to restore it, run [2], [13]", limit_px, 11))


RESULT = "%%mpreg_workflow\nresult = repr(value);"
SEEDED = "import random\nrng = random.Random(0)"
EDITED = {
    "own generator": ([SEEDED, "value = rng.random()"], 1, "value = -rng.random()", [0, 1, 2]),
    "more draws": ([SEEDED, "n = rng.random()", "value = rng.random()"], 1, "n = rng.gauss()", [0, 1, 2, 3]),
    "global seed": (["import random\nrandom.seed(0)", "N = 1", "value = N * random.random()"], 1, "N = 2", [0, 2, 3]),
    "no seed": (
        ["import random\nrng = random.Random()", "value = 0 * rng.random()"],
        1,
        "value = int(rng.random())",
        [2],
    ),
    "iterator": (["pairs = zip('ab', 'cd')", "N = 1", "value = N * list(pairs)"], 1, "N = 2", [0, 2, 3]),
    "list": (["pairs = list(zip('ab', 'cd'))", "N = 1", "value = N * list(pairs)"], 1, "N = 2", [2, 3]),
    "deleted": (["raw = [1, 2]", "N = 1", "value = N * raw", "del raw"], 1, "N = 2", [0, 2, 4]),
    "deleted above": (["raw = [1, 2]", "n = len(raw)", "del raw", "N = 1", "value = N * n"], 3, "N = 2", [4, 5]),
    "override": (["value = 1", "FAST = True", "if FAST:\n    value = 5"], 1, "FAST = False", [0, 2, 3]),
}


@pytest.mark.parametrize("case", EDITED)
def test_the_order_restores_generators_iterators_and_deleted_variables(cells, case):
    above, position, edited, expected = EDITED[case]
    page = [*above, RESULT]
    first = cells.shell.execution_count
    run_all(cells, page)
    page[position] = edited
    cells.plain(edited, f"c{position}")

    listed = re.findall(r"\d+", cells.plain("%mpreg graph").partition("Run in this order")[2])
    order = [position if int(number) - first == len(page) else int(number) - first for number in listed]
    for at in order:
        cells.plain(page[at], f"c{at}")

    fresh = {}
    exec("\n".join(page[:-1]), fresh)
    assert (order, cells.shell.user_ns["result"]) == (expected, repr(fresh["value"]))
    assert "Run in this order" not in cells.plain("%mpreg graph")
