"""What the stages of a loop offer for each item, and what happens if an item fails or cannot be a step."""

import pandas as pd
import pytest

from mpreg_lab import MpregError, NotationError, parse_workflow
from mpreg_lab.client.runs.intermediates import computed_again
from mpreg_lab.client.runs.variables import RunVariables
from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.stages import items, running
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.view.reports.results_tab import ResultsQuery
from mpreg_lab.workflow import cell_lines
from tests.notebook.stages.cells import SETUP, compare, fan_outs, last_run, reasons, run_cell
from tests.notebook.stages.cells import notebook as notebook

STAGES = "out = {}\nfor n in months:\n raw = load(n)\n sold = total(raw)\n out[n] = sold"
OF_RESULT = "known = sorted(months)\n" + STAGES.replace("in months", "in known")
FAILING = """
def checked(n):
    print("checks", n)
    if n > 1:
        raise KeyError(n)
    return n
"""


def steps_with(run, status):
    return sorted(name for name, step in run.record.steps.items() if step.status == status and name.endswith("]"))


@pytest.mark.parametrize("cell", [STAGES, OF_RESULT])
def test_items_are_named_by_their_loop_values_and_variables_keep_the_last(notebook, cell):
    notebook.begin(SETUP)

    run = run_cell(notebook, cell)

    assert run.frame("sold")[["n", "result"]].to_numpy().tolist() == [[1, 3], [2, 6], [3, 9]]
    assert (run["sold", 2], run["sold"], run["raw"]["sold"].max()) == (6, 9, 6)
    assert run.frame("raw")["n"].tolist() == [1, 2, 3]
    assert run.frame("raw")["node"].tolist()[:2] == run.frame("sold")["node"].tolist()[:2]


SIZES = """
def load(n):
    return {1: np.ones(30_000), 2: np.ones(600_000), 3: [0] * 9000, 4: [4], 5: np.ones(9)}[n]
def total(values):
    return float(sum(values))
months = [1, 2, 3, 4, 5]
"""


def released(run, stage):
    return [repr(result) == "<released>" for result in run.frame(stage)["result"]]


@pytest.mark.parametrize("cell", [STAGES, OF_RESULT])
def test_small_results_of_a_middle_stage_stay_and_large_ones_are_released(notebook, cell):
    notebook.begin(SETUP + SIZES)
    run = run_cell(notebook, cell)

    assert (run["raw", 1].sum(), run["raw", 4]) == (30_000, [4])
    assert released(run, "raw") == [False, True, True, False, False]
    with pytest.raises(MpregError, match=r"load\(n\).*next stage"):
        run["raw", 2]


@pytest.mark.parametrize("value", ["np.ones(size)", "'abcdefgh' * size", "{'values': np.ones(size)}"])
def test_a_released_result_is_a_missing_value_in_a_parquet_file(notebook, tmp_path, value):
    functions = f"def load(n):\n    size = 2_000_000 if n == 1 else n\n    return {value}\n"
    notebook.begin(SETUP + functions + "def total(values):\n    return sum(1 for _ in range(len(values) % 9))")
    table = run_cell(notebook, STAGES).frame("raw")

    table.to_parquet(tmp_path / "raw.parquet")

    assert pd.read_parquet(tmp_path / "raw.parquet")["result"].isna().tolist() == [True, False, False]
    assert "<released>" in table.to_string()


@pytest.mark.parametrize("cell", [STAGES, OF_RESULT])
@pytest.mark.parametrize(
    ("total_bytes", "expected"), [(1_000_000, [True, True, True, False, False]), (50_000, [True] * 4 + [False])]
)
def test_items_share_a_total_equally(notebook, monkeypatch, cell, total_bytes, expected):
    monkeypatch.setattr(cell_lines, "KEPT_BYTES", total_bytes)
    notebook.begin(SETUP + SIZES)

    assert released(run_cell(notebook, cell), "raw") == expected


@pytest.mark.parametrize("first", ["", "months = sorted(months)\n"])
def test_the_panel_computes_a_released_result_again_with_those_before_it(notebook, first):
    notebook.begin(SETUP + SIZES + "def twice(values):\n    return np.add(values, values)")
    run = run_cell(notebook, first + "out = []\nfor n in months:\n x = load(n)\n x = twice(x)\n out.append(total(x))")
    live = RunDisplay(run)
    assert live.wait(30)
    small, large = (live.view._record.table.names.index(f"each x (2)[{at}]") for at in (0, 1))

    assert [live.view._answer("released", row)["is_released"] for row in (small, large)] == [False, True]
    assert "600" in str(live.view._answer("compute", large)["result"]["preview"])
    assert computed_again(run, "each x (2)[1]").sum() == 1_200_000
    assert last_run(notebook) is run
    live.release()


COLLECTS = "rows = []\nfor n in months:\n t = load(n)\n rows.append({'sum': total(t), 'spread': t['sold'].std()})\n"


@pytest.mark.parametrize(
    ("cell", "key"),
    [
        (COLLECTS + "count = len(rows)", "rows"),
        (COLLECTS + "table = pd.DataFrame(rows)\ntable", "table"),
        (COLLECTS + "pd.DataFrame(rows).head()", "pd.DataFrame(rows).head()"),
        (COLLECTS + "print(rows)", "rows"),
        ("best = {}\nfor n in months:\n best[n] = score(n)\nsize = len(best)", "score(n)"),
        ("best = {}\nfor n in months:\n t = load(n)\n best[n] = total(t)", "total(t)"),
        ("best = {}\nfor n in months:\n t = load(n)\n best[n] = total(t), t['sold'].count()", "total(t)"),
        ("best = {}\nfor n in months:\n t = load(n)\n best[n] = total(t), t['sold'].std()", "best"),
        ("best = {}\nfor n in months:\n s = score(n)\n best[n] = score(s)", "score(s)"),
        ("tables = {}\nfor n in months:\n tables[n] = load(n)", "tables"),
    ],
)
def test_results_opens_on_what_the_cell_shows_or_else_collects(notebook, cell, key):
    notebook.begin(SETUP)
    run = run_cell(notebook, cell)

    assert RunVariables(run).page(run._drawn, ResultsQuery()).key == key


def test_results_opens_on_what_a_loop_without_stages_collects(notebook):
    notebook.begin(SETUP)
    cell = "best = {}\nfor n in months:\n if n > 2: break\n best[n] = score(n)\nsize = len(best)"

    run = run_cell(notebook, cell, "--no-assign")

    assert RunVariables(run).page(run._drawn, ResultsQuery()).key == "best"


@pytest.mark.parametrize("cell", [STAGES, OF_RESULT])
def test_the_cache_computes_only_a_new_item(notebook, cell):
    notebook.begin(SETUP + "cluster.clear_cache()")
    run_cell(notebook, cell, "--cache")
    notebook.run("months.append(7)")

    run = run_cell(notebook, cell, "--cache")

    assert steps_with(run, "done") == ["each raw[3]", "each sold[3]"]
    assert run["out"] == {1: 3, 2: 6, 3: 9, 7: 21}


@pytest.mark.parametrize("first", ["", "months = sorted(months)\n"])
def test_a_failure_has_the_output_and_the_error_of_python_and_a_rerun_repeats_only_its_items(notebook, first):
    cell = first + "out = 0\nfor n in months:\n print('month', n)\n s = checked(n)\n print('got', s)\n out += s"

    plain, seen = notebook.both_as_workflow(SETUP + FAILING, cell)

    assert repr(seen.error) == "KeyError(2)"
    assert seen.printed.startswith(plain.printed)
    assert "checks 3" not in seen.printed

    notebook.run("def checked(n):\n    return n")
    with pytest.warns(UserWarning, match="`checked` changed"):
        again = last_run(notebook).rerun(from_failed=True)

    assert steps_with(again, "done") == ["each s[1]", "each s[2]"]
    assert again["out"] == 6


def test_the_run_prints_its_output_in_the_order_of_python(notebook):
    notebook.begin(SETUP)
    run_cell(notebook, "for n in (1, 2):\n print(loud(n))")

    assert notebook.run("cluster.runs[-1].print_output()").printed == "at 1\n2\nat 2\n3\n"


def test_a_check_prevents_the_calls_below_it(notebook):
    notebook.begin(SETUP + FAILING)

    notebook.run("%%mpreg_workflow\nfor n in months:\n checked(n)\n s = score(n)")

    assert steps_with(last_run(notebook), "skipped") == ["each s[1]", "each s[2]"]


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_a_result_that_cannot_be_sent_is_computed_by_the_loop(notebook, flags):
    notebook.begin(SETUP + "def keys(n):\n    return memoryview(bytes(n)) if n == 2 else [n]")

    seen = notebook.run(f"%%mpreg_workflow {flags}\nout = []\nfor n in months:\n k = keys(n)\n out.append(sum(k))")

    assert last_run(notebook)["out"] == [1, 0, 3]
    assert "a result cannot be sent" in seen.printed


COPIED = """
class Grid:
    def __init__(self, n):
        self.all = np.zeros(3)
        self.inner = self.all[n:]
import operator
class Place:
    pass
places = [Place()]
def nearest(places):
    return places[0]
class Settings:
    def __init__(self, values):
        self._values = values
    def __getattr__(self, name):
        return self._values[name]
def settings(n):
    return Settings({"rate": n})
def named(n):
    table = load(n)
    table.name = n
    return table
def weighed(n):
    column = load(n).iloc[:, 0]
    column.grams = n
    return column
"""


@pytest.mark.parametrize("body", ["x = named(n)\n out += x.name", "x = weighed(n)\n out += x.grams"])
def test_the_result_of_a_stage_keeps_the_attributes_of_a_table(notebook, body):
    run = compare(notebook, f"out = 0\nfor n in months:\n {body}", COPIED)

    assert run["out"] == 6
    assert list(fan_outs(run).values()) == [3]


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("x = nearest(places)\n out += operator.contains(places, x)", "existing object"),
        ("x = Grid(2)\n x.inner[0] = out + 1\n out = x.all[2]", "share their memory"),
        ("x = settings(n)\n out = x.rate + 0 * out\n del x", "cannot be sent"),
    ],
)
def test_a_result_whose_copy_would_differ_is_computed_by_the_loop(notebook, body, reason):
    notebook.begin(SETUP + COPIED)

    seen = notebook.run(f"%%mpreg_workflow\nout = 0\nfor n in months:\n {body}")

    assert last_run(notebook)["out"] == 3
    assert reason in seen.printed


def test_a_log_file_has_the_order_of_python(notebook):
    setup = "import logging\nlog = logging.getLogger('stages')\ndef logged(n):\n    log.error(n)\n    return n\n"
    notebook.begin(SETUP + setup + "log.addHandler(logging.FileHandler('loop.log'))")

    run_cell(notebook, "for n in months:\n s = logged(n)\n log.error(-s)")
    notebook.run("log.handlers.pop().close()")

    assert (notebook.folder / "loop.log").read_text().split() == ["1", "-1", "2", "-2", "3", "-3"]


@pytest.mark.parametrize("flags", ["--keep returned", "--jobs 2"])
def test_the_output_before_a_failure_appears_with_other_flags(notebook, flags):
    notebook.begin(SETUP + FAILING)

    seen = notebook.run(f"%%mpreg_workflow {flags}\nfor n in months:\n s = checked(n)\n print('got', s)")

    assert seen.printed.startswith("checks 1\ngot 1\nchecks 2\n")


def test_an_earlier_error_of_the_other_lines_is_raised(notebook):
    notebook.begin(SETUP + FAILING)

    assert type(notebook.run("%%mpreg_workflow\nfor n in months:\n print('a' + checked(n))").error) is TypeError


@pytest.mark.parametrize(
    ("flags", "said", "left"),
    [("", "has changed a copy of 'seen'", [1, 2, 3]), ("--no-assign", "has changed 'seen'", [])],
)
def test_after_a_change_that_the_code_does_not_show_the_loop_goes_on_in_order(notebook, flags, said, left):
    notebook.begin(SETUP + "import operator\nseen = []\ndef noted(to, n):\n    return len(operator.iadd(to, [n]))")

    seen = notebook.run(f"%%mpreg_workflow {flags}\nout = {{}}\nfor n in months:\n out[n] = noted(seen, n)")

    assert last_run(notebook)["out"] == {1: 1, 2: 2, 3: 3}
    assert said in seen.printed
    assert notebook.shell.user_ns["seen"] == left


def test_an_item_that_the_loop_has_changed_unseen_is_computed_again(notebook):
    notebook.begin(SETUP + "import operator\nlists = [[]] * 3\ndef size(x):\n    return len(x)")

    run = run_cell(notebook, "out = []\nfor x in lists:\n out.append(size(x))\n y = operator.iadd(x, [len(out)])")

    assert run["out"] == [0, 1, 2]


@pytest.mark.parametrize(("share", "is_declined"), [(0.1, False), (1.1, True)])
def test_a_sum_of_large_arrays_does_not_wait_with_all_of_them(notebook, share, is_declined):
    size = int(share * running.MOST_WAITING_BYTES / usable_processors())
    notebook.begin(SETUP + f"def image(n):\n    return np.zeros({size} if n == 0 else 1, bool)")

    seen = notebook.run("%%mpreg_workflow --jobs 1\nout = 0\nfor n in range(6):\n a = image(n)\n out += a[out * 0] + 1")

    assert last_run(notebook)["out"] == 6
    assert ("too much memory" in seen.printed) is is_declined


@pytest.mark.parametrize("first", ["", "count = abs(count)\n"])
@pytest.mark.parametrize(("function", "budget_s"), [("pair", items.BRIEF_BUDGET_S), ("slow", items.BUDGET_S)])
def test_a_long_loop_of_calls_that_may_be_brief_stays_whole(notebook, first, function, budget_s):
    most = round(budget_s / items.STEP_S)
    cell = first + f"out = {{}}\nfor n in range(count):\n out[n] = {function}(n)"

    assert fan_outs(compare(notebook, cell, f"count = {most - 1}")) == {f"{function}(n)": most - 1}
    assert fan_outs(compare(notebook, cell, f"count = {most + 1}")) == {}


def test_a_loop_with_too_many_items_names_its_limit(notebook):
    notebook.begin(SETUP)

    said = reasons(run_cell(notebook, "out = {}\nfor n in range(2000):\n out[n] = pair(n)"))

    most = round(items.BRIEF_BUDGET_S / items.STEP_S)
    assert any(f"more than {limit} items" in said for limit in (most - 1, most)), said


def test_a_loop_whose_items_would_each_copy_a_large_table_stays_whole(notebook):
    cell = "out = 0\nfor n in range(40):\n out += at(_ones, n)"
    notebook.begin(SETUP + "_ones = np.ones(3_000_000)\ndef at(_ones, n):\n    return _ones[n]")

    assert "large values" in reasons(run_cell(notebook, cell))
    assert fan_outs(run_cell(notebook, "_ones = np.ones(3_000_000)\n" + cell)) == {}
    assert fan_outs(run_cell(notebook, "_ones = np.ones(3_000)\n" + cell)) == {"at(_ones, n)": 40}


def test_options_apply_to_each_item_of_their_stage(notebook):
    notebook.begin(SETUP + FAILING + "cluster.add('special', ['gpu'])")
    cell = """out = {}
for n in months:
    a = score(n, 0) @ "gpu" | timeout(10 * n)
    b = checked(3 - n) | retries(1) | on_error("skip")
    out[n] = checked(n) | on_error(-1)"""

    run = run_cell(notebook, cell)
    notebook.run("cluster.remove('special')")

    assert run["out"] == {2: -1, 3: -1}
    assert run.frame("a")["node"].tolist() == ["special"] * 3
    assert run.frame("b")["attempts"].tolist() == [2, 1, 1]
    assert run.workflow.step("each a[2]").timeout == 30


def test_an_option_lets_a_call_with_side_effects_be_a_stage(notebook):
    notebook.begin(SETUP + "def save(t, n):\n    t.to_csv(f'{n}.csv')")

    run = run_cell(notebook, "for n in months:\n t = load(n)\n save(t, n) | retries(0)")

    assert fan_outs(run) == {"each t": 3, "save(t, n)": 3}
    assert sorted(path.name for path in notebook.folder.iterdir()) == ["1.csv", "2.csv", "3.csv"]


def test_options_are_refused_where_they_cannot_apply(notebook):
    cell = "out = 0\nfor n in months:\n out = score(n, out) | retries(1)"
    notebook.begin(SETUP)

    error = notebook.run(f"%%mpreg_workflow\n{cell}").error

    assert (type(error), error.line) == (NotationError, 4)
    assert "'out' depends on earlier" in str(error)
    with pytest.raises(NotationError, match="options"):
        parse_workflow(cell, notebook.shell.user_ns)


def test_the_call_around_a_comprehension_keeps_its_node(notebook):
    notebook.begin(SETUP + "def merged(xs):\n    return sum(xs)\ncluster.register(merged, nodes=[max(cluster.nodes)])")

    run = run_cell(notebook, "out = merged([loud(n) for n in months])")

    assert (run["out"], run.workflow.step("out").function) == (9, "merged")


def test_results_that_were_left_out_stay_paired(notebook):
    notebook.begin(SETUP + FAILING)
    cell = (
        "ks = [checked(3 - n) | on_error('skip') for n in months]\nout = dict(pair(n + k) for n, k in zip(months, ks))"
    )

    assert run_cell(notebook, cell)["out"] == {3: -3}
