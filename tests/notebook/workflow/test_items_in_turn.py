"""In both magics, each item of a loop has the state of its turn."""

import pytest

from tests.notebook.parallel.comparing import open_notebook
from tests.support.lazy_items import CODE, COPIED, IN_TURN, in_plain_python

ALL = [*COPIED.items(), *IN_TURN.items(), ("chunks", "members")]


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
        yield notebook


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def result_of(notebook, cell, setup=""):
    notebook.begin(CODE + setup)
    seen = notebook.run(cell)
    assert seen.error is None, seen.error
    return notebook.shell.user_ns["out"]


@pytest.mark.parametrize(("source", "function"), ALL)
@pytest.mark.parametrize(
    "cell",
    [
        "%%mpreg_workflow\nout = [{function}(item) for item in {source}()]",
        "%%mpreg_workflow\nout = []\nfor item in made:\n    out.append({function}(item))",
        "%%mpreg_workflow\nonce = list('a')\nout = [{function}(item) for _ in once for item in {source}()]",
        "%%mpreg_parallel --always\nout = [{function}(item) for item in made]",
    ],
    ids=["call", "variable", "result", "parallel"],
)
def test_each_item_has_the_state_of_its_turn(notebook, cell, source, function):
    found = result_of(notebook, cell.format(source=source, function=function), f"made = {source}()")

    assert found == in_plain_python(source, function)


def test_a_loop_that_begins_on_nodes_notices_a_setting_at_its_first_item(notebook, monkeypatch):
    planner = "mpreg_lab.parallel_loops.runtime.planning.planner.Planner"
    monkeypatch.setattr(f"{planner}.begins_in_parallel", lambda self: self._prepare())
    monkeypatch.setattr(f"{planner}.can_afford", lambda *_: True)

    assert result_of(notebook, "%%mpreg_parallel\nout = [with_mode(item) for item in modes()]") == [*"abc"]


@pytest.mark.parametrize(("source", "function"), COPIED.items())
def test_a_line_with_options_has_a_step_for_each_copy(notebook, source, function):
    found = result_of(notebook, f"%%mpreg_workflow\nout = [{function}(item) | retries(1) for item in {source}()]")

    assert found == in_plain_python(source, function)


@pytest.mark.parametrize(("source", "function"), [*IN_TURN.items(), ("chunks", "members")])
def test_a_line_with_options_raises_if_no_copy_has_that_state(notebook, source, function):
    notebook.begin(f"{CODE}\nmade = {source}()")

    seen = notebook.run(f"%%mpreg_workflow\nout = [{function}(item) | retries(1) for item in made]")

    if seen.error is None:  # The generator has left all as the items need it.
        assert notebook.shell.user_ns["out"] == in_plain_python(source, function)
    else:
        assert "out" not in notebook.shell.user_ns


def test_a_line_below_sees_what_the_generator_has_changed(notebook):
    cell = "%%mpreg_workflow\nseen = [with_rate(item) for item in made]\nout = with_rate(0)"

    assert result_of(notebook, cell, "made = rates()") == 3


def test_the_items_before_an_exception_of_the_generator_have_their_results(notebook):
    notebook.begin(
        "def double(n): return slow(0) + 2 * n\ndef failing():\n    yield from (1, 2)\n    raise KeyError('third')"
    )

    seen = notebook.run("%%mpreg_workflow\nfirst = slow(0)\nout = []\nfor n in failing():\n    out.append(double(n))")

    assert "third" in str(seen.error)
    assert (notebook.shell.user_ns["first"], notebook.shell.user_ns["out"]) == (0, [2, 4])
