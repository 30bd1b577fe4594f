"""The containers for ranges behave like the lists, sets and dicts that they stand for."""

import random

import pytest

from mpreg_lab.workflow.columns import are_all, keys_where
from mpreg_lab.workflow.ranges import (
    Column,
    ItemNames,
    KeySet,
    RangeValues,
    Same,
    StepKeys,
    Times,
    pack_offsets,
    ranges_of,
)


def some_range(pick, length):
    start = pick.randrange(length)
    return range(start, pick.randint(start + 1, length))


def test_a_column_equals_a_list_after_the_same_changes():
    for seed in range(60):
        pick = random.Random(seed)
        column, plain = Column(), []
        for _ in range(30):
            value = pick.choice([None, 0.5, 2.0])
            if not plain or pick.random() < 0.2:
                values = Same(value, pick.randint(1, 9))
                column.extend(values)
                plain.extend(values)
            elif pick.random() < 0.4:
                key = pick.randrange(len(plain))
                column[key] = plain[key] = value
            else:
                keys = some_range(pick, len(plain))
                times = Times.unpacked(2.0, pack_offsets([2.0 + key / 4 for key in range(len(keys))], 2.0))
                column[keys.start : keys.stop] = plain[keys.start : keys.stop] = pick.choice(
                    [Same(value, len(keys)), times]
                )
            keys = some_range(pick, len(plain))
            before = column.copy()

            assert list(column) == [column[key] for key in range(len(plain))] == plain, seed
            assert (column[keys.start : keys.stop], column[::-2]) == (plain[keys.start : keys.stop], plain[::-2])
            assert (column[-1], column.count(value), value in column) == (plain[-1], plain.count(value), value in plain)
            assert are_all(column, keys, value) == are_all(plain, keys, value)
            assert list(keys_where(column, bool)) == [key for key, each in enumerate(plain) if each]
            column[0] = 7.0
            assert before == plain
            plain[0] = 7.0
        with pytest.raises(IndexError):
            column[len(plain)]


def test_a_key_set_removes_a_range_only_if_it_has_all_of_it():
    keys = KeySet()
    keys.append(range(5))
    keys.append(range(5, 8))

    assert [keys.remove(each) for each in (range(1, 3), range(2, 4), range(4, 6), range(7, 8))] == [1, 0, 0, 1]
    assert [key for key in range(-1, 10) if key in keys] == [0, 3, 4, 5, 6]
    assert (len(keys), keys.ranges) == (5, [range(1), range(3, 5), range(5, 7)])


def test_the_keys_of_items_follow_from_their_exact_names():
    keys = StepKeys()
    keys["f[2]"] = 0
    keys.add_items(ItemNames("f", range(10, 20)), 1)

    assert [keys.get(f"f[{position}]") for position in (2, 9, 10, 19, 20)] == [0, None, 1, 10, None]
    assert not any(
        name in keys for name in ("f[010]", "f[+10]", "f[10", "f[\N{FULLWIDTH DIGIT ONE}0]", "g[10]", "f", 3)
    )
    taken = [keys.has_any(ItemNames("f", each)) for each in (range(2), range(3), range(3, 10), range(19, 30))]
    assert taken == [False, True, False, True]


def test_values_in_ranges_are_loaded_when_they_are_read_and_released_in_their_list():
    values, briefs = RangeValues(str), [1, None, 3]
    values.add_range(4, briefs)
    values[0] = "single"

    assert [values.get(key) for key in range(8)] == ["single", None, None, None, "1", "None", "3", None]
    assert (values.pop(5), 5 in values, 6 in values, briefs) == ("None", False, True, [1, ..., 3])


def test_keys_are_divided_into_consecutive_ranges():
    assert ranges_of([1, 3, 2, 4]) == [range(1, 2), range(3, 4), range(2, 3), range(4, 5)]
    assert (ranges_of([5, 6, 7, 9]), ranges_of([])) == ([range(5, 8), range(9, 10)], [])
