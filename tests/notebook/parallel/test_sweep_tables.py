"""A sweep has a row for each combination, and names the best one that plain Python finds. The seeds draw the sweeps."""

import csv
import html
import io
import random
import re

import pytest

from mpreg_lab import Run
from mpreg_lab.client.runs.variables import RunVariables
from mpreg_lab.parallel_loops.runtime.planning.planner import Planner
from mpreg_lab.parallel_loops.runtime.reporting import logbook
from mpreg_lab.view.reports.results_tab import ResultsQuery
from tests.notebook.parallel.comparing import open_notebook

pytestmark = pytest.mark.slow

NEST = "for a in A:\n    for b in B:\n        "
PREPARED = "for a in A:\n    k = a + 0\n    for b in B:\n        "
FORMS = [
    f"{NEST}score = fit(a, b)",
    f"{NEST}score = fit(a, b)\n        if score > best:\n            best, pair = score, (a, b)",
    f"{NEST}out.append(fit(a, b))",
    f"{NEST}table[a, b] = fit(a, b)",
    f"{NEST}if a == b:\n            continue\n        score = fit(a, b)",
    "for a, b in product(A, B):\n    score = fit(a, b)\n    print(score)",
    f"{PREPARED}out.append(fit(k, b))",
    f"{PREPARED}score = fit(k, b)\n        if score > best:\n            best = score",
    "for a in A:\n    for b in range(a + 1):\n        score = fit(a, b)\n        out.append((a, b, score)[2] + 0 * b)",
    "out = [fit(a, b) for a in A for b in B]",
    "out = [fit(a, b) for a in A for b in B if a != b]",
    "out = [fit(a, b) for a, b in product(A, B)]",
    "out = {(a, b): fit(a, b) for a in A for b in B}",
    "out = [[fit(a, b) for b in B] for a in A]",
]
WAYS = ["parallel --always", "parallel", "parallel --cache", "workflow", "workflow --always", "workflow --cache"]


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    """With a cluster of its own, a workflow cell would always have steps."""
    with open_notebook(tmp_path_factory.mktemp("cells")) as notebook:
        yield notebook


def setup_for(rng):
    """Return the variables of a sweep with ties. The first call leaves a score that the first row repeats."""
    scores = [rng.choice([1, 2, 3, 0.25, 0.5, 7.5]) for _ in range(7)]
    return f"""
from itertools import product
A = list(range({rng.choice([2, 3, 11])}))
B = {rng.sample(range(5), rng.randint(2, 4))}
def fit(a, b):
    slow(1)
    return {scores}[(3 * a + b // 2) % 7]
out, table, best, score = [], {{}}, 0, fit(0, B[0])
"""


def plain_scores(setup, cell):
    names, found = {"slow": abs, "print": id}, {}
    exec(setup, names)
    fit = names["fit"]
    names["fit"] = lambda a, b: found.setdefault((a, b), fit(a, b))
    exec(cell, names)
    return found


def run_of(notebook, way, cell):
    seen = notebook.run(f"%%mpreg_{way} -o _run\n{cell}")
    assert seen.error is None
    return notebook.shell.user_ns["_run"]


def page_of(run, query):
    tab, record = (RunVariables(run), run._drawn) if type(run) is Run else (run._variables, run.record)
    while (page := tab.page(record, query)).is_loading:
        pass
    return page


def shown(run):
    """Return the name of the loop, and its page in the tab Results."""
    page = page_of(run, ResultsQuery(run.record.groups[0].name if type(run) is Run else ""))
    return page.key, page


def scores_in(rows):
    found = []
    for row in rows:
        score = next(row[name] for name in ("score", "out", "table", "result") if name in row)
        if str(score) not in ("", "nan", "None", "<NA>"):
            found.append(((int(row["a"]), int(row["b"])), float(score)))
    return found


def check(notebook, monkeypatch, seed):
    rng = random.Random(seed)
    cell = FORMS[seed % len(FORMS)]
    way = WAYS[(seed + seed // len(FORMS)) % len(WAYS)]
    setup = setup_for(rng)
    expected = plain_scores(setup, cell)
    first = rng.choice([0, 1])
    # The first items run in the notebook, and the others on nodes.
    monkeypatch.setattr(
        Planner, "goes_parallel", lambda self, item: self.done > first and self.left and self._prepare()
    )
    monkeypatch.setattr("mpreg_lab.parallel_loops.runtime.planning.planner._COMBINATION_S", 0)
    if way == "parallel" and len(set(expected)) < 30:
        way += " --always" * (first or len({a for a, _ in expected}) < 3)
    notebook.begin(setup)
    if "--cache" in way:  # Some items are cached.
        notebook.run("whole = A; A = A[:1]")
        run_of(notebook, way, cell)
        notebook.run("A = whole; out, table, best = [], {}, 0")
    run = run_of(notebook, way, cell)

    case = f"seed {seed}: {way}\n{cell}"
    name, page = shown(run)
    assert page.items is not None, case
    table = [dict(zip(page.items.columns, row.texts, strict=True)) for row in page.items.rows]
    text = page_of(run, ResultsQuery(name, target="file")).export.text
    for rows in (table, list(csv.DictReader(io.StringIO(text.lstrip("\ufeff")))), run.frame(name).to_dict("records")):
        assert {"a", "b"} <= rows[0].keys(), (case, page.items.note)
        assert scores_in(rows) == list(expected.items()), (case, page.items.note)
    if len(set(expected.values())) > 1:
        a, b = max(expected, key=expected.get)
        found = re.search(r"Highest (\S+) at (.*?)(, tied|\. )", page.chart.summary)
        assert found, (case, page.chart.note)
        assert float(found[1]) == expected[a, b], case
        assert set(found[2].split(", ")) <= {f"a={a}", f"b={b}"}, case
        assert found[0] in html.unescape(run.to_html()), case


@pytest.mark.parametrize("seed", [*range(28), *(pytest.param(n, marks=pytest.mark.weekly) for n in range(28, 420))])
def test_a_drawn_sweep_has_the_table_and_the_best_row_of_plain_python(notebook, monkeypatch, assume, seed):
    assume("loops are brief", "loops stay on nodes")
    check(notebook, monkeypatch, seed)


def test_inner_loops_on_nodes_make_one_table(notebook, assume):
    assume("loops are brief", "loops stay on nodes")
    setup = setup_for(random.Random(0))
    cell = "for a in A[:2]:\n    best = fit(a, B[0]) + best\n    for b in B:\n        score = fit(a, b) + 0 * best"
    notebook.begin(setup)

    run = run_of(notebook, "parallel --always", cell)

    frame = run.frame(shown(run)[0])
    assert scores_in(frame.to_dict("records")) == list(plain_scores(setup, cell).items())


@pytest.mark.parametrize(
    "cell",
    [
        f"{NEST}score = fit(a, b)",
        "k = 2\nwhile k < 4:\n    k = 1 + len([slow(n) for n in range(k)])",
        "for a in A:\n    k = fit(a, 0)\n    for b in B:\n        score = fit(a, b)",
    ],
    ids=["too many", "last execution", "on a node"],
)
def test_a_partial_table_says_so_and_names_no_best(notebook, monkeypatch, cell):
    monkeypatch.setattr(logbook, "MOST_COMBINATIONS", 3)
    notebook.begin("A = B = range(3)\ndef fit(a, b): return slow(a + b)")

    run = run_of(notebook, "parallel --always", cell)

    name, page = shown(run)
    assert re.search("the first 3 of 9|Partial", page.items.note)
    assert re.search("covers only|partial", run.frame(name).attrs["note"])
    assert "Highest" not in run.to_html()


def test_a_loop_that_sums_up_its_inner_loop_has_a_row_for_each_outer_item(notebook):
    notebook.begin("out = {}")
    inner = "for fold in (1, 2):\n        one = slow(a * fold)\n        total += one"
    cell = f"for a in (1, 2):\n    total = 0\n    {inner}\n    out[a] = total"

    frame = run_of(notebook, "parallel --always", cell).frame("out")

    assert frame["out"].tolist() == list(notebook.shell.user_ns["out"].values())
    assert {"fold", "one"}.isdisjoint(frame.columns)


def test_the_iteration_that_leaves_a_loop_has_its_score(notebook):
    notebook.begin("def fit(n): return n * n")

    run = run_of(notebook, "workflow", "for n in range(9):\n    score = fit(n)\n    if score > 3:\n        break")

    assert run.frame(shown(run)[0])["score"].tolist() == [0, 1, 4]


INDEXED = "for i, a in enumerate(A):\n    for j, b in enumerate(B):\n        "
ORDINARY = {
    "grid": f"{INDEXED}grid[i, j] = fit(a, b)",
    "score": f"{NEST}if not is_valid(a, b):\n            continue\n        score = fit(a, b)",
    "late": f"{NEST}try:\n            late = fit(a, b) // is_valid(a, b)\n        except ArithmeticError: pass",
    "found": f"{NEST}if (found := fit(a, b)) > best:\n            best = found",
    "table": f"{NEST}table.setdefault(a, {{}})[b] = fit(a, b)",
    "loss": f"{NEST}columns['loss'].append(fit(a, b))",
    "frame": f"{NEST}frame.loc[a, b] = fit(a, b)",
    "out": f"{NEST}out += [fit(a, b)]",
    "chosen": "for a in A:\n    if a != 1:\n        for b in B:\n            chosen.append(fit(a, b))",
}
REPEATING = """
import numpy as np, pandas as pd
A, B = [0, 1, 2], [0, 1, 2, 3]
def is_valid(a, b): return a != b
def fit(a, b):
    slow(1)
    return 5 + 2 * (a == 2 and b < 2)
grid, frame = np.zeros((3, 4)), pd.DataFrame(0, A, B)
out, chosen, table, columns, best, score, late = [], [], {}, {"loss": []}, 0, 5, 5
"""


# A brief inner loop in the notebook runs as it was written, so it cannot tell which assignments it has skipped.
@pytest.mark.parametrize(
    ("column", "way"),
    [(name, "parallel --always") for name in ORDINARY]
    + [(name, "workflow") for name in ORDINARY if name not in ("score", "late")],
)
def test_scores_are_found_wherever_a_sweep_keeps_them_also_if_they_repeat(notebook, assume, column, way):
    assume("loops are brief", "loops stay on nodes")
    cell = ORDINARY[column]
    expected = plain_scores(REPEATING, cell)
    if "is_valid" in cell:
        expected = {(a, b): score for (a, b), score in expected.items() if a != b}
    notebook.begin(REPEATING)

    run = run_of(notebook, way, cell)

    frame = run.frame(column).rename(columns={"result": column})
    assert {(row.a, row.b): getattr(row, column) for row in frame.dropna(subset=column).itertuples()} == expected


@pytest.mark.parametrize(
    "cell",
    [
        "for a in A:\n    with nullcontext():\n        for b in B:\n            score = fit(a, b)",
        "for a in A:\n    for b in B[:2]:\n        score = fit(a, b)\n    for b in B[2:]:\n        score = fit(b, a)",
    ],
    ids=["with", "two loops"],
)
def test_the_last_score_of_an_inner_loop_is_not_the_best_one(notebook, cell):
    notebook.begin(f"from contextlib import nullcontext\n{REPEATING}\ndef fit(a, b): return slow(a + b)")

    assert "Highest" not in run_of(notebook, "parallel --always", cell).to_html()


def test_a_loop_whose_later_executions_stay_in_the_notebook_is_partial(notebook, monkeypatch):
    monkeypatch.setattr(Planner, "goes_parallel", lambda self, item: self._prepare() and not names["a"])
    names = notebook.shell.user_ns
    notebook.begin(REPEATING)

    run = run_of(notebook, "parallel", "a = 0\nwhile a < 3:\n    for b in B:\n        score = slow(a + b)\n    a += 1")

    assert "partial" in run.frame(shown(run)[0]).attrs["note"]


def test_a_score_that_is_not_a_number_has_no_column_of_its_own(notebook):
    notebook.begin()

    run = run_of(notebook, "workflow", "for n in range(3):\n    score = slow(n) if n else float('nan')")

    assert [name for name in run.frame(shown(run)[0]) if "score" in name] == ["score"]


@pytest.mark.parametrize("first", [0, 1, 9], ids=["on nodes", "mixed", "in the notebook"])
@pytest.mark.parametrize("cell", [FORMS[2], FORMS[6], FORMS[9]], ids=["nested", "prepared", "comprehension"])
def test_the_frame_of_a_list_has_each_result_beside_its_parameters(notebook, monkeypatch, assume, cell, first):
    assume("loops are brief", "loops stay on nodes")
    monkeypatch.setattr(Planner, "goes_parallel", lambda self, item: self.done >= first and self._prepare())
    monkeypatch.setattr("mpreg_lab.parallel_loops.runtime.planning.planner._COMBINATION_S", 0)
    setup = f"{REPEATING}\ndef fit(a, b): return slow(0) + 10 * a + b"
    notebook.begin(setup)

    frame = run_of(notebook, "workflow", cell).frame("out")

    assert frame[["a", "b", "result"]].values.tolist() == [
        [*at, each] for at, each in plain_scores(setup, cell).items()
    ]


def test_a_loop_in_the_notebook_tells_a_skipped_score_from_an_equal_one(notebook, assume):
    assume("loops are brief")
    notebook.begin(REPEATING)

    run = run_of(notebook, "workflow", "for a in A:\n    if is_valid(a, 1):\n        score = fit(a, 3)")

    assert run.frame("score")["score"].fillna(0).tolist() == [5, 0, 5]
