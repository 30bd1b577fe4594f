"""The record of a run on processes sees a slow link. Virtual time has the exact parts: tests/simulation."""

import pytest

from mpreg_lab import LocalCluster, Run, Step, Workflow

LINK_S = 0.1


def test_the_delay_of_a_link_is_transit_for_steps_and_for_batches():
    with LocalCluster({"far": []}, processes=True) as cluster:
        cluster.register(lambda n: n, name="same")
        cluster.faults.slow("far", LINK_S)

        run = cluster.run(Workflow([Step(f"s{n}", "same", (n,)) for n in range(100)]))

    # A busy machine can only add to the injected delay.
    for step in Run.from_json(run.to_json()).record.steps.values():
        assert step.travel_s >= 1.9 * LINK_S, step
        assert step.latency_s == pytest.approx(step.known_s - step.ready_s, abs=1e-4), step
