"""Which fast tests get the mark `other_way`. `make check` leaves them to `make check-slow`.

`make check` tests each claim on threads, and shares a few clusters of processes for what is special about those. The
other ways are websockets, Dask, and processes that start for one test: each costs as much as fifty tests on threads.
The tests of costly.txt get the mark too, which keeps `make check` near five minutes.
"""

from __future__ import annotations

import inspect
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path

import pytest

__all__ = ["COSTLY", "mark_other_ways"]

_ABOUT_PROCESSES = (
    "tests/cluster/sending/",
    "tests/cluster/copies/test_copies.py",
    "tests/cluster/processes/test_like_the_notebook.py",
    "tests/promises/",
)
"""Here, the variants on processes are the subject, so they stay in `make check`."""

_START_PROGRAMS = (
    "tests/cluster/cache/test_file_inputs.py::test_a_process_without_cached_steps",
    "tests/cluster/loops/test_loop_places.py",
    "tests/cluster/memory/test_large_values.py::test_a_step_fails_if_its_node_has_no_memory_for_an_input",
    "tests/cluster/processes/test_standalone.py",
    "tests/cluster/processes/test_start.py",
    "tests/engine/test_separate_steps.py",
    "tests/examples/",
    "tests/oracle/test_programs.py",
    "tests/scripts/",
    "tests/simulation/test_simulation.py",
    "tests/stored/test_hits.py::test_cached",
    "tests/stored/test_hits.py::test_the_cached",
    "tests/stored/test_several_programs.py",
    "tests/system/test_forks.py",
    "tests/test_cli",
    "tests/test_javascript_client.py",
    "tests/test_job",
    "tests/test_patches.py",
)
"""The ids of tests that start a Python or a cluster of their own begin like this."""

_LINES = Path(__file__).with_name("costly.txt").read_text(encoding="utf-8").splitlines()
COSTLY = frozenset(line for line in _LINES if not line.startswith("#"))
"""The ids of tests, without their parameters."""
_MANY_VARIANTS = 4


def mark_other_ways(items: Iterable[pytest.Item]) -> None:
    """Mark the tests that need another way, and the variants in other ways of those that also run on threads."""
    variants = defaultdict(list)
    for item in items:
        if item.get_closest_marker("slow"):
            continue
        if _needs_another_way(item):
            item.add_marker("other_way")
        else:
            variants[item.nodeid.partition("[")[0]].append(item)
    for name, all_of_a_test in variants.items():
        staying = [item for item in all_of_a_test if not _is_variant_in_another_way(item)] or all_of_a_test
        if name in COSTLY:
            staying = staying[:1] if len(staying) >= _MANY_VARIANTS else []
        for item in set(all_of_a_test).difference(staying):
            item.add_marker("other_way")


def _needs_another_way(item: pytest.Item) -> bool:
    if item.get_closest_marker("dask") or item.nodeid.startswith(_START_PROGRAMS):
        return True
    return isinstance(item, pytest.Function) and _starts_processes(item.function)


@cache
def _starts_processes(test: Callable[..., object]) -> bool:
    """Return whether the body of a test has `processes=True`. Its source is only read if it has that keyword."""
    keywords = (constant for constant in inspect.unwrap(test).__code__.co_consts if type(constant) is tuple)
    return any("processes" in names for names in keywords) and "processes=True" in inspect.getsource(test)


def _is_variant_in_another_way(item: pytest.Item) -> bool:
    if not hasattr(item, "callspec"):
        return False
    words = item.callspec.id.split("-")
    if "ws" in words or "dask" in words:
        return True
    on_processes = "processes" in words or item.callspec.params.get("processes") is True
    return on_processes and not item.nodeid.startswith(_ABOUT_PROCESSES)
