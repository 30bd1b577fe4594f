"""A workflow cell that changes an object of a module, or that defines functions in a step."""

import pytest

from tests.notebook.parallel.comparing import loops_as_steps, open_notebook

MODULE = "from tests.oracle.reservoir import reset\nLIMITS, outflow, _ = reset()"


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 1 --processes") as opened:
        yield opened


def test_a_module_sees_the_change_of_its_dict(notebook):
    plain, seen = notebook.both_as_workflow(MODULE, "LIMITS['rate'] = slow(1)\nr = outflow(2)")

    assert seen.differences(plain) == []
    assert notebook.shell.ev("outflow(2)") == notebook.shell.ev("2 * slow(1)")


def test_without_assign_the_module_sees_the_change_too(notebook):
    notebook.begin(MODULE)

    notebook.run("%%mpreg_workflow --no-assign -o run\nLIMITS['rate'] = slow(1)\nr = outflow(2)")

    assert notebook.shell.ev("run['r']") == notebook.shell.ev("2 * slow(1)")


def test_a_function_of_a_step_reads_the_variables_of_the_notebook(notebook):
    cell = "for i in range(3):\n  def shifted(v: int, by=1):\n    'Add.'\n    return slow(0) + v + i + by\n  shifted(1)"
    with loops_as_steps():
        _, seen = notebook.both_as_workflow("", cell)

    notebook.run("i = 10")

    assert (seen.here, seen.said) == (0, "")
    assert notebook.shell.ev("shifted(1), shifted.__doc__, shifted.__annotations__") == (12, "Add.", {"v": int})


def test_a_list_of_functions_reads_the_variable_of_their_loop(notebook):
    _, used = notebook.both_as_workflow("made = []", "for i in range(3):\n  made.extend(map(lambda v: v + i, [1]))")
    notebook.both_as_workflow("made = []", "for i in range(3):\n  made.append(lambda v: v + i)")
    notebook.run("i = 10")

    assert notebook.shell.ev("[function(1) for function in made]") == [11, 11, 11]
    assert used.said == ""


def test_a_row_that_a_loop_leaves_in_a_variable_is_a_view_or_is_named(notebook):
    cell = "for i in range(2):\n  line = grid[i]\n  line[0] = slow(i)"

    plain, seen = notebook.both_as_workflow("grid = np.arange(6.0).reshape(3, 2)", cell)

    assert "'line' may be a view of 'grid'" in seen.said or not seen.differences(plain)
