"""A step that changes a copy gives no wrong value: the notebook repeats its line, or the cell raises."""

import os
from pathlib import Path

import pytest

from mpreg_lab.errors import RunError
from tests.notebook.magics import test_magics
from tests.notebook.workflow.everyday_cells import define, execute, in_plain_python

shell = test_magics.shell

# The reader of cells cannot see what `operator` does.
FUNCTIONS = """
import operator, os, time, types
def load(): return [3, 1, 2]
def push(items): return len(operator.iadd(items, [0]))
def count(items): return len(items)
def both(*values): return list(values)
def wrap(item): return types.SimpleNamespace(**{"item": item})
def enqueue(): return push(queue)
def waiting(): return len(queue)
def place(*_): return os.getpid()
def noisy(items, changes=True, pause_s=0.0):
    time.sleep(pause_s)
    print("size", len(items))
    return push(items) if changes else 0
def logged(items, changes):
    with open("log.txt", "a") as file: file.write("x")
    return push(items) if changes else len(items)
class Scale:
    def __init__(self): self.layers = [[{"weight": [8]}]]
class Tuner:
    def __init__(self, scale): self.groups = [{"params": [scale.layers[0][0]["weight"]]}]
    def step(self): self.groups[0]["params"][0][0] //= 2
def tune(scale):
    tuner.step()
    return scale.layers[0][0]["weight"][0]
def reset(scale):
    scale.layers[0][0]["weight"][0] = 1
    return tuner.groups[0]["params"][0][0]
def compare(scale): return os.getpid(), len(scale.layers) == len(tuner.groups)
"""
VALUES = "queue = [1]\nshelf = {'x': queue}\nscale = Scale()\ntuner = Tuner(scale)\n"
CELLS = [
    "n = push(queue)\nresult = both(n, count(queue))",
    "a = load()\nn = push(a)\nresult = count(a)",
    "a = load()\nw = wrap(a)\nn = push(a)\nresult = str(w)",
    "n = push(queue)\nresult = str(shelf)",
    "n = push(queue)\nlast = queue[-1]\nresult = both(n, last)",
    "n = push(queue)\nresult = abs(len(queue))",
    "n = push(queue)\nresult = operator.getitem(queue, 1)",  # Its step fails.
    "n = enqueue()\nresult = waiting()",
    "result = both(enqueue(), enqueue(), len(queue))",
    "result = both(push(queue), push(queue))",
    "result = [push(queue) for _ in range(3)]",
    "a = push(queue)\nb = push(queue)\nc = count(queue)\nresult = both(a, b, c)",
    "result = tune(scale)",
    "result = reset(scale)",
    "s = Scale()\ntuner = Tuner(s)\nresult = tune(s)",
    "print('a')\nn = noisy(queue)\nprint('b')\nprint(count(queue))\nresult = noisy(load(), False, 0.6)",
    # The cell has shown the first item before the second one ends.
    "result = [noisy(queue, k, k * 0.6) for k in range(2)]",
]


@pytest.fixture
def notebook(shell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    define(shell, f"%mpreg start 1 --processes\n%mpreg config view none\n{FUNCTIONS}{VALUES}")
    yield shell
    shell.reset(new_session=False)


def test_the_values_and_prints_are_those_of_python(notebook):
    found, expected = {}, {}
    for cell in CELLS:
        names, printed = in_plain_python(FUNCTIONS + VALUES, cell)
        expected[cell] = names["result"], names["result"], names["queue"], names["scale"].layers, printed
        define(notebook, VALUES)

        said = execute(notebook, cell)

        names, own = notebook.user_ns, [line for line in said.splitlines() if not line.startswith("line ")]
        found[cell] = names["result"], names["run"]["result"], names["queue"], names["scale"].layers, own
    assert found == expected


def test_a_cell_that_assigns_nothing_has_the_values_of_python_in_its_run(notebook):
    execute(notebook, "a = load()\nn = push(a)\nm = count(a)", "--no-assign")

    assert [notebook.user_ns["run"][name] for name in "anm"] == [[3, 1, 2, 0], 4, 4]
    assert "m" not in notebook.user_ns


def test_a_cached_step_is_repeated_too(notebook):
    for _ in range(2):
        execute(notebook, "a = load()\nn = push(a)\nm = count(a)", "--cache")

        assert notebook.ev("a, m") == ([3, 1, 2, 0], 4)


def test_the_lines_above_and_independent_ones_run_once_on_nodes(notebook):
    cell = "above = place(queue)\nn = push(queue)\nother = logged(load(), False)\nbelow = place(queue)"

    said = execute(notebook, cell)

    assert said.startswith("line 3 must run once more, because its step has changed a copy of 'queue'")
    assert os.getpid() not in notebook.ev("above, below")
    assert Path("log.txt").read_text() == "x"


def test_lines_that_lose_no_change_stay_steps(notebook):
    for cell in ["n = push(load())", "a = load()\na = push(a)", "n = both(count(queue), waiting())", "compare(scale)"]:
        assert "line" not in execute(notebook, cell), cell
        assert all(step.status == "done" for step in notebook.user_ns["run"].record.steps.values()), cell


def test_a_call_whose_argument_shares_objects_with_a_global_variable_runs_only_in_the_notebook(notebook):
    define(notebook, "%mpreg config view plain")
    for call in ("tune(scale)", "reset(scale)"):
        assert "may change objects that 'scale' and 'tuner' share" in execute(notebook, f"n = {call}"), call


@pytest.mark.parametrize(
    ("line", "log"),
    [
        ("n = logged(queue, True)", "x"),
        ("n = push(queue) | retries(1)", ""),
        ("n = push(queue)\nlogged(queue, 0)", "x"),
    ],
)
def test_lines_that_cannot_be_repeated_raise_and_hand_over_nothing(notebook, line, log):
    Path("log.txt").write_text("")

    with pytest.raises(RunError, match=r"line 3 has changed a copy of 'queue'.*plain cell"):
        execute(notebook, f"above = count(queue)\n{line}\nm = count(queue)\nk = 5")

    names = notebook.user_ns
    assert (names["above"], names["queue"], names.keys() & {"n", "m", "k"}) == (1, [1], set())
    assert Path("log.txt").read_text() == log
    with pytest.raises(RunError, match="a copy of 'queue'"):
        names["run"]["m"]


def test_a_detached_run_assigns_nothing_doubtful(notebook):
    execute(notebook, "above = count(queue)\nn = push(queue)\nm = count(queue)", "--detach")

    with pytest.raises(RunError, match="a copy of 'queue'"):
        define(notebook, "%mpreg wait")

    assert notebook.user_ns.keys() & {"above", "n", "m"} == {"above"}


def test_a_function_on_a_node_that_the_user_has_asked_for_keeps_its_own_variables(notebook):
    execute(notebook, "n = enqueue() | retries(1)")

    assert notebook.ev("n, queue") == (2, [1])


def test_a_line_on_a_thread_that_has_changed_a_variable_itself_is_not_repeated(notebook):
    define(notebook, "def twice(items): return enqueue() + push(items)\nother = []")

    with pytest.raises(RunError, match="a copy of 'other'"):
        execute(notebook, "n = twice(other)", "--threads")

    assert notebook.user_ns["queue"] == [1, 0]
