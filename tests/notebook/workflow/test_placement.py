"""A function with resources or nodes keeps them in each form of call of both magics, or a warning names it."""

import textwrap
from unittest import mock

import pytest

from mpreg_lab import terminal
from tests.notebook.parallel.comparing import open_notebook

WHERE = """
from mpreg_lab import current_step
from mpreg_lab.step_context import is_in_step
def where():
    return str(current_step().node) if is_in_step() else "notebook"
"""
PLACED = {
    "-r gpu": "def predict(x): return where()\ndef embed(x): return x",
    "lab -r gpu": "def predict_all(xs): return [where() for x in xs]",
    "-r disk": "def extract(x):\n    return where()\ndef fetch(x):\n    return x",
    "lab store": "def audit(x):\n    return where()",
}
HELPERS = """
import functools, threading
xs = list(range(6))
lock = threading.Lock()
def helper(x):
    return predict(x)
def outer(x):
    return helper(x)
def same(value):
    return value
def call(function, x):
    return function(x)
def run_all():
    return [predict(x) for x in xs]
class Pipeline:
    def score(self, x):
        return predict(x)
    def read(self, x):
        return extract(x)
    def place(self, x):
        return where()
pipeline = Pipeline()
class Lookalike:
    def predict(self, x):
        return where()
lookalike = Lookalike()
table = {"model": predict}
alias = predict
class Model:
    def judge(self, x):
        return where()
model = Model()
cluster.register(model.judge, resources="gpu")
bound = functools.partial(predict)
"""
WORKFLOWS = {
    "loop": "found = {}\nfor x in xs:\n    y = predict(x)\n    found[x] = y\ngot = list(found.values())",
    "loop over a result": "ys = sorted(xs)\ngot = [0] * 6\nfor y in ys:\n    got[y] = predict(y)",
    "whole loop": "got = []\nfor x in xs:\n    got.append(predict(len(got)))",
    "while": "got = []\nwhile len(got) < 2:\n    got.append(predict(1))",
    "if": "if xs:\n    got = [predict(1)]",
    "try": "try:\n    got = [predict(1)]\nexcept KeyError:\n    got = []",
    "expression": "got = [predict(1) + '']",
    "expression of each item": "got = [predict(x) + '' for x in xs]",
    "condition": "got = ['lab' for x in xs if predict(x) == 'lab'] + []\nassert len(got) == 6",
    "method of a result": "got = predict(1).split()",
    "dict": "found = {x: predict(x).lower() for x in xs}\ngot = list(found.values())",
    "generator": "got = sorted(predict(x) for x in xs)",
    "comprehension in an argument": "got = sorted([predict(x) for x in xs])",
    "map": "got = list(map(predict, xs))",
    "argument": "got = same([predict(1)])",
    "expression in an argument": "got = same([predict(1) + ''])",
    "argument of each item": "got = [same(predict(x)) for x in xs]",
    "helper in an argument": "got = same([helper(1)])",
    "helper": "got = [outer(x) for x in xs]",
    "helper of the cell": "def own(x):\n    return predict(x)\ngot = [own(x) for x in xs]",
    "helper with a loop": "got = run_all()",
    "passed on": "got = [call(predict, x) for x in xs]",
    "lambda": "got = [call(lambda y: predict(y), x) for x in xs]",
    "method": "got = [pipeline.score(x) for x in xs]",
    "method of an object of the cell": "made = Pipeline()\ngot = [made.score(x) for x in xs]",
    "method in a loop": "got = []\nfor x in xs:\n    got.append(pipeline.score(len(got)))",
    "partial of the cell": "made = functools.partial(predict)\ngot = [made(x) for x in xs]",
    "map in an argument": "got = same(list(map(predict, xs)))",
    "items of a loop": "got = []\nfor x in predict(1).split():\n    got.append(same(x))",
    "comprehension for a placed function": "got = predict_all([fetch(x) for x in xs])",
    "generator for a placed function": "ys = sorted(xs)\ngot = predict_all(fetch(y) for y in ys)",
    "key in an argument": "got = same([max(['desk', 'lab'], key=lambda name: predict(1) == name)])",
    "registered method": "got = [model.judge(x) for x in xs]",
    "other name": "got = [alias(x) for x in xs]",
    "other name again": "got = [alias(x + 1) for x in xs]",
    "entry of a dict": "got = [table['model'](x) for x in xs]",
    "partial": "got = [bound(x) for x in xs]",
    "pandas": "got = list(pd.Series(xs).apply(predict))",
    "two functions that one node has": "got = [predict(x) and audit(x) for x in xs]",
}
PARALLEL_CELLS = {
    "for": "got = []\nfor x in xs:\n    got.append(predict(x))",
    "comprehension": "got = [outer(x) for x in xs]",
    "one item": "got = [predict(x) for x in [1]]",
    "nested": "got = []\nfor x in xs:\n    for y in range(2):\n        got.append(pipeline.score(y))",
    "loop of a function": "got = run_all()",
    "pandas": "got = list(pd.Series(xs).apply(predict))",
}


@pytest.fixture(scope="module", params=["threads", pytest.param("processes", marks=pytest.mark.slow)])
def notebook(request, tmp_path_factory):
    start = "%mpreg start desk lab=gpu store=disk" + (" --processes" if request.param == "processes" else "")
    with open_notebook(tmp_path_factory.mktemp("placement"), start) as opened:
        opened.begin(WHERE)
        for line, cell in PLACED.items():
            assert opened.run(f"%%mpreg_functions {line}\n{cell}").error is None
        assert opened.run(HELPERS).error is None
        yield opened


def run(notebook, magic, cell):
    """Return the variable `got` of a cell, and its warnings."""
    notebook.shell.user_ns.pop("got", None)
    with mock.patch.object(terminal, "warn", wraps=terminal.warn) as warn:
        seen = notebook.run(f"{magic}\n{textwrap.dedent(cell)}")
    assert seen.error is None, (cell, seen.error)
    return notebook.shell.user_ns["got"], [call.args[0] for call in warn.call_args_list if "needs" in call.args[0]]


def as_workflow(notebook, cell, flags=""):
    return run(notebook, f"%%mpreg_workflow --assign {flags}", cell)


@pytest.mark.weekly
def test_each_form_of_a_workflow_runs_on_the_node_with_the_resource(notebook):
    found = {name: as_workflow(notebook, cell) for name, cell in WORKFLOWS.items()}

    assert not {name: each for name, each in found.items() if set(each[0]) != {"lab"} or each[1]}


def test_each_loop_of_a_parallel_cell_runs_on_the_node_with_the_resource(notebook):
    found = {name: run(notebook, "%%mpreg_parallel", cell) for name, cell in PARALLEL_CELLS.items()}
    found["--always"] = run(notebook, "%%mpreg_parallel --always", PARALLEL_CELLS["for"])

    assert not {name: each for name, each in found.items() if set(each[0]) != {"lab"} or each[1]}


def test_a_function_of_several_nodes_uses_all_of_them_and_no_other(notebook):
    got, warnings = as_workflow(notebook, "got = [audit(x) + '' for x in range(12)]")

    assert (set(got), warnings) == ({"lab", "store"}, [])


def test_a_statement_that_no_node_can_run_still_runs_and_names_the_functions(notebook):
    got, [warning] = as_workflow(notebook, "first = 1\ngot = [predict(1) + '', extract(1) + '']")

    assert got[0] == got[1]
    assert all(word in warning for word in ("line 3", "predict()", "'gpu'", "extract()", "'disk'"))


def nodes_of_items(notebook, name):
    steps = notebook.shell.user_ns["cluster"].runs[-1].record.steps
    return [step.node for key, step in steps.items() if key.startswith(f"{name}[")]


def test_each_stage_runs_on_the_nodes_of_its_own_function(notebook):
    _, warnings = as_workflow(notebook, "got = {}\nfor x in xs:\n    y = embed(x)\n    got[x] = y")
    assert (nodes_of_items(notebook, "each y"), warnings) == (["lab"] * 6, [])

    got, warnings = as_workflow(notebook, "got = sorted([embed(x) for x in xs])")
    assert (got, nodes_of_items(notebook, "embed(x)"), warnings) == ([*range(6)], ["lab"] * 6, [])

    # The loop itself makes the calls that a stage declines, and no node has both resources.
    _, [warning] = as_workflow(notebook, "got = {}\nfor x in xs:\n    a = fetch(x)\n    b = embed(a)\n    got[x] = b")
    assert (nodes_of_items(notebook, "each a"), nodes_of_items(notebook, "each b")) == (["store"] * 6, ["lab"] * 6)
    assert "fetch()" in warning
    assert "stages run on their own nodes" in warning


def test_a_placed_function_among_the_items_of_a_parallel_loop_keeps_its_resource(notebook):
    got, _ = run(notebook, "%%mpreg_parallel --always", "got = [function(1) for function in [predict] * 6]")

    assert got == ["lab"] * 6


def test_an_option_that_contradicts_the_function_wins_with_a_warning(notebook):
    got, [warning] = as_workflow(notebook, "got = helper(1) @ 'disk'")

    assert got == "store"
    assert all(word in warning for word in ("predict()", "'gpu'", "'disk'"))


def test_a_call_in_the_notebook_gets_a_warning(notebook):
    cells = [
        ("%%mpreg_workflow --assign", "with lock:\n    got = [predict(1)]"),
        ("%%mpreg_workflow --assign", "got = same(*[[predict(1)]])"),
        ("%%mpreg_parallel", "got = [helper(1)]"),
        ("%%mpreg_parallel --always", "got = predict_all(xs)"),
        ("%%mpreg_parallel", "got = []\nwhile len(got) < 2:\n    got.append(predict(1))"),
    ]
    for magic, cell in cells:
        got, warnings = run(notebook, magic, cell)

        assert set(got) == {"notebook"}, cell
        assert ["predict" in each and "'gpu'" in each and "notebook" in each for each in warnings] == [True], cell


STATE = """
import numpy as np, sqlite3, types
queue, items, pairs = [1, 2, 3], iter([5, 6, 7]), (x for x in [1, 2])
rng, memo = np.random.default_rng(0), {}
guarded = types.SimpleNamespace(lock=threading.Lock(), size=4)
database = sqlite3.connect(":memory:")
def draw(generator):
    return embed(int(generator.integers(100)))
def size_of(holder):
    return embed(holder.size)
def both(a, b):
    return a + b.size
"""
LEFT = "left = queue, list(items), list(pairs), int(rng.integers(100)), memo\ndatabase.close()"


@pytest.mark.parametrize(
    ("expression", "is_step"),
    [
        ("same(embed(queue.pop()) + queue.pop() * 10)", True),
        ("[same(embed(next(items)) * 2) for _ in range(3)]", True),
        ("[same(embed(int(rng.integers(100))) + x) for x in range(3)]", True),
        ("same(embed(guarded.size) + 1)", True),
        ("same(f'{embed(database.execute(\"select 2\").fetchone()[0]):>{guarded.size}}')", True),
        ("same([embed(x) + len(xs) for x in queue[1:]][0])", True),
        ("same(embed(1) if queue.pop() else 0)", True),
        ("same(embed(0) and queue.pop())", False),
        ("same([embed(int(rng.integers(100))) for _ in range(3)][1:] + [])", False),
        ("same(sum(embed(x) for x in pairs) + 1)", False),
        ("same(list(map(embed, items)))", False),
        ("same(memo.setdefault(1, embed(2)))", False),
        ("same(queue.remove(embed(queue[0])))", False),
        ("[same(draw(rng)) for _ in range(3)]", False),
        ("same(size_of(guarded))", False),
        ("same(both(embed(1), guarded))", False),
    ],
)
def test_the_rest_of_an_argument_with_a_placed_call_uses_the_values_of_the_notebook(notebook, expression, is_step):
    names = notebook.shell.user_ns
    notebook.run(f"{STATE}\nexpected = {expression}\n{LEFT}")
    expected = names["expected"], names["left"]
    notebook.run(STATE)

    with mock.patch.object(terminal, "warn", wraps=terminal.warn) as warn:
        assert notebook.run(f"%%mpreg_workflow -o run\ngot = {expression}").error is None
    notebook.run(LEFT)

    assert (names["run"]["got"], names["left"]) == expected
    assert any("embed() needs" in call.args[0] for call in warn.call_args_list) is not is_step
    assert any(step.node == "lab" for step in names["run"].record.steps.values()) or not is_step


def test_a_compiled_function_gets_a_warning_only_if_the_notebook_may_call_it(notebook):
    notebook.run("import math\ncluster.register(math.cbrt, resources='gpu')")
    try:
        assert as_workflow(notebook, "got = [math.cbrt(x) for x in [8, 8]]") == ([2, 2], [])
        assert nodes_of_items(notebook, "got") == ["lab", "lab"]
        for cell in ("with lock:\n    got = math.cbrt(8)", "got = same(*[math.cbrt(8)])"):
            got, [warning] = as_workflow(notebook, cell)

            assert got == 2
            assert "cbrt() needs the resource 'gpu'" in warning
    finally:
        notebook.run("cluster.unregister('cbrt')")


def test_threads_get_a_warning(notebook):
    got, [warning] = as_workflow(notebook, "got = [predict(x) for x in xs]", "--threads")

    assert set(got) == {"threads"}
    assert all(word in warning for word in ("predict()", "'gpu'", "threads"))


def test_code_that_only_looks_like_a_placed_call_gets_no_resource_and_no_warning(notebook):
    cells = [
        "got = [lookalike.predict(x) + '' for x in xs]",
        "got = [pipeline.place(x) + '' for x in xs]",
        "got = [where() + 'predict'[:0] for x in xs]",
    ]
    for cell in cells:
        _, warnings = as_workflow(notebook, cell)

        steps = notebook.shell.user_ns["cluster"].runs[-1].workflow.steps
        assert ({step.resources for step in steps}, warnings) == ({frozenset()}, []), cell
        assert run(notebook, "%%mpreg_parallel", f"kept = predict\n{cell}")[1] == []


def test_a_placed_statement_is_a_hit_and_a_dry_run_knows_that(notebook):
    cell = "got = [predict(x) + '!' for x in xs]"
    as_workflow(notebook, cell, "--cache")

    assert notebook.run(f"%%mpreg_workflow --cache --dry-run -o plan\n{cell}").error is None
    got, _ = as_workflow(notebook, cell, "--cache")

    steps = notebook.shell.user_ns["cluster"].runs[-1].record.steps.values()
    assert (set(got), {step.status for step in steps}) == ({"lab!"}, {"cached"})
    assert not notebook.shell.user_ns["plan"].will_run


def test_a_helper_in_an_argument_changes_the_variable_of_the_notebook_and_a_warning_names_the_function(notebook):
    notebook.run("""
        import operator
        log = []
        def note(value):
            log.append(value)
        def logged(value):
            note(value)
            return value
        def harmless(value):
            return operator.pop if value is None else value
    """)

    got, [warning] = as_workflow(notebook, "got = same(logged(predict(2)))")

    assert (got, notebook.shell.user_ns["log"]) == ("notebook", ["notebook"])
    assert "predict() needs the resource 'gpu'" in warning
    assert as_workflow(notebook, "got = same(harmless(predict(2)))") == ("lab", [])
