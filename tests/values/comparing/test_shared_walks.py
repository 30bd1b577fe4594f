"""A shared walk must not change any fingerprint, because later checks make theirs without it."""

import contextvars
import random

import pytest

from mpreg_lab.values.comparing.fingerprint import fingerprint, is_plain, only_references
from mpreg_lab.values.comparing.snapshots import LONG, SharedWalks, plain_data


def drawn(draw, depth, earlier):
    if not depth:
        return draw.choice([1, "a", 2.5, None] * 5 + [[], (), {}, {1}, drawn, *earlier[-1:]])
    parts = [drawn(draw, depth - 1, earlier) for _ in range(draw.choice([1, 1, 2]))]
    earlier.append(draw.choice([parts, tuple(parts), dict(enumerate(parts)), {"k": parts[0]}, {(1,): parts[0]}]))
    return earlier[-1]


def readings(value):
    return fingerprint(value), fingerprint([value, value[0]]), only_references(value), is_plain(value)


@pytest.mark.slow
def test_fingerprints_are_the_same_with_a_shared_walk():
    draw = random.Random(0)
    for _ in range(400):
        items = [0] * LONG
        earlier = [items]
        items[:2] = [drawn(draw, draw.randrange(6), earlier) for _ in range(2)]
        value = draw.choice([items, tuple(items), dict(enumerate(items))])

        with SharedWalks().in_use():
            shared = readings(value)

        assert shared == readings(value), items[:2]


@pytest.mark.parametrize(("length", "is_shared"), [(LONG - 1, False), (LONG, True)])
def test_only_the_walks_of_long_containers_are_shared_and_only_in_their_context(length, is_shared):
    rows = [[n] for n in range(length)]

    with SharedWalks().in_use():
        assert (plain_data(rows) is plain_data(rows)) is is_shared
        of_task = contextvars.copy_context()
    rows[0].append(object())

    assert plain_data(rows) is None
    assert of_task.run(plain_data, rows) is None
