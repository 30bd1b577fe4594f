"""Errors name the nodes that are gone, and calls work as soon as their links are healed. In virtual time."""

from __future__ import annotations

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import RoutingError, RunError, UnknownFunctionError

from .simulation import Simulation
from .test_defects import TOKEN, large, simulate

NODES = {"desk": [], "gpu-1": ["gpu"], "gpu-2": ["gpu2"]}
NEEDING_THE_NODE = (
    Step("s", "forecast"),
    Step("s", "echo", (1,), resources={"gpu"}),
    Step("s", "echo", (1,), node="gpu-1"),
)
WAYS = {
    "kill": lambda cluster: cluster.kill("gpu-1"),
    "stop": lambda cluster: cluster.stop_node("gpu-1"),
    "partition": lambda cluster: cluster.faults.partition(["gpu-1"], ["desk", "gpu-2"]),
}


def launched(transport: str = "ws") -> LocalCluster:
    cluster = LocalCluster(NODES, transport=transport, token=TOKEN)
    cluster.register(large, name="forecast", resources=["gpu"])
    cluster.register(large, name="forecasts", resources=["gpu2"])
    cluster.register(lambda text: len(text), name="size")
    return cluster


def error_of(cluster: LocalCluster, step: Step) -> RoutingError:
    with pytest.raises(RoutingError) as caught:
        cluster.run(Workflow([step]))
    return caught.value


@pytest.mark.parametrize("way", WAYS)
def test_a_step_that_needs_a_node_which_is_gone_names_it_and_suggests_no_similar_name(way):
    def scenario(simulation: Simulation) -> None:
        with launched() as cluster:
            WAYS[way](cluster)
            simulation.sleep(15.0)

            errors = [error_of(cluster, step) for step in NEEDING_THE_NODE]

            for error in errors:
                assert "Node 'gpu-1'" in str(error)
                assert "where the cluster was started, use cluster.restart('gpu-1')" in str(error).lower()
                assert "Did you mean" not in str(error)
            assert isinstance(errors[0], UnknownFunctionError)
            assert errors[0].gone_nodes == ("gpu-1",)

    simulate(scenario)


def test_a_typo_and_a_removed_function_are_not_blamed_on_a_dead_node():
    def scenario(simulation: Simulation) -> None:
        with launched() as cluster:
            cluster.kill("gpu-1")
            simulation.sleep(15.0)
            cluster.unregister("size")

            assert str(error_of(cluster, Step("s", "ecko"))).endswith("Did you mean 'echo'?")
            assert "gpu-1" not in str(error_of(cluster, Step("s", "size", ("",))))
            assert "gpu-1" not in str(error_of(cluster, Step("s", "echo", (1,), resources={"disk"})))

            cluster.restart("gpu-1")
            cluster.unregister("forecast")
            assert "gpu-1" not in str(error_of(cluster, Step("s", "forecast")))

    simulate(scenario)


@pytest.mark.parametrize("transport", ["memory", "ws"])
@pytest.mark.parametrize("silent", [False, True])
@pytest.mark.parametrize("alone", ["gpu-1", "desk", "client"])
@pytest.mark.weekly
def test_calls_work_as_soon_as_heal_has_returned(alone, silent, transport):
    workflow = Workflow([Step("text", "forecast"), Step("size", "size", (Ref("text"),), node="gpu-2")])

    def scenario(simulation: Simulation) -> None:
        with launched(transport) as cluster:
            cluster.run(workflow)
            for other in sorted({*NODES, "client"} - {alone}):
                if alone != "desk" or other != "client":
                    cluster.faults.cut(alone, other, silent=silent)
            simulation.sleep(lasts_s)
            cut_s = simulation.now_s

            cluster.faults.heal()

            assert simulation.now_s - cut_s < 3, lasts_s
            assert cluster.run(workflow).results == {"size": len(large())}, lasts_s

    for seed, lasts_s in enumerate((0.0, 0.3, 1.0, 1.7, 2.4, 3.1, 4.0, 5.5, 9.0, 30.0)):  # noqa: B007
        simulate(scenario, seed)


def test_heal_does_not_wait_for_a_dead_node_or_behind_a_link_that_stays_cut():
    def scenario(simulation: Simulation) -> None:
        with launched() as cluster:
            cluster.faults.partition(["desk"], ["gpu-1"], ["gpu-2"])
            cluster.kill("gpu-1")
            simulation.sleep(15.0)
            cut_s = simulation.now_s

            cluster.faults.heal("gpu-1")

            assert simulation.now_s - cut_s < 1

    simulate(scenario)


@pytest.mark.parametrize("is_running", [False, True])
def test_a_step_with_retries_waits_for_its_node_as_long_as_its_backoffs_would_take(is_running):
    def scenario(simulation: Simulation) -> None:
        with launched() as cluster:
            if not is_running:  # So the node has never had the function.
                cluster.kill("gpu-1")
                simulation.sleep(15.0)
            cluster.register(lambda: simulation.sleep(1.0) or 7, name="slow")
            run = cluster.submit(Workflow([Step("s", "slow", resources="gpu", retries=4, backoff=1.0)]))
            if is_running:
                simulation.sleep(0.5)
                cluster.kill("gpu-1")
            simulation.sleep(12.0)

            cluster.restart("gpu-1")

            assert run.wait()["s"] == 7

    simulate(scenario)


def test_retries_do_not_wait_without_a_backoff_or_for_other_errors_and_the_error_names_wait_for():
    def scenario(simulation: Simulation) -> None:
        with launched() as cluster:
            cluster.kill("gpu-1")
            simulation.sleep(15.0)

            for options, waits_s in (({}, 0.0), ({"backoff": 1.0}, 3.0), ({"backoff": 1.0, "retry_on": KeyError}, 0.0)):
                began_s = simulation.now_s
                with pytest.raises((RoutingError, RunError), match=r"cluster\.restart\('gpu-1'\).*wait_for"):
                    cluster.run(Workflow([Step("s", "echo", (1,), resources="gpu", retries=2, **options)]))
                assert simulation.now_s - began_s == pytest.approx(waits_s, abs=0.1), options

    simulate(scenario)


@pytest.mark.parametrize(("options", "waits_s"), [({}, 31.0), ({"wait_for": 0.5}, 0.5)])
def test_retries_also_wait_for_a_stopped_node_and_wait_for_shortens_that(options, waits_s):
    def scenario(simulation: Simulation) -> None:
        with launched() as cluster:
            cluster.stop_node("gpu-1")
            began_s = simulation.now_s

            with pytest.raises((RoutingError, RunError), match="gpu-1"):
                cluster.run(Workflow([Step("s", "echo", (1,), resources="gpu", retries=5, backoff=1.0, **options)]))

            assert simulation.now_s - began_s == pytest.approx(waits_s, abs=0.1)

    simulate(scenario)
