"""What belongs to the notebook stays there: its figures, its types, its functions, and values that cannot be sent."""

import os
import pickle

import pytest

from tests.notebook.magics import test_magics
from tests.notebook.workflow.everyday_cells import define, execute

shell = test_magics.shell

SETUP = """
import collections, enum, functools, os, re, time, types, typing
import numpy as np
from matplotlib.figure import Figure
def place(*_): return os.getpid()
def both(*values): return list(values)
def double(x, factor=2): return factor * x
def scaled(x): return unit * x
def holding(function): return types.SimpleNamespace(steps=[("first", function)], bound=functools.partial(function, 1))
"""


@pytest.fixture
def notebook(shell):
    define(shell, f"%mpreg start 1 --processes\n%mpreg config view none\n{SETUP}")
    yield shell
    shell.reset(new_session=False)


@pytest.mark.weekly
def test_drawing_through_a_container_of_axes_changes_their_figure(notebook):
    for axes, cell in [
        ("fig.subplots(1, 2)", "for each in axes.flat:\n    each.set_title('a')"),
        ("fig.subplots(1, 2)", "axes[0].set_title('a')\naxes[1].set_title('a')"),
        ("list(fig.subplots(1, 2))", "for k in range(2):\n    axes[k].set_title('a')"),
        ("fig.subplot_mosaic('xy')", "titles = [axes[key].set_title('a') for key in 'xy']"),
        ("{'top': fig.subplots(1, 2)}", "label(0)\nlabel(1)"),
    ]:
        define(notebook, f"fig = Figure()\naxes = {axes}\ndef label(k): axes['top'][k].set_title('a')")

        execute(notebook, cell)

        assert notebook.ev("[each.get_title() for each in fig.axes]") == ["a", "a"], cell


def test_an_array_of_other_objects_goes_to_a_node(notebook):
    define(notebook, "boxes = np.array([{}, {}])")

    execute(notebook, "pid = place(boxes)")

    assert notebook.user_ns["pid"] != os.getpid()


def test_a_type_that_a_call_makes_belongs_to_the_notebook(notebook):
    calls = ["enum.Enum('Made', 'red green')", "collections.namedtuple('Made', 'a')"]
    for call in [*calls, "type('Made', (), {})", "typing.NewType('Made', int)"]:
        execute(notebook, f"Made = {call}")

        made = notebook.user_ns["Made"]
        assert made.__module__ == "__main__", call
        assert pickle.loads(pickle.dumps(made)) is made, call


def test_a_type_that_a_call_only_returns_keeps_its_module(notebook):
    execute(notebook, "kind = type(collections.OrderedDict())\nnamed = collections.namedtuple('A', 'a', module='shop')")

    assert notebook.ev("kind.__module__, named.__module__") == ("collections", "shop")


@pytest.mark.parametrize("flags", ["", "--no-assign"])
def test_a_function_of_the_notebook_in_a_result_is_the_original(notebook, flags):
    execute(notebook, "held = holding(double)", flags)

    held = pickle.loads(pickle.dumps(notebook.user_ns["run"]["held"]))
    assert held.steps[0][1] is held.bound.func is notebook.user_ns["double"]


def test_a_function_that_only_resembles_that_of_its_name_stays_apart(notebook):
    define(
        notebook, "unit, shifts = 1, []\nfor k in (1, 2):\n    def shift(x, k=k): return x + k\n    shifts += [shift]"
    )

    execute(notebook, "first = holding(shifts[0])\nunit = abs(-5)\nsecond = holding(scaled)", "--no-assign")

    assert notebook.ev("run['first'].bound(), run['second'].bound()") == (2, 5)


def test_a_variable_that_cannot_be_sent_is_assigned_although_its_cell_uses_it(notebook):
    for cell, later, expected in [
        ("hit = re.search('b+', 'abbc')\nspan = hit.span()\nprint(span)", "hit[0], span", ("bb", (1, 3))),
        ("odd = (k for k in (1, 3, 5))\nfirst = next(odd)\nprint((first, 3))", "first, list(odd)", (1, [3, 5])),
        ("view = memoryview(b'abc')\nprint((1, len(view)))", "bytes(view)", b"abc"),
    ]:
        said = execute(notebook, cell)

        assert notebook.ev(later) == expected, cell
        assert said.count("(1, 3)") == 1, cell


def test_such_a_variable_that_the_cell_deletes_stays_in_its_step(notebook):
    execute(notebook, "hit = re.search('b', 'abc')\npid = place(hit.span())\ndel hit")

    assert notebook.user_ns["pid"] != os.getpid()


def test_such_a_variable_of_a_loop_does_not_keep_its_old_value(notebook):
    define(notebook, "hit = 'old'")

    execute(notebook, "size = 0\nfor text in ('ab', 'b'):\n    hit = re.search('b', text)\n    size += hit.end()")

    assert notebook.user_ns.get("hit") != "old"


def test_brief_calls_inside_arguments_share_one_budget_for_their_copies(notebook):
    define(notebook, "large = np.ones(2_000_000)\ndef at(k): return float(large[k])")
    define(notebook, "def slowly(k):\n    time.sleep(0.01)\n    return float(large[k])")
    counts = {}
    for function in ("at", "slowly"):
        execute(notebook, f"found = both({', '.join(f'{function}({k})' for k in range(12))})")

        assert notebook.user_ns["found"] == [1.0] * 12
        counts[function] = len(notebook.user_ns["run"].record.steps)
    assert counts == {"at": 1, "slowly": 13}
