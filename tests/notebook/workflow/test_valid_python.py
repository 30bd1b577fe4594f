"""Cells that Python runs are not refused, and leave the streams as Python does."""

import sys

import pytest

from tests.notebook.parallel.comparing import open_notebook

BRANCHES = "def code(n):\n  if n == 0: return 0\n" + "".join(
    f"  elif n == {n}: return {2 * n}\n" for n in range(1, 400)
)
TERMS = "def total(rows):\n  rows.append(1)\n  return rows[0]" + 420 * ".conjugate()"
DATABASE = """
import sqlite3
con = sqlite3.connect(":memory:")
con.executescript("create table t (n); insert into t values (2), (5)")
def rows(): return con.execute("select n from t").fetchall()
def read(connection): return connection.execute("select n from t").fetchall()
def pid(*_): return os.getpid()
"""


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
        yield notebook


def results_of(notebook, setup, cell, flags=""):
    notebook.begin(setup)
    seen = notebook.run(f"%%mpreg_workflow -o run {flags}\n{cell}")
    assert seen.error is None, (cell, seen.error)
    return notebook.shell.user_ns["run"], seen.printed + seen.said


def test_a_function_in_c_takes_the_keywords_that_its_signature_lacks(notebook):
    run, _ = results_of(notebook, "", "a = np.arange(stop=3)\nb = np.arange(start=1, stop=6, step=2)")

    assert (run["a"].tolist(), run["b"].tolist()) == ([0, 1, 2], [1, 3, 5])


def test_a_function_with_hundreds_of_branches_runs_on_the_nodes(notebook):
    run, _ = results_of(notebook, BRANCHES, "ys = [code(n) for n in (3, 399)]")

    assert (run["ys"], len(run.record.steps)) == ([6, 798], 2)


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_a_function_that_cannot_be_read_runs_in_order(notebook, flags):
    run, said = results_of(notebook, f"{TERMS}\nrows = [2]", "t = total(rows)\nn = len(rows)", flags)

    assert (run["t"], run["n"]) == (2, 2)
    assert "total(), which is nested too deeply" in said


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_a_line_with_the_connection_of_an_earlier_cell_runs_in_the_notebook(notebook, flags):
    chains = "con.execute('select n from t').fetchall()", "pd.read_sql('select n from t', con).values.tolist()"

    for line in ("read(con)", "read(connection=con)", "rows()", *chains):
        run, _ = results_of(notebook, DATABASE, f"found = {line}\nlast = max(found)", flags)

        assert [*run["last"]] == [5], line


def test_a_step_stays_on_the_nodes_if_only_its_arguments_use_a_connection(notebook):
    run, _ = results_of(notebook, DATABASE, "a = pid(read(con), con.total_changes)\nb = [pid(row) for row in rows()]")

    assert notebook.shell.ev("pid()") not in (run["a"], *run["b"])


REDIRECTS = {
    "around all": "with open('log', 'w') as file, redirect_stdout(file):\n    yield from range(4)",
    "around each": "for n in range(4):\n    with open(f'log{n}', 'w') as file, redirect_stdout(file):\n      yield n",
    "assigned": "old, sys.stdout = sys.stdout, io.StringIO()\n  yield from range(4)\n  sys.stdout = old",
    "saved": "old = sys.stdout\n  print('first')\n  yield from range(4)\n  sys.stdout = old",
}


@pytest.mark.parametrize("name", REDIRECTS)
def test_a_generator_can_replace_the_streams(notebook, name):
    setup = f"import io, sys\nfrom contextlib import redirect_stdout\ndef items():\n  {REDIRECTS[name]}"
    cell = "was = id(sys.stdout)\nfor n in items():\n  print(slow(n))\nwas = was == id(sys.stdout)\nprint('after')"
    before = sys.stdout

    notebook.compare(setup, cell)

    assert notebook.shell.ev("was")
    assert sys.stdout is before


def test_a_sum_is_parallel_if_its_function_only_times_itself(notebook):
    setup = "from time import time\ndef f(x):\n  t = time()\n  y = slow(x)\n  print(time() > t - 60)\n  return y"

    for body in ("a += f(x)", "a += f(x)\n  b = max(b, f(x + 1))"):
        assert notebook.compare(setup, f"a = b = 0\nfor x in range(4):\n  {body}").here == 0, body
