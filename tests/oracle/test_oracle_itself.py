"""The oracle can tell right from wrong, and its programs contain all that its lists name."""

import sys
import types
from dataclasses import replace

import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from tests.oracle import bulk, pipelines, places, programs, reruns, ways
from tests.oracle.describe import describe
from tests.oracle.kernel import BrokenPromiseError, Outcome, difference
from tests.oracle.programs import Cell, Program, generate, with_imports
from tests.oracle.search import run_batch
from tests.oracle.values import FAMILIES

VALUES = [value for _, kinds in FAMILIES.values() for value in kinds]


def test_versions_of_a_value_differ_and_equal_ones_do_not(monkeypatch):
    for value in VALUES:
        module = types.ModuleType("values_1")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        source = f"{value.classes}\n{value.functions}".replace("<k>", "1")
        exec(with_imports(programs.named(source, 1)), vars(module))

        first, again, second = (describe(module.build_1(n)) for n in (1, 1, 2))

        assert first == again != second, value.name
        if value.alter:
            altered = module.build_1(1)
            module.alter_1(altered, 2)
            assert describe(altered) != first, value.name


def test_a_value_whose_state_is_hidden_is_not_described():
    with pytest.raises(TypeError, match="list_iterator"):
        describe(iter([1]))


@pytest.mark.weekly
@pytest.mark.slow
def test_seeds_reach_all_kinds():
    facts = {fact.split(": ", 1)[-1] for seed in range(3000) for fact in generate(seed).summary.split("; ")}
    kinds: list = [
        *(*places.ARGUMENTS, *places.RESULTS, *places.VARIABLES, *places.CALLABLES, *places.HELPERS),
        *(*ways.WAYS, *ways.CLUSTERS, *programs.EDITS, *programs.EXTRAS[1:], *VALUES),
    ]

    assert {kind.name for kind in kinds} | {*programs.HOMES, "cache", "restart", "without pyarrow"} <= facts
    assert {*bulk.ITEMS, *bulk.LOOPS, *bulk.OWNERS, *bulk.ROWS, *bulk.SHARING} <= facts


def test_seeds_reach_all_kinds_of_pipelines():
    facts = {fact.split(": ", 1)[-1] for seed in range(150) for fact in pipelines.generate(seed).summary.split("; ")}
    kinds: list = [*pipelines.READERS, *pipelines.LOCATIONS, *pipelines.LISTINGS, *ways.CLUSTERS]
    names = {*pipelines.OPTIONAL_FILES, *pipelines.WRITERS, *pipelines.EDITS, "restart"}

    assert {kind.name for kind in kinds} | names <= facts


def test_a_needless_run_and_a_wrong_prediction_are_noticed(tmp_path):
    def check(run, plan, version):
        reruns.check(run, plan, ({}, {}), lambda files: {"a": [version]}, str(tmp_path / "inputs"))

    first, second = (Workflow([Step("a", "abs", [x], cache=True)]) for x in (1, 2))
    with LocalCluster(1) as cluster:
        outdated, computed = cluster.outdated(first), cluster.run(first)
        current, cached = cluster.outdated(first), cluster.run(first)
        check(computed, outdated, 1)
        check(cached, current, 1)
        with pytest.raises(BrokenPromiseError, match="a is outdated, but it was cached"):
            check(cached, outdated, 1)
        with pytest.raises(BrokenPromiseError, match="inputs of a are unchanged"):
            check(cluster.run(second), outdated, 1)
        with pytest.raises(BrokenPromiseError, match="a is current, but it was done"):
            check(computed, current, 2)


def test_only_an_error_with_the_listed_words_replaces_a_result():
    def is_accepted(got, error_words=()):
        cell = {"error_words": error_words}
        return not difference(cell, Outcome(["1"], None, []), got)

    refused, warned = Outcome([], TypeError("x is a lock"), []), Outcome(["2"], None, ["reload lib"])

    assert is_accepted(Outcome(["1"], None, ["any warning"]))
    assert is_accepted(refused, error_words=["lock"])
    assert not is_accepted(refused)
    assert not is_accepted(refused, error_words=["lock", "y"])
    assert not is_accepted(warned)
    assert not is_accepted(warned, error_words=["reload"])
    assert not is_accepted(replace(refused, observed=["2"]), error_words=["lock"])
    assert not is_accepted(Outcome([], None, []))
    assert not is_accepted(Outcome(["1"], BrokenPromiseError("lock"), []), error_words=["lock"])


@pytest.mark.weekly
@pytest.mark.slow
def test_a_kernel_reports_each_kind_of_failure_and_continues():
    def program(seed, *sessions):
        cells = [[Cell(source, "observe(1)")] for source in sessions]
        return Program(seed, "", "LocalCluster(1)", has_pyarrow=False, files={}, sessions=cells)

    uncached = "expect_cached(cluster.run(Workflow([Step('step', 'abs', [1], cache=True)])))"
    findings = run_batch(
        [
            program(1, "observe(cluster.submit(float, 1).result())"),
            program(2, "import os; os._exit(7)"),
            program(3, "import pyarrow"),
            program(4, f"observe(1); {uncached}"),
            program(5, "observe(1)", "observe(True)"),
            program(6, "observe(cluster.submit(int, 1).result())"),
        ]
    )

    assert "+ = 1.0" in findings.differences[1]
    assert "the kernel ended with 7" in findings.differences[2]
    assert "ModuleNotFoundError" in findings.differences[3]
    assert "['step'] ran again" in findings.differences[4]
    assert "after the restart" in findings.differences[5]
    assert findings.differences[6] == ""
