"""Draws cells that replace one value line by line, on node processes, which hand it from step to step.

Each version must stay readable as it was, a retry and a rerun must start from the unchanged input, and a cache of the
node must keep its objects. The sizes lie on both sides of the real thresholds, and of the drawn ones.
"""

from __future__ import annotations

import random
from typing import NamedTuple

from tests.oracle.programs import Cell, Program
from tests.thresholds import drawing

_SETUP = """import functools, hashlib, os
import numpy as np, pandas as pd
class Row$:
    def __init__(self, tags): self.tags = tags
    def __repr__(self): return f"Row({self.tags})"
def lists$(): return [[i, f"tag {i % 7}"] for i in range(<n>)]
@functools.cache
def kept$(): return lists$()
def load$():
    cells = <cells>
    return <make>
def cells$(value): return <find>
def grown$(value, n):
    for cell in cells$(value)[::2]:
        cell.append(n)
    return value
def flaky$(value, n):
    grown$(value, n)
    if os.environ["ORACLE_BACKEND"] == "mpreg":
        import mpreg_lab
        assert mpreg_lab.current_step().attempt > 1
    return value
def told$(value):
    cells = cells$(value)
    if isinstance(value, (pd.DataFrame, pd.Series)):
        value = value.to_dict(), str(value.dtypes)
    elif isinstance(value, np.ndarray):
        value = value.tolist()
    return len(cells), len(set(map(id, cells))), repr(cells[:2]), hashlib.sha256(repr(value).encode()).hexdigest()
"""


class _Kind(NamedTuple):
    """How a value is made from `cells`, how these are found in `value`, and lines that give `data` a new version."""

    make: str
    find: str
    lines: tuple[str, ...]


_OF_TABLES = (
    "data['size'] = data['tags'].apply(len)",
    "data['tags'] = data['tags'].apply(lambda tags: [*tags, <9>])",
    "data['same'] = data['tags']",
    "data['gap'] = np.nan",
    "data['n'] += <9>",
    "data.loc[data.index[0], 'n'] = <9>",
    "data = data.sort_values('n', ascending=False, kind='stable')",
    "data = data.iloc[1:].copy()",
    "data.insert(0, f'new {data.shape[1]}', <9>)",
    "data = data.assign(text=data['n'].astype(str))",
)
_OF_LISTS = ("data = data[::-1]", "data.reverse()", "data = list(data)", "data += data[:1]", "del data[0]")
KINDS = {
    "table": _Kind("pd.DataFrame({'tags': cells, 'n': range(len(cells))})", "list(value['tags'])", _OF_TABLES),
    "wide table": _Kind(
        "pd.DataFrame(np.ones((len(cells), 120))).assign(tags=cells, n=range(len(cells)))",
        "list(value['tags'])",
        _OF_TABLES,
    ),
    "column": _Kind("pd.Series(cells)", "list(value)", ("data = data.iloc[::-1]", "data = data.map(list)")),
    "array": _Kind("np.fromiter(cells, object)", "list(value)", ("data = data[::-1].copy()", "data[0] = [<9>]")),
    "lists": _Kind("list(cells)", "value", _OF_LISTS),
    "objects": _Kind("list(map(Row$, cells))", "[row.tags for row in value]", _OF_LISTS),
    "dict": _Kind("dict(enumerate(cells))", "list(value.values())", ("data[-1] = [np.nan]", "data = dict(data)")),
}
_CELLS = ("lists$()", "lists$()", "lists$()[:-1] + [[np.nan]]", "2 * lists$()", "kept$()", "lists$() + kept$()[:1]")
_RETRIES = " | retries(1)"
_OF_ALL = (
    "data = grown$(data, <9>)",
    "data = flaky$(data, <9>)" + _RETRIES,
    "for turn in range(2):\n    data = grown$(data, turn)",
    "if len(data) % 2:\n    data = grown$(data, <9>)",
)
_SEEDS_PER_DRAW = 30


def generate(seed: int) -> Program:
    """Return a notebook that runs such a cell twice, and looks at all versions, also after a rerun."""
    draws = random.Random(f"versions {seed}")
    name = draws.choice([*KINDS, "table", "table"])
    kind = KINDS[name]
    cells = draws.choice(_CELLS)
    size = draws.choice((8, 400) if name == "wide table" else (8, 60, 500, 3000))
    setup = _SETUP.replace("<make>", kind.make).replace("<find>", kind.find).replace("<n>", str(size))
    setup = setup.replace("<cells>", cells)
    lines = ["data = load$()"]
    for _ in range(draws.randint(2, 5)):
        line = draws.choice(draws.choice((kind.lines, kind.lines, _OF_ALL)))
        lines.append(line.replace("<9>", str(draws.randrange(10))))

    # Lines that change shared objects are one step. So the versions of a run are some of Python's, in the same order.
    steps = [line.removesuffix(_RETRIES).replace("flaky$", "grown$") + "\nstates.append(told$(data))" for line in lines]
    reference = "\n".join(["states = []", *steps, "kept$.cache_clear()"])
    look = """versions = sorted(name for name in run$.record.steps if name.startswith("data ("))
remaining = iter(states)
observe(told$(data), [name for name in versions if told$(run$[name]) not in remaining])
observe(told$(run$.rerun(from_step="data")["data"]))"""
    # A step has a copy of what the cache has, so the cell starts from the same value each time.
    cell = "%%mpreg_workflow --assign -o run$\n" + "\n".join(lines)
    pairs = [(setup, setup), (reference + "\ndel data", reference)]
    pairs += 2 * [(cell, "pass"), (look, "observe(states[-1], [])\nobserve(states[-1])")]
    session = [Cell(source.replace("$", f"_{seed}"), plain.replace("$", f"_{seed}")) for source, plain in pairs]
    draw = seed // _SEEDS_PER_DRAW
    return Program(
        seed,
        f"versions; {name}; {cells}; {size}",
        f"LocalCluster({1 + draw % 2}, processes=True, slots=1)",
        has_pyarrow=True,
        files={},
        sessions=[session],
        thresholds=drawing.draw(f"versions {draw}") if draw % 3 else {},
    )
