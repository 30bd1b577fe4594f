"""The cache of results: eviction, age, and the choice of the node that stores a result."""

from __future__ import annotations

import asyncio
from collections import Counter
from types import SimpleNamespace
from typing import Any

from mpreg_lab.node.background import Background
from mpreg_lab.node.cache import cache
from mpreg_lab.values.payload import Packed, Payload

untyped: Any = cache
keeper = untyped.keeper


def packed(size: int) -> Packed:
    return (bytes(size), ())


def kept(*sizes: int, most: int = 100) -> Any:
    """A cache that contains results 0, 1, ... of these sizes, stored in that order."""
    results = untyped.KeptResults(most)
    for i, size in enumerate(sizes):
        results.put(str(i), packed(size), float(i))
    return results


def test_a_stored_result_is_found():
    results = kept(10, 20)

    assert results.get("1", 5.0, None) == packed(20)
    assert results.get("2", 5.0, None) is None
    assert results.size_bytes == 30


def test_the_least_recently_used_result_is_evicted_first():
    results = kept(25, 25, 25, 25)
    results.get("0", 5.0, None)
    results.put("4", packed(20), 6.0)

    assert [results.get(str(i), 7.0, None) is not None for i in range(5)] == [True, False, True, True, True]
    assert results.size_bytes == 95


def test_a_result_that_is_too_large_is_not_stored():
    results = kept(10, 26)

    assert len(results) == 1
    assert results.get("1", 5.0, None) is None


def test_a_newer_result_replaces_the_one_with_the_same_key():
    results = kept(10)
    results.put("0", packed(20), 1.0)

    assert (len(results), results.size_bytes) == (1, 20)


def test_the_size_includes_buffers():
    results = untyped.KeptResults(100)
    results.put("a", (b"123", (b"4567", b"89")), 0.0)

    assert results.size_bytes == 9


def test_a_result_that_is_too_old_is_not_found():
    results = kept(10)

    assert results.get("0", 5.0, 5.0) == packed(10)
    assert results.get("0", 5.1, 5.0) is None
    assert results.get("0", 5.1, None) == packed(10)


def test_nothing_is_left_after_clearing():
    results = kept(10, 10)
    results.clear()

    assert (len(results), results.size_bytes) == (0, 0)


def test_all_nodes_choose_the_same_node_for_a_key():
    nodes = [f"n{i}" for i in range(5)]

    assert all(keeper(str(i), nodes) == keeper(str(i), nodes[::-1]) for i in range(100))


def test_results_are_distributed_evenly_and_few_move_when_a_node_joins():
    nodes = [f"n{i}" for i in range(4)]
    before = [keeper(str(i), nodes) for i in range(1000)]
    after = [keeper(str(i), [*nodes, "new"]) for i in range(1000)]

    assert min(Counter(before).values()) > 150
    assert all(now in (then, "new") for then, now in zip(before, after, strict=True))


async def test_a_node_that_has_left_the_cluster_uses_only_its_own_cache():
    """A step may return after its node has left the cluster. This must not raise an exception on the event loop."""
    peers: Any = SimpleNamespace(own_members=())
    caching = cache.Cache("a", peers, Background())

    caching.keep("key", Payload(5).pack())
    await asyncio.sleep(0)

    assert await caching.find("key", None) == Payload(5).pack()
