"""Runs that reuse results of earlier runs, on every kind of cluster. The tests count how often functions really ran."""

from __future__ import annotations

import gc
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from mpreg_lab import Client, Group, LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import (
    ConnectionLostError,
    RoutingError,
    RunNotFinishedError,
    UnknownFunctionError,
    UnknownStepError,
    WorkflowError,
)
from tests.cluster.launching import ON_DASK, WAYS, launched
from tests.cluster.ledger import PATIENCE_S
from tests.support.waiting import until

NODES: dict[str, list[str]] = {"entry": [], "one": ["w"], "two": ["v"]}
LARGE = 100_000


@pytest.fixture(scope="module", params=[*WAYS, ON_DASK])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched(NODES, request.param) as cluster:
        yield cluster


@pytest.fixture(params=WAYS)
def fragile(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """A cluster whose nodes a test may kill."""
    with launched(NODES, request.param) as cluster:
        yield cluster


class Ledger:
    """Functions that record each start in a file. `total` fails until `repair` is called."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.path, self.switch, self.gate = folder / "ledger", folder / "switch", folder / "gate"
        self._seen: Counter[str] = Counter()

    def on(self, cluster: LocalCluster) -> Ledger:
        path, switch, gate = str(self.path), str(self.switch), str(self.gate)

        def note(name: str) -> None:
            with Path(path).open("a") as file:
                file.write(f"{name}\n")

        def load(size: int) -> list[int]:
            note("load")
            return list(range(size))

        def double(values: list[int]) -> list[int]:
            note("double")
            return [2 * value for value in values]

        def total(values: list[int]) -> int:
            note("total")
            if not Path(switch).exists():
                raise ValueError("not yet")
            return sum(values)

        def wait() -> str:
            import time

            while not Path(gate).exists():
                time.sleep(0.005)
            return "opened"

        cluster.register(load, resources="w")
        cluster.register(double, resources="v")
        cluster.register(total, resources="w")
        cluster.register(wait)
        return self

    def repair(self) -> None:
        self.switch.touch()

    @property
    def news(self) -> dict[str, int]:
        """How often each function has started since this property was last read."""
        now = Counter(self.path.read_text().split()) if self.path.exists() else Counter()
        new, self._seen = now - self._seen, now
        return dict(new)


@pytest.fixture
def ledger(cluster: LocalCluster, tmp_path: Path) -> Ledger:
    return Ledger(tmp_path).on(cluster)


CHAIN = Workflow(
    [
        Step("values", "load", (LARGE,)),
        Step("doubled", "double", (Ref("values"),)),
        Step("sum", "total", (Ref("doubled"),)),
        Step("other", "double", ([1, 2],)),
    ]
)


def kill(cluster: LocalCluster, node: str) -> None:
    """Kill a node, and wait until no more steps are sent to it."""
    cluster.kill(node)
    pinned = Workflow([Step("x", "echo", (1,), node=node)])
    while not isinstance(cluster.run(pinned, check=False).exception, RoutingError):
        continue


def states(run: object) -> dict[str, str]:
    return {str(name): str(step.status) for name, step in run.record.steps.items()}  # type: ignore[attr-defined]


def test_without_options_all_steps_run_again(cluster: LocalCluster, ledger: Ledger):
    ledger.repair()
    run = cluster.run(CHAIN)
    assert ledger.news == {"load": 1, "double": 2, "total": 1}

    again = run.rerun()

    assert ledger.news == {"load": 1, "double": 2, "total": 1}
    assert again.results == run.results == {"sum": LARGE * (LARGE - 1), "other": [2, 4]}
    assert set(states(again).values()) == {"done"}


def test_from_failed_runs_only_failed_and_skipped_steps(cluster: LocalCluster, ledger: Ledger):
    run = cluster.run(CHAIN, check=False)
    assert isinstance(run.exception, ValueError)
    assert ledger.news == {"load": 1, "double": 2, "total": 1}
    ledger.repair()

    again = run.rerun(from_failed=True)

    assert ledger.news == {"total": 1}
    assert again.results == {"sum": LARGE * (LARGE - 1), "other": [2, 4]}
    assert states(again) == {"values": "reused", "doubled": "reused", "sum": "done", "other": "reused"}
    assert len(again["values"]) == LARGE
    assert repr(again) == "Run(4 steps: 1 done, 3 reused)"


def test_from_step_runs_this_step_and_all_that_depend_on_it(cluster: LocalCluster, ledger: Ledger):
    ledger.repair()
    run = cluster.run(CHAIN)
    assert ledger.news

    again = run.rerun(from_step="doubled")

    assert ledger.news == {"double": 1, "total": 1}
    assert states(again) == {"values": "reused", "doubled": "done", "sum": "done", "other": "reused"}
    assert again.results == run.results


@pytest.mark.slow
def test_reused_results_stay_available_after_the_earlier_runs_are_released(cluster: LocalCluster, ledger: Ledger):
    run = cluster.run(CHAIN, check=False)
    for _ in range(3):
        run = run.rerun(from_failed=True, check=False)
        gc.collect()
    ledger.repair()
    run = run.rerun(from_failed=True)
    gc.collect()
    cluster.call("double", [0])  # After this call, the node has processed the messages that release the earlier runs.

    assert ledger.news == {"load": 1, "double": 3, "total": 5}
    assert len(run["values"]) == LARGE
    assert run["doubled"][-1] == 2 * (LARGE - 1)


def test_a_fan_out_runs_again_by_its_name(cluster: LocalCluster, ledger: Ledger):
    ledger.repair()
    parts = [Step(f"parts[{i}]", "double", ([i],)) for i in range(3)]
    run = cluster.run(Workflow([*parts, Step("n", "load", (3,))], groups=[Group("parts", [s.name for s in parts])]))
    assert ledger.news

    again = run.rerun(from_step="parts")

    assert ledger.news == {"double": 3}
    assert again.results == {"parts": [[0], [2], [4]], "n": [0, 1, 2]}


@pytest.mark.slow
def test_results_of_a_lost_node_are_computed_again_and_marked_as_gone(fragile: LocalCluster, tmp_path: Path):
    ledger = Ledger(tmp_path).on(fragile)
    run = fragile.run(CHAIN, check=False)
    assert ledger.news
    ledger.repair()
    fragile.add("three", ["v"])
    kill(fragile, "two")

    again = run.rerun(from_failed=True)

    assert again.results == {"sum": LARGE * (LARGE - 1), "other": [2, 4]}
    gone = {name for name, step in again.record.steps.items() if step.gone}
    # Within one process, results are passed by reference, so the entry node may have all of them.
    assert gone in ({"doubled"}, set())
    assert ledger.news == {"total": 1, **({"double": 1} if gone else {})}


def test_results_of_runs_that_were_forgotten_are_computed_again(
    cluster: LocalCluster, ledger: Ledger, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("mpreg_lab.node.entry.client_runs.MOST_KEPT_RUNS", 3)
    ledger.repair()
    run = cluster.run(CHAIN)
    assert ledger.news
    newer = [cluster.run(Workflow([Step("x", "echo", (i,))])) for i in range(4)]

    again = run.rerun(from_step="other")

    assert len(newer) == 4
    assert ledger.news == {"load": 1, "double": 2, "total": 1}
    assert {name for name, step in again.record.steps.items() if step.gone} == {"values", "doubled", "sum"}
    assert again.results == run.results


def test_a_client_of_a_cluster_started_elsewhere_can_rerun(cluster: LocalCluster, ledger: Ledger):
    with Client(cluster.url, token=cluster.token) as client:
        run = client.run(CHAIN, check=False)
        assert ledger.news
        ledger.repair()
        again = run.rerun(from_failed=True)

        assert ledger.news == {"total": 1}
        assert again.results["sum"] == LARGE * (LARGE - 1)
        assert len(again["values"]) == LARGE


async def test_rerun_async_reuses_results_too(cluster: LocalCluster, ledger: Ledger):
    run = await cluster.run_async(CHAIN, check=False)
    assert ledger.news
    ledger.repair()

    assert (await run.rerun_async(from_failed=True)).results["sum"] == LARGE * (LARGE - 1)
    assert ledger.news == {"total": 1}


def test_a_rerun_that_fails_raises_the_error_of_its_step(cluster: LocalCluster, ledger: Ledger):
    run = cluster.run(CHAIN, check=False)

    with pytest.raises(ValueError, match="not yet"):
        run.rerun(from_failed=True)
    assert isinstance(run.rerun(from_failed=True, check=False).exception, ValueError)


@pytest.mark.parametrize("options", [{}, {"check": False}, {"wait": False}])
def test_a_refused_rerun_does_not_replace_the_last_run(cluster: LocalCluster, ledger: Ledger, options: dict[str, bool]):
    run = cluster.run(CHAIN, check=False)
    cluster.unregister("total")

    with pytest.raises(UnknownFunctionError, match="no node has a function 'total'"):
        run.rerun(from_failed=True, **options)  # type: ignore[arg-type]

    assert cluster.runs[-1] is run
    ledger.on(cluster).repair()
    assert ledger.news
    run.rerun(from_failed=True)
    assert ledger.news == {"total": 1}


def test_a_refusal_is_not_overtaken_while_another_thread_sends_the_messages_of_the_node(tmp_path: Path):
    with launched(NODES, "memory") as cluster, ThreadPoolExecutor(1) as thread:
        Ledger(tmp_path).on(cluster)
        run = cluster.run(CHAIN, check=False)
        cluster.unregister("total")
        lock, is_sending = cluster._launcher.entries[0].node.runs._lock, threading.Event()

        def send_slowly() -> bool:
            is_sending.set()
            until(lambda: len(lock._outbox) >= 2 or is_over)  # The refusal, and the reply that the rerun waits for.
            return True

        is_over = False
        thread.submit(lock.send, list, send_slowly)
        assert is_sending.wait(PATIENCE_S)
        try:
            with pytest.raises(UnknownFunctionError):
                run.rerun(from_failed=True, wait=False)
        finally:
            is_over = True


@pytest.fixture
def quick(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster(NODES) as cluster:
        Ledger(tmp_path).on(cluster)
        yield cluster


def test_with_wait_false_a_rerun_returns_at_once(quick: LocalCluster, tmp_path: Path):
    (tmp_path / "gate").touch()
    run = quick.run(Workflow([Step("w", "wait")]))
    (tmp_path / "gate").unlink()

    again = run.rerun(wait=False)

    assert not again.done
    (tmp_path / "gate").touch()
    assert again.wait().results == {"w": "opened"}


@pytest.mark.parametrize("options", [{}, {"from_failed": True}, {"from_step": "w"}])
def test_an_unfinished_run_cannot_be_run_again(quick: LocalCluster, options: dict[str, object]):
    run = quick.submit(Workflow([Step("w", "wait")]))

    with pytest.raises(RunNotFinishedError, match=r"run\.wait\(\)"):
        run.rerun(**options)  # type: ignore[arg-type]
    run.cancel()
    assert run.join()
    run.rerun(wait=False, **options).cancel()  # type: ignore[arg-type]


def test_invalid_options_are_rejected(quick: LocalCluster):
    run = quick.run(Workflow([Step("values", "load", (3,))]))
    said: list[Callable[[], object]] = [
        lambda: run.rerun(from_step="valeus"),
        lambda: run.rerun(from_step="values", from_failed=True),
        lambda: run.rerun(timeout=-1),
    ]

    with pytest.raises(UnknownStepError, match="Did you mean 'values'"):
        said[0]()
    with pytest.raises(WorkflowError, match="not both"):
        said[1]()
    with pytest.raises(WorkflowError, match="timeout must be a number of seconds"):
        said[2]()


def test_a_rerun_keeps_the_timeout_unless_another_one_is_given(quick: LocalCluster):
    run = quick.run(Workflow([Step("values", "load", (3,))]), timeout=50)

    assert (run.rerun().timeout, run.rerun(timeout=5).timeout) == (50, 5)


def test_a_rerun_on_a_stopped_cluster_is_an_error_that_names_the_alternative(tmp_path: Path):
    with LocalCluster(NODES) as cluster:
        Ledger(tmp_path).on(cluster)
        run = cluster.run(Workflow([Step("values", "load", (3,))]))

    with pytest.raises(ConnectionLostError, match=r"run\(run\.workflow\)"):
        run.rerun()
