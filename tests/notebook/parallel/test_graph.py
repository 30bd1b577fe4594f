"""`%%mpreg_parallel --graph` has a step for each statement, and changes nothing else."""

import builtins
import gc
import pickle
import re
import sys
import textwrap
import time

import pytest

from mpreg_lab import Run
from mpreg_lab.errors import DebugError, SavedRunError
from mpreg_lab.notebook.parallel import observer
from mpreg_lab.parallel_loops.runtime.reporting import logbook
from mpreg_lab.view.drawing.charts import critical_rows
from mpreg_lab.view.drawing.graph import SAVED_PX, page_scene, svg
from mpreg_lab.view.reports.results_tab import ResultsQuery
from mpreg_lab.view.reports.state import headline
from mpreg_lab.view.summaries.loops import loops_of

pytestmark = pytest.mark.slow

CELLS = [
    "",
    "x = 1\nx + 1",
    "x = 1\nx + 1;",
    "'text'\nx = __doc__",
    "x = [slow(n) for n in range(4)]\nprint(x)\ndel x",
    "for n in range(4):\n    print(1 / slow(2 - n))\nafter = 1",
    "import asyncio\nx = await asyncio.sleep(0, 3)\nx",
    "lines = !echo one\nlines = list(lines)\n%env GRAPH_TEST\n",
    "x = 1\nraise KeyboardInterrupt\ny = 2",
    "x = 1\nreturn 2",
    "get_ipython().run_cell('inner = 1')\nouter = inner + 1",
    "print('first')\nfrom this import *\nx = len(s)",
    "class Lazy:\n    def __len__(self):\n        print('computed')\n        return 0\nlazy = Lazy()",
    "random.seed(1)\nnp.random.seed(1)\na = random.random()\nb = np.random.rand()",
    "x = " + " + ".join(["1"] * 150),
]


def observed(notebook, cell, flags="", setup=""):
    notebook.begin(setup)
    notebook.run(f"%%mpreg_parallel --graph -o _run {flags}\n{textwrap.dedent(cell).strip()}")
    return notebook.shell.user_ns["_run"]


def texts_of(run):
    return re.findall(r"<text[^>]*>([^<]*)", svg(page_scene(run.record, page_px=SAVED_PX), run.record))


def statuses(run):
    return list(run.record.table.status)


@pytest.mark.parametrize("interactivity", ["last_expr", "all", "last_expr_or_assign"])
def test_the_flag_changes_no_variable_print_error_or_value(notebook, monkeypatch, assume, interactivity):
    assume("loops are brief", "loops stay on nodes")
    monkeypatch.setattr(notebook.shell, "ast_node_interactivity", interactivity)
    for cell in CELLS if interactivity == "last_expr" else CELLS[:4]:
        seen = []
        for flags in ("", "--graph"):
            notebook.begin()
            sys.modules.pop("this", None)
            seen.append(notebook.run(f"%%mpreg_parallel --always {flags}\n{cell}"))
        without, drawn = seen
        if isinstance(without.error, SyntaxError):  # It has the name of its cell.
            without.error, drawn.error = without.error.msg, drawn.error.msg
        assert not drawn.differences(without), cell
        assert (drawn.said, drawn.here) == (without.said, without.here), cell
        assert not hasattr(builtins, "__mpreg_marks__"), cell


def test_arrows_follow_assignments_changes_aliases_functions_and_timed_lines(notebook):
    cell = """
        import math
        factor = math.pi
        rows = []
        same = rows
        same.append(scaled(1))
        %time total = sum(rows)
        table["a"] = total
        if total < 0:
            factor = 0
        print(table, factor)
    """
    run = observed(notebook, cell, setup="table = {}\ndef scaled(x):\n    return factor * x")

    assert list(run.record.table.needs) == [(), (), (), (2,), (1, 3), (4,), (5,), (5,), (1, 6, 7)]
    assert list(run.record.table.functions[5:7]) == ["%time total = sum(rows)", 'table["a"] = total']
    assert set(run.record.table.node) == {"notebook"}


def test_each_form_of_loop_on_nodes_is_a_table_of_its_items(notebook):
    setup = "def sweep(count):\n    return [slow(n) for n in range(count)]"
    cells = {
        "scores = [slow(n) for n in range(3)]": "slow(n)",
        "scores = []\nfor n in range(3):\n    score = slow(n)\n    scores.append(score)": "score = slow(n)",
        "scores = pd.Series(range(3)).apply(slow)": "apply(slow)",
        "scores = sweep(3)": "slow(n)",
        "%time scores = sweep(3)": "slow(n)",
        "%%time\nscores = sweep(3)": "slow(n)",
    }
    for cell, code in cells.items():
        run = observed(notebook, cell, "--always", setup)

        (loop,) = loops_of(run.record)
        assert (loop.columns[0].code, len(loop)) == (code, 3), cell
        assert max(critical_rows(run.record)) < min(loop.steps), cell
        frame = run.frame("scores")
        assert list(frame.iloc[:, 1]) == [0, 4 / 7, 8 / 7], cell
        assert "notebook" not in set(frame["node"]), cell


def test_a_loop_that_runs_several_times_says_which_execution_its_table_shows(notebook):
    run = observed(notebook, "k = 2\nwhile k < 4:\n    k = 1 + len([slow(n) for n in range(k)])", "--always")

    assert [len(loop) for loop in loops_of(run.record)] == [3]
    assert "last of 2 loops" in run.record.cell.lines["while k < 4:"].below


def test_the_header_counts_statements_and_all_iterations(notebook, monkeypatch):
    monkeypatch.setattr(logbook, "MOST_ENTRIES", 20)

    done = observed(notebook, "a = [slow(n) for n in range(50)]\nb = [slow(n) for n in range(3)]", "--always")
    failed = observed(notebook, "a = [1 / slow(n - 3) for n in range(400)]\nb = 1", "--always")

    assert headline(done.record) == "2 statements: 2 done · 53 iterations"
    assert {"40 more", "10 slowest of 20 timed"} <= {text.removeprefix("Rows: ") for text in texts_of(done)}
    assert headline(failed.record) == "2 statements: 1 failed, 1 skipped · 3 of 400 iterations done"
    assert any(text.startswith("39") and text.endswith(" more") for text in texts_of(failed))


def test_the_first_item_of_a_generator_is_counted(notebook):
    setup = "sizes = [1, 2, 3]\ndef folds(items):\n    yield from items\ntable = {'sizes': sizes}"
    cell = "out = []\nfor size in folds(table['sizes']):\n    out.append(slow(size) + len(table['sizes']))"

    frame = observed(notebook, cell, "--always", setup).frame("out")

    assert list(frame["size"]) == [1, 2, 3]
    assert frame["node"].iloc[0] == "notebook"


def test_rows_have_the_names_that_the_user_has_given(notebook):
    setup = "models = {'wide': abs, 'deep': round}"
    expected = {
        "for name, model in models.items()": ["name"],
        "for model, title in zip(models.values(), models)": ["title"],
        "for z in models:\n  for a in (1, 2)": ["z", "a"],
    }
    for header, variables in expected.items():
        run = observed(notebook, f"out = []\n{header}:\n    out.append(slow(1))", "--always", setup)

        (loop,) = loops_of(run.record)
        assert list(loop.variables) == variables
        assert set(loop.variables[variables[0]]) == {"wide", "deep"}


def test_times_stand_under_all_lines_that_may_have_taken_them(notebook):
    expected = {
        "x = np.ones(n)\n    y = slow(\n        len(x))": "lines 3\N{EN DASH}4: slow(), ones()",
        "x = float(n)\n    print(x)\n    y = slow(x)": "y = slow(x)",
        "x = n ** 2\n    y = x + 1": "lines 3\N{EN DASH}4",
    }
    for body, heading in expected.items():
        run = observed(notebook, f"for n in range(3):\n    {body}", "--always")

        assert loops_of(run.record)[0].columns[0].code == heading


def test_a_long_cell_folds_a_loop_unless_an_item_stands_out(notebook, monkeypatch):
    monkeypatch.setattr("mpreg_lab.view.summaries.long_cells._NOTICED_S", 0.4)
    setup = "import time\ndef work(n, long):\n    time.sleep(0.5 * (n == long))"
    lines = "".join(f"x{n} = {n}\n" for n in range(14))

    def table(cell, chosen=None):
        record = observed(notebook, cell, "--always", setup).record
        scene = page_scene(record, dict.fromkeys(record.loops, False) if chosen else None, page_px=900)
        (found,) = [node.table for node in scene.nodes if node.table]
        return found.rows, found.more

    assert table(f"{lines}out = [work(n, -1) for n in range(30)]") == (0, "30 items")
    assert table(f"{lines}out = [work(n, -1) for n in range(30)]", chosen=True) == (30, "fewer")
    assert table(f"{lines}out = [work(n, 7) for n in range(30)]") == (10, "20 more")
    assert table(f"{lines}out = [work(n, -1) for n in range(5)]") == (5, "")
    assert table("out = [work(n, -1) for n in range(30)]") == (10, "20 more")


def test_only_a_slow_loop_in_order_says_why(notebook, monkeypatch):
    cell = "x = 1\nwhile x < 3:\n    x += 1\nfor n in range(3):\n    x = slow(x)\ny = [n for n in range(3)]"

    def reasons(slow_s):
        monkeypatch.setattr(observer, "SLOW_S", slow_s)
        return [line.why_whole for line in observed(notebook, cell, "--always").record.cell.lines.values()]

    assert reasons(1000) == [""] * 4
    of_assignment, of_while, of_for, of_list = reasons(0)
    assert not of_assignment
    assert "while loop" in of_while
    assert "'x'" in of_for
    assert "form of loop" in of_list


def test_the_line_that_fails_or_is_interrupted_ends_the_run(notebook):
    failed = observed(notebook, "a = 1\nb = [1 / slow(n) for n in (1, 0)]\nc = 3", "--always")
    assert statuses(failed) == ["done", "failed", "skipped", "done", "failed"]
    assert failed.record.steps["b"].failure.type_name == "ZeroDivisionError"
    with pytest.raises(DebugError, match="%debug"):
        failed.debug()

    stopped = observed(notebook, "a = 1\nraise KeyboardInterrupt\nc = 3")
    assert (stopped.status, statuses(stopped)) == ("cancelled", ["done", "cancelled", "cancelled"])


def test_a_failed_line_ends_before_its_traceback_is_drawn(notebook):
    shown_at = []
    notebook.shell.set_custom_exc((ZeroDivisionError,), lambda *_, **__: shown_at.append(time.time()))
    try:
        record = observed(notebook, "1 / 0").record
    finally:
        notebook.shell.set_custom_exc((), None)

    assert record.began_at + record.duration_s <= shown_at[0]


def test_the_run_outlasts_an_inner_cell_and_a_reload_of_the_extension(notebook):
    run = observed(notebook, "get_ipython().run_cell('1 / 0')\n%reload_ext mpreg_lab\nx = 1")

    assert statuses(run) == ["done"] * 3


def test_a_cell_that_is_repeated_or_silent_runs_all_its_lines(notebook):
    cell = "%%mpreg_parallel --graph\nrows.append(1)\nrows.append(2)"
    notebook.begin("rows = []")
    notebook.shell.run_cell(cell, silent=True)
    notebook.run(f"%%timeit -n2 -r1\n{cell}")

    assert notebook.shell.user_ns["rows"] == [1, 2] * 3
    assert not hasattr(builtins, "__mpreg_marks__")


def test_no_old_value_stays_alive(notebook):
    setup = """
        import weakref
        class Model:
            def __call__(self): ...
        model = Model()
        first = weakref.ref(model)
    """
    gc.disable()
    try:
        run = observed(notebook, "model()\nmodel = Model()\nis_gone = first() is None", setup=setup)
        names = notebook.shell.user_ns
        run.to_html()
        run._variables.page(run.record, ResultsQuery("model"))
    finally:
        gc.enable()
    second = names["weakref"].ref(names.pop("model"))
    gc.collect()  # The test has described the variables.

    assert names["is_gone"]
    assert second() is None


def test_the_cache_of_a_cell_without_the_flag_serves_the_cell_with_it(notebook):
    cell = "scores = [slow(n) for n in range(70, 73)]"
    notebook.begin()
    notebook.run(f"%%mpreg_parallel --cache\n{cell}")

    assert statuses(observed(notebook, cell, "--cache")) == ["done", "cached", "cached", "cached"]


def test_results_has_the_variables_and_says_if_one_was_assigned_again(notebook):
    run = observed(notebook, "import math\nrows = [1, 2]\nkept = rows\ngone = 1\ndel gone\n1 / 0\nlate = 3")

    def page():
        return run._variables.page(run.record, ResultsQuery("rows"))

    assert [(each.name, each.type_name) for each in page().variables] == [
        ("rows", "list"),
        ("kept", "list"),
        ("late", ""),
    ]
    assert not page().value.note
    notebook.run("rows = [3]")
    assert (page().value, page().variables[0].type_name) == (None, "replaced")
    assert "later cell" in page().note


@pytest.mark.parametrize("later", ["rows = [7]", "rows.append(7)", "del rows", "%%mpreg_workflow\nrows = rows * 7"])
def test_an_older_view_shows_no_value_of_a_later_cell(notebook, later):
    run = observed(notebook, "rows = [1, 2]\nsize = len(rows)\nother = [3]")

    notebook.run(later)
    notebook.run("size = 7\nlen(other)")

    listed = run._variables.page(run.record, ResultsQuery("size")).variables
    assert {each.name: each.type_name for each in listed} == {"rows": "replaced", "size": "int", "other": "list"}
    assert run._variables._value(run.record, "size") == 2
    with pytest.raises(SavedRunError, match="later cell"):
        run._variables.result(run.record, "rows")


def test_the_run_has_its_tables_figures_and_exports(notebook):
    cell = "password = 'opensesame'\nscores = [slow(n) for n in range(3)]\nbest = max(scores)\nbest"
    run = observed(notebook, cell, "--always")

    assert run["best"] == 8 / 7
    assert list(run.frame().index[:3]) == ["password", "scores", "best"]
    assert run.latency().axes
    assert run.timeline().axes
    for text in (run.to_html(), run.to_svg(), run.to_mermaid(), run.to_trace()):
        assert "best" in text
        assert "opensesame" not in text
    for copy in (Run.from_json(run.to_json()), pickle.loads(pickle.dumps(run))):
        assert statuses(copy) == ["done"] * 7
    assert notebook.run("%mpreg run _run --only frame").value[0] == "DataFrame"


def test_the_run_does_not_replace_a_variable_of_the_cell(notebook):
    notebook.begin()
    seen = notebook.run("%%mpreg_parallel --graph -o run\nfor run in range(2):\n    pass")

    assert seen.variables["run"] == "int 1"
    assert "-o" in seen.said


def test_the_setting_makes_the_graph_the_default(notebook):
    def views(flags):
        notebook.run(f"%%capture _shown\n%%mpreg_parallel {flags}\nx = 1")
        return len(notebook.shell.user_ns["_shown"].outputs)

    notebook.begin()
    assert [views(""), views("-o _run"), views("--graph")] == [0, 0, 1]
    notebook.run("%mpreg config graph on")
    try:
        assert [views(""), views("--no-graph")] == [1, 0]
    finally:
        notebook.run("%mpreg config graph off")


def test_a_cell_of_comments_assigns_its_own_run(notebook):
    earlier = observed(notebook, "a = 1")

    assert observed(notebook, "# a = 1") is not earlier
