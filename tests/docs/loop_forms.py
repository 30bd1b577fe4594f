"""Runs forms of loops under both magics, for the table of docs/reference/loop-forms.md.

`python -m tests.docs.loop_forms` rewrites that table.
"""

from __future__ import annotations

import re
import tempfile
from pathlib import Path
from unittest import mock

from mpreg_lab import running_clusters
from mpreg_lab.notebook.workflow import magic
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from tests.docs.pages import ROOT
from tests.notebook.parallel.comparing import Notebook, open_notebook

PAGE = ROOT / "docs/reference/loop-forms.md"
TABLE = re.compile(r"(?<=<!-- made by: python -m tests\.docs\.loop_forms -->\n\n).*?(?=\n\n<!-- end -->)", re.DOTALL)

# `Notebook` defines `slow`, and imports NumPy, pandas and `random`.
SETUP = """
import sqlite3, time
from contextlib import closing
from pathlib import Path
from sklearn.linear_model import Lasso, Ridge

xs, many = [1, 2, 3, 4], range(1000)
df = pd.DataFrame({"x": xs})
X, y = np.eye(4), xs
models = {"ridge": Ridge(), "lasso": Lasso(), "weak": Ridge(9), "strong": Ridge(0.1)}
rng = np.random.default_rng(0)
out, by_x, total, best = [], {}, 0, 0
with closing(sqlite3.connect("shop.db")) as _db:
    _db.executescript("pragma synchronous = off; create table sales (x)")

def f(x):
    return slow(x)
def g(x):
    return x + 1
def load(x):
    return pd.DataFrame({"x": [slow(x)]})
def simulate(x):
    return slow(x) + random.random()
def save(x):
    return Path(f"{x}.txt").write_text(str(slow(x)))
def query(x):
    with closing(sqlite3.connect("shop.db")) as db:
        return slow(db.execute("select count(*) + ? from sales", [x]).fetchone()[0])
def items():
    yield from xs
def f_of_all(xs):
    return [f(x) for x in xs]
"""

FORMS = {
    "is a comprehension": "out = [f(x) for x in xs]",
    "only appends": "for x in xs:\n out.append(f(x))",
    "is a comprehension with side effects": "out = [save(x) for x in xs]",
    "only appends, with side effects": "for x in xs:\n out.append(save(x))",
    "makes several calls, and prints": "for x in xs:\n a = f(x)\n by_x[x] = g(a)\n print(x, a)",
    "adds up": "for x in xs:\n total += f(x)",
    "keeps the best result": "for x in xs:\n a = f(x)\n if a > best:\n  best = a",
    "skips items": "for x in xs:\n if x == 2:\n  continue\n by_x[x] = f(x)",
    "is nested": "for x in xs:\n for k in xs:\n  by_x[x, k] = f(x * k)",
    "fits a new model for each item": "for x in xs:\n model = Ridge(x)\n model.fit(X, y)\n by_x[x] = model.score(X, y)",
    "stands inside a call": "df = pd.concat([load(x) for x in xs])",
    "is a call of `map`": "out = list(map(f, xs))",
    "is a call of `apply`": 'df["y"] = df["x"].apply(f)',
    "is inside a function that the cell calls": "out = f_of_all(xs)",
    "fits the models of a dict": "for x, model in models.items():\n model.fit(X, y)\n by_x[x] = model.score(X, y)",
    "writes a file for each item": 'for x in xs:\n load(x).to_csv(f"{x}.csv")',
    "queries a database": "for x in xs:\n by_x[x] = query(x)",
    "catches errors": "for x in xs:\n try:\n  by_x[x] = f(x)\n except ValueError:\n  print(x)",
    "checks its results": "for x in xs:\n by_x[x] = f(x)\n assert by_x[x] >= 0",
    "times its calls": "for x in xs:\n _start = time.time()\n by_x[x] = f(x)\n _took = time.time() - _start",
    "draws its inputs from one generator": "for x in xs:\n a = rng.choice(xs)\n by_x[x] = f(a)",
    "gets its items from a generator": "for x in items():\n by_x[x] = f(x)",
    "has a thousand brief items": "for x in many:\n total += f(x)",
    "stops at an item": "for x in xs:\n if x > 3:\n  break\n by_x[x] = f(x)",
    "stops at a result": "for x in xs:\n a = f(x)\n if a > 1:\n  break",
    "needs the previous result": "for x in xs:\n total = f(total + x)",
    "draws seeded numbers in its slow call": "random.seed(0)\nfor x in xs:\n by_x[x] = simulate(x)",
    "is a `while` loop": "while len(out) < 4:\n out.append(f(1))",
}
"""What a loop does, and its code, which is indented by one space for each level."""


def is_parallel(notebook: Notebook, cell: str, first_line: str) -> bool:
    """Whether a magic runs a loop on the nodes. Its results must be Python's."""
    notebook.begin(SETUP)
    plain = notebook.run(f"# plain\n{cell}")
    assert plain.error is None, (cell, plain.error)
    notebook.begin(SETUP)
    for cluster in running_clusters():
        cluster.runs.clear()
    seen = notebook.run(f"{first_line}\n{cell}")
    assert not seen.differences(plain), (first_line, cell, seen.differences(plain), seen.said)
    return any(len(cluster.runs) > 0 for cluster in running_clusters()) and not seen.reasons


def table_of_forms(folder: Path) -> str:
    """Run all forms on the automatic cluster in an empty folder, and return the table. The magics must agree."""
    rows = ["| the loop | example | runs |", "| --- | --- | --- |"]
    # `--always` takes the place of slow calls, so that no time decides. As a flag, it would make a workflow's lines
    # steps, so only its loops get it.
    always = mock.patch.object(magic, "CellOptions", return_value=CellOptions(always=True))
    with open_notebook(folder, "%mpreg config view none") as notebook, always:
        for title, cell in FORMS.items():
            found = is_parallel(notebook, cell, "%%mpreg_parallel --always")
            assert is_parallel(notebook, cell, "%%mpreg_workflow") == found, f"the magics differ if a loop {title}"
            rows.append(f"| {title} | {_as_markdown(cell)} | {'**parallel**' if found else 'in order'} |")
    return "\n".join(rows)


def _as_markdown(cell: str) -> str:
    """Return code for a cell of a table, which cannot hold a code block."""
    lines = []
    for line in cell.splitlines():
        code = line.lstrip()
        indent = "&emsp;" * (len(line) - len(code))
        # Times differ in each run, so their variables have an underscore, which keeps them out of the comparison.
        shown = re.sub(r"\b_(?=\w)", "", code)
        lines.append(f"{indent}`{shown}`")
    return "<br>".join(lines)


def main() -> None:
    """Rewrite the table of the page."""
    with tempfile.TemporaryDirectory() as folder:
        table = table_of_forms(Path(folder))
    PAGE.write_text(TABLE.sub(lambda _: table, PAGE.read_text(encoding="utf-8")), encoding="utf-8")


if __name__ == "__main__":
    main()
