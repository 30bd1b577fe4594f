"""Workflows, maps and load tests behind a relay that closes, delays, drops and restores connections at random."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import suppress

import pytest

from mpreg_lab import Ref, Step, Workflow, load_test, runtime
from mpreg_lab.errors import ConnectError, ConnectionLostError, LoadTestError, MpregError
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus

from .relay import State
from .simulation import Simulation
from .test_links import OUTAGES, Site, site

pytestmark = pytest.mark.filterwarnings("ignore:.*the link to the cluster is down")

SEEDS = 200
_TOGETHER = 25
_PATIENCE_S = 2000.0

Play = Iterator[None]
"""Does its work, yields until the link works again and the cluster is idle, and then checks the reports."""


def disturb(here: Site, chance: random.Random, *, may_give_up: bool) -> None:
    """Play some faults of the link, and end with a working one. Only long refusals make a client give up."""
    for _ in range(chance.randint(1, 4)):
        runtime.sleep(chance.choice((0.02, 0.5, 8.0)) * chance.random())
        fault = chance.choice(("close", "forget", "delay", *OUTAGES))
        if fault == "close":
            here.relay.close()
        elif fault == "forget":
            here.relay.forget()
        elif fault == "delay":
            here.relay.delay_s = chance.choice((0.0, 0.1, 1.0))
        else:
            here.fail(fault)
            runtime.sleep(chance.choice((0.3, 6.0, 18.0, 100.0 if may_give_up else 18.0)) * (0.5 + chance.random() / 2))
            if fault in (State.SWALLOWING, State.UNREACHABLE):
                runtime.sleep(chance.choice((0.0, 0.0, 90.0)))
            if chance.random() < 0.5:
                here.relay.forget()
            here.heal()


def check_record(here: Site, record: RunRecord, names: dict[str, object], *, is_whole: bool) -> None:
    assert record.status is not RunStatus.RUNNING
    for step in record.steps.values():
        name = names[step.name]
        if step.status is StepStatus.DONE:
            assert name in here.ends, step
        elif step.status is StepStatus.FAILED:
            assert not is_whole, step
            assert "may or may not have run" in step.failure.message, step
        else:
            assert not is_whole, step
            # A step that has been sent can have begun when its cancellation arrives. Its row then has its node.
            assert step.status is StepStatus.CANCELLED, step
            assert name not in here.starts or step.node is not None, step


def play_workflow(here: Site, chance: random.Random, *, may_give_up: bool) -> Play:
    steps: list[Step] = []
    for n in range(chance.randint(1, 25)):
        needs = [Ref(step.name) for step in chance.sample(steps, min(len(steps), chance.randint(0, 2)))]
        steps.append(Step(f"s{n}", "send", (f"s{n}", chance.choice((0.0, 0.3, 6.0)), *needs)))
    run = here.client.submit(Workflow(steps))
    is_cancelled = chance.random() < 0.3 and not run.join(40 * chance.random())
    if is_cancelled:
        run.cancel()
    assert run.join(_PATIENCE_S)
    assert run.exception is None or is_cancelled or (may_give_up and isinstance(run.exception, ConnectionLostError))
    yield
    check_record(here, run.record, {step.name: step.name for step in steps}, is_whole=run.exception is None)
    assert [record.status for record in here.client.runs.records] == [run.status]


def play_map(here: Site, chance: random.Random, *, may_give_up: bool) -> Play:
    count, seconds = chance.choice(((10, 6.0), (60, 0.4), (400, 0.01)))
    results = []
    with suppress(*[ConnectionLostError] * may_give_up):
        results.extend(here.client.map("send", range(count), [seconds] * count, timeout=_PATIENCE_S))
        assert len(results) == count
    assert results == list(range(len(results)))
    yield
    for record in here.client.runs.records:
        check_record(here, record, {f"send[{n}]": n for n in range(count)}, is_whole=len(results) == count)


def play_futures(here: Site, chance: random.Random, *, may_give_up: bool) -> Play:
    futures = []
    for n in range(20):
        futures.append(here.client.submit("send", n, chance.choice((0.0, 2.0))))
        runtime.sleep(chance.random())
    errors = [future.exception(_PATIENCE_S) for future in futures]
    yield
    for n, error in enumerate(errors):
        if error is None:
            assert (futures[n].result(), n in here.ends) == (n, True)
        elif isinstance(error, ConnectError):  # Nothing waited for the link, so a new call fails.
            assert n not in here.starts
        else:
            assert may_give_up, error
            assert "may or may not have run" in str(error)


def play_load(here: Site, chance: random.Random, *, may_give_up: bool) -> Play:
    options = chance.choice(({"callers": 2}, {"rate": 3}))
    try:
        load = load_test(here.client, "send", args=lambda n: (n, 0.4), seconds=20, warm_up=0, timeout=10, **options)
    except LoadTestError as error:
        load = error.load
    except MpregError:  # The link was down before the first request.
        assert len(here.starts) <= 1
        return
    yield
    requests = load.requests()
    assert {*requests["number"][requests["outcome"] == "ok"]} <= here.ends


def play(seed: int) -> None:
    simulation, chance = Simulation(seed), random.Random(seed)
    work = (play_workflow, play_map, play_futures, play_load)[seed % 4]
    may_give_up = chance.random() < 0.3

    def run() -> None:
        with site(simulation, nodes=chance.randint(1, 3)) as here:
            faults = random.Random(f"{seed} faults")
            thread = runtime.Thread(target=lambda: disturb(here, faults, may_give_up=may_give_up), daemon=True)
            thread.start()
            playing = work(here, chance, may_give_up=may_give_up)
            next(playing, None)
            thread.join()
            runtime.sleep(30)
            next(playing, None)
            assert here.client.call("echo", 1) == 1
            assert max(here.starts.values(), default=1) == 1
            assert not any(node.calls.load.running for node in here.cluster._launcher.nodes_here)
            assert simulation.now_s < _PATIENCE_S

    simulation.run(run)
    assert simulation.errors == []


@pytest.mark.parametrize("first", range(0, SEEDS, _TOGETHER))
@pytest.mark.weekly
def test_nothing_hangs_no_step_runs_twice_and_each_state_is_true(first: int):
    for seed in range(first, first + _TOGETHER):
        try:
            play(seed)
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
