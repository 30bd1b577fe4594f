"""A comprehension inside an argument gets stages, and still has the objects and the numbers of plain Python."""

import pytest

from tests.notebook.stages.cells import SETUP, compare, fan_outs, last_run, last_steps, run_cell
from tests.notebook.stages.cells import notebook as notebook
from tests.notebook.stages.test_invisible import STATE, computed

ASSEMBLING = """
class Shop:
    def __init__(self, n):
        self.n = n
def opened():
    return [Shop(1), Shop(2)]
shops = opened()
def visit(shop):
    return loud(shop.n)
def known(found, shops):
    return [shop in found for shop in shops]
def named(values):
    print("naming")
    column = pd.Series(values)
    column.unit = "kg"
    return column
def unit_of(column):
    return getattr(column, "unit", None)
def with_head(values):
    whole = np.array(values)
    return whole, whole[:1]
def overlaps(pair):
    return bool(np.shares_memory(*pair))
def doubled(values):
    for value in values:
        yield 2 * value
def added(values):
    return int(sum(values))
def ordered(values):
    return sorted(values)
cluster.clear_cache()
"""
ASSEMBLED = {
    "keys": "out = known({shop: visit(shop) for shop in shops}, shops)",
    "labels": "out = known(pd.Series({shop: visit(shop) for shop in shops}), shops)",
    "zipped": "out = known(dict(zip(shops, [loud(n) for n in months])), shops)",
    "result": "new = opened()\nout = known({shop: visit(shop) for shop in new}, new)",
    "attribute": "out = unit_of(named([loud(n) for n in months]))",
    "view": "out = overlaps(with_head([loud(n) for n in months]))",
    "generator": "out = added(doubled([loud(n) for n in months]))",
}


@pytest.mark.parametrize("form", ASSEMBLED)
def test_a_call_gets_the_original_of_an_assembled_argument(notebook, form):
    notebook.begin(SETUP + ASSEMBLING)
    plain = notebook.run(ASSEMBLED[form])
    expected = notebook.shell.user_ns["out"]
    notebook.begin(SETUP + ASSEMBLING)

    for flags in ("", "--cache", "--cache"):
        seen = notebook.run(f"%%mpreg_workflow {flags}\n{ASSEMBLED[form]}")
        run = last_run(notebook)

        assert (seen.error, seen.printed.partition("Out:")[0]) == (None, plain.printed), flags
        assert (run["out"], len(fan_outs(run))) == (expected, 1), flags
    assert run.record.steps["out"].status == "cached"

    notebook.run("cluster.clear_cache()")
    assert run_cell(notebook, ASSEMBLED[form], "--cache --detach").wait()["out"] == expected


@pytest.mark.parametrize(
    "items",
    [
        "[same(shop) for shop in new]",
        "{same(shop): 1 for shop in new}",
        "{same(shop): visit(shop) for shop in new}",
        "[first(new) for n in months]",
        "{first(new): n for n in months}",
    ],
)
def test_a_lookup_around_a_comprehension_finds_the_objects_that_its_calls_return(notebook, items):
    setup = ASSEMBLING + "def same(shop):\n    return shop\ndef first(shops):\n    return shops[0]"

    run = compare(notebook, f"new = opened()\nout = known({items}, new)\ndel new", setup)

    assert run["out"] == [True, "same" in items]


def test_a_call_whose_assembled_argument_can_be_copied_is_cached_by_its_value(notebook):
    cell = "out = added(ordered([loud(n) for n in months]))"
    notebook.begin(SETUP + ASSEMBLING)
    run_cell(notebook, cell, "--cache")
    notebook.run("def ordered(values):\n    return list(values)")

    run = run_cell(notebook, cell, "--cache")

    assert (run["out"], run.record.steps["out"].status) == (9, "cached")


def test_a_call_around_a_comprehension_over_a_result_is_cached_by_its_value(notebook):
    cell = "keys = ordered(months)\nout = ordered({n: rows_of(n) for n in keys})"
    notebook.begin(SETUP + ASSEMBLING + "def rows_of(n):\n    return pd.DataFrame({'x': range(n, n + 9)})")
    run_cell(notebook, cell, "--cache")

    run = run_cell(notebook, cell.replace("{n:", "{n + 0:"), "--cache")

    assert (run["out"], run.record.steps["out"].status) == (run["keys"], "cached")


# --- seeds ---

DRAWING = """
pool, unset = pd.Series(range(1000)), None
def noise(n, state=None):
    return pd.Series(range(1000)).sample(1, random_state=state).iloc[0].item()
def late_noise(n):
    return noise(n) if n == 3 else n
def jittered(values):
    return [value + noise(0) for value in values]
def largest(values):
    return max(values)
cluster.clear_cache()
"""
SEED = "np.random.seed(1)\n"
MOVED = [
    "out = np.array([{0}(n) for n in months])",
    "out = largest([{0}(n) for n in months])",
    "out = [slow({0}(n)) for n in months]",
    "a = np.array([{0}(n) for n in months])\nout = np.array([{0}(n) for n in (3, 4)])",
    "a = np.array([{0}(n) for n in months])\nout = a + np.random.rand()",
    "a = np.array([{0}(n) for n in months])\nout = np.random.rand()",
    "a = [slow({0}(n)) for n in months]\nout = np.random.rand()",
    "a = np.array([{0}(n) for n in months])\nout = largest(pool.head(2))",
]


@pytest.mark.parametrize("form", MOVED)
def test_calls_that_draw_nothing_keep_their_stages_and_hits_after_a_seed(notebook, form):
    notebook.begin(SETUP + DRAWING + SEED)
    dry = notebook.run("%%mpreg_workflow --dry-run\n" + form.format("loud"))
    run_cell(notebook, form.format("score"), "--cache --assign")
    notebook.run(SEED)

    run = run_cell(notebook, form.format("score"), "--cache --assign")

    assert "at 1" not in dry.printed
    assert (fan_outs(run)["score(n)"], computed(run)) == (3, [])


@pytest.mark.parametrize(
    "cell",
    [
        *(form.format("late_noise") for form in MOVED),
        "out = largest(jittered([score(n) for n in months]))",
        "out = np.array(jittered([score(n) for n in months]))",
        "out = [score(noise(n), noise(-n)) for n in months]",
        "out = np.array([score(noise(n), noise(-n)) for n in months])",
        "a = np.array([noise(n) for n in months])\nout = slow(noise(4))",
        "a = np.array([noise(n) for n in months])\nout = largest(pool.sample(2, random_state=unset))",
        "out = np.append([noise(n) for n in months], pool.sample(2, random_state=unset))",
    ],
)
def test_calls_that_draw_follow_the_seed_and_advance_it(notebook, cell):
    notebook.begin(SETUP + DRAWING + SEED)
    notebook.run(cell)
    following = notebook.run("print(np.random.rand())").printed

    compare(notebook, cell, DRAWING + SEED)

    assert notebook.run("print(np.random.rand())").printed == following


def test_draws_that_were_cached_without_a_seed_are_no_hits_with_one(notebook):
    cell = "out = tuple([noise(n) for n in months])"
    notebook.begin(SETUP + DRAWING)
    run_cell(notebook, cell, "--cache")
    notebook.run(f"{SEED}{cell}\n{SEED}")
    expected = notebook.shell.user_ns["out"]

    assert run_cell(notebook, cell, "--cache")["out"] == expected


def test_calls_that_draw_below_a_step_that_draws_raise(notebook):
    cell = "a = np.random.rand()\nout = np.array([{}(n) for n in months])"

    _, drawing = notebook.both_as_workflow(SETUP + DRAWING + SEED, cell.format("noise"))
    _, harmless = notebook.both_as_workflow(SETUP + DRAWING + SEED, cell.format("score"))

    assert ("out of turn" in str(drawing.error), harmless.error) == (True, None)


@pytest.mark.parametrize(("first", "counted"), [(1, [1, 2, 3]), (2, [2])])
@pytest.mark.parametrize("notebook", ["processes"], indirect=True)
def test_a_call_that_fails_on_nodes_changes_the_notebook_once(notebook, first, counted):
    function = f"def counting(n):\n    return n >= {first} and rows(n) + noted(n)"

    _, seen = notebook.both_as_workflow(SETUP + STATE + function, MOVED[0].format("counting"))

    assert notebook.shell.user_ns["seen"] == counted
    if first == 1:
        assert (seen.error, notebook.shell.user_ns["out"].tolist()) == (None, [3, 5, 7])
    else:
        assert "would change 'seen' twice" in str(seen.error)
        assert "out" not in notebook.shell.user_ns


def test_an_error_keeps_its_type_after_a_seed(notebook):
    notebook.begin(SETUP + SEED + "def inverse(n):\n    return 1 / (n - 2)")

    assert type(notebook.run("%%mpreg_workflow\n" + MOVED[0].format("inverse")).error) is ZeroDivisionError


@pytest.mark.parametrize(("call", "rows"), [("register(1, rows)", [1]), ("score(len(rows))", [])])
def test_a_lost_change_is_repeated_although_the_notebook_makes_other_calls(notebook, call, rows):
    registering = "def register(n, rows):\n    getattr(rows, 'app' + 'end')(n)\n    return n\nrows = []\n"
    notebook.begin(SETUP + DRAWING + registering + SEED)

    cell = f"a = {call}\nout = np.array([noise(n) for n in months])"
    run_cell(notebook, cell, "--assign")

    assert last_steps(notebook).record.steps["a"].status == "reused"
    assert notebook.shell.user_ns["rows"] == rows


@pytest.mark.parametrize(
    "cell",
    [
        "out = unit_of({}) | retry(1)",
        "out = [unit_of({}) | retry(1) for n in months]",
        "for n in months:\n    out = unit_of({}) | retry(1)",
    ],
)
def test_a_line_with_options_sees_the_attributes_of_a_table(notebook, cell):
    notebook.begin(SETUP + ASSEMBLING + "weights, bare = named([1]), pd.Series([1])")

    for table in "weights", "bare":
        run = run_cell(notebook, cell.format(table), "--assign")

        expected = notebook.shell.ev(f"unit_of({table})")
        assert run["out"] in (expected, [expected] * 3)
        assert not run.notices


@pytest.mark.parametrize("notebook", ["processes"], indirect=True)
def test_items_that_lack_a_lock_see_that_of_the_notebook_in_each_run(notebook):
    notebook.begin(SETUP + "import asyncio\nturn = asyncio.Lock()\nasyncio.run(turn.acquire())")
    cell = "def ask(n):\n    return turn.locked()\nout = [ask(n) for n in range(11)]"

    for reason in ("must run once more", "was no valid step the last time", "was no valid step the last time"):
        seen = notebook.run(f"%%mpreg_workflow -o run\n{cell}")

        assert (seen.error, notebook.shell.user_ns["run"]["out"]) == (None, [True] * 11)
        assert reason in seen.printed
