"""A cell is outdated if another one has computed its inputs again, directly or not. `%mpreg graph` shows that."""

import gc
import weakref

import pytest
from IPython.utils.capture import capture_output

from tests.notebook.magics import test_magics

shell = test_magics.shell

SETUP = """%mpreg start 1
%mpreg config view plain
LIMIT = 4
def read(limit): return list(range(limit))
def square(xs): return [x * x for x in xs]"""
FLAGS = ["--no-assign", "--assign", "--no-assign --cache", "--assign --cache"]
CHAIN = ["raw = read(LIMIT)", "squares = square(raw)", "total = sum(squares)", "half = divmod(total, 2)"]


class Cells:
    """Runs cells as a front end does. Returns what they print."""

    def __init__(self, shell):
        self.shell = shell
        self.plain(SETUP)

    def plain(self, code, cell_id=None, *, fails=False):
        with capture_output() as captured:
            result = self.shell.run_cell(code, store_history=True, cell_id=cell_id)
        assert result.success is not fails, captured.stdout
        return captured.stdout

    def workflow(self, cell_id, code, flags="", *, fails=False):
        printed = self.plain(f"%%mpreg {flags}\n{code};", cell_id, fails=fails)
        return [line for line in printed.splitlines() if "outdated" in line]

    def chain(self, flags, *, has_ids=True):
        return [
            text for at, code in enumerate(CHAIN) for text in self.workflow(f"c{at}" if has_ids else None, code, flags)
        ]

    def states(self):
        """Return the state of each workflow cell."""
        lines = [line for line in self.plain("%mpreg graph").splitlines() if line[0] == " " and "(plain)" not in line]
        return [line.partition(": ")[2].split()[0] for line in lines]


@pytest.fixture
def cells(shell):
    yield Cells(shell)
    shell.reset(new_session=False)


@pytest.mark.parametrize("has_ids", [True, False])
@pytest.mark.parametrize("flags", FLAGS)
def test_a_change_reaches_all_later_cells_until_they_run_again(cells, flags, has_ids):
    first, last = ("c0", "c3") if has_ids else (None, None)
    assert cells.chain(flags, has_ids=has_ids) == []
    cells.plain("LIMIT = 3")

    assert cells.workflow(first, CHAIN[0], flags) == []
    assert cells.workflow(last, CHAIN[3], f"{flags} -o run") == [
        "'total' is outdated: cell [7] has computed `raw` again. Run cell [3] again, then [4]"
    ]
    assert cells.shell.user_ns["run"]["half"] == (7, 0)  # Nothing has run by itself.
    assert cells.states() == ["done", "outdated", "outdated", "outdated"]
    assert cells.chain(flags, has_ids=has_ids) == []
    assert "outdated" not in cells.states()


@pytest.mark.parametrize("flags", ["--cache", "--assign --cache"])
def test_equal_results_outdate_nothing(cells, flags):
    first = "import math\nnames = ['a', 'b']\ndef twice(x): return 2 * x\nlow, high = divmod(LIMIT, 3)\n"
    first += "parts = [read(n) for n in (low, LIMIT)]\nseen = []\nfor n in (1, LIMIT):\n    seen.append(read(n))"
    cells.workflow("first", first, flags)
    cells.workflow("second", "size = twice(math.prod([low, high, len(parts), len(names), len(seen)]))", flags)

    cells.workflow("first", first, flags)
    assert cells.states() == ["cached", "done"]
    for limit, state in ((5, "outdated"), (4, "done")):
        cells.plain(f"LIMIT = {limit}")
        cells.workflow("first", first, flags)
        assert cells.states()[1] == state


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_equal_imports_and_nested_constants_outdate_nothing(cells, flags):
    first = "from math import sqrt\nfrom os import environ\ngrid = {'C': [1, %d], 'kinds': {('a', b'b')}}"
    cells.workflow("first", first % 4, flags)
    cells.workflow("second", "root = max(sqrt(4), len(grid), 'PATH' in environ)", flags)

    cells.workflow("first", first % 4, flags)
    assert cells.states() == ["done", "done"]
    cells.workflow("first", first % 5, flags)
    assert cells.states() == ["done", "outdated"]


@pytest.mark.parametrize("flags", FLAGS)
def test_a_notebook_that_reuses_names_gives_no_warning_from_top_to_bottom(cells, flags):
    notebook = [
        "xs = read(3)",
        "xs = square(xs)",
        "first = sum(xs)",
        "xs = read(5)",
        "second = sum(xs)",
        "for n in range(first):\n    last = n\nboth = max(first, second, last)",
        "last = abs(both)",
    ]
    for _ in range(2):
        assert [text for at, code in enumerate(notebook) for text in cells.workflow(f"c{at}", code, flags)] == []
        assert "outdated" not in cells.states()


def test_a_cell_that_continues_from_its_own_result_keeps_its_source(cells):
    cells.workflow("load", "xs = read(3)")
    for _ in range(2):
        assert cells.workflow("change", "xs = square(xs)", "-o run") == []
    assert cells.shell.user_ns["run"]["xs"] == [0, 1, 16]
    assert cells.states() == ["done", "uncertain"]

    cells.workflow("load", "xs = read(4)")

    assert cells.states() == ["done", "outdated"]


def test_without_ids_an_edited_cell_is_known_by_its_names(cells):
    cells.chain("", has_ids=False)

    cells.workflow(None, "raw = read(2)")

    assert cells.states() == ["done", "outdated", "outdated", "outdated"]


def test_a_variable_counts_through_a_function_until_a_plain_cell_assigns_it(cells):
    cells.chain("--assign")
    cells.plain("def largest(): return max(squares)")
    cells.workflow("c0", "raw = read(2)", "--assign")

    assert "'squares' is outdated" in cells.workflow("use", "top = largest()")[0]
    cells.plain("squares = [1]")
    assert cells.workflow("use", "top = largest()") == []


def test_the_results_of_a_run_count_unless_an_older_run_is_kept_on_purpose(cells):
    cells.workflow("a", CHAIN[0], "-o a")
    cells.workflow("b", 'squares = square(a["raw"])', "-o b")
    cells.plain("old = a")
    cells.workflow("a", "raw = read(2)", "-o a")

    assert cells.workflow("c", 'total = sum(b["squares"])')[0].startswith('b["squares"] is outdated')
    assert cells.workflow("c", 'total = sum(old["raw"])') == []
    assert cells.states() == ["done", "outdated", "done"]


def test_equal_names_of_two_runs_are_two_inputs(cells):
    for variable in "ab":
        cells.workflow(variable, CHAIN[0], f"-o {variable}")
    cells.workflow("both", 'longer = max(a["raw"], b["raw"])')

    cells.workflow("a", CHAIN[0], "-o a")

    assert cells.states() == ["done", "done", "outdated"]


def test_a_failure_replaces_nothing_and_a_rerun_only_what_it_computes(cells):
    cells.workflow("a", "raw = read(3)\nother = read(1)", "--assign -o a")
    cells.workflow("b", CHAIN[1], "--assign")
    cells.plain("%mpreg rerun a --from other")
    assert cells.states() == ["done", "done"]

    cells.workflow("a", "raw = read(None)", "--assign", fails=True)
    assert cells.states() == ["failed", "done"]
    cells.plain("def read(limit): return [7]\n%mpreg rerun --from-failed")
    assert cells.states() == ["done", "outdated"]
    cells.workflow("b", "squares = square([raw])", "--assign", fails=True)
    assert "'squares' is outdated" in cells.workflow("c", CHAIN[2])[0]


def test_a_changed_function_that_the_cache_has_found_is_passed_on(cells):
    cells.chain("--cache")
    cells.plain("def square(xs): return [x**3 for x in xs]")

    assert len(cells.workflow("c2", CHAIN[2], "--cache")) == 1
    assert cells.workflow("c3", CHAIN[3], "--cache")[0].startswith("'total' is outdated: `square` changed")


def test_the_graph_asks_the_cache_and_calls_no_function(cells):
    cells.chain("--cache")
    cells.plain("def square(xs): raise SystemError")

    assert cells.plain("%mpreg graph").splitlines() == [
        "5 cells: 2 done, 3 outdated",
        "  [1] LIMIT, read, square (plain): done",
        "  [2] raw, uses LIMIT, read: done",
        "  [3] squares, uses raw, square: outdated (square changed)",
        "  [4] total, uses squares: outdated (square changed)",
        "  [5] half, uses total: outdated (square changed)",
        "Run in this order: [3], [4], [5]",
    ]


def test_the_graph_has_only_cells_that_have_run_and_still_have_the_magic(cells):
    assert "No workflow cell has run" in cells.plain("%mpreg graph")
    cells.chain("")
    cells.workflow("dry", "more = read(1)", "--dry-run")

    cells.plain("half = 1", "c3")

    assert cells.states() == ["done"] * 3


def test_the_graph_keeps_no_results(cells):
    cells.chain("--assign -o run")
    first = weakref.ref(cells.shell.user_ns["run"])

    cells.chain("--assign -o run")
    gc.collect()

    assert first() is None


@pytest.mark.parametrize("flags", ["", "--cache"])
def test_the_warning_about_an_outdated_input_is_a_notice_of_the_run(cells, flags):
    cells.chain(flags)
    cells.plain("LIMIT = 3")
    cells.workflow("c0", CHAIN[0], flags)

    [warning] = cells.workflow("c3", CHAIN[3], f"{flags} -o run")

    run = cells.shell.user_ns["run"]
    loaded = run.from_json(run.to_json())
    assert [(notice.kind, notice.text) for notice in loaded.notices] == [("outdated", warning)]
    assert "is outdated" in loaded.to_html().partition("</header>")[0]
