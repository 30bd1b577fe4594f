"""Each remedy of a parallel cell helps: the loop then makes no call in the notebook. Other cells get no advice."""

import re
from types import SimpleNamespace

import pytest

from mpreg_lab.notebook.parallel import report
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime import loop
from mpreg_lab.parallel_loops.runtime.planning import planner
from mpreg_lab.parallel_loops.runtime.planning.meter import Meter
from mpreg_lab.parallel_loops.runtime.reporting.messages import cause_of, remedy_for

OVER = "found = [f(i) for i in range(3)]"
DRAWS = "def f(i): return slow(i) + random.random()\nrandom.seed(1)"
OWN_GENERATOR = "def f(i): return slow(i) + random.Random(i).random()"
NOTES = "seen = {}\ndef f(i):\n  getattr(seen, 'up' + 'date')(last=i)\n  return slow(i)"
QUERY = "import sqlite3\ndef f(i): return slow({}.execute('select 1').fetchone()[0])\n"
WORDS = "words = {f'w{n}' for n in range(99)}\n"
IN_ORDER = "def f(i): return slow(i), [word * i for word in {}]"
OF_ARGUMENT = "def ranks(vocabulary): return list(enumerate({}))\ndef f(i): return slow(i), ranks(words)"
SLIDER = "import ipywidgets\nslider = ipywidgets.IntSlider(7)"
CACHED = """
import functools
@functools.cache
def account(i): return {'n': i}
def f(i): return slow(i), account(i)
def everything(): return [f(i) for i in range(3)]
"""
FOREST = """
from sklearn import model_selection, tree
np.random.seed(1)
def judge(model, X, y): return slow(1) + model.predict(X).sum()
"""
SCORES = (
    "model = tree.ExtraTreeRegressor({})\n"
    "scores = model_selection.cross_val_score(model, np.arange(18).reshape(9, 2), range(9), scoring=judge, cv=3)\n"
    "del model"
)
FOLLOWED = {
    "add --seed 0": ((DRAWS, OVER), (DRAWS, OVER, "--always --seed 0")),
    "random generator in each iteration": (
        ("rng = random.Random(1)\ndef f(i): return slow(i) + rng.random()", OVER),
        (OWN_GENERATOR, OVER),
    ),
    "is used, add --independent": ((NOTES, OVER), (NOTES, f"{OVER}\ndel seen", "--always --independent")),
    "If the iterations are independent, add --independent": (
        (CACHED, "found = str(everything())"),
        (CACHED, "found = str(everything())", "--always --independent"),
    ),
    "write sorted(words) where": (
        (WORDS + IN_ORDER.format("words"), OVER),
        (WORDS + IN_ORDER.format("sorted(words)"), OVER),
    ),
    "write sorted(vocabulary) where": (
        (WORDS + OF_ARGUMENT.format("vocabulary"), OVER),
        (WORDS + OF_ARGUMENT.format("sorted(vocabulary)"), OVER),
    ),
    "give each a random_state": ((FOREST, SCORES.format("")), (FOREST, SCORES.format("random_state=0"))),
    "Read the values of 'slider'": (
        (SLIDER, "found = [slow(slider.value) for _ in 'abc']"),
        (SLIDER, "value = slider.value\nfound = [slow(value) for _ in 'abc']"),
    ),
    "store it in the last line": (
        ("def f(job): job['x'] = slow(1)", "jobs = [{}, {}, {}]\nfor job in jobs:\n  f(job)"),
        ("", "jobs = [{}, {}, {}]\nfor job in jobs:\n  x = slow(1)\n  job['x'] = x"),
    ),
    "open a connection": (
        (QUERY.format("db") + "db = sqlite3.connect(':memory:')", f"{OVER}\ndb.close()"),
        (QUERY.format("sqlite3.connect(':memory:')"), OVER),
    ),
    "plain data": (
        ("def f(i): return slow(i), (n for n in [i])", OVER),
        ("def f(i): return slow(i), [n for n in [i]]", OVER),
    ),
    "its own files": (
        ("from pathlib import Path\ndef f(i): return Path('a').write_text(str(slow(i))), Path('a').read_text()", OVER),
        ("from pathlib import Path\ndef f(i): return Path(f'a{i}').write_text(str(slow(i)))", OVER),
    ),
    "draw it in another": (
        ("import matplotlib.pyplot as plt\ndef f(i): plt.plot([slow(i)])", "for i in range(3): f(i)\nplt.close()"),
        ("import matplotlib.pyplot as plt", "for i in range(3):\n  y = slow(i)\n  plt.plot([y])\nplt.close()"),
    ),
}


def run(notebook, setup, cell, flags="--always"):
    notebook.begin(setup)
    seen = notebook.run(f"%%mpreg_parallel {flags}\n{cell}")
    assert seen.error is None, cell
    return seen


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("words", FOLLOWED)
def test_following_a_remedy_takes_the_calls_out_of_the_notebook(notebook, assume, words):
    assume("loops are slow", "loops stay on nodes")
    written, corrected = FOLLOWED[words]

    before = run(notebook, *written)

    assert words in before.said
    after = run(notebook, *corrected) if "--seed" in words else notebook.compare(*corrected)  # It draws other numbers.
    assert (before.here > 0, after.here) == (True, 0)


def test_each_remedy_is_followed_by_a_test():
    texts = ("changes 'slider'", "cannot be checked", "cannot be sent", "draws from", "uses the order")
    names = ("slider", "<random>", "<figure>", "<files>")
    reasons = [Reason(0, text, cause, name) for cause in Cause for text in texts for name in names]
    remedies = {remedy_for(reason, flags) for reason in reasons for flags in ((), ("--seed", "--independent"))}
    followed = [*FOLLOWED, "sorted(", "per_node", "Add --always", "Add --processes"]  # The last is for jobs.

    assert [remedy for remedy in remedies - {""} if not any(words in remedy for words in followed)] == []


def test_always_takes_a_seeded_loop_to_the_nodes(notebook, clock, assume, monkeypatch):
    monkeypatch.setattr(planner, "_MOST_UNMEASURED", 5)
    assume("loops are slow")
    clock.step_s = 0.2
    cell = "found = [os.times() and np.hypot(i, 1) for i in range(6)]"

    before = run(notebook, "", cell, "--seed 0")

    assert (before.here, "Add --always" in before.said) == (6, True)
    assert notebook.compare("", cell, "--seed 0 --always").here == 0


def test_loading_a_costly_variable_on_each_node_helps(notebook, clock, assume):
    assume("loops are slow")
    clock.step_s = 0.2
    records = "[{'n': [n]} for n in range(100_000)]"
    costly = f"records = {records}\ndef f(i): return slow(len(records) + i)"
    loaded = f"import mpreg_lab\n@mpreg_lab.per_node\ndef load(): return {records}\n"
    loaded += "def f(i): return slow(len(load()) + i)"
    over = "found = [f(i) for i in range(6)]"

    before = run(notebook, "", f"{costly}\n{over}\ndel records", "")

    assert (before.here, "per_node" in before.said) == (6, True)
    after = run(notebook, loaded, over, "")
    assert (after.here <= 1, after.variables["found"]) == (True, before.variables["found"])


def test_no_remedy_proposes_a_flag_that_is_given():
    texts = ("changes 'x'", "has a Lock in 'x', which cannot be checked", "draws from the seeded generator")
    reasons = [Reason(0, text, cause, name) for cause in Cause for text in texts for name in ("x", "<random>")]
    proposed = {(reason, flag) for reason in reasons for flag in re.findall(r"--\w+", remedy_for(reason))}

    assert {flag for _, flag in proposed} == {"--always", "--independent", "--processes", "--seed"}
    assert [flag for reason, flag in proposed if flag in remedy_for(reason, [flag])] == []
    assert [reason for reason in reasons if ". " in remedy_for(reason)] == []


def test_a_cell_with_a_flag_is_not_told_to_add_it(notebook, assume):
    assume("loops are slow")
    cell = "def search():\n  random.seed(1)\n  return [f(i) for i in range(3)]\nfor _ in [1]: pass\nsearch()"

    said = run(notebook, DRAWS, cell, "--always --seed 0").said

    assert ("in each iteration" in said, "--seed" in said) == (True, False)


@pytest.mark.parametrize(("worth_s", "has_remedy"), [(0, True), (3600, False)])
def test_a_loop_that_ends_soon_only_gets_its_reason(notebook, assume, monkeypatch, worth_s, has_remedy):
    assume("loops are slow")
    monkeypatch.setattr(loop, "WORTH_ADVICE_S", worth_s)

    said = run(notebook, DRAWS, OVER).said

    assert ("seeded generator" in said, "--seed" in said) == (True, has_remedy)


def test_a_loop_that_reads_a_slider_gets_its_remedy_although_it_ends_soon(notebook, assume, monkeypatch):
    assume("loops are slow")
    monkeypatch.setattr(loop, "WORTH_ADVICE_S", 3600)

    for cell in ("found = [slow(slider.value) for _ in 'abc']", OVER):
        said = run(notebook, f"{SLIDER}\ndef f(i): return slow(i * slider.value)", cell).said

        assert "Read the values of 'slider' before the loop" in said, cell


@pytest.mark.parametrize(("iteration_s", "remedies"), [(0.9, 0), (1.1, 1)])
def test_loops_that_return_to_the_notebook_share_one_remedy_if_they_are_long(
    notebook, monkeypatch, assume, iteration_s, remedies
):
    assume("loops are brief", "loops stay on nodes")
    add = Meter.add_on_nodes
    monkeypatch.setattr(Meter, "add_on_nodes", lambda self, count, *_: add(self, count, count * iteration_s))
    setup = f"{NOTES}\n{NOTES.replace('seen', 'other').replace('f(i)', 'g(i)')}"

    said = run(notebook, setup, f"{OVER}\n{OVER.replace('f(i)', 'g(i)')}").said

    assert (said.count("runs in order"), said.count("--independent")) == (2, remedies)


def test_the_function_of_an_apply_does_not_have_our_name():
    assert cause_of(2, Reason(0, "changes 'applied_function.calls'")) == "it changes the applied function"


@pytest.mark.parametrize(
    ("flags", "line", "took_s", "words"),
    [
        ("", "wait()", 2.9, ""),
        ("", "wait()", 3.1, r"The magic has run no loop of this cell in parallel\.\n"),
        ("", "list(walk())", 3.1, r".* the loop in walk\(\) to Python, because the function is a generator\.\n"),
        ("--graph", "wait()", 3.1, ""),
    ],
)
def test_a_slow_cell_says_only_that_nothing_was_parallel(notebook, monkeypatch, flags, line, took_s, words):
    clock = SimpleNamespace(now_s=0.0)
    fake = SimpleNamespace(**{**vars(report.runtime), "monotonic": lambda: clock.now_s})
    for module in ("report", "magic"):
        monkeypatch.setattr(f"{report.__package__}.{module}.runtime", fake)
    notebook.begin("def wait(): _wait()\ndef walk():\n  for _ in [1]: yield wait()")
    notebook.shell.user_ns["_wait"] = lambda: setattr(clock, "now_s", took_s)

    assert re.fullmatch(words, notebook.run(f"%%mpreg_parallel {flags}\nfound = {line}").said)


@pytest.mark.parametrize(
    ("cell", "is_offered"),
    [
        ("for n in (1, 0):\n  share = 1 / n", True),
        ("shares = [slow(1 / n) for n in (1, 0)]", True),
        ("for n in (1, 2):\n  share = 1 / n\nshar", False),
        ("try:\n  for n in (1, 0): share = 1 / n\nexcept ArithmeticError: pass\nshar", False),
    ],
)
def test_only_the_error_of_an_iteration_offers_to_debug_one(notebook, monkeypatch, cell, is_offered):
    monkeypatch.setenv("MPREG_PROGRESS", "on")
    notebook.begin()

    seen = notebook.run(f"%%mpreg_parallel\n{cell}")

    assert seen.error is not None
    told = seen.said + "".join(getattr(seen.error, "__notes__", ()))  # It has notes if it comes from a node.
    assert told.count("debug the iteration") == is_offered


@pytest.mark.parametrize(
    "search", ["next((n for n in range(9) if n > goal), 0)", "len([*filter(lambda n: n > goal, range(9))])"]
)
def test_a_constant_that_a_generator_or_a_lambda_reads_is_not_missed(notebook, search):
    body = f"a = slow(i)\n  first = a\n  goal = 2\n  n = {search}\n  a = slow(n)\n  found.append((first, n, a))"

    seen = notebook.compare("", f"found = []\nfor i in range(4):\n  {body}")

    assert (seen.here, seen.reasons) == (0, ())
