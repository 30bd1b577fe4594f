"""`%mpreg graph --forget` stands in for a front end that does not report deleted cells."""

import pytest
from IPython.utils.capture import capture_output

from tests.notebook.lineage import test_lineage
from tests.notebook.lineage.test_lineage import CHAIN, SETUP
from tests.support.editor import editor_with_kernel

shell = test_lineage.shell
cells = test_lineage.cells


@pytest.fixture
def outdated(cells):
    """The cells [3] to [5] are outdated."""
    cells.chain("")
    cells.workflow("c0", CHAIN[0])
    assert cells.plain("%mpreg graph").endswith("Run in this order: [3], [4], [5]\n")
    return cells


@pytest.mark.parametrize("numbers", ["4 5", "[4] [5]"])
def test_forgotten_cells_leave_the_graph_until_they_run_again(outdated, numbers):
    for _ in range(2):
        assert outdated.plain(f"%mpreg graph --forget {numbers}").endswith("Run in this order: [3]\n")
    assert outdated.states() == ["done", "outdated"]

    outdated.chain("")

    assert outdated.states() == ["done"] * 4


def test_a_forgotten_cell_stays_while_its_names_are_used_but_is_not_listed_to_run(outdated):
    shown = outdated.plain("%mpreg graph --forget 4")

    assert len(outdated.states()) == 4
    assert shown.endswith("Run in this order: [3], [5]\n")


@pytest.mark.parametrize(("numbers", "cause"), [("5 99", "no cell has last run as [99]"), ("5 last", "'last' is not")])
def test_a_wrong_number_is_an_error_and_forgets_nothing(outdated, numbers, cause):
    with capture_output() as captured:
        result = outdated.shell.run_cell(f"%mpreg graph --forget {numbers}")

    assert cause in f"{result.error_in_exec} {captured.stdout}"
    assert outdated.plain("%mpreg graph").endswith("Run in this order: [3], [4], [5]\n")


@pytest.mark.weekly
def test_the_graph_names_the_option_only_if_it_lists_cells_and_deletions_are_not_reported():
    with editor_with_kernel() as editor:
        editor.run(f"%load_ext mpreg_lab\n{SETUP}")
        editor.run(f"%%mpreg\n{CHAIN[0]}", cellId="first")
        editor.run(f"%%mpreg\n{CHAIN[1]}")
        assert "--forget" not in editor.run("%mpreg graph")
        editor.run(f"%%mpreg\n{CHAIN[0]}", cellId="first")

        assert "%mpreg graph --forget" in editor.run("%mpreg graph")
        assert editor.run("%mpreg graph", deletedCells=[]).endswith("Run in this order: [3]\n")
