"""Large values on Dask: where they are kept, and which of them move."""

from __future__ import annotations

import asyncio
import operator
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import dask.array as da
import dask.bag
import dask.config
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from dask.base import compute
from dask.delayed import delayed

from mpreg_lab import DaskCluster, Ref, Step, Workflow, current_step, parse_workflow
from mpreg_lab.client.runs.variables import RunVariables
from mpreg_lab.cluster.dask_pool import pool, session
from mpreg_lab.cluster.dask_pool.connection import internals
from mpreg_lab.engine import memory
from mpreg_lab.errors import ClusterError, NodeLostError, ReferenceValueError
from mpreg_lab.view.reports.results_tab import ResultsQuery
from tests.cluster.dask_clusters import LARGE, crash, dask_cluster, stored, tasks
from tests.cluster.ledger import PATIENCE_S, Ledger, first_hangs
from tests.support.waiting import until

pytestmark = pytest.mark.dask

HUGE = 20_000_000


@pytest.fixture(scope="module", name="dask")
def two_workers() -> Iterator[Any]:
    # These would drop and move copies at any time.
    at_rest = {"distributed.scheduler.work-stealing": False, "distributed.scheduler.active-memory-manager.start": False}
    with ExitStack() as stack:
        with dask.config.set(at_rest):
            workers = stack.enter_context(dask_cluster(2))
        yield workers


@pytest.fixture
def cluster(dask: Any) -> Iterator[DaskCluster]:
    with DaskCluster(dask) as cluster:
        cluster.register(lambda: np.ones(HUGE, np.uint8), name="load")
        cluster.register(change)
        yield cluster
    until(lambda: not tasks(dask) and not any(len(each.data) for each in dask.workers.values()))


def change(table):
    table[0] += 1
    return int(table[0]), int(table[-1])


def on_disk(dask: Any) -> list[Any]:
    return [
        key
        for each in dask.workers.values()
        for key, value in dict(each.data.fast.d).items()
        if value and value.is_on_disk
    ]


def results_on(dask: Any, name: str) -> list[Any]:
    return [key for key in list(dask.workers[int(name)].data) if key[0].startswith("result")]


def written_bytes(dask: Any) -> int:
    sizes = []
    for worker in dask.workers.values():
        with suppress(FileNotFoundError):  # It is being removed.
            sizes += [file.stat().st_size for file in Path(worker.local_directory).glob("mpreg-*/*")]
    return sum(sizes)


def sent_bytes(dask: Any) -> int:
    """Return what has moved between workers as whole values."""
    return sum(entry["total"] for each in dask.workers.values() for entry in [*each.transfer_incoming_log])


def test_results_stay_on_the_workers_until_their_run_is_dropped(dask):
    with DaskCluster(dask) as cluster:
        cluster.register(np.ones, name="ones")
        cluster.register(np.sum, name="total")
        run = cluster.run(Workflow([Step("a", "ones", (LARGE,)), Step("b", "total", (Ref("a"),))]))
        assert run["b"] == LARGE
        assert [key[0].split("-")[0] for key in stored(dask) if len(key) == 4] == ["result"]
        assert run["a"].shape == (LARGE,)

        future = cluster.submit(np.ones, LARGE)
        assert cluster.submit(np.sum, future).result() == LARGE
        del future
        until(lambda: len(stored(dask)) == 1)


def test_a_shared_argument_moves_once_to_each_worker(dask):
    table = np.arange(LARGE)
    before = sent_bytes(dask)
    with DaskCluster(dask) as cluster:
        assert list(cluster.map(np.take, [table] * 40, range(40))) == [*range(40)]
        until(lambda: len(tasks(dask)) == 1)  # The table stays for later runs.
        cluster.release_results()
        until(lambda: not tasks(dask))
    sent = [event for event in dask.scheduler.get_events("all") if event[1].get("action") == "scatter"]
    assert len([event for event in sent if event[1]["client"] == sent[-1][1]["client"]]) == 1
    assert sent_bytes(dask) - before < 1.1 * table.nbytes


def test_an_array_of_separate_calls_is_stored_once_for_each_content(dask):
    table = np.zeros(LARGE)
    with DaskCluster(dask) as cluster:
        futures = []
        for _ in range(2):
            table += 1
            futures += [cluster.submit(lambda rows, i, other: rows[i] + len(other), table, i, []) for i in range(6)]
        assert [future.result() for future in futures] == [1] * 6 + [2] * 6
        client = cluster._launcher.connection.client.id
    assert len([event for _, event in dask.scheduler.get_events(client) if event["action"] == "scatter"]) == 2


# --- inputs without copies ---


def test_steps_map_a_large_input_from_disk_and_may_still_modify_it(dask, cluster):
    steps = [Step(name, "change", (Ref("table"),), node="0") for name in "ab"]
    cluster.register(lambda table, *_: change(table), name="later")
    later = [Step(name, "later", tuple(map(Ref, ("table", "a", "b"))), node="1") for name in "cd"]
    run = cluster.run(Workflow([Step("table", "load", node="0"), *steps, *later]))

    assert [run[name] for name in "abcd"] == [(2, 1)] * 4
    assert len(on_disk(dask)) == 2
    until(lambda: all(node.spilled_bytes >= HUGE for node in cluster.status().nodes))
    assert (run["table"] == 1).all()
    del run
    cluster.stop()
    until(lambda: not written_bytes(dask))


def test_a_result_within_a_chain_is_written_once_and_stays_as_it_was(dask, cluster):
    run = cluster.run(Workflow([Step("table", "load"), Step("changed", "change", (Ref("table"),))]))

    assert run["changed"] == (2, 1)
    [key] = on_disk(dask)
    assert dask.scheduler.tasks[key].nbytes >= HUGE
    assert (run["table"] == 1).all()
    assert run.rerun(from_step="changed")["changed"] == (2, 1)


def test_dask_can_spill_a_result_that_is_in_a_file(dask, cluster):
    run = cluster.run(Workflow([Step("table", "load", node="0"), Step("changed", "change", (Ref("table"),))]))
    holder = dask.workers[0]
    [key] = on_disk(dask)

    async def spill():
        holder.data.fast.evict(key)
        return key in holder.data.slow

    assert dask.sync(spill)
    until(lambda: not written_bytes(dask))
    assert (run["table"] == 1).all()
    assert run.rerun(from_step="changed")["changed"] == (2, 1)
    cluster.stop()
    until(lambda: not written_bytes(dask))


def test_a_worker_whose_folder_was_deleted_still_runs_steps():
    with dask_cluster(1) as one:
        shutil.rmtree(one.workers[0].local_directory)
        with DaskCluster(one) as cluster:
            assert cluster.submit(change, cluster.submit(np.ones, HUGE, np.uint8)).result() == (2, 1)


@pytest.mark.parametrize("setting", [{"memory_limit": 0}, {"max_spill": "1GB"}])
def test_workers_whose_disk_is_restricted_use_shared_memory(setting):
    config = dask.config.set({"distributed.worker.memory.max-spill": setting.get("max_spill", False)})
    with config, dask_cluster(1, memory_limit=setting.get("memory_limit", "auto")) as one, DaskCluster(one) as cluster:
        cluster.register(lambda: np.ones(HUGE, np.uint8), name="load")
        cluster.register(change)
        run = cluster.run(Workflow([Step("table", "load"), *[Step(name, "change", (Ref("table"),)) for name in "abc"]]))
        [table] = [one.workers[0].data[key] for key in results_on(one, "0")]

        assert [run[name] for name in "abc"] == [(2, 1)] * 3
        assert bool(table.content[0]) is (sys.platform == "linux")
        assert sys.getsizeof(table) >= HUGE
        assert (run["table"] == 1).all()
        assert not written_bytes(one)


def test_the_copy_of_a_large_argument_leaves_the_memory_of_the_notebook(cluster, monkeypatch, tmp_path):
    monkeypatch.setattr(memory, "IDLE_BYTES", 0)
    ledger, table = Ledger(tmp_path / "ledger"), np.ones(HUGE, np.uint8)
    hang = first_hangs(ledger)
    results = cluster.map(lambda table: (hang(), change(table))[1], [table] * 3)
    table[:] = 7
    until(lambda: ledger.starts)
    use = cluster._launcher.entries[0].node.memory.use_per_node()
    ledger.gate.touch()

    assert (use.results_bytes, use.spilled_bytes) == (0, HUGE)
    assert list(results) == [(2, 1)] * 3


# --- items of lists ---


@pytest.mark.parametrize("length", [LARGE, HUGE // 32])
def test_a_fan_out_only_moves_the_items_that_a_worker_uses(dask, cluster, length, monkeypatch):
    monkeypatch.setattr(session, "_RECENT_S", 3600)
    cluster.register(lambda: [np.full(length, i) for i in range(6)], name="split")
    steps = [Step(f"s{i}", "change", (Ref("parts")[i],), node=str(i % 2)) for i in (*range(6), -1)]
    cluster.register(operator.is_, name="same")
    pair = Step("pair", "same", (Ref("parts")[1], Ref("parts")[1]), node="1")
    before = sent_bytes(dask)
    run = cluster.run(Workflow([Step("parts", "split", node="0"), *steps, pair]))

    assert [run[f"s{i}"] for i in (*range(6), -1)] == [(i + 1, i) for i in (*range(6), 5)]
    assert run["pair"] is True
    assert sent_bytes(dask) == before
    assert not results_on(dask, "1")
    assert [part[0] for part in run["parts"]] == [*range(6)]
    cluster.stop()
    until(lambda: not written_bytes(dask))


def test_a_cell_with_a_fan_out_over_a_large_list(dask, cluster):
    cluster.register(lambda: [np.full(LARGE, i) for i in range(8)], name="split")
    before = sent_bytes(dask)
    run = cluster.run(parse_workflow("parts = split()\nends = [change(part) for part in parts]", {}).workflow)

    assert run["ends"] == [(i + 1, i) for i in range(8)]
    assert sent_bytes(dask) == before


def test_a_missing_item_only_fails_its_step(cluster):
    cluster.register(lambda: [np.full(LARGE, i) for i in range(4)], name="split")
    steps = [Step(f"s{i}", "change", (Ref("parts")[i],), node="1") for i in range(5)]
    run = cluster.run(Workflow([Step("parts", "split", node="0"), *steps]), check=False)

    assert [run[f"s{i}"] for i in range(4)] == [(i + 1, i) for i in range(4)]
    assert type(run.errors["s4"]) is ReferenceValueError
    assert "a list of length 4" in str(run.errors["s4"])


def test_an_item_that_raises_fails_its_step_with_that_exception(cluster):
    class Samples:
        def __init__(self):
            self.rows = np.ones((4, LARGE))

        def __getitem__(self, position):
            if position == 3:
                raise ValueError("a corrupt sample")
            return self.rows[position]

    cluster.register(lambda: Samples(), name="samples")
    steps = [Step(f"s{i}", "change", (Ref("all")[i],), node="1") for i in range(4)]
    run = cluster.run(Workflow([Step("all", "samples", node="0"), *steps]), check=False)

    assert [run[f"s{i}"] for i in range(3)] == [(2, 1)] * 3
    assert repr(run.errors["s3"]) == "ValueError('a corrupt sample')"


def test_steps_stop_asking_a_silent_worker_when_another_one_has_their_list(dask, cluster, monkeypatch):
    silent, other, asked, is_over = dask.workers[0], dask.workers[1], [], asyncio.Event()

    async def never_answer(wanted, **_):
        asked.append(wanted[0][0])
        await is_over.wait()

    monkeypatch.setattr(internals, "_LOOK_S", 0.01)
    monkeypatch.setitem(silent.handlers, internals.ITEMS, never_answer)
    cluster.register(lambda: [np.full(LARGE, i) for i in range(4)], name="split")
    steps = [Step(f"s{i}", "change", (Ref("parts")[i],), node="1") for i in range(4)]
    run = cluster.submit(Workflow([Step("parts", "split", node="0"), *steps]))
    until(lambda: asked)
    dask.loop.add_callback(dask.scheduler.request_acquire_replicas, other.address, asked[:1], stimulus_id="test")
    until(lambda: len(dask.scheduler.tasks[asked[0]].who_has) == 2)
    dask.loop.add_callback(dask.scheduler.request_remove_replicas, silent.address, asked[:1], stimulus_id="test")
    has_ended = run.join(PATIENCE_S)
    dask.loop.add_callback(is_over.set)

    assert has_ended
    assert [run[f"s{i}"] for i in range(4)] == [(i + 1, i) for i in range(4)]


@pytest.mark.parametrize("retries", [0, 1])
def test_steps_whose_list_is_lost_fail_unless_it_can_be_computed_again(tmp_path, retries):
    ledger = Ledger(tmp_path / "ledger")
    with dask_cluster(3) as dask, DaskCluster(dask) as cluster:
        hang = first_hangs(ledger)
        cluster.register(lambda: [np.full(LARGE, i) for i in range(4)], name="split", nodes=["0", "2"])
        cluster.register(lambda part: (hang(), part[0])[1], name="use")
        steps = [Step(f"s{i}", "use", (Ref("parts")[i],), node="1") for i in range(4)]
        run = cluster.submit(Workflow([Step("parts", "split", retries=retries), *steps]))
        until(lambda: ledger.starts == 1)
        [holder] = [name for name in "02" if results_on(dask, name)]
        crash(dask, holder)
        until(lambda: holder not in cluster.nodes)
        ledger.gate.touch()

        assert run.join(PATIENCE_S), (run.record.table.status, dask.scheduler.tasks, dask.scheduler.workers)
        assert len(run.errors) == (0 if retries else 3)
        assert all(isinstance(error, NodeLostError) for error in run.errors.values())
        assert all(run[f"s{i}"] == i for i in range(4) if f"s{i}" not in run.errors)


# --- order and place ---


def test_a_result_that_only_the_next_step_of_its_chain_needs_is_released(dask, cluster):
    steps = [Step("table", "load"), Step("changed", "change", (Ref("table"),))]
    run = cluster.run(Workflow(steps, keep="returned"))

    assert run["changed"] == (2, 1)
    until(lambda: not written_bytes(dask))


def test_the_users_of_a_result_stay_with_it_while_other_steps_wait(cluster, tmp_path):
    gate = tmp_path / "gate"

    def wait():
        until(gate.exists)

    def submitted():
        return sum(len(task.calls) + len(task.items) for task in [*cluster._launcher.pool._submitted.values()])

    table = cluster.submit(lambda: np.full(LARGE, int(current_step().node)))
    holder = str(table.result()[0])
    others = [cluster.submit(wait) for _ in range(3)]
    until(lambda: submitted() == 3)
    users = [cluster.submit(lambda _: current_step().node, table) for _ in range(12)]
    until(lambda: submitted() == 15)
    gate.touch()

    assert [user.result() for user in users] == [holder] * 12
    assert [other.result() for other in others] == [None] * 3


# --- graphs of Dask ---


def test_only_the_wanted_results_of_a_graph_reach_the_notebook(dask, cluster):
    tables = [delayed(np.full)(LARGE, i) for i in range(4)]
    before = sum(each.transfer_outgoing_count_total for each in dask.workers.values())

    assert compute([delayed(change)(table) for table in tables], scheduler=cluster) == ([(i + 1, i) for i in range(4)],)
    assert sum(each.transfer_outgoing_count_total for each in dask.workers.values()) - before < 4
    until(lambda: not tasks(dask))


def test_the_collections_of_dask_give_the_same_results_as_without_a_cluster(cluster):
    frame = dd.from_pandas(pd.DataFrame({"k": [3, 1, 2, 1] * 5, "v": range(20)}), npartitions=2)
    array, bag = da.arange(12, chunks=4), dask.bag.from_sequence(range(6), npartitions=2)

    assert (array[::-1] * array).compute(scheduler=cluster).tolist() == [i * (11 - i) for i in range(12)]
    assert array.persist(scheduler=cluster).sum().compute(scheduler=cluster) == 66
    assert bag.map(lambda x: x * x).compute(scheduler=cluster) == [0, 1, 4, 9, 16, 25]
    with dask.config.set(scheduler=cluster):
        assert frame.shuffle("k").groupby("k").v.sum().compute().to_dict() == {1: 100, 2: 50, 3: 40}


def test_a_graph_raises_the_exception_of_its_task(cluster):
    with pytest.raises(ZeroDivisionError):
        delayed(abs)(delayed(operator.truediv)(1, 0)).compute(scheduler=cluster)


def test_a_shuffle_through_files_is_refused_on_several_machines(cluster):
    next(iter(cluster._launcher.all_workers.values())).machine = "another"
    frame = dd.from_pandas(pd.DataFrame({"k": [3, 1, 2, 1]}), npartitions=2)

    with pytest.raises(ClusterError, match="shuffles through local files"):
        frame.shuffle("k", shuffle_method="disk").compute(scheduler=cluster)
    with dask.config.set({"dataframe.shuffle.method": "tasks"}):
        assert sorted(frame.shuffle("k").compute(scheduler=cluster)["k"]) == [1, 1, 2, 3]


def test_the_tab_results_gets_a_page_of_a_large_value_from_its_worker(cluster: DaskCluster, monkeypatch):
    run = cluster.run(Workflow([Step("table", "load"), Step("ends", "change", (Ref("table"),))]))
    gathered = []
    monkeypatch.setattr(pool, "payload_of", gathered.append)
    tab = RunVariables(run)

    while (page := tab.page(run.record, ResultsQuery("table", first_row=HUGE - 1))).is_loading:
        pass

    assert (page.variables[0].type_name, page.variables[0].size) == ("ndarray", "20,000,000")
    assert page.value.preview.rows == (("19999999", "1"),)
    assert "to_csv" in tab.page(run._drawn, ResultsQuery("table", target="file")).export.note
    assert gathered == []
