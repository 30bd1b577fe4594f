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
