"""The calls of the notebook's functions inside arguments are steps, unless that could change a result."""

import os
import random
from pathlib import Path

import pytest

from mpreg_lab.view.summaries.cell_lines import by_lines
from tests.gate.probe import describe
from tests.notebook.magics import test_magics
from tests.notebook.workflow.everyday_cells import define, execute, in_plain_python

shell = test_magics.shell

SETUP = """
import heapq, mimetypes, os, random, sqlite3, sys, uuid
mimetypes.add_type("text/x-sales", ".sales")
calls, rows, tickets = [], [[3], [1]], iter(range(9))
def both(left, right): return [left, right]
def fit(depth): return depth * 2
def place(_): return os.getpid()
def new_id(): return uuid.uuid4().hex
def noted(n):
    calls.append(n)
    return len(calls)
def first_row(): return rows[0]
def kind(): return mimetypes.guess_type("may.sales")[0]
def drawn(): return random.random()
def save(text):
    with open("note.txt", "w") as file: file.write(text)
def read():
    with open("note.txt") as file: return file.read()
def merged(): return heapq.merge(*rows)
def only_at_home(home):
    if os.getpid() != home: raise OSError("no licence here")
    return 1
save("old")
random.seed(5)
"""


@pytest.fixture
def notebook(shell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    define(shell, f"%mpreg start 1 --processes\n{SETUP}")
    yield shell
    shell.reset(new_session=False)
    random.seed()


def needs_of(shell):
    return {name: set(step.plan.needs) for name, step in by_lines(shell.user_ns["run"].record).steps.items()}


def test_the_calls_are_independent_steps_in_the_graph(notebook):
    for flags in ("--no-assign", "--assign"):
        execute(notebook, "result = both(fit(fit(1)), right=[place(0), 7])", flags)

        run = notebook.user_ns["run"]
        assert needs_of(notebook) == {
            "fit(1)": set(),
            "fit(fit(1))": {"fit(1)"},
            "place(0)": set(),
            "result": {"fit(fit(1))", "place(0)"},
        }
        assert run.results == {"result": [4, [run["place(0)"], 7]]}
        assert run["place(0)"] != os.getpid()


@pytest.mark.filterwarnings("default:old is old")
def test_their_prints_and_warnings_appear_in_the_order_of_python(notebook):
    define(notebook, "import warnings\ndef loud(n):\n    print('call', n)\n    return n")
    define(notebook, "def old():\n    warnings.warn('old is old')\n    return 0")

    said = execute(notebook, "a = loud(0)\nresult = both(loud(loud(2)), loud(3))\nb = fit(old())")

    assert [line for line in said.splitlines() if line.startswith("call")] == ["call 0", "call 2", "call 2", "call 3"]
    assert "old is old" in said

    execute(notebook, "result = both(loud(2), loud(3))")
    assert "loud(3)" in notebook.user_ns["run"].record.steps
    said = execute(notebook, "a = both(loud(1), fit(1))\nb = fit(round(loud(2)))\nc = fit(loud(3))")

    assert list(notebook.user_ns["run"].record.steps) == ["loud(1)", "fit(1)", "a", "b", "c"]
    assert [line for line in said.splitlines() if line.startswith("call")] == ["call 1", "call 2", "call 3"]


def test_they_never_come_from_the_cache_but_the_call_around_them_does(notebook):
    ids = set()
    for _ in range(2):
        execute(notebook, "result = both(fit(1), fit(2))\nbatch = both(new_id(), 0)", "--cache")
        ids.add(notebook.user_ns["run"]["batch"][0])

    statuses = {name: step.status for name, step in notebook.user_ns["run"].record.steps.items()}
    assert statuses == {"fit(1)": "done", "fit(2)": "done", "result": "cached", "new_id()": "done", "batch": "done"}
    assert len(ids) == 2


def test_a_call_that_changes_draws_or_writes_stays_in_the_notebook(notebook):
    cells = [
        "result = both(noted(1), noted(2))",
        "result = both(drawn(), drawn())",
        "result = both(fit(next(tickets)), fit(next(tickets)))",
        "result = both(read(), save('new'))",
        "result = both(first_row(), kind())",
        "result = both(fit(rows[0]), rows[0].pop())",
        "result = both(*fit([1]))",
    ]

    for cell in cells:
        expected = in_plain_python(SETUP, cell)[0]
        define(notebook, SETUP)
        execute(notebook, cell)
        found = notebook.user_ns
        assert {name for name in found["run"].record.steps if "result" not in name} <= {"rows"}, cell
        assert describe((found["run"]["result"], found["calls"])) == describe((expected["result"], expected["calls"]))


def test_a_draw_that_the_code_does_not_show_follows_the_seed(notebook):
    define(notebook, "import pandas as pd, numpy as np\nunset, pool = None, pd.Series(range(99))")
    define(notebook, "def picked(): return int(pool.sample(1, random_state=unset).iloc[0])")
    define(notebook, "np.random.seed(2)\nexpected = [picked(), picked()], np.random.rand()\nnp.random.seed(2)")

    execute(notebook, "result = both(picked(), picked())")

    assert notebook.ev("(run['result'], np.random.rand())") == notebook.ev("expected")
    define(notebook, "np.random.seed()")


def test_the_notebook_makes_a_call_that_fails_on_a_node_or_whose_result_cannot_be_sent(notebook):
    said = execute(notebook, f"result = both(only_at_home({os.getpid()}), fit(2)) | retries(1)")
    assert notebook.user_ns["run"]["result"] == [1, 4]
    assert "no licence here" in said

    execute(notebook, "result = list(merged())")
    assert notebook.user_ns["run"]["result"] == [1, 3]

    with pytest.raises(TypeError, match="NoneType"):
        execute(notebook, "result = both(fit(None), fit(2))")


def test_they_stay_if_the_cell_does_not_wait_or_its_cluster_was_started_elsewhere(notebook):
    execute(notebook, "result = both(place(0), 1)", "--detach")
    assert notebook.user_ns["run"].wait()["result"] == [os.getpid(), 1]

    define(notebook, "from mpreg_lab import Client\nclient = Client(cluster.url)\ncluster.register(both)")
    execute(notebook, "result = both(place(0), 1)", "-c client")
    assert notebook.user_ns["run"]["result"] == [os.getpid(), 1]
    define(notebook, "client.close()")


def test_a_later_line_that_writes_waits_for_all_above_and_others_do_not(notebook):
    with pytest.raises(TypeError, match="NoneType"):
        execute(notebook, "result = both(fit(None), fit(2))\nsave('new')")
    assert notebook.ev("read()") == "old"

    execute(notebook, "result = both(fit(1), fit(2))\nother = fit(3)\nsaved = save('new')")

    assert notebook.ev("read()") == "new"
    assert needs_of(notebook)["saved"] == {"fit(1)", "fit(2)", "result", "other"}
    assert needs_of(notebook)["other"] == set()


def test_a_call_that_uses_the_order_of_a_set_stays_in_the_notebook(notebook):
    define(notebook, "words = list('abcdefghijklmnop')\nSTOP = set(words[:9])")
    define(notebook, "def numbered(words): return {word: n for n, word in enumerate(set(words))}")
    define(notebook, "def stop_text(): return ' '.join(STOP)")
    define(notebook, "def kept(words): return sorted({word for word in words if word not in STOP})")

    execute(notebook, "result = both(both(numbered(words), stop_text()), 0)")

    run = notebook.user_ns["run"]
    assert run["result"][0] == notebook.ev("[numbered(words), stop_text()]")
    assert list(run.record.steps) == ["result"]

    execute(notebook, "other = both(kept(words), 0)")

    run = notebook.user_ns["run"]
    assert (run["other"], list(run.record.steps)) == ([list("jklmnop"), 0], ["kept(words)", "other"])


def test_a_call_inside_a_list_keeps_the_cache_key_of_its_line(notebook, monkeypatch):
    cell = "result = both([fit(1), fit(2)], fit(3))"
    with monkeypatch.context() as patch:
        patch.setattr("mpreg_lab.stages.splitter.IS_ENABLED", False)
        execute(notebook, cell, "--cache")

    execute(notebook, cell, "--cache")

    statuses = {name: step.status for name, step in notebook.user_ns["run"].record.steps.items()}
    assert statuses == {"fit(3)": "done", "result": "cached"}


def test_they_do_not_outdate_a_line_that_waits_for_another_one_too(notebook):
    define(notebook, "def log(text):\n    with open('log.txt', 'a') as file: file.write(text)")
    cell = "result = both(fit(1), fit(2))\nsaved = save('new')\nlogged = log('x') | after(saved)"

    execute(notebook, cell, "--cache")
    execute(notebook, cell, "--cache")

    assert needs_of(notebook)["logged"] == {"fit(1)", "fit(2)", "saved"}
    assert Path("log.txt").read_text() == "x"


@pytest.mark.parametrize(
    ("cell", "flags"),
    [
        ("a = both(loud(1), loud(2))\nb = fit([loud(3)])", "--cache"),
        ("a = both(loud(1), loud(2) + 0)", ""),
        ("a = both(loud(1), both(loud(2), listed(3)))", ""),
        ("a = both(loud(1), loud(2))\nb = fit(listed(3))", ""),
    ],
)
def test_they_stay_above_a_call_that_prints_in_the_notebook(notebook, cell, flags):
    define(notebook, "def loud(n):\n    print('call', n)\n    return n")
    define(notebook, "def listed(n):\n    print('call', n)\n    return list(set('abc'))")

    said = execute(notebook, cell, flags)

    numbers = [line[5:] for line in said.splitlines() if line.startswith("call ")]
    assert numbers == [each for each in cell if each in "123"]
