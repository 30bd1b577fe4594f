import msgspec
import pytest

from mpreg_lab import LocalCluster, RunFailedError, StepStatus, Workflow
from mpreg_lab.examples import concurrency, offer
from mpreg_lab.examples.concurrency import FUNCTIONS, nodes, stress, workflow


@pytest.mark.slow
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.weekly)])
async def test_no_call_is_lost_and_no_answer_goes_to_another(processes: bool):
    with LocalCluster(nodes(), processes=processes) as cluster:
        offer(cluster, FUNCTIONS)

        right, took_s = await stress(cluster.url, clients=12, calls=25)

    assert right == [True] * 300
    assert took_s > 0


async def test_a_wrong_result_is_detected():
    with LocalCluster(nodes()) as cluster:
        cluster.register(lambda client, call: (client, call + call % 2, "?"), name="tag")

        right, _ = await stress(cluster.url, clients=3, calls=10)

    assert right == [True, False] * 15


def test_all_steps_wait_for_each_other_at_the_same_time():
    with LocalCluster(nodes()) as cluster:
        offer(cluster, FUNCTIONS)
        run = cluster.run(workflow(500))

    assert sorted(run.results.values()) == list(range(1, 501))
    assert {step.node for step in run.record.steps.values()} == {"three"}
    assert dict(concurrency._rooms) == {}


def test_steps_that_wait_for_a_missing_one_time_out():
    steps = [msgspec.structs.replace(step, timeout_s=0.2) for step in workflow(20).steps]
    with LocalCluster(nodes()) as cluster:
        offer(cluster, FUNCTIONS)
        run = cluster.run(Workflow(steps[:-1]), check=False)

    assert run.record.count(StepStatus.FAILED) == 19
    assert isinstance(run.exception, RunFailedError)
    assert {type(error).__name__ for error in run.errors.values()} == {"StepTimeoutError"}
