"""Work that carries a copy of a placed function runs where that function may run, through each entrance."""

import asyncio
import functools
import warnings
from concurrent.futures import ThreadPoolExecutor

import joblib
import pandas as pd
import pytest

from mpreg_lab import DaskCluster, LocalCluster, Step, Workflow, current_step, load_test, parallel_map
from mpreg_lab.cluster.connected import ConnectedCluster
from mpreg_lab.errors import RoutingError

NODES = {"desk": [], "lab": ["gpu"], "store": ["disk"]}
ITEMS = range(6)


def where(_item=None):
    return str(current_step().node)


def predict(item):
    return where(item)


def extract(item):
    return where(item)


def audit(item):
    return where(item)


def helper(item):
    return predict(item)


def both(item):
    return predict(item), extract(item)


def call(function, item=0):
    return function(item)


def made(number):
    return lambda item: number and where(item)


class Model:
    def predict(self, item):
        return where(item)

    def describe(self, item):
        return where(item)


def registered(cluster):
    cluster.register(predict, resources="gpu")
    cluster.register(extract, resources="disk")
    cluster.register(audit, nodes=["lab", "store"])
    cluster.register(helper)
    return cluster


@pytest.fixture
def cluster():
    with LocalCluster(NODES) as started, warnings.catch_warnings():
        warnings.simplefilter("error", RuntimeWarning)
        yield registered(started)


def test_each_entrance_keeps_the_resource(cluster):
    def with_joblib(function):
        return joblib.Parallel(3, backend="mpreg")(joblib.delayed(function)(item) for item in ITEMS)

    entrances = {
        "submit": lambda function: [each.result() for each in [cluster.submit(function, item) for item in ITEMS]],
        "as an argument": lambda function: [cluster.submit(call, function).result() for _ in ITEMS],
        "map": lambda function: list(cluster.map(function, ITEMS)),
        "as items": lambda function: list(cluster.map(call, [function] * 6)),
        "parallel_map": lambda function: parallel_map(function, ITEMS),
        "apply": lambda function: list(cluster.apply(pd.Series(ITEMS), function)),
        "joblib": with_joblib,
    }
    for name, entrance in entrances.items():
        for function in (predict, helper, functools.partial(predict), lambda item: helper(item) + ""):
            assert entrance(function) == ["lab"] * 6, (name, function)


def test_a_helper_that_is_called_by_name_keeps_the_resource(cluster):
    workflow = Workflow([Step(f"step{item}", "helper", (item,)) for item in ITEMS])

    assert [cluster.call("helper", item) for item in ITEMS] == ["lab"] * 6
    assert [asyncio.run(cluster.call_async("helper", item)) for item in ITEMS] == ["lab"] * 6
    assert set(cluster.run(workflow).results.values()) == {"lab"}
    assert set(asyncio.run(cluster.run_async(workflow)).results.values()) == {"lab"}


def places_of(cluster, function):
    """Return the nodes that a function may run on."""
    found = set()
    for node in NODES:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            assert cluster.options(node=node).submit(function, 1).result() == node
        found |= set() if caught else {node}
    return found


def test_only_the_registered_method_and_the_registered_function_of_a_factory_are_placed(cluster):
    model, other, first, second = Model(), Model(), made(1), made(2)
    cluster.register(model.predict, name="model", resources="gpu")
    cluster.register(first, name="first", resources="disk")

    assert places_of(cluster, model.predict) == places_of(cluster, lambda item: model.predict(item) + "") == {"lab"}
    assert places_of(cluster, lambda item: first(item) + "") == {"store"}
    for harmless in (model.describe, other.predict, lambda item: model.describe(item) + "", second):
        assert places_of(cluster, harmless) == {*NODES}


@pytest.mark.weekly
@pytest.mark.slow
def test_a_step_on_a_process_is_told_to_submit_the_name_of_a_placed_function():
    def submits(item):
        return cluster.submit(predict, item).result()

    def submits_name(item):
        return cluster.submit("predict", item).result()

    def submits_another(item):
        return cluster.submit(abs, item).result()

    with registered(LocalCluster(NODES, processes=True, slots=4)) as cluster:
        with pytest.warns(RuntimeWarning, match=r"predict\(\) needs the resource 'gpu'.* submit\('predict', "):
            cluster.submit(submits, 0).result()

        assert list(cluster.map(submits_name, range(3))) == ["lab"] * 3
        assert cluster.submit(submits_another, -1).result() == 1


def test_work_that_only_submits_a_placed_function_to_the_cluster_may_run_anywhere(cluster):
    def submits(item):
        found = [cluster.submit(predict, item).result(), *cluster.options(retries=1).map(predict, [item])]
        assert [*found, *[cluster.submit(predict, each).result() for each in ITEMS[:1]]] == ["lab"] * 3
        return where()

    def also_calls(item):
        return cluster.submit(predict, item) and predict(item)

    def calls_in_the_argument(item):
        return cluster.submit(predict(item) and where) and where()

    def maps_a_result(item):
        return cluster.submit(pd.Series, [item]).result().map(predict)[0]

    def submits_to_threads(item):
        with ThreadPoolExecutor(1) as pool:
            return cluster.submit(predict, item) and pool.submit(predict, item) and where()

    assert places_of(cluster, submits) == {*NODES}
    for function in (also_calls, calls_in_the_argument, maps_a_result, submits_to_threads):
        assert places_of(cluster, function) == {"lab"}, function


def test_the_search_ends_in_deep_data_and_finds_a_function_in_a_long_container(cluster):
    def nested(depth):
        return functools.reduce(lambda inner, _: [inner], range(depth), predict)

    def holding(value):
        return lambda item: value and where(item)

    for value in (nested(6), [*range(19), [predict]], [*range(9_999), predict]):
        assert places_of(cluster, holding(value)) == {"lab"}
    for value in (nested(7), [*range(20), [predict]], [*range(10_000), predict]):
        assert places_of(cluster, holding(value)) == {*NODES}


def test_the_name_decides_for_a_function_with_two_registrations(cluster):
    cluster.register(predict, name="on_disk", resources="disk")

    assert (cluster.call("on_disk", 1), cluster.call("predict", 1), cluster.call("helper", 1)) == (
        "store",
        "lab",
        "lab",
    )


def test_a_function_is_free_again_without_its_registration(cluster):
    cluster.unregister("predict")
    cluster.register(extract)

    assert places_of(cluster, lambda item: both(item)[0]) == {*NODES}


def test_work_that_no_node_can_run_still_runs_with_one_warning(cluster):
    with pytest.warns(RuntimeWarning, match=r"extract\(\) .*'disk'.* predict\(\) .*'gpu'") as caught:
        assert len(list(cluster.map(both, ITEMS, buffersize=1))) == 6
    assert len(caught) == 1

    cluster.add("large", ["gpu", "disk"])
    assert set(cluster.map(both, ITEMS)) == {("large", "large")}


def test_threads_and_a_stopped_node_get_a_warning(cluster):
    with pytest.warns(RuntimeWarning, match=r"predict\(\) .*'gpu'.* threads"):
        assert parallel_map(helper, [1], threads=True) == ["threads"]

    cluster.stop_node("lab")
    with pytest.warns(RuntimeWarning, match=r"predict\(\) .*'gpu'.* no such node"):
        assert cluster.submit(helper, 1).result() in ("desk", "store")


def test_a_step_that_waits_for_the_nodes_of_a_function_names_it_if_none_comes(cluster):
    cluster.register(audit, nodes=["lab"])
    cluster.stop_node("lab")

    with pytest.raises(RoutingError, match=r"'audit'.*'lab'"):
        cluster.options(wait_for=0.01).submit(lambda: audit(1)).result()


def test_a_load_test_keeps_the_resource_of_a_method(cluster):
    class Checked:
        def score(self):
            assert where() == "lab"

    checked = Checked()
    cluster.register(checked.score, resources="gpu")

    for work in (checked.score, lambda: checked.score()):
        load = load_test(cluster, work, callers=4, seconds=0.05, warm_up=0)

        assert load.frame()["errors"].tolist() == [0]


def test_a_connected_program_places_its_own_functions(cluster):
    with ConnectedCluster(cluster.url, name="guest") as guest:
        guest.register(predict, resources="disk")

        assert {guest.submit(helper, item).result() for item in ITEMS} == {"store"}


@pytest.mark.slow
@pytest.mark.dask
def test_dask_keeps_resources_and_nodes():
    with DaskCluster(NODES, processes=False) as cluster:
        registered(cluster).register(audit, nodes=["store"])

        assert set(cluster.map(lambda item: helper(item) + "", ITEMS)) == {"lab"}
        assert set(cluster.map(lambda item: audit(item) + "", ITEMS)) == {"store"}


def test_a_map_of_a_placed_function_shares_its_cached_results_with_calls_by_name(cluster):
    cached = cluster.options(cache=True)
    list(cached.map("predict", ITEMS))

    assert set(cached.map(predict, ITEMS)) == {"lab"}
    assert {step.status for step in cluster.runs[-1].record.steps.values()} == {"cached"}
