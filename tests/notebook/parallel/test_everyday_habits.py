"""A parallel cell works with the tools that people use every day, and its advice is true."""

import os
import sys
import time

import pytest

MODULE = '''
import os
def slow(x):
    os.times()
    return x + 1
class Study:
    def run(self, xs):
        """A docstring
        of two lines."""
        out = []
        for x in xs:
            out.append(
                slow(x) * 2
            )
        return out
def edited(xs):
    return [slow(x) * 2 for x in xs]
def moved(xs):
    return [slow(x) * 5 for x in xs]
'''
DRAWING = """
import matplotlib.pyplot as plt
def branch(x, show=False):
    if show:
        plt.plot([x])
    return slow(x)
def guard(x, show=False):
    y = slow(x)
    if not show:
        return y
    plt.plot([y])
    return y
"""


def test_loops_stay_parallel_after_autoreload(notebook, tmp_path, monkeypatch):
    file = tmp_path / "reloaded_study.py"
    file.write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    notebook.begin("%load_ext autoreload\n%autoreload 2\nimport reloaded_study as study")
    try:
        notebook.run("pass")
        file.write_text("\n\n" + MODULE.replace("* 2", "* 3"))
        os.utime(file, (time.time() + 5,) * 2)
        for call, factor in (("Study().run", 3), ("edited", 3), ("moved", 5)):
            seen = notebook.run(f"%%mpreg_parallel --always\nout = study.{call}(range(4))")

            assert (seen.error, seen.here) == (None, 0), call
            assert notebook.shell.user_ns["out"] == [factor * x for x in range(1, 5)]
    finally:
        notebook.run("%autoreload 0")
        del sys.modules["reloaded_study"]


def test_iterations_can_share_the_cache_of_joblib(notebook):
    setup = "import joblib\ncached = joblib.Memory('kept', verbose=0).cache(slow)"

    seen = notebook.compare(setup, "out = [cached(x % 3) for x in range(9)]")

    assert (seen.here, seen.said) == (0, "")


def test_the_files_of_a_function_that_joblib_caches_still_count(notebook):
    notebook.begin("""
        import joblib
        from pathlib import Path
        def count(x, name):
            # The file is empty while the other node creates it.
            before = int(Path(name).read_text() or 0) if os.path.exists(name) else 0
            with open(name, "r+" if before else "w") as file:
                file.write(str(before + 1))
        cached = joblib.Memory("kept", verbose=0).cache(count)
    """)

    seen = notebook.run("%%mpreg_parallel --always\nout = [cached(x, 'count') for x in range(4)]")

    assert "'count'" in seen.said


def test_a_trace_function_sees_an_iteration_that_the_notebook_repeats(notebook):
    notebook.begin("def read_digit(x):\n  try:\n    return int(x)\n  except ValueError:\n    return slow(0)")
    called = []
    previous = sys.gettrace()

    def trace(frame, _event, _argument):
        if frame.f_code.co_name == "read_digit":
            called.append(frame.f_locals["x"])

    sys.settrace(trace)
    try:
        notebook.run("%%mpreg_parallel --always\nout = [read_digit(x) for x in 'a12']")
        after = sys.gettrace()
    finally:
        sys.settrace(previous)

    assert (called[:1], after) == (["a"], trace)
    assert notebook.shell.user_ns["out"] == [0, 1, 2]


def test_no_advice_loses_the_records_of_a_scorer(notebook, assume):
    assume("loops are slow")
    setup = """
        from sklearn import dummy, model_selection
        records = {}
        def judge(model, X, y):
            records[y[0]] = slow(y[0])
            return 1.0
    """
    cell = "s = model_selection.cross_val_score(dummy.DummyRegressor(), [[0]] * 4, [1, 2, 3, 4], scoring=judge, cv=4)"

    seen = notebook.compare(setup, cell)

    assert "inside cross_val_score()" in seen.said
    assert "n_jobs" not in seen.said


@pytest.mark.parametrize(
    ("setup", "cell", "said", "not_said"),
    [
        (
            "import ipywidgets\nw = ipywidgets.IntSlider(7)",
            "out = [slow(w.value) for _ in 'ab']",
            "Read the values of 'w'",
            "Create",
        ),
        ("from scipy.stats import norm", "for n in (1, 2):\n  norm.rvs(size=n)", "work", "change"),
        ("data = pd.Series([1])", "for n in (1, 2):\n  data.autocorr(n)", "may change", "which the loop changes"),
        (DRAWING, "out = [guard(x) for x in (1, 2)]", "work", "figure"),
        (DRAWING, "out = [guard(x, True) for x in (1, 2)]", "figure", "side effects"),
        (DRAWING, "y = 0\nfor x in (1, 2):\n  y = branch(y)", "needs 'y'", "figure"),
        (DRAWING, "--threads\nout = [branch(x) for x in (1, 2)]", "side effects", "figure"),
    ],
    ids=["slider", "distribution", "unused result", "guard", "plot", "dependent", "threads"],
)
def test_advice_names_the_true_cause(notebook, setup, cell, said, not_said):
    notebook.begin(setup)

    printed = notebook.run("%%mpreg_parallel --dry-run " + (cell if cell[0] == "-" else f"\n{cell}")).printed

    assert said in printed
    assert not_said not in printed
