"""Messages and views name the right line and item of a cell, in the words of its author."""

import re

import pytest

from mpreg_lab.cells.workflows.notation import parse
from mpreg_lab.notebook.output import cell_findings
from mpreg_lab.view.summaries.reasons import reason_on_box, reasons_line
from tests.notebook.parallel.comparing import open_notebook
from tests.notebook.stages.cells import last_run, run_cell

pytestmark = pytest.mark.slow
SETUP = """
import threading, time, warnings
def parse(text):
    return float(text)
def half(value):
    return value / 2
def wait(seconds):
    time.sleep(seconds)
    return seconds
def old(value):
    warnings.warn("use new()\\nsoon", FutureWarning, stacklevel=2)
"""


@pytest.fixture(scope="module")
def opened(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("words"), "%mpreg start 1 --processes") as notebook:
        yield notebook


@pytest.fixture
def notebook(opened):
    opened.begin(SETUP)
    return opened


def error_of(notebook, cell):
    error = notebook.run(f"%%mpreg\n{cell}").error
    return "\n".join([str(error), *error._render_traceback_()])


@pytest.mark.parametrize(
    ("head", "item"),
    [
        ("for text in ['1', 'x', '3']:", "text='x'"),
        ("for n, (text, *_) in enumerate(['1a', 'xb']):", "n=1, text='x'"),
        ("for n in range(2):\n for other in 'ab': pass\n for text in '1x':", "n=0, text='x'"),
        ("for text, part in pd.DataFrame({'k': ['1', 'x']}).groupby('k'):", "text='x', part=DataFrame"),
        ("for n, text in ['11', 'too long']:", None),
        ("for text in map(float, '1x'):", None),
    ],
)
def test_a_loop_of_one_step_names_its_failed_item_and_never_an_earlier_one(notebook, head, item):
    said = error_of(notebook, f"total = 0\n{head}\n  total = half(total + float(text))")

    assert "ValueError" in said
    assert re.findall("the item of the loop: (.*)", said) == ([item] if item else [])


def test_the_failed_item_shows_a_long_path(notebook):
    notebook.run("from pathlib import Path\npaths = [Path('measurements/' * 4, 'north.csv')]")

    said = error_of(notebook, "for path in paths:\n  assert not path")

    assert re.search("the item of the loop: path=.*north.csv", said)


def test_the_failed_item_hides_a_secret(notebook):
    notebook.run("known = ['correct-horse-7']")

    said = error_of(notebook, "for password in known:\n  assert not password")

    assert "the item of the loop: password=" in said
    assert "correct-horse" not in said


def test_each_line_has_its_own_warning(notebook):
    cell = "%%mpreg\nn = np.arange(2)\na = np.log(n)\nb = np.log(n)\nc = [old(x) for x in range(3)]"
    for _ in range(2):
        said = notebook.run(cell).said

        assert re.findall(r"^(.*): \w+Warning", said, re.MULTILINE) == [f"<workflow>:{n}" for n in (3, 4, 5)]
        assert "\n  b = np.log(n)\n" in said
        assert "*args" not in said
    assert "step_watch" not in last_run(notebook).to_html()


@pytest.mark.parametrize("items", ["(1, 2)", "later"])
@pytest.mark.parametrize(
    ("option", "cause"), [("@ 'disk'", "disk"), ("| on('nowhere')", "nowhere"), ("| timeout(0.05)", "longer than")]
)
def test_an_error_of_the_cluster_has_the_code_of_a_stage(notebook, items, option, cause):
    said = error_of(notebook, f"later = sorted([1, 2])\nfor n in {items}:\n took = wait(n) {option}\n print(took)")

    assert cause in said
    assert "step 'wait(n)'" in said
    assert not re.search("each took|sent function", said)


def test_a_timeout_outside_of_a_cell_names_a_function_that_was_sent(notebook):
    error = notebook.run("cluster.options(timeout=0.05).submit(lambda: wait(2)).result()").error

    said = "\n".join([str(error), *error.__notes__])
    assert "longer than" in said
    assert "lambda" in said
    assert "sent function" not in said


def test_a_routing_error_names_the_node_that_is_gone(notebook):
    assert notebook.run("cluster.add('reader', ['tape'])\ncluster.kill('reader')").error is None

    assert "'reader' had it" in error_of(notebook, "a = half(1) @ 'tape'")


@pytest.mark.parametrize("items", ["('1', 'x', '3')", "later"])
def test_the_calls_of_a_skipped_item_are_skipped(notebook, items):
    body = " a = parse(text) | on_error('skip')\n b = half(a)\n c = half(b)\n out[text] = c"

    run = run_cell(notebook, f"later = list('1x3')\nout = {{}}\nfor text in {items}:\n{body}")

    assert run["out"] == {"1": 0.25, "3": 0.75}
    assert run.frame("c")["status"].tolist() == ["done", "skipped", "done"]
    assert run.frame("c")[["result", "ran_s"]].iloc[1].isna().all()
    assert run.frame()["status"].tolist().count("skipped") == 2
    assert "1 failed, 2 skipped" in repr(run)
    assert not re.search(r"each [abc]\b", run.to_svg() + run.to_dot() + run.to_mermaid() + run.to_trace())
    assert "2 skipped" in run.to_html()


def test_the_calls_after_a_replacement_are_done(notebook):
    run = run_cell(notebook, "for text in '1x':\n a = parse(text) | on_error(4)\n b = half(a)\n print(b)")

    assert run.frame("b")["status"].tolist() == ["done", "done"]


def test_an_outdated_stage_is_named_by_its_code(notebook):
    notebook.run("%%mpreg -o run\nfor text in '12x':\n a = parse(text)\n print(a)")
    notebook.run("def parse(text): return 0\n%mpreg rerun --from-failed")

    assert "`parse(text)` (2 steps) is outdated" in reasons_line(last_run(notebook).record)


def test_unassigned_names_are_reported_once_with_the_true_cause(notebook):
    printed = notebook.run("%%mpreg --assign\na = parse('x')\nb = half(1)").printed

    assert "Not assigned: a, b. The cell stops at the failed line" in printed
    assert "Not assigned" not in notebook.run("%mpreg rerun --from-failed").printed + notebook.run("1").printed


def test_a_box_says_new_only_beside_steps_that_are_not(notebook):
    first = run_cell(notebook, "a = half(71)", "--cache").record
    second = run_cell(notebook, "a = half(71)\nb = parse('72')", "--cache").record

    assert (reason_on_box(first, [0]), reason_on_box(second, [1])) == ("", "new")


@pytest.mark.parametrize(("in_loop", "below", "is_named"), [("0", "wait(0.8)", False), ("wait(0.8)", "0", True)])
def test_a_joined_loop_is_only_blamed_for_its_own_time(notebook, monkeypatch, in_loop, below, is_named):
    monkeypatch.setattr(cell_findings, "SLOW_LOOP_S", 0.0)
    cell = f"items = (n for n in range(3))\nfor n in items:\n a = {in_loop}\n break\nb = list(items), {below}"

    printed = notebook.run(f"%%mpreg --no-assign\n{cell}").printed

    assert len(last_run(notebook)._drawn.steps) == 1
    assert ("line 3 is one step" in printed) == is_named


def test_an_error_about_a_joined_step_does_not_blame_its_first_line(notebook):
    notebook.run("np.random.seed(1)\ndef draw(_): return getattr(getattr(np, 'ran' + 'dom'), 'rand')()")
    notebook.run("%%mpreg --detach\nitems = (n for n in range(3))\na = list(items)\nb = draw(list(items))\ndel items")

    seen = notebook.run("%mpreg wait")

    assert "lines 2, 3, 4, 5 are one step, which has used the global generator" in str(seen.error)


def test_a_view_that_a_joined_step_would_copy_stays_a_view(notebook):
    notebook.run("grid = np.ma.array([1.0, 2.0, 3.0])\ndef head(values, _): return values[:2]")

    notebook.run("%%mpreg --assign\nitems = (n for n in range(3))\npart = head(grid, next(items))\ndel items")

    assert notebook.shell.ev("np.shares_memory(part, grid)")


@pytest.mark.parametrize(("loops", "contexts"), [(13, 0), (20, 0), (4, 9)])
def test_a_parallel_cell_may_nest_as_many_blocks_as_python(notebook, loops, contexts):
    heads = ["with memoryview(b''):"] * contexts + [f"for n{level} in [1]:" for level in range(loops)]
    cell = "\n".join(" " * level + text for level, text in enumerate([*heads, "out.append(abs(n0))"]))

    assert notebook.compare("out = []", cell, "").error is None


@pytest.mark.parametrize(
    "cell",
    [
        "for n in range(4):\n global rate\n rate = n\n out.append(price())",
        "for n in range(4):\n if n:\n  global rate\n for rate in range(n):\n  out.append(price())",
        "while len(out) < 3:\n global rate\n rate = len(out)\n out.append(price())",
        "for n in range(2):\n def set_rate():\n  global rate\n  rate = n\n set_rate()\n out.append(price())",
        "def fill():\n for n in range(3):\n  global rate\n  rate = n\n  out.append(price())\nfill()",
    ],
)
def test_a_parallel_loop_may_declare_a_global_variable(notebook, cell):
    assert notebook.compare("out = []\ndef price(): return slow(rate)", cell).error is None


def test_a_declaration_that_python_refuses_stays_an_error(notebook):
    plain, seen = notebook.both("", "for n in range(2):\n rate = slow(n)\n global rate")

    assert seen.error.msg == plain.error.msg


@pytest.mark.parametrize(
    ("call", "changes"),
    [
        ("confusion_matrix(truth, guess)", False),
        ("metrics.r2_score(truth, guess)", False),
        ("stats.pearsonr(truth, guess)", False),
        ("np.corrcoef(truth, guess)", False),
        ("pd.DataFrame(truth)", False),
        ("np.round(truth, 1, truth)", True),
        ("np.sqrt(truth, truth)", True),
        ("np.percentile(truth, 50, overwrite_input=True)", True),
        ("metrics.pairwise.nan_euclidean_distances(truth, copy=False)", True),
        ("np.put_along_axis(truth, guess, 0, 0)", True),
    ],
)
def test_a_bare_call_changes_its_argument_unless_it_only_looks(notebook, call, changes):
    notebook.run("from scipy import stats\nfrom sklearn import metrics\nfrom sklearn.metrics import confusion_matrix")

    draft = parse(
        f"truth = np.ones(3)\nguess = half(truth)\n{call}", notebook.shell.user_ns, assigns=True, may_be_cached=False
    )

    assert draft.translation()[1].flow.steps[-1].changed == (["truth"] if changes else [])


@pytest.mark.weekly
def test_a_bare_metric_joins_lines_only_where_a_cache_may_have_them_joined(notebook, monkeypatch):
    notebook.run("from sklearn import metrics, model_selection")
    cell = """table = pd.DataFrame({"size": range(8), "kind": [0, 1] * 4})
X = table.drop(columns="kind")
y = table["kind"]
known, new, answers, truth = model_selection.train_test_split(X, y, shuffle=False)
halves = half(new["size"])
guess = halves > 3
metrics.confusion_matrix(truth, guess)"""

    apart = run_cell(notebook, cell, "--assign")
    with_flag = run_cell(notebook, cell, "--assign --cache")
    with_option = run_cell(notebook, cell.replace('["size"])', '["size"]) | cache()'), "--assign")
    monkeypatch.setattr(notebook.shell.user_ns["cluster"].submitter, "caches", True)
    on_caching_cluster = run_cell(notebook, cell, "--assign")

    assert len(with_flag._drawn.steps) < len(apart._drawn.steps) == 7
    assert list(with_option._drawn.steps) == list(with_flag._drawn.steps)
    assert set(on_caching_cluster._drawn.table.status) == {"cached"}
    assert apart["guess"].tolist() == on_caching_cluster["guess"].tolist() == [False, True]


def test_an_error_after_a_break_names_no_item(notebook):
    said = error_of(notebook, "if half(2):\n for text in 'ab':\n  if text: break\n raise KeyError")

    assert "KeyError" in said
    assert "the item of the loop" not in said
