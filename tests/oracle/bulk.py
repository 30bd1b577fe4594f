"""The last cells of a program, with many items: a loop, and a result that shares parts with something else.

With drawn thresholds, a few dozen items take the paths of millions. `programs.py` explains the notation.
"""

from __future__ import annotations

import random
from dataclasses import dataclass


@dataclass(frozen=True)
class Bulk:
    """A cell in both forms, and the kinds that it contains."""

    source: str
    plain: str
    facts: tuple[str, ...]


ITEMS = {
    "numbers": "i",
    "texts that grow": "'é' * i * 9",
    "lists": "[i] * (i % 5)",
    "records": "{'id': i, 'tags': ['a'] * (i % 30)}",
    "arrays": "np.arange(i % 20 * 9.0)",
    "mixed items": "(None, 2**70, b'b' * 999, [[i]], 0.5)[i % 5]",
}
"""The expression for item `i`."""

LOOPS = {
    "map": "list(cluster.map(each$, range(<n>), items$))",
    "map with chunksize": "list(cluster.map(each$, range(<n>), items$, chunksize=<size>))",
    "map with buffersize": "list(cluster.map(each$, range(<n>), iter(items$), chunksize=<size>, buffersize=3))",
    "map with retries": "list(cluster.options(retries=1).map(each$, range(<n>), items$, chunksize=<size>))",
    "map with failures": "list(cluster.map(each$, range(<n>), items$, chunksize=<size>, return_exceptions=True))",
    "parallel_map": "parallel_map(each$, range(<n>), items$, chunksize=<size>)",
    "many futures": "[f.result() for f in [cluster.submit(each$, *pair) for pair in enumerate(items$)]]",
    "apply": "cluster.apply(pd.Series(range(<n>)), lambda i: [each$(i, items$[i])]).map(lambda v: v[0]).tolist()",
    "fan-out over a result": (
        "cluster.run(parse_workflow('pairs = pairs$()\\nout = [one$(p) for p in pairs]', globals()).workflow)['out']"
    ),
}

_LOOP = """items$ = [<item> for i in range(<n>)]
def each$(i, item): return <result>
def pairs$(): return list(enumerate(items$))
def one$(pair): return each$(*pair)
for _ in range(2):
    observe([repr(v) if isinstance(v, Exception) else v for v in <calls>])
"""


def loop(rng: random.Random) -> Bulk:
    """Each item has its result, in order. That also holds the second time, when the duration of the calls is known."""
    item = rng.choice(list(ITEMS))
    way = rng.choice(list(LOOPS))
    result = rng.choice(("item", "i", "[i, item]"))
    plain_result = result
    if way == "map with failures":
        plain_result = result + " if i % 4 else f'KeyError({i})'"
        result += " if i % 4 else {}[i]"
    count = str(rng.choice((3, 9, 40, 120)))
    size = str(rng.choice((1, 2, 3, 7)))

    def cell(result: str, calls: str) -> str:
        text = _LOOP.replace("<item>", ITEMS[item]).replace("<result>", result).replace("<calls>", calls)
        return text.replace("<n>", count).replace("<size>", size)

    plain = cell(plain_result, "map(one$, pairs$())")
    return Bulk(cell(result, LOOPS[way]), plain, (f"loop: {way}", f"items: {item}"))


OWNERS = {
    "a variable": "rows$ = make$()\ndef owned$(): return rows$",
    "functools.cache": "@functools.cache\ndef owned$(): return make$()",
    "per_node": "@per_node\ndef owned$(): return make$()",
    "a class attribute": "class Owner$: rows = make$()\ndef owned$(): return Owner$.rows",
}
"""Definitions of `owned$()`, which returns the same list each time."""

ROWS = {"dicts": "{0: 1, 1: 'row'}", "nested lists": "[1, [2]]", "small arrays": "np.ones(9)"}

SHARING = {
    "the list itself": ("rows", "parts"),
    "a copy of the list": ("list(rows)", "parts"),
    "two slices": ("rows[:2], rows[2:]", "parts[0] + parts[1]"),
    "a slice in a dict": ("{'train': rows[1:]}", "parts['train']"),
    "an object that holds a slice": ("types.SimpleNamespace(rows=rows[1:])", "parts.rows"),
    "pairs": ("list(enumerate(rows))", "[row for _, row in parts]"),
    "one row among new ones": ("[*make$(), rows[0], *make$()]", "parts"),
}
"""The result that a step builds from `rows`, and how the next step finds the rows in it."""

_SHARED = """def make$(): return [<row> for _ in range(<n>)]
<owner>
def split$():
    rows = owned$()
    return <result>
def double$(parts):
    for row in <rows>:
        row[0] *= 2
    return float(sum(row[0] for row in <rows>))
"""


def shared_parts(rng: random.Random) -> Bulk:
    """A step that changes its argument changes neither the owner of its parts nor the next run."""
    owner = rng.choice(list(OWNERS))
    row = rng.choice(list(ROWS))
    sharing = rng.choice(list(SHARING))
    result, rows = SHARING[sharing]
    setup = _SHARED.replace("<owner>", OWNERS[owner]).replace("<row>", ROWS[row]).replace("<rows>", rows)
    setup = setup.replace("<result>", result).replace("<n>", str(rng.choice((3, 8, 30))))
    steps = "[Step('parts', 'split$'), Step('total', 'double$', [Ref('parts')])]"
    returns = rng.choice(("None", "['total']"))
    # With three runs on two nodes, one node has two of them.
    observed = "observe([{} for _ in range(3)], owned$())"
    source = setup + observed.format(f"cluster.run(Workflow({steps}, returns={returns}))['total']")
    plain = setup.replace("@per_node", "@functools.cache") + observed.format("double$(copy.deepcopy(split$()))")
    return Bulk(source, plain, (f"shared: {sharing}", f"owner: {owner}", f"rows: {row}"))


def draw(seed: int) -> Bulk:
    """Return the last cell of a program. It has its own generator, so a new kind leaves the other cells as they are."""
    rng = random.Random(f"bulk {seed}")
    return rng.choice((loop, shared_parts))(rng)
