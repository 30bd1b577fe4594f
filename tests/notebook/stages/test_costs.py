"""How often the stages of a loop read and move its values."""

import cProfile
import os
import pstats
import shutil
import sys
from collections import Counter
from functools import partial

import numpy as np
import pandas as pd
import pytest
import scipy.stats
from sklearn.tree import DecisionTreeRegressor

from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.stages.shared_inputs import SharedInputs
from mpreg_lab.values.comparing.lasting import LastingFingerprints
from mpreg_lab.values.comparing.pickles import have_equal_values, pickle_of
from tests.notebook.parallel.comparing import open_notebook
from tests.notebook.stages.cells import SETUP, compare, fan_outs, last_run, last_steps, run_cell
from tests.thresholds import override

ITEMS, NODES = 12, 2
REST = "(for n in items: …)"
COUNTED = f"""
import operator, os, traceback
from dataclasses import dataclass
items = list(range({ITEMS}))
class Counted:
    def __init__(self, name, size=0, log=os.path.abspath("passes.log"), notebook=os.getpid()):
        self.name, self.size, self.log, self.notebook = name, size, log, notebook
        self.number = size
    def __getstate__(self):
        files = [frame.f_code.co_filename for frame, _ in traceback.walk_stack(None)]
        self.note("compared" if any(file.endswith("change_check.py") for file in files) else "pickled")
        return vars(self)
    def __setstate__(self, state):
        vars(self).update(state)
        self.note("loaded")
    def note(self, what):
        if os.getpid() != self.notebook:
            with os.fdopen(os.open(self.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT), "w") as log:
                print(self.name, what, mpreg_lab.current_step().step, sep="|", file=log)
import mpreg_lab
table = Counted("table")
def passed(table, n):
    return n + table.size
def in_global(n):
    return n + table.size
def made(n):
    return Counted("result", n)
"""
MODELS = """
from dataclasses import dataclass
from sklearn.linear_model import Ridge
X, y = np.arange(8.0).reshape(4, 2), np.array([1.0, 3, 2, 5])
@dataclass
class Fit:
    loss: float
    data: list
    def doubled(self):
        return 2 * self.loss
    @property
    def ticket(self):
        self.loss += 1
        return self.loss
rows = [1, 2]
def train(n):
    return Fit(n % 3, [n])
def on(rows, n):
    return Fit(n, rows)
def both(n):
    return n / 2, Fit(n, [n])
"""


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    site = tmp_path_factory.mktemp("site")
    shutil.copy(override.__file__, site / "sitecustomize.py")
    # Counting can make these small values slow. `test_models.py` has the counts for such values, which are lent.
    with override.overridden({"values.comparing.kept_readings.SLOW_S": 1000}), pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
        with open_notebook(tmp_path_factory.mktemp("costs"), f"%mpreg start {NODES} --processes") as opened:
            yield opened


def passes(notebook, body, flags="", setup=""):
    """Return how often the steps of each line have compared, pickled and loaded each value."""
    notebook.begin(SETUP + COUNTED + setup)
    run = run_cell(notebook, f"out = {{}}\nfor n in items:\n {body}", flags)
    assert run["out"] == {n: n for n in range(ITEMS)}
    lines = [line.split("|") for line in (notebook.folder / "passes.log").read_text().splitlines()]
    return Counter((name, what, step.partition("[")[0]) for name, what, step in lines)


def reduced(run):
    return [name for name, line in run.record.cell.lines.items() if line.is_reduced]


@pytest.mark.parametrize("call", ["passed(table, n)", "in_global(n)"])
@pytest.mark.parametrize(("flags", "setup"), [("--no-assign", ""), ("--assign", "np.random.seed(0)")])
def test_what_the_items_share_is_read_once_for_each_step(notebook, call, flags, setup):
    found = passes(notebook, f"out[n] = {call}", flags, setup)

    assert found["table", "loaded", call] == ITEMS
    assert found["table", "pickled", call] <= NODES  # Each node measures once how long that takes.
    assert ITEMS < found["table", "compared", call] <= ITEMS + 2 * NODES


@pytest.mark.parametrize(("rest", "compared"), [("", 2), ("\n kept = [fit, out]", 2 * ITEMS)])
def test_a_stage_compares_a_result_only_if_another_line_has_it_too(notebook, rest, compared):
    found = passes(notebook, "fit = made(n)\n out[n] = passed(fit, 0)" + rest)

    assert found["result", "loaded", "passed(fit, 0)"] <= ITEMS
    assert found["result", "compared", "passed(fit, 0)"] == compared


def test_a_result_that_the_rest_reads_whole_is_not_compared(notebook):
    found = passes(notebook, "fit = made(n)\n out[n] = [fit, out][0].number")

    assert found["result", "loaded", REST] == ITEMS + 1  # It also copies the last one, which it returns.
    assert not any(what == "compared" for _, what, _ in found)


def test_a_result_that_the_rest_reads_in_parts_stays_on_its_node(notebook):
    found = passes(notebook, "fit = made(n)\n out[n] = fit.number")

    assert found["result", "loaded", REST] == 2  # That of the last item, and its copy.
    assert not any(what == "compared" for _, what, _ in found)
    assert last_run(notebook)["fit", 3].size == 3


def test_a_small_table_is_compared_by_its_pickle(monkeypatch):
    read = []
    original = LastingFingerprints.__call__
    monkeypatch.setattr(LastingFingerprints, "__call__", lambda *args: read.append(1) or original(*args))
    table = pd.DataFrame({"shop": ["a", "b"], "sold": [1.0, 2.0]})
    known = SharedInputs()

    for _ in range(ITEMS):
        assert known.check({"table": table.copy()}, ["table"]).changes() == []

    assert len(read) == 2


def fitted_tree():
    return DecisionTreeRegressor().fit([[0], [1], [2]], [0, 1, 4])


def shops(rows=3):
    return pd.DataFrame({"shop": ["a"] * rows, "sold": np.ones(rows), "boxes": [[1] for _ in range(rows)]})


@pytest.mark.parametrize("make", [shops, fitted_tree])
def test_a_small_table_or_model_of_one_item_needs_no_fingerprint(make, monkeypatch):
    monkeypatch.delattr(LastingFingerprints, "__call__")

    assert SharedInputs().check({"value": make()}, []).changes() == []


@pytest.mark.parametrize(
    ("make", "change"),
    [
        (shops, lambda table: table.iloc.__setitem__((2, 1), 5.0)),
        (shops, lambda table: table["boxes"][1].append(2)),
        (shops, lambda table: setattr(table.index, "name", "row")),
        (shops, lambda table: table["boxes"][1].append(lambda: None)),
        (partial(shops, 100_000), lambda table: table["boxes"][99_999].append(2)),
        (fitted_tree, lambda tree: tree.set_params(max_depth=1)),
        (fitted_tree, lambda tree: tree.tree_.value.fill(0)),
    ],
)
def test_a_change_of_the_table_or_model_of_one_item_is_found(make, change):
    value = make()
    check = SharedInputs().check({"value": value}, [])

    change(value)

    assert [each.name for each in check.changes()] == ["value"]


def test_reading_a_table_is_no_change_although_its_pickle_differs():
    table = pd.DataFrame({"sold": [1.0, 2.0]})
    table["left"] = 3.0
    before = pickle_of(table)
    check = SharedInputs().check({"table": table}, [])

    table._consolidate_inplace()  # Many methods that only read a table do this.

    assert pickle_of(table) != before
    assert check.changes() == []


def test_a_draw_from_the_global_generator_is_no_change_of_a_distribution():
    distribution = scipy.stats.norm(1)
    check = SharedInputs().check({"distribution": distribution}, [])

    distribution.rvs()

    assert check.changes() == []


@pytest.mark.parametrize("flags", ["", "--cache"])
@pytest.mark.parametrize(
    ("value", "change", "size"),
    [
        ("[0]", "operator.iadd(value, [0])", "len(value)"),
        ("np.ones(1)", "operator.iadd(value, 1)", "int(value[0])"),
        ("pd.DataFrame({'a': [1]})", "operator.setitem(value, 'a', 2)", "int(value['a'][0])"),
        ("Fit(1, [])", "operator.setitem(vars(value), 'loss', 2)", "value.loss"),
    ],
)
def test_a_change_by_a_late_item_is_found_and_nothing_wrong_is_cached(notebook, value, change, size, flags):
    function = f"def late(value, n):\n    if n == 9:\n        _ = {change}\n    return {size}\n"
    notebook.begin(SETUP + COUNTED + MODELS + function + f"value = {value}\ncluster.clear_cache()")

    for _ in range(2 if flags else 1):
        seen = notebook.run(f"%%mpreg_workflow {flags}\nout = {{}}\nfor n in items:\n out[n] = late(value, n)")

        assert list(last_run(notebook)["out"].values()) == [1] * 9 + [2] * 3
        assert fan_outs(last_steps(notebook)) == {"late(value, n)": ITEMS}
        assert flags or "has changed a copy of 'value'" in seen.printed
        notebook.run(f"value = {value}")
        cell_names(notebook.shell.user_ns).doubted.clear()  # Otherwise, no step would ask the cache the next time.


@pytest.mark.parametrize(
    "setup",
    [
        "import string\nvalue = string.Formatter()\nvalue._memo = None",
        "import string\nvalue = string.Formatter()\n"
        "value._memo, value.other = None, string.Formatter()\nvalue.other._memo = 1",
        "class Own:\n    def __reduce__(self):\n        return anew, ()\n"
        "def anew():\n    own = Own()\n    own.born = time.time_ns()\n    return [own.born]\nvalue = Own()",
    ],
)
def test_traces_of_reading_and_of_loading_are_no_change(notebook, setup):
    function = "def late(value, n):\n    if n == 9 and hasattr(value, '_memo'):\n"
    function += "        _ = operator.setitem(vars(value), '_memo', n)\n    return n\n"
    notebook.begin(SETUP + COUNTED + function + setup)

    seen = notebook.run("%%mpreg_workflow\nout = {}\nfor n in items:\n out[n] = late(value, n)")

    assert fan_outs(last_run(notebook)) == {"late(value, n)": ITEMS}
    assert "one after another" not in seen.printed


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("fit = train(n)\n out.append(fit.loss)", ["each fit"]),
        ("fit = train(n)\n if fit.loss < best:\n  best = fit.loss\n print(f'{fit.data}')", ["each fit"]),
        ("fit = train(n)\n out.append((fit.loss, fit.data[0]))", ["each fit"]),
        ("fit = train(n)\n out.append((fit.ticket, fit.ticket))", ["each fit"]),
        ("loss, fit = both(n)\n out.append(loss)", ["each loss, fit"]),
        ("m = Ridge(n)\n m.fit(X, y)\n out.append(m.coef_)\n del m", ["each m"]),
        ("fit = train(n)\n if fit.loss < best:\n  best, chosen = fit.loss, fit", []),
        ("fit = train(n)\n if n > best:\n  out.append(fit.data)", []),
        ("fit = train(n)\n out.append(fit.loss)\n fit.data.append(len(out))\n out.append(fit.data)", []),
        ("if out:\n  out.append(fit.data)\n fit = train(n)\n out.append(fit.loss)", []),
    ],
)
def test_excerpts_give_the_values_of_python(notebook, body, expected):
    run = compare(notebook, f"out, best = [], 2\nfor n in months:\n {body}", MODELS)

    assert reduced(run) == expected
    assert not any("excerpt" in name for name in fan_outs(run))


def test_items_that_a_step_lists_get_excerpts_too(notebook):
    cell = "known = sorted(months)\nout = []\nfor n in known:\n fit = train(n)\n out.append(fit.loss)"

    assert reduced(compare(notebook, cell, MODELS)) == ["each fit"]


def test_an_attribute_in_an_excerpt_stays_the_object_of_the_notebook(notebook):
    notebook.begin(SETUP + MODELS)

    run = run_cell(notebook, "out = []\nfor n in months:\n fit = on(rows, n)\n out.append(fit.data)", "--assign")

    assert reduced(run) == ["each fit"]
    assert notebook.run("print([each is rows for each in (*out, fit.data)])").printed == f"{[True] * 4}\n"


def test_a_missing_attribute_fails_at_its_line(notebook):
    cell = "for n in months:\n fit = train(n)\n print(fit.loss)\n print(fit.gain)"

    plain, seen = notebook.both_as_workflow(SETUP + MODELS, cell)

    assert repr(seen.error) == repr(plain.error)
    assert seen.printed.startswith(plain.printed)


@pytest.mark.weekly
def test_the_translation_makes_calls_in_proportion_to_the_lines_of_a_loop(notebook):
    notebook.begin("def same(x):\n    return x + 1\ndef new(n):\n    return float(len('ab' * n))")
    lines = "\n x{0} = same(x{1})\n y{0} = [new(n)]\n y{0}.append(1)\n out[{0}] = y{0}"

    def calls(count):
        body = "".join(lines.format(at + 1, at) for at in range(count))
        with cProfile.Profile() as profile:
            run_cell(notebook, f"out = {{}}\nfor n, x0 in [(1, 1)]:{body}", "--assign")
        return pstats.Stats(profile).total_calls

    calls(1)
    assert calls(30) < 6.5 * calls(5)


def test_pickles_that_differ_in_a_part_that_is_too_deep_to_read_count_as_a_change():
    def pickled(innermost):
        # Pickle needs less of the stack for each level than a fingerprint does.
        nested = [innermost]
        for _ in range(sys.getrecursionlimit() // 3):
            nested = [nested]
        return pickle_of(nested)

    assert pickled(1)
    assert not have_equal_values(pickled(1), pickled(2))
