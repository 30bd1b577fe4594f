"""Programs in which features meet: a form of statement, a line above it, a flag, and what the user does next.

Each pair of these occurs in some program. Each commit checks the pairs of the common values, and the weekly tier all.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from itertools import combinations, product

from tests.gate.programs import RESTART, WORKFLOW, Cell, Program, plain_cell, with_repeats, workflow_cell

Row = tuple[str, ...]

FUNCTIONS = """
import random, sqlite3, subprocess, sys, time
from contextlib import closing
from pathlib import Path

def score(k):
    return int(Path("weight.txt").read_text()) * k

def pick(k):
    return k + 1

def report(scores):
    return {"best": max(scores)}

def sizes():
    return [1, 2, 3]

def note(text):
    Path("note.txt").write_text(text)

def count_rows():
    with closing(sqlite3.connect("shop.db")) as shop:
        return shop.execute("select count(*) from sizes").fetchone()[0]

def log_run():
    with closing(sqlite3.connect("log.db")) as log, log:
        log.execute("create table if not exists runs (n)")

def version():
    return subprocess.run([sys.executable, "-S", "-c", "print(1.0)"], capture_output=True, text=True).stdout

connection = sqlite3.connect("shop.db")
"""
DATA = """
if not Path("weight.txt").exists():
    Path("weight.txt").write_text("10")
    connection.executescript("create table sizes (k); insert into sizes values (1), (2), (3)")
"""
_EXPORT = """%mpreg export job.py
compile(Path('job.py').read_text(), 'job.py', 'exec')
assert 'result' in Path('job.py').read_text().replace('.results', '')"""

FORMS = {
    "line": "result = score(2)",
    "fan_out": "result = [score(k) for k in range(3)]",
    "split_loop": "result = {}\nfor k in range(3):\n    result[k] = score(k)",
    "lifted": "result = sum(score(k) for k in range(3))",
    "whole_loop": "result = 1\nfor k in range(3):\n    result = score(result)",
    "nested_calls": "result = [score(pick(k)) for k in range(3)]",
    "lifted_argument": "result = report([score(k) for k in range(3)])",
    "two_stages": "result = 0\nfor k in range(3):\n    n = pick(k)\n    s = score(n)\n    print(k, s)\n    result += s",
    "appending_loop": "result = []\nfor k in range(3):\n    result.append(score(k))",
    "over_result": "ks = sizes()\nresult = [score(k) for k in ks]",
    "over_query": 'result = [score(k) for (k,) in connection.execute("select k from sizes")]',
}
ABOVE = {
    "none": "",
    "clock": "start = time.time()\n",
    "assert": "first = pick(0)\nassert first == 1\n",
    "write": 'note("started")\n',
    "query": "rows = count_rows()\n",
    "program": "print(version())\n",
    "database": "log_run()\n",
    "seed": "random.seed(0)\ndrawn = random.random()\n",
}
FLAGS = {
    "assign": "--assign",
    "bare": "",
    "cache": "--cache --assign",
    "plain": "--plain --assign",
    "returned": "--keep returned",
    "detach": "--detach",
    "dry_run": "--assign",
    "timeout": "--timeout 100 --assign",
    "check": "--cache",
}
"""The flags of the cell. `--dry-run` and `--check` give no results, so they get a further cell above or below it."""
NEXT = ("rerun", "restart", "export", "job", "save", "to_html", "edit", "failure", "next_cell")

_DIMENSIONS = (tuple(FORMS), tuple(ABOVE), tuple(FLAGS), NEXT)
_COMMON = (5, 5, 4, 6)
"""So many values at the start of each dimension are common."""
_START = "%mpreg start 2 --processes --store runs --name stored\n"
_JOB = """
Path("job.mpreg").write_text({code!r})
_command = ["run", "job.mpreg", "--functions", "{module}.py", "--cache", "--store", "runs"]
_job = subprocess.run([sys.executable, "-m", "mpreg_lab", *_command], capture_output=True, text=True)
assert _job.returncode == 0, _job.stdout + _job.stderr
"""
_SAVE = """
from mpreg_lab import Run
run.to_json('run.json')
print(Run.from_json(Path('run.json').read_text())['result'])
"""
_RERUN = """
_step = next((name for name in run.record.steps if name.startswith("(for ")), "result")
result = run.rerun(from_step=_step)["result"]
"""


def crossings() -> list[Program]:
    """Return the programs."""
    common = cover([values[:count] for values, count in zip(_DIMENSIONS, _COMMON, strict=True)], [])
    rows = cover(_DIMENSIONS, common)
    return [Program(f"crossings/{'-'.join(row)}", _cells(*row), is_weekly=row not in common) for row in rows]


def pairs_in(rows: Iterable[Row]) -> set[tuple[tuple[int, str], ...]]:
    """Return the pairs of values that occur, each with the number of its dimension."""
    return {pair for row in rows for pair in combinations(enumerate(row), 2)}


def cover(dimensions: Iterable[Row], rows: list[Row]) -> list[Row]:
    """Add rows until each pair occurs. The choice is the same in each process, because the records name the rows."""
    # In their natural order, the first values would meet far more often than the others.
    ordered = sorted(product(*dimensions), key=lambda row: zlib.crc32(" ".join(row).encode()))
    candidates = {row: pairs_in([row]) for row in ordered}
    missing = pairs_in(candidates) - pairs_in(rows)
    rows = list(rows)
    for wanted in range(max(map(len, candidates.values())), 0, -1):
        for row, pairs in candidates.items():
            if len(pairs & missing) >= wanted:
                rows.append(row)
                missing -= pairs
    return rows


def _cells(form: str, above: str, flag: str, then: str) -> tuple[Cell, ...]:
    code = f"{ABOVE[above]}{FORMS[form]}\n"
    # Nodes outlive a program, and may keep its modules.
    module = f"steps_{form}_{above}_{flag}_{then}"
    # A job shares cached results only with a notebook that imports the same functions.
    imported = f"from pathlib import Path\nPath('{module}.py').write_text({FUNCTIONS!r})\nfrom {module} import *\n"
    cells = [plain_cell((imported if then in ("job", "export") else FUNCTIONS) + DATA)]
    if then == "export":  # A script has only what its cell defines or imports.
        code = f"from {module} import count_rows, log_run, note, pick, report, score, sizes, version\n{code}"
    if then in ("restart", "job"):
        cells.append(Cell(_START, None))
    cells.append(workflow_cell(code, FLAGS[flag]))
    if flag == "dry_run":
        cells.insert(-1, Cell(f"{WORKFLOW} --dry-run\n{code}", None))
    if flag == "check":
        cells.append(Cell(f"%%mpreg_workflow --cache --check\n{code}", None))
    again = workflow_cell(code, "--cache --assign")
    match then:
        case "rerun":
            cells += [plain_cell('Path("weight.txt").write_text("20");'), Cell(_RERUN, FORMS[form])]
        case "restart":
            cells += [again, Cell(RESTART, RESTART), Cell(_START, None), again]
        case "export":
            cells.append(Cell(_EXPORT, None))
        case "job":
            cells += [Cell(_JOB.format(code=code, module=module), None), again]
        case "save":
            cells.append(Cell(_SAVE, None))
        case "to_html":
            cells.append(Cell("assert 'result' in run.to_html()", None))
        case "edit":
            edited = 'def score(k):\n    weight = int(Path("weight.txt").read_text())\n    return weight * k'
            cells += [again, plain_cell(edited), again]
        case "failure":
            cells += [plain_cell("def score(k):\n    return 10 // (k - 2) + {0: 0, 1: 0, 3: 0}[k]"), again]
        case "next_cell":
            cells.append(workflow_cell("text = repr(result)\n", "--assign"))
    return with_repeats(cells)
