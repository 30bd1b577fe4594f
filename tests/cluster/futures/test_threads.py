"""Many threads use one cluster at the same time, and the interpreter switches between them all the time."""

from __future__ import annotations

import asyncio
import logging
import random
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow

PATIENCE_S = 30.0
DURATION_S = 2.0


@pytest.fixture
def many_switches() -> Iterator[None]:
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(before)


def increment(value: int) -> int:
    return value + 1


async def increment_async(value: int) -> int:
    await asyncio.sleep(0)
    return value + 1


def fail(value: int) -> None:
    raise ValueError(value)


def test_a_run_that_is_cancelled_immediately_ends():
    async def hang() -> None:
        await asyncio.sleep(3600)

    with LocalCluster(2) as cluster:
        cluster.register(hang)
        for _ in range(400):
            run = cluster.submit(Workflow([Step("s", "hang")]))
            run.cancel()
            assert run.join(PATIENCE_S)


def test_the_output_of_callbacks_of_a_run_is_not_captured(capsys):
    with LocalCluster(2) as cluster:
        cluster.register(increment)
        for _ in range(50):
            run = cluster.submit(Workflow([Step("s", "increment", (1,)), Step("t", "increment", (Ref("s"),))]))
            run.on_end(lambda: print("called"))  # noqa: T201
            run.wait(PATIENCE_S)

    assert capsys.readouterr().out.count("called") == 50


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize("transport", ["memory", "ws"])
@pytest.mark.usefixtures("many_switches")
def test_all_kinds_of_runs_at_once_give_the_right_results(transport, caplog):
    with LocalCluster(3, transport=transport) as cluster:

        def nested(value: int) -> int:
            return int(cluster.call("increment", value))

        for function in (increment, increment_async, fail, nested):
            cluster.register(function)
        cluster.register(lambda *values: sum(values), name="total")
        cluster.register(lambda *_: time.sleep(0.003), name="wait")

        def single(chance: random.Random) -> None:
            assert cluster.call(chance.choice(("increment", "increment_async", "nested")), 4) == 5

        def fan_out(_: random.Random) -> None:
            parts = [Step(f"part{i}", "increment", (Ref("first"),)) for i in range(20)]
            last = Step("last", "total", tuple(Ref(part.name) for part in parts))
            assert cluster.run(Workflow([Step("first", "increment", (0,)), *parts, last]))["last"] == 40

        def chain(chance: random.Random) -> None:
            functions = ("increment", "increment_async")
            steps = [Step(f"s{i}", chance.choice(functions), (Ref(f"s{i - 1}"),)) for i in range(1, 15)]
            assert cluster.run(Workflow([Step("s0", "increment", (0,)), *steps]))["s14"] == 15

        def cancelled(chance: random.Random) -> None:
            run = cluster.submit(Workflow([Step("s", "wait"), Step("t", "wait", (Ref("s"),))]))
            time.sleep(0.006 * chance.random())
            run.cancel()
            assert run.join(PATIENCE_S)

        def failed(_: random.Random) -> None:
            with pytest.raises(ValueError, match="4"):
                cluster.call("fail", 4)

        def in_flight(_: random.Random) -> None:
            runs = [cluster.submit(Workflow([Step("s", "increment", (i,))])) for i in range(20)]
            assert [run.wait(PATIENCE_S)["s"] for run in runs] == list(range(1, 21))

        kinds: list[Callable[[random.Random], None]] = [single, fan_out, chain, cancelled, failed, in_flight]
        end_s = time.monotonic() + DURATION_S

        def use(seed: int) -> int:
            chance, count = random.Random(seed), 0
            while not count or time.monotonic() < end_s:
                chance.choice(kinds)(chance)
                count += 1
            return count

        with ThreadPoolExecutor(8) as threads:
            assert all(threads.map(use, range(8), timeout=PATIENCE_S))

    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR] == []
