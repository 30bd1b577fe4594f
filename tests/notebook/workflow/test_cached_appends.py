"""With the cache, rows are appended as in plain Python, or a message says that they were not."""

from pathlib import Path

import pytest

from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run
from tests.notebook.output.test_cell_findings import said

shell = test_magics.shell

NOTEBOOK = """
import logging, shutil
import pandas as pd
from pathlib import Path
rows = pd.DataFrame({"n": [1]})
def export(path): rows.to_csv(path, mode="a", header=False)
def logged(path):
    handler = logging.FileHandler(path)
    handler.emit(logging.makeLogRecord({}))
    handler.close()
def note(path):
    with open(path, "a") as file:
        print(1, file=file)
"""
LOOP = "for k in range(2):\n    "


@pytest.fixture
def notebook(shell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run(shell, f"%mpreg start 2\n%mpreg config view none\n{NOTEBOOK}")
    yield shell
    shell.reset(new_session=False)


@pytest.mark.parametrize(
    ("text", "lines", "words"),
    [
        (LOOP + "rows.to_csv('out.csv', mode='a', header=False)", 4, "not cached: the step appends to out.csv"),
        (LOOP + "rows.to_json('out', mode='a', orient='records', lines=True)", 4, "the step appends to out"),
        (LOOP + "export(f'out{k}.csv')", 4, "the step appends to out0.csv"),
        ("done = export('out.csv')", 1, "nothing was appended to out.csv"),
        ("done = export('out.csv') | cache(False)", 2, ""),
        (LOOP + "note('out.jsonl')", 2, "nothing was appended to out.jsonl"),
        (LOOP + "note('out.log')", 2, "nothing was appended to out.log"),
        ("done = logged('out.log')", 1, ""),
        (LOOP + "rows.to_csv('out.csv', mode='a' if k else 'w', header=False)", 2, ""),
        (LOOP + "Path('out.csv').unlink(missing_ok=True); export('out.csv')", 1, ""),
        (f"Path('out.csv').unlink(missing_ok=True)\n{LOOP}rows.to_csv('out.csv', mode='a')", 4, "not cached"),
    ],
)
def test_a_second_run_appends_its_rows_or_says_that_it_has_not(notebook, text, lines, words):
    said(notebook, text, "--always --cache")

    message = " ".join(line for line in said(notebook, text, "--always --cache") if "append" in line)

    assert sum(len(path.read_text().splitlines()) for path in Path().glob("out*")) == lines
    assert words in message if words else not message


def test_a_statement_that_empties_its_folder_before_it_appends_is_cached(notebook):
    text = LOOP + "shutil.rmtree('out', ignore_errors=True); Path('out').mkdir(); export('out/a.csv')"

    messages = [line for _ in range(2) for line in said(notebook, text, "--always --cache -o run")]

    assert not [line for line in messages if "append" in line]
    assert notebook.user_ns["run"].record.steps["(for k in range(2): …)"].status == "cached"
    assert Path("out/a.csv").read_text() == "0,1\n"


def test_a_hit_on_threads_names_a_global_variable_that_it_has_left_unassigned(notebook):
    run(notebook, "table = None\ndef refresh():\n    global table\n    table = [1]\n    return len(table)")
    found = []
    for between in ("pass", "pass", "table = None"):
        run(notebook, between)
        found.append(any("'table'" in line for line in said(notebook, "size = refresh()", "--assign --cache")))

    assert found == [False, False, True]
