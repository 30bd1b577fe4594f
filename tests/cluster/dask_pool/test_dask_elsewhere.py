"""DaskCluster on clusters that were started elsewhere: their workers come and go, and others use them too."""

from __future__ import annotations

import re
import sysconfig
import time
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import distributed
import numpy as np
import pytest
import trustme

from mpreg_lab import DaskCluster, Ref, Step, Workflow, current_step
from mpreg_lab.cluster.dask_pool import connection, directories, pool
from mpreg_lab.errors import (
    ClusterError,
    ClusterSpecError,
    ConnectError,
    NodeLostError,
    RoutingError,
    RunCancelledError,
    StepNotFinishedError,
    StepTimeoutError,
)
from mpreg_lab.view.cluster import cluster_text
from tests.cluster.dask_clusters import LARGE, crash, dask_cluster, stored, tasks
from tests.cluster.ledger import PATIENCE_S, Ledger, first_hangs
from tests.support.waiting import until

pytestmark = [pytest.mark.dask, pytest.mark.weekly]


@pytest.fixture(scope="module")
def dask() -> Iterator[Any]:
    with dask_cluster(2) as dask:
        yield dask


def large(ledger: Ledger):
    start = ledger.start
    return lambda: np.full(LARGE, start())


@pytest.mark.filterwarnings("ignore:step .* needs its Dask worker")
def test_a_client_is_accepted_and_stays_open(dask):
    with distributed.Client(dask, set_as_default=False) as client:
        with DaskCluster(client) as cluster:
            assert cluster.submit(lambda: str(distributed.get_worker().name)).result() in cluster.nodes
        assert client.submit(abs, -1).result() == 1
    with pytest.raises(ConnectError, match="not connected"):
        DaskCluster(client)


def test_the_security_of_a_cluster_object_is_used(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "all.pem")
    files = {f"tls_{role}_cert": str(tmp_path / "all.pem") for role in ("client", "scheduler", "worker")}
    security = distributed.Security(require_encryption=True, tls_ca_file=str(tmp_path / "ca.pem"), **files)
    with dask_cluster(1, protocol="tls://", security=security) as dask, DaskCluster(dask) as cluster:
        assert cluster.call("echo", 1) == 1
        with DaskCluster(dask.scheduler_address, security={"tls_ca_file": security.tls_ca_file, **files}) as other:
            assert other.call("echo", 2) == 2


def test_two_programs_have_their_own_functions_and_results(dask):
    with DaskCluster(dask) as first, DaskCluster(dask) as second:
        first.register(lambda: np.full(LARGE, 1), name="load")
        second.register(lambda: np.full(LARGE, 2), name="load")
        runs = [cluster.submit(Workflow([Step("data", "load")])) for cluster in (first, second)]
        assert [run.wait()["data"][0] for run in runs] == [1, 2]
        first.stop()
        assert second.call("load")[0] == 2
    until(lambda: not tasks(dask))


def test_the_status_has_the_processor_memory_and_spilled_data_of_workers(dask):
    with DaskCluster(dask) as cluster:
        cluster.register(lambda: np.ones(20_000_000, np.uint8), name="load")
        cluster.register(len, name="size")
        run = cluster.run(Workflow([Step("a", "load"), *[Step(name, "size", (Ref("a"),)) for name in "bc"]]))
        until(lambda: any(node.spilled_bytes for node in cluster.status().nodes))
        for node in cluster.status().nodes:
            assert node.cpu_share is not None
            assert 0 < node.memory_bytes < node.memory_limit_bytes
        assert run["a"].all()


def test_workers_with_another_python_are_named_and_get_no_steps(dask, monkeypatch, recwarn):
    needs = connection._needs() | {"python": "3.4"}
    monkeypatch.setattr(connection, "_needs", lambda: needs)
    with DaskCluster(dask) as cluster:
        with pytest.raises(RoutingError, match=r"worker '\d' on .*has Python 3\.\d+, and the notebook has 3\.4"):
            cluster.call("echo", 1)
        assert any("cannot run steps: it has Python" in str(warning.message) for warning in recwarn)


def test_the_platform_of_a_worker_is_known_while_python_reads_its_configuration(monkeypatch):
    monkeypatch.setattr(sysconfig, "_CONFIG_VARS", {})  # As another thread finds it in Python 3.11.
    found = connection.host.environment()["platform"]
    monkeypatch.undo()

    assert found == sysconfig.get_config_var("EXT_SUFFIX")


@pytest.mark.parametrize("role", ["scheduler", "worker", "client"])
def test_a_version_of_dask_that_lacks_something_is_named(role, monkeypatch, recwarn):
    monkeypatch.setitem(connection.internals._USED, role, "no_such_part")
    with (
        dask_cluster(1) as dask,
        pytest.raises((ConnectError, RoutingError), match=rf"distributed \d.* its {role} has no 'no_such_part'"),
        DaskCluster(dask) as cluster,
    ):
        cluster.call("echo", 1)


def test_an_adaptive_cluster_returns_to_zero_unless_large_results_are_held(monkeypatch):
    monkeypatch.setattr(pool, "_SAVED_BYTES", 16 * LARGE)
    with dask_cluster(0) as dask, DaskCluster(dask) as cluster:
        dask.adapt(minimum=0, maximum=1, interval="50ms")
        cluster.register(np.ones, name="ones")
        cluster.register(len)

        def run_with(length):
            return cluster.run(Workflow([Step("data", "ones", (length,)), Step("size", "len", (Ref("data"),))]))

        small = run_with(LARGE)
        until(lambda: not cluster.nodes)
        assert small["data"].sum() == LARGE
        assert not cluster.status().notice

        large = run_with(4 * LARGE)
        until(lambda: cluster.status().notice)
        assert cluster.nodes
        assert re.search(r"6 MB of results: 'data'.*cluster\.release_results\(\)", cluster_text(cluster.status()))
        cluster.release_results()
        until(lambda: not cluster.nodes)
        assert not cluster.status().notice
        with pytest.raises(StepNotFinishedError, match=r"'data'.*rerun"):
            large["data"]
        assert large.rerun(from_step="size")["size"] == 4 * LARGE
        assert small.rerun(from_step="size")["size"] == LARGE


def test_results_are_only_released_when_no_step_runs_and_those_that_were_read_stay_readable(dask, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    with DaskCluster(dask) as cluster:
        read, unread = cluster.submit(np.ones, LARGE), cluster.submit(np.ones, LARGE)
        assert (read.result().sum(), cluster.submit(len, unread).result()) == (LARGE, LARGE)
        running = cluster.submit(first_hangs(ledger))
        until(lambda: ledger.starts)
        with pytest.raises(ClusterError, match="running"):
            cluster.release_results()
        ledger.gate.touch()
        running.result()
        cluster.release_results()

        until(lambda: not stored(dask))
        assert read.result().sum() == LARGE
        with pytest.raises(NodeLostError, match="again"):
            cluster.submit(len, unread).result()


def test_small_items_share_tasks_and_each_names_its_worker(dask):
    with DaskCluster(dask) as cluster:
        assert list(cluster.map(abs, range(-600, 0), chunksize=200)) == [*range(600, 0, -1)]
        assert next(cluster._launcher.pool._numbers) < 600
        assert {step.node for step in cluster.runs[-1].wait().record.steps.values()} <= {"0", "1"}
        assert sum(cluster.map(abs, range(5000))) == sum(range(5000))
        assert next(cluster._launcher.pool._numbers) < 5000


def test_the_items_behind_a_slow_one_of_a_batch_run_elsewhere(dask, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    hang = first_hangs(ledger)
    with DaskCluster(dask) as cluster:
        results = cluster.map(lambda x: hang() and x, range(10), chunksize=10)
        until(lambda: ledger.starts == 10)
        ledger.gate.touch()
        assert list(results) == [*range(10)]


def test_a_timeout_counts_from_the_start_of_a_step(dask, tmp_path):
    ledgers = [Ledger(tmp_path / name) for name in "ab"]
    with DaskCluster(dask) as cluster:
        name = next(iter(cluster.nodes))
        cluster.register(first_hangs(ledgers[0]), name="block")
        cluster.register(first_hangs(ledgers[1]), name="hang")
        blocking = cluster.submit(Workflow([Step("block", "block", node=name, timeout_s=PATIENCE_S)]))
        until(lambda: ledgers[0].starts == 1)
        queued = cluster.submit(Workflow([Step("hang", "hang", node=name, timeout_s=0.01)]))
        assert not queued.join(0.2)
        ledgers[0].gate.touch()
        with pytest.raises(StepTimeoutError, match=f"on node '{name}'.*it was running"):
            queued.wait()
        ledgers[1].gate.touch()
        assert blocking.wait()["block"] == 1


def test_a_cancelled_step_that_dask_has_queued_never_starts(dask, tmp_path):
    blocker, ledger = Ledger(tmp_path / "blocker"), Ledger(tmp_path / "ledger")
    with DaskCluster(dask) as cluster:
        name = next(iter(cluster.nodes))
        cluster.register(first_hangs(blocker), name="block")
        cluster.register(ledger.start, name="note")
        cluster.submit(Workflow([Step("block", "block", node=name)]))
        until(lambda: blocker.starts == 1)
        run = cluster.submit(Workflow([Step("note", "note", node=name)]))
        until(lambda: len(tasks(dask)) == 2)
        run.cancel()
        until(lambda: len(tasks(dask)) == 1)
        blocker.gate.touch()
        assert cluster.run(Workflow([Step("note", "note", node=name)]))["note"] == 1


def test_workers_from_elsewhere_cannot_be_changed_and_links_have_no_faults(dask):
    with DaskCluster(dask) as cluster:
        with pytest.raises(ClusterError, match="started elsewhere"):
            cluster.kill(next(iter(cluster.nodes)))
        with pytest.raises(ClusterError, match="links need a LocalCluster"):
            cluster.faults.cut(*cluster.nodes)
        assert not cluster.status().can_change


def test_steps_wait_for_the_first_worker_and_can_be_cancelled_meanwhile(tmp_path):
    ledger, table = Ledger(tmp_path / "ledger"), np.arange(LARGE)
    with dask_cluster(0, resources={"gpu": 1, "tpu": 0}) as dask, DaskCluster(dask) as cluster:
        cluster.register(ledger.start, name="note")
        with pytest.raises(RoutingError, match="Did you mean 'note'"):
            cluster.run(Workflow([Step("a", "nose")]))
        cancelled = cluster.submit(Workflow([Step("a", "note")]))
        waiting = cluster.submit(Workflow([Step("a", "note", resources=("gpu",))]))
        total = cluster.submit(np.sum, table)
        until(lambda: "waiting for workers" in repr(waiting))
        cancelled.cancel()
        with pytest.raises(RunCancelledError):
            cancelled.wait()

        dask.adapt(minimum=0, maximum=1, interval="20ms")

        assert (waiting.wait()["a"], total.result()) == (1, table.sum())
        assert not any("tpu" in member.resources for member in cluster.nodes.values())
    assert ledger.starts == 1


def test_a_late_worker_takes_the_steps_that_wait_behind_a_slow_one(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    with dask_cluster(1) as dask, DaskCluster(dask) as cluster:
        cluster.register(first_hangs(ledger), name="work")
        run = cluster.submit(Workflow([Step(f"s{i}", "work") for i in range(8)]))
        until(lambda: ledger.starts == 1)
        dask.scale(2)
        until(lambda: ledger.starts >= 7)
        ledger.gate.touch()
        assert sorted(run.wait().results.values()) == [*range(1, 9)]
        assert {step.node for step in run.record.steps.values()} == {"0", "1"}


def test_only_the_running_step_fails_with_its_worker_and_dask_does_not_repeat_it(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    with dask_cluster(1) as dask, DaskCluster(dask) as cluster:
        cluster.register(first_hangs(ledger), name="work")
        run = cluster.submit(Workflow([Step(f"s{i}", "work") for i in range(6)]))
        until(lambda: ledger.starts == 1)
        crash(dask, "0")
        until(lambda: not cluster.nodes)
        dask.scale(2)
        run.join()
        ledger.gate.touch()

        [error] = run.errors.values()
        assert isinstance(error, NodeLostError)
        assert "node '0'" in str(error)
        assert ledger.starts == 6


def test_results_survive_the_retirement_of_their_worker_but_not_its_crash(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    with (
        dask_cluster(3) as dask,
        DaskCluster(dask) as cluster,
        distributed.Client(dask, set_as_default=False) as client,
    ):
        cluster.register(large(ledger), name="load")
        cluster.register(np.max, name="top")
        run = cluster.run(Workflow([Step("data", "load"), Step("top", "top", (Ref("data"),))]))
        client.retire_workers(names=[int(run.record.steps["data"].node)])
        assert run.rerun(from_step="top")["top"] == 1

        [key] = [key for key in stored(dask) if len(key) == 4]
        for worker in list(dask.scheduler.tasks[key].who_has)[:2]:
            crash(dask, str(worker.name))
        dask.scale(4)
        until(lambda: key not in dask.scheduler.tasks)
        with pytest.raises(NodeLostError, match=r"'data' was lost.*rerun"):
            run["data"]
        assert ledger.starts == 1
        assert run.rerun(from_step="top")["top"] == 2


@pytest.mark.parametrize("retries", [0, 1])
def test_a_lost_input_of_a_queued_step_is_only_computed_again_with_retries(tmp_path, retries):
    ledger, blocker = Ledger(tmp_path / "ledger"), Ledger(tmp_path / "blocker")
    with dask_cluster(1) as dask, DaskCluster(dask) as cluster:
        cluster.register(large(ledger), name="load")
        hang = first_hangs(blocker)
        cluster.register(lambda data: (hang(), data[0])[1], name="use")
        steps = [Step("data", "load", retries=retries), *[Step(name, "use", (Ref("data"),)) for name in "ab"]]
        run = cluster.submit(Workflow(steps))
        until(lambda: blocker.starts == 1)
        crash(dask, "0")
        dask.scale(2)
        run.join()
        blocker.gate.touch()

        assert ledger.starts == 1 + retries
        assert [run[name] for name in "ab" if name not in run.errors] == [2] * retries
        assert all(isinstance(error, NodeLostError) for error in run.errors.values())


def test_a_step_with_a_limit_per_node_moves_if_its_worker_ends_before_its_start(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    with DaskCluster({"a": [], "b": []}, slots=1) as cluster:
        cluster.register(first_hangs(ledger), name="work")
        cluster.register(lambda: current_step().node, name="where")
        cluster.submit(Workflow([Step("x", "work", node="a")]))
        until(lambda: ledger.starts == 1)
        run = cluster.submit(Workflow([Step(name, "where", limit=1, limit_per_node=True) for name in "yz"]))
        until(lambda: "done" in [step.status for step in run.record.steps.values()])
        cluster.kill("a")
        ledger.gate.touch()

        assert run.wait().results == {"y": "b", "z": "b"}


def test_a_step_for_a_named_worker_waits_until_it_is_back(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    with DaskCluster({"a": [], "b": []}, slots=1) as cluster:
        cluster.register(first_hangs(ledger), name="work")
        cluster.register(lambda: current_step().node, name="where")
        first = cluster.submit(Workflow([Step("x", "work", node="a")]))
        until(lambda: ledger.starts == 1)
        second = cluster.submit(Workflow([Step("y", "where", node="a")]))
        assert cluster.run(Workflow([Step("z", "where", node="b")]))["z"] == "b"
        cluster.kill("a")
        assert cluster.status().state("a") == "dead"
        cluster.restart("a")
        ledger.gate.touch()

        assert second.wait()["y"] == "a"
        with pytest.raises(NodeLostError):
            first.wait()


@pytest.mark.parametrize("has_backlog", [False, True])
def test_steps_with_large_inputs_pass_our_own_tasks_but_not_earlier_ones_of_others(tmp_path, has_backlog):
    blocker, start = Ledger(tmp_path / "blocker"), Ledger(tmp_path / "ledger").start
    with (
        dask_cluster(1) as dask,
        DaskCluster(dask) as cluster,
        distributed.Client(dask, set_as_default=False) as colleague,
    ):

        def submitted(submit):
            before = len(tasks(dask))
            futures = [submit(number) for number in range(8)]
            until(lambda: len(tasks(dask)) == before + 8)
            return futures

        data = cluster.submit(np.ones, LARGE)
        assert cluster.submit(len, data).result() == LARGE
        cluster.register(lambda *_: start(), name="note")
        cluster.submit(first_hangs(blocker))
        until(lambda: blocker.starts and len(tasks(dask)) == 2)
        theirs = submitted(lambda number: colleague.submit(lambda _: start(), number))
        plain = submitted(lambda number: cluster.submit("note", number)) if has_backlog else []
        urgent = submitted(lambda number: cluster.submit("note", data, number))
        later = submitted(lambda number: colleague.submit(lambda _: start(), -number - 1))
        blocker.gate.touch()

        order = [sorted(future.result() for future in group) for group in (theirs, urgent, plain, later) if group]
    # Dask sends the first two tasks of each kind to the worker at once. All others wait in its queue.
    for earlier, following in pairwise(order):
        assert earlier[-1] < following[2]


def test_a_retired_worker_ends_its_item_and_returns_the_rest_of_its_batch(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    start, gate = ledger.start, ledger.gate

    def item(number):
        start()
        time.sleep(0 if gate.exists() else 0.005)  # Too brief for the batch to be split as a slow one.
        return number

    with dask_cluster(2) as dask, DaskCluster(dask) as cluster:
        results = cluster.map(item, range(4000), chunksize=2000)
        until(lambda: ledger.starts > 20 and all(node.running for node in cluster.status().nodes))
        worker = dask.workers[0]
        dask.sync(worker.close_gracefully)
        gate.touch()

        assert list(results) == [*range(4000)]
    assert ledger.starts == 4000


def test_a_step_that_outlasts_the_retirement_of_its_worker_can_have_the_retries_that_its_error_advises(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(connection.host, "RETIRE_S", 0.2)
    ledgers = [Ledger(tmp_path / name) for name in "ab"]
    with dask_cluster(2) as dask, DaskCluster(dask) as cluster:
        lost = cluster.submit(first_hangs(ledgers[0]))
        until(lambda: ledgers[0].starts)
        repeated = cluster.options(retries=1).submit(first_hangs(ledgers[1]))
        until(lambda: ledgers[1].starts)
        retired = [*dask.workers.values()]
        dask.scale(3)
        until(lambda: len(cluster.nodes) == 3)
        addresses = [worker.address for worker in retired]
        dask.sync(dask.scheduler.retire_workers, addresses, close_workers=True)
        try:
            with pytest.raises(NodeLostError, match=r"options\(retries=n\)"):
                lost.result()
            assert repeated.result() == 2
        finally:
            for ledger in ledgers:
                ledger.gate.touch()


def test_a_worker_that_could_not_run_steps_is_tried_again(dask, monkeypatch, recwarn):
    needs = connection._needs() | {"python": "3.4"}
    monkeypatch.setattr(connection, "_needs", lambda: needs)
    with DaskCluster(dask) as cluster:
        with pytest.raises(RoutingError, match="has Python"):
            cluster.call("echo", 1)
        monkeypatch.undo()

        assert cluster.call("echo", 1) == 1
        assert [cluster.run(Workflow([Step("x", "echo", (2,), node=name)]))["x"] for name in "01"] == [2, 2]


def test_a_folder_is_recognized_through_a_link_and_on_another_machine(tmp_path):
    for name in "ab":
        (tmp_path / name / "data").mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "a")
    first, second, link, parent, absent = (
        directories.mark_of(str(tmp_path / name)) for name in ("a", "b", "link", ".", "absent")
    )

    def far(mark):
        return "another machine", "another device", *mark[2:]

    assert [directories.is_same(first, other) for other in (link, second, absent)] == [True, False, False]
    assert [directories.is_same(first, far(other)) for other in (first, second, parent)] == [True, True, False]
    with pytest.raises(ClusterSpecError, match='"here", "job" or "worker"'):
        DaskCluster(1, directory=tmp_path)
