"""`%mpreg graph` follows plain and parallel cells, and is green after the notebook has run from top to bottom."""

import re

import pytest

from mpreg_lab.client import history
from tests.notebook.lineage import test_lineage

shell = test_lineage.shell
cells = test_lineage.cells

USE = "%%mpreg --assign\nresult = repr(value);"
MODEL = "class Model:\n    def fit(self, n): self.n = n"
PATHS = {
    "assignment": ["value = read(N)"],
    "two cells": ["rows = read(N)", "value = [2 * row for row in rows]"],
    "item": ["value = {}", "value['n'] = N"],
    "last line": ["value = []", "value.append(N)"],
    "fit": [f"{MODEL}\nvalue = Model()", "value.fit(N)"],
    "alias": ["value = {}\nboth = [value, {}]", "for each in both:\n    each['n'] = N"],
    "container": ["inner = []\nvalue = [inner]", "inner.append(N)"],
    "helper": ["def inner(): return N", "def outer(): return inner()", "value = outer()"],
    "default": ["def get(n=N): return n", "value = get()"],
    "lambda": ["get = lambda: N", "value = get()"],
    "method": ["class Box:\n    def get(self): return N\nbox = Box()", "value = box.get()"],
    "argument": ["def fill(rows): rows.append(N)\nvalue = []", "fill(value)"],
    "global": ["def load():\n    global value\n    value = [N]", "load()"],
    "branch": ["value = [N]", "if not value:\n    value = [0]"],
    "time": ["%%time\nrows = read(N)", "%time value = square(rows)"],
    "parallel": ["%%mpreg_parallel\nvalue = [read(n) for n in range(N)]"],
    "run": ["%%mpreg -o run\npart = read(N);", "value = run['part']"],
    "function of a workflow": ["%%mpreg --assign\ndef get(): return N", "value = get()"],
    "failure": ["value = [N]", "1 / 0\nvalue = []"],
    "seed": ["import random\nrandom.seed(N)", "value = random.random()\nrandom.seed()"],
}
REUSING = [
    "import math\nN = 4\ndef size(): return len(df)",
    "df = read(N)",
    "%%mpreg --assign --cache -o first\nmodel = size();",
    "df = df[1:]\nfor i in df:\n    last = i",
    "%%mpreg --assign\nscores = {}\nfor i in df:\n    scores[i] = max(i, model)",
    "import math\ndf = sorted(scores)\nmodel = math.prod(df)",
    "%%mpreg_parallel\nfor i in range(2):\n    df.append(i * model)",
    "%%mpreg --assign\ntotal = sum(df);",
]


def run_all(cells, notebook, prefix="c"):
    ids = [prefix and f"{prefix}{at}" for at in range(len(notebook))]
    return "".join(cells.plain(code, cell, fails="1 / 0" in code) for code, cell in zip(notebook, ids, strict=True))


def box(cells, name):
    return [line for line in cells.plain("%mpreg graph").splitlines() if f"] {name}" in line][-1]


def test_a_changed_setting_reaches_a_workflow_on_each_path_and_an_equal_one_does_not(cells):
    for name, path in PATHS.items():
        run_all(cells, ["N = 2", *path, USE], name)

        assert cells.plain("N = 2  # equal", f"{name}0") == ""
        assert box(cells, "result").endswith(": done"), name
        assert cells.plain("N = 3", f"{name}0") == ""
        assert box(cells, "result").endswith("outdated (N changed)"), name


def test_only_the_edited_names_of_a_cell_outdate_their_users(cells):
    top = (
        "import os\nos.environ['PATH'] = os.environ['PATH']\nGRID = {'C': [1]}\ndef f(x): return x\ndef g(x): return %s"
    )
    run_all(cells, [top % "x", "%%mpreg\na = f([GRID, os.sep]);", "%%mpreg\nb = g(1);"])

    cells.plain("\n" + top % "x  # a comment", "c0")
    assert cells.states() == ["done", "done"]
    cells.plain(top % "-x", "c0")
    assert cells.states() == ["done", "outdated"]


@pytest.mark.parametrize("prefix", ["c", None])
def test_a_notebook_that_reuses_names_is_green_each_time(cells, prefix):
    for _ in range(3):
        said = run_all(cells, [*REUSING, "%mpreg graph"], prefix)

        assert "9 cells" in said
        assert not re.search("outdated|Old output|Run in", said), said


def test_the_cells_to_run_restore_overwritten_inputs_and_give_the_result_of_run_all(cells):
    notebook = ["LEAST = 2", "df = read(5)", "df = [n for n in df if n >= LEAST]", "%%mpreg --assign\nn = len(df);"]
    run_all(cells, [*notebook, "print(n)", "unused = 1"])
    cells.plain("LEAST = 1", "c0")

    assert cells.plain("%mpreg graph").splitlines() == [
        "5 cells: 3 done, 2 outdated",
        "  [1] read (plain): done",
        "  [8] LEAST (plain): done",
        "  [3] df (plain), uses read: done",
        "  [4] df (plain), uses df, LEAST: outdated (LEAST changed)",
        "  [5] n, uses df: outdated (LEAST changed)",
        "Run in this order: [3], [4], [5], [6]",
    ]
    for at in (1, 2, 3):
        cells.plain(notebook[at], f"c{at}")
    assert cells.shell.user_ns["n"] == 4
    assert cells.states() == ["done"]
    assert cells.plain("%mpreg graph").endswith("done\nOld output in: [6]\n")


@pytest.mark.parametrize(("cell", "code"), [("c0", "value = []"), ("c1", "len(value)")])
def test_a_change_in_place_that_is_undone_or_removed_outdates_its_users(cells, cell, code):
    run_all(cells, ["value = []", "value.append(1)", USE])

    cells.plain(code, cell)

    assert cells.states() == ["outdated"]


def test_a_box_says_what_cannot_be_known(cells):
    run_all(cells, ["N = 1", "exec('rows = [1]')", "%%mpreg\nvalue = max(*rows, N);", "N = 2"])

    assert box(cells, "rows").endswith("done (its inputs are unknown)")
    assert box(cells, "value").endswith("done (cell [5] has another N)")


def test_cells_above_the_extension_count(cells):
    run_all(
        cells, ["%unload_ext mpreg_lab", "N = 2", "value = read(N)", "%load_ext mpreg_lab\n%mpreg config view plain"]
    )
    cells.plain(USE, "use")

    cells.plain("N = 3", "c1")

    assert cells.states() == ["outdated"]


@pytest.mark.parametrize(
    ("first", "edited"),
    [
        ("value = read(3)", "size = 2\nvalue = read(size)"),
        ("%%mpreg\nvalue = read(3);", "%%mpreg\nsize = 2\nvalue = read(size);"),
        ("%%mpreg\nvalue = read(3)\nmore = read(1);", "%%mpreg\nvalue = read(2);"),
        ("value = read(3)", "%%mpreg --assign\nvalue = read(2);"),
        ("value = read(LIMIT)", "LIMIT = 2"),
        ("value = read(3)", "def read(limit): return []"),
    ],
)
def test_without_ids_an_edit_outdates_its_users(cells, first, edited):
    run_all(cells, [first, USE, edited], None)

    assert "outdated" in box(cells, "result")


@pytest.mark.parametrize("magic", ["", "%%mpreg --assign\n"])
def test_a_pasted_cell_stands_for_its_original(cells, magic):
    run_all(cells, [f"{magic}value = read(3);", USE])

    cells.plain(f"{magic}value = read(3);", "pasted")
    assert ("outdated" in box(cells, "result")) is bool(magic)
    cells.plain(f"{magic}value = read(2);", "pasted")
    assert "outdated" in box(cells, "result")


@pytest.mark.parametrize(
    "first",
    [
        "%%mpreg --assign --cache -o kept\nrows = load(0);",
        "%%mpreg --assign --cache\nrows = load(0);",
        "%%mpreg_parallel --cache --always --threads\nrows = [load(n) for n in range(2)]",
    ],
)
def test_a_changed_file_is_noticed_several_cells_away(cells, first, tmp_path):
    path = tmp_path / "rows.txt"
    path.write_text("a")
    setup = f"from pathlib import Path\ndef load(n): return Path({str(path)!r}).read_text()"
    run_all(cells, [setup, first, "value = list(rows)", USE])
    if "kept" in first:
        path.write_text("a")
    assert cells.workflow("last", "size = len(result)") == []

    path.write_text("bc")

    assert re.search(
        r"rows.txt.*Run cell \[3\] again, then \[4\], \[5\]", cells.workflow("last", "size = len(result)")[0]
    )


def test_a_name_outlasts_the_history(cells, monkeypatch):
    monkeypatch.setattr(history, "MAX_KEPT", 2)
    cells.workflow("load", "rows = read(3)")

    for n in range(4):
        cells.workflow("use", f"total = sum(rows, {n})", "-o run")

    assert cells.shell.user_ns["run"]["total"] == 6


@pytest.mark.parametrize(("old", "is_amber"), [("i", False), ("parts", True)])
def test_an_old_variable_is_a_doubt_unless_it_is_that_of_a_loop(cells, old, is_amber):
    cells.plain(f"{old} = 9")

    cells.workflow("loop", "parts = {}\nfor i in range(2):\n    parts[i] = read(i)", "-o run --no-assign")

    assert bool(cells.shell.user_ns["run"].record.notices) is is_amber


def test_the_run_of_a_parallel_cell_knows_that_it_is_outdated(cells):
    run_all(cells, ["N = 2", "%%mpreg_parallel -o run\nrows = read(N)"])

    cells.plain("N = 3", "c0")

    assert box(cells, "rows").endswith("(parallel), uses N, read: outdated (N changed)")
    assert cells.shell.user_ns["run"].record.outdated == "N changed"
