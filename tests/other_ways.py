"""Which variants of a test get the mark `other_way`. `make check` leaves them to `make check-slow`.

A claim that is tested on several kinds of cluster runs in `make check` on threads, and on processes that its module
shares. Websockets, Dask and processes that start for a single test are its other ways. Of the tests that need Dask,
only the basic ones run in `make check`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

import pytest

__all__ = ["mark_other_ways"]

_ABOUT_PROCESSES = tuple(
    f"tests/cluster/{name}"
    for name in ("sending/", "test_copies.py", "test_like_the_notebook.py", "test_tracebacks.py")
)
"""Here, the variant on processes is the subject, so `make check` runs it even if it starts its own."""
_BASICS_OF_DASK = "tests/cluster/dask_pool/test_dask.py"


def mark_other_ways(items: Iterable[pytest.Item]) -> None:
    """Mark the variants of each test that run in another way, unless the test has no others."""
    variants = defaultdict(list)
    for item in items:
        if item.get_closest_marker("slow"):
            continue
        if item.get_closest_marker("dask") and not item.nodeid.startswith(_BASICS_OF_DASK):
            item.add_marker("other_way")
        elif hasattr(item, "callspec"):
            variants[item.nodeid.partition("[")[0]].append(item)
    for all_of_a_test in variants.values():
        others = [item for item in all_of_a_test if _runs_in_another_way(item)]
        if len(others) < len(all_of_a_test):
            for item in others:
                item.add_marker("other_way")


def _runs_in_another_way(item: pytest.Item) -> bool:
    for name, value in item.callspec.params.items():
        way = _way_of(name, value)
        if way in ("ws", "dask"):
            return True
        is_shared = item.callspec._arg2scope[name].value != "function"
        if way == "processes" and not is_shared and not item.nodeid.startswith(_ABOUT_PROCESSES):
            return True
    return False


def _way_of(name: str, value: object) -> str | None:
    """Return the way that a parameter selects: by its name, as `processes=True`, or as options of `LocalCluster`."""
    if type(value) is str:
        return value
    options = value if type(value) is dict else {name: value}
    if options.get("processes") is True:
        return "processes"
    return options.get("transport")
