"""Amounts of resources in magics."""

import pytest

from mpreg_lab.errors import RoutingError
from tests.notebook.magics import test_magics
from tests.notebook.workflow.everyday_cells import define, execute

shell = test_magics.shell

# A call sees what its node has counted at that moment, so no test depends on which calls overlap.
SETUP = """
def held(*_):
    return [node.in_use for node in cluster.status().nodes]
"""


def test_each_form_of_line_holds_its_amount(shell):
    define(shell, f"%mpreg start a=gpu:1,zone:eu\n{SETUP}\nmost = {{'gpu': 0.75}}")

    for cell in (
        "one = held() @ most\nseen = [one]",
        "one = held() @ ('gpu:0.75', 'zone:eu') | retries(1)\nseen = [one]",
        "seen = [held(n) @ {'gpu': 3 / 4} for n in range(3)]",
        "seen = []\nfor n in range(3):\n    seen.append(held(n) @ {'gpu': 0.75})",
        "first = held()\none = held(first)[:1] @ {'gpu': 0.75}\nseen = [one]",
    ):
        execute(shell, cell)

        assert {tuple(each) for each in shell.user_ns["run"]["seen"]} == {(("gpu:0.75",),)}, cell


def test_a_placed_function_holds_its_amount_inside_a_helper(shell):
    define(shell, "%mpreg start a=gpu:1")
    define(shell, f"%%mpreg_functions -r gpu:0.75{SETUP}")
    define(shell, "def helper(n): return held(n)")

    execute(shell, "seen = [helper(n) for n in range(3)]")

    assert shell.user_ns["run"]["seen"] == [[("gpu:0.75",)]] * 3


def test_another_amount_keeps_the_cached_result(shell):
    define(shell, "%mpreg start a=gpu:1\ndef net(price): return price - 1")
    execute(shell, "x = net(3) @ 'gpu' | cache()")

    execute(shell, "x = net(3) @ {'gpu': 0.5} | cache()")

    assert shell.user_ns["run"].record.steps["x"].status == "cached"


def test_add_takes_amounts_and_slots(shell):
    define(shell, "%mpreg start a --slots 1\n%mpreg add b=vram:16 --slots 3")

    nodes = shell.user_ns["cluster"].nodes.values()

    assert [(node.resources, node.slots) for node in nodes] == [((), 1), (("vram:16",), 3)]


def test_without_a_cluster_the_error_has_the_command_that_starts_one(shell):
    with pytest.raises(RoutingError, match=r"%mpreg start node-1=gpu:0\.5"):
        execute(shell, "x = abs(-1) @ {'gpu': 0.5}")


def test_numbers_that_begin_with_zero_each_mean_their_own_node(shell):
    define(shell, "%mpreg start s0=shard:0 s2=shard:2 s1=shard:1\nfrom mpreg_lab import current_step")
    define(shell, "def where(*_): return current_step().node")
    define(shell, "%%mpreg_functions -r shard:1\ndef placed(*_): return current_step().node")

    execute(shell, "seen = [where(n) @ f'shard:{n % 3}' for n in range(9)]\nothers = [placed(n) for n in range(4)]")

    run = shell.user_ns["run"]
    assert (run["seen"], run["others"]) == (["s0", "s1", "s2"] * 3, ["s1"] * 4)
    shell.user_ns["cluster"].stop_node("s1")
    with pytest.raises(RoutingError, match=r"Nodes with 'shard:1': none\. Node 's1' had it, but is gone\. Add a node"):
        execute(shell, "one = where() @ 'shard:1'")


NESTED = """
DB = {"db": 1}
def query(n): return n + 1
def by_submit(n): return cluster.options(resources=DB).submit(query, n).result()
def by_call(n): return cluster.call("placed_query", n)
def by_map(n): return max(cluster.options(resources=DB).map(query, [n - 1, n]))
def by_place(n): return placed_query(n)
def by_helper(n): return cluster.submit(by_submit, n).result()
async def by_await(n): return await cluster.call_async("placed_query", n)
"""


@pytest.mark.parametrize("nodes", ["a=db:1", pytest.param("a=db:1 b=db:1 --processes", marks=pytest.mark.slow)])
def test_a_function_lends_its_amount_to_the_calls_that_it_waits_for(shell, nodes):
    define(shell, f"%mpreg start {nodes}")
    define(shell, "%%mpreg_functions -r db:1\ndef placed_query(n): return n + 1")
    define(shell, NESTED)
    names = shell.user_ns

    for name in ("by_submit", "by_call", "by_map", "by_place", "by_helper", "by_await"):
        futures = [names["cluster"].options(resources={"db": 1}).submit(names[name], n) for n in range(3)]

        assert [each.result(timeout=60) for each in futures] == [1, 2, 3], name
