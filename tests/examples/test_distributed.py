import pytest

from mpreg_lab import Client, LocalCluster
from mpreg_lab.examples import offer
from mpreg_lab.examples.distributed import FUNCTIONS, nodes, requirements, workflow


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [{}, pytest.param({"transport": "ws"}, marks=pytest.mark.weekly), {"processes": True}],
    ids=["memory", "ws", "processes"],
)
@pytest.mark.parametrize("entry", ["front", "lab-2"])
def test_steps_run_on_matching_nodes_whatever_the_entry_node(options: dict, entry: str):
    with LocalCluster(nodes(), **options) as cluster:
        offer(cluster, FUNCTIONS)
        with Client(cluster.nodes[entry].url) as client:
            run = client.run(workflow())
            found = {str(step.name): run[step.name] for step in run.workflow.steps}

    assert found["one_resource"] == found["two_resources"] == "museum"
    assert found["by_name"] == "library"
    assert found["both"] == "lab-2"
    assert {found[f"shared[{n}]"] for n in range(4)} <= {"lab-1", "lab-2"}
    assert found["anywhere"] in nodes()
    assert found == {name: step.node for name, step in run.record.steps.items()}


def test_requirements_are_resources_and_the_node():
    assert requirements(workflow().step("both")) == "gpu, node lab-2"
    assert requirements(workflow().step("anywhere")) == "nothing"
