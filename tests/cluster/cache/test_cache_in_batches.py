"""The promises of the cache hold for the brief calls of a loop, which reach their nodes in batches."""

import os
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import NodeLostError
from mpreg_lab.node.cache import cache
from mpreg_lab.node.cache.step_history import StepHistory
from mpreg_lab.workflow.record import StepStatus

ITEMS = 300


@pytest.fixture(
    scope="module", params=[pytest.param("threads", marks=pytest.mark.weekly), "processes", "processes with a store"]
)
def cluster(request, tmp_path_factory):
    store = tmp_path_factory.mktemp("store") if "store" in request.param else None
    with LocalCluster(2, processes="processes" in request.param, store=store) as cluster:
        yield cluster


def cached_map(cluster, function, items, **options):
    return list(cluster.options(cache=True, **options).map(function, items, chunksize=50))


def steps_of(cluster):
    return list(cluster.runs[-1].record.steps.values())


def test_only_new_items_are_computed_and_the_record_says_why(cluster):
    def draw(item):
        return item, random.random()

    first = cached_map(cluster, draw, range(ITEMS))
    again = cached_map(cluster, draw, range(ITEMS + 1))

    *old, new = steps_of(cluster)
    assert again[:ITEMS] == first
    assert [item for item, _ in again] == [*range(ITEMS + 1)]
    assert {step.status for step in old} == {StepStatus.CACHED}
    assert len({step.cache.key for step in old}) == ITEMS
    assert (new.status, new.cache.why) == (StepStatus.DONE, "new")


def test_a_batch_asks_the_entry_node_about_its_calls_together(cluster, monkeypatch):
    asked = []
    claim_many = StepHistory.claim_many
    monkeypatch.setattr(
        StepHistory, "claim_many", lambda self, claims: asked.append(claims) or claim_many(self, claims)
    )

    assert cached_map(cluster, lambda item: -item, range(ITEMS)) == [-item for item in range(ITEMS)]

    assert max(len(claims.keys) for claims in asked) > 10


def test_a_call_in_a_batch_has_the_key_of_a_single_call(cluster):
    def tagged(item):
        return item, random.random()

    items = [*range(100), *[f"text {i}" for i in range(100)], *[{"i": [i]} for i in range(100)]]

    in_batches = cached_map(cluster, tagged, items)

    assert [cluster.options(cache=True).submit(tagged, item).result() for item in items[::30]] == in_batches[::30]


def test_equal_items_are_separate_draws_in_the_same_order(cluster):
    def sample(_):
        return random.random()

    first = cached_map(cluster, sample, [0, 1] * (ITEMS // 2))

    assert len(set(first)) == ITEMS
    assert cached_map(cluster, sample, [0, 1] * (ITEMS // 2)) == first


def test_equal_loops_at_the_same_time_share_their_results(cluster):
    def noisy(item):
        return item + random.random()

    with ThreadPoolExecutor(2) as threads:
        loops = [threads.submit(cached_map, cluster, noisy, range(ITEMS)) for _ in range(2)]

    assert loops[0].result() == loops[1].result()


def test_a_call_finds_the_result_of_an_equal_run_that_ends_between_its_lookup_and_its_claim(monkeypatch):
    claim_now = cache.Cache.claim_now
    workflow = Workflow([Step("drawn", "draw", cache=True)])
    others = []

    def claim_late(*args):
        monkeypatch.setattr(cache.Cache, "claim_now", claim_now)
        others.append(threads.submit(cluster.run, workflow).result()["drawn"])
        return claim_now(*args)

    with LocalCluster(1, slots=2) as cluster, ThreadPoolExecutor(1) as threads:
        cluster.register(lambda: os.urandom(8), name="draw")
        monkeypatch.setattr(cache.Cache, "claim_now", claim_late)

        assert [cluster.run(workflow)["drawn"]] == others


def test_each_call_depends_on_its_own_file(cluster, tmp_path):
    def content(number):
        return Path(folder, f"{number}.txt").read_text()

    folder = str(tmp_path)
    for number in range(100):
        (tmp_path / f"{number}.txt").write_text("old")
    cached_map(cluster, content, range(100))
    (tmp_path / "70.txt").write_text("changed")

    assert cached_map(cluster, content, range(100)) == ["old"] * 70 + ["changed"] + ["old"] * 29

    steps = steps_of(cluster)
    assert Counter(step.status for step in steps) == {StepStatus.CACHED: 99, StepStatus.DONE: 1}
    assert "70.txt changed" in steps[70].cache.why


def test_each_call_names_the_variable_that_has_changed(cluster):
    def scaled(item):
        return item * factor

    factor = 2
    cached_map(cluster, scaled, range(ITEMS))
    factor = 3

    assert cached_map(cluster, scaled, range(ITEMS)) == [3 * item for item in range(ITEMS)]
    assert {step.cache.why for step in steps_of(cluster)} == {"`factor` changed"}


def test_results_that_exceed_one_message_are_all_found(cluster):
    def page(item):
        return random.randbytes(cache._MESSAGE_BYTES // 20)

    first = cached_map(cluster, page, range(100))

    assert cached_map(cluster, page, range(100)) == first


def test_calls_that_always_run_say_so_in_batches(cluster):
    list(cluster.options(always_run=True).map(abs, range(ITEMS), chunksize=50))

    assert {step.cache.why for step in steps_of(cluster)} == {"it always runs"}


def test_steps_of_one_batch_keep_their_own_options_and_inputs(cluster):
    cluster.register(lambda value: (value, random.random()), name="mixed")
    cluster.register(lambda value: value, name="source")

    def run(source):
        steps = [Step(f"s{i}", "mixed", (Ref("source") if i == 200 else i,), cache=i % 3 > 0) for i in range(ITEMS)]
        return cluster.run(Workflow([Step("source", "source", (source,)), *steps]))

    first = run(-1)
    again = run(-2)

    same = [i for i in range(ITEMS) if first[f"s{i}"] == again[f"s{i}"]]
    assert same == [i for i in range(ITEMS) if i % 3 > 0 and i != 200]
    assert again.record.steps["s200"].cache.why == "`source` changed"


def test_a_crash_costs_only_the_running_item(tmp_path):
    def fragile(item):
        if item == 130:
            os._exit(1)
        return random.random()

    with LocalCluster(2, processes=True, store=tmp_path) as cluster:
        options = cluster.options(cache=True)
        first = list(options.map(fragile, range(ITEMS), chunksize=50, return_exceptions=True))
        keys = [step.cache.key for step in steps_of(cluster) if step.status is StepStatus.DONE]
        again = list(options.map(fragile, range(130), chunksize=50))

    assert [item for item, result in enumerate(first) if isinstance(result, NodeLostError)] == [130]
    assert len(set(keys)) == ITEMS - 1
    assert again == first[:130]
