"""Within its `ttl`, a line with untracked files runs again after a write above it. Other lines keep their hits."""

import re

import pytest

from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run
from tests.notebook.output.test_cell_findings import said

shell = test_magics.shell

NOTEBOOK = """
import contextlib, duckdb, sqlite3, subprocess, sys
from pathlib import Path
Path("last.py").write_text("print(open('n.csv').read().split()[-1])")
Path("most.py").write_text("import sqlite3; print(*sqlite3.connect('n.db').execute('pragma user_version').fetchone())")
Path("show.py").write_text("import sys; print(open(sys.argv[1]).read())")
Path("length.py").write_text("import sys; print(len(sys.argv[1]))")
Path("tool.py").write_text('''import pathlib, sys
state = pathlib.Path("state")
print(len(state.read_text()) if sys.argv[1] == "show" else state.write_text(sys.argv[1]))''')
Path("put.py").write_text("import sys; open('n.csv', 'w').write(sys.argv[1])")
def last(*_): return int(subprocess.check_output([sys.executable, "-S", "last.py"]))
def most(*_): return int(subprocess.check_output([sys.executable, "-S", "most.py"]))
def show(path): return int(subprocess.check_output([sys.executable, "-S", "show.py", path]))
def length(word): return int(subprocess.check_output([sys.executable, "-S", "length.py", word]))
def tool(word): return int(subprocess.check_output([sys.executable, "-S", "tool.py", word]))
def put(n): return subprocess.call([sys.executable, "-S", "put.py", str(n)])
def sql(text):
    with contextlib.closing(sqlite3.connect("n.db")) as db:
        return db.execute(text).fetchall()
def export(n): return Path("n.csv").write_text(str(sql(f"select {n}")[0][0]))
def append(n):
    with open("n.csv", "a") as file:
        file.write(f" {n}")
def save(k, *_):
    Path(f"{k}.in").write_text(str(k))
    return f"{k}.in"
def save_all(n): return [save(k) for k in range(n)]
def computed(stem):
    with duckdb.connect() as db:
        return db.execute("from read_csv(? || '.csv')", [stem]).fetchone()[0]
def remember(n): duckdb.sql(f"set variable remembered = {n}")
def recall(): return duckdb.sql("select getvariable('remembered')").fetchall()[0][0]
def store(n, mode):
    with contextlib.closing(sqlite3.connect("n.db")) as db:
        db.executescript(f"pragma journal_mode={mode}; drop table if exists t; create table t as select {n}")
Path("row.py").write_text("import sqlite3; print(*sqlite3.connect('n.db').execute('select * from t').fetchone())")
def row(*_): return int(subprocess.check_output([sys.executable, "-S", "row.py"]))
def size(path): return len(Path(path).read_text())
"""
UNTRACKED = re.compile(r"\b(last|most|show|length|tool|put|row|computed|recall)\([^()]*\)")


@pytest.fixture
def notebook(shell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run(shell, f"%mpreg start 2\n%mpreg config view none\n{NOTEBOOK}")
    yield shell
    shell.reset(new_session=False)


def outcome(notebook, text, n, step="found"):
    text = UNTRACKED.sub(r"\g<0> | cache(ttl=600)", text)  # Otherwise, they would never be hits.
    said(notebook, text.replace("N", str(n)).replace("WORD", "x" * n), "--cache -o run")
    done = notebook.user_ns["run"]
    return done[step], done.record.steps[step].status


@pytest.mark.parametrize(
    "text",
    [
        "rows = export(N)\nfound = last()",
        "rows = export(N)\nfound = last(rows)",
        "rows = export(N)\nother = str(rows)\nfound = last(rows)",
        "rows = export(N)\nother = str(rows)\nfound = last(other)",
        "append(N)\nfound = last()",
        "done = store(N, 'delete')\nfound = row(done)",
        "done = store(N, 'wal')\nfound = row(done)",
        "code = put(N)\nfound = last(code)",
        "put(N)\nfound = computed('n')",
        "put(N)\nassert size('last.py')\nfound = computed('n')",
        "rows = export(N)\nfiles = [save(k) for k in range(9)]\nfound = last(rows, files)",
        "remember(N)\nfound = recall()",
        "first = tool('WORD')\nfound = tool('show')",
    ],
)
def test_a_line_sees_a_write_to_what_is_not_tracked(notebook, text):
    assert [outcome(notebook, text, n) for n in (1, 2, 2)] == [(1, "done"), (2, "done"), (2, "cached")]


@pytest.mark.parametrize(
    ("text", "step", "value"),
    [
        ("first = length('WORD')\nfound = length('south')", "found", 5),
        ("path = save(7, N)\nfound = show(path)", "found", 7),
        ("paths = save_all(N)\nfound = [show(path) for path in paths]", "found[0]", 0),
        ("paths = [save(k) for k in range(N)]\nfound = [show(path) for path in paths]", "found[0]", 0),
        ("path = save(7)\nput(N)\nfound = size(path)", "found", 1),
    ],
)
def test_a_line_keeps_its_hit_if_the_write_leaves_its_inputs_alone(notebook, text, step, value):
    assert [outcome(notebook, text, n, step) for n in (1, 2)] == [(value, "done"), (value, "cached")]


@pytest.mark.parametrize("argument", ["", "rows"])
def test_a_script_sees_a_write_to_its_database(notebook, argument):
    text = f"rows = sql('pragma user_version = N')\nfound = most({argument})"

    assert [outcome(notebook, text, n) for n in (1, 2)] == [(1, "done"), (2, "done")]


@pytest.mark.parametrize(("files", "last_status"), [("", "done"), ("files='n.csv'", "cached")])
def test_a_script_sees_the_file_of_an_uncached_line_whose_result_it_takes(notebook, files, last_status):
    for n in (1, 2, 2):
        said(notebook, f"rows = export({n})\nfound = last(rows) | cache({files})", "-o run")

        assert notebook.user_ns["run"]["found"] == n
    assert notebook.user_ns["run"].record.steps["found"].status == last_status


def test_a_database_that_is_too_large_to_compare_outdates_the_program(notebook, monkeypatch):
    monkeypatch.setattr("mpreg_lab.engine.tracking.sqlite_rows._MOST_BYTES", 100)
    text = "done = store(N, 'delete')\nfound = row(done)"

    assert [outcome(notebook, text, 1) for _ in range(2)] == [(1, "done")] * 2


@pytest.mark.parametrize("body", ["store(n, 'delete')", "store(n * size('7.in'), 'wal')"])
def test_a_program_runs_again_only_if_the_writer_of_a_new_database_leaves_other_rows(notebook, body):
    run(notebook, f"save(7)\ndef write(n): {body}")
    text = "done = write(N)\nfound = row(done)"

    assert [outcome(notebook, text, n) for n in (1, 1, 2)] == [(1, "done"), (1, "cached"), (2, "done")]
    run(notebook, "Path('n.db').unlink()")
    assert outcome(notebook, text, 3) == (3, "done")


@pytest.mark.parametrize(("body", "script"), [("1, n", "last"), ("n, 1", "row")])
def test_a_program_below_a_writer_of_rows_and_a_file_runs_again_only_if_one_differs(notebook, body, script):
    run(notebook, "def write(row, text): store(row, 'delete'); Path('n.csv').write_text(str(text))")
    text = f"done = write({body.upper()})\nfound = {script}(done)"

    assert [outcome(notebook, text, n) for n in (1, 1, 2)] == [(1, "done"), (1, "cached"), (2, "done")]
    assert [outcome(notebook, f"{text} | after(done)", 2) for _ in range(2)] == [(2, "done")] * 2
