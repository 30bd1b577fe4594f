"""A node unpickles a block once, however its items travel, and that is no part of their durations."""

import os
from pathlib import Path

import pandas as pd
import pydantic
import pytest

from mpreg_lab import LocalCluster, current_step
from mpreg_lab.client.loop.table_parts import parts_of_groups
from mpreg_lab.node.loops.loaded_blocks import KEPT_BLOCKS, LoadedBlocks
from mpreg_lab.values.blocks import BLOCK_BYTES, Block, BlockKind, block_of, items_for_calls
from mpreg_lab.values.copies.reducers import CopyWarning
from mpreg_lab.values.items import arguments_in
from mpreg_lab.values.payload import Payload

COUNT = 40


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=2) as cluster:
        yield cluster


def arrive(log, number, sender):
    if os.getpid() != sender:
        with Path(log, f"{number}").open("a") as file:
            file.write("x")
    return [number]


class Ticket:
    """Arrives as a list, so that copies on the node do not count."""

    def __init__(self, log, number):
        self.given = str(log), number, os.getpid()

    def __reduce__(self):
        return arrive, self.given


def take(ticket):
    return ticket.pop()


async def take_async(ticket):
    return ticket.pop()


def take_at_second_attempt(ticket):
    number = ticket.pop()
    assert current_step().attempt == 2
    return number


WAYS = {
    "small batches": lambda cluster, items: cluster.map(take, items, chunksize=3),
    "limit": lambda cluster, items: cluster.options(limit=2).map(take, items),
    "cache": lambda cluster, items: cluster.options(limit=2, cache=True).map(take, items),
    "async": lambda cluster, items: cluster.map(take_async, items),
    "retry": lambda cluster, items: cluster.options(retries=1).map(take_at_second_attempt, items),
    "apply": lambda cluster, items: cluster.options(limit=2).apply(pd.Series(items), take),
}


@pytest.mark.parametrize("way", WAYS)
def test_each_item_is_unpickled_once(cluster, tmp_path, way):
    found = list(WAYS[way](cluster, [Ticket(tmp_path, number) for number in range(COUNT)]))

    assert found == list(range(COUNT))
    # The first item is a block of its own, which a node does not keep for a retry.
    assert {(tmp_path / str(number)).read_text() for number in range(1, COUNT)} == {"x"}


class Order:
    def __init__(self, tags):
        self.tags = tags
        self.restored = 0

    def __setstate__(self, state):
        vars(self).update(state, restored=state["restored"] + 1)


class Model(pydantic.BaseModel):
    tags: object


def tag(order):
    order.tags.append("seen")
    return len(order.tags)


def test_items_that_share_nothing_are_not_copied_in_a_batch(cluster):
    found = list(cluster.map(lambda order: order.restored, [Order([]) for _ in range(COUNT)], chunksize=COUNT))

    assert found[1:] == [1] * (COUNT - 1)


@pytest.mark.parametrize("kind", [Order, Model])
@pytest.mark.parametrize("sharing", [(), (3, 4), (12, 39), range(COUNT)])
def test_a_call_does_not_see_what_another_did_to_a_common_part(cluster, kind, sharing):
    common = []
    orders = [kind(tags=common if number in sharing else []) for number in range(COUNT)]

    assert list(cluster.map(tag, orders, chunksize=COUNT)) == [1] * COUNT


def test_an_item_that_is_read_again_is_as_it_was_sent():
    packed = Payload([(Order([]),), (Order([]),)]).snapshot()
    items = items_for_calls(Block(2, packed, BlockKind.OBJECTS))

    assert [tag(*arguments_in(items[1])[0]) for _ in range(3)] == [1, 1, 1]


class Marker:
    pass


STOP = Marker()


def is_stop(item):
    return item is STOP


def test_a_single_marker_among_the_items_of_a_batch_is_named(cluster):
    with pytest.warns(CopyWarning, match="STOP"):
        list(cluster.map(is_stop, [*range(COUNT - 1), STOP], chunksize=COUNT))


def test_a_node_keeps_only_the_latest_blocks_until_their_run_is_forgotten():
    loaded = LoadedBlocks()
    block = block_of([(1,), (2,)])
    first = [loaded.items("run", 2 * number, block) for number in range(KEPT_BLOCKS + 1)]

    assert loaded.items("run", 2, block) is first[1]
    assert loaded.items("run", 0, block) is not first[0]
    loaded.forget("run")
    assert loaded.items("run", 2, block) is not first[1]


def test_groups_that_cannot_be_joined_travel_in_blocks_of_the_usual_size():
    table = pd.DataFrame({"sold": range(1000)})
    groups = [table.iloc[start : start + 2] for start in range(0, 1000, 2)]

    blocks = parts_of_groups(groups, list(range(500)))

    assert sum(map(len, blocks)) == 500
    assert max(Payload(block).size_bytes for block in blocks) < BLOCK_BYTES / 2
