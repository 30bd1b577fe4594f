"""What only running a loop can show. Each test fails without one check, flag or part of the replay.

The cells call methods by computed names. The analysis of their text would otherwise keep them in order.
"""

import weakref

import matplotlib.pyplot as plt
import numpy as np
import pytest

from mpreg_lab.effects import Effects
from mpreg_lab.engine.items.reach import Reach
from mpreg_lab.errors import UnserialisableResultError
from mpreg_lab.parallel_loops.runtime.replaying.shared_files import SharedFiles
from mpreg_lab.parallel_loops.worker import results

FIGURES = "import matplotlib.pyplot as plt\nplt.close('all')\nout = []\n"


@pytest.fixture
def lines_of_figures():
    yield lambda: [[line.get_ydata()[0] for line in plt.figure(number).gca().lines] for number in plt.get_fignums()]
    plt.close("all")


def test_the_rate_holds_for_each_iteration(notebook):
    notebook.compare("", "out = [slow(i) for i in range(3)]", "--always --rate 200 --rate-per 2")

    steps = notebook.shell.user_ns["cluster"].runs[-1].workflow.steps
    assert [(step.rate, step.rate_per_s) for step in steps] == [(200, 2)] * 3


def test_iterations_that_a_later_release_has_cached_run_in_the_notebook(notebook, monkeypatch):
    cell = "out = [slow(i + 100) for i in range(3)]"
    assert notebook.compare("", cell, "--always --cache").here == 0
    monkeypatch.setattr(results, "FORMAT", results.FORMAT - 1)

    seen = notebook.compare("", cell, "--always --cache")

    assert seen.here == 3
    assert "later release" in seen.said


def test_standard_error_is_replayed_in_order(notebook):
    setup = "import sys\ndef noisy(i):\n  print('odd' if i % 2 else 'even', file=sys.stderr)\n  return slow(i)"

    seen = notebook.compare(setup, "out = [noisy(i) for i in range(3)]")

    assert (seen.here, seen.said) == (0, "even\nodd\neven\n")


def test_work_with_a_lasting_effect_is_not_repeated_for_a_result_that_cannot_be_sent(notebook, tmp_path):
    # A later iteration can still write after the cell has failed, so the next test must have another folder.
    notebook.begin(f"""
        import subprocess, sys
        def book(i):
            subprocess.run([sys.executable, "-Sc", f"open('{tmp_path.as_posix()}/{{i}}.log', 'a').write('booked')"])
            return (n for n in [slow(i)])
    """)

    seen = notebook.run("%%mpreg_parallel --always\nout = [book(i) for i in range(3)]")

    assert isinstance(seen.error, UnserialisableResultError)
    assert (seen.here, (tmp_path / "0.log").read_bytes()) == (0, b"booked")


def test_a_line_in_the_notebook_that_changes_what_the_work_reads_is_noticed_in_time(notebook):
    setup = "sizes, out, last, how = [1], [], 0, 'append'\ndef note(x): return getattr(sizes, how)(x) or 0"

    seen = notebook.compare(setup, "for i in range(4):\n  y = slow(len(sizes))\n  last = note(last)\n  out.append(y)")

    assert "'sizes'" in seen.said


def test_a_function_among_the_items_may_read_what_the_loop_assigns(notebook):
    setup = "total, out = 1, []\nrules = [lambda: total + 1, lambda: total + 2, lambda: total + 3]"

    seen = notebook.compare(setup, "for rule in rules:\n  y = slow(rule())\n  total += y")

    assert "'total'" in " ".join(seen.reasons)


def test_a_setting_that_the_work_changes_reaches_the_later_iterations(notebook):
    setup = """
        np.set_printoptions(precision=8)
        how = "set_printoptions"
        def shown(i):
            text = str(np.array([slow(1)]))
            getattr(np, how)(precision=i + 1)
            return text
    """
    with np.printoptions():
        seen = notebook.compare(setup, "out = [shown(i) for i in range(3)]\nnp.get_printoptions()['precision']")

    assert seen.value == "int 3"
    assert "in order" in seen.said


def test_the_figures_of_the_work_are_open_in_the_notebook(notebook, lines_of_figures):
    setup = FIGURES + "def chart(i):\n  plt.figure()\n  plt.plot([i + 0 * slow(i)])"

    seen = notebook.compare(setup, "for i in range(3):\n  chart(i)")

    assert seen.here == 0
    assert lines_of_figures() == [[0], [1], [2]]


def test_work_that_draws_on_the_open_figure_does_so_in_the_notebook(notebook, lines_of_figures):
    setup = FIGURES + "def chart(i):\n  getattr(pd.Series([i + 0 * slow(i)]), how)()\nhow = 'plot'\nplt.figure()"

    seen = notebook.compare(setup, "for i in range(3):\n  chart(i)")

    assert lines_of_figures() == [[0, 1, 2]]
    assert "figure" in seen.said


@pytest.mark.weekly
def test_a_model_among_the_items_may_be_read_under_another_name(notebook):
    setup = """
        from sklearn.linear_model import Ridge
        models = [Ridge(alpha).fit([[0], [1]], [0, 1]) for alpha in (1, 2, 3)]
        baseline, out = models[0], []
        def trained(model):
            model.fit([[0], [1]], [0, 5])
            return slow(baseline.coef_[0])
    """

    notebook.compare(setup, "for model in models:\n  out.append(trained(model))")


def test_a_file_that_an_earlier_iteration_has_read_and_a_later_one_writes_has_its_old_text(notebook):
    setup = """
        from pathlib import Path
        for i in range(4):
            Path(f"{i}.txt").write_text("old")
        def shift(i):
            Path(f"{i}.txt").write_text(Path(f"{i + 1}.txt").read_text() + str(slow(i)))
    """

    notebook.compare(setup, "for i in range(3):\n  shift(i)")


@pytest.mark.parametrize("use", ["read", "listed", "other"])
def test_an_unseen_write_is_too_late_if_it_follows_the_turn_of_the_iteration_that_has_read_the_file(tmp_path, use):
    path = str(tmp_path / "data.txt")
    files = SharedFiles([], is_observed=False)
    read = {path if use == "read" else f"{path}.old": None}
    listed = {str(tmp_path)} if use == "listed" else set()
    assert files.conflict_of(Effects(read, listed, {})) is None

    (tmp_path / "data.txt").touch()

    conflict = files.conflict_of(Effects({path: None}, set(), {}))

    assert bool(conflict and conflict.is_too_late) == (use != "other")


def test_the_search_for_shared_objects_passes_a_proxy_whose_object_is_gone():
    shared = []

    assert id(shared) in Reach([[weakref.proxy(set()), shared]]).addresses
