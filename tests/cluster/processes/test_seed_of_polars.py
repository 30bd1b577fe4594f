"""A seed of polars ends with its work on a node process, unless a set-up has set it."""

import polars as pl

from mpreg_lab import LocalCluster, per_node


def draw():
    return pl.int_range(10_000, eager=True).sample(5).to_list()


def seed_and_draw():
    pl.set_random_seed(1)
    return draw()


@per_node
def seed_node():
    pl.set_random_seed(1)


def draw_after_set_up():
    seed_node()
    return draw()


def test_only_the_seed_of_a_set_up_reaches_later_work():
    expected = [seed_and_draw(), draw()]

    with LocalCluster(1, processes=True) as cluster:
        seeded, later = [cluster.submit(function).result() for function in (seed_and_draw, draw)]
        after_set_up = [cluster.submit(draw_after_set_up).result() for _ in range(2)]

    assert seeded == expected[0]
    assert later != expected[1]
    assert after_set_up == expected
