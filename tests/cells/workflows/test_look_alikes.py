"""Code that needs its order, beside harmless code that looks like it. Nothing here runs a cell."""

import ast
import linecache
from pathlib import Path

import pytest

from mpreg_lab.cells.reading.effects import Reader
from mpreg_lab.cells.reading.objects import Existing
from mpreg_lab.cells.reading.scripts import has_independent_runs
from mpreg_lab.cells.workflows.notation import parse
from tests.cells.workflows.test_verdicts import verdict_of

IMPORTS = """
import csv, duckdb, gc, glob, os, re, socket, sqlite3, subprocess, tempfile, urllib3, zipfile
import matplotlib.pyplot as plt, numpy as np, pandas as pd
from pathlib import Path
def f(k): return k
def save(k): return open(f"parts/{k}.csv", "w").write(f"{k},{k}")
def count(path):
    db = sqlite3.connect(path)
    db.execute("insert into t values (1)")
    return db.execute("select count(*) from t").fetchall()
"""
APPENDS = "out = []\nfor k in range(3):\n    out.append(work(k))"
SUMS = "out = 0\nfor k in range(3):\n    out += work(k)"


@pytest.fixture
def defined(tmp_path, monkeypatch):
    """Return a function that makes a namespace in which `work(k)` has some body."""
    monkeypatch.chdir(tmp_path)

    def define(body):
        source = f"{IMPORTS}def work(k):\n " + body.replace("\n", "\n ") + "\n"
        name = f"<look-alike {hash(body)}>"
        monkeypatch.setitem(linecache.cache, name, (len(source), None, source.splitlines(keepends=True), name))
        namespace = {"__name__": "__main__"}
        exec(compile(source, name, "exec"), namespace)
        return namespace

    return define


def is_fan_out(text, namespace):
    flow = parse(text, namespace).translation()[1].flow
    return any(each.written.is_fan_out for each in flow.steps)


def test_an_item_waits_for_a_whole_fan_out_only_if_it_may_read_the_files_of_other_items(defined):
    expected = {
        """duckdb.sql("from 'parts/*.csv'").df()""": True,
        """duckdb.connect().sql(f"from read_csv('{os.getcwd()}/parts/*.csv')").df()""": True,
        """duckdb.connect().execute("from read_csv(?)", ["parts/*.csv"]).df()""": True,
        "glob.glob('parts/*.csv')": True,
        "os.listdir('parts')": True,
        "list(Path('parts').iterdir())": True,
        "pd.read_parquet('parts')": True,
        "pd.read_csv('parts/0.csv')": True,
        "subprocess.getoutput('cat parts/*.csv')": True,
        """duckdb.sql(f"select count(*) from 'parts/{k}.csv'").df()""": False,
        "pd.read_csv(f'parts/{k}.csv'), pd.read_csv('rates.csv')": False,
        "open(f'parts/{k}.csv').read(), count('a.db')": True,  # It changes rows.
        "open(f'parts/{k}.csv').read()": False,
        "glob.glob(f'{k}/*.csv')": False,
        "subprocess.getoutput(f'cat parts/{k}.csv')": False,
    }
    text = "a = [save(k) for k in range(3)]\nb = [work(k) for k in a]"

    assert {body: bool(parse(text, defined(f"return {body}"))._lines["b"].after) for body in expected} == expected


def test_a_file_without_an_extension_is_not_taken_for_the_folder_of_all_items(defined):
    expected = {"open('notes').read()": False, "Path('notes').read_text()": False, "pd.read_parquet('notes')": True}
    text = "a = [np.save(str(k), k) for k in range(3)]\nb = [work(k) for k in a]"

    assert {body: bool(parse(text, defined(f"return {body}"))._lines["b"].after) for body in expected} == expected


def test_a_program_waits_for_the_writer_of_a_file_that_its_input_names(defined):
    namespace = defined("return subprocess.getoutput('cpp main.c')")
    Path("main.c").write_text('#include "sizes.h"')
    expected = {"sizes.h": [True], "main.c": [False], "report.txt": []}
    drafts = {each: parse(f"a = np.savetxt({each!r}, [1])\nb = work(1)", namespace) for each in expected}

    assert {each: [wait.outdates for wait in draft._lines["b"].waits] for each, draft in drafts.items()} == expected


def test_independent_runs_of_a_script_keep_their_order_in_different_functions(defined):
    namespace = defined("return subprocess.getoutput(f'python sim.py {k}'), open('north.txt').read()")
    Path("sim.py").write_text("import sys\nopen(f'{sys.argv[1]}.txt', 'w')")

    assert parse("a = subprocess.getoutput('python sim.py north')\nb = work('south')", namespace)._lines["b"].after


def test_only_a_program_that_is_known_to_change_nothing_leaves_later_programs_cached(defined):
    expected = {"make": True, "git pull": True, "date > now": True, "git rev-parse HEAD": False, "gcc --version": False}
    namespace = defined("return subprocess.getoutput('python solve.py')")
    drafts = {each: parse(f"a = subprocess.getoutput({each!r})\nb = work(1)", namespace) for each in expected}

    assert {each: draft._lines["b"].waits[0].outdates for each, draft in drafts.items()} == expected


def test_items_run_in_parallel_only_if_their_paths_differ(defined):
    expected = {
        (APPENDS, "return count(f'{k}/a.db')"): "fan-out",
        (APPENDS, "folder = Path('runs') / str(k)\nreturn count(folder / 'a.db')"): "fan-out",
        (APPENDS, "with tempfile.TemporaryDirectory() as d:\n return count(os.path.join(d, 'a.db'))"): "fan-out",
        (APPENDS, "return count(Path.cwd() / 'a.db')"): "whole",
        (APPENDS, "return count(f'{k % 2}/a.db')"): "whole",
        (APPENDS, "k //= 2\nreturn count(f'{k}/a.db')"): "whole",
        (APPENDS, "return count(f'{k}/a.db'), count(f'{k - 1}/a.db')"): "whole",
        (APPENDS.replace("range(3)", "[1, 2, 1]"), "return count(f'{k}/a.db')"): "whole",
        (APPENDS.replace("range(3)", "pd.Series([1, 1])"), "return count(f'{k}/a.db')"): "whole",
        (APPENDS.replace("range(3)", "sorted([1, 1])"), "return count(f'{k}/a.db')"): "whole",
        (APPENDS.replace("range(3)", "sorted(np.unique([1, 1]))"), "return count(f'{k}/a.db')"): "fan-out",
        (APPENDS.replace("k in range(3)", "k, n in [(1, 1), (1, 2)]"), "return count(f'{k}/a.db')"): "whole",
        (SUMS, "return len(zipfile.ZipFile('a.zip').extract('a', f'out{k}'))"): "stages",
        (SUMS, "return len(zipfile.ZipFile(f'{k}.zip').extract('a', os.getcwd()))"): "whole",
    }

    assert {(text, body): verdict_of(text, defined(body)).way for text, body in expected} == expected


def test_the_items_of_a_column_have_their_own_paths_only_if_none_is_repeated(defined):
    namespace = defined("return count(f'{k}/a.db')")
    for shops, way in {"ns": "fan-out", "nsn": "whole"}.items():
        namespace["shops"] = namespace["pd"].Series(list(shops))

        assert verdict_of(APPENDS.replace("range(3)", "shops"), namespace).way == way


def test_items_that_only_create_a_missing_file_run_in_parallel_once_it_exists(defined):
    expected = {
        "if not os.path.exists('a.log'):\n Path('a.log').write_text('')\nreturn open('a.log').read()": "fan-out",
        "p = Path('a.log')\nif p.is_file():\n return p.read_text()\np.write_text('')": "fan-out",
        "p = Path('a.log')\nif not p.exists():\n p.write_text('')\np.write_text(p.read_text() + 'x')": "whole",
        "p = Path('a.log')\nif p.exists():\n k = p.read_text()\np.open('a').write(k)": "whole",
    }
    assert {verdict_of(APPENDS, defined(body)).way for body in expected} == {"whole"}

    Path("a.log").touch()

    assert {body: verdict_of(APPENDS, defined(body)).way for body in expected} == expected


def test_a_file_that_a_line_above_may_remove_counts_as_missing(defined):
    namespace = defined("if not os.path.exists('log.csv'):\n pd.DataFrame().to_csv('log.csv')")
    Path("log.csv").touch()
    expected = {
        "os.remove('log.csv')": False,
        "Path('log.csv').rename('old.csv')": False,
        "subprocess.run(['make', 'clean'])": False,
        "os.chdir('other')": False,
        "os.makedirs('other')": True,
        "save(1)": True,
    }

    assert {line: is_fan_out(f"{line}\n{APPENDS}", namespace) for line in expected} == expected


def test_items_that_the_cell_makes_have_their_own_paths_only_if_their_code_shows_it(defined):
    namespace = defined("return count(f'{k}/a.db')")
    namespace["column"] = namespace["pd"].Series(list("nsn"))
    namespace["shops"] = ["of", "an", "earlier", "execution"]
    expected = {"column.tolist()": False, "[1, 1]": False, "column.unique().tolist()": True, "[1, 2]": True}
    loop = APPENDS.replace("range(3)", "shops")

    assert {code: is_fan_out(f"shops = {code}\n{loop}", namespace) for code in expected} == expected


def test_the_texts_of_a_list_name_variables_only_as_formulas_and_not_for_columns(defined):
    namespace = defined("pass")
    namespace |= {"table": namespace["pd"].DataFrame({"y": [1]}), "y": 1, "dose": 2}
    expected = {"y ~ I(dose if y else 0)": {"dose"}, "y ~ 1": set(), "a dose of ~5 mg": set(), "dose~": set()}
    statement = ast.parse("model = np.fit(texts[0], table)").body[0]
    for text, names in expected.items():
        reader = Reader(Existing(namespace | {"texts": [text]}), ())

        assert reader.read(statement, is_shown=False).reads.keys() & {"y", "dose"} == names, text


def test_a_text_with_a_dot_is_a_file_only_as_the_target_of_an_export(defined):
    expected = {"na_rep='n.a'": "stages", "buf='n.a'": "whole"}
    bodies = {each: f"return len(pd.DataFrame().to_html({each}))" for each in expected}

    assert {each: verdict_of(SUMS, defined(body)).way for each, body in bodies.items()} == expected


def test_a_mode_or_a_name_keeps_a_loop_whole_only_where_it_can_matter(defined):
    expected = {
        "return len(re.findall('r+', str(k)))": "stages",
        "gc.disable()\nreturn k": "stages",
        "return len(open('a', 'r+').read())": "whole",
        "return np.load('a.npy', 'r+').sum()": "whole",
        "csv.register_dialect('a')\nreturn k": "whole",
    }

    assert {body: verdict_of(SUMS, defined(body)).way for body in expected} == expected


def test_a_guess_does_not_refuse_a_loop_with_options(defined):
    namespace = defined("csv.register_dialect('a')\nnp.seterr(all='ignore')\nreturn open(k).read()")
    text = "out = ''\nfor k in 'xy':\n    {}\n    v = work(k) | retries(1)\n    out += v"
    for line, named in {
        "urllib3.disable_warnings()": [],
        "plt.plot(1, 'r+')": [],
        "csv.register_dialect(k)": ["register_dialect"],
        "print(np.memmap(k)[0])": ["memmap"],
    }.items():
        verdict = verdict_of(text.format(line), namespace)

        assert (verdict.way, verdict.note.split("`")[1:2]) == ("stages", named), line
    assert verdict_of(text.format("work(k)"), namespace).why_whole == "it changes a setting"


def test_the_runs_of_a_script_are_independent_if_it_reads_nothing_that_it_writes(tmp_path):
    expected = {
        "print(sys.argv[1].upper())": True,
        "import argparse\np = argparse.ArgumentParser()\np.add_argument('a')\nprint(p.parse_args().a)": True,
        "open(f'out/{sys.argv[1]}.txt', 'w').write(open('rates.csv').read())": True,
        "open(f'out/{sys.argv[1]}.txt', 'w').write(open('out/north.txt').read())": False,
        "def load(): open('a', 'w')\n{'load': load}[sys.argv[1]]()": False,
        "import sqlite3": False,
        "import tasks": False,
        "import os\nos.system(sys.argv[1])": False,
        "(": False,
    }
    script = tmp_path / "script.py"
    assert not has_independent_runs(str(script))
    for source, is_independent in expected.items():
        script.write_text(f"import sys\n{source}")

        assert has_independent_runs(str(script)) == is_independent, source
