"""Programs in which a form of loop meets an option on its line, a kind of value, a kind of node and a duration.

Each pair of these occurs in some program. They are no dimensions of `crossings`, whose records name their rows.
"""

from __future__ import annotations

from tests.gate.crossings import cover
from tests.gate.programs import WORKFLOW, Cell, Program, plain_cell, with_repeats

FUNCTIONS = """
import time

items = list(range(8))
_pause_s = 0.002

def load(item):
    time.sleep(_pause_s)
    return make(item)

def report(values, order):
    return [size(values[item]) for item in order if item in values]

def join(values):
    return make(items[len(values) // 2])
"""
FORMS = {
    "split_loop": "result = []\nfor item in items:\n    value = load(item)OPTION\n    result.append(value)",
    "lifted_argument": "result = report({item: load(item) for item in items}, items)OPTION",
    "fan_out": "values = [load(item)OPTION for item in items]\nresult = [size(value) for value in values]",
    "two_stages": (
        "result = {'sum': 0}\nfor item in items:\n    value = load(item)\n    n = size(value)OPTION\n"
        "    result['sum'] += n\n    print(result)"
    ),
    "nested_argument": "result = size(join([load(item) for item in items]))OPTION",
}
OPTIONS = {
    "none": "",
    "retries": " | retries(1)",
    "on_error": " | on_error(None)",
    "cache": " | timeout(100) | cache()",
}
_OBJECTS = """
class Site:
    def __init__(self, number):
        self.number = number

items = [Site(number) for number in items]

def make(site):
    return Site(site.number + 1)

def size(site):
    return site.number
"""
_TABLES = """
import pandas as pd

def make(k):
    return pd.DataFrame({"shop": ["east", "west"], "units": [k, 2]}).astype({"shop": "category"})

def size(table):
    return int(table.units.sum())
"""
_NAMED_TABLES = """
import pandas as pd

def make(k):
    table = pd.DataFrame({"units": [k, 2]})
    table.factor = 10
    return table

def size(table):
    return int(table.units.sum()) * getattr(table, "factor", 1)
"""
_VIEWS = """
import numpy as np

def make(k):
    array = np.arange(k + 2.0)
    return array, array[:2]

def size(pair):
    array, head = pair
    return len(array) + 100 * np.shares_memory(array, head)
"""
_GRAPHS = """
import networkx as nx

def make(k):
    graph = nx.Graph([(node, node + 1) for node in range(k + 1)])
    nx.set_edge_attributes(graph, 2, "weight")
    return graph

def size(graph):
    return sum(weight for _, _, weight in graph.edges(data="weight"))
"""
VALUES = {"objects": _OBJECTS, "tables": _TABLES, "named_tables": _NAMED_TABLES, "views": _VIEWS, "graphs": _GRAPHS}
NODES = ("processes", "shared_values", "threads")
DURATIONS = ("brief", "slow")

DIMENSIONS = (tuple(FORMS), tuple(OPTIONS), tuple(VALUES), NODES, DURATIONS)
_COMMON = 2
"""Each commit checks the pairs of so many values at the start of each dimension."""


def loop_crossings() -> list[Program]:
    """Return the programs."""
    common = cover([values[:_COMMON] for values in DIMENSIONS], [])
    rows = cover(DIMENSIONS, common)
    return [Program(f"loop_crossings/{'-'.join(row)}", _cells(*row), is_weekly=row not in common) for row in rows]


def _cells(form: str, option: str, value: str, nodes: str, duration: str) -> tuple[Cell, ...]:
    cells = [plain_cell(FUNCTIONS + VALUES[value])]
    if duration == "slow":
        # With two slots, some items have not started after a second. Plain Python need not wait.
        cells.append(Cell("_pause_s = 0.4", None))
    if nodes == "shared_values":
        cells.append(Cell("%mpreg start 2 --slots 1 --share-values --name sharing\npass;", None))
    flags = "--assign --threads --jobs 2" if nodes == "threads" else "--assign"
    code = FORMS[form] + "\n"
    cells.append(Cell(f"{WORKFLOW} {flags}\n{code.replace('OPTION', OPTIONS[option])}", code.replace("OPTION", "")))
    return with_repeats(cells)
