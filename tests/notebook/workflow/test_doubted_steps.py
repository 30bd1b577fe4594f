"""What only a node can see of a step ends in the values of plain Python, or in an error without any doubtful value."""

import sys
import warnings

import numpy as np
import pytest

from mpreg_lab import RunError, parse_workflow
from tests.notebook.parallel.comparing import open_notebook

# The magics do not read the code of installed packages, and none of these names suggests what its function does.
LIBRARY = """
import os, random, time
from pathlib import Path
import numpy as np, pandas as pd

def noise(*_):
    return np.random.rand()

def prepare(number):
    np.random.seed(number)

def digits(count):
    pd.set_option("display.precision", count)

def text_of(number):
    return str(pd.Series([number]))

def use(source):
    return source.random()

def fill(rows):
    rows += [len(rows)]
    return len(rows)

def slowly(name, text):
    time.sleep(0.5)
    Path(name + ".txt").write_text(text)
    return name

def look(name):
    return Path(name + ".txt").read_text()

def later_look(name):
    time.sleep(0.5)
    return look(name)

def at_once(name, text):
    Path(name + ".txt").write_text(text)

def wrap(value):
    return {Holder(value)}

class Holder:
    def __init__(self, value):
        self.value = value

    def __repr__(self):
        return f"Holder({self.value})"
"""
SET_UP = "import gadgets\nrng, rows = np.random.default_rng(1), [7]\n"
SEEDED = SET_UP + "np.random.seed(3)\n"
FOLLOWING = "\nfollowing = np.random.rand()"


@pytest.fixture(scope="module", params=["--processes", ""], ids=["processes", "threads"])
def notebook(request, tmp_path_factory):
    packages = tmp_path_factory.mktemp("environment") / "site-packages"
    packages.mkdir()
    (packages / "gadgets.py").write_text(LIBRARY)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(packages)
        with open_notebook(tmp_path_factory.mktemp("cells"), f"%mpreg start 2 {request.param}") as opened:
            yield opened
    sys.modules.pop("gadgets", None)


def with_and_without_magic(notebook, setup, cell, look):
    found = []
    for first_line in ("# plain", "%%mpreg_workflow"):
        notebook.begin(setup)
        seen = notebook.run(f"{first_line}\n{cell}")
        assert seen.error is None, seen.error
        assert notebook.run(f"found = {look}").error is None
        found.append(notebook.shell.user_ns["found"])
    return found


DRAWS = {
    "one line": "got = gadgets.noise()",
    "two lines": "first = gadgets.noise()\ngot = first, gadgets.noise(first)",
    "items": "got = [gadgets.noise(n) for n in range(4)]",
    "items of an iterator": "got = [gadgets.noise(n) + n for n in numbers]",
    "between visible draws": "a = np.random.rand()\nb = gadgets.noise()\nc = np.random.rand()\ngot = a, b, c",
    "above a draw in an argument": "a = gadgets.noise()\nb = abs(gadgets.noise())\ngot = a, b",
    "below a draw in an argument": "a = abs(gadgets.noise())\nb = gadgets.noise()\ngot = a, b",
    "after a seed in a step": "gadgets.prepare(9)\ngot = gadgets.noise()",
    "around a line with an option": "a = gadgets.noise()\nb = abs(a)<option>\nc = gadgets.noise(b)\ngot = a, b, c",
}


@pytest.mark.parametrize("case", DRAWS)
def test_unseen_draws_follow_the_seed(notebook, case):
    setup = SEEDED + "numbers = iter(range(4))"
    notebook.begin(setup)
    notebook.run(DRAWS[case].replace("<option>", "") + FOLLOWING)
    names = notebook.shell.user_ns
    wanted = names["got"], names["following"]

    notebook.begin(setup)
    seen = notebook.run("%%mpreg_workflow\n" + DRAWS[case].replace("<option>", " | retries(1)"))
    notebook.run(FOLLOWING)

    assert seen.error is None
    assert (names["got"], names["following"]) == wanted


def test_the_next_execution_runs_a_doubted_line_only_once(notebook):
    notebook.begin(SEEDED + "def draw():\n    return gadgets.noise()")
    cell = "%%mpreg_workflow\na = draw()\nb = gadgets.noise()"
    numbers = np.random.RandomState(3).rand(4).tolist()

    first = notebook.run(cell)
    assert notebook.shell.ev("[a, b]") == numbers[:2]
    second = notebook.run(cell)

    assert notebook.shell.ev("[a, b]") == numbers[2:]
    assert ["once more" in seen.printed + seen.said for seen in (first, second)] == [True, False]


def test_unseen_draws_without_a_seed_stay_on_their_nodes(notebook):
    notebook.begin(SET_UP)

    seen = notebook.run("%%mpreg_workflow -o run\ngot = [gadgets.noise(n) for n in range(4)]")

    assert "once more" not in seen.printed + seen.said
    assert len(set(notebook.shell.user_ns["run"]["got"])) == 4


@pytest.mark.parametrize("filters", ["", "import warnings; warnings.simplefilter('ignore')"], ids=["shown", "ignored"])
def test_items_that_draw_from_one_generator_get_its_numbers(notebook, filters):
    cell = "got = [gadgets.use(source) for source in [rng] * 5]"

    with warnings.catch_warnings():
        plain, seen = with_and_without_magic(notebook, SET_UP + filters, cell, "got, rng.random()")

    assert seen == plain


def test_a_setting_of_a_step_reaches_later_lines_and_cells(notebook):
    setup = SET_UP + "pd.set_option('display.precision', 6)"
    try:
        plain, seen = with_and_without_magic(
            notebook, setup, "done = gadgets.digits(2)\ngot = gadgets.text_of(0.123456)", "got, gadgets.text_of(1 / 3)"
        )
    finally:
        notebook.run("pd.reset_option('display.precision')")

    assert seen == plain


def test_a_line_that_has_read_a_file_too_early_reads_it_again(notebook):
    cell = "name = gadgets.slowly('notes', 'new')\ngot = gadgets.look('notes')"

    assert with_and_without_magic(notebook, SET_UP + "gadgets.at_once('notes', 'old')", cell, "got") == ["new", "new"]


def test_a_line_whose_file_was_overwritten_too_early_has_no_result(notebook):
    notebook.begin(SET_UP + "gadgets.at_once('notes', 'old')")

    seen = notebook.run("%%mpreg_workflow -o run\ngot = gadgets.later_look('notes')\ngadgets.at_once('notes', 'new')")

    assert isinstance(seen.error, RunError)
    assert "notes.txt" in str(seen.error)
    assert "got" not in notebook.shell.user_ns
    with pytest.raises(RunError, match=r"notes\.txt"):
        notebook.shell.user_ns["run"]["got"]


def test_a_result_holds_the_object_of_the_notebook_where_no_copy_can_be_replaced(notebook):
    look = "rows.append(1) or next(iter(got)).value"

    assert with_and_without_magic(notebook, SET_UP, "got = gadgets.wrap(rows)", look) == [[7, 1], [7, 1]]


def test_a_line_that_runs_again_changes_the_originals_in_an_earlier_result(notebook):
    cell = "held = gadgets.wrap(rows)\nsize = gadgets.fill(next(iter(held)).value)"

    assert with_and_without_magic(notebook, SET_UP, cell, "size, rows") == [(2, [7, 1])] * 2


@pytest.mark.parametrize(
    "cell",
    [
        "made = []\nfor k in (1, 2):\n    made.append(lambda x: x * scale)",
        "made = []\nfor k in (1, 2):\n    made.append(lambda x: x * scale * k)",
        "made = list(sorted([lambda x: x * scale], key=id))",
    ],
)
def test_functions_in_a_list_see_later_values_of_their_variables(notebook, cell):
    look = "globals().update(scale=5, k=7) or [function(1) for function in made]"

    plain, seen = with_and_without_magic(notebook, "scale = 2", cell, look)

    assert seen == plain


@pytest.mark.parametrize("read", ["run['total']", "run.wait()", "run.ref('total')"])
def test_a_detached_run_refuses_its_result_before_any_cell_has_checked_it(notebook, read):
    notebook.begin(SET_UP)
    cell = "size = gadgets.fill(rows)\ntotal = sum(rows)"
    start = f"get_ipython().run_cell_magic('mpreg_workflow', '--detach -o run', {cell!r})"

    seen = notebook.run(f"{start}\nrun.join()\ngot = {read}")

    assert isinstance(seen.error, RunError)
    assert "'rows'" in str(seen.error)
    assert "total" not in notebook.run("pass").variables


def test_a_parsed_workflow_raises_if_a_line_has_missed_a_change(notebook):
    notebook.begin(SET_UP)
    names = notebook.shell.user_ns
    script = parse_workflow("size = gadgets.fill(rows)\ntotal = sum(rows)", names)

    with pytest.raises(RunError, match="'rows'"):
        names["cluster"].run(script.workflow)
