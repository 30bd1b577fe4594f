"""`%%mpreg_parallel` gives Python's result: in parallel if the iterations are independent, and otherwise in order."""

import calendar
from unittest import mock

import pytest

from mpreg_lab.engine.settings.process_marks import ProcessMarks
from tests.oracle import loops

MODELS = """
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
X = np.arange(24.0).reshape(12, 2) ** 2
y = np.sin(X[:, 0])
scaler = StandardScaler()
"""
TABLE = "table = pd.DataFrame({'x': [3, 1, 4, 1, 5], 'k': list('ababa')})"
BOX = """
class Box:
    def __init__(self, size):
        self.size = size
"""

INDEPENDENT = {
    "temporaries and lists": (
        "a, b = [], []",
        "for i in range(5):\n  y = slow(i)\n  z = y + 1\n  a.append(y)\n  b.append(z)",
    ),
    "dict, array and sum": (
        "d, a, total = {}, np.zeros(5), 0.1",
        "for i in range(5):\n  d[i] = slow(i)\n  a[i] = slow(i + 1)\n  total += slow(i + 2)\n  print(i, total)",
    ),
    "best so far": ("best = -1", "for i in range(7):\n  s = slow(i)\n  if s > best:\n    best, winner = s, i"),
    "continue": ("out = []", "for i in range(7):\n  if i % 2:\n    continue\n  y = slow(i)\n  out.append(y)"),
    "try": (
        "out = []",
        "for i in range(5):\n  try:\n    out.append(1 / slow(i))\n  except ZeroDivisionError as error:\n"
        "    print(error)",
    ),
    "a constant after a failure": (
        "out = []",
        "for i in range(5):\n  try:\n    out.append(1 / slow(i))\n  except Exception:\n    out.append(None)",
    ),
    "constants": ("out = []", "for i in range(5):\n  if slow(i) > 1:\n    out.append(1)\n  else:\n    out.append(0)"),
    "new columns": (TABLE, "for i in range(4):\n  table[f'c{i}'] = slow(table['x'] + i)"),
    "members of a set": (
        "stop = set('abcdefgh')\ndef f(w):\n  return slow(len(stop)), w in stop, sorted(stop), len({w} & stop)",
        "found = [f(w) for w in 'axb']",
    ),
    "a set of numbers": ("sizes = {1, 2, 3}", "found = [[slow(k + i) for k in sizes] for i in range(3)]"),
    "concat": ("all_ = pd.DataFrame()", "for i in range(4):\n  all_ = pd.concat([all_, pd.DataFrame([slow(i)])])"),
    "loc": (TABLE, "for i in table.index:\n  table.loc[i, 'y'] = slow(table.loc[i, 'x'])"),
    "iterrows": (TABLE, "for i, row in table.iterrows():\n  table.loc[i, 'y'] = slow(row['x'])"),
    "items in place": ("xs = [5, 6, 7]", "for i, x in enumerate(xs):\n  xs[i] = slow(x)"),
    "records": ("rows = [{'x': x} for x in range(4)]", "for row in rows:\n  row['y'] = slow(row['x'])"),
    "groups": (
        TABLE + "\nout = []",
        "for k, group in table.groupby('k'):\n  group['z'] = 2\n  out.append(slow(group.z.sum()))",
    ),
    "counter": ("fold, out = 0, []", "for i in range(4):\n  fold += 1\n  out.append(slow(fold))"),
    "counter at the end": ("n, out = 3, []", "for i in range(4):\n  out.append(slow(n))\n  n += 2"),
    "generator": ("rng, out = np.random.default_rng(1), []", "for _ in range(5):\n  out.append(slow(rng.random()))"),
    "global generator": (
        "np.random.seed(1)\nout = []",
        "for _ in range(5):\n  k = np.random.randint(9)\n  out.append(slow(k))\nnext_ = np.random.rand()",
    ),
    "seed in each iteration": (
        "def trial(i):\n  np.random.seed(i)\n  return slow(np.random.rand())\nout = []",
        "for i in range(4):\n  out.append(trial(i))\nnext_ = np.random.rand()",
    ),
    "nested": ("d = {}", "for a in (2, 0, 3, 0):\n  for b in range(a):\n    d[a, b] = slow(a + b)"),
    "inner loop": (
        "out = []",
        "for a in range(3):\n  s = 0\n  for b in range(3):\n    s += slow(b)\n    out.append(s)",
    ),
    "inside a dependent loop": (
        "w = 1",
        "for _ in range(2):\n  out = [slow(w + i) for i in range(3)]\n  w += sum(out)",
    ),
    "one file for all": ("", "with open('all.txt', 'w') as file:\n  for i in range(4):\n    file.write(f'{slow(i)}')"),
    "a file for each": ("", "for i in range(4):\n  with open(f'{i}.txt', 'w') as file:\n    file.write(f'{slow(i)}')"),
    "function reads the loop variable": (
        "def f():\n  return slow(i)\nout = []",
        "for i in range(4):\n  out.append(f())",
    ),
    "lambda sees the last value": (
        "fs = []",
        "for i in range(3):\n  f = lambda: i\n  fs.append((f, slow(i)))\nv = fs[0][0]()",
    ),
    "objects stay themselves": (
        BOX + "boxes, spare = [Box(1), Box(2)], Box(0)\ndef larger(a):\n  return a if slow(a.size) > 1 else spare",
        "found = [larger(box) for box in boxes]",
    ),
    "objects as keys": (
        BOX + "boxes = [Box(1), Box(2)]\nsizes = dict(zip(boxes, [5, 6]))",
        "v = [slow(sizes[b]) for b in boxes]",
    ),
    "views stay views": (
        "a = np.arange(6.0)\nparts = []",
        "for i in range(3):\n  part = a[i:]\n  parts.append((part, slow(i)))",
    ),
    "one model for all folds": (
        MODELS + "model, out = make_pipeline(scaler, Ridge()), []",
        "for i in range(3):\n  model.set_params(ridge__alpha=slow(i + 1))\n  model.fit(X[i:], y[i:])\n"
        "  out.append(model)",
    ),
    "models as items": (
        MODELS
        + "models = [Ridge(), make_pipeline(scaler, Ridge())]\ndef score(m):\n  return slow(m.fit(X, y).score(X, y))",
        "for model in models:\n  print(score(model))",
    ),
    "generators as items": ("rngs = np.random.default_rng(1).spawn(3)", "v = [slow(g.random()) for g in rngs]"),
    "matches": (
        "import re",
        "v = [re.search('[1-9]', str(slow(i))) for i in range(3)]\nw = [m and m.span() for m in v]",
    ),
    "dict comprehension": ("x = 'kept'", "found = {x: slow(x) for x in range(5) if x != 2}"),
    "generator expression": ("", "total = sum(slow(a * b) for a in range(3) for b in range(a))"),
    "apply": (
        TABLE,
        "table['y'] = table['x'].apply(lambda x, n: slow(x + n), args=(2,))\ntable['z'] = table['x'].map(slow)",
    ),
    "apply to rows": (
        TABLE + "\ndef f(row):\n  row['y'] = slow(row['x'])\n  return row",
        "found = table.apply(f, axis=1)",
    ),
    "apply to groups": (TABLE, "found = table.groupby('k')[['x']].apply(lambda g: g.name * 2 + str(slow(g.x.sum())))"),
}


def test_independent_loops_do_their_work_on_the_nodes(notebook):
    for name, (setup, cell) in INDEPENDENT.items():
        seen = notebook.compare(setup, cell)

        assert (seen.here, seen.said, seen.error) == (0, "", None), name


SEEN_IN_THE_TEXT = {
    "carried variable": ("x = 1", "for i in range(4):\n  x = slow(x + i)"),
    "carried temporary": ("out = []", "for i in range(4):\n  if i % 2 == 0:\n    k = i\n  out.append(slow(k))"),
    "function": ("seen = []\ndef f(i):\n  seen.append(i)\n  return slow(len(seen))", "out = [f(i) for i in range(4)]"),
    "another name": ("w = np.ones(2)\nstate = {'w': w}", "for i in range(4):\n  state['w'] += slow(w.sum())"),
    "shifted index": ("a = np.ones(5)", "for i in range(4):\n  a[i + 1] = slow(a[i])"),
    "growing items": ("todo = [1]", "for x in todo:\n  if len(todo) < 4:\n    todo.append(slow(x))"),
    "generator of the items": (
        "out = []\ndef items():\n  for _ in range(4):\n    yield len(out)",
        "for x in items():\n  out.append(slow(x))",
    ),
    "method reads the loop variable": (
        "class A:\n  def f(self):\n    return slow(i)\na, out = A(), []",
        "for i in range(4):\n  out.append(a.f())",
    ),
    "setting": (
        "out = []",
        "for i in range(3):\n  os.environ['MPREG_TEST_X'] = str(i)\n  out.append(slow(i))\n"
        "del os.environ['MPREG_TEST_X']",
    ),
    "file of the iteration": (
        "x = 1",
        "for i in range(3):\n  with open(f'{i}', 'w') as f:\n    x = f.write(str(slow(x)))",
    ),
    "timed line": (
        "import time\nx, out = 1, []\ndef f(x):\n  return slow(x)",
        "for i in range(3):\n  t = time.time()\n  y = f(i)\n  x = f(x + y)\n  out.append(time.time() >= t)\ndel t",
    ),
    "the order of a set": (
        "words = set('abcdefgh')\ndef f(text):\n  return [*(slow(w in text) for w in words)]",
        "found = [f(text) for text in ('ab', 'c', 'h')]",
    ),
    "a list of a set": (
        "words, out = set('abcdefgh'), []",
        "for i in range(3):\n  out.append(slow(ord(list(words)[i])))",
    ),
    "laps": (
        "import time\nlaps = []",
        "last = time.time()\nfor i in range(3):\n  y = slow(i)\n  now = time.time()\n  laps.append(now >= last)\n"
        "  last = now\ndel last, now",
    ),
    "break": ("out = []", "for i in range(9):\n  out.append(slow(i))\n  if sum(out) > 2:\n    break"),
}


def test_loops_that_visibly_depend_on_earlier_iterations_repeat_nothing(notebook):
    for name, (setup, cell) in SEEN_IN_THE_TEXT.items():
        plain, seen = notebook.both(setup, cell, "--always")

        assert (seen.differences(plain), seen.here, seen.error) == ([], plain.here, None), name
        assert "twice" not in seen.said, name


def test_a_view_sees_what_the_notebook_adds_to_its_array(notebook):
    body = "a = np.ones(2) * slow(i)\n  b = a[:1]\n  a += total\n  total = a\n  out.append(b.sum())"

    assert notebook.compare("total, out = np.ones(2), []", f"for i in range(3):\n  {body}").here == 0


def test_a_failure_in_an_inner_loop_names_the_temporaries_that_have_not_arrived(notebook):
    body = "print(out)\n  u = [slow(i)]\n  for j in range(2):\n    t = t * 2\n  out.append(u)"

    seen = notebook.compare("out = []", f"for i in range(3):\n  {body}")

    assert isinstance(seen.error, NameError)


FOUND_BY_THE_CHECK = {
    "'sampler'": (
        "from scipy.stats import qmc\nsampler = qmc.Halton(1, seed=1)",
        "v = [slow(sampler.random(1)[0, 0]) for _ in range(4)]",
    ),
    "'seen'": (
        "seen = []\ndef f(i):\n  getattr(seen, 'append')(i)\n  return slow(len(seen))",
        "v = [f(i) for i in range(4)]",
    ),
    "numpy.random": (
        "np.random.seed(1)\ndraw = getattr(np.random, 'rand')\ndef f():\n  return slow(np.random.__dict__['rand']())",
        "v = [f() for _ in range(4)]",
    ),
    "an item": (
        "rows = [[1], [2]]\ndef f(row):\n  getattr(row, 'append')(0)\n  return slow(1)",
        "v = [f(row) for row in rows]",
    ),
    "counts[k]": ("counts = {'a': 1, 'b': 2}", "for k in 'abab':\n  counts[k] = slow(counts[k])"),
    "'part'": (
        "total = 0\ndef spoil(a):\n  getattr(a, 'fill')(0)",
        "for i in range(3):\n  part = np.ones(2) * slow(i)\n  total += part\n  spoil(part)",
    ),
    "'0.txt'": (
        "def f(i):\n  last = open(f'{i - 1}.txt').close() if i else 0\n  open(f'{i}.txt', 'w').close()\n"
        "  return slow(i)",
        "v = [f(i) for i in range(2)]",
    ),
    "'row'": ("total = np.zeros(2)", "for i in range(3):\n  row = np.ones(2) * slow(i)\n  total += row\n  row *= 2"),
    "'flat'": (
        "flat = []\ndef f(i):\n  getattr(flat, 'append')(i)\n  return slow(i)",
        "for a in range(2):\n  for b in (2, 0):\n    for c in range(b):\n      f(c)",
    ),
    "'box'": (
        "class Box:\n  _first = None\nbox = Box()\ndef f(i):\n  vars(box).setdefault('_first', i)\n"
        "  return slow(box._first)",
        "v = [f(i) for i in range(4)]",
    ),
    "'last'": ("out = []", "for n in (2, 0):\n  for last in range(n):\n    pass\n  out.append(slow(last))"),
    "'view'": (
        "out = []",
        "for i in range(3):\n  view = memoryview(bytes(int(slow(i))))\n  out.append(view)",
    ),
}


def test_a_dependence_that_only_the_check_finds_sends_the_loop_back_with_one_message(notebook):
    for cause, (setup, cell) in FOUND_BY_THE_CHECK.items():
        seen = notebook.compare(setup, cell)

        assert seen.error is None, cause
        assert len(seen.said.splitlines()) == 1, cause
        assert cause in seen.said
        assert "run twice" in seen.said


def test_lines_in_the_notebook_may_change_a_temporary_under_another_name(notebook):
    for change in ("out.append(row)\n  last = out[-1]\n  last['z'] = 1", "d.setdefault(i, row).update(z=1)"):
        seen = notebook.compare(
            "out, d = [], {}", f"for i in range(3):\n  row = {{'y': slow(i)}}\n  {change}\n  print(row)"
        )

        assert seen.here == 0


def test_a_group_that_the_loop_changes_and_keeps_has_the_change(notebook):
    for change in ("g['z'] = slow(g.x.sum())", "g['z'] = slow(len(g)) + len(out)"):
        notebook.compare(TABLE + "\nout = []", f"for k, g in table.groupby('k'):\n  {change}\n  out.append(g)")


def test_a_line_that_keeps_its_draws_does_not_run_ahead(notebook):
    body = "t = slow(i)\n  out.extend([slow(rng.random()) for j in range(2)])\n  print(t)"

    assert notebook.compare("out, rng = [], random.Random(1)", f"for i in range(3):\n  {body}").said == ""


def test_only_the_groups_in_a_zip_belong_to_the_loop(notebook):
    setup = TABLE + "\nothers = [table.copy(), table.copy()]"

    notebook.compare(setup, "for (k, g), other in zip(table.groupby('k'), others):\n  other['y'] = slow(g.x.sum())")


def test_the_first_iteration_makes_the_folder_for_the_others(notebook):
    setup = "def f(i):\n  if i == 0:\n    os.mkdir('out')\n  open(f'out/{i}', 'w').close()\n  return slow(i)"

    assert notebook.compare(setup, "v = [f(i) for i in range(4)]", "").error is None


def test_work_that_a_repeat_would_change_is_undone_or_runs_in_order(notebook):
    hidden = "getattr(seen, 'append')(i)\n  os.path.exists(f'{i}') or open(f'{i}', 'w').close()"
    database = "with closing(sqlite3.connect('db', timeout=30)) as db, db:\n    db.execute(f'create table t{i} (x)')"
    for body, cause in ((hidden, "'seen'"), (database, "database")):
        setup = f"import sqlite3\nfrom contextlib import closing\nseen = []\ndef f(i):\n  {body}\n  return slow(i)"

        seen = notebook.compare(setup, "v = [f(i) for i in range(3)]")

        assert (seen.here, cause in seen.reasons[0]) == (3, True), seen.reasons


def test_the_next_execution_knows_what_the_check_has_found(notebook):
    setup, cell = FOUND_BY_THE_CHECK["'seen'"]
    notebook.begin(setup)
    notebook.run(f"%%mpreg_parallel --always\n{cell}")

    again = notebook.run(f"%%mpreg_parallel --always\n{cell}")
    notebook.run("def f(i):\n  return slow(i)")
    repaired = notebook.run(f"%%mpreg_parallel --always\n{cell}")

    assert (again.here, again.said) == (4, "")
    assert repaired.here == 0


def test_work_that_has_started_a_program_is_not_repeated(notebook):
    notebook.begin(
        "import subprocess, sys\nseen = []\ndef f(i):\n  getattr(seen, 'append')(i)\n"
        "  subprocess.run([sys.executable, '-V'], capture_output=True)\n  return slow(i)"
    )

    seen = notebook.run("%%mpreg_parallel\nv = [f(i) for i in range(2)]")

    assert (seen.here, type(seen.error).__name__, "v" in seen.variables) == (0, "RunError", False)
    assert "'seen'" in str(seen.error)
    assert "subprocess" in str(seen.error)


def test_a_generator_that_reuses_its_item_gives_each_iteration_its_values(notebook):
    setup = "def batches():\n  batch = []\n  for i in range(4):\n    batch[:] = [i]\n    yield batch\nout = []"

    seen = notebook.compare(
        setup, "for batch in batches():\n  y = slow(batch[0])\n  out.append(y + total if (total := batch[0]) else 0)"
    )

    assert seen.error is None


def test_a_failure_leaves_the_variables_and_the_generator_as_python_does(notebook):
    setup = "rng, out = np.random.default_rng(1), []\ndef f(i, x):\n  print(i)\n  return slow(x) / (3 - i)"
    cell = "for i in range(9):\n  x = float(rng.random())\n  y = f(i, x)\n  out.append(y)"

    seen = notebook.compare(setup, cell)

    assert type(seen.error) is ZeroDivisionError
    assert seen.printed == "0\n1\n2\n3\n"
    assert (seen.here, seen.said) == (1, "")  # The notebook has tried the failed iteration too.


def test_the_work_sees_what_cells_have_assigned_to_libraries_and_so_do_later_steps(notebook, monkeypatch):
    monkeypatch.setattr(calendar, "EPOCH", 1970)
    monkeypatch.setattr(calendar.Calendar, "twice", None, raising=False)
    setup = """
        import calendar
        calendar.EPOCH = 2000
        calendar.Calendar.twice = lambda self, n: 2 * n
        def f(i):
            return slow(i), calendar.EPOCH, getattr(calendar.Calendar(), "twice", abs)(i)
    """

    seen = notebook.compare(setup, "found = [f(i) for i in range(4)]")
    notebook.run("import mpreg_lab\nlater = {row[1:] for row in mpreg_lab.parallel_map(f, [1] * 8)}")

    assert (seen.here, seen.said) == (0, "")
    assert notebook.shell.user_ns["later"] == {(2000, 2)}


@pytest.mark.parametrize("first_failure", [0, 1])
def test_if_no_iteration_succeeds_on_a_node_the_error_says_that_it_may_lack_a_setting(notebook, first_failure):
    seen = notebook.compare("", f"for i in range(3):\n  y = slow(i) / (i - {first_failure})", "--retries 0")

    assert ("lacks a setting" in " ".join(seen.error.__notes__)) is (first_failure == 0)


def test_work_that_unpickles_a_class_which_only_the_notebook_has_returns_there(notebook):
    setup = "import pickle\nclass Saved:\n  size = 3\ndata = pickle.dumps(Saved())"

    seen = notebook.compare(setup, "found = [slow(pickle.loads(data).size + i) for i in range(3)]")

    assert "raised AttributeError on a node" in seen.said


def test_the_traceback_has_the_frames_of_the_user_and_no_others(notebook):
    setup = "def f(i):\n  return slow(i) / (2 - i)\nout = []\ns = pd.Series(range(4))"
    for cell in ("for i in range(4):\n  y = 1\n  out.append(f(i))", "y = 1\n\nv = [f(i) for i in range(4)]"):
        frames, places = notebook.compare(setup, cell).error.__traceback__, []
        while frames is not None:
            places.append((frames.tb_frame.f_code.co_name, frames.tb_lineno))
            frames = frames.tb_next

        assert places[1:] == [("<module>", 4), ("f", 7)], cell


def test_an_exception_of_a_line_in_the_notebook_reaches_the_handler_around_it(notebook):
    cell = """
        for i in range(4):
            try:
                y = slow(i)
                d[i % 3] += y
                z = slow(y)
            except KeyError:
                z = -y
            out.append(z)
    """

    seen = notebook.compare("d, out = {0: 1, 2: 1}, []", cell)

    assert (seen.error, seen.said) == (None, "")


IN_CONTEXT = """
for i in range(4):
    with {}:
        v = slow(i)
        note(v)
        out.append((slow(i), np.geterr()["divide"], pd.options.display.precision))
"""
NOTES = "import numpy as np, pandas as pd\nout, notes = [], []\ndef note(v):\n    notes.append(v)\n"


@pytest.mark.parametrize("context", ["np.errstate(all='ignore')", "pd.option_context('display.precision', 2)"])
def test_the_context_of_a_loop_is_no_change_of_a_setting(notebook, context):
    seen = notebook.compare(NOTES, IN_CONTEXT.format(context))

    assert (seen.error, seen.here, seen.said) == (None, 0, "")


def test_a_context_in_an_inner_loop_is_not_examined_in_each_round(notebook, monkeypatch):
    marks = mock.Mock(wraps=ProcessMarks)
    monkeypatch.setattr("mpreg_lab.parallel_loops.runtime.replaying.replay.ProcessMarks", marks)
    cell = """
        for i in range(3):
            for n in range(200):
                with np.errstate(all="ignore"):
                    out.append(len(out))
                    notes.append(slow(n))
    """

    seen = notebook.compare(NOTES, cell)

    assert (seen.error, seen.here, seen.said) == (None, 0, "")
    assert 0 < marks.call_count < 50


def test_a_hidden_change_late_in_an_inner_loop_raises(notebook):
    notebook.begin("import heapq\nout, table = [], [1]\nshelf = {'a': table}\ndef size(n): return slow(n), len(table)")

    seen = notebook.run(
        "%%mpreg_parallel --always\nfor i in range(3):\n  for n in range(40):\n    out.append(size(n))\n"
        "    heapq.heappush(shelf['a'] if (i, n) == (0, 30) else [], len(out))"
    )

    assert "it changes 'table'" in str(seen.error)


def test_a_hidden_change_of_a_setting_inside_its_context_is_noticed(notebook):
    notebook.begin(NOTES + "    getattr(np, 'set' + 'err')(divide='raise')")

    seen = notebook.run("%%mpreg_parallel --always" + IN_CONTEXT.format("np.errstate(all='ignore')"))

    assert "changes the settings of numpy errors" in str(seen.error)


def test_the_notebook_computes_a_last_value_that_cannot_be_sent(notebook):
    cell = "for i in range(3):\n  lazy = (x for x in [i, -i])\n  out.append(slow(next(lazy)))"

    seen = notebook.compare("out, lazy = [], 'stale'", cell)

    assert (seen.here, next(notebook.shell.user_ns["lazy"])) == (1, -2)


def test_a_last_value_that_cannot_be_sent_or_computed_again_is_absent(notebook):
    notebook.begin("out, lazy = [], 'stale'")

    seen = notebook.run(
        "%%mpreg_parallel --always\nfor i in range(3):\n  lazy = (x for x in [i])\n  out.append(os.system('exit'))"
    )

    assert ("'lazy' stayed on a node" in seen.said, "lazy" in seen.variables) == (True, False)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "seeds", [range(25), pytest.param(range(25, 300), marks=pytest.mark.weekly)], ids=["few", "more"]
)
def test_drawn_loops_give_the_result_of_python(notebook, seeds):
    outcomes = list(loops.outcomes(notebook, seeds))

    assert [f"{cell}\n{differences}" for cell, _, differences in outcomes if differences] == []
    assert sum(how == "travelled" for _, how, _ in outcomes) > len(seeds) / 4


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "seeds", [range(25), pytest.param(range(25, 300), marks=pytest.mark.weekly)], ids=["few", "more"]
)
def test_drawn_loops_give_the_result_of_python_in_a_workflow_cell(notebook, seeds):
    outcomes = list(loops.workflow_outcomes(notebook, seeds))

    assert [f"{cell}\n{differences}" for cell, _, differences in outcomes if differences] == []
    assert sum(how in ("travelled", "split") for _, how, _ in outcomes) > len(seeds) / 4
    assert any(how == "split" for _, how, _ in outcomes)
