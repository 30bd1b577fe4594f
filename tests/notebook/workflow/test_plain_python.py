"""A workflow cell uses functions of the notebook without a decorator, and results of earlier runs without a copy."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab import Run, running_clusters

SETUP = """
%load_ext mpreg_lab
from functools import partial
from mpreg_lab import Client, DaskCluster, LocalCluster

def double(x):
    return 2 * x

add_one = partial(sum, start=1)
largest = max
cluster = LocalCluster(2, name="main")
"""


@pytest.fixture(scope="module")
def shell() -> Iterator[InteractiveShell]:
    shell = InteractiveShell()
    shell.run_cell(SETUP).raise_error()
    yield shell
    shell.run_cell("%unload_ext mpreg_lab")
    for cluster in running_clusters():
        cluster.stop()
    assert shell.history_manager is not None
    shell.history_manager.end_session()
    InteractiveShell.clear_instance()


def run(shell: InteractiveShell, cell: str, cluster: str = "cluster") -> Run:
    shell.run_cell(f"%%mpreg_workflow -o run --cluster {cluster}\n{cell}").raise_error()
    found: Run = shell.user_ns["run"]
    return found


def test_functions_of_the_notebook_need_no_registration(shell: InteractiveShell):
    found = run(shell, "a = double(4)\nb = add_one([a, 2])\nc = largest(a, b)\nd = [double(n) for n in (1, 2)]")

    assert found.results == {"c": 11, "d": [2, 4]}


def test_a_changed_function_is_used_by_the_next_cell(shell: InteractiveShell):
    shell.run_cell("def triple(x): return 3 * x").raise_error()
    assert run(shell, "a = triple(1)").results == {"a": 3}

    shell.run_cell("def triple(x): return 30 * x").raise_error()

    assert run(shell, "a = triple(1)").results == {"a": 30}


def test_a_function_of_the_cluster_has_priority(shell: InteractiveShell):
    shell.run_cell("cluster.register(lambda x: 'cluster', name='where')\ndef where(x): return 'notebook'").raise_error()

    assert run(shell, "a = where(1)").results == {"a": "cluster"}


def test_a_result_of_an_earlier_run_is_a_reference(shell: InteractiveShell):
    shell.user_ns["first"] = run(shell, "rows = echo([1, 2, 3])\nparts = [echo(n) for n in (4, 5)]\nrows, parts")

    second = run(shell, 'a = echo(first["rows"])\nb = largest(first["parts"])\nc = echo(len(first["rows"]))')

    assert second.results == {"a": [1, 2, 3], "b": 5, "c": 3}
    reused = [str(name) for name, step in second.record.steps.items() if step.status == "reused"]
    assert reused == ["rows", "parts[0]", "parts[1]"]


def test_expressions_use_results_of_an_earlier_run(shell: InteractiveShell):
    shell.user_ns["first"] = run(shell, "rows = echo([1, 2, 3])\nlimit = echo(2)")
    shell.user_ns["settings"] = {"x": 1}

    second = run(
        shell,
        """
a = first["rows"].count(1)
b = [n for n in a.to_bytes() if n < first["limit"]]
c = a + (settings["y"] if "y" in settings else 0)
a, b, c""",
    )

    assert second.results == {"a": 1, "b": [1], "c": 1}
    assert {str(name) for name, step in second.record.steps.items() if step.status == "reused"} == {"rows", "limit"}


@pytest.mark.parametrize("further", ["", "\nd = [echo(n) for n in rows]\nrows, d"])
@pytest.mark.parametrize("results", ["first", "first.results"])
def test_a_result_that_was_modified_is_used_as_it_is(shell: InteractiveShell, results: str, further: str):
    shell.user_ns["first"] = run(shell, "rows = echo([1, 2, 3])" + further)
    shell.run_cell(f'{results}["rows"].append(4)').raise_error()

    assert run(shell, 'a = largest(first["rows"])').results == {"a": 4}


def test_a_list_of_results_that_was_modified_is_used_as_it_is(shell: InteractiveShell):
    shell.user_ns["first"] = run(shell, "parts = [echo(n) for n in (4, 5)]")
    shell.run_cell('first["parts"][0] = 6').raise_error()

    assert run(shell, 'a = largest(first["parts"])').results == {"a": 6}
    assert shell.user_ns["first"].results == {"parts": [6, 5]}


@pytest.mark.parametrize("other", ["LocalCluster(1)", "DaskCluster(1)", "Client(cluster.url)"])
def test_on_another_cluster_the_value_is_sent(shell: InteractiveShell, other: str):
    shell.run_cell(f"other = {other}").raise_error()
    shell.user_ns["first"] = run(shell, "rows = echo([1, 2, 3])")

    second: Any = run(shell, 'a = echo(first["rows"])', "other")

    assert second.results == {"a": [1, 2, 3]}
    assert len(second.record.steps) == 1
    shell.run_cell("other.close() if isinstance(other, Client) else other.stop()").raise_error()
