"""In a node process, the only step that uses a large result receives the object itself."""

from __future__ import annotations

import functools
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import StepNotFinishedError, UnserialisableResultError
from mpreg_lab.view.summaries.reasons import reasons_line
from mpreg_lab.workflow.record import Usage

COUNT = 20_000


@dataclass
class Row:
    number: int


def made(kind: str) -> Any:
    if kind == "array":
        return np.arange(1_000_000)
    if kind == "objects":
        return [Row(i) for i in range(COUNT)]
    return [
        {"number": i, "tags": [i], "origin": (0, 0), "point": np.zeros(2) if i == 1 else None} for i in range(COUNT)
    ]


def make(kind: str) -> Any:
    value = made(kind)
    sys.address = id(value)
    return value


def spoil(value: Any, *, fail: bool = False) -> tuple[bool, bool]:
    """Return whether the value has the address of the one that was made last and whether it is intact, and modify it.

    A copy can have that address too, once the original is gone.
    """
    found = id(value) == sys.address, is_intact(value)
    if isinstance(value[1], dict):
        value[1]["point"][0] = 1
    value[0] = -1
    if fail and not hasattr(sys, "has_failed"):
        sys.has_failed = True
        raise ValueError("once")
    vars(sys).pop("has_failed", None)
    return found


def is_intact(value: Any) -> bool:
    return bool(value[0] != -1) and not (isinstance(value[1], dict) and value[1]["point"].any())


def remembered(kind: str, way: str) -> Any:
    """Return a value that the node keeps, as it does the variables of the notebook, or parts of it."""
    if not hasattr(sys, f"kept_{kind}"):
        setattr(sys, f"kept_{kind}", made(kind))
    kept = getattr(sys, f"kept_{kind}")
    value = kept if way == "itself" else kept[:]
    sys.address = id(value)
    return value


@functools.cache
def cached_rows() -> list[list[int]]:
    return [[0] for _ in range(COUNT)]


@functools.cache
def cached_array() -> np.ndarray:
    return np.zeros(1_000_000)


def new_rows() -> list[Any]:
    return [[0] for _ in range(COUNT)]


def with_one_shared_row() -> list[Any]:
    rows = new_rows()
    rows[7] = cached_rows()[0]
    return rows


SHARING = {
    "slices in a tuple": (lambda: (cached_rows()[:-5], cached_rows()[-5:]), lambda value: value[0][0]),
    "one item of many": (with_one_shared_row, lambda value: value[7]),
    "items of new dicts": (lambda: [{"row": row} for row in cached_rows()], lambda value: value[0]["row"]),
    "items of new tuples": (lambda: list(enumerate(cached_rows())), lambda value: value[0][1]),
    "items of new objects": (lambda: [Row(row) for row in cached_rows()], lambda value: value[0].number),
    "an object": (lambda: Row(cached_rows()), lambda value: value.number[0]),
    "an object of a library": (lambda: SimpleNamespace(rows=cached_rows()), lambda value: value.rows[0]),
    "a view in an object": (lambda: Row(cached_array()[1:]), lambda value: value.number),
    "a view among rows": (lambda: [*new_rows(), {"view": cached_array()[:2]}], lambda value: value[-1]["view"]),
    "cells of a table": (lambda: pd.DataFrame({"row": cached_rows() * 4}), lambda value: value["row"][0]),
    "a column over an array": (lambda: pd.Series(cached_array(), copy=False), lambda value: value.iloc),
}
"""How to make a result that shares a part with a cache, and how to reach that part."""


def sharing(way: str) -> Any:
    return SHARING[way][0]()


def count_in_shared_part(value: Any, way: str) -> int:
    part = SHARING[way][1](value)
    part[0] += 1
    return int(part[0])


def selected(value: list[Any]) -> list[Any]:
    value = [row for row in value if row]
    sys.address = id(value)
    return value


def with_folder() -> list[Any]:
    return [tempfile.TemporaryDirectory(), *made("records")]


def name_of_folder(value: list[Any]) -> str:
    return value[0].name


def with_generator() -> list[Any]:
    return [(x for x in ()), *made("records")]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, processes=True, slots=1) as cluster:
        for function in (make, spoil, remembered, selected, with_folder, name_of_folder, with_generator):
            cluster.register(function)
        cluster.register(sharing)
        cluster.register(count_in_shared_part)
        yield cluster


def chain(kind: str, keep: str, *, fail: bool = False, **options: Any) -> Workflow:
    return Workflow([Step("a", "make", (kind,)), Step("b", "spoil", (Ref("a"),), {"fail": fail}, **options)], keep=keep)


def test_the_next_step_gets_the_object_itself(cluster):
    for kind in ("records", "objects", "array"):
        assert cluster.run(chain(kind, "returned"))["b"] == (True, True), kind


def test_a_result_that_is_kept_stays_as_it_was_returned(cluster):
    for kind in ("records", "objects", "array"):
        run = cluster.run(chain(kind, "all"))

        assert run["b"] == (True, True) or (kind == "array" and run["b"][1]), kind  # It is copied.
        assert (is_intact(run["a"]), len(run["a"])) == (True, len(made(kind))), kind
        assert run.rerun(from_step="b")["b"][1], kind


@pytest.mark.parametrize("keep", ["all", "returned"])
def test_the_next_step_does_not_modify_a_variable_that_was_returned(cluster, keep):
    for source in (("records", "itself"), ("records", "slice"), ("array", "itself"), ("array", "slice")):
        workflow = Workflow([Step("a", "remembered", source), Step("b", "spoil", (Ref("a"),))], keep=keep)

        assert [cluster.run(workflow)["b"][1] for _ in range(2)] == [True, True], source


@pytest.mark.parametrize("keep", ["all", "returned"])
def test_the_next_step_does_not_modify_any_part_that_a_cache_has_too(cluster, keep):
    for way in SHARING:
        steps = [Step("a", "sharing", (way,)), Step("b", "count_in_shared_part", (Ref("a"), way))]

        assert [cluster.run(Workflow(steps, keep=keep))["b"] for _ in range(2)] == [1, 1], way


@pytest.mark.parametrize("keep", ["all", "returned"])
def test_parts_of_an_input_are_handed_on(cluster, keep):
    steps = [Step("a", "make", ("records",)), Step("b", "selected", (Ref("a"),)), Step("c", "spoil", (Ref("b"),))]

    assert cluster.run(Workflow(steps, keep=keep))["c"] == (True, True)


def test_each_of_several_steps_gets_its_own_value(cluster):
    steps = [Step("a", "make", ("records",)), *[Step(name, "spoil", (Ref("a"),)) for name in "bc"]]

    run = cluster.run(Workflow(steps, returns=["b", "c"], keep="returned"))

    assert (run["b"][1], run["c"][1]) == (True, True)


def test_a_retry_does_not_see_what_the_first_attempt_has_changed(cluster):
    run = cluster.run(chain("records", "returned", fail=True, retries=1))

    assert (run["b"][1], run.record.steps["b"].attempts) == (True, 2)


def test_a_rerun_computes_an_input_again_that_a_failed_step_may_have_changed(cluster):
    run = cluster.run(chain("records", "returned", fail=True), check=False)

    with pytest.raises(StepNotFinishedError, match='keep="returned"'):
        run["a"]
    assert run.rerun(from_failed=True)["b"] == (True, True)


def test_a_result_keeps_its_temporary_folder(cluster):
    run = cluster.run(Workflow([Step("a", "with_folder"), Step("b", "name_of_folder", (Ref("a"),))]))

    assert Path(run["b"]).is_dir()


def test_a_result_that_cannot_be_pickled_fails_its_step_whatever_is_kept(cluster):
    for keep in ("all", "returned"):
        workflow = Workflow([Step("a", "with_generator"), Step("b", "name_of_folder", (Ref("a"),))], keep=keep)
        with pytest.raises(UnserialisableResultError, match=r"its result\[0\] is a generator"):
            cluster.run(workflow)


def test_the_header_names_the_option_if_keeping_results_was_costly(cluster):
    kept, discarded = (cluster.run(chain("records", keep)).record for keep in ("all", "returned"))
    assert (kept.steps["a"].usage.kept_s > 0, discarded.steps["a"].usage.kept_s) == (True, 0)

    for kept_s, steps_s, is_named in ((2.5, 10.0, False), (3.5, 20.0, False), (3.5, 10.0, True)):
        kept.table.started_s[:], kept.table.ended_s[:] = [0.0, 5.0], [5.0, steps_s]
        kept.table.usage.update({0: Usage(kept_s=kept_s), 1: Usage()})
        assert ("--keep returned" in reasons_line(kept)) == is_named
