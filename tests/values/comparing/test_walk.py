"""The walk over the objects that some values lead to."""

import gc

from mpreg_lab.values.comparing.walk import walk


def lists_in(value, closed=()):
    levels = walk([value], lambda kind: kind is list, lambda level: gc.get_referents(*level), closed)
    return [sorted(map(id, level)) for level in levels]


def test_each_object_occurs_once_in_its_first_level_despite_repeats_and_cycles():
    inner = [1]
    middle = [inner]
    outer = [middle, middle, inner, "text"]
    inner.append(outer)

    assert lists_in(outer) == [[id(outer)], sorted([id(middle), id(inner)])]


def test_closed_objects_and_unwanted_classes_are_not_entered():
    closed, kept = [[1]], [2]
    outer = [closed, kept, ([3],)]

    assert lists_in(outer, {id(closed)}) == [[id(outer)], [id(kept)]]
    assert lists_in(1) == []


def test_parts_that_are_made_for_the_walk_are_not_taken_for_earlier_ones():
    levels = walk([[0]], lambda kind: kind is list, lambda level: [[level[0][0] + 1]] if level[0][0] < 50 else [])

    assert [level[0][0] for level in levels] == list(range(51))
