"""Brief steps reach their nodes in batches, and users still see single steps."""
# ruff: noqa: T201 - what functions print is tested here

from __future__ import annotations

import math
import os
import time
from collections import Counter
from functools import partial
from itertools import repeat
from pathlib import Path

import numpy as np
import pytest

from mpreg_lab import Client, LocalCluster, current_step, parse_workflow
from mpreg_lab.cluster.processes import _END_S, ProcessHandle
from mpreg_lab.node.entry.sender import Sender
from mpreg_lab.node.loops.sent_function import SentFunction
from mpreg_lab.protocol.messages import Calls
from mpreg_lab.values.payload import Payload
from tests.cluster.launching import WAYS, launched
from tests.support.waiting import until

MANY = 600


@pytest.fixture(scope="module", params=WAYS)
def cluster(request):
    with launched({"a": [], "b": []}, request.param) as cluster:
        for function in (square, negative, add, numbers):
            cluster.register(function)
        yield cluster


@pytest.fixture
def sizes(monkeypatch):
    """The number of calls in each batch that is sent."""
    found, send = [], Sender.send_calls

    def observed(self, node, message):
        if isinstance(message, Calls):
            found.extend(len(chain.batch.keys) for chain in message.chains if chain.batch is not None)
        send(self, node, message)

    monkeypatch.setattr(Sender, "send_calls", observed)
    return found


def square(x):
    return x * x


def negative(x):
    return -x


def add(x, y):
    return x + y


def numbers(count):
    return list(range(count))


def test_a_map_of_brief_calls_forms_batches_and_has_a_row_for_each_item(cluster, sizes):
    expected = [x * x for x in range(3000)]

    assert list(cluster.map(square, range(3000))) == expected

    run = cluster.runs[-1].wait()
    frame = run.frame()
    assert sum(sizes) > 1500
    assert (run["square"], run["square[2999]"], run.record.summary) == (expected, 2999**2, "3,000 steps: 3,000 done")
    assert (len(frame), set(frame["status"]), set(frame["attempts"])) == (3000, {"done"}, {1})
    assert all(step.sent_s <= step.started_s + 0.5 and step.ran_s >= 0 for step in run.record.steps.values())
    assert (run.workflow.steps[7].name, run.workflow.steps[7].args) == ("square[7]", (7,))


def test_chunksize_only_sets_the_size_of_batches(cluster, sizes):
    assert list(cluster.map(square, range(12), chunksize=4)) == [x * x for x in range(12)]

    assert cluster.runs[-1].wait()["square"] == [x * x for x in range(12)]
    assert max(sizes) == 4


@pytest.mark.weekly
def test_fan_outs_and_bursts_of_futures_form_batches(cluster, sizes):
    cell = """
        xs = numbers(count)
        ys = [square(x) for x in xs]
        a = [square(x) for x in items]
        b = [negative(x) for x in a]
        c = [add(x, y) for x, y in zip(a, b)]
        d = [add(x, y=1) for x in b]
    """
    run = cluster.run(parse_workflow(cell, {"count": MANY, "items": range(MANY)}).workflow)

    squares = [x * x for x in range(MANY)]
    assert (run["ys"], run["a"], run["c"], run["d"]) == (squares, squares, [0] * MANY, [1 - x for x in squares])
    assert sum(sizes) > MANY
    sizes.clear()
    first = cluster.submit(time.sleep, 0.3)
    futures = [cluster.submit(lambda _, x: x + 1, first, x) for x in range(MANY)]
    assert [future.result() for future in futures] == list(range(1, MANY + 1))


def test_calls_gather_behind_a_backlog_and_still_reach_a_free_node(tmp_path):
    gate = tmp_path / "gate"
    with LocalCluster({"a": [], "b": []}, slots=1) as cluster:
        backlog = [cluster.options(node="a").submit(until, gate.exists) for _ in range(40)]

        assert [cluster.options(node="b").submit(square, x).result(30) for x in (2, 3)] == [4, 9]
        assert not any(future.done() for future in backlog)
        gate.touch()


def test_each_call_of_a_batch_has_its_own_name_output_and_failure(cluster, capsys):
    def work(x):
        if x % 7 == 3:
            print(f"item {x}")
        if x == 25:
            raise ValueError(f"bad {x}")
        return current_step().step

    results = cluster.map(work, range(40), chunksize=20)

    assert [next(results) for _ in range(25)] == [f"work[{x}]" for x in range(25)]
    assert capsys.readouterr().out == "item 3\nitem 10\nitem 17\nitem 24\n"
    with pytest.raises(ValueError, match="bad 25") as raised:
        next(results)
    assert "in step 'work[25]'" in raised.value.__notes__[0]
    assert raised.traceback[-1].name == "work"
    assert not [entry for entry in raised.traceback if "batches.py" in str(entry.path)]


def test_calls_of_a_batch_share_a_function_only_if_it_has_no_state():
    def is_shared(function):
        sent = SentFunction(Payload.packed(*Payload(function).pack()), is_shared=False)
        return sent.function is not None and sent.originals is None

    assert all(map(is_shared, (abs, math.sqrt, str, Path, str.upper, int.__add__, np.sqrt, partial(round, ndigits=2))))
    assert not any(
        map(is_shared, ([].append, [].__iadd__, Counter().update, partial(max, []), partial(map, [].append)))
    )


def test_items_and_results_of_any_kind_keep_their_types(cluster):
    def same(x):
        return x

    for items in (
        [Path(f"file {i}") for i in range(20)],
        list(np.arange(20, dtype="float32")),
        [{"id": i, "tags": [str(i), None], "text": "\udc80" * i} for i in range(20)],
        [2**70 + i for i in range(20)],
        ["x" * 50_000 if i == 9 else b"y" for i in range(20)],
    ):
        found = list(cluster.map(same, items, chunksize=10))
        assert (found, list(map(type, found))) == (items, list(map(type, items)))
    rows = np.arange(60).reshape(20, 3)
    np.testing.assert_array_equal(list(cluster.map(same, rows, chunksize=10)), rows, strict=True)
    large = list(cluster.map(lambda n: np.zeros(n), [1] * 10 + [100_000] * 10, chunksize=20))
    assert list(map(len, large)) == [1] * 10 + [100_000] * 10


def test_calls_of_a_batch_can_wait_for_further_calls():
    with LocalCluster(1, slots=1) as cluster:
        found = cluster.map(lambda x: cluster.submit(square, x).result(), range(20), chunksize=10)

        assert list(found) == [x * x for x in range(20)]


def test_closing_a_map_ends_its_batches(tmp_path):
    started = []

    def work(x):
        started.append(x)
        if x == 3:
            until((tmp_path / "gate").exists)

    with LocalCluster(1, slots=1) as cluster:
        results = cluster.map(work, range(50), chunksize=50)
        until(lambda: 3 in started)
        results.close()
        cluster.runs[-1].join()
        assert cluster.submit(square, 2).result() == 4
        (tmp_path / "gate").touch()

    assert started == [0, 1, 2, 3]


def test_a_map_in_batches_runs_again_is_stored_and_works_for_other_programs(tmp_path):
    expected = [x * x for x in range(40)]
    with LocalCluster(1, store=tmp_path / "store", transport="ws") as cluster:
        cluster.register(square)
        assert list(cluster.map(square, range(40), chunksize=10)) == expected
        assert cluster.runs[-1].wait().rerun()["square"] == expected
        with Client(cluster.url) as client:
            assert list(client.map(lambda x: x * x, range(40), chunksize=10)) == expected
            assert client.runs[-1].wait().record.summary == "40 steps: 40 done"

    with LocalCluster(1, store=tmp_path / "store") as cluster:
        cluster.register(square)
        assert (cluster.runs[0]["square"], cluster.runs[0].rerun()["square"]) == (expected, expected)


# --- crashes ---


@pytest.fixture(scope="module")
def process():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


def crashing(folder, culprits):
    path = str(folder / "starts")

    def parse(x):
        with open(path, "a") as file:  # noqa: PTH123
            file.write(f"{x}\n")
        if x in culprits:
            os._exit(3)
        if x % 50 == 49:
            raise ValueError(x)
        return {"x": x}

    return parse


@pytest.mark.weekly
def test_a_crash_costs_only_the_item_that_was_running(process, tmp_path):
    found = list(process.map(crashing(tmp_path, (150, 151, 260)), range(300), return_exceptions=True))

    errors = {x: type(each).__name__ for x, each in enumerate(found) if each != {"x": x}}
    assert errors == dict.fromkeys(range(49, 300, 50), "ValueError") | dict.fromkeys((150, 151, 260), "NodeLostError")
    assert Counter((tmp_path / "starts").read_text().split()) == Counter(map(str, range(300)))
    assert {step.attempts for step in process.runs[-1].record.steps.values()} == {1}


def test_a_crash_spares_results_that_are_made_faster_than_they_are_sent(process):
    def page(x):
        if x == 1800:
            os._exit(3)
        return bytes(15_000)

    # Functions that are sent share one measured duration. That of earlier tests would size the first batches.
    process.register(page)
    found = process.map("page", range(3000), return_exceptions=True)

    assert [x for x, each in enumerate(found) if each != bytes(15_000)] == [1800]


def test_waiting_items_outlast_a_crash_that_is_reported_late(process, tmp_path, monkeypatch):
    set_ended = ProcessHandle._set_ended
    monkeypatch.setattr(
        ProcessHandle, "_set_ended", lambda handle: handle._loop.call_later(3 * _END_S, set_ended, handle)
    )

    found = process.map(crashing(tmp_path, (20,)), range(40), return_exceptions=True)

    assert [x for x, each in enumerate(found) if each != {"x": x}] == [20]


def test_a_crash_spares_the_other_chains_of_a_cell_and_other_futures(process, tmp_path):
    parse = crashing(tmp_path, (20, 70))
    process.register(parse)
    process.register(len)
    cell = "rows = [parse(x) for x in range(40)]\nsizes = [len(row) for row in rows]"

    run = process.run(parse_workflow(cell, {}).workflow, check=False)
    futures = {x: process.submit(parse, x) for x in range(50, 90)}

    assert (list(run.errors), run.record.summary) == (["rows[20]"], "80 steps: 78 done, 1 failed, 1 skipped")
    assert [x for x, future in futures.items() if future.exception() is not None] == [70]


def test_a_kill_costs_only_the_item_that_was_running(tmp_path):
    def work(x, folder):
        if x == 5:
            Path(folder, current_step().node).touch()
            sum(repeat(0))  # It keeps the GIL, so the node reports nothing.
        return x

    with LocalCluster(2, processes=True, slots=1) as cluster:
        found = cluster.map(work, range(40), [str(tmp_path)] * 40, chunksize=20, return_exceptions=True)
        until(lambda: any(tmp_path.iterdir()))
        cluster.kill(next(tmp_path.iterdir()).name)

        assert [x for x, each in enumerate(found) if each != x] == [5]


def test_steps_that_were_running_at_a_crash_are_retried_apart(tmp_path):
    def work(x, folder):
        attempt = current_step().attempt
        Path(folder, f"{x} {attempt}").touch()
        # The culprit waits for the other one as long as they run together.
        for _ in range(3000 if attempt == 1 else 30):
            if x == 0 and Path(folder, f"1 {attempt}").exists():
                break
            time.sleep(0.01)
        if x == 0:
            os._exit(3)
        return attempt

    with LocalCluster(1, processes=True, slots=2) as cluster:
        found = list(cluster.options(retries=1).map(work, (0, 1), [tmp_path] * 2, return_exceptions=True))
        first = cluster.runs[-1].record.steps["work[1]"].earlier[0].failure

    assert (type(found[0]).__name__, found[1]) == ("NodeLostError", 2)
    assert "2 steps ran there" in first.message
