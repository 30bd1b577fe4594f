"""Draws ordinary cells, with aliases and changes in place. With the magic, they must do what `exec` does.

Each drawn statement is executed at once. So the next one is chosen for the variables as they really are, and one that
raises an exception is drawn again.
"""

from __future__ import annotations

import contextlib
import io
import random
import re
import textwrap
from typing import Any

from tests.oracle import ways
from tests.oracle.programs import Cell, Program

SETUP = """import contextlib, random
def load_SEED(n): return [n, 3, 1, n + 2]
def double_SEED(n): return 2 * n
def loud_SEED(n):
    print("loud", n)
    return n + 1
def same_SEED(value): return value
def told_SEED(*values): return repr([vars(each) if type(each) is Box_SEED else each for each in values])
def grow_SEED(items): items.append(len(items))
class Box_SEED:
    def __init__(self, items): self.items, self.total = items, 0
    def fit(self, items):
        self.total += sum(items)
        return self
"""

_PLACED = {
    "load": "def load_SEED(n): return check_place('load_SEED') or [n, 3, 1, n + 2]",
    "double": "def double_SEED(n): return check_place('double_SEED') or 2 * n",
    "loud": "def loud_SEED(n): return check_place('loud_SEED') or print('loud', n) or n + 1",
    "same": "def same_SEED(value): return check_place('same_SEED') or value",
}
"""The same functions for programs that tie them to one node. They raise an error on any other."""
_TIES = ("resources='gpu'", "nodes='lab'", "resources='gpu', nodes='lab'")
_NODES_FOR_PLACED = "{'desk': [], 'lab': ['gpu']}"

_PLACES = """import json, os, sqlite3, subprocess, sys, time, urllib.request
def sql_SEED(text):
    with contextlib.closing(sqlite3.connect("shop_SEED.db")) as db, db:
        db.execute("pragma synchronous = off")
        return [n for n, in db.execute(text)]
def insert_SEED(n):
    time.sleep(0.01)
    sql_SEED(f"insert into t values ({n})")
    return n
def stored_SEED(*_): return sql_SEED("select n from t order by n")
def post_SEED(n):
    time.sleep(0.01)
    urllib.request.urlopen(os.environ["ORACLE_SERVICE"] + "/SEED", str(n).encode()).close()
    return n
def posted_SEED(*_):
    with urllib.request.urlopen(os.environ["ORACLE_SERVICE"] + "/SEED") as reply:
        return json.load(reply)
def drop_SEED():
    urllib.request.urlopen(urllib.request.Request(os.environ["ORACLE_SERVICE"] + "/SEED", method="DELETE")).close()
def query_SEED(text):
    time.sleep(0 if text.startswith("select") else 0.02)
    return sql_SEED(text)
def request_SEED(method, n=None):
    time.sleep(0 if method == "get" else 0.02)
    url, body = os.environ["ORACLE_SERVICE"] + "/SEED", None if n is None else str(n).encode()
    with urllib.request.urlopen(urllib.request.Request(url, body, method=method.upper())) as reply:
        return json.load(reply) if method == "get" else []
def exchange_SEED(n=None): return posted_SEED() if n is None else [post_SEED(n)]
def python_SEED(code):
    return list(subprocess.check_output([sys.executable, "-S", "-c", code]).strip())
"""
_TEXTS = """texts_SEED = {
    "double": "update t set n = 2 * n % 11",
    "add": "with one(n) as (values (1)) insert into t select n from one",
    "all": "select n from t order by n",
    "note": "print(open('note_SEED.txt').read())",
    "repeat": "note = open('note_SEED.txt', 'r+'); note.write(note.read()[:1])",
}
"""
_PLACES_WHILE_DRAWING = """import io, sqlite3
class Database(sqlite3.Connection):
    def __del__(self): self.close()
database, posted, note = sqlite3.connect(":memory:", factory=Database), [], io.StringIO()
database.execute("create table t(n)")
def sql_SEED(text): return [n for n, in database.execute(text)]
query_SEED = sql_SEED
def insert_SEED(n): return sql_SEED(f"insert into t values ({n})") or n
def stored_SEED(*_): return sql_SEED("select n from t order by n")
def request_SEED(method, n=None):
    if method == "get": return posted_SEED()
    post_SEED(n) if method == "post" else drop_SEED()
    return []
def exchange_SEED(n=None): return posted_SEED() if n is None else [post_SEED(n)]
def python_SEED(code):
    printed = []
    def open_note(name, mode="r"):
        if mode == "w": note.truncate(0)
        note.seek(0, 2 if mode == "a" else 0)
        return note
    exec(code, {"open": open_note, "print": printed.append})
    return list("".join(printed).encode())
def post_SEED(n): return posted.append(n) or n
def posted_SEED(*_): return sorted(posted)
def drop_SEED(): posted.clear()
"""
"""The same values without a file or a server, because each drawn statement repeats all earlier ones."""

NAMES = {
    "int": ("n", "m", "k"),
    "list": ("a", "b", "c"),
    "dict": ("d", "e"),
    "rows": ("rows", "table"),
    "box": ("box", "model"),
    "function": ("f_SEED", "g_SEED"),
    "iterator": ("it",),
    "array": ("u", "v"),
    "frame": ("df", "part"),
}
"""The variables of each kind. They are few, so that they are often assigned again."""
_NOT_DESCRIBED = ("function", "iterator")

# <list> is a variable that exists, <=list> any name for one, and <^> that name again. <9> is a digit.
STATEMENTS = {
    "call": (
        "<=list> = load_SEED(<9>)",
        "<=list> = load_SEED(<int>)",
        "<=list> = sorted(<list>)",
        "<=int> = sum(<list>)",
        "<=int> = double_SEED(<int>)",
        "<=int> = double_SEED(len(<list>))",
        "<=dict> = dict(x=load_SEED(<9>))",
        "<=box> = Box_SEED(load_SEED(<9>))",
    ),
    "constant": ("<=int> = <9>", "<=list> = [<9>, <9>]", "<=list> = []", "<=dict> = {'x': [<9>]}", "<=int>: int = <9>"),
    "expression": (
        "<=int> = <int> + <int>",
        "<=int> = <box>.total + len(<box>.items)",
        "<=int> = sum(map(sum, <rows>))",
        "<=int> = len(<dict>['x'])",
        "<=list> = <list>[1:] + [<int>]",
        "<=int>, <=int> = <int>, <int> + 1",
        "<=int>, *<=list> = <list>",
        "<=int> = (<=int> := len(<list>)) + 1",
    ),
    "fan-out": (
        "<=list> = [double_SEED(x) for x in <list>]",
        "<=rows> = [load_SEED(x) for x in range(2)]",
        "<=list> = []\nfor x in range(3):\n    <^>.append(double_SEED(x + <int>))",
        "<=list> = []\nfor <=int> in <list>:\n    <^>.append(loud_SEED(<int>))",
    ),
    "alias": (
        "<=list> = <list>",
        "<=list> = <=list> = load_SEED(<9>)",
        "<=list>, <=list> = <list>, <list>",
        "<=list> = <list> if <int> % 2 else <list>",
        "<=list> = <dict>['x']",
        "<=list> = <rows>[0]",
        "<=list> = <box>.items",
        "<=dict> = {'x': <list>}",
        "<=rows> = [<list>, <list>]",
        "<=box> = <box>",
        "<dict>['x'] = <list>",
        "<box>.items = <list>",
        "<rows>.append(<list>)",
    ),
    "alias from a call": (
        "<=list> = same_SEED(<list>)",
        "<=list> = <dict>.get('x')",
        "<=list> = max(<rows>, key=len)",
        "<=rows> = list(<rows>)",
        "<=dict> = <dict>.copy()",
        "<=box> = Box_SEED(<list>)",
    ),
    "change": (
        "<list>.append(<int>)",
        "<list>.append(<9>)",
        "<list>.sort()",
        "<list>[0] = <9>",
        "<list>[-1] += <int>",
        "<list> += [<9>]",
        "<int> += <9>",
        "del <list>[0]",
        "<dict>['x'].append(<9>)",
        "<dict>.setdefault('y', []).append(<9>)",
        "<rows>[-1][0] = <9>",
        "<box>.total += 1",
        "<box>.fit(<list>)",
        "<=int> = <list>.pop()",
        "for row in <rows>:\n    row.append(<9>)",
    ),
    "hidden change": ("grow_SEED(<list>)", "<=box> = <box>.fit(<list>)"),
    "output": (
        "print(<list>, <int>)",
        "print(<dict>)",
        "print(f'{<rows>}')",
        "print(<9>)",
        "<=int> = loud_SEED(<int>)",
    ),
    "block": (
        "if <int> % 2:\n<body>",
        "if len(<list>) > 3:\n<body>\nelse:\n<body>",
        "for <=int> in range(2):\n<body>",
        "while len(<=list>) < 5:\n    <^>.append(<9>)",
        "with contextlib.suppress(IndexError):\n    <=int> = <list>[<9>]\n<body>",
        "try:\n    <=int> = <list>[<9>]\nexcept IndexError:\n<body>",
    ),
    "definition": (
        "def <=function>(x):\n    return x + <int>",
        "def <=function>(x, y=<int>):\n    return x + y + len(<list>)",
        "<=function> = lambda x: x * <int>",
        "<=int> = <function>(<9>)",
        "<=list> = [<function>(x) for x in range(2)]",
    ),
    "other": (
        "assert len(<list>) > 0",
        "del <list>",
        "from math import gcd\n<=int> = gcd(<int>, 12)",
        "random.seed(<9>)\n<=int> = random.randrange(99)\n<=int> = random.randrange(99)",
        "<=iterator> = iter(load_SEED(<9>))\n<=int> = next(<^>)\n<=list> = list(<^>)",
    ),
    "numpy": (
        "<=array> = np.arange(4) + <int>",
        "<=array> = np.array(load_SEED(<9>))",
        "<=array> = <array>[1:]",
        "<=array> = <array>.reshape(-1)",
        "<array>[-1] = <9>",
        "<array> *= 2",
        "<=int> = int(<array>.sum())",
    ),
    "pandas": (
        "<=frame> = pd.DataFrame({'x': [<9>, None, <int>]})",
        "<=frame> = <frame>.dropna().copy()",
        "<=frame> = <frame>",
        "<frame>['y'] = <int>",
        "<frame>.loc[0, 'x'] = <9>",
        "<frame>.dropna(inplace=True)",
        "<=int> = int(<frame>.sum().sum())",
    ),
}
# The items of a fan-out and kept posts run in any order, so reads are sorted.
_OF_PLACES = {
    "write": (
        *("insert_SEED(<int>)", "<=int> = insert_SEED(<9>)", "<=list> = [insert_SEED(x) for x in <list>]"),
        *("post_SEED(<int>)", "<=int> = post_SEED(<9>)", "[post_SEED(x) for x in range(2)]"),
        *("for x in <list>:\n    insert_SEED(x)", "sql_SEED('delete from t')", "drop_SEED()"),
    ),
    # One function makes writes and reads, and its argument decides.
    "shared function": (
        *("query_SEED('insert into t values (<9>)')", "<=list> = query_SEED('update t set n = n + <9>')"),
        *(
            "query_SEED(texts_SEED['double'])",
            "query_SEED(texts_SEED['add'])",
            "<=list> = query_SEED(texts_SEED['add'])",
        ),
        *("<=list> = query_SEED(texts_SEED['all'])", "<=list> = query_SEED('select n from t order by n')"),
        *("request_SEED('post', <9>)", "<=list> = request_SEED('post', <9>)", "<=list> = request_SEED('delete')"),
        *("<=list> = request_SEED('get')", "<=list> = exchange_SEED(<9>)", "<=list> = exchange_SEED()"),
        *("python_SEED(\"open('note_SEED.txt', 'a').write('<9>')\")", "python_SEED(texts_SEED['repeat'])"),
        *("<=list> = python_SEED(texts_SEED['repeat'])", "<=list> = python_SEED(texts_SEED['note'])"),
    ),
    "read": (
        *(
            "<=list> = stored_SEED()",
            "<=int> = sum(stored_SEED())",
            "<=list> = [double_SEED(x) for x in stored_SEED()]",
        ),
        *(
            "<=list> = posted_SEED()",
            "print(posted_SEED(), stored_SEED())",
            "<=rows> = [posted_SEED(x) for x in (1, 2)]",
        ),
        *("<=list> = stored_SEED(<int>)", "<=list> = []\nfor x in posted_SEED():\n    <^>.append(double_SEED(x))"),
    ),
}
_IMPORTS = {"numpy": "import numpy as np\n", "pandas": "import pandas as pd\n"}
_ALWAYS = ("call", "alias", "change")


class _Writer:
    """Writes the statements of one notebook.

    Attributes:
        variables: The variables after all statements so far.
    """

    def __init__(self, draws: random.Random, kinds: list[str], setup: str) -> None:
        self._draws = draws
        self._kinds = kinds
        self._done = [compile(setup, "<cell>", "exec")]
        self.variables: dict[str, Any] = {}

    def statement(self, kinds: list[str] | None = None) -> str:
        """Return a statement that works after the earlier ones."""
        while True:
            variables: dict[str, Any] = {}
            try:
                text = self._filled(self._draws.choice(kinds or self._kinds))
                code = compile(text, "<cell>", "exec")
                # From the beginning, because a statement that failed may have changed something.
                with contextlib.redirect_stdout(io.StringIO()):
                    for each in (*self._done, code):
                        exec(each, variables)
            except AssertionError, IndexError, NameError, ValueError:
                continue
            self._done.append(code)
            self.variables = variables
            return text

    def _filled(self, kind: str) -> str:
        assigned: list[str] = []

        def fill(found: re.Match[str]) -> str:
            word = found[1]
            if word == "9":
                return str(self._draws.randrange(10))
            if word == "^":
                return assigned[0]
            if word == "body":
                return textwrap.indent(self._filled(self._draws.choice(self._kinds)), "    ")
            if word.startswith("="):
                assigned.append(self._draws.choice(NAMES[word[1:]]))
                return assigned[-1]
            return self._draws.choice([name for name in NAMES[word] if name in self.variables])

        return re.sub(r"<(=?\w+|\^)>", fill, self._draws.choice((STATEMENTS | _OF_PLACES)[kind]))


def _ties(seed: int) -> dict[str, str]:
    """Return the arguments of `register` for the functions that a program places. One program in three has some."""
    draws = random.Random(f"placed {seed}")
    names = draws.sample([*_PLACED], draws.randint(1, len(_PLACED))) if draws.random() < 1 / 3 else []
    return {name: draws.choice(_TIES) for name in names}


def generate(seed: int) -> Program:
    """Return a notebook that sets some variables, runs a cell with the magic, and looks at all variables.

    Every other one has no `--assign`. Its last line then describes some of the variables, and only that is compared.
    With the cache, it does so three times: the cell is first unchanged, and then has one more line.
    """
    draws = random.Random(f"cell {seed}")
    kinds = [kind for kind in STATEMENTS if kind in _ALWAYS or draws.random() < (0.15 if kind in _IMPORTS else 0.5)]
    setup = SETUP + "".join(_IMPORTS.get(kind, "") for kind in kinds)
    has_places = random.Random(f"places {seed}").random() < 0.5
    kinds += [*_OF_PLACES] * 3 * has_places
    writer = _Writer(draws, kinds, setup + (_TEXTS + _PLACES_WHILE_DRAWING) * has_places)
    if has_places:
        setup += _TEXTS + _PLACES + 'open("note_SEED.txt", "w").close()\n'
        setup += 'sql_SEED("create table if not exists t(n)")\nsql_SEED("delete from t")\ndrop_SEED()\n'
    before = [writer.statement(["call", "constant"]) for _ in range(draws.randrange(4))]
    lines = [writer.statement() for _ in range(draws.randint(3, 12))]
    has_cache = draws.random() < 0.25 and not has_places  # A cached line does not write again.
    assigns = random.Random(f"assign {seed}").random() > 1 / 2
    names = [name for kind, of_kind in NAMES.items() if kind not in _NOT_DESCRIBED for name in of_kind]

    def ended(statements: list[str]) -> list[str]:
        if assigns:
            return statements
        told = [name for name in names if name in writer.variables and draws.random() < 0.7]
        # The import makes it more than a cell of steps only, which has rules of its own.
        return ["import math", *statements, f"told = told_SEED({', '.join(told)})"]

    versions = [ended(lines)]
    if has_cache:
        versions += versions[0], ended([*lines, writer.statement()])

    # Programs share a kernel, which keeps the names of cells without --assign for later ones.
    reset = "\n".join([f"for name in {[*names, '_mpreg_cell_names']}: globals().pop(name, None)", *before])
    look = f"observe(*[(name, globals().get(name)) for name in {names}])"
    # Together, they show which objects the variables share.
    look += f"\nobserve([globals().get(name) for name in {names}])"
    looks = (look,) if assigns else ("observe(run_SEED['told'])", "observe(told)")
    looks = tuple(
        each + "\nobserve(stored_SEED(), posted_SEED(), python_SEED(texts_SEED['note']))" * has_places for each in looks
    )
    magic = f"%%mpreg_workflow {'--assign' if assigns else '--no-assign -o run_SEED'}" + " --cache" * has_cache

    def cell(source: str, plain: str = "", **options: Any) -> Cell:
        return Cell(source.replace("SEED", str(seed)), (plain or source).replace("SEED", str(seed)), **options)

    cells = [cell(setup)]
    if ties := _ties(seed):
        defined = "\n".join(["from oracle.placed import check_place", *map(_PLACED.__getitem__, ties)])
        registered = [f"cluster.register({name}_SEED, {tie})" for name, tie in ties.items()]
        cells.append(cell("\n".join([defined, *registered]), defined))
    for text in map("\n".join, versions):
        # A function whose result comes from the cache does not print.
        prints_all = not (has_cache and "loud_" in text)
        cells += [cell(reset), cell(f"{magic}\n{text}", f"exec({text!r})", compares_output=prints_all), cell(*looks)]
    cluster = draws.choice(ways.CLUSTERS)
    summary = "; ".join(
        ["ordinary cell", *dict.fromkeys(kinds), cluster.name, *["cache"] * has_cache, *["no assign"] * (not assigns)]
    )
    launch = cluster.launch
    if ties:
        launch = launch.replace("(2", f"({_NODES_FOR_PLACED}")
        summary += "; placed functions"
    return Program(seed, summary, launch, has_pyarrow=True, files={}, sessions=[cells])
