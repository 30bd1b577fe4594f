"""A value that cannot be sent does not fail a cell: the notebook runs the lines that need it."""

import os
import random
from pathlib import Path

import pytest

from mpreg_lab import Step, Workflow
from mpreg_lab.errors import (
    NotationError,
    UnknownStepError,
    UnserialisableArgumentError,
    UnserialisableResultError,
)
from mpreg_lab.values.payload import Payload
from tests.notebook.magics import test_magics
from tests.notebook.workflow.everyday_cells import define, execute, in_plain_python, variables_of

shell = test_magics.shell
FLAGS = ("--no-assign", "--assign")

SETUP = """
import csv, heapq, itertools, os, random, re, sqlite3
import networkx as nx
levels, texts, tickets = [1, 4, 9], ["a1", "b", "c22"], iter(range(100))
def both(left, right): return [left, right]
def merged(n):
    print("merging", n)
    return heapq.merge(levels, [n])
def place(_): return os.getpid()
def written(text):
    with open("out.txt", "w") as file: file.write(text)
    return heapq.merge(levels)
def appended():
    with open("out.txt", "a") as file: file.write("x")
    return heapq.merge(levels)
def inserted():
    with sqlite3.connect("shop.db") as con:
        con.execute("create table if not exists t(n)")
        con.execute("insert into t values (1)")
    con.close()
    return heapq.merge(levels)
random.seed(3)
"""
CELLS = [
    "result = list(heapq.merge(levels, [2]))",
    "result = [found[0] for found in re.finditer('a.', 'banana')]",
    "result = {found[0]: both(found.start(), 1) for found in re.finditer('a.', 'bananas')}",
    "roads = nx.path_graph(4)\nresult = list(nx.bridges(roads))",
    "roads = nx.path_graph(4)\nresult = [both(a, b) for a, b in nx.bridges(roads)]",
    "roads = nx.path_graph(4)\nfound = nx.bridges(roads)\nfirst = next(found)\nresult = [first, *found]",
    # The first line that fails needs the graph as it was.
    "G = nx.path_graph(3)\na = list(nx.bridges(G))\nG.add_edge(0, 2)\nb = list(nx.bridges(G))\nresult = both(a, b)",
    # What the notebook has evaluated for a line is not evaluated again.
    "result = list(merged(next(tickets)))",
    "n = sum(levels)\nm = list(merged(n))\nresult = both(m, next(tickets))",
    "n = sum(levels)\nm = list(merged(n))\nresult = [both(m, next(tickets)) for _ in range(3)]",
    "result = [list(merged(next(tickets))) for _ in range(3)]",
    "m = list(heapq.merge([random.random()]))\nresult = both(m, random.random())",
    # Prints keep their order, and appear once.
    "n = sum(levels)\nprint('a')\nprint(list(merged(n)))\nprint('b', n)\nm = list(merged(n + 1))\nprint('c')\n"
    "result = both(m, 1)\nprint('d', result)\nprint('e')",
    "import math\nparts = []\ndef root(): return math.isqrt(n)\nn = sum(levels)\nparts.append(list(merged(n)))\n"
    "result = both(parts, root())",
    "n = sum(levels) | retries(1)\nm = list(merged(n))\nresult = both(m, n) | retries(1)",
    "g = written('new')\nresult = list(g)",
]


@pytest.fixture
def notebook(shell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    define(shell, f"%mpreg start 1 --processes\n{SETUP}")
    yield shell
    shell.reset(new_session=False)
    random.seed()


@pytest.mark.weekly
def test_the_lines_that_use_the_value_give_the_results_and_prints_of_python(notebook):
    found, expected = {}, {}
    for flags in FLAGS:
        for cell in CELLS:
            names, printed = in_plain_python(SETUP, cell)
            expected[flags, cell] = names["result"], printed, next(names["tickets"]), "done", None
            define(notebook, "tickets = iter(range(100))\nrandom.seed(3)")

            said = execute(notebook, cell, flags)

            run, own = notebook.user_ns["run"], [line for line in said.splitlines() if line in printed]
            result = variables_of(notebook, flags)["result"]
            found[flags, cell] = result, own, next(notebook.user_ns["tickets"]), run.status, run.exception
    assert found == expected


def test_without_assign_the_values_go_to_the_run_and_to_later_cells_only(notebook):
    before = {*notebook.user_ns}

    said = execute(notebook, "roads = nx.path_graph(3)\npid = place(0)\nweak = list(nx.bridges(roads))", "--no-assign")

    run = notebook.user_ns["run"].wait()
    assert "line 4 must run once more" in said
    assert {name for name in notebook.user_ns.keys() - before if not name.startswith("_")} == {"run"}
    assert run.results == {"pid": run["pid"], "weak": [(0, 1), (1, 2)]}
    assert run["pid"] != os.getpid()
    assert run.rerun()["weak"] == [(0, 1), (1, 2)]
    execute(notebook, "count = both(len(weak), len(roads))", "--no-assign")
    assert notebook.user_ns["run"]["count"] == [2, 3]


def test_an_error_remains_where_the_line_has_options_or_must_not_be_repeated(notebook):
    for flags in FLAGS:
        Path("out.txt").write_text("")
        with pytest.raises(UnserialisableResultError):
            execute(notebook, "g = appended()\nresult = list(g)", flags)
        assert Path("out.txt").read_text() == "x"
        with pytest.raises(UnserialisableResultError):
            execute(notebook, "g = inserted()\nresult = list(g)", flags)
        with pytest.raises(UnserialisableResultError):
            execute(notebook, "g = merged(1) | retries(1)\nresult = list(g)", flags)
        with pytest.raises(UnserialisableArgumentError):
            execute(notebook, "result = list(heapq.merge(levels)) | retries(1)", flags)
    with pytest.raises(UnserialisableArgumentError):
        execute(notebook, "result = list(heapq.merge(levels))", "--detach")
    with pytest.raises(UnserialisableArgumentError):
        notebook.user_ns["cluster"].run(Workflow([Step("result", "list", ((n for n in range(2)),))]))


def test_a_line_whose_argument_has_an_effect_is_finished_without_repeating_it(notebook):
    execute(notebook, "result = list(appended())")

    assert (notebook.user_ns["run"]["result"], Path("out.txt").read_text()) == ([1, 4, 9], "x")


def test_an_error_of_a_line_that_the_notebook_finishes_has_its_line(notebook):
    with pytest.raises(ZeroDivisionError):
        execute(notebook, "n = sum(levels)\nresult = min(merged(n), key=lambda x: 1 / (x - 1))")

    assert list(notebook.user_ns["run"].errors) == ["result"]


def test_no_placeholder_is_returned_as_a_value(notebook):
    cell = "hit = re.search('[0-9]', texts[0])\nnumber = hit.group()\nif number == '2':\n    never = 1"
    execute(notebook, cell)
    assert notebook.ev("hit[0], number") == ("1", "1")
    define(notebook, "del hit, number")
    execute(notebook, cell, "--no-assign")
    run = notebook.user_ns["run"]

    assert run["number"] == "1"
    assert run.results.keys().isdisjoint(["hit", "never"])
    with pytest.raises(UnserialisableResultError, match="'hit' has stayed on its node"):
        run["hit"]
    with pytest.raises(UnknownStepError, match="'never' has no value"):
        run["never"]
    for flags in FLAGS:  # No later line uses them, so they are meant for the run.
        execute(notebook, "hits = [re.search('[0-9]+', text) for text in texts]\nhit = re.search('b', 'ab')", flags)
        found = variables_of(notebook, flags)
        assert [each and each[0] for each in (*found["hits"], found["hit"])] == ["1", None, "22", "b"]
        mixed = "mixed = [re.search('2+', text) or text for text in texts]"
        execute(notebook, f"{mixed}\nby_text = {{text: re.search('2+', text) for text in texts}}", flags)
        found = variables_of(notebook, flags)
        assert (found["mixed"][:2], found["mixed"][2][0], found["by_text"]["c22"][0]) == (["a1", "b"], "22", "22")


def test_an_open_file_is_read_from_where_it_stands(notebook):
    Path("sales.csv").write_bytes("café,shop\r\n125,a\r\n30,b\r\n".encode())
    opening = "source = open('sales.csv', encoding='utf-8')\nsource.readline()"
    cells = ["source.readlines()", "source.read()[:5]", "list(csv.reader(source))", "both(source.readline(), 1)"]

    for cell in [f"result = {each}" for each in cells]:
        names, _ = in_plain_python(f"{SETUP}\n{opening}", cell)
        define(notebook, opening)
        said = execute(notebook, cell)
        with names["source"] as plain, notebook.user_ns["source"] as source:
            assert (notebook.user_ns["run"]["result"], source.read()) == (names["result"], plain.read()), cell
        assert "copy" not in said


def test_the_copy_of_an_open_text_file_continues_at_the_same_character(tmp_path):
    (tmp_path / "sales.csv").write_bytes("café,shop\r\n125,a\r\n30,b\r\n".encode())
    with (tmp_path / "sales.csv").open(encoding="utf-8") as source:
        source.readline()

        copy = Payload.packed(*Payload(source).pack()).value()

        assert copy.read() == source.read() == "125,a\n30,b\n"


@pytest.mark.weekly
def test_a_comprehension_with_more_items_than_steps_is_one_step_and_says_so(notebook):
    define(notebook, "def many(): return list(range(100_001))\ndef twice(n): return 2 * n")
    loops = [
        "found = [twice(n) for n in range(100_001)]",
        "found = [twice(n) for n in itertools.chain(range(100_001))]",
        "found = {n: twice(n) for n in itertools.chain(range(100_001))}",
        "ns = many()\nfound = [twice(n) for n in ns]",
    ]

    for loop in loops:
        said = execute(notebook, f"{loop}\nresult = found[100_000]")
        assert notebook.user_ns["run"]["result"] == 200_000, loop
        assert "has more items than a workflow can have steps, so it is one step" in said
    assert "one step" not in execute(notebook, "found = [twice(n) for n in itertools.chain(range(3))]")
    with pytest.raises(NotationError, match="more than 100,000 steps"):
        execute(notebook, "found = [twice(n) | retries(1) for n in itertools.count()]")
