"""A pause that a service asks for holds for the whole loop."""

import threading
import time
from types import SimpleNamespace
from urllib.error import HTTPError

import pandas as pd
import pytest

from mpreg_lab import Client, LocalCluster, current_step
from mpreg_lab.workflow.scheduling.retries import LONGEST_DELAY_S, QUIET_DELAY_S

from .test_stuck_items import until


class BusyError(Exception):
    def __init__(self, retry_after):
        self.retry_after = retry_after


def refuse_first(number, pause_s):
    if number == 0 and current_step().attempt == 1:
        raise BusyError(pause_s)
    return number


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, slots=1) as started:
        started.register(refuse_first)
        yield started


@pytest.mark.parametrize("options", [{"retries": 1}, {"on_error": None}])
@pytest.mark.parametrize("chunksize", [1, 50])
def test_each_thread_makes_at_most_one_request_during_the_pause(cluster, options, chunksize):
    refused = []
    is_closed = threading.Event()

    def ask(number):
        if number == 20:
            is_closed.set()
        if is_closed.is_set():
            refused.append(number)
            raise BusyError(QUIET_DELAY_S)
        time.sleep(0.001)

    results = cluster.options(threads=True, n_jobs=4, **options).map(ask, range(1000), chunksize=chunksize)
    until(lambda: cluster.runs[-1].record.paused_until_s)
    # It is not held up by the paused loop, and any item of that would have come first.
    assert list(cluster.options(threads=True).map(lambda number: number, range(100))) == list(range(100))
    results.close()

    assert 1 <= len(refused) <= 4


@pytest.mark.parametrize("options", [{"retries": 1}, {"on_error": 0}])
def test_the_loop_goes_on_when_the_pause_has_ended(cluster, options):
    assert list(cluster.options(**options).map("refuse_first", range(5), [0.05] * 5)) == [0, 1, 2, 3, 4]

    record = cluster.runs[-1].record
    assert all(step.sent_s >= record.paused_until_s > 0 for step in list(record.steps.values())[1:])


@pytest.mark.weekly
def test_a_node_process_hands_the_rest_of_its_batch_back():
    with LocalCluster(1, processes=True, slots=1) as processes:
        results = processes.options(retries=1).map(refuse_first, range(50), [0.05] * 50, chunksize=50)

        assert list(results) == list(range(50))
        record = processes.runs[-1].record
        assert all(step.sent_s >= record.paused_until_s > 0 for step in record.steps.values())


def test_the_progress_line_names_the_pause_also_in_another_program(cluster):
    with Client(cluster.url, token=cluster.token) as client:
        for caller in (cluster, client):
            results = caller.options(on_error=None).map("refuse_first", range(5), [QUIET_DELAY_S] * 5)

            until(lambda results=results: "paused for" in results._loop.progress.line().pace)
            assert list(cluster.map("refuse_first", [1], [0])) == [1]
            results.close()


def test_a_loop_does_not_pause_before_it_fails_nor_for_more_than_a_day(cluster):
    with pytest.raises(BusyError):
        list(cluster.map("refuse_first", range(3), [3600] * 3))

    assert list(cluster.options(on_error=None).map("refuse_first", range(3), [LONGEST_DELAY_S + 1] * 3)) == [None, 1, 2]


def visit(item):
    """Stands for a request to the site that an item names."""
    url = getattr(item, "url", item)
    url = url if "://" in str(url) else f"https://shop-{url}.example/0"
    if url == "https://shop-1.example/0" and current_step().attempt == 1:
        raise HTTPError(url, 503, "closed", {"Retry-After": "0.01"}, None)
    return True


@pytest.mark.parametrize("processes", [False, True])
def test_a_loop_pauses_for_its_only_site_but_not_for_one_of_several(processes):
    one = [f"https://shop-1.example/{page}" for page in range(4)]
    several = [*one, "https://shop-11.example/0"]
    loops = {
        "addresses": lambda executor, urls: executor.map(visit, urls),
        "objects": lambda executor, urls: executor.map(visit, [SimpleNamespace(url=url) for url in urls]),
        "rows": lambda executor, urls: executor.apply(pd.DataFrame({"url": urls}), visit, axis=1),
        "numbers": lambda executor, urls: executor.map(visit, [1 if url in one else 2 for url in urls]),
    }
    with LocalCluster(1, slots=1, processes=processes) as cluster:
        for name, loop in loops.items():
            for options in ({"retries": 1}, {"on_error": True}):
                for urls in (one, several):
                    assert list(loop(cluster.options(**options), urls)) == [True] * len(urls)
                    assert bool(cluster.runs[-1].record.paused_until_s) == (urls is one), (name, options, urls)
