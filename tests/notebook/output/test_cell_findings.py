"""A workflow cell gives the values of Python, or one warning that names the line, the object and the remedy."""

import os

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab.cells.workflows.observed import Observed
from mpreg_lab.cluster.local import running_clusters
from mpreg_lab.errors import MpregError, RunError, UnserialisableResultError
from mpreg_lab.notebook.output import cell_findings
from mpreg_lab.values.comparing import sharing
from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run
from tests.notebook.workflow.everyday_cells import in_plain_python

shell = test_magics.shell
SLOW_LOOP_S = cell_findings.SLOW_LOOP_S

# The reader of cells cannot see what `operator` and `getattr` do.
NOTEBOOK = """
import operator, random, time, types
import numpy as np, pandas as pd
cells, masked = pd.DataFrame({'t': [[1], [2]]}), np.ma.array([1, 2.0], mask=[0, 1])
def load(): return [3, 1, 2]
def hide(items): return len(operator.iadd(items, [0]))
def hide_first(column): return hide(column.iloc[0])
def count(items): return len(items)
def wrap(item): return types.SimpleNamespace(**{"item": item})
def evens(rows): return operator.itemgetter(slice(0, None, 2))(rows)
def pair(): return (lambda items: (items, wrap(items)))([1])
def twins(): return (lambda items: (wrap(items), wrap(items)))([1])
old = [1]
shelf = {'x': old}
"""


@pytest.fixture(params=["threads"])
def notebook(request, shell, monkeypatch):
    # On a busy machine, a line would count as a slow loop while its node imports pandas.
    monkeypatch.setattr(cell_findings, "SLOW_LOOP_S", 60.0)
    options = " --processes" * (request.param == "processes")
    run(shell, f"%mpreg start 2{options}\n%mpreg config view none\n{NOTEBOOK}")
    yield shell
    shell.reset(new_session=False)  # Its namespace stays the main module of later tests.


on_both = pytest.mark.parametrize("notebook", ["threads", "processes"], indirect=True)
on_processes = pytest.mark.parametrize("notebook", ["processes"], indirect=True)


def said(shell, text, options="--assign"):
    """Return the lines that a workflow cell prints."""
    with capture_output() as captured:
        result = shell.run_cell(f"%%mpreg {options}\n{text}", store_history=True)
    result.raise_error()
    return (captured.stdout + captured.stderr).splitlines()


LOST = [
    ("a = load()\nn = hide(a)\nm = count(a)", "--no-assign"),
    ("a = load()\nn = hide(a)", "--assign"),
    ("n = hide(items=old)", "--assign"),
    ("n = 1 + hide(old)\nm = count(old)", "--no-assign"),
    ("if count(old):\n    n = hide(old)", "--assign"),
    ("ns = [hide(old) for _ in range(300)]", "--no-assign"),
    ("a = load()\nns = [hide(a) for _ in 'ab']", "--no-assign"),
    ("t = [[1], [2]]\nns = [hide(row) for row in t]\nm = str(t)", "--no-assign"),
    ("t = [load() for _ in 'ab']\nn = hide(t[1])\nm = str(t)", "--no-assign"),
    ("a = load()\nw = wrap(a)\nn = hide(a)\nm = str(w)", "--no-assign"),
    ("a = load()\nw = wrap(a)\nn = hide(a)\nm = str(w)\nw = count(m)", "--assign"),
    ("t = [load() for _ in 'ab']\ne = evens(t)\nn = hide(e[0])\nm = str(t)", "--no-assign"),
    ("u = np.zeros(4) + count(old)\nn = operator.iadd(u[:2], 1)\nm = sum(u)", "--no-assign"),
    ("a, w = twins()\nn = hide(w.item)\nm = str(a)", "--no-assign"),
    ("n = cells.t.apply(hide)\nm = cells.t.map(len)", "--no-assign"),
    ("n = hide_first(cells.t)\nm = cells.t.map(len)", "--no-assign"),
    ("a = load()\nn = hide(a)", "--no-assign"),
    ("a = load()\nm = count(a)\nn = hide(a)", "--no-assign"),
    ("t = [load() for _ in 'ab']\ne = evens(t)\nn = hide(e)\nm = str(t)", "--no-assign"),
]
UNSEEN = [
    ("a = load()\nw = {'x': a}\nn = count(a)\ne, a = a, 0\ne.append(1)\nm = str(w)", ""),
    ("a, e = evens([load(), 0, load()])\ne.append(2)\nn = count(a)", "--assign"),
    ("a, e = pair()\nn = count(a)\nm = str(e)", "--assign"),
    ("n = masked.filled()\nm = repr(masked)", "--assign"),
    ("n = hide(load())", "--assign"),
    ("a = load()\na = hide(a)", "--assign"),
    ("a = load()\na.append(1)\nn = count(a)", "--assign"),
    ("ns = [hide([k]) for k in range(3)]", "--assign"),
]


@pytest.mark.weekly_except("processes")
@on_both
def test_a_line_with_a_lost_change_runs_again_if_something_would_have_seen_it(notebook):
    for text, options in LOST:
        plain, _ = in_plain_python(NOTEBOOK, text)
        names = sorted(plain.keys() & {"a", "e", "m", "n", "ns", "t", "u", "w"})

        (message,) = [line for line in said(notebook, text, f"{options} -o last") if line.startswith("line")]

        assert "must run once more, because its step has changed a copy" in message, text
        assert [repr(notebook.user_ns["last"][name]) for name in names] == [repr(plain[name]) for name in names], text
        assert notebook.user_ns["old"] == plain["old"], text
        run(notebook, f"for name in {names}: globals().pop(name, None)\n{NOTEBOOK}")
    for text, options in UNSEEN:
        assert [line for line in said(notebook, text, options or "--no-assign") if line.startswith("line")] == [], text
        run(notebook, "for name in ('a', 't', 'e'): globals().pop(name, None)")


@on_both
def test_a_column_that_is_the_array_of_another_step_changes_that_array(notebook):
    said(notebook, "a = np.array([1, 2])\ns = pd.Series(a, copy=False)\ns.iloc[0] = 9\nn = int(a[0])", "--always")

    assert run(notebook, "a.tolist(), n") == ([9, 2], 9)


@pytest.mark.parametrize(
    "value",
    [
        *("[g(1), g(2)]", "(g(1), 2)", "{'a': g(1)}", "*[g(1)]", "item=[[g(1)]]", "**{'item': g(1)}"),
        *("[wrap(g(1))]", "{g(1)}", "{count(a)}", "[next(n for n in a)]", "[count(a), count([a])]"),
    ],
)
def test_a_list_of_arguments_can_call_the_result_of_a_step(notebook, value):
    run(notebook, "import functools\ndef power(): return functools.partial(pow, 2)")
    text = f"g = power()\na = load()\nw = wrap({value})\nt = [wrap({value}) for _ in 'ab']"

    said(notebook, text, "--always")

    plain, _ = in_plain_python(f"{NOTEBOOK}import functools\ndef power(): return functools.partial(pow, 2)", text)
    assert run(notebook, "w, t") == (plain["w"], plain["t"])


@pytest.mark.parametrize(
    "value",
    [
        *("any(loud(n) > 1 for n in a)", "dict(x=[all(1 / (2 - n) < 0 for n in a)])", "head(loud(n) for n in a)"),
        *("dict(x=[list(itertools.islice((1 / (2 - n) for n in a), 2))])", "sum(loud(n) for n in a)"),
        *(
            "dict(x=[a.__class__.__name__])",
            "count(a[0].__class__.__name__[1:])",
            "dict(x={'n': len(a.__class__.__name__)})",
        ),
    ],
)
def test_a_step_reads_a_generator_and_a_private_attribute_as_python_does(notebook, value):
    run(
        notebook, "import itertools\nhead = lambda items: next(items)\ndef loud(n):\n    print('item', n)\n    return n"
    )
    lines = f"a = load()\nw = {value}"
    with capture_output() as plain:
        notebook.run_cell(f"{lines}\nexpected = w\ndel a, w").raise_error()

    assert [line for line in said(notebook, lines, "--always") if line.startswith("item")] == plain.stdout.splitlines()
    assert run(notebook, "w == expected")


def test_the_calls_in_a_dict_of_arguments_are_steps_beside_a_private_attribute(notebook):
    said(notebook, "a = load()\nw = wrap({'kind': type(a).__name__, 'n': count(a)})", "--always -o last")

    assert run(notebook, "w.item, 'count(a)' in last.record.steps") == ({"kind": "list", "n": 3}, True)


def test_a_cached_step_still_has_its_finding_for_the_line_that_now_misses_its_change(notebook):
    text = "a = load()\nn = hide(a)"

    (first,) = said(notebook, text, "--cache --no-assign")
    (second,) = said(notebook, f"{text}\nm = count(a)", "--cache --no-assign -o again")

    assert first == second
    assert run(notebook, "again['m']") == 4


@pytest.mark.weekly
@on_both
def test_a_method_that_changes_a_variable_of_the_notebook_names_that_variable(notebook):
    run(notebook, "from scipy.stats import qmc\nsampler = qmc.Sobol(1, seed=0)")

    (message,) = said(notebook, "a = sampler.random(2)\nb = sampler.random(2)")

    assert "has changed a copy of 'sampler'" in message
    assert run(notebook, "[*a, *b] == [*qmc.Sobol(1, seed=0).random(4)]")


def test_items_that_fit_one_model_anew_only_miss_the_notebook_and_those_that_continue_miss_each_other(notebook):
    run(notebook, "from sklearn.linear_model import Ridge, SGDRegressor\nridge, sgd = Ridge(), SGDRegressor()")
    run(notebook, "def score(model, how, y): return getattr(model, how)([[0], [1]], [0, y]).coef_[0]")

    (warning,) = said(notebook, "a = [score(ridge, 'fit', y) for y in (1, 2)]", "--no-assign")
    assert "'ridge', so the notebook" in warning
    assert "run once more" in said(notebook, "b = [score(sgd, 'partial_fit', y) for y in (1, 2)]", "--no-assign")[0]
    assert run(notebook, "sgd.t_") == 5


@on_processes
def test_a_line_that_has_changed_its_node_process_runs_again(notebook):
    run(
        notebook,
        "import os, matplotlib.pyplot as plt\ntable = None\n"
        "def prepare():\n    global table\n    table = {}\n"
        "def configure(): os.environ.__setitem__('REGION_OF_CELL', 'north')\n"
        "def noise(): return operator.methodcaller('normal')(np.random)\n"
        "def sketch(): operator.methodcaller('bar', [1], [2])(plt)",
    )

    assert said(notebook, "x = noise()") == []
    notebook.run_cell("np.random.seed(1)", store_history=True)
    for text, words in [
        ("prepare()", "line 2 must run once more, because its step has changed a copy of 'table'"),
        ("n = count(old)\nconfigure()", "line 3 must run once more, because its step has changed os.environ"),
        ("x = noise()", "line 2 must run once more, because its step has used the global generator of numpy.random"),
        ("n = sketch()\nplt.title('a')", "line 2 must run once more, because line 3 draws on its figure"),
    ]:
        assert [line[: len(words)] for line in said(notebook, text) if line.startswith("line")] == [words]
    assert os.environ.pop("REGION_OF_CELL") == "north"
    assert run(notebook, "len(plt.gca().patches), plt.gca().get_title(), plt.close('all')") == (1, "a", None)
    assert said(notebook, "x = noise() | seed(1)") == []
    assert said(notebook, "random.seed(0)\nnp.random.seed(0)") == []


@pytest.mark.parametrize("text", ["a = linger(0.5)\n{}", "{}\na = linger(0.5)"], ids=["above", "below"])
def test_on_threads_a_line_beside_a_seed_is_not_taken_to_have_drawn(notebook, text):
    run(notebook, "def linger(s): time.sleep(s); return 4")

    assert said(notebook, text.format("n = linger(0.1)\nrandom.seed(n)\nx = random.random()"), "--threads") == []
    assert run(notebook, "x == random.Random(4).random(), a") == (True, 4)


def test_on_threads_a_changed_global_is_only_an_error_if_a_line_does_not_wait_for_it(notebook):
    run(notebook, "def note(): return hide(old)\ndef size(*_): return len(old)")

    assert said(notebook, "n = note()") == []
    assert run(notebook, "old") == [1, 0]
    with pytest.raises(RunError, match="line 3 does not wait"):
        said(notebook, "n = note()\nm = size()")
    said(notebook, "n = note()\nm = size()")  # The notebook runs the line itself this time.
    assert run(notebook, "n, m") == (4, 4)
    assert said(notebook, "n = note()\nm = size(n)") == []
    with pytest.raises(RunError, match="line 4 does not wait"):
        said(notebook, "n = note()\nm = size(n)\nk = size()")
    assert said(notebook, "ns = [note() for _ in 'a']") == []
    with pytest.raises(RunError, match="its items do not wait for each other"):
        said(notebook, "ns = [note() for _ in 'ab']")


def test_axes_stay_with_their_figure(notebook):
    run(notebook, "from matplotlib.figure import Figure\ndef grid(n): return Figure().subplots(n)")
    run(notebook, "def owner(axes): return np.ravel(axes)[0].figure")

    for count in (1, 2):
        said(notebook, f"axes = grid({count})\nfig = owner(axes)")

        assert run(notebook, "fig is owner(axes)")


@pytest.mark.weekly
@on_both
def test_assigned_variables_share_objects_as_in_python(notebook):
    for text, test in [
        ("a = load()\nb = load()\nboth = [a, b]", "both[0] is a and both[1] is b"),
        ("a = load()\nw = wrap((wrap(a), old))", "w.item[0].item is a and w.item[1] is old"),
        ("t = [load() for _ in 'abc']\ne = evens(t)", "e[1] is t[2]"),
        ("t = [load() for _ in 'ab']\nws = [wrap(row) for row in t]", "ws[1].item is t[1]"),
        ("a = load()\nx, y = evens([a, 0, old])", "x is a and y is old"),
        ("t = [load() for _ in 'ab']\nw = wrap(t)\nv = wrap([*t])", "w.item is t is not v.item and v.item[0] is t[0]"),
        ("t = [count(x) for x in old[:0]]\nw = wrap(t)\nv = wrap([])", "w.item is t is not v.item"),
        ("e = shelf.copy()\ne = e.copy()", "e['x'] is old"),
        ("a = load()\nw = wrap(a)\nv = wrap(a)\na = count(a)", "w.item is v.item"),
        ("d = shelf.copy()\ne = d.copy()\nd['y'] = 1\nx = d.get('x')", "x is e['x'] is old"),
        ("e = {'x': [8]}\nc = e.get('x')\ne.setdefault('y', []).append(2)", "e['x'] is c"),
        ("e = shelf.copy()\ne['y'] = [1]\nd = e.copy()\ne['x'] = d.get('x')\nd['x'].sort()", "d['y'] is e['y']"),
        ("a = load()\nw = wrap(a)\nif not count(a):\n    w = 0", "w.item is a"),
        ("w = [old]\nif not count(old):\n    w = 0\nn = count(w)", "w[0] is old"),
        ("a, w = pair()", "w.item is a"),
        ("a, w = twins()", "w.item is a.item"),
        ("a, w = pair()\nw.item.append(2)\nn = count(a)", "n == 2"),
        ("w = wrap(load())\nb = []\nfor k in range(2):\n    b = w.item", "b is w.item"),
        ("a = load()\nw = wrap(list(a))", "w.item is not a"),
        ("from sklearn import pipeline, svm\nm = svm.SVC(C=count(old))\np = pipeline.make_pipeline(m)", "p[0] is m"),
    ]:
        assert said(notebook, text) == [], text
        assert run(notebook, test), text


def test_a_variable_that_the_cell_deletes_misses_no_change(notebook):
    text = "table = [old, old]\nold.sort()\ndel old\nc = max(table, key=len)\nc.append(1)"

    assert said(notebook, text + "\nif not count(c):\n    old = table[0]") == []
    assert run(notebook, "table[0] is table[1] is c, 'old' in globals()") == (True, False)


@on_processes
def test_a_link_that_a_class_drops_from_its_pickle_is_kept(notebook):
    run(notebook, "class Box:\n    def __init__(self, item): self.item = item")
    run(notebook, "class Lossy(Box):\n    def __getstate__(self): return {'other': self.item}")

    said(notebook, "a = load()\nb = Lossy(a)")

    assert run(notebook, "b.item is a")


@pytest.mark.parametrize(
    ("text", "name", "gone"),
    [
        ("a = load()\nd = vars(wrap(a)).copy()\nd['y'] = 1", "d", "d (1)"),
        ("a = load()\nw = wrap(a)\nif not count(a):\n    w = 0", "w", "w (1)"),
    ],
)
def test_a_variable_whose_earlier_version_is_gone_is_made_again(notebook, monkeypatch, text, name, gone):
    def result_of(self, holder, fetch, original=Observed.result_of):
        if holder == gone:
            raise MpregError("the node of this result was lost")
        return original(self, holder, fetch)

    assert said(notebook, text) == []
    monkeypatch.setattr(Observed, "result_of", result_of)

    assert ["must run once more" in message for message in said(notebook, text)] == [True]
    assert run(notebook, f"({name}['item'] if type({name}) is dict else {name}.item) is a")


def test_a_link_that_cannot_be_repaired_is_made_in_the_notebook(notebook):
    run(notebook, "def by_size(items): return {(len(items),): items}")

    (message,) = said(notebook, "a = load()\nd = by_size(a)")

    assert message.startswith("line 3 must run once more")
    assert run(notebook, "d[3,] is a")


@pytest.mark.parametrize(("count", "is_repaired"), [(1000, True), (1001, False)])
def test_links_in_very_many_containers_are_made_in_the_notebook(notebook, count, is_repaired):
    run(notebook, f"rows = [[k] for k in range({count})]\ndef wrap_all(rows): return list(map(wrap, rows))")

    assert bool(said(notebook, "e = wrap_all(rows)")) != is_repaired
    assert run(notebook, "e[-1].item is rows[-1]")


def test_the_search_for_links_ends_after_the_outer_objects(monkeypatch):
    value = [[[]], [[]]]

    assert len(sharing.places_in(value)) == 5
    monkeypatch.setattr(sharing, "_MOST_OBJECTS", 2)
    assert set(sharing.places_in(value)) == set(map(id, (value, *value, sharing.UNSEARCHED)))


def test_a_changed_variable_keeps_the_parts_that_it_shares(notebook):
    run(notebook, "held = wrap(wrap(wrap(wrap([]))))\ntrainer = {'weights': held.item.item.item.item, 'steps': 0}")

    assert said(notebook, "trainer['steps'] += 1") == []
    assert run(notebook, "trainer['steps'], trainer['weights'] is held.item.item.item.item") == (1, True)
    assert said(notebook, "shelf['x'] = load()") == []
    assert run(notebook, "shelf, old") == ({"x": [3, 1, 2]}, [1])
    said(notebook, "trainer['weights'].append(1)")
    assert run(notebook, "trainer['weights'], held.item.item.item.item") == ([1], [1])


@on_both
def test_a_loop_whose_function_changes_a_variable_gives_the_values_of_python(notebook):
    run(
        notebook,
        "seen, total = [], 0\ndef add(k):\n    global total\n    total += k\n    seen.append(k)\n    return total",
    )

    (reason,) = said(notebook, "sums = []\nfor k in (1, 2, 3):\n    sums.append(add(k))")
    assert "may change 'seen', so they are one step" in reason
    assert run(notebook, "sums, seen, total") == ([1, 3, 6], [1, 2, 3], 6)
    said(notebook, "more = []\nfor k in (1, 2):\n    more.append(add(k))", "-o last")
    assert run(notebook, "last['more']") == [7, 9]


@on_both
def test_a_line_whose_value_cannot_be_sent_runs_in_the_notebook_and_no_other_runs_twice(notebook, tmp_path):
    log = tmp_path / "log"
    run(notebook, f"def logged(x):\n    with open({str(log)!r}, 'a') as file:\n        file.write(x)\n    return x")
    text = "a = logged('a')\nup = np.frompyfunc(str.upper, 1, 1)\nb = logged('b')\na = up(a + b)\nc = logged(a)"

    lines = said(notebook, text)

    assert lines[0].startswith("line 3 must run once more, because its value cannot be sent from the node")
    assert run(notebook, "a, b, c") == ("AB", "b", "AB")
    assert sorted(log.read_text()) == ["A", "B", "a", "b"]
    with pytest.raises(UnserialisableResultError):
        said(notebook, "other = np.frompyfunc(str.lower, 1, 1) | retries(0)")


def test_a_slow_loop_that_is_one_step_says_so_while_it_runs(notebook, monkeypatch):
    # The loop only ends when the message has appeared.
    run(
        notebook,
        "import sys\ndef wait(k):\n    while 'one step' not in sys.stdout.getvalue():\n        time.sleep(0.01)",
    )

    monkeypatch.setattr(cell_findings, "SLOW_LOOP_S", SLOW_LOOP_S)
    assert said(notebook, "for k in (1, 2):\n    n = count(old)\n    m = n + k") == []
    monkeypatch.setattr(cell_findings, "SLOW_LOOP_S", 0.0)
    (message,) = said(notebook, "a = load()\nfor k in a:\n    a = wait(a)\n    m = k", "--assign --timeout 20")

    assert message.startswith("line 3 is one step")
    assert said(notebook, "n = cells.t.map(wait)", "--assign --timeout 20")[0].startswith("line 2 is one step")


def test_the_hint_for_a_lost_import_names_both_ways(notebook):
    said(notebook, "import fractions\nn = count(old)", "--no-assign")

    with capture_output() as captured:
        notebook.run_cell("fractions.Fraction(1)")

    assert "to an ordinary cell, or remove --no-assign" in captured.stdout


def test_a_variable_that_is_not_assigned_keeps_its_old_value(notebook):
    with capture_output() as captured:
        notebook.run_cell(
            "%%mpreg --assign\nold = []\nnew = []\nfor k in (1, 0):\n    old.append(1 / k)\n    new += old"
        )

    assert "Not assigned: old, new" in captured.stdout
    assert run(notebook, "old, 'new' in dir()") == ([1], False)


def test_a_cell_whose_only_fan_out_has_no_items_assigns_its_empty_list(notebook):
    assert said(notebook, "files = []\ncounts = [count(x) for x in files]") == []
    assert said(notebook, "sizes = [count(x) for x in files]") == []
    assert said(notebook, "by_name = {x: count(x) for x in files}") == []
    assert run(notebook, "counts, sizes, by_name") == ([], [], {})
    assert run(notebook, "%%mpreg --assign\n[count(x) for x in files]") == []


def test_a_cell_without_a_statement_does_nothing(shell):
    assert said(shell, "# n = 1\n\n# print(n)") == []
    assert not running_clusters()


def test_future_imports_of_earlier_cells_hold(notebook):
    run(notebook, "from __future__ import annotations")

    said(notebook, "def f(x: Later): pass\nif count(old):\n    def g(x: Later): pass\n    hint = g.__annotations__")

    assert run(notebook, "f.__annotations__, hint") == ({"x": "Later"},) * 2


def test_a_list_below_a_seed_has_the_numbers_of_python_and_a_frame(notebook):
    run(notebook, "def trial(size): return size * random.random()\nrandom.seed(0)\nright = [trial(2), trial(5)]")

    said(notebook, "random.seed(0)\npeaks = [trial(size) for size in (2, 5)]", "-o last")

    assert run(notebook, "last.frame('peaks')[['size', 'result']].values.tolist() == [[2, right[0]], [5, right[1]]]")


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_a_loop_whose_function_memoizes_has_a_frame_and_its_items(notebook, flags):
    run(notebook, "known = {}\ndef area(w, h): return known.setdefault((w, h), w * h)")
    loop = "for w in widths:\n  for h in (5, 7):\n    areas.append(area(w, h))"

    said(notebook, f"widths = [2, 3]\nareas = []\n{loop}\nbest = max(areas)", f"-o last {flags}")

    rows = run(notebook, "last.frame('areas')[['w', 'h', 'result']].values.tolist()")
    assert rows == [[2, 5, 10], [2, 7, 14], [3, 5, 15], [3, 7, 21]]
    assert run(notebook, "last['areas', 3, 5]") == 15


def test_without_a_cluster_a_cell_uses_the_automatic_one_or_says_how_to_start_nodes_with_resources(shell):
    with capture_output() as captured:
        shell.run_cell("%%mpreg\nn = abs(-1) @ ('gpu', 'model')")
    assert "%mpreg start node-1=gpu,model --processes" in captured.stdout
    assert not running_clusters()

    assert run(shell, "%%mpreg --always\nn = abs(-1)")["n"] == 1
    assert [cluster.name for cluster in running_clusters()] == ["automatic"]


def test_an_array_that_another_one_replaces_has_not_changed(notebook):
    run(notebook, "first = np.ones(3)\nholder = {'data': first}")

    assert said(notebook, "holder['data'] = np.zeros(2)") == []
    assert run(notebook, "first.tolist(), holder['data'].tolist()") == ([1, 1, 1], [0, 0])
