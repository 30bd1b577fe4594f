"""A line that needs the notebook takes only itself there, and one run shows all lines of its cell."""

import os
import random

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab import Run
from mpreg_lab.cluster.local import running_clusters
from mpreg_lab.errors import MagicError, NotationError
from mpreg_lab.notebook.output.cell_findings import cannot_be_sent
from mpreg_lab.view.summaries.cell_lines import by_lines
from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run

shell = test_magics.shell

NOTEBOOK = """
import operator, os, random, sqlite3, threading, time, types
import numpy as np, pandas as pd
class Store:
    def __init__(self):
        self.db, self.lock, self.saved, self.options = db, threading.Lock(), [], {"mode": "r"}
    def load(self):
        return [3, 1, 2]
    def save(self, value):
        self.saved.append(value)
        return len(self.saved)
db = sqlite3.connect(":memory:")
store, calls, factor = Store(), [], 1
def version(_): return db.execute("pragma user_version").fetchone()[0]
def square(n): return n * n
def scaled(rows): return [factor * n for n in rows]
def noted(n):
    calls.append(n)
    return n
def place(_): return os.getpid()
"""


ASK_FOR_STEPS = "%mpreg config retries 1"
"""Without it, a cluster of processes only works ahead for a cell that needs the notebook."""


@pytest.fixture
def notebook(request, shell):
    run(shell, f"%mpreg start {getattr(request, 'param', '2')}\n{NOTEBOOK}")
    yield shell
    run(shell, "db.close()")
    shell.reset(new_session=False)  # Its namespace stays the main module of later tests.


def execute(shell, text, flags="--assign"):
    with capture_output() as shown:
        result = shell.run_cell(f"%%mpreg_workflow -o run {flags}\n{text}", store_history=True)
    result.raise_error()
    return shown


def lines_of(shell):
    """Return the first line of each box of the graph, in the notebook and on nodes."""
    record = by_lines(shell.user_ns["run"].record)
    found = {True: set(), False: set()}
    for name, step in record.steps.items():
        found[step.node == "notebook"].add(int(record.cell.of(name).place.split()[1].strip(",").split("–")[0]))  # noqa: RUF001
    return sorted(found[True]), sorted(found[False])


CELLS = [
    ("rows = store.load()\nsquares = [square(n) for n in rows]\nstore.save(squares)", [3]),
    ("squares = [square(n) for n in range(3)]\nstore.save(squares)\nprint('saved')", [2]),
    ("out = []\nfor n in range(3):\n    out.append(square(n))\nstore.save((out, n))", [3]),
    ("rows = store.load()\nrows.sort()\ntop = square(rows[-1])\nrows.append(top)\nstore.save(rows)", [4]),
    ("a = sorted([square(2)])\nb = a\nstore.save(a is b)", [2]),
    ("factor = len(store.load())\nrows = scaled([1, 2])\nstore.save(rows)", [3]),
    ("def twice(n):\n    return 2 * n\nrows = store.load()\nn = twice(rows[0])\nstore.save(twice(n))", [5]),
    ("random.seed(len(store.load()))\nx = square(random.random())\nstore.save((x, random.random()))", None),
    (
        "(n,) = db.execute('select 4').fetchone()\nm = square(n)\nstore.save(db.execute('select ?', [m]).fetchall())",
        [3],
    ),
    ("x = square(2)\nstore.save(x)\ny = square(x)\nz = square(y)\nstore.save(z)", [2, 4, 5]),
    ("x = square(2); store.save(x)\ny = square(x)\nstore.save(y)", [3]),
    # These lines go with the one that needs the notebook.
    ("x = square(3)\nitems = (n + x for n in range(3))\nstore.save(list(items))", [2]),
    ("x = square(3)\nys = [noted(n) for n in range(x)]\nstore.save(list(calls))", [2]),
    ("x = square(3)\ny = version(x)\nstore.save(y)", [2]),
    ("options = store.options\noptions['mode'] = str(square(2))\nstore.save(dict(store.options))", []),
    ("lock = operator.attrgetter('lock')(store)\nfree = not lock.locked()\nx = square(2)\nstore.save((free, x))", [4]),
    (
        "x = square(2)\nup = np.frompyfunc(abs, 1, 1)\ny = square(up(x))\nstore.save(y)",
        {"--no-assign": [2], "--assign": [2, 4]},
    ),
]


@pytest.mark.parametrize("flags", ["--assign", "--no-assign"])
@pytest.mark.parametrize(("text", "on_nodes"), CELLS)
def test_a_cell_does_what_python_does_and_its_other_lines_are_steps(notebook, text, on_nodes, flags):
    plain = {}
    with capture_output() as expected:
        exec(f"{NOTEBOOK}\n{text}\ndb.close()", plain)
    before = {*notebook.user_ns}

    shown = execute(notebook, text, flags)

    names = notebook.user_ns
    assert names["store"].saved == plain["store"].saved
    assert expected.stdout in shown.stdout
    on_nodes = on_nodes[flags] if isinstance(on_nodes, dict) else on_nodes
    assert on_nodes is None or lines_of(notebook)[1] == on_nodes
    assert by_lines(names["run"].record).status == "done"
    new = {name for name in names.keys() - before - {"run"} if not name.startswith("_")}
    assert new == (plain.keys() - before - {"__builtins__"} if flags == "--assign" else set())


@pytest.mark.parametrize("notebook", ["2 --processes"], indirect=True)
def test_one_run_has_all_lines_with_their_arrows_times_and_values(notebook):
    run(notebook, "rows = 'of the notebook'")

    shown = execute(
        notebook, "rows = store.load()\nn = rows.count(1)\npid = place(n)\nk = store.save(pid)\nk + 1", "--no-assign"
    )

    ran = notebook.user_ns["run"]
    steps = by_lines(ran.record).steps
    assert "so the notebook runs the cell in order" in shown.stdout
    assert notebook.last_execution_result.result == 2
    assert {name: step.plan.needs for name, step in steps.items() if name != "k"} == {
        "rows": (),
        "n": ("rows",),
        "pid": ("n",),
        "k + 1": ("k",),
    }
    assert "pid" in steps["k"].plan.needs
    assert 0 <= steps["rows"].started_s <= steps["rows"].ended_s <= steps["pid"].ended_s <= steps["k"].started_s
    assert (ran["rows"], ran["n"], ran["k"]) == ([3, 1, 2], 1, 1)
    assert ran["pid"] != os.getpid()
    assert ran.frame().node.eq("notebook").tolist() == [True, True, False, True, True]
    assert list(Run.from_json(ran.to_json()).record.steps) == list(steps)
    assert "store.save(pid)" in ran.to_html()
    assert run(notebook, "rows") == "of the notebook"
    execute(notebook, "later = square(k + n)", "--no-assign")
    assert run(notebook, "run['later']") == 4
    assert ran.rerun(from_step="k")["k"] == 2
    assert run(notebook, "rows, 'k' in dir()") == ("of the notebook", False)


STATE = """
import functools, sys, uuid
from unittest import mock
def code_of(n, codes={}): return codes.setdefault(n, len(codes))
@functools.cache
def pseudonym(n): return uuid.uuid4().hex
def bucket(n): return hash(str(n))
def by_name(n): return globals()["square"](n)
class Codes:
    def __init__(self): self.seen = {}
    def __call__(self, n): return self.seen.setdefault(n, len(self.seen))
class Chain:
    shops = {f"shop {n}" for n in range(12)}
    def names(self): return list(self.shops)
codes, chain, stages = Codes(), Chain(), [lambda rows: rows.sort()]
shared = sqlite3.connect("file:rates?mode=memory&cache=shared", uri=True)
shared.execute("create table rates as select 2")
def rate():
    connection = sqlite3.connect("file:rates?mode=memory&cache=shared", uri=True)
    found = connection.execute("select * from rates").fetchone()[0]
    connection.close()
    return found
def padded(rows, extra=[0]): return rows + extra
import collections, mimetypes
class Tickets:
    last = 0
    @property
    def next(self):
        self.last += 1
        return self.last
class Guest:
    everyone = []
    def __init__(self, n):
        self.everyone.append(n)
tickets, counts, sample = Tickets(), collections.defaultdict(int), pd.DataFrame({"tags": [["a"], ["b"]]})
positions = {id(each): n for n, each in enumerate(sample.tags)}
def tag(tags):
    tags.append("new")
    return len(tags)
def call(rows, name): getattr(rows, name)()
def log_in(user): os.environ["SHOP_USER"] = user
def widen(): pd.options.display.max_colwidth = 77
def number():
    import ticket_office
    return ticket_office.take()
def register_guest(n): return n
register_guest(0)
def words(n):
    found = []
    found.append(os.getpid())
    return found
def with_place(table):
    table = table.copy()
    table.loc[:, "id"] = os.getpid()
    return table
"""
TICKET_OFFICE = """
last, seats = 0, {}
def take():
    global last
    last += 1
    return last
def seat(guest): return seats.setdefault(guest, len(seats))
"""
WITH_STATE = {
    "x = [code_of(n) for n in rows]": "x == [0, 1, 2] and code_of(9) == 3",
    "def own(n, seen=[]):\n    seen.append(n)\n    return len(seen)\nx = [own(n) for n in rows]": "x == [1, 2, 3]",
    "x = [pseudonym(n) for n in rows]": "x == [pseudonym(n) for n in rows]",
    "x = [ticket_office.take() for _ in rows]": "x == [1, 2, 3] and ticket_office.last == 3",
    "x = [ticket_office.seat(n) for n in rows]": "x == [0, 1, 2] and len(ticket_office.seats) == 3",
    "x = [bucket(n) for n in rows]": "x == [bucket(n) for n in rows]",
    "x = pd.Series(rows).astype(str).map(hash).tolist()": "x == [bucket(n) for n in rows]",
    "x = by_name(rows[0])": "x == 9",
    "x = pd.Series(rows).map(codes).tolist()": "len(codes.seen) == 3",
    "x = functools.reduce(lambda value, stage: stage(value), stages, rows)": "rows == [1, 2, 3]",
    "x = chain.names()": "x == list(chain.shops)",
    "x = rate()": "x == 2",
    "x = [number() for _ in rows]": "x == [4, 5, 6]",
    "x = [tickets.next for _ in rows]": "x == [1, 2, 3] and tickets.last == 3",
    "x = list(map(Guest, rows))": "Guest.everyone == [3, 1, 2]",
    "x = pd.Series(rows).map(counts).sum()": "len(counts) == 3",
    "x = sample.tags.map(id).map(positions).tolist()": "x == [0, 1]",
    "x = sample.tags.apply(tag).sum()": "sample.tags[0] == ['a', 'new']",
    "x = call(rows, 'sort')": "rows == [1, 2, 3]",
    "x = log_in('teacher')": "os.environ.pop('SHOP_USER', '') == 'teacher'",
    "x = widen()": "(pd.options.display.max_colwidth, pd.reset_option('display.max_colwidth'))[0] == 77",
}
AS_STEPS = {
    "x = pd.Series(rows).apply(words).sum()": "os.getpid() not in x",
    "x = pd.DataFrame({'n': rows}).pipe(with_place).id.tolist()": "os.getpid() not in x",
    "x = padded(rows), place(0)": "x[0] == [3, 1, 2, 0] and x[1] != os.getpid()",
}


@pytest.mark.parametrize("asks_for_steps", [False, True])
@pytest.mark.parametrize("notebook", ["2 --processes"], indirect=True)
def test_a_line_that_uses_a_state_of_the_process_stays_in_the_notebook(notebook, tmp_path, monkeypatch, asks_for_steps):
    run(notebook, ASK_FOR_STEPS * asks_for_steps)
    (tmp_path / "ticket_office.py").write_text(TICKET_OFFICE)
    monkeypatch.syspath_prepend(tmp_path)
    notebook.run_cell(f"import ticket_office\n{STATE}", store_history=True).raise_error()
    wrong = []

    for text, expected in (WITH_STATE | AS_STEPS if asks_for_steps else WITH_STATE).items():
        execute(notebook, f"rows = store.load()\n{text}\nstore.save(x)")
        wrong += [] if notebook.ev(expected) else [text]

    # This comes late, because it also keeps pandas in the notebook if other tests have imported `http.server`.
    notebook.run_cell("mimetypes.add_type('text/x-sales', '.sales')", store_history=True).raise_error()
    execute(notebook, "rows = store.load()\nx = mimetypes.guess_type('may.sales')[0]\nstore.save(x)")
    assert notebook.ev("x") == "text/x-sales"

    run(notebook, "patch = mock.patch('os.getlogin', return_value='teacher')\npatch.start()")
    try:
        execute(notebook, "user = os.getlogin()\nstore.save(user)")
    finally:
        run(notebook, "patch.stop()")
    assert notebook.ev("user") == "teacher"
    run(notebook, "shared.close()\ndel sys.modules['ticket_office']")
    assert wrong == []


@pytest.mark.parametrize("notebook", ["1 --processes"], indirect=True)
def test_the_lines_above_a_write_know_what_an_earlier_cell_has_registered(notebook):
    notebook.run_cell("import csv\ncsv.register_dialect('bars', delimiter='|')", store_history=True)
    run(notebook, "def fields(text): return next(csv.reader([text], 'bars'))")
    try:
        execute(notebook, "found = fields('a|b')\nstore.save(found)")
    finally:
        run(notebook, "csv.unregister_dialect('bars')\nIn.pop()")

    assert run(notebook, "store.saved") == [["a", "b"]]


@pytest.mark.parametrize(
    "call", ["sales.drop_duplicate()", "sales.n.uniq()", "np.linalg.nrom(sales)", "[np.sqr(n) for n in sales.n]"]
)
def test_a_misspelt_method_above_a_write_gets_the_error_of_python(notebook, call):
    with pytest.raises(AttributeError, match="has no attribute"):
        execute(notebook, f"sales = pd.DataFrame({{'n': store.load()}})\nx = {call}\nstore.save(x)")


def test_lines_above_the_steps_are_in_the_graph(notebook):
    execute(notebook, "import math\nrows = store.load()\nx = square(rows[0]) | retries(1)")

    assert lines_of(notebook) == ([3], [4])


@pytest.mark.parametrize("flags", ["--assign", "--no-assign"])
@pytest.mark.parametrize("notebook", ["a b=gpu"], indirect=True)
def test_a_placed_step_can_stand_between_lines_that_need_the_notebook(notebook, flags):
    text = "rows = pd.read_sql('select 3 as n', db)\nreport = square(rows) @ 'gpu'\nreport.to_sql('report', db)"

    execute(notebook, text, flags)

    assert run(notebook, "run.frame().node.tolist()") == ["notebook", "b", "notebook"]
    assert run(notebook, "db.execute('select n from report').fetchall()") == [(9,)]


@pytest.mark.parametrize("flags", ["--assign", "--no-assign", "--cache", "--threads"])
def test_options_can_stand_on_both_sides_of_a_line_that_needs_the_notebook(notebook, flags):
    text = "x = square(2) | retries(1)\nstore.save(x)\ny = square(x) | retries(1)\nstore.save(y)"

    execute(notebook, text, flags)

    assert run(notebook, "store.saved, run['y']") == ([4, 16], 16)
    assert lines_of(notebook) == ([3, 5], [2, 4])


def test_a_line_with_options_that_needs_the_notebook_is_refused_before_anything_runs(notebook):
    with pytest.raises(NotationError, match="has options"):
        execute(notebook, "store.save(0)\nx = square(2) | retries(1); store.save(x)")

    assert run(notebook, "store.saved") == []


FAILING = """
def inverse(n):
    with open("calls.txt", "a") as file:
        file.write(str(n))
    return 6 // (n - len(os.listdir()))
"""


@pytest.mark.parametrize("flags", ["--assign", "--no-assign"])
def test_a_rerun_reuses_the_finished_steps_and_runs_the_rest_once(notebook, flags, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run(notebook, FAILING)
    text = "store.save('above')\nx = [inverse(n) | limit(1) for n in (3, 1, 4)]\nstore.save(x)"

    with pytest.raises(ZeroDivisionError):
        execute(notebook, text, flags)
    assert run(notebook, "store.saved, run.frame().status.tolist()[:3]") == (["above"], ["done", "failed", "skipped"])
    (tmp_path / "a").touch()
    notebook.run_cell("%mpreg rerun --from-failed -o run").raise_error()

    assert run(notebook, "store.saved") == ["above", [3, -6, 2]]
    assert sorted((tmp_path / "calls.txt").read_text()) == list("1134")
    assert run(notebook, "run.frame('x').result.tolist()") == [3, -6, 2]


def test_a_rerun_of_steps_saves_the_cells_value_and_keeps_a_newer_variable(notebook):
    run(notebook, "def first(): return 1 // factor\nfactor = 0")
    with pytest.raises(ZeroDivisionError):
        execute(notebook, "x = first() | retries(1)\nstore.save(x)")
    notebook.run_cell("factor, x = 1, 'newer'", store_history=True)

    notebook.run_cell("%mpreg rerun --from-failed").raise_error()

    assert run(notebook, "store.saved, x") == ([1], "newer")


@pytest.mark.parametrize(("repair", "saved"), [("def step(n): return 7", [0, 7]), ("rows[0] = 2", [2, 3])])
def test_a_rerun_of_steps_changes_a_variable_from_above_and_sees_a_repaired_input(notebook, repair, saved):
    run(notebook, "def step(n): return 6 // n")
    with pytest.raises(ZeroDivisionError):
        execute(notebook, "rows = [store.save(0) - 1]\nrows = [*rows, step(rows[0])] | retries(1)\nstore.save(rows)")
    notebook.run_cell(repair, store_history=True)

    notebook.run_cell("%mpreg rerun --from-failed").raise_error()

    assert run(notebook, "store.saved") == [0, saved]


def test_the_steps_of_a_cell_that_needs_the_notebook_can_be_exported(notebook):
    execute(notebook, "x = square(2)\nstore.save(x)")

    assert [step.name for step in notebook.user_ns["run"].workflow.steps] == ["x"]
    assert "square" in notebook.user_ns["run"].to_python()


def test_the_value_of_on_error_reaches_the_lines_below_and_the_run(notebook):
    execute(notebook, "x = square(None) | on_error(0)\nstore.save(x)")

    assert run(notebook, "store.saved, run['x'], run.status") == ([0], 0, "done")


def test_an_error_below_the_steps_is_raised_and_drawn(notebook):
    with pytest.raises(ZeroDivisionError):
        execute(notebook, "x = square(0)\nstore.save(1 / x)\nstore.save(2)")

    assert run(notebook, "x, store.saved, run.frame().status.tolist()") == (0, [], ["done", "failed", "skipped"])
    assert by_lines(notebook.user_ns["run"].record).status == "failed"


@pytest.mark.parametrize("notebook", ["2 --processes"], indirect=True)
def test_a_slow_loop_that_would_be_one_step_is_parallel_beside_a_line_with_options(notebook):
    run(notebook, "def slow(n):\n    time.sleep(0.1)\n    return os.getpid()")
    loop = "for n in range(k * k):\n    try:\n        pids.add(slow(n))\n    except ValueError:\n        pass"

    execute(notebook, f"k = square(2) | retries(1)\npids = set()\n{loop}")

    assert len(run(notebook, "pids")) > 1


UNFORESEEN = """
import pathlib, re
def boxed(n): return types.SimpleNamespace(n=n, lock=vars(threading)["Lock"]())
def written(n, mode="w"):
    with open("out.txt", mode) as file:
        file.write(str(n))
    return boxed(n)
def logged(n):
    with open("out.txt", "a") as file:
        file.write(str(n))
    return boxed(n)
up, total, log = abs, 1, [0]
pathlib.Path("out.txt").write_text("")
random.seed(1)
"""
STAYING = [
    "if square(2):\n    up = vars(re)['finditer']('a', 'aa')\nstore.save(len(list(up)))",
    "for n in range(3):\n    total += square(n)\n    log.append(n)\n    up = vars(re)['finditer']('a', 'a' * n)\n"
    "total *= 2\nstore.save((total, log[:], len(list(up))))",
    "if square(2):\n    up = vars(re)['finditer']('a', 'aa')\nn = square(len(list(up)))\nstore.save(n)",
    "a = square(random.random())\nb = boxed(random.random())\nc = square(random.random())\n"
    "store.save((a, b.n, c, random.random()))",
    "for n in [1]:\n    a, up = square(random.random()), vars(re)['finditer']('a', 'a')\n"
    "store.save((a, next(up)[0], random.random()))",
    "n = square(2)\nb = boxed(n)\nn = square(3)\nstore.save((b.n, n))",
    "n = square(2)\nk = 1\nb = boxed(n + k)\nk = 2\nm = square(k)\nstore.save((b.n, k, m))",
    "n = square(2)\nb = boxed(n + total)\ntotal = 5\nstore.save((b.n, total))",
    "n = square(2)\nb = written(n)\nstore.save((b.n, pathlib.Path('out.txt').read_text()))",
    "n = square(2)\nb = logged(n)\nstore.save((b.n, pathlib.Path('out.txt').read_text()))",
    "n = square(2)\nb = written(n, 'a')\nstore.save((b.n, pathlib.Path('out.txt').read_text()))",
    "out = []\nfor n in range(3):\n    out.append(boxed(n))\nstore.save([each.n for each in out])",
    "b = boxed(1)\nc = boxed(square(b.n + 1))\nstore.save(c.n)",
]


@pytest.mark.parametrize("flags", ["--assign", "--no-assign"])
@pytest.mark.parametrize("notebook", ["1 --processes"], indirect=True)
def test_the_notebook_makes_a_value_that_it_needs_and_that_has_stayed_on_its_node(
    notebook, flags, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    found, expected = {}, {}
    for text in STAYING:
        plain = {}
        exec(f"{NOTEBOOK}\n{UNFORESEEN}\n{text}\ndb.close()", plain)
        expected[text] = plain["store"].saved
        run(notebook, f"{ASK_FOR_STEPS}{UNFORESEEN}\nstore.saved = []")

        execute(notebook, text, flags)

        found[text] = notebook.user_ns["store"].saved
    random.seed()
    assert found == expected


@pytest.mark.parametrize("notebook", ["1 --processes"], indirect=True)
def test_only_a_value_that_is_needed_makes_its_line_run_again(notebook):
    run(notebook, f"{ASK_FOR_STEPS}\nimport re")
    line = "it, m = vars(re)['finditer']('a', 'aa'), square(n)"

    in_loop = execute(notebook, f"for n in range(2):\n    {line}\nstore.save(m)")
    assigned = execute(notebook, f"pid = place(0)\n{line}\nstore.save(m)")

    assert "once more" not in in_loop.stdout
    assert "line 3 must run once more" in assigned.stdout
    assert run(notebook, "store.saved, len(list(it)), pid != os.getpid()") == ([1, 1], 2, True)


UNLOADABLE = """
def load_away_from(pid):
    if os.getpid() == pid:
        raise RuntimeError("not in the notebook")
    return Remote(pid)
class Remote:
    def __init__(self, pid): self.pid = pid
    def __reduce__(self): return load_away_from, (self.pid,)
def remote(pid): return Remote(pid)
home, up = os.getpid(), abs
"""


@pytest.mark.parametrize("notebook", ["1 --processes"], indirect=True)
def test_a_result_that_cannot_be_loaded_is_made_again_or_stops_the_cell(notebook):
    run(notebook, ASK_FOR_STEPS + UNLOADABLE)

    with pytest.raises(MagicError, match="not run line 3, because 'up'"):
        execute(notebook, "up = remote(home) | retries(1)\nstore.save(up.pid)")
    assert run(notebook, "store.saved") == []

    shown = execute(notebook, "up = remote(home)\nstore.save(up.pid)")
    assert "line 2 must run once more" in shown.stdout
    assert run(notebook, "store.saved") == [os.getpid()]


def test_a_rerun_of_only_the_steps_says_that_it_leaves_out_the_lines_below(notebook):
    execute(notebook, "x = square(2)\nstore.save(x)")

    with pytest.warns(UserWarning, match="does not repeat line 3"):
        notebook.user_ns["cluster"].runs[-1].rerun()
    assert notebook.user_ns["run"].rerun()["x"] == 4
    assert run(notebook, "store.saved") == [4, 4]


def test_after_a_value_could_not_be_sent_the_last_run_has_all_lines(notebook):
    text = "a = [square(n) for n in range(3)]\nup = np.frompyfunc(abs, 1, 1)\nc = up(-a[2])\nb = square(c)\nb"

    shown = execute(notebook, text)

    ran = notebook.user_ns["run"]
    assert lines_of(notebook) == ([3, 4, 6], [2, 5])
    assert (ran["a"], ran["b"], ran.frame().status.unique().tolist()) == ([0, 1, 4], 16, ["done"])
    assert "[2]" in ran.to_dot()
    assert "square" in ran.to_html()
    assert shown.stdout.count("Timeline") == 1


@pytest.mark.parametrize("flags", ["--detach", "--dry-run"])
def test_a_cell_that_does_not_wait_for_its_run_is_not_divided(notebook, flags):
    with capture_output():
        notebook.run_cell(f"%%mpreg_workflow {flags}\nx = square(2)\nstore.save(x)")

    assert run(notebook, "store.saved") == ([4] if flags == "--detach" else [])
    assert not running_clusters()[0].runs


def test_the_error_of_a_placed_step_that_needs_a_connection_shows_per_node(notebook):
    with pytest.raises(NotationError) as caught:
        execute(notebook, "import math\nrows = pd.read_sql('select 1', db) @ 'cpu'")

    assert "@mpreg_lab.per_node" in "\n".join(caught.value._render_traceback_())


def test_finding_that_a_value_cannot_be_sent_does_not_search_its_parts():
    attempts = []

    class Refusing:
        def __reduce_ex__(self, _):
            attempts.append(1)
            raise TypeError

    nested = Refusing()
    for _ in range(10):
        nested = [nested]

    assert cannot_be_sent(nested)
    assert len(attempts) <= 4


SALES = """
import datetime, re, uuid
from sklearn.linear_model import Ridge
sales = pd.DataFrame({"amount": [3.0, None, 9.0]})
same, history, model = sales, [], Ridge()
def new_id(): return uuid.uuid4().hex
def slug(title): return title.lower()
def published(table): table.to_csv("published.csv")
"""


@pytest.mark.parametrize("flags", ["--assign", "--no-assign"])
@pytest.mark.parametrize("notebook", ["1 --processes"], indirect=True)
def test_the_changes_above_a_write_reach_the_notebook_and_slow_calls_stay_steps(notebook, flags):
    run(notebook, ASK_FOR_STEPS)
    notebook.run_cell(SALES, store_history=True).raise_error()
    text = (
        "sales['amount'] = sales.amount.fillna(100)\nmodel.fit([[1], [2]], [1, 2])\n"
        "sales['pid'] = [place(n) for n in sales.amount]\nhistory.append(square(2))\nlast = place(0)\n"
        "total = sales.amount.sum()\nstore.save(total)"
    )

    shown = execute(notebook, text, flags)

    names = notebook.user_ns
    assert lines_of(notebook) == ([2, 3, 7, 8], [4, 5, 6])
    assert (names["sales"].amount.sum(), names["history"], hasattr(names["model"], "coef_")) == (112, [4], True)
    assert names["same"] is names["sales"]
    assert os.getpid() not in [*names["sales"].pid, names["run"]["last"]]
    assert names["run"]["total"] == 112
    assert "keeps its old" not in shown.stdout


@pytest.mark.parametrize("flags", ["--assign", "--no-assign"])
@pytest.mark.parametrize("name", ["groups", "_groups"])
def test_an_earlier_groupby_has_the_change_above_a_write_whatever_its_name_is(notebook, flags, name):
    run(notebook, f"{SALES}\n{name} = sales.groupby(lambda row: 0)")

    execute(notebook, "sales['amount'] = [square(n) for n in range(len(sales))]\nstore.save(1)", flags)

    names = notebook.user_ns
    assert names[name].amount.sum()[0] == names["sales"].amount.sum() == 5


@pytest.mark.parametrize("name", ["_", "_3", "__"])
def test_an_output_that_ipython_keeps_does_not_hold_a_slow_call_in_the_notebook(notebook, name):
    run(notebook, SALES)
    notebook.user_ns[name] = notebook.user_ns["sales"].groupby(lambda row: 0)

    execute(notebook, "sales['amount'] = [square(n) for n in range(len(sales))]\nstore.save(1)", "")

    assert lines_of(notebook) == ([3], [2])


@pytest.mark.parametrize("flags", ["--assign", "--no-assign"])
def test_the_run_has_what_the_lines_below_the_steps_change_in_place(notebook, flags):
    run(notebook, "scores = {}")

    execute(
        notebook, "rows = scaled([2, 1])\nscores['a'] = square(3)\nscores['b'] = 0\nrows.sort()\nstore.save(1)", flags
    )

    assert run(notebook, "run['scores'], run['rows'], scores") == ({"a": 9, "b": 0}, [1, 2], {"a": 9, "b": 0})


@pytest.mark.weekly
def test_ids_dates_and_draws_above_a_write_are_new_with_the_cache(notebook):
    notebook.run_cell(SALES, store_history=True).raise_error()
    made = [
        "uuid.uuid4()",
        "new_id()",
        "np.random.default_rng().random()",
        "np.random.rand()",
        "datetime.datetime.now()",
    ]

    for value in made:
        for _ in range(2):
            execute(notebook, f"a = square(2)\nnew = {value}\nb = square(3)\nstore.save(new)", "--cache")
        first, second = notebook.user_ns["store"].saved[-2:]
        assert first != second, value
    notebook.run_cell("def timed(n): return n, datetime.datetime.now() - datetime.datetime.now()", store_history=True)
    for _ in range(2):
        execute(notebook, "b = timed(3)\nstore.save(b)", "--cache")
    assert notebook.user_ns["run"].record.steps["b"].status == "cached"


def test_nothing_is_written_below_a_failure_above_a_write(notebook, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    notebook.run_cell(SALES, store_history=True).raise_error()

    for failing in ("sales.amount.astype(int)", "square(None)"):
        for writing in ("sales.to_csv('published.csv')", "published(sales)"):
            with pytest.raises((TypeError, ValueError)):
                execute(notebook, f"x = {failing}\n{writing}\nstore.save(1)")
    assert list(tmp_path.iterdir()) == []


def test_lines_above_a_write_stay_if_they_are_brief_or_their_steps_would_cost_too_much(notebook):
    notebook.run_cell(SALES, store_history=True).raise_error()

    def steps_for(text):
        execute(notebook, f"titles = ['A'] * len(store.load())\n{text}\nstore.save(1)", "")
        return sum(
            "[" in name and step.node != "notebook" for name, step in notebook.user_ns["run"].record.steps.items()
        )

    assert steps_for("x = sales.dropna()\ny = x.amount * 2") == 0
    assert notebook.user_ns["run"]["y"].tolist() == [6, 18]
    # The steps of brief calls may cost 0.15 s, and each costs 2 ms.
    assert steps_for("titles = titles * 20\nx = [slug(each) for each in titles]") == 60
    assert steps_for("titles = titles * 30\nx = [slug(each) for each in titles]") == 0
    assert steps_for("titles = titles * 30\nx = [slug(each) | retries(1) for each in titles]") == 90
