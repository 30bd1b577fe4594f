"""A fan-out keeps its steps above lines that only read it. If it must be one step, the cell says why."""

from itertools import product

import pytest

from mpreg_lab.workflow.notation import parse
from tests.cells.workflows.test_translation import execute, notebook  # noqa: F401
from tests.notebook.magics.test_magics import run, shell  # noqa: F401

SETUP = "def rate(k): return k * 5 % 7\nsizes = [3, 4, 5]"
FAN_OUTS = [
    "found = [(k, rate(k)) for k in sizes]",
    "found = []\nfor k in sizes:\n    found.append((k, rate(k)))",
    "ks = sorted(sizes)\nfound = [(k, rate(k)) for k in ks]",
]
READERS = [
    "for k, (_, v) in zip(sizes, found):\n    if v > top:\n        top, best = v, k",
    "for i, pair in enumerate(found):\n    if pair[1] > top:\n        top = pair[1]\n        best = sizes[i]",
    "for k, v in dict(found).items():\n    if v > top:\n        top, best = v, k",
    "best = found[0]\nfor pair in found:\n    best = max(best, pair)",
    "best = 0\nfor k, v in found:\n    best += k * v",
]


def test_a_fan_out_keeps_its_steps_above_a_loop_that_reads_it(shell):  # noqa: F811
    shell.run_cell(f"%mpreg start 1\n{SETUP}", store_history=True)
    for fan_out, reader, flag in product(FAN_OUTS, READERS, ["--assign", ""]):
        cell = f"top = 0\n{fan_out}\n{reader}\nchosen = best"

        run(shell, f"%%mpreg {flag} -o done\n{cell}")

        done = shell.user_ns["done"]
        assert done["chosen"] == execute(f"{SETUP}\n{cell}", {})["chosen"], cell
        assert any(len(group.steps) == 3 for group in done.record.groups), cell


def test_the_best_result_is_one_object_under_all_its_names(shell):  # noqa: F811
    shell.run_cell(f"%mpreg start 1\n{SETUP}", store_history=True)

    run(shell, f"%%mpreg --assign\nfound = [[k, rate(k)] for k in sizes]\n{READERS[3]}\nchosen = best")

    assert shell.ev("chosen is best is found[2]")


@pytest.mark.parametrize(
    ("above", "item", "items", "below", "facts"),
    [
        ("a = [[1], [2]]", "(v, heavy(v))", "a", "for v, _ in x: v.append(0)", ["'a'", "may change"]),
        ("a = [[1], [2]]", "grow(v)", "a", "", ["may change 'a'"]),
        ("a = numbers()", "heavy([v])", "a", "del a", ["'a'"]),
        ("random.seed(1)", "heavy([v, random.random()])", "old", "", ["seeded generator"]),
        ("a = b = load()", "heavy(a, v)", "old", "b.append(sum(x))", ["between lines 1 and", "'a'"]),
        ("import matplotlib.pyplot as plt", "plt.plot(heavy([v]))", "old", "plt.show()", ["one figure"]),
    ],
)
def test_a_fan_out_that_is_one_step_says_why(notebook, above, item, items, below, facts):  # noqa: F811
    for fan_out in (f"x = [{item} for v in {items}]", f"x = []\nfor v in {items}: x.append({item})"):
        (doubt,) = parse(f"{above}\n{fan_out}\n{below}", notebook, assigns=True).doubts

        assert all(fact in doubt for fact in [*facts, "one step"]), doubt


def test_a_loop_over_a_generator_that_outlasts_the_cell_runs_in_the_notebook(notebook):  # noqa: F811
    for fan_out in ("x = [heavy([v]) for v in a]", "x = []\nfor v in a: x.append(heavy([v]))"):
        (doubt,) = parse(f"a = numbers()\n{fan_out}", notebook, assigns=True).doubts

        assert all(fact in doubt for fact in ["'a'", "cannot be sent", "runs in the notebook"]), doubt


def test_a_loop_whose_function_reads_its_variable_says_so(notebook):  # noqa: F811
    (doubt,) = parse("x = []\nfor rows in [[1], [2]]: x.append(of_global(2))", notebook, assigns=True).doubts

    assert "loop variable 'rows'" in doubt


def test_a_comprehension_without_work_is_joined_without_a_message(notebook):  # noqa: F811
    assert not parse("a = b = load()\nx = [v + 1 for v in a]\nb.append(sum(x))", notebook, assigns=True).doubts


def test_checking_a_response_does_not_keep_a_loop_of_requests_in_order(notebook):  # noqa: F811
    execute("import requests\nsession = requests.Session()", notebook)
    execute(
        "def fetch(url):\n    reply = session.get(url)\n    reply.raise_for_status()\n    return reply.text", notebook
    )

    draft = parse("x = []\nfor url in 'ab': x.append(fetch(url))", notebook, assigns=True)

    assert not draft.doubts
