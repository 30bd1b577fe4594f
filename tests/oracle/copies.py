"""Programs about the three ways in which a copy differs: the order of a set, shared rows, and attributes of tables.

Sizes lie on both sides of the limits of the searches.
"""

from __future__ import annotations

import random
from typing import NamedTuple

from tests.oracle import ways
from tests.oracle.programs import Cell, Program
from tests.thresholds import drawing

_MAGIC = "%%mpreg_workflow --assign\n"
_PARALLEL = "%%mpreg_parallel --always\n"
_SEEDS_PER_DRAW = 100
_SMALL_SEARCH = 4000
"""Replaces the limit of the search for shared objects in every second draw, so that small values exceed it."""


class _Form(NamedTuple):
    """A cell. Plain Python runs it without its magic, or runs `plain`."""

    source: str
    plain: str = ""


class _Story(NamedTuple):
    """A setup, a cell, and a later plain cell that observes."""

    summary: str
    setup: str
    form: _Form
    look: str


_SETS = """def revenue$(shop): return len(repr(shop)) + sum(map(ord, repr(shop)))
def load$(): return <make>
def revenues$(members): return [revenue$(member) for member in members]
def of_global$(_): return [revenue$(member) for member in shops]
def with_members$(_):
    members = load$()
    return members, [revenue$(member) for member in members]
shops = load$()
settings = {"shops": shops}
"""
_MEMBERS = (
    "{f'shop {n}' for n in range(<n>)}",
    "frozenset(f'shop {n}' for n in range(<n>))",
    "{('shop', n) for n in range(<n>)}",
    "set(range(0, 512 * <n>, 8)) - set(range(0, 504 * <n>, 8))",
)
_FILL = "totals = []\nfor shop in shops:\n    totals.append(revenue$(shop))"
_OF_SETS = (
    _Form(_MAGIC + "totals = [revenue$(shop) for shop in shops]"),
    _Form(_MAGIC + _FILL),
    _Form(_MAGIC + "totals = []\nfor shop in shops:\n    if shop in shops:\n        totals += [revenue$(shop)]"),
    _Form(_MAGIC + "totals = revenues$(shops)"),
    _Form(_MAGIC + "totals = list(map(revenue$, shops))"),
    _Form(
        _MAGIC
        + "own = [revenue$(s) for s in shops]\nby_shop = dict(zip(shops, own))\ntotals = [by_shop[s] for s in shops]"
    ),
    _Form(_MAGIC + "shops = load$()\ntotals = [revenue$(shop) for shop in shops]"),
    _Form(_MAGIC + "shops = load$()\n" + _FILL),
    _Form(_MAGIC + "totals = revenues$(settings['shops'])"),
    _Form(_MAGIC + "totals = of_global$(0)"),
    _Form(_MAGIC + "shops, totals = with_members$(0)"),
    _Form(_PARALLEL + _FILL),
    _Form(_PARALLEL + "totals = [of_global$(n) for n in range(4)][-1]"),
    _Form(_PARALLEL + "pairs = [with_members$(n) for n in range(4)]\nshops, totals = pairs[-1]"),
    _Form("totals = list(cluster.map(revenue$, shops))", plain="totals = revenues$(shops)"),
)

_ROWS = """import operator
import pandas as pd
def tag$(tags): return len(operator.iadd(tags, ["seen"]))
whole = <make>
index = <index>
"""
_OF_LISTS = (
    _Form("part = sorted(whole, key=lambda row: -row['n'] % 7)"),
    _Form("whole = sorted(whole, key=lambda row: -row['n'] % 7)\npart = whole"),
    _Form("part = [row for row in whole if row['n'] >= 0]"),
    _Form("by_n = {row['n']: row for row in whole}\npart = list(by_n.values())"),
    _Form("part = tuple(reversed(whole))"),
    _Form("part = [dict(row) for row in whole]"),
    _Form("part = list(reversed(whole))\nsizes = sum(tag$(row['tags']) for row in part)"),
)
_OF_TABLES = (
    _Form("part = whole[whole.n >= 0]"),
    _Form("part = whole.sort_values('n', ascending=False)"),
    _Form("part = whole[whole.n % 2 == 0].copy()\npart['size'] = part.tags.map(len)"),
    _Form("part = whole.iloc[::-1].copy()\npart['a'] = 1\npart['b'] = 2"),
    _Form("whole['double'] = 2 * whole.n\npart = whole"),
    _Form("whole = whole.iloc[::-1]\npart = whole"),
    _Form("part = whole[whole.n >= 0]\nfor tags in part['tags']:\n    tags.append('vip')"),
    _Form("part = whole.iloc[::-1].copy()\npart['a'] = 1\nsizes = part.tags.map(tag$).sum()"),
)

_ATTRIBUTES = """import pandas as pd
def load$():
    made = pd.DataFrame({"x": range(<n>)})
    made.unit = "km"
    return made
def metres$(table, n=1): return n * int(table.x.sum()) * (1000 if getattr(table, "unit", "m") == "km" else 1)
table = load$()
"""
_OF_ATTRIBUTES = (
    _Form(_MAGIC + "got = metres$(table)"),
    _Form(_MAGIC + "table = load$()\ngot = metres$(table)"),
    _Form(_MAGIC + "table = load$()\ngot = [metres$(table, n) for n in range(3)]"),
    _Form(_MAGIC + "table = table[table.x > 0]\ngot = metres$(table)"),
    _Form(_MAGIC + "tables = [load$() for _ in range(2)]\ngot = sum(metres$(each) for each in tables)"),
    _Form(_PARALLEL + "got = [metres$(table, n) for n in range(4)]"),
    _Form("got = cluster.submit(metres$, table).result()", plain="got = metres$(table)"),
    _Form("table = cluster.submit(load$).result()\ngot = 0", plain="got = 0"),
)


def _of_sets(draws: random.Random) -> _Story:
    size = draws.choice((1, 2, 12, 60))
    make = draws.choice(_MEMBERS).replace("<n>", str(size))
    look = "observe(sorted(zip(shops, totals, strict=True)), type(shops).__name__)"
    return _Story(f"sets; {make}", _SETS.replace("<make>", make), draws.choice(_OF_SETS), look)


def _of_rows(draws: random.Random) -> _Story:
    size = draws.choice((3, 1000, 1001, 1900, _SMALL_SEARCH - 10, _SMALL_SEARCH + 10))
    is_table = draws.random() < 0.5
    rows = f"[{{'n': n, 'tags': [n]}} for n in range({size})]"
    make = f"pd.DataFrame({rows})" if is_table else rows
    setup = _ROWS.replace("<make>", make)
    setup = setup.replace("<index>", "list(whole.tags)" if is_table else "[row['tags'] for row in whole]")
    form = draws.choice(_OF_TABLES if is_table else _OF_LISTS)
    form = _Form(_MAGIC + form.source)
    cells = "part.tags" if is_table else "[row['tags'] for row in part]"
    look = f"for tags in {cells}:\n    tags.append('late')\nobserve(sum(map(len, index)), index[0], index[-1])"
    return _Story(f"shared rows; {size}", setup, form, look)


def _of_attributes(draws: random.Random) -> _Story:
    size = draws.choice((3, 400, 300_000))
    setup = _ATTRIBUTES.replace("<n>", str(size))
    return _Story(f"attributes; {size}", setup, draws.choice(_OF_ATTRIBUTES), "observe(got, metres$(table))")


def generate(seed: int) -> Program:
    """Return a notebook with one cell that works on copies, and a later one that can tell them from their originals."""
    draws = random.Random(f"copies {seed}")
    draw = seed // _SEEDS_PER_DRAW
    thresholds = drawing.draw(f"copies {draw}") if draw % 3 else {}
    if draw % 2:
        thresholds = {**thresholds, "values.comparing.sharing._MOST_OBJECTS": _SMALL_SEARCH}
    story = draws.choice((_of_sets, _of_sets, _of_rows, _of_rows, _of_attributes))(draws)
    source, plain = story.form
    plain = plain or source.partition("\n")[2]
    pairs = [(story.setup, story.setup), (source, plain), (story.look, story.look)]
    cells = [Cell(*(text.replace("$", f"_{seed}") for text in pair)) for pair in pairs]
    cluster = draws.choice([each for each in ways.CLUSTERS if each.has_processes or not each.sends_values])
    summary = f"{story.summary}; {cluster.name}"
    return Program(seed, summary, cluster.launch, has_pyarrow=True, files={}, sessions=[cells], thresholds=thresholds)
