"""The reader stays quick when a cell stores hundreds of items in one object, and still finds what they share."""

import ast

import pandas as pd
import pytest

from mpreg_lab.cells.reading.effects import Reader
from mpreg_lab.cells.reading.objects import Existing, reach


def read(lines, **variables):
    reader = Reader(Existing(variables), (), may_be_cached=False)
    effects = [reader.read(node, is_shown=False) for node in ast.parse("\n".join(lines)).body]
    return reader, effects[-1]


@pytest.mark.parametrize("value", ["table['x'] * {}", "table.x.shift({})", "[table.x, {}][0] + 1", "table.x / {}"])
@pytest.mark.parametrize("table", [pd.DataFrame({"x": [1]}), {"x": [1]}], ids=["table", "dict"])
def test_further_columns_add_nothing_that_later_lines_must_visit(table, value):
    def size(count):
        reader, _ = read([f"table['c{n}'] = {value.format(n)}" for n in range(count)], table=table)
        return sum(1 + len(each.parts) for each in reach(reader.variable("table")))

    assert size(80) == size(40)


@pytest.mark.parametrize("count", [1, 40])
@pytest.mark.parametrize(
    "store",
    [
        "box['new'] = rows",
        "box['new'] = [rows] * 2",
        "box['new'] = (rows := box['x'] * 2)",
        "box['new'] = rows = box['x'] * 2",
        "def keep():\n    made = box['x'] * 2\n    rows.append(made)\n    return made\nbox['new'] = keep()",
    ],
)
def test_a_change_of_an_item_reaches_the_variable_that_shares_it(store, count):
    filling = [f"box['c{n}'] = box['x'] * {n}" for n in range(count)]

    reader, last = read([*filling, store, "box['new'][0].append(1)"], box={"x": [[1]]}, rows=[[2]], other=[[3]])

    assert not last.changes.isdisjoint(reach(reader.variable("rows")))
    assert last.changes.isdisjoint(reach(reader.variable("other")))
