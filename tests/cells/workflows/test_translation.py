"""Ordinary statements in a cell give the values and the output of Python."""

from __future__ import annotations

import cProfile
import inspect
import linecache
import random
import re
import sys
import zlib
from pathlib import Path
from unittest import mock

import numpy as np
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.cells.workflows.export import python_script
from mpreg_lab.cells.workflows.syntax import WITH_ITEMS
from mpreg_lab.engine.items.fan_outs import FanOutReader
from mpreg_lab.errors import NotationError, WorkflowError
from mpreg_lab.support.parsing import parse_expression
from mpreg_lab.workflow.cache_options import with_cache
from mpreg_lab.workflow.notation import parse, to_notation
from mpreg_lab.workflow.plan import validate

NOTEBOOK = """
import json, random
import numpy as np, pandas as pd
from pathlib import Path
def load(): return [3, 1, 2]
def table(): return pd.DataFrame({"km": [1, None, 3], "city": list("aba")})
def heavy(values, k=1): return k * sum(values)
def grow(values):
    values.append(9)
    return len(values)
def of_global(k): return k * sum(rows)
def through(k): return of_global(k) + 1
def count_up():
    global count
    count += 1
def remember(k): old.append(k)
def numbers(): yield from (1, 2, 3)
class Model:
    def __init__(self): self.seen = []
    def learn(self, values):
        self.seen += values
        return len(self.seen)
    def __repr__(self): return f"Model({self.seen})"
old = [1]
same = old
large = np.zeros(300_000)
holder = {"large": large}
matrix = np.eye(2)
corner = matrix[0]
count = 0
stream = numbers()
"""


@pytest.fixture(
    scope="module", params=[False, pytest.param(True, marks=pytest.mark.slow)], ids=["threads", "processes"]
)
def cluster(request):
    with LocalCluster(2, processes=request.param) as cluster:
        yield cluster


@pytest.fixture
def notebook(tmp_path, monkeypatch):
    """The variables of the main program, where clusters find functions."""
    monkeypatch.chdir(tmp_path)
    names = vars(sys.modules["__main__"])
    before, states = dict(names), (random.getstate(), np.random.get_state())
    yield execute(NOTEBOOK, names)
    for name in names.keys() - before.keys():
        del names[name]
    names.update(before)
    random.setstate(states[0])
    np.random.set_state(states[1])


def execute(text, names):
    file = f"<input {zlib.crc32(text.encode())}>"
    linecache.cache[file] = len(text), None, text.splitlines(keepends=True), file
    exec(compile(text, file, "exec", dont_inherit=True), names)
    return names


def script_of(text, names, *, assigns=False, **options):
    def evaluate(code, local):
        return eval(code, {**names, WITH_ITEMS: lambda variable, *_: variable, **local})

    return parse(text, names, assigns=assigns).build(evaluate, scope=names if assigns else None, **options)


def before(script, step):
    """Return the steps for which a step waits, directly or not."""
    plan = validate(script.workflow)
    keys = list(plan.needs[plan.keys[step]])
    for key in keys:
        keys += plan.needs[key]
    return {plan.workflow.steps[key].name for key in keys}


CELLS = {
    "versions": [
        "a = load()\nb = heavy(a)\na = a + [b]\nx = heavy(a), b",
        "old = old + [2]\nx = heavy(old)",
        "k = 2\na = heavy(old, k)\nk = 3\nx = a, heavy(old, k)",
        "a = load()\nb = heavy(a)\na, b = b, a\nx = a, b",
        "x: int = heavy(old)\nx += 2",
        "a = b = load()\na.pop()\nx = b",
        "a = load()\nx = (n := len(a)) + n",
        "a = load()\nx = heavy(a)\ndel a",
        "a = load()\nx = max(*a)",
        "x = np.dot(matrix, 2) @ matrix",
        "x = set(old) | set(load())",
        "a = load()\nx = str(a.__class__)",
        "a = table()\nleast = heavy(old)\nx = a.query('km > @least')",
    ],
    "compound": [
        "k = 0\nif k:\n    x = 1\nif load():\n    x = 2",
        "k = 0\nif k:\n    a = 1\nx = load()\nif k:\n    x.append(a)",
        "x = load()\nif len(x) > 5:\n    x = 0",
        "if len(load()) > 5:\n    old = 0\nx = heavy(old)",
        "x = 0\nfor i in load():\n    x += i\nwhile x < 50:\n    x *= i",
        "try:\n    x = load()[7]\nexcept IndexError as error:\n    x = str(error)",
        "match load():\n    case [first, *rest]:\n        x = first, rest",
        "x = []\nfor k in load():\n    if k > 1:\n        x.append(heavy(old, k))\nx.append(k)",
        "x = load()\nfor k in (1, 2):\n    x.append(heavy(old, k))",
        "x = []\nb = x\nfor k in (1, 2):\n    x.append(heavy(b, k) + 1)",
        "x = []\nfor k in (1, 2):\n    x.append(grow(old))",
        "x = [k * k for k in range(3)]",
    ],
    "changes": [
        "a = table()\nn = len(a)\na.dropna(inplace=True)\nx = n, len(a)",
        "x = table()\nx['m'] = x.km * 2\nx.loc[0, 'km'] = 7\ndel x['city']",
        "a = load()\nb = a\nn = len(a)\nb.append(1)\nx = a, n",
        "a = np.arange(4)\nv = a[:2]\nv += 5\nx = a.sum()",
        "a = load()\nd = {'a': a}\na.sort()\nd['a'].append(0)\nx = d, a",
        "x = [load() for _ in range(2)]\nfor each in x:\n    each.clear()",
        "a = load()\ngrow(a)\nx = len(a)",
        "m = Model()\nn = m.learn(old)\nx = repr(m)",
        "old.append(2)\nx = len(same)",
        "large[0] = 4\nx = holder['large'].sum()",
        "corner[1] = 4\nx = matrix.sum()",
        "v = matrix[0]\nv[1] = 4\nx = matrix.sum()",
        "x = matrix[0]\nmatrix[0, 1] = 4",
        "a = load()\nb = a\nx = a is b",
        "a = load()\nadd = a.append\nadd(1)\nx = len(a)",
        "from collections import defaultdict\nd = defaultdict(list)\nn = len(d[1])\nx = len(d)",
        "from email.parser import FeedParser\np = FeedParser()\nn = p.feed('a: b')\nx = p.close().items()",
        "x = {}\nx[1] = load()\nx[2] = load()\nx[1].pop()\nold.append(heavy(x[1]))\nx[3] = same",
        "x = load()\nfor i, (a, b) in enumerate(zip([x], old)):\n    a.append(b)",
        "x = load()\nb = max(x, [])\nb.pop()\nc = [x, x][1:]\nc[0].pop()",
        "a = []\nx = [a, old]\na.append(1)\nold.append(2)",
        "x = {'a': old}\nprint(x)\nold[0] = 5",
        "count_up()\ncount_up()\nx = abs(count)",
    ],
    "indirect calls": [
        "def f(k, to): to.append(k)\nx = load()\na = 1, x\nf(*a)",
        "def f(k, to): to.append(k)\nx = load()\na = dict(k=1, to=x)\nf(**a)",
        "def d(f): return lambda *a, **k: f(*a, **k)\ndef f(k, to): to.append(k)\ng = d(f)\nx = load()\ng(1, x)",
        "from functools import partial\nx = load()\nf = partial(grow, x)\nf()",
        "x = []\nn = table().city.map(x.append)",
        "k = 1\nx = Model()\nn = sorted([old], key=x.learn)",
        "class M(Model):\n    def learn(self, v): return super().learn(v)\nx = M()\nn = x.learn(old)",
        "class L(list):\n    def append(self, v): super().append(v)\nx = L()\nx.append(1)",
        "np.random.seed(1)\nx = list(map(np.random.normal, old))",
    ],
    "libraries": [
        "import xml.etree.ElementTree as T\na = T.XML('<a><b/></a>')\nb = a.find('b')\nb.text = 'c'\nx = T.tostring(a)",
        "from PIL import Image, ImageDraw\na = Image.new('L', (1, 1))\nb = ImageDraw.Draw(a)\nb.point((0, 0), 7)\n"
        "x = a.tobytes()",
        "x = np.zeros(4)\na, b = np.split(x, 2)\nb[0] = 1",
        "x = np.zeros(4)\na = x[1:]\na[0] += 1\nx[x > 0] *= 2",
        "x = dict(a=np.zeros(1))\nb = x.copy()\nb['a'] += 1",
        "a = np.full(1, np.nan)\nb = np.nan_to_num(a, copy=False)\nx = a.sum()",
        "import re\np = re.compile('a.')\nm = p.search('cab')\nx = m.group()",
        "table().to_html('t.html')\nPath('t.html').rename('u.html')\nx = Path('u.html').read_text()",
    ],
    "iterators": [
        "t = table()\ni = t.items()\na = next(i)\nx = next(i)",
        "t = table()\nx = dict(zip(t.city, t.km))",
        "x = list(enumerate(table().columns))",
        "t = table()\ni = map(str.upper, t.city)\nx = sorted(i)",
        "t = table()\ni = iter(t.city)\na = next(i)\nx = list(i)",
    ],
    "archives": ["np.savez('a.npz', a=matrix)\nz = np.load('a.npz')\nx = z['a']\nz.close()"],
    "methods as arguments": [
        "from sklearn.preprocessing import LabelEncoder\ne = LabelEncoder()\na = table().apply(e.fit_transform)\n"
        "x = e.classes_"
    ],
    "definitions": [
        "import xml.dom.minidom\nx = xml.dom.minidom.parseString('<a/>').firstChild.tagName",
        "from math import *\nx = floor(heavy(old) + pi)",
        "def f(k): return k * sum(a)\na = load()\nb = f(1)\na = a[:1]\nx = b, [f(k) for k in (1, 2)]",
        "def f(): return 1\na = f()\ndef f(): return 2\nx = a, f()",
        "rows = load()\nx = [through(k) for k in (1, 2)]",
        "rows = [5]\nx = {k: of_global(k) for k in load()}",
        "a = load()\nf = lambda: len(a)\na = a * 2\nx = f()",
        "a = load()\nclass C:\n    def n(self): return len(a)\nc = C()\na.pop()\nx = c.n()",
        "class C:\n    made = 0\n    def __init__(self): C.made += 1\nc = C()\nd = C()\nx = C.made",
        "def make():\n    n = 0\n    def f():\n        nonlocal n\n        n += 1\n        return n\n    return f\n"
        "f = make()\na = f()\nx = f()",
        "def f(k, seen=[]):\n    seen.append(k)\n    return len(seen)\na = f(1)\nx = f(2)",
        "from dataclasses import dataclass\n@dataclass\nclass P:\n    a: int\nx = P(1)\nx.a = heavy(load())",
        "f = np.poly1d([1, 2])\nx = f(3)",
    ],
    "state": [
        "i = iter(load())\na = next(i)\nx = list(i)",
        "[Path(f'{k}.txt').write_text('a' * k) for k in (1, 2)]\nx = [Path(f'{k}.txt').read_text() for k in (1, 2)]",
        "x = load()\nprint(1)\nprint(print(2))",
        "i = numbers()\nx = list(i)",
        "x = sum(k for k in old) + sum(numbers())",
        "k = 1\na = next(stream)\nx = heavy([a, next(stream)])",
        "np.random.seed(1)\na = np.random.rand(2)\nt = table()\nx = a, t.sample(2)",
        "random.seed(1)\nx = [random.random() for _ in range(3)]",
        "g = np.random.default_rng(1)\na = g.normal()\nx = g.normal()",
        "with open('a.json', 'w') as f:\n    json.dump(load(), f)\nx = Path('a.json').read_text()",
        "t = table()\nt.to_csv('t.csv')\nx = len(pd.read_csv('t.csv'))",
        "a = load()\nb = a\nfor k in b:\n    print(k)\nprint(len(old))\nprint(b.pop())\nx = a",
    ],
}


@pytest.mark.filterwarnings("ignore:The inplace keyword")
@pytest.mark.parametrize("assigns", [False, True])
@pytest.mark.parametrize("kind", CELLS)
def test_a_cell_gives_the_value_and_the_output_of_python(cluster, notebook, kind, assigns, capsys):
    wrong = {}
    at_first = set(notebook)
    for text in CELLS[kind]:
        expected = repr(execute(text, execute(NOTEBOOK, {"__name__": "__main__"}))["x"]), capsys.readouterr().out
        for path in Path().glob("*.*"):
            path.unlink()
        for name in notebook.keys() - at_first:
            del notebook[name]
        try:
            script = script_of(text, execute(NOTEBOOK, notebook), assigns=assigns)
            run = cluster.run(script.workflow) if script.workflow.steps else {}
        except Exception as error:  # noqa: BLE001
            wrong[text] = error
            continue
        steps = sorted(script.workflow.steps, key=lambda step: script.lines[step.name])
        printed = "".join(run.record.steps[step.name].printed for step in steps)
        found = repr(script.outcome.variables(run.__getitem__)[0]["x"]), printed
        if found != expected:
            wrong[text] = found, expected
    assert not wrong, "\n".join(f"{text!r}: {found!r}" for text, found in wrong.items())


@pytest.mark.parametrize("assigns", [False, True])
@pytest.mark.parametrize(
    "text",
    [
        "k = 2\na = heavy(old, k)\nprint(a)\nb = heavy(old, 3)\nprint(b)",
        "t = load()\na = Model()\na.learn(t)\nb = Model()\nb.learn(t)\na, b",
        "t = table()\na = len(t)\nt['m'] = 1\nb = len(t)",
        "for i in load():\n    a = heavy(old, i)\nfor i in load():\n    b = heavy(old, i)",
        "def f(rows):\n    d = {}\n    for r in rows:\n        d.setdefault(r[0], []).append(r)\n    return d\n"
        "t = list(zip(old))\na = f(t)\nb = f(t)",
        "def f(k): return k * sum(t)\nt = load()\na = f(1)\nb = f(2)",
        "np.random.seed(0)\nt = np.random.rand(3)\na = heavy(t)\nb = heavy(t, 2)",
        "def f(t):\n    t = t.copy()\n    t['km'] += 1\nt = table()\na = f(t)\nb = f(t)",
        "def f(t):\n    t = t[~t.km.isna() & (t.km > 1)]\n    t['m'] = 1\nt = table()\na = f(t)\nb = f(t)",
        "def f(t):\n    t = t * 2\n    t[0][0] = 1\na = f(matrix)\nb = f(matrix)",
        "def f(*a): return g(*a)\ndef g(to, t): to.append(len(t))\na = f([], old)\nb = f([], old)",
        "t = table()\na = t.to_csv('a.csv')\nb = pd.read_csv('b.csv')",
        "import matplotlib.pyplot as plt\nplt.figure()\na = heavy(old)\nplt.plot(a)\nb = heavy(old, 2)\nplt.plot(b)",
    ],
)
def test_independent_lines_do_not_wait_for_each_other(notebook, text, assigns):
    script = script_of(text, notebook, assigns=assigns)

    first, second = (script.outcome.results[name][0].step for name in "ab")

    assert first not in {second, *before(script, second)}


def test_versions_and_calls_have_their_names_and_results(cluster, notebook):
    run = cluster.run(script_of("a = load()\na.pop()\nn = len(a)", notebook).workflow)

    assert (run["a (1)"], run["a.pop()"], run["a"], run["n"]) == ([3, 1, 2], 2, [3, 1], 2)


@pytest.mark.parametrize("first", ["", "import math\n"])
def test_a_name_that_is_only_assigned_further_down_is_a_name_error(notebook, first):
    with pytest.raises(NotationError, match=r"name 'a' is not defined\. Line \d assigns it") as raised:
        script_of(f"{first}x = heavy(a)\na = load()", notebook)

    assert isinstance(raised.value.__cause__, NameError)


def test_later_lines_see_what_an_async_function_changes(cluster, notebook):
    execute("async def extend(values): return grow(values)", notebook)

    run = cluster.run(script_of("a = load()\nn = extend(a)\nx = len(a)", notebook).workflow)

    assert (run["n"], run["x"]) == (4, 4)


def test_a_loop_that_only_appends_is_a_fan_out(notebook):
    script = script_of("x = []\nfor k in (1, 2):\n    x.append(heavy(old, k))", notebook)

    assert [(step.name, step.function) for step in script.workflow.steps] == [("x[0]", "heavy"), ("x[1]", "heavy")]


@pytest.mark.parametrize(
    "items", ["sorted(Path().glob('*.csv'))", "sorted(os.listdir())", "Path('b.csv').read_text().split()"]
)
def test_a_loop_over_files_is_a_fan_out_although_it_assigns_its_last_item(cluster, notebook, items):
    for name in ("a.csv", "b.csv"):
        Path(name).write_text("a.csv\nb.csv")
    execute("import os\ndef stem(path): return str(path)[0]", notebook)

    script = script_of(f"x = []\nfor p in {items}:\n    x.append(stem(p))", notebook, assigns=True)
    run = cluster.run(script.workflow)

    assert [run["x[0]"], run["x[1]"], str(run["p"])] == ["a", "b", "b.csv"]


@pytest.mark.parametrize(("items", "count"), [("numbers()", 1), ("load()", 1), ("range(3)", 0)])
def test_a_loop_that_is_one_step_only_for_its_last_item_says_so(notebook, items, count):
    doubts = parse(f"x = []\nfor k in {items}:\n    x.append(heavy(old, k))", notebook, assigns=True).doubts

    assert [f"all_items = list({items})" in doubt for doubt in doubts] == [True] * count


@pytest.mark.parametrize("assigns", [False, True])
def test_a_loop_over_items_that_cannot_be_sent_is_one_step(cluster, notebook, assigns):
    Path("a.csv").touch()
    execute("import os\ndef name_of(entry): return entry.name", notebook)

    script = script_of("x = []\nfor entry in os.scandir():\n    x.append(name_of(entry))", notebook, assigns=assigns)

    assert cluster.run(script.workflow)["x"] == ["a.csv"]


REUSING = """
def reusing(item, copies=False):
    for k in (1, 2, 1):
        item[0] = k
        yield item.copy() if copies else item
def first(values): return int(values[0])
"""


@pytest.mark.parametrize("item", ["[0]", "{}", "np.zeros(1)", "bytearray(1)"])
@pytest.mark.parametrize(
    "text", ["x = []\nfor p in reusing(%s):\n    x.append(first(p))", "x = [first(values=p) for p in reusing(%s)]"]
)
def test_each_step_gets_a_reused_item_as_it_was_in_its_turn(cluster, notebook, text, item):
    script = script_of(text % item, execute(REUSING, notebook), new_reader=FanOutReader)

    assert list(cluster.run(script.workflow)["x"]) == [1, 2, 1]


def test_a_generator_may_change_an_item_that_the_line_has_copied(cluster, notebook):
    script = script_of("x = [first(list(p)) for p in reusing([0])]", execute(REUSING, notebook))

    assert list(cluster.run(script.workflow)["x"]) == [1, 2, 1]


def test_an_item_may_repeat_if_it_does_not_change(cluster, notebook):
    script = script_of("x = [heavy(values, k) for values in [old, old] for k in (1, 2)]", notebook)

    assert list(cluster.run(script.workflow)["x"]) == [1, 2, 1, 2]


def test_a_call_does_not_wait_for_the_container_of_its_result(notebook):
    script = script_of("x = {}\nx['a'] = heavy(old)\nx['b'] = heavy(old, 2)", notebook)

    assert before(script, "heavy(old, 2)") == set()


@pytest.mark.parametrize(
    "text",
    [
        "t = table()\na = t.km.map(abs)\nb = a.sum()\nc = a.max()",
        "t = load()\na = dict(zip(old, old))\nb = len(a)\nc = len(a)",
        "t = np.add(1, 2)\na = heavy(old, next(stream)) | retries(1)\n"
        "b = heavy(old, next(stream)) @ 'gpu'\nc = np.random.rand()",
    ],
)
def test_single_assignments_without_changes_are_one_step_each(notebook, text):
    assert [step.name for step in script_of(text, notebook).workflow.steps] == list("tabc")


def test_a_printed_call_that_prints_itself_stays_a_step(notebook):
    script = script_of("a = load()\nprint(loud(a))", execute("def loud(a): print(a)", notebook))

    assert [step.name for step in script.workflow.steps] == ["a", "loud(a)", "print(loud(a))"]


@pytest.mark.parametrize(("end", "names"), [("pass", ["x"]), ("plt.close()", ["x[0]", "x[1]"])])
def test_items_that_draw_in_an_open_figure_are_one_step(notebook, end, names):
    text = f"import matplotlib.pyplot as plt\ndef f(k): plt.plot(k); {end}\nx = [f(k) for k in (1, 2)]"

    assert [step.name for step in script_of(text, notebook).workflow.steps] == names


@pytest.mark.parametrize(
    ("call", "draws"),
    [
        ("Ridge(solver='saga').fit(matrix, [1, 2])", True),
        ("SGDRegressor().fit(matrix, [1, 2])", True),
        ("Ridge().fit(matrix, [1, 2])", False),
    ],
)
def test_a_model_with_a_random_solver_runs_with_the_seed(notebook, call, draws):
    script = script_of(f"from sklearn.linear_model import Ridge, SGDRegressor\nnp.random.seed(0)\nx = {call}", notebook)

    assert bool(before(script, "x")) is draws


def test_an_assigned_container_has_one_object_for_two_of_its_names(cluster, notebook):
    run = cluster.run(script_of("a = load()\nb = a or []\nx = [a, b]", notebook, assigns=True).workflow)

    first, second = run["x"]

    assert first is second


def test_lines_after_a_false_assertion_do_not_run(cluster, notebook):
    run = cluster.submit(script_of("a = load()\nassert len(a) > 5\nPath('made').touch()", notebook).workflow)
    run.join()

    assert type(run.exception) is AssertionError
    assert "line 2" in run.record.failed[0].failure.traceback
    assert not Path("made").exists()


@pytest.mark.parametrize(
    "text",
    [
        "def f(): assert not old\nf()\nx = Path('made').touch()",
        "def f(): Path('a').touch()\ndef g(): Path('b').write_text(Path('a').read_text())\nf()\nx = g()",
    ],
)
def test_a_file_is_written_after_the_checks_and_files_above_it(notebook, text):
    assert before(script_of(text, notebook), "x") == {"f()"}


@pytest.mark.parametrize("use", ["x = list(a)", "for k in a:\n    x = k"])
def test_a_generator_that_has_stayed_on_its_node_is_named(cluster, notebook, use):
    script = script_of(f"import difflib\na = difflib.ndiff('a', 'b')\n{use}", notebook)

    with pytest.raises(TypeError, match="is a generator, which cannot be sent"):
        cluster.run(script.workflow)


def test_only_edited_lines_and_their_dependents_run_again(cluster, notebook):
    def computed(text):
        run = cluster.run(with_cache(script_of(text, notebook).workflow))
        return {name for name, step in run.record.steps.items() if step.status != "cached"}

    text = "def f(v): return min(v)\na = load()\na[0] = 7\nb = f(a)\nc = heavy(a, 2)\nif c:\n    d = c + 1"
    computed(text)

    assert computed("import math\n" + text.replace("b =", "assert a\nb =")) == {"assert a"}
    assert computed(text.replace("min", "max")) == {"b"}
    assert computed(text.replace("a, 2", "a, 3")) == {"c", "(if c: …)", "d"}


@pytest.mark.weekly
def test_lines_that_draw_one_figure_save_that_figure(cluster, notebook):
    text = "a = load()\nfig, ax = plt.subplots()\nax.hist(a)\nplt.title('a')\nplt.savefig('a.png')\nplt.close()"
    execute(f"import matplotlib.pyplot as plt\n{text.replace('a.png', 'b.png')}", notebook)

    cluster.run(script_of(text, notebook).workflow)

    assert Path("a.png").read_bytes() == Path("b.png").read_bytes()


@pytest.mark.parametrize("first", ["", "import numpy as np; "])
def test_draws_continue_from_the_seed_of_an_earlier_cell(cluster, notebook, first):
    notebook["In"] = [f"{first}np.random.seed(3)"]
    np.random.seed(3)

    script = script_of("x = np.random.rand()", notebook, assigns=True)
    run = cluster.run(script.workflow)
    script.outcome.finish(run.__getitem__)

    assert [run["x"], np.random.rand()] == list(np.random.RandomState(3).rand(2))


def test_a_setting_holds_from_its_line_on(cluster, notebook):
    with np.printoptions():
        text = "a = str(np.ones(1) / 3)\nnp.set_printoptions(precision=2)\nb = str(np.ones(1) / 3)"
        script = script_of(text, notebook)
        found = script.outcome.variables(cluster.run(script.workflow).__getitem__)[0]

    assert found == {"a": "[0.33333333]", "b": "[0.33]"}


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("a = [[1], [2]]\nx = [grow(v) for v in a]", "line 2: the items may change 'a', so they are one step"),
        ("def f(): return random.random()\nrandom.seed(1)\nx = [f() for _ in old]", "line 3: the items draw"),
        ("k = 1\nx = next(stream)", "line 2 uses 'stream'"),
    ],
)
def test_what_is_not_followed_gets_a_message(notebook, text, words):
    (doubt,) = parse(text, notebook).doubts

    assert doubt.startswith(words)


def test_joined_lines_must_agree_on_their_options(notebook):
    text = "random.seed(1) | timeout(5)\nx = random.random() | timeout(%d)"

    assert script_of(text % 5, notebook).workflow.steps[0].timeout_s == 5
    with pytest.raises(NotationError, match="lines 1 and 2 are one step"):
        parse(text % 6, notebook)


def test_a_dry_run_does_no_work_in_the_notebook(notebook):
    with pytest.raises(NotationError, match="would really run"):
        script_of("k = 1\nx = next(stream)", notebook, is_dry=True)

    assert next(notebook["stream"]) == 1


@pytest.mark.parametrize(
    "text", ["x = load()\nx = sorted(x)\nx = heavy(x, 2)", "a = load()\na[0] += int(np.sum(old)) + 5\nx = heavy(a)"]
)
def test_exports_give_the_same_result(cluster, notebook, text):
    workflow = script_of(text, notebook).workflow

    assert cluster.run(script_of(to_notation(workflow), {}).workflow)["x"] == 12
    assert cluster.run(execute(python_script(workflow), {"__name__": "export"})["workflow"])["x"] == 12


def test_a_script_names_the_variable_that_it_cannot_contain(notebook):
    with pytest.raises(WorkflowError, match="'large'"):
        python_script(script_of("large[0] = 1", notebook).workflow)


MODELS = """
from sklearn.linear_model import Lasso
from sklearn.pipeline import make_pipeline
def peek(): return m.coef_
"""
REFIT = "b = m.fit(matrix, [3, 9]).score(matrix, [1, 2])"


@pytest.mark.parametrize(("call", "total"), [("np.add(a, 5, b)", 12), ("np.negative(a, b)", -2), ("np.add(a, b)", 0)])
def test_a_ufunc_changes_its_positional_output(cluster, notebook, call, total):
    run = cluster.run(script_of(f"a = np.ones(2)\nb = np.zeros(2)\n{call}\nx = b.sum()", notebook).workflow)

    assert run["x"] == total


@pytest.mark.slow
@pytest.mark.parametrize(
    "items", ["large", "range(len(large))", "range(1, 2 * 10**5 + 1)", "zip(large)", "range(0, 10**6, 200_000)"]
)
def test_an_appending_loop_is_a_fan_out_unless_it_has_too_many_items(cluster, notebook, items):
    execute("def keep(k): return k", notebook)
    expected = list(eval(items, notebook))
    workflow = script_of(f"x = []\nfor k in {items}:\n    x.append(keep(str(k)))", notebook).workflow

    assert cluster.run(workflow)["x"] == list(map(str, expected))
    assert bool(workflow.groups) == (len(expected) == 5)


def calls_to_parse(text, names, *, assigns):
    with cProfile.Profile() as profile:
        parse(text, names, assigns=assigns)
    return sum(each.callcount for each in profile.getstats())


@pytest.mark.parametrize("first", ["", "k = abs(2)\n"])
def test_the_work_for_a_cell_is_proportional_to_the_functions_that_it_calls(notebook, first):
    execute("k = 1\ndef f0(): return k", notebook)
    for number in range(120):
        execute(f"def f{number + 1}(): return f{number}()", notebook)

    few, many = (calls_to_parse(f"{first}x = f{last}()", notebook, assigns=False) for last in (30, 120))

    assert many < 5 * few


def test_a_change_of_a_new_object_does_not_look_into_other_variables(notebook):
    text = "a = load()\na.append(1)"
    alone = calls_to_parse(text, notebook, assigns=True)
    notebook["records"] = [[[] for _ in range(100)] for _ in range(100)]

    assert calls_to_parse(text, notebook, assigns=True) < 2 * alone


KEPT = "a = m.fit(matrix, [1, 2])\n"


@pytest.mark.parametrize("in_cell", [False, True])
@pytest.mark.parametrize(
    "text",
    [
        KEPT + "p = a.predict(matrix)\nb = m.fit(matrix, [3, 9])\nx = b.predict(matrix) - p",
        KEPT + "x = cross_val_predict(m, matrix, [3, 9], cv=2) + a.coef_",
        "a = m.fit(matrix, [1, 2]).coef_\nb = m.fit(matrix, [3, 9]).coef_\nx = a - b",
        KEPT + "b = m.fit(matrix, [3, 9])\nx = a.predict(matrix)",
        KEPT + "b = m.fit(matrix, [3, 9])\nc = m.fit(matrix, [7, 1])\nx = a.coef_ + b.coef_",
        KEPT + "c = a.set_params(alpha=9)\nx = m.fit(matrix, [3, 9]).coef_",
        KEPT + "x = m.predict(matrix)",
    ],
)
def test_a_kept_fit_is_the_model_that_later_lines_fit_again(cluster, notebook, text, in_cell):
    made = "m = Lasso(0.1)\n"
    execute(f"{MODELS}from sklearn.model_selection import cross_val_predict\n{'' if in_cell else made}", notebook)
    expected = execute(made + text, dict(notebook))["x"]

    assert list(cluster.run(script_of(made + text if in_cell else text, notebook).workflow)["x"]) == list(expected)


SEEDING = """
def fix(number=3): np.random.seed(number)
def prepare():
    fix()
    return np.random.rand()
def apart(seed=3): return np.random.default_rng(seed).random()
class Study:
    def __init__(self): fix()
"""


@pytest.mark.parametrize("earlier", ["fix()", "data = prepare()", "study = Study()", "if old:\n    np.random.seed(3)"])
def test_draws_continue_from_a_seed_in_a_function_or_branch(cluster, notebook, earlier):
    execute(SEEDING + earlier, notebook)
    notebook["In"] = [SEEDING, "not Python at all", f"get_ipython().run_cell_magic('time', '', {earlier!r})"]
    text = "x = np.random.rand()"
    expected = np.random.rand()
    execute(earlier, notebook)

    assert cluster.run(script_of(text, notebook, assigns=True).workflow)["x"] == expected


HOLDERS = """
import functools
def noise(scale): return scale * np.random.rand()
class Noise:
    def __call__(self, scale): return noise(scale)
class Job:
    def __init__(self, function): self.function = function
    def process(self, item): return self.function(item)
class Outer:
    def __init__(self, function): self.job = Job(function)
    def process(self, item): return self.job.function(item)
"""


@pytest.mark.parametrize(
    ("earlier", "line"),
    [
        ("work = Job(noise).process", "x = [work(k) for k in (1, 2)]"),
        ("job = Job(noise)", "x = [job.function(k) for k in (1, 2)]"),
        ("job = Job(functools.partial(noise))", "x = [job.process(k) for k in (1, 2)]"),
        ("job = Job(Noise())", "x = [job.process(k) for k in (1, 2)]"),
        ("job = Job(Outer(noise).process)", "x = [job.process(k) for k in (1, 2)]"),
        ("job = Outer(noise)", "x = [job.process(k) for k in (1, 2)]"),
        ("", "job = Job(noise)\nx = [job.process(k) for k in (1, 2)]"),
    ],
)
def test_a_function_that_an_attribute_holds_draws_from_the_seed(cluster, notebook, earlier, line):
    execute(HOLDERS + earlier, notebook)
    script = script_of(f"np.random.seed(3)\n{line}", notebook, assigns=True)

    assert cluster.run(script.workflow)["x"] == (np.random.RandomState(3).rand(2) * (1, 2)).tolist()


def test_a_function_that_an_attribute_holds_counts_only_if_it_is_called(notebook):
    execute(HOLDERS + "job = Job(abs)\njob.unused = noise", notebook)

    script = script_of("np.random.seed(3)\nx = [job.process(k) for k in (1, 2)]", notebook, assigns=True)

    assert [len(group.steps) for group in script.workflow.groups] == [2]


@pytest.mark.parametrize("assigns", [False, True])
def test_the_only_line_that_draws_follows_the_seed_of_the_notebook_despite_its_options(notebook, assigns):
    def seeded(option):
        draft = parse(f"rows = load()\nx = np.random.rand() | {option}", notebook, assigns=assigns)
        return bool(draft.translation()[1].flow.steps[-1].seeded)

    assert not seeded("retries(2)")
    notebook["In"] = ["np.random.seed(3)"]
    assert seeded("retries(2)")
    assert not seeded("seed(1)")


def test_a_cell_of_steps_only_writes_after_a_check_and_needs_no_warning(notebook):
    execute("def check(rows): assert rows\ndef save(rows): Path('rows.txt').write_text(str(rows))", notebook)
    text = "rows = load()\ncheck(rows)\nx = save(rows)"

    assert before(script_of(text, notebook), "x") == {"rows", "check(rows)"}
    assert not parse(text, notebook).doubts


@pytest.mark.parametrize("line", ["x = add(rows)", "x = [add(rows) for _ in range(1)]"])
def test_an_async_step_is_awaited_although_its_line_belongs_to_others(cluster, notebook, line):
    execute("async def add(rows): return sum(rows) + int(random.random())", notebook)
    text = f"random.seed(1)\nrows = load()\n{line}"

    assert cluster.run(script_of(text, notebook).workflow)["x"] in (6, [6])


def test_a_function_that_seeds_counts_only_if_it_is_called(cluster, notebook):
    execute(SEEDING, notebook)
    notebook["In"] = [SEEDING, "apart()"]
    text = "x = np.random.rand()"

    assert parse(text, notebook).doubts == ()
    assert cluster.run(script_of(f"fix()\n{text}", notebook).workflow)["x"] == np.random.RandomState(3).rand()


@pytest.mark.parametrize("count", [99_999, 100_000])
@pytest.mark.parametrize(
    "items", ["range(n)", "xs", "df['a']", "df['a'].values", "enumerate(df.index, 1)", "range(len(df))"]
)
def test_a_loop_that_is_too_long_for_a_fan_out_is_one_step(notebook, items, count):
    execute(f"df = pd.DataFrame({{'a': range({count})}})", notebook)
    text = f"n = {count}\nxs = np.arange(n)\nout = []\nfor k in {items}:\n    out.append(heavy(old, k))"

    names = parse(text, notebook).names

    assert any(name.startswith("(for k in") for name in names) == (count == 100_000)


@pytest.mark.parametrize(("helpers", "is_incomplete"), [(99, False), (100, True)])
def test_only_a_part_of_a_large_module_is_read(notebook, tmp_path, helpers, is_incomplete):
    text = "".join(f"def part_{number}(): return 1\n" for number in range(helpers))
    text += f"def whole(): return [{', '.join(f'part_{number}()' for number in range(helpers))}]\n"
    file = tmp_path / "many_parts.py"
    file.write_text(text)
    module = {"__name__": "many_parts"}
    exec(compile(text, str(file), "exec"), module)

    draft = parse("parts = whole()\nx = sum(parts)", notebook | {"whole": module["whole"]})

    assert draft.translation()[1].flow.steps[0].effects.is_incomplete == is_incomplete


SHELF = """
class Shelf:
    def count(self, rows): return len(rows)
    def unused(self): return 0
"""


@pytest.mark.parametrize(("is_installed", "expected"), [(True, []), (False, ["count"])])
def test_only_called_functions_of_the_user_are_read_and_only_once(
    notebook, tmp_path, monkeypatch, is_installed, expected
):
    (tmp_path / "shelves.py").write_text(SHELF)
    if is_installed:  # as by pip install --target
        (tmp_path / "shelves-1.dist-info").mkdir()
        (tmp_path / "shelves-1.dist-info" / "RECORD").write_text("shelves.py,,\n")
    monkeypatch.syspath_prepend(tmp_path)
    execute("import shelves", notebook)
    monkeypatch.setitem(sys.modules, "shelves", sys.modules.pop("shelves"))

    with mock.patch("inspect.getblock", wraps=inspect.getblock) as read:
        for _ in range(2):
            parse("a = shelves.Shelf()\nx = a.count(old)\nx += a.count(old)", notebook)

    assert [re.search(r"def (\w+)", call.args[0][0])[1] for call in read.call_args_list] == expected


@pytest.mark.parametrize("assigns", [False, True])
@pytest.mark.parametrize(
    "loop",
    [
        "x = []\nfor k in str(2**99):\n    x.append(heavy(old, int(k)))",
        "x = []\nfor i, k in enumerate(counted()):\n    x.append(heavy([i], k))",
        "a = list(range(30))\nx = []\nfor k in a:\n    x.append(heavy(a, k))",
        "a = list(range(12))\nx = []\nfor k in a:\n    x.append(heavy(a, k + 1))",
        "a = load()\nx = [7]\nfor k in [1, 2] * 6:\n    x.append(heavy(a[k:], k))",
    ],
)
def test_a_loop_that_turns_out_too_long_for_a_fan_out_is_one_step(cluster, notebook, monkeypatch, loop, assigns):
    for module in ("cells.workflows.notation", "workflow.growth", "workflow.plan", "cells.workflows.syntax"):
        monkeypatch.setattr(f"mpreg_lab.{module}.MAX_STEPS", 20)
    monkeypatch.setattr("mpreg_lab.cells.workflows.notation.MAX_FAN_OUT", 20)
    execute("def counted(): return range(30)", notebook)
    text = f"{loop}\ny = []\nfor v in x:\n    y.append(heavy(old, v))\nz = max(x[2], len(x)), y"
    expected = execute(text, dict(notebook))

    script = script_of(text, notebook, assigns=assigns)
    found = script.outcome.variables(cluster.run(script.workflow).__getitem__)[0]

    assert (found["x"], found["z"]) == (expected["x"], expected["z"])


@pytest.mark.parametrize("earlier", ["files = !ls\nfix()", "if old:\n    %pwd\n    fix()", "%time np.random.seed(3)"])
def test_a_seed_counts_in_a_cell_that_is_not_plain_python(cluster, notebook, earlier):
    execute(f"{SEEDING}fix()", notebook)
    notebook["In"] = [f"get_ipython().run_cell_magic('capture', '', {earlier!r})"]

    script = script_of("x = np.random.rand()", notebook, assigns=True)

    assert cluster.run(script.workflow)["x"] == np.random.RandomState(3).rand()


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines",
    [
        "import matplotlib.pylab as pl\npl.bar([1], [2])\npl.title('a')",
        "from matplotlib.patches import Circle\nc = Circle((0, 0))\nplt.gca().add_patch(c)\nc.set_color('k')",
        "charts.bars(old)\nplt.title('a')",
        "a = charts.bars(old)\na.set_title('a')",
        "a = charts.dots(old)",
    ],
)
def test_lines_draw_one_figure_whatever_their_functions_are_named(cluster, notebook, charts, lines):
    text = f"{lines}\nplt.savefig('a.png', dpi=20)\nplt.close()"
    execute("import charts, matplotlib.pyplot as plt", notebook)
    execute(text.replace("a.png", "b.png"), dict(notebook))

    cluster.run(script_of(text, notebook).workflow)

    assert Path("a.png").read_bytes() == Path("b.png").read_bytes()


@pytest.fixture
def charts(tmp_path, monkeypatch):
    """A library whose functions draw."""
    folder = tmp_path / "site-packages"
    folder.mkdir()
    (folder / "charts.py").write_text(
        "import matplotlib.pyplot as plt\ndef bars(v): return plt.bar(v, v)[0].axes\ndef dots(v, ax=None): bars(v)"
    )
    monkeypatch.syspath_prepend(folder)
    yield
    sys.modules.pop("charts", None)


@pytest.mark.parametrize("call", ["list(folds.split(a))", "list(KFold(2, shuffle=True).split(a))", "cluster_of(a, 3)"])
def test_a_library_that_takes_a_seed_follows_the_global_one_without_it(cluster, notebook, call):
    execute("from sklearn.model_selection import KFold\nfolds = KFold(2, shuffle=True)\na = np.eye(30)", notebook)
    execute("from sklearn.cluster import kmeans_plusplus as cluster_of", notebook)
    text = f"import math\nnp.random.seed(0)\nx = repr({call})\ny = np.random.rand()"
    expected = execute(text, dict(notebook))

    run = cluster.run(script_of(text, notebook).workflow)

    assert (run["x"], run["y"]) == (expected["x"], expected["y"])


def test_a_list_for_a_column_gets_no_message(notebook):
    execute("t = table()", notebook)

    assert parse("a = pd.DataFrame(t)\na.columns = [str(k) for k in (1, 2)]", notebook).doubts == ()


FIT = "m.fit(matrix, [1, 2])\n"
TUNED = "a = m.set_params(alpha=0.2).fit(matrix, [1, 2]).coef_\n"


@pytest.mark.parametrize("in_cell", [False, True])
@pytest.mark.parametrize(
    ("model", "text"),
    [
        ("Lasso(0.1)", FIT + "x = m.get_params()"),
        ("Lasso(0.1)", KEPT + "x = abs(m.alpha)"),
        ("Lasso(0.1)", FIT + "x = m.fit(matrix, [3, 9]).coef_"),
        ("Lasso(0.1)", TUNED + "x = m.set_params(alpha=0.3).fit(matrix, [3, 9]).coef_"),
        ("make_pipeline(Lasso())", KEPT + "x = repr(m)"),
        ("make_pipeline(Lasso())", FIT + "x = m.get_params()['lasso'].coef_"),
        ("Lasso(0.1)", FIT + "x = abs(m.coef_)"),
        ("Lasso(0.1)", TUNED + "x = m.set_params(tol=0.01).fit(matrix, [3, 9]).coef_"),
        ("Lasso(0.1)", TUNED + "x = abs(m.alpha)"),
    ],
)
def test_later_lines_see_the_parameters_and_the_fit_of_a_model(cluster, notebook, model, text, in_cell):
    made = f"m = {model}\n"
    execute(MODELS if in_cell else MODELS + made, notebook)
    expected = execute(made + text, dict(notebook))["x"]

    assert repr(cluster.run(script_of(made + text if in_cell else text, notebook).workflow)["x"]) == repr(expected)


@pytest.mark.parametrize("value", ["matrix.reshape(4)", "matrix[:, 0]", "matrix.T[0]", "holder['large']"])
def test_an_assigned_view_of_a_variable_is_a_view_in_later_cells(cluster, notebook, value):
    script = script_of(f"v = {value}\nn = len(v)", notebook, assigns=True)

    script.outcome.variables(cluster.run(script.workflow).__getitem__)[0]["v"][0] = 7

    assert eval(value, notebook)[0] == 7


def test_a_formatter_of_numpy_gets_a_message(notebook):
    setting = "np.set_printoptions(formatter={'float': str})\n"
    with np.printoptions():
        in_cell = parse(f"{setting}print(matrix)", notebook).doubts
        earlier = parse("print(matrix)", execute(setting, notebook)).doubts

    assert "formatter" in in_cell[0]
    assert "formatter" in earlier[0]


def test_a_change_through_a_view_arrives_after_its_first_name_was_assigned_again(cluster, notebook):
    notebook["a"] = np.arange(4)
    script = script_of("v = a[:2]\nw = v\nv = None\nw += 1", notebook, assigns=True)

    notebook.update(script.outcome.variables(cluster.run(script.workflow).__getitem__)[0])

    assert notebook["a"].tolist() == [1, 2, 2, 3]


@pytest.mark.parametrize(
    "lines",
    [
        "v = a[:2]",
        "v = a.reshape(2, 2).T[0]",
        "n = len(load())\nv = a[: n - 1]",
        "w, v = a[:1], a[1:]",
        "w, v = np.split(a, 2)",
        "w = a[1:]\nv = w[1:]",
        "w = a[1:]\nv = w",
        "v = a[:2]\nv += 5\na[1] = 8",
        "a = a.reshape(2, 2)\nv = a[1]",
        "a = dict(rows=load())\nv = a['rows']",
        "v = a[a > 0]",
        "v = a[:2]\na = np.arange(4)",
        "a = dict(rows=load())\nv = a['rows']\na['rows'] = load()",
    ],
)
def test_an_assigned_view_of_a_result_is_a_view_in_later_cells(cluster, notebook, lines):
    text = f"a = np.arange(4)\n{lines}"
    expected = execute(f"{text}\nv[0] = 7", dict(notebook))
    script = script_of(text, notebook, assigns=True)

    found, _, _, messages = script.outcome.variables(cluster.run(script.workflow).__getitem__)
    found["v"][0] = 7

    assert {name: repr(value) for name, value in found.items()} == {name: repr(expected[name]) for name in found}
    assert messages == []


@pytest.mark.parametrize("lines", ["v = head(a)", "v = a[:count]\ncount = len(a)"])
def test_a_view_that_cannot_be_taken_again_is_named(cluster, notebook, lines):
    execute("count = 2\ndef head(values): return values[:2]", notebook)
    script = script_of(f"a = np.arange(4)\n{lines}", notebook, assigns=True)

    found, _, _, (apart,) = script.outcome.variables(cluster.run(script.workflow).__getitem__)

    assert found["v"].tolist() == [0, 1]
    assert apart.text.startswith("line 2: 'v' may be a view of 'a'")


@pytest.mark.parametrize(
    "earlier",
    [
        "np.random.seed (3)\n!ls",
        "state = np.random.seed(3)",
        "get_ipython().run_line_magic('run', '-i prepare.py')",
        "get_ipython().run_line_magic('run', 'prepare')",
        "%run ./prepare.ipynb\n!ls",
    ],
)
def test_a_seed_counts_however_an_earlier_cell_has_set_it(cluster, notebook, earlier):
    Path("prepare.py").write_text("import numpy as np\nnp.random.seed(3)")
    Path("prepare.ipynb").write_text('{"cells": [{"source": "import numpy as np\\nnp.random.seed(3)"}]}')
    notebook["In"] = [earlier]
    np.random.seed(3)

    script = script_of("x = np.random.rand()", notebook, assigns=True)

    assert cluster.run(script.workflow)["x"] == np.random.RandomState(3).rand()


REFITS = """
from sklearn.base import clone
from sklearn.preprocessing import StandardScaler
m, scaler, pipe = Lasso(0.1), StandardScaler(), make_pipeline(Lasso(0.1))
models, named, warm = [Lasso(0.1), Lasso(0.2)], {"a": Lasso(0.1)}, [Lasso(0.1, warm_start=True)]
def fit_and_score(model, y):
    model.fit(matrix, y)
    return model.score(matrix, [1, 2])
def rate(model): return model.score(matrix, [1, 2])
def kept(model): return model
def score_and_fit(model, y):
    score = model.score(matrix, y)
    model.fit(matrix, y)
    return score
"""


@pytest.mark.parametrize(
    "text",
    [
        "a = [e.FIRST for e in models]\nx = [e.SECOND for e in models]",
        "a = {k: e.FIRST for k, e in named.items()}\nx = [e.SECOND for e in named.values()]",
        "a = [e.FIRST for e in models]\nx = len(models)",
        "a = models[0].FIRST\nx = models[0].SECOND",
        "a = m.FIRST\nx = fit_and_score(m, [3, 9])",
        "a = pipe.set_params(lasso__alpha=0.2).FIRST\nx = pipe.set_params(lasso__alpha=0.3).SECOND",
        "e = clone(m)\na = e.FIRST\nx = e.SECOND",
        "k = abs(0.2)\ne = Lasso(alpha=k)\na = e.FIRST\nx = e.SECOND",
        "e = make_pipeline(scaler, Lasso())\na = e.FIRST\nx = e.SECOND",
        "a = make_pipeline(scaler, Lasso()).FIRST\nx = make_pipeline(scaler, Lasso(0.1)).SECOND",
        "y = load()\na = rate(m.fit(matrix, y[:2]))\nx = rate(m.fit(matrix, y[1:]))",
        "y = load()\na = kept(m.fit(matrix, y[:2]))\nb = m.fit(matrix, y[1:])\nx = abs(a.coef_)",
        "a = [e.FIRST for e in models]\nx = [abs(e.coef_) for e in models]",
        "a = [e.FIRST for e in warm]\nx = [e.SECOND for e in warm]",
        "a = named['a'].FIRST\nx = [e.predict(matrix) for k, e in named.items()]",
        "a = pipe.FIRST\nx = pipe[0].predict(matrix)",
        "a = m.FIRST\nx = score_and_fit(m, [3, 9])",
        "e = make_pipeline(scaler, Lasso())\na = e.FIRST\nx = scaler.transform(matrix)",
        "a = pipe.set_params(lasso__alpha=0.2).FIRST\nx = pipe.set_params(lasso__tol=0.3).SECOND",
    ],
)
def test_a_refit_gives_the_result_of_python_wherever_its_model_comes_from(cluster, notebook, text):
    text = text.replace("FIRST", "fit(matrix, [1, 2]).score(matrix, [1, 2])")
    text = text.replace("SECOND", "fit(matrix, [3, 9]).score(matrix, [1, 2])")
    expected = execute(MODELS + REFITS + text, dict(notebook))["x"]
    execute(MODELS + REFITS, notebook)

    assert repr(cluster.run(script_of(text, notebook).workflow)["x"]) == repr(expected)


@pytest.mark.parametrize(
    "text",
    [
        "a = load()\nn = grow(a)\nx = len(a)",
        "a = load()\nb = table().km.map(lambda k: a.append(k))\nx = len(a)",
        "n = remember(2)\nx = len(old)",
        "x = len(old)\nold = load()",
        "import math\na = print(old.pop()) | retries(1)\nx = len(old)",
        "a = heavy(old)\nb = heavy([1], old.pop())\nx = a, b",
        "a = heavy([1], old.pop()) | retries(1)\nb = heavy(old)\nx = a, b",
        "a = repr(m.fit(matrix, [1, 2]).coef_)\nb = repr(m.fit(matrix, [3, 9]).coef_)\nx = a, b",
        "heavy = (lambda f: lambda values: -f(values))(heavy)\nx = heavy(old)",
    ],
)
def test_a_cell_of_calls_follows_changes_and_names_as_python_does(cluster, notebook, text):
    plain = text.replace(" | retries(1)", "")
    expected = execute(NOTEBOOK + MODELS + REFITS + plain, {})["x"]
    execute(MODELS + REFITS, notebook)

    assert parse(text, notebook).doubts == ()
    assert cluster.run(script_of(text, notebook).workflow)["x"] == expected


def test_a_known_library_is_not_read_wherever_it_is_installed(notebook, tmp_path, monkeypatch):
    (tmp_path / "statsmodels.py").write_text(SHELF)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "statsmodels", None)
    del sys.modules["statsmodels"]
    execute("import statsmodels", notebook)

    with mock.patch("inspect.getblock", wraps=inspect.getblock) as read:
        parse("a = statsmodels.Shelf()\nx = a.count(old)", notebook)

    assert read.call_args_list == []


def test_an_array_with_other_items_is_not_taken_for_a_view(cluster, notebook):
    execute("def descend(start):\n    for _ in range(2):\n        start = start - 0.25\n    return start", notebook)
    script = script_of("a = np.ones(3)\nv = descend(a)", notebook, assigns=True)

    found, _, _, messages = script.outcome.variables(cluster.run(script.workflow).__getitem__)

    assert (found["v"].tolist(), messages) == ([0.5] * 3, [])


def test_a_function_sees_the_last_value_of_a_loop_variable(cluster, notebook):
    execute("def caption(): return f'up to {k}'", notebook)

    script = script_of("k = 0\nx = []\nfor k in (1, 2):\n    x.append(heavy(old, k))\ny = caption()", notebook)
    run = cluster.run(script.workflow)

    assert (run["x[1]"], run["y"]) == (2, "up to 2")


@pytest.mark.parametrize("assigns", [False, True])
@pytest.mark.parametrize("call", ["remember(k)", "count_up()"])
def test_a_loop_whose_function_changes_a_variable_is_no_fan_out(notebook, call, assigns):
    script = script_of(f"x = []\nfor k in (1, 2):\n    x.append({call})", notebook, assigns=assigns)

    assert not script.workflow.groups


@pytest.mark.parametrize("line", ["x.append(heavy(old, k)) | timeout(7)", "x.append(heavy(old, k) | timeout(7))"])
@pytest.mark.parametrize("first", ["x = []", "x = [0]"])
def test_the_options_of_an_append_hold_for_each_item(notebook, first, line):
    steps = script_of(f"{first}\nfor k in (1, 2):\n    if k:\n        {line}", notebook).workflow.steps

    assert [step.function for step in steps if step.timeout_s == 7] == ["heavy", "heavy"]


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("n = heavy(old, k) | retries(2)\n    x.append(n)", "only a part of one"),
        ("print(k)\n    x.append(heavy(old, k)) @ 'gpu'", "only a part of one"),
        ("x.append(grow(old)) | retries(2)", "one step, because its items may change 'old'"),
        ("x.append(len(x)) | retries(2)", "this loop is one step"),
    ],
)
def test_options_in_a_loop_that_is_one_step_are_refused_with_the_reason(notebook, body, words):
    with pytest.raises(NotationError, match=words):
        parse(f"x = []\nfor k in (1, 2):\n    {body}", notebook)


@pytest.mark.parametrize("assigns", [False, True])
@pytest.mark.parametrize("items", ["tqdm.tqdm([0, 1], desc='k')", "bar(2)", "dict(enumerate(tqdm.tqdm('ab')))"])
def test_a_fan_out_shows_no_bar_that_is_full_before_its_work(cluster, notebook, items, assigns, capsys):
    execute("import tqdm\nfrom tqdm import trange as bar", notebook)

    script = script_of(f"x = []\nfor k in {items}:\n    x.append(heavy(old, k))", notebook, assigns=assigns)
    run = cluster.run(script.workflow)

    assert (run["x[0]"], run["x[1]"]) == (0, 1)
    assert "%" not in capsys.readouterr().err + "".join(step.printed for step in run.record.steps.values())


@pytest.mark.parametrize("first", ["random.seed(0)", "import matplotlib.pyplot as plt\nplt.figure()"])
def test_the_options_of_a_fan_out_hold_for_each_item_below_a_seed_or_a_figure(cluster, notebook, first):
    execute(
        "def trial(k):\n    import matplotlib.pyplot as plt\n    plt.plot([random.random()])\n    return 1 // k",
        notebook,
    )

    run = cluster.run(script_of(f"{first}\nx = [trial(k) | on_error(None) for k in (1, 0)]", notebook).workflow)

    assert (run["x"], list(run.frame("x")["k"])) == ([1, None], [1, 0])


@pytest.mark.parametrize(
    ("drawing", "options"), [("table().plot(y='km')", ("", "")), ("table().km.plot()", (" @ 'a'", " @ 'b'"))]
)
def test_lines_that_each_draw_their_own_chart_are_steps_of_their_own(notebook, drawing, options):
    execute(f"def chart(path): {drawing}.figure.savefig(path)", notebook)

    workflow = script_of("a = chart('a.png'){}\nb = chart('b.png'){}".format(*options), notebook).workflow

    assert [step.function for step in workflow.steps] == ["chart", "chart"]
    assert "Step('b', 'chart'" in python_script(workflow).replace('"', "'")


def test_what_a_traceback_has_left_on_shared_syntax_nodes_is_not_copied(notebook, monkeypatch):
    class Parent:
        def __deepcopy__(self, memo):
            raise AssertionError

    monkeypatch.setattr(parse_expression("x").ctx, "parent", Parent(), raising=False)
    text = "k = 1\nd = {}\nt = table()\nd[k] = heavy(old)\na, b = t[d[k] :], t.km[k]\nx = heavy(t[[*t][0]])"

    assert "x" in parse(text, notebook).names
