"""A cell keeps the order of lines that share a database, also where their code does not show it."""

import pytest

from mpreg_lab import RunError
from mpreg_lab.view.drawing.graph import picture
from mpreg_lab.view.summaries.cell_lines import by_lines
from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run
from tests.notebook.output.test_cell_findings import said

shell = test_magics.shell

# The reader of cells cannot see what `getattr` returns.
NOTEBOOK = """
import contextlib, pathlib, shutil, sqlite3, subprocess, sys, time
def sql(text):
    with contextlib.closing(sqlite3.connect("shop.db")) as db, db:
        return db.execute(text).fetchall()
def insert(n): sql(f"insert into t values ({n})")
def total(*_): return sql("select sum(n) from t")[0][0]
def hidden_sql(text):
    with contextlib.closing(getattr(__import__("sqlite3"), "conn" + "ect")("shop.db")) as db, db:
        getattr(db, "exec" + "ute")(text)
def hidden_open(mode): getattr(pathlib.Path("a.txt"), "op" + "en")(mode).close()
def meet(function, name, *args):
    getattr(pathlib.Path(name), "mk" + "dir")(exist_ok=True)
    while len(list(getattr(pathlib.Path(), "gl" + "ob")(name[:-1] + "?"))) < 2:
        time.sleep(0.01)
    time.sleep(0.1)
    return function(*args)
def same(value): return value
def tool(): return subprocess.check_output([sys.executable, "-V"])
def size(path): return len(pathlib.Path(path).read_text())
def numbers(): return [n for n, in connection.execute("select 1 union select 2")]
def ticket(_):
    taken = size("a.txt")
    time.sleep(0.02)
    pathlib.Path("a.txt").write_text("x" * (taken + 1))
    return taken
def resume(name, k):
    has_state = pathlib.Path(f"{name}{k - 1}.state").exists()
    time.sleep(0.1)
    pathlib.Path(f"{name}{k}.state").write_text("")
    return has_state
def backed_up(name):
    if pathlib.Path("copies").is_dir():
        shutil.copy(f"{name}.page", "copies")
    return name
def fetch(name):
    if not pathlib.Path(f"{name}.page").exists():
        pathlib.Path(f"{name}.page").write_text(name, "utf-8")
    with open("pages.log", "a") as log:
        log.write(name)
    return pathlib.Path(f"{name}.page").read_text("utf-8")
def save(k, twice):
    if k >= twice:
        pathlib.Path(f"{twice if k == twice + 1 else k}.saved").write_text("")
    return k
def survey(folder, k):
    found = list(pathlib.Path(folder).glob("*.part"))
    pathlib.Path(f"{folder}/below/{k}.part").write_text("")
    return len(found)
def deep_survey(folder, k):
    found = list(pathlib.Path(folder).rglob("*.part"))
    pathlib.Path(f"{folder}/{k}.part").write_text("")
    return len(found)
connection = sqlite3.connect(":memory:")
sql("create table t(n)")
hidden_open("w")
"""


@pytest.fixture(params=["threads", "processes"])
def notebook(request, shell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run(shell, f"%mpreg start 2{' --processes' * (request.param == 'processes')}\n%mpreg config view none\n{NOTEBOOK}")
    yield shell
    shell.reset(new_session=False)


def doubt_of(notebook, text):
    """Return why a cell has repeated a line, or has failed."""
    try:
        (message,) = said(notebook, text)
    except RunError as error:
        return str(error)
    return message


def test_lines_that_have_raced_for_a_file_are_repeated_or_refused(notebook):
    of_database = doubt_of(notebook, "n = meet(hidden_sql, 'a1', 'insert into t values (1)')\nm = meet(total, 'a2')")
    of_file = doubt_of(notebook, "meet(hidden_open, 'b1', 'r')\nm = meet(hidden_open, 'b2', 'w')")
    of_log = doubt_of(notebook, "n = meet(hidden_open, 'd1', 'a')\nm = meet(hidden_open, 'd2', 'a')")

    assert "'a.txt'" in of_log
    # The reader is repeated, unless its node has seen the database change while it ran.
    assert notebook.user_ns.get("m", 1) == 1
    assert all(words in of_database for words in ("line 3", "'shop.db'"))
    assert all(words in of_file for words in ("line 2", "line 3", "'a.txt'", "| after(done)"))
    for harmless in (
        "n = hidden_sql('insert into t values (2)')\nfound = total() | after(n)",
        "n = meet(hidden_sql, 'c1', 'select 1')\nm = meet(total, 'c2')",
        "n = meet(hidden_open, 'e1', 'w')\nm = meet(hidden_open, 'e2', 'r') | after()",
    ):
        assert said(notebook, harmless) == [], harmless
    assert notebook.user_ns["found"] == 3


def test_a_cached_line_runs_again_only_after_the_line_that_it_waits_for(notebook):
    for number, text in enumerate(
        (
            "a = same(N)\nb = same('one') | after(a)",
            "a = bool(N)\nb = same(a) | after(a)",
            "a = [same(n) for n in (0, N)]\nb = [same(n) | after(a) for n in 'xy']",
        )
    ):
        found = []
        for n in (1, 1, 2, 2):
            said(notebook, text.replace("N", str(10 * number + n)), "--cache -o run")
            steps = notebook.user_ns["run"].record.steps
            found += {step.status for name, step in steps.items() if name.startswith("b")}
        assert found == ["done", "cached", "done", "cached"], text


def test_a_line_stays_cached_below_a_program_and_a_write_that_it_only_waits_for(notebook):
    text = "a = same(1)\nprint(tool())\ninsert(1)\nb = size('a.txt') | after(a)\nc = total()"
    for expected in ("done", "cached"):
        said(notebook, text, "--cache -o run")
        steps = notebook.user_ns["run"].record.steps
        assert steps["b"].status == expected

    assert notebook.user_ns["run"]["c"] == 2


def test_calls_that_cannot_wait_on_a_node_stay_in_the_notebook(notebook):
    for line, expected in {
        "[same(n) for n in numbers()]": [1, 2],
        "same(numbers())": [1, 2],
        "[same(n) | timeout(60 + n) for n in range(size('a.txt') + 1)]": [0],
    }.items():
        (warning,) = said(notebook, f"used = tool()\nfound = {line}", "--no-assign -o run")

        assert notebook.user_ns["run"]["found"] == expected
        assert ("runs before the lines above it" if "|" in line else "in the notebook") in warning


def test_a_call_that_cannot_wait_for_a_known_write_is_refused(notebook):
    result = notebook.run_cell(
        "%%mpreg_workflow\ninsert(1)\nfound = [same(n) | timeout(60 + n) for n in range(total())]"
    )

    assert "total() would run before line 2" in str(result.error_in_exec)


def test_a_loop_that_only_appends_keeps_its_order_if_its_items_pass_on_one_file(notebook):
    (reason,) = said(notebook, "out = []\nfor k in range(5):\n    out.append(ticket(k))")

    assert notebook.user_ns["out"] == [0, 1, 2, 3, 4]
    assert "'a.txt'" in reason


def test_a_loop_that_only_appends_is_doubted_if_an_item_looks_for_the_file_of_another(notebook):
    warning = doubt_of(notebook, "out = []\nfor k in (0, 1):\n    out.append(resume('a', k))")

    assert "'a0.state'" in warning
    for independent in (
        "out = []\nfor k in (0, 1):\n    out.append(resume('c', k)) | retries(1)",
        "out = []\nfor name in 'xyz':\n    out.append(fetch(name))",
        "out = []\nfor name in 'xyz':\n    out.append(backed_up(name))",
        "out = []\nfor k in (0, 1):\n    out.append(insert(k))",
    ):
        assert said(notebook, independent, "--assign -o run") == [], independent
        assert "out[1]" in notebook.user_ns["run"].record.steps


def test_a_long_loop_is_doubted_if_only_late_brief_items_share_a_file(notebook):
    loop = "out = []\nfor k in range(400):\n    out.append(save(k, twice=371))"

    warning = doubt_of(notebook, loop)

    assert "'371.saved'" in warning


def test_a_pattern_finds_the_files_of_other_items_only_in_the_folders_that_it_searches(notebook, tmp_path):
    (tmp_path / "flat/below").mkdir(parents=True)
    for folder in ("deep", "deeper"):
        (tmp_path / folder / "below").mkdir(parents=True)
    loop = "out = []\nfor k in {}:\n    out.append({})"

    assert said(notebook, loop.format((0, 1), "survey('flat', k)")) == []
    for folder, items in {"deep": (0, 1), "deeper": ("below/2", "below/3")}.items():
        warning = doubt_of(notebook, loop.format(items, f"deep_survey({folder!r}, k)"))
        assert ".part'" in warning


def test_the_graph_tells_waits_from_values_also_between_fan_outs(notebook):
    said(notebook, "ns = same([1])\na = [insert(n) for n in ns]\nb = [total(n) for n in 'x']", "-o run")

    drawn = picture(by_lines(notebook.user_ns["run"].record))

    names = {step["box"]: step["key"] for step in drawn["steps"]}
    edges = {(names[edge["source"]], names[edge["target"]]): edge["only_waits"] for edge in drawn["edges"]}
    assert edges == {("ns", "a[0]"): False, ("a[0]", "b[0]"): True}
    reasons = {step["key"]: step["waits_because"] for step in drawn["steps"]}
    assert reasons == {"ns": "", "a[0]": "", "b[0]": "line 3 may write a database"}
