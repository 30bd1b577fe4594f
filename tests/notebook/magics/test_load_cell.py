"""`%%mpreg_load` in an IPython shell, and under nbval."""

import json
import random
import subprocess
import sys

import nbformat
import pytest
from IPython.utils.capture import capture_output

from mpreg_lab import LocalCluster
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.errors import InvalidLoadError, LoadTestError, MagicError, MpregError, NotationError, RoutingError
from mpreg_lab.load import each as load_each
from mpreg_lab.load import requests as load_requests
from mpreg_lab.notebook.magics import load_work
from scripts.notebooks import METADATA, execute
from tests.notebook.magics.test_magics import run
from tests.notebook.magics.test_magics import shell as shell
from tests.support.environments import ROOT
from tests.support.waiting import until

SET_UP = """
%mpreg start front=cpu back=gpu
seen, rows, once = [], [{"x": 1}, {"x": 2}, {"x": 3}], (n for n in range(9))
def extract(row): return row["x"]
def predict(x): seen.append(x)
"""
LOAD = "%%mpreg_load --seconds 0.05 --warm-up 0 -o load"
COUNTED = "%%mpreg_load -o load --callers 1 --requests"


@pytest.fixture
def names(shell):
    run(shell, SET_UP)
    return shell.user_ns


def attempt(shell, cell):
    """Return the error and the output of a cell."""
    with capture_output() as output:
        error = shell.run_cell(cell).error_in_exec
    return error, output.stdout


def test_requests_take_the_values_in_turn_and_assign_nothing(shell, names):
    run(shell, "%mpreg config assign on\nrow = 'mine'")

    error, shown = attempt(shell, f'{LOAD} --callers 1 4 --each row=rows\nx = extract(row) @ "cpu"\npredict(x) @ "gpu"')

    assert error is None
    assert list(names["load"].frame()["callers"]) == [1, 4]
    assert sorted(names["seen"]) == sorted(1 + number % 3 for number in range(len(names["load"].requests()) + 1))
    assert (names["row"], "x" in names, len(names["cluster"].runs)) == ("mine", False, 0)
    assert shown == f"{names['load']!r}\n"


def test_plain_python_gets_the_values_too(shell, names):
    attempt(shell, f'{COUNTED} 4 --each row=rows\nif row["x"]:\n    predict(10 * row["x"])')

    assert names["seen"] == [10, 20, 30, 10]
    assert "row" not in names


def test_each_of_many_values_is_used_once_and_the_cell_is_built_once(shell, names, monkeypatch):
    builds, build = [], load_work.build
    monkeypatch.setattr(load_work, "build", lambda read: builds.append(read) or build(read))
    run(shell, "many = [{'x': n} for n in range(300)]")

    attempt(shell, f'{COUNTED} 300 --each row=many\nx = extract(row=row) @ "cpu"\npredict((x, 1)) | retries(1)')

    assert names["seen"] == [(n, 1) for n in range(300)]
    assert (len(builds), len(names["load"].requests())) == (1, 300)


def test_each_takes_data_as_people_have_it(shell, names):
    run(shell, "import itertools, pandas, polars, pyarrow\ndata = {'x': [1, 2], 'y': [0.5, 1.5]}\nx = 'y'")
    run(shell, "table, other, arrow = pandas.DataFrame(data), polars.DataFrame(data), pyarrow.table(data)")
    run(shell, "import dask.dataframe, duckdb\nlazy, sql = dask.dataframe.from_pandas(table, 2), duckdb.from_df(table)")
    rows = [{"x": 1, "y": 0.5}, {"x": 2, "y": 1.5}]
    for options, argument, expected in [
        *[(f"--each row={each}", "row", rows) for each in ("table", "other", "other.lazy()", "arrow", "lazy", "sql")],
        ("""--each "row=table.to_dict('records')" """, "row", rows),
        ("""--each=row='table["x"]'""", "row", [1, 2]),
        ("""--each "row=table['x']" """, "row", [1, 2]),
        ('--each row="[1, 2]"', "row", [1, 2]),
        ("""--each 'row=["a b", "# c"]'""", "row.upper()", ["A B", "# C"]),
        ("--each row=table", 'row["x"] + row["y"]', [1.5, 3.5]),
        ("--each a=[1,2] --each b='[5]'", "(a, b)", [(1, 5), (2, 5)]),
        ("--each row=itertools.count(7)", "row", [7, 8]),
    ]:
        names["seen"].clear()

        error, _ = attempt(shell, f"{COUNTED} 2 {options}\npredict({argument})")

        assert (error, repr(names["seen"])) == (None, repr(expected)), options


@pytest.mark.parametrize(
    ("cell", "expected"),
    [
        ("v = embed(2)\npredict(v)", [2.0]),
        ("v = embed(2)\nw = embed(3)\nn = sum(v)\npredict((n, w))", (2.0, [3.0])),
        ("vs = [embed(n) for n in range(2)]\npredict(vs)", [[0.0], [1.0]]),
        ("vs = []\nfor n in range(2):\n    vs.append(embed(n))\npredict(vs)", [[0.0], [1.0]]),
        ("v = embed(2)\nv.append(1)\npredict(v)", [2.0, 1]),
    ],
)
def test_a_request_does_not_compare_the_variables_of_its_steps(shell, names, monkeypatch, cell, expected):
    run(shell, "weights = [1.0]\ndef embed(x): return [x * weight for weight in weights]")
    compared, changes = [], ChangeCheck.changes
    monkeypatch.setattr(ChangeCheck, "changes", lambda *args: compared.append(1) or changes(*args))

    error, _ = attempt(shell, f"{COUNTED} 20\n{cell}")

    assert (error, names["seen"]) == (None, [expected] * 20)
    assert len(compared) < 20


def test_each_request_follows_the_seed_of_its_cell(shell, names):
    run(shell, "import random\ndef begin(): random.seed(1)\ndef draw(): return random.random()")
    for cell in ("random.seed(1)\nx = draw()\npredict(x)", "begin()\nx = draw()\npredict(x)"):
        names["seen"].clear()

        error, _ = attempt(shell, f"{COUNTED} 5\n{cell}")

        assert (error, names["seen"]) == (None, [random.Random(1).random()] * 5)


def test_values_that_are_left_out_are_named(shell, names, monkeypatch):
    monkeypatch.setattr(load_each, "MOST_VALUES", 3)

    said = [attempt(shell, f"{COUNTED} 1 --each n=range({count})\npredict(n)")[1] for count in (3, 4)]

    assert ["the first 3 values of n" in each for each in said] == [False, True]


def test_a_table_gives_its_rows_whatever_the_variable_is_called(shell, names):
    run(shell, "import pandas\ntable = pandas.DataFrame({'x': [1, 2], 'y': [3, 4]})")
    for each, argument, expected in [
        ("name=table", "name", [{"x": 1, "y": 3}, {"x": 2, "y": 4}]),
        ("column=table", "sum(dict(column).values())", [4, 6]),
        ("row=table.columns", "int(table[row].sum())", [3, 7]),
        ("\"row=table.groupby('x').sum()\"", "row", [{"x": 1, "y": 3}, {"x": 2, "y": 4}]),
        ("\"row=table.set_index(['x', 'y'])\"", "row", [{"x": 1, "y": 3}, {"x": 2, "y": 4}]),
        ("\"row=table.set_index('x', drop=False)\"", "row", [{"x": 1, "y": 3}, {"x": 2, "y": 4}]),
        ("row=table[::-1]", "row", [{"x": 2, "y": 4}, {"x": 1, "y": 3}]),
    ]:
        names["seen"].clear()

        error, _ = attempt(shell, f"{COUNTED} 2 --each {each}\npredict({argument})")

        assert (error, names["seen"]) == (None, expected), each


def test_calls_in_arguments_run_for_each_value_and_see_it(shell, names):
    run(shell, "row = {'x': -1}\ndef current(factor=1): return factor * row['x']\ndef same(x): return x")
    for cell, expected in [
        ("predict(current(row['x']))", [1, 4, 9]),
        ("x = extract(row)\ny = same(current())\npredict((x, y))", [(1, 1), (2, 2), (3, 3)]),
        ("x = extract(row)\npredict((x, current()))", [(1, 1), (2, 2), (3, 3)]),
    ]:
        names["seen"].clear()

        error, _ = attempt(shell, f"{COUNTED} 3 --each row=rows\n{cell}")

        assert (error, names["seen"], names["row"]) == (None, expected, {"x": -1}), cell


@pytest.mark.parametrize("cell", ["predict((a, b))", "if a >= 0:\n    predict((a, b))"])
@pytest.mark.parametrize("building_s", [0, 60])
def test_each_list_starts_again_after_its_own_last_value(shell, names, monkeypatch, cell, building_s):
    monkeypatch.setattr(load_requests, "_BUILDING_S", building_s)

    attempt(shell, f"{COUNTED} 14 --each a=range(4) --each b=range(3)\n{cell}")

    assert names["seen"] == [(n % 4, n % 3) for n in range(14)]


STATE = """
import itertools, json, random, numpy, collections
rng, ids, n, own = numpy.random.default_rng(0), itertools.count(), 0, random.Random(0)
keys, waiting = list(range(9)), collections.deque("abcde")
def draw(): return own.random()
def same(x): return x
seen.clear()
"""


@pytest.mark.parametrize(
    "cell",
    [
        "key = rng.integers(10**9)\npredict(key)",
        "key = next(ids)\npredict(key)",
        "key = f'user-{next(ids)}'\nsent = same(key)\npredict((key, sent))",
        "n += 1\nkey = n\npredict(key)",
        "n = n + 2\npredict(n)",
        "key = own.random()\nif key > 0.5:\n    predict(key)\nelse:\n    predict(-key)",
        "key = rows.pop()['x']\npredict(key)",
        "a = same(1)\nkey = waiting.popleft()\npredict((a, key))",
        "key = keys.pop()\nkey = same(key)\npredict(key)",
        "key = {'id': next(ids), 'body': json.dumps([n])}\npredict(key)",
        "key = keys.pop()\npredict(len(keys))",
        "predict(next(ids))",
        "predict({'id': next(ids), 'draw': draw()})",
        "a = same(1)\npredict((a, next(ids)))",
        "found = [same(x) for x in own.sample(keys, 2)]\npredict(found)",
        "random.seed(1)\nkey = random.random()\npredict(key)",
    ],
)
def test_requests_get_what_three_executions_of_the_cell_get(shell, names, cell):
    run(shell, f"{STATE}\nrows = [dict(x=x) for x in range(3)]\n" + f"{cell}\n" * 3)
    expected = list(names["seen"])
    run(shell, f"{STATE}\nrows = [dict(x=x) for x in range(3)]\nkey = 'mine'")

    error, _ = attempt(shell, f"{COUNTED} 3\n{cell}")

    assert (error, names["seen"]) == (None, expected)
    assert (names["key"], names["n"]) == ("mine", 0)


@pytest.mark.parametrize(
    "cell",
    [
        "key = str(uuid.uuid4())\npredict(key)",
        "key = uuid.uuid4().hex\npredict(key)",
        "key = f'{uuid.uuid4()}'\npredict(key)",
        "body = {'id': uuid.uuid4()}\npredict(body['id'])",
        "body = (next(once, 0), uuid.uuid4().hex)\npredict(body[1])",
        "predict(uuid.uuid4())",
        "key = random.random()\npredict(key)",
        "predict(random.random())",
        "predict(numpy.random.rand())",
    ],
)
def test_each_request_has_its_own_ids_and_draws(shell, names, cell):
    run(shell, "import numpy, random, uuid")

    error, _ = attempt(shell, f"%%mpreg_load --callers 3 --requests 12\n{cell}")

    assert (error, len(set(names["seen"]))) == (None, 12)


def test_state_that_a_step_would_copy_is_refused_unless_nothing_needs_it(shell, names):
    run(shell, f"{STATE}\ndef sample(generator): return generator.random()")
    for cell, name in [("key = sample(rng)", "rng"), ("a = same(1)\nn += a\nkey = n", "n")]:
        error, _ = attempt(shell, f"{COUNTED} 3\n{cell}\npredict(key)")

        assert f"the same copy of {name!r}" in str(error)
    assert names["seen"] == []
    for cell in ("a = same(1)\nn += a", "x = rng.random()"):
        assert attempt(shell, f"{COUNTED} 3\n{cell}")[0] is None


def test_a_counter_inside_a_variable_is_refused_if_a_later_line_uses_it(shell, names):
    run(shell, "class Box: n = 0\nbox, stats, name = Box(), {'n': 0, 'size': 7, 'last': [0]}, 'n'")
    for cell, variable in [
        ("stats['n'] += 1\npredict(stats['n'])", "stats"),
        ("stats[name] = stats[name] + 1\npredict(stats['n'])", "stats"),
        ("stats['last'][0] += 1\npredict(stats)", "stats"),
        ("box.n += 1\npredict(box.n)", "box"),
        ("rows.append(1)\npredict(len(rows))", "rows"),
    ]:
        assert f"the same copy of {variable!r}" in str(attempt(shell, f"{COUNTED} 2\n{cell}")[0]), cell
    for cell in (
        "stats['n'] += 1\npredict(stats['size'])",
        "stats['n'] = 6\nstats['n'] += 1\npredict(stats['n'])",
        "rows.append(1)\npredict(7)",
        "rows.clear()\nrows.append(1)\npredict(6 + len(rows))",
        "stats = {'n': 6}\nstats['n'] += 1\npredict(stats['n'])",
    ):
        assert attempt(shell, f"{COUNTED} 2\n{cell}")[0] is None, cell
    assert names["seen"] == [7] * 10


def test_a_step_may_not_read_a_value_of_its_request_as_a_global(shell, names):
    run(shell, "n = 0\ndef current(): return row\ndef outer(): return current()\ndef number(): return n")
    for line, cell, expected in [
        ("--each row=rows", "x = extract(row)\ny = outer()", "reads 'row' as a global"),
        ("", "n += 1\ny = number()", "reads 'n' as a global"),
    ]:
        assert expected in str(attempt(shell, f"{COUNTED} 2 {line}\n{cell}")[0]), cell


def test_a_seed_in_the_cell_is_named(shell, names):
    _, shown = attempt(shell, f"{COUNTED} 1\nimport random\nrandom.seed(1)\nkey = random.random()\npredict(key)")

    assert "line 3: each request repeats this seed" in shown


def test_an_error_in_the_arguments_names_its_request_and_keeps_what_was_measured(shell, names):
    error, _ = attempt(shell, f"""{COUNTED} 3 --each "row=[{{'x':1}},{{}}]"\npredict(row['x'])""")

    assert "the arguments fail for request 2: KeyError" in str(error)
    assert (names["seen"], len(names["load"].requests()), names["load"].status) == ([1], 1, "failed")


@pytest.mark.parametrize(
    "cell", ["a = look_up(1) | on_error(None)", "a = [look_up(n) | on_error('skip') for n in range(2)]"]
)
def test_a_request_in_which_on_error_replaces_a_call_is_an_error(shell, names, cell):
    run(shell, "def look_up(n):\n    if n: raise ConnectionError('down')")

    error, _ = attempt(shell, f"{COUNTED} 4 --warm-up 0.01 --expect errors<1%\n{cell}")

    assert "has missed errors<1%" in str(error)
    assert names["load"].errors == {"ConnectionError (replaced)": 4}


def test_no_advice_names_an_option_of_workflow_cells(shell, names):
    run(shell, "class Shop:\n    def price(self): return rate\nshop, rate = Shop(), 1")

    _, shown = attempt(shell, f"{COUNTED} 1\nrate = abs(2)\nshop.price()")

    assert "Pass the variable as an argument\n" in shown
    assert "-assign" not in shown


def test_options_are_read_as_people_write_them(shell, names):
    faults = '--faults "at 0s kill back" --faults "at 1 min kill front"'
    # The first request precedes the faults. The others wait for the kill, so the test cannot end before it.
    names["killed"] = lambda: bool(names["seen"] and until(lambda: names["cluster"].faults.log))

    error, _ = attempt(
        shell, f"{LOAD} --callers 1,2, 4 --seconds 200ms {faults} --expect P95 < 60 s\npredict(killed()) | retries(3)"
    )

    assert error is None
    assert list(names["load"].frame()["callers"]) == [1, 2, 4]
    assert [fault.text for fault in names["load"].faults] == ["back killed"]
    assert "front killed at 60 s" in names["load"].finding
    assert "meets P95 < 60 s" in names["load"].finding


def test_a_result_is_exported_and_opened(shell, names, tmp_path):
    attempt(shell, f"{COUNTED} 3\npredict(1)")

    run(shell, f"%mpreg export '{tmp_path}/load.json' load\n%mpreg export '{tmp_path}/load.html' load")
    run(shell, f"%mpreg open '{tmp_path}/load.json' -o baseline")

    assert repr(names["baseline"]) == repr(names["load"])
    assert (tmp_path / "load.html").read_text() == names["load"].to_html()
    assert ".html or .json" in str(attempt(shell, f"%mpreg export '{tmp_path}/load.svg' load")[0])

    edited = {"notes": "x" * 5000} | json.loads((tmp_path / "load.json").read_text())
    (tmp_path / "edited.json").write_text(text := json.dumps(edited, separators=(",", " :  ")), encoding="utf-16")
    (tmp_path / "cut.json").write_text(text[:-10])
    run(shell, f"%mpreg open '{tmp_path}/edited.json' -o edited")
    assert repr(names["edited"]) == repr(names["load"])
    assert "not a load test" in str(attempt(shell, f"%mpreg open '{tmp_path}/cut.json'")[0])


def test_commands_without_a_variable_mean_the_last_load_tests(shell, names, tmp_path):
    run(shell, "%%mpreg --no-assign\nolder = abs(1)")
    attempt(shell, "%%mpreg_load first --callers 1 --requests 3\npredict(1)")
    assert "only one load test" in str(attempt(shell, "%mpreg compare")[0])
    run(shell, f"%mpreg export '{tmp_path}/first.json'")
    attempt(shell, "%%mpreg_load second --callers 1 --requests 4\npredict(1)")

    assert run(shell, "%mpreg compare").frame()[["test", "calls"]].values.tolist() == [["first", 3], ["second", 4]]
    run(shell, f"%mpreg open '{tmp_path}/first.json' -o saved")
    assert list(run(shell, "%mpreg compare").frame()["test"]) == ["second", "first"]
    attempt(shell, "%%mpreg_load third --callers 1 --requests 4\npredict(1)")
    assert list(run(shell, "%mpreg compare saved").frame()["test"]) == ["first", "third"]
    assert "another load test" in str(attempt(shell, "%mpreg compare saved 0")[0])
    run(shell, "%%mpreg --no-assign\nnewer = abs(1)")
    run(shell, f"%mpreg export '{tmp_path}/run.html'")
    assert "newer" in (tmp_path / "run.html").read_text()


def test_a_baseline_is_a_file_or_a_variable(shell, names, tmp_path):
    attempt(shell, f"{COUNTED} 3\npredict(1)")
    run(shell, f"before = load\n%mpreg export '{tmp_path}/load.json'")
    for baseline in ("before", f"'{tmp_path}/load.json'"):
        header = f"%%mpreg_load -o load --baseline {baseline} --expect"

        assert attempt(shell, f"{header} p50<baseline+1000000000%\npredict(1)")[0] is None
        assert names["load"].frame()[["callers", "calls"]].values.tolist() == [[1, 3]]
        assert isinstance(attempt(shell, f"{header} p50 < baseline - 99.9999%\npredict(1)")[0], LoadTestError)


def test_an_iterator_that_is_used_up_ends_the_test(shell, names):
    error, shown = attempt(shell, f"{COUNTED} 20\npredict(next(once))")

    assert (error, names["seen"]) == (None, list(range(9)))
    assert "The data has ended" in shown


def test_a_missed_limit_raises_after_the_result_is_shown_and_assigned(shell, names):
    error, shown = attempt(shell, f'{LOAD} --callers 1 --expect "errors<1%" "p50<1ns"\npredict(1)')

    assert isinstance(error, LoadTestError)
    assert error.load is names["load"]
    assert shown.index("✕ p50<1ns") < shown.index("has missed p50<1ns")


def test_stop_assigns_what_was_measured(shell, names):
    run(
        shell,
        "import signal\ndef stop():\n    seen.append(1)\n    if len(seen) == 5: signal.raise_signal(signal.SIGINT)",
    )

    error, shown = attempt(shell, f"{LOAD} --callers 1 --seconds 600\nstop()")

    assert isinstance(error, KeyboardInterrupt)
    assert len(names["load"].requests()) >= 3
    assert shown.count("The test was stopped") == 1


def test_a_connected_cluster_gets_the_functions_of_the_notebook(shell):
    with LocalCluster(2, name="theirs") as theirs:
        run(shell, f"%mpreg connect {theirs.url}\ndef double(x): return 2 * x")

        for cell in ("double(1)", "a = double(1)\nb = double(a)"):
            assert attempt(shell, f"{LOAD} --callers 2\n{cell}")[0] is None
            load = shell.user_ns["load"]
            assert (load.errors, load.faults) == ({}, ())
            assert {step.node for step in load.slowest.record.steps.values()} <= set(theirs.nodes)
        error, _ = attempt(shell, f'{LOAD} --faults "at 1 kill node-2"\ndouble(1)')

        assert isinstance(error, MpregError)
        assert not theirs.faults.log


def test_a_bad_cell_is_refused_before_any_load(shell, names):
    for options, cell, kind, named in [
        ("", "", MagicError, "no steps"),
        ("", "x = 1", MagicError, "no steps"),
        (
            "",
            "predict(1)\nfor x in once:\n    predict(x)",
            MagicError,
            "cannot be repeated on the cluster, because line 3",
        ),
        ("", "predict(missing)", NotationError, "missing"),
        ("", 'predict(1) @ "tpu"', RoutingError, "tpu"),
        ("--callers 0", "predict(1)", InvalidLoadError, "callers must be"),
        ("--callers 1.5", "predict(1)", MagicError, "not a whole number"),
        ("--callers 1 --rate 1", "predict(1)", InvalidLoadError, "not both"),
        ("--users 5", "predict(1)", MagicError, "Did you mean --callers?"),
        ("--duration=5s", "predict(1)", MagicError, "Did you mean --seconds?"),
        ("--rate auto 5", "predict(1)", MagicError, "either auto or numbers"),
        ('--rate auto --faults "kill back"', "predict(1)", InvalidLoadError, "same cluster for each probe"),
        ("""--each 'row="rows.csv"' """, "predict(row)", InvalidLoadError, "read the file into a table"),
        ("--each row=data/rows.csv", "predict(row)", MagicError, "read the file into a table"),
        ("--baseline none.json --expect p50<baseline", "predict(1)", InvalidLoadError, "none.json cannot be read"),
        ("--expect p95", "predict(1)", InvalidLoadError, "not a limit"),
        ("--each row=rows[0]['x']", "predict(row)", MagicError, "Quote the whole word"),
        ('--each=row=rows[0]["x"]', "predict(row)", MagicError, "Quote the whole word"),
        ("--each row", "predict(row)", MagicError, "such as row=rows"),
        ("--each row=[]", "predict(row)", InvalidLoadError, "has none"),
        ("--each row=3", "predict(row)", InvalidLoadError, "cannot be listed"),
        ("--each row=rows", "predict(1)", MagicError, "does not use"),
        ('--faults "at 1 kil back"', "predict(1)", MagicError, "Did you mean 'kill'"),
    ]:
        error, _ = attempt(shell, f"{LOAD} {options}\n{cell}")

        assert isinstance(error, kind), (options, cell, error)
        assert named in str(error)
        assert (names["seen"], names.get("load")) == ([], None), (options, cell)


@pytest.mark.slow
def test_the_saved_view_needs_no_kernel_and_passes_bare_nbval(tmp_path):
    sources = [
        "%load_ext mpreg_lab\nfrom mpreg_lab import load_test\ncluster = %mpreg start 1",
        f"{LOAD} --callers 1 2\necho(1)",
        f"{LOAD} --callers 1 --plain\necho(1)",
        "load_test(cluster, 'echo', args=(1,), rate=20, seconds=0.1, warm_up=0)",
        "load",
        "load.compare(load)",
    ]
    cells = list(map(nbformat.v4.new_code_cell, sources))
    saved = execute(nbformat.v4.new_notebook(cells=cells, metadata=METADATA), tmp_path)
    nbformat.write(saved, tmp_path / "load.ipynb")

    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-p", "tests.support.kernel_ports", "--nbval"]
    done = subprocess.run([*command, tmp_path / "load.ipynb"], cwd=ROOT, capture_output=True, text=True)

    assert done.returncode == 0, done.stdout[-5000:]
    pages = [[each.data["text/html"] for each in cell.outputs if "text/html" in each.data] for cell in saved.cells]
    assert list(map(len, pages[1:])) == [1, 0, 1, 1, 1]
    assert pages[1][0].count("<img") == 3
