"""On processes too, an error names the node that is cut off, and calls work when `heal` has returned."""

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import UnknownFunctionError
from tests.support.waiting import until

SIZE = 100_000
"""So large that the second node fetches the result from the first."""


def test_a_node_that_is_cut_off_is_named_and_works_after_heal():
    workflow = Workflow([Step("text", "write"), Step("size", "measure", (Ref("text"),), node="near")])
    with LocalCluster({"near": [], "far": ["pen"]}, processes=True) as cluster:
        cluster.register(lambda: "x" * SIZE, name="write", resources=["pen"])
        cluster.register(lambda text: text.count("x"), name="measure")
        cluster.run(workflow)
        cluster.faults.partition(["near"], ["far"])

        def is_named() -> bool:
            try:
                error = cluster.run(workflow, check=False).exception
            except UnknownFunctionError as refused:
                error = refused
            return isinstance(error, UnknownFunctionError) and "Node 'far' had it" in str(error)

        until(is_named)
        cluster.faults.heal()

        assert cluster.run(workflow).results == {"size": SIZE}
