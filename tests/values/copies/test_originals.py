"""Values that are examined once give the same copies as others."""

from functools import partial
from types import SimpleNamespace

from mpreg_lab.values.copies.copying import copied
from mpreg_lab.values.copies.originals import Originals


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
