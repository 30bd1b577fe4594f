"""A rerun continues at the failed line, runs the rest of the cell once, and overwrites no newer variable."""

import gc
import random
import re

import pytest

from mpreg_lab.errors import WorkflowError

BROKEN = """
calls = []
is_broken = True
def check(x):
    if is_broken and x == 2:
        raise ValueError(x)
    print('checked', x)
    return slow(x)
"""
RERUN = "%mpreg rerun --from-failed"


def repaired(cells, cell, setup=""):
    """Return the outcome of the rerun of a cell that has failed."""
    cells.begin(BROKEN + setup)
    assert isinstance(cells.run(cell).error, ValueError)
    cells.plain("is_broken = False")
    return cells.notebook.run(RERUN)


def test_lines_above_are_not_repeated_and_those_below_run_once(cells):
    seen = repaired(cells, "calls.append('above')\na = check(2)\ncalls.append('below')\nprint('end')\nlen(calls)")
    assert (seen.error, cells.names["calls"], seen.value) == (None, ["above", "below"], "int 2")
    assert seen.printed.count("end\n") == 1


@pytest.mark.usefixtures("fast_nodes")
def test_finished_calls_are_reused(cells):
    seen = repaired(cells, "a = check(2)\nb = slow(5)")
    assert (seen.error, seen.here, cells.names["b"]) == (None, 1, cells.names["slow"](5))


@pytest.mark.usefixtures("fast_nodes")
def test_finished_call_is_not_reused_after_its_function_has_changed(cells):
    cells.begin(BROKEN + "def other(): return slow(5)")
    cells.run("a = check(2)\nb = other()")
    cells.plain("is_broken = False\ndef other(): return 'new'")
    cells.plain(RERUN)
    assert cells.names["b"] == "new"


LOOPS = {
    "comprehension": "found = [check(x) for x in range(4)]",
    "loop": "found = []\nfor x in range(4):\n    found.append(check(x))",
    "temporary": "found = []\nfor x in range(4):\n    value = check(x)\n    found.append(value)",
}


@pytest.mark.parametrize("cell", LOOPS.values(), ids=LOOPS)
def test_finished_items_are_reused(cells, cell):
    seen = repaired(cells, cell)
    assert (seen.error, re.findall(r"checked (\d)", seen.printed)) == (None, ["2", "3"])
    assert cells.names["found"] == [cells.names["slow"](x) for x in range(4)]


def test_items_are_repeated_if_they_have_changed(cells):
    cells.begin(BROKEN + "xs = [0, 1, 2]")
    cells.run("found = [check(x) for x in xs]")
    cells.plain("xs = [5, 6, 7]")
    cells.plain(RERUN)
    assert cells.names["found"] == [cells.names["slow"](x) for x in (5, 6, 7)]


def test_half_changed_value_is_made_anew(cells):
    seen = repaired(cells, "rows = []\nfor x in range(4):\n    rows.append(x)\n    rows.append(check(x) * 0)")
    assert (seen.error, cells.names["rows"]) == (None, [0, 0, 1, 0, 2, 0, 3, 0])


def test_half_changed_value_of_another_cell_is_refused(cells):
    seen = repaired(cells, "for x in range(4):\n    rows.append(x)\n    check(x)", setup="rows = []")
    assert "'rows'" in str(seen.error)
    assert cells.names["rows"] == [0, 1, 2]


def test_newer_variable_is_kept(cells):
    cells.begin(BROKEN)
    cells.run("k = 3\na = check(2)\nb = k + 1\nc = b + 1", "-o run")
    cells.plain("is_broken = False\nb = 'mine'\nk = 100")
    cells.plain(RERUN)
    assert [cells.names[name] for name in "kbc"] == [100, "mine", 5]


def test_rerun_is_refused_if_a_newer_variable_has_replaced_its_input(cells):
    cells.begin(BROKEN)
    cells.run("k = 3\na = check(2)\nb = k + 1")
    cells.plain("is_broken = False\nk = 100")
    assert "'k'" in str(cells.notebook.run(RERUN).error)
    assert "b" not in cells.names


def test_method_returns_a_new_run(cells):
    cells.begin(BROKEN)
    cells.run("a = check(1)\nb = check(2)\nc = a + b", "-o run")
    cells.plain("is_broken = False\nagain = run.rerun(from_failed=True)")
    names = cells.names
    assert (names["run"].status.value, names["again"].status.value) == ("failed", "done")
    assert names["again"]["c"] == names["c"] == names["slow"](1) + names["slow"](2)


def test_rerun_from_a_line_repeats_what_it_has_destroyed(cells):
    cells.begin("step = 1")
    cells.run("xs = [0]\nxs.append(step)\nn = sum(xs)", "-o run")
    cells.plain("step = 5\nrun.rerun(from_step=list(run.record.steps)[1])")
    assert (cells.names["xs"], cells.names["n"]) == ([0, 5], 5)


def test_line_whose_input_is_gone_is_refused(cells):
    cells.begin("n = 1")
    cells.run("n = n + 1", "-o run")
    with pytest.raises(WorkflowError, match="'n'"):
        cells.names["run"].rerun(from_step="n")
    assert cells.names["n"] == 2


@pytest.mark.filterwarnings("ignore:unclosed file")  # The failed execution has left it open, as Python does.
@pytest.mark.parametrize("items", ["open('in.txt')", "iter(['1', '2', '3'])", "(line for line in '123')"])
def test_iterator_that_the_failed_line_has_read_is_made_anew(cells, items):
    setup = "import pathlib\npathlib.Path('in.txt').write_text('1\\n2\\n3')"
    seen = repaired(cells, f"lines = {items}\nout = [check(int(each)) for each in lines]", setup)
    assert (seen.error, cells.names["out"]) == (None, list(map(cells.names["slow"], (1, 2, 3))))
    cells.plain("getattr(lines, 'close', int)()")
    cells.run("1 / 0")  # The last failure keeps the first file.
    gc.collect()


def test_numbers_follow_the_seed_of_the_cell(cells):
    setup = "import random\ndef draw(x): return random.random(), check(x)"
    repaired(cells, "random.seed(4)\nout = [draw(x)[0] for x in (1, 2, 3)]", setup)
    expected = random.Random(4)
    random.seed()
    assert cells.names["out"] == [expected.random() for _ in range(3)]


def test_variable_that_was_deleted_before_the_cell_is_assigned(cells):
    cells.begin(BROKEN)
    cells.plain("a = 0")
    cells.plain("del a")
    cells.run("a = check(2)")
    cells.plain("is_broken = False")
    cells.notebook.run(RERUN)
    assert cells.names["a"] == cells.names["slow"](2)


def test_function_that_has_failed_in_a_loop_of_writes_is_not_called_again(cells):
    setup = "def log(xs):\n    for x in xs:\n        with open('log.txt', 'a') as file: print(check(x), file=file)"
    assert isinstance(repaired(cells, "log([1, 2])", setup).error, WorkflowError)


def test_write_whose_argument_has_failed_is_made(cells):
    setup = "import pathlib\ndef total(xs):\n    for x in xs: check(x)\n    return 'all'"
    assert repaired(cells, "pathlib.Path('out.txt').write_text(total([1, 2]))", setup).value == "int 3"
