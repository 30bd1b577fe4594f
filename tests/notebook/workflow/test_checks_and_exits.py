"""A line that writes waits for the checks above it, and `sys.exit` ends a workflow cell as it ends a plain one."""

import pytest

from mpreg_lab import RemoteError, parse_workflow
from mpreg_lab.workflow.plan import validate
from tests.notebook.parallel.comparing import open_notebook

pytestmark = pytest.mark.filterwarnings("ignore:To exit")  # IPython issues it for each SystemExit.

SETUP = """
import sqlite3, sys, time
from pathlib import Path
from sys import exit as leave
old = [1, 2]
def load():
    return [1, 2]
def later(value):
    time.sleep(0.1)  # A line that does not wait overtakes it.
    return value
def refuse(values):
    raise ValueError(later(values))
def checked(values):
    return refuse(values)
def asserted(values):
    assert not later(values)
def stop(code):
    sys.exit(later(code))
def only_small(n):
    if later(n) > 1:
        raise ValueError(n)
    return n
def logged(values):
    Path("log").write_text("checks")
    refuse(values)
class Report:
    @property
    def valid(self):
        raise ValueError(later("no"))
class Done(SystemExit):
    pass
def finish():
    raise Done(0)
def publish(values, name="out"):
    Path(name).write_text(str(values))
def export(values, name):
    assert values
    Path(name).write_text(str(values))
def insert(values):
    with sqlite3.connect("out") as database:
        database.execute("create table t(a)")
def total(values, k=1):
    print("adds")
    return sum(values) * k
def fetch(url):
    import requests
    reply = requests.post(url)
    reply.raise_for_status()
    return reply.text
def translate(text):
    import requests
    reply = requests.post("http://localhost/translate", text)
    return reply.text
"""
ARCHIVE = """
import zipfile
with zipfile.ZipFile("a.zip", "w") as archive:
    archive.writestr("file", "text")
def unpack(n):
    with zipfile.ZipFile("a.zip") as archive:
        archive.extractall(f"d{n}")
    return n
"""


@pytest.fixture(scope="module", params=["threads", pytest.param("processes", marks=pytest.mark.slow)])
def notebook(request, tmp_path_factory):
    start = "%mpreg start 2" + (" --processes" if request.param == "processes" else "")
    with open_notebook(tmp_path_factory.mktemp("checks"), start) as opened:
        yield opened


def workflow_of(notebook, text):
    return parse_workflow(text, notebook.shell.user_ns).workflow


def before(workflow, step):
    """Return the steps for which a step waits, directly or not."""
    plan = validate(workflow)
    keys = list(plan.needs[plan.keys[step]])
    for key in keys:
        keys += plan.needs[key]
    return {plan.workflow.steps[key].name for key in keys}


CHECKS = [
    "if later(rows): sys.exit('stop')",
    "later(rows) and leave(2)",
    "if later(rows): raise SystemExit",
    "stop(rows)",
    "np.testing.assert_allclose(later(rows), 0)",
    "pd.testing.assert_series_equal(pd.Series(later(rows)), pd.Series([0]))",
    "ok = checked(rows)",
    "ok, n = checked(rows), len(rows)",
    "asserted(rows)",
    "ok = logged(rows)",
    "ok = [only_small(n) for n in rows]",
    "ok = pd.Series(rows).apply(only_small)",
    "report = Report()\nok = report.valid",
    "if checked(rows): pass",
    "def f(n):\n try: raise KeyError(later(n))\n except ValueError: pass\nok = f(rows)",
    "def f(n):\n try: raise KeyError(later(n))\n except KeyError: raise\nok = f(rows)",
    "def f(n):\n try: sys.exit(later(n))\n except Exception: pass\nok = f(rows)",
    "def f(n):\n try: later(n)\n except Exception: pass\n else: raise KeyError\nok = f(rows)",
    "def f(n):\n try:\n  def g(): raise KeyError(later(n))\n except Exception: pass\n g()\nok = f(rows)",
]


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
@pytest.mark.parametrize("check", CHECKS)
def test_nothing_is_written_below_a_check_that_fails(notebook, check, flags):
    notebook.begin(SETUP)
    cell = f"rows = load()\n{check}\npublish(old)"

    plain = notebook.run(cell)
    seen = notebook.run(f"%%mpreg_workflow {flags}\n{cell}")

    assert type(seen.error) is type(plain.error) is not type(None)
    assert "out" not in seen.files


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
@pytest.mark.parametrize("line", ["a, b = checked(old), publish(old)", "a, n, b = [stop(1), load(), insert(old)]"])
def test_nothing_is_written_beside_a_check_that_fails(notebook, line, flags):
    notebook.begin(SETUP)

    seen = notebook.run(f"%%mpreg_workflow {flags}\n{line}")

    assert isinstance(seen.error, ValueError | SystemExit)
    assert "out" not in seen.files


@pytest.mark.parametrize(
    "values", ["publish(old), checked(old)", "total(old), export(old, 'a')", "export(old, 'a'), export(old, 'b')"]
)
def test_other_calls_in_one_line_stay_separate_steps(notebook, values):
    notebook.begin(SETUP)

    assert [step.name for step in workflow_of(notebook, f"a, b = {values}").steps] == ["a", "b"]


WRITES = [
    "insert(old)",
    "Path('out').write_text('')",
    "n = Path('out').write_text(str(old))",
    "n = later(publish(old))",
    "both = [publish(old), 1]",
    "n = publish(old) or 1",
    "both = publish(old), later(1)",
    "done = [publish(n) for n in old]",
    "done = [later(n) for n in [publish(old)]]",
    "for n in old: publish(n)",
    "pd.Series(old).to_csv('out')",
    "np.savetxt('out', old)",
    "open('out', 'w').close()",
    "with open('out', 'w') as file: pass",
    "publish(old) | retries(1)",
]


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
@pytest.mark.parametrize("write", WRITES)
@pytest.mark.weekly
def test_each_form_of_write_waits_and_runs_only_if_the_check_passes(notebook, write, flags):
    notebook.begin(SETUP)

    failed = notebook.run(f"%%mpreg_workflow {flags}\nok = only_small(2)\n{write}")
    passed = notebook.run(f"%%mpreg_workflow {flags}\nok = only_small(1)\n{write}")

    assert (repr(failed.error), list(failed.files)) == ("ValueError(2)", [])
    assert (passed.error, list(passed.files)) == (None, ["out"])


@pytest.mark.parametrize(
    "cell",
    [
        "small = [only_small(n) for n in old]\ndone = [publish(n) for n in small]",
        "small = [only_small(n) for n in old]\npublish(small[0])",
        "for n in [2, 3]:\n ok = only_small(n)\n publish(n) | retries(1)",
        "for n in [2, 3]:\n m = later(n)\n np.testing.assert_equal(m, 0)\n publish(n) | retries(1)",
    ],
)
def test_a_write_waits_for_the_checks_of_items(notebook, cell):
    notebook.begin(SETUP)

    seen = notebook.run(f"%%mpreg_workflow\n{cell}")

    assert seen.error is not None
    assert not seen.files


@pytest.mark.parametrize(
    ("line", "is_refused"), [("if not n: sys.exit(1)", True), ("only_small(0 * n)", False), ("print(n)", False)]
)
def test_a_stage_that_cannot_wait_for_a_check_of_its_loop_is_refused(notebook, line, is_refused):
    notebook.begin(SETUP)

    seen = notebook.run(f"%%mpreg_workflow -o run\nfor n in old:\n {line}\n publish(n, str(n)) | retries(1)")

    assert ("check in line 3" in str(seen.error), not seen.files) == (is_refused, is_refused)


@pytest.mark.parametrize(("last", "folders"), [(3, ["d1", "d2"]), (2, ["d1"])])
def test_a_loop_extracts_no_archive_below_a_check_that_fails(notebook, last, folders):
    notebook.begin(SETUP + ARCHIVE)

    notebook.run(f"%%mpreg_workflow\nfor n in old:\n np.testing.assert_(n < {last})\n m = unpack(n)")

    assert sorted(path.name for path in notebook.folder.glob("d?")) == folders


def test_a_failure_with_a_fallback_prevents_no_write(notebook):
    notebook.begin(SETUP)

    seen = notebook.run("%%mpreg_workflow\nsmall = [only_small(n) | on_error('skip') for n in old]\npublish(old)")

    assert (seen.error, list(seen.files)) == (None, ["out"])


@pytest.mark.parametrize("check", ["exit(1)", "quit()", "if old: exit()", "n = checked(old)", "validate_rows(old)"])
@pytest.mark.parametrize("in_notebook", [False, True])
def test_the_write_of_a_text_waits(notebook, check, in_notebook):
    notebook.begin(SETUP)
    names = notebook.shell.user_ns
    names = names if in_notebook else {name: value for name, value in names.items() if name not in ("exit", "quit")}

    workflow = parse_workflow(f"{check}\nlast = publish(old)", names).workflow

    assert before(workflow, "last") == {workflow.steps[0].name}


@pytest.mark.parametrize(
    "text",
    [
        "n = checked(old)\nlast = total(old)",
        "if old: sys.exit()\nlast = total(old)",
        "np.testing.assert_equal(1, 1)\nlast = later(1)",
        "n = total(old)\nlast = publish(old)",
        "n = np.allclose(old, old)\nlast = publish(old)",
        "def check_size(values): return len(values)\nn = check_size(old)\nlast = publish(old)",
        "def f(n):\n try: raise ValueError(n)\n except (KeyError, ValueError): pass\nn = f(1)\nlast = publish(old)",
        "def f(n):\n try: assert n\n except AssertionError: pass\nn = f(1)\nlast = publish(old)",
        "def f(n):\n try: n.raise_for_status()\n except Exception: pass\nn = f(1)\nlast = publish(old)",
        "last = publish(old)\nn = checked(old)",
        "first = export(old, 'a.txt')\nlast = export(old, 'b.txt')",
        "first = fetch('http://localhost/text')\nlast = translate('hello')",
    ],
)
def test_a_look_alike_waits_for_nothing(notebook, text):
    notebook.begin(SETUP)

    assert before(workflow_of(notebook, text), "last") == set()


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_a_new_check_leaves_the_cached_result_of_a_write(notebook, flags):
    notebook.begin(SETUP)
    write = "done = [publish(str(k), f'{k}.txt') for k in range(2)]"
    notebook.run(f"%%mpreg_workflow --cache {flags}\n{write}")

    notebook.run(f"%%mpreg_workflow -o run --cache {flags}\nok = only_small(1)\n{write}")

    steps = notebook.shell.user_ns["run"].record.steps
    assert [steps[f"done[{k}]"].status for k in range(2)] == ["cached", "cached"]


EXITS = [
    "sys.exit()",
    "sys.exit(0)",
    "if rows: sys.exit(3)",
    "if rows: sys.exit('nothing new')",
    "if rows: raise SystemExit((1, 'a'))",
    "sys.exit(n)",
    "stop(0)",
    "finish()",
    "[stop(k) for k in old]",
]


@pytest.mark.parametrize("end", EXITS)
def test_an_exit_leaves_the_code_the_variables_and_the_output_of_python(notebook, end):
    above = "state = 'new'\nrows = load()\nn = total(rows)\nprint(n)"
    below = "rows = rows + [3]\nm = total(old)\nprint('below')\nbad = old[n]\nstate = later('done')\npublish(old)"

    plain, seen = notebook.both_as_workflow(SETUP, f"{above}\n{end}\n{below}")

    assert not seen.differences(plain), seen.said
    assert (seen.error.code, seen.files) == (plain.error.code, {})


@pytest.mark.parametrize("flags", ["--no-assign", "--assign", "--cache"])
@pytest.mark.parametrize("call", ["exit(3)", "quit(3)"])
def test_the_exit_of_ipython_is_that_of_a_script(notebook, call, flags):
    notebook.begin(SETUP)

    stopped = notebook.run(f"%%mpreg_workflow {flags}\nrows = load()\nif later(rows): {call}\npublish(old)")
    passed = notebook.run(f"%%mpreg_workflow {flags}\nrows = load()\nif not rows: {call}\npublish(old)")

    assert (repr(stopped.error), list(stopped.files)) == ("SystemExit(3)", [])
    assert (passed.error, list(passed.files)) == (None, ["out"])


def test_an_exit_in_a_stage_ends_the_cell(notebook):
    cell = "for k in old:\n a = later(k)\n b = stop(a)\n print(b)"

    plain, seen = notebook.both_as_workflow(SETUP, cell)

    assert repr(seen.error) == repr(plain.error) == "SystemExit(1)"


def test_an_error_above_an_exit_fails_the_cell(notebook):
    notebook.begin(SETUP)

    seen = notebook.run("%%mpreg_workflow\nok = checked(old)\nsys.exit(0)")

    assert isinstance(seen.error, Exception)


def test_an_exit_names_a_variable_whose_result_cannot_be_loaded(notebook):
    notebook.begin(SETUP + "class Odd:\n    def __reduce__(self):\n        return int, ('x',)")

    seen = notebook.run("%%mpreg_workflow --assign\nrows = Odd()\nstop(later(0))\nrows = load()")

    assert isinstance(seen.error, SystemExit)
    assert ("rows" in seen.variables) != ("Not assigned: rows" in seen.printed)  # Threads need not load it.


def test_an_exit_whose_code_cannot_be_sent_is_a_failure(notebook):
    notebook.begin(SETUP + "def odd():\n    sys.exit(n for n in old)")

    seen = notebook.run("%%mpreg_workflow\nodd()")

    assert isinstance(seen.error, SystemExit)
    assert seen.error.code


def test_an_exit_does_not_end_a_program_that_runs_a_workflow(notebook):
    notebook.begin(SETUP)

    with pytest.raises(RemoteError, match=r"SystemExit\(0\)") as raised:
        notebook.shell.user_ns["cluster"].run(workflow_of(notebook, "a = stop(0)"))

    assert not isinstance(raised.value, SystemExit)
