"""If a line fails beside calls that the notebook must make, the cell raises the error of that line."""

import pytest

from tests.notebook.stages.cells import SETUP, last_run
from tests.notebook.stages.cells import notebook as notebook
from tests.notebook.stages.test_arguments import DRAWING, SEED

FAILING = """
def lookup(n):
    print("looking for", n)
    with open("calls.log", "a") as file:
        file.write("x")
    return Path("rate.txt").read_text()
def inverse(n):
    return 1 / (n - 3)
"""
DRAWS = "a = np.array([noise(n) for n in months])\nbest = largest(a)\n"


@pytest.mark.parametrize("flags", ["", "--cache"])
def test_a_failed_line_runs_once_and_the_draws_above_it_are_assigned(notebook, flags):
    notebook.begin(f"{SETUP}{DRAWING}{FAILING}{SEED}expected = [noise(n) for n in months]\n{SEED}")
    names = notebook.shell.user_ns

    seen = notebook.run(f"%%mpreg_workflow --assign {flags}\n{DRAWS}b = lookup(1)")

    run = last_run(notebook)
    assert type(seen.error) is FileNotFoundError
    assert seen.error.filename == "rate.txt"
    assert (names["a"].tolist(), names["best"]) == (names["expected"], max(names["expected"]))
    assert (seen.printed.count("looking for 1"), seen.files["calls.log"]) == (1, b"x")
    assert "in lookup" in run.record.steps["b"].failure.traceback
    assert "global generator" not in seen.said

    notebook.run("Path('rate.txt').write_text('7')\nagain = cluster.runs[-1].rerun(from_failed=True)")
    assert names["again"]["b"] == "7"


@pytest.mark.parametrize(
    "line",
    [
        "b = [inverse(n) for n in months]",
        "b = []\nfor n in months:\n    b.append(inverse(n))",
        "b = np.array([inverse(n) for n in months])",
        "ns = sorted(months)\nb = [inverse(n) for n in ns]",
    ],
)
def test_a_loop_below_draws_raises_its_own_error(notebook, line):
    notebook.begin(SETUP + DRAWING + FAILING + SEED)

    assert type(notebook.run(f"%%mpreg_workflow --assign\n{DRAWS}{line}").error) is ZeroDivisionError


LOGGING = """
def logged(n):
    with open("calls.log", "a") as file:
        file.write(str(n))
    return 1 / (n - 3) if not Path("repaired").exists() else n
def listed(*ns):
    return list(ns)
def count(values):
    logged(9)
    return len(values)
"""
LIMITED = "logged(n) | on_error(None, max_failures=1) | limit(1)"


def begin_with_logging(notebook):
    notebook.begin(f"{SETUP}{DRAWING}{LOGGING}{SEED}expected = [noise(n) for n in months]\n{SEED}")
    return notebook.shell.user_ns


@pytest.mark.parametrize(
    ("lines", "calls", "last"),
    [
        ("ns = listed(1, 2, 3)\nb = [logged(n) for n in ns]", b"123", 3),
        ("ns = listed(1, 2)\nc = [logged(n) for n in ns]\nb = [logged(n) for n in [3]]", b"123", 3),
        (f"b = [{LIMITED} for n in [3, 3, 4, 5]]", b"33", 5),
        (f"ns = listed(3, 3, 4, 5)\nb = [{LIMITED} for n in ns]", b"33", 5),
    ],
)
def test_draws_are_assigned_above_fan_outs_that_grow_or_stop(notebook, lines, calls, last):
    names = begin_with_logging(notebook)

    seen = notebook.run(f"%%mpreg_workflow --assign -o run\n{DRAWS}{lines}")

    assert type(seen.error) is ZeroDivisionError
    assert names["a"].tolist() == names["expected"]
    assert bytes(sorted(seen.files["calls.log"])) == calls
    notebook.run("Path('repaired').touch()\nagain = run.rerun(from_failed=True)")
    assert names["again"]["b"][-1] == last


@pytest.mark.parametrize(("flags", "items"), [("", "[2, 3]"), ("--cache", "[2, 3]"), ("", "ns")])
def test_a_tolerated_failure_and_the_line_that_uses_it_run_once(notebook, flags, items):
    names = begin_with_logging(notebook)
    lines = f"ns = listed(2, 3)\nb = [logged(n) | on_error('skip') for n in {items}]\nc = count(b)"

    seen = notebook.run(f"%%mpreg_workflow --assign {flags}\n{DRAWS}{lines}")

    assert (names["a"].tolist(), names["b"], names["c"]) == (names["expected"], [-1], 1)
    assert bytes(sorted(seen.files["calls.log"])) == b"239"
