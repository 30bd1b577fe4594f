"""A workflow calls the user's function, also if each node has a function of that name."""

import pytest

from mpreg_lab import LocalCluster, parse_workflow
from mpreg_lab.node.functions import BUILTINS

TEXT = "one = {0}(1)\ninner = abs({0}(one))\nitems = [{0}(k) for k in range(2)]\nlate = [{0}(k) for k in range(one)]"


@pytest.mark.parametrize("builtin", BUILTINS)
def test_a_function_of_the_user_hides_the_one_of_the_nodes(builtin):
    name = builtin.__name__
    with LocalCluster(1) as cluster:
        own = cluster.run(parse_workflow(TEXT.format(name), {name: lambda k: k + 10}).workflow)
        other = cluster.run(parse_workflow(f"one = {name}(1)", {name: True}).workflow)

        assert [own[step] for step in ("one", "inner", "items", "late")] == [11, 21, [10, 11], [*range(10, 21)]]
        assert other["one"] == builtin(1)
