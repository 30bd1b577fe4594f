"""`threads=True`: the calls run in the caller's process, and otherwise belong to their cluster."""

import functools
import itertools
import os
import sqlite3
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx2
import pandas as pd
import pytest
import requests

import mpreg_lab
from mpreg_lab import Client, LocalCluster, parallel_map, per_node, runtime
from mpreg_lab.client.calls import advice
from mpreg_lab.client.loop.settings import MOST_THREADS
from mpreg_lab.view.summaries import slowness

from .test_loop_settings import LOOPS, most_at_once, span


@pytest.fixture(scope="module")
def processes():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


def draw(_):
    return os.urandom(8)


def process_of(_):
    return os.getpid()


@pytest.mark.parametrize("loop", [name for name in LOOPS if name != "chunks"])
def test_n_jobs_calls_run_at_once_and_no_more(processes, loop):
    meeting = threading.Barrier(20)

    met = LOOPS[loop](processes.options(threads=True, n_jobs=20), lambda _: meeting.wait(30), range(20))
    spans = LOOPS[loop](processes.options(threads=True, n_jobs=3), span, range(100))

    assert sorted(met) == list(range(20))
    assert most_at_once(spans) <= 3


def test_a_later_loop_runs_on_the_nodes_again(processes):
    processes.register(process_of)

    for function in (process_of, "process_of", functools.partial(process_of)):
        assert parallel_map(function, [1], threads=True) == [os.getpid()]
        assert parallel_map(function, [1]) != [os.getpid()]
    assert mpreg_lab.find_cluster() is processes
    assert list(processes.nodes) == ["node-1"]


def test_the_error_about_a_connection_names_the_option_that_makes_it_work(processes):
    database = sqlite3.connect(":memory:", check_same_thread=False)
    lock = threading.Lock()

    def double(number):
        with lock:
            return database.execute("select 2 * ?", (number,)).fetchone()[0]

    with pytest.raises(mpreg_lab.errors.MpregError, match="threads=True"):
        parallel_map(double, [1])
    assert mpreg_lab.options(threads=True).apply(pd.Series([1, 2]), double).tolist() == [2, 4]
    database.close()


def test_the_cluster_lists_the_run_with_its_retries_and_errors(processes):
    def fails_first(item):
        return 1 // (item * (mpreg_lab.current_step().attempt - 1))

    assert parallel_map(fails_first, [1, 0], threads=True, retries=1, on_error=None) == [1, None]
    assert list(processes.runs[-1].errors) == ["fails_first[1]"]


def test_cancelling_the_run_starts_no_further_items(processes):
    started, go_on, seen = threading.Event(), threading.Event(), []

    def hold(item):
        seen.append(item)
        started.set()
        go_on.wait(30)

    results = processes.options(threads=True, n_jobs=1).map(hold, range(5))
    started.wait(30)
    results.close()
    go_on.set()
    processes.runs[-1].join()

    assert (seen, processes.runs[-1].status) == ([0], mpreg_lab.RunStatus.CANCELLED)


def test_results_are_cached_in_the_store_of_the_cluster_for_any_number_of_threads(tmp_path):
    with LocalCluster(1, store=tmp_path, cache=True):
        first = parallel_map(draw, range(5), threads=True, n_jobs=2)
    with LocalCluster(1, store=tmp_path) as cluster:
        assert cluster.runs[0]["draw[4]"] == first[4]
        assert parallel_map(draw, range(5), threads=True, n_jobs=7, cache=True) == first
        cluster.clear_cache()
        assert not set(parallel_map(draw, range(5), threads=True, cache=True)) & set(first)


def test_clear_per_node_reaches_the_threads():
    client = per_node(lambda: os.urandom(8))
    with LocalCluster(1) as cluster:
        first = set(parallel_map(lambda _: client(), range(5), threads=True))
        cluster.clear_per_node()
        second = set(parallel_map(lambda _: client(), range(5), threads=True))

    assert (len(first), len(first | second)) == (1, 2)


def test_a_loop_on_threads_can_run_another(processes):
    def row(first):
        return parallel_map(lambda second: (first, second), range(3), threads=True, n_jobs=2)

    rows = parallel_map(row, range(3), threads=True, n_jobs=2)

    assert list(itertools.chain(*rows)) == list(itertools.product(range(3), repeat=2))


def test_a_loop_that_mostly_waits_is_told_about_threads(processes, monkeypatch, capsys):
    monkeypatch.setenv("MPREG_PROGRESS", "on")
    monkeypatch.setattr(advice, "_said", set())
    for module in (advice, slowness):
        monkeypatch.setattr(module, "WORTH_ADVICE_S", 0.5)

    def said(**options):
        parallel_map(time.sleep, [0.11] * 10, **options)
        return capsys.readouterr().err

    assert "threads=True" not in said(threads=True, n_jobs=1)
    assert "threads=True" not in said(limit=1)
    assert "threads=True" in said()


def test_a_loop_whose_process_is_busy_is_not_told_about_threads(monkeypatch, capsys):
    monkeypatch.setenv("MPREG_PROGRESS", "on")
    monkeypatch.setattr(advice, "_said", set())
    for module in (advice, slowness):
        monkeypatch.setattr(module, "WORTH_ADVICE_S", 0.5)
    # How much of a processor a real thread gets depends on the load of the machine.
    monkeypatch.setattr(runtime, "process_time", time.monotonic)

    with LocalCluster(1, slots=1):
        parallel_map(time.sleep, [0.11] * 10)

    assert "mostly waited" not in capsys.readouterr().err


class Service(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response(204)
        self.send_header("Answer", os.urandom(8).hex())
        self.send_header("Set-Cookie", "visited=yes")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def url():
    with ThreadingHTTPServer(("127.0.0.1", 0), Service) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def answers(client, url):
    names = {"__name__": "__main__", "client": client, "url": url}
    get = eval("lambda item: client.get(f'{url}/{item}').headers['Answer']", names)
    with client:
        return set(parallel_map(get, range(6), threads=True, n_jobs=1, cache=True))


def test_a_client_of_httpx_is_cached_by_its_settings(processes, url, capsys):
    def ask(**settings):
        return answers(httpx2.Client(**{"base_url": url, "trust_env": False, **settings}), "")

    first = ask()
    (notice,) = capsys.readouterr().out.splitlines()

    assert "TLS certificates" in notice
    assert ask() == first
    for name, value in {"base_url": f"{url}/2", "headers": {"a": "b"}, "auth": ("a", "b"), "params": "a=b"}.items():
        assert ask(**{name: value}).isdisjoint(first)


def test_a_session_of_requests_is_cached_by_its_settings(processes, url, capsys):
    def ask(**headers):
        session = requests.Session()
        session.trust_env = False
        session.headers.update(headers)
        return answers(session, url)

    first = ask()

    assert ask() == first
    assert ask(a="b").isdisjoint(first)
    assert capsys.readouterr().out == ""


def test_options_that_cannot_hold_are_refused(processes):
    assert parallel_map(abs, [-1], threads=True, n_jobs=MOST_THREADS) == [1]
    for options, hint in [
        ({"threads": True, "n_jobs": MOST_THREADS + 1}, "async"),
        ({"threads": True, "resources": "gpu"}, "resources="),
        ({"threads": 8}, "n_jobs="),
        ({"prefer": "threads"}, "threads=True"),
    ]:
        with pytest.raises((TypeError, ValueError), match=hint):
            parallel_map(abs, [1], **options)
    with Client(processes.url) as client, pytest.raises(TypeError, match="parallel_map"):
        client.options(threads=True).map(abs, [1])


def test_a_rerun_has_no_more_threads_than_its_loop(processes):
    parallel_map(span, range(40), threads=True, n_jobs=2)

    again = processes.runs[-1].wait().rerun()

    assert most_at_once(list(again["span"])) <= 2
    assert most_at_once(list(again.rerun()["span"])) <= 2
