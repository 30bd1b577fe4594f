"""Values that are examined once give the same copies as others."""

import logging
import random
import re
from collections import OrderedDict, defaultdict, deque
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pandas as pd

from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import copied
from mpreg_lab.values.copies.originals import Originals, needs_no_copy


def copy_of(value, originals):
    memo = {}
    originals.begin_copy(memo)
    return copied(value, memo)


def change(common, item, settings):
    for part in (common, settings["rows"], settings["deep"]["list"]):
        part.append(item)
    settings["set"].add(item)
    return settings


def test_each_copy_of_a_partial_function_has_its_own_data_with_the_same_aliases():
    common = []
    function = partial(change, common, settings={"rows": [(1, 2)], "deep": {"list": common}, "set": set(), "on": True})
    originals = Originals([function])

    for item in range(3):
        expected = {"rows": [(1, 2), item], "deep": {"list": [item, item]}, "set": {item}, "on": True}
        assert copy_of(function, originals)(item) == expected
    assert common == []


def test_objects_cycles_and_lists_in_tuples_are_copied_too():
    value = {"object": SimpleNamespace(items=[]), "pairs": [(1, [])], "cycle": []}
    value["cycle"].append(value)

    made = copy_of(value, Originals([value]))

    assert made["cycle"][0] is made
    assert made["object"].items is not value["object"].items
    assert made["pairs"][0][1] is not value["pairs"][0][1]


class Thing:
    taken_apart = 0

    def __getstate__(self):
        Thing.taken_apart += 1
        return vars(self)

    def method(self):
        pass


def test_an_object_is_taken_apart_once_for_all_copies():
    value = Thing()
    before = Thing.taken_apart
    originals = Originals([value])

    copies = [copy_of(value, originals) for _ in range(5)]

    assert len(set(copies) - {value}) == 5
    assert Thing.taken_apart == before + 1


def test_only_values_that_cannot_change_need_no_copy():
    def closure(value):
        return lambda: value

    constants = [Path("a"), logging.getLogger("a"), re.compile("a").sub, (1, ("a",)), closure(1), random.random]
    assert all(map(needs_no_copy, constants))
    assert not any(map(needs_no_copy, [(1, ([],)), closure([]), {}.get, Thing().method, random.Random().random]))


def test_arrays_and_tables_of_objects_are_prepared():
    table = pd.DataFrame({"text": ["a"], "lists": [[1]], "kind": pd.Categorical(["a"]), "day": [pd.Timestamp(0)]})

    for value in (table, table["lists"], table.index, np.array([Thing()]), np.ma.array([1]), ValueError([])):
        assert Originals([value], were_packed=True).are_prepared, value
    assert not Originals([pd.Series([[].append])], were_packed=True).are_prepared


def test_the_copy_of_a_structured_array_has_its_own_equal_fields():
    fields = [("a", "u1"), ("b", ">f8")]
    with_gap = {"names": ["a", "b"], "formats": ["i8", "?"], "offsets": [8, 0], "itemsize": 64}
    for dtype in (
        fields,
        np.dtype(fields, align=True),
        (np.record, fields),
        with_gap,
        "f8,f8",
        [("a", fields), ("b", "U2")],
    ):
        array = np.ones(2, dtype)

        made = copy_of(array, Originals([array]))

        assert (repr(made.dtype), made.tolist()) == (repr(array.dtype), array.tolist())
        assert fingerprint(made).digest == fingerprint(array).digest
        assert fingerprint(made.dtype).digest == fingerprint(array.dtype).digest
        made.dtype.names = "x", "y"
        assert "x" not in array.dtype.names


def drawn_graph(rng):
    makers = [list, dict, Thing, deque, OrderedDict, partial(defaultdict, list), partial(np.empty, 2, object)]
    mutable = [rng.choice(makers)() for _ in range(6)] + [Thing()]
    thing = mutable[-1]
    parts = [*mutable, 1, thing.method, {thing}, frozenset([thing]), {thing: []}]
    for _ in range(2):
        parts.append((rng.choice(parts), 2))
    root = partial(change, rng.choice(parts), settings=rng.choice(parts))
    parts.append(root)
    for value in mutable:
        for place, part in enumerate(rng.choices(parts, k=2)):
            if isinstance(value, list | deque):
                value.append(part)
            elif isinstance(value, Thing):
                setattr(value, f"part{place}", part)
            else:
                value[place] = part
    return root


def shape_of(value, seen):
    """Describe a graph. `seen` receives its mutable objects."""
    kind = type(value)
    if kind in (int, str):
        return value
    if hasattr(value, "__self__"):
        return "method", shape_of(value.__self__, seen)
    if kind not in (tuple, frozenset):
        if id(value) in seen:
            return "again", seen.index(id(value))
        seen.append(id(value))
    if kind is partial:
        value = [*value.args, *value.keywords.items()]
    elif kind is Thing:
        value = vars(value)
    return kind, [shape_of(part, seen) for part in (value.items() if isinstance(value, dict) else value)]


def test_copies_of_drawn_graphs_have_the_same_shape_and_nothing_in_common():
    for seed in range(500):
        value = drawn_graph(random.Random(seed))
        originals = Originals([value], were_packed=True)
        graphs = [value, originals.copy_of(value, {}), originals.copy_of(value, {})]
        seen = [[], [], []]

        shapes = list(map(shape_of, graphs, seen))

        assert originals.are_prepared, seed
        assert shapes[0] == shapes[1] == shapes[2], seed
        assert len(set().union(*seen)) == 3 * len(seen[0]), seed
