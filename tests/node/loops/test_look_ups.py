"""A bound table is not copied if the function only looks things up in it. No call ever sees the change of another."""

from functools import partial

import pandas as pd
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.client.loop.apply import _bound
from mpreg_lab.node.loops.sent_function import SentFunction
from mpreg_lab.values.payload import Payload

FLAT = {"a": 1, "b": (2, 3)}
NESTED = {"a": {"b": 1}}
READS = [
    (FLAT, "return table[x['name'].lower()] * x['count']"),
    (FLAT, "return table.get((x, str(x + 1)), 0)"),
    (FLAT, "return sum(table[word] for word in x if word in table)"),
    (FLAT, "return [key for key, value in table.items() if value == x]"),
    ([1, 2], "return table[x % len(table)]"),
    ({1, 2}, "return x not in table"),
    (NESTED, "return table[x]['b'] + table.get(x, {}).get('b')"),
    (NESTED, "entry = table[x]; return entry['b']"),
    ({1: NESTED}, "return table[x][x][x]"),
    ({"a": [1]}, "return table[x][0]"),
]
MAY_CHANGE = [
    (FLAT, "table[x] = 1"),
    (FLAT, "table[x] += 1"),
    (FLAT, "del table[x]"),
    (FLAT, "table |= x"),
    (FLAT, "table.pop(x)"),
    (FLAT, "return table"),
    (FLAT, "x(table)"),
    (FLAT, "x(table, x[0])"),
    (FLAT, "x[table]"),
    (FLAT, "x.get(1, table).clear()"),
    (FLAT, "(x or len)(table)"),
    (FLAT, "(table if x else x).clear()"),
    (FLAT, "other = table; other.clear()"),
    (FLAT, "return lambda: table.clear()"),
    (FLAT, "locals()['table'].clear()"),
    (FLAT, "len(table)\nlen = dict.clear"),
    (NESTED, "table[x]['b'] = 2"),
    (NESTED, "return table.get(x)"),
    (NESTED, "entry = table[x]; entry.clear()"),
    (NESTED, "[entry.clear() for entry in table.values()]"),
    ({1: {1: NESTED}}, "table[x][x][x].clear()"),
    ({"a": 1, "b": []}, "table[x].append(1)"),
    ([[1]], "table[x][0].clear()"),
]


def are_copied(table, body):
    """Return whether calls get copies, for each way to bind the table."""
    found = []
    for parameters, bind in (
        ("x, table", lambda work: _bound(work, (table,), {})),
        ("x, table", lambda work: partial(work, table=table)),
        ("table, x", lambda work: partial(work, table)),
    ):
        names: dict = {}
        exec(f"def work({parameters}): {body}", names)
        found.append(SentFunction(Payload(bind(names["work"])), is_shared=False).originals is not None)
    return found


def test_a_table_for_look_ups_is_not_copied():
    assert [body for table, body in READS if any(are_copied(table, body))] == []


def test_a_table_that_a_call_may_change_is_copied():
    assert [body for table, body in MAY_CHANGE if not all(are_copied(table, body))] == []


@pytest.mark.parametrize("processes", [False, True])
def test_apply_tells_the_arguments_apart(processes):
    def price(x, prices, seen=None, *more, **named):
        for each in filter(None, (seen, *more, *named.values())):
            x += len(each)
            each.append(x)
        return prices[x]

    prices = {number: -number for number in range(100)}
    numbers = pd.Series(range(40))
    with LocalCluster(1, slots=1, processes=processes) as cluster:
        assert cluster.apply(numbers, price, args=(prices,)).equals(-numbers)
        assert cluster.apply(numbers, price, args=(prices, [0])).equals(-numbers - 1)
        assert cluster.apply(numbers, price, args=(prices, None, [0])).equals(-numbers - 1)
        assert cluster.apply(numbers, price, args=(prices,), other=[0]).equals(-numbers - 1)
