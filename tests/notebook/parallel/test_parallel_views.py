"""What a `%%mpreg_parallel` cell says about itself, and how views show its iterations."""

import io
import linecache
import pdb
import re
import sys
import traceback
from concurrent.futures import CancelledError

import pytest

from mpreg_lab import Run
from mpreg_lab.parallel_loops.runtime.reporting import logbook
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.view.summaries.item_tables import ItemQuery, item_page

SETUP = "FACTOR = 2\ndef double(x):\n  slow(1)\n  return x * FACTOR"


def runs_of(notebook):
    return notebook.shell.user_ns["cluster"].runs


def columns_of(notebook):
    page = item_page(by_lines(runs_of(notebook)[-1].record).item_table(), ItemQuery(limit=5000))
    return dict(zip(page.columns, map(list, zip(*[row.texts for row in page.rows], strict=True)), strict=True))


def test_each_way_to_keep_a_result_gives_a_column(notebook):
    for cell, heading in [
        ("out = []\nfor n in (3, 4, 5):\n  out.append(double(n))", "out"),
        ("out = {}\nfor n in (3, 4, 5):\n  out[f'n{n}'] = double(n)", "out"),
        ("out = np.zeros(3)\nfor i, n in enumerate((3, 4, 5)):\n  out[i] = double(n)", "out"),
        ("out = []\nfor n in (3, 4, 5):\n  out.append({'n': n, 'y': double(n)})", "y"),
        ("for n in (3, 4, 5):\n  y = double(n)", "y"),
        ("out = {n: double(n) for n in (3, 4, 5)}", "result"),
        ("out = sum(double(n) for n in (3, 4, 5))", "result"),
        ("def f():\n  for n in (3, 4, 5):\n    y = double(n)\nf()", "y"),
        ("out = pd.DataFrame({'n': [3, 4, 5]}).apply(lambda row: double(row.n), axis=1)", "result"),
        ("out = pd.Series([3, 4, 5]).apply(double)", "result"),
    ]:
        notebook.compare(SETUP, cell)

        columns = columns_of(notebook)
        assert columns[heading] == ["6", "8", "10"], cell
        assert ["3", "4", "5"] in columns.values(), cell
        assert all(columns["Time"]), cell


@pytest.mark.weekly
@pytest.mark.slow
def test_the_tasks_of_a_search_have_their_parameters_and_scores(notebook):
    notebook.begin("from sklearn import dummy, model_selection\nmodel = dummy.DummyClassifier(strategy='constant')")
    search = "model_selection.GridSearchCV(model, {'constant': [0, 1]}, cv=2).fit([[0]] * 8, [0, 0, 0, 1] * 2)"

    notebook.run(f"%%mpreg_parallel --always\n{search};")

    columns = columns_of(notebook)
    assert (columns["constant"], columns["fold"]) == (list("0011"), list("1212"))
    assert columns["test_scores"] == ["0.75", "0.75", "0.25", "0.25"]


def test_an_iteration_that_skips_a_line_does_not_show_the_value_of_an_earlier_one(notebook):
    notebook.compare(SETUP, "out = []\nfor n in range(3):\n  if n != 1:\n    y = double(n)\n    out.append(-y)")

    columns = columns_of(notebook)
    assert (columns["y"], columns["out"]) == (["0", "", "4"], ["0", "", "-4"])


@pytest.mark.parametrize("cell", ["result = []\nfor n in ALL:\n  result.append(double(n))", "[double(n) for n in ALL]"])
def test_views_count_the_iterations_of_batches_and_those_in_the_notebook(notebook, clock, cell):
    clock.step_s = 0.01

    seen = notebook.compare(f"{SETUP}\nALL = range(300)", cell, "")

    run = runs_of(notebook)[-1]
    assert 0 < seen.here < 300
    assert len(run.record.table) < 300 - seen.here
    assert columns_of(notebook)["result"] == [str(2 * n) for n in range(300)]
    assert (run.frame().node == "notebook").sum() == seen.here
    assert repr(runs_of(notebook)).endswith("for n  300 iterations: 300 done")


@pytest.mark.parametrize(("most", "rows"), [(12, 12), (11, 11)])
def test_nested_loops_are_counted_in_full_and_only_the_first_iterations_are_kept(notebook, monkeypatch, most, rows):
    monkeypatch.setattr(logbook, "MOST_COMBINATIONS", most)

    notebook.compare(SETUP, "for a in range(3):\n  for b in range(4):\n    y = double(4 * a + b)")

    assert columns_of(notebook)["y"] == [str(2 * n) for n in range(rows)]
    assert runs_of(notebook).frame().iloc[-1][["steps", "done"]].tolist() == [12, 12]


@pytest.mark.parametrize("key", ["hush-42abc", "hush-42" + "abc" * 50], ids=["whole", "shortened"])
def test_a_key_from_the_environment_is_masked_in_the_report_of_a_loop(notebook, monkeypatch, key):
    monkeypatch.setenv("SERVICE_KEY", key)
    setup = f"{SETUP}\nkeys = ['public', os.environ['SERVICE_KEY']]"

    notebook.compare(setup, "sizes = []\nfor key in keys:\n  sizes.append(double(len(key)))")
    report = runs_of(notebook)[-1].to_html()

    assert "hush-42" not in report
    assert "SERVICE_KEY" in report


def test_the_exports_of_a_loop_name_its_items_and_no_batch(notebook):
    notebook.compare(SETUP, "out = {}\nfor tree in ('ash', 'elm'):\n  out[tree] = double(tree)")
    run = runs_of(notebook)[-1]

    for text in (run.to_svg(), run.to_html(), run.to_mermaid(), Run.from_json(run.to_json()).to_svg()):
        assert "elm" in text
        assert not re.search(r"\[1\]|Batch|Packed", text)
    assert "elmelm" in run.to_html()
    assert [(line.number, line.parts) for line in run.record.loop.lines] == [(3, ""), (4, "work, after")]


def test_a_failure_names_its_iteration_even_beyond_the_kept_ones(notebook, monkeypatch):
    monkeypatch.setattr(logbook, "MOST_ENTRIES", 5)
    notebook.begin(SETUP)

    seen = notebook.run("%%mpreg_parallel --always\nfor n in range(200):\n  y = double(n) / (150 - n)")

    notes = " ".join(seen.error.__notes__)
    assert "n=150" in notes
    assert notes.count("%mpreg debug") == 1
    assert not re.search(r"step|\[|the next", notes)
    assert re.search("failed .* 150 done, 1 failed, 49 cancelled$", repr(runs_of(notebook)))
    assert columns_of(notebook)["n"][-1] == "150"


@pytest.mark.parametrize(
    ("flags", "last"), [("--always --retries 0", "y / (2 - n)"), ("--always", "out[n] = y"), ("", "[][y:][0]")]
)
def test_the_debugger_has_the_variables_wherever_the_iteration_has_failed(notebook, monkeypatch, flags, last):
    notebook.begin("out = [0, 0]")
    seen = notebook.run(f"%%mpreg_parallel {flags}\nfor n in (2, 3):\n  y = abs(n * 111)\n  {last}")
    monkeypatch.setattr(sys, "last_value", seen.error, raising=False)  # IPython does this when it shows the traceback.
    monkeypatch.setattr("sys.stdin", io.StringIO("p y\nq\n"))
    monkeypatch.setattr(type(notebook.shell), "debugger_cls", pdb.Pdb, raising=False)

    assert "222" in notebook.run("%mpreg debug").printed


def test_a_traceback_and_its_source_have_no_generated_code(notebook):
    notebook.begin("import time")
    for cell in ("--always\n[1 / slow(n) for n in (1, 0)]", "--timeout 1\nfor n in (600, 600):\n  time.sleep(n)"):
        error = notebook.run(f"%%mpreg_parallel {cell}").error

        files = [frame.filename for frame in traceback.extract_tb(error.__traceback__) if "input" in frame.filename]
        assert linecache.getline(files[0], 1).startswith("# %%mpreg_parallel --")
        assert not re.search(r"<loop>|__mpreg|\[0\]|sent function", "".join(traceback.format_exception_only(error)))


def test_a_cancelled_run_ends_its_loop(notebook, monkeypatch):
    notebook.begin("import time\nout = []")
    end = logbook.Logbook.end

    def cancel_after_turn(self):
        end(self)
        runs_of(notebook)[-1].cancel()

    monkeypatch.setattr(logbook.Logbook, "end", cancel_after_turn)

    seen = notebook.run("%%mpreg_parallel --always\nfor n in (0, 30):\n  time.sleep(n)\n  out.append(n)")

    assert (type(seen.error), seen.said, notebook.shell.user_ns["out"]) == (CancelledError, "", [0])
    assert repr(runs_of(notebook)).endswith("1 done, 1 cancelled")


def test_only_a_slow_cell_ends_with_its_line(notebook, monkeypatch, assume):
    monkeypatch.setenv("MPREG_PROGRESS", "on")
    cell = "a = [double(n) for n in range(4)]\nb = [double(n) for n in range(3)]"

    assume("loops are brief")
    assert notebook.compare(SETUP, cell).said == ""
    assume("loops are slow")
    said = notebook.compare(SETUP, cell).said

    assert re.match(r"7 iterations of 2 loops on \d process(es)? in [\d.]+ s", said)
    assert "times as fast" not in said  # Its work takes microseconds.


@pytest.mark.parametrize("flags", ["--cache", "--cache --seed 1", "--cache --threads"])
def test_a_dry_run_and_then_the_run_say_which_iterations_the_cache_lacks(notebook, monkeypatch, flags):
    monkeypatch.setenv("MPREG_PROGRESS", "on")
    notebook.begin(f"{SETUP} + {len(flags)}")

    def run(items, more="", above="", call="double(n)"):
        cell = f"items = {items}\nout = []\n{above}\nfor n in items:\n  out.append({call})"
        return notebook.run(f"%%mpreg_parallel {flags} {more}\n{cell}")

    before = run([1, 2, 3]).variables

    assert "0 of 3 iterations would run" in run([1, 2, 3], "--dry-run").printed
    assert "n=3: `FACTOR` changed" in run([1, 2, 3], "--dry-run", "FACTOR = 5").printed
    assert "n=3: the loop changed\n" in run([1, 2, 3], "--dry-run", call="double(n) + 1").printed
    assert "do not change 'FACTOR'" in run([1, 2, 3], "--dry-run", "FACTOR = slow(2)").printed
    added = run([1, 2, 3, 4], "--dry-run")
    assert "the cache has 3.\n  n=4: new" in added.printed
    assert (added.variables, added.here) == (before, 0)
    assert "4 iterations (3 cached) on 1 " in run([1, 2, 3, 4]).said
    assert columns_of(notebook)["Why"] == ["", "", "", "new"]


def test_a_dry_run_counts_the_settings_of_libraries_as_the_run_does(notebook):
    notebook.begin(SETUP)
    cell = "\nout = [double(n) for n in (71, 72)]"

    with notebook.shell.user_ns["pd"].option_context("display.max_rows", 7):
        notebook.run(f"%%mpreg_parallel --cache{cell}")
        seen = notebook.run(f"%%mpreg_parallel --cache --dry-run{cell}")

    assert "0 of 2 iterations would run" in seen.printed


def test_an_object_that_is_added_to_a_cached_fan_out_is_new(notebook):
    notebook.begin("from decimal import Decimal\ndef half(x):\n  return x / 2")
    for items, reasons in [("1", ["new"]), ("12", ["", "new"]), ("312", ["new", "", ""])]:
        notebook.run(f"items = list(map(Decimal, {items!r}))")
        notebook.run("%%mpreg_workflow halves --cache\nout = [half(n) for n in items];")

        assert runs_of(notebook)[-1].frame("out").reason.tolist() == reasons


def test_an_item_that_is_repaired_after_a_failure_has_changed(notebook):
    notebook.begin("from decimal import Decimal\ndef inverse(x):\n  return 1 / x")
    for items in ("012", "312"):
        notebook.run(f"items = list(map(Decimal, {items!r}))")
        notebook.run("%%mpreg_workflow inverses --cache\nout = [inverse(n) for n in items];")

    assert "changed" in runs_of(notebook)[-1].frame("out").reason.iloc[0]
