"""To everything except the graph and the clock, a statement with stages is the step that it would be whole."""

import pytest

from mpreg_lab.errors import RunError
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.output import cell_stages
from mpreg_lab.stages import splitter
from mpreg_lab.stages.failures import is_computed
from tests.notebook.stages.cells import SETUP, compare, fan_outs, last_run, reasons, run_cell
from tests.notebook.stages.cells import notebook as notebook

FILES = """
for n in months:
    Path(f"{n}.txt").write_text(str(n))
del n
def read(n):
    print("reads", n)
    return int(Path(f"{n}.txt").read_text())
def first():
    return 0
def largest(values):
    return max(values)
cluster.clear_cache()
"""
READING = {
    "loop": "out = 0\nfor n in months:\n print('month', n)\n out += read(n)",
    "loop over a result": "known = sorted(months)\nout = 0\nfor n in known:\n out += read(n)",
    "generator": "out = sum(read(n) for n in months)",
    "expression": "k = first()\nout = k + sum([read(n) for n in months])",
    "argument": "k = first()\nout = sum([read(n + k) for n in months])",
}


def computed(run):
    steps = run._drawn.steps.values()
    return [step.name for step in steps if step.status != "cached"]


def run_whole(notebook, monkeypatch, cell, flags):
    with monkeypatch.context() as patch:
        patch.setattr(splitter, "IS_ENABLED", False)
        return notebook.run(f"%%mpreg_workflow {flags}\n{cell}")


# --- the cache ---


@pytest.mark.parametrize("form", READING)
def test_a_result_that_the_cache_has_for_the_whole_statement_is_a_hit(notebook, monkeypatch, form):
    notebook.begin(SETUP + FILES)
    run_whole(notebook, monkeypatch, READING[form], "--cache")

    assert notebook.run(f"%%mpreg_workflow --cache --dry-run -o next\n{READING[form]}").error is None
    run = run_cell(notebook, READING[form], "--cache")

    assert notebook.shell.user_ns["next"].will_run == ()
    assert (computed(run), run["out"]) == ([], 6)

    notebook.run("Path('3.txt').write_text('30')")
    run = run_cell(notebook, READING[form], "--cache")

    assert ([*fan_outs(run).values()], run["out"]) == ([3], 33)


@pytest.mark.parametrize("form", READING)
def test_the_whole_statement_finds_the_result_of_its_stages_with_their_output_and_files(notebook, monkeypatch, form):
    notebook.begin(SETUP + FILES)
    split = notebook.run(f"%%mpreg_workflow --cache\n{READING[form]}")
    assert fan_outs(last_run(notebook))

    whole = run_whole(notebook, monkeypatch, READING[form], "--cache")

    assert computed(last_run(notebook)) == []
    assert "reads 3" in split.printed
    assert whole.printed.partition("Out:")[0] == split.printed.partition("Out:")[0]

    notebook.run("Path('2.txt').write_text('20')")
    run_whole(notebook, monkeypatch, READING[form], "--cache")

    assert last_run(notebook)["out"] == 24


def test_a_loop_keeps_its_stages_if_the_cache_has_them(notebook):
    notebook.begin(SETUP + FILES)
    run_cell(notebook, READING["loop"], "--cache")

    run = run_cell(notebook, READING["loop"], "--cache")

    assert (computed(run), run["read(n)", 2]) == ([], 2)


def test_a_loop_is_cached_although_the_result_of_a_stage_is_too_large(notebook):
    cell = "out = 0\nfor n in (1, 2):\n out += corner(image(n))"
    functions = (
        "def image(n):\n    return np.full(66 << 20 if n == 1 else 1, n, 'u1')\ndef corner(a):\n    return int(a[0])"
    )
    notebook.begin(SETUP + FILES + functions)
    run_cell(notebook, cell, "--cache")

    run = run_cell(notebook, cell, "--cache")

    assert (computed(run), run["out"]) == ([], 3)


@pytest.mark.parametrize(
    "call",
    [
        "largest([loud(n) for n in months])",
        "largest(np.array([loud(n) for n in months]))",
        "larger(*[loud(n) for n in months])",
    ],
)
def test_the_function_around_a_comprehension_is_cached_by_the_value_of_its_argument(notebook, call):
    notebook.begin(SETUP + FILES + "def larger(a, b, c):\n    return max(a, b, c)")
    run_cell(notebook, f"out = {call}", "--cache")
    notebook.run("def loud(a):\n    return 1 + a")

    run = run_cell(notebook, f"out = {call}", "--cache")

    assert (run["out"], run.workflow.step("out").function) == (4, call.partition("(")[0])
    assert computed(run) == ["loud(n)[0]", "loud(n)[1]", "loud(n)[2]"]


def test_a_line_that_was_cached_as_one_rest_stays_a_hit(notebook, monkeypatch):
    cell = "out = largest([score(n) for n in months])"
    notebook.begin(SETUP + FILES)
    with monkeypatch.context() as patch:
        patch.setattr("mpreg_lab.stages.split_cell._shapes_of", lambda _: ["line"])
        run_cell(notebook, cell, "--cache")

    assert computed(run_cell(notebook, cell, "--cache")) == []


@pytest.mark.weekly
def test_a_rest_that_was_cached_without_excerpts_stays_a_hit(notebook, monkeypatch):
    cell = "out = 0\nfor n in months:\n table = load(n)\n out += table.size"
    notebook.begin(SETUP + FILES)
    with monkeypatch.context() as patch:
        patch.setattr("mpreg_lab.cells.workflows.loops.division.Divider._reductions_of", lambda *_: [])
        patch.setattr("mpreg_lab.stages.fan_outs.StagedScript._describe_whole", lambda *_: None)
        run_cell(notebook, cell, "--cache")

    run = run_cell(notebook, cell, "--cache")
    edited = run_cell(notebook, cell + " * out", "--cache")

    assert (computed(run), run["out"], fan_outs(run)) == ([], 18, {"each table": 3})
    assert len(edited.record.groups) == 2


@pytest.mark.parametrize("form", ["loop", "loop over a result"])
def test_a_loop_that_a_job_has_cached_is_a_hit_with_its_prints_and_its_items(notebook, form):
    notebook.begin(SETUP + FILES + "from mpreg_lab import parse_workflow")
    notebook.run("import matplotlib.pyplot")  # Nodes on threads then look for figures, although the loop draws none.
    notebook.shell.user_ns["text"] = READING[form]
    notebook.run("from mpreg_lab.workflow.cache_options import with_cache")
    assert notebook.run("cluster.run(with_cache(parse_workflow(text, globals()).workflow))").error is None

    seen = notebook.run(f"%%mpreg_workflow --cache\n{READING[form]}")
    run = last_run(notebook)

    assert computed(run) == []
    assert seen.printed.partition("Out:")[0] == notebook.run(READING[form]).printed
    assert notebook.run("print(cluster.runs[-1]['read(n)', 2])").printed.endswith("2\n")
    assert list(run.frame("read(n)")["result"]) == [1, 2, 3]


DRAW = "def draw(n):\n    return float(np.random.default_rng().random())\n"


def loop_into(name):
    return f"{name} = []\nfor n in months:\n value = draw(n)\n half = value / 2\n {name}.append(half)\n"


@pytest.mark.parametrize(
    "cells",
    [
        [loop_into("a") + loop_into("b")],
        [loop_into("a"), loop_into("b")],
        ["a, b = [], []\nfor n in months:\n a.append(draw(n))\n b.append(draw(n))"],
        ["a = tuple([draw(n) for n in months])", "b = tuple([draw(n) for n in months])"],
        ["count = 0\n" + loop_into(name) + " count += 1" for name in "ab"],
    ],
    ids=["loops", "cells", "lines", "arguments", "counter"],
)
def test_equal_calls_in_different_places_are_separate_draws_that_stay_cached(notebook, cells):
    notebook.begin(SETUP + FILES + DRAW)
    names = notebook.shell.user_ns
    for cell in cells:
        assert fan_outs(run_cell(notebook, cell, "--cache --assign"))
    drawn = [*names["a"], *names["b"]]

    again = [computed(run_cell(notebook, cell, "--cache --assign")) for cell in reversed(cells)]

    assert len(set(drawn)) == 6
    assert (again, [*names["a"], *names["b"]]) == ([[]] * len(cells), drawn)


def test_an_edit_of_the_rest_computes_no_stage_again(notebook):
    notebook.begin(SETUP + FILES + DRAW)
    run_cell(notebook, loop_into("a"), "--cache")

    run = run_cell(notebook, "more = []\n" + loop_into("a") + " more.append(n)", "--cache")

    assert not [name for name in computed(run) if name.startswith("each value")]


# --- reruns and exports ---


@pytest.mark.parametrize("flags", ["", "--cache"])
def test_a_rerun_from_a_loop_lists_its_items_and_makes_its_calls_again(notebook, flags):
    notebook.begin(SETUP + FILES + "def save():\n    Path('4.txt').touch()\n    Path('4.txt').unlink()")
    run = run_cell(notebook, "save()\nout = 0\nfor path in sorted(os.listdir()):\n out += read(path[0])", flags)
    notebook.run("Path('1.txt').write_text('100')\nPath('5.txt').write_text('5')")
    [loop] = [name for name, line in run.record.cell.lines.items() if line.stages]

    assert notebook.run(f"again = cluster.runs[-1].rerun(from_step={loop!r})").error is None
    again = last_run(notebook)

    assert again["out"] == 110
    assert {again.record.steps[step].status for step in again.record.groups[0].steps} == {"done"}


@pytest.mark.parametrize(
    ("cell", "arguments"),
    [
        ("out = [slow(loud(n)) for n in months]", "(4,)"),
        ("out = largest([loud(n) for n in months])", "([2, 3, 4],)"),
        ("out = max([loud(n) for n in months])", "([2, 3, 4],)"),
    ],
)
def test_a_script_has_the_values_of_lifted_arguments(notebook, cell, arguments):
    notebook.begin(SETUP + FILES)
    run = run_cell(notebook, cell)

    assert "loud(n)" in fan_outs(run)
    assert arguments in run.to_python()


# --- errors ---

NAMES = "names = {1: 'north', 3: 'south'}\ndef parse(text):\n    return int(text)\n"


@pytest.mark.parametrize(("texts", "error"), [("'12x'", KeyError), ("'1x2'", ValueError)])
def test_the_cell_raises_the_error_at_which_python_stops(notebook, texts, error):
    cell = f"out = {{}}\nfor text in {texts}:\n code = parse(text)\n out[names[code]] = 1"

    plain, seen = notebook.both_as_workflow(SETUP + NAMES, cell)

    assert (type(plain.error), repr(seen.error)) == (error, repr(plain.error))


@pytest.mark.weekly
@pytest.mark.parametrize("for_output_s", [5.0, 1e-6])
def test_a_mistake_in_the_rest_does_not_wait_for_all_items(notebook, monkeypatch, for_output_s):
    monkeypatch.setattr(cell_stages, "_AFTER_CANCEL_S", for_output_s)
    monkeypatch.setattr(cell_stages, "_SLOW_S", 0.05)
    notebook.begin(SETUP + "def waiting(n):\n    time.sleep(0.3)\n    return {'score': n}")

    seen = notebook.run(
        "%%mpreg_workflow\nout = []\nfor n in range(200):\n row = waiting(n)\n out.append(row['scroe'])"
    )

    assert repr(seen.error) == "KeyError('scroe')"
    assert last_run(notebook).record.steps["each row[199]"].attempts == 0


def test_trying_the_first_item_of_a_sound_loop_changes_nothing(notebook, monkeypatch):
    monkeypatch.setattr(cell_stages, "_SLOW_S", 0.01)
    setup = "def waiting(n):\n    time.sleep(0.02)\n    return n"

    run = compare(notebook, "out = []\nfor n in range(20):\n s = waiting(n)\n print(s)\n out.append(s)", setup)

    assert fan_outs(run) == {"each s": 20}


# --- what the notebook would evaluate ---

STATE = """
import csv, operator
def largest(values):
    return max(values)
def rows(n):
    return len(next(csv.reader([";" * n], "semicolons")))
getattr(csv, "register_" + "dialect")("semicolons", delimiter=";")  # Only a failure on a node shows this setting.
def noise(n, state=None):
    return pd.Series(range(1000)).sample(1, random_state=state).iloc[0].item()
class Job:
    ids = itertools.count()
def next_id(n):
    return next(Job.ids)
seen = []
def noted(n):
    return len(operator.iadd(seen, [n]))
"""
MOVED = [
    "out = np.array([{}(n) for n in months])",
    "out = largest([{}(n) for n in months])",
    "out = [slow({}(n)) for n in months]",
]


@pytest.mark.parametrize("form", MOVED)
@pytest.mark.parametrize(("function", "setup"), [("noise", "np.random.seed(1)"), ("next_id", "")])
def test_calls_that_depend_on_those_before_them_stay_in_the_notebook(notebook, form, function, setup):
    plain, seen = notebook.both_as_workflow(SETUP + STATE + setup, form.format(function))

    assert (seen.error, seen.differences(plain)) == (None, [])
    for run in Notebook(notebook.shell.user_ns).runs(None)[
        -1:
    ]:  # If the notebook has run the only line, there is none.
        assert f"{function}(n)" not in fan_outs(run) or is_computed(run, f"{function}(n)")


@pytest.mark.parametrize("form", MOVED)
@pytest.mark.parametrize("function", ["rows", "noted"])
@pytest.mark.parametrize("notebook", ["processes"], indirect=True)  # Threads have the state of the notebook.
def test_the_notebook_makes_the_calls_that_need_its_state_and_says_so(notebook, form, function):
    cell = f"print('before')\nprint(loud(0))\n{form.format(function)}\nprint(score(np.sum(out)))"

    plain, seen = notebook.both_as_workflow(SETUP + STATE, cell)

    assert (seen.error, seen.printed, seen.variables) == (None, plain.printed, plain.variables)
    assert seen.said.count("the notebook has made the calls") == 1
    assert last_run(notebook).record.count("reused") > 0


@pytest.mark.parametrize("notebook", ["processes"], indirect=True)
def test_a_detached_cell_whose_calls_change_a_variable_assigns_nothing(notebook):
    notebook.begin(SETUP + STATE)

    run = run_cell(notebook, "out = largest([noted(n) for n in months])", "--detach")

    notebook.run("%mpreg wait")

    assert "out" not in notebook.shell.user_ns
    with pytest.raises(RunError, match="has changed 'seen'"):
        run["out"]


@pytest.mark.parametrize("flags", ["", "--cache"])
def test_a_call_that_would_notice_copies_of_its_items_gets_the_originals(notebook, flags):
    functions = """
def named(n):
    table = load(n)
    table.name = n
    return table
def names_of(tables, more):
    return [table.name for table in tables] + [more]
"""
    notebook.begin(SETUP + functions)

    run = run_cell(notebook, "k = loud(3)\nout = names_of([named(n) for n in months], k)", flags)

    assert run["out"] == [1, 2, 3, 4]


@pytest.mark.parametrize("form", MOVED)
def test_a_call_that_also_fails_in_the_notebook_fails_only_its_item(notebook, form):
    notebook.begin(SETUP + STATE + "def inverse(n):\n    return 1 / (n - 2)")

    seen = notebook.run("%%mpreg_workflow\n" + form.format("inverse"))

    assert type(seen.error) is ZeroDivisionError
    assert list(last_run(notebook).errors) == ["inverse(n)[1]"]


# --- loops that stay whole ---

ARCHIVES = """
import zipfile
from time import sleep as rest
for n in months:
    with zipfile.ZipFile(f"{n}.zip", "w") as archive:
        archive.writestr(zipfile.ZipInfo("data.csv"), f"sold\\n{n}\\n")
del archive, n
np.save("grid.npy", np.zeros(1))
def counted(n):
    grid = np.lib.format.open_memmap("grid.npy")
    grid[0] = grid[0] + n
    return float(grid[0])
"""


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("out += score(n)\n time.sleep(0.01)", "pauses"),
        ("rest(0.01)\n out += score(n)", "pauses"),
        ("zipfile.ZipFile(f'{n}.zip').extract('data.csv')\n out += total(pd.read_csv('data.csv'))", "writes files"),
        ("out += counted(n)", "writes files"),
        ("out += score(n)\n Path(f'{n}.zip').replace('last.zip')", "writes files"),
        ("csv.register_dialect('tabs', 'excel-tab')\n out += score(n)", "setting"),
    ],
)
def test_a_loop_whose_order_matters_stays_whole(notebook, body, reason):
    run = compare(notebook, f"out = 0\nfor n in months:\n {body}", "import csv" + ARCHIVES)

    assert fan_outs(run) == {}
    assert reason in reasons(run)


def test_extracting_from_a_column_is_no_write(notebook):
    run = compare(notebook, "out = 0\nfor n in months:\n out += len(load(n)['shop'].str.extract('(a)'))")

    assert fan_outs(run)
